//! The file that permits a node to create a cluster, and lists the nodes with which it does so.
//!
//! `nethical init` writes the file into the data directory of each initial member. The node deletes it as
//! soon as it knows that the cluster exists. Because the permission is not part of the configuration, a node
//! that loses its data directory also loses the permission.
//!
//! An unused copy of the node directories still has the file. If it is deployed after all disks were lost,
//! the nodes are in exactly the same state as at their first start, except for the time. The permission
//! therefore expires.

use std::io;

use serde::{Deserialize, Serialize};

use nethical_env::Disk;
use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;
use nethical_protocol::time::{TIMESTAMP_FORMATS, parse_timestamp, rfc3339};

/// Name of the file in the data directory.
pub const FILE: &str = "initial-members.json";

/// The permission to create a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permission {
    /// The initial members, sorted by id.
    pub members: Vec<RingNode>,
    /// The wall clock time from which a starting node ignores the permission, in nanoseconds since the Unix
    /// epoch. `None` if it does not expire.
    pub expires_at_ns: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Contents {
    /// This field comes first, so that the JSON stays valid if an operator deletes its line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    members: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    node: NodeId,
    region: String,
    zone: String,
}

/// Returns the contents of the file for these members.
pub fn encode(members: &[RingNode], expires_at_ns: Option<u64>) -> Vec<u8> {
    let entries = members.iter().cloned().map(|RingNode { node, region, zone }| Entry { node, region, zone });
    let contents = Contents { expires_at: expires_at_ns.map(rfc3339), members: entries.collect() };
    serde_json::to_vec_pretty(&contents).expect("numbers and strings can be encoded")
}

/// Returns the permission, which may have expired, or `None` if the file does not exist.
///
/// # Errors
/// Fails if the file cannot be read or is malformed.
pub async fn read(disk: &dyn Disk) -> io::Result<Option<Permission>> {
    if !exists(disk).await? {
        return Ok(None);
    }
    let bytes = nethical_env::read_all(disk, FILE).await?;
    let contents: Contents =
        serde_json::from_slice(&bytes).map_err(|error| io::Error::other(format!("{FILE}: {error}")))?;
    let invalid_time = || io::Error::other(format!("{FILE}: expires_at must be {TIMESTAMP_FORMATS}"));
    let expires_at_ns = contents.expires_at.map(|text| parse_timestamp(&text).ok_or_else(invalid_time)).transpose()?;

    let mut members: Vec<RingNode> =
        contents.members.into_iter().map(|Entry { node, region, zone }| RingNode { node, region, zone }).collect();
    members.sort();
    Ok(Some(Permission { members, expires_at_ns }))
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
