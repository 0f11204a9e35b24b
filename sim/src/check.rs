//! Checks that run at the end of a simulation. After all faults have ended and the cluster has
//! recovered, they compare the responses that clients received with the audit logs of all nodes.
//!
//! Each module checks one invariant, cites where that invariant is specified, and returns one
//! message per violation. The checks do not know which bug, if any, was injected. Never weaken a
//! check to make a run pass.

use std::collections::BTreeMap;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_protocol::api::BodyState;
use nethical_protocol::control::RevisionedUpdate;
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};

use self::trail::{cluster_log, log_time, proofs, replicas, search, segments, signing, text, tiers};
use crate::invariants::Violation;
use crate::plan::Plan;
use history::{DecisionResponse, History, Operation};

mod acknowledged;
pub mod admission;
mod approval;
mod auto_quarantine;
pub mod erasure;
mod evaluation;
mod handoff;
pub(crate) mod history;
pub(crate) mod hold;
mod linearizable;
pub mod notifications;
mod once;
mod order;
mod phantom;
pub mod quota;
mod reservation;
pub(crate) mod retention;
mod retry;
mod risk;
pub mod sometimes;
pub mod stats;
pub(crate) mod trail;

/// An audit record as the API returns it.
#[derive(Debug, Clone)]
pub struct AuditEntry {
    /// Id of the record, which also gives its position in the log.
    pub id: DecisionId,
    /// The request id and the decision, if the record is a decision.
    pub decision: Option<(String, DecisionResponse)>,
    /// The reason why the API did not return the record's body, or `None` if it did.
    pub body_state: Option<BodyState>,
}

/// One node's replica of an audit log.
#[derive(Debug, Clone)]
pub struct LogReplica {
    /// The audit leaves, as stored on the node.
    pub leaves: Vec<LeafV1>,
    /// For a partition that was added after bootstrap, the revision of the control state that the
    /// partition started from. For other partitions, 0.
    pub copied_rev: u64,
    /// The control state updates that the log has recorded, in order. They are read from the bodies
    /// of its `Control` leaves.
    pub updates: Vec<RevisionedUpdate>,
    /// The leaf hashes, recomputed from the stored leaves.
    pub hashes: Vec<[u8; 32]>,
    /// The Merkle root that the node's state machine reports.
    pub root: [u8; 32],
    /// The Merkle root recomputed from `hashes`.
    pub recomputed_root: [u8; 32],
    /// The term and index of the last applied Raft entry, and the digest of the ledger (the
    /// partition's state machine) after that entry.
    pub ledger: ((u64, u64), [u8; 32]),
}

/// Digests of one node's copy of an audit segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentDigests {
    /// SHA-256 over the hashes of the segment's leaves and stored bodies.
    pub records: [u8; 32],
    /// SHA-256 of the segment file, or `None` if the file has changed since the segment was closed.
    pub file: Option<[u8; 32]>,
}

/// Each node's copy of a segment, or the error that occurred while reading the copy.
pub type SegmentCopies = BTreeMap<NodeId, Result<SegmentDigests, String>>;
/// The copies of all closed audit segments, keyed by Raft group and by the index of the segment's
/// first leaf.
pub type Segments = BTreeMap<(GroupId, u64), SegmentCopies>;

/// The data that is collected after a run as input to the checks.
pub struct CheckInput<'a> {
    /// The plan of the run.
    pub plan: &'a Plan,
    /// When the logs had been read, in milliseconds of true time since the start of the run.
    pub collected_at_ms: u64,
    /// The requests that clients sent and the responses that they received.
    pub history: History,
    /// All client requests, keyed by request id.
    pub operations: BTreeMap<String, Operation>,
    /// The audit records of all Raft groups, sorted by group and leaf index.
    pub entries: Vec<AuditEntry>,
    /// Every replica of every audit log.
    pub logs: BTreeMap<(GroupId, NodeId), LogReplica>,
    /// The copies of each closed audit segment.
    pub segments: Segments,
    /// Descriptions of audit record bodies that were wrongly deleted or wrongly retained.
    pub tier_violations: Vec<String>,
    /// The results of the searches that each replica ran on its local log.
    pub searches: Vec<search::SearchResult>,
    /// The results of text searches on each node.
    pub text_searches: Vec<text::TextSearchResult>,
    /// Inclusion proofs requested from nodes, each with the leaf hash that the client received.
    pub proofs: Vec<proofs::ProofResponse>,
    /// The public keys that verify each Raft group's audit log, in text form. Keys from before and
    /// after every key rotation are included.
    pub log_keys: BTreeMap<GroupId, Vec<String>>,
    /// The public keys that verify the nodes' cosignatures on checkpoints.
    pub cosigner_keys: Vec<String>,
    /// The state of the signing keys after the run.
    pub signing: signing::SigningKeyState,
    /// Erasures that are still incomplete long after the cluster has recovered.
    pub unfinished_erasures: Vec<String>,
    /// The log times at which `entries` were read, for the retention check.
    pub read_times: retention::ReadTimes,
    /// Each node's copy of the leaves of the cluster log, which records the checkpoints of all
    /// partitions.
    pub cluster_logs: BTreeMap<NodeId, Vec<Vec<u8>>>,
    /// The size and Merkle root of each version of the cluster log that the external witness
    /// signed.
    pub witnessed_trees: Vec<(u64, [u8; 32])>,
}

/// A decision found in an audit log, together with the client request that caused it.
#[derive(Clone, Copy)]
pub struct RecordedDecision<'a> {
    /// The decision's leaf.
    pub leaf: &'a LeafV1,
    /// The decision in the leaf.
    pub decision: &'a DecisionLeaf,
    /// The request id.
    pub request_id: &'a str,
    /// The request as its client recorded it, or `None` if no client sent this request.
    pub operation: Option<&'a Operation>,
}

/// A check function. It returns one message per violation.
type Check = fn(&CheckInput<'_>) -> Vec<String>;

/// All checks with their names, in the order in which they run.
pub const CHECKS: [(&str, Check); 25] = [
    ("replicas", replicas::check),
    ("segments-equal", segments::check),
    ("tiers", tiers::check),
    ("once", once::check),
    ("acknowledged", acknowledged::check),
    ("phantom", phantom::check),
    ("admission", admission::check),
    ("quota", quota::check),
    ("reservation", reservation::check),
    ("retry", retry::check),
    ("hold", hold::check),
    ("approval", approval::check),
    ("auto-quarantine", auto_quarantine::check),
    ("evaluation", evaluation::check),
    ("risk", risk::check),
    ("handoff", handoff::check),
    ("log-time", log_time::check),
    ("linearizable", linearizable::check),
    ("search", search::check),
    ("text", text::check),
    ("proofs", proofs::check),
    ("erasure", erasure::check),
    ("retention", retention::check),
    ("cluster-log", cluster_log::check),
    ("signing", signing::check),
];

impl<'a> CheckInput<'a> {
    /// Runs all checks and returns their violations, each with the timestamp `at_ms`.
    pub fn run_checks(&self, at_ms: u64) -> Vec<Violation> {
        let run_check = |(name, check): &(&'static str, Check)| {
            let messages = check(self).into_iter();
            messages.map(|message| Violation { check: name, at_ms, what: message }).collect::<Vec<_>>()
        };
        let mut violations: Vec<Violation> = CHECKS.iter().flat_map(run_check).collect();
        violations.extend(order::check(self).into_iter().map(|message| Violation {
            check: "order",
            at_ms,
            what: message,
        }));
        violations
    }

    /// Returns the decisions found in the audit logs, keyed by request id.
    pub fn decisions_by_request(&self) -> BTreeMap<&str, Vec<&DecisionResponse>> {
        let mut recorded: BTreeMap<&str, Vec<&DecisionResponse>> = BTreeMap::new();
        for (request_id, response) in self.entries.iter().filter_map(|entry| entry.decision.as_ref()) {
            recorded.entry(request_id).or_default().push(response);
        }
        recorded
    }

    /// Returns the longest replica of each log.
    pub fn longest_logs(&self) -> BTreeMap<GroupId, &LogReplica> {
        let mut longest: BTreeMap<GroupId, &LogReplica> = BTreeMap::new();
        for ((group, _), log) in &self.logs {
            let best = longest.entry(*group).or_insert(log);
            if log.leaves.len() > best.leaves.len() {
                *best = log;
            }
        }
        longest
    }

    /// Returns the leaves of all logs, sorted by log time.
    ///
    /// Each agent's leaves stay in order even across a handoff, because all of its leaves in the
    /// new partition have later log times than those in the old partition.
    pub fn leaves_by_time(&self) -> Vec<&LeafV1> {
        let mut leaves: Vec<&LeafV1> = self.longest_logs().into_values().flat_map(|log| &log.leaves).collect();
        leaves.sort_by_key(|leaf| leaf.now_ns);
        leaves
    }

    /// Returns the decisions of all logs in the order of [`CheckInput::leaves_by_time`].
    pub fn all_decisions(&'a self) -> Vec<RecordedDecision<'a>> {
        let mut decisions: Vec<RecordedDecision<'a>> =
            self.longest_logs().into_values().flat_map(|log| self.decisions(log)).collect();
        decisions.sort_by_key(|recorded| recorded.leaf.now_ns);
        decisions
    }

    /// Returns the decisions of a log in order, with their requests.
    pub fn decisions(&'a self, log: &'a LogReplica) -> impl Iterator<Item = RecordedDecision<'a>> + 'a {
        let position = |leaf: &LeafV1| (leaf.group, leaf.leaf_index);
        let first = log.leaves.first().map_or((0, 0), position);
        let start = self.entries.partition_point(|entry| (entry.id.log.group.0, entry.id.leaf_index) < first);
        let request_ids: BTreeMap<u64, &str> = self.entries[start..]
            .iter()
            .take_while(move |entry| entry.id.log.group.0 == first.0)
            .filter_map(|entry| Some((entry.id.leaf_index, entry.decision.as_ref()?.0.as_str())))
            .collect();
        log.leaves.iter().filter_map(move |leaf| {
            let LeafEvent::Decision(decision) = &leaf.event else { return None };
            let request_id = request_ids.get(&leaf.leaf_index).copied().unwrap_or("");
            Some(RecordedDecision { leaf, decision, request_id, operation: self.operations.get(request_id) })
        })
    }
}
