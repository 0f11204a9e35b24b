//! Restores a cluster from its backup. Each restore starts a new era. This module converts the
//! backup of the old era into the first backup of the new era, from which the new nodes start.
//!
//! All Raft groups are replayed in one process, because their backups end at different times and
//! must be reconciled. The result is written to the [`RestoreTarget`] stores, and the new nodes
//! load it from there. The objects of the old era are not modified. The new era takes effect only
//! when its *catalog* is written, which is the object that contains the bootstrap record and the
//! locations of the object stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::sha256::Sha256;
use parking_lot::Mutex;
use serde::Serialize;

use nethical_audit::keys::shared::SharedKeys;
use nethical_audit_store::AuditStore;
use nethical_audit_store::backup::RestoredLog;
use nethical_env::Clock;
use nethical_ledger::command::{CommandV1, EntryV1, HeaderV1};
use nethical_ledger::ledger::{EraOpened, Ledger, reconcile_leases, reconcile_slots};
use nethical_protocol::action::money;
use nethical_protocol::api::LostRecords;
use nethical_protocol::control::{HoldScope, LimitKind, LimitSpec};
use nethical_protocol::ids::{GroupId, LogId};
use nethical_protocol::limits::CLOCK_ERROR_MS_MAX;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Topology;
use nethical_protocol::topology::restore::Restore;
use nethical_raft::group::RESTORED_POSITION;
use nethical_raft::machine::Machine;

use crate::control::residency::may_have_keys;
use crate::control::state::view::ControlView;
use crate::decide::apply::PartitionMachine;
use crate::governance::quota::lease::parent_in_topology;
use crate::operations::backup::offline::{
    Fallback, OfflineBackup, ReplayedControl, ReplayedPartitions, other_error, revision_mismatch_error,
};
use crate::operations::backup::repository::{
    BackupError, BackupHeadV1, BackupResult, Era, GroupBackup, ManifestV1, Repository,
};
use crate::operations::backup::rewind::ReappliedChanges;
use crate::operations::backup::source::{ReplicaState, SEGMENTS_DIR, StateMachine};
use crate::operations::backup::writer;
use crate::replicas::control_sync::propagate::updates_after;
use crate::runtime::bootstrap::BootstrapRecordV1;

/// A summary of the data that a restore recovered and lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RestoreReport {
    /// The number of the new era.
    pub era: u32,
    /// The era of the backup that was restored.
    pub former_era: u32,
    /// Whether the restored cluster is a [drill](Restore::is_drill).
    pub drill: bool,
    /// The time up to which the backup contains all configuration changes, in nanoseconds since the
    /// Unix epoch. The configuration includes policies, keys, and holds on multiple agents.
    pub control_until_ns: u64,
    /// Describes the homes that moved to another region, and the survival goals that were lowered.
    pub home_changes: Vec<String>,
    /// The data that each partition recovered and lost.
    pub partitions: Vec<Gap>,
    /// The enforced limits that agents may be able to exceed, because the usage in the lost records
    /// is no longer counted.
    pub limits: Vec<LimitAtRisk>,
    /// The reasons given for the cluster-wide holds that were already active. The restore adds a
    /// cluster-wide hold of its own, which is not listed.
    pub earlier_holds: Vec<String>,
    /// Number of hash slots whose handoff was only partly in the backup. The agents in these slots
    /// may have lost their usage counters and holds.
    pub slots_interrupted: usize,
    /// The log time before the restore, in nanoseconds since the Unix epoch. Present only if log
    /// time was ahead of the wall clock, so that the restore set it back.
    pub rewound_from_ns: Option<u64>,
    /// Present if an earlier restore point was restored.
    pub carried: Option<ReappliedChanges>,
    /// The URLs of the restored backup's directories in the stores that the new cluster does not
    /// use. Later erasures do not reach them, so the operator must delete them. Empty for a drill,
    /// because the original cluster still uses its stores.
    pub abandoned_backups: Vec<String>,
}

/// Describes a partition's gap: the records at the end of its log that may be missing from the
/// backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Gap {
    /// The partition.
    pub partition: GroupId,
    /// Number of audit records that were recovered. For example, 100 means that records 0 to 99
    /// were recovered, and any later records are lost.
    pub recovered: u64,
    /// The time up to which the backup is complete, in nanoseconds since the Unix epoch. `None` if
    /// the partition starts empty.
    pub until_ns: Option<u64>,
    /// The minimum number of lost audit records. It is derived from the partition's last checkpoint
    /// in the cluster log, which collects the checkpoints of all partitions.
    pub lost_at_least: u64,
    /// Number of older audit records whose segment files are missing from the backup.
    pub records_missing: u64,
    /// Number of pending approvals that the restore marked as expired.
    pub approvals_expired: usize,
    /// Number of unsettled reservations that the restore charged in full.
    pub reservations_charged: usize,
}

/// A limit whose counters do not include the usage in the lost records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LimitAtRisk {
    /// The tenant that the limit belongs to. Empty if the limit applies to all tenants.
    pub tenant: String,
    /// The id of the limit.
    pub id: String,
    /// The maximum amount by which any one counter of the limit can be exceeded, including the
    /// unit.
    pub excess_max: String,
}

/// The object stores to which a restore writes, and which the restored cluster uses for its backup.
#[derive(Clone)]
pub struct RestoreTarget {
    /// A handle to the stores.
    pub repository: Repository,
    /// `true` if the main store is the one that contains the backup that is restored. Otherwise it
    /// must not contain a backup.
    pub is_source: bool,
    /// Whether the restored cluster is a [drill](Restore::is_drill).
    pub is_drill: bool,
}

impl RestoreTarget {
    /// Checks that the restored cluster with this id and topology may use the stores.
    async fn check(&self, cluster_id: [u8; 32], topology: &Topology, clock: &dyn Clock) -> BackupResult<()> {
        for group in topology.partitions() {
            if let Err(reason) = self.repository.group(topology, group) {
                return Err(other_error(format!(
                    "{reason}. Give the home a store with --home-backup, or check --backup-region"
                )));
            }
        }

        let url = &self.repository.location.url;
        let owners = self.repository.owners(None, clock).await?;
        let existing_id = self.repository.catalog().await?.map(|catalog| catalog.record.cluster_id);
        if !self.is_source {
            if existing_id.is_some() {
                return Err(other_error(format!("{url} already contains a backup; pass an empty store to --backup")));
            }
            return owners.check(cluster_id, topology);
        }

        // The restore continues in the store that it reads, whose catalog must still be the one it read.
        if existing_id != topology.restores.last().map(|restore| restore.former_cluster_id) {
            return Err(other_error(
                "this restore was abandoned, because a concurrent restore of this backup has already completed",
            ));
        }
        owners.without(url).check(cluster_id, topology)
    }
}

/// A restore that has been prepared in memory and is ready to be written.
pub struct PreparedRestore {
    /// Bootstrap record of the new cluster.
    pub record: BootstrapRecordV1,
    /// The summary of recovered and lost data.
    pub report: RestoreReport,
    /// The keys that were used for the restore. See [`PreparedRestore::keys_for`].
    keys: SharedKeys,
    target: RestoreTarget,
    /// The backup that each group was read from, its new state, and its audit segments.
    groups: Vec<(GroupBackup, ReplicaState, ManifestV1)>,
}

impl PreparedRestore {
    /// Returns the generated keys with which a new node in `region` starts.
    pub fn keys_for(&self, region: &str) -> SharedKeys {
        let mut allowed = self.keys.filter_homes(|home| may_have_keys(&self.record.topology, home, region));
        // The epochs refer to topologies of the former cluster.
        allowed.keys.values_mut().for_each(|key| key.epoch = 0);
        allowed
    }
}

type Machines = BTreeMap<GroupId, Arc<Mutex<PartitionMachine>>>;
type NewestLedgers = BTreeMap<GroupId, NewestLedger>;

/// The newest usable state of a partition that is restored to an earlier point.
struct NewestLedger {
    ledger: Box<Ledger>,
    /// Number of audit records in this state.
    records: u64,
    /// The time up to which this state is complete.
    at_ns: u64,
    /// Present if this state comes from a pin.
    fallback: Option<Fallback>,
}

impl OfflineBackup {
    /// Fails if the old cluster is still writing its backup. A running cluster regularly writes a
    /// new *head* for the control group, which is the object that references the latest backup
    /// data. This function waits until a new head would be due, and then checks whether one has
    /// appeared. It checks the heartbeat in a separate key store in the same way, because the main
    /// store may be a copy.
    pub async fn check_stopped(&self, control: &ReplayedControl) -> BackupResult<()> {
        let head = control.point.as_ref().map_or(&control.replayed.head, |point| &point.newest_head);
        let quiet_period = 2 * writer::INTERVAL;
        let heartbeat_ns = self.repository.heartbeat_ns().await?;
        let written_ns = head.at_ns.max(heartbeat_ns.unwrap_or_default());
        let age = Duration::from_nanos(self.clock.wall_ns().saturating_sub(written_ns));
        self.clock.sleep(quiet_period.saturating_sub(age)).await;

        if self.repository.heartbeat_ns().await? != heartbeat_ns {
            return Err(other_error(
                "the cluster is still writing to the store in backup.keys_url; stop all its nodes first, or rehearse \
                 with --backup and without --take-over",
            ));
        }
        match self.repository.control().newest_head(Era::of(&control.catalog.record)).await? {
            Some((_, newest)) if newest == *head => Ok(()),
            _ => Err(other_error("the cluster is still writing its backup; stop all its nodes first")),
        }
    }

    /// Replays all partitions and starts the next era in each Raft group, in memory. The partitions
    /// in `empty` start without any records, regardless of their backup. So do the partitions of a restore
    /// point that have been deleted since. Lost partitions are restored if the backup still has them.
    ///
    /// # Errors
    /// Fails if the residency of a home allows none of the `nodes`, if `target` belongs to another
    /// cluster, or if the backup of a partition is unusable.
    pub async fn prepare(
        &self,
        control: &ReplayedControl,
        nodes: &[RingNode],
        empty: &[GroupId],
        target: &RestoreTarget,
    ) -> BackupResult<PreparedRestore> {
        let mut former = control.topology.with_restorable_partitions();
        let now_ns = self.clock.wall_ns();
        if let Some(unknown) = empty.iter().find(|group| !former.partitions().any(|existing| existing == **group)) {
            return Err(other_error(format!("the cluster has no partition {unknown}")));
        }
        let mut empty = empty.to_vec();
        if let Some(point) = &control.point {
            empty.extend(former.partitions().filter(|group| point.newest_topology.was_dropped(*group)));
        }

        let mut cluster_id = [0; 32];
        self.scope.fill_random(&mut cluster_id);
        let mut restore = Restore {
            at_ns: now_ns,
            nonce: u32::from_be_bytes(cluster_id.last_chunk().copied().unwrap_or_default()),
            former_cluster_id: control.catalog.record.cluster_id,
            is_drill: target.is_drill,
            ..Restore::default()
        };
        // Validate the new nodes and stores before the replay, which takes a long time.
        let planned = former.after_restore(nodes, restore.clone()).map_err(other_error)?;
        target.check(cluster_id, &planned, &*self.clock).await?;
        let era = planned.era();

        let newest = Box::pin(self.newest_ledgers(control, &empty)).await?;
        let mut replayed = self.replay_partitions(control, &former, &empty).await?;
        let recovered_sizes = replayed.iter().map(|(group, partition)| (*group, partition.head.summary.tree.0));
        restore.recovered_leaves =
            recovered_sizes.chain([(GroupId::CONTROL, control.replayed.head.summary.tree.0)]).collect();

        // If log time is further ahead than clock error can explain, the restore sets it back.
        let latest_ns = replayed
            .values()
            .map(|partition| partition.source.now_ns())
            .fold(control.replayed.source.now_ns(), u64::max);
        let rewound_from_ns = Some(latest_ns).filter(|latest_ns| *latest_ns > now_ns + CLOCK_ERROR_MS_MAX * 1_000_000);

        // Start the new era in each partition, and record what the partition has lost.
        let mut machines = Machines::new();
        let mut gaps = Vec::new();
        let mut groups = Vec::new();
        for group in former.partitions() {
            let (source, manifest, head) = match replayed.remove(&group) {
                Some(replayed) => (replayed.source, replayed.manifest, Some(replayed.head)),
                None => (self.empty_partition(LogId { group, era }).await?, ManifestV1::default(), None),
            };
            let StateMachine::Partition(machine) = source.machine.clone() else { unreachable!("it is a partition") };
            if rewound_from_ns.is_some() {
                machine.lock().ledger.rewind(now_ns - 1);
            }
            let opened = if head.is_some() { machine.lock().open_era(era, now_ns)? } else { EraOpened::default() };
            let no_store = |reason| {
                other_error(format!(
                    "{reason}. Set an object store for this home in the old cluster's config.toml files"
                ))
            };
            let backup = self.repository.group(&former, group).map_err(no_store)?;
            let missing = source.missing_segments(&backup, &manifest).await?;
            let records_missing = missing.iter().map(|leaves| leaves.end - leaves.start).sum();
            for leaves in missing {
                restore.lost.push(LostRecords { partition: group.0, first: leaves.start, last: leaves.end - 1 });
            }
            gaps.push(Gap { records_missing, ..compute_gap(control, group, head.as_ref(), opened) });
            machines.insert(group, machine);
            groups.push((backup, source, manifest));
        }

        // Start the new era in the control group.
        let slots_interrupted = finish_handoffs(&machines, &mut former);
        let topology = former.after_restore(nodes, Restore { rewound_from_ns, ..restore }).map_err(other_error)?;
        let earlier_holds =
            cluster_wide_hold_reasons(&self.control_view(&control.machine.lock())?, rewound_from_ns.unwrap_or(now_ns));
        let view = self.open_control_era(control, &topology, now_ns)?;

        // Bring all partitions to the new control revision. A lost partition may be so far behind
        // that it needs the control state of the most advanced other partition.
        let is_lost = |group: GroupId| control.topology.is_lost(group);
        let surviving = machines.iter().filter(|(group, _)| !is_lost(**group));
        let control_state =
            surviving.map(|(_, machine)| machine.lock().ledger.control_state()).max_by_key(Ledger::control_revision);
        for (_, machine) in machines.iter().filter(|(group, _)| is_lost(**group)) {
            skip_compacted(&mut machine.lock().ledger, control_state.as_ref(), &view);
        }
        apply_control_state(&machines, &view, now_ns)?;

        let reapplied = reapply_changes(control, &newest, &machines, &mut gaps, now_ns)?;
        with_ledgers(
            &machines,
            |_| true,
            |ledgers| reconcile_leases(ledgers, |lease| parent_in_topology(&topology, &view, lease)),
        );
        groups.push((self.repository.control(), control.replayed.source.clone(), control.replayed.manifest.clone()));

        let limits = view.limits().filter_map(|(_, spec)| limit_at_risk(spec)).collect();
        let report = RestoreReport {
            era,
            former_era: former.era(),
            drill: target.is_drill,
            control_until_ns: control.replayed.head.at_ns,
            home_changes: topology.home_changes_since(&former),
            partitions: gaps,
            limits,
            earlier_holds,
            slots_interrupted,
            rewound_from_ns,
            carried: reapplied,
            abandoned_backups: if target.is_drill { Vec::new() } else { self.repository.unused_by(&target.repository) },
        };
        Ok(PreparedRestore {
            record: BootstrapRecordV1 { cluster: self.repository.cluster.clone(), topology, cluster_id },
            report,
            keys: self.keyring.latest().shared.clone(),
            target: target.clone(),
            groups,
        })
    }

    /// Starts the new era in the control group and returns the control state at the start of that
    /// era.
    fn open_control_era(
        &self,
        control: &ReplayedControl,
        topology: &Topology,
        now_ns: u64,
    ) -> BackupResult<ControlView> {
        let mut machine = control.machine.lock();
        machine.bootstrapped.clear();
        let leaves = machine.cluster_log.size_and_root().0;
        let opened = machine.state.start_era(topology, leaves, now_ns);
        opened.map_err(|problem| other_error(problem.detail))?;
        self.control_view(&machine)
    }

    /// Replays each partition that is not in `empty`, at the restore point if there is one and at its
    /// newest head otherwise. Fails if a partition is ahead of the control group's backup.
    async fn replay_partitions(
        &self,
        control: &ReplayedControl,
        topology: &Topology,
        empty: &[GroupId],
    ) -> BackupResult<ReplayedPartitions> {
        let mut partitions = ReplayedPartitions::new();
        for group in topology.partitions().filter(|group| !empty.contains(group)) {
            let replayed = async {
                let backup = self.repository.group(topology, group).map_err(other_error)?;
                // A partition that was lost before the point has no pin for it, and has not changed since.
                let point = control.point.as_ref().filter(|_| !control.topology.is_lost(group));
                let replayed = match point {
                    Some(point) => match point.heads.get(&group) {
                        Some(head) => Some(self.replay_pinned(&backup, &control.catalog, head).await?),
                        None => None,
                    },
                    None => self.replay(&backup, &control.catalog, false).await?,
                };
                let replayed = replayed.ok_or_else(|| other_error("the partition has no backup"))?;
                let revision = replayed.head.summary.revision;
                if revision > control.replayed.head.summary.revision {
                    return Err(revision_mismatch_error(group, revision));
                }
                Ok(replayed)
            };
            let advice = |error: &BackupError| {
                format!(
                    "partition {group} cannot be restored: {error}. If a node with this partition has survived, run \
                     `nethical backup save` there (docs/operations/disaster-recovery.md). Otherwise, use \
                     --without-partition {group} to discard all of the partition's records, counters and holds"
                )
            };
            partitions.insert(group, replayed.await.map_err(|error: BackupError| error.with_advice(advice))?);
        }
        Ok(partitions)
    }

    /// For a restore point, returns the newest ledger of each partition, with all erasures in the
    /// newest control state applied. Returns no ledgers otherwise.
    async fn newest_ledgers(&self, control: &ReplayedControl, empty: &[GroupId]) -> BackupResult<NewestLedgers> {
        let mut ledgers = NewestLedgers::new();
        let Some(point) = &control.point else { return Ok(ledgers) };
        // A lost partition comes last, because it needs the control state of another partition.
        let is_lost = |group: GroupId| point.newest_view.topology().is_some_and(|newest| newest.is_lost(group));
        let mut groups: Vec<GroupId> =
            point.newest_topology.partitions().filter(|group| !empty.contains(group)).collect();
        groups.sort_by_key(|group| is_lost(*group));
        for group in groups {
            let backup = self.repository.group(&point.newest_topology, group).map_err(other_error)?;
            let (replayed, fallback) = self.replay_usable(&backup, &control.catalog).await.map_err(|error| {
                error.with_advice(|error| {
                    format!("the newest keys and holds of partition {group} cannot be read: {error}")
                })
            })?;
            let StateMachine::Partition(machine) = replayed.source.machine else { unreachable!("it is a partition") };
            if is_lost(group) {
                let other = ledgers.values().next().map(|other| &*other.ledger);
                skip_compacted(&mut machine.lock().ledger, other, &point.newest_view);
            }
            apply_control_state(&Machines::from([(group, machine.clone())]), &point.newest_view, 0)?;
            let ledger = Box::new(machine.lock().ledger.clone());
            ledgers.insert(
                group,
                NewestLedger { ledger, records: replayed.head.summary.tree.0, at_ns: replayed.head.at_ns, fallback },
            );
        }
        Ok(ledgers)
    }

    async fn empty_partition(&self, log: LogId) -> BackupResult<ReplicaState> {
        let cluster = &self.repository.cluster;
        let store = AuditStore::restore(self.disk.clone(), cluster, log, &RestoredLog::default(), &*self.clock).await?;
        Ok(ReplicaState::new(cluster, store, self.supported)?)
    }

    /// Writes the initial state of every Raft group to the target, with the audit segments and keys
    /// that the target lacks. No node uses this state until [`OfflineBackup::commit`] is called.
    pub async fn write(&self, restored: &mut PreparedRestore) -> BackupResult<()> {
        let era = Era::of(&restored.record);
        let cluster_id = restored.record.cluster_id;
        for (former, source, manifest) in &mut restored.groups {
            let backup =
                restored.target.repository.group(&restored.record.topology, former.group).map_err(other_error)?;
            backup.copy_objects(former, SEGMENTS_DIR).await?;
            let kek_ids = source.summary().kek_ids;
            backup.copy_keks(former, &kek_ids).await?;

            source.with_machine(|machine| machine.advance_to(RESTORED_POSITION.0, RESTORED_POSITION.1));
            let base = source.write_base(&backup, era.number, manifest, &*self.clock, &*self.pool).await?;
            let head = BackupHeadV1 {
                cluster_id,
                summary: base.summary.clone(),
                at_ns: base.at_ns,
                base,
                batches: Vec::new(),
            };
            backup.put_head(era.first_head, &head).await?;
        }
        Ok(())
    }

    /// Commits the restore by writing the new era's catalog, and makes the new cluster the owner of
    /// the target's stores. From then on, former nodes that use these stores stop making decisions.
    pub async fn commit(&self, restored: &PreparedRestore) -> BackupResult<()> {
        let PreparedRestore { record, target, .. } = restored;
        target.check(record.cluster_id, &record.topology, &*self.clock).await?;
        target.repository.put_catalog(record, self.clock.wall_ns()).await?;

        let owners = target.repository.owners(None, &*self.clock).await?;
        owners.claim(record.cluster_id).await
    }
}

/// Returns the reason that was given for each active cluster-wide hold.
fn cluster_wide_hold_reasons(view: &ControlView, now_ns: u64) -> Vec<String> {
    let cluster_wide = view.active_holds(now_ns).filter(|(_, hold)| hold.spec.scope == HoldScope::All);
    cluster_wide.map(|(_, hold)| hold.spec.reason.clone()).collect()
}

/// Describes what a partition has recovered and lost, except for `records_missing`. `head` is `None`
/// if the partition starts empty.
fn compute_gap(control: &ReplayedControl, group: GroupId, head: Option<&BackupHeadV1>, opened: EraOpened) -> Gap {
    let recovered = head.map_or(0, |head| head.summary.tree.0);
    let signed_records =
        control.machine.lock().cluster_log.newest(control.topology.log(group)).map_or(0, |newest| newest.size);
    Gap {
        partition: group,
        recovered,
        until_ns: head.map(|head| head.at_ns),
        lost_at_least: signed_records.saturating_sub(recovered),
        records_missing: 0,
        approvals_expired: opened.approvals,
        reservations_charged: opened.reservations,
    }
}

/// Locks the ledgers of the partitions selected by `is_selected` and runs `work` on all of them
/// together.
fn with_ledgers<T>(
    machines: &Machines,
    is_selected: impl Fn(GroupId) -> bool,
    work: impl FnOnce(&mut BTreeMap<GroupId, &mut Ledger>) -> T,
) -> T {
    let selected = machines.iter().filter(|(group, _)| is_selected(**group));
    let mut locked: Vec<_> = selected.map(|(group, machine)| (*group, machine.lock())).collect();
    work(&mut locked.iter_mut().map(|(group, machine)| (*group, &mut machine.ledger)).collect())
}

/// Resolves interrupted handoffs. Afterwards, each home's table of slot owners agrees with the
/// ledgers of its partitions. Returns the number of slots whose state is missing from their owner's
/// backup.
fn finish_handoffs(machines: &Machines, topology: &mut Topology) -> usize {
    let previous = topology.clone();
    let interrupted_per_home = topology.homes.iter_mut().map(|home| {
        let handoffs_finished_below = home.handoff.as_ref().map_or(previous.epoch, |handoff| handoff.id);
        let is_of_home = |group| previous.partitions_of(&home.spec.name).any(|candidate| candidate == group);
        with_ledgers(machines, is_of_home, |ledgers| reconcile_slots(ledgers, &mut home.slots, handoffs_finished_below))
    });
    interrupted_per_home.sum()
}

/// Advances all partitions to the newest control revision. That revision includes the cluster-wide
/// hold that the restore places.
fn apply_control_state(machines: &Machines, view: &ControlView, now_ns: u64) -> BackupResult<()> {
    // An empty partition copies the control state from another partition. It cannot replay the
    // control group's history instead, because that history may have been compacted.
    let (empty, initialized): (Vec<_>, Vec<_>) =
        machines.iter().partition(|(_, machine)| !machine.lock().ledger.has_control_state());
    for (group, machine) in initialized.iter().chain(&empty) {
        // Read the first partition's state before locking this one, which may be the same partition.
        let control_state = initialized
            .first()
            .filter(|(first, _)| first != group)
            .map(|(_, first)| first.lock().ledger.control_state());
        let mut machine = machine.lock();
        if let Some(control_state) = control_state.filter(|_| !machine.ledger.has_control_state()) {
            machine.ledger.copy_control_state(&control_state);
        }
        while machine.ledger.control_revision() < view.revision() {
            let revision = machine.ledger.control_revision();
            let command = updates_after(view, revision).ok_or_else(|| revision_mismatch_error(**group, revision))?;
            apply_command(&mut machine, command, now_ns)?;
        }
    }
    Ok(())
}

/// Advances a lost partition to the control state of `other`, if the changes since its backup have been
/// compacted. Its erasures stay open while the backup has the partition, so none of them is skipped.
fn skip_compacted(ledger: &mut Ledger, other: Option<&Ledger>, view: &ControlView) {
    let revision = ledger.control_revision();
    let Some(other) = other.filter(|other| other.control_revision() > revision) else { return };
    if !ledger.has_control_state() || updates_after(view, revision).is_some() {
        return;
    }

    let mut erasures = Vec::new();
    for (id, erasure) in view.open_erasures() {
        erasures.extend(view.tenant(&erasure.tenant).map(|tenant| (*id, tenant.id, erasure.subject)));
    }
    ledger.skip_to(other, &erasures);
}

/// Applies a command to a replayed partition as if it had been committed. Log time advances to
/// `now_ns`, and by at least one nanosecond.
fn apply_command(machine: &mut PartitionMachine, command: CommandV1, now_ns: u64) -> BackupResult<()> {
    let (term, index) = RESTORED_POSITION;
    let now_ns = now_ns.max(machine.ledger.now_ns() + 1);
    let entry = EntryV1 { version: machine.version.get(), term, now_ns, commands: vec![command] };
    let payload = rkyv::to_bytes::<rkyv::rancor::Error>(&entry).expect("encoding into memory cannot fail");
    machine.apply(term, index, &payload.into_vec().into(), false)?;
    Ok(())
}

/// For a restore point, applies the later erasures and the holds on single agents, users and sessions
/// to the partitions, and counts the discarded records in `gaps`.
fn reapply_changes(
    control: &ReplayedControl,
    newest: &NewestLedgers,
    machines: &Machines,
    gaps: &mut [Gap],
    now_ns: u64,
) -> BackupResult<Option<ReappliedChanges>> {
    let Some(point) = &control.point else { return Ok(None) };
    let empty_body = Sha256::digest([]);
    for (group, machine) in machines {
        let mut machine = machine.lock();
        if let Some(latest) = newest.get(group) {
            machine.ledger.adopt_erasures(&latest.ledger);
        }
        // An agent may have moved to any other partition since the point.
        for other in newest.values() {
            machine.ledger.adopt_offender_holds(&other.ledger);
            let holds = machine.ledger.missing_holds(&other.ledger, empty_body);
            for hold in holds {
                let command = CommandV1 { header: HeaderV1::PlaceHold(hold), body: Vec::new() };
                apply_command(&mut machine, command, now_ns)?;
            }
        }
    }
    for gap in gaps {
        let records = newest.get(&gap.partition).map_or(0, |latest| latest.records);
        gap.lost_at_least = gap.lost_at_least.max(records.saturating_sub(gap.recovered));
    }

    let partition_fallbacks = newest.values().filter_map(|latest| latest.fallback.as_ref());
    Ok(Some(ReappliedChanges {
        until_ns: newest.values().map(|latest| latest.at_ns).fold(point.reapplied_until_ns, u64::min),
        fallbacks: point.fallback.iter().chain(partition_fallbacks).cloned().collect(),
        refused: point.refusals.clone(),
        removed: point.removed.clone(),
        dropped_partitions: point.newest_topology.partitions().filter(|group| !machines.contains_key(group)).collect(),
    }))
}

/// Computes how far a limit can be exceeded after the restore, or returns `None` if the limit is
/// not enforced.
///
/// The usage in the lost records is no longer counted, so agents can spend it a second time. The
/// lost usage was itself within the limit, so agents can exceed the limit by at most its cap or
/// burst size. For example, a cap of 100 can allow up to 200.
fn limit_at_risk(spec: &LimitSpec) -> Option<LimitAtRisk> {
    let units = match spec.kind {
        _ if !spec.mode.is_enforce() => return None,
        LimitKind::Rate { burst, .. } => burst,
        LimitKind::Budget { cap, .. }
        | LimitKind::Calendar { cap, .. }
        | LimitKind::Rolling { cap, .. }
        | LimitKind::Lifetime { cap }
        | LimitKind::Concurrency { cap } => cap,
    };
    let (amount, unit) = money::format_amount(&spec.unit, units);
    Some(LimitAtRisk { tenant: spec.tenant.clone(), id: spec.id.clone(), excess_max: format!("{amount} {unit}") })
}
