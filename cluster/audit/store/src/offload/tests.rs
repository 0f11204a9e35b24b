//! Tests for offloaded segments: reads, startup recovery, and backups that are unavailable or
//! corrupt.

use futures::FutureExt;

use nethical_audit::filter::Filter;
use nethical_audit::keys::Keyring;
use nethical_env::InlinePool;
use nethical_env::clock::RealClock;
use nethical_fakes::MemoryDisk;
use nethical_protocol::ids::{KeyedId, NodeId};

use super::*;
use crate::backup::RestoredLog;
use crate::scrub::RateLimit;
use crate::search::{Order, Search, TextFilter};
use crate::text::file::{IndexCoverage, TextIndexes};
use crate::text::index::{Document, TextIndex};
use crate::text::words::TextQuery;
use crate::warm::TierStats;
use crate::warm::tests::{
    erasure_criteria, maintain, names, open, populated_store, populated_store_with, reads_as_written,
};

const WARM: &str = "00000000000000000000.warm";
const STUB: &str = "00000000000000000000.stub";

/// A fake backup that stores the file of the first segment. It reports itself as unavailable while
/// `file` is `None`.
pub(crate) struct Backup {
    clock: RealClock,
    scope: Scope,
    file: Mutex<Option<Bytes>>,
    pub(crate) reads: AtomicU64,
}

impl SegmentSource for Backup {
    fn clock(&self) -> &dyn Clock {
        &self.clock
    }

    fn scope(&self) -> &Scope {
        &self.scope
    }

    fn fetch_file(&self, _: u64) -> BoxFuture<'_, io::Result<Bytes>> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        std::future::ready(self.file.lock().clone().ok_or_else(|| io::Error::new(STORE_UNAVAILABLE, "it is away")))
            .boxed()
    }
}

async fn file_of(store: &AuditStore, name: &str) -> Bytes {
    nethical_env::read_all(&*store.disk, &store.path(name)).await.expect("a file")
}

/// Creates a log whose first segment is warm, and also returns the contents of the warm file.
async fn warm() -> (Arc<MemoryDisk>, Arc<AuditStore>, Bytes) {
    let disk = populated_store().await;
    let store = open(&disk).await;
    maintain(&store, 0, &erasure_criteria()).await.expect("it is moved");
    let file = file_of(&store, WARM).await;
    (disk, store, file)
}

/// Creates a log whose first segment is offloaded.
pub(crate) async fn offloaded() -> (Arc<MemoryDisk>, Arc<AuditStore>, Arc<Backup>) {
    let (disk, store, file) = warm().await;
    let clock = RealClock::new();
    let scope = Scope::new([1; 32]);
    assert!(store.offload(0, file.clone(), &erasure_criteria(), &clock).await.expect("it is offloaded"));
    let backup = Arc::new(Backup { clock, scope, file: Mutex::new(Some(file)), reads: AtomicU64::new(0) });
    store.set_segment_source(backup.clone());
    (disk, store, backup)
}

async fn scrub(store: &AuditStore) -> Option<bool> {
    let rate_limit = RateLimit { clock: &RealClock::new(), bytes_per_s: u64::MAX };
    store.scrub(0, &erasure_criteria(), &rate_limit).await.map(|(_, is_intact)| is_intact)
}

/// Returns the indexes of all leaves of an agent, paging through the search results.
async fn leaves_of(store: &AuditStore, agent: u8) -> io::Result<Vec<u64>> {
    let filter = Filter { agent: Some(KeyedId([agent; 16])), ..Filter::default() };
    let mut search = Search { filter, order: Order::Ascending, from: None, limit: 1_000, bytes_max: usize::MAX };
    let mut leaves = Vec::new();
    loop {
        let actual = store.search(&IndexCache::new(1 << 20), &search).await?;
        leaves.extend(actual.hits.iter().map(|hit| hit.leaf_index));
        if actual.is_end {
            return Ok(leaves);
        }
        search.from = Some(actual.cursor);
    }
}

#[tokio::test]
async fn an_offloaded_segment_is_readable_after_a_restart_with_a_single_fetch() {
    let (_, before, _) = warm().await;
    let (disk, _, backup) = offloaded().await;
    let store = open(&disk).await;
    store.set_segment_source(backup.clone());
    assert_eq!((store.size_and_root(), scrub(&store).await), (before.size_and_root(), Some(true)));
    assert_eq!(store.read(0, 700).await.expect("it reads"), before.read(0, 700).await.expect("it reads"));
    assert_eq!(
        store.inclusion_proof(7, 700).await.expect("a proof"),
        before.inclusion_proof(7, 700).await.expect("a proof")
    );
    assert_eq!(leaves_of(&store, 2).await.expect("found"), leaves_of(&before, 2).await.expect("found"));
    assert_eq!((backup.reads.load(Ordering::SeqCst), store.damages()), (1, Vec::new()));
    assert_eq!(names(&disk).await, ["00000000000000000256.seg", "00000000000000000512.seg"]);
}

#[tokio::test]
async fn an_unavailable_or_corrupt_backup_fails_only_reads_that_need_it_and_records_no_damage() {
    let (_, store, backup) = offloaded().await;
    let file = backup.file.lock().take().expect("a file");
    let errors =
        [store.read(0, 700).await.err(), store.inclusion_proof(7, 700).await.err(), leaves_of(&store, 2).await.err()];
    for error in errors.map(|error| error.expect("it fails")) {
        assert_eq!(error.kind(), STORE_UNAVAILABLE);
        assert_eq!(
            error.to_string(),
            "audit records 0 to 255 are only in the backup, which cannot be read: it is away"
        );
    }
    assert!(leaves_of(&store, 77).await.expect("the stub rules it out").is_empty());
    assert!(store.inclusion_proof(300, 700).await.expect("the tree has the rest").is_some());

    let mut changed = file.to_vec();
    changed[file.len() / 2] ^= 1;
    *backup.file.lock() = Some(changed.into());
    assert!(store.read(0, 1).await.expect_err("it is refused").to_string().contains("does not match the recorded"));
    *backup.file.lock() = Some(file);
    assert_eq!((store.read(0, 1).await.expect("it reads").len(), store.damages()), (1, Vec::new()));
}

/// Returns the reasons that the storage status reports for the segments of `store`.
fn reported(store: &Arc<AuditStore>) -> Vec<String> {
    TierStats::of(std::slice::from_ref(store)).failed.into_iter().map(|(_, _, reason)| reason).collect()
}

#[tokio::test]
async fn a_corrupt_offloaded_segment_is_reported_until_it_is_read_again() {
    let (_, store, backup) = offloaded().await;
    let file = backup.file.lock().take().expect("a file");
    store.read(0, 1).await.expect_err("the object store is unavailable");
    assert!(reported(&store).is_empty(), "an outage is not a fault of the segment");

    let mut changed = file.to_vec();
    changed[file.len() / 2] ^= 1;
    *backup.file.lock() = Some(changed.into());
    let error = store.read(0, 1).await.expect_err("the file is corrupt").to_string();
    assert_eq!(reported(&store), std::slice::from_ref(&error));
    assert!(error.contains("is corrupt") && error.contains("back into the object store"), "{error}");

    *backup.file.lock() = Some(file);
    store.read(0, 1).await.expect("it reads");
    assert!(reported(&store).is_empty());
}

#[tokio::test]
async fn a_lost_segment_is_reported_until_a_recheck_downloads_it() {
    let (_, store, backup) = offloaded().await;
    store.read(0, 1).await.expect("it reads and is cached");
    let file = backup.file.lock().take();
    store.record_unreadable_backup(0, "the file is missing");
    store.record_unreadable_backup(256, "this segment is still on the local disk");
    store.recheck_unreadable().await;
    assert!(matches!(reported(&store).as_slice(), [reason] if reason.starts_with("audit records 0 to 255")));

    *backup.file.lock() = file;
    store.recheck_unreadable().await;
    assert!(reported(&store).is_empty());
}

#[tokio::test]
async fn an_offloaded_segment_is_reported_while_no_object_store_is_configured() {
    let (disk, _, backup) = offloaded().await;
    let store = open(&disk).await;
    assert!(matches!(reported(&store).as_slice(), [reason] if reason.contains("backup.url is not set")));

    store.set_segment_source(backup);
    assert!(reported(&store).is_empty());
}

#[tokio::test]
async fn a_search_returns_its_hits_before_it_downloads_a_segment() {
    let (_, store, backup) = offloaded().await;
    let file = backup.file.lock().take();
    let cache = IndexCache::new(1 << 20);
    let filter = Filter { agent: Some(KeyedId([2; 16])), ..Filter::default() };
    let search = Search { filter, order: Order::Descending, from: None, limit: 1_000, bytes_max: usize::MAX };

    let recent = store.search(&cache, &search).await.expect("local records do not need the backup");
    assert_eq!((recent.cursor, recent.is_end, backup.reads.load(Ordering::SeqCst)), (256, false, 0));

    *backup.file.lock() = file;
    let old = store.search(&cache, &Search { from: Some(recent.cursor), ..search }).await.expect("the next page");
    assert!(old.is_end);
    let actual = recent.hits.iter().chain(&old.hits).map(|hit| hit.leaf_index);
    assert!(actual.eq((0..700_u64).rev().filter(|index| index % 5 == 2)));
}

#[tokio::test]
async fn a_text_search_downloads_a_segment_only_if_its_text_index_has_a_match() {
    let (disk, store, backup) = offloaded().await;
    let clock: &dyn Clock = &backup.clock;
    let tenant = KeyedId([1; 16]);
    let keyring = Keyring { first_key: [1; 32], ..Keyring::default() };
    let disk: Arc<dyn Disk> = disk;
    let pool: Arc<dyn nethical_env::BlockingPool> = Arc::new(InlinePool);
    let texts = TextIndexes::open(disk, pool, Scope::new([2; 32]), &keyring, NodeId(1)).await.expect("it opens");
    let doc = Document { position: 7, tenant, subjects: vec![vec![1]], words: ["invoice".to_owned()].into() };
    let index = Arc::new(TextIndex::build(vec![doc]).expect("an index"));
    let coverage = IndexCoverage { next: 256, tenants: [tenant].into() };
    texts.put(clock, (store.log, 0), coverage, index).await.expect("it is stored");

    let cache = IndexCache::new(1 << 20);
    let filter = Filter { tenant: Some(tenant), ..Filter::default() };
    let search = Search { filter, order: Order::Descending, from: Some(256), limit: 10, bytes_max: usize::MAX };
    for (fragment, leaves, downloads) in [("refund", vec![], 0), ("invoice", vec![7_u64], 1)] {
        let query = TextQuery::parse(fragment).expect("a query");
        let text = TextFilter { indexes: &texts, tenant, query: &query, deadline: (clock, Duration::MAX) };
        let actual = store.search_with_text(&cache, &search, Some(text)).await.expect("it searches");
        assert!(actual.is_end);
        assert_eq!(actual.hits.iter().map(|hit| hit.leaf_index).collect::<Vec<_>>(), leaves);
        assert_eq!(backup.reads.load(Ordering::SeqCst), downloads, "downloads after searching for {fragment}");
    }
}

#[tokio::test]
async fn a_segment_is_not_offloaded_unless_the_backup_has_a_complete_copy() {
    let (disk, store, file) = warm().await;
    let clock = RealClock::new();
    let mut changed = file.to_vec();
    changed[file.len() / 2] ^= 1;
    let nobody_erased = DropCriteria::for_tests(KeyedId([9; 16]), KeyedId([9; 16]), 1);
    let other = file_of(&store, "00000000000000000256.seg").await;
    for (bytes, drop_criteria) in [
        (changed.into(), erasure_criteria()),
        (other, erasure_criteria()),
        (file.clone(), nobody_erased),
        (file, DropCriteria::default()),
    ] {
        assert!(store.offload(0, bytes, &drop_criteria, &clock).await.is_err());
    }
    assert!(names(&disk).await.contains(&WARM.to_owned()));
    reads_as_written(&store, 256).await;
}

#[tokio::test]
async fn a_replica_that_never_had_the_dropped_bodies_accepts_the_backup_file() {
    let (_, writer, file) = warm().await;
    let clock = RealClock::new();
    let copied = writer.read(0, 512).await.expect("it reads");
    let disk = populated_store_with(|index| copied[index as usize].1.clone()).await;
    let store = open(&disk).await;
    maintain(&store, 0, &erasure_criteria()).await.expect("it is moved");
    let digest = |store: &AuditStore| store.seal_at(0).expect("it is closed").content_digest;
    assert_ne!(digest(&store), digest(&writer));
    assert!(store.offload(0, file.clone(), &erasure_criteria(), &clock).await.expect("it is offloaded"));
    assert!(store.install_file(0, file, &clock).await.expect("it is taken back"));
    let store = open(&disk).await;
    reads_as_written(&store, 256).await;
    assert_eq!(scrub(&store).await, Some(true));
}

#[tokio::test]
async fn age_decides_whether_a_segment_in_the_object_store_is_cold_or_in_the_archive_tier() {
    let (_, store, _) = offloaded().await;
    assert_eq!(store.offloaded_segments(), [SegmentAge { first: 0, next: 256, last_ns: 255 }]);

    let cold_and_archive = |archive_before_ns| {
        let mut tiers = TierStats::default();
        store.add_tier_stats(&mut tiers, archive_before_ns);
        (tiers.cold.segments, tiers.archive.segments)
    };
    assert_eq!(cold_and_archive(255), (1, 0));
    assert_eq!(cold_and_archive(256), (0, 1));
}

#[tokio::test]
async fn a_failed_move_is_reported_until_the_segment_is_in_the_object_store() {
    let (_, store, file) = warm().await;
    let (_, _, backup) = offloaded().await;
    store.set_segment_source(backup);
    let failures = || TierStats::of(std::slice::from_ref(&store)).failed.len();

    store.record_failed_offload(0, "the store is unreachable".to_owned());
    assert_eq!(failures(), 1);

    assert!(store.offload(0, file, &erasure_criteria(), &RealClock::new()).await.expect("the segment moves"));
    assert_eq!(failures(), 0);
}

#[tokio::test]
async fn a_failed_recall_is_reported_only_while_the_segment_is_due() {
    let (_, store, _) = offloaded().await;
    let failures = || TierStats::of(std::slice::from_ref(&store)).failed.len();
    store.record_failed_offload(0, "the store is unreachable".to_owned());

    store.retain_failed_offloads(&[0]);
    assert_eq!(failures(), 1);

    store.retain_failed_offloads(&[]);
    assert_eq!(failures(), 0);
}

#[tokio::test]
async fn records_in_the_object_store_can_be_queried_and_proven_after_a_restore() {
    let (_, original, backup) = offloaded().await;
    let file = backup.file.lock().clone().expect("the backup has the file");
    let seals = vec![original.seal_at(0).expect("the segment is closed")];
    let tail = original.read(256, 444).await.expect("the tail is readable");

    let disk = Arc::new(MemoryDisk::new());
    let restored_log = RestoredLog { seals, tail };
    let restored = AuditStore::restore(disk, "test", original.log, &restored_log, &backup.clock).await;
    let restored = restored.expect("the log is restored");
    restored.set_segment_source(backup.clone());
    assert!(restored.install_file(0, file.clone(), &backup.clock).await.expect("the file is installed"));
    assert!(restored.offload(0, file, &erasure_criteria(), &backup.clock).await.expect("the segment leaves the disk"));

    assert_eq!(restored.size_and_root(), original.size_and_root());
    assert_eq!(restored.read(0, 700).await.expect("records"), original.read(0, 700).await.expect("records"));
    assert_eq!(leaves_of(&restored, 2).await.expect("hits"), leaves_of(&original, 2).await.expect("hits"));
    let proof = restored.inclusion_proof(7, 700).await.expect("a proof");
    assert!(proof.is_some());
    assert_eq!(proof, original.inclusion_proof(7, 700).await.expect("a proof"));
}

#[tokio::test]
async fn recovery_keeps_the_file_if_both_the_file_and_its_stub_exist() {
    let (disk, store, backup) = offloaded().await;
    let file = backup.file.lock().take().expect("a file");
    nethical_env::replace_atomically(&*disk, &log_dir(store.log), WARM, file).await.expect("written");
    reads_as_written(&*open(&disk).await, 256).await;
    assert!(!disk.list(&log_dir(store.log)).await.expect("a directory").contains(&STUB.to_owned()));
}

#[tokio::test]
async fn a_damaged_stub_is_repaired_like_a_missing_file() {
    for restarts in [false, true] {
        let (disk, mut store, backup) = offloaded().await;
        assert!(disk.flip_bits(&store.path(STUB), 200, 1));
        if restarts {
            store = open(&disk).await;
        }
        assert_eq!((scrub(&store).await, store.missing_files()), (Some(false), vec![0]));
        let file = backup.file.lock().take().expect("a file");
        assert!(store.install_file(0, file, &backup.clock).await.expect("it is written"));
        reads_as_written(&store, 256).await;
    }
}
