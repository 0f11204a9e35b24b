//! The last phase of a run with a backup: a disaster under load, a restore, and the `restore`
//! check.
//!
//! The check compares the restored cluster with the responses that clients received. It verifies
//! the following:
//!
//! - No data that was confirmed as backed up is lost. Every lost record is within a *gap*, which is
//!   the range at the end of a log that the restore report lists as possibly lost.
//! - No id refers to two different records, no request is executed twice, and no approval can be
//!   reused.
//! - All replicas start from the same state. The restore places a hold that blocks every agent
//!   until it is lifted.
//! - Records in the cold and archive storage tiers can still be queried, and their inclusion proofs
//!   are valid.
//! - An export resumes without a gap, as described in [`super::exporter`].
//! - An outdated node makes no decisions and does not overwrite the backup. A node is outdated if
//!   its disk was rolled back, or if it belongs to the cluster from before the restore.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::leaf::LeafEvent;
use nethical_audit::proof::Proof;
use nethical_audit::tree::{Hash, verify_inclusion};
use nethical_cluster::operations::backup::offline::OfflineBackup;
use nethical_cluster::operations::backup::repository::BackupResult;
use nethical_cluster::operations::backup::restore::{Gap, PreparedRestore, RestoreReport, RestoreTarget};
use nethical_cluster::runtime::backup_state::BackupCheck;
use nethical_env::{Clock, Scope, timeout};
use nethical_fakes::MemoryDisk;
use nethical_protocol::action::Action;
use nethical_protocol::api::{BackupQuery, BodyState, GetBackup, GetReceipt, LiftHold, PlaceHold};
use nethical_protocol::control::{HoldScope, HoldSpec};
use nethical_protocol::decision::{AgentStatus, Decision};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Topology;
use nethical_protocol::topology::restore::Restore;
use nethical_protocol::{probe, sometimes};

use super::Run;
use crate::check::history::History;
use crate::check::{CheckInput, LogReplica};
use crate::engine::clock::EPOCH_NS;
use crate::engine::rng;
use crate::environment::RunningNode;
use crate::environment::administrator::Execute;
use crate::plan::tenants::SPREAD_TENANT;
use crate::plan::{AdminOp, AdminOpKind, Disaster};
use crate::run::check_input::{read_entries, read_log};
use crate::run::exporter::Exporter;
use crate::workload::{Workload, agent_name};

/// How long nodes with outdated disks run before the check sends them a request, which they must
/// refuse.
const OUTDATED_RUN_TIME: Duration = Duration::from_secs(8);
/// Tolerance between a leader's wall clock and true time.
const CLOCK_ERROR: Duration = Duration::from_millis(500);
/// Maximum number of attempts for a request, with one second between attempts.
const ATTEMPTS: usize = 20;
/// Name of an agent that is quarantined before the disaster and stays quarantined.
const QUARANTINED_AGENT: &str = "held";
/// Offset added to the seed in this phase, so that its clients generate new request ids.
const SEED_OFFSET: u64 = 1 << 40;

/// The result of a check. The error describes only the first violation, because later violations
/// are usually its consequences.
type CheckResult<T = ()> = Result<T, String>;

macro_rules! ensure {
    ($condition:expr, $($words:tt)+) => {
        if !$condition {
            return Err(format!($($words)+));
        }
    };
}

/// Information about the cluster at the time of the disaster.
struct PreDisasterState {
    /// The backup was confirmed to contain everything up to this time.
    confirmed_at: Duration,
    /// The last actions that were decided before the disaster, with their decisions.
    last_decisions: Vec<(Action, Decision)>,
    exporter: Exporter,
}

impl Run {
    /// Simulates the disaster, restores the cluster from its backup, and checks the result.
    pub(super) async fn check_restore(&mut self, disaster: Disaster, check_input: &CheckInput<'_>) {
        let earlier_history = std::mem::take(&mut self.workload.history);
        self.workload.seed = self.workload.seed.wrapping_add(SEED_OFFSET);
        let scope = Scope::new(rng::derive_seed(self.workload.seed, "disaster"));
        if let Err(message) = self.run_disaster(disaster, check_input, &earlier_history, &scope).await {
            self.record_violation("restore", message);
        }
        scope.kill();
    }

    async fn run_disaster(
        &mut self,
        disaster: Disaster,
        check_input: &CheckInput<'_>,
        earlier_history: &History,
        scope: &Scope,
    ) -> CheckResult {
        let fleet = self.workload.fleet.clone();
        if disaster == Disaster::DisksLost && probe::knob("archive.after-ms", 0) > 0 {
            self.delete_backup_heads().await;
        }
        let is_rollback = matches!(disaster, Disaster::Rollback | Disaster::QuietRollback);
        let disk_copies = is_rollback.then(|| fleet.copy_disks());
        let pre_disaster = self.run_until_disaster(disaster, scope).await?;
        let offline = fleet.offline(NodeId(1), MemoryDisk::new(), scope).expect("a plan with a disaster has a backup");
        let mut saved = Vec::new();
        if let Some(disk_copies) = disk_copies {
            fleet.replace_disks(disk_copies);
            self.check_refuses_to_decide("nodes with rolled-back disks").await?;
        } else if disaster == Disaster::SomeDisksSurvive {
            saved = self.save_surviving_disks(scope).await?;
        }
        self.check_verification(&offline).await?;
        let drill_era = if disaster == Disaster::DisksLostAfterDrill {
            Some(Box::pin(self.check_drill(scope)).await?)
        } else {
            None
        };
        let point_ns =
            if let Disaster::RestorePoint { at_ms } = disaster { Some(EPOCH_NS + at_ms * 1_000_000) } else { None };
        let restored = self.restore(&offline, point_ns).await;
        let (restored, nodes) = restored.map_err(|error| format!("the restore failed: {error}"))?;
        ensure!(drill_era != Some(restored.report.era), "the drill and the restore have the same era");
        if disaster == Disaster::OldNodesReturn {
            self.check_refuses_to_decide("nodes of the former cluster").await?;
        }
        fleet.start_restored(&restored, &nodes);
        ensure!(
            self.wait_until(|run| run.liveness_problems().is_empty()).await,
            "not ready: {}",
            self.liveness_problems().join("; ")
        );
        sometimes!(true, "a cluster was restored");
        self.check_holds(&pre_disaster).await?;
        if disaster == Disaster::DisksLostThenMove {
            self.move_first_partition().await?;
        }
        self.check_convergence().await;
        self.check_segments_repair().await;
        self.check_offloaded().await;
        let logs = self.read_restored_logs(&restored.report).await?;
        Box::pin(pre_disaster.exporter.check_after_restore(&restored.record.topology, &restored.report, &logs)).await?;
        if let Some(point_ns) = point_ns {
            let is_rewound = |gap: &Gap| gap.until_ns.is_some_and(|until_ns| until_ns <= point_ns);
            ensure!(restored.report.partitions.iter().all(is_rewound), "a partition is newer than the restore point");
            return self.check_bodies(check_input).await;
        }
        let mut report = restored.report.clone();
        if is_rollback {
            // The report states for each partition up to which time its backup is complete. After a
            // rollback, that time may be too late, so ignore it. A partition notices a rollback
            // only if its backup is newer than its disk. Otherwise it keeps marking the backup as
            // complete.
            report.partitions.iter_mut().for_each(|gap| gap.until_ns = None);
        }
        check_gaps(
            &restored.record.topology,
            &report,
            &logs,
            [earlier_history, &self.workload.history],
            pre_disaster.confirmed_at,
            &saved,
        )?;
        self.check_bodies(check_input).await?;
        self.check_old_records(check_input).await
    }

    /// Quarantines an agent, waits for the backup to catch up, runs clients and administrators for
    /// a random time, and then powers off all machines.
    async fn run_until_disaster(&mut self, disaster: Disaster, scope: &Scope) -> CheckResult<PreDisasterState> {
        let workload = self.workload.clone();
        let workload_scope = Scope::new(rng::derive_seed(self.workload.seed, "work"));
        let agent = HoldScope::Agent { tenant: SPREAD_TENANT.to_owned(), agent: QUARANTINED_AGENT.to_owned() };
        let hold = HoldSpec { reason: "before the disaster".to_owned(), allow_unmatched: true, ..HoldSpec::new(agent) };
        let placed =
            workload.admin_call(&mut self.rng, move |service| service.execute(PlaceHold { body: hold.clone() }));
        let placed = placed.await.map_err(|problem| format!("failed to quarantine an agent: {problem}"))?;
        ensure!(placed.backed_up.is_some(), "the response to a hold does not report whether it is backed up");
        sometimes!(placed.backed_up == Some(true), "a hold was reported as backed up");
        let exporter = Exporter::new(workload.clone());
        workload_scope.spawn(exporter.clone().follow());
        let confirmed_at = self.now();
        self.confirm_backup().await?;
        self.check_keks_destroyed(scope).await?;
        // Administrative operations append an entry to the logs of idle partitions. So do the
        // leadership transfers that begin a few seconds after the preceding restart.
        let is_quiet = disaster == Disaster::QuietRollback;
        let for_ms = if is_quiet { 500 } else { self.rng.random_range(200..7_000) };
        self.start_endless_clients(&workload_scope);
        if !is_quiet {
            self.start_admin_ops(&workload_scope, for_ms);
        }
        workload.fleet.clock().sleep(Duration::from_millis(for_ms)).await;
        let actions: Vec<Action> =
            (0..4).map(|agent| workload.random_action(SPREAD_TENANT, &agent_name(agent), &mut self.rng)).collect();
        let last_decisions = self.decide_on_any_node(actions).await;
        workload_scope.kill();
        workload.fleet.power_off_all();
        Ok(PreDisasterState { confirmed_at, last_decisions, exporter })
    }

    fn start_endless_clients(&self, scope: &Scope) {
        let Workload { spec, .. } = &self.workload;
        for number in 0..spec.clients {
            scope.spawn(self.workload.clone().run_client(number, Duration::MAX));
        }
        for number in 0..spec.approval_clients {
            scope.spawn(self.workload.clone().run_approval_client(number, Duration::MAX));
            scope.spawn(self.workload.clone().run_approver(number, Duration::MAX));
        }
    }

    /// Starts some administrative operations, so that the disaster can interrupt a replica move or
    /// a handoff of agents to a new node at any step.
    fn start_admin_ops(&mut self, scope: &Scope, for_ms: u64) {
        let Workload { spec, .. } = &self.workload;
        let now = self.now();
        let move_op =
            AdminOpKind::Move { group: GroupId::FIRST_PARTITION, to: self.workload.random_node(&mut self.rng).0 };
        let admin_ops = [
            AdminOpKind::SetDailyBudget { cap: spec.daily_budget + 1 },
            AdminOpKind::Policy { strict: false },
            AdminOpKind::Join,
            move_op,
        ];
        for (number, op) in admin_ops.into_iter().enumerate() {
            let has_spare = self.workload.fleet.nodes().len() < self.workload.fleet.spec().regions.len();
            if self.rng.random_bool(0.5) && (op != AdminOpKind::Join || has_spare) {
                let at_ms = now.as_millis() as u64 + self.rng.random_range(0..for_ms);
                scope.spawn(self.workload.clone().run_admin_op(number, AdminOp { at_ms, kind: op }));
            }
        }
    }

    async fn confirm_backup(&mut self) -> CheckResult {
        let confirmed = self.workload.admin_call(&mut self.rng, |service| async move {
            let status = service.execute(GetBackup { query: BackupQuery { wait: true } }).await?;
            if status.ok { Ok(()) } else { Err(Problem::new(Code::NotReady, format!("{:?}", status.partitions))) }
        });
        confirmed.await.map_err(|problem| format!("the backup did not catch up: {problem}"))
    }

    /// Checks that the backup contains no key-encryption key that a completed erasure has
    /// destroyed.
    async fn check_keks_destroyed(&self, scope: &Scope) -> CheckResult {
        let fleet = &self.workload.fleet;
        let offline = fleet.offline(NodeId(1), MemoryDisk::new(), scope).expect("the plan has a backup");
        for (_, running) in fleet.running_nodes() {
            for replica in
                running.handles.replicas.partitions().iter().filter(|candidate| candidate.leader_state().is_some())
            {
                let group = replica.group.id();
                let subjects = replica.machine.lock().ledger.subjects().clone();
                let backup = offline.repository.group(&running.handles.topology.latest(), group)?;
                let stored = backup.kek_ids().await.map_err(|error| error.to_string())?;
                let later_kek = replica.machine.lock().ledger.subjects().current_kek_id();
                let is_needed = |kek: &u64| {
                    subjects.retired_kek_ids().contains(kek)
                        || [subjects.current_kek_id(), later_kek].contains(&Some(*kek))
                };
                ensure!(
                    stored.iter().all(is_needed),
                    "the backup of partition {group} has a destroyed key-encryption key"
                );
            }
        }
        Ok(())
    }

    /// Sends each action to one node after another until a node returns a decision. Returns the
    /// decided actions with their decisions.
    async fn decide_on_any_node(&self, actions: Vec<Action>) -> Vec<(Action, Decision)> {
        let mut decided = Vec::new();
        for action in actions {
            for node in self.workload.fleet.nodes() {
                let responses = self.workload.decide(u32::MAX, node, vec![action.clone()]).await.unwrap_or_default();
                if let Some(decision) = responses.into_iter().find_map(|response| response.result.ok()) {
                    decided.push((action, decision));
                    break;
                }
            }
        }
        decided
    }

    /// Starts the machines with their outdated disks, and checks that they make no decision that
    /// conflicts with the backup and do not modify the backup. `subject` describes the machines in
    /// error messages.
    async fn check_refuses_to_decide(&mut self, subject: &str) -> CheckResult {
        let fleet = self.workload.fleet.clone();
        // Wait for in-flight calls from the crashed nodes to arrive.
        fleet.clock().sleep(Duration::from_secs(1)).await;
        let objects_before = fleet.backup().objects();
        fleet.power_on_all();
        fleet.clock().sleep(OUTDATED_RUN_TIME).await;
        // A partition that passes the startup check may write new records under ids that clients
        // have already received, even if its own backup is no newer than its disks.
        for (node, running) in fleet.running_nodes() {
            let checks = running.handles.replicas.backup.checks();
            let passed = fleet.partitions().find(|group| checks.get(group) == Some(&BackupCheck::Passed));
            if let Some(group) = passed {
                return Err(format!("{subject} passed the startup check for partition {group} on node {node}"));
            }
        }
        let action = self.workload.random_action(SPREAD_TENANT, QUARANTINED_AGENT, &mut self.rng);
        let decided = self.decide_on_any_node(vec![action]).await;
        fleet.power_off_all();
        ensure!(decided.is_empty(), "{subject} made decision {}", decided[0].1.decision_id);
        // After a rollback, the backup may change. A partition that lost no data may write a new
        // head, which is the root object of the partition's backup.
        let is_rollback = objects_before.keys().all(|name| !name.ends_with("eras/0000000002"));
        ensure!(is_rollback || fleet.backup().objects() == objects_before, "{subject} modified the backup");
        Ok(())
    }

    /// Saves the data on some of the surviving disks to the backup. Returns the partitions that
    /// must not lose any records in the restore. These are the successfully saved partitions if
    /// every node's disk survived, and none otherwise.
    async fn save_surviving_disks(&mut self, scope: &Scope) -> CheckResult<Vec<GroupId>> {
        let fleet = &self.workload.fleet;
        let mut saved = Vec::new();
        let count = *[1, 2, usize::MAX].choose(&mut self.rng).expect("not empty");
        let survivors = fleet.nodes().into_iter().sample(&mut self.rng, count.min(fleet.nodes().len()));
        // Save each disk twice, as `nethical backup save` advises. A partition's data may depend on
        // a control state revision that only another disk contains. The second pass runs after
        // every disk's control state has been saved.
        for node in survivors.iter().chain(&survivors) {
            let command_scope = Scope::new(rng::derive_seed(self.rng.random(), "save"));
            let offline = fleet
                .offline(*node, fleet.disk(*node).restart_process(), &command_scope)
                .expect("the plan has a backup");
            let reports = scope.spawn({
                let node = *node;
                async move { offline.save(node).await }
            });
            let reports = reports.await.map_err(|error| error.to_string())?;
            command_scope.kill();
            match reports {
                Ok(reports) => saved.extend(reports.iter().filter(|report| report.ok).map(|report| report.partition)),
                // The disk is empty because the disaster happened before the node had joined.
                Err(error) if error.to_string().contains("is empty") => {}
                Err(error) => return Err(format!("failed to save the disk of node {node}: {error}")),
            }
        }
        sometimes!(!saved.is_empty(), "data was salvaged from a surviving disk");
        saved.retain(|_| survivors.len() == fleet.nodes().len());
        Ok(saved)
    }

    /// Checks that the backup passes verification and that verification does not modify it.
    async fn check_verification(&self, offline: &OfflineBackup) -> CheckResult {
        self.workload.fleet.clock().sleep(Duration::from_secs(1)).await;
        let objects_before = self.workload.fleet.backup().objects();
        let reports = offline.verify().await.map_err(|error| format!("backup verification failed: {error}"))?;
        let failed: Vec<_> = reports.iter().filter(|report| !report.ok).collect();
        ensure!(failed.is_empty(), "backup verification failed: {failed:?}");
        ensure!(self.workload.fleet.backup().objects() == objects_before, "verification modified the backup");
        Ok(())
    }

    /// Restores the backup into another store and for another region, without starting any nodes.
    /// Checks that the source is unchanged, and that the new backup is complete without it. Returns
    /// the era of the drill.
    async fn check_drill(&self, scope: &Scope) -> CheckResult<u32> {
        let fleet = &self.workload.fleet;
        let open = || fleet.offline(NodeId(1), MemoryDisk::new(), scope).expect("the plan has a backup");
        let objects_before = fleet.backup().objects();
        let store_for = |offline: &OfflineBackup| fleet.drill_repository(NodeId(1), &offline.keyring, scope);
        let drill = async || -> BackupResult<u32> {
            let offline = open();
            let target = RestoreTarget { repository: store_for(&offline), is_source: false, is_drill: true };
            let control = offline.replay_control(false).await?;
            let nodes = [RingNode::in_region(NodeId(1), "elsewhere")];
            let mut restored = offline.prepare(&control, &nodes, &[], &target).await?;
            offline.write(&mut restored).await?;
            offline.commit(&restored).await.map(|()| restored.report.era)
        };

        let era = Box::pin(drill()).await.map_err(|error| format!("the drill failed: {error}"))?;
        ensure!(fleet.backup().objects() == objects_before, "the drill modified its source");
        ensure!(Box::pin(drill()).await.is_err(), "a second drill overwrote the backup of the first");

        let mut copy = open();
        copy.repository = store_for(&copy);
        self.check_verification(&copy).await.map_err(|reason| format!("in the drill's store, {reason}"))?;
        sometimes!(true, "a restore was rehearsed");
        Ok(era)
    }

    /// Restores the cluster. A first attempt is cancelled at a random time before its final step,
    /// and a second attempt runs to completion.
    ///
    /// The new cluster uses all machines, with one exception. The spare machines are left out if,
    /// with them, a home could no longer tolerate the zone or region failure that it is configured
    /// to survive.
    async fn restore(
        &mut self,
        offline: &OfflineBackup,
        point_ns: Option<u64>,
    ) -> BackupResult<(PreparedRestore, Vec<RingNode>)> {
        let fleet = &self.workload.fleet;
        let write = async || -> BackupResult<(PreparedRestore, Vec<RingNode>)> {
            let offline = fleet.offline(NodeId(1), MemoryDisk::new(), &offline.scope).expect("the plan has a backup");
            let control = match point_ns {
                Some(point_ns) => Box::pin(offline.replay_point(point_ns, &[])).await?,
                None => offline.replay_control(false).await?,
            };
            let all_members: Vec<RingNode> = fleet.spec().members().collect();
            let planned = control.topology.after_restore(&all_members, Restore::default());
            let nodes = if planned.is_ok_and(|planned| planned.home_changes_since(&control.topology).is_empty()) {
                all_members
            } else {
                fleet.spec().initial_members()
            };
            let target = RestoreTarget { repository: offline.repository.clone(), is_source: true, is_drill: false };
            let mut restored = offline.prepare(&control, &nodes, &[], &target).await?;
            offline.write(&mut restored).await.map(|()| (restored, nodes))
        };
        timeout(fleet.clock(), Duration::from_millis(self.rng.random_range(0..4_000)), Box::pin(write())).await;
        let (restored, nodes) = Box::pin(write()).await?;
        offline.commit(&restored).await.map(|()| (restored, nodes))
    }

    /// Checks that all agents are blocked until an operator lifts the hold that the restore placed.
    /// Also checks that a hold from before the disaster is still active, and that old requests and
    /// approvals cannot be executed again.
    async fn check_holds(&mut self, pre_disaster: &PreDisasterState) -> CheckResult {
        let workload = self.workload.clone();
        // Use an empty client history for now. The old history contains responses from before the
        // disaster, and would report the different responses below as contradictions.
        let history = std::mem::take(&mut self.workload.history);
        let actions =
            (0..3).map(|agent| workload.random_action(SPREAD_TENANT, &agent_name(agent), &mut self.rng)).collect();
        let allowed = self.decide_on_any_node(actions).await.into_iter().find(|(_, decision)| decision.allowed);
        ensure!(allowed.is_none(), "an action was allowed before the restore's hold was lifted: {allowed:?}");
        let lift = HoldSpec { reason: "the report is read".to_owned(), ..HoldSpec::new(HoldScope::All) };
        let lifted =
            workload.admin_call(&mut self.rng, move |service| service.execute(LiftHold { body: lift.clone() }));
        // Accept `NotHeld`, because an earlier attempt whose response was lost may already have
        // lifted the hold.
        let refusal = lifted.await.err().filter(|problem| problem.code != Code::NotHeld);
        ensure!(refusal.is_none(), "failed to lift the restore's hold: {refusal:?}");
        let mut state = None;
        for _ in 0..ATTEMPTS {
            let action = workload.random_action(SPREAD_TENANT, QUARANTINED_AGENT, &mut self.rng);
            state = self.decide_on_any_node(vec![action]).await.pop().map(|(_, decision)| decision.agent.state);
            if state.is_some() {
                break;
            }
            workload.fleet.clock().sleep(Duration::from_secs(1)).await;
        }
        ensure!(
            state == Some(AgentStatus::Quarantined),
            "an agent that was quarantined in the backup has state {state:?} after the restore"
        );
        for (action, first) in &pre_disaster.last_decisions {
            let retried = self.decide_on_any_node(vec![action.clone()]).await.pop();
            let second = retried.map(|(_, decision)| decision.decision_id).filter(|id| *id != first.decision_id);
            ensure!(
                second.is_none(),
                "request {} received decision {} before the restore and decision {second:?} after it",
                action.request_id,
                first.decision_id
            );
        }
        for (node, running) in workload.fleet.running_nodes() {
            for replica in running.handles.replicas.partitions() {
                let machine = replica.machine.lock();
                let topology = running.handles.topology.latest();
                let id_of = |leaf_index| topology.decision_id(replica.group.id(), leaf_index);
                let mut open = machine.ledger.approvals().filter(|(_, approval)| approval.state.is_open());
                let old =
                    open.find(|(key, _)| id_of(key.leaf_index).log.era == 1).map(|(key, _)| id_of(key.leaf_index));
                ensure!(old.is_none(), "approval {old:?} from before the restore is still open on node {node}");
            }
        }
        self.check_new_decisions().await;
        self.workload.history = history;
        Ok(())
    }

    /// Moves a replica of the first partition to a node that has none, and waits until the new
    /// replica has started.
    async fn move_first_partition(&self) -> CheckResult {
        let group = GroupId(GroupId::FIRST_PARTITION);
        let fleet = &self.workload.fleet;
        let has_replica =
            |node: NodeId| fleet.node(node).is_some_and(|running| running.handles.replicas.partition(group).is_some());
        let to = fleet.nodes().into_iter().find(|node| !has_replica(*node));
        let to = to.ok_or_else(|| format!("every node already has a replica of partition {group}"))?;

        let op = AdminOpKind::Move { group: group.0, to: to.0 };
        let at_ms = self.now().as_millis() as u64;
        Box::pin(self.workload.clone().run_admin_op(0, AdminOp { at_ms, kind: op })).await;
        ensure!(
            self.wait_until(|_| has_replica(to)).await,
            "partition {group} did not move to node {to} after the restore"
        );
        Ok(())
    }

    /// Reads the audit log of each partition. Checks that its replicas agree, and that all records
    /// written since the restore carry the new era number.
    async fn read_restored_logs(&self, report: &RestoreReport) -> CheckResult<BTreeMap<GroupId, LogReplica>> {
        let mut logs = BTreeMap::<GroupId, LogReplica>::new();
        for gap in &report.partitions {
            let group = gap.partition;
            let first_new = gap.recovered as usize;
            for (node, running) in self.workload.fleet.running_nodes() {
                let Some(log) = read_log(&running.handles, group).await? else { continue };
                ensure!(
                    log.root == log.recomputed_root,
                    "partition {group} on node {node}: the Merkle root does not match the leaves"
                );
                let opens_era =
                    matches!(log.leaves.get(first_new).map(|leaf| &leaf.event), Some(LeafEvent::EraOpened { .. }));
                let is_new_era = log.leaves.iter().skip(first_new).all(|leaf| leaf.era == report.era);
                ensure!(
                    opens_era && is_new_era,
                    "partition {group} on node {node} does not begin a new era at leaf {first_new} after the restore"
                );
                if let Some(other) = logs.get(&group) {
                    let is_prefix = other.hashes.iter().zip(&log.hashes).all(|(hash, other)| hash == other);
                    let has_same_ledger = other.ledger.0 != log.ledger.0 || other.ledger.1 == log.ledger.1;
                    ensure!(is_prefix && has_same_ledger, "the replicas of partition {group} differ after the restore");
                }
                logs.insert(group, log);
            }
        }
        Ok(logs)
    }

    /// Checks the oldest decision of each partition, if it has been moved to the object store. A
    /// query must return the decision, and its inclusion proof must be valid.
    async fn check_old_records(&self, check_input: &CheckInput<'_>) -> CheckResult {
        let fleet = &self.workload.fleet;
        for ((group, node), log) in &check_input.logs {
            let Some(running) = fleet.node(*node) else { continue };
            let Some(replica) = running.handles.replicas.partition(*group) else { continue };
            let Some(index) = log.leaves.iter().position(|leaf| matches!(leaf.event, LeafEvent::Decision(_))) else {
                continue;
            };
            if replica.leader_state().is_none() || !replica.store.is_offloaded(index as u64) {
                continue;
            }

            let id = running.handles.topology.latest().decision_id(*group, index as u64);
            let result = self.retry_read(|| query_and_prove(&running, id, &log.hashes[index])).await;
            result.map_err(|reason| format!("the old record {id} on node {node}: {reason}"))?;
            sometimes!(true, "an old record was queried and proven after a restore");
        }
        Ok(())
    }

    /// Checks that erased and expired bodies stay unreadable after the restore, and that all other
    /// bodies are still readable.
    async fn check_bodies(&self, check_input: &CheckInput<'_>) -> CheckResult {
        let states_before: BTreeMap<_, _> =
            check_input.entries.iter().map(|entry| (entry.id, &entry.body_state)).collect();
        for (_, running) in self.workload.fleet.running_nodes() {
            for replica in
                running.handles.replicas.partitions().iter().filter(|candidate| candidate.leader_state().is_some())
            {
                let group = replica.group.id();
                let entries = self.retry_read(|| read_entries(&running, group)).await;
                for entry in
                    entries.map_err(|reason| format!("a query of partition {group} after the restore: {reason}"))?
                {
                    sometimes!(entry.body_state == Some(BodyState::Erased), "an erased body was restored as erased");
                    let is_expected = match (states_before.get(&entry.id), entry.body_state) {
                        (Some(Some(_)), state_after) => state_after.is_some(),
                        (Some(None), Some(state_after)) => state_after == BodyState::Expired,
                        (None, _) | (Some(None), None) => true,
                    };
                    ensure!(
                        is_expected,
                        "the body of {} had state {:?} before the restore, but has state {:?} after it",
                        entry.id,
                        states_before[&entry.id],
                        entry.body_state
                    );
                }
            }
        }
        Ok(())
    }

    /// Repeats `read` until it succeeds, and returns the last error after [`ATTEMPTS`] retries. A read can fail while
    /// the node is downloading a segment to remove expired bodies from it.
    async fn retry_read<T, F: Future<Output = Result<T, String>>>(&self, read: impl Fn() -> F) -> Result<T, String> {
        for _ in 0..ATTEMPTS {
            if let Ok(value) = read().await {
                return Ok(value);
            }
            self.workload.fleet.clock().sleep(Duration::from_secs(1)).await;
        }
        read().await
    }
}

/// Checks that a query on the node returns the record `id`, and that the record's receipt proves
/// the inclusion of `leaf_hash`.
async fn query_and_prove(running: &RunningNode, id: DecisionId, leaf_hash: &Hash) -> CheckResult {
    let entries = read_entries(running, id.log.group).await?;
    ensure!(entries.iter().any(|entry| entry.id == id), "a query does not return the record");

    let view = running.execute(GetReceipt { decision_id: id }).await.map_err(|error| error.to_string())?;
    let proof = Proof::parse(&view.receipt).map_err(|error| error.to_string())?;
    let checkpoint = Checkpoint::parse_unverified(&proof.checkpoint).map_err(|error| error.to_string())?;
    let is_included = verify_inclusion(leaf_hash, id.leaf_index, checkpoint.size, &proof.hashes, &checkpoint.root);
    ensure!(is_included, "its receipt does not prove the leaf from before the disaster");
    Ok(())
}

/// Checks that every decision that a client received is either in its audit log, or in a range that
/// the restore report lists as possibly lost (a gap). A decision must not be lost if it was
/// returned before `confirmed_at` or belongs to a partition in `saved`.
fn check_gaps(
    topology: &Topology,
    report: &RestoreReport,
    logs: &BTreeMap<GroupId, LogReplica>,
    histories: [&History; 2],
    confirmed_at: Duration,
    saved: &[GroupId],
) -> CheckResult {
    for operation in histories.into_iter().flat_map(|history| history.operations().into_values()) {
        let Some((response, completed)) = operation.response.zip(operation.completed) else { continue };
        let id = response.id;
        let group = response.id.log.group;
        if !topology.was_lost(id) {
            let actual = logs.get(&group).and_then(|log| log.hashes.get(id.leaf_index as usize)).map(hex::encode);
            ensure!(
                actual.as_ref() == Some(&response.leaf_hash),
                "{id} refers to a different record after the restore"
            );
            continue;
        }
        sometimes!(true, "a restore lost a decision");
        ensure!(completed > confirmed_at, "{id} was lost although it was confirmed as backed up");
        ensure!(!saved.contains(&group), "{id} was lost although all disks were saved");
        let gap = report.partitions.iter().find(|gap| gap.partition == group);
        let until_ns = gap.map_or(Some(report.control_until_ns), |gap| gap.until_ns).unwrap_or(EPOCH_NS);
        let until = Duration::from_nanos(until_ns - EPOCH_NS);
        ensure!(
            completed + CLOCK_ERROR >= until,
            "decision {id} was returned at time {completed:?} and then lost, but the restore reports losses only \
             from time {until:?} on"
        );
    }
    Ok(())
}
