//! Deletes the backup of removed partitions, while this node leads the control group.
//!
//! Such a backup contains key-encryption keys that no leader destroys any more, so erasures in the
//! partition's home are incomplete until it is gone. The backup of a lost partition is kept for a
//! restore for as long as a tenant uses that home.

use std::collections::BTreeSet;

use nethical_protocol::ids::GroupId;
use nethical_protocol::topology::Change;
use nethical_protocol::topology::removal::RemovedPartition;

use crate::control::state::home_dependents::HomeDependents;
use crate::operations::backup::repository::{BackupError, BackupResult, GroupBackup, PINS_DIR, Repository};
use crate::operations::backup::source::{SEGMENTS_DIR, STATE_DIR};
use crate::operations::backup::{Backups, writer};
use crate::operations::local_settings::agree_on_backup;
use crate::replicas::control_sync::change::submit_change;
use crate::replicas::control_sync::messages::ControlChangeV1;
use crate::replicas::leaders::local_control_leader;

/// Runs until the node stops.
pub(super) async fn run(backups: &Backups) {
    // The lost partitions whose backup is known to exist, and need not be listed again.
    let mut retained = BTreeSet::new();
    loop {
        backups.env.clock.tick(writer::INTERVAL).await;
        if local_control_leader(&backups.replicas).is_some()
            && backups.topology.bootstrap_record().is_some()
            && let Some(repository) = &backups.repository
        {
            purge_removed_partitions(backups, repository, &mut retained).await;
        }
    }
}

/// Runs one round over the removed partitions that may still be in the backup. Adds to `retained`
/// the lost partitions whose backup exists and is still needed.
async fn purge_removed_partitions(backups: &Backups, repository: &Repository, retained: &mut BTreeSet<GroupId>) {
    let view = backups.replicas.control_cache.view();
    let Some(topology) = view.topology() else { return };
    for removed in &topology.removed {
        // A replica that has not been deleted yet may still upload objects.
        if !removed.in_backup || !removed.storing_nodes.is_empty() {
            continue;
        }
        let is_needed = removed.is_lost && !HomeDependents::find(&view, topology, &removed.home).is_empty();
        // An empty listing does not prove that a store lacks the partition, because its volume may not be
        // mounted. Recording that would exclude the partition from every later restore.
        let is_covered = topology.home(&removed.home).is_some_and(|home| repository.location.covers(&home.spec));
        if is_needed && (is_covered || retained.contains(&removed.group)) {
            continue;
        }
        // `nethical status` reports settings that differ.
        if !agree_on_backup(&backups.env, &backups.rpc, topology).await {
            return;
        }
        match purge_partition(backups, repository, removed, is_needed).await {
            Ok(true) => {}
            Ok(false) => {
                retained.insert(removed.group);
            }
            Err(error) => {
                tracing::warn!(partition = %removed.group, %error, "failed to delete the backup of a removed \
                    partition; will retry");
            }
        }
    }
}

/// Deletes a partition's objects, and records that the backup has none. Returns `false`, and deletes
/// nothing, if the partition `is_needed` and has keys in the backup.
async fn purge_partition(
    backups: &Backups,
    repository: &Repository,
    removed: &RemovedPartition,
    is_needed: bool,
) -> BackupResult<bool> {
    let stores = repository.removed_group(removed.group, &removed.home);
    let record = backups.bootstrap_record();
    for backup in &stores {
        let owners = repository.owners(Some(backup), &*backups.env.clock).await?;
        owners.check(record.cluster_id, &record.topology)?;
        owners.check_claimed()?;
        if is_needed && !backup.kek_ids().await?.is_empty() {
            return Ok(false);
        }
    }
    if !is_needed {
        for backup in &stores {
            delete_objects(backup).await?;
        }
    }

    let deleted = ControlChangeV1::Topology(Change::BackupDeleted { group: removed.group });
    Box::pin(submit_change(&backups.control, deleted)).await.map_err(|problem| BackupError::Other(problem.detail))?;
    Ok(true)
}

async fn delete_objects(backup: &GroupBackup) -> BackupResult<()> {
    for number in backup.kek_ids().await? {
        backup.remove_kek(number).await?;
    }
    for directory in ["heads", PINS_DIR, STATE_DIR, SEGMENTS_DIR] {
        for name in backup.data.list(directory).await? {
            backup.data.remove(&format!("{directory}/{name}")).await?;
        }
    }
    Ok(())
}
