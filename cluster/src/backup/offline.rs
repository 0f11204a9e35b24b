//! Works on a backup without a running node: replays it, verifies it, and adds to it what the disk
//! of a stopped node has.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;

use nethical_audit::keys::Keyring;
use nethical_audit_store::AuditStore;
use nethical_env::{BlockingPool, Clock, Disk, Scope};
use nethical_ledger::command::{CommandV1, EntryV1, HeaderV1};
use nethical_protocol::ids::{ControlRevision, GroupId, LogId, NodeId};
use nethical_protocol::topology::Topology;
use nethical_raft::log_store::{LogStore, is_blank};
use nethical_raft::repair::Salvage;
use nethical_raft::snapshot::{SealBarrier, SnapshotStore};
use nethical_raft::types::term_of;
use nethical_raft::wal::{Recovered, RecoveredGroup, Wal, WalOptions};

use crate::backup::repository::{
    BackupError, BackupResult, BatchV1, CatalogV1, Era, GroupBackup, HeadId, HeadV1, ManifestV1, Repository,
};
use crate::backup::source::{Source, StateMachine, read_base, read_file};
use crate::control::sync::facts_after;
use crate::decide::ring_keys::KekStore;
use crate::rules::compiled::Prepared;
use crate::rules::view::ControlView;
use crate::rules::{self, ControlMachine};
use crate::runtime::{bootstrap, identity, topology};

/// Number of heads of a group that are tried while a running leader replaces them.
const ATTEMPTS: usize = 4;

/// What a command needs to work on a backup.
pub struct Offline {
    /// The backup.
    pub repository: Repository,
    /// The cluster's keys.
    pub keyring: Keyring,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Tasks and random numbers.
    pub scope: Scope,
    /// Runs long computations.
    pub pool: Arc<dyn BlockingPool>,
    /// An empty directory for replays. For [`Offline::save`], the node's data directory.
    pub disk: Arc<dyn Disk>,
}

/// A group's state after all entries of its backup.
pub struct Replayed {
    /// The state.
    pub source: Source,
    /// The head that named it.
    pub head: HeadV1,
    /// Its closed segments, whose files were not read.
    pub manifest: ManifestV1,
}

/// The replayed control group, with what follows from it.
pub struct ReplayedControl {
    /// The catalog of the backup's newest era.
    pub catalog: CatalogV1,
    /// The replay.
    pub replayed: Replayed,
    /// Its machine.
    pub machine: Arc<parking_lot::Mutex<ControlMachine>>,
    /// The newest topology.
    pub topology: Topology,
}

/// What a backup has of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct GroupReport {
    /// The group.
    pub partition: GroupId,
    /// Number of entries in its audit log.
    pub entries: u64,
    /// What was found or done, in words.
    pub result: String,
    /// False if the backup cannot restore all of the group.
    pub ok: bool,
}

pub(super) fn refused(why: impl Into<String>) -> BackupError {
    BackupError::Other(why.into())
}

impl Offline {
    /// The catalog of the newest era.
    ///
    /// # Errors
    /// Also fails if the store has no backup of this cluster.
    pub async fn catalog(&self) -> BackupResult<CatalogV1> {
        let Repository { cluster, location, .. } = &self.repository;
        let none = || refused(format!("{} has no backup of a cluster {cluster:?}", location.url));
        self.repository.catalog().await?.ok_or_else(none)
    }

    /// Replays the newest head of a group, and compares the result with it. With `reads_files`, also
    /// reads every segment. `None` if the group has no head.
    pub(super) async fn replay(
        &self,
        backup: &GroupBackup,
        catalog: &CatalogV1,
        reads_files: bool,
    ) -> BackupResult<Option<Replayed>> {
        let era = Era::of(&catalog.record);
        let mut attempts = 0;
        loop {
            let Some((_, head)) = backup.newest(era).await? else { return Ok(None) };
            if head.cluster_id != catalog.record.cluster_id {
                return Err(refused(format!("the backup of partition {} is another cluster's", backup.group)));
            }
            let base = head.base.clone();
            attempts += 1;
            match self.replay_head(backup, era.number, head, reads_files).await {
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
    ) -> BackupResult<Replayed> {
        let cluster = &self.repository.cluster;
        let group = backup.group;
        let (manifest, seed, snapshot) = read_base(backup, &head.base).await?;
        let store = AuditStore::restore(self.disk.clone(), cluster, LogId { group, era }, &seed, &*self.clock).await?;
        let differs = |what| refused(format!("the backup of partition {group} contradicts itself: {what}"));
        if store.stored() != head.base.summary.tree {
            return Err(differs("its segments do not have the root of its snapshot"));
        }
        let source = Source::new(cluster, store)?;
        source.with(|machine| machine.restore(&snapshot))?;
        drop((seed, snapshot));
        for batch in &head.batches {
            for (term, index, payload) in backup.data.read::<BatchV1>(batch).await?.commands {
                source.with(|machine| machine.apply(term, index, &payload.into(), false))?;
            }
        }
        source.with(|machine| machine.passed(head.summary.position.0, head.summary.position.1));
        if source.summary() != head.summary {
            return Err(differs("its entries do not lead to the state that its leader had"));
        }
        for number in &head.summary.rings {
            backup.ring(*number).await?;
        }
        for segment in manifest.segments.values().filter(|_| reads_files) {
            read_file(backup, segment).await?;
        }
        Ok(Replayed { source, head, manifest })
    }

    /// Replays the control group.
    pub async fn replay_control(&self, reads_files: bool) -> BackupResult<ReplayedControl> {
        let catalog = self.catalog().await?;
        let replayed = self.replay(&self.repository.control(), &catalog, reads_files).await?;
        let replayed = replayed.ok_or_else(|| refused("the backup lacks the control group, which has all rules"))?;
        let StateMachine::Control(machine) = replayed.source.machine.clone() else { unreachable!("it is group 1") };
        let changed = rules::topology::of(machine.lock().state.events());
        let topology = changed.unwrap_or_else(|| catalog.record.topology.clone());
        Ok(ReplayedControl { catalog, replayed, machine, topology })
    }

    /// The rules of a control group with all names. This opens every tenant's key.
    pub(super) fn view_of(&self, machine: &ControlMachine) -> BackupResult<ControlView> {
        let mut view = ControlView::default();
        let page = machine.state.page_after(ControlRevision(0), usize::MAX);
        view.apply_page(&page, &self.keyring, &Prepared::default()).map_err(|error| refused(error.to_string()))?;
        Ok(view)
    }

    /// Does all that a restore does before it writes, and reads every segment. Changes nothing.
    ///
    /// # Errors
    /// Fails if the control group cannot be read. Faults of partitions are in the report.
    pub async fn verify(&self) -> BackupResult<Vec<GroupReport>> {
        let ReplayedControl { catalog, replayed, machine, topology } = self.replay_control(true).await?;
        let view = self.view_of(&machine.lock())?;
        let report = |partition, verified: BackupResult<u64>| match verified {
            Ok(entries) => GroupReport { partition, entries, result: "verified".to_owned(), ok: true },
            Err(error) => GroupReport { partition, entries: 0, result: error.to_string(), ok: false },
        };
        let mut reports = vec![report(GroupId::CONTROL, Ok(replayed.head.summary.tree.0))];
        for group in topology.partitions() {
            let verified = async {
                let backup = self.repository.group(&topology, group).map_err(refused)?;
                let replayed = self.replay(&backup, &catalog, true).await?;
                let summary = replayed.ok_or_else(|| refused("it has no backup"))?.head.summary;
                // The cluster may be running, so the control group's head is read again.
                let newest = self.repository.control().newest(Era::of(&catalog.record)).await?;
                let is_ahead = newest.is_none_or(|(_, control)| control.summary.revision < summary.revision);
                if is_ahead || (summary.revision < view.revision() && facts_after(&view, summary.revision).is_none()) {
                    return Err(rules_mismatch_error(group, summary.revision));
                }
                Ok(summary.tree.0)
            };
            reports.push(report(group, verified.await));
        }
        Ok(reports)
    }

    /// Adds each replica on a stopped node's disk to the backup, if it is newer than what is there.
    ///
    /// Takes all entries of the log, since a follower does not know which of the last ones have
    /// committed. Removes nothing.
    ///
    /// # Errors
    /// Fails if the disk cannot be opened, or if the store is another cluster's.
    pub async fn save(&self, node: NodeId) -> BackupResult<Vec<GroupReport>> {
        let record = bootstrap::read(&*self.disk).await?.ok_or_else(|| refused("the data directory is empty"))?;
        match self.repository.catalog().await? {
            Some(catalog) if catalog.record.cluster_id != record.cluster_id => {
                let [found, own] = [&catalog.record, &record].map(|record| identity::short(&record.cluster_id));
                return Err(refused(format!("the store has the backup of cluster {found}, and this disk is of {own}")));
            }
            Some(_) => {}
            None => drop(self.repository.put_catalog(&record, self.clock.wall_ns()).await?),
        }
        let options = WalOptions::new(Arc::new(|_| {}), self.clock.clone());
        let opened = Wal::open(self.disk.clone(), self.scope.clone(), options).await;
        let (wal, mut recovered) = opened.map_err(|error| refused(error.to_string()))?;
        let salvaged = if recovered.has_lost() { Salvage::from_damaged_log(&*self.disk).await? } else { None };
        let mut salvaged = salvaged.unwrap_or_default();
        for group in Salvage::groups(&*self.disk).await? {
            salvaged.insert(group, Salvage::load(&*self.disk, group).await.ok().flatten().unwrap_or_default());
        }
        // A replica whose log is missing may still have its snapshot. A damaged identity must not
        // keep the others from being saved.
        let identity = identity::Identity::load(&self.disk, node, &self.keyring).await;
        for group in identity.iter().flat_map(identity::Identity::live_groups) {
            if !recovered.groups.contains_key(&group) {
                salvaged.entry(group).or_default();
            }
        }
        recovered.groups.retain(|_, log| !is_blank(log));
        recovered.groups.extend(salvaged.keys().map(|group| (*group, RecoveredGroup::default())));
        let survivor = StoppedNode {
            offline: self,
            cluster_id: record.cluster_id,
            era: Era::of(&record),
            topology: topology::load(&*self.disk).await?.unwrap_or(record.topology),
            ring_keys: KekStore::open(self.disk.clone(), self.scope.clone(), &self.keyring, node).await?,
            wal,
            recovered,
            salvaged,
        };
        let mut reports = Vec::new();
        // The control group comes first, because partitions must not be ahead of it.
        for group in survivor.recovered.groups.keys().copied().filter(|group| *group != GroupId::META) {
            let failed =
                |error: BackupError| GroupReport { partition: group, entries: 0, result: error.to_string(), ok: false };
            reports.push(survivor.save(group).await.unwrap_or_else(failed));
        }
        Ok(reports)
    }
}

/// The error for a partition at a control revision from which the backup's rules do not lead on.
pub(super) fn rules_mismatch_error(group: GroupId, revision: ControlRevision) -> BackupError {
    refused(format!(
        "partition {group} is at revision {revision} of the rules, which the backup of the control group does not \
         continue; run `nethical backup save` on the other nodes that are left"
    ))
}

/// The opened disk of a stopped node.
struct StoppedNode<'a> {
    offline: &'a Offline,
    cluster_id: [u8; 32],
    era: Era,
    topology: Topology,
    ring_keys: KekStore,
    wal: Wal,
    recovered: Recovered,
    /// The whole records of the groups whose log is damaged.
    salvaged: BTreeMap<GroupId, Salvage>,
}

impl StoppedNode<'_> {
    async fn save(&self, group: GroupId) -> BackupResult<GroupReport> {
        let Offline { repository, clock, pool, .. } = self.offline;
        let era = self.era;
        let backup = repository.group(&self.topology, group).map_err(refused)?;
        let control = repository.control().newest(era).await?;
        let revision_max = control.map(|(_, head)| head.summary.revision).unwrap_or_default();
        let (source, left_out) = self.replay(group, revision_max).await?;
        let summary = source.summary();
        let newest = backup.newest(era).await?;
        if let Some((_, head)) = newest.as_ref().filter(|(id, _)| id.position >= summary.position) {
            let result = "the backup has as much already".to_owned();
            return Ok(GroupReport { partition: group, entries: head.summary.tree.0, result, ok: true });
        }
        if group.is_partition() && summary.revision > revision_max {
            return Err(rules_mismatch_error(group, summary.revision));
        }
        // A later term of the same history has all that was committed before it.
        if let Some(id) = backup.heads(era).await?.into_iter().rfind(|id| id.serial != HeadId::SAVED)
            && source.lacks(&backup.head(id).await?.summary).await
        {
            return Err(refused("this disk is from the past: the backup knows more than it does"));
        }
        let mut manifest = match &newest {
            Some((_, head)) => backup.data.read(&head.base.manifest).await.unwrap_or_default(),
            None => ManifestV1::default(),
        };
        let base = source.write_base(&backup, era.number, &mut manifest, (&**clock, &**pool)).await?;
        for number in &summary.rings {
            let key = self.ring_keys.find(group, *number);
            backup.put_kek(*number, key.ok_or_else(|| refused("this node lacks the key-encryption key"))?).await?;
        }
        // Nobody knows how long this replica had been behind, so it vouches only for its log time.
        let at_ns = newest.map_or(0, |(_, head)| head.at_ns).max(source.now_ns());
        let id = HeadId { era: era.number, position: summary.position, serial: HeadId::SAVED };
        let entries = summary.tree.0;
        backup.put_head(id, &HeadV1 { cluster_id: self.cluster_id, summary, at_ns, base, batches: Vec::new() }).await?;
        let mut remark = left_out.map(|why| format!(", but not the end of its log: {why}")).unwrap_or_default();
        let lacking = manifest.segments.values().filter(|segment| segment.file.is_none()).count();
        if lacking > 0 {
            remark += &format!("; {lacking} segments are whole neither on this disk nor in this store");
        }
        Ok(GroupReport { partition: group, entries, result: format!("saved{remark}"), ok: true })
    }

    /// Replays a replica's snapshot and log in memory. Also returns why entries were left out.
    async fn replay(&self, group: GroupId, revision_max: ControlRevision) -> BackupResult<(Source, Option<String>)> {
        let Offline { repository, clock, pool, disk, .. } = self.offline;
        let store = AuditStore::open(disk.clone(), &repository.cluster, self.topology.log(group)).await?;
        let source = Source::new(&repository.cluster, store)?;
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
                let why = "it has newer rules than the backup of the control group. Save the other nodes, and then \
                           this one again";
                return Ok((source, Some(why.to_owned())));
            }
            source.with(|machine| machine.apply(term, index, &payload, false))?;
        }
        let is_damaged = salvage.is_some() || self.recovered.has_lost();
        Ok((source, is_damaged.then(|| "the write-ahead log is damaged or missing".to_owned())))
    }
}

/// The highest control revision that a partition's entry brings.
fn revision_in(payload: &Bytes) -> ControlRevision {
    let commands = rkyv::from_bytes::<EntryV1, rkyv::rancor::Error>(payload).map(|entry| entry.commands);
    let revision = |command: CommandV1| match command.header {
        HeaderV1::ApplyControl(control) => Some(control.to_rev),
        _ => None,
    };
    commands.into_iter().flatten().filter_map(revision).max().unwrap_or_default()
}

/// Replayed partitions by their ids.
pub(super) type Partitions = BTreeMap<GroupId, Replayed>;
