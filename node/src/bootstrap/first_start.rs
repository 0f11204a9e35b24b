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

use nethical_cli::output::{Exit, eprint_line, exit_error};
use nethical_cluster::runtime::initial_members;
use nethical_env::Clock;
use nethical_env::clock::RealClock;
use nethical_os::disk::RealDisk;
use nethical_protocol::topology::Member;
use nethical_protocol::topology::presets::format_residency;

use super::advertise::peer_config;
use super::join::{self, NewNode};
use super::settings::{self, Settings};
use super::{keys, seeds, write_initial_members};
use crate::certs;
use crate::config::provisioned::FILE;
use crate::config::{NodeConfig, PeerConfig};
use crate::files::{create_private_dir, random_bytes, write_atomically};
use crate::keyring::EncryptedKeyringFile;
use crate::signals::wait_for_signal;

/// Header comment of the generated file.
const HEADER: &str = "Written when this node first started. Environment variables and flags override these settings.";

/// Name of the file that lists the members at the time of joining.
const MEMBERS_FILE: &str = "members.json";

/// A file that exists only in the container image (`deploy/Dockerfile`).
const IMAGE_MARKER: &str = "/etc/nethical-image";

/// Interval at which a waiting node checks whether `nethical init` has provisioned it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of such intervals for which the node then waits for `nethical init` to release its lock.
const LOCK_POLLS_MAX: usize = 100;
/// Interval at which a waiting node checks whether its seeds belong to a cluster.
const SEEDS_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the members that a node learned of when it joined. Returns none for other nodes.
pub fn read_members_at_join(data_dir: &Path) -> anyhow::Result<Vec<Member>> {
    let path = data_dir.join(MEMBERS_FILE);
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
    let this_node = peer_config(config)?;
    tokio::select! {
        () = wait_until_provisioned(&clock, &config.data_dir) => Ok(()),
        () = log_next_step(&clock, &config.join_addresses.0, &this_node.peer) => Ok(()),
        result = wait_for_signal() => result,
    }
}

/// Waits until `nethical init` has written `node.toml`, and then until it has released its lock on
/// the data directory. The second wait is limited, because starting the node reports a lock that is
/// still held.
async fn wait_until_provisioned(clock: &dyn Clock, data_dir: &Path) {
    while !data_dir.join(FILE).exists() {
        clock.sleep(POLL_INTERVAL).await;
    }
    for _ in 0..LOCK_POLLS_MAX {
        if RealDisk::new(data_dir).is_ok_and(|disk| disk.lock().is_ok()) {
            return;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Logs the operator's next step whenever it changes. Never returns.
async fn log_next_step(clock: &dyn Clock, seeds: &[String], own_address: &str) {
    let mut reported = None;
    loop {
        let cluster_seed = seeds::find_cluster(clock, seeds, own_address).await;
        let advice = match cluster_seed {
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
            eprint_line(&format!("warning: this node has an empty data directory and is waiting: {advice}"));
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
pub async fn initialize(config: NodeConfig, shared_settings: Settings) -> anyhow::Result<()> {
    let this_node = peer_config(&config)?;
    let seeds = &config.join_addresses.0;
    if let Some(seed) = seeds::find_cluster(&RealClock::new(), seeds, &this_node.peer).await {
        let message = format!(
            "the seed {seed} already belongs to a cluster, so nothing was changed. To add this node to it, start the \
             node with a token from `nethical node token create` in $NETHICAL_JOIN_TOKEN"
        );
        return Err(exit_error(Exit::Refused, message));
    }
    if config.join_token.is_some() {
        let message = "this node has a join token for an existing cluster, so nothing was changed. To join that \
            cluster, check $NETHICAL_JOIN_ADDRESS and run `nethical node`. To create a new one, unset \
            $NETHICAL_JOIN_TOKEN";
        return Err(exit_error(Exit::Refused, message));
    }

    // The other nodes join through the seeds, so they would never find a first member that is not a seed.
    let other_seeds = seeds::other_seeds(seeds, &this_node.peer).await;
    if !seeds.is_empty() && other_seeds.len() == seeds.len() {
        let message = format!(
            "none of the seeds ({}) is this node's peer address {}, so nothing was changed. Correct \
             $NETHICAL_JOIN_ADDRESS, or run the command on one of the seeds",
            other_seeds.join(", "),
            this_node.peer
        );
        return Err(exit_error(Exit::Refused, message));
    }

    Box::pin(provision(&config, shared_settings)).await?;
    if !other_seeds.is_empty() {
        eprint_line(&format!(
            "no other cluster responded at {}; start those nodes with a join token",
            other_seeds.join(", ")
        ));
    }
    Ok(())
}

/// Joins the cluster at `join.address`, or creates a new cluster if there is no join token. Other
/// nodes can inherit `shared_settings`.
///
/// # Errors
/// Fails with exit code 3 if the directory belongs to an existing node, if it would be deleted with its
/// container, or if the cluster refuses the node.
pub async fn provision(config: &NodeConfig, shared_settings: Settings) -> anyhow::Result<()> {
    let data_dir = &config.data_dir;
    create_private_dir(data_dir)?;
    check_persistent(data_dir)?;
    let disk = RealDisk::new(data_dir).with_context(|| format!("opening the data directory {}", data_dir.display()))?;
    let _lock = disk.lock().with_context(|| format!("locking the data directory {}", data_dir.display()))?;
    let keyring_file = open_unused_keyring(config)?;

    let this_node = peer_config(config)?;
    let NewNode { this_node, members, mut settings, keyring } = match &config.join_token {
        Some(token) => {
            let mut node = join::join(&config.join_addresses.0, token, this_node).await?;
            // Do not store a setting that this node has itself. Removing it later would have no effect.
            let is_always_stored = |path: &str| path.starts_with("cluster.") || path == "listener.admin_token";
            node.settings.retain(|path, _| is_always_stored(path) || !shared_settings.contains_key(path));
            // An interrupted first start may have been about to create a cluster.
            if data_dir.join(initial_members::FILE).exists() {
                std::fs::remove_file(data_dir.join(initial_members::FILE)).context("removing the initial members")?;
            }
            node
        }
        None => create_cluster(config, shared_settings, this_node)?,
    };

    keyring_file.create(&keyring)?;
    write_atomically(&data_dir.join("ca.pem"), keyring.ca().cert_pem.as_bytes())?;
    write_atomically(&data_dir.join(MEMBERS_FILE), &serde_json::to_vec(&members)?)?;
    settings.extend(settings::identity(&this_node));
    // With these paths, a copy of the file next to copies of the keys is a complete configuration.
    settings.extend(settings::paths("."));
    write_atomically(&data_dir.join(FILE), settings::render_toml(HEADER, &settings).as_bytes())?;

    let cluster = &keyring.cluster;
    if config.join_token.is_some() {
        eprint_line(&format!("joined cluster {cluster} as node {}", this_node.id));
    } else {
        let residency = format_residency(&config.residency.regions);
        eprint_line(&format!(
            "created cluster {cluster} with residency {residency}. A backup cannot be restored without the files \
             keyring, kek, recovery-key and {FILE}. Copy them from {} to a safe place, and then delete recovery-key \
             from this node",
            data_dir.display()
        ));
    }
    Ok(())
}

/// Fails if this is the container image and the data directory is not on a volume. A recreated container
/// could not detect that it has lost its data, so the first one must not start.
fn check_persistent(data_dir: &Path) -> anyhow::Result<()> {
    if !Path::new(IMAGE_MARKER).exists() {
        return Ok(());
    }
    let path = data_dir.canonicalize().with_context(|| format!("resolving {}", data_dir.display()))?;
    if !nethical_platform::is_on_root_mount(&path) {
        return Ok(());
    }
    let path = path.display();
    let message = format!(
        "the data directory {path} is not on a volume, so the node's holds, policies and audit trail would be deleted \
         with this container; create the container with `--volume nethical:{path}`"
    );
    Err(exit_error(Exit::Refused, message))
}

/// Returns the error for a file or directory that a node has already used.
fn in_use_error(config: &NodeConfig, path: &Path) -> anyhow::Error {
    let message = format!(
        "{} belongs to an existing node, but {} is missing; start that node with its configuration file, or delete \
         its files to add a new node",
        path.display(),
        config.data_dir.join(FILE).display()
    );
    exit_error(Exit::Refused, message)
}

/// Fails if the data directory has been used by a node whose identity is not in it.
fn check_unused(config: &NodeConfig) -> anyhow::Result<()> {
    let signs_of_use = ["state", "wal", "config.toml", super::LEFT_MARKER_FILE].map(|name| config.data_dir.join(name));
    if signs_of_use.iter().any(|path| path.exists()) {
        return Err(in_use_error(config, &config.data_dir));
    }
    Ok(())
}

/// Returns the file for the node's keyring, and creates the key that encrypts it if necessary.
///
/// Fails if a node has already run with this data directory or keyring. Its keys must not be replaced.
fn open_unused_keyring(config: &NodeConfig) -> anyhow::Result<EncryptedKeyringFile> {
    if config.data_dir.join(FILE).exists() {
        let message = format!("another process has just provisioned {}", config.data_dir.display());
        return Err(exit_error(Exit::Refused, message));
    }
    check_unused(config)?;

    let has_keyring = config.keyring_path.exists();
    if let Some(path) = config.kek_path.as_ref().filter(|path| !path.exists() && config.kek_command.is_none()) {
        // A new key could not decrypt the existing keyring.
        if has_keyring {
            return Err(in_use_error(config, &config.keyring_path));
        }
        write_atomically(path, hex::encode(random_bytes::<32>()?).as_bytes())?;
    }

    let file = EncryptedKeyringFile::from_config(config)?;
    // A node adds its cosigning key when it first runs. Without that key, the keyring is left over
    // from an interrupted first start.
    if has_keyring && file.read()?.cosigning_private_key.is_some() {
        return Err(in_use_error(config, &config.keyring_path));
    }
    Ok(file)
}

/// Generates the keys of a new cluster, and permits this node to create it as the only member.
fn create_cluster(config: &NodeConfig, shared_settings: Settings, this_node: PeerConfig) -> anyhow::Result<NewNode> {
    let mut settings = shared_settings;
    settings.extend(settings::from_home_spec(&config.home()));

    let keyring = keys::node_keyring(&keys::generate(&config.cluster, &config.data_dir)?, certs::generate_key()?);
    write_initial_members(&config.data_dir, std::slice::from_ref(&this_node), None)?;
    Ok(NewNode { members: Vec::new(), this_node, settings, keyring })
}
