//! The file that permits a node to create a cluster, and lists the nodes with which it does so.
//!
//! `nethical init` writes the file into the data directory of each initial member. The node deletes it as
//! soon as it knows that the cluster exists. Because the permission is not part of the configuration, a node
//! that loses its data directory also loses the permission.

use std::io;

use serde::{Deserialize, Serialize};

use nethical_env::Disk;
use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;

/// Name of the file in the data directory.
pub const FILE: &str = "initial-members.json";

#[derive(Serialize, Deserialize)]
struct Entry {
    node: NodeId,
    region: String,
    zone: String,
}

/// Returns the contents of the file for these members.
pub fn encode(members: &[RingNode]) -> Vec<u8> {
    let entries = members.iter().cloned().map(|RingNode { node, region, zone }| Entry { node, region, zone });
    serde_json::to_vec_pretty(&entries.collect::<Vec<_>>()).expect("numbers and strings can be encoded")
}

/// Returns the initial members sorted by id, or `None` if this node may not create a cluster.
///
/// # Errors
/// Fails if the file cannot be read or is malformed.
pub async fn read(disk: &dyn Disk) -> io::Result<Option<Vec<RingNode>>> {
    if !exists(disk).await? {
        return Ok(None);
    }
    let bytes = nethical_env::read_all(disk, FILE).await?;
    let entries: Vec<Entry> =
        serde_json::from_slice(&bytes).map_err(|error| io::Error::other(format!("{FILE}: {error}")))?;

    let mut members: Vec<RingNode> =
        entries.into_iter().map(|Entry { node, region, zone }| RingNode { node, region, zone }).collect();
    members.sort();
    Ok(Some(members))
}

/// Durably deletes the file, if it exists.
pub(crate) async fn remove(disk: &dyn Disk) -> io::Result<()> {
    if exists(disk).await? {
        disk.remove(FILE).await?;
    }
    // An earlier attempt may have removed the file and then failed to sync the directory.
    disk.sync_dir("").await
}

async fn exists(disk: &dyn Disk) -> io::Result<bool> {
    Ok(disk.list("").await?.iter().any(|name| name == FILE))
}
