//! Derives the overall verdict of a run from its results.

use serde::Serialize;

use crate::goals::{Findings, Outcome, Status};
use crate::orders::Kind;
use crate::plan::Plan;

/// The overall result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// Every step took effect, no guarantee was violated, and no goal was missed.
    Good,
    /// A guarantee was violated or a goal was missed.
    Violated,
    /// The run is inconclusive: it found no violation, but tested less than planned.
    Void,
}

impl Verdict {
    /// Returns the exit code of the program.
    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Good => 0,
            Verdict::Violated => 1,
            Verdict::Void => 10,
        }
    }

    /// Returns the label that reports show for this verdict.
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Good => "GOOD",
            Verdict::Violated => "VIOLATED",
            Verdict::Void => "VOID",
        }
    }
}

/// Returns the verdict and the reasons for it. A goal that is missed in any one region makes the
/// verdict [`Verdict::Violated`].
pub fn judge(plan: &Plan, findings: &Findings, outcomes: &[Outcome]) -> (Verdict, Vec<String>) {
    let missed = outcomes.iter().filter(|outcome| outcome.status == Status::Missed);
    let broken: Vec<String> = missed.map(reason).collect();
    if !broken.is_empty() {
        return (Verdict::Violated, broken);
    }
    let missing = missing(plan, findings);
    let verdict = if missing.is_empty() { Verdict::Good } else { Verdict::Void };
    (verdict, missing)
}

fn reason(Outcome { region, goal, result, .. }: &Outcome) -> String {
    let place = region.as_ref().map_or_else(String::new, |region| format!(" in {region}"));
    format!("missed{place}: {goal}: {result}")
}

/// Lists the parts of the plan that the run did not test.
fn missing(plan: &Plan, findings: &Findings) -> Vec<String> {
    let steps = findings.steps.iter().filter(|step| !step.took_effect);
    let mut missing: Vec<String> =
        steps.map(|step| format!("{} had no effect: {}", step.deed.as_str(), step.told)).collect();
    if !plan.steps.is_empty() && findings.steps.is_empty() {
        missing.push("the run is too short for any step; increase --minutes".to_owned());
    }
    let is_tested = |kind: &Kind| findings.orders.iter().any(|order| order.kind == *kind && order.is_tested());
    let untested = Kind::ALL.into_iter().filter(|kind| !plan.steps.is_empty() && !is_tested(kind));
    missing.extend(untested.map(|kind| format!("the run did not test that {}", kind.promise())));
    if findings.restored.as_ref().is_some_and(|restored| restored.losses.allowed_since == 0) {
        missing.push("no action from the load generator was allowed after the last restore".to_owned());
    }
    if !plan.goals.capacity.is_empty() && findings.length_s < plan.round_s {
        missing.push(format!("the run was shortened to {} of {} s", findings.length_s, plan.round_s));
    }
    if findings.answers.all.requests == findings.answers.all.failed {
        missing.push("no request received a decision".to_owned());
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answers::{Answers, Period};
    use crate::check::{Checked, Recovery, Restored};
    use crate::gaps::{Losses, Restore};
    use crate::goals::{RegionFindings, evaluate};
    use crate::load::LoadFigures;
    use crate::orders::AdminOp;
    use crate::plan::StepKind;
    use crate::plans;
    use crate::steps::Done;

    fn done(took_effect: bool) -> Done {
        let told = "it went on".to_owned();
        let back_s = Some(3.0);
        Done { deed: StepKind::Kill, node: Some(1), from_ms: 0, until_ms: 1, took_effect, told, back_s }
    }

    fn order(kind: Kind) -> AdminOp {
        let passed = if kind == Kind::Approval { vec!["2.1.7".to_owned()] } else { Vec::new() };
        AdminOp { kind, agent: "agent-1".to_owned(), passed, refused: 3, key: None }
    }

    fn findings(effects: &[bool]) -> Findings {
        let good = Checked { is_good: true, ..Checked::default() };
        let all = Period { requests: 1_000, p99_ms: 20.0, worst_ms: 900.0, ..Period::default() };
        let answers = Answers { calm: all.clone(), all, ..Answers::default() };
        let load = LoadFigures { achieved_rps: 33.3, sent_late: 0 };
        let region =
            |name: &str| RegionFindings { name: name.to_owned(), answers: answers.clone(), load: load.clone() };
        Findings {
            length_s: 120,
            steps: effects.iter().copied().map(done).collect(),
            recovery: Recovery { seconds: Some(1.0), why: String::new() },
            regions: vec![region("us"), region("eu")],
            answers,
            idle_nodes: None,
            orders: Kind::ALL.map(order).into(),
            journal: good.clone(),
            quota: good.clone(),
            restored: None,
            times: None,
            trail: good,
            backup: None,
        }
    }

    fn judged(findings: &Findings) -> (Verdict, String) {
        let plan = plans::find("three-regions").expect("a built-in plan");
        let (verdict, reasons) = judge(&plan, findings, &evaluate(&plan, findings));
        (verdict, reasons.join("; "))
    }

    #[test]
    fn a_goal_that_the_run_has_not_exercised_is_never_met() {
        let plan = plans::find("three-regions").expect("a built-in plan");
        let status = |found: &Findings, goal: &str| {
            evaluate(&plan, found).iter().find(|outcome| outcome.goal.contains(goal)).expect("a goal").status
        };
        let hour = "100 actions/s, 3600 s";
        let mut found = findings(&[true]);
        assert_eq!([hour, "highest latency"].map(|goal| status(&found, goal)), [Status::NotTested, Status::Met]);
        assert_eq!(status(&findings(&[false]), "highest latency"), Status::NotTested, "no region was lost");
        found.length_s = 3_600;
        let statuses = [hour, "500 actions/s", "CPU"].map(|goal| status(&found, goal));
        assert_eq!(statuses, [Status::Met, Status::NotTested, Status::NotTested]);
        found.regions[1].answers.calm.p95_ms = 201.0;
        assert_eq!([hour, "500 actions/s"].map(|goal| status(&found, goal)), [Status::Missed, Status::NotTested]);
    }

    #[test]
    fn a_run_with_fewer_effects_than_planned_is_void() {
        assert_eq!(judged(&findings(&[true, true])), (Verdict::Good, String::new()));
        let (verdict, why) = judged(&findings(&[true, false]));
        assert_eq!((verdict.exit_code(), why.as_str()), (10, "kill had no effect: it went on"));
        assert_eq!(judged(&findings(&[])).0, Verdict::Void, "nothing was done");
        assert_eq!(judged(&Findings { length_s: 60, ..findings(&[true]) }).0, Verdict::Void, "it was shortened");
        let mut silent = findings(&[true]);
        silent.answers.all.requests = 0;
        assert_eq!(judged(&silent).0, Verdict::Void, "no requests were sent");
        let mut untried = findings(&[true]);
        untried.orders[1].refused = 0;
        assert_eq!(judged(&untried).1, "the run did not test that a revoked key is never accepted again");
    }

    #[test]
    fn requests_may_fail_only_in_an_outage() {
        let mut found = findings(&[true]);
        found.regions[0].answers.outages = Period { requests: 100, failed: 90, ..Period::default() };
        found.regions[0].answers.all.failed = 90;
        assert_eq!(judged(&found).0, Verdict::Good);
        found.regions[0].answers.all.failed = 92;
        assert!(judged(&found).1.contains("outside of outages: 2 of 900"));
    }

    #[test]
    fn a_restore_must_meet_the_rpo_and_rto_and_resume_serving_the_load() {
        let with = |longest_s, first_verdict_s, is_good, allowed_since| {
            let report = serde_json::from_str(r#"{"era":2,"partitions":[],"limits":[]}"#).expect("a report");
            let restored = Restored {
                restores: vec![Restore { disaster_ms: 0, first_verdict_s, report }],
                losses: Losses { longest_s, allowed_since, ..Losses::default() },
                gaps: Checked { is_good, ..Checked::default() },
            };
            judged(&Findings { restored: Some(restored), ..findings(&[true]) }).0
        };
        assert_eq!(with(15.0, Some(60.0), true, 1), Verdict::Good);
        assert_eq!(with(15.1, Some(60.0), true, 1), Verdict::Violated);
        assert_eq!(with(15.0, Some(60.1), true, 1), Verdict::Violated);
        assert_eq!(with(15.0, None, true, 1), Verdict::Violated);
        assert_eq!(with(15.0, Some(60.0), false, 1), Verdict::Violated);
        assert_eq!(with(15.0, Some(60.0), true, 0), Verdict::Void);
    }

    #[test]
    fn a_violation_is_reported_even_if_a_step_had_no_effect() {
        type Break = (fn(&mut Findings), &'static str);
        let breaks: [Break; 15] = [
            (|found| found.steps[0].back_s = Some(31.0), "slowest step: kill, 31.0 s"),
            (|found| found.orders[0].passed.push("2.1.9".to_owned()), "on hold is never allowed: agent-1"),
            (|found| found.orders[1].passed.push("2.1.9".to_owned()), "revoked key"),
            (|found| found.orders[2].passed.push("2.1.9".to_owned()), "2.1.7, 2.1.9"),
            (|found| found.times = Some(Checked::default()), "skewed clock"),
            (|found| found.backup = Some(Checked::default()), "the backup passes verification"),
            (|found| found.journal.is_good = false, "journal"),
            (|found| found.quota.is_good = false, "quota"),
            (|found| found.trail.is_good = false, "passes verification on every node"),
            (|found| found.recovery.seconds = None, "recover"),
            (|found| found.idle_nodes = Some(vec![19]), "nodes [19]"),
            (|found| found.regions[0].answers.all.failed = 2, "2 of 1000 requests"),
            (|found| found.regions[0].answers.all.worst_ms = 5_001.0, "highest latency"),
            (|found| found.regions[1].answers.calm.p95_ms = 201.0, "in eu: steady-state p95"),
            (|found| found.regions[1].load.achieved_rps = 30.0, "30.0 actions/s"),
        ];
        for (break_it, reason) in breaks {
            let mut found = findings(&[false]);
            break_it(&mut found);
            let (verdict, why) = judged(&found);
            assert_eq!(verdict, Verdict::Violated);
            assert!(why.contains(reason), "{why}");
        }
    }
}
