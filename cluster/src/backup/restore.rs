//! Turns the backup of one era into the first backup of the next, for new nodes.
//!
//! All groups are replayed in one process, because their backups end at different moments and must
//! be made to agree. The result goes back into the stores, and the new nodes load it from there.
//! Nothing of the old era is changed, and the new one counts only once its catalog is written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;

use nethical_audit_store::AuditStore;
use nethical_audit_store::backup::Seed;
use nethical_ledger::command::{APPLY_VERSION, EntryV1};
use nethical_ledger::ledger::{EraOpened, Ledger, reconcile_leases, reconcile_slots};
use nethical_protocol::action::money;
use nethical_protocol::control::{HoldScope, LimitKind, LimitSpec};
use nethical_protocol::ids::{GroupId, LogId};
use nethical_protocol::limits::CLOCK_ERROR_MS_MAX;
use nethical_protocol::probe;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Topology;
use nethical_protocol::topology::restore::Restore;
use nethical_raft::group::RESTORED_POSITION;
use nethical_raft::machine::Machine;

use crate::backup::offline::{Offline, Partitions, ReplayedControl, refused, rules_mismatch_error};
use crate::backup::repository::{BackupResult, Era, GroupBackup, HeadV1, ManifestV1};
use crate::backup::source::{SEGMENTS, Source, StateMachine};
use crate::backup::writer;
use crate::control::sync::facts_after;
use crate::decide::apply::PartitionMachine;
use crate::quota::lease::parent_in;
use crate::rules::view::ControlView;
use crate::runtime::bootstrap::BootstrapRecordV1;

/// What a restore has kept and lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RestoreReport {
    /// The new era.
    pub era: u32,
    /// Time up to which the backup had all changes of rules, keys and holds on many agents, in
    /// nanoseconds since 1970.
    pub rules_until_ns: u64,
    /// The gap of each partition.
    pub partitions: Vec<Gap>,
    /// The enforced limits that the gaps may let agents exceed.
    pub limits: Vec<LimitAtRisk>,
    /// Reasons of the holds on everything that were in force before the restore placed its own.
    pub earlier_holds: Vec<String>,
    /// Number of slots whose handoff a gap has cut. Their agents may lack counters and holds.
    pub slots_cut: usize,
    /// The former log time, if it was ahead of the clock and was set back. Nanoseconds since 1970.
    pub rewound_from_ns: Option<u64>,
}

/// The end of one partition's log, which the backup may lack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Gap {
    /// The partition.
    pub partition: GroupId,
    /// Number of entries that were kept. Ids of the former era from this index on are lost.
    pub kept: u64,
    /// Time up to which the backup had everything, in nanoseconds since 1970. `None` if the
    /// partition begins empty.
    pub until_ns: Option<u64>,
    /// Number of lost entries that the cluster log knows of. There may be more.
    pub lost_at_least: u64,
    /// Number of older entries whose segments are missing from the backup.
    pub records_missing: u64,
    /// Number of open approvals, which have expired.
    pub approvals_expired: usize,
    /// Number of reservations without a settlement, which are charged in full.
    pub reservations_charged: usize,
}

/// A limit whose counters lack what was charged in the gaps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LimitAtRisk {
    /// Its tenant. Empty if it binds all.
    pub tenant: String,
    /// Its id.
    pub id: String,
    /// The most by which one of its counters can be exceeded, with the unit.
    pub excess_max: String,
}

/// A restore that is ready to be written.
pub struct Restored {
    /// Bootstrap record of the new cluster.
    pub record: BootstrapRecordV1,
    /// The report.
    pub report: RestoreReport,
    groups: Vec<(GroupBackup, Source, ManifestV1)>,
}

type Machines = BTreeMap<GroupId, Arc<Mutex<PartitionMachine>>>;

impl Offline {
    /// Fails if the cluster still writes its backup. Waits until its last head is old enough to
    /// tell.
    pub async fn check_stopped(&self, control: &ReplayedControl) -> BackupResult<()> {
        let head = &control.replayed.head;
        let silence = 2 * writer::INTERVAL;
        let age = Duration::from_nanos(self.clock.wall_ns().saturating_sub(head.at_ns));
        self.clock.sleep(silence.saturating_sub(age)).await;
        match self.repository.control().newest(Era::of(&control.catalog.record)).await? {
            Some((_, newest)) if newest == *head => Ok(()),
            _ => Err(refused("the cluster is alive, and still writes its backup: stop all its nodes first")),
        }
    }

    /// Replays all partitions and opens the next era in each group, in memory. The partitions in
    /// `empty` begin without records, whatever the backup has.
    ///
    /// # Errors
    /// Fails if the nodes cannot hold a home, or if the backup of a partition cannot be used.
    pub async fn prepare(
        &self,
        control: &ReplayedControl,
        nodes: &[RingNode],
        empty: &[GroupId],
    ) -> BackupResult<Restored> {
        let mut before = control.topology.clone();
        let now_ns = self.clock.wall_ns();
        if let Some(unknown) = empty.iter().find(|group| !before.partitions().any(|known| known == **group)) {
            return Err(refused(format!("the cluster has no partition {unknown}")));
        }
        let mut restore =
            Restore { at_ns: now_ns, former_cluster_id: control.catalog.record.cluster_id, ..Restore::default() };
        // Nodes that do not fit are refused before the long part.
        let era = before.restored(nodes, restore.clone()).map_err(refused)?.era();
        let mut replayed = self.replay_partitions(control, empty).await?;
        let kept = replayed.iter().map(|(group, of)| (*group, of.head.summary.tree.0));
        restore.kept = kept.chain([(GroupId::CONTROL, control.replayed.head.summary.tree.0)]).collect();

        let latest_ns = replayed.values().map(|of| of.source.now_ns()).fold(control.replayed.source.now_ns(), u64::max);
        let rewound_from_ns = Some(latest_ns).filter(|latest_ns| *latest_ns > now_ns + CLOCK_ERROR_MS_MAX * 1_000_000);

        let mut machines = Machines::new();
        let mut gaps = Vec::new();
        let mut groups = Vec::new();
        for group in control.topology.partitions() {
            let (source, manifest, head) = match replayed.remove(&group) {
                Some(replayed) => (replayed.source, replayed.manifest, Some(replayed.head)),
                None => (self.empty_partition(LogId { group, era }).await?, ManifestV1::default(), None),
            };
            let StateMachine::Partition(machine) = source.machine.clone() else { unreachable!("it is a partition") };
            if rewound_from_ns.is_some() {
                machine.lock().ledger.rewind(now_ns - 1);
            }
            let opens = head.is_some() && !probe::planted("era-not-raised");
            let ended = if opens { machine.lock().open_era(era, now_ns)? } else { EraOpened::default() };
            let no_store = |why| refused(format!("{why}. Name one in the former cluster's files config.toml"));
            let backup = self.repository.group(&before, group).map_err(no_store)?;
            let records_missing = count_missing(&backup, &manifest).await?;
            gaps.push(Gap { records_missing, ..gap_of(control, group, head.as_ref(), ended) });
            machines.insert(group, machine);
            groups.push((backup, source, manifest));
        }
        let slots_cut = end_handoffs(&machines, &mut before);
        let topology = before.restored(nodes, Restore { rewound_from_ns, ..restore }).map_err(refused)?;
        let earlier_holds = holds_on_all(&self.view_of(&control.machine.lock())?, rewound_from_ns.unwrap_or(now_ns));
        let view = self.open_control(control, &topology, now_ns)?;
        apply_rules(&machines, &view, now_ns)?;
        with_ledgers(
            &machines,
            |_| true,
            |ledgers| reconcile_leases(ledgers, |lease| parent_in(&topology, &view, lease)),
        );
        groups.push((self.repository.control(), control.replayed.source.clone(), control.replayed.manifest.clone()));

        let mut cluster_id = [0; 32];
        self.scope.fill(&mut cluster_id);
        let limits = view.limits().filter_map(|(_, spec)| at_risk(spec)).collect();
        let report = RestoreReport {
            era,
            rules_until_ns: control.replayed.head.at_ns,
            partitions: gaps,
            limits,
            earlier_holds,
            slots_cut,
            rewound_from_ns,
        };
        Ok(Restored {
            record: BootstrapRecordV1 { cluster: self.repository.cluster.clone(), topology, cluster_id },
            report,
            groups,
        })
    }

    /// Opens the new era in the control group. Returns the rules with which it begins.
    fn open_control(&self, control: &ReplayedControl, topology: &Topology, now_ns: u64) -> BackupResult<ControlView> {
        let mut machine = control.machine.lock();
        let leaves = machine.log.tree().0;
        let opened = machine.state.open_era(topology, leaves, now_ns);
        opened.map_err(|problem| refused(problem.detail))?;
        self.view_of(&machine)
    }

    async fn replay_partitions(&self, control: &ReplayedControl, empty: &[GroupId]) -> BackupResult<Partitions> {
        let mut partitions = Partitions::new();
        for group in control.topology.partitions().filter(|group| !empty.contains(group)) {
            let replayed = async {
                let backup = self.repository.group(&control.topology, group).map_err(refused)?;
                let replayed = self.replay(&backup, &control.catalog, false).await?;
                let replayed = replayed.ok_or_else(|| refused("it has no backup"))?;
                match replayed.head.summary.revision {
                    revision if revision > control.replayed.head.summary.revision => {
                        Err(rules_mismatch_error(group, revision))
                    }
                    _ => Ok(replayed),
                }
            };
            let advice = |error| {
                refused(format!(
                    "partition {group} cannot be restored: {error}. Unless a node is left to save \
                     (docs/operations/disaster-recovery.md), --without-partition {group} gives up all its records, \
                     counters and holds"
                ))
            };
            partitions.insert(group, replayed.await.map_err(advice)?);
        }
        Ok(partitions)
    }

    async fn empty_partition(&self, log: LogId) -> BackupResult<Source> {
        let cluster = &self.repository.cluster;
        let store = AuditStore::restore(self.disk.clone(), cluster, log, &Seed::default(), &*self.clock).await?;
        Ok(Source::new(cluster, store)?)
    }

    /// Stores the first state of every group. No node uses it before [`Offline::commit`].
    pub async fn write(&self, restored: &mut Restored) -> BackupResult<()> {
        let era = Era::of(&restored.record);
        let cluster_id = restored.record.cluster_id;
        for (backup, source, manifest) in &mut restored.groups {
            source.with(|machine| machine.passed(RESTORED_POSITION.0, RESTORED_POSITION.1));
            let base = source.write_base(backup, era.number, manifest, (&*self.clock, &*self.pool)).await?;
            let head =
                HeadV1 { cluster_id, summary: base.summary.clone(), at_ns: base.at_ns, base, batches: Vec::new() };
            backup.put_head(era.first_head, &head).await?;
        }
        Ok(())
    }

    /// Makes the new era the cluster's. Nodes of the former one decide nothing from now on.
    pub async fn commit(&self, restored: &Restored) -> BackupResult<()> {
        if self.catalog().await?.record.topology.era() >= restored.report.era {
            return Err(refused("another restore of this backup was faster"));
        }
        self.repository.put_catalog(&restored.record, self.clock.wall_ns()).await.map(drop)
    }
}

/// Number of records whose segments the store lacks.
async fn count_missing(backup: &GroupBackup, manifest: &ManifestV1) -> BackupResult<u64> {
    let listed = backup.data.list(SEGMENTS).await?.into_iter().collect();
    let missing = manifest.segments.iter().filter(|(_, segment)| !segment.is_among(&listed));
    Ok(missing.map(|(first, segment)| segment.next - first).sum())
}

/// Reasons of the holds on everything.
fn holds_on_all(view: &ControlView, now_ns: u64) -> Vec<String> {
    let on_all = view.holds(now_ns).filter(|(_, held)| held.spec.scope == HoldScope::All);
    on_all.map(|(_, held)| held.spec.reason.clone()).collect()
}

fn gap_of(control: &ReplayedControl, group: GroupId, head: Option<&HeadV1>, ended: EraOpened) -> Gap {
    let kept = head.map_or(0, |head| head.summary.tree.0);
    let signed = control.machine.lock().log.newest(control.topology.log(group)).map_or(0, |newest| newest.size);
    Gap {
        partition: group,
        kept,
        until_ns: head.map(|head| head.at_ns),
        lost_at_least: signed.saturating_sub(kept),
        records_missing: 0,
        approvals_expired: ended.approvals,
        reservations_charged: ended.reservations,
    }
}

/// Runs `work` on the ledgers of some partitions together.
fn with_ledgers<T>(
    machines: &Machines,
    is_wanted: impl Fn(GroupId) -> bool,
    work: impl FnOnce(&mut BTreeMap<GroupId, &mut Ledger>) -> T,
) -> T {
    let wanted = machines.iter().filter(|(group, _)| is_wanted(**group));
    let mut locked: Vec<_> = wanted.map(|(group, machine)| (*group, machine.lock())).collect();
    work(&mut locked.iter_mut().map(|(group, machine)| (*group, &mut machine.ledger)).collect())
}

/// Makes the slot table and the ledgers of each home agree. Returns the number of slots that were
/// cut.
fn end_handoffs(machines: &Machines, topology: &mut Topology) -> usize {
    let before = topology.clone();
    let of_home = topology.homes.iter_mut().map(|home| {
        let ended_below = home.handoff.as_ref().map_or(before.epoch, |handoff| handoff.id);
        let is_of_home = |group| before.partitions_of(&home.spec.name).any(|own| own == group);
        with_ledgers(machines, is_of_home, |ledgers| reconcile_slots(ledgers, &mut home.slots, ended_below))
    });
    of_home.sum()
}

/// Brings all partitions to the newest control revision, which has the hold on everything.
fn apply_rules(machines: &Machines, view: &ControlView, now_ns: u64) -> BackupResult<()> {
    let (term, index) = RESTORED_POSITION;
    // An empty partition cannot replay a history that is compacted, and copies another one's rules.
    let (empty, others): (Vec<_>, Vec<_>) =
        machines.iter().partition(|(_, machine)| !machine.lock().ledger.has_rules());
    for (group, machine) in others.iter().chain(&empty) {
        let rules = others.first().filter(|(first, _)| first != group).map(|(_, first)| first.lock().ledger.rules());
        let mut machine = machine.lock();
        if let Some(rules) = rules.filter(|_| !machine.ledger.has_rules()) {
            machine.ledger.copy_rules(&rules);
        }
        while machine.ledger.control_revision() < view.revision() {
            let revision = machine.ledger.control_revision();
            let commands = vec![facts_after(view, revision).ok_or_else(|| rules_mismatch_error(**group, revision))?];
            let entry = EntryV1 {
                apply_version: APPLY_VERSION,
                term,
                now_ns: now_ns.max(machine.ledger.now_ns() + 1),
                commands,
            };
            let payload = rkyv::to_bytes::<rkyv::rancor::Error>(&entry).expect("encoding into memory cannot fail");
            machine.apply(term, index, &payload.into_vec().into(), false)?;
        }
    }
    Ok(())
}

/// The bound on a limit's excess. What the gaps have charged in one window fitted into the limit,
/// and may be spent a second time.
fn at_risk(spec: &LimitSpec) -> Option<LimitAtRisk> {
    let units = match spec.kind {
        _ if !spec.mode.is_enforce() => return None,
        LimitKind::Rate { burst, .. } => burst,
        LimitKind::Budget { cap, .. }
        | LimitKind::Calendar { cap, .. }
        | LimitKind::Rolling { cap, .. }
        | LimitKind::Lifetime { cap }
        | LimitKind::Concurrency { cap } => cap,
    };
    let (amount, unit) = money::written(&spec.unit, units);
    Some(LimitAtRisk { tenant: spec.tenant.clone(), id: spec.id.clone(), excess_max: format!("{amount} {unit}") })
}
