//! Tests archived segments: reading them, starting with them, and backups that are away or wrong.

use futures::FutureExt;

use nethical_audit::body::{Reason, drop_body, offloaded};
use nethical_audit::filter::Filter;
use nethical_env::clock::RealClock;
use nethical_fakes::MemoryDisk;
use nethical_protocol::ids::KeyedId;

use super::*;
use crate::scrub::RateLimit;
use crate::search::{Order, Search};
use crate::warm::tests::{furnished, furnished_with, gone, maintain, names, open, reads_as_written, stored};

const WARM: &str = "00000000000000000000.warm";
const STUB: &str = "00000000000000000000.stub";

/// A backup with the file of the first segment. It is away without one.
pub(crate) struct Backup {
    clock: RealClock,
    scope: Scope,
    file: Mutex<Option<Bytes>>,
    pub(crate) reads: AtomicU64,
}

impl Archive for Backup {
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

/// Creates a log whose first segment is warm. Also returns that file.
async fn warm() -> (Arc<MemoryDisk>, Arc<AuditStore>, Bytes) {
    let disk = furnished().await;
    let store = open(&disk).await;
    maintain(&store, 0, &gone()).await.expect("it is moved");
    let file = file_of(&store, WARM).await;
    (disk, store, file)
}

/// Creates a log whose first segment is archived.
pub(crate) async fn archived() -> (Arc<MemoryDisk>, Arc<AuditStore>, Arc<Backup>) {
    let (disk, store, file) = warm().await;
    let (clock, scope) = (RealClock::new(), Scope::new([1; 32]));
    assert!(store.archive(0, file.clone(), &gone(), &clock).await.expect("it is archived"));
    let backup = Arc::new(Backup { clock, scope, file: Mutex::new(Some(file)), reads: AtomicU64::new(0) });
    store.read_from(backup.clone());
    (disk, store, backup)
}

async fn scrub(store: &AuditStore) -> Option<bool> {
    let rate_limit = RateLimit { clock: &RealClock::new(), bytes_per_s: u64::MAX };
    store.scrub(0, &gone(), &rate_limit).await.map(|(_, is_intact)| is_intact)
}

/// The leaves of an agent, from as many searches as it takes.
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
async fn an_archived_segment_reads_as_before_from_one_fetch_also_after_a_start() {
    let ((_, before, _), (disk, _, backup)) = (warm().await, archived().await);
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
async fn a_backup_that_is_away_or_wrong_fails_only_the_reads_that_need_it_and_is_no_damage() {
    let (_, store, backup) = archived().await;
    let file = backup.file.lock().take().expect("a file");
    let errors = [store.read(0, 700).await.err(), store.prove_at(7, 700).await.err(), leaves_of(&store, 2).await.err()];
    for error in errors.map(|error| error.expect("it fails")) {
        assert_eq!(error.kind(), AWAY);
        assert_eq!(error.to_string(), "entries 0 to 255 are only in the backup: it is away");
    }
    assert!(leaves_of(&store, 77).await.expect("the stub rules it out").is_empty());
    assert!(store.prove_at(300, 700).await.expect("the tree has the rest").is_some());

    let mut changed = file.to_vec();
    changed[file.len() / 2] ^= 1;
    *backup.file.lock() = Some(changed.into());
    assert!(store.read(0, 1).await.expect_err("it is refused").to_string().contains("not what was sealed"));
    *backup.file.lock() = Some(file);
    assert_eq!((store.read(0, 1).await.expect("it reads").len(), store.damages()), (1, Vec::new()));
}

#[tokio::test]
async fn a_segment_stays_unless_the_backup_has_all_of_it() {
    let ((disk, store, file), clock) = (warm().await, RealClock::new());
    let mut changed = file.to_vec();
    changed[file.len() / 2] ^= 1;
    let nobody_erased = Rule::for_tests(KeyedId([9; 16]), KeyedId([9; 16]), 1);
    let other = file_of(&store, "00000000000000000256.seg").await;
    for (bytes, rule) in
        [(changed.into(), gone()), (other, gone()), (file.clone(), nobody_erased), (file, Rule::default())]
    {
        assert!(store.archive(0, bytes, &rule, &clock).await.is_err());
    }
    assert!(names(&disk).await.contains(&WARM.to_owned()));
    reads_as_written(&store, 256).await;
}

#[tokio::test]
async fn the_backups_file_fits_a_replica_that_never_had_the_dropped_bodies() {
    let ((_, writer, file), clock) = (warm().await, RealClock::new());
    let copied = writer.read(0, 512).await.expect("it reads");
    let disk = furnished_with(|index| copied[index as usize].1.clone()).await;
    let store = open(&disk).await;
    maintain(&store, 0, &gone()).await.expect("it is moved");
    let digest = |store: &AuditStore| store.seal_at(0).expect("it is closed").content_digest;
    assert_ne!(digest(&store), digest(&writer));
    assert!(store.archive(0, file.clone(), &gone(), &clock).await.expect("it is archived"));
    assert!(store.install_file(0, file, &clock).await.expect("it is taken back"));
    let store = open(&disk).await;
    reads_as_written(&store, 256).await;
    assert_eq!(scrub(&store).await, Some(true));
}

/// Regression: seed 9945468237416170896.
#[tokio::test]
async fn the_backups_file_fits_a_replica_that_has_copied_placeholders_of_the_cold_tier() {
    let (_, writer, file) = warm().await;
    let mut copied = writer.read(0, 512).await.expect("it reads");
    copied[3].1 = drop_body(&offloaded(&stored(3)).expect("it is sealed"), Reason::Erased).expect("it is dropped");
    let copier = open(&furnished_with(|index| copied[index as usize].1.clone()).await).await;
    maintain(&copier, 0, &gone()).await.expect("it is moved");
    let other = file_of(&copier, WARM).await;
    for (store, file) in [(copier, file), (writer, other)] {
        assert!(store.archive(0, file, &gone(), &RealClock::new()).await.expect("it is archived"));
    }
}

#[test]
fn only_bodies_that_are_still_here_wait_for_the_cold_tier() {
    let seal = |expired, offloaded| WarmSeal { digest: [0; 32], erased: 0, expired, offloaded };
    let own = [seal(0, 0), seal(9, 0), seal(0, 9)];
    assert_eq!(own.map(|own| loses_bodies((own, seal(0, 9)))), [true, false, false]);
}

#[tokio::test]
async fn a_start_that_finds_the_file_beside_its_stub_keeps_the_file() {
    let (disk, store, backup) = archived().await;
    let file = backup.file.lock().take().expect("a file");
    nethical_env::replace(&*disk, &dir_of(store.log), WARM, file).await.expect("written");
    reads_as_written(&*open(&disk).await, 256).await;
    assert!(!disk.list(&dir_of(store.log)).await.expect("a directory").contains(&STUB.to_owned()));
}

#[tokio::test]
async fn a_damaged_stub_is_repaired_like_a_missing_file() {
    for restarts in [false, true] {
        let (disk, mut store, backup) = archived().await;
        assert!(disk.flip(&store.path(STUB), 200, 1));
        if restarts {
            store = open(&disk).await;
        }
        assert_eq!((scrub(&store).await, store.lacking_files()), (Some(false), vec![0]));
        let file = backup.file.lock().take().expect("a file");
        assert!(store.install_file(0, file, &backup.clock).await.expect("it is written"));
        reads_as_written(&store, 256).await;
    }
}
