//! Writes a Raft group's state machine and audit log to a backup, and reads them back.
//!
//! A *base* is a full backup of a group: a snapshot and the audit log up to that snapshot. The
//! audit log is stored as closed segment files with their seals, followed by a tail of records that
//! are not in a closed segment yet. The manifest lists all segments in the backup.
//!
//! Leaders, `backup save` and restores all use this module to write a base. Verification and
//! restore use it to read a base, and then replay the Raft entries that follow the base.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use nethical_audit::segment::{SegmentFooter, SegmentSeal, WarmSeal};
use nethical_audit_store::AuditStore;
use nethical_audit_store::backup::{ClosedFile, RestoredLog};
use nethical_env::{BlockingPool, Clock, Disk, Fault, run_blocking};
use nethical_protocol::ids::{ControlRevision, GroupId, LogId};
use nethical_protocol::sometimes;
use nethical_protocol::version::VersionRange;
use nethical_raft::machine::{Machine, SnapshotEncoder};

use crate::control::state::ControlMachine;
use crate::control::state::cluster_log::ClusterLog;
use crate::decide::apply::PartitionMachine;
use crate::operations::backup::repository::{
    BackupError, BackupHeadV1, BackupResult, BaseV1, BatchV1, BlobV1, FileLabel, GroupBackup, ManifestV1, SegmentV1,
    StateSummaryV1, TailV1,
};
use crate::runtime::message::Message;

/// Directory for objects that are not shared between bases, such as snapshots and batches of Raft
/// entries.
pub const STATE_DIR: &str = "state";
/// Directory for segment files and their seals, which are mostly shared between successive bases.
pub const SEGMENTS_DIR: &str = "segments";
/// Number of audit records that are read from the end of the log before yielding to other tasks.
const READ_RECORDS_MAX: u64 = 1_024;
/// Maximum number of segment seals that are downloaded concurrently.
const CONCURRENT_SEALS_MAX: usize = 8;

/// The state machine of a group that can be backed up.
#[derive(Clone)]
pub enum StateMachine {
    /// The state machine of the control group.
    Control(Arc<Mutex<ControlMachine>>),
    /// The state machine of a partition.
    Partition(Arc<Mutex<PartitionMachine>>),
}

/// The state of one replica, as the source of a backup or the result of a replay.
#[derive(Clone)]
pub struct ReplicaState {
    /// The audit log.
    pub store: Arc<AuditStore>,
    /// The state machine, which appends to `store`.
    pub machine: StateMachine,
}

fn control_summary(machine: &ControlMachine) -> StateSummaryV1 {
    let cleared_revision = machine.state.deleted_tenants().all().filter_map(|deletion| deletion.erased_revision).max();
    StateSummaryV1 {
        position: machine.last_applied,
        tree: machine.cluster_log.size_and_root(),
        revision: machine.state.revision(),
        cleared_revision: cleared_revision.unwrap_or_default(),
        kek_ids: Vec::new(),
        version: machine.version.get(),
    }
}

fn partition_summary(machine: &PartitionMachine) -> StateSummaryV1 {
    let subjects = machine.ledger.subjects();
    // The retired keys are needed only until all other keys have been wrapped with the current one.
    let retired_keks = if subjects.may_complete_erasures() { &[] } else { subjects.retired_kek_ids() };
    StateSummaryV1 {
        position: *machine.subscribe_applied().borrow(),
        tree: machine.tree_size_and_root(),
        revision: machine.ledger.control_revision(),
        cleared_revision: ControlRevision(0),
        kek_ids: retired_keks.iter().copied().chain(subjects.current_kek_id()).collect(),
        version: machine.version.get(),
    }
}

impl ReplicaState {
    /// Creates an empty state machine that appends to `store`.
    pub fn new(cluster: &str, store: Arc<AuditStore>, supported: VersionRange) -> Result<Self, Fault> {
        let machine = if store.log().group == GroupId::CONTROL {
            let log = ClusterLog::new(cluster, store.clone());
            StateMachine::Control(Arc::new(Mutex::new(ControlMachine::new(log, supported))))
        } else {
            let mut machine = PartitionMachine::new(store.clone(), supported)?;
            machine.is_replica = false;
            StateMachine::Partition(Arc::new(Mutex::new(machine)))
        };
        Ok(Self { store, machine })
    }

    /// Locks the state machine and runs `work` on it.
    pub fn with_machine<T>(&self, work: impl FnOnce(&mut dyn Machine) -> T) -> T {
        match &self.machine {
            StateMachine::Control(machine) => work(&mut *machine.lock()),
            StateMachine::Partition(machine) => work(&mut *machine.lock()),
        }
    }

    /// Returns the state machine's log time, in nanoseconds since the Unix epoch.
    pub fn now_ns(&self) -> u64 {
        match &self.machine {
            StateMachine::Control(machine) => machine.lock().state.now_ns(),
            StateMachine::Partition(machine) => machine.lock().ledger.now_ns(),
        }
    }

    /// Returns a summary of the state that has been applied so far.
    pub fn summary(&self) -> StateSummaryV1 {
        match &self.machine {
            StateMachine::Control(machine) => control_summary(&machine.lock()),
            StateMachine::Partition(machine) => partition_summary(&machine.lock()),
        }
    }

    /// Returns `true` if this replica is behind the `committed` state, or if its audit log has
    /// diverged from that state.
    pub async fn is_behind(&self, committed: &StateSummaryV1) -> bool {
        let local = self.summary();
        let (leaves, root) = committed.tree;
        // Old segments may be corrupt or not downloaded yet, so report a divergence only if the
        // local Merkle root can be computed.
        let is_forked = matches!(self.store.root_at(leaves).await, Ok(Some(local)) if local != root);
        is_forked
            || local.tree.0 < leaves
            || local.revision < committed.revision
            || local.position.1 < committed.position.1
    }

    /// Atomically captures a snapshot of the state machine and the matching summary.
    fn capture(&self) -> (StateSummaryV1, SnapshotEncoder) {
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

    /// Writes the current state to the backup as a new base.
    ///
    /// `manifest` lists the segments that the backup already contains. Newly uploaded segments are
    /// added to it, even if a later step fails.
    pub async fn write_base(
        &self,
        backup: &GroupBackup,
        era: u32,
        manifest: &mut ManifestV1,
        clock: &dyn Clock,
        pool: &dyn BlockingPool,
    ) -> BackupResult<BaseV1> {
        if let Some((stored, expected)) = self.store.gap() {
            return Err(BackupError::Other(format!(
                "cannot back up the partition yet: this node has only {stored} of \
                {expected} audit records so far"
            )));
        }
        // If the object store has lost a segment, remove the segment from the manifest so that it
        // is uploaded again.
        let listed = backup.data.list(SEGMENTS_DIR).await?.into_iter().collect();
        manifest.segments.retain(|_, segment| segment.is_fully_listed(&listed));
        let files = complete_files(&listed);
        // More segments are closed during a long upload, such as the first backup. Repeat until the
        // upload has caught up, so that few records remain outside the uploaded segments.
        while self.write_segments(backup, era, manifest, &files, pool).await? > 1 {}
        // Take the snapshot after uploading the segments. Erased and expired bodies are missing
        // from those segments, and an earlier snapshot might not record that they were erased or
        // had expired.
        let at_ns = clock.wall_ns();
        let (summary, encoder) = self.capture();
        let failed = || BackupError::Other("failed to encode the partition's snapshot for the backup".to_owned());
        let snapshot = run_blocking(pool, encoder).await.ok_or_else(failed)??;
        let snapshot = backup.data.put_blob(STATE_DIR, era, snapshot.into()).await?;

        let closed = manifest.segments.values().next_back().map_or(0, |segment| segment.next);
        let tail = self.read_tail(closed, summary.tree.0).await?;
        let tail = run_blocking(pool, move || tail.to_bytes()).await.ok_or_else(failed)?;
        let tail = backup.data.put_blob(STATE_DIR, era, tail).await?;
        let manifest = backup.data.put_blob(STATE_DIR, era, manifest.to_bytes()).await?;
        Ok(BaseV1 { summary, at_ns, snapshot, manifest, tail })
    }

    /// Uploads each closed segment that is missing from the backup. Also uploads a segment again if
    /// its backup copy still contains audit bodies that this node has deleted. Returns the number
    /// of segments that were missing.
    async fn write_segments(
        &self,
        backup: &GroupBackup,
        era: u32,
        manifest: &mut ManifestV1,
        files: &SegmentFiles,
        pool: &dyn BlockingPool,
    ) -> BackupResult<usize> {
        let count_before = manifest.segments.len();
        let applied = self.summary().tree.0;
        manifest.segments.retain(|_, segment| segment.next <= applied);
        for ClosedFile { first, next, warm } in self.store.closed_files() {
            let in_manifest = manifest.segments.get(&first);
            let is_up_to_date = |segment: &SegmentV1| segment.file.is_some() && segment.rank >= file_rank(warm);
            if next > applied || in_manifest.is_some_and(is_up_to_date) {
                continue;
            }

            let Some(seal) = self.store.seal_at(first) else { continue };
            let local = self.store.read_file(first, pool).await;
            // The store may have a file for this segment even if the manifest has none. Rank 0 means a
            // hot-tier file, which can stand in for the local file only if it matches the seal.
            let stored = match files.get(&(first, FileLabel::of(&seal, 0).digest)) {
                Some((0, file)) if local.is_none() && !is_hot_file_of(backup, file, &seal).await => None,
                stored => stored,
            };

            let (file, rank, warm) = match (local, stored) {
                (Some((bytes, warm)), _) => {
                    let label = FileLabel::of(&seal, file_rank(warm));
                    let file = backup.data.put_file(SEGMENTS_DIR, era, label, bytes.clone()).await?;
                    // Read the upload back to verify it, because it replaces a file that may be the
                    // only copy of the segment.
                    if stored.is_some_and(|(rank, _)| *rank > 0) && backup.data.get_blob(&file).await? != bytes {
                        return Err(BackupError::Unreadable(file.name));
                    }
                    (Some(file), label.rank, warm)
                }
                // Without a local file, the manifest's entry changes only to gain a file that it lacks.
                (None, _) if in_manifest.is_some_and(|in_manifest| in_manifest.file.is_some() || stored.is_none()) => {
                    continue;
                }
                (None, Some((rank, file))) => {
                    sometimes!(true, "a segment that is in no manifest was found in the backup");
                    (Some(file.clone()), *rank, warm.filter(|_| *rank > 0))
                }
                // No intact file is available for this segment. Store only its seal, whose hashes
                // keep the Merkle tree complete. The file is uploaded once it has been repaired.
                (None, _) => {
                    if self.store.is_offloaded(first) {
                        tracing::error!(partition = %backup.group, first, "backup is missing an audit segment that \
                            was offloaded from the local disk");
                    }
                    (None, file_rank(warm), warm)
                }
            };
            let seal = backup.data.put_blob(SEGMENTS_DIR, era, SegmentSeal { warm, ..seal }.encode().into()).await?;
            manifest.segments.insert(first, SegmentV1 { next, rank, seal, file });
        }
        Ok(manifest.segments.len().saturating_sub(count_before))
    }

    /// Returns the leaf range of each segment in `manifest` for which the object store has no
    /// complete file. Like [`ReplicaState::write_base`], this also considers files that the
    /// manifest does not reference.
    pub(super) async fn missing_segments(
        &self,
        backup: &GroupBackup,
        manifest: &ManifestV1,
    ) -> BackupResult<Vec<Range<u64>>> {
        let listed = backup.data.list(SEGMENTS_DIR).await?.into_iter().collect();
        let files = complete_files(&listed);
        let mut missing = Vec::new();
        for (first, segment) in manifest.segments.iter().filter(|(_, segment)| !segment.is_fully_listed(&listed)) {
            let seal = self.store.seal_at(*first);
            let stored =
                seal.as_ref().and_then(|seal| Some((seal, files.get(&(*first, FileLabel::of(seal, 0).digest))?)));
            let has_other_file = match stored {
                // Rank 0 means a hot-tier file, which is usable only if it matches the seal.
                Some((seal, (0, file))) => is_hot_file_of(backup, file, seal).await,
                stored => stored.is_some(),
            };
            if !has_other_file {
                missing.push(*first..segment.next);
            }
        }
        Ok(missing)
    }

    /// Reads the audit records with the leaf indexes `from..end`.
    pub(super) async fn read_tail(&self, from: u64, end: u64) -> BackupResult<TailV1> {
        let mut records = Vec::new();
        let mut next = from;
        while next < end {
            let batch = self.store.read(next, (end - next).min(READ_RECORDS_MAX)).await?;
            if batch.is_empty() {
                return Err(BackupError::Other(format!("cannot back up audit record {next}: it is not on this node")));
            }
            next += batch.len() as u64;
            records.extend(batch);
            tokio::task::yield_now().await;
        }
        Ok(TailV1 { records })
    }
}

/// Rebuilds a group's state from `head` on `disk`, and checks that it matches the head's summary. Also returns
/// the list of closed segments, whose files are not loaded.
pub(super) async fn replay_state(
    cluster: &str,
    backup: &GroupBackup,
    era: u32,
    head: &BackupHeadV1,
    supported: VersionRange,
    disk: &Arc<dyn Disk>,
    clock: &dyn Clock,
) -> BackupResult<(ReplicaState, ManifestV1)> {
    let group = backup.group;
    for version in [head.base.summary.version, head.summary.version] {
        supported.check(version).map_err(BackupError::Unsupported)?;
    }
    let (manifest, restored_log, snapshot) = read_base(backup, &head.base).await?;
    let store = AuditStore::restore(disk.clone(), cluster, LogId { group, era }, &restored_log, clock).await?;
    let inconsistent = |what| BackupError::Other(format!("the backup of partition {group} is inconsistent: {what}"));
    if store.size_and_root() != head.base.summary.tree {
        return Err(inconsistent("the root hash of the audit segments does not match the snapshot"));
    }

    let source = ReplicaState::new(cluster, store, supported)?;
    source.with_machine(|machine| machine.restore(&snapshot))?;
    drop((restored_log, snapshot));
    for batch in &head.batches {
        for (term, index, payload) in backup.data.read::<BatchV1>(batch).await?.commands {
            source.with_machine(|machine| machine.apply(term, index, &payload.into(), false))?;
        }
    }
    source.with_machine(|machine| machine.advance_to(head.summary.position.0, head.summary.position.1));
    if source.summary() != head.summary {
        return Err(inconsistent(
            "replaying the backed-up Raft log does not produce the state that the leader recorded",
        ));
    }
    Ok((source, manifest))
}

/// The segment files in an object store. The key is the first leaf index and the digest from the
/// file's [`FileLabel`]. The value is the file's version ([`SegmentV1::rank`]) and a reference to
/// its data.
type SegmentFiles = BTreeMap<(u64, u64), (u64, BlobV1)>;

/// Finds the latest complete file of each segment in a listing of the segments directory. A file is
/// complete if all of its parts are listed. The latest file is the one with the highest rank.
fn complete_files(listed: &BTreeSet<String>) -> SegmentFiles {
    let labelled = listed.iter().filter_map(|name| FileLabel::parse(&format!("{SEGMENTS_DIR}/{name}")));
    let mut complete: Vec<_> = labelled.filter(|(_, blob)| blob.is_fully_listed(listed)).collect();
    complete.sort_by_key(|(label, _)| label.rank);
    complete.into_iter().map(|(label, blob)| ((label.first, label.digest), (label.rank, blob))).collect()
}

/// Returns `true` if a hot-tier segment file in the backup matches the content digest in `seal`. A
/// file that another replica uploaded may not match, because replicas can have different
/// placeholders for deleted audit bodies. A restore would reject such a file.
async fn is_hot_file_of(backup: &GroupBackup, file: &BlobV1, seal: &SegmentSeal) -> bool {
    let footer = backup.data.get_blob(file).await.ok().and_then(|bytes| SegmentFooter::decode_from_end(&bytes).ok());
    footer.is_some_and(|footer| footer.content_digest == seal.content_digest)
}

/// Computes the [`SegmentV1::rank`] of a segment file. `warm` is the seal of a file in the warm
/// storage tier, or `None` for a file in the hot tier.
pub(super) fn file_rank(warm: Option<WarmSeal>) -> u64 {
    warm.map_or(0, |warm| 1 + warm.dropped_count())
}

/// Downloads and decodes a segment's seal.
pub async fn read_seal(backup: &GroupBackup, segment: &SegmentV1) -> BackupResult<SegmentSeal> {
    let seal = SegmentSeal::decode_all(&backup.data.get_blob(&segment.seal).await?).pop();
    seal.ok_or_else(|| BackupError::Unreadable(segment.seal.name.clone()))
}

/// Downloads a segment's file.
pub async fn read_file(backup: &GroupBackup, segment: &SegmentV1) -> BackupResult<Bytes> {
    let missing_file = || {
        let group = backup.group;
        let last = segment.next - 1;
        BackupError::Other(format!(
            "the backup is missing the segment that ends at audit record {last} of partition {group}: that file was \
             corrupt or lost"
        ))
    };
    backup.data.get_blob(segment.file.as_ref().ok_or_else(missing_file)?).await.map(Bytes::from)
}

/// Downloads a base, except for its segment files. Returns the segment manifest, the data needed to
/// continue the audit log, and the snapshot.
pub async fn read_base(backup: &GroupBackup, base: &BaseV1) -> BackupResult<(ManifestV1, RestoredLog, Vec<u8>)> {
    let mut manifest: ManifestV1 = backup.data.read(&base.manifest).await?;
    let tail = backup.data.read::<TailV1>(&base.tail).await?.records;
    // A restore point is read with a later manifest, which lists more segments.
    let closed = base.summary.tree.0.saturating_sub(tail.len() as u64);
    manifest.segments.retain(|_, segment| segment.next <= closed);
    let reads: Vec<_> = manifest.segments.values().map(|segment| read_seal(backup, segment)).collect();
    let seals = stream::iter(reads).buffered(CONCURRENT_SEALS_MAX).try_collect().await?;
    let snapshot = backup.data.get_blob(&base.snapshot).await?;
    Ok((manifest, RestoredLog { seals, tail }, snapshot))
}
