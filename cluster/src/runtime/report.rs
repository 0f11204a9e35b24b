//! The status that a node reports of itself.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::decision::Verdict;

use crate::runtime::message::message;
use crate::runtime::rpc::Rpc;

/// Time limit for a node's report.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

message! {
    /// Asks for a node's status.
    struct ReportRequestV1 {}

    /// Status of a node.
    struct NodeReportV1 {
        /// The node.
        pub node: u64,
        /// Process id.
        pub pid: u32,
        /// Start of the process in milliseconds since 1970, by its own clock.
        pub started_ms: u64,
        /// Milliseconds since the start.
        pub up_ms: u64,
        /// Other nodes that it has heard from since its start, with the milliseconds since then.
        pub heard: Vec<(u64, u64)>,
        /// True if the node can decide now.
        pub ready: bool,
        /// Reasons why its settings for its region's home are not in force, or a replica does not run.
        pub warnings: Vec<String>,
        /// The services outside the cluster that fail for it, in words.
        pub outages: Vec<String>,
        /// Replicas of the node.
        pub groups: Vec<GroupReportV1>,
        /// Counts for the shadow policy.
        pub shadow: Option<ShadowReportV1>,
        /// Counts for the canary.
        pub canary: Option<CanaryReportV1>,
        /// Verifier key with which the node vouches for checkpoints. Empty if it has none.
        pub cosigner: String,
    }

    /// Decisions of a canary and of the active bundle, on one node since its start.
    struct CanaryReportV1 {
        /// Digest of the active bundle.
        pub active: [u8; 32],
        /// Digest of the canary.
        pub canary: [u8; 32],
        /// Decisions of the active bundle by policy verdict, in order of severity.
        pub by_active: [u64; 5],
        /// Decisions of the canary by policy verdict, in order of severity.
        pub by_canary: [u64; 5],
    }

    /// Agreement of a candidate with the active policy, on one node since its start.
    struct ShadowReportV1 {
        /// Digest of the candidate.
        pub digest: [u8; 32],
        /// Pairs of verdicts that occurred.
        pub pairs: Vec<PairV1>,
    }

    /// Decisions with this pair of policy verdicts.
    struct PairV1 {
        /// Verdict of the active policy.
        pub enforced: Verdict,
        /// Verdict of the candidate.
        pub shadow: Verdict,
        /// Number of decisions.
        pub count: u64,
    }

    /// Status of a replica.
    struct GroupReportV1 {
        /// The group.
        pub group: u32,
        /// True if this replica is the leader, and a quorum has answered it lately.
        pub leads: bool,
        /// Reason why this leader decides nothing now. `None` if it decides, and on other replicas.
        pub refuses: Option<String>,
        /// Current term.
        pub term: u64,
        /// Last applied index.
        pub applied: u64,
        /// Number of applied leaves.
        pub leaves: u64,
        /// Nodes of the voters.
        pub voters: Vec<u64>,
    }
}

/// Collects the reports of all nodes that answer.
pub async fn reports(rpc: &Arc<Rpc>) -> Vec<NodeReportV1> {
    rpc.call_all(&ReportRequestV1 {}, REPORT_TIMEOUT).await.into_iter().filter_map(|(_, report)| report).collect()
}
