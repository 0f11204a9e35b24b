//! Provisions a node that has no files from `nethical init`. The node either joins a cluster or
//! creates one, and stores the result in its data directory:
//!
//! ```text
//! DATA/keyring, kek   the node's keys, unless keys.keyring and keys.kek point elsewhere
//! DATA/ca.pem         the CA certificate, for clients
//! DATA/recovery-key   only if the node created the cluster; the operator moves it to a safe place
//! DATA/members.json   the members when the node joined, whose keys it pins until it has a topology
//! DATA/node.toml      the node's id, its first peers and the settings that it inherited
//! ```
//!
//! `node.toml` is written last. Until it exists, the next start provisions the node again.
#![allow(clippy::disallowed_methods, reason = "these files are made before a node runs with them")]

use std::path::Path;

use anyhow::Context;

use nethical_cli::output::{Exit, remark, stop};
use nethical_os::disk::RealDisk;
use nethical_protocol::topology::Member;
use nethical_protocol::topology::presets::residency_text;

use super::join::{self, NewNode};
use super::keys;
use super::plan::TIMERS_BETWEEN_REGIONS;
use super::settings::{self, Settings};
use crate::certs;
use crate::config::provisioned::FILE;
use crate::config::{NodeConfig, PeerConfig};
use crate::files::{make, random, replace};
use crate::keyring::EncryptedKeyringFile;

/// Header comment of the generated file.
const HEAD: &str = "Written when this node first started. Environment variables and flags override these settings.";

/// Name of the file that lists the members at the time of joining.
const MEMBERS_FILE: &str = "members.json";

/// Returns the members that a node learned of when it joined. Returns none for other nodes.
pub fn first_members(data: &Path) -> anyhow::Result<Vec<Member>> {
    let path = data.join(MEMBERS_FILE);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&path)?)?);
    read().with_context(|| format!("reading {}", path.display()))
}

/// Joins the cluster at `join.address`, or creates a new cluster if that is not set. `shared` contains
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

    let own = super::advertise::advertised(config)?;
    let NewNode { own, peers, members, mut settings, keyring } = match &config.join_token {
        Some(token) => {
            let mut node = join::join(&config.join_addresses.0, token, own).await?;
            // Do not store a setting that this node has itself. Removing it later would have no effect.
            let is_identity = |path: &str| path.starts_with("cluster.") || path == "listener.admin_token";
            node.settings.retain(|path, _| is_identity(path) || !shared.contains_key(path));
            node
        }
        None => create_cluster(config, shared, own)?,
    };
    keyring_file.create(&keyring)?;
    replace(&data.join("ca.pem"), keyring.ca().cert_pem.as_bytes())?;
    replace(&data.join(MEMBERS_FILE), &serde_json::to_vec(&members)?)?;
    settings.extend(settings::identity(&own));
    replace(&data.join(FILE), settings::text(HEAD, &settings, &peers).as_bytes())?;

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

/// Returns the file for the node's keyring, and creates the key that encrypts it if necessary.
///
/// Fails if a node has already run with this data directory or keyring. Its keys must not be replaced.
fn open_unused_keyring(config: &NodeConfig) -> anyhow::Result<EncryptedKeyringFile> {
    let in_use = |path: &Path| {
        let message = format!(
            "{} belongs to an existing node, but {} is missing; start that node with its configuration file, or \
             delete its files to add a new node",
            path.display(),
            config.data_dir.join(FILE).display()
        );
        stop(Exit::Refused, message)
    };
    let signs_of_use = ["state", "wal", "config.toml", super::LEFT].map(|name| config.data_dir.join(name));
    if signs_of_use.iter().any(|path| path.exists()) {
        return Err(in_use(&config.data_dir));
    }

    let has_keyring = config.keyring_path.exists();
    if let Some(path) = config.kek_path.as_ref().filter(|path| !path.exists() && config.kek_command.is_none()) {
        if has_keyring {
            return Err(in_use(&config.keyring_path));
        }
        replace(path, hex::encode(random::<32>()?).as_bytes())?;
    }
    let file = EncryptedKeyringFile::of(config)?;
    // A node adds its cosigning seed when it first runs. Without a seed, the keyring is left over from
    // an interrupted first start.
    if has_keyring && file.read()?.cosigning_seed.is_some() {
        return Err(in_use(&config.keyring_path));
    }
    Ok(file)
}

fn create_cluster(config: &NodeConfig, shared: Settings, own: PeerConfig) -> anyhow::Result<NewNode> {
    // Nodes from other regions may join later, and they inherit these timers.
    let mut settings: Settings = TIMERS_BETWEEN_REGIONS.map(|(path, ms)| (path.to_owned(), ms.to_string())).into();
    if shared.keys().any(|path| path.starts_with("raft.")) {
        settings.clear();
    }
    settings.extend(shared);
    settings.extend(settings::of_home(&config.home()));
    settings.insert("cluster.bootstrap".to_owned(), true.to_string());

    let keyring = keys::for_node(&keys::generate(&config.cluster, &config.data_dir)?, certs::generate_key()?);
    Ok(NewNode { peers: vec![own.clone()], members: Vec::new(), own, settings, keyring })
}
