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
use nethical_protocol::ids::{ControlRevision, GroupId, LogId, NodeId};
use nethical_protocol::topology::Topology;
use nethical_protocol::version::VersionRange;
use nethical_raft::log_store::{LogStore, is_blank};
use nethical_raft::repair::Salvage;
use nethical_raft::snapshot::{SealBarrier, SnapshotStore};
use nethical_raft::types::term_of;
use nethical_raft::wal::{Recovered, RecoveredGroup, Wal, WalOptions};

use crate::backup::carry;
use crate::backup::repository::{
    BackupError, BackupResult, BatchV1, CatalogV1, Era, GroupBackup, HeadId, HeadV1, ManifestV1, Repository,
};
use crate::backup::source::{Source, StateMachine, read_base, read_file};
use crate::control::sync::facts_after;
use crate::decide::ring_keys::KekStore;
use crate::rules::ControlMachine;
use crate::rules::view::ControlView;
use crate::runtime::live_keyring::LiveKeyring;
use crate::runtime::{bootstrap, identity, topology};

/// Maximum number of replay attempts per Raft group. A replay has to be repeated if a running
/// leader replaces the base (the full backup that the replay starts from) in the meantime.
const ATTEMPTS: usize = 4;

/// The resources that a CLI command needs to work on a backup.
pub struct Offline {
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
    /// An empty scratch directory for replays. For [`Offline::save`], this is the node's data
    /// directory instead.
    pub disk: Arc<dyn Disk>,
}

/// The state of a group after its whole backup has been replayed.
pub struct Replayed {
    /// The replayed state machine and audit log.
    pub source: Source,
    /// The head (root object) of the backup that was replayed.
    pub head: HeadV1,
    /// The list of closed segments. Their files have not been loaded into the audit log.
    pub manifest: ManifestV1,
}

/// The replayed control group and the information derived from it.
pub struct ReplayedControl {
    /// The backup's catalog for the newest era (the period since the last restore).
    pub catalog: CatalogV1,
    /// The result of replaying the control group.
    pub replayed: Replayed,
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
    pub heads: BTreeMap<GroupId, HeadV1>,
    /// The control group's newest head.
    pub newest_head: HeadV1,
    /// The newest usable control state.
    pub newest_view: ControlView,
    /// The topology of `newest_view`, including the lost partitions that can be restored.
    pub newest_topology: Topology,
    /// The time up to which `newest_view` is complete, in nanoseconds since the Unix epoch.
    pub carried_until_ns: u64,
    /// Present if `newest_view` comes from a pin.
    pub fallback: Option<Fallback>,
    /// The reasons why changes in `newest_view` could not be carried over.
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
    pub(super) fn new(catalog: CatalogV1, replayed: Replayed) -> Self {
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

pub(super) fn refused(why: impl Into<String>) -> BackupError {
    BackupError::Other(why.into())
}

impl Offline {
    /// Reads the backup's catalog for the newest era (the period since the last restore).
    ///
    /// # Errors
    /// Fails if any of the stores does not respond, or if there is no backup of this cluster.
    pub async fn catalog(&self) -> BackupResult<CatalogV1> {
        self.repository.owners(None, &*self.clock).await?;

        let Repository { cluster, location, .. } = &self.repository;
        let none = || refused(format!("{} has no backup of a cluster named {cluster:?}", location.url));
        let catalog = self.repository.catalog().await?.ok_or_else(none)?;
        self.recover_keys(&self.repository.key_records().await?);
        Ok(catalog)
    }

    fn recover_keys<'a>(&self, records: impl IntoIterator<Item = &'a KeyRecord>) {
        for record in records {
            self.keyring.change_in_memory(|shared| shared.recover(record, self.recovery_key.as_ref()));
        }
    }

    /// Replays a Raft group's newest backup, and checks that the resulting state matches the
    /// summary in the backup's head (its root object). If `reads_files` is set, every segment file
    /// is also downloaded. Returns `None` if the group has no backup.
    pub(super) async fn replay(
        &self,
        backup: &GroupBackup,
        catalog: &CatalogV1,
        reads_files: bool,
    ) -> BackupResult<Option<Replayed>> {
        let era = Era::of(&catalog.record);
        let lost = catalog.record.topology.lost_records(&[backup.group], 0);
        let mut attempts = 0;
        loop {
            let Some((_, head)) = backup.newest(era).await? else { return Ok(None) };
            if head.cluster_id != catalog.record.cluster_id {
                return Err(refused(format!(
                    "the backup of partition {} belongs to a different cluster",
                    backup.group
                )));
            }
            let base = head.base.clone();
            attempts += 1;
            match self.replay_head(backup, catalog.record.topology.era(), head, reads_files, &lost).await {
                Err(BackupError::Missing(_))
                    if attempts < ATTEMPTS && backup.newest(era).await?.is_some_and(|(_, now)| now.base != base) => {}
                replayed => return replayed.map(Some),
            }
        }
    }

    async fn replay_head(
        &self,
        backup: &GroupBackup,
        era: u32,
        head: HeadV1,
        reads_files: bool,
        lost: &[LostRecords],
    ) -> BackupResult<Replayed> {
        let replayed = Box::pin(self.replay_state(backup, era, head)).await?;
        for number in &replayed.head.summary.rings {
            backup.ring(*number).await?;
        }
        for (first, segment) in &replayed.manifest.segments {
            if reads_files && lost.iter().all(|lost| lost.first != *first) {
                read_file(backup, segment).await?;
            }
        }
        Ok(replayed)
    }

    /// Replays a head without reading its key-encryption keys or segment files.
    pub(super) async fn replay_state(&self, backup: &GroupBackup, era: u32, head: HeadV1) -> BackupResult<Replayed> {
        let cluster = &self.repository.cluster;
        let group = backup.group;
        for version in [head.base.summary.version, head.summary.version] {
            self.supported.check(version).map_err(BackupError::Unsupported)?;
        }
        let (manifest, seed, snapshot) = read_base(backup, &head.base).await?;
        let store = AuditStore::restore(self.disk.clone(), cluster, LogId { group, era }, &seed, &*self.clock).await?;
        let differs = |what| refused(format!("the backup of partition {group} is inconsistent: {what}"));
        if store.stored() != head.base.summary.tree {
            return Err(differs("the root hash of the audit segments does not match the snapshot"));
        }
        let source = Source::new(cluster, store, self.supported)?;
        source.with(|machine| machine.restore(&snapshot))?;
        drop((seed, snapshot));
        for batch in &head.batches {
            for (term, index, payload) in backup.data.read::<BatchV1>(batch).await?.commands {
                source.with(|machine| machine.apply(term, index, &payload.into(), false))?;
            }
        }
        source.with(|machine| machine.passed(head.summary.position.0, head.summary.position.1));
        if source.summary() != head.summary {
            return Err(differs(
                "replaying the backed-up Raft log does not produce the state that the leader recorded",
            ));
        }
        // The control state may already use a key with which no object has been written yet.
        if let StateMachine::Control(machine) = &source.machine {
            self.recover_keys(machine.lock().state.key_records());
        }
        Ok(Replayed { source, head, manifest })
    }

    /// Replays the control group.
    pub async fn replay_control(&self, reads_files: bool) -> BackupResult<ReplayedControl> {
        let catalog = self.catalog().await?;
        let replayed = self.replay(&self.repository.control(), &catalog, reads_files).await?;
        let replayed = replayed.ok_or_else(|| {
            refused(
                "the backup does not contain the control group, which stores the \
            cluster's configuration",
            )
        })?;
        Ok(ReplayedControl::new(catalog, replayed))
    }

    /// Builds the full view of the control state, including all names. This decrypts the key of
    /// every tenant.
    pub(super) fn view_of(&self, machine: &ControlMachine) -> BackupResult<ControlView> {
        carry::view_of(&machine.state, &self.keyring.now())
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
        let view = self.view_of(&machine.lock())?;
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
                let backup = self.repository.group(&restorable, group).map_err(refused)?;
                let replayed = self.replay(&backup, &catalog, true).await?;
                let summary = replayed.ok_or_else(|| refused("the partition has no backup"))?.head.summary;
                // Read the head of the control group's backup again, because a running cluster may
                // have written a newer head since the replay.
                let newest = self.repository.control().newest(Era::of(&catalog.record)).await?;
                let is_ahead = newest.is_none_or(|(_, control)| control.summary.revision < summary.revision);
                // A restore gives a lost partition the configuration of another partition.
                let is_behind = summary.revision < view.revision() && facts_after(&view, summary.revision).is_none();
                if is_ahead || (is_behind && !topology.is_lost(group)) {
                    return Err(rules_mismatch_error(group, summary.revision));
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
            refused(
                "there is nothing to back up: the data \
            directory is empty",
            )
        })?;
        let owners = self.repository.owners(Some(&self.repository.control()), &*self.clock).await?;
        owners.check(record.cluster_id, &record.topology)?;
        match self.repository.catalog().await? {
            Some(catalog) if catalog.record.cluster_id != record.cluster_id => {
                let [found, own] = [&catalog.record, &record].map(|record| identity::short(&record.cluster_id));
                return Err(refused(format!(
                    "the backup belongs to cluster {found}, but this node's data belongs to \
                    cluster {own}"
                )));
            }
            Some(_) => {}
            None => drop(self.repository.put_catalog(&record, self.clock.wall_ns()).await?),
        }
        self.recover_keys(&self.repository.key_records().await?);
        let options = WalOptions::new(Arc::new(|_| {}), self.clock.clone());
        let opened = Wal::open(self.disk.clone(), self.scope.clone(), options).await;
        let (wal, mut recovered) = opened.map_err(|error| refused(error.to_string()))?;
        let salvaged = if recovered.has_lost() { Salvage::from_damaged_log(&*self.disk).await? } else { None };
        let mut salvaged = salvaged.unwrap_or_default();
        for group in Salvage::groups(&*self.disk).await? {
            salvaged.insert(group, Salvage::load(&*self.disk, group).await.ok().flatten().unwrap_or_default());
        }
        // Also look for replicas in the node's identity file. A replica whose Raft log is missing
        // was not found above, but may still have a snapshot. Ignore errors, so that a corrupt
        // identity file does not prevent the other replicas from being saved.
        let identity = identity::Identity::load(&self.disk, node, &self.keyring.now()).await;
        for group in identity.iter().flat_map(identity::Identity::live_groups) {
            if !recovered.groups.contains_key(&group) {
                salvaged.entry(group).or_default();
            }
        }
        recovered.groups.retain(|_, log| !is_blank(log));
        recovered.groups.extend(salvaged.keys().map(|group| (*group, RecoveredGroup::default())));
        let has_diverged = |group: &GroupId| identity.as_ref().is_ok_and(|identity| identity.has_diverged(*group));
        let diverged: Vec<GroupId> = recovered.groups.keys().copied().filter(has_diverged).collect();
        recovered.groups.retain(|group, _| !diverged.contains(group));
        let survivor = StoppedNode {
            offline: self,
            cluster_id: record.cluster_id,
            era: Era::of(&record),
            topology: topology::load(&*self.disk).await?.unwrap_or(record.topology),
            ring_keys: KekStore::open(self.disk.clone(), self.scope.clone(), &self.keyring.now(), node).await?,
            wal,
            recovered,
            salvaged,
        };

        // The control group sorts first, and must be saved first. A partition's backup must not depend
        // on configuration changes that are missing from the control group's backup.
        let groups = survivor.recovered.groups.keys().map(|group| (*group, survivor.store_url(*group))).collect();
        let mut reports = save_each(groups, |group| survivor.save(group)).await;
        let skipped = refused("not saved, because this replica differs from the other replicas");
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

/// Returns the error for a partition that has applied a configuration change (control revision)
/// that is missing from the control group's backup.
pub(super) fn rules_mismatch_error(group: GroupId, revision: ControlRevision) -> BackupError {
    refused(format!(
        "partition {group} has applied configuration changes up to revision {revision}, but the control group's \
         backup ends before that revision; run `nethical backup save` on the other surviving nodes"
    ))
}

/// The opened data directory of a stopped node.
struct StoppedNode<'a> {
    offline: &'a Offline,
    cluster_id: [u8; 32],
    era: Era,
    topology: Topology,
    ring_keys: KekStore,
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
        let own = location.home_urls.iter().find(|(name, _)| name == home);
        Some(own.map_or(&location.url, |(_, url)| url).clone())
    }

    async fn save(&self, group: GroupId) -> BackupResult<GroupReport> {
        let Offline { repository, clock, pool, .. } = self.offline;
        let era = self.era;
        let backup = if group.is_partition() && self.topology.placement(group).is_none() {
            // The node's topology file is outdated or corrupt. Look up the partition's home in the
            // control group's backup instead.
            let control = Box::pin(self.offline.replay_control(false)).await?;
            repository.group(&control.topology, group)
        } else {
            repository.group(&self.topology, group)
        };
        let backup = backup.map_err(refused)?;
        let owners = repository.owners(Some(&backup), &**clock).await?;
        owners.check(self.cluster_id, &self.topology)?;
        owners.claim(self.cluster_id).await?;

        let control = repository.control().newest(era).await?;
        let revision_max = control.map(|(_, head)| head.summary.revision).unwrap_or_default();
        let (source, left_out) = self.replay(group, revision_max).await?;
        let summary = source.summary();
        let newest = backup.newest(era).await?;
        if let Some((_, head)) = newest.as_ref().filter(|(id, _)| id.position >= summary.position) {
            let result = "the backup already contains this data".to_owned();
            return Ok(GroupReport { partition: group, entries: head.summary.tree.0, result, ok: true });
        }
        if group.is_partition() && summary.revision > revision_max {
            return Err(rules_mismatch_error(group, summary.revision));
        }
        // This replica's last Raft entry is newer than the backup's, so the replica should contain
        // every entry that was committed earlier. If it is missing entries that a leader backed up,
        // its data directory must have been rolled back.
        if let Some(id) = backup.heads(era).await?.into_iter().rfind(|id| id.serial != HeadId::SAVED)
            && source.lacks(&backup.head(id).await?.summary).await
        {
            return Err(refused("the data directory is older than the backup"));
        }
        let mut manifest = match &newest {
            Some((_, head)) => {
                ManifestV1::unless_lost(backup.data.read(&head.base.manifest).await)?.unwrap_or_default()
            }
            None => ManifestV1::default(),
        };
        let base = source.write_base(&backup, era.number, &mut manifest, &**clock, &**pool).await?;
        for number in &summary.rings {
            let key = self.ring_keys.find(group, *number);
            backup
                .put_kek(
                    *number,
                    key.ok_or_else(|| {
                        refused(
                            "cannot back up the partition: one of its key-encryption \
                keys is not on this node",
                        )
                    })?,
                )
                .await?;
        }
        // This replica may have been lagging behind its leader for an unknown time. The backup is
        // therefore only known to be complete up to the timestamp of the replica's last entry, and
        // not up to the current time.
        let at_ns = newest.map_or(0, |(_, head)| head.at_ns).max(source.now_ns());
        let id = HeadId { era: era.number, position: summary.position, serial: HeadId::SAVED };
        let entries = summary.tree.0;
        backup.put_head(id, &HeadV1 { cluster_id: self.cluster_id, summary, at_ns, base, batches: Vec::new() }).await?;
        let mut remark = left_out.map(|why| format!(", except for the end of the log: {why}")).unwrap_or_default();
        let lacking = manifest.segments.values().filter(|segment| segment.file.is_none()).count();
        if lacking > 0 {
            remark += &format!(
                "; {lacking} segments of the audit log have no intact copy on this disk or in the \
                backup"
            );
        }
        Ok(GroupReport { partition: group, entries, result: format!("saved{remark}"), ok: true })
    }

    /// Replays a replica's snapshot and Raft log in memory. If the end of the log could not be
    /// replayed, the reason is returned along with the state.
    async fn replay(&self, group: GroupId, revision_max: ControlRevision) -> BackupResult<(Source, Option<String>)> {
        let Offline { repository, clock, pool, disk, .. } = self.offline;
        let store = AuditStore::open(disk.clone(), &repository.cluster, self.topology.log(group)).await?;
        let source = Source::new(&repository.cluster, store, self.offline.supported)?;
        let no_barrier: SealBarrier = Arc::new(|_| Box::pin(async { Ok(()) }));
        let snapshot = SnapshotStore::new(disk.clone(), clock.clone(), pool.clone(), group, no_barrier).load().await?;
        let mut next = 0;
        if let Some((snapshot, last)) = snapshot.and_then(|found| Some((found.snapshot, found.meta.last_log_id?))) {
            source.with(|machine| machine.restore(&snapshot).map(|()| machine.passed(term_of(&last), last.index)))?;
            next = last.index + 1;
        }
        let log = LogStore::new(self.wal.clone(), group, self.recovered.groups.get(&group))?;
        let salvage = self.salvaged.get(&group);
        let commands = match salvage {
            Some(salvage) => salvage.commands(next)?,
            None if log.last_index() == 0 => Vec::new(),
            None => log.commands(next..log.last_index() + 1).await?,
        };
        for (term, index, payload) in commands {
            if group.is_partition() && revision_in(&payload) > revision_max {
                let why = "it depends on configuration changes that are not in the control group's backup. Run \
                    `nethical backup save` on the other nodes, and then on this node again";
                return Ok((source, Some(why.to_owned())));
            }
            source.with(|machine| machine.apply(term, index, &payload, false))?;
        }
        let is_damaged = salvage.is_some() || self.recovered.has_lost();
        Ok((source, is_damaged.then(|| "the write-ahead log is corrupt or missing".to_owned())))
    }
}

/// Returns the highest control revision (sequence number of a configuration change) that a
/// partition's Raft entry applies. Returns 0 if the entry contains no configuration change.
fn revision_in(payload: &Bytes) -> ControlRevision {
    let commands = rkyv::from_bytes::<EntryV1, rkyv::rancor::Error>(payload).map(|entry| entry.commands);
    let revision = |command: CommandV1| match command.header {
        HeaderV1::ApplyControl(control) => Some(control.to_rev),
        _ => None,
    };
    commands.into_iter().flatten().filter_map(revision).max().unwrap_or_default()
}

/// The replayed partitions, keyed by group id.
pub(super) type Partitions = BTreeMap<GroupId, Replayed>;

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
                3 => Err(refused("the log is corrupt")),
                _ => Ok(GroupReport { partition, entries: 1, result: "saved".to_owned(), ok: true }),
            })
        };

        let reports = save_each(groups, save).await;

        assert_eq!(tried.into_inner(), [2, 3, 5]);
        assert_eq!(reports.iter().map(|report| report.ok).collect::<Vec<_>>(), [false, false, false, true]);
        assert_eq!(reports[2].result, reports[0].result);
    }
}
