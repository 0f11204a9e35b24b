//! Offloads old audit segments to the cold and archive tiers, and fetches them on demand for
//! readers. To *offload* a segment is to remove its file from the local disk, so that the backup
//! has the only copy.
//!
//! A replica offloads a segment only after it has downloaded and verified the backup's copy
//! ([`nethical_audit_store::offload`]). Each replica does this independently, and no log records
//! it. [`super::writer`] cannot tell which segments are offloaded, so it treats every segment in
//! the backup as the only copy.
//!
//! Expired record bodies must also be removed from the backup. To do so, the leader *recalls* the
//! segment, which means that it downloads the file to its local disk again. The warm tier task
//! rewrites the segment without those bodies, the next full backup uploads it, and it is then
//! offloaded again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use nethical_audit_store::drop_criteria::ExpiryChecks;
use nethical_audit_store::offload::{FAILED_TOTAL, STORE_UNAVAILABLE, SegmentSource};
use nethical_audit_store::scrub::RateLimit;
use nethical_audit_store::{AuditStore, SegmentAge};
use nethical_env::{Clock, Env, Scope};
use nethical_protocol::ids::GroupId;
use nethical_protocol::{probe, sometimes};

use crate::audit::storage::segment_ages::{ObjectStoreAges, TierExitAges};
use crate::decide::replica::PartitionReplica;
use crate::operations::backup::Backups;
use crate::operations::backup::repository::{BackupError, BackupResult, Era, GroupBackup, ManifestV1, Repository};
use crate::operations::backup::source::{file_rank, read_file};
use crate::runtime::topology::TopologyWatch;

/// Interval between offload rounds, in milliseconds.
const INTERVAL_MS: u64 = 60 * 1_000;
/// Number of rounds to wait before trying again to offload a segment whose file in the backup
/// failed verification.
const BACKOFF_ROUNDS: u32 = 60;
/// Maximum rate at which segments are read from the backup, in bytes per second.
const BYTES_PER_S: u64 = 32 * 1024 * 1024;
/// Maximum number of segments per log that can be recalled to the local disk at the same time to
/// drop expired bodies.
const RECALLED_MAX: usize = 16;

fn interval() -> Duration {
    Duration::from_millis(probe::knob("archive.every-ms", INTERVAL_MS))
}

/// Reads the list of segments (the manifest) from a Raft group's newest backup. The manifest is
/// empty if the group has no backup.
async fn newest_manifest(backup: &GroupBackup, era: Era) -> BackupResult<ManifestV1> {
    let Some((_, head)) = backup.newest_head(era).await? else { return Ok(ManifestV1::default()) };
    backup.data.read(&head.base.manifest).await
}

async fn read_listed_file(backup: &GroupBackup, manifest: &ManifestV1, first: u64) -> BackupResult<Bytes> {
    let not_listed = || BackupError::Other("the audit log file is not listed in the backup's manifest".to_owned());
    read_file(backup, manifest.segments.get(&first).ok_or_else(not_listed)?).await
}

/// Fetches the offloaded segments of one log.
struct BackupSegmentSource {
    env: Env,
    topology: Arc<TopologyWatch>,
    repository: Repository,
    group: GroupId,
    /// The most recently read manifest, as a cache.
    manifest: Mutex<Arc<ManifestV1>>,
}

/// Allows `store` to fetch its offloaded segments from the backup. Does nothing if this node has no
/// backup configured.
pub fn attach(backups: &Backups, store: &Arc<AuditStore>) {
    if let Some(repository) = backups.repository.clone() {
        let env = backups.env.clone();
        let topology = backups.topology.clone();
        let group = store.log().group;
        store.set_segment_source(Arc::new(BackupSegmentSource {
            env,
            topology,
            repository,
            group,
            manifest: Mutex::default(),
        }));
    }
}

impl BackupSegmentSource {
    /// Downloads the file of the segment that starts at leaf `first`.
    async fn read(&self, first: u64) -> BackupResult<Bytes> {
        let backup = self.repository.group(&self.topology.latest(), self.group).map_err(BackupError::Other)?;
        let cached = self.manifest.lock().clone();
        match read_listed_file(&backup, &cached, first).await {
            // The cached manifest may be outdated, because the file may have been added or replaced
            // since it was read.
            Err(BackupError::Missing(_) | BackupError::Other(_)) => {}
            read => return read,
        }

        let record = self.topology.bootstrap_record().expect("groups start after the record is known");
        // The leader may replace the full backup, including its manifest, after we have read the
        // head that refers to that manifest. Retry once, and report a second failure as temporary.
        let to_transient = |error| match error {
            BackupError::Missing(name) => BackupError::Unavailable(format!("{name} is missing, or was just replaced")),
            error => error,
        };
        let newest = match newest_manifest(&backup, Era::of(&record)).await {
            Err(BackupError::Missing(_)) => newest_manifest(&backup, Era::of(&record)).await.map_err(to_transient),
            read => read,
        };
        let newest = Arc::new(newest?);
        self.manifest.lock().clone_from(&newest);
        read_listed_file(&backup, &newest, first).await
    }
}

impl SegmentSource for BackupSegmentSource {
    fn clock(&self) -> &dyn Clock {
        &*self.env.clock
    }

    fn scope(&self) -> &Scope {
        &self.env.scope
    }

    fn fetch_file(&self, first: u64) -> BoxFuture<'_, io::Result<Bytes>> {
        let to_io_error = |error| match error {
            BackupError::Unavailable(_) | BackupError::KeyMissing { .. } => io::Error::new(STORE_UNAVAILABLE, error),
            _ => io::Error::other(error),
        };
        async move { self.read(first).await.map_err(to_io_error) }.boxed()
    }
}

/// The offload state of one log, which is kept between rounds. Its size is bounded by the number of
/// segments.
#[derive(Default)]
struct OffloadState {
    /// Segments whose file in the backup failed verification, each with the file's name and the
    /// time of the next attempt.
    backoffs: BTreeMap<u64, (String, Duration)>,
    /// The drop criteria that each offloaded segment was last checked against for expired bodies.
    expiry_checks: ExpiryChecks,
    /// Segments that have been recalled to the local disk to drop their expired bodies.
    recalled: BTreeSet<u64>,
}

/// Offloads the segments of this node's partitions. Runs until the node stops.
pub(super) async fn run(backups: &Backups) {
    let mut offload_states = BTreeMap::<GroupId, OffloadState>::new();
    loop {
        backups.env.clock.tick(interval()).await;
        offload_states.retain(|group, _| backups.replicas.partition(*group).is_some());
        for replica in backups.replicas.partitions() {
            let group = replica.group.id();
            replica.store.evict_unused_downloads();
            replica.store.recheck_unreadable().await;
            if let Err(error) = reconcile(backups, &replica, offload_states.entry(group).or_default()).await {
                metrics::counter!(FAILED_TOTAL).increment(1);
                tracing::warn!(partition = %group, %error, "failed to offload audit segments to the object store; \
                    will retry");
            }
        }
    }
}

/// Returns the local segments that are old enough to offload according to the home's and the
/// tenants' settings.
async fn due_segments(backups: &Backups, replica: &PartitionReplica) -> Vec<SegmentAge> {
    let settings = ObjectStoreAges::of(backups.topology.latest().tiers_of(replica.group.id()));
    let Some(default_ns) = settings.offload_ns() else { return Vec::new() };
    let (now_ns, applied_revision) = {
        let machine = replica.machine.lock();
        (machine.ledger.now_ns(), machine.ledger.control_revision())
    };
    let view = backups.storage.control_cache.view();
    // An outdated view may be missing a tenant's settings.
    if view.revision() < applied_revision {
        return Vec::new();
    }

    let ages = TierExitAges::warm(&view, default_ns);
    // A tenant can ask for its segments to be offloaded earlier than the home's default. Such
    // segments go to the cold tier, so ignore the request if that tier is disabled.
    let lowest_age_ns = if settings.cold_ns.is_some() { ages.lowest_age_ns() } else { default_ns };
    let candidates = replica.store.offloadable_before(now_ns.saturating_sub(lowest_age_ns));
    ages.due_segments(&backups.storage, &replica.store, now_ns, candidates).await
}

/// Offloads a segment that was just downloaded from the backup as `bytes`, if it is old enough.
/// This ensures that a restored cluster needs no more disk space than the original cluster.
pub(super) async fn offload_if_due(backups: &Backups, store: &AuditStore, first: u64, bytes: Bytes) {
    let Some(replica) = backups.replicas.partition(store.log().group) else { return };
    if due_segments(backups, &replica).await.iter().any(|segment| segment.first == first) {
        // Errors can be ignored here, because the next round retries and reports them.
        let _ = store.offload(first, bytes, &backups.replicas.drop_criteria(store), &*backups.env.clock).await;
    }
}

/// Offloads the segments of a log that are due. On the leader, it also recalls offloaded segments
/// that contain expired bodies.
async fn reconcile(
    backups: &Backups,
    replica: &PartitionReplica,
    offload_state: &mut OffloadState,
) -> BackupResult<()> {
    let group = replica.group.id();
    let store = &replica.store;
    let clock = &*backups.env.clock;
    let state = &backups.replicas.backup;
    let drop_criteria = backups.replicas.drop_criteria(store);
    let backup =
        backups.repository.as_ref().and_then(|repository| repository.group(&backups.topology.latest(), group).ok());
    let Some(backup) = backup else { return Ok(()) };
    if !drop_criteria.is_current() || state.require_backup_checked(group).is_err() {
        return Ok(());
    }

    // Select the offloaded segments that may have to be recalled, and then the local ones that are due.
    let is_leader = replica.leader_state().is_some();
    let mut segments = if is_leader { store.offloaded_with_expired(&drop_criteria) } else { Vec::new() };
    segments.retain(|first| !offload_state.expiry_checks.is_checked(*first, &drop_criteria));
    let due: BTreeSet<u64> = due_segments(backups, replica).await.iter().map(|segment| segment.first).collect();
    offload_state.recalled.retain(|first| due.contains(first));
    segments.extend(due);
    // Forget the failures of segments that no longer need to move, for example after a change of
    // leader. Those moves are never retried, so nothing else would clear the failures.
    store.retain_failed_offloads(&segments);
    if segments.is_empty() {
        return Ok(());
    }

    let manifest = manifest_for_moves(&backup, backups.era(), store, &segments).await?;
    for first in segments {
        let stored = manifest.segments.get(&first);
        let was_offloaded = store.is_offloaded(first);
        let local_rank = file_rank(store.seal_at(first).and_then(|seal| seal.warm));
        let is_backup_outdated = stored.is_none_or(|stored| stored.rank < local_rank);
        if is_leader && !was_offloaded && is_backup_outdated {
            state.request_base(group);
            continue;
        }

        // Offload only if the backup has the segment's file in warm-tier format. Also wait while
        // the backup's file has a higher rank than the local file, which means that the leader has
        // dropped more erased or expired bodies than this replica.
        let is_ready = |rank: u64| rank > 0 && (was_offloaded || rank <= local_rank);
        let Some(blob) = stored.filter(|stored| is_ready(stored.rank)).and_then(|stored| stored.file.as_ref()) else {
            continue;
        };
        let is_backing_off = offload_state
            .backoffs
            .get(&first)
            .is_some_and(|(name, retry_at)| *name == blob.name && clock.now() < *retry_at);
        if is_backing_off || (was_offloaded && offload_state.recalled.len() >= RECALLED_MAX) {
            continue;
        }

        offload_state.backoffs.remove(&first);
        let outcome = try_offload(backups, store, first, read_listed_file(&backup, &manifest, first).await).await;
        match &outcome {
            Err(error @ (BackupError::Missing(_) | BackupError::Unreadable(_))) if was_offloaded => {
                store.record_unreadable_backup(first, &error.to_string());
            }
            Err(error) => store.record_failed_offload(first, error.to_string()),
            Ok(_) => {}
        }
        // Upload the segment again only if the backup's copy is unreadable. An upload would not fix
        // a local error such as a full disk.
        if is_leader && !was_offloaded && matches!(outcome, Err(BackupError::Unreadable(_))) {
            state.request_upload(group, first);
        }
        match outcome {
            Ok(OffloadOutcome::Offloaded) => offload_state.expiry_checks.mark_checked(first, &drop_criteria),
            Ok(OffloadOutcome::Busy) => {}
            // The segment was recalled.
            Ok(OffloadOutcome::OnDisk) if was_offloaded => drop(offload_state.recalled.insert(first)),
            Err(error) if error.is_transient() => return Err(error),
            // The backup's file is unusable or has expired bodies. The backoff ends early if it is replaced.
            failed => {
                if let Err(error) = failed {
                    metrics::counter!(FAILED_TOTAL).increment(1);
                    tracing::error!(partition = %group, first, %error, "failed to offload an audit segment to the \
                        object store");
                }
                offload_state.backoffs.insert(first, (blob.name.clone(), clock.now() + interval() * BACKOFF_ROUNDS));
            }
        }
        RateLimit { clock, bytes_per_s: BYTES_PER_S }.throttle(blob.bytes as usize).await;
    }
    Ok(())
}

/// Reads the manifest that is needed to offload or recall `segments`. If that fails, records a
/// failed move for each of them.
async fn manifest_for_moves(
    backup: &GroupBackup,
    era: Era,
    store: &AuditStore,
    segments: &[u64],
) -> BackupResult<ManifestV1> {
    newest_manifest(backup, era).await.inspect_err(|error| {
        for first in segments {
            store.record_failed_offload(*first, error.to_string());
        }
    })
}

/// Result of an attempt to offload a segment.
enum OffloadOutcome {
    Offloaded,
    /// The file in the backup contains expired bodies. The segment stays on the local disk, or is
    /// recalled to it if it was already offloaded.
    OnDisk,
    /// The segment was busy. The next round tries again.
    Busy,
}

/// Tries to offload a segment, given the `file` that was downloaded from the backup. If the segment
/// is already offloaded and the file contains expired bodies, the segment is recalled instead.
async fn try_offload(
    backups: &Backups,
    store: &AuditStore,
    first: u64,
    file: BackupResult<Bytes>,
) -> BackupResult<OffloadOutcome> {
    let bytes = file?;
    let clock = &*backups.env.clock;
    match store.offload(first, bytes.clone(), &backups.replicas.drop_criteria(store), clock).await {
        Ok(true) => return Ok(OffloadOutcome::Offloaded),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            sometimes!(true, "a segment was busy when it was due to be offloaded");
            return Ok(OffloadOutcome::Busy);
        }
        Err(error) => return Err(error.into()),
        // The file contains expired bodies.
        Ok(false) => {}
    }
    if store.is_offloaded(first) {
        sometimes!(true, "an offloaded audit segment was fetched to remove expired bodies");
        store.install_file(first, bytes, clock).await?;
    }
    Ok(OffloadOutcome::OnDisk)
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::ops::Range;

    use nethical_audit::keys::Keyring;
    use nethical_audit_store::warm::TierStats;
    use nethical_env::{BackupStores, InlinePool, ObjectError, ObjectInfo, ObjectStorage};
    use nethical_fakes::MemoryDisk;
    use nethical_protocol::ids::LogId;

    use super::*;
    use crate::operations::backup::repository::BackupHeadId;
    use crate::runtime::live_keyring::LiveKeyring;
    use crate::runtime::options::BackupLocation;

    struct UnreachableStore;

    fn unavailable<T: Send + 'static>() -> BoxFuture<'static, Result<T, ObjectError>> {
        ready(Err(ObjectError::Unavailable("no response".to_owned()))).boxed()
    }

    impl ObjectStorage for UnreachableStore {
        fn put(&self, _: &str, _: Bytes) -> BoxFuture<'static, Result<(), ObjectError>> {
            unavailable()
        }

        fn get(&self, _: &str, _: Range<u64>) -> BoxFuture<'static, Result<Bytes, ObjectError>> {
            unavailable()
        }

        fn list(&self, _: &str) -> BoxFuture<'static, Result<Vec<ObjectInfo>, ObjectError>> {
            unavailable()
        }

        fn remove(&self, _: &str) -> BoxFuture<'static, Result<(), ObjectError>> {
            unavailable()
        }
    }

    #[tokio::test]
    async fn an_unreachable_object_store_is_reported_for_every_segment_that_is_due() {
        let stores = BackupStores { main: Arc::new(UnreachableStore), keys: None, homes: BTreeMap::new() };
        let location =
            BackupLocation { url: String::new(), region: String::new(), keys_url: None, home_urls: Vec::new() };
        let keyring = Keyring { first_key: [1; 32], ..Keyring::default() };
        let backup =
            Repository::new(stores, location, &LiveKeyring::new(keyring), Scope::new([1; 32]), Arc::new(InlinePool))
                .control();
        let era = Era { number: 1, first_head: BackupHeadId { era: 1, position: (0, 0), serial: 0 } };
        let log = LogId { group: backup.group, era: 1 };
        let store = AuditStore::open(Arc::new(MemoryDisk::new()), "test", log).await.expect("an empty log");

        let manifest = manifest_for_moves(&backup, era, &store, &[0, 256]).await;

        assert!(matches!(manifest, Err(BackupError::Unavailable(_))));
        let failed = TierStats::of(&[store]).failed;
        assert_eq!(failed.into_iter().map(|(_, first, _)| first).collect::<Vec<_>>(), [0, 256]);
    }
}
