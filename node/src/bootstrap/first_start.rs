//! Provisions a node that has no node directory from `nethical init DIR`. What happens to its empty data
//! directory depends on its settings:
//!
//! | Seeds | Join token | Result |
//! |---|---|---|
//! | yes | yes | The node joins the cluster at the seeds. |
//! | yes | no | The node waits. Only `nethical init` creates a cluster on it. |
//! | no | no | The node is standalone, and creates its own cluster. |
//!
//! The result is stored in the data directory:
//!
//! ```text
//! DATA/keyring, kek   the node's keys, unless keys.keyring and keys.kek point elsewhere
//! DATA/ca.pem         the CA certificate, for clients
//! DATA/recovery-key   only if the node created the cluster; the operator moves it to a safe place
//! DATA/members.json   the members when the node joined, whose keys it pins until it has a topology
//! DATA/node.toml      the node's id and the settings that it inherited, but never its seeds
//! ```
//!
//! `node.toml` is written last. Until it exists, the next start provisions the node again.
#![allow(clippy::disallowed_methods, reason = "these files are made before a node runs with them")]

use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use nethical_cli::output::{Exit, remark, stop};
use nethical_cluster::runtime::initial_members;
use nethical_env::Clock;
use nethical_env::clock::RealClock;
use nethical_os::disk::RealDisk;
use nethical_protocol::topology::Member;
use nethical_protocol::topology::presets::residency_text;

use super::advertise::advertised;
use super::join::{self, NewNode};
use super::settings::{self, Settings};
use super::{keys, seeds, write_initial_members};
use crate::certs;
use crate::config::provisioned::FILE;
use crate::config::{NodeConfig, PeerConfig};
use crate::files::{make, random, replace};
use crate::keyring::EncryptedKeyringFile;
use crate::signals::wait_for_signal;

/// Header comment of the generated file.
const HEAD: &str = "Written when this node first started. Environment variables and flags override these settings.";

/// Name of the file that lists the members at the time of joining.
const MEMBERS_FILE: &str = "members.json";

/// Interval at which a waiting node checks whether `nethical init` has provisioned it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of such intervals for which the node then waits for `nethical init` to release its lock.
const LOCK_POLLS_MAX: usize = 100;
/// Interval at which a waiting node checks whether its seeds belong to a cluster.
const SEEDS_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the members that a node learned of when it joined. Returns none for other nodes.
pub fn first_members(data: &Path) -> anyhow::Result<Vec<Member>> {
    let path = data.join(MEMBERS_FILE);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&path)?)?);
    read().with_context(|| format!("reading {}", path.display()))
}

/// Waits until `nethical init` has provisioned the node, and logs what the operator has to do. Also returns
/// if the process is asked to stop.
///
/// # Errors
/// Fails with exit code 3 if the directory belongs to an existing node.
pub async fn wait_for_init(config: &NodeConfig) -> anyhow::Result<()> {
    check_unused(config)?;
    let clock = RealClock::new();
    let own = advertised(config)?;
    tokio::select! {
        () = initialized(&clock, &config.data_dir) => Ok(()),
        () = advise(&clock, &config.join_addresses.0, &own.peer) => Ok(()),
        stopped = wait_for_signal() => stopped,
    }
}

async fn initialized(clock: &dyn Clock, data: &Path) {
    while !data.join(FILE).exists() {
        clock.sleep(POLL_INTERVAL).await;
    }
    for _ in 0..LOCK_POLLS_MAX {
        if RealDisk::new(data).is_ok_and(|disk| disk.lock().is_ok()) {
            return;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Logs the operator's next step whenever it changes. Never returns.
async fn advise(clock: &dyn Clock, seeds: &[String], own: &str) {
    let mut reported = None;
    loop {
        let has_cluster = seeds::find_cluster(clock, seeds, own).await;
        let advice = match has_cluster {
            Some(seed) => format!(
                "the seed {seed} belongs to a cluster. To join it, restart this node with a token from `nethical node \
                 token create` in $NETHICAL_JOIN_TOKEN"
            ),
            None => format!(
                "no cluster responds at its seeds ({}). To create a new cluster, run `nethical init` once, with the \
                 settings of one node. If the cluster exists, check $NETHICAL_JOIN_ADDRESS, start its members, and \
                 restart this node with a token in $NETHICAL_JOIN_TOKEN",
                seeds.join(", ")
            ),
        };
        if reported.as_ref() != Some(&advice) {
            remark(&format!("warning: this node has an empty data directory and is waiting: {advice}"));
            reported = Some(advice);
        }
        clock.sleep(SEEDS_INTERVAL).await;
    }
}

/// Creates a cluster on a node that is waiting or has not started yet, for `nethical init`.
///
/// # Errors
/// Fails with exit code 3, without changing anything, if a seed belongs to a cluster, if the node has a join
/// token or is not one of its seeds, or if the data directory is in use.
pub async fn initialize(config: NodeConfig, shared: Settings) -> anyhow::Result<()> {
    let own = advertised(&config)?;
    let seeds = &config.join_addresses.0;
    if let Some(seed) = seeds::find_cluster(&RealClock::new(), seeds, &own.peer).await {
        let message = format!(
            "the seed {seed} already belongs to a cluster, so nothing was changed. To add this node to it, start the \
             node with a token from `nethical node token create` in $NETHICAL_JOIN_TOKEN"
        );
        return Err(stop(Exit::Refused, message));
    }
    if config.join_token.is_some() {
        let message = "this node has a join token for an existing cluster, so nothing was changed. To join that \
            cluster, check $NETHICAL_JOIN_ADDRESS and run `nethical node`. To create a new one, unset \
            $NETHICAL_JOIN_TOKEN";
        return Err(stop(Exit::Refused, message));
    }

    // The other nodes join through the seeds, so they would never find a first member that is not a seed.
    let others = seeds::others(seeds, &own.peer).await;
    if !seeds.is_empty() && others.len() == seeds.len() {
        let message = format!(
            "none of the seeds ({}) is this node's peer address {}, so nothing was changed. Correct \
             $NETHICAL_JOIN_ADDRESS, or run the command on one of the seeds",
            others.join(", "),
            own.peer
        );
        return Err(stop(Exit::Refused, message));
    }

    Box::pin(provision(&config, shared)).await?;
    if !others.is_empty() {
        remark(&format!("no other cluster responded at {}; start those nodes with a join token", others.join(", ")));
    }
    Ok(())
}

/// Joins the cluster at `join.address`, or creates a new cluster if there is no join token. `shared` contains
/// this node's settings that other nodes can inherit.
///
/// # Errors
/// Fails with exit code 3 if the directory belongs to an existing node, or the cluster refuses the node.
pub async fn provision(config: &NodeConfig, shared: Settings) -> anyhow::Result<()> {
    let data = &config.data_dir;
    make(data)?;
    let disk = RealDisk::new(data).with_context(|| format!("opening the data directory {}", data.display()))?;
    let _lock = disk.lock().with_context(|| format!("locking the data directory {}", data.display()))?;
    let keyring_file = open_unused_keyring(config)?;

    let own = advertised(config)?;
    let NewNode { own, members, mut settings, keyring } = match &config.join_token {
        Some(token) => {
            let mut node = join::join(&config.join_addresses.0, token, own).await?;
            // Do not store a setting that this node has itself. Removing it later would have no effect.
            let is_identity = |path: &str| path.starts_with("cluster.") || path == "listener.admin_token";
            node.settings.retain(|path, _| is_identity(path) || !shared.contains_key(path));
            // An interrupted first start may have been about to create a cluster.
            if data.join(initial_members::FILE).exists() {
                std::fs::remove_file(data.join(initial_members::FILE)).context("removing the initial members")?;
            }
            node
        }
        None => create_cluster(config, shared, own)?,
    };
    keyring_file.create(&keyring)?;
    replace(&data.join("ca.pem"), keyring.ca().cert_pem.as_bytes())?;
    replace(&data.join(MEMBERS_FILE), &serde_json::to_vec(&members)?)?;
    settings.extend(settings::identity(&own));
    // With these paths, a copy of the file next to copies of the keys is a complete configuration.
    settings.extend(settings::paths("."));
    replace(&data.join(FILE), settings::text(HEAD, &settings).as_bytes())?;

    let cluster = &keyring.cluster;
    if config.join_token.is_some() {
        remark(&format!("joined cluster {cluster} as node {}", own.id));
    } else {
        let residency = residency_text(&config.residency.regions);
        remark(&format!(
            "created cluster {cluster} with residency {residency}. A backup cannot be restored without the files \
             keyring, kek, recovery-key and {FILE}. Copy them from {} to a safe place, and then delete recovery-key \
             from this node",
            data.display()
        ));
    }
    Ok(())
}

/// Returns the error for a file or directory that a node has already used.
fn in_use(config: &NodeConfig, path: &Path) -> anyhow::Error {
    let message = format!(
        "{} belongs to an existing node, but {} is missing; start that node with its configuration file, or delete \
         its files to add a new node",
        path.display(),
        config.data_dir.join(FILE).display()
    );
    stop(Exit::Refused, message)
}

/// Fails if the data directory has been used by a node whose identity is not in it.
fn check_unused(config: &NodeConfig) -> anyhow::Result<()> {
    let signs_of_use = ["state", "wal", "config.toml", super::LEFT].map(|name| config.data_dir.join(name));
    if signs_of_use.iter().any(|path| path.exists()) {
        return Err(in_use(config, &config.data_dir));
    }
    Ok(())
}

/// Returns the file for the node's keyring, and creates the key that encrypts it if necessary.
///
/// Fails if a node has already run with this data directory or keyring. Its keys must not be replaced.
fn open_unused_keyring(config: &NodeConfig) -> anyhow::Result<EncryptedKeyringFile> {
    if config.data_dir.join(FILE).exists() {
        let message = format!("another process has just provisioned {}", config.data_dir.display());
        return Err(stop(Exit::Refused, message));
    }
    check_unused(config)?;

    let has_keyring = config.keyring_path.exists();
    if let Some(path) = config.kek_path.as_ref().filter(|path| !path.exists() && config.kek_command.is_none()) {
        if has_keyring {
            return Err(in_use(config, &config.keyring_path));
        }
        replace(path, hex::encode(random::<32>()?).as_bytes())?;
    }
    let file = EncryptedKeyringFile::of(config)?;
    // A node adds its cosigning seed when it first runs. Without a seed, the keyring is left over from
    // an interrupted first start.
    if has_keyring && file.read()?.cosigning_seed.is_some() {
        return Err(in_use(config, &config.keyring_path));
    }
    Ok(file)
}

fn create_cluster(config: &NodeConfig, shared: Settings, own: PeerConfig) -> anyhow::Result<NewNode> {
    let mut settings = shared;
    settings.extend(settings::of_home(&config.home()));

    let keyring = keys::for_node(&keys::generate(&config.cluster, &config.data_dir)?, certs::generate_key()?);
    write_initial_members(&config.data_dir, std::slice::from_ref(&own))?;
    Ok(NewNode { members: Vec::new(), own, settings, keyring })
}
