//! The checks after a run. Once everything has healed, they compare the answers that clients
//! received with the audit logs of all nodes.
//!
//! Each file holds one invariant, names its source and returns one sentence for each violation. The
//! checks know nothing of planted bugs. Never loosen one to let a run pass.

use std::collections::BTreeMap;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_protocol::control::RevisedFact;
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};

use self::trail::{cluster_log, log_time, proofs, replicas, search, segments, signing, text, tiers};
use crate::history::{DecisionResponse, History, Operation};
use crate::plan::Plan;
use crate::watch::Violation;

pub mod acknowledged;
pub mod admission;
pub mod approval;
pub mod automatic;
pub mod erasure;
pub mod evaluation;
pub mod handoff;
pub mod hold;
pub mod linearizable;
pub mod notifications;
pub mod once;
pub mod order;
pub mod phantom;
pub mod quota;
pub mod reservation;
pub mod retention;
pub mod retry;
pub mod risk;
pub mod sometimes;
pub mod stats;
pub mod trail;

/// An entry of an audit log, as a reader of the API sees it.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Id of the entry, and so its place.
    pub id: DecisionId,
    /// Request id and decision.
    pub decision: Option<(String, DecisionResponse)>,
    /// The reason why the body is not shown, if it is not.
    pub body_state: Option<String>,
}

/// One node's replica of a log.
#[derive(Debug, Clone)]
pub struct Log {
    /// The leaves as stored.
    pub leaves: Vec<LeafV1>,
    /// Control revision of the rules that an added partition began with; 0 for others.
    pub copied_rev: u64,
    /// The facts in the bodies of its control leaves, in order.
    pub facts: Vec<RevisedFact>,
    /// The leaf hashes, recomputed.
    pub hashes: Vec<[u8; 32]>,
    /// The root in the node's state.
    pub root: [u8; 32],
    /// The root over `hashes`.
    pub recomputed: [u8; 32],
    /// The last applied entry (term, index), and the digest of the ledger after it.
    pub ledger: ((u64, u64), [u8; 32]),
}

/// One node's copy of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copy {
    /// SHA-256 over the hashes of its leaves and of its bodies as stored.
    pub records: [u8; 32],
    /// SHA-256 of its file, if the file is unchanged since it was closed.
    pub file: Option<[u8; 32]>,
}

/// All copies of a segment by node, or the errors of reading them.
pub type Copies = BTreeMap<NodeId, Result<Copy, String>>;
/// Closed segments by log and first leaf.
pub type Segments = BTreeMap<(GroupId, u64), Copies>;

/// Everything gathered after a run.
pub struct Findings<'a> {
    /// The run.
    pub plan: &'a Plan,
    /// The clients' record.
    pub history: History,
    /// All operations by request id.
    pub operations: BTreeMap<String, Operation>,
    /// The entries of all groups, in order of group and index.
    pub entries: Vec<Entry>,
    /// All replicas of all logs.
    pub logs: BTreeMap<(GroupId, NodeId), Log>,
    /// The copies of each closed audit segment.
    pub segments: Segments,
    /// Bodies that were dropped by mistake, or kept by mistake.
    pub misplaced: Vec<String>,
    /// The results of replicas' searches in their own logs.
    pub searches: Vec<search::SearchResult>,
    /// The results of text searches on each node.
    pub texts: Vec<text::TextSearchResult>,
    /// Proofs from nodes, with the leaf hash that the client received.
    pub proofs: Vec<proofs::ProofResponse>,
    /// The verifier keys of all generations by group, as text.
    pub keys: BTreeMap<GroupId, Vec<String>>,
    /// The keys that cosign checkpoints.
    pub cosigners: Vec<String>,
    /// Signing keys.
    pub signing: signing::Keys,
    /// Erasures that are still incomplete long after everything has healed.
    pub unfinished: Vec<String>,
    /// Retention times, and the times at which bodies were read.
    pub kept: retention::ReadTimes,
    /// The leaves of the cluster log by node.
    pub cluster: BTreeMap<NodeId, Vec<Vec<u8>>>,
    /// Size and root of each tree of the cluster log that the witness signed.
    pub witnessed: Vec<(u64, [u8; 32])>,
}

/// A decision in a log.
#[derive(Clone, Copy)]
pub struct Recorded<'a> {
    /// The decision's leaf.
    pub leaf: &'a LeafV1,
    /// The decision in the leaf.
    pub decision: &'a DecisionLeaf,
    /// The request id.
    pub request: &'a str,
    /// The request as its client saw it; `None` if no client asked for it.
    pub operation: Option<&'a Operation>,
}

/// A check. Returns one sentence for each violation.
type Check = fn(&Findings<'_>) -> Vec<String>;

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
    ("automatic", automatic::check),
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

impl<'a> Findings<'a> {
    /// Runs all checks.
    pub fn check(&self, at_ms: u64) -> Vec<Violation> {
        let named = |(name, check): &(&'static str, Check)| {
            let found = check(self).into_iter();
            found.map(|what| Violation { check: name, at_ms, what }).collect::<Vec<_>>()
        };
        let mut violations: Vec<Violation> = CHECKS.iter().flat_map(named).collect();
        violations.extend(order::check(self).into_iter().map(|what| Violation { check: "order", at_ms, what }));
        violations
    }

    /// Returns the recorded decisions by request id.
    pub fn recorded(&self) -> BTreeMap<&str, Vec<&DecisionResponse>> {
        let mut recorded: BTreeMap<&str, Vec<&DecisionResponse>> = BTreeMap::new();
        for (request, response) in self.entries.iter().filter_map(|entry| entry.decision.as_ref()) {
            recorded.entry(request).or_default().push(response);
        }
        recorded
    }

    /// Returns the longest replica of each log.
    pub fn longest(&self) -> BTreeMap<GroupId, &Log> {
        let mut longest: BTreeMap<GroupId, &Log> = BTreeMap::new();
        for ((group, _), log) in &self.logs {
            let best = longest.entry(*group).or_insert(log);
            if log.leaves.len() > best.leaves.len() {
                *best = log;
            }
        }
        longest
    }

    /// Returns the leaves of all logs by log time. That is each agent's own order, also if it has
    /// moved: a partition adopts slots only after the time of their release.
    pub fn timeline(&self) -> Vec<&LeafV1> {
        let mut leaves: Vec<&LeafV1> = self.longest().into_values().flat_map(|log| &log.leaves).collect();
        leaves.sort_by_key(|leaf| leaf.now_ns);
        leaves
    }

    /// Returns the decisions of all logs in the order of [`Findings::timeline`].
    pub fn all_decisions(&'a self) -> Vec<Recorded<'a>> {
        let mut all: Vec<Recorded<'a>> = self.longest().into_values().flat_map(|log| self.decisions(log)).collect();
        all.sort_by_key(|recorded| recorded.leaf.now_ns);
        all
    }

    /// Returns the decisions of a log in order, with their requests.
    pub fn decisions(&'a self, log: &'a Log) -> impl Iterator<Item = Recorded<'a>> + 'a {
        let position = |leaf: &LeafV1| (leaf.group, leaf.leaf_index);
        let first = log.leaves.first().map_or((0, 0), position);
        let begin = self.entries.partition_point(|entry| (entry.id.log.group.0, entry.id.leaf_index) < first);
        let requests: BTreeMap<u64, &str> = self.entries[begin..]
            .iter()
            .take_while(move |entry| entry.id.log.group.0 == first.0)
            .filter_map(|entry| Some((entry.id.leaf_index, entry.decision.as_ref()?.0.as_str())))
            .collect();
        log.leaves.iter().filter_map(move |leaf| {
            let LeafEvent::Decision(decision) = &leaf.event else { return None };
            let request = requests.get(&leaf.leaf_index).copied().unwrap_or("");
            Some(Recorded { leaf, decision, request, operation: self.operations.get(request) })
        })
    }
}
