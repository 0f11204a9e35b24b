//! Judges a run by its findings.

use serde::Serialize;

use crate::answers::{Answers, Period};
use crate::check::{Checked, RECOVERY_WAIT, Recovery};
use crate::load::Achieved;
use crate::plan::{Goals, Plan};
use crate::steps::Done;

/// The result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// All steps took effect, and every promise held.
    Good,
    /// A promise was broken.
    Violated,
    /// No promise was seen to break, but less was tested than planned.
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

    /// Returns the word in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Good => "GOOD",
            Verdict::Violated => "VIOLATED",
            Verdict::Void => "VOID",
        }
    }
}

/// All that a run has shown.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Findings {
    /// The steps, in the order of time.
    pub steps: Vec<Done>,
    /// Recovery after the last step.
    pub recovery: Recovery,
    /// The clients' view.
    pub answers: Answers,
    /// The load generator's figures.
    pub load: Achieved,
    /// Comparison of the client's journal with the audit trail.
    pub journal: Checked,
    /// Comparison of a limit's count with the audit trail.
    pub quota: Checked,
    /// Verification of the audit trail on every node.
    pub trail: Checked,
}

/// Returns the verdict and its reasons.
pub fn judge(plan: &Plan, findings: &Findings) -> (Verdict, Vec<String>) {
    let broken = broken(&plan.goals, plan.load.rps, findings);
    if !broken.is_empty() {
        return (Verdict::Violated, broken);
    }
    let missing = missing(plan, findings);
    let verdict = if missing.is_empty() { Verdict::Good } else { Verdict::Void };
    (verdict, missing)
}

/// Lists the promises that were broken.
fn broken(goals: &Goals, rps: u64, findings: &Findings) -> Vec<String> {
    let Findings { recovery, answers: Answers { all, calm, moving, .. }, load, journal, quota, trail, .. } = findings;
    let mut broken = Vec::new();
    if !journal.is_good {
        broken.push(format!("the client's journal and the audit trail disagree: {}", journal.why));
    }
    if !quota.is_good {
        broken.push(format!("the quota is not exact: {}", quota.why));
    }
    if !trail.is_good {
        broken.push(format!("the audit trail does not verify on every node: {}", trail.why));
    }
    if recovery.seconds.is_none() {
        let wait_s = RECOVERY_WAIT.as_secs();
        broken.push(format!("the cluster did not recover within {wait_s} s after the last step: {}", recovery.why));
    }
    let most_s = goals.back_s_max.unwrap_or(RECOVERY_WAIT.as_secs_f64());
    let late = findings.steps.iter().filter_map(|step| Some((step, step.back_s.filter(|back_s| *back_s > most_s)?)));
    broken.extend(late.map(|(step, back_s)| {
        format!("{}: all was as before {back_s:.1} s after the start; at most {most_s} s may pass", step.deed.as_str())
    }));
    let failed_percent = all.failed as f64 * 100.0 / all.requests.max(1) as f64;
    if failed_percent > goals.failed_percent_max {
        let (failed, requests, most) = (all.failed, all.requests, goals.failed_percent_max);
        broken.push(format!("{failed} of {requests} requests ended without a decision; at most {most} % may"));
    }
    let Period { p95_ms, p99_ms, worst_ms, .. } = *all;
    let latencies = [
        ("p95", p95_ms, goals.p95_ms_max),
        ("p99", p99_ms, goals.p99_ms_max),
        ("p99 while partitions move", moving.p99_ms, goals.p99_in_moves_times_max.map(|times| times * calm.p99_ms)),
        ("longest wait", worst_ms, goals.worst_ms_max),
    ];
    let slow =
        latencies.into_iter().filter_map(|(name, found, most)| Some((name, found, most.filter(|most| found > *most)?)));
    broken.extend(slow.map(|(name, found, most)| format!("{name}: {found:.1} ms; at most {most:.1} ms")));
    let (achieved, target) = (load.achieved_rps, rps as f64);
    if goals.rate_off_percent_max.is_some_and(|most| (achieved - target).abs() * 100.0 > target * most) {
        broken.push(format!("{achieved:.1} actions a second were answered instead of {target}"));
    }
    broken
}

/// Lists what was planned and not tested.
fn missing(plan: &Plan, findings: &Findings) -> Vec<String> {
    let steps = findings.steps.iter().filter(|step| !step.took_effect);
    let mut missing: Vec<String> =
        steps.map(|step| format!("{} had no effect: {}", step.deed.as_str(), step.told)).collect();
    if !plan.steps.is_empty() && findings.steps.is_empty() {
        missing.push("no step fits into the run: give it more --minutes".to_owned());
    }
    if findings.answers.all.requests == findings.answers.all.failed {
        missing.push("no request was decided".to_owned());
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Deed;
    use crate::plans;

    fn done(took_effect: bool) -> Done {
        let (told, back_s) = ("it went on".to_owned(), Some(3.0));
        Done { deed: Deed::Kill, node: Some(1), from_ms: 0, until_ms: 1, took_effect, told, back_s }
    }

    fn findings(effects: &[bool]) -> Findings {
        let good = Checked { is_good: true, ..Checked::default() };
        let all = Period { requests: 1_000, p99_ms: 20.0, worst_ms: 900.0, ..Period::default() };
        Findings {
            steps: effects.iter().copied().map(done).collect(),
            recovery: Recovery { seconds: Some(1.0), why: String::new() },
            answers: Answers { all, ..Answers::default() },
            load: Achieved { achieved_rps: 100.0, sent_late: 0 },
            journal: good.clone(),
            quota: good.clone(),
            trail: good,
        }
    }

    fn judged(findings: &Findings) -> (Verdict, String) {
        let plan = plans::find("kill-leaders").expect("a built-in plan");
        let (verdict, reasons) = judge(&plan, findings);
        (verdict, reasons.join("; "))
    }

    #[test]
    fn a_run_with_fewer_effects_than_planned_is_void() {
        assert_eq!(judged(&findings(&[true, true])), (Verdict::Good, String::new()));
        let (verdict, why) = judged(&findings(&[true, false]));
        assert_eq!((verdict.exit_code(), why.as_str()), (10, "kill had no effect: it went on"));
        assert_eq!(judged(&findings(&[])).0, Verdict::Void, "nothing was done");
        let mut silent = findings(&[true]);
        silent.answers.all.requests = 0;
        assert_eq!(judged(&silent).0, Verdict::Void, "nobody asked");
    }

    #[test]
    fn a_broken_promise_counts_even_if_a_step_had_no_effect() {
        type Break = (fn(&mut Findings), &'static str);
        let breaks: [Break; 7] = [
            (|found| found.steps[0].back_s = Some(31.0), "31.0 s after the start"),
            (|found| found.journal.is_good = false, "journal"),
            (|found| found.quota.is_good = false, "quota"),
            (|found| found.trail.is_good = false, "verify"),
            (|found| found.recovery.seconds = None, "recover"),
            (|found| found.answers.all.failed = 1, "1 of 1000 requests"),
            (|found| found.answers.all.worst_ms = 20_000.0, "longest wait"),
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
