//! The apply stage: executes a partition's committed Raft entries and records their outcomes in the
//! audit log. Each audit record's leaf is appended to a Merkle tree.
//!
//! The result depends only on the log, never on a clock or on the control group. The only source of
//! time is log time. Applying an entry never fails for a reason that is local to this node. If an
//! inconsistency is detected, the Raft group is stopped.

use std::sync::Arc;

use bytes::Bytes;
use rkyv::rancor::Error;
use tokio::sync::watch;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::tree::Frontier;
use nethical_audit_store::AuditStore;
use nethical_audit_store::tail::{AuditTail, Record};
use nethical_env::Fault;
use nethical_ledger::command::{CommandV1, EntryV1};
use nethical_ledger::ledger::{Applied, EraOpened, ExpiredItem, Ledger};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::ids::{ControlRevision, LogId};
use nethical_protocol::version::{ClusterVersion, VersionRange};
use nethical_protocol::{always, probe};
use nethical_raft::machine::{Machine, SnapshotEncoder};
use nethical_raft::types::Reply;

use crate::runtime::applied_version::AppliedVersion;

pub mod leaf;
pub mod proofs;

pub use nethical_audit_store::append::LogAppender;
pub use proofs::EntryProofs;

/// The result of applying an entry, which is returned to the entry's proposer.
#[derive(Debug)]
pub struct AppliedEntry {
    /// Log time of the entry, in nanoseconds since the Unix epoch.
    pub now_ns: u64,
    /// One result per command, in the order of the commands.
    pub results: Vec<AppliedCommand>,
    /// Inclusion proofs for the entry's leaves, which are computed on first use.
    pub proofs: EntryProofs,
}

/// The result of applying one command.
#[derive(Debug)]
pub struct AppliedCommand {
    /// The outcome that the ledger returned.
    pub outcome: OutcomeV1,
    /// The audit leaf that the command created, if any. Only the first execution of a command
    /// creates a leaf.
    pub record: Option<AppendedLeaf>,
}

/// An audit leaf that a command created, with its hash.
#[derive(Debug, Clone)]
pub struct AppendedLeaf {
    /// The decoded leaf.
    pub leaf: Arc<LeafV1>,
    /// The leaf hash as defined in RFC 6962.
    pub hash: [u8; 32],
}

/// The end of a partition snapshot. It follows the encoded ledger, which is too large to be copied
/// into this struct. The layout of a given version must never change.
#[derive(Debug, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct SnapshotV1 {
    version: ClusterVersion,
    group: u32,
    era: u32,
    ledger_bytes: u64,
    leaves: u64,
    frontier: Vec<[u8; 32]>,
}

/// The replicated state machine of a partition: its ledger and its Merkle tree.
pub struct PartitionMachine {
    log: LogId,
    /// The partition's ledger: its counters, holds, approvals and other agent state. Actors must
    /// hold the lock on it only briefly.
    pub ledger: Ledger,
    /// The cluster version that the partition has reached.
    pub version: AppliedVersion,
    appender: LogAppender,
    /// Hashes of the leaves that the entry being applied has created so far.
    new_leaf_hashes: Vec<[u8; 32]>,
    applied_position: watch::Sender<(u64, u64)>,
    /// `false` if this machine replays a backup. The simulator checks the order of entries only for replicas.
    pub(crate) is_replica: bool,
}

impl PartitionMachine {
    /// Creates the state machine for a new audit log. The log's first leaf marks the start of the
    /// era. When the Raft log is replayed, the resulting Merkle tree must match the segments that
    /// are already in `store`.
    pub fn new(store: Arc<AuditStore>, supported: VersionRange) -> Result<Self, Fault> {
        let era = store.log().era;
        Self::with_first_era(era, store, supported)
    }

    /// Like [`PartitionMachine::new`], but for an audit log that began in `era`, even if the
    /// cluster has been restored since. A new replica recreates the log's first leaf before it
    /// receives a snapshot. That leaf contains the era in which the log began, so the current era
    /// would produce a different leaf.
    pub fn with_first_era(era: u32, store: Arc<AuditStore>, supported: VersionRange) -> Result<Self, Fault> {
        let applied_position = watch::channel((0, 0)).0;
        let log = store.log();
        let ledger = Ledger::new(log.group.0);
        let appender = LogAppender::new(store);
        let version = AppliedVersion::new(supported);
        let mut machine =
            Self { log, ledger, version, appender, new_leaf_hashes: Vec::new(), applied_position, is_replica: true };
        let (first_record, _) = build_record(leaf::first_leaf(LogId { era, ..log }), Bytes::new());
        machine.append(&first_record);
        machine.appender.check_stored_root()?;
        Ok(machine)
    }

    /// Starts a new era after a restore, by appending a leaf that records the current size and root
    /// of the Merkle tree. Only a restore calls this, while no node is running.
    pub fn open_era(&mut self, era: u32, now_ns: u64) -> Result<EraOpened, Fault> {
        let (old_size, old_root) = self.tree_size_and_root();
        let revision = self.ledger.control_revision();
        let era_opened = self.ledger.open_era(now_ns);
        self.log.era = era;
        let event = LeafEvent::EraOpened { old_size, old_root };
        let first_record =
            LeafV1 { leaf_index: old_size, now_ns: self.ledger.now_ns(), event, ..leaf::first_leaf(self.log) };
        self.append(&build_record(first_record, Bytes::new()).0);
        for expired in &self.ledger.take_expired() {
            self.record_expired(0, revision, expired)?;
        }
        Ok(era_opened)
    }

    /// Returns the id of the audit log.
    pub fn log(&self) -> LogId {
        self.log
    }

    /// Returns the number of applied leaves and the Merkle root over them.
    pub fn tree_size_and_root(&self) -> (u64, [u8; 32]) {
        (self.appender.size(), self.appender.frontier().root())
    }

    /// Returns a watch channel that reports the (term, index) of the last applied entry.
    pub fn subscribe_applied(&self) -> watch::Receiver<(u64, u64)> {
        self.applied_position.subscribe()
    }

    /// Returns the buffer of audit leaves that have not been written to segment files yet.
    pub fn tail(&self) -> &Arc<AuditTail> {
        &self.appender.store().tail
    }

    fn append(&mut self, record: &Arc<Record>) {
        self.new_leaf_hashes.push(record.hash);
        self.appender.append(record);
    }

    /// Creates and appends the audit record of an applied command, if its outcome requires a
    /// record.
    fn record_command(
        &mut self,
        term: u64,
        control_before: ControlRevision,
        applied: Applied,
        command: CommandV1,
    ) -> Result<AppliedCommand, Fault> {
        let Applied { outcome, leaf_index } = applied;
        let Some(leaf_index) = leaf_index else { return Ok(AppliedCommand { outcome, record: None }) };
        let position = self.next_leaf_position(leaf_index, term, control_before)?;
        let leaf = leaf::leaf_of(position, &command, &outcome).ok_or_else(|| {
            Fault(
                "internal error: cannot build the audit record for an outcome that requires \
                one"
                .to_owned(),
            )
        })?;
        let (record, leaf) = build_record(leaf, Bytes::from(command.body));
        self.append(&record);
        self.appender.check_stored_root()?;
        Ok(AppliedCommand { outcome, record: Some(AppendedLeaf { leaf, hash: record.hash }) })
    }

    /// Appends the audit leaf for an expired reservation or approval. An expiry has no command of
    /// its own: it happens when log time passes the deadline.
    fn record_expired(
        &mut self,
        term: u64,
        control_before: ControlRevision,
        expired: &ExpiredItem,
    ) -> Result<(), Fault> {
        let position = self.next_leaf_position(expired.leaf_index, term, control_before)?;
        let (record, _) = build_record(leaf::expiry_leaf(position, &expired.kind), Bytes::new());
        self.append(&record);
        self.appender.check_stored_root()
    }

    /// Returns the position of the next leaf. Fails if the ledger's `leaf_index` differs from the
    /// size of the tree.
    fn next_leaf_position(
        &self,
        leaf_index: u64,
        term: u64,
        control_before: ControlRevision,
    ) -> Result<leaf::LeafPosition, Fault> {
        let size = self.appender.size();
        if leaf_index != size {
            return Err(Fault(format!(
                "the partition's state is inconsistent: it expects {leaf_index} audit records, \
                but the audit log's Merkle tree has {size}"
            )));
        }
        Ok(leaf::LeafPosition { log: self.log, leaf_index, now_ns: self.ledger.now_ns(), term, control_before })
    }
}

fn build_record(leaf: LeafV1, body: Bytes) -> (Arc<Record>, Arc<LeafV1>) {
    let index = leaf.leaf_index;
    let leaf = Arc::new(leaf);
    let record = Record::new(index, Bytes::from(leaf.encode()), body, Some(leaf.clone()));
    (Arc::new(record), leaf)
}

impl Machine for PartitionMachine {
    fn apply(&mut self, term: u64, index: u64, payload: &Bytes, needs_reply: bool) -> Result<Reply, Fault> {
        let mut entry = rkyv::from_bytes::<EntryV1, Error>(payload)
            .map_err(|error| Fault(format!("cannot decode a committed Raft log entry: {error}")))?;
        self.version.advance(entry.version, index)?;
        if probe::planted("rule-ignores-cluster-version") {
            entry.version = self.version.supported().newest;
        }
        if needs_reply && probe::planted("apply-depends-on-waiting-callers") {
            entry.now_ns += 1;
        }

        let first_leaf = self.appender.size();
        let before_ns = self.ledger.now_ns();
        let frontier_before = if needs_reply { self.appender.frontier().clone() } else { Frontier::default() };
        self.new_leaf_hashes.clear();
        let is_time_increasing = entry.now_ns > before_ns || entry.term != term;
        always!(
            is_time_increasing,
            "log-time-monotonic",
            "partition {} {index}: {} after {before_ns}",
            self.log.group,
            entry.now_ns
        );

        let proposer_term = entry.term;
        let stamp_ns = entry.now_ns;
        let revision_before = self.ledger.control_revision();

        // An entry can contain several configuration changes. Track the control revision from one
        // command to the next, because each change starts at the revision that the previous change
        // reached.
        let mut revision = revision_before;
        let applied = self.ledger.apply_entry(term, &entry);
        for expired in self.ledger.take_expired() {
            self.record_expired(term, revision, &expired)?;
        }
        let mut results = Vec::with_capacity(applied.len());
        for (applied, command) in applied.into_iter().zip(entry.commands) {
            let control_before =
                if probe::planted("control-leaf-has-stale-revision") { revision_before } else { revision };
            if let OutcomeV1::ControlApplied { revision: reached } = applied.outcome {
                revision = reached;
            }
            results.push(self.record_command(term, control_before, applied, command)?);
        }
        self.applied_position.send_replace((term, index));

        // Check the invariants, and report the entry to the simulator.
        let leaves = self.appender.size();
        let ledger_leaves = self.ledger.leaf_count();
        always!(
            leaves == ledger_leaves,
            "tree-matches-ledger",
            "partition {}: {leaves} and {ledger_leaves}",
            self.log.group
        );
        if probe::ENABLED && self.is_replica {
            let group = u64::from(self.log.group.0);
            let new_leaves = leaves - first_leaf;
            let crc = crc32c::crc32c(payload);
            // Values reported to the simulator: group, log term, index, proposer's term, proposer's
            // timestamp, number of leaves before the entry, number of leaves created, CRC32C of the
            // entry.
            let values = [group, term, index, proposer_term, stamp_ns, first_leaf, new_leaves, u64::from(crc)];
            probe::observe("entry.applied", &values);
            let revision = self.ledger.control_revision();
            if revision != revision_before {
                // Values reported to the simulator: group, control revision.
                probe::observe("control.revision", &[group, revision.0]);
            }
        }

        if !needs_reply {
            return Ok(Reply::default());
        }
        let proofs = EntryProofs::new(frontier_before, std::mem::take(&mut self.new_leaf_hashes));
        Ok(Reply::new(AppliedEntry { now_ns: self.ledger.now_ns(), results, proofs }))
    }

    fn snapshot(&mut self) -> SnapshotEncoder {
        let log = self.log;
        let version = self.version.get();
        let ledger = self.ledger.clone();
        let frontier = self.appender.frontier().clone();
        Box::new(move || {
            let bytes = ledger.into_copy().to_bytes(4_096).map_err(|error| Fault(error.to_string()))?;
            let ledger_bytes = bytes.len() as u64;
            let leaves = frontier.size();
            let frontier = frontier.to_hashes();
            let snapshot = SnapshotV1 { version, group: log.group.0, era: log.era, ledger_bytes, leaves, frontier };
            Ok(rkyv::api::high::to_bytes_in::<_, Error>(&snapshot, bytes).expect("encoding into memory cannot fail"))
        })
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        let fault =
            |message: String| Fault(format!("cannot load a snapshot of partition {}: {message}", self.log.group));
        let snapshot = rkyv::from_bytes::<SnapshotV1, Error>(bytes).map_err(|error| fault(error.to_string()))?;
        if (snapshot.group, snapshot.era) != (self.log.group.0, self.log.era) {
            return Err(fault(format!("it belongs to partition {} era {}", snapshot.group, snapshot.era)));
        }
        self.version.advance(snapshot.version, 0)?;
        let ledger = bytes.get(..snapshot.ledger_bytes as usize).ok_or_else(|| fault("it is truncated".into()))?;
        let ledger = Ledger::from_bytes(ledger).map_err(|error| fault(error.to_string()))?;
        self.appender
            .restore(snapshot.leaves, snapshot.frontier)
            .ok_or_else(|| fault("its summary of the audit log (the Merkle frontier) is invalid".into()))?;
        self.ledger = ledger;
        self.appender.check_stored_root()?;
        Ok(())
    }

    fn leaf_count(&self) -> u64 {
        self.appender.size()
    }

    fn advance_to(&mut self, term: u64, index: u64) {
        self.applied_position.send_replace((term, index));
    }
}

#[cfg(test)]
mod tests;
