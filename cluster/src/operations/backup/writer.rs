//! Keeps a Raft group's backup up to date while this node leads the group.
//!
//! A backup consists of a *base* (a full backup), *batches* of the Raft entries that follow the
//! base, and a *head*. The head is an object that references everything needed to restore the
//! group.
//!
//! Every few seconds, the leader runs a *round*: it uploads the newly applied Raft entries as a
//! batch and then writes a new head. If the batches have grown too large, or the Raft log no longer
//! contains the entries, the leader uploads a new base instead. Decisions never wait for the
//! backup.
//!
//! Garbage collection has three steps: list the objects, confirm leadership with a quorum, and
//! delete the listed objects that neither this leader's head nor a restore point references. This
//! cannot delete anything that a later leader needs. The confirmation proves that no later leader
//! had uploaded anything when the listing was made. A later leader also starts from this leader's
//! head or a newer one, so it needs none of the unreferenced objects.
//!
//! An audit segment's file in the backup may be the only copy of the segment. The file is deleted
//! only if the head references another file with the same audit records, and that file exists in
//! the object store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::{probe, sometimes};
use nethical_raft::group::Group;

use crate::operations::backup::context::BackupContext;
use crate::operations::backup::repository::{
    BackupError, BackupHeadId, BackupHeadV1, BackupResult, BatchV1, Era, FileLabel, GroupBackup, ManifestV1, PINS_DIR,
    Repository, StateSummaryV1,
};
use crate::operations::backup::source::{ReplicaState, SEGMENTS_DIR, STATE_DIR};
use crate::operations::backup::{Backups, restore_points, rollback_check};
use crate::runtime::backup_state::{BackupCheck, BackupProgress};
use crate::runtime::message::Message;

/// How often to check whether a backup round is due.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between writes of the backup's head object while a Raft group is changing. The control
/// group writes a head at this interval even when idle, which lets a restore detect that the
/// cluster is still running.
pub const INTERVAL: Duration = Duration::from_secs(5);
/// Interval between writes of the backup's head object while a partition is idle.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between listings of a group's backup objects. A listing reveals whether the object
/// store has lost any of them.
const LISTING_INTERVAL: Duration = Duration::from_secs(600);
/// Delay before a failed round is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A new base (full backup) is written when the batches of Raft entries exceed both this many bytes
/// and twice the size of the snapshot. This bounds the replay time of a restore.
const BATCHES_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// A new base (full backup) is written after this many batches of Raft entries.
const BATCHES_MAX: u64 = 512;
/// Maximum age of a base (full backup). Replacing the base regularly ensures that erased text and
/// deleted audit bodies are also removed from the backup.
const BASE_AGE_MAX_NS: u64 = 24 * 3_600 * 1_000_000_000;
/// Number of entries that are read from the Raft log per call.
const READ_ENTRIES_MAX: u64 = 256;

/// Writes a group's backup whenever this replica is its leader. Runs until the replica stops.
pub async fn run(backups: Arc<Backups>, repository: Repository, group: Group, source: ReplicaState) {
    let id = group.id();
    let state = &backups.replicas.backup;
    let clock = &backups.env.clock;
    let mut leadership = group.leadership();
    while group.is_running() {
        let current = *leadership.borrow_and_update();
        if current.is_leader {
            let context = BackupContext {
                backups: &backups,
                repository: &repository,
                group: &group,
                source: &source,
                term: current.term,
            };
            let leadership_changed = leadership.wait_for(|later| *later != current);
            tokio::select! {
                biased;
                _ = leadership_changed => {}
                () = context.run_rounds() => {}
            }
            state.clear_progress(id);
        } else if let Some(Err(_)) = timeout(&**clock, IDLE_INTERVAL, leadership.changed()).await {
            return;
        }
    }
}

impl BackupContext<'_> {
    /// Writes the backup until the future is dropped.
    async fn run_rounds(&self) {
        let id = self.group.id();
        let state = &self.backups.replicas.backup;
        let clock = &self.backups.env.clock;
        let mut writer = loop {
            match self.start_writer().await {
                Ok(writer) => break writer,
                Err(error) => self.report_and_back_off(&error).await,
            }
        };
        loop {
            let is_requested = state.take_immediate_backup_request(id);
            if is_requested || writer.is_due() {
                match writer.run_round().await {
                    Ok(()) => state.update_progress(id, |progress| progress.problem = None),
                    Err(error) => {
                        state.request_immediate_backup(id);
                        self.report_and_back_off(&error).await;
                    }
                }
            }
            clock.tick(POLL_INTERVAL).await;
        }
    }

    /// Records a failure in the backup status, and waits before the next attempt. Only the first of
    /// consecutive failures is logged.
    async fn report_and_back_off(&self, error: &BackupError) {
        let id = self.group.id();
        let reason = error.to_string();
        self.backups.replicas.backup.update_progress(id, |progress| {
            if progress.problem.replace(reason.clone()).is_none() {
                tracing::warn!(partition = %id, reason, "backup failed; will retry");
            }
        });
        self.backups.env.clock.sleep(RETRY_INTERVAL).await;
    }

    /// Checks that this node's data is not older than the backup. Then creates a writer that
    /// continues from the backup's newest head object.
    async fn start_writer(&self) -> BackupResult<Writer<'_>> {
        let id = self.group.id();
        let state = &self.backups.replicas.backup;
        let topology = self.backups.topology.latest();
        let backup = self.repository.group(&topology, id);
        state.update_progress(id, |progress| progress.is_excluded = backup.is_err());
        let backup = backup.map_err(|reason| {
            // No store may back up this group, so there is nothing to compare its replica with.
            state.set_backup_check(id, BackupCheck::Passed);
            BackupError::Other(reason)
        })?;
        self.confirm_leadership().await?;
        let newest = rollback_check::run_startup_check(self, &backup).await?;
        let mut writer = Writer {
            context: self,
            era: self.backups.era(),
            backup,
            head: None,
            manifest: ManifestV1::default(),
            serial: 0,
            written_at: None,
            has_garbage: true,
            is_damaged: false,
            listed_at: Duration::ZERO,
            control_revision: ControlRevision(0),
            stored_keks: None,
            backup_key_id: None,
        };
        let Some((head_id, head)) = newest else { return Ok(writer) };
        writer.publish_progress(&head);
        let read = writer.backup.data.read(&head.base.manifest).await;
        // Without a manifest, start with an empty writer, which uploads everything again.
        let Some(manifest) = ManifestV1::none_if_lost(read)? else { return Ok(writer) };
        writer.manifest = manifest;
        writer.report_missing_files();
        // A head that was saved from a stopped node may have uncommitted entries, so it is not extended.
        writer.head = Some((head_id, head)).filter(|_| head_id.serial != BackupHeadId::SAVED_SERIAL);
        Ok(writer)
    }
}

/// A leader's state for writing its group's backup during one term.
struct Writer<'a> {
    context: &'a BackupContext<'a>,
    era: Era,
    backup: GroupBackup,
    /// The backup's current head object, which the next head builds on.
    head: Option<(BackupHeadId, BackupHeadV1)>,
    /// The segments that have been uploaded to the backup.
    manifest: ManifestV1,
    /// Number of attempts to write a head object in this Raft term.
    serial: u64,
    /// The monotonic time at which the last successful round started.
    written_at: Option<Duration>,
    /// `true` if the object store may contain objects that the current backup no longer references.
    has_garbage: bool,
    /// `true` if an object that the current backup references is missing from the object store.
    is_damaged: bool,
    /// Monotonic time at which the objects were last listed.
    listed_at: Duration,
    /// The highest control revision that the control group's backup is known to contain.
    control_revision: ControlRevision,
    /// Ids of the key-encryption keys in the store, or `None` if they are unknown.
    stored_keks: Option<Vec<u64>>,
    /// Id of the backup key that was active when the last successful round started.
    backup_key_id: Option<u32>,
}

impl Writer<'_> {
    /// Returns `true` if a round is due. A change of the configuration or of a key, or damage in the
    /// store, does not wait for the interval.
    fn is_due(&self) -> bool {
        let (Some((_, head)), Some(written_at)) = (&self.head, self.written_at) else { return true };
        let summary = self.context.source.summary();
        let elapsed = self.context.backups.env.clock.now().saturating_sub(written_at);
        let is_urgent = summary.revision != head.summary.revision || summary.kek_ids != head.summary.kek_ids;
        let is_busy = summary.position != head.summary.position || self.backup.group == GroupId::CONTROL;
        is_urgent
            || self.backup_key_id != self.backup.active_key()
            || self.is_damaged
            || elapsed >= if is_busy || self.has_repaired_segment() { INTERVAL } else { IDLE_INTERVAL }
    }

    /// Returns `true` if a segment that was corrupt when the base was written has been repaired and
    /// can now be uploaded.
    fn has_repaired_segment(&self) -> bool {
        let mut missing = self.manifest.segments.iter().filter(|(_, segment)| segment.file.is_none()).peekable();
        let intact = if missing.peek().is_some() { self.context.source.store.intact_segments() } else { Vec::new() };
        let is_repaired = missing.any(|(first, segment)| intact.contains(&(*first, segment.next)));
        sometimes!(is_repaired, "a segment that the backup lacked was repaired");
        is_repaired
    }

    /// Runs one backup round: uploads the new data, writes a head, and deletes objects that are no
    /// longer needed.
    async fn run_round(&mut self) -> BackupResult<()> {
        let started_at = self.context.backups.env.clock.now();
        let clock = &self.context.backups.env.clock;
        let at_ns = clock.wall_ns();
        self.context.confirm_leadership().await?;
        rollback_check::check_catalog(self.context).await?;
        let cleared = self.context.backups.replicas.backup.require_backup_checked(self.backup.group);
        cleared.map_err(|problem| BackupError::Other(problem.detail))?;
        let key = self.await_key().await?;
        self.check_continuity().await?;

        let summary = self.context.source.summary();
        let head = match self.head.as_ref().filter(|(_, head)| self.may_extend(head, &summary, at_ns)) {
            Some((_, head)) => self.append_batch(head, summary, at_ns).await?,
            None => self.write_new_base().await?,
        };
        self.put_keks(&head.summary).await?;
        self.await_control(head.summary.revision).await?;

        self.serial += 1;
        let id = BackupHeadId { era: self.era.number, position: head.summary.position, serial: self.serial };
        if let Some((previous_id, previous)) = &self.head {
            let pinned = restore_points::pin_if_due(self.context, &self.backup, (*previous_id, previous), (id, &head));
            // A new pin may displace an older one.
            let has_pinned = Box::pin(pinned).await?;
            self.has_garbage |= has_pinned;
        }
        // If this round fails from here on, it may leave a head behind that the next round must delete.
        let had_garbage = std::mem::replace(&mut self.has_garbage, true);
        self.backup.put_head(id, &head).await?;
        self.publish_progress(&head);
        self.report_missing_files();
        if let Some((replaced, _)) = self.head.replace((id, head)) {
            self.backup.data.remove(&GroupBackup::head_name(replaced)).await?;
        }

        let is_listing_due = started_at.saturating_sub(self.listed_at) >= LISTING_INTERVAL;
        let may_have_obsolete_keks =
            self.stored_keks.as_ref().is_none_or(|kek_ids| kek_ids.iter().any(|kek_id| !self.needs_kek(*kek_id)));
        if had_garbage || is_listing_due || may_have_obsolete_keks {
            self.collect_garbage().await?;
        }
        self.has_garbage = false;
        self.written_at = Some(started_at);
        self.backup_key_id = Some(key);
        if self.backup.group == GroupId::CONTROL {
            self.context.repository.put_heartbeat(at_ns).await?;
        }
        Ok(())
    }

    /// Returns the id of the group's backup key. A new home gets its key shortly after its first leader.
    async fn await_key(&self) -> BackupResult<u32> {
        let clock = &self.context.backups.env.clock;
        let deadline = clock.now() + INTERVAL;
        while self.backup.active_key().is_none() && clock.now() < deadline {
            clock.sleep(POLL_INTERVAL).await;
        }
        let reason = "this node does not have the home's backup key yet; a majority of the nodes within the home's \
            residency must be reachable";
        self.backup.active_key().ok_or_else(|| BackupError::Other(reason.to_owned()))
    }

    /// Checks that the stores still contain what the last round left there, because the next head
    /// builds on it. A store may have been emptied, rolled back, or unmounted and mounted again. In
    /// that case, this round writes a new base, and uploads and deletes keys as needed.
    async fn check_continuity(&mut self) -> BackupResult<()> {
        let Some((id, head)) = &self.head else { return Ok(()) };
        let has_head = match self.backup.head(*id).await {
            Ok(stored) => stored == *head,
            Err(BackupError::Missing(_) | BackupError::Unreadable(_)) => false,
            Err(error) => return Err(error),
        };
        // Only a separate key store can change without the head changing too.
        let has_keys = match self.stored_keks.as_ref().filter(|_| self.context.repository.location.keys_url.is_some()) {
            Some(kek_ids) => self.backup.kek_ids().await? == *kek_ids,
            None => true,
        };
        if has_head && has_keys {
            return Ok(());
        }

        tracing::error!(partition = %self.backup.group, "the backup has changed in the store; writing a new full backup");
        self.is_damaged = true;
        self.backup.republish_key();
        self.control_revision = ControlRevision(0);
        self.stored_keks = None;
        self.context.backups.replicas.backup.update_progress(self.backup.group, |progress| progress.kek_ids = None);
        Ok(())
    }

    fn publish_progress(&self, head: &BackupHeadV1) {
        self.context.backups.replicas.backup.update_progress(self.backup.group, |progress| {
            progress.index = head.summary.position.1;
            progress.leaves = head.summary.tree.0;
            progress.control_revision = head.summary.revision;
            progress.at_ns = head.at_ns;
            progress.base_version = head.base.summary.version;
        });
    }

    /// Marks the segments that have no file in the backup as unreadable there.
    fn report_missing_files(&self) {
        for (first, _) in self.manifest.segments.iter().filter(|(_, segment)| segment.file.is_none()) {
            self.context.source.store.record_unreadable_backup(*first, "the segment's file is missing");
        }
    }

    fn needs_kek(&self, kek_id: u64) -> bool {
        self.head.as_ref().is_some_and(|(_, head)| head.summary.kek_ids.contains(&kek_id))
    }

    /// Returns `true` if the next round can add a batch of Raft entries to the current base (full
    /// backup). Returns `false` if a new base is due, or if the Raft log no longer contains the
    /// entries for the batch.
    fn may_extend(&self, head: &BackupHeadV1, summary: &StateSummaryV1, now_ns: u64) -> bool {
        let log = self.context.group.log();
        let index = head.summary.position.1;
        let bytes = head.batches.iter().map(|batch| batch.bytes).sum::<u64>() + log.bytes_after(index);
        let progress = self.context.backups.replicas.backup.progress(self.backup.group);
        let boundary_at = |at_ns| restore_points::boundary_at(GroupId::CONTROL, at_ns);
        // A base that a wrong clock has dated in the future would prevent all pins until that date.
        let is_pin_due = self.backup.group == GroupId::CONTROL && boundary_at(now_ns) != boundary_at(head.base.at_ns);
        !self.is_damaged
            && !is_pin_due
            && !self.has_repaired_segment()
            && progress.is_none_or(|progress| !progress.needs_base)
            && log.purged_index() <= index
            && bytes <= BATCHES_BYTES_MAX.max(2 * head.base.snapshot.bytes)
            && (head.batches.len() as u64) < probe::knob("backup.batches", BATCHES_MAX)
            && now_ns.abs_diff(head.base.at_ns) < BASE_AGE_MAX_NS
            && summary.version == head.base.summary.version
            && summary.cleared_revision == head.base.summary.cleared_revision
    }

    /// Uploads the Raft entries between `head` and `summary` as a batch. Returns the head that
    /// includes it, which has not been written yet.
    async fn append_batch(
        &self,
        head: &BackupHeadV1,
        summary: StateSummaryV1,
        at_ns: u64,
    ) -> BackupResult<BackupHeadV1> {
        let mut commands = Vec::new();
        let end = summary.position.1 + 1;
        for from in (head.summary.position.1 + 1..end).step_by(READ_ENTRIES_MAX as usize) {
            let read = self.context.group.log().read_commands(from..end.min(from + READ_ENTRIES_MAX)).await?;
            commands.extend(read.into_iter().map(|(raft_term, index, payload)| (raft_term, index, payload.to_vec())));
        }
        let mut head = BackupHeadV1 { summary, at_ns, ..head.clone() };
        if !commands.is_empty() {
            head.batches
                .push(self.backup.data.put_blob(STATE_DIR, self.era.number, BatchV1 { commands }.to_bytes()).await?);
        }
        Ok(head)
    }

    /// Uploads a new base. Returns the head that references it, which has not been written yet.
    async fn write_new_base(&mut self) -> BackupResult<BackupHeadV1> {
        sometimes!(self.head.is_some(), "a new full backup was written");
        let BackupContext { backups, source, .. } = self.context;
        self.has_garbage = true;
        self.is_damaged = false;
        backups.replicas.backup.update_progress(self.backup.group, |progress| begin_base(progress, &mut self.manifest));
        let clock = &*backups.env.clock;
        let pool = &*backups.env.blocking_pool;
        let base = source.write_base(&self.backup, self.era.number, &mut self.manifest, clock, pool).await?;
        let summary = base.summary.clone();
        let at_ns = base.at_ns;
        Ok(BackupHeadV1 {
            cluster_id: backups.bootstrap_record().cluster_id,
            summary,
            at_ns,
            base,
            batches: Vec::new(),
        })
    }

    /// Uploads the key-encryption keys that the state in `summary` needs and that the store may not
    /// have yet.
    async fn put_keks(&mut self, summary: &StateSummaryV1) -> BackupResult<()> {
        let id = self.backup.group;
        let backups = self.context.backups;
        // The keys of the current head are already stored, unless the store's contents are unknown.
        let may_be_missing = |kek_id: &u64| !self.needs_kek(*kek_id) || self.stored_keks.is_none();
        let kek_ids: Vec<u64> = summary.kek_ids.iter().copied().filter(may_be_missing).collect();
        for kek_id in &kek_ids {
            let absent = || {
                BackupError::Other(
                    "cannot back up the partition: one of its key-encryption keys is not on \
                this node"
                        .to_owned(),
                )
            };
            let key = backups.keys.kek_store.find(id, *kek_id).ok_or_else(absent)?;
            // The upload may succeed even if the call fails, so the set of stored keys is unknown
            // from here on.
            self.stored_keks = None;
            backups.replicas.backup.update_progress(id, |progress| progress.kek_ids = None);
            self.backup.put_kek(*kek_id, key).await?;
        }
        Ok(())
    }

    /// Waits until the control group's backup contains `revision`. A partition's backup must not be
    /// ahead of the control group's backup, or a restore would lack configuration changes that the
    /// partition has already applied.
    async fn await_control(&mut self, revision: ControlRevision) -> BackupResult<()> {
        let clock = &self.context.backups.env.clock;
        let control = self.context.repository.control();
        let deadline = clock.now() + INTERVAL;
        while self.backup.group != GroupId::CONTROL && self.control_revision < revision {
            let newest = control.newest_head(self.era).await?;
            self.control_revision = newest.map(|(_, head)| head.summary.revision).unwrap_or_default();
            if self.control_revision >= revision {
                break;
            }
            if clock.now() >= deadline {
                return Err(BackupError::Other(format!(
                    "this partition's backup must wait: the backup of the cluster's configuration does not include \
                     revision {revision} yet"
                )));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Deletes the objects and key-encryption keys that the backup's current head object does not
    /// reference, except for the objects of restore points.
    async fn collect_garbage(&mut self) -> BackupResult<()> {
        let Some((id, head)) = &self.head else { return Ok(()) };
        let data = &self.backup.data;
        let base = &head.base;

        // Read the current backup's manifest from the object store, because a failed attempt to
        // write a new base may have changed `self.manifest`.
        let stored_manifest = data.read::<ManifestV1>(&base.manifest).await;
        self.is_damaged |= matches!(stored_manifest, Err(BackupError::Missing(_) | BackupError::Unreadable(_)));
        let stored_manifest = stored_manifest?;
        let segments = stored_manifest.segments.values().chain(self.manifest.segments.values());
        let segments = segments.flat_map(|segment| segment.file.iter().chain([&segment.seal]));
        let blobs = [&base.snapshot, &base.manifest, &base.tail].into_iter().chain(&head.batches).chain(segments);
        let live: BTreeSet<String> =
            blobs.flat_map(|blob| blob.objects()).chain([GroupBackup::head_name(*id)]).collect();
        let pinned = Box::pin(restore_points::retained_objects(self.context, &self.backup, self.era, head)).await?;

        let mut listed = Vec::new();
        // Head objects are deleted first, so that no remaining head references a deleted object.
        for directory in ["heads", PINS_DIR, STATE_DIR, SEGMENTS_DIR] {
            // Skip objects with a higher era number, because a restore that is in progress has
            // written them.
            let era_of = |name: &String| name.split('-').next().and_then(|era| era.parse::<u32>().ok());
            let names = data
                .list(directory)
                .await?
                .into_iter()
                .filter(|name| era_of(name).is_some_and(|era| era <= self.era.number));
            listed.extend(names.map(|name| format!("{directory}/{name}")));
        }

        // An object that only a restore point needs is neither garbage nor part of the current backup.
        listed.retain(|name| live.contains(name) || !pinned.contains(name));
        let (present, garbage): (Vec<String>, Vec<String>) = listed.into_iter().partition(|name| live.contains(name));
        self.is_damaged |= self.has_recovered_file(&garbage, &stored_manifest);
        let garbage = without_only_copies(garbage, &stored_manifest, &present);
        if present.len() < live.len() {
            tracing::error!(partition = %self.backup.group, "backup objects are missing; writing a new full backup");
            self.is_damaged = true;
        }
        self.listed_at = self.context.backups.env.clock.now();
        self.backup.republish_key();
        let (needed_keks, obsolete_keks): (Vec<u64>, Vec<u64>) =
            self.backup.kek_ids().await?.iter().partition(|kek_id| self.needs_kek(**kek_id));

        // Deleting is safe only if leadership is confirmed after the listings; see the module documentation.
        self.context.confirm_leadership().await?;
        rollback_check::check_catalog(self.context).await?;
        for kek_id in obsolete_keks {
            sometimes!(true, "a key-encryption key was removed from the backup");
            self.backup.remove_kek(kek_id).await?;
        }
        self.context
            .backups
            .replicas
            .backup
            .update_progress(self.backup.group, |progress| progress.kek_ids = Some(needed_keks.clone()));
        // If the store has lost a required key, `None` makes the next round upload the keys again.
        self.stored_keks = Some(needed_keks)
            .filter(|needed_keks| head.summary.kek_ids.iter().all(|kek_id| needed_keks.contains(kek_id)));
        for name in garbage {
            data.remove(&name).await?;
        }
        Ok(())
    }

    /// Returns `true` if an operator has put a lost segment file back into the object store. In
    /// that case the manifest has no file for the segment, but all parts of the file are among the
    /// unreferenced objects in `unreferenced`.
    fn has_recovered_file(&self, unreferenced: &[String], manifest: &ManifestV1) -> bool {
        unreferenced.iter().filter_map(|name| FileLabel::parse(name)).any(|(label, blob)| {
            let local_label =
                self.context.source.store.seal_at(label.first).map(|seal| FileLabel::of(&seal, label.rank));
            let is_missing = manifest.segments.get(&label.first).is_some_and(|segment| segment.file.is_none());
            is_missing && local_label == Some(label) && blob.objects().all(|name| unreferenced.contains(&name))
        })
    }
}

/// Consumes the pending requests for a new base. Corrupt segments are removed from `manifest`, so
/// that the base uploads them again.
fn begin_base(progress: &mut BackupProgress, manifest: &mut ManifestV1) {
    progress.needs_base = false;
    for first in std::mem::take(&mut progress.corrupt_segments) {
        manifest.segments.remove(&first);
    }
}

/// Filters `garbage` so that the only copy of a segment is never deleted. A segment file may be
/// deleted only if the manifest references a replacement, and all objects of the replacement are in
/// `present`.
fn without_only_copies(mut garbage: Vec<String>, manifest: &ManifestV1, present: &[String]) -> Vec<String> {
    let present: BTreeSet<&String> = present.iter().collect();
    let is_replaced = |first: u64| {
        let segment = manifest.segments.range(..=first).next_back().filter(|(_, segment)| first < segment.next);
        let file = segment.and_then(|(_, segment)| segment.file.as_ref());
        file.is_some_and(|file| file.objects().all(|name| present.contains(&name)))
    };
    garbage.retain(|name| FileLabel::parse(name).is_none_or(|(label, _)| is_replaced(label.first)));
    garbage
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::backup::repository::{BlobV1, SegmentV1};
    use crate::runtime::backup_state::BackupState;

    #[test]
    fn a_corrupt_segment_is_removed_from_the_manifest_before_the_next_base() {
        let group = GroupId(2);
        let blob = || BlobV1 { name: "segments/1-aa".to_owned(), bytes: 9 };
        let segment = |next| SegmentV1 { next, rank: 1, seal: blob(), file: Some(blob()) };
        let mut manifest = ManifestV1 { segments: [(0, segment(256)), (256, segment(512))].into() };
        let state = BackupState::new(true);
        state.update_progress(group, |_| {});

        state.request_upload(group, 256);
        assert!(state.progress(group).is_some_and(|progress| progress.needs_base));
        state.update_progress(group, |progress| begin_base(progress, &mut manifest));

        assert_eq!(manifest.segments.into_keys().collect::<Vec<_>>(), [0]);
        assert_eq!(state.progress(group), Some(BackupProgress::default()), "the segment is uploaded only once");
    }

    #[test]
    fn a_segment_file_is_garbage_only_if_its_replacement_is_in_the_store() {
        let blob = |name: &str| BlobV1 { name: name.to_owned(), bytes: 9 };
        let manifest = |file| {
            let segment = SegmentV1 { next: 512, rank: 2, seal: blob("segments/1-5ea1"), file };
            ManifestV1 { segments: [(256, segment)].into() }
        };
        let new = blob("segments/1-bb-256-7-2-9");
        let present = ["segments/1-bb-256-7-2-9-0".to_owned()];
        let listed = ["state/1-cc-0", "segments/1-aa-256-7-1-9-0", "segments/1-dd-512-8-1-9-0"].map(str::to_owned);
        let garbage =
            |manifest: ManifestV1, present: &[String]| without_only_copies(listed.to_vec(), &manifest, present);
        assert_eq!(garbage(manifest(Some(new.clone())), &present), listed[..2]);
        assert_eq!(garbage(manifest(Some(new)), &[]), listed[..1], "the store has lost the replacement");
        assert_eq!(garbage(manifest(None), &present), listed[..1]);
        assert_eq!(garbage(ManifestV1::default(), &present), listed[..1]);
    }
}
