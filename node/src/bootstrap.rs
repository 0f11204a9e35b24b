//! Creates the files of new nodes: all node directories for `nethical init` and `nethical dev`, or
//! a single node's files at its [`first_start`].
//!
//! ```text
//! DIR/ca/ca.pem    the certificate of the cluster's CA, for clients
//! DIR/recovery-key decrypts the keys that the cluster generates, for a restore
//! DIR/node-<k>/    everything that node k needs, to be copied to its host
//! DIR/node-<k>/config.toml, ca.pem, keyring, kek
//! DIR/node-<k>/data/initial-members.json   the permission to create the cluster, which the node deletes
//! ```

use std::path::Path;

use anyhow::Context;

use nethical_audit::keys::Keyring;
use nethical_cluster::runtime::initial_members;
use nethical_protocol::ring::RingNode;

use crate::config::PeerConfig;
use crate::files;

pub mod advertise;
pub mod first_start;
pub mod home;
pub mod join;
pub mod keys;
pub mod plan;
pub mod restore;
mod seeds;
pub mod settings;

use settings::Settings;

/// Replication factor of the clusters that this module bootstraps. A cluster with fewer nodes has
/// fewer replicas per partition until more nodes join.
pub const REPLICAS: u32 = 3;
/// Name of the marker file in the data directory of a node that has left its cluster. The keys of
/// such a node have been deleted.
pub const LEFT: &str = "left";

/// Creates the directories of all nodes of a new cluster, or adds missing files to them. Existing
/// keys are kept, and configuration files are rewritten.
pub fn provision(dir: &Path, head: &str, shared: &Settings, nodes: &[PeerConfig]) -> anyhow::Result<()> {
    let first = home::nodes(dir)?.into_iter().find(|own| own.join("keyring").exists());
    let cluster_keys = match first.as_deref().map(keys::read_keyring).transpose()?.flatten() {
        Some(existing) => existing,
        None => keys::generate(shared.get("cluster.name").map_or("", String::as_str), dir)?,
    };
    provision_with(dir, head, shared, nodes, &cluster_keys)
}

/// Like [`provision`], but uses the given cluster keys.
fn provision_with(
    dir: &Path,
    head: &str,
    shared: &Settings,
    nodes: &[PeerConfig],
    cluster_keys: &Keyring,
) -> anyhow::Result<()> {
    files::make(dir.join("ca"))?;
    files::replace(&dir.join("ca/ca.pem"), cluster_keys.ca().cert_pem.as_bytes())?;
    for node in nodes {
        let own = dir.join(format!("node-{}", node.id));
        if own.join("data").join(LEFT).exists() {
            continue;
        }
        files::make(own.join("data"))?;
        // A node with a keyring may already have used its permission.
        if !own.join("keyring").exists() {
            write_initial_members(&own.join("data"), nodes)?;
        }
        keys::ensure_keyring(&own, cluster_keys)?;
        settings::write(&own, head, node, shared, nodes)?;
    }
    Ok(())
}

/// Permits the node with the data directory `data` to create a cluster of `members`, once.
fn write_initial_members(data: &Path, members: &[PeerConfig]) -> anyhow::Result<()> {
    let members: Vec<RingNode> = members.iter().map(PeerConfig::ring_node).collect();
    files::make(data)?;
    files::replace(&data.join(initial_members::FILE), &initial_members::encode(&members))
}

/// Moves an unused permission to create the cluster from the data directory that `nethical init` prepared
/// to the one that the node uses. They differ if an env file or a flag overrides `node.data_dir`.
#[allow(clippy::disallowed_methods, reason = "the file is moved before a node runs with it")]
pub fn move_initial_members(prepared: &Path, data: &Path) -> anyhow::Result<()> {
    let source = prepared.join(initial_members::FILE);
    if !source.exists() {
        return Ok(());
    }
    files::make(data)?;
    let moved = || {
        if prepared.canonicalize()? != data.canonicalize()? {
            files::replace(&data.join(initial_members::FILE), &std::fs::read(&source)?)?;
            std::fs::remove_file(&source)?;
            std::fs::File::open(prepared)?.sync_all()?;
        }
        anyhow::Ok(())
    };
    moved().with_context(|| format!("moving {} to {}", source.display(), data.display()))
}
