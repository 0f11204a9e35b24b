//! A group's state machine with its audit log, and their way into a backup and out of it.
//!
//! Leaders, `backup save` and restores all write a base with the same code. Verifications and
//! restores read one with the same code, and replay the entries after it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use nethical_audit::segment::{SegmentFooter, SegmentSeal, WarmSeal};
use nethical_audit_store::AuditStore;
use nethical_audit_store::backup::{ClosedFile, Seed};
use nethical_env::{BlockingPool, Clock, Fault, run_blocking};
use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::{probe, sometimes};
use nethical_raft::machine::{Machine, SnapshotEncoder};

use crate::backup::repository::{
    BackupError, BackupResult, BaseV1, BlobV1, FileLabel, GroupBackup, ManifestV1, SegmentV1, SummaryV1, TailV1,
};
use crate::decide::apply::PartitionMachine;
use crate::rules::cluster_log::ClusterLog;
use crate::rules::{ControlMachine, EventV1, RevisedEventV1};
use crate::runtime::message::Message;

/// Directory of the objects that only one base or head needs.
pub const STATE: &str = "state";
/// Directory of segments and their seals, which most bases have in common.
pub const SEGMENTS: &str = "segments";
/// Number of records of a tail that are read before other tasks get their turn.
const RECORDS_AT_ONCE: u64 = 1_024;
/// Number of seals that are fetched at once.
const SEALS_AT_ONCE: usize = 8;

/// The state machine of a group that has a backup.
#[derive(Clone)]
pub enum StateMachine {
    /// The control group's.
    Control(Arc<Mutex<ControlMachine>>),
    /// A partition's.
    Partition(Arc<Mutex<PartitionMachine>>),
}

/// One replica's state.
#[derive(Clone)]
pub struct Source {
    /// The audit log.
    pub store: Arc<AuditStore>,
    /// The state machine, which appends to `store`.
    pub machine: StateMachine,
}

fn control_summary(machine: &ControlMachine) -> SummaryV1 {
    let clears_key = |event: &&RevisedEventV1| matches!(&event.event, EventV1::TenantErased(erased) if erased.is_last);
    let cleared_revision = machine.state.events().iter().rfind(clears_key).map(|event| event.revision);
    SummaryV1 {
        position: machine.position,
        tree: machine.log.tree(),
        revision: machine.state.revision(),
        cleared_revision: cleared_revision.unwrap_or_default(),
        rings: Vec::new(),
    }
}

fn partition_summary(machine: &PartitionMachine) -> SummaryV1 {
    let subjects = machine.ledger.subjects();
    let past = if subjects.may_settle() { &[] } else { subjects.past() };
    SummaryV1 {
        position: *machine.position().borrow(),
        tree: machine.tree(),
        revision: machine.ledger.control_revision(),
        cleared_revision: ControlRevision(0),
        rings: past.iter().copied().chain(subjects.ring()).collect(),
    }
}

impl Source {
    /// Creates an empty machine over an audit log.
    pub fn new(cluster: &str, store: Arc<AuditStore>) -> Result<Self, Fault> {
        let machine = match store.log().group {
            GroupId::CONTROL => StateMachine::Control(Arc::new(Mutex::new(ControlMachine::new(ClusterLog::new(
                cluster,
                store.clone(),
            ))))),
            _ => StateMachine::Partition(Arc::new(Mutex::new(PartitionMachine::new(store.clone())?))),
        };
        Ok(Self { store, machine })
    }

    /// Runs `work` on the machine, which is locked meanwhile.
    pub fn with<T>(&self, work: impl FnOnce(&mut dyn Machine) -> T) -> T {
        match &self.machine {
            StateMachine::Control(machine) => work(&mut *machine.lock()),
            StateMachine::Partition(machine) => work(&mut *machine.lock()),
        }
    }

    /// Log time of the state, in nanoseconds since 1970.
    pub fn now_ns(&self) -> u64 {
        match &self.machine {
            StateMachine::Control(machine) => machine.lock().state.now_ns(),
            StateMachine::Partition(machine) => machine.lock().ledger.now_ns(),
        }
    }

    /// What the machine has applied.
    pub fn summary(&self) -> SummaryV1 {
        match &self.machine {
            StateMachine::Control(machine) => control_summary(&machine.lock()),
            StateMachine::Partition(machine) => partition_summary(&machine.lock()),
        }
    }

    /// True if this replica lacks a part of a committed state, or has another history.
    pub async fn lacks(&self, committed: &SummaryV1) -> bool {
        let own = self.summary();
        let (leaves, root) = committed.tree;
        // Old segments may be damaged or still on their way, so only a root that is known counts.
        let is_forked = matches!(self.store.root_at(leaves).await, Ok(Some(own)) if own != root);
        is_forked || own.tree.0 < leaves || own.revision < committed.revision || own.position.1 < committed.position.1
    }

    /// Copies the state, with the summary of the same moment.
    fn capture(&self) -> (SummaryV1, SnapshotEncoder) {
        match &self.machine {
            StateMachine::Control(machine) => {
                let mut machine = machine.lock();
                (control_summary(&machine), machine.snapshot())
            }
            StateMachine::Partition(machine) => {
                let mut machine = machine.lock();
                (partition_summary(&machine), machine.snapshot())
            }
        }
    }

    /// Writes the present state as a base. `manifest` says which segments the backup has already,
    /// and gets the others, also if a later step fails.
    pub async fn write_base(
        &self,
        backup: &GroupBackup,
        era: u32,
        manifest: &mut ManifestV1,
        (clock, pool): (&dyn Clock, &dyn BlockingPool),
    ) -> BackupResult<BaseV1> {
        if let Some((stored, wanted)) = self.store.gap() {
            return Err(BackupError::Other(format!("this node has only {stored} of {wanted} audit entries yet")));
        }
        // Segments that the store has lost are stored again.
        let listed = backup.data.list(SEGMENTS).await?.into_iter().collect();
        manifest.segments.retain(|_, segment| segment.is_among(&listed));
        let files = complete_files(&listed);
        // A first backup takes long, and segments close meanwhile. The tail must stay short.
        while self.write_segments(backup, era, manifest, &files, pool).await? > 1 {}
        // The state comes after the segments, so it explains every body that they lack.
        let at_ns = clock.wall_ns();
        let (summary, encoder) = self.capture();
        let failed = || BackupError::Other("the snapshot was not encoded".to_owned());
        let snapshot = run_blocking(pool, encoder).await.ok_or_else(failed)??;
        let snapshot = backup.data.put_blob(STATE, era, snapshot.into()).await?;
        let closed = manifest.segments.values().next_back().map_or(0, |segment| segment.next);
        let tail = self.tail(closed, summary.tree.0).await?;
        let tail = run_blocking(pool, move || tail.to_bytes()).await.ok_or_else(failed)?;
        let tail = backup.data.put_blob(STATE, era, tail).await?;
        let manifest = backup.data.put_blob(STATE, era, manifest.to_bytes()).await?;
        Ok(BaseV1 { summary, at_ns, snapshot, manifest, tail })
    }

    /// Stores the closed segments that the backup lacks, or has with more bodies. Returns the
    /// number of those that it lacked.
    async fn write_segments(
        &self,
        backup: &GroupBackup,
        era: u32,
        manifest: &mut ManifestV1,
        files: &Files,
        pool: &dyn BlockingPool,
    ) -> BackupResult<usize> {
        let before = manifest.segments.len();
        let applied = self.summary().tree.0;
        manifest.segments.retain(|_, segment| segment.next <= applied);
        for ClosedFile { first, next, warm } in self.store.closed_files() {
            let known = manifest.segments.get(&first);
            if next > applied || known.is_some_and(|known| known.file.is_some() && known.rank >= rank(warm)) {
                continue;
            }
            let Some(seal) = self.store.seal_at(first) else { continue };
            let own = self.store.read_file(first, pool).await;
            let stored = match files.get(&(first, FileLabel::of(&seal, 0).digest)) {
                Some((0, file)) if own.is_none() && !is_hot_file_of(backup, file, &seal).await => None,
                stored => stored,
            };
            let (file, rank, warm) = match (own, stored) {
                (Some((bytes, warm)), _) => {
                    let label = FileLabel::of(&seal, rank(warm));
                    let file = backup.data.put_file(SEGMENTS, era, label, bytes.clone()).await?;
                    // It replaces a file for which replicas may have removed theirs.
                    if stored.is_some_and(|(rank, _)| *rank > 0) && backup.data.get_blob(&file).await? != bytes {
                        return Err(BackupError::Unreadable(file.name));
                    }
                    (Some(file), label.rank, warm)
                }
                (None, _) if known.is_some_and(|known| known.file.is_some() || stored.is_none()) => continue,
                (None, Some((rank, file))) if !probe::planted("only-copy-forgotten") => {
                    sometimes!(true, "a segment that no manifest named was found in the backup");
                    (Some(file.clone()), *rank, warm.filter(|_| *rank > 0))
                }
                // The seal keeps the tree whole. The file follows once it is repaired.
                (None, _) => {
                    if self.store.is_offloaded(first) {
                        tracing::error!(partition = %backup.group, first, "the backup lacks an offloaded audit segment");
                    }
                    (None, rank(warm), warm)
                }
            };
            let seal = backup.data.put_blob(SEGMENTS, era, SegmentSeal { warm, ..seal }.encode().into()).await?;
            manifest.segments.insert(first, SegmentV1 { next, rank, seal, file });
        }
        Ok(manifest.segments.len().saturating_sub(before))
    }

    async fn tail(&self, from: u64, until: u64) -> BackupResult<TailV1> {
        let mut records = Vec::new();
        while let Some(left) = until.checked_sub(from + records.len() as u64).filter(|left| *left > 0) {
            let more = self.store.read(until - left, left.min(RECORDS_AT_ONCE)).await?;
            if more.is_empty() {
                return Err(BackupError::Other(format!("audit entry {} is not on this node", until - left)));
            }
            records.extend(more);
            tokio::task::yield_now().await;
        }
        Ok(TailV1 { records })
    }
}

/// Rank and blob of the files in a store, by the first leaf and digest of their labels.
type Files = BTreeMap<(u64, u64), (u64, BlobV1)>;

/// Finds the complete file of the highest rank for each segment, given the names in their directory.
fn complete_files(listed: &BTreeSet<String>) -> Files {
    let labelled = listed.iter().filter_map(|name| FileLabel::parse(&format!("{SEGMENTS}/{name}")));
    let mut complete: Vec<_> = labelled.filter(|(_, blob)| blob.is_among(listed)).collect();
    complete.sort_by_key(|(label, _)| label.rank);
    complete.into_iter().map(|(label, blob)| ((label.first, label.digest), (label.rank, blob))).collect()
}

/// True if a hot file in the backup has the digest of this seal. That of a replica with other
/// placeholders has not, and a restore would refuse it.
async fn is_hot_file_of(backup: &GroupBackup, file: &BlobV1, seal: &SegmentSeal) -> bool {
    let footer = backup.data.get_blob(file).await.ok().and_then(|bytes| SegmentFooter::decode_end(&bytes).ok());
    footer.is_some_and(|footer| footer.content_digest == seal.content_digest)
}

/// The [`SegmentV1::rank`] of a file.
pub(super) fn rank(warm: Option<WarmSeal>) -> u64 {
    warm.map_or(0, |warm| 1 + warm.dropped())
}

/// Reads the seal of a segment.
pub async fn read_seal(backup: &GroupBackup, segment: &SegmentV1) -> BackupResult<SegmentSeal> {
    let seal = SegmentSeal::decode_all(&backup.data.get_blob(&segment.seal).await?).pop();
    seal.ok_or_else(|| BackupError::Unreadable(segment.seal.name.clone()))
}

/// Reads the file of a segment.
pub async fn read_file(backup: &GroupBackup, segment: &SegmentV1) -> BackupResult<Bytes> {
    let lacks = || {
        let group = backup.group;
        let last = segment.next - 1;
        BackupError::Other(format!(
            "the backup lacks the segment up to entry {last} of partition {group}: it was damaged or lost"
        ))
    };
    backup.data.get_blob(segment.file.as_ref().ok_or_else(lacks)?).await.map(Bytes::from)
}

/// Reads a base without the files of its segments: their manifest, the seed of an audit log, and
/// the snapshot.
pub async fn read_base(backup: &GroupBackup, base: &BaseV1) -> BackupResult<(ManifestV1, Seed, Vec<u8>)> {
    let manifest: ManifestV1 = backup.data.read(&base.manifest).await?;
    let reads: Vec<_> = manifest.segments.values().map(|segment| read_seal(backup, segment)).collect();
    let seals = stream::iter(reads).buffered(SEALS_AT_ONCE).try_collect().await?;
    let tail = backup.data.read::<TailV1>(&base.tail).await?.records;
    let snapshot = backup.data.get_blob(&base.snapshot).await?;
    Ok((manifest, Seed { seals, tail }, snapshot))
}
