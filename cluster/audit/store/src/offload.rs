//! The cold and archive storage tiers. These tiers contain old segments, in the compressed warm
//! format, whose files are stored only in the object store as part of the backup. For each such
//! *offloaded* segment, a replica keeps a small local *stub* with the segment's metadata, and
//! fetches the full file on demand.
//!
//! A local file is removed only after the backup's copy has been read and verified against the
//! segment's *seal* (its recorded hashes). The stub is made durable before the file is removed. If
//! startup recovery finds both the stub and the file, it keeps the file. The backup is not trusted,
//! so every fetched file is verified against the seal again.
//!
//! [`AuditStore::unreadable_offloaded`] lists the segments that are known to be unreadable. All
//! status reports and metrics about such segments are derived from that list.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;

use nethical_audit::body::sealed_for;
use nethical_audit::filter::Filter;
use nethical_audit::leaf::LeafV1;
use nethical_audit::retention::class_of;
use nethical_audit::segment::search::SearchHead;
use nethical_audit::segment::stub::{OldestRecord, SegmentStub};
use nethical_env::{Clock, Scope, timeout};
use nethical_protocol::sometimes;

use super::backup::seal_for;
use super::*;
use crate::drop_rule::Rule;

/// Metric: number of segments offloaded from this node to the object store since the node started.
pub const OFFLOADED_TOTAL: &str = "nethical_audit_offloaded_total";
/// Metric: number of offloaded segments fetched for readers since the node started.
pub const FETCHED_TOTAL: &str = "nethical_audit_offload_fetched_total";
/// Metric: number of failed attempts to move segments to the object store since the node started.
pub const FAILED_TOTAL: &str = "nethical_audit_offload_failed_total";
/// Metric: number of this node's offloaded segments that are known to be unreadable.
pub const UNREADABLE_SEGMENTS: &str = "nethical_audit_offload_unreadable_segments";
/// The error kind returned when a read needs a file from the backup, but the object store is
/// unavailable.
pub const AWAY: io::ErrorKind = io::ErrorKind::NotConnected;

/// Maximum number of fetched files that each log caches for later reads.
const FETCHED_MAX: usize = 2;
/// Maximum time that a reader waits for a file. After the timeout, the fetch continues in the
/// background.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The cause and the next step if a log has offloaded segments but no [`SegmentSource`].
const NO_SOURCE: &str = "backup.url is not set; set it to the object store that contains these records, restart the \
    node, and run `nethical backup status`";
/// The next step if a segment's file is missing or corrupt.
const RECOVER: &str = "put intact copies of the segment's files back into the object store, and run `nethical backup \
    verify --config CONFIG`";

/// Provides the files of one log's offloaded segments.
pub trait SegmentSource: Send + Sync {
    /// Returns the node's clock.
    fn clock(&self) -> &dyn Clock;
    /// Returns the scope in which the node's tasks are spawned.
    fn scope(&self) -> &Scope;
    /// Fetches the file of the segment that starts at leaf `first`. Fails with [`AWAY`] if a retry
    /// may succeed.
    fn file(&self, first: u64) -> BoxFuture<'_, io::Result<Bytes>>;
}

/// The part of an offloaded segment's stub that is kept in memory.
pub(super) struct Summary {
    pub(super) head: SearchHead,
    oldest: Vec<OldestRecord>,
    /// Length of the stub file in bytes.
    pub(super) file_bytes: u64,
}

/// A verified segment file from the backup. The local copy is open but already unlinked from its
/// directory, so its disk space is freed when the last reader closes it.
#[derive(Clone)]
pub(super) struct Fetched {
    /// The segment's metadata, as read from the fetched file. The backup's file may differ from the
    /// one that this replica offloaded, so the metadata may differ too.
    pub(super) segment: Arc<Closed>,
    pub(super) layout: Arc<SegmentLayout>,
    pub(super) file: Arc<dyn File>,
}

/// Tracks a log's reads from the backup and caches the fetched files.
#[derive(Default)]
pub(super) struct Fetches {
    source: OnceLock<(Weak<AuditStore>, Arc<dyn SegmentSource>)>,
    /// Held during a fetch, so that only one fetch runs at a time.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The cached files, most recently used first. Each file has a flag that is set whenever the
    /// file is read. `release_fetched` evicts the files whose flag is not set, and clears the other
    /// flags.
    recent: Mutex<VecDeque<(Fetched, bool)>>,
    count: AtomicU64,
    /// The cause and the next step for each segment whose file is missing or corrupt, by first leaf
    /// index. A successful download removes the entry.
    unreadable: Mutex<BTreeMap<u64, String>>,
    /// First leaf index of the segment that [`AuditStore::recheck_unreadable`] tried last.
    rechecked: AtomicU64,
}

impl Fetches {
    fn get(&self, first: u64) -> Option<Fetched> {
        let mut recent = self.recent.lock();
        let position = recent.iter().position(|(fetched, _)| fetched.segment.first() == first)?;
        let (fetched, _) = recent.remove(position)?;
        recent.push_front((fetched.clone(), true));
        Some(fetched)
    }

    fn put(&self, fetched: Fetched) {
        let mut recent = self.recent.lock();
        recent.push_front((fetched, true));
        recent.truncate(FETCHED_MAX);
    }

    pub(super) fn forget(&self, first: u64) {
        self.recent.lock().retain(|(fetched, _)| fetched.segment.first() != first);
    }
}

impl Closed {
    /// Describes a failure to read this offloaded segment.
    fn describe_unreadable(&self, cause: &str) -> String {
        let first = self.first();
        let last = self.next - 1;
        format!("audit records {first} to {last} are only in the backup, which cannot be read: {cause}")
    }

    /// Builds an offloaded segment from the bytes of its stub. Returns `None` if the stub is
    /// corrupt or does not match the `expected` seal.
    pub(super) fn of_stub(bytes: &[u8], expected: Option<&SegmentSeal>) -> Option<(SegmentSeal, Self)> {
        let SegmentStub { seal, search_head, oldest } = SegmentStub::decode(bytes)?;
        let fits = expected.is_none_or(|expected| *expected == SegmentSeal { warm: expected.warm, ..seal.clone() });
        let head = SearchHead::decode(&search_head).ok().filter(|_| fits)?;
        let offloaded = Some(Arc::new(Summary { head, oldest, file_bytes: bytes.len() as u64 }));
        let closed = Self { offloaded, ..Self::new(&seal, None) };
        Some((seal, closed))
    }
}

impl Summary {
    /// Returns the records in `oldest` whose retention period has ended. `oldest` lists the
    /// segment's oldest record for each combination of tenant and retention class.
    fn outlived(&self, rule: &Rule) -> impl Iterator<Item = &OldestRecord> {
        self.oldest.iter().filter(|oldest| rule.is_past_retention(oldest))
    }
}

impl Inner {
    /// Returns the offloaded segment that contains leaf `index`.
    pub(super) fn offloaded_with(&self, index: u64) -> Option<Arc<Closed>> {
        self.closed_with(index).filter(|segment| segment.offloaded.is_some()).cloned()
    }
}

impl AuditStore {
    /// Sets the source from which readers fetch offloaded segments.
    pub fn read_from(self: &Arc<Self>, source: Arc<dyn SegmentSource>) {
        self.fetches.source.get_or_init(|| (Arc::downgrade(self), source));
    }

    /// Returns `true` if leaf `index` is in an offloaded segment.
    pub fn is_offloaded(&self, index: u64) -> bool {
        self.inner.lock().offloaded_with(index).is_some()
    }

    /// Returns `true` if leaf `index` is in an offloaded segment whose records are all still within
    /// their retention period.
    pub fn is_offloaded_and_retained(&self, index: u64, rule: &Rule) -> bool {
        let summary = self.inner.lock().offloaded_with(index).and_then(|segment| segment.offloaded.clone());
        summary.is_some_and(|summary| summary.outlived(rule).next().is_none())
    }

    /// Lists the warm segments on this disk whose newest leaf is older than `before_ns`.
    pub fn offloadable_before(&self, before_ns: u64) -> Vec<SegmentAge> {
        let inner = self.inner.lock();
        let warm = self.undamaged(&inner).filter(|segment| segment.warm.is_some());
        warm.filter_map(|segment| segment.aged()).filter(|segment| segment.last_ns < before_ns).collect()
    }

    /// Lists the offloaded segments in leaf order.
    pub fn offloaded_segments(&self) -> Vec<SegmentAge> {
        let age_of = |segment: &Arc<Closed>| {
            let last_ns = segment.offloaded.as_ref()?.head.zone.last_ns;
            Some(SegmentAge { first: segment.first(), next: segment.next, last_ns })
        };
        self.inner.lock().closed.iter().filter_map(age_of).collect()
    }

    /// Returns the leaf range of the next segment that an ascending search from leaf `from` has to
    /// download.
    pub fn next_download(&self, from: u64, filter: &Filter) -> Option<Range<u64>> {
        let may_match = |segment: &&Arc<Closed>| {
            segment.next > from && segment.offloaded.as_ref().is_some_and(|summary| summary.head.admits(filter))
        };
        self.inner.lock().closed.iter().find(may_match).map(|segment| segment.first()..segment.next)
    }

    /// Lists the offloaded segments that are known to be unreadable, because their file is missing
    /// or corrupt, or because no object store is configured. Returns the first leaf index of each
    /// segment, with the cause and the next step.
    pub fn unreadable_offloaded(&self) -> Vec<(u64, String)> {
        let has_source = self.fetches.source.get().is_some();
        let causes = self.fetches.unreadable.lock().clone();
        let describe = |segment: &Arc<Closed>| {
            let cause = if has_source { causes.get(&segment.first())?.as_str() } else { NO_SOURCE };
            Some((segment.first(), segment.describe_unreadable(cause)))
        };
        self.inner.lock().closed.iter().filter(|segment| segment.offloaded.is_some()).filter_map(describe).collect()
    }

    /// Records that the backup's file of a segment is missing or corrupt. Does nothing unless the
    /// segment is offloaded, because a local segment can be uploaded again.
    pub fn record_lost(&self, first: u64, cause: &str) {
        if self.is_offloaded(first) {
            self.fetches.unreadable.lock().insert(first, format!("{cause}; {RECOVER}"));
        }
    }

    /// Downloads the unreadable segments again, so that recovered segments are no longer reported.
    /// Stops at the first failure to limit the traffic. The next call starts after that segment.
    pub async fn recheck_unreadable(&self) {
        let previous = self.fetches.rechecked.load(Ordering::SeqCst);
        let mut unreadable: Vec<u64> = self.fetches.unreadable.lock().keys().copied().collect();
        unreadable.sort_by_key(|first| *first <= previous);
        for first in unreadable {
            let offloaded = self.inner.lock().offloaded_with(first);
            let Some(segment) = offloaded else { continue };
            self.fetches.rechecked.store(first, Ordering::SeqCst);
            self.fetches.forget(first);
            if self.fetch_offloaded(&segment).await.is_err() {
                return;
            }
        }
    }

    /// Records why a segment could not be offloaded. The failure is reported in the storage status
    /// until the segment has been offloaded.
    pub fn record_failed_move(&self, first: u64, why: String) {
        self.moves.lock().failed_offloads.insert(first, why);
    }

    /// Clears the failures recorded by [`AuditStore::record_failed_move`] for all segments that are
    /// not listed in `due`.
    pub fn retain_failed_moves(&self, due: &[u64]) {
        self.moves.lock().failed_offloads.retain(|first, _| due.contains(first));
    }

    /// Returns the first leaf index of each offloaded segment that may contain expired bodies.
    pub fn offloaded_with_expired(&self, rule: &Rule) -> Vec<u64> {
        let closed = self.inner.lock().closed.clone();
        let is_due = |summary: &Arc<Summary>| summary.outlived(rule).any(|oldest| oldest.has_body);
        closed.iter().filter(|segment| segment.offloaded.as_ref().is_some_and(is_due)).map(|it| it.first()).collect()
    }

    /// Evicts the fetched files that have not been read since the previous call.
    pub fn release_fetched(&self) {
        self.fetches.recent.lock().retain_mut(|(_, is_used)| std::mem::take(is_used));
    }

    /// Replaces a warm segment with a stub, or refreshes the stub of an offloaded segment. `bytes`
    /// is the segment file, freshly read from the backup.
    ///
    /// Returns `false` and changes nothing if the backup's file is in the hot format or contains
    /// expired bodies. In that case, a replica that still stores the segment must first upload a
    /// newer file.
    ///
    /// # Errors
    /// Fails on a disk I/O error, if the file does not match this segment, or if a body is missing
    /// that `rule` does not allow to be dropped. The error kind is `WouldBlock` if a retry may
    /// succeed.
    pub async fn offload(&self, first: u64, bytes: Bytes, rule: &Rule, clock: &dyn Clock) -> io::Result<bool> {
        let not_now = || {
            io::Error::new(
                io::ErrorKind::WouldBlock,
                "cannot offload the audit segment yet: it is being moved to another storage tier, or this \
                 replica is lagging",
            )
        };
        let is_ready = rule.is_current() && !self.moves.lock().unfinished.contains(&first);
        let target = self.target(first).filter(|target| is_ready && target.seal.warm.is_some()).ok_or_else(not_now)?;
        let fetched = self.check_fetched(first, bytes, rule, clock).await?;
        let Some(stub) = stub_of(&fetched, &target.seal, rule).await?.map(|stub| stub.encode()) else {
            return Ok(false);
        };
        let (_, closed) = Closed::of_stub(&stub, None).ok_or_else(|| damaged(&target.path, first))?;
        let _turn = self.begin_rewrite().await?;
        let dir = dir_of(self.log);
        if !self.inner.lock().is_current(&target.segment) {
            return Err(not_now());
        }
        nethical_env::replace(&*self.disk, &dir, &closed.file_name(), stub.into()).await?;
        nethical_env::pass(clock, "archive.noted").await;
        {
            let _alone = self.files.write().await;
            if target.segment.offloaded.is_none() {
                self.disk.remove(&target.path).await?;
                metrics::counter!(OFFLOADED_TOTAL).increment(1);
            }
            self.inner.lock().replace(closed);
        }
        self.clear_damage(first);
        self.moves.lock().failed.remove(&first);
        self.moves.lock().failed_offloads.remove(&first);
        self.fetches.unreadable.lock().remove(&first);
        self.fetches.forget(first);
        nethical_env::pass(clock, "archive.removed").await;
        sometimes!(true, "an audit segment was offloaded");
        self.disk.sync_dir(&dir).await.map(|()| true)
    }

    /// Returns the file of an offloaded segment, fetching it from the backup unless it is cached.
    pub(super) async fn fetch_offloaded(&self, segment: &Closed) -> io::Result<Fetched> {
        let first = segment.first();
        if let Some(fetched) = self.fetches.get(first) {
            return Ok(fetched);
        }
        let explained =
            |error: io::Error| io::Error::new(error.kind(), segment.describe_unreadable(&error.to_string()));
        let source = self.fetches.source.get().and_then(|(store, source)| Some((store.upgrade()?, source)));
        let (store, source) = source.ok_or_else(|| explained(io::Error::other(NO_SOURCE)))?;
        let fetch = async {
            let turn = self.fetches.turn.clone().lock_owned().await;
            if let Some(fetched) = self.fetches.get(first) {
                return Ok(fetched);
            }
            // Fetch in a separate task that outlives the reader. A reader that times out then finds
            // the file in the cache when it retries.
            let task_source = source.clone();
            let task = source.scope().spawn(async move {
                let _turn = turn;
                store.download(&*task_source, first).await
            });
            task.await.map_err(io::Error::other)?
        };
        let late = || Err(io::Error::new(AWAY, "timed out fetching the audit records from the object store"));
        timeout(source.clock(), FETCH_TIMEOUT, fetch).await.unwrap_or_else(late).map_err(explained)
    }

    /// Downloads, verifies and caches the file of an offloaded segment, and records whether the
    /// file is readable. An unavailable object store or a local disk error is not recorded, because
    /// it does not show that the file is lost.
    async fn download(&self, source: &dyn SegmentSource, first: u64) -> io::Result<Fetched> {
        let lost = |error: io::Error| {
            self.record_lost(first, &error.to_string());
            io::Error::new(error.kind(), format!("{error}; {RECOVER}"))
        };
        let bytes = source.file(first).await.map_err(|error| if error.kind() == AWAY { error } else { lost(error) })?;
        let fetched = match self.check_fetched(first, bytes, &Rule::default(), source.clock()).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(lost(error)),
            checked => checked?,
        };

        metrics::counter!(FETCHED_TOTAL).increment(1);
        sometimes!(true, "an offloaded audit segment was read");
        self.fetches.unreadable.lock().remove(&first);
        self.fetches.put(fetched.clone());
        Ok(fetched)
    }

    /// Verifies a file from the backup against the segment's seal.
    async fn check_fetched(&self, first: u64, bytes: Bytes, rule: &Rule, clock: &dyn Clock) -> io::Result<Fetched> {
        let wrong = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the audit segment in the backup is corrupt: it does not match the recorded hashes",
            )
        };
        let seal = seal_for(&bytes, self.seal_at(first).ok_or_else(wrong)?);
        let number = self.fetches.count.fetch_add(1, Ordering::SeqCst);
        // Startup recovery removes leftover files with this suffix.
        let path = self.path(&format!("{first:020}-{number}.warm.tmp"));
        let file = {
            let _held = self.files.read().await;
            if self.retired.load(Ordering::SeqCst) {
                return Err(io::Error::other("this node's replica of the partition was stopped"));
            }
            self.disk.open(&path, true).await?
        };
        let checked = async {
            file.write_at(0, bytes).await?;
            self.check_copy(&*file, &path, &seal, rule, clock).await
        };
        let checked = checked.await;
        let _held = self.files.read().await;
        self.disk.remove(&path).await?;
        let segment = Arc::new(checked?.ok_or_else(wrong)?);
        Ok(Fetched { layout: segment.layout.clone().ok_or_else(wrong)?, segment, file })
    }

    /// Reads the stub of an offloaded segment. Returns `None` if the stub is corrupt.
    pub(super) async fn read_stub(&self, target: &scrub::Target) -> Option<Bytes> {
        let bytes = nethical_env::read_all(&*self.disk, &target.path).await.ok()?;
        Closed::of_stub(&bytes, Some(&target.seal)).map(|_| bytes)
    }
}

/// Builds the stub for a fetched file. Returns `None` if the file is in the hot format or contains
/// expired bodies.
async fn stub_of(fetched: &Fetched, seal: &SegmentSeal, rule: &Rule) -> io::Result<Option<SegmentStub>> {
    let Fetched { segment, layout, file } = fetched;
    let Some(warm) = &layout.warm else { return Ok(None) };
    let mut oldest = BTreeMap::new();
    for span in layout.frames_over(segment.first()..segment.next) {
        let leaves = span.leaves(&**file).await?;
        for (leaf, head, rest_bytes) in (span.first_index()..leaves.next_index()).filter_map(|at| leaves.get(at)) {
            let Ok(leaf) = LeafV1::decode(leaf) else { continue };
            let (Some((_, tenant, _)), Some(class)) = (leaf.event.agent(), class_of(&leaf.event)) else { continue };
            let keys = sealed_for(head).filter(|_| rest_bytes > 0);
            let record = OldestRecord { tenant, class, has_body: keys.is_some(), at_ns: leaf.now_ns };
            if rule.is_past_retention(&record) && rule.may_drop(&leaf, keys).is_some() {
                return Ok(None);
            }
            let known = oldest.entry((tenant, class as u8, record.has_body)).or_insert(record);
            known.at_ns = known.at_ns.min(record.at_ns);
        }
    }
    let index = warm.footer.index;
    let head = file.read_at(index.offset, layout.search.head_bytes().unwrap_or_default()).await?;
    let seal = SegmentSeal { warm: segment.warm, ..seal.clone() };
    Ok(Some(SegmentStub { seal, search_head: head.to_vec(), oldest: oldest.into_values().collect() }))
}

#[cfg(test)]
pub(crate) mod tests;
