//! Keeps the backup of a group up to date while this node leads it.
//!
//! Every few seconds the leader stores the newly applied entries as a batch, and then a head. When
//! the batches have grown, or the log no longer has the entries, it stores a new base instead. No
//! decision waits for any of this.
//!
//! Objects are removed in three steps: list them, have a quorum confirm the leadership, remove
//! those that the own head does not name. Any later leader then starts from that head or a newer
//! one, and none of its objects is in the list.
//!
//! The file of a segment may be its only copy. It is removed only if the head names another file
//! for its leaves, and the store has that one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::{probe, sometimes};
use nethical_raft::group::Group;

use crate::backup::repository::{
    BackupError, BackupResult, BatchV1, Era, FileLabel, GroupBackup, HeadId, HeadV1, ManifestV1, Repository, SummaryV1,
};
use crate::backup::source::{SEGMENTS, STATE, Source};
use crate::backup::term::Term;
use crate::backup::{Backups, clearance};
use crate::runtime::backup_state::BackupCheck;
use crate::runtime::message::Message;

/// Interval between two looks at a replica.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between two heads of a group that changes. The control group writes one as often in any
/// case, by which a restore sees that the cluster is alive.
pub const INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two heads of a partition that does not change.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between two listings of a group's objects, which find lost ones.
const LISTING_INTERVAL: Duration = Duration::from_secs(600);
/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Bytes of batches after which a base follows, unless two snapshots are larger. They bound the
/// time that a restore spends on replaying.
const BATCHES_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Number of batches after which a base follows.
const BATCHES_MAX: u64 = 512;
/// Age at which a base is replaced, so that cleared texts and dropped bodies leave the backup too.
const BASE_AGE_MAX_NS: u64 = 24 * 3_600 * 1_000_000_000;
/// Number of entries that are read from the log at once.
const ENTRIES_AT_ONCE: u64 = 256;

/// Starts the task of a replica, if the node has a backup. It ends with the replica.
pub fn start(backups: &Arc<Backups>, group: Group, source: Source) {
    if let Some(repository) = backups.repository.clone() {
        backups.env.scope.spawn(run(backups.clone(), repository, group, source));
    }
}

async fn run(backups: Arc<Backups>, repository: Repository, group: Group, source: Source) {
    let id = group.id();
    let state = &backups.replicas.backup;
    let clock = &backups.env.clock;
    let mut leadership = group.leadership();
    while group.is_running() {
        let now = *leadership.borrow_and_update();
        if now.here {
            let term =
                Term { backups: &backups, repository: &repository, group: &group, source: &source, number: now.term };
            let has_ended = leadership.wait_for(|later| *later != now);
            tokio::select! {
                biased;
                _ = has_ended => {}
                () = term.lead() => {}
            }
            state.forget(id);
        } else if let Some(Err(_)) = timeout(&**clock, IDLE_INTERVAL, leadership.changed()).await {
            return;
        }
    }
}

impl Term<'_> {
    /// Writes the backup until the future is dropped.
    async fn lead(&self) {
        let id = self.group.id();
        let state = &self.backups.replicas.backup;
        let clock = &self.backups.env.clock;
        let mut writer = loop {
            match self.begin().await {
                Ok(writer) => break writer,
                Err(error) => self.fail(&error).await,
            }
        };
        loop {
            let is_hurried = state.take_immediate_backup_request(id);
            if is_hurried || writer.is_due() {
                match writer.round().await {
                    Ok(()) => state.update(id, |progress| progress.problem = None),
                    Err(error) => {
                        state.request_immediate_backup(id);
                        self.fail(&error).await;
                    }
                }
            }
            clock.tick(POLL_INTERVAL).await;
        }
    }

    async fn fail(&self, error: &BackupError) {
        let id = self.group.id();
        let why = error.to_string();
        self.backups.replicas.backup.update(id, |progress| {
            if progress.problem.replace(why.clone()).is_none() {
                tracing::warn!(partition = %id, why, "the backup fails, and is tried again");
            }
        });
        self.backups.env.clock.sleep(RETRY_INTERVAL).await;
    }

    /// Compares the replica with the backup, and continues from the newest head.
    async fn begin(&self) -> BackupResult<Writer<'_>> {
        let id = self.group.id();
        let state = &self.backups.replicas.backup;
        let topology = self.backups.topology.now();
        let backup = self.repository.group(&topology, id);
        state.update(id, |progress| progress.is_excluded = backup.is_err());
        let backup = backup.map_err(|why| {
            state.set_backup_check(id, BackupCheck::Cleared);
            BackupError::Other(why)
        })?;
        self.confirm().await?;
        let newest = clearance::compare(self, &backup).await?;
        let mut writer = Writer {
            term: self,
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
            rings: None,
        };
        let Some((head_id, head)) = newest else { return Ok(writer) };
        writer.publish(&head);
        match writer.backup.data.read(&head.base.manifest).await {
            Ok(manifest) => writer.manifest = manifest,
            Err(error @ BackupError::Unavailable(_)) => return Err(error),
            // Everything is stored again.
            Err(_) => return Ok(writer),
        }
        writer.head = Some((head_id, head)).filter(|_| head_id.serial != HeadId::SAVED);
        Ok(writer)
    }
}

/// What a leader knows of its group's backup.
struct Writer<'a> {
    term: &'a Term<'a>,
    era: Era,
    backup: GroupBackup,
    /// The head that the next one continues.
    head: Option<(HeadId, HeadV1)>,
    /// The segments that the backup has.
    manifest: ManifestV1,
    /// Number of heads that this term has tried to write.
    serial: u64,
    /// Monotonic time of the last round that succeeded.
    written_at: Option<Duration>,
    /// True if the store may have objects that the head does not name.
    has_garbage: bool,
    /// True if the store lacks an object that the head names.
    is_damaged: bool,
    /// Monotonic time at which the objects were last listed.
    listed_at: Duration,
    /// A revision that the backup of the control group is known to have.
    control_revision: ControlRevision,
    /// The key-encryption keys in the store, if they are known.
    rings: Option<Vec<u64>>,
}

impl Writer<'_> {
    fn is_due(&self) -> bool {
        let (Some((_, head)), Some(written_at)) = (&self.head, self.written_at) else { return true };
        let summary = self.term.source.summary();
        let since = self.term.backups.env.clock.now().saturating_sub(written_at);
        let is_urgent = summary.revision != head.summary.revision || summary.rings != head.summary.rings;
        let is_busy = summary.position != head.summary.position || self.backup.group == GroupId::CONTROL;
        is_urgent
            || self.is_damaged
            || since >= if is_busy || self.has_repaired_segment() { INTERVAL } else { IDLE_INTERVAL }
    }

    /// True if a segment that was damaged when the base was written can be stored now.
    fn has_repaired_segment(&self) -> bool {
        let mut lacking = self.manifest.segments.iter().filter(|(_, segment)| segment.file.is_none()).peekable();
        let whole = if lacking.peek().is_some() { self.term.source.store.whole_segments() } else { Vec::new() };
        lacking.any(|(first, segment)| whole.contains(&(*first, segment.next)))
    }

    /// Stores what the backup lacks, then a head, and then removes what is no longer needed.
    async fn round(&mut self) -> BackupResult<()> {
        let began = self.term.backups.env.clock.now();
        let clock = &self.term.backups.env.clock;
        let at_ns = clock.wall_ns();
        self.term.confirm().await?;
        clearance::check_catalog(self.term).await?;
        let cleared = self.term.backups.replicas.backup.require_backup_checked(self.backup.group);
        cleared.map_err(|problem| BackupError::Other(problem.detail))?;
        let summary = self.term.source.summary();
        let head = match self.head.as_ref().filter(|(_, head)| self.may_extend(head, &summary, at_ns)) {
            Some((_, head)) => self.extend(head, summary, at_ns).await?,
            None => self.rebase().await?,
        };
        self.put_keks(&head.summary).await?;
        self.await_control(head.summary.revision).await?;
        self.serial += 1;
        let id = HeadId { era: self.era.number, position: head.summary.position, serial: self.serial };
        let had_garbage = std::mem::replace(&mut self.has_garbage, true);
        self.backup.put_head(id, &head).await?;
        self.publish(&head);
        if let Some((replaced, _)) = self.head.replace((id, head)) {
            self.backup.data.remove(&GroupBackup::head_name(replaced)).await?;
        }
        let is_listing_due = began.saturating_sub(self.listed_at) >= LISTING_INTERVAL;
        if had_garbage
            || is_listing_due
            || self.rings.as_ref().is_none_or(|rings| !rings.iter().all(|ring| self.needs(*ring)))
        {
            self.collect_garbage().await?;
        }
        self.has_garbage = false;
        self.written_at = Some(began);
        Ok(())
    }

    fn publish(&self, head: &HeadV1) {
        self.term.backups.replicas.backup.update(self.backup.group, |progress| {
            progress.index = head.summary.position.1;
            progress.leaves = head.summary.tree.0;
            progress.control_revision = head.summary.revision;
            progress.at_ns = head.at_ns;
        });
    }

    fn needs(&self, ring: u64) -> bool {
        self.head.as_ref().is_some_and(|(_, head)| head.summary.rings.contains(&ring))
    }

    /// True if a further batch is better than a new base, and the log has its entries.
    fn may_extend(&self, head: &HeadV1, summary: &SummaryV1, now_ns: u64) -> bool {
        let log = self.term.group.log();
        let index = head.summary.position.1;
        let bytes = head.batches.iter().map(|batch| batch.bytes).sum::<u64>() + log.bytes_after(index);
        let progress = self.term.backups.replicas.backup.progress(self.backup.group);
        !self.is_damaged
            && !self.has_repaired_segment()
            && progress.is_none_or(|progress| !progress.wants_base)
            && log.purged_index() <= index
            && bytes <= BATCHES_BYTES_MAX.max(2 * head.base.snapshot.bytes)
            && (head.batches.len() as u64) < probe::knob("backup.batches", BATCHES_MAX)
            && now_ns.saturating_sub(head.base.at_ns) < BASE_AGE_MAX_NS
            && summary.cleared_revision == head.base.summary.cleared_revision
    }

    async fn extend(&self, head: &HeadV1, summary: SummaryV1, at_ns: u64) -> BackupResult<HeadV1> {
        let mut commands = Vec::new();
        let end = summary.position.1 + 1;
        for from in (head.summary.position.1 + 1..end).step_by(ENTRIES_AT_ONCE as usize) {
            let read = self.term.group.log().commands(from..end.min(from + ENTRIES_AT_ONCE)).await?;
            commands.extend(read.into_iter().map(|(term, index, payload)| (term, index, payload.to_vec())));
        }
        let mut head = HeadV1 { summary, at_ns, ..head.clone() };
        if !commands.is_empty() {
            head.batches
                .push(self.backup.data.put_blob(STATE, self.era.number, BatchV1 { commands }.to_bytes()).await?);
        }
        Ok(head)
    }

    async fn rebase(&mut self) -> BackupResult<HeadV1> {
        sometimes!(self.head.is_some(), "a backup got a new base");
        let Term { backups, source, .. } = self.term;
        self.has_garbage = true;
        self.is_damaged = false;
        backups.replicas.backup.update(self.backup.group, |progress| progress.wants_base = false);
        let tools = (&*backups.env.clock, &*backups.env.blocking_pool);
        let base = source.write_base(&self.backup, self.era.number, &mut self.manifest, tools).await?;
        let summary = base.summary.clone();
        let at_ns = base.at_ns;
        Ok(HeadV1 { cluster_id: backups.record().cluster_id, summary, at_ns, base, batches: Vec::new() })
    }

    /// Stores the key-encryption keys that a state needs.
    async fn put_keks(&mut self, summary: &SummaryV1) -> BackupResult<()> {
        let id = self.backup.group;
        let backups = self.term.backups;
        for number in
            summary.rings.iter().filter(|number| !self.needs(**number) || self.rings.is_none()).collect::<Vec<_>>()
        {
            let absent = || BackupError::Other("a key-encryption key is not on this node".to_owned());
            let key = backups.keys.ring_keys.find(id, *number).ok_or_else(absent)?;
            // Whatever becomes of the call, the store may have the key.
            self.rings = None;
            backups.replicas.backup.update(id, |progress| progress.rings = None);
            self.backup.put_kek(*number, key).await?;
        }
        Ok(())
    }

    /// Waits until the backup of the control group has a revision. A restore could not explain the
    /// rules of a partition that is ahead of it.
    async fn await_control(&mut self, revision: ControlRevision) -> BackupResult<()> {
        let clock = &self.term.backups.env.clock;
        let control = self.term.repository.control();
        let until = clock.now() + INTERVAL;
        while self.backup.group != GroupId::CONTROL && self.control_revision < revision {
            let newest = control.newest(self.era).await?;
            self.control_revision = newest.map(|(_, head)| head.summary.revision).unwrap_or_default();
            if self.control_revision >= revision {
                break;
            }
            if clock.now() >= until {
                return Err(BackupError::Other(format!("the backup of the control group lacks revision {revision}")));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Removes the objects and keys that the head does not need.
    async fn collect_garbage(&mut self) -> BackupResult<()> {
        let Some((id, head)) = &self.head else { return Ok(()) };
        let data = &self.backup.data;
        let base = &head.base;
        // A base that failed may have added to `self.manifest`, so the head's own one is read.
        let named = data.read::<ManifestV1>(&base.manifest).await;
        self.is_damaged |= matches!(named, Err(BackupError::Missing(_) | BackupError::Unreadable(_)));
        let named = named?;
        let segments = named.segments.values().chain(self.manifest.segments.values());
        let segments = segments.flat_map(|segment| segment.file.iter().chain([&segment.seal]));
        let blobs = [&base.snapshot, &base.manifest, &base.tail].into_iter().chain(&head.batches).chain(segments);
        let live: BTreeSet<String> =
            blobs.flat_map(|blob| blob.objects()).chain([GroupBackup::head_name(*id)]).collect();
        let mut listed = Vec::new();
        // Heads go first, so that none names an object that is gone.
        for directory in ["heads", STATE, SEGMENTS] {
            // Objects of a later era belong to a restore that is under way.
            let era_of = |name: &String| name.split('-').next().and_then(|era| era.parse::<u32>().ok());
            let own = data
                .list(directory)
                .await?
                .into_iter()
                .filter(|name| era_of(name).is_some_and(|era| era <= self.era.number));
            listed.extend(own.map(|name| format!("{directory}/{name}")));
        }
        let (found, garbage): (Vec<String>, Vec<String>) = listed.into_iter().partition(|name| live.contains(name));
        self.is_damaged |= self.has_returned_file(&garbage, &named);
        let garbage = without_only_copies(garbage, &named, &found);
        if found.len() < live.len() {
            tracing::error!(partition = %self.backup.group, "the backup has lost objects, and gets a new base");
            self.is_damaged = true;
        }
        self.listed_at = self.term.backups.env.clock.now();
        let (kept, past): (Vec<u64>, Vec<u64>) = self.backup.rings().await?.iter().partition(|ring| self.needs(**ring));
        self.term.confirm().await?;
        clearance::check_catalog(self.term).await?;
        for ring in past.into_iter().filter(|_| !probe::planted("ring-key-stays-in-backup")) {
            sometimes!(true, "a key-encryption key was removed from the backup");
            self.backup.remove_kek(ring).await?;
        }
        self.term.backups.replicas.backup.update(self.backup.group, |progress| progress.rings = Some(kept.clone()));
        // A key that the store has lost is stored again.
        self.rings = Some(kept).filter(|kept| head.summary.rings.iter().all(|ring| kept.contains(ring)));
        for name in garbage {
            data.remove(&name).await?;
        }
        Ok(())
    }

    /// True if an operator has put back the file of an offloaded segment that the manifest lacks.
    fn has_returned_file(&self, unnamed: &[String], manifest: &ManifestV1) -> bool {
        unnamed.iter().filter_map(|name| FileLabel::parse(name)).any(|(label, blob)| {
            let own = self.term.source.store.seal_at(label.first).map(|seal| FileLabel::of(&seal, label.rank));
            let lacks = manifest.segments.get(&label.first).is_some_and(|segment| segment.file.is_none());
            lacks && own == Some(label) && blob.objects().all(|name| unnamed.contains(&name))
        })
    }
}

/// Leaves out the objects of segments' files that the manifest has no replacement for among the
/// objects `found`.
fn without_only_copies(mut garbage: Vec<String>, manifest: &ManifestV1, found: &[String]) -> Vec<String> {
    let found: BTreeSet<&String> = found.iter().collect();
    let is_replaced = |first: u64| {
        let segment = manifest.segments.range(..=first).next_back().filter(|(_, segment)| first < segment.next);
        let file = segment.and_then(|(_, segment)| segment.file.as_ref());
        file.is_some_and(|file| file.objects().all(|name| found.contains(&name)))
    };
    garbage.retain(|name| FileLabel::parse(name).is_none_or(|(label, _)| is_replaced(label.first)));
    garbage
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::repository::{BlobV1, SegmentV1};

    #[test]
    fn the_file_of_a_segment_is_garbage_only_beside_its_replacement() {
        let blob = |name: &str| BlobV1 { name: name.to_owned(), bytes: 9 };
        let manifest = |file| {
            let segment = SegmentV1 { next: 512, rank: 2, seal: blob("segments/1-5ea1"), file };
            ManifestV1 { segments: [(256, segment)].into() }
        };
        let new = blob("segments/1-bb-256-7-2-9");
        let found = ["segments/1-bb-256-7-2-9-0".to_owned()];
        let listed = ["state/1-cc-0", "segments/1-aa-256-7-1-9-0", "segments/1-dd-512-8-1-9-0"].map(str::to_owned);
        let garbage = |manifest: ManifestV1, found: &[String]| without_only_copies(listed.to_vec(), &manifest, found);
        assert_eq!(garbage(manifest(Some(new.clone())), &found), listed[..2]);
        assert_eq!(garbage(manifest(Some(new)), &[]), listed[..1], "the store has lost the replacement");
        assert_eq!(garbage(manifest(None), &found), listed[..1]);
        assert_eq!(garbage(ManifestV1::default(), &found), listed[..1]);
    }
}
