//! Executes a plan and returns a report.
//!
//! The first phase tests safety by injecting faults while clients send requests. The second phase
//! tests liveness after all faults have ended. Every Raft group must have a leader, every node must
//! return decisions, all replicas must converge, and the cluster must recover its state after a
//! restart. Some plans then end with a disaster and a restore from backup.
//!
//! Everything runs on one thread with a paused clock, and no result may depend on the process that
//! executes the run.

use std::collections::BTreeMap;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use nethical_cluster::audit::storage::scrub;
use nethical_env::{Clock, Scope, timeout};
use nethical_protocol::api::{FsckNode, GetStats, StatsQuery};
use nethical_protocol::ids::{GroupId, NodeId};

use crate::check::history::{DecisionResponse, History, Measurement};
use crate::check::{CheckInput, notifications, sometimes, stats};
use crate::engine::clock::SimClock;
use crate::engine::rng;
use crate::engine::runtimes::NodeRuntimes;
use crate::engine::trace::{Field, Trace};
use crate::environment::{CrashKind, Fleet};
use crate::invariants::{Invariants, Violation};
use crate::nemesis::Nemesis;
use crate::plan::Plan;
use crate::plan::fault::ScheduledFault;
use crate::probes::SimProbes;
use crate::workload::api_keys::ApiKeyWorkload;
use crate::workload::{Workload, availability, is_served, outages};
use check_input::{applied_positions, collect, nodes_missing_leaves};
use monitor::{Monitor, leaderships, members, placement, residency};

pub(crate) mod check_input;
mod disaster;
mod exporter;
pub mod html;
pub(crate) mod monitor;
mod offload;
pub mod runner;

/// Clients stop sending new requests this long before the end of the run.
const WORKLOAD_STOP_MARGIN: Duration = Duration::from_secs(2);
/// Maximum time to wait for the last client after the end of the run. It exceeds every client's own
/// timeout.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(360);
/// Maximum time to wait for the cluster to converge, for example for all Raft groups to elect
/// leaders or for all replicas to catch up.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many times the convergence check may wait for `CONVERGENCE_TIMEOUT`. The check waits again
/// only if the topology changed during the previous wait.
const GROWTH_ROUNDS_MAX: usize = 12;
/// Maximum time to wait for the last notification after the cluster has converged. The wait is long
/// because deliveries of old events are retried with a long backoff.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval used while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum number of decisions per simulated second. A run with fewer decisions tests too little
/// and is reported as inconclusive.
const DECIDED_PER_S_MIN: u64 = 3;
/// Fault id used for the final restart of all machines.
const RESTART_FAULT_ID: u32 = u32::MAX;

/// The results of a run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// Length of the run in simulated seconds, including the time that the cluster needed to
    /// converge.
    pub seconds: f64,
    /// SHA-256 over the trace.
    pub digest: String,
    /// Number of events in the trace.
    pub events: u64,
    /// Numbers of nodes and partitions.
    pub fleet: (usize, u32),
    /// Number of faults in the plan.
    pub faults: usize,
    /// Number of requests.
    pub requests: u64,
    /// Number of requests for which the client received a decision.
    pub decided: u64,
    /// Number of allowed requests.
    pub allowed: u64,
    /// Number of requests that had no response when the client timed out.
    pub unanswered: u64,
    /// Number of responses in which the cluster responded to a duplicate request with the decision
    /// that it had already recorded.
    pub replays: u64,
    /// Numbers of successful and failed administrative operations.
    pub orders: (u64, u64),
    /// Number of times that a node became the leader of a Raft group.
    pub leader_changes: u64,
    /// Total number of leaves in all audit logs.
    pub leaves: u64,
    /// Time from the end of the last fault until every Raft group had a leader that could make
    /// decisions, in milliseconds. `None` if the cluster did not recover in time.
    pub healed_after_ms: Option<u64>,
    /// Whether the run made too few decisions for the checks to be meaningful.
    pub is_inconclusive: bool,
    /// How often the run reached each coverage goal, lost power at each fault injection point, and
    /// took each `buggify!` path.
    pub seen: BTreeMap<String, u64>,
    /// The results of the plan's `Measure` operations.
    pub measurements: Vec<Measurement>,
    /// The violations found. The list is empty if the run passed.
    pub violations: Vec<Violation>,
}

/// Executes a plan and returns its report.
///
/// Call this function in a current-thread runtime whose paused clock has not advanced yet. If
/// `node_runtimes` is set, each node gets its own runtime, and the caller must drive these runtimes
/// together with the current one.
pub async fn run(plan: &Plan, trace: Trace, node_runtimes: Option<NodeRuntimes>) -> Report {
    let tasks_before = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let clock = SimClock::new_reference();
    let invariants = Invariants::new(clock.clone());
    let sim_probes = SimProbes::new(plan, clock.clone(), trace.clone(), invariants.clone());
    sim_probes.install();
    let fleet = Fleet::new(plan, clock, trace.clone(), invariants, node_runtimes);
    let observed_fleet = fleet.clone();
    sim_probes.on_observe(move |node, name, values| members::observe(&observed_fleet, node, name, values));
    let spec = plan.workload.clone();
    let history = History::default();
    let api_keys = ApiKeyWorkload::default();
    let workload = Workload { fleet, spec, history, api_keys, seed: plan.seed };
    let run = Run {
        nemesis: Nemesis::new(plan, workload.fleet.clone(), sim_probes.clone()),
        sim_probes: sim_probes.clone(),
        workload,
        monitor: Monitor::default(),
        client_scope: Scope::new(rng::derive_seed(plan.seed, "outside")),
        rng: rng::fork(plan.seed, "run"),
    };
    let mut report = run.execute(plan).await;
    sim_probes.uninstall();
    report.violations.extend(check_leaked_tasks(tasks_before).await);
    for violation in &report.violations {
        let fields = [("check", Field::Text(violation.check)), ("what", Field::Text(&violation.what))];
        trace.event(Duration::from_millis(violation.at_ms), None, "violation", &fields);
    }
    Report { digest: trace.digest(), events: trace.event_count(), ..report }
}

/// Returns a violation if tasks of the simulation are still alive. `tasks_before` is the number of
/// tasks that were alive before the run.
async fn check_leaked_tasks(tasks_before: usize) -> Option<Violation> {
    const YIELDS_MAX: usize = 2_000;
    let metrics = tokio::runtime::Handle::current().metrics();
    for _ in 0..YIELDS_MAX {
        if metrics.num_alive_tasks() <= tasks_before {
            return None;
        }
        tokio::task::yield_now().await;
    }
    let message = format!("{} tasks are still alive after the run ended", metrics.num_alive_tasks() - tasks_before);
    Some(Violation { check: "no-leak", at_ms: 0, what: message })
}

/// Name of the readiness check that reports whether a node's clock is accurate.
const CLOCK_CHECK: &str = "clock";

struct Run {
    workload: Workload,
    nemesis: Nemesis,
    sim_probes: SimProbes,
    monitor: Monitor,
    /// Task scope for the clients and the monitor, which do not belong to any node.
    client_scope: Scope,
    rng: ChaCha12Rng,
}

impl Run {
    async fn execute(mut self, plan: &Plan) -> Report {
        let fleet = self.workload.fleet.clone();
        self.trace_fleet(plan);
        self.start_initial_faults(plan);
        fleet.nodes().into_iter().for_each(|node| fleet.start(node));
        let monitor = self.client_scope.spawn(self.monitor.clone().run(fleet.clone()));
        drop(self.client_scope.spawn(self.workload.api_keys.clone().monitor(fleet.clone())));
        drop(self.client_scope.spawn(residency::monitor_disks(fleet.clone())));
        if let Err(problem) = self.workload.set_up(&mut self.rng).await {
            self.record_violation("setup", format!("failed to create tenants and limits: {problem}"));
        }
        fleet.trace_event(None, "furnished", &[]);
        let recovery_time = self.run_workload(plan).await;
        if recovery_time.is_none() {
            let reason = self.liveness_problems().join("; ");
            self.record_violation(
                "liveness",
                format!("{} s after the last fault: {reason}", CONVERGENCE_TIMEOUT.as_secs()),
            );
        }
        self.check_new_decisions().await;
        self.check_convergence().await;
        self.check_placement().await;
        self.check_segments_repair().await;
        self.check_offloaded().await;
        let check_input = collect(plan, &self.workload, &mut self.rng).await;
        let at_ms = self.now().as_millis() as u64;
        let violations = check_input.run_checks(at_ms);
        if plan.workload.has_webhook {
            self.check_stats(&check_input).await;
            self.check_notifications(&check_input).await;
        }
        self.check_restart(&check_input).await;
        residency::violations(&fleet).into_iter().for_each(|message| self.record_violation("residency", message));
        let mut report = self.build_report(plan, recovery_time, &check_input);
        monitor.abort();
        // Skip the disaster if a check has already failed, because the same failure would only be
        // reported again.
        if let Some(disaster) = plan.disaster.filter(|_| report.violations.is_empty() && violations.is_empty()) {
            self.client_scope.kill();
            Box::pin(self.check_restore(disaster, &check_input)).await;
            report.seen.extend(self.sim_probes.goal_counts().into_iter().map(|(goal, count)| (goal.to_owned(), count)));
            report.seconds = self.now().as_secs_f64();
            report.violations = fleet.invariants().violations();
        }
        report.violations.extend(violations);
        self.client_scope.kill();
        fleet.stop();
        report
    }

    /// Writes the first trace event, which lists the region of each machine and the length of the
    /// run.
    fn trace_fleet(&self, plan: &Plan) {
        let regions = plan.fleet.regions.join(",");
        let fields = [("regions", Field::Text(&regions)), ("length_ms", Field::Number(plan.length_ms))];
        self.workload.fleet.trace_event(None, "fleet", &fields);
    }

    /// Injects the faults that begin at 0 ms. They have their own task, because they must begin and
    /// end on time while the cluster bootstraps.
    fn start_initial_faults(&self, plan: &Plan) {
        for scheduled in plan.faults.iter().filter(|scheduled| scheduled.at_ms == 0) {
            let nemesis = self.nemesis.clone();
            let faults = [scheduled.clone()];
            drop(self.client_scope.spawn(async move { nemesis.run(&faults).await }));
        }
        for scheduled in availability::slow_starts(plan) {
            drop(self.client_scope.spawn(self.workload.clone().monitor_first_start(scheduled.clone())));
        }
    }

    fn record_violation(&self, check: &'static str, message: String) {
        self.workload.fleet.invariants().record_violation(check, message);
    }

    /// Spawns all clients, approvers and administrators, and the tasks that check requests during
    /// outages and permanent faults. Returns each task with a name for error messages.
    fn start_clients(&self, plan: &Plan) -> Vec<(String, JoinHandle<()>)> {
        let until = plan.length() - WORKLOAD_STOP_MARGIN;
        let workload_spec = &plan.workload;
        let mut tasks = Vec::new();
        let mut start = |name, task| tasks.push((name, task));
        for number in 0..workload_spec.clients {
            start(format!("client {number}"), self.client_scope.spawn(self.workload.clone().run_client(number, until)));
        }
        for number in 0..workload_spec.approval_clients {
            start(
                format!("asker {number}"),
                self.client_scope.spawn(self.workload.clone().run_approval_client(number, until)),
            );
        }
        for number in 0..workload_spec.approval_clients.min(2) {
            start(
                format!("approver {number}"),
                self.client_scope.spawn(self.workload.clone().run_approver(number, until)),
            );
        }
        for (number, op) in workload_spec.admin_ops.iter().enumerate() {
            start(format!("{op:?}"), self.client_scope.spawn(self.workload.clone().run_admin_op(number, op.clone())));
        }
        for scheduled in outages::checked_faults(plan) {
            start(
                scheduled.fault.description(),
                self.client_scope.spawn(self.workload.clone().monitor_outage(scheduled.clone())),
            );
        }
        start(
            "the quorum check".to_owned(),
            self.client_scope.spawn(self.workload.clone().monitor_quorums(plan.clone())),
        );
        for scheduled in availability::checked_faults(plan) {
            start(
                scheduled.fault.description(),
                self.client_scope.spawn(self.workload.clone().monitor_availability(scheduled.clone())),
            );
        }
        tasks
    }

    /// Runs the workload while faults are injected. Returns the time from the end of the last fault
    /// until all Raft groups had leaders, or `None` if that took too long.
    async fn run_workload(&mut self, plan: &Plan) -> Option<Duration> {
        let tasks = self.start_clients(plan);
        let faults: Vec<ScheduledFault> = plan.faults.iter().filter(|scheduled| scheduled.at_ms > 0).cloned().collect();
        self.nemesis.clone().run(&faults).await;
        self.workload.fleet.clock().sleep_until_true_time(plan.faults_end_at()).await;
        let faults_end_at = self.now();
        let has_recovered = self.wait_until(|run| run.liveness_problems().is_empty()).await;
        let recovery_time = has_recovered.then(|| self.now() - faults_end_at);
        for (name, task) in tasks {
            let remaining = (plan.length() + CLIENTS_TIMEOUT).saturating_sub(self.now());
            if timeout(self.workload.fleet.clock(), remaining, task).await.is_none() {
                self.record_violation(
                    "liveness",
                    format!("{name} is still running {} s after the planned end of the run", CLIENTS_TIMEOUT.as_secs()),
                );
            }
        }
        self.workload.fleet.clock().sleep_until_true_time(plan.length()).await;
        recovery_time
    }

    fn now(&self) -> Duration {
        self.workload.fleet.clock().true_time()
    }

    /// Waits until `condition` is true. Returns `false` if that takes longer than
    /// `CONVERGENCE_TIMEOUT`.
    async fn wait_until(&self, condition: impl Fn(&Self) -> bool) -> bool {
        let started_at = self.now();
        while !condition(self) {
            if self.now() - started_at > CONVERGENCE_TIMEOUT {
                return false;
            }
            self.workload.fleet.clock().sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Returns `true` if the node reports that its clock is wrong.
    ///
    /// A clock fault may last until the end of a plan. The affected node then refuses requests, and
    /// clients retry on other nodes.
    fn has_wrong_clock(&self, node: NodeId) -> bool {
        let running = self.workload.fleet.running_nodes();
        let checks = running
            .iter()
            .find(|(id, _)| *id == node)
            .map(|(_, running)| running.handles.membership.readiness_checks());
        checks.into_iter().flatten().any(|check| !check.ok && check.name == CLOCK_CHECK)
    }

    /// Describes every node that is not ready and every partition that has no leader able to make
    /// decisions. A node that is not ready only because its clock is wrong is not listed.
    fn liveness_problems(&self) -> Vec<String> {
        let fleet = &self.workload.fleet;
        let running_nodes = fleet.running_nodes();
        let mut problems = fleet.down_reasons();
        let down = fleet.nodes().len() - running_nodes.len();
        if down > 0 {
            problems.push(format!("{down} nodes are down"));
        }
        for (node, running) in &running_nodes {
            let unready = running
                .handles
                .membership
                .readiness_checks()
                .into_iter()
                .filter(|check| !check.ok && check.name != CLOCK_CHECK);
            problems.extend(unready.map(|check| format!("node {node}: {}: {}", check.name, check.detail)));
            let leaderless = leaderships(running).into_iter().filter(|(_, leadership)| leadership.leader.is_none());
            problems.extend(leaderless.map(|(group, _)| format!("node {node} sees no leader for partition {group}")));
        }
        for group in fleet.partitions() {
            let decides = running_nodes.iter().any(|(_, running)| {
                let leader_state = running.handles.replicas.partition(group).and_then(|replica| replica.leader_state());
                leader_state.is_some_and(|leader_state| leader_state.check_may_decide().is_ok())
            });
            if !decides {
                problems.push(format!("partition {group} has no leader that can make decisions"));
            }
        }
        problems
    }

    /// Checks that, after recovery, every node returns decisions for new requests on the first
    /// attempt.
    async fn check_new_decisions(&mut self) {
        let nodes: Vec<NodeId> =
            self.workload.fleet.nodes().into_iter().filter(|node| !self.has_wrong_clock(*node)).collect();
        for node in nodes {
            for (tenant, agents) in self.workload.agent_counts() {
                let actions: Vec<_> = (0..agents.min(6))
                    .map(crate::workload::agent_name)
                    .filter(|agent| self.workload.must_serve(node, tenant, agent))
                    .map(|agent| self.workload.random_action(tenant, &agent, &mut self.rng))
                    .collect();
                let sent = actions.len();
                let responses = self.workload.decide(u32::MAX, node, actions).await.unwrap_or_default();
                let decided = responses.iter().filter(|response| is_served(response)).count();
                if decided < sent {
                    let reason =
                        responses.iter().find(|response| !is_served(response)).map(|response| &response.result);
                    let message =
                        format!("after recovery, node {node} decided {decided} of {sent} requests: {reason:?}");
                    self.record_violation("liveness", message);
                }
            }
        }
    }

    /// Checks that, after recovery, all replicas reach the same log position. Installing a snapshot
    /// can leave a gap in a replica's audit log, so this also checks that each replica has fetched
    /// the missing records. Other checks compare the contents of the replicas.
    async fn check_convergence(&self) {
        let fleet = self.workload.fleet.clone();
        let has_converged = |_: &Self| {
            fleet.partitions().all(|group| {
                let positions = applied_positions(&fleet, group);
                let has_all_replicas = positions.len() == expected_voters(&fleet, group);
                has_all_replicas
                    && positions.windows(2).all(|pair| pair[0].1 == pair[1].1)
                    && nodes_missing_leaves(&fleet, group).is_empty()
            }) && pending_topology_changes(&fleet).is_empty()
        };
        // A growing cluster makes many topology changes one after another. Keep waiting as long as
        // the topology's epoch increases.
        let epoch = || fleet.running_nodes().iter().map(|(_, running)| running.handles.topology.latest().epoch).max();
        for _ in 0..GROWTH_ROUNDS_MAX {
            let epoch_before = epoch();
            if self.wait_until(has_converged).await {
                return;
            }
            if epoch() == epoch_before {
                break;
            }
        }
        if !has_converged(self) {
            pending_topology_changes(&fleet).into_iter().for_each(|message| self.record_violation("members", message));
            for group in fleet.partitions() {
                let positions = applied_positions(&fleet, group);
                if positions.windows(2).any(|pair| pair[0].1 != pair[1].1)
                    || positions.len() != expected_voters(&fleet, group)
                {
                    self.record_violation(
                        "convergence",
                        format!("partition {group} is stuck at (node, (term, index)) {positions:?}"),
                    );
                }
                for node in nodes_missing_leaves(&fleet, group) {
                    self.record_violation(
                        "convergence",
                        format!("node {node} is still missing leaves of partition {group}"),
                    );
                }
            }
        }
    }

    /// Checks that each Raft group's voters end up spread over as many regions and zones as
    /// possible. Also checks that each partition's leader ends up in the region of the partition's
    /// home.
    async fn check_placement(&self) {
        if !self.wait_until(|run| placement::violations(&run.workload.fleet).is_empty()).await {
            placement::violations(&self.workload.fleet)
                .into_iter()
                .for_each(|message| self.record_violation("placement", message));
        }
    }

    /// Checks that, after recovery, all corruption in audit segments is repaired in time.
    async fn check_segments_repair(&self) {
        let reports = |run: &Self| -> Vec<(NodeId, FsckNode)> {
            let running = run.workload.fleet.running_nodes().into_iter();
            running.map(|(node, running)| (node, scrub::node_status(&running.handles.storage))).collect()
        };
        for (_, running) in self.workload.fleet.running_nodes() {
            running.handles.storage.scrub_progress.request_pass();
        }
        let is_repaired = |node_report: &FsckNode| {
            node_report.scans_completed >= node_report.scan_requested
                && node_report.damage.is_empty()
                && node_report.gaps.is_empty()
        };
        if !self.wait_until(|run| reports(run).iter().all(|(_, node_report)| is_repaired(node_report))).await {
            for (node, node_report) in reports(self).into_iter().filter(|(_, node_report)| !is_repaired(node_report)) {
                self.record_violation(
                    "convergence",
                    format!("node {node} has not repaired its audit segments: {node_report:?}"),
                );
            }
        }
    }

    /// Checks that the hourly statistics agree with the audit logs.
    async fn check_stats(&self, check_input: &CheckInput<'_>) {
        let Some((_, running)) = self.workload.fleet.running_nodes().into_iter().next() else { return };
        // Set the end of the range explicitly, because the node's clock may be wrong.
        let query = StatsQuery { to_ns: Some(u64::MAX / 4), ..StatsQuery::default() };
        let violation = match running.execute(GetStats { query }).await {
            Ok(view) => stats::check(check_input, &view),
            Err(problem) => Some(problem.to_string()),
        };
        violation.into_iter().for_each(|message| self.record_violation("stats", message));
    }

    /// Checks that, after recovery, a notification for every event in the audit logs is delivered
    /// in time.
    async fn check_notifications(&self, check_input: &CheckInput<'_>) {
        let fleet = &self.workload.fleet;
        let views = fleet.running_nodes().into_iter().map(|(_, running)| running.handles.control_cache.view());
        let Some(view) = views.max_by_key(|view| view.revision()) else { return };
        let Some(topology) = fleet.newest_topology() else { return };
        let expected = notifications::expected_events(check_input, &view, &topology);
        let until = self.now() + DELIVERY_TIMEOUT;
        let undelivered = || notifications::check_delivery(&expected, &fleet.receiver().events());
        while !undelivered().is_empty() && self.now() < until {
            fleet.clock().sleep(Duration::from_secs(1)).await;
        }
        let leaked = notifications::check_residency(check_input, &topology, &fleet.receiver().events());
        for message in
            undelivered().into_iter().chain(leaked).chain(notifications::check_repeated_notices(check_input, &view))
        {
            self.record_violation("notifications", message);
        }
    }

    /// Powers off all machines simultaneously, restarts them, and checks that they recover their
    /// previous state from their durable data.
    async fn check_restart(&mut self, check_input: &CheckInput<'_>) {
        let fleet = self.workload.fleet.clone();
        fleet.nodes().into_iter().for_each(|node| fleet.power_off(node, RESTART_FAULT_ID, CrashKind::Clean));
        fleet.nodes().into_iter().for_each(|node| fleet.power_on(node, RESTART_FAULT_ID));
        if !self.wait_until(|run| run.liveness_problems().is_empty()).await {
            self.record_violation(
                "restart",
                format!("after restarting all nodes: {}", self.liveness_problems().join("; ")),
            );
            return;
        }
        for ((group, node), log) in &check_input.logs {
            let replica = fleet.node(*node).and_then(|running| running.handles.replicas.partition(*group));
            let Some(replica) = replica else {
                self.record_violation(
                    "restart",
                    format!("partition {group} is missing on node {node} after a restart"),
                );
                continue;
            };
            let size = log.hashes.len() as u64;
            let root = match replica.machine.lock().tree_size_and_root() {
                (current_size, root) if current_size == size => Some(root),
                _ => None,
            };
            if root.is_some_and(|root| root != log.root) {
                self.record_violation(
                    "restart",
                    format!("partition {group} on node {node}: the Merkle root changed after a restart"),
                );
            }
            let leaf_count = replica.store.read(0, size).await.map(|records| records.len() as u64);
            if !matches!(leaf_count, Ok(count) if count > 0 || size == 0) {
                self.record_violation(
                    "restart",
                    format!("partition {group} on node {node}: cannot read leaves: {leaf_count:?}"),
                );
            }
        }
    }

    fn build_report(&self, plan: &Plan, recovery_time: Option<Duration>, check_input: &CheckInput<'_>) -> Report {
        let operations = &check_input.operations;
        let decided: Vec<&DecisionResponse> =
            operations.values().filter_map(|operation| operation.response.as_ref()).collect();
        let unanswered =
            operations.values().filter(|candidate| candidate.response.is_none() && candidate.refusal.is_none());
        let mut seen: BTreeMap<String, u64> =
            sometimes::goal_counts(check_input).into_iter().map(|(goal, count)| (goal.to_owned(), count)).collect();
        seen.extend(self.sim_probes.goal_counts().into_iter().map(|(goal, count)| (goal.to_owned(), count)));
        let leaves = |group: GroupId| check_input.longest_logs().get(&group).map_or(0, |log| log.leaves.len() as u64);
        Report {
            seed: plan.seed,
            seconds: self.now().as_secs_f64(),
            digest: String::new(),
            events: 0,
            fleet: (plan.fleet.regions.len(), plan.fleet.partitions),
            faults: plan.faults.len(),
            requests: operations.len() as u64,
            decided: decided.len() as u64,
            allowed: decided.iter().filter(|response| response.verdict.is_allowed()).count() as u64,
            unanswered: unanswered.count() as u64,
            replays: self.workload.history.replays(),
            orders: self.workload.history.admin_op_counts(),
            leader_changes: self.monitor.leader_changes(),
            leaves: self.workload.fleet.partitions().map(leaves).sum(),
            healed_after_ms: recovery_time.map(|elapsed| elapsed.as_millis() as u64),
            is_inconclusive: (decided.len() as u64) < DECIDED_PER_S_MIN * plan.length_ms / 1_000,
            seen,
            measurements: self.workload.history.measurements(),
            violations: self.workload.fleet.invariants().violations(),
        }
    }
}

/// Returns the number of nodes that should have a replica of the Raft group. This may be less than
/// the plan specifies, because data residency may restrict the group to regions with too few nodes.
fn expected_voters(fleet: &Fleet, group: GroupId) -> usize {
    let desired = fleet.newest_topology().and_then(|topology| Some(topology.placement(group)?.desired.len()));
    desired.unwrap_or(fleet.spec().replicas)
}

/// Describes all unfinished replica moves and handoffs of agents between partitions. Also describes
/// any topology change that is still needed to balance the nodes.
fn pending_topology_changes(fleet: &Fleet) -> Vec<String> {
    let mut pending = Vec::new();
    for (node, running) in fleet.running_nodes() {
        let topology = running.handles.topology.latest();
        let moving = topology.groups.iter().filter(|candidate| candidate.is_moving());
        pending.extend(moving.map(|placement| format!("node {node} reports an unfinished move: {placement:?}")));
        pending.extend(
            topology.handoffs().map(|handoff| format!("node {node} reports that handoff {} is unfinished", handoff.id)),
        );
        let present = topology.active_members().map(|member| member.node).collect();
        pending.extend(
            topology
                .next_change(&present, &Default::default())
                .map(|change| format!("node {node} reports a pending topology change: {change:?}")),
        );
    }
    pending
}
