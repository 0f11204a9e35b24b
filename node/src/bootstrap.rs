//! Creates the files of new nodes: all node directories for `nethical init` and `nethical dev`, or
//! a single node's files at its [`first_start`].
//!
//! ```text
//! DIR/ca/ca.pem    the certificate of the cluster's CA, for clients
//! DIR/recovery-key decrypts the keys that the cluster generates, for a restore
//! DIR/node-<k>/    everything that node k needs, to be copied to its host
//! DIR/node-<k>/config.toml, ca.pem, keyring, kek, data/
//! ```

use std::path::Path;

use nethical_audit::keys::Keyring;

use crate::config::PeerConfig;
use crate::files;

pub mod advertise;
pub mod first_start;
pub mod home;
pub mod join;
pub mod keys;
pub mod plan;
pub mod restore;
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
        keys::ensure_keyring(&own, cluster_keys)?;
        settings::write(&own, head, node, shared, nodes)?;
    }
    Ok(())
}
