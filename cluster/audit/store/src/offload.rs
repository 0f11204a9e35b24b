//! The cold and archive storage tiers. These tiers contain old segments, in the compressed warm
//! format, whose files are stored only in the object store as part of the backup. For each such
//! *offloaded* segment, a replica keeps a small local *stub* with the segment's metadata, and
//! fetches the full file on demand.
//!
//! A local file is removed only after the backup's copy has been read and verified against the
//! segment's seal. The stub is made durable before the file is removed. If startup recovery finds
//! both the stub and the file, it keeps the file. The backup is not trusted, so every fetched file
//! is verified against the seal again.
//!
//! [`AuditStore::unreadable_offloaded`] lists the segments that are known to be unreadable. All
//! status reports and metrics about such segments are derived from that list.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;

use nethical_audit::body::key_ids;
use nethical_audit::leaf::LeafV1;
use nethical_audit::retention::retention_class;
use nethical_audit::segment::search::SearchHeader;
use nethical_audit::segment::stub::{OldestRecord, SegmentStub};
use nethical_env::{Clock, Scope, timeout};
use nethical_protocol::sometimes;

use super::backup::seal_for_copy;
use super::*;
use crate::drop_criteria::DropCriteria;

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
pub const STORE_UNAVAILABLE: io::ErrorKind = io::ErrorKind::NotConnected;

/// Maximum number of fetched files that each log caches for later reads.
const CACHED_FILES_MAX: usize = 2;
/// Maximum time that a reader waits for a file. After the timeout, the fetch continues in the
/// background.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The cause and the next step if a log has offloaded segments but no [`SegmentSource`].
const NO_SOURCE_MESSAGE: &str = "backup.url is not set; set it to the object store that contains these records, \
    restart the node, and run `nethical backup status`";
/// The next step if a segment's file is missing or corrupt.
const RECOVERY_ADVICE: &str = "put intact copies of the segment's files back into the object store, and run `nethical \
    backup verify --config CONFIG`";

/// Provides the files of one log's offloaded segments.
pub trait SegmentSource: Send + Sync {
    /// Returns the node's clock.
    fn clock(&self) -> &dyn Clock;
    /// Returns the scope in which the node's tasks are spawned.
    fn scope(&self) -> &Scope;
    /// Fetches the file of the segment that starts at leaf `first`. Fails with
    /// [`STORE_UNAVAILABLE`] if a retry may succeed.
    fn fetch_file(&self, first: u64) -> BoxFuture<'_, io::Result<Bytes>>;
}

/// The part of an offloaded segment's stub that is kept in memory.
pub(super) struct StubSummary {
    pub(super) search_header: SearchHeader,
    oldest: Vec<OldestRecord>,
    /// Length of the stub file in bytes.
    pub(super) file_bytes: u64,
}

/// A verified segment file from the backup. The local copy is open but already unlinked from its
/// directory, so its disk space is freed when the last reader closes it.
#[derive(Clone)]
pub(super) struct FetchedSegment {
    /// The segment's metadata, as read from the fetched file. The backup's file may differ from the
    /// one that this replica offloaded, so the metadata may differ too.
    pub(super) segment: Arc<ClosedSegment>,
    pub(super) layout: Arc<SegmentLayout>,
    pub(super) file: Arc<dyn File>,
}

/// Tracks a log's reads from the backup and caches the fetched files.
#[derive(Default)]
pub(super) struct Downloads {
    source: OnceLock<(Weak<AuditStore>, Arc<dyn SegmentSource>)>,
    /// Held during a fetch, so that only one fetch runs at a time.
    download_lock: Arc<tokio::sync::Mutex<()>>,
    /// The cached files, most recently used first. Each file has a flag that is set whenever the
    /// file is read. `evict_unused_downloads` evicts the files whose flag is not set, and clears
    /// the other flags.
    cache: Mutex<VecDeque<(FetchedSegment, bool)>>,
    next_file_number: AtomicU64,
    /// The cause and the next step for each segment whose file is missing or corrupt, by first leaf
    /// index. A successful download removes the entry.
    unreadable: Mutex<BTreeMap<u64, String>>,
    /// First leaf index of the segment that [`AuditStore::recheck_unreadable`] tried last.
    last_rechecked: AtomicU64,
}

impl Downloads {
    fn get(&self, first: u64) -> Option<FetchedSegment> {
        let mut cache = self.cache.lock();
        let position = cache.iter().position(|(fetched, _)| fetched.segment.first() == first)?;
        let (fetched, _) = cache.remove(position)?;
        cache.push_front((fetched.clone(), true));
        Some(fetched)
    }

    fn put(&self, fetched: FetchedSegment) {
        let mut cache = self.cache.lock();
        cache.push_front((fetched, true));
        cache.truncate(CACHED_FILES_MAX);
    }

    pub(super) fn evict(&self, first: u64) {
        self.cache.lock().retain(|(fetched, _)| fetched.segment.first() != first);
    }
}

impl ClosedSegment {
    /// Describes a failure to read this offloaded segment.
    fn describe_unreadable(&self, cause: &str) -> String {
        let first = self.first();
        let last = self.next - 1;
        format!("audit records {first} to {last} are only in the backup, which cannot be read: {cause}")
    }

    /// Builds an offloaded segment from the bytes of its stub. Returns `None` if the stub is
    /// corrupt or does not match the `expected` seal.
    pub(super) fn from_stub(bytes: &[u8], expected: Option<&SegmentSeal>) -> Option<(SegmentSeal, Self)> {
        let SegmentStub { seal, search_header, oldest } = SegmentStub::decode(bytes)?;
        let matches_seal =
            expected.is_none_or(|expected| *expected == SegmentSeal { warm: expected.warm, ..seal.clone() });
        let search_header = SearchHeader::decode(&search_header).ok().filter(|_| matches_seal)?;
        let offloaded = Some(Arc::new(StubSummary { search_header, oldest, file_bytes: bytes.len() as u64 }));
        let closed = Self { offloaded, ..Self::new(&seal, None) };
        Some((seal, closed))
    }
}

impl StubSummary {
    /// Returns the records in `oldest` whose retention period has ended. `oldest` lists the
    /// segment's oldest record for each combination of tenant and retention class.
    fn past_retention(&self, drop_criteria: &DropCriteria) -> impl Iterator<Item = &OldestRecord> {
        self.oldest.iter().filter(|oldest| drop_criteria.is_past_retention(oldest))
    }
}

impl Inner {
    /// Returns the offloaded segment that contains leaf `index`.
    pub(super) fn offloaded_containing(&self, index: u64) -> Option<Arc<ClosedSegment>> {
        self.closed_containing(index).filter(|segment| segment.offloaded.is_some()).cloned()
    }
}

impl AuditStore {
    /// Sets the source from which readers fetch offloaded segments.
    pub fn set_segment_source(self: &Arc<Self>, source: Arc<dyn SegmentSource>) {
        self.downloads.source.get_or_init(|| (Arc::downgrade(self), source));
    }

    /// Returns `true` if leaf `index` is in an offloaded segment.
    pub fn is_offloaded(&self, index: u64) -> bool {
        self.inner.lock().offloaded_containing(index).is_some()
    }

    /// Returns `true` if leaf `index` is in an offloaded segment whose records are all still within
    /// their retention period.
    pub fn is_offloaded_and_retained(&self, index: u64, drop_criteria: &DropCriteria) -> bool {
        let summary = self.inner.lock().offloaded_containing(index).and_then(|segment| segment.offloaded.clone());
        summary.is_some_and(|summary| summary.past_retention(drop_criteria).next().is_none())
    }

    /// Lists the warm segments on this disk whose newest leaf is older than `before_ns`.
    pub fn offloadable_before(&self, before_ns: u64) -> Vec<SegmentAge> {
        let inner = self.inner.lock();
        let warm = self.undamaged(&inner).filter(|segment| segment.warm.is_some());
        warm.filter_map(|segment| segment.age()).filter(|segment| segment.last_ns < before_ns).collect()
    }

    /// Lists the offloaded segments in leaf order.
    pub fn offloaded_segments(&self) -> Vec<SegmentAge> {
        let age_of = |segment: &Arc<ClosedSegment>| {
            let last_ns = segment.offloaded.as_ref()?.search_header.zone.last_ns;
            Some(SegmentAge { first: segment.first(), next: segment.next, last_ns })
        };
        self.inner.lock().closed.iter().filter_map(age_of).collect()
    }

    /// Lists the offloaded segments that are known to be unreadable, because their file is missing
    /// or corrupt, or because no object store is configured. Returns the first leaf index of each
    /// segment, with the cause and the next step.
    pub fn unreadable_offloaded(&self) -> Vec<(u64, String)> {
        let has_source = self.downloads.source.get().is_some();
        let causes = self.downloads.unreadable.lock().clone();
        let describe = |segment: &Arc<ClosedSegment>| {
            let cause = if has_source { causes.get(&segment.first())?.as_str() } else { NO_SOURCE_MESSAGE };
            Some((segment.first(), segment.describe_unreadable(cause)))
        };
        self.inner.lock().closed.iter().filter(|segment| segment.offloaded.is_some()).filter_map(describe).collect()
    }

    /// Records that the backup's file of a segment is missing or corrupt. Does nothing unless the
    /// segment is offloaded, because a local segment can be uploaded again.
    pub fn record_unreadable_backup(&self, first: u64, cause: &str) {
        if self.is_offloaded(first) {
            self.downloads.unreadable.lock().insert(first, format!("{cause}; {RECOVERY_ADVICE}"));
        }
    }

    /// Downloads the unreadable segments again, so that recovered segments are no longer reported.
    /// Stops at the first failure to limit the traffic. The next call starts after that segment.
    pub async fn recheck_unreadable(&self) {
        let previous = self.downloads.last_rechecked.load(Ordering::SeqCst);
        let mut unreadable: Vec<u64> = self.downloads.unreadable.lock().keys().copied().collect();
        // The sort is stable, so this moves the segments up to `previous` to the end.
        unreadable.sort_by_key(|first| *first <= previous);
        for first in unreadable {
            let offloaded = self.inner.lock().offloaded_containing(first);
            let Some(segment) = offloaded else { continue };
            self.downloads.last_rechecked.store(first, Ordering::SeqCst);
            self.downloads.evict(first);
            if self.fetch_offloaded(&segment).await.is_err() {
                return;
            }
        }
    }

    /// Records why a segment could not be offloaded. The failure is reported in the storage status
    /// until the segment has been offloaded.
    pub fn record_failed_offload(&self, first: u64, reason: String) {
        self.tier_moves.lock().failed_offloads.insert(first, reason);
    }

    /// Clears the failures recorded by [`AuditStore::record_failed_offload`] for all segments that
    /// are not listed in `candidates`.
    pub fn retain_failed_offloads(&self, candidates: &[u64]) {
        self.tier_moves.lock().failed_offloads.retain(|first, _| candidates.contains(first));
    }

    /// Returns the first leaf index of each offloaded segment that may contain expired bodies.
    pub fn offloaded_with_expired(&self, drop_criteria: &DropCriteria) -> Vec<u64> {
        let closed = self.inner.lock().closed.clone();
        let has_expired_body =
            |summary: &Arc<StubSummary>| summary.past_retention(drop_criteria).any(|oldest| oldest.has_body);
        closed
            .iter()
            .filter(|segment| segment.offloaded.as_ref().is_some_and(has_expired_body))
            .map(|expired| expired.first())
            .collect()
    }

    /// Evicts the fetched files that have not been read since the previous call.
    pub fn evict_unused_downloads(&self) {
        self.downloads.cache.lock().retain_mut(|(_, is_used)| std::mem::take(is_used));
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
    /// that `drop_criteria` do not allow to be dropped. The error kind is `WouldBlock` if a retry
    /// may succeed.
    pub async fn offload(
        &self,
        first: u64,
        bytes: Bytes,
        drop_criteria: &DropCriteria,
        clock: &dyn Clock,
    ) -> io::Result<bool> {
        let retry_later = || {
            io::Error::new(
                io::ErrorKind::WouldBlock,
                "cannot offload the audit segment yet: it is being moved to another storage tier, or this \
                 replica is lagging",
            )
        };
        let is_ready = drop_criteria.is_current() && !self.tier_moves.lock().unfinished.contains(&first);
        let target = self
            .sealed_segment(first)
            .filter(|target| is_ready && target.seal.warm.is_some())
            .ok_or_else(retry_later)?;

        let fetched = self.verify_fetched(first, bytes, drop_criteria, clock).await?;
        let Some(stub) = build_stub(&fetched, &target.seal, drop_criteria).await?.map(|stub| stub.encode()) else {
            return Ok(false);
        };
        let (_, closed) = ClosedSegment::from_stub(&stub, None).ok_or_else(|| damaged_error(&target.path, first))?;

        let _rewrite_guard = self.lock_for_rewrite().await?;
        let dir = log_dir(self.log);
        if !self.inner.lock().is_current(&target.segment) {
            return Err(retry_later());
        }
        nethical_env::replace_atomically(&*self.disk, &dir, &closed.file_name(), stub.into()).await?;
        nethical_env::fault_point(clock, "archive.noted").await;
        {
            let _guard = self.files_lock.write().await;
            if target.segment.offloaded.is_none() {
                self.disk.remove(&target.path).await?;
                metrics::counter!(OFFLOADED_TOTAL).increment(1);
            }
            self.inner.lock().replace_closed(closed);
        }

        self.clear_damage(first);
        self.tier_moves.lock().failed.remove(&first);
        self.tier_moves.lock().failed_offloads.remove(&first);
        self.downloads.unreadable.lock().remove(&first);
        self.downloads.evict(first);
        nethical_env::fault_point(clock, "archive.removed").await;
        sometimes!(true, "an audit segment was offloaded");
        self.disk.sync_dir(&dir).await.map(|()| true)
    }

    /// Returns the file of an offloaded segment, fetching it from the backup unless it is cached.
    pub(super) async fn fetch_offloaded(&self, segment: &ClosedSegment) -> io::Result<FetchedSegment> {
        let first = segment.first();
        if let Some(fetched) = self.downloads.get(first) {
            return Ok(fetched);
        }
        let add_context =
            |error: io::Error| io::Error::new(error.kind(), segment.describe_unreadable(&error.to_string()));
        let source = self.downloads.source.get().and_then(|(store, source)| Some((store.upgrade()?, source)));
        let (store, source) = source.ok_or_else(|| add_context(io::Error::other(NO_SOURCE_MESSAGE)))?;

        let fetch = async {
            let permit = self.downloads.download_lock.clone().lock_owned().await;
            // Another reader may have fetched the file while this one waited for the lock.
            if let Some(fetched) = self.downloads.get(first) {
                return Ok(fetched);
            }
            // Fetch in a separate task that outlives the reader. A reader that times out then finds
            // the file in the cache when it retries.
            let task_source = source.clone();
            let task = source.scope().spawn(async move {
                let _permit = permit;
                store.download(&*task_source, first).await
            });
            task.await.map_err(io::Error::other)?
        };
        let timed_out =
            || Err(io::Error::new(STORE_UNAVAILABLE, "timed out fetching the audit records from the object store"));
        timeout(source.clock(), FETCH_TIMEOUT, fetch).await.unwrap_or_else(timed_out).map_err(add_context)
    }

    /// Downloads, verifies and caches the file of an offloaded segment, and records whether the
    /// file is readable. An unavailable object store or a local disk error is not recorded, because
    /// it does not show that the file is lost.
    async fn download(&self, source: &dyn SegmentSource, first: u64) -> io::Result<FetchedSegment> {
        let record_unreadable = |error: io::Error| {
            self.record_unreadable_backup(first, &error.to_string());
            io::Error::new(error.kind(), format!("{error}; {RECOVERY_ADVICE}"))
        };
        let bytes = source
            .fetch_file(first)
            .await
            .map_err(|error| if error.kind() == STORE_UNAVAILABLE { error } else { record_unreadable(error) })?;
        let fetched = match self.verify_fetched(first, bytes, &DropCriteria::default(), source.clock()).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(record_unreadable(error)),
            checked => checked?,
        };

        metrics::counter!(FETCHED_TOTAL).increment(1);
        sometimes!(true, "an offloaded audit segment was read");
        self.downloads.unreadable.lock().remove(&first);
        self.downloads.put(fetched.clone());
        Ok(fetched)
    }

    /// Verifies a file from the backup against the segment's seal.
    async fn verify_fetched(
        &self,
        first: u64,
        bytes: Bytes,
        drop_criteria: &DropCriteria,
        clock: &dyn Clock,
    ) -> io::Result<FetchedSegment> {
        let corrupt = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the audit segment in the backup is corrupt: it does not match the recorded hashes",
            )
        };
        let seal = seal_for_copy(&bytes, self.seal_at(first).ok_or_else(corrupt)?);
        let number = self.downloads.next_file_number.fetch_add(1, Ordering::SeqCst);
        // Startup recovery removes leftover files with this suffix.
        let path = self.path(&format!("{first:020}-{number}.warm.tmp"));
        let file = {
            let _guard = self.files_lock.read().await;
            if self.is_stopped.load(Ordering::SeqCst) {
                return Err(io::Error::other("this node's replica of the partition was stopped"));
            }
            self.disk.open(&path, true).await?
        };

        let checked = async {
            file.write_at(0, bytes).await?;
            self.verify_copy(&*file, &path, &seal, drop_criteria, clock).await
        };
        let checked = checked.await;
        // Unlink the file whatever the result. The open handle keeps a valid file readable.
        let _guard = self.files_lock.read().await;
        self.disk.remove(&path).await?;
        let segment = Arc::new(checked?.ok_or_else(corrupt)?);
        Ok(FetchedSegment { layout: segment.layout.clone().ok_or_else(corrupt)?, segment, file })
    }

    /// Reads the stub of an offloaded segment. Returns `None` if the stub is corrupt.
    pub(super) async fn read_stub(&self, target: &scrub::SealedSegment) -> Option<Bytes> {
        let bytes = nethical_env::read_all(&*self.disk, &target.path).await.ok()?;
        ClosedSegment::from_stub(&bytes, Some(&target.seal)).map(|_| bytes)
    }
}

/// Builds the stub for a fetched file. Returns `None` if the file is in the hot format or contains
/// expired bodies.
async fn build_stub(
    fetched: &FetchedSegment,
    seal: &SegmentSeal,
    drop_criteria: &DropCriteria,
) -> io::Result<Option<SegmentStub>> {
    let FetchedSegment { segment, layout, file } = fetched;
    let Some(warm) = &layout.warm else { return Ok(None) };
    let mut oldest = BTreeMap::new();
    for location in layout.frames_overlapping(segment.first()..segment.next) {
        let leaves = location.read_leaves(&**file).await?;
        let records = (location.first_index()..leaves.next_index()).filter_map(|leaf_index| leaves.get(leaf_index));
        for (leaf, header, payload_bytes) in records {
            let Ok(leaf) = LeafV1::decode(leaf) else { continue };
            let (Some((_, tenant, _)), Some(class)) = (leaf.event.slot_tenant_agent(), retention_class(&leaf.event))
            else {
                continue;
            };
            // A body without a payload was dropped or never existed.
            let key_ids = key_ids(header).filter(|_| payload_bytes > 0);
            let record = OldestRecord { tenant, class, has_body: key_ids.is_some(), at_ns: leaf.now_ns };
            if drop_criteria.is_past_retention(&record) && drop_criteria.drop_reason(&leaf, key_ids).is_some() {
                return Ok(None);
            }
            let entry = oldest.entry((tenant, class as u8, record.has_body)).or_insert(record);
            entry.at_ns = entry.at_ns.min(record.at_ns);
        }
    }

    let index = warm.footer.index;
    let header = file.read_at(index.offset, layout.search.header_bytes().unwrap_or_default()).await?;
    let seal = SegmentSeal { warm: segment.warm, ..seal.clone() };
    Ok(Some(SegmentStub { seal, search_header: header.to_vec(), oldest: oldest.into_values().collect() }))
}

#[cfg(test)]
pub(crate) mod tests;
