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

use crate::check::{Findings, notifications, sometimes, stats};
use crate::engine::clock::SimClock;
use crate::engine::rng;
use crate::engine::runtimes::Incarnations;
use crate::findings::{gather, lacking, replicas_of};
use crate::history::{DecisionResponse, History};
use crate::monitor::{Monitor, leaderships, members, placement, residency};
use crate::nemesis::Nemesis;
use crate::plan::Plan;
use crate::plan::fault::Entry;
use crate::probes::SimProbes;
use crate::trace::{Field, Trace};
use crate::watch::{Invariants, Violation};
use crate::workload::callers::Callers;
use crate::workload::{Workload, availability, is_served, outages};
use crate::world::{CrashKind, Fleet};

mod disaster;
mod offload;

/// Clients stop sending new requests this long before the end of the run.
const WORK_ENDS_BEFORE: Duration = Duration::from_secs(2);
/// Maximum time to wait for the last client after the end of the run. It exceeds every client's own
/// timeout.
const CLIENTS_MAX: Duration = Duration::from_secs(360);
/// Maximum time to wait for the cluster to converge, for example for all Raft groups to elect
/// leaders or for all replicas to catch up.
const CONVERGENCE_MAX: Duration = Duration::from_secs(30);
/// How many times the convergence check may wait for `CONVERGENCE_MAX`. The check waits again only
/// if the topology changed during the previous wait.
const GROWTH_ROUNDS_MAX: usize = 12;
/// Maximum time to wait for the last notification after the cluster has converged. The wait is long
/// because deliveries of old events are retried with a long backoff.
const DELIVERY_MAX: Duration = Duration::from_secs(60);
/// Polling interval used while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum number of decisions per simulated second. A run with fewer decisions tests too little
/// and is reported as inconclusive.
const DECIDED_PER_S_MIN: u64 = 3;
/// Fault id used for the final restart of all machines.
const RESTART: u32 = u32::MAX;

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
    /// Number of responses in which the cluster answered a duplicate request with the decision that
    /// it had already recorded.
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
    /// The violations found. The list is empty if the run passed.
    pub violations: Vec<Violation>,
}

/// Executes a plan and returns its report.
///
/// Call this function in a current-thread runtime whose paused clock has not advanced yet. If
/// `incarnations` is set, each node gets its own runtime, and the caller must drive these runtimes
/// together with the current one.
pub async fn run(plan: &Plan, trace: Trace, incarnations: Option<Incarnations>) -> Report {
    let tasks_before = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let clock = SimClock::begin();
    let watch = Invariants::new(clock.clone());
    let sim_probes = SimProbes::new(plan, clock.clone(), trace.clone(), watch.clone());
    sim_probes.install();
    let fleet = Fleet::new(plan, clock, trace.clone(), watch, incarnations);
    let known = fleet.clone();
    sim_probes.on_observe(move |node, name, facts| members::observe(&known, node, name, facts));
    let work = plan.work.clone();
    let history = History::default();
    let callers = Callers::default();
    let workload = Workload { fleet, work, history, callers, seed: plan.seed };
    let run = Run {
        nemesis: Nemesis::new(plan, workload.fleet.clone(), sim_probes.clone()),
        sim_probes: sim_probes.clone(),
        workload,
        monitor: Monitor::default(),
        outside: Scope::new(rng::seed_of(plan.seed, "outside")),
        rng: rng::fork(plan.seed, "run"),
    };
    let mut report = run.through(plan).await;
    sim_probes.remove();
    report.violations.extend(leaked(tasks_before).await);
    for violation in &report.violations {
        let what = [("check", Field::Text(violation.check)), ("what", Field::Text(&violation.what))];
        trace.event(Duration::from_millis(violation.at_ms), None, "violation", &what);
    }
    Report { digest: trace.digest(), events: trace.events(), ..report }
}

/// Returns a violation if tasks of the simulation are still alive. `before` is the number of tasks
/// that were alive before the run.
async fn leaked(before: usize) -> Option<Violation> {
    const YIELDS_MAX: usize = 2_000;
    let metrics = tokio::runtime::Handle::current().metrics();
    for _ in 0..YIELDS_MAX {
        if metrics.num_alive_tasks() <= before {
            return None;
        }
        tokio::task::yield_now().await;
    }
    let what = format!("{} tasks are still alive after the run ended", metrics.num_alive_tasks() - before);
    Some(Violation { check: "no-leak", at_ms: 0, what })
}

/// Name of the readiness check that reports whether a node's clock is accurate.
const CLOCK: &str = "clock";

struct Run {
    workload: Workload,
    nemesis: Nemesis,
    sim_probes: SimProbes,
    monitor: Monitor,
    /// Task scope for the clients and the monitor, which do not belong to any node.
    outside: Scope,
    rng: ChaCha12Rng,
}

impl Run {
    async fn through(mut self, plan: &Plan) -> Report {
        let fleet = self.workload.fleet.clone();
        self.trace_fleet(plan);
        self.start_initial_faults(plan);
        fleet.nodes().into_iter().for_each(|node| fleet.start(node));
        let monitor = self.outside.spawn(self.monitor.clone().watch(fleet.clone()));
        drop(self.outside.spawn(self.workload.callers.clone().watch(fleet.clone())));
        drop(self.outside.spawn(residency::watch_disks(fleet.clone())));
        if let Err(problem) = self.workload.set_up(&mut self.rng).await {
            self.violated("setup", format!("failed to create tenants and limits: {problem}"));
        }
        fleet.event(None, "furnished", &[]);
        let healed_after = self.work(plan).await;
        if healed_after.is_none() {
            let why = self.not_leading().join("; ");
            self.violated("liveness", format!("{} s after the last fault: {why}", CONVERGENCE_MAX.as_secs()));
        }
        self.check_new_decisions().await;
        self.check_convergence().await;
        self.check_placement().await;
        self.check_segments_repair().await;
        self.check_offloaded().await;
        let findings = gather(plan, &self.workload, &mut self.rng).await;
        let at_ms = self.now().as_millis() as u64;
        let found = findings.check(at_ms);
        if plan.work.channel {
            self.check_stats(&findings).await;
            self.check_notifications(&findings).await;
        }
        self.check_restart(&findings).await;
        residency::breaches(&fleet).into_iter().for_each(|what| self.violated("residency", what));
        let mut report = self.report(plan, healed_after, &findings);
        monitor.abort();
        // Skip the disaster if a check has already failed, because the same failure would only be
        // reported again.
        if let Some(disaster) = plan.disaster.filter(|_| report.violations.is_empty() && found.is_empty()) {
            self.outside.kill();
            Box::pin(self.check_restore(disaster, &findings)).await;
            report.seen.extend(self.sim_probes.seen().into_iter().map(|(goal, count)| (goal.to_owned(), count)));
            report.seconds = self.now().as_secs_f64();
            report.violations = fleet.watch().violations();
        }
        report.violations.extend(found);
        self.outside.kill();
        fleet.end();
        report
    }

    /// Writes the first trace event, which lists the region of each machine and the length of the
    /// run.
    fn trace_fleet(&self, plan: &Plan) {
        let regions = plan.fleet.regions.join(",");
        let fields = [("regions", Field::Text(&regions)), ("length_ms", Field::Number(plan.length_ms))];
        self.workload.fleet.event(None, "fleet", &fields);
    }

    /// Injects the faults that begin at 0 ms. They have their own task, because they must begin and
    /// end on time while the cluster bootstraps.
    fn start_initial_faults(&self, plan: &Plan) {
        for entry in plan.faults.iter().filter(|entry| entry.at_ms == 0) {
            let nemesis = self.nemesis.clone();
            let faults = [entry.clone()];
            drop(self.outside.spawn(async move { nemesis.run(&faults).await }));
        }
        for entry in availability::slow_starts(plan) {
            drop(self.outside.spawn(self.workload.clone().watch_first_start(entry.clone())));
        }
    }

    fn violated(&self, check: &'static str, what: String) {
        self.workload.fleet.watch().violated(check, what);
    }

    /// Spawns all clients, approvers and administrators, and the tasks that check requests during
    /// outages and permanent faults. Returns each task with a name for error messages.
    fn start_clients(&self, plan: &Plan) -> Vec<(String, JoinHandle<()>)> {
        let until = plan.length() - WORK_ENDS_BEFORE;
        let work = &plan.work;
        let mut tasks = Vec::new();
        let mut start = |who, task| tasks.push((who, task));
        for number in 0..work.clients {
            start(format!("client {number}"), self.outside.spawn(self.workload.clone().client(number, until)));
        }
        for number in 0..work.approvals {
            start(format!("asker {number}"), self.outside.spawn(self.workload.clone().approval_client(number, until)));
        }
        for number in 0..work.approvals.min(2) {
            start(format!("approver {number}"), self.outside.spawn(self.workload.clone().approver(number, until)));
        }
        for (number, order) in work.orders.iter().enumerate() {
            start(format!("{order:?}"), self.outside.spawn(self.workload.clone().order(number, order.clone())));
        }
        for entry in outages::judged(plan) {
            start(entry.fault.words(), self.outside.spawn(self.workload.clone().watch_outage(entry.clone())));
        }
        start("the quorum check".to_owned(), self.outside.spawn(self.workload.clone().watch_quorums(plan.clone())));
        for entry in availability::judged(plan) {
            start(entry.fault.words(), self.outside.spawn(self.workload.clone().watch_availability(entry.clone())));
        }
        tasks
    }

    /// Runs the workload while faults are injected. Returns the time from the end of the last fault
    /// until all Raft groups had leaders, or `None` if that took too long.
    async fn work(&mut self, plan: &Plan) -> Option<Duration> {
        let tasks = self.start_clients(plan);
        let faults: Vec<Entry> = plan.faults.iter().filter(|entry| entry.at_ms > 0).cloned().collect();
        self.nemesis.clone().run(&faults).await;
        self.workload.fleet.clock().reach(plan.healed_at()).await;
        let healed_at = self.now();
        let led = self.until(|run| run.not_leading().is_empty()).await;
        let healed_after = led.then(|| self.now() - healed_at);
        for (who, task) in tasks {
            let left = (plan.length() + CLIENTS_MAX).saturating_sub(self.now());
            if timeout(self.workload.fleet.clock(), left, task).await.is_none() {
                self.violated(
                    "liveness",
                    format!("{who} is still running {} s after the planned end of the run", CLIENTS_MAX.as_secs()),
                );
            }
        }
        self.workload.fleet.clock().reach(plan.length()).await;
        healed_after
    }

    fn now(&self) -> Duration {
        self.workload.fleet.clock().real()
    }

    /// Waits until `condition` is true. Returns `false` if that takes longer than
    /// `CONVERGENCE_MAX`.
    async fn until(&self, condition: impl Fn(&Self) -> bool) -> bool {
        let begun = self.now();
        while !condition(self) {
            if self.now() - begun > CONVERGENCE_MAX {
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
        let checks = running.iter().find(|(id, _)| *id == node).map(|(_, running)| running.handles.membership.ready());
        checks.into_iter().flatten().any(|check| !check.ok && check.name == CLOCK)
    }

    /// Describes every node that is not ready and every partition that has no leader able to make
    /// decisions. A node that is not ready only because its clock is wrong is not listed.
    fn not_leading(&self) -> Vec<String> {
        let fleet = &self.workload.fleet;
        let running = fleet.running_nodes();
        let mut why = fleet.down_reasons();
        let down = fleet.nodes().len() - running.len();
        if down > 0 {
            why.push(format!("{down} nodes are down"));
        }
        for (node, running) in &running {
            let unready =
                running.handles.membership.ready().into_iter().filter(|check| !check.ok && check.name != CLOCK);
            why.extend(unready.map(|check| format!("node {node}: {}: {}", check.name, check.detail)));
            let leaderless = leaderships(running).into_iter().filter(|(_, leadership)| leadership.leader.is_none());
            why.extend(leaderless.map(|(group, _)| format!("node {node} sees no leader for partition {group}")));
        }
        for group in fleet.partitions() {
            let decides = running.iter().any(|(_, running)| {
                let lead = running.handles.replicas.partition(group).and_then(|replica| replica.leader_state());
                lead.is_some_and(|lead| lead.check_may_decide().is_ok())
            });
            if !decides {
                why.push(format!("partition {group} has no leader that can make decisions"));
            }
        }
        why
    }

    /// Checks that, after recovery, every node returns decisions for new requests on the first
    /// attempt.
    async fn check_new_decisions(&mut self) {
        let nodes: Vec<NodeId> =
            self.workload.fleet.nodes().into_iter().filter(|node| !self.has_wrong_clock(*node)).collect();
        for node in nodes {
            for (tenant, agents) in self.workload.agents() {
                let actions: Vec<_> = (0..agents.min(6))
                    .map(crate::workload::agent_name)
                    .filter(|agent| self.workload.must_serve(node, tenant, agent))
                    .map(|agent| self.workload.action(tenant, &agent, &mut self.rng))
                    .collect();
                let asked = actions.len();
                let answers = self.workload.decide(u32::MAX, node, actions).await.unwrap_or_default();
                let decided = answers.iter().filter(|answer| is_served(answer)).count();
                if decided < asked {
                    let why = answers.iter().find(|answer| !is_served(answer)).map(|answer| &answer.result);
                    let what = format!("after recovery, node {node} decided {decided} of {asked} requests: {why:?}");
                    self.violated("liveness", what);
                }
            }
        }
    }

    /// Checks that, after recovery, all replicas reach the same log position. Installing a snapshot
    /// can leave a gap in a replica's audit log, so this also checks that each replica has fetched
    /// the missing records. Other checks compare the contents of the replicas.
    async fn check_convergence(&self) {
        let fleet = self.workload.fleet.clone();
        let is_equal = |_: &Self| {
            fleet.partitions().all(|group| {
                let positions = replicas_of(&fleet, group);
                let here = positions.len() == voters(&fleet, group);
                here && positions.windows(2).all(|pair| pair[0].1 == pair[1].1) && lacking(&fleet, group).is_empty()
            }) && unsettled(&fleet).is_empty()
        };
        // A growing cluster makes many topology changes one after another. Keep waiting as long as
        // the topology's epoch (its version number) increases.
        let epoch = || fleet.running_nodes().iter().map(|(_, running)| running.handles.topology.now().epoch).max();
        for _ in 0..GROWTH_ROUNDS_MAX {
            let before = epoch();
            if self.until(is_equal).await {
                return;
            }
            if epoch() == before {
                break;
            }
        }
        if !is_equal(self) {
            unsettled(&fleet).into_iter().for_each(|what| self.violated("members", what));
            for group in fleet.partitions() {
                let positions = replicas_of(&fleet, group);
                if positions.windows(2).any(|pair| pair[0].1 != pair[1].1) || positions.len() != voters(&fleet, group) {
                    self.violated(
                        "convergence",
                        format!("partition {group} is stuck at (node, (term, index)) {positions:?}"),
                    );
                }
                for node in lacking(&fleet, group) {
                    self.violated("convergence", format!("node {node} is still missing leaves of partition {group}"));
                }
            }
        }
    }

    /// Checks that each Raft group's voters end up spread over as many regions and zones as
    /// possible. Also checks that each partition's leader ends up in the region of the partition's
    /// home.
    async fn check_placement(&self) {
        if !self.until(|run| placement::flaws(&run.workload.fleet).is_empty()).await {
            placement::flaws(&self.workload.fleet).into_iter().for_each(|what| self.violated("placement", what));
        }
    }

    /// Checks that, after recovery, all corruption in closed audit segments is repaired in time.
    async fn check_segments_repair(&self) {
        let reports = |run: &Self| -> Vec<(NodeId, FsckNode)> {
            let running = run.workload.fleet.running_nodes().into_iter();
            running.map(|(node, running)| (node, scrub::report(&running.handles.storage))).collect()
        };
        for (_, running) in self.workload.fleet.running_nodes() {
            running.handles.storage.fsck.begin();
        }
        let is_whole = |node_report: &FsckNode| {
            node_report.scans_completed >= node_report.scan_requested
                && node_report.damage.is_empty()
                && node_report.gaps.is_empty()
        };
        if !self.until(|run| reports(run).iter().all(|(_, node_report)| is_whole(node_report))).await {
            for (node, node_report) in reports(self).into_iter().filter(|(_, node_report)| !is_whole(node_report)) {
                self.violated(
                    "convergence",
                    format!("node {node} has not repaired its audit segments: {node_report:?}"),
                );
            }
        }
    }

    /// Checks that the hourly statistics agree with the audit logs.
    async fn check_stats(&self, findings: &Findings<'_>) {
        let Some((_, running)) = self.workload.fleet.running_nodes().into_iter().next() else { return };
        // Set the end of the range explicitly, because the node's clock may be wrong.
        let query = StatsQuery { to_ns: Some(u64::MAX / 4), ..StatsQuery::default() };
        let wrong = match running.execute(GetStats { query }).await {
            Ok(view) => stats::check(findings, &view),
            Err(problem) => Some(problem.to_string()),
        };
        wrong.into_iter().for_each(|what| self.violated("stats", what));
    }

    /// Checks that, after recovery, a notification for every event in the audit logs is delivered
    /// in time.
    async fn check_notifications(&self, findings: &Findings<'_>) {
        let fleet = &self.workload.fleet;
        let views = fleet.running_nodes().into_iter().map(|(_, running)| running.handles.rules.view());
        let Some(view) = views.max_by_key(|view| view.revision()) else { return };
        let Some(topology) = fleet.newest_topology() else { return };
        let expected = notifications::expected(findings, &view, &topology);
        let until = self.now() + DELIVERY_MAX;
        let undelivered = || notifications::undelivered(&expected, &fleet.receiver().events());
        while !undelivered().is_empty() && self.now() < until {
            fleet.clock().sleep(Duration::from_secs(1)).await;
        }
        let leaked = notifications::leaked(findings, &topology, &fleet.receiver().events());
        for what in undelivered().into_iter().chain(leaked).chain(notifications::repeated_notices(findings, &view)) {
            self.violated("notifications", what);
        }
    }

    /// Powers off all machines simultaneously, restarts them, and checks that they recover their
    /// previous state from their durable data.
    async fn check_restart(&mut self, findings: &Findings<'_>) {
        let fleet = self.workload.fleet.clone();
        fleet.nodes().into_iter().for_each(|node| fleet.power_off(node, RESTART, CrashKind::Clean));
        fleet.nodes().into_iter().for_each(|node| fleet.power_on(node, RESTART));
        if !self.until(|run| run.not_leading().is_empty()).await {
            self.violated("restart", format!("after restarting all nodes: {}", self.not_leading().join("; ")));
            return;
        }
        for ((group, node), log) in &findings.logs {
            let replica = fleet.node(*node).and_then(|running| running.handles.replicas.partition(*group));
            let Some(replica) = replica else {
                self.violated("restart", format!("partition {group} is missing on node {node} after a restart"));
                continue;
            };
            let size = log.hashes.len() as u64;
            let root = match replica.machine.lock().tree() {
                (now, root) if now == size => Some(root),
                _ => None,
            };
            if root.is_some_and(|root| root != log.root) {
                self.violated(
                    "restart",
                    format!("partition {group} on node {node}: the Merkle root changed after a restart"),
                );
            }
            let found = replica.store.read(0, size).await.map(|records| records.len() as u64);
            if !matches!(found, Ok(count) if count > 0 || size == 0) {
                self.violated("restart", format!("partition {group} on node {node}: cannot read leaves: {found:?}"));
            }
        }
    }

    fn report(&self, plan: &Plan, healed_after: Option<Duration>, findings: &Findings<'_>) -> Report {
        let operations = &findings.operations;
        let decided: Vec<&DecisionResponse> =
            operations.values().filter_map(|operation| operation.response.as_ref()).collect();
        let open = operations.values().filter(|one| one.response.is_none() && one.refused.is_none());
        let mut seen: BTreeMap<String, u64> =
            sometimes::seen(findings).into_iter().map(|(goal, count)| (goal.to_owned(), count)).collect();
        seen.extend(self.sim_probes.seen().into_iter().map(|(goal, count)| (goal.to_owned(), count)));
        let leaves = |group: GroupId| findings.longest().get(&group).map_or(0, |log| log.leaves.len() as u64);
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
            unanswered: open.count() as u64,
            replays: self.workload.history.replays(),
            orders: self.workload.history.orders(),
            leader_changes: self.monitor.leader_changes(),
            leaves: self.workload.fleet.partitions().map(leaves).sum(),
            healed_after_ms: healed_after.map(|wait| wait.as_millis() as u64),
            is_inconclusive: (decided.len() as u64) < DECIDED_PER_S_MIN * plan.length_ms / 1_000,
            seen,
            violations: self.workload.fleet.watch().violations(),
        }
    }
}

/// Returns the number of nodes that should have a replica of the Raft group. This may be less than
/// the plan specifies, because data residency may restrict the group to regions with too few nodes.
fn voters(fleet: &Fleet, group: GroupId) -> usize {
    let wanted = fleet.newest_topology().and_then(|topology| Some(topology.placement(group)?.wanted.len()));
    wanted.unwrap_or(fleet.spec().replicas)
}

/// Describes all unfinished replica moves and handoffs of agents between partitions. Also describes
/// any topology change that is still needed to balance the nodes.
fn unsettled(fleet: &Fleet) -> Vec<String> {
    let mut found = Vec::new();
    for (node, running) in fleet.running_nodes() {
        let topology = running.handles.topology.now();
        let open = topology.groups.iter().filter(|one| one.is_moving());
        found.extend(open.map(|placement| format!("node {node} reports an unfinished move: {placement:?}")));
        found.extend(
            topology.handoffs().map(|handoff| format!("node {node} reports that handoff {} is unfinished", handoff.id)),
        );
        let present = topology.active().map(|member| member.node).collect();
        found.extend(
            topology
                .next(&present, &Default::default())
                .map(|change| format!("node {node} reports a pending topology change: {change:?}")),
        );
    }
    found
}
