//! Creates node directories, either for a new cluster or for a node that joins an existing cluster.
//!
//! This is the only module that creates certificate authorities (CAs), certificates and keyrings.
//! It is used by `nethical init`, `nethical dev` and `nethical node invite`.
//!
//! ```text
//! DIR/ca/{ca.pem,ca-key.pem}    the CA; its private key is never needed on a node's host
//! DIR/ca/aliases                optional extra names for every node certificate
//! DIR/node-<k>/                 everything that node k needs, to be copied to its host
//! DIR/node-<k>/config.toml, ca.pem, cert.pem, key.pem, keyring, kek, data/
//! ```

use std::path::Path;

use nethical_audit::keys::Keyring;

use crate::certs::CaFiles;
use crate::config::PeerConfig;

pub mod files;
pub mod home;
pub mod host;
pub mod invitation;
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
/// keys and certificates are kept, and configuration files are rewritten.
pub fn provision(dir: &Path, head: &str, shared: &Settings, nodes: &[PeerConfig]) -> anyhow::Result<()> {
    let authority = keys::authority(&dir.join("ca"))?;
    let first = home::nodes(dir)?.into_iter().find(|own| own.join("keyring").exists());
    let cluster_keys = keys::cluster_keys(
        &first.unwrap_or_else(|| dir.join("node-1")),
        shared.get("cluster.name").map_or("", String::as_str),
    )?;
    provision_with(dir, head, shared, nodes, &authority, &cluster_keys)
}

/// Like [`provision`], but uses the given CA and cluster keys.
fn provision_with(
    dir: &Path,
    head: &str,
    shared: &Settings,
    nodes: &[PeerConfig],
    authority: &CaFiles,
    cluster_keys: &Keyring,
) -> anyhow::Result<()> {
    for node in nodes {
        let own = dir.join(format!("node-{}", node.id));
        if own.join("data").join(LEFT).exists() {
            continue;
        }
        files::make(own.join("data"))?;
        keys::ensure_certificate(&own, authority, node)?;
        keys::ensure_keyring(&own, cluster_keys)?;
        settings::write(&own, head, node, shared, nodes)?;
    }
    Ok(())
}
