//! Operations on a backup that do not need a running node: replaying it, verifying it, and saving
//! the data directory of a stopped node into it. To *replay* a Raft group's backup is to rebuild
//! the group's state by loading the snapshot and applying the Raft entries that follow it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;

use nethical_audit::keys::recovery::RecoveryKey;
use nethical_audit::keys::shared::KeyRecord;
use nethical_audit_store::AuditStore;
use nethical_env::{BlockingPool, Clock, Disk, Scope};
use nethical_ledger::command::{CommandV1, EntryV1, HeaderV1};
use nethical_protocol::api::LostRecords;
use nethical_protocol::ids::{ControlRevision, GroupId, NodeId};
use nethical_protocol::topology::Topology;
use nethical_protocol::version::VersionRange;
use nethical_raft::log_store::{LogStore, is_blank};
use nethical_raft::repair::Salvage;
use nethical_raft::snapshot::{AuditFlushBarrier, SnapshotStore};
use nethical_raft::types::term_of;
use nethical_raft::wal::{Recovered, RecoveredGroup, Wal, WalOptions};

use crate::control::state::ControlMachine;
use crate::control::state::view::ControlView;
use crate::decide::kek_store::KekStore;
use crate::operations::backup::reapply;
use crate::operations::backup::repository::{
    BackupError, BackupHeadId, BackupHeadV1, BackupResult, CatalogV1, Era, GroupBackup, ManifestV1, Repository,
};
use crate::operations::backup::source::{self, ReplicaState, StateMachine, read_file};
use crate::replicas::control_sync::propagate::updates_after;
use crate::runtime::live_keyring::LiveKeyring;
use crate::runtime::{bootstrap, identity, topology};

/// Maximum number of replay attempts per Raft group. A replay has to be repeated if a running
/// leader replaces the base (the full backup that the replay starts from) in the meantime.
const ATTEMPTS_MAX: usize = 4;

/// The resources that a CLI command needs to work on a backup.
pub struct OfflineBackup {
    /// The backup to work on.
    pub repository: Repository,
    /// The keyring that `repository` uses. It gains the keys that are recovered from the backup.
    pub keyring: Arc<LiveKeyring>,
    /// Opens the keys that the cluster generated after the keyring was copied.
    pub recovery_key: Option<RecoveryKey>,
    /// The cluster versions that this binary supports.
    pub supported: VersionRange,
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// Spawns tasks and provides random numbers.
    pub scope: Scope,
    /// The thread pool for CPU-intensive work.
    pub pool: Arc<dyn BlockingPool>,
    /// An empty scratch directory for replays. For [`OfflineBackup::save`], this is the node's data
    /// directory instead.
    pub disk: Arc<dyn Disk>,
}

/// The state of a group after its whole backup has been replayed.
pub struct ReplayedGroup {
    /// The replayed state machine and audit log.
    pub source: ReplicaState,
    /// The head (root object) of the backup that was replayed.
    pub head: BackupHeadV1,
    /// The list of closed segments. Their files have not been loaded into the audit log.
    pub manifest: ManifestV1,
}

/// The replayed control group and the information derived from it.
pub struct ReplayedControl {
    /// The backup's catalog for the newest era.
    pub catalog: CatalogV1,
    /// The result of replaying the control group.
    pub replayed: ReplayedGroup,
    /// The control group's state machine.
    pub machine: Arc<parking_lot::Mutex<ControlMachine>>,
    /// The topology of the replayed state.
    pub topology: Topology,
    /// Present if the control group was replayed at an earlier restore point.
    pub(super) point: Option<Box<RestorePoint>>,
}

/// What the restore of an earlier point needs besides the control group's state at that point.
pub(super) struct RestorePoint {
    /// The pinned head of each partition.
    pub heads: BTreeMap<GroupId, BackupHeadV1>,
    /// The control group's newest head.
    pub newest_head: BackupHeadV1,
    /// The newest usable control state.
    pub newest_view: ControlView,
    /// The topology of `newest_view`, including the lost partitions that can be restored.
    pub newest_topology: Topology,
    /// The time up to which `newest_view` is complete, in nanoseconds since the Unix epoch.
    pub reapplied_until_ns: u64,
    /// Present if `newest_view` comes from a pin.
    pub fallback: Option<Fallback>,
    /// The reasons why changes in `newest_view` could not be reapplied.
    pub refusals: Vec<String>,
    /// Describes the issuers, channels and keys that were removed from the point.
    pub removed: Vec<String>,
}

/// A group whose newest state is damaged, so that a restore to an earlier point took the
/// revocations and holds from the group's newest usable pin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Fallback {
    /// The id of the group.
    pub partition: GroupId,
    /// Why the newest state could not be replayed.
    pub reason: String,
    /// The time of the pin, in nanoseconds since the Unix epoch. Later revocations and holds are lost.
    pub from_ns: u64,
    /// The time of the damaged state, in nanoseconds since the Unix epoch.
    pub until_ns: u64,
}

impl ReplayedControl {
    pub(super) fn new(catalog: CatalogV1, replayed: ReplayedGroup) -> Self {
        let StateMachine::Control(machine) = replayed.source.machine.clone() else { unreachable!("it is group 1") };
        let changed = machine.lock().state.topology().cloned();
        let topology = changed.unwrap_or_else(|| catalog.record.topology.clone());
        Self { catalog, replayed, machine, topology, point: None }
    }

    /// Returns the topology of the cluster that wrote the backup last. It differs from
    /// [`ReplayedControl::topology`] at an earlier restore point.
    pub fn newest_topology(&self) -> &Topology {
        self.point.as_ref().map_or(&self.topology, |point| &point.newest_topology)
    }
}

/// The result of verifying or saving the backup of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct GroupReport {
    /// The id of the group.
    pub partition: GroupId,
    /// Number of entries in the group's audit log in the backup.
    pub entries: u64,
    /// A human-readable description of the result.
    pub result: String,
    /// `false` if the group cannot be fully restored from the backup, apart from accepted losses.
    pub ok: bool,
}

impl GroupReport {
    fn failed(partition: GroupId, error: &BackupError) -> Self {
        Self { partition, entries: 0, result: error.to_string(), ok: false }
    }
}

pub(super) fn other_error(reason: impl Into<String>) -> BackupError {
    BackupError::Other(reason.into())
}

impl OfflineBackup {
    /// Reads the backup's catalog for the newest era.
    ///
    /// # Errors
    /// Fails if any of the stores does not respond, or if there is no backup of this cluster.
    pub async fn catalog(&self) -> BackupResult<CatalogV1> {
        self.repository.owners(None, &*self.clock).await?;

        let Repository { cluster, location, .. } = &self.repository;
        let no_backup = || other_error(format!("{} has no backup of a cluster named {cluster:?}", location.url));
        let catalog = self.repository.catalog().await?.ok_or_else(no_backup)?;
        self.recover_keys(&self.repository.key_records().await?);
        Ok(catalog)
    }

    /// Adds the keys in `records` to the in-memory keyring, as far as they can be decrypted.
    fn recover_keys<'a>(&self, records: impl IntoIterator<Item = &'a KeyRecord>) {
        for record in records {
            self.keyring.update_in_memory(|shared| shared.recover(record, self.recovery_key.as_ref()));
        }
    }

    /// Replays a Raft group's newest backup, and checks that the resulting state matches the
    /// summary in the backup's head (its root object). If `should_read_files` is set, every segment
    /// file is also downloaded. Returns `None` if the group has no backup.
    pub(super) async fn replay(
        &self,
        backup: &GroupBackup,
        catalog: &CatalogV1,
        should_read_files: bool,
    ) -> BackupResult<Option<ReplayedGroup>> {
        let era = Era::of(&catalog.record);
        let lost = catalog.record.topology.lost_records(&[backup.group], 0);
        let mut attempts = 0;
        loop {
            let Some((_, head)) = backup.newest_head(era).await? else { return Ok(None) };
            if head.cluster_id != catalog.record.cluster_id {
                return Err(other_error(format!(
                    "the backup of partition {} belongs to a different cluster",
                    backup.group
                )));
            }
            let base = head.base.clone();
            attempts += 1;
            let replayed =
                self.replay_head(backup, catalog.record.topology.era(), head, should_read_files, &lost).await;

            // A running leader deletes the objects of a base after it has written a new one.
            let should_retry = matches!(replayed, Err(BackupError::Missing(_)))
                && attempts < ATTEMPTS_MAX
                && backup.newest_head(era).await?.is_some_and(|(_, latest)| latest.base != base);
            if !should_retry {
                return replayed.map(Some);
            }
        }
    }

    /// Replays a head, and checks that its key-encryption keys are readable. If `should_read_files`
    /// is set, also checks the segment files, except for those in `lost`, whose loss was accepted.
    async fn replay_head(
        &self,
        backup: &GroupBackup,
        era: u32,
        head: BackupHeadV1,
        should_read_files: bool,
        lost: &[LostRecords],
    ) -> BackupResult<ReplayedGroup> {
        let replayed = Box::pin(self.replay_state(backup, era, head)).await?;
        for kek_id in &replayed.head.summary.kek_ids {
            backup.kek(*kek_id).await?;
        }
        for (first, segment) in &replayed.manifest.segments {
            if should_read_files && lost.iter().all(|range| range.first != *first) {
                read_file(backup, segment).await?;
            }
        }
        Ok(replayed)
    }

    /// Replays a head without reading its key-encryption keys or segment files.
    pub(super) async fn replay_state(
        &self,
        backup: &GroupBackup,
        era: u32,
        head: BackupHeadV1,
    ) -> BackupResult<ReplayedGroup> {
        let cluster = &self.repository.cluster;
        let (source, manifest) =
            source::replay_state(cluster, backup, era, &head, self.supported, &self.disk, &*self.clock).await?;
        // The control state may already use a key with which no object has been written yet.
        if let StateMachine::Control(machine) = &source.machine {
            self.recover_keys(machine.lock().state.key_records());
        }
        Ok(ReplayedGroup { source, head, manifest })
    }

    /// Replays the control group.
    pub async fn replay_control(&self, should_read_files: bool) -> BackupResult<ReplayedControl> {
        let catalog = self.catalog().await?;
        let replayed = self.replay(&self.repository.control(), &catalog, should_read_files).await?;
        let replayed = replayed.ok_or_else(|| {
            other_error(
                "the backup does not contain the control group, which stores the \
            cluster's configuration",
            )
        })?;
        Ok(ReplayedControl::new(catalog, replayed))
    }

    /// Builds the full view of the control state, including all names. This decrypts the key of
    /// every tenant.
    pub(super) fn control_view(&self, machine: &ControlMachine) -> BackupResult<ControlView> {
        reapply::control_view(&machine.state, &self.keyring.latest())
    }

    /// Verifies the backup without modifying it. This replays every group as a restore would, and
    /// also downloads every segment. Segments whose loss was accepted in a restore are named in the
    /// report, but do not fail it.
    ///
    /// # Errors
    /// Fails if a store is unavailable, or if the control group's backup cannot be read. Other
    /// failures of individual partitions are returned in the reports.
    pub async fn verify(&self) -> BackupResult<Vec<GroupReport>> {
        let ReplayedControl { catalog, replayed, machine, topology, .. } = self.replay_control(true).await?;
        let view = self.control_view(&machine.lock())?;
        let report = |partition, verified: BackupResult<u64>| match verified {
            Ok(entries) => {
                let lost = catalog.record.topology.lost_records(&[partition], 0);
                let result = lost.iter().fold("verified".to_owned(), |result, lost| format!("{result}; {lost}"));
                GroupReport { partition, entries, result, ok: true }
            }
            Err(error) => GroupReport::failed(partition, &error),
        };
        let mut reports = vec![report(GroupId::CONTROL, Ok(replayed.head.summary.tree.0))];

        let restorable = topology.with_restorable_partitions();
        for group in restorable.partitions() {
            let verified = async {
                let backup = self.repository.group(&restorable, group).map_err(other_error)?;
                let replayed = self.replay(&backup, &catalog, true).await?;
                let summary = replayed.ok_or_else(|| other_error("the partition has no backup"))?.head.summary;
                // Read the head of the control group's backup again, because a running cluster may
                // have written a newer head since the replay.
                let newest = self.repository.control().newest_head(Era::of(&catalog.record)).await?;
                let is_ahead = newest.is_none_or(|(_, control)| control.summary.revision < summary.revision);
                // A restore gives a lost partition the configuration of another partition.
                let is_behind = summary.revision < view.revision() && updates_after(&view, summary.revision).is_none();
                if is_ahead || (is_behind && !topology.is_lost(group)) {
                    return Err(revision_mismatch_error(group, summary.revision));
                }
                Ok(summary.tree.0)
            };
            match verified.await {
                Err(error @ BackupError::Unavailable(_)) => return Err(error),
                verified => reports.push(report(group, verified)),
            }
        }

        for lost in topology.lost_partitions().filter(|lost| !lost.in_backup) {
            let result = "lost, and not in the backup".to_owned();
            reports.push(GroupReport { partition: lost.group, entries: 0, result, ok: true });
        }
        self.repository.check_key_records().await?;
        Ok(reports)
    }

    /// Saves each replica in a stopped node's data directory to the backup, if the replica is newer
    /// than the backup.
    ///
    /// All entries in the Raft log are saved, because a follower cannot know which of its last
    /// entries were committed. Nothing is deleted from the backup.
    ///
    /// # Errors
    /// Fails if the data directory cannot be opened, or if the store contains the backup of a
    /// different cluster.
    pub async fn save(&self, node: NodeId) -> BackupResult<Vec<GroupReport>> {
        let record = bootstrap::read(&*self.disk).await?.ok_or_else(|| {
            other_error(
                "there is nothing to back up: the data \
            directory is empty",
            )
        })?;
        let owners = self.repository.owners(Some(&self.repository.control()), &*self.clock).await?;
        owners.check(record.cluster_id, &record.topology)?;
        match self.repository.catalog().await? {
            Some(catalog) if catalog.record.cluster_id != record.cluster_id => {
                let [backup_id, node_id] =
                    [&catalog.record, &record].map(|record| identity::short_id(&record.cluster_id));
                return Err(other_error(format!(
                    "the backup belongs to cluster {backup_id}, but this node's data belongs to \
                    cluster {node_id}"
                )));
            }
            Some(_) => {}
            None => drop(self.repository.put_catalog(&record, self.clock.wall_ns()).await?),
        }
        self.recover_keys(&self.repository.key_records().await?);

        // Collect the node's replicas: those with an intact Raft log, and those with salvaged records.
        let options = WalOptions::new(Arc::new(|_| {}), self.clock.clone());
        let opened = Wal::open(self.disk.clone(), self.scope.clone(), options).await;
        let (wal, mut recovered) = opened.map_err(|error| other_error(error.to_string()))?;
        let salvaged = if recovered.has_lost_data() { Salvage::from_corrupt_log(&*self.disk).await? } else { None };
        let mut salvaged = salvaged.unwrap_or_default();
        for group in Salvage::list_groups(&*self.disk).await? {
            salvaged.insert(group, Salvage::load(&*self.disk, group).await.ok().flatten().unwrap_or_default());
        }
        // Also look for replicas in the node's identity file. A replica whose Raft log is missing
        // was not found above, but may still have a snapshot. Ignore errors, so that a corrupt
        // identity file does not prevent the other replicas from being saved.
        let identity = identity::Identity::load(&self.disk, node, &self.keyring.latest()).await;
        for group in identity.iter().flat_map(identity::Identity::live_groups) {
            if !recovered.groups.contains_key(&group) {
                salvaged.entry(group).or_default();
            }
        }
        recovered.groups.retain(|_, log| !is_blank(log));
        recovered.groups.extend(salvaged.keys().map(|group| (*group, RecoveredGroup::default())));

        // A replica that has diverged from the others must not replace their backup.
        let has_diverged = |group: &GroupId| identity.as_ref().is_ok_and(|identity| identity.has_diverged(*group));
        let diverged: Vec<GroupId> = recovered.groups.keys().copied().filter(has_diverged).collect();
        recovered.groups.retain(|group, _| !diverged.contains(group));

        let stopped_node = StoppedNode {
            offline: self,
            cluster_id: record.cluster_id,
            era: Era::of(&record),
            topology: topology::load(&*self.disk).await?.unwrap_or(record.topology),
            kek_store: KekStore::open(self.disk.clone(), self.scope.clone(), &self.keyring.latest(), node).await?,
            wal,
            recovered,
            salvaged,
        };

        // The control group sorts first, and must be saved first. A partition's backup must not depend
        // on configuration changes that are missing from the control group's backup.
        let groups =
            stopped_node.recovered.groups.keys().map(|group| (*group, stopped_node.store_url(*group))).collect();
        let mut reports = save_each(groups, |group| stopped_node.save(group)).await;
        let skipped = other_error("not saved, because this replica differs from the other replicas");
        reports.extend(diverged.into_iter().map(|group| GroupReport::failed(group, &skipped)));
        Ok(reports)
    }
}

/// Saves the groups in order. Each group is listed with the URL of its store. Once a store has been
/// unavailable, its remaining groups fail immediately instead of each waiting for a timeout.
async fn save_each<F>(groups: Vec<(GroupId, Option<String>)>, save: impl Fn(GroupId) -> F) -> Vec<GroupReport>
where
    F: Future<Output = BackupResult<GroupReport>>,
{
    let mut outages: BTreeMap<Option<String>, BackupError> = BTreeMap::new();
    let mut reports = Vec::new();
    for (group, url) in groups {
        let saved = match outages.get(&url).cloned() {
            Some(outage) => Err(outage),
            None => save(group).await,
        };
        if let Err(outage @ BackupError::Unavailable(_)) = &saved {
            outages.insert(url, outage.clone());
        }
        reports.push(saved.unwrap_or_else(|error| GroupReport::failed(group, &error)));
    }
    reports
}

/// Returns the error for a partition that has applied a configuration change that is missing from
/// the control group's backup.
pub(super) fn revision_mismatch_error(group: GroupId, revision: ControlRevision) -> BackupError {
    other_error(format!(
        "partition {group} has applied configuration changes up to revision {revision}, but the control group's \
         backup ends before that revision; run `nethical backup save` on the other surviving nodes"
    ))
}

/// The opened data directory of a stopped node.
struct StoppedNode<'a> {
    offline: &'a OfflineBackup,
    cluster_id: [u8; 32],
    era: Era,
    topology: Topology,
    kek_store: KekStore,
    wal: Wal,
    recovered: Recovered,
    /// For each group whose Raft log is corrupt, the intact records that could be salvaged.
    salvaged: BTreeMap<GroupId, Salvage>,
}

impl StoppedNode<'_> {
    /// Returns the URL of the store for a partition's home. Returns `None` for the control group, and
    /// for a partition whose home must first be looked up in the control group's backup.
    fn store_url(&self, group: GroupId) -> Option<String> {
        let location = &self.offline.repository.location;
        let home = &self.topology.home_of(group)?.spec.name;
        let home_url = location.home_urls.iter().find(|(name, _)| name == home);
        Some(home_url.map_or(&location.url, |(_, url)| url).clone())
    }

    /// Writes one replica to the backup as a new base, unless the backup is at least as recent.
    async fn save(&self, group: GroupId) -> BackupResult<GroupReport> {
        let OfflineBackup { repository, clock, pool, .. } = self.offline;
        let era = self.era;
        let backup = if group.is_partition() && self.topology.placement(group).is_none() {
            // The node's topology file is outdated or corrupt. Look up the partition's home in the
            // control group's backup instead.
            let control = Box::pin(self.offline.replay_control(false)).await?;
            repository.group(&control.topology, group)
        } else {
            repository.group(&self.topology, group)
        };
        let backup = backup.map_err(other_error)?;
        let owners = repository.owners(Some(&backup), &**clock).await?;
        owners.check(self.cluster_id, &self.topology)?;
        owners.claim(self.cluster_id).await?;

        let control = repository.control().newest_head(era).await?;
        let revision_max = control.map(|(_, head)| head.summary.revision).unwrap_or_default();
        let (source, truncation_reason) = self.replay(group, revision_max).await?;
        let summary = source.summary();
        let newest = backup.newest_head(era).await?;

        if let Some((_, head)) = newest.as_ref().filter(|(id, _)| id.position >= summary.position) {
            let result = "the backup already contains this data".to_owned();
            return Ok(GroupReport { partition: group, entries: head.summary.tree.0, result, ok: true });
        }
        if group.is_partition() && summary.revision > revision_max {
            return Err(revision_mismatch_error(group, summary.revision));
        }
        // This replica's last Raft entry is newer than the backup's, so the replica should contain
        // every entry that was committed earlier. If it is missing entries that a leader backed up,
        // its data directory must have been rolled back.
        if let Some(id) = backup.heads(era).await?.into_iter().rfind(|id| id.serial != BackupHeadId::SAVED_SERIAL)
            && source.is_behind(&backup.head(id).await?.summary).await
        {
            return Err(other_error("the data directory is older than the backup"));
        }

        let mut manifest = match &newest {
            Some((_, head)) => {
                ManifestV1::none_if_lost(backup.data.read(&head.base.manifest).await)?.unwrap_or_default()
            }
            None => ManifestV1::default(),
        };
        let base = source.write_base(&backup, era.number, &mut manifest, &**clock, &**pool).await?;
        for kek_id in &summary.kek_ids {
            let key = self.kek_store.find(group, *kek_id).ok_or_else(|| {
                other_error("cannot back up the partition: one of its key-encryption keys is not on this node")
            })?;
            backup.put_kek(*kek_id, key).await?;
        }

        // This replica may have been lagging behind its leader for an unknown time. The backup is
        // therefore only known to be complete up to the timestamp of the replica's last entry, and
        // not up to the current time.
        let at_ns = newest.map_or(0, |(_, head)| head.at_ns).max(source.now_ns());
        let id = BackupHeadId { era: era.number, position: summary.position, serial: BackupHeadId::SAVED_SERIAL };
        let entries = summary.tree.0;
        backup
            .put_head(id, &BackupHeadV1 { cluster_id: self.cluster_id, summary, at_ns, base, batches: Vec::new() })
            .await?;

        let mut remark =
            truncation_reason.map(|reason| format!(", except for the end of the log: {reason}")).unwrap_or_default();
        let missing = manifest.segments.values().filter(|segment| segment.file.is_none()).count();
        if missing > 0 {
            remark += &format!(
                "; {missing} segments of the audit log have no intact copy on this disk or in the \
                backup"
            );
        }
        Ok(GroupReport { partition: group, entries, result: format!("saved{remark}"), ok: true })
    }

    /// Replays a replica's snapshot and Raft log in memory. If the end of the log could not be
    /// replayed, the reason is returned along with the state. A partition's replay stops before the
    /// first entry that applies a control revision above `revision_max`.
    async fn replay(
        &self,
        group: GroupId,
        revision_max: ControlRevision,
    ) -> BackupResult<(ReplicaState, Option<String>)> {
        let OfflineBackup { repository, clock, pool, disk, .. } = self.offline;
        let store = AuditStore::open(disk.clone(), &repository.cluster, self.topology.log(group)).await?;
        let source = ReplicaState::new(&repository.cluster, store, self.offline.supported)?;
        let no_barrier: AuditFlushBarrier = Arc::new(|_| Box::pin(async { Ok(()) }));
        let snapshot = SnapshotStore::new(disk.clone(), clock.clone(), pool.clone(), group, no_barrier).load().await?;
        let mut next_index = 0;
        if let Some((snapshot, last)) = snapshot.and_then(|stored| Some((stored.snapshot, stored.meta.last_log_id?))) {
            source.with_machine(|machine| {
                machine.restore(&snapshot).map(|()| machine.advance_to(term_of(&last), last.index))
            })?;
            next_index = last.index + 1;
        }

        let log = LogStore::new(self.wal.clone(), group, self.recovered.groups.get(&group))?;
        let salvage = self.salvaged.get(&group);
        let commands = match salvage {
            Some(salvage) => salvage.commands(next_index)?,
            None if log.last_index() == 0 => Vec::new(),
            None => log.read_commands(next_index..log.last_index() + 1).await?,
        };
        for (term, index, payload) in commands {
            if group.is_partition() && control_revision_in(&payload) > revision_max {
                let reason = "it depends on configuration changes that are not in the control group's backup. Run \
                    `nethical backup save` on the other nodes, and then on this node again";
                return Ok((source, Some(reason.to_owned())));
            }
            source.with_machine(|machine| machine.apply(term, index, &payload, false))?;
        }
        let is_damaged = salvage.is_some() || self.recovered.has_lost_data();
        Ok((source, is_damaged.then(|| "the write-ahead log is corrupt or missing".to_owned())))
    }
}

/// Returns the highest control revision that a partition's Raft entry applies. Returns 0 if the
/// entry contains no configuration change.
fn control_revision_in(payload: &Bytes) -> ControlRevision {
    let commands = rkyv::from_bytes::<EntryV1, rkyv::rancor::Error>(payload).map(|entry| entry.commands);
    let revision = |command: CommandV1| match command.header {
        HeaderV1::ApplyControl(control) => Some(control.to_rev),
        _ => None,
    };
    commands.into_iter().flatten().filter_map(revision).max().unwrap_or_default()
}

/// The replayed partitions, keyed by group id.
pub(super) type ReplayedPartitions = BTreeMap<GroupId, ReplayedGroup>;

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn an_unavailable_store_is_tried_once_and_other_failures_skip_nothing() {
        let stores = [(2, "hung"), (3, "main"), (4, "hung"), (5, "main")];
        let groups = stores.map(|(group, url)| (GroupId(group), Some(url.to_owned()))).to_vec();
        let tried = RefCell::new(Vec::new());
        let save = |partition: GroupId| {
            tried.borrow_mut().push(partition.0);
            ready(match partition.0 {
                2 | 4 => Err(BackupError::Unavailable("no response".to_owned())),
                3 => Err(other_error("the log is corrupt")),
                _ => Ok(GroupReport { partition, entries: 1, result: "saved".to_owned(), ok: true }),
            })
        };

        let reports = save_each(groups, save).await;

        assert_eq!(tried.into_inner(), [2, 3, 5]);
        assert_eq!(reports.iter().map(|report| report.ok).collect::<Vec<_>>(), [false, false, false, true]);
        assert_eq!(reports[2].result, reports[0].result);
    }
}
