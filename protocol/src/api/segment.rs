//! Audit segments in the administration API: damage and storage tiers.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::schema;

operations! {
    "audit";

    /// Show the tiers and sizes of all nodes' audit segments, and what was dropped from them.
    GetTiers: GET "/v1/audit/tiers" -> TierList, Read in cluster;

    /// Show the damage in all nodes' audit segments.
    GetFsck: GET "/v1/audit/fsck" -> FsckList, Read in cluster;

    /// Have all nodes read their closed audit segments again, and repair what is damaged.
    BeginFsck: POST "/v1/audit/fsck" -> FsckList, Operate in cluster;
}

/// Integrity of the audit segments on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FsckList {
    /// True if all nodes answered and none knows of damaged or missing entries.
    pub ok: bool,
    /// The nodes that answered.
    pub nodes: Vec<FsckNode>,
    /// Nodes that did not answer.
    pub missing_nodes: Vec<u64>,
}

/// Integrity of the audit segments on one node.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    ToSchema,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct FsckNode {
    /// The node.
    pub node: u64,
    /// Checks of all closed segments that began since the node started.
    pub scans_started: u64,
    /// Checks that ended.
    pub scans_completed: u64,
    /// Number of the check to wait for. Its end answers the request that asked for a check.
    pub scan_requested: u64,
    /// Closed segments.
    pub segments: u64,
    /// Segments read by the running check. Equals `segments` if none runs.
    pub read: u64,
    /// Entries repaired since the node started.
    pub repaired: u64,
    /// Damaged segments.
    pub damage: Vec<FsckDamage>,
    /// Number of damaged segments that `damage` leaves out.
    pub damage_omitted: u64,
    /// Entries that the node's snapshots cover but that the node has not fetched yet.
    pub gaps: Vec<FsckGap>,
}

/// A damaged segment of one node.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct FsckDamage {
    /// Its partition.
    #[serde(rename = "partition")]
    pub group: u32,
    /// Era of its log.
    pub era: u32,
    /// Its file.
    pub segment: String,
    /// The first entry concerned.
    pub first: u64,
    /// The last one.
    pub last: u64,
    /// Description of the damage.
    pub reason: String,
    /// Reason why the last repair failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub repair_error: String,
}

/// Entries that a node has not fetched yet.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct FsckGap {
    /// Their partition.
    #[serde(rename = "partition")]
    pub group: u32,
    /// The first one.
    pub first: u64,
    /// The last one.
    pub last: u64,
}

impl FsckNode {
    /// True if no entry is known to be damaged or missing.
    pub fn is_whole(&self) -> bool {
        self.damage.is_empty() && self.damage_omitted == 0 && self.gaps.is_empty()
    }
}

/// Storage tiers of all nodes.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    ToSchema,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct TierList {
    /// Tiers of each node, hot first.
    pub tiers: Vec<TierView>,
    /// Segments being moved now, on all nodes.
    pub under_way: u64,
    /// Failed moves. The nodes retry them.
    pub failed: Vec<FailedMove>,
    /// Partitions whose segments stay on the nodes, because no backup store is within the residency
    /// of their home.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_on_nodes: Vec<u32>,
    /// Nodes that did not answer.
    pub missing_nodes: Vec<u64>,
}

/// One tier of one node, over all logs of which the node has a replica.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    ToSchema,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct TierView {
    /// The node.
    pub node: u64,
    /// `hot`, `warm`, `cold`, or `archive`.
    #[schema(value_type = schema::StorageTier)]
    pub tier: String,
    /// Closed segments.
    pub segments: u64,
    /// Leaves in these segments.
    pub leaves: u64,
    /// Bytes of these segments' files on this node. Cold and archive tier: bytes of their stubs.
    pub file_bytes: u64,
    /// Hot and warm tier only: bytes of the leaves and bodies before compression, dropped bodies included.
    pub raw_bytes: u64,
    /// Warm tier only: bytes of the leaves before compression.
    pub leaf_bytes: u64,
    /// Warm tier only: bytes of the compressed leaves and body headers.
    pub packed_bytes: u64,
    /// Bodies dropped because of an erasure.
    pub erased: u64,
    /// Bodies dropped because they expired.
    pub expired: u64,
    /// Bytes freed by dropped bodies.
    pub freed_bytes: u64,
}

/// A move that failed.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct FailedMove {
    /// The node.
    pub node: u64,
    /// The partition.
    #[serde(rename = "partition")]
    pub group: u32,
    /// First entry of the segment.
    pub first: u64,
    /// Error message.
    pub why: String,
}
