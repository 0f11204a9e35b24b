//! Puts each promise and each goal of a plan beside what a run has shown.

use serde::Serialize;

use crate::answers::{Answers, Period};
use crate::check::{Checked, RECOVERY_WAIT, Recovery, Restored};
use crate::load::LoadFigures;
use crate::orders::{AdminOp, Kind};
use crate::plan::{Capacity, Plan};
use crate::steps::Done;

/// Longest time whose decisions a restore may lose, in seconds: the recovery point objective.
const LOST_S_MAX: f64 = 15.0;
/// Longest time from the loss of all disks to the first verdict: the recovery time objective.
const FIRST_VERDICT_S_MAX: f64 = 60.0;

/// All that a run has shown.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Findings {
    /// Length of the load, in seconds.
    pub length_s: u64,
    /// The steps, in the order of time.
    pub steps: Vec<Done>,
    /// Recovery after the last step.
    pub recovery: Recovery,
    /// The view of all clients together.
    pub answers: Answers,
    /// The view of each region's client.
    pub regions: Vec<RegionFindings>,
    /// Nodes that lead no partition which has decided something; `None` if the plan does not ask.
    pub idle_nodes: Option<Vec<u64>>,
    /// The orders that were acknowledged during the run.
    pub orders: Vec<AdminOp>,
    /// Comparison of the clients' journals with the audit trail.
    pub journal: Checked,
    /// Comparison of a limit's count with the audit trail.
    pub quota: Checked,
    /// The restores; `None` if there was none.
    pub restored: Option<Restored>,
    /// Check of the decisions' times; `None` if no clock moves.
    pub times: Option<Checked>,
    /// Verification of the audit trail on every node.
    pub trail: Checked,
    /// Verification of the backup; `None` if the cluster has none.
    pub backup: Option<Checked>,
}

/// What the client of one region has seen.
#[derive(Debug, Clone, Default, Serialize)]
pub struct RegionFindings {
    /// Name of the region.
    pub name: String,
    /// Its answers.
    pub answers: Answers,
    /// The load generator's figures.
    pub load: LoadFigures,
}

/// What a run says about a goal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    /// The run has exercised the goal, and it held.
    Met,
    /// It did not hold.
    Missed,
    /// The run has not exercised it.
    NotTested,
}

impl Status {
    /// Returns the words in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Met => "met",
            Status::Missed => "MISSED",
            Status::NotTested => "not tested",
        }
    }
}

/// A goal beside its result.
#[derive(Debug, Clone, Serialize)]
pub struct Outcome {
    /// The region of the client; `None` for a goal of the whole cluster.
    pub region: Option<String>,
    /// The goal, in words.
    pub goal: String,
    /// The result, in words.
    pub result: String,
    /// Whether the result meets the goal.
    pub status: Status,
}

impl Outcome {
    fn new(goal: impl Into<String>, result: impl Into<String>, is_met: bool) -> Self {
        let status = if is_met { Status::Met } else { Status::Missed };
        Self { region: None, goal: goal.into(), result: result.into(), status }
    }

    /// Lets a goal count as met only if the run has exercised it. A miss remains one.
    fn tested_if(self, is_exercised: bool) -> Self {
        if is_exercised || self.status == Status::Missed { self } else { Self { status: Status::NotTested, ..self } }
    }
}

/// Returns all goals with their results: those of each region, and then those of the cluster.
pub fn evaluate(plan: &Plan, findings: &Findings) -> Vec<Outcome> {
    let effects = findings.steps.iter().filter(|step| step.took_effect).count();
    let has_all_steps = effects >= plan.steps.len() && effects == findings.steps.len();
    let mut outcomes: Vec<Outcome> =
        findings.regions.iter().flat_map(|region| bounds(plan, region, has_all_steps)).collect();
    let bounds_hold = outcomes.iter().all(|outcome| outcome.status != Status::Missed);
    outcomes.extend(promises(plan, findings, has_all_steps));
    if !plan.steps.is_empty() {
        outcomes.extend(Kind::ALL.map(|kind| obeyed(kind, &findings.orders)));
    }
    outcomes.extend(plan.goals.capacity.iter().map(|least| capacity(plan, findings, least, bounds_hold)));
    outcomes.extend(plan.goals.unmeasured.iter().map(|goal| Outcome::new(goal, "not measured", true).tested_if(false)));
    outcomes
}

/// Compares what a region's client has noticed with the plan's bounds.
fn bounds(plan: &Plan, region: &RegionFindings, has_all_steps: bool) -> Vec<Outcome> {
    let goals = &plan.goals;
    let Answers { all, calm, moving, outages, .. } = &region.answers;
    let failed = all.failed - outages.failed;
    let requests = all.requests - outages.requests;
    let most = goals.failed_percent_max;
    let is_met = failed as f64 * 100.0 <= most * requests as f64;
    let when = if outages.requests > 0 { " outside of outages" } else { "" };
    let failures =
        Outcome::new(format!("at most {most} % fail{when}"), format!("{failed} of {requests} requests"), is_met);
    let mut outcomes = vec![failures.tested_if(requests > 0)];
    let has_decisions = |period: &Period| period.requests > period.failed;
    let in_moves_ms_max = goals.p99_in_moves_times_max.map(|times| times * calm.p99_ms);
    for (name, found_ms, most_ms, is_exercised) in [
        ("p95 in calm times", calm.p95_ms, goals.p95_ms_max, has_decisions(calm)),
        ("p99 in calm times", calm.p99_ms, goals.p99_ms_max, has_decisions(calm)),
        ("p99 while partitions move", moving.p99_ms, in_moves_ms_max, has_decisions(moving)),
        ("longest wait", all.worst_ms, goals.worst_ms_max, has_decisions(all) && has_all_steps),
    ] {
        let Some(most_ms) = most_ms else { continue };
        let goal = format!("{name} at most {most_ms:.1} ms");
        let result = format!("{found_ms:.1} ms");
        outcomes.push(Outcome::new(goal, result, found_ms <= most_ms).tested_if(is_exercised));
    }
    if let Some(most) = goals.rate_off_percent_max {
        let achieved = region.load.achieved_rps;
        let target = plan.region_rps();
        let goal = format!("within {most} % of {target:.1} actions/s");
        let result = format!("{achieved:.1} actions/s");
        outcomes.push(Outcome::new(goal, result, (achieved - target).abs() * 100.0 <= target * most));
    }
    outcomes.into_iter().map(|outcome| Outcome { region: Some(region.name.clone()), ..outcome }).collect()
}

/// Lists what the cluster as a whole must do.
fn promises(plan: &Plan, findings: &Findings, has_all_steps: bool) -> Vec<Outcome> {
    let Findings { steps, recovery, idle_nodes, journal, quota, restored, times, trail, backup, .. } = findings;
    let checked = |goal: &str, checked: &Checked| {
        Outcome::new(goal, if checked.is_good { "yes" } else { checked.why.as_str() }, checked.is_good)
    };
    let recovered = recovery.seconds.map_or_else(|| recovery.why.clone(), |seconds| format!("{seconds:.1} s"));
    let recovers = format!("the cluster recovers within {} s after the last step", RECOVERY_WAIT.as_secs());
    let but = if restored.is_some() { ", but for the gaps" } else { "" };
    let mut outcomes = vec![
        checked(&format!("the clients' journals and the audit trail agree{but}"), journal),
        checked(&format!("the shared quota is exact{but}"), quota),
        checked("the audit trail verifies on every node", trail),
        Outcome::new(recovers, recovered, recovery.seconds.is_some()).tested_if(has_all_steps),
    ];
    outcomes.extend(times.iter().map(|times| checked("no decision has the time of a moved clock", times)));
    outcomes.extend(backup.iter().map(|backup| checked("the backup verifies", backup)));
    outcomes.extend(restored.iter().flat_map(objectives));
    let back = steps.iter().filter_map(|step| Some((step.back_s?, step.deed.as_str())));
    if let Some((back_s, deed)) = back.max_by(|one, other| one.0.total_cmp(&other.0)) {
        let most_s = plan.goals.back_s_max.unwrap_or(RECOVERY_WAIT.as_secs_f64());
        let goal = format!("all is as before within {most_s} s");
        outcomes.push(Outcome::new(goal, format!("{deed}: {back_s:.1} s after the start"), back_s <= most_s));
    }
    if let Some(idle) = idle_nodes {
        let result = if idle.is_empty() { "yes".to_owned() } else { format!("not the nodes {idle:?}") };
        let goal = "every node leads a partition that has decided something";
        outcomes.push(Outcome::new(goal, result, idle.is_empty()).tested_if(has_all_steps));
    }
    outcomes
}

/// Lists what restores must reach.
fn objectives(Restored { restores, losses, gaps }: &Restored) -> [Outcome; 3] {
    let lost = if gaps.is_good { format!("{} decisions", losses.decisions) } else { gaps.why.clone() };
    let slowest_s = restores.iter().filter_map(|restore| restore.first_verdict_s).max_by(f64::total_cmp);
    [
        Outcome::new("the reported gaps have only what is lost", lost, gaps.is_good).tested_if(losses.decisions > 0),
        Outcome::new(
            format!("a restore loses at most {LOST_S_MAX} s"),
            format!("{:.1} s", losses.longest_s),
            losses.longest_s <= LOST_S_MAX,
        ),
        Outcome::new(
            format!("an action is allowed within {FIRST_VERDICT_S_MAX} s after the loss of all disks"),
            slowest_s.map_or("none was".to_owned(), |slowest_s| format!("{slowest_s:.1} s")),
            slowest_s.is_some_and(|slowest_s| slowest_s <= FIRST_VERDICT_S_MAX),
        ),
    ]
}

/// Says if the orders of a kind have held.
fn obeyed(kind: Kind, orders: &[AdminOp]) -> Outcome {
    let of_kind = || orders.iter().filter(|order| order.kind == kind);
    if let Some(AdminOp { agent, passed, .. }) = of_kind().find(|order| order.is_broken()) {
        return Outcome::new(kind.promise(), format!("{agent} got the decisions {}", passed.join(", ")), false);
    }
    let refused: u64 = of_kind().map(|order| order.refused).sum();
    let result = format!("{} orders, {refused} attempts refused", of_kind().count());
    Outcome::new(kind.promise(), result, true).tested_if(of_kind().any(AdminOp::is_tested))
}

/// Compares the size of the run with a capacity. A smaller run neither meets nor misses it.
fn capacity(plan: &Plan, findings: &Findings, least: &Capacity, bounds_hold: bool) -> Outcome {
    // The agents of a client ask in turns.
    let actions = findings.answers.all.requests;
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
    let goal = format!("the regions' goals hold with {}", goal.join(", "));
    Outcome::new(goal, result.join(", "), bounds_hold || !is_exercised).tested_if(is_exercised)
}
