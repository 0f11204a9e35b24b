//! The cold and archive tiers: old warm segments whose files are only in the object store, as part
//! of the backup. A replica keeps a stub of each, and fetches the file on demand.
//!
//! A file leaves the disk only after the backup's copy was read and compared with the seal. The
//! stub is durable before the file is removed, and a start that finds both keeps the file. The
//! backup is never believed: each fetched file is compared with the seal again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;

use nethical_audit::body::sealed_for;
use nethical_audit::leaf::LeafV1;
use nethical_audit::retention::class_of;
use nethical_audit::segment::search::SearchHead;
use nethical_audit::segment::stub::{OldestRecord, SegmentStub};
use nethical_env::{Clock, Scope, timeout};
use nethical_protocol::sometimes;

use super::backup::seal_for;
use super::*;
use crate::drop_rule::Rule;

/// Number of segments whose files have left this node for the object store since the start.
pub const OFFLOADED_TOTAL: &str = "nethical_audit_offloaded_total";
/// Number of offloaded segments that were fetched for readers since the start.
pub const FETCHED_TOTAL: &str = "nethical_audit_offload_fetched_total";
/// Number of failed attempts to move segments to the object store since the start.
pub const FAILED_TOTAL: &str = "nethical_audit_offload_failed_total";
/// Kind of the error of a read that needs the backup's store while it is away.
pub const AWAY: io::ErrorKind = io::ErrorKind::NotConnected;

/// Number of fetched files that a log keeps for further reads.
const FETCHED_MAX: usize = 2;
/// Maximum wait of a reader for a file. The fetch goes on without it.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);

/// Gives the files of one log's offloaded segments.
pub trait SegmentSource: Send + Sync {
    /// The node's clock.
    fn clock(&self) -> &dyn Clock;
    /// The node's tasks.
    fn scope(&self) -> &Scope;
    /// Gets the file of the segment that begins with a leaf. Fails with [`AWAY`] if a later call
    /// may succeed.
    fn file(&self, first: u64) -> BoxFuture<'_, io::Result<Bytes>>;
}

/// The part of a stub that stays in memory.
pub(super) struct Summary {
    pub(super) head: SearchHead,
    oldest: Vec<OldestRecord>,
    /// Length of the stub's file.
    pub(super) file_bytes: u64,
}

/// A checked file from the backup. It has no name on the disk, and so ends with its last reader.
#[derive(Clone)]
pub(super) struct Fetched {
    /// The segment as this file has it. Replicas may have had it in another form.
    pub(super) segment: Arc<Closed>,
    pub(super) layout: Arc<SegmentLayout>,
    pub(super) file: Arc<dyn File>,
}

/// State of a log's reads from the backup.
#[derive(Default)]
pub(super) struct Fetches {
    source: OnceLock<(Weak<AuditStore>, Arc<dyn SegmentSource>)>,
    /// Locked during a fetch.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The last files, most recently used first. The flag is set by each use.
    recent: Mutex<VecDeque<(Fetched, bool)>>,
    count: AtomicU64,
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
    /// An offloaded segment, from the bytes of its stub. `None` if they are damaged, or if they are
    /// not about the segment with this seal.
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
    /// The oldest records that have reached their retention time.
    fn outlived(&self, rule: &Rule) -> impl Iterator<Item = &OldestRecord> {
        self.oldest.iter().filter(|oldest| rule.is_past_retention(oldest))
    }
}

impl Inner {
    /// Offloaded segment that contains a leaf.
    pub(super) fn offloaded_with(&self, index: u64) -> Option<Arc<Closed>> {
        self.closed_with(index).filter(|segment| segment.offloaded.is_some()).cloned()
    }
}

impl AuditStore {
    /// Lets readers fetch offloaded segments.
    pub fn read_from(self: &Arc<Self>, source: Arc<dyn SegmentSource>) {
        self.fetches.source.get_or_init(|| (Arc::downgrade(self), source));
    }

    /// True if a leaf is in an offloaded segment.
    pub fn is_offloaded(&self, index: u64) -> bool {
        self.inner.lock().offloaded_with(index).is_some()
    }

    /// True if a leaf is in an offloaded segment of which no record has reached its retention time.
    pub fn is_offloaded_and_retained(&self, index: u64, rule: &Rule) -> bool {
        let summary = self.inner.lock().offloaded_with(index).and_then(|segment| segment.offloaded.clone());
        summary.is_some_and(|summary| summary.outlived(rule).next().is_none())
    }

    /// Warm segments on this disk whose newest leaf is older than `before_ns`.
    pub fn offloadable_before(&self, before_ns: u64) -> Vec<SegmentAge> {
        let inner = self.inner.lock();
        let warm = self.undamaged(&inner).filter(|segment| segment.warm.is_some());
        warm.filter_map(|segment| segment.aged()).filter(|segment| segment.last_ns < before_ns).collect()
    }

    /// The offloaded segments, in order.
    pub fn offloaded_segments(&self) -> Vec<SegmentAge> {
        let age_of = |segment: &Arc<Closed>| {
            let last_ns = segment.offloaded.as_ref()?.head.zone.last_ns;
            Some(SegmentAge { first: segment.first(), next: segment.next, last_ns })
        };
        self.inner.lock().closed.iter().filter_map(age_of).collect()
    }

    /// Records why a segment could not leave this disk. The status shows it until the segment has
    /// been moved.
    pub fn record_failed_move(&self, first: u64, why: String) {
        self.moves.lock().failed.insert(first, why);
    }

    /// First leaves of the offloaded segments that may have expired bodies.
    pub fn offloaded_with_expired(&self, rule: &Rule) -> Vec<u64> {
        let closed = self.inner.lock().closed.clone();
        let is_due = |summary: &Arc<Summary>| summary.outlived(rule).any(|oldest| oldest.has_body);
        closed.iter().filter(|segment| segment.offloaded.as_ref().is_some_and(is_due)).map(|it| it.first()).collect()
    }

    /// Releases the fetched files that nobody has read since the last call.
    pub fn release_fetched(&self) {
        self.fetches.recent.lock().retain_mut(|(_, is_used)| std::mem::take(is_used));
    }

    /// Replaces a warm segment by a stub, or renews its stub. `bytes` is its file, as just read
    /// from the backup. Returns false, and changes nothing, if that file is a hot one or has expired
    /// bodies: only a replica that has the segment can give the backup a better one.
    ///
    /// # Errors
    /// Fails if the disk fails, if the file is not this segment, or if it lacks a body that `rule`
    /// does not permit it to lack. `WouldBlock` if the next attempt may succeed.
    pub async fn offload(&self, first: u64, bytes: Bytes, rule: &Rule, clock: &dyn Clock) -> io::Result<bool> {
        let not_now =
            || io::Error::new(io::ErrorKind::WouldBlock, "the segment is being moved, or its replica is behind");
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
            self.inner.lock().replace(Closed { generation: target.segment.generation + 1, ..closed });
        }
        self.clear_damage(first);
        self.moves.lock().failed.remove(&first);
        self.fetches.forget(first);
        nethical_env::pass(clock, "archive.removed").await;
        sometimes!(true, "an audit segment was offloaded");
        self.disk.sync_dir(&dir).await.map(|()| true)
    }

    /// Gets the file of an offloaded segment.
    pub(super) async fn fetch_offloaded(&self, segment: &Closed) -> io::Result<Fetched> {
        let first = segment.first();
        if let Some(fetched) = self.fetches.get(first) {
            return Ok(fetched);
        }
        let explained = |error: io::Error| {
            let last = segment.next - 1;
            io::Error::new(error.kind(), format!("entries {first} to {last} are only in the backup: {error}"))
        };
        let source = self.fetches.source.get().and_then(|(store, source)| Some((store.upgrade()?, source)));
        let (store, source) = source.ok_or_else(|| explained(io::Error::other("backup.url is not set")))?;
        let fetch = async {
            let turn = self.fetches.turn.clone().lock_owned().await;
            if let Some(fetched) = self.fetches.get(first) {
                return Ok(fetched);
            }
            // A task of its own lets a reader with a short time limit succeed when it asks again.
            let task_source = source.clone();
            let task = source.scope().spawn(async move {
                let _turn = turn;
                let bytes = task_source.file(first).await?;
                let fetched = store.check_fetched(first, bytes, &Rule::default(), task_source.clock()).await?;
                metrics::counter!(FETCHED_TOTAL).increment(1);
                sometimes!(true, "an offloaded audit segment was read");
                store.fetches.put(fetched.clone());
                Ok(fetched)
            });
            task.await.map_err(io::Error::other)?
        };
        let late = || Err(io::Error::new(AWAY, "the backup's store has not given them yet"));
        timeout(source.clock(), FETCH_TIMEOUT, fetch).await.unwrap_or_else(late).map_err(explained)
    }

    /// Compares a file from the backup with the segment's seal.
    async fn check_fetched(&self, first: u64, bytes: Bytes, rule: &Rule, clock: &dyn Clock) -> io::Result<Fetched> {
        let wrong = || io::Error::new(io::ErrorKind::InvalidData, "the backup's file is not what was sealed");
        let seal = seal_for(&bytes, self.seal_at(first).ok_or_else(wrong)?);
        let number = self.fetches.count.fetch_add(1, Ordering::SeqCst);
        // A start removes files with this ending.
        let path = self.path(&format!("{first:020}-{number}.warm.tmp"));
        let file = {
            let _held = self.files.read().await;
            if self.retired.load(Ordering::SeqCst) {
                return Err(io::Error::other("the replica has ended"));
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
        // No two files may share their entries in the cache of indexes.
        let segment = Arc::new(Closed { generation: u64::MAX - number, ..checked?.ok_or_else(wrong)? });
        Ok(Fetched { layout: segment.layout.clone().ok_or_else(wrong)?, segment, file })
    }

    /// Reads the stub of an offloaded segment. `None` if it is damaged.
    pub(super) async fn read_stub(&self, target: &scrub::Target) -> Option<Bytes> {
        let bytes = nethical_env::read_all(&*self.disk, &target.path).await.ok()?;
        Closed::of_stub(&bytes, Some(&target.seal)).map(|_| bytes)
    }
}

/// The stub for a file. `None` if the file is a hot one, or has expired bodies.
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
