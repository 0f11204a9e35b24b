//! Named scenarios with expected results, for the questions that operators of such a cluster ask.
//!
//! A scenario is a calm plan with its own faults, an expected result, and a list of events that
//! must have been *seen*: a scenario whose crash never happened proves nothing. The seed shifts the
//! faults slightly and determines all random numbers. Scenarios only evaluate a run's report, and
//! no check is loosened for them.

use std::sync::LazyLock;

use crate::check::sometimes::CALLED_AGAIN;
use crate::plan::Plan;
use crate::run::Report;
use crate::watch::Violation;

mod approval;
mod clock;
mod cold;
mod complaint;
mod control;
mod crash;
mod disaster;
mod disk;
pub mod draft;
mod erasure;
mod gray;
mod homes;
mod keys;
mod lease;
mod load;
mod members;
mod network;
mod power;
mod retention;
mod split;
mod text;
mod tier;
mod witness;

/// A named scenario.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// Its name, in kebab-case.
    pub name: &'static str,
    /// Description, in one sentence.
    pub what: &'static str,
    /// Expected result.
    pub expected: Expected,
    /// Keys of [`Report::seen`] that must be present, as proof that the scenario really happened.
    pub seen: &'static [&'static str],
    /// Further bounds on the report.
    pub bounds: Bounds,
    build: fn(seed: u64) -> Plan,
}

/// The expected result of a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// No check finds anything.
    Good,
    /// The faults destroy more than a cluster can survive, and this check must detect it.
    Violation(&'static str),
    /// The faults destroy more memory than a group can rebuild. The group must stop and report it,
    /// and nothing may be decided wrongly.
    Stopped,
}

/// Bounds on a report.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Maximum time from the end of the last fault until every group has a leader that decides, in
    /// milliseconds.
    pub healed_ms_max: u64,
    /// Minimum and maximum number of times that a node becomes the leader of a group.
    pub leader_changes: (u64, u64),
    /// Maximum number of requests without an answer when the client gives up.
    pub unanswered_max: u64,
    /// Maximum number of requests that needed more than one call.
    pub called_again_max: u64,
    /// Maximum number of times that an action waits for a share of a limit. Each replica counts.
    pub lease_waits_max: u64,
}

/// The usual bounds. Clients wait for 20 s, which is longer than every fault, and healing takes
/// seconds.
pub const USUAL: Bounds = Bounds {
    healed_ms_max: 8_000,
    leader_changes: (0, u64::MAX),
    unanswered_max: 0,
    called_again_max: u64::MAX,
    lease_waits_max: u64::MAX,
};
/// The bounds of scenarios in which whole groups cannot answer for long.
pub const LONG: Bounds = Bounds { healed_ms_max: 12_000, unanswered_max: u64::MAX, ..USUAL };

/// The checks that detect a stopped group. Any other one means a wrong decision.
const LIVENESS_CHECKS: [&str; 3] = ["liveness", "convergence", "restart"];
/// Violations that a replica without its memory causes: it has no proofs, and only a leader
/// decrypts bodies.
const HAS_NOTHING: [(&str, &str); 3] =
    [("proofs", "there is no decision"), ("erasure", "is unavailable"), ("erasure", "leader's answer")];

impl Scenario {
    /// Returns the plan for a seed.
    pub fn plan(&self, seed: u64) -> Plan {
        (self.build)(seed)
    }

    /// Compares a report with the expected result. Returns one sentence for each difference.
    pub fn judge(&self, report: &Report) -> Vec<String> {
        let mut wrong = self.expected.judge(report);
        let unseen = self.seen.iter().filter(|goal| !report.seen.contains_key(**goal));
        wrong.extend(unseen.map(|goal| format!("never seen: {goal}")));
        if self.expected == Expected::Good {
            wrong.extend(self.bounds.judge(report));
        }
        wrong
    }
}

impl Expected {
    /// Describes the expected result for a table.
    pub fn words(&self) -> String {
        match self {
            Self::Good => "good".to_owned(),
            Self::Violation(check) => format!("violation: {check}"),
            Self::Stopped => "partition stops".to_owned(),
        }
    }

    fn judge(self, report: &Report) -> Vec<String> {
        let found = |check: &str| report.violations.iter().any(|violation| violation.check == check);
        let words = |violation: &Violation| format!("{}: {}", violation.check, violation.what);
        match self {
            Self::Good => report.violations.iter().map(words).collect(),
            Self::Violation(check) if found(check) => Vec::new(),
            Self::Violation(check) => vec![format!("the check {check} did not find what must be there")],
            Self::Stopped if !found("liveness") => vec!["no partition has stopped".to_owned()],
            Self::Stopped => {
                let says_stopped = |violation: &&Violation| {
                    let has_nothing =
                        |(check, what): &(&str, &str)| violation.check == *check && violation.what.contains(what);
                    LIVENESS_CHECKS.contains(&violation.check) || HAS_NOTHING.iter().any(has_nothing)
                };
                report.violations.iter().filter(|violation| !says_stopped(violation)).map(words).collect()
            }
        }
    }
}

impl Bounds {
    fn judge(&self, report: &Report) -> Vec<String> {
        let mut wrong = Vec::new();
        if report.is_void {
            wrong.push(format!("only {} requests were decided: the run shows too little", report.decided));
        }
        if let Some(healed_ms) = report.healed_after_ms.filter(|healed_ms| *healed_ms > self.healed_ms_max) {
            wrong.push(format!("healing took {healed_ms} ms; {} are allowed", self.healed_ms_max));
        }
        let (least, most) = self.leader_changes;
        if !(least..=most).contains(&report.leader_changes) {
            wrong.push(format!("leadership changed {} times; {least} to {most} are expected", report.leader_changes));
        }
        if report.unanswered > self.unanswered_max {
            wrong.push(format!("{} requests have no answer", report.unanswered));
        }
        let called_again = report.seen.get(CALLED_AGAIN).copied().unwrap_or_default();
        if called_again > self.called_again_max {
            wrong.push(format!("{called_again} requests needed more than one call"));
        }
        let lease_waits = report.seen.get(lease::TOO_SMALL).copied().unwrap_or_default();
        if lease_waits > self.lease_waits_max {
            wrong.push(format!("replicas saw {lease_waits} waits for a share; {} are allowed", self.lease_waits_max));
        }
        wrong
    }
}

/// Returns all scenarios in their usual order.
pub fn all() -> &'static [Scenario] {
    static ALL: LazyLock<Vec<Scenario>> = LazyLock::new(|| {
        let themes = [
            network::SCENARIOS,
            gray::SCENARIOS,
            power::SCENARIOS,
            crash::SCENARIOS,
            disk::SCENARIOS,
            clock::SCENARIOS,
            control::SCENARIOS,
            witness::SCENARIOS,
            load::SCENARIOS,
            lease::SCENARIOS,
            complaint::SCENARIOS,
            approval::SCENARIOS,
            erasure::SCENARIOS,
            retention::SCENARIOS,
            keys::SCENARIOS,
            tier::SCENARIOS,
            cold::SCENARIOS,
            text::SCENARIOS,
            members::SCENARIOS,
            split::SCENARIOS,
            homes::SCENARIOS,
            disaster::SCENARIOS,
        ];
        themes.concat()
    });
    &ALL
}

/// Finds the scenario with this name.
pub fn named(name: &str) -> Option<&'static Scenario> {
    all().iter().find(|scenario| scenario.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;

    #[test]
    fn names_are_unique_and_in_kebab_case_and_sentences_are_sentences() {
        let mut names = BTreeSet::new();
        for Scenario { name, what, .. } in all() {
            assert!(names.insert(name), "{name} is there twice");
            let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
            assert!(name.split('-').all(is_word), "{name}");
            assert!(name.len() <= 32, "{name} is wider than its column");
            assert!(what.ends_with('.') && !what.contains(". "), "{name}: {what}");
            assert_eq!(named(name).map(|found| found.name), Some(*name));
        }
        assert!(names.len() >= 44, "{} scenarios", names.len());
        assert!(named("no-such-thing").is_none());
    }

    #[test]
    fn every_plan_can_be_run_and_leaves_time_to_heal() {
        for scenario in all() {
            for seed in 0..20 {
                let plan = scenario.plan(seed);
                plan.check().unwrap_or_else(|error| panic!("{} seed {seed}: {error:#}", scenario.name));
                assert_eq!(plan, scenario.plan(seed), "{}", scenario.name);
                assert!(plan.healed_at() + Duration::from_secs(4) <= plan.length(), "{} seed {seed}", scenario.name);
                assert!(plan.length() <= Duration::from_secs(50), "{} is too long for a suite", scenario.name);
            }
        }
    }

    #[test]
    fn places_unusual_ways_and_constants_are_those_of_the_code() {
        use crate::plan::fault::Fault;
        for scenario in all() {
            let plan = scenario.plan(1);
            for entry in &plan.faults {
                match &entry.fault {
                    Fault::StopAt { place, .. } | Fault::WaitAt { place, .. } => {
                        let own = tier::PLACES.iter().chain(&cold::PLACES).chain(&keys::PLACES).chain(&text::PLACES);
                        let mut places = crate::plan::swarm::PLACES.iter().chain(own);
                        assert!(places.any(|known| known == place), "{}: {place}", scenario.name);
                    }
                    Fault::Buggify { name, .. } => {
                        let is_known = crate::plan::swarm::BUGGIFIED.contains(&name.as_str());
                        assert!(is_known, "{}: {name}", scenario.name);
                    }
                    _ => {}
                }
            }
            for knob in plan.knobs.keys() {
                let is_known = crate::catalog::KNOBS.iter().any(|(name, _)| name == knob);
                assert!(is_known, "{}: {knob}", scenario.name);
            }
        }
    }
}
