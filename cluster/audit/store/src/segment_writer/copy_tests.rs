//! Tests how a new replica copies segments, including interrupted copies and sources that send bad
//! data, and how a replica repairs its open segment from another replica.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;

use nethical_audit::segment::SegmentThresholds;
use nethical_env::clock::RealClock;
use nethical_env::{Disk, read_all};
use nethical_fakes::MemoryDisk;
use nethical_protocol::ids::{GroupId, LogId};

use super::*;
use crate::host::{PeerReplicas, RawRecord};
use crate::offload::tests::offloaded;
use crate::tail::Record;
use crate::warm::tests::{erasure_criteria, maintain, names, open, populated_store, reads_as_written, stored};

const LOG: LogId = LogId { group: GroupId(7), era: 1 };
const SOURCE: NodeId = NodeId(1);

/// A fake host with a single source replica.
struct Peer {
    clock: RealClock,
    source: Arc<AuditStore>,
    /// Number of file chunks that the source sends before it stops responding.
    parts_left: AtomicUsize,
    /// If `true`, the source corrupts one byte of each file chunk.
    is_faulty: AtomicBool,
    /// The offsets of all requested file chunks, and the index of the first record that was
    /// requested individually.
    requested_offsets: Mutex<(Vec<u64>, Option<u64>)>,
}

impl Peer {
    fn new(source: Arc<AuditStore>) -> Self {
        let parts_left = AtomicUsize::new(usize::MAX);
        let is_faulty = AtomicBool::new(false);
        Self { clock: RealClock::new(), source, parts_left, is_faulty, requested_offsets: Mutex::default() }
    }
}

impl PeerReplicas for Peer {
    fn nodes(&self, _: LogId) -> Vec<NodeId> {
        vec![SOURCE]
    }

    fn fetch_records(&self, _: NodeId, _: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<RawRecord>> {
        self.requested_offsets.lock().1.get_or_insert(from);
        async move { self.source.read(from, count).await.unwrap_or_default() }.boxed()
    }

    fn fetch_local_records(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<RawRecord>> {
        self.fetch_records(node, log, from, count)
    }
}

impl Host for Peer {
    fn clock(&self) -> &dyn Clock {
        &self.clock
    }

    fn is_only_replica(&self, _: LogId) -> bool {
        false
    }

    fn fetch_offer(&self, _: NodeId, _: LogId, first: u64, size: u64) -> BoxFuture<'_, Option<SegmentOffer>> {
        async move { self.source.offer(first, size).await.ok().flatten() }.boxed()
    }

    fn fetch_part(&self, _: NodeId, _: LogId, first: u64, digest: Hash, at: u64) -> BoxFuture<'_, Option<Bytes>> {
        let remaining =
            self.parts_left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |remaining| remaining.checked_sub(1));
        if remaining.is_err() {
            return ready(None).boxed();
        }
        self.requested_offsets.lock().0.push(at);
        async move {
            let mut part = self.source.read_part(first, digest, at).await.ok().flatten()?.to_vec();
            part[100] ^= u8::from(self.is_faulty.load(Ordering::SeqCst));
            Some(Bytes::from(part))
        }
        .boxed()
    }

    fn throttle(&self, _: usize) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn stop_node(&self, error: &io::Error) {
        panic!("the disk does not fail: {error}");
    }

    fn on_written(&self, _: LogId, _: &[Arc<Record>]) {}

    fn sign_checkpoint(&self, _: &AuditStore, _: u64, _: Hash) -> Option<String> {
        None
    }
}

/// Creates a replica that has installed a snapshot but has none of the leaves that the snapshot
/// covers.
async fn empty_replica(disk: &Arc<MemoryDisk>, size: u64, root: Hash) -> Arc<AuditStore> {
    let store = AuditStore::open(disk.clone(), "test", LOG).await.expect("it opens");
    store.tail.reset(size);
    store.expect_root(size, root);
    store
}

async fn files(disk: &Arc<MemoryDisk>) -> BTreeMap<String, Bytes> {
    let mut files = BTreeMap::new();
    for name in names(disk).await {
        let bytes = read_all(&**disk, &format!("{}/{name}", log_dir(LOG))).await.expect("a file");
        files.insert(name, bytes);
    }
    files
}

#[tokio::test]
async fn hot_and_warm_segments_are_copied_as_files_and_the_open_segment_as_records() {
    let there = populated_store().await;
    let local = Arc::new(MemoryDisk::new());
    let source = open(&there).await;
    assert!(maintain(&source, 0, &erasure_criteria()).await.expect("it is moved").expect("due").dropped > 0);
    let peer = Peer::new(source.clone());
    let (size, root) = source.size_and_root();
    let store = empty_replica(&local, size, root).await;
    store.fill_gap(&peer).await.expect("filled");
    assert_eq!((store.size_and_root(), peer.requested_offsets.lock().1), (source.size_and_root(), Some(512)));
    reads_as_written(&store, 256).await;
    let theirs = files(&there).await;
    let ours = files(&local).await;
    assert!(ours.keys().eq(theirs.keys()), "{:?} and {:?}", ours.keys(), theirs.keys());
    for name in ["00000000000000000000.warm", "00000000000000000256.seg"] {
        assert!(ours[name] == theirs[name], "{name} differs");
    }
    let again = open(&local).await;
    assert_eq!((again.size_and_root(), again.damages()), (source.size_and_root(), Vec::new()));
}

#[tokio::test]
async fn a_lost_segment_is_copied_as_a_seal() {
    let (there, original, _) = offloaded().await;
    let stub = nethical_audit::segment::stub::SegmentStub::file_name(0);
    there.remove(&original.path(&stub)).await.expect("removed");
    let source = open(&there).await;
    source.accept_loss(0..256);

    let (size, root) = source.size_and_root();
    let store = empty_replica(&Arc::new(MemoryDisk::new()), size, root).await;
    store.accept_loss(0..256);
    store.fill_gap(&Peer::new(source.clone())).await.expect("filled");

    assert_eq!((store.size_and_root(), store.damages()), (source.size_and_root(), Vec::new()));
    assert_eq!(store.read(256, 256).await.expect("it reads"), source.read(256, 256).await.expect("it reads"));
}

#[tokio::test]
async fn an_offloaded_segment_is_copied_as_a_stub_without_reading_the_backup() {
    let (_, source, backup) = offloaded().await;
    let local = Arc::new(MemoryDisk::new());
    let (size, root) = source.size_and_root();
    let store = empty_replica(&local, size, root).await;
    store.fill_gap(&Peer::new(source.clone())).await.expect("filled");
    assert_eq!(backup.reads.load(Ordering::SeqCst), 0);
    let again = open(&local).await;
    assert_eq!(
        (again.size_and_root(), again.damages(), again.is_offloaded(0)),
        (source.size_and_root(), Vec::new(), true)
    );
    again.set_segment_source(backup);
    assert_eq!(again.read(0, 700).await.expect("it reads"), source.read(0, 700).await.expect("it reads"));
}

/// Creates a log with one closed segment, followed by one more leaf. The segment is large enough to
/// be transferred in several chunks.
async fn long_log() -> Arc<AuditStore> {
    let disk = Arc::new(MemoryDisk::new());
    disk.create_dir(&log_dir(LOG)).await.expect("a directory");
    let thresholds = SegmentThresholds { segment_leaves: 256, ..SegmentThresholds::PRODUCTION };
    let meta = SegmentMeta { thresholds, ..SegmentMeta::new("test", LOG, 0) };
    let (mut writer, header) = SegmentWriter::create(meta);
    let mut bytes = header.to_vec();
    while !writer.is_full() {
        let leaf = writer.next_index().to_le_bytes();
        let body = [writer.next_index() as u8; 20_000];
        bytes.extend(writer.push(&leaf, &body).unwrap_or_default());
    }
    bytes.extend(writer.close().0);
    let file = disk.open(&format!("{}/{}", log_dir(LOG), meta.file_name()), true).await.expect("a file");
    file.write_and_sync(0, Bytes::from(bytes)).await.expect("written");
    let store = AuditStore::open(disk, "test", LOG).await.expect("it opens");
    store.write_raw_records(&[(&[1; 8], &[2; 8])], &RealClock::new()).await.expect("written");
    store
}

#[tokio::test]
async fn an_interrupted_copy_resumes_where_it_stopped() {
    let source = long_log().await;
    let local = Arc::new(MemoryDisk::new());
    let peer = Peer::new(source.clone());
    peer.parts_left.store(2, Ordering::SeqCst);
    let (size, root) = source.size_and_root();
    let store = empty_replica(&local, size, root).await;
    assert!(!store.copy_segment(&peer).await.expect("no error"), "the source has died");
    peer.parts_left.store(usize::MAX, Ordering::SeqCst);
    let (size, root) = source.size_and_root();
    let store = empty_replica(&local, size, root).await;
    store.fill_gap(&peer).await.expect("filled");
    assert_eq!(store.size_and_root(), source.size_and_root());
    let requested = peer.requested_offsets.lock().clone();
    assert_eq!(requested.0, [0, 1, 2, 3, 4].map(|part| part * PART_BYTES), "each part came once");
    assert_eq!(requested.1, Some(256));
    assert_eq!(store.read(0, 257).await.expect("it reads"), source.read(0, 257).await.expect("it reads"));
    let all = local.list(&log_dir(LOG)).await.expect("a directory");
    assert!(all.iter().all(|name| !name.ends_with(PART_SUFFIX)), "{all:?}");
}

#[tokio::test]
async fn a_file_that_does_not_match_the_offer_is_discarded() {
    let source = long_log().await;
    let local = Arc::new(MemoryDisk::new());
    let peer = Peer::new(source.clone());
    peer.is_faulty.store(true, Ordering::SeqCst);
    let (size, root) = source.size_and_root();
    let store = empty_replica(&local, size, root).await;
    store.fill_gap(&peer).await.expect("filled");
    assert_eq!(peer.requested_offsets.lock().1, Some(0), "the records come one by one instead");
    assert_eq!((store.size_and_root(), store.damages()), (source.size_and_root(), Vec::new()));
    assert_eq!(store.read(0, 257).await.expect("it reads"), source.read(0, 257).await.expect("it reads"));
}

#[tokio::test]
async fn a_segment_is_fetched_only_if_the_trusted_tree_has_its_leaves() {
    let source = long_log().await;
    let (size, root) = source.size_and_root();
    let store = empty_replica(&Arc::new(MemoryDisk::new()), size, root).await;
    let offer = source.offer(0, size).await.expect("it reads").expect("a closed segment");
    assert!(store.verify_offer(&offer, 0, size, root).is_some());
    assert_eq!(store.verify_offer(&offer, 0, size, [7; 32]), None, "another log");
    assert_eq!(store.verify_offer(&offer, 256, size, root), None, "another place");
    assert_eq!(store.verify_offer(&SegmentOffer { file_bytes: u64::MAX, ..offer.clone() }, 0, size, root), None);
    let mut seal = SegmentSeal::decode_all(&offer.seal).pop().expect("a seal");
    seal.tile_hashes[0][0] ^= 1;
    assert_eq!(store.verify_offer(&SegmentOffer { seal: seal.encode(), ..offer }, 0, size, root), None, "other leaves");
    assert_eq!(source.offer(256, size).await.expect("it reads"), None, "the open segment has no file yet");
    assert_eq!(source.read_part(0, [0; 32], 0).await.expect("it reads"), None);
}

fn open_segment_path() -> String {
    format!("{}/00000000000000000512.seg", log_dir(LOG))
}

#[tokio::test]
async fn any_damage_to_the_open_segment_is_found_and_repaired_in_place() {
    let peer = Peer::new(open(&populated_store().await).await);
    let rate_limit = RateLimit { clock: &peer.clock, bytes_per_s: u64::MAX };
    let disk = populated_store().await;
    let store = open(&disk).await;
    let path = open_segment_path();
    let intact = read_all(&*disk, &path).await.expect("a file");
    let index = store.inner.lock().open.as_ref().expect("an open segment").writer.index();
    assert_eq!(store.scrub_open_segment(&rate_limit).await, Some(true));

    // The offsets are in the header, a record, an end marker and the last record.
    let offsets = [9, 600, index.frames()[1].offset - 1, index.frames_end() - 1];
    for offset in offsets.map(Some).into_iter().chain([None]) {
        match offset {
            Some(offset) => assert!(disk.flip_bits(&path, offset, 1)),
            None => disk.remove(&path).await.expect("removed"),
        }
        assert_eq!(store.scrub_open_segment(&rate_limit).await, Some(false), "{offset:?}");
        assert!(store.open_segment_damage().is_some(), "{offset:?}");

        store.repair_open_segment(&peer, &rate_limit).await.expect("it is repaired");

        assert_eq!(store.damages(), [], "{offset:?}");
        assert!(read_all(&*disk, &path).await.expect("a file") == intact, "{offset:?}");
    }

    store.write_raw_records(&[(&[1; 8], &[2; 8])], &peer.clock).await.expect("written");
    assert_eq!(store.scrub_open_segment(&rate_limit).await, Some(true), "the writer uses the new file");
}

#[tokio::test]
async fn an_altered_body_is_not_written_to_the_open_segment() {
    let source = open(&populated_store().await).await;
    let peer = Peer::new(source.clone());
    let rate_limit = RateLimit { clock: &peer.clock, bytes_per_s: u64::MAX };
    let disk = populated_store().await;
    let store = open(&disk).await;
    for (replica, body) in [(&source, stored(1)), (&store, stored(2))] {
        replica.write_raw_records(&[(&[1; 8], &body[..])], &peer.clock).await.expect("written");
    }
    let path = open_segment_path();
    let file = disk.open(&path, false).await.expect("a file");
    file.sync().await.expect("synced");
    assert!(disk.flip_bits(&path, file.len().await.expect("a length") - 100, 1));
    let corrupt = read_all(&*disk, &path).await.expect("a file");
    assert_eq!(store.scrub_open_segment(&rate_limit).await, Some(false));

    let reason = store.repair_open_segment(&peer, &rate_limit).await.expect_err("the digest differs");

    assert_eq!(store.open_segment_damage().map(|damage| damage.last_repair_error), Some(reason));
    assert!(read_all(&*disk, &path).await.expect("a file") == corrupt);
}
