//! Downloads data from the backup on a running node: the initial state of a restored cluster, and
//! audit segment files that are missing or corrupt locally.

use std::sync::Arc;

use nethical_audit_store::AuditStore;
use nethical_audit_store::backup::Seed;
use nethical_protocol::ids::GroupId;
use nethical_protocol::sometimes;

use crate::backup::Backups;
use crate::backup::offload::offload_if_due;
use crate::backup::repository::{BackupError, BackupResult, GroupBackup, ManifestV1, Repository};
use crate::backup::source::{read_base, read_file};
use crate::runtime::backup_state::{BackupCheck, CATALOG_CHECK};

fn other(why: &str) -> BackupError {
    BackupError::Other(why.to_owned())
}

fn repository(backups: &Backups) -> BackupResult<&Repository> {
    backups.repository.as_ref().ok_or_else(|| other("cannot read the backup: backup.url is not set on this node"))
}

fn backup_of(backups: &Backups, group: GroupId) -> BackupResult<GroupBackup> {
    repository(backups)?.group(&backups.topology.now(), group).map_err(BackupError::Other)
}

/// If this node belongs to a restored cluster and has no bootstrap record yet, reads the record
/// from the backup's catalog.
pub(super) async fn bootstrap_record(backups: &Backups) {
    let state = &backups.replicas.backup;
    let Some(cluster_id) = backups.options.restored else { return };
    if backups.topology.bootstrap_record().is_some() || state.restored_record.get().is_some() {
        state.set_backup_check(CATALOG_CHECK, BackupCheck::Cleared);
        return;
    }
    let read = async {
        let catalog = repository(backups)?.catalog().await?.filter(|catalog| catalog.record.cluster_id == cluster_id);
        catalog.ok_or_else(|| {
            other(
                "cannot load this node's data: this node was created by a restore, but not by the latest restore of \
                 this backup; run `nethical init --restore` again",
            )
        })
    };
    match read.await {
        Ok(catalog) => drop(state.restored_record.set(catalog.record)),
        Err(error) => drop(state.set_backup_check(CATALOG_CHECK, BackupCheck::Pending(error.to_string()))),
    }
}

/// Downloads the initial state of a Raft group in a restored cluster. Returns the state machine's
/// snapshot and the data needed to continue the audit log. Also saves the group's key-encryption
/// keys on this node.
///
/// # Errors
/// Fails if the backup cannot be read. It also fails if the group has already run since the
/// restore, because starting from the initial state again would fork its log.
pub async fn first_state(backups: &Backups, group: GroupId) -> BackupResult<(Seed, Vec<u8>)> {
    let backup = backup_of(backups, group)?;
    let newest = backup.newest(backups.era()).await?;
    let (_, head) = newest.filter(|(id, _)| *id == backups.era().first_head).ok_or_else(|| {
        other(
            "all disks are empty, and the restored state is out of date because the cluster has run since the \
            restore; run `nethical init --restore` again",
        )
    })?;
    let (_, seed, snapshot) = read_base(&backup, &head.base).await?;
    for number in head.summary.rings {
        backups.keys.ring_keys.put(backup.ring(number).await?).await?;
    }
    Ok((seed, snapshot))
}

/// Replaces a log's missing and corrupt segments with the files from the backup, newest first.
/// Returns `false` if any segment still needs to be fetched.
pub(super) async fn segments(backups: &Backups, store: &Arc<AuditStore>) -> BackupResult<bool> {
    let group = store.log().group;
    let lacking = store.missing_files();
    if lacking.is_empty() {
        return Ok(true);
    }
    let Ok(backup) = backup_of(backups, group) else { return Ok(true) };
    let Some((_, head)) = backup.newest(backups.era()).await? else { return Ok(false) };
    let manifest: ManifestV1 = backup.data.read(&head.base.manifest).await?;
    for first in lacking {
        let file = match manifest.segments.get(&first) {
            Some(segment) => read_file(&backup, segment).await,
            None => Err(other("the audit log file has not been backed up yet")),
        };
        let why = match file {
            Ok(file) => match store.install_file(first, file.clone(), &*backups.env.clock).await? {
                true => {
                    sometimes!(true, "an audit segment was fetched from the backup");
                    offload_if_due(backups, store, first, file).await;
                    continue;
                }
                false => other("the audit log file from the backup could not be installed on this node"),
            },
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => error,
        };
        tracing::warn!(partition = %group, first, %why, "failed to fetch an audit segment from the backup");
        store.stop_awaiting(first);
    }
    Ok(store.missing_files().is_empty())
}
