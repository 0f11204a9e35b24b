//! Tests for offloaded segments: reads, startup recovery, and backups that are unavailable or
//! corrupt.

use futures::FutureExt;

use nethical_audit::keys::Keyring;
use nethical_env::InlinePool;
use nethical_env::clock::RealClock;
use nethical_fakes::MemoryDisk;
use nethical_protocol::ids::{KeyedId, NodeId};

use super::*;
use crate::backup::Seed;
use crate::scrub::RateLimit;
use crate::search::{Order, Search, TextFilter};
use crate::text::file::{IndexCoverage, TextIndexes};
use crate::text::index::{Doc, TextIndex};
use crate::text::words::TextQuery;
use crate::warm::Tiers;
use crate::warm::tests::{furnished, furnished_with, gone, maintain, names, open, reads_as_written};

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

    fn file(&self, _: u64) -> BoxFuture<'_, io::Result<Bytes>> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        std::future::ready(self.file.lock().clone().ok_or_else(|| io::Error::new(AWAY, "it is away"))).boxed()
    }
}

async fn file_of(store: &AuditStore, name: &str) -> Bytes {
    nethical_env::read_all(&*store.disk, &store.path(name)).await.expect("a file")
}

/// Creates a log whose first segment is warm, and also returns the contents of the warm file.
async fn warm() -> (Arc<MemoryDisk>, Arc<AuditStore>, Bytes) {
    let disk = furnished().await;
    let store = open(&disk).await;
    maintain(&store, 0, &gone()).await.expect("it is moved");
    let file = file_of(&store, WARM).await;
    (disk, store, file)
}

/// Creates a log whose first segment is offloaded.
pub(crate) async fn offloaded() -> (Arc<MemoryDisk>, Arc<AuditStore>, Arc<Backup>) {
    let (disk, store, file) = warm().await;
    let clock = RealClock::new();
    let scope = Scope::new([1; 32]);
    assert!(store.offload(0, file.clone(), &gone(), &clock).await.expect("it is offloaded"));
    let backup = Arc::new(Backup { clock, scope, file: Mutex::new(Some(file)), reads: AtomicU64::new(0) });
    store.read_from(backup.clone());
    (disk, store, backup)
}

async fn scrub(store: &AuditStore) -> Option<bool> {
    let rate_limit = RateLimit { clock: &RealClock::new(), bytes_per_s: u64::MAX };
    store.scrub(0, &gone(), &rate_limit).await.map(|(_, is_intact)| is_intact)
}

/// Returns the indexes of all leaves of an agent, paging through the search results.
async fn leaves_of(store: &AuditStore, agent: u8) -> io::Result<Vec<u64>> {
    let filter = Filter { agent: Some(KeyedId([agent; 16])), ..Filter::default() };
    let mut search = Search { filter, order: Order::Ascending, from: None, limit: 1_000, bytes_max: usize::MAX };
    let mut leaves = Vec::new();
    loop {
        let found = store.search(&IndexCache::new(1 << 20), &search).await?;
        leaves.extend(found.hits.iter().map(|hit| hit.leaf_index));
        if found.is_end {
            return Ok(leaves);
        }
        search.from = Some(found.reached);
    }
}

#[tokio::test]
async fn an_offloaded_segment_is_readable_after_a_restart_with_a_single_fetch() {
    let (_, before, _) = warm().await;
    let (disk, _, backup) = offloaded().await;
    let store = open(&disk).await;
    store.read_from(backup.clone());
    assert_eq!((store.stored(), scrub(&store).await), (before.stored(), Some(true)));
    assert_eq!(store.read(0, 700).await.expect("it reads"), before.read(0, 700).await.expect("it reads"));
    assert_eq!(store.prove_at(7, 700).await.expect("a proof"), before.prove_at(7, 700).await.expect("a proof"));
    assert_eq!(leaves_of(&store, 2).await.expect("found"), leaves_of(&before, 2).await.expect("found"));
    assert_eq!((backup.reads.load(Ordering::SeqCst), store.damages()), (1, Vec::new()));
    assert_eq!(names(&disk).await, ["00000000000000000256.seg", "00000000000000000512.seg"]);
}

#[tokio::test]
async fn an_unavailable_or_corrupt_backup_fails_only_reads_that_need_it_and_records_no_damage() {
    let (_, store, backup) = offloaded().await;
    let file = backup.file.lock().take().expect("a file");
    let errors = [store.read(0, 700).await.err(), store.prove_at(7, 700).await.err(), leaves_of(&store, 2).await.err()];
    for error in errors.map(|error| error.expect("it fails")) {
        assert_eq!(error.kind(), AWAY);
        assert_eq!(
            error.to_string(),
            "audit records 0 to 255 are only in the backup, which cannot be read: it is away"
        );
    }
    assert!(leaves_of(&store, 77).await.expect("the stub rules it out").is_empty());
    assert!(store.prove_at(300, 700).await.expect("the tree has the rest").is_some());

    let mut changed = file.to_vec();
    changed[file.len() / 2] ^= 1;
    *backup.file.lock() = Some(changed.into());
    assert!(store.read(0, 1).await.expect_err("it is refused").to_string().contains("does not match the recorded"));
    *backup.file.lock() = Some(file);
    assert_eq!((store.read(0, 1).await.expect("it reads").len(), store.damages()), (1, Vec::new()));
}

/// Returns the reasons that the storage status reports for the segments of `store`.
fn reported(store: &Arc<AuditStore>) -> Vec<String> {
    Tiers::of(std::slice::from_ref(store)).failed.into_iter().map(|(_, _, why)| why).collect()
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
    store.record_lost(0, "the file is missing");
    store.record_lost(256, "this segment is still on the local disk");
    store.recheck_unreadable().await;
    assert!(matches!(reported(&store).as_slice(), [why] if why.starts_with("audit records 0 to 255")));

    *backup.file.lock() = file;
    store.recheck_unreadable().await;
    assert!(reported(&store).is_empty());
}

#[tokio::test]
async fn an_offloaded_segment_is_reported_while_no_object_store_is_configured() {
    let (disk, _, backup) = offloaded().await;
    let store = open(&disk).await;
    assert!(matches!(reported(&store).as_slice(), [why] if why.contains("backup.url is not set")));

    store.read_from(backup);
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
    assert_eq!((recent.reached, recent.is_end, backup.reads.load(Ordering::SeqCst)), (256, false, 0));

    *backup.file.lock() = file;
    let old = store.search(&cache, &Search { from: Some(recent.reached), ..search }).await.expect("the next page");
    assert!(old.is_end);
    let found = recent.hits.iter().chain(&old.hits).map(|hit| hit.leaf_index);
    assert!(found.eq((0..700_u64).rev().filter(|index| index % 5 == 2)));
}

#[tokio::test]
async fn the_next_download_is_an_offloaded_segment_that_may_match() {
    let (_, store, _) = offloaded().await;
    let agent = |number| Filter { agent: Some(KeyedId([number; 16])), ..Filter::default() };

    assert_eq!(store.next_download(7, &agent(2)), Some(0..256));
    assert_eq!(store.next_download(7, &agent(77)), None);
    assert_eq!(store.next_download(256, &agent(2)), None);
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
    let doc = Doc { place: 7, tenant, subjects: vec![vec![1]], words: ["invoice".to_owned()].into() };
    let index = Arc::new(TextIndex::build(vec![doc]).expect("an index"));
    let covers = IndexCoverage { next: 256, tenants: [tenant].into() };
    texts.put(clock, (store.log, 0), covers, index).await.expect("it is stored");

    let cache = IndexCache::new(1 << 20);
    let filter = Filter { tenant: Some(tenant), ..Filter::default() };
    let search = Search { filter, order: Order::Descending, from: Some(256), limit: 10, bytes_max: usize::MAX };
    for (word, leaves, downloads) in [("refund", vec![], 0), ("invoice", vec![7_u64], 1)] {
        let query = TextQuery::parse(word).expect("a query");
        let text = TextFilter { texts: &texts, tenant, query: &query, until: (clock, Duration::MAX) };
        let found = store.search_with(&cache, &search, Some(text)).await.expect("it searches");
        assert!(found.is_end);
        assert_eq!(found.hits.iter().map(|hit| hit.leaf_index).collect::<Vec<_>>(), leaves);
        assert_eq!(backup.reads.load(Ordering::SeqCst), downloads, "downloads after searching for {word}");
    }
}

#[tokio::test]
async fn a_segment_is_not_offloaded_unless_the_backup_has_a_complete_copy() {
    let (disk, store, file) = warm().await;
    let clock = RealClock::new();
    let mut changed = file.to_vec();
    changed[file.len() / 2] ^= 1;
    let nobody_erased = Rule::for_tests(KeyedId([9; 16]), KeyedId([9; 16]), 1);
    let other = file_of(&store, "00000000000000000256.seg").await;
    for (bytes, rule) in
        [(changed.into(), gone()), (other, gone()), (file.clone(), nobody_erased), (file, Rule::default())]
    {
        assert!(store.offload(0, bytes, &rule, &clock).await.is_err());
    }
    assert!(names(&disk).await.contains(&WARM.to_owned()));
    reads_as_written(&store, 256).await;
}

#[tokio::test]
async fn a_replica_that_never_had_the_dropped_bodies_accepts_the_backup_file() {
    let (_, writer, file) = warm().await;
    let clock = RealClock::new();
    let copied = writer.read(0, 512).await.expect("it reads");
    let disk = furnished_with(|index| copied[index as usize].1.clone()).await;
    let store = open(&disk).await;
    maintain(&store, 0, &gone()).await.expect("it is moved");
    let digest = |store: &AuditStore| store.seal_at(0).expect("it is closed").content_digest;
    assert_ne!(digest(&store), digest(&writer));
    assert!(store.offload(0, file.clone(), &gone(), &clock).await.expect("it is offloaded"));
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
        let mut tiers = Tiers::default();
        store.add_to(&mut tiers, archive_before_ns);
        (tiers.cold.segments, tiers.archive.segments)
    };
    assert_eq!(cold_and_archive(255), (1, 0));
    assert_eq!(cold_and_archive(256), (0, 1));
}

#[tokio::test]
async fn a_failed_move_is_reported_until_the_segment_is_in_the_object_store() {
    let (_, store, file) = warm().await;
    let (_, _, backup) = offloaded().await;
    store.read_from(backup);
    let failures = || Tiers::of(std::slice::from_ref(&store)).failed.len();

    store.record_failed_move(0, "the store is unreachable".to_owned());
    assert_eq!(failures(), 1);

    assert!(store.offload(0, file, &gone(), &RealClock::new()).await.expect("the segment moves"));
    assert_eq!(failures(), 0);
}

#[tokio::test]
async fn a_failed_recall_is_reported_only_while_the_segment_is_due() {
    let (_, store, _) = offloaded().await;
    let failures = || Tiers::of(std::slice::from_ref(&store)).failed.len();
    store.record_failed_move(0, "the store is unreachable".to_owned());

    store.retain_failed_moves(&[0]);
    assert_eq!(failures(), 1);

    store.retain_failed_moves(&[]);
    assert_eq!(failures(), 0);
}

#[tokio::test]
async fn records_in_the_object_store_can_be_queried_and_proven_after_a_restore() {
    let (_, original, backup) = offloaded().await;
    let file = backup.file.lock().clone().expect("the backup has the file");
    let seals = vec![original.seal_at(0).expect("the segment is closed")];
    let tail = original.read(256, 444).await.expect("the tail is readable");

    let disk = Arc::new(MemoryDisk::new());
    let seed = Seed { seals, tail };
    let restored = AuditStore::restore(disk, "test", original.log, &seed, &backup.clock).await;
    let restored = restored.expect("the log is restored");
    restored.read_from(backup.clone());
    assert!(restored.install_file(0, file.clone(), &backup.clock).await.expect("the file is installed"));
    assert!(restored.offload(0, file, &gone(), &backup.clock).await.expect("the segment leaves the disk"));

    assert_eq!(restored.stored(), original.stored());
    assert_eq!(restored.read(0, 700).await.expect("records"), original.read(0, 700).await.expect("records"));
    assert_eq!(leaves_of(&restored, 2).await.expect("hits"), leaves_of(&original, 2).await.expect("hits"));
    let proof = restored.prove_at(7, 700).await.expect("a proof");
    assert!(proof.is_some());
    assert_eq!(proof, original.prove_at(7, 700).await.expect("a proof"));
}

#[tokio::test]
async fn recovery_keeps_the_file_if_both_the_file_and_its_stub_exist() {
    let (disk, store, backup) = offloaded().await;
    let file = backup.file.lock().take().expect("a file");
    nethical_env::replace(&*disk, &dir_of(store.log), WARM, file).await.expect("written");
    reads_as_written(&*open(&disk).await, 256).await;
    assert!(!disk.list(&dir_of(store.log)).await.expect("a directory").contains(&STUB.to_owned()));
}

#[tokio::test]
async fn a_damaged_stub_is_repaired_like_a_missing_file() {
    for restarts in [false, true] {
        let (disk, mut store, backup) = offloaded().await;
        assert!(disk.flip(&store.path(STUB), 200, 1));
        if restarts {
            store = open(&disk).await;
        }
        assert_eq!((scrub(&store).await, store.missing_files()), (Some(false), vec![0]));
        let file = backup.file.lock().take().expect("a file");
        assert!(store.install_file(0, file, &backup.clock).await.expect("it is written"));
        reads_as_written(&store, 256).await;
    }
}
