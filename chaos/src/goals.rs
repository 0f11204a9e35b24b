//! Evaluates the cluster's guarantees and the plan's goals against the results of a run.

use serde::Serialize;

use crate::admin_ops::{AdminOp, Kind};
use crate::check::{CheckResult, RECOVERY_WAIT, Recovery, Restored};
use crate::load::LoadFigures;
use crate::plan::{Capacity, Plan};
use crate::responses::{Period, ResponseStats};
use crate::steps::StepResult;

/// The recovery point objective (RPO): a restore may lose at most this many seconds of decisions.
const LOST_S_MAX: f64 = 15.0;
/// The recovery time objective (RTO): the maximum time from the loss of all disks until the
/// restored cluster allows an action, in seconds.
const FIRST_VERDICT_S_MAX: f64 = 60.0;

/// The measurements and check results of a run.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Findings {
    /// Duration of the load, in seconds.
    pub length_s: u64,
    /// The steps, in chronological order.
    pub steps: Vec<StepResult>,
    /// The result of checking the status and the service during the faults, or `None` if no step
    /// checked them.
    pub during_faults: Option<CheckResult>,
    /// How long the cluster took to recover after the last step.
    pub recovery: Recovery,
    /// Response statistics of all clients combined.
    pub responses: ResponseStats,
    /// Response statistics of each region's client.
    pub regions: Vec<RegionFindings>,
    /// Nodes that did no work as a leader: none of the partitions that they lead made a decision.
    /// `None` unless the plan sets `all_nodes_decide`.
    pub idle_nodes: Option<Vec<u64>>,
    /// The administrative operations that were acknowledged during the run.
    pub admin_ops: Vec<AdminOp>,
    /// The result of comparing the clients' journals with the audit trail.
    pub journal: CheckResult,
    /// The result of comparing the shared limit's usage with the audit trail.
    pub quota: CheckResult,
    /// The restores from backup and the decisions that they lost, or `None` if the cluster was
    /// never restored.
    pub restored: Option<Restored>,
    /// The result of checking decision timestamps, or `None` if the plan does not skew clocks.
    pub timestamps: Option<CheckResult>,
    /// The result of verifying the audit trail on every node.
    pub audit_trail: CheckResult,
    /// The result of verifying the backup, or `None` if the cluster has no backup.
    pub backup: Option<CheckResult>,
}

/// The measurements of one region's client.
#[derive(Debug, Clone, Default, Serialize)]
pub struct RegionFindings {
    /// Name of the region.
    pub name: String,
    /// Statistics about the responses that the client received.
    pub responses: ResponseStats,
    /// Statistics that the load generator reported about itself.
    pub load: LoadFigures,
}

/// Whether a run met a goal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    /// The run tested the goal and met it.
    Met,
    /// The run did not meet the goal.
    Missed,
    /// The run did not test the goal.
    NotTested,
}

impl Status {
    /// Returns the label that reports show for this status.
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Met => "met",
            Status::Missed => "MISSED",
            Status::NotTested => "not tested",
        }
    }
}

/// A goal together with its result.
#[derive(Debug, Clone, Serialize)]
pub struct Outcome {
    /// The region whose client was measured, or `None` for a cluster-wide goal.
    pub region: Option<String>,
    /// A human-readable description of the goal.
    pub goal: String,
    /// A human-readable description of the result.
    pub result: String,
    /// Whether the result meets the goal.
    pub status: Status,
}

impl Outcome {
    fn new(goal: impl Into<String>, result: impl Into<String>, is_met: bool) -> Self {
        let status = if is_met { Status::Met } else { Status::Missed };
        Self { region: None, goal: goal.into(), result: result.into(), status }
    }

    /// Changes a met goal to "not tested" unless `is_exercised` is true. A missed goal stays
    /// missed.
    fn tested_if(self, is_exercised: bool) -> Self {
        if is_exercised || self.status == Status::Missed { self } else { Self { status: Status::NotTested, ..self } }
    }
}

/// Evaluates all goals. The per-region goals come first, followed by the cluster-wide goals.
pub fn evaluate(plan: &Plan, findings: &Findings) -> Vec<Outcome> {
    let effects = findings.steps.iter().filter(|step| step.took_effect).count();
    let has_all_steps = effects >= plan.steps.len() && effects == findings.steps.len();
    let mut outcomes: Vec<Outcome> =
        findings.regions.iter().flat_map(|region| bounds(plan, region, has_all_steps)).collect();
    let bounds_hold = outcomes.iter().all(|outcome| outcome.status != Status::Missed);
    outcomes.extend(promises(plan, findings, has_all_steps));
    if !plan.steps.is_empty() {
        outcomes.extend(Kind::ALL.map(|kind| enforced(kind, &findings.admin_ops)));
    }
    outcomes.extend(plan.goals.capacity.iter().map(|least| capacity(plan, findings, least, bounds_hold)));
    outcomes.extend(plan.goals.unmeasured.iter().map(|goal| Outcome::new(goal, "not measured", true).tested_if(false)));
    outcomes
}

/// Compares the failures, latency and request rate of one region's client with the plan's goals.
fn bounds(plan: &Plan, region: &RegionFindings, has_all_steps: bool) -> Vec<Outcome> {
    let goals = &plan.goals;
    let ResponseStats { all, steady_state, during_moves, outages, .. } = &region.responses;
    let failed = all.failed - outages.failed;
    let requests = all.requests - outages.requests;
    let most = goals.failed_percent_max;
    let is_met = failed as f64 * 100.0 <= most * requests as f64;
    let when = if outages.requests > 0 { " outside of outages" } else { "" };
    let failures =
        Outcome::new(format!("error rate at most {most} %{when}"), format!("{failed} of {requests} requests"), is_met);
    let mut outcomes = vec![failures.tested_if(requests > 0)];
    let has_decisions = |period: &Period| period.requests > period.failed;
    let in_moves_ms_max = goals.p99_during_moves_ratio_max.map(|ratio| ratio * steady_state.p99_ms);
    for (name, found_ms, most_ms, is_exercised) in [
        ("steady-state p95", steady_state.p95_ms, goals.p95_ms_max, has_decisions(steady_state)),
        ("steady-state p99", steady_state.p99_ms, goals.p99_ms_max, has_decisions(steady_state)),
        ("p99 during partition moves", during_moves.p99_ms, in_moves_ms_max, has_decisions(during_moves)),
        ("highest latency", all.max_ms, goals.latency_ms_max, has_decisions(all) && has_all_steps),
    ] {
        let Some(most_ms) = most_ms else { continue };
        let goal = format!("{name} at most {most_ms:.1} ms");
        let result = format!("{found_ms:.1} ms");
        outcomes.push(Outcome::new(goal, result, found_ms <= most_ms).tested_if(is_exercised));
    }
    if let Some(most) = goals.rate_deviation_percent_max {
        let achieved = region.load.achieved_rps;
        let target = plan.region_rps();
        let goal = format!("request rate within {most} % of {target:.1} actions/s");
        let result = format!("{achieved:.1} actions/s");
        outcomes.push(Outcome::new(goal, result, (achieved - target).abs() * 100.0 <= target * most));
    }
    outcomes.into_iter().map(|outcome| Outcome { region: Some(region.name.clone()), ..outcome }).collect()
}

/// Evaluates the guarantees that apply to the cluster as a whole.
fn promises(plan: &Plan, findings: &Findings, has_all_steps: bool) -> Vec<Outcome> {
    let Findings { steps, recovery, idle_nodes, journal, quota, restored, timestamps, audit_trail, backup, .. } =
        findings;
    let checked = |goal: &str, checked: &CheckResult| {
        Outcome::new(goal, if checked.passed { "yes" } else { checked.error.as_str() }, checked.passed)
    };
    let recovered = recovery.seconds.map_or_else(|| recovery.error.clone(), |seconds| format!("{seconds:.1} s"));
    let recovers = format!("the cluster recovers within {} s after the last step", RECOVERY_WAIT.as_secs());
    let but = if restored.is_some() { ", except for the records lost in a restore" } else { "" };
    let mut outcomes = vec![
        checked(&format!("the clients' journals and the audit trail agree{but}"), journal),
        checked(&format!("the usage of the shared quota is exact{but}"), quota),
        checked("the audit trail passes verification on every node", audit_trail),
        Outcome::new(recovers, recovered, recovery.seconds.is_some()).tested_if(has_all_steps),
    ];
    outcomes.extend(
        timestamps.iter().map(|timestamps| checked("no decision is timestamped by a skewed clock", timestamps)),
    );
    let during = "during each fault, the status is correct and ready nodes serve all agents";
    outcomes.extend(findings.during_faults.iter().map(|result| checked(during, result)));
    outcomes.extend(backup.iter().map(|backup| checked("the backup passes verification", backup)));
    outcomes.extend(restored.iter().flat_map(objectives));
    let back = steps.iter().filter_map(|step| Some((step.recovery_s?, step.kind.as_str())));
    if let Some((recovery_s, kind)) = back.max_by(|one, other| one.0.total_cmp(&other.0)) {
        let most_s = plan.goals.recovery_s_max.unwrap_or(RECOVERY_WAIT.as_secs_f64());
        let goal = format!("the cluster returns to normal within {most_s} s after each fault ends");
        outcomes.push(Outcome::new(goal, format!("slowest step: {kind}, {recovery_s:.1} s"), recovery_s <= most_s));
    }
    if let Some(idle) = idle_nodes {
        let result = if idle.is_empty() { "yes".to_owned() } else { format!("idle nodes {idle:?}") };
        let goal = "every node leads a partition that has made a decision";
        outcomes.push(Outcome::new(goal, result, idle.is_empty()).tested_if(has_all_steps));
    }
    outcomes
}

/// Evaluates the goals for restores from backup: an accurate report of the lost decisions, the
/// recovery point objective and the recovery time objective.
fn objectives(Restored { restores, losses, gaps }: &Restored) -> [Outcome; 3] {
    let lost = if gaps.passed { format!("{} decisions", losses.decisions) } else { gaps.error.clone() };
    let slowest_s = restores.iter().filter_map(|restore| restore.first_verdict_s).max_by(f64::total_cmp);
    [
        Outcome::new("each restore accurately reports which records were lost", lost, gaps.passed)
            .tested_if(losses.decisions > 0),
        Outcome::new(
            format!("a restore loses at most {LOST_S_MAX} s of decisions"),
            format!("{:.1} s", losses.oldest_age_s),
            losses.oldest_age_s <= LOST_S_MAX,
        ),
        Outcome::new(
            format!("an action is allowed within {FIRST_VERDICT_S_MAX} s after the loss of all disks"),
            slowest_s.map_or("no action was allowed".to_owned(), |slowest_s| format!("{slowest_s:.1} s")),
            slowest_s.is_some_and(|slowest_s| slowest_s <= FIRST_VERDICT_S_MAX),
        ),
    ]
}

/// Evaluates whether the cluster enforced all administrative operations of one kind.
fn enforced(kind: Kind, admin_ops: &[AdminOp]) -> Outcome {
    let of_kind = || admin_ops.iter().filter(|operation| operation.kind == kind);
    if let Some(AdminOp { agent, passed, .. }) = of_kind().find(|operation| operation.is_broken()) {
        return Outcome::new(kind.promise(), format!("{agent} got through: {}", passed.join(", ")), false);
    }
    let refused: u64 = of_kind().map(|operation| operation.refused).sum();
    let result =
        format!("{} administrative operations, {refused} requests that tested them were rejected", of_kind().count());
    Outcome::new(kind.promise(), result, true).tested_if(of_kind().any(AdminOp::is_tested))
}

/// Evaluates a capacity goal: every region must meet its goals under the load `least` or a larger
/// load. If the run's load was smaller, the goal is reported as not tested.
fn capacity(plan: &Plan, findings: &Findings, least: &Capacity, bounds_hold: bool) -> Outcome {
    // A client cycles through its agents and sends one action for each. The number of active agents
    // therefore cannot exceed the number of actions sent.
    let actions = findings.responses.all.requests;
    let sizes = [
        (least.rps, plan.load.rps, "actions/s"),
        (least.agents, plan.load.agents.min(actions), "agents"),
        (least.actions, actions, "actions"),
        (least.for_s, findings.length_s, "s"),
    ];
    let demanded = || sizes.iter().filter(|(least, ..)| *least > 0);
    let goal: Vec<String> = demanded().map(|(least, _, unit)| format!("{least} {unit}")).collect();
    let result: Vec<String> = demanded().map(|(_, found, unit)| format!("{found} {unit}")).collect();
    let is_exercised = demanded().all(|(least, found, _)| found >= least);
    let goal = format!("the per-region goals are met at {}", goal.join(", "));
    Outcome::new(goal, result.join(", "), bounds_hold || !is_exercised).tested_if(is_exercised)
}
