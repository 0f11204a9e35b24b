//! The status report that each node provides about itself.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::detector::DetectorStatus;
use nethical_protocol::tables::TableUsage;

use crate::runtime::message::message;
use crate::runtime::peers::NodeHealthV1;
use crate::runtime::rpc::Rpc;

/// Timeout for fetching a node's report.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

message! {
    /// Requests a node's status report.
    struct ReportRequestV1 {}

    /// Status of a node.
    struct NodeReportV1 {
        /// Id of the reporting node.
        pub node: u64,
        /// Process id.
        pub pid: u32,
        /// Start time of the process according to the node's own clock, in milliseconds since the
        /// Unix epoch.
        pub started_ms: u64,
        /// Uptime of the process, in milliseconds.
        pub uptime_ms: u64,
        /// The peers that have contacted this node since it started, as pairs of node id and
        /// milliseconds since the last contact.
        pub peer_contacts: Vec<(u64, u64)>,
        /// Whether the node is ready to make decisions.
        pub is_ready: bool,
        /// The health of the node's disk, clock and links.
        pub health: NodeHealthV1,
        /// Whether the test write for this report was unfinished, so that `health` may not show a
        /// stalled disk yet.
        pub is_test_write_pending: bool,
        /// Warnings for the operator. For example, one explains why a replica is not running, or why the
        /// node's region does not use the home settings that the node is configured with.
        pub warnings: Vec<String>,
        /// The node's settings that should be equal on all nodes, as pairs of configuration key and
        /// value.
        pub settings: Vec<(String, String)>,
        /// Human-readable descriptions of the external services that are failing for this node.
        pub outages: Vec<String>,
        /// Status of the external detector, if the node has one.
        pub detector: Option<DetectorStatus>,
        /// Status of each replica on the node.
        pub groups: Vec<GroupReportV1>,
        /// The public key that verifies this node's checkpoint cosignatures. Empty if the node has
        /// no cosigning key.
        pub cosigner: String,
    }

    /// Status of a replica.
    struct GroupReportV1 {
        /// Id of the replica's Raft group.
        pub group: u32,
        /// Whether this replica is the leader and has recently been acknowledged by a quorum.
        pub is_leader: bool,
        /// Why this leader currently cannot make decisions. It is `None` if the leader can, and on
        /// replicas that are not the leader.
        pub unavailable_reason: Option<String>,
        /// Current Raft term.
        pub term: u64,
        /// Index of the last applied Raft log entry.
        pub applied: u64,
        /// Number of audit records that the replica has applied.
        pub leaves: u64,
        /// Node ids of the group's voters.
        pub voters: Vec<u64>,
        /// Whether the replica has finished starting, joining or being repaired, and has not stopped.
        pub is_running: bool,
        /// Node ids of the voters that lack entries from several seconds ago. Only the leader fills
        /// this in.
        pub lagging: Vec<u64>,
        /// The tables that need a warning. Only the leader of a partition fills this in.
        pub tables: Vec<TableUsage>,
    }
}

/// Collects the status reports of all nodes that respond.
pub async fn collect_reports(rpc: &Arc<Rpc>) -> Vec<NodeReportV1> {
    rpc.call_all(&ReportRequestV1 {}, REPORT_TIMEOUT).await.into_iter().filter_map(|(_, report)| report).collect()
}
