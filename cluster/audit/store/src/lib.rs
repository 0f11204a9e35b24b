//! Audit log of a group on this node: its stored segments and the Merkle tree over their leaves.
//!
//! The [`segment_writer`] writes each committed record once, in leaf order. Readers find records by
//! index or through a [`search`]. Segments only grow and are equal on all replicas. A file is
//! rewritten only to repair damage ([`repair`]) or to move an old segment to the warm tier
//! ([`warm`]), and removed once the backup has it and it is older still ([`offload`]). A store starts
//! even if segments are damaged or missing, because the manifest has their part of the tree
//! ([`open`]).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use nethical_audit::segment::footer::END_BYTES;
use nethical_audit::segment::stub::SegmentStub;
use nethical_audit::segment::warm::{WarmHeader, warm_footer_bytes};
use nethical_audit::segment::{
    SegmentFooter, SegmentIndex, SegmentMeta, SegmentSeal, SegmentWriter, WarmFooter, WarmSeal, footer_bytes,
};
use nethical_audit::tree::{Hash, TILE_LEAVES, TileTree};
use nethical_env::{Disk, File};
use nethical_protocol::ids::LogId;

use crate::checkpoint::{PublishedCheckpoint, Signers};
use crate::host::Pair;
use crate::tail::AuditTail;

pub mod append;
pub mod backup;
pub mod body;
pub mod checkpoint;
pub mod damage;
pub mod drop_rule;
pub mod expiry;
pub mod frames;
pub mod host;
pub mod offload;
pub mod open;
pub mod repair;
pub mod scrub;
pub mod search;
pub mod segment_writer;
pub mod sums;
pub mod tail;
pub mod text;
pub mod tiles;
pub mod warm;

use damage::DamagedSegments;
use frames::FrameLocation;
use search::IndexSummary;
pub use search::cache::IndexCache;

/// Segments of one log, and the tail of records not yet written to them.
pub struct AuditStore {
    disk: Arc<dyn Disk>,
    cluster: String,
    log: LogId,
    /// Records not yet written to segments.
    pub trail: Arc<AuditTail>,
    inner: Mutex<Inner>,
    sealed: watch::Sender<Sealed>,
    /// Notified when a caller waits for the segment writer.
    demand: Notify,
    wanted: Mutex<u64>,
    expected: Mutex<Option<(u64, Hash)>>,
    retired: AtomicBool,
    /// End of the leaves that a snapshot covers. Missing ones come from other replicas.
    fetched: AtomicU64,
    /// Signers of this log's last checkpoint.
    pub signers: Mutex<Option<Arc<Signers>>>,
    /// Last published checkpoint. Locked while the next one is made.
    pub announced: tokio::sync::Mutex<Option<PublishedCheckpoint>>,
    /// Read-locked while a file is found and opened, write-locked while a file is replaced or
    /// removed. A file opened before stays readable to its end.
    files: tokio::sync::RwLock<()>,
    /// Locked while the manifest grows.
    manifest: tokio::sync::Mutex<()>,
    /// Locked during each round of the segment writer, including its signed checkpoint.
    round: tokio::sync::Mutex<()>,
    /// Locked while a closed segment is rewritten, repaired or copied.
    rewriting: tokio::sync::Mutex<()>,
    /// The hourly sums, once their files have been listed.
    sums: tokio::sync::Mutex<Option<sums::Sums>>,
    /// State of moves to the warm tier.
    moves: Mutex<warm::Moves>,
    /// State of reads from the object store.
    fetches: offload::Fetches,
    /// Largest size for which this replica has vouched; it never vouches for less. Earlier vouched
    /// leaves were durable, so recovery finds at least as many.
    pub vouched: Mutex<u64>,
}

/// Progress of writing leaves to segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sealed {
    /// Number of leaves written to a file.
    pub written: u64,
    /// Number of durable leaves.
    pub durable: u64,
}

#[derive(Default)]
struct Inner {
    closed: Vec<Arc<Closed>>,
    open: Option<Open>,
    tree: TileTree,
    /// Length of the manifest, and position of the next seal.
    manifest_bytes: u64,
    damages: DamagedSegments,
    /// First leaves of the segments whose files are still to come from a backup.
    awaited: std::collections::BTreeSet<u64>,
}

/// A closed segment.
#[derive(Clone)]
struct Closed {
    meta: SegmentMeta,
    next: u64,
    /// SHA-256 over the bytes before the footer, computed when the segment was closed.
    digest: Hash,
    /// Roots of the bodies, one per tile.
    bodies: Arc<[Hash]>,
    /// Seal of the warm file, if the segment was moved to the warm tier.
    warm: Option<WarmSeal>,
    /// Number of rewrites since the start. Distinguishes cached data of an older file.
    generation: u64,
    /// Positions in the file. `None` if the file is missing or its footer is unreadable.
    layout: Option<Arc<SegmentLayout>>,
    /// Summary of the segment, if only the backup has its file. It has no layout then.
    offloaded: Option<Arc<offload::Summary>>,
}

/// A closed segment and its age.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentAge {
    /// Index of the first leaf.
    pub first: u64,
    /// Index after the last leaf.
    pub next: u64,
    /// Latest log time of its leaves.
    pub last_ns: u64,
}

/// Positions in a closed segment's file, read from its footer.
struct SegmentLayout {
    index: SegmentIndex,
    /// Start of the footer.
    footer_at: u64,
    /// Length of the file.
    file_bytes: u64,
    search: IndexSummary,
    /// Further data of a warm segment.
    warm: Option<Warm>,
}

/// Further data of a warm segment's file.
struct Warm {
    /// Footer without its hashes, which are in the tree and the seal.
    footer: WarmFooter,
    /// Hash of the dictionary that compresses the leaves.
    dictionary: Hash,
}

impl SegmentLayout {
    /// Places of a closed hot segment.
    fn hot(footer: &SegmentFooter, first_index: u64, file_bytes: u64, search: IndexSummary) -> Self {
        let footer_at = footer.index.offset + u64::from(footer.index.length);
        Self { index: SegmentIndex::from_footer(footer, first_index), footer_at, file_bytes, search, warm: None }
    }

    /// Places of a warm segment.
    fn warm(header: &WarmHeader, footer: WarmFooter, file_bytes: u64, search: IndexSummary) -> Self {
        let index = footer.frame_index(header.meta.first_index);
        let footer_at = footer.index.offset + u64::from(footer.index.length);
        let footer = WarmFooter { tile_hashes: Vec::new(), body_hashes: Vec::new(), ..footer };
        let warm = Some(Warm { footer, dictionary: header.dictionary });
        Self { index, footer_at, file_bytes, search, warm }
    }
}

/// The segment being written.
struct Open {
    writer: SegmentWriter,
    file: Arc<dyn File>,
}

impl Closed {
    fn new(seal: &SegmentSeal, layout: Option<SegmentLayout>) -> Self {
        Self {
            meta: seal.meta,
            next: seal.next_index(),
            digest: seal.content_digest,
            bodies: seal.body_hashes.as_slice().into(),
            warm: seal.warm,
            generation: 0,
            layout: layout.map(Arc::new),
            offloaded: None,
        }
    }

    /// Closes a full segment whose records were all written. Returns the bytes that follow them.
    fn close(writer: SegmentWriter) -> (Self, Vec<u8>) {
        let meta = *writer.meta();
        let next = writer.next_index();
        let at = writer.bytes_written();
        let bodies: Arc<[Hash]> = writer.body_roots().into();
        let (ending, footer) = writer.close();
        let search = IndexSummary::of(footer.index, &ending);
        let layout = Some(Arc::new(SegmentLayout::hot(&footer, meta.first_index, at + ending.len() as u64, search)));
        let digest = footer.content_digest;
        (Self { meta, next, digest, bodies, warm: None, generation: 0, layout, offloaded: None }, ending)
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

    /// Age of the segment, if its index is readable.
    fn aged(&self) -> Option<SegmentAge> {
        let last_ns = self.layout.as_ref()?.search.last_ns()?;
        Some(SegmentAge { first: self.first(), next: self.next, last_ns })
    }
}

impl Inner {
    /// Closed segment that contains a leaf.
    fn closed_with(&self, index: u64) -> Option<&Arc<Closed>> {
        let after = self.closed.partition_point(|segment| segment.first() <= index);
        self.closed.get(after.checked_sub(1)?).filter(|segment| index < segment.next)
    }

    /// Closed segment that begins with a leaf.
    fn closed_at(&self, first: u64) -> Option<&Arc<Closed>> {
        self.closed_with(first).filter(|segment| segment.first() == first)
    }

    /// True if the segment's file has not been replaced.
    fn is_current(&self, segment: &Arc<Closed>) -> bool {
        self.closed_at(segment.first()).is_some_and(|held| Arc::ptr_eq(held, segment))
    }

    /// Replaces the closed segment that has the same first leaf.
    fn replace(&mut self, closed: Closed) {
        if let Some(segment) = self.closed.iter_mut().find(|segment| segment.first() == closed.first()) {
            *segment = Arc::new(closed);
        }
    }

    /// Writer of the open segment, unless the leaf is before it.
    fn writer_of(&self, index: u64) -> Option<&SegmentWriter> {
        self.open.as_ref().map(|open| &open.writer).filter(|writer| writer.meta().first_index <= index)
    }

    /// Seal of a closed segment.
    fn seal_of(&self, segment: &Closed) -> SegmentSeal {
        let tile = segment.first() / TILE_LEAVES;
        let tiles = (segment.next - segment.first()) / TILE_LEAVES;
        let tile_hashes = self.tree.level(1, tile, tiles as usize).map(<[Hash]>::to_vec).unwrap_or_default();
        let body_hashes = segment.bodies.to_vec();
        let warm = segment.warm;
        SegmentSeal { meta: segment.meta, content_digest: segment.digest, tile_hashes, body_hashes, warm }
    }
}

impl AuditStore {
    /// Recovers the segments. Cuts a torn tail, and creates the first segment if there is none.
    /// Records damaged and missing segments for a later repair.
    ///
    /// # Errors
    /// Fails if the disk fails. Damage is not an error.
    pub async fn open(disk: Arc<dyn Disk>, cluster: &str, log: LogId) -> io::Result<Arc<Self>> {
        let inner = open::recover(&*disk, cluster, log, Inner::default()).await?;
        Ok(Self::of(disk, cluster, log, inner))
    }

    fn of(disk: Arc<dyn Disk>, cluster: &str, log: LogId, inner: Inner) -> Arc<Self> {
        let size = inner.tree.size();
        let sealed = watch::channel(Sealed { written: size, durable: size }).0;
        let trail = Arc::new(AuditTail::new(size));
        Arc::new(Self {
            disk,
            cluster: cluster.to_owned(),
            log,
            trail,
            inner: Mutex::new(inner),
            sealed,
            demand: Notify::new(),
            wanted: Mutex::new(0),
            expected: Mutex::new(None),
            retired: AtomicBool::new(false),
            fetched: AtomicU64::new(0),
            signers: Mutex::default(),
            announced: tokio::sync::Mutex::new(None),
            files: tokio::sync::RwLock::new(()),
            manifest: tokio::sync::Mutex::new(()),
            round: tokio::sync::Mutex::new(()),
            rewriting: tokio::sync::Mutex::new(()),
            sums: tokio::sync::Mutex::new(None),
            moves: Mutex::default(),
            fetches: offload::Fetches::default(),
            vouched: Mutex::new(size),
        })
    }

    /// Number of leaves in segments, and their root.
    pub fn stored(&self) -> (u64, Hash) {
        let inner = self.inner.lock();
        (inner.tree.size(), inner.tree.root())
    }

    /// Current progress of the segment writer and all later changes.
    pub fn sealed(&self) -> watch::Receiver<Sealed> {
        self.sealed.subscribe()
    }

    /// Ends the segment writer, because another store replaces this one.
    pub fn retire(&self) {
        self.retired.store(true, Ordering::SeqCst);
        self.demand.notify_one();
    }

    /// Ends the segment writer and removes all segments, because the log has moved to other nodes.
    ///
    /// # Errors
    /// Fails if the disk fails. Some files may then still be there.
    pub async fn delete(&self) -> io::Result<()> {
        self.retire();
        // Waits for everybody who may still be writing.
        let _sums = self.sums.lock().await;
        let _round = self.round.lock().await;
        let _rewriting = self.rewriting.lock().await;
        let _files = self.files.write().await;
        let _manifest = self.manifest.lock().await;
        remove(&*self.disk, self.log).await
    }

    /// Takes the turn to write a closed segment. A deletion waits for its end, and none is given
    /// afterwards: the file would outlive its log.
    async fn begin_rewrite(&self) -> io::Result<tokio::sync::MutexGuard<'_, ()>> {
        let turn = self.rewriting.lock().await;
        if self.retired.load(Ordering::SeqCst) { Err(io::Error::other("the replica has ended")) } else { Ok(turn) }
    }

    /// Id of the log.
    pub fn log(&self) -> LogId {
        self.log
    }

    /// Path of a file in the log's directory.
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", dir_of(self.log))
    }

    /// Sets the root that the tree must have at this size. Called after a snapshot, whose missing
    /// leaves are still to be fetched.
    pub fn expect(&self, size: u64, root: Hash) {
        *self.expected.lock() = Some((size, root));
        self.demand.notify_one();
    }

    /// Waits until segments durably hold this many leaves.
    pub async fn barrier(&self, leaves: u64) -> io::Result<()> {
        {
            let mut wanted = self.wanted.lock();
            *wanted = (*wanted).max(leaves);
        }
        self.demand.notify_one();
        let mut sealed = self.sealed.subscribe();
        let reached = sealed.wait_for(|sealed| sealed.durable >= leaves).await;
        reached.map(|_| ()).map_err(|_| io::Error::other("the segment writer has ended"))
    }

    /// Reads at most `count` leaves with their bodies from an index on, first from segments, then
    /// from the tail.
    pub async fn read(&self, from: u64, count: u64) -> io::Result<Vec<Pair>> {
        self.read_within(from, count, usize::MAX).await
    }

    /// Reads like [`AuditStore::read`], but at most this number of bytes. Returns at least one
    /// record if there is any.
    pub async fn read_within(&self, from: u64, count: u64, bytes_max: usize) -> io::Result<Vec<Pair>> {
        let mut found = Vec::new();
        let mut bytes = 0usize;
        let end = from.saturating_add(count);
        while from + (found.len() as u64) < end && bytes < bytes_max {
            let index = from + found.len() as u64;
            let frame = match self.trail.get(index) {
                Some(record) => vec![(record.bytes.to_vec(), record.body.to_vec())],
                None => self.read_frame(index, end).await?,
            };
            if frame.is_empty() {
                break;
            }
            for record in frame {
                bytes = bytes.saturating_add(record.0.len() + record.1.len());
                if bytes > bytes_max && !found.is_empty() {
                    return Ok(found);
                }
                found.push(record);
            }
        }
        Ok(found)
    }

    /// Records of one frame from an index on. Empty if the frame is not stored here. An unreadable
    /// frame is recorded as damaged.
    async fn read_frame(&self, index: u64, end: u64) -> io::Result<Vec<Pair>> {
        let Some((name, file, span)) = self.open_at(index).await? else { return Ok(Vec::new()) };
        let frame = match file {
            Ok(file) => span.read(&*file, index..end).await,
            Err(error) => Err(error),
        };
        let frame = frame.inspect_err(|error| self.record_unreadable(index, &error.to_string()))?;
        let records = frame.records(index).take_while(|(at, ..)| *at < end);
        let found: Vec<_> = records.map(|(_, leaf, body)| (leaf.to_vec(), body.into_owned())).collect();
        if found.is_empty() {
            self.record_unreadable(index, "a record does not read");
            return Err(damaged(&name, index));
        }
        Ok(found)
    }

    /// Opens the file that contains a leaf, and locates the leaf's frame. `None` if the leaf is not
    /// stored here.
    async fn open_at(&self, index: u64) -> io::Result<Option<(String, io::Result<Arc<dyn File>>, FrameLocation)>> {
        let held = self.files.read().await;
        let offloaded = self.inner.lock().offloaded_with(index);
        if let Some(segment) = offloaded {
            drop(held);
            let name = segment.file_name();
            let fetched = self.fetch_offloaded(&segment).await?;
            let span = fetched.layout.frame_of(index).ok_or_else(|| damaged(&name, index))?;
            return Ok(Some((name, Ok(fetched.file), span)));
        }
        let Some((name, span)) = self.locate(index)? else { return Ok(None) };
        let file = self.disk.open(&self.path(&name), false).await;
        Ok(Some((name, file, span)))
    }

    fn locate(&self, index: u64) -> io::Result<Option<(String, FrameLocation)>> {
        let inner = self.inner.lock();
        if let Some(writer) = inner.writer_of(index) {
            let written = self.sealed.borrow().written;
            let span = writer.frame_of(index).filter(|_| index < written);
            return Ok(span.map(|span| (writer.meta().file_name(), FrameLocation::hot(span))));
        }
        let Some(segment) = inner.closed_with(index) else { return Ok(None) };
        let name = segment.file_name();
        let frame_span = segment.layout.as_ref().and_then(|layout| layout.frame_of(index));
        let frame_span = frame_span.ok_or_else(|| damaged(&name, index))?;
        Ok(Some((name, frame_span)))
    }

    /// Opens the file of a closed segment. `None` if the segment is offloaded, or was rewritten
    /// meanwhile.
    async fn open_closed(&self, segment: &Arc<Closed>) -> io::Result<Option<Arc<dyn File>>> {
        let _held = self.files.read().await;
        if segment.offloaded.is_some() || !self.inner.lock().is_current(segment) {
            return Ok(None);
        }
        self.disk.open(&self.path(&segment.file_name()), false).await.map(Some)
    }
}

fn damaged(name: &str, index: u64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("leaf {index} in {name} is damaged"))
}

/// Directory of a log's segments, which is the same in every era.
pub fn dir_of(log: LogId) -> String {
    format!("audit/{:05}-{}", log.group.0, log.first_era().era)
}

/// Removes all segments of a log that has moved to other nodes. Its store must be retired.
///
/// # Errors
/// Fails if the disk fails. Some files may then still be there.
pub async fn remove(disk: &dyn Disk, log: LogId) -> io::Result<()> {
    for dir in [sums::files::dir_of(log), dir_of(log)] {
        let names = disk.list(&dir).await?;
        for name in &names {
            disk.remove(&format!("{dir}/{name}")).await?;
        }
        // A missing directory cannot be synced.
        if !names.is_empty() {
            disk.sync_dir(&dir).await?;
        }
    }
    Ok(())
}

async fn create(disk: &dyn Disk, cluster: &str, log: LogId, first: u64) -> io::Result<Open> {
    let meta = SegmentMeta::new(cluster, log, first);
    let (writer, header) = SegmentWriter::create(meta);
    let dir = dir_of(log);
    let file = disk.open(&format!("{dir}/{}", meta.file_name()), true).await?;
    file.set_len(0).await?;
    file.write_and_sync(0, Bytes::copy_from_slice(&header)).await?;
    disk.sync_dir(&dir).await?;
    Ok(Open { writer, file })
}

/// Start and content of the footer. `None` if the file does not end in one.
async fn read_footer(disk: &dyn Disk, path: &str) -> io::Result<Option<(u64, SegmentFooter)>> {
    let found = read_end(&*disk.open(path, false).await?, footer_bytes).await?;
    Ok(found.and_then(|(start, footer)| Some((start, SegmentFooter::decode_end(&footer).ok()?))))
}

/// Reads the footer of a warm segment, if there is one.
async fn read_warm_footer(file: &dyn File) -> io::Result<Option<WarmFooter>> {
    Ok(read_end(file, warm_footer_bytes).await?.and_then(|(_, footer)| WarmFooter::decode_end(&footer).ok()))
}

/// Start and bytes of a footer, whose length `length_of` reads from the last bytes of the file.
async fn read_end(
    file: &dyn File,
    length_of: fn(&[u8; END_BYTES]) -> Option<usize>,
) -> io::Result<Option<(u64, Bytes)>> {
    let length = file.len().await?;
    let Some(at) = length.checked_sub(END_BYTES as u64) else { return Ok(None) };
    let end = file.read_at(at, END_BYTES).await?;
    let Some(bytes) = end.first_chunk::<END_BYTES>().and_then(length_of) else { return Ok(None) };
    let Some(start) = length.checked_sub(bytes as u64) else { return Ok(None) };
    Ok(Some((start, file.read_at(start, bytes).await?)))
}

#[cfg(test)]
mod tests;
