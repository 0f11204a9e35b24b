//! Stores the audit log of one Raft group on this node: the segment files and the Merkle tree over
//! their leaves.
//!
//! The [`segment_writer`] writes each committed record once, in leaf order. Readers look up records
//! by index or with a [`search`]. Segments are append-only, and all replicas write identical
//! segments. A file is rewritten only to repair corruption ([`repair`], [`open_segment`]) or to convert
//! an old segment from the original *hot* format to the compressed *warm* format ([`warm`]). Later, once
//! the backup contains the file, it is *offloaded*, which removes it from the local disk
//! ([`offload`]).
//!
//! When a segment is closed, its hashes (its *seal*) are appended to a file called the *manifest*.
//! The Merkle tree can be rebuilt from the seals, so a store opens even if segments are corrupt or
//! missing ([`recovery`]).

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use nethical_audit::segment::footer::TRAILER_BYTES;
use nethical_audit::segment::stub::SegmentStub;
use nethical_audit::segment::warm::{WarmHeader, warm_footer_bytes};
use nethical_audit::segment::{
    SegmentFooter, SegmentIndex, SegmentMeta, SegmentSeal, SegmentWriter, WarmFooter, WarmSeal, footer_bytes,
};
use nethical_audit::tree::{Hash, TILE_LEAVES, TileTree};
use nethical_env::{Disk, File};
use nethical_protocol::ids::LogId;

use crate::checkpoint::{PublishedCheckpoint, Signers};
use crate::host::RawRecord;
use crate::tail::AuditTail;

pub mod aggregates;
pub mod append;
pub mod backup;
pub mod body;
pub mod checkpoint;
pub mod damage;
pub mod drop_criteria;
pub mod expiry;
pub mod frames;
pub mod host;
pub mod offload;
pub mod only_replica;
mod open_segment;
mod recovery;
pub mod repair;
pub mod scrub;
pub mod search;
pub mod segment_writer;
pub mod tail;
pub mod text;
mod tiles;
pub mod warm;
mod watchdog;

use damage::{DamagedSegments, MissingRecords};
use frames::FrameLocation;
use search::IndexSummary;
pub use search::cache::IndexCache;

/// The segments of one audit log, together with the in-memory records that are not yet written to
/// them.
pub struct AuditStore {
    disk: Arc<dyn Disk>,
    cluster: String,
    log: LogId,
    /// The records that are not yet written to a segment.
    pub tail: Arc<AuditTail>,
    inner: Mutex<Inner>,
    progress: watch::Sender<WriterProgress>,
    /// Wakes the segment writer when a caller is waiting for records to become durable.
    flush_requested: Notify,
    flush_target: Mutex<u64>,
    expected_root: Mutex<Option<(u64, Hash)>>,
    is_stopped: AtomicBool,
    /// Number of leaves covered by the latest snapshot. Any of these leaves that are missing
    /// locally are fetched from other replicas.
    snapshot_leaves: AtomicU64,
    /// The leaves that the segment writer last failed to fetch. It may have fetched them since.
    failed_fetch: Mutex<Option<MissingRecords>>,
    /// Signers of this log's most recent checkpoint.
    pub signers: Mutex<Option<Arc<Signers>>>,
    /// The most recently published checkpoint. The lock is held while the next checkpoint is
    /// created.
    pub published_checkpoint: tokio::sync::Mutex<Option<PublishedCheckpoint>>,
    /// Read-locked while a file is looked up and opened, and write-locked while a file is replaced
    /// or removed. A file that is already open remains readable after it has been replaced or
    /// removed.
    files_lock: tokio::sync::RwLock<()>,
    /// Serializes appends to the manifest.
    manifest_lock: tokio::sync::Mutex<()>,
    /// Held during each iteration of the segment writer's loop, which writes the pending records
    /// and may sign a checkpoint.
    write_round_lock: tokio::sync::Mutex<()>,
    /// Times the segment writer's disk operations.
    watchdog: watchdog::Watchdog,
    /// Held while a closed segment is rewritten, repaired or copied.
    rewrite_lock: tokio::sync::Mutex<()>,
    /// Hourly aggregates of the log's decisions. This is `None` until first use, when their files
    /// are listed.
    aggregates: tokio::sync::Mutex<Option<aggregates::Aggregates>>,
    /// Tracks the migration of segments to the warm tier.
    tier_moves: Mutex<warm::TierMoves>,
    /// Tracks reads of offloaded segments from the object store.
    downloads: offload::Downloads,
    /// Size of the largest checkpoint that this replica has cosigned. The replica never cosigns a
    /// smaller checkpoint. This also holds across restarts: the replica cosigns only durable
    /// leaves, so the recovered log is never shorter than a checkpoint that it has cosigned.
    pub cosigned_size: Mutex<u64>,
}

/// Progress of the segment writer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriterProgress {
    /// Number of leaves written to a file.
    pub written: u64,
    /// Number of durable leaves.
    pub durable: u64,
}

#[derive(Default)]
struct Inner {
    closed: Vec<Arc<ClosedSegment>>,
    open: Option<OpenSegment>,
    tree: TileTree,
    /// Length of the manifest in bytes, which is also the offset at which the next seal is written.
    manifest_bytes: u64,
    damages: DamagedSegments,
    /// Segments whose files have yet to be restored from a backup, identified by their first leaf
    /// index.
    awaiting_restore: std::collections::BTreeSet<u64>,
    /// The leaf ranges of the segments that are permanently lost ([`AuditStore::accept_loss`]).
    lost: Vec<Range<u64>>,
    /// The index after the last leaf whose hash is saved in a file of its own ([`only_replica`]).
    hashes_saved_until: u64,
    /// Records for the gap, which the segment writer has yet to write.
    recovered: Option<only_replica::RecoveredRecords>,
    /// The placeholders that the open segment contained when the store was opened.
    initial_placeholders: Vec<nethical_protocol::api::LostRecords>,
}

/// A segment that is full and accepts no more records.
#[derive(Clone)]
struct ClosedSegment {
    meta: SegmentMeta,
    next: u64,
    /// SHA-256 digest of the bytes before the footer, computed when the segment was closed.
    digest: Hash,
    /// Root hashes over the record bodies, one for each tile of 256 leaves.
    body_hashes: Arc<[Hash]>,
    /// Digest of the file and counts of its dropped bodies, if the segment was moved to the warm
    /// tier.
    warm: Option<WarmSeal>,
    /// Offsets of the frames and the footer in the file. `None` if the file is missing or its
    /// footer is unreadable.
    layout: Option<Arc<SegmentLayout>>,
    /// In-memory summary of the segment, set if its file exists only in the backup. In that case
    /// `layout` is `None`.
    offloaded: Option<Arc<offload::StubSummary>>,
}

/// The leaf range of a closed segment and the timestamp of its newest leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentAge {
    /// Index of the first leaf.
    pub first: u64,
    /// Index one past the last leaf.
    pub next: u64,
    /// Log time of the newest leaf, in nanoseconds.
    pub last_ns: u64,
}

/// Describes where the parts of a closed segment are located in its file. It is read from the
/// footer.
struct SegmentLayout {
    index: SegmentIndex,
    /// Byte offset of the footer.
    footer_offset: u64,
    /// Length of the file in bytes.
    file_bytes: u64,
    search: IndexSummary,
    /// Additional metadata that only warm segments have.
    warm: Option<WarmLayout>,
}

/// Additional metadata of a warm segment file.
struct WarmLayout {
    /// The footer, with its hashes removed because the Merkle tree and the seal already store them.
    footer: WarmFooter,
    /// Hash of the dictionary that was used to compress the leaves.
    dictionary: Hash,
}

impl SegmentLayout {
    /// Builds the layout of a closed hot segment from its footer.
    fn hot(footer: &SegmentFooter, first_index: u64, file_bytes: u64, search: IndexSummary) -> Self {
        let footer_offset = footer.index.offset + u64::from(footer.index.length);
        Self { index: SegmentIndex::from_footer(footer, first_index), footer_offset, file_bytes, search, warm: None }
    }

    /// Builds the layout of a warm segment from its header and footer.
    fn warm(header: &WarmHeader, footer: WarmFooter, file_bytes: u64, search: IndexSummary) -> Self {
        let index = footer.frame_index(header.meta.first_index);
        let footer_offset = footer.index.offset + u64::from(footer.index.length);
        let footer = WarmFooter { tile_hashes: Vec::new(), body_roots: Vec::new(), ..footer };
        let warm = Some(WarmLayout { footer, dictionary: header.dictionary });
        Self { index, footer_offset, file_bytes, search, warm }
    }
}

/// The segment that new records are appended to.
struct OpenSegment {
    writer: SegmentWriter,
    file: Arc<dyn File>,
}

impl ClosedSegment {
    fn new(seal: &SegmentSeal, layout: Option<SegmentLayout>) -> Self {
        Self {
            meta: seal.meta,
            next: seal.next_index(),
            digest: seal.content_digest,
            body_hashes: seal.body_roots.as_slice().into(),
            warm: seal.warm,
            layout: layout.map(Arc::new),
            offloaded: None,
        }
    }

    /// Closes a full segment whose records have all been written. Also returns the trailing bytes
    /// (search index and footer) that the caller must append to the file.
    fn close(writer: SegmentWriter) -> (Self, Vec<u8>) {
        let meta = *writer.meta();
        let next = writer.next_index();
        let trailer_offset = writer.bytes_written();
        let body_hashes: Arc<[Hash]> = writer.body_roots().into();
        let (trailer, footer) = writer.close();
        let search = IndexSummary::from_bytes(footer.index, &trailer);
        let layout = Some(Arc::new(SegmentLayout::hot(
            &footer,
            meta.first_index,
            trailer_offset + trailer.len() as u64,
            search,
        )));
        let digest = footer.content_digest;
        (Self { meta, next, digest, body_hashes, warm: None, layout, offloaded: None }, trailer)
    }

    fn first(&self) -> u64 {
        self.meta.first_index
    }

    fn file_name(&self) -> String {
        match (&self.offloaded, self.warm) {
            (Some(_), _) => SegmentStub::file_name(self.first()),
            (None, Some(_)) => self.meta.warm_file_name(),
            (None, None) => self.meta.file_name(),
        }
    }

    /// Returns the leaf range and newest timestamp of the segment, or `None` if its search index is
    /// unreadable.
    fn age(&self) -> Option<SegmentAge> {
        let last_ns = self.layout.as_ref()?.search.last_ns()?;
        Some(SegmentAge { first: self.first(), next: self.next, last_ns })
    }
}

impl Inner {
    /// Returns the closed segment that contains leaf `index`.
    fn closed_containing(&self, index: u64) -> Option<&Arc<ClosedSegment>> {
        let after = self.closed.partition_point(|segment| segment.first() <= index);
        self.closed.get(after.checked_sub(1)?).filter(|segment| index < segment.next)
    }

    /// Returns the closed segment that starts at leaf `first`.
    fn closed_at(&self, first: u64) -> Option<&Arc<ClosedSegment>> {
        self.closed_containing(first).filter(|segment| segment.first() == first)
    }

    /// Returns `true` if the segment's file has not been replaced since `segment` was looked up.
    fn is_current(&self, segment: &Arc<ClosedSegment>) -> bool {
        self.closed_at(segment.first()).is_some_and(|current| Arc::ptr_eq(current, segment))
    }

    /// Replaces the closed segment that starts at the same leaf as `closed`.
    fn replace_closed(&mut self, closed: ClosedSegment) {
        if let Some(segment) = self.closed.iter_mut().find(|segment| segment.first() == closed.first()) {
            *segment = Arc::new(closed);
        }
    }

    /// Returns the writer of the open segment, or `None` if leaf `index` precedes that segment.
    fn writer_of(&self, index: u64) -> Option<&SegmentWriter> {
        self.open.as_ref().map(|open| &open.writer).filter(|writer| writer.meta().first_index <= index)
    }

    /// Reconstructs the seal of a closed segment from the hashes in memory.
    fn seal_of(&self, segment: &ClosedSegment) -> SegmentSeal {
        let tile = segment.first() / TILE_LEAVES;
        let tiles = (segment.next - segment.first()) / TILE_LEAVES;
        let tile_hashes = self.tree.hashes_at_level(1, tile, tiles as usize).map(<[Hash]>::to_vec).unwrap_or_default();
        let body_roots = segment.body_hashes.to_vec();
        let warm = segment.warm;
        SegmentSeal { meta: segment.meta, content_digest: segment.digest, tile_hashes, body_roots, warm }
    }
}

impl AuditStore {
    /// Opens the store and recovers its segments from disk.
    ///
    /// A partially written record at the end of the log is truncated, and the first segment is
    /// created if none exists. Corrupt and missing segments are recorded so that they can be
    /// repaired later.
    ///
    /// # Errors
    /// Fails on a disk I/O error. Corrupt segments do not cause an error.
    pub async fn open(disk: Arc<dyn Disk>, cluster: &str, log: LogId) -> io::Result<Arc<Self>> {
        let inner = recovery::recover(&*disk, cluster, log, Inner::default()).await?;
        Ok(Self::from_inner(disk, cluster, log, inner))
    }

    fn from_inner(disk: Arc<dyn Disk>, cluster: &str, log: LogId, inner: Inner) -> Arc<Self> {
        let size = inner.tree.size();
        let progress = watch::channel(WriterProgress { written: size, durable: size }).0;
        let tail = Arc::new(AuditTail::new(size));
        Arc::new(Self {
            disk,
            cluster: cluster.to_owned(),
            log,
            tail,
            inner: Mutex::new(inner),
            progress,
            flush_requested: Notify::new(),
            flush_target: Mutex::new(0),
            expected_root: Mutex::new(None),
            is_stopped: AtomicBool::new(false),
            snapshot_leaves: AtomicU64::new(0),
            failed_fetch: Mutex::new(None),
            signers: Mutex::default(),
            published_checkpoint: tokio::sync::Mutex::new(None),
            files_lock: tokio::sync::RwLock::new(()),
            manifest_lock: tokio::sync::Mutex::new(()),
            write_round_lock: tokio::sync::Mutex::new(()),
            watchdog: watchdog::Watchdog::default(),
            rewrite_lock: tokio::sync::Mutex::new(()),
            aggregates: tokio::sync::Mutex::new(None),
            tier_moves: Mutex::default(),
            downloads: offload::Downloads::default(),
            cosigned_size: Mutex::new(size),
        })
    }

    /// Returns the number of leaves in segments and their Merkle root.
    pub fn size_and_root(&self) -> (u64, Hash) {
        let inner = self.inner.lock();
        (inner.tree.size(), inner.tree.root())
    }

    /// Subscribes to the progress of the segment writer.
    pub fn writer_progress(&self) -> watch::Receiver<WriterProgress> {
        self.progress.subscribe()
    }

    /// Stops the segment writer. Call this when another store replaces this one.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.flush_requested.notify_one();
    }

    /// Stops the segment writer and deletes all segments. Call this after the log has moved to
    /// other nodes.
    ///
    /// # Errors
    /// Fails on a disk I/O error, in which case some files may remain.
    pub async fn delete(&self) -> io::Result<()> {
        self.stop();
        // Acquire all of the store's locks, in order to wait for any task that may still be
        // writing.
        let _aggregates = self.aggregates.lock().await;
        let _round = self.write_round_lock.lock().await;
        let _rewriting = self.rewrite_lock.lock().await;
        let _files = self.files_lock.write().await;
        let _manifest = self.manifest_lock.lock().await;
        remove_log_files(&*self.disk, self.log).await
    }

    /// Acquires the lock for rewriting a closed segment. [`AuditStore::delete`] waits for this
    /// lock. Fails after [`AuditStore::stop`] has been called, because the store's files may
    /// already be deleted, and a new file would never be cleaned up.
    async fn lock_for_rewrite(&self) -> io::Result<tokio::sync::MutexGuard<'_, ()>> {
        let guard = self.rewrite_lock.lock().await;
        if self.is_stopped.load(Ordering::SeqCst) {
            Err(io::Error::other("this node's replica of the partition was stopped"))
        } else {
            Ok(guard)
        }
    }

    /// Returns the id of the log.
    pub fn log(&self) -> LogId {
        self.log
    }

    /// Returns the path of the file `name` in the log's directory.
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", log_dir(self.log))
    }

    /// Sets the root that the Merkle tree must have when it reaches `size` leaves. This is called
    /// after a snapshot is installed, so that the leaves fetched from other replicas can be
    /// verified.
    pub fn expect_root(&self, size: u64, root: Hash) {
        *self.expected_root.lock() = Some((size, root));
        self.flush_requested.notify_one();
    }

    /// Waits until at least `leaves` leaves are durably stored in segments.
    pub async fn flush(&self, leaves: u64) -> io::Result<()> {
        {
            let mut target = self.flush_target.lock();
            *target = (*target).max(leaves);
        }
        self.flush_requested.notify_one();
        let mut progress = self.progress.subscribe();
        let reached = progress.wait_for(|progress| progress.durable >= leaves).await;
        reached.map(|_| ()).map_err(|_| io::Error::other("the task that writes audit records to disk has stopped"))
    }

    /// Reads up to `count` leaves with their bodies, starting at index `from`. The read covers the
    /// segments and continues into the in-memory tail.
    pub async fn read(&self, from: u64, count: u64) -> io::Result<Vec<RawRecord>> {
        self.read_within(from, count, usize::MAX).await
    }

    /// Works like [`AuditStore::read`], but limits the result to `bytes_max` bytes. The first
    /// record is returned even if it exceeds the limit. The read ends before a lost segment, and
    /// fails if it starts in one.
    pub async fn read_within(&self, from: u64, count: u64, bytes_max: usize) -> io::Result<Vec<RawRecord>> {
        let mut records = Vec::new();
        let mut bytes = 0usize;
        let end = from.saturating_add(count);
        while from + (records.len() as u64) < end && bytes < bytes_max {
            let index = from + records.len() as u64;
            if let Some(lost) = self.lost_range_containing(index) {
                return if records.is_empty() { Err(damage::lost_error(&lost)) } else { Ok(records) };
            }
            let frame = match self.tail.get(index) {
                Some(record) => vec![(record.bytes.to_vec(), record.body.to_vec())],
                None => self.read_frame(index, end).await?,
            };
            if frame.is_empty() {
                break;
            }
            for record in frame {
                bytes = bytes.saturating_add(record.0.len() + record.1.len());
                if bytes > bytes_max && !records.is_empty() {
                    return Ok(records);
                }
                records.push(record);
            }
        }
        Ok(records)
    }

    /// Reads the records in `index..end` from the frame that contains leaf `index`. Returns an
    /// empty list if the frame is not stored on this node. An unreadable frame is recorded as
    /// damage.
    async fn read_frame(&self, index: u64, end: u64) -> io::Result<Vec<RawRecord>> {
        let Some((name, file, location)) = self.open_file_containing(index).await? else { return Ok(Vec::new()) };
        let frame = match file {
            Ok(file) => location.read(&*file, index..end).await,
            Err(error) => Err(error),
        };
        let frame = frame.inspect_err(|error| self.record_unreadable(index, &error.to_string()))?;
        let records = frame.records_from(index).take_while(|(leaf_index, ..)| *leaf_index < end);
        let raw_records: Vec<_> = records.map(|(_, leaf, body)| (leaf.to_vec(), body.into_owned())).collect();
        if raw_records.is_empty() {
            self.record_unreadable(index, "a record is unreadable");
            return Err(damaged_error(&name, index));
        }
        Ok(raw_records)
    }

    /// Opens the file that contains leaf `index` and locates the leaf's frame. Returns `None` if
    /// the leaf is not stored on this node. Otherwise, returns the file's name, the result of
    /// opening it, and the frame. An error from opening a local file is returned separately, so
    /// that the caller can record it as damage.
    async fn open_file_containing(
        &self,
        index: u64,
    ) -> io::Result<Option<(String, io::Result<Arc<dyn File>>, FrameLocation)>> {
        let guard = self.files_lock.read().await;
        let offloaded = self.inner.lock().offloaded_containing(index);
        if let Some(segment) = offloaded {
            // A download is slow and takes this lock itself.
            drop(guard);
            let name = segment.file_name();
            let fetched = self.fetch_offloaded(&segment).await?;
            let location = fetched.layout.frame_of(index).ok_or_else(|| damaged_error(&name, index))?;
            return Ok(Some((name, Ok(fetched.file), location)));
        }
        let Some((name, location)) = self.locate(index)? else { return Ok(None) };
        let file = self.disk.open(&self.path(&name), false).await;
        Ok(Some((name, file, location)))
    }

    /// Returns the name of the local file that contains leaf `index`, and the leaf's frame. Returns
    /// `None` if the leaf has not been written, and fails if its segment has no readable footer.
    fn locate(&self, index: u64) -> io::Result<Option<(String, FrameLocation)>> {
        let inner = self.inner.lock();
        if let Some(writer) = inner.writer_of(index) {
            let written = self.progress.borrow().written;
            let span = writer.frame_of(index).filter(|_| index < written);
            return Ok(span.map(|span| (writer.meta().file_name(), FrameLocation::hot(span))));
        }
        let Some(segment) = inner.closed_containing(index) else { return Ok(None) };
        let name = segment.file_name();
        let location = segment.layout.as_ref().and_then(|layout| layout.frame_of(index));
        let location = location.ok_or_else(|| damaged_error(&name, index))?;
        Ok(Some((name, location)))
    }

    /// Opens the file of a closed segment. Returns `None` if the file exists only in the backup, or
    /// has been rewritten since `segment` was looked up.
    async fn open_closed(&self, segment: &Arc<ClosedSegment>) -> io::Result<Option<Arc<dyn File>>> {
        let _guard = self.files_lock.read().await;
        if segment.offloaded.is_some() || !self.inner.lock().is_current(segment) {
            return Ok(None);
        }
        self.disk.open(&self.path(&segment.file_name()), false).await.map(Some)
    }
}

fn damaged_error(name: &str, index: u64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("audit record {index} in {name} is damaged"))
}

/// Returns the directory that contains a log's segments. A restore from a backup changes the era
/// number in the log's id, but does not change this path.
pub fn log_dir(log: LogId) -> String {
    format!("audit/{:05}-{}", log.group.0, log.first_era().era)
}

/// Deletes all segments of a log that has moved to other nodes. The log's store must already have
/// been stopped with [`AuditStore::stop`].
///
/// # Errors
/// Fails on a disk I/O error, in which case some files may remain.
pub async fn remove_log_files(disk: &dyn Disk, log: LogId) -> io::Result<()> {
    for dir in [aggregates::files::aggregates_dir(log), log_dir(log)] {
        let names = disk.list(&dir).await?;
        for name in &names {
            disk.remove(&format!("{dir}/{name}")).await?;
        }
        // Skip the sync if the listing was empty. The directory may not exist, and syncing a
        // missing directory fails.
        if !names.is_empty() {
            disk.sync_dir(&dir).await?;
        }
    }
    Ok(())
}

/// Durably creates the file of an empty segment that starts at leaf `first`, replacing any existing
/// file.
async fn create_segment(disk: &dyn Disk, cluster: &str, log: LogId, first: u64) -> io::Result<OpenSegment> {
    let meta = SegmentMeta::new(cluster, log, first);
    let (writer, header) = SegmentWriter::create(meta);
    let dir = log_dir(log);
    let file = disk.open(&format!("{dir}/{}", meta.file_name()), true).await?;
    file.set_len(0).await?;
    file.write_and_sync(0, Bytes::copy_from_slice(&header)).await?;
    disk.sync_dir(&dir).await?;
    Ok(OpenSegment { writer, file })
}

/// Reads the footer of a hot segment and returns it with its byte offset. Returns `None` if the
/// file does not end with a valid footer.
async fn read_footer(disk: &dyn Disk, path: &str) -> io::Result<Option<(u64, SegmentFooter)>> {
    let raw_footer = read_raw_footer(&*disk.open(path, false).await?, footer_bytes).await?;
    Ok(raw_footer.and_then(|(start, footer)| Some((start, SegmentFooter::decode_from_end(&footer).ok()?))))
}

/// Reads the footer of a warm segment, if there is one.
async fn read_warm_footer(file: &dyn File) -> io::Result<Option<WarmFooter>> {
    Ok(read_raw_footer(file, warm_footer_bytes)
        .await?
        .and_then(|(_, footer)| WarmFooter::decode_from_end(&footer).ok()))
}

/// Returns the offset and raw bytes of a file's footer, or `None` if the file has none. `length_of`
/// extracts the footer's length from the last bytes of the file.
async fn read_raw_footer(
    file: &dyn File,
    length_of: fn(&[u8; TRAILER_BYTES]) -> Option<usize>,
) -> io::Result<Option<(u64, Bytes)>> {
    let length = file.len().await?;
    let Some(trailer_offset) = length.checked_sub(TRAILER_BYTES as u64) else { return Ok(None) };
    let trailer = file.read_at(trailer_offset, TRAILER_BYTES).await?;
    let Some(footer_length) = trailer.first_chunk::<TRAILER_BYTES>().and_then(length_of) else { return Ok(None) };
    let Some(start) = length.checked_sub(footer_length as u64) else { return Ok(None) };
    Ok(Some((start, file.read_at(start, footer_length).await?)))
}

#[cfg(test)]
mod tests;
