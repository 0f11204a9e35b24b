//! Administration API for the integrity checks and storage tiers of audit segments.
//!
//! A segment is closed once no more records are added to it, and then moves through the tiers as it
//! ages.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::LostRecords;
use crate::schema;

operations! {
    "audit";

    /// Show the storage tiers and sizes of the audit segments on all nodes, and how many record
    /// bodies were deleted from them.
    GetTiers: GET "/v1/audit/tiers" -> TierList, Read in cluster;

    /// Show corrupt audit segments on all nodes.
    GetFsck: GET "/v1/audit/fsck" -> FsckList, Read in cluster;

    /// Start a scan of the audit segments (files of audit records) on all nodes, and repair any corruption.
    BeginFsck: POST "/v1/audit/fsck" -> FsckList, Operate in cluster;
}

/// Integrity of the audit segments on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FsckList {
    /// True if all nodes responded and none reported corrupt or missing entries.
    pub ok: bool,
    /// The results from the nodes that responded.
    pub nodes: Vec<FsckNode>,
    /// Permanently lost records. They cannot be repaired, and do not affect `ok`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_records: Vec<LostRecords>,
    /// Nodes that did not respond.
    pub missing_nodes: Vec<u64>,
}

/// Integrity of the audit segments on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FsckNode {
    /// The node's id.
    pub node: u64,
    /// Number of scans of all segments that have begun since the node started.
    pub scans_started: u64,
    /// Number of scans that have completed.
    pub scans_completed: u64,
    /// The sequence number of the most recently requested scan. The request has been fulfilled once
    /// `scans_completed` reaches this number.
    pub scan_requested: u64,
    /// Number of segments, including the open segment of each audit log.
    pub segments: u64,
    /// Number of segments that the current scan has read. Equals `segments` if no scan is running.
    pub read: u64,
    /// Number of entries repaired since the node started.
    pub repaired: u64,
    /// The corrupt segments.
    pub damage: Vec<FsckDamage>,
    /// Number of corrupt segments omitted from `damage`.
    pub damage_omitted: u64,
    /// Ranges of audit entries that the node is missing. The node caught up from a Raft snapshot,
    /// which does not contain the entries, and has not fetched them yet.
    pub gaps: Vec<FsckGap>,
}

/// A corrupt segment on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FsckDamage {
    /// The partition that the segment belongs to.
    #[serde(rename = "partition")]
    pub group: u32,
    /// The era of the segment's audit log. The era is a number that increases with each restore
    /// from backup.
    pub era: u32,
    /// The segment's file.
    pub segment: String,
    /// Index of the first affected entry.
    pub first: u64,
    /// Index of the last affected entry.
    pub last: u64,
    /// A description of the corruption.
    pub reason: String,
    /// Reason why the last repair failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub repair_error: String,
}

/// A range of audit entries that a node has not fetched yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FsckGap {
    /// The partition that the entries belong to.
    #[serde(rename = "partition")]
    pub group: u32,
    /// Index of the first missing entry.
    pub first: u64,
    /// Index of the last missing entry.
    pub last: u64,
}

impl FsckNode {
    /// Returns `true` if no entry is known to be corrupt or missing.
    pub fn is_intact(&self) -> bool {
        self.damage.is_empty() && self.damage_omitted == 0 && self.gaps.is_empty()
    }
}

/// Storage tiers of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TierList {
    /// The tiers of each node, starting with the hot tier.
    pub tiers: Vec<TierView>,
    /// Number of segments currently moving between tiers, across all nodes.
    pub moves_in_progress: u64,
    /// Segment moves that failed. The nodes retry them automatically.
    pub failed: Vec<FailedMove>,
    /// Partitions whose segments must stay on the nodes because of data residency: every backup
    /// store is outside the partition's allowed regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_on_nodes: Vec<u32>,
    /// Nodes that did not respond.
    pub missing_nodes: Vec<u64>,
}

/// Statistics for one storage tier on one node, summed over all audit logs that the node
/// replicates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TierView {
    /// The node's id.
    pub node: u64,
    /// The tier: `hot`, `warm`, `cold` or `archive`.
    #[schema(value_type = schema::StorageTier)]
    pub tier: String,
    /// Number of closed segments in the tier.
    pub segments: u64,
    /// Number of audit records in these segments.
    pub leaves: u64,
    /// Size of the segment files on this node, in bytes. Cold and archive segments are kept in an
    /// object store. For those tiers, only the small summary files on the node are counted.
    pub file_bytes: u64,
    /// Uncompressed size of the audit records in bytes, including record bodies that have since
    /// been deleted. Reported only for the hot and warm tiers.
    pub raw_bytes: u64,
    /// Uncompressed size of the audit leaves (the records without their encrypted bodies), in
    /// bytes. Reported only for the warm tier.
    pub leaf_bytes: u64,
    /// Compressed size of the audit leaves and of the headers of the record bodies, in bytes.
    /// Reported only for the warm tier.
    pub packed_bytes: u64,
    /// Number of record bodies that were deleted because their data was erased on request.
    pub erased: u64,
    /// Number of record bodies that were deleted because their retention period ended.
    pub expired: u64,
    /// Number of bytes freed by deleting record bodies.
    pub freed_bytes: u64,
}

/// A failed attempt to move a segment to another tier.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailedMove {
    /// The node on which the move failed.
    pub node: u64,
    /// The partition that the segment belongs to.
    #[serde(rename = "partition")]
    pub group: u32,
    /// Index of the segment's first entry.
    pub first: u64,
    /// Error message.
    pub reason: String,
}
