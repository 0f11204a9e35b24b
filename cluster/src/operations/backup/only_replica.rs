//! Recovers the audit records that the only replica of a log has lost, so that it can decide again.
//!
//! The backup has the records of a log's open segment only as a base and the Raft entries after it. They are
//! therefore recomputed by a replay, as in a restore. [`nethical_audit_store::only_replica`] describes the
//! other sources.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nethical_audit_store::damage::MissingRecords;
use nethical_audit_store::host::RawRecord;
use nethical_audit_store::{AuditStore, remove_log_files};
use nethical_env::{Disk, Subdirectory};
use nethical_protocol::api::LostRecords;
use nethical_protocol::topology::Change;
use nethical_protocol::topology::restore::ReplacedRecords;

use crate::operations::backup::Backups;
use crate::operations::backup::repository::{BackupError, BackupResult};
use crate::operations::backup::source::{read_file, replay_state};
use crate::replicas::control_sync::change::submit_change;
use crate::replicas::control_sync::messages::ControlChangeV1;

/// Interval between checks for missing records.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between attempts for one log.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of ranges in one change of the topology.
const RANGES_PER_CHANGE_MAX: usize = 64;
/// Directory for the files of a replay.
const SCRATCH_DIR: &str = "replay";

/// Recovers the missing records of every log of which this node is the only replica. Runs until the node
/// stops.
pub async fn run(backups: Arc<Backups>) {
    let clock = &backups.env.clock;
    let mut retry_at = BTreeMap::new();
    loop {
        clock.tick(POLL_INTERVAL).await;
        for store in backups.replicas.audit_stores() {
            let group = store.log().group;
            if retry_at.get(&group).is_some_and(|at| clock.now() < *at) {
                continue;
            }
            // Anyone with access to the disk can write a placeholder, which must not hide a record silently.
            let mut result = record_loss(&backups, &store.initial_placeholders()).await;
            if let Some(missing) = store.missing_records().filter(|missing| missing.is_only_replica) {
                result = recover(&backups, &store, missing).await;
                retry_at.insert(group, clock.now() + RETRY_INTERVAL);
            }
            if let Err(reason) = result {
                tracing::error!(partition = %group, "cannot recover lost audit records: {reason}");
                retry_at.insert(group, clock.now() + RETRY_INTERVAL);
            }
        }
    }
}

async fn recover(backups: &Backups, store: &AuditStore, missing: MissingRecords) -> Result<(), String> {
    let MissingRecords { group, first, last, .. } = missing;
    let (from_backup, backup_error) = match read_from_backup(backups, store, missing).await {
        Ok(records) => (records, None),
        Err(error) => (Vec::new(), Some(error)),
    };
    let recovered = store.recover_gap(first, from_backup).await.map_err(|error| error.to_string())?;
    if recovered.lost.is_empty() {
        tracing::warn!(partition = %group, first, last, "recovered all lost audit records");
        store.write_recovered(recovered);
        return Ok(());
    }

    // A placeholder is permanent, so it must not replace a record that the backup may still provide.
    match backup_error {
        Some(error) if error.is_transient() => {
            return Err(format!("{error}; to continue without them, restart this node without a backup"));
        }
        Some(error) => tracing::warn!(partition = %group, %error, "cannot read lost audit records from the backup"),
        None => {}
    }
    record_loss(backups, &recovered.lost).await?;
    store.write_recovered(recovered);
    Ok(())
}

/// Adds placeholders to the topology, from which queries, statistics and reports learn that they are incomplete.
async fn record_loss(backups: &Backups, placeholders: &[LostRecords]) -> Result<(), String> {
    let topology = backups.topology.latest();
    let at_ns = backups.env.clock.wall_ns();
    let mut ranges = Vec::new();
    for records in placeholders.iter().filter(|records| !topology.was_replaced(records)) {
        ranges.push(ReplacedRecords { records: *records, at_ns });
    }
    for batch in ranges.chunks(RANGES_PER_CHANGE_MAX) {
        let change = ControlChangeV1::Topology(Change::RecordsReplaced(batch.to_vec()));
        submit_change(&backups.control, change).await.map_err(|problem| problem.detail)?;
    }
    for range in ranges {
        tracing::error!("{}", range.records);
    }
    Ok(())
}

/// Returns the leading part of the `missing` records that the backup has.
async fn read_from_backup(
    backups: &Backups,
    store: &AuditStore,
    missing: MissingRecords,
) -> BackupResult<Vec<RawRecord>> {
    let Some(repository) = &backups.repository else { return Ok(Vec::new()) };
    let backup = repository.group(&backups.topology.latest(), missing.group).map_err(BackupError::Other)?;
    let Some((_, head)) = backup.newest_head(backups.era()).await? else { return Ok(Vec::new()) };

    let clock = &*backups.env.clock;
    let scratch: Arc<dyn Disk> = Arc::new(Subdirectory::new(backups.env.disk.clone(), SCRATCH_DIR));
    let read = async {
        let supported = backups.options.release.versions;
        let replay = replay_state(&repository.cluster, &backup, store.log().era, &head, supported, &scratch, clock);
        let (replayed, manifest) = Box::pin(replay).await?;
        for (first, segment) in &manifest.segments {
            if *first <= missing.last && segment.next > missing.first {
                replayed.store.install_file(*first, read_file(&backup, segment).await?, clock).await?;
            }
        }
        let end = head.summary.tree.0.min(missing.last + 1);
        Ok(replayed.read_tail(missing.first, end).await?.records)
    };
    let records = read.await;
    remove_log_files(&*scratch, store.log()).await?;
    records
}
