//! Makes the directories of nodes: those of a new cluster, and that of a node that joins one.
//!
//! Only this part of the program creates authorities, certificates and keyrings. `nethical init`,
//! `nethical dev` and `nethical node invite` use it.
//!
//! ```text
//! DIR/ca/{ca.pem,ca-key.pem}    the authority; its key never has to be on a node's machine
//! DIR/ca/aliases                names that the certificates of all nodes have, if any
//! DIR/node-<k>/                 everything that node k needs, to be copied to its machine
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

/// The number of replicas of a partition in clusters that are bootstrapped here. With fewer nodes,
/// partitions have fewer replicas until others join.
pub const REPLICAS: u32 = 3;
/// File in the data directory of a node that has left its cluster. Such a node has no keys any
/// more.
pub const LEFT: &str = "left";

/// Creates or completes the directories of all nodes of a new cluster. Keys and certificates are
/// made once and kept; configuration files are rewritten.
pub fn provision(dir: &Path, head: &str, shared: &Settings, nodes: &[PeerConfig]) -> anyhow::Result<()> {
    let authority = keys::authority(&dir.join("ca"))?;
    let first = home::nodes(dir)?.into_iter().find(|own| own.join("keyring").exists());
    let cluster_keys = keys::cluster_keys(
        &first.unwrap_or_else(|| dir.join("node-1")),
        shared.get("cluster.name").map_or("", String::as_str),
    )?;
    provision_with(dir, head, shared, nodes, (&authority, &cluster_keys))
}

/// Like [`provision`], with this authority and these keys.
fn provision_with(
    dir: &Path,
    head: &str,
    shared: &Settings,
    nodes: &[PeerConfig],
    (authority, cluster_keys): (&CaFiles, &Keyring),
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
