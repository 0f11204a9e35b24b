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

pub(crate) mod advertise;
pub(crate) mod cluster_directory;
pub(crate) mod first_start;
pub(crate) mod join;
pub mod keys;
pub(crate) mod plan;
pub(crate) mod restore;
mod seeds;
pub(crate) mod settings;

use settings::Settings;

/// Replication factor of the clusters that this module bootstraps. A cluster with fewer nodes has
/// fewer replicas per partition until more nodes join.
pub const REPLICAS: u32 = 3;
/// Name of the marker file in the data directory of a node that has left its cluster. The keys of
/// such a node have been deleted.
pub const LEFT_MARKER_FILE: &str = "left";

/// Creates the directories of all nodes of a new cluster, or adds missing files to them. Existing
/// keys are kept, and configuration files are rewritten. The nodes' permission to create the cluster
/// expires at `expires_at_ns`, in nanoseconds since the Unix epoch.
pub fn provision(
    dir: &Path,
    header: &str,
    shared_settings: &Settings,
    nodes: &[PeerConfig],
    expires_at_ns: Option<u64>,
) -> anyhow::Result<()> {
    let provisioned_node_dir =
        cluster_directory::node_directories(dir)?.into_iter().find(|node_dir| node_dir.join("keyring").exists());
    let cluster_keys = match provisioned_node_dir.as_deref().map(keys::read_keyring).transpose()?.flatten() {
        Some(existing) => existing,
        None => keys::generate(shared_settings.get("cluster.name").map_or("", String::as_str), dir)?,
    };
    provision_with_keys(dir, header, shared_settings, nodes, &cluster_keys, expires_at_ns)
}

/// Like [`provision`], but uses the given cluster keys.
fn provision_with_keys(
    dir: &Path,
    header: &str,
    shared_settings: &Settings,
    nodes: &[PeerConfig],
    cluster_keys: &Keyring,
    expires_at_ns: Option<u64>,
) -> anyhow::Result<()> {
    files::create_private_dir(dir.join("ca"))?;
    files::write_atomically(&dir.join("ca/ca.pem"), cluster_keys.ca().cert_pem.as_bytes())?;
    for node in nodes {
        let node_dir = dir.join(format!("node-{}", node.id));
        if node_dir.join("data").join(LEFT_MARKER_FILE).exists() {
            continue;
        }
        files::create_private_dir(node_dir.join("data"))?;
        // A node with a keyring may already have used its permission.
        if !node_dir.join("keyring").exists() {
            write_initial_members(&node_dir.join("data"), nodes, expires_at_ns)?;
        }
        keys::ensure_keyring(&node_dir, cluster_keys)?;
        settings::write(&node_dir, header, node, shared_settings, nodes)?;
    }
    Ok(())
}

/// Permits the node in `data_dir` to create a cluster of `members`, once.
fn write_initial_members(data_dir: &Path, members: &[PeerConfig], expires_at_ns: Option<u64>) -> anyhow::Result<()> {
    let members: Vec<RingNode> = members.iter().map(PeerConfig::ring_node).collect();
    files::create_private_dir(data_dir)?;
    files::write_atomically(&data_dir.join(initial_members::FILE), &initial_members::encode(&members, expires_at_ns))
}

/// Moves an unused permission to create the cluster from the data directory that `nethical init` prepared
/// to the one that the node uses. They differ if an env file or a flag overrides `node.data_dir`.
#[allow(clippy::disallowed_methods, reason = "the file is moved before a node runs with it")]
pub fn move_initial_members(prepared_dir: &Path, data_dir: &Path) -> anyhow::Result<()> {
    let source = prepared_dir.join(initial_members::FILE);
    if !source.exists() {
        return Ok(());
    }
    files::create_private_dir(data_dir)?;
    let move_file = || {
        if prepared_dir.canonicalize()? != data_dir.canonicalize()? {
            files::write_atomically(&data_dir.join(initial_members::FILE), &std::fs::read(&source)?)?;
            std::fs::remove_file(&source)?;
            std::fs::File::open(prepared_dir)?.sync_all()?;
        }
        anyhow::Ok(())
    };
    move_file().with_context(|| format!("moving {} to {}", source.display(), data_dir.display()))
}
