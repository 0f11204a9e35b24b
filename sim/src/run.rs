//! Runs a plan and returns a report.
//!
//! The first phase tests safety: faults come and go while clients work. The second phase tests
//! liveness after all faults have ended: every group must have a leader, every node must decide,
//! all replicas must become equal, and a restart must restore the same state. Some plans then end
//! in a disaster and a restore. Everything runs on one thread with paused time, and nothing may depend on the process.

use std::collections::BTreeMap;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use nethical_cluster::audit::storage::scrub;
use nethical_env::{Clock, Scope, timeout};
use nethical_protocol::api::{FsckNode, GetStats, StatsQuery};
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::error::Code;
use nethical_protocol::ids::{GroupId, NodeId};

use crate::administrator::Execute;
use crate::check::{Findings, notifications, sometimes, stats};
use crate::engine::clock::SimClock;
use crate::engine::rng;
use crate::engine::runtimes::Incarnations;
use crate::findings::{gather, lacking, replicas_of};
use crate::history::{DecisionResponse, History};
use crate::monitor::{Monitor, leaderships, members, placement, residency};
use crate::nemesis::Nemesis;
use crate::plan::Plan;
use crate::probes::SimProbes;
use crate::trace::{Field, Trace};
use crate::watch::{Invariants, Violation};
use crate::workload::callers::Callers;
use crate::workload::{Workload, outages};
use crate::world::{CrashKind, Fleet};

mod disaster;
mod offload;

/// Time between the end of the clients' work and the end of the run.
const WORK_ENDS_BEFORE: Duration = Duration::from_secs(2);
/// Time limit after the run for the last client. Longer than any client is patient.
const CLIENTS_MAX: Duration = Duration::from_secs(360);
/// Time limit after the run for all groups to have leaders and for all replicas to become equal.
const CONVERGENCE_MAX: Duration = Duration::from_secs(30);
/// Number of such limits that a cluster may use while its topology keeps changing.
const GROWTH_ROUNDS_MAX: usize = 12;
/// Time limit after that for the last notification. Retries of old events have long pauses.
const DELIVERY_MAX: Duration = Duration::from_secs(60);
/// Interval between two checks of an awaited condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum number of decisions a second. A run with fewer is void, because it shows too little.
const DECIDED_PER_S_MIN: u64 = 3;
/// Fault id of the restart of the whole fleet.
const RESTART: u32 = u32::MAX;

/// The results of a run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// Simulated seconds, including convergence.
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
    /// Number of requests with a decision that the client received.
    pub decided: u64,
    /// Number of allowed requests.
    pub allowed: u64,
    /// Number of requests without an answer when the client gave up.
    pub unanswered: u64,
    /// Number of decisions that were returned again.
    pub replays: u64,
    /// Numbers of administrators' orders that were carried out, and that were not.
    pub orders: (u64, u64),
    /// Number of times that a node became the leader of a group.
    pub leader_changes: u64,
    /// Number of leaves in all logs together.
    pub leaves: u64,
    /// Time from the end of the last fault until every group had a leader that decides, in
    /// milliseconds.
    pub healed_after_ms: Option<u64>,
    /// True if there were too few decisions for the checks to mean much.
    pub is_void: bool,
    /// Counts of the goals that must be reached sometimes, of places at which a machine lost power,
    /// and of unusual paths.
    pub seen: BTreeMap<String, u64>,
    /// Violations; empty for a good run.
    pub violations: Vec<Violation>,
}

/// Runs a plan. Call this in a single-threaded runtime whose paused clock has not moved yet. With
/// `incarnations`, nodes have their own runtimes, which the caller runs beside this one.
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

/// Checks that no task of the simulated world is left in the runtime.
async fn leaked(before: usize) -> Option<Violation> {
    const YIELDS_MAX: usize = 2_000;
    let metrics = tokio::runtime::Handle::current().metrics();
    for _ in 0..YIELDS_MAX {
        if metrics.num_alive_tasks() <= before {
            return None;
        }
        tokio::task::yield_now().await;
    }
    let what = format!("{} tasks are alive after the end of the world", metrics.num_alive_tasks() - before);
    Some(Violation { check: "no-leak", at_ms: 0, what })
}

/// Name of the readiness check of a node's clock.
const CLOCK: &str = "clock";

struct Run {
    workload: Workload,
    nemesis: Nemesis,
    sim_probes: SimProbes,
    monitor: Monitor,
    /// Scope of the clients and the monitor, which run outside of the nodes.
    outside: Scope,
    rng: ChaCha12Rng,
}

impl Run {
    async fn through(mut self, plan: &Plan) -> Report {
        let fleet = self.workload.fleet.clone();
        self.trace_fleet(plan);
        fleet.nodes().into_iter().for_each(|node| fleet.start(node));
        let monitor = self.outside.spawn(self.monitor.clone().watch(fleet.clone()));
        drop(self.outside.spawn(self.workload.callers.clone().watch(fleet.clone())));
        drop(self.outside.spawn(residency::watch_disks(fleet.clone())));
        if let Err(problem) = self.workload.set_up(&mut self.rng).await {
            self.violated("furnish", format!("tenants and limits were not made: {problem}"));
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
        // A cluster that has failed before would only fail again.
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

    /// Writes the first event: the machines and their regions.
    fn trace_fleet(&self, plan: &Plan) {
        let regions = plan.fleet.regions.join(",");
        let fields = [("regions", Field::Text(&regions)), ("length_ms", Field::Number(plan.length_ms))];
        self.workload.fleet.event(None, "fleet", &fields);
    }

    fn violated(&self, check: &'static str, what: String) {
        self.workload.fleet.watch().violated(check, what);
    }

    /// Starts everybody who asks the cluster for something, by name.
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
        tasks
    }

    /// Lets clients work while faults come and go. Returns the time that the groups needed to have
    /// leaders after the last fault.
    async fn work(&mut self, plan: &Plan) -> Option<Duration> {
        let tasks = self.start_clients(plan);
        self.nemesis.clone().run(&plan.faults).await;
        self.workload.fleet.clock().reach(plan.healed_at()).await;
        let healed_at = self.now();
        let led = self.until(|run| run.not_leading().is_empty()).await;
        let healed_after = led.then(|| self.now() - healed_at);
        for (who, task) in tasks {
            let left = (plan.length() + CLIENTS_MAX).saturating_sub(self.now());
            if timeout(self.workload.fleet.clock(), left, task).await.is_none() {
                self.violated("liveness", format!("{who} still waits {} s after the run", CLIENTS_MAX.as_secs()));
            }
        }
        self.workload.fleet.clock().reach(plan.length()).await;
        healed_after
    }

    fn now(&self) -> Duration {
        self.workload.fleet.clock().real()
    }

    /// Waits until a condition holds. Returns false after the time limit.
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

    /// True if a node says that its clock is off. Faults of clocks may last to the end of a plan;
    /// such a node refuses, and clients ask others.
    fn has_wrong_clock(&self, node: NodeId) -> bool {
        let running = self.workload.fleet.running_nodes();
        let checks = running.iter().find(|(id, _)| *id == node).map(|(_, running)| running.handles.membership.ready());
        checks.into_iter().flatten().any(|check| !check.ok && check.name == CLOCK)
    }

    /// Lists the nodes that are not ready, and the partitions without a leader that may decide. A
    /// wrong clock counts only if it leaves a partition without a leader.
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
            why.extend(leaderless.map(|(group, _)| format!("node {node} knows no leader of partition {group}")));
        }
        for group in fleet.partitions() {
            let decides = running.iter().any(|(_, running)| {
                let lead = running.handles.replicas.partition(group).and_then(|replica| replica.leader_state());
                lead.is_some_and(|lead| lead.check_may_decide().is_ok())
            });
            if !decides {
                why.push(format!("nobody decides for partition {group}"));
            }
        }
        why
    }

    /// Checks that new decisions succeed through every node with one call, after healing.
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
                let decided = answers.iter().filter(|answer| is_alive(answer)).count();
                if decided < asked {
                    let why = answers.iter().find(|answer| !is_alive(answer)).map(|answer| &answer.result);
                    let what = format!("after healing, node {node} decided {decided} of {asked} requests: {why:?}");
                    self.violated("liveness", what);
                }
            }
        }
    }

    /// Checks that all replicas reach the same position after healing, and have fetched the leaves
    /// that they skipped. Other checks compare their content.
    async fn check_convergence(&self) {
        let fleet = self.workload.fleet.clone();
        let is_equal = |_: &Self| {
            fleet.partitions().all(|group| {
                let positions = replicas_of(&fleet, group);
                let here = positions.len() == voters(&fleet, group);
                here && positions.windows(2).all(|pair| pair[0].1 == pair[1].1) && lacking(&fleet, group).is_empty()
            }) && unsettled(&fleet).is_empty()
        };
        // A growing cluster makes many changes in turn, and gets more time while it does.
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
                    self.violated("convergence", format!("replicas of partition {group} stay at {positions:?}"));
                }
                for node in lacking(&fleet, group) {
                    self.violated("convergence", format!("node {node} never got all leaves of partition {group}"));
                }
            }
        }
    }

    /// Checks that voters become as diverse as the nodes allow, and that leaders return home.
    async fn check_placement(&self) {
        if !self.until(|run| placement::flaws(&run.workload.fleet).is_empty()).await {
            placement::flaws(&self.workload.fleet).into_iter().for_each(|what| self.violated("placement", what));
        }
    }

    /// Checks that all damage in closed audit segments is soon repaired, after healing.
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
                    format!("node {node} does not repair its audit segments: {node_report:?}"),
                );
            }
        }
    }

    /// Checks that the hourly sums agree with the logs.
    async fn check_stats(&self, findings: &Findings<'_>) {
        let Some((_, running)) = self.workload.fleet.running_nodes().into_iter().next() else { return };
        // The node's own clock may be wrong.
        let query = StatsQuery { to_ns: Some(u64::MAX / 4), ..StatsQuery::default() };
        let wrong = match running.service.execute(GetStats { query }).await {
            Ok(view) => stats::check(findings, &view),
            Err(problem) => Some(problem.to_string()),
        };
        wrong.into_iter().for_each(|what| self.violated("stats", what));
    }

    /// Checks that all events of the logs soon arrive, after healing.
    async fn check_notifications(&self, findings: &Findings<'_>) {
        let fleet = &self.workload.fleet;
        let views = fleet.running_nodes().into_iter().map(|(_, running)| running.handles.rules.view());
        let Some(view) = views.max_by_key(|view| view.revision()) else { return };
        let expected = notifications::expected(findings, &view);
        let until = self.now() + DELIVERY_MAX;
        let undelivered = || notifications::undelivered(&expected, &fleet.receiver().events());
        while !undelivered().is_empty() && self.now() < until {
            fleet.clock().sleep(Duration::from_secs(1)).await;
        }
        for what in undelivered().into_iter().chain(notifications::repeated_notices(findings, &view)) {
            self.violated("notifications", what);
        }
    }

    /// Powers all machines off at once, and checks that the durable data restores the same state.
    async fn check_restart(&mut self, findings: &Findings<'_>) {
        let fleet = self.workload.fleet.clone();
        fleet.nodes().into_iter().for_each(|node| fleet.power_off(node, RESTART, CrashKind::Clean));
        fleet.nodes().into_iter().for_each(|node| fleet.power_on(node, RESTART));
        if !self.until(|run| run.not_leading().is_empty()).await {
            self.violated("restart", format!("after a restart of all: {}", self.not_leading().join("; ")));
            return;
        }
        for ((group, node), log) in &findings.logs {
            let replica = fleet.node(*node).and_then(|running| running.handles.replicas.partition(*group));
            let Some(replica) = replica else {
                self.violated("restart", format!("partition {group} is gone from node {node} after a restart"));
                continue;
            };
            let size = log.hashes.len() as u64;
            let root = match replica.machine.lock().tree() {
                (now, root) if now == size => Some(root),
                _ => None,
            };
            if root.is_some_and(|root| root != log.root) {
                self.violated("restart", format!("partition {group} on node {node} has another root after a restart"));
            }
            let found = replica.store.read(0, size).await.map(|records| records.len() as u64);
            if !matches!(found, Ok(count) if count > 0 || size == 0) {
                self.violated("restart", format!("partition {group} on node {node}: leaves do not read: {found:?}"));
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
            is_void: (decided.len() as u64) < DECIDED_PER_S_MIN * plan.length_ms / 1_000,
            seen,
            violations: self.workload.fleet.watch().violations(),
        }
    }
}

/// Returns the number of nodes on which a group is wanted. A residency may allow fewer than the
/// plan asks for.
fn voters(fleet: &Fleet, group: GroupId) -> usize {
    let wanted = fleet.newest_topology().and_then(|topology| Some(topology.placement(group)?.wanted.len()));
    wanted.unwrap_or(fleet.spec().replicas)
}

/// Lists the groups that still move, and nodes with an uneven share.
fn unsettled(fleet: &Fleet) -> Vec<String> {
    let mut found = Vec::new();
    for (node, running) in fleet.running_nodes() {
        let topology = running.handles.topology.now();
        let open = topology.groups.iter().filter(|one| one.is_moving());
        found.extend(open.map(|placement| format!("node {node} sees a move that does not end: {placement:?}")));
        found.extend(
            topology.handoffs().map(|handoff| format!("node {node} sees that handoff {} does not end", handoff.id)),
        );
        let present = topology.active().map(|member| member.node).collect();
        found.extend(
            topology
                .next(&present, &Default::default())
                .map(|change| format!("node {node} sees a change to be made: {change:?}")),
        );
    }
    found
}

/// Returns true for a decision, or for a refusal that repeats a recent one from memory.
fn is_alive(answer: &ItemAnswer) -> bool {
    match &answer.result {
        Ok(_) => true,
        Err(problem) => problem.code == Code::DenialRepeated,
    }
}
