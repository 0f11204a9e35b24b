//! Named scenarios with expected results. They cover the failures that operators of a distributed
//! system typically ask about.
//!
//! A scenario consists of a plan with specific faults, an expected result, and a list of events
//! that must occur. The list is needed because, for example, a crash scenario proves nothing if the
//! crash never happens. The seed shifts the timing of the faults slightly and determines all other
//! random choices. Scenarios only evaluate the report of a run, and no check is weakened for them.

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
mod master_key;
mod members;
mod network;
mod permanent;
mod power;
mod quorum;
mod retention;
mod smoke;
mod split;
mod text;
mod tier;
mod upgrade;
mod witness;

/// A named scenario.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// The scenario's name, in kebab-case.
    pub name: &'static str,
    /// A one-sentence description.
    pub what: &'static str,
    /// Expected result.
    pub expected: Expected,
    /// Keys that must be present in [`Report::seen`], as evidence that the run exercised the
    /// intended situation.
    pub seen: &'static [&'static str],
    /// Additional bounds that the report must satisfy.
    pub bounds: Bounds,
    build: fn(seed: u64) -> Plan,
}

/// The expected result of a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// All checks pass.
    Good,
    /// The faults destroy more data than a cluster can survive, and the checks must detect this.
    Violation {
        /// The check that must report a violation.
        check: &'static str,
        /// Checks that may also fail as a consequence of the data loss. A violation of any other
        /// check fails the scenario.
        tolerated: &'static [&'static str],
    },
    /// The faults destroy more state than a Raft group can recover. The group must stop and report
    /// the problem, and it must not make any incorrect decision.
    Stopped,
}

/// Bounds on the figures in a run's report.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Maximum time from the end of the last fault until every Raft group has a leader that can
    /// make decisions, in milliseconds.
    pub healed_ms_max: u64,
    /// Minimum and maximum number of times that a node becomes the leader of a Raft group.
    pub leader_changes: (u64, u64),
    /// Maximum number of requests that have no response when the client times out.
    pub unanswered_max: u64,
    /// Maximum number of requests that need more than one attempt.
    pub called_again_max: u64,
    /// Maximum number of times that actions wait for a lease, which is a partition's share of a
    /// shared limit. Each wait is counted once per replica.
    pub lease_waits_max: u64,
    /// Maximum number of topology changes, such as replica moves, that the rebalancer makes.
    pub rebalances_max: u64,
}

/// The default bounds. Every request must get a response, because clients retry for 20 s. That is
/// longer than any fault lasts, and recovery takes only seconds.
pub const USUAL: Bounds = Bounds {
    healed_ms_max: 8_000,
    leader_changes: (0, u64::MAX),
    unanswered_max: 0,
    called_again_max: u64::MAX,
    lease_waits_max: u64::MAX,
    rebalances_max: u64::MAX,
};
/// Relaxed bounds for scenarios in which entire Raft groups are unavailable for a long time.
pub const LONG: Bounds = Bounds { healed_ms_max: 12_000, unanswered_max: u64::MAX, ..USUAL };

/// The checks that are expected to fail when a Raft group has stopped. A violation of any other
/// check indicates an incorrect decision.
const LIVENESS_CHECKS: [&str; 3] = ["liveness", "convergence", "restart"];
/// Violations that are expected after a replica has lost its state. Each pair is a check name and a
/// fragment of the message. The replica cannot serve inclusion proofs. Audit record bodies are also
/// unreadable, because only a leader decrypts them and the stopped Raft group has no leader.
const HAS_NOTHING: [(&str, &str); 3] =
    [("proofs", "has no reachable leader"), ("erasure", "in state unavailable"), ("erasure", "report from the leader")];

impl Scenario {
    /// Returns the plan for a seed.
    pub fn plan(&self, seed: u64) -> Plan {
        (self.build)(seed)
    }

    /// Compares a report with the expected result and returns one message per mismatch.
    pub fn judge(&self, report: &Report) -> Vec<String> {
        self.judge_with(report, &[])
    }

    /// Like [`Self::judge`], but an expected event may also have occurred in one of `others`, which
    /// are runs of this scenario with other seeds.
    pub fn judge_with(&self, report: &Report, others: &[&Report]) -> Vec<String> {
        let mut wrong = self.expected.judge(&report.violations);
        let runs = [others, &[report]].concat();
        wrong.extend(self.unseen(&runs).map(|goal| format!("expected event did not occur: {goal}")));
        if self.expected == Expected::Good {
            wrong.extend(self.bounds.judge(report));
        }
        wrong
    }

    /// Returns the expected events that occurred in none of `runs`.
    pub fn unseen(&self, runs: &[&Report]) -> impl Iterator<Item = &'static str> {
        self.seen.iter().copied().filter(|goal| !runs.iter().any(|run| run.seen.contains_key(*goal)))
    }
}

impl Expected {
    /// Returns a short description of the expected result, for use in a table.
    pub fn words(&self) -> String {
        match self {
            Self::Good => "good".to_owned(),
            Self::Violation { check, .. } => format!("violation: {check}"),
            Self::Stopped => "partition stops".to_owned(),
        }
    }

    fn judge(self, violations: &[Violation]) -> Vec<String> {
        let found = |check: &str| violations.iter().any(|violation| violation.check == check);
        let words = |violation: &Violation| format!("{}: {}", violation.check, violation.what);
        match self {
            Self::Good => violations.iter().map(words).collect(),
            Self::Violation { check, .. } if !found(check) => {
                vec![format!("the check {check} did not report the expected violation")]
            }
            Self::Violation { check, tolerated } => {
                let is_expected =
                    |violation: &&Violation| violation.check == check || tolerated.contains(&violation.check);
                violations.iter().filter(|violation| !is_expected(violation)).map(words).collect()
            }
            Self::Stopped if !found("liveness") => vec!["expected a partition to stop, but none did".to_owned()],
            Self::Stopped => {
                let says_stopped = |violation: &&Violation| {
                    let has_nothing =
                        |(check, what): &(&str, &str)| violation.check == *check && violation.what.contains(what);
                    LIVENESS_CHECKS.contains(&violation.check) || HAS_NOTHING.iter().any(has_nothing)
                };
                violations.iter().filter(|violation| !says_stopped(violation)).map(words).collect()
            }
        }
    }
}

impl Bounds {
    fn judge(&self, report: &Report) -> Vec<String> {
        let mut wrong = Vec::new();
        if report.is_inconclusive {
            wrong.push(format!("only {} requests were decided, too few for a meaningful run", report.decided));
        }
        if let Some(healed_ms) = report.healed_after_ms.filter(|healed_ms| *healed_ms > self.healed_ms_max) {
            wrong.push(format!("recovery took {healed_ms} ms; the maximum is {} ms", self.healed_ms_max));
        }
        let (least, most) = self.leader_changes;
        if !(least..=most).contains(&report.leader_changes) {
            wrong.push(format!("leadership changed {} times; expected {least} to {most}", report.leader_changes));
        }
        if report.unanswered > self.unanswered_max {
            wrong.push(format!("{} requests received no response", report.unanswered));
        }
        let called_again = report.seen.get(CALLED_AGAIN).copied().unwrap_or_default();
        if called_again > self.called_again_max {
            wrong.push(format!("{called_again} requests needed more than one attempt"));
        }
        let lease_waits = report.seen.get(lease::TOO_SMALL).copied().unwrap_or_default();
        if lease_waits > self.lease_waits_max {
            wrong.push(format!(
                "replicas waited {lease_waits} times for a lease on a shared limit; the maximum is {}",
                self.lease_waits_max
            ));
        }
        let rebalances = report.seen.get("a partition was placed on other nodes").copied().unwrap_or_default();
        if rebalances > self.rebalances_max {
            wrong.push(format!("the rebalancer made {rebalances} changes; the maximum is {}", self.rebalances_max));
        }
        wrong
    }
}

/// Returns all scenarios, grouped by theme.
pub fn all() -> &'static [Scenario] {
    static ALL: LazyLock<Vec<Scenario>> = LazyLock::new(|| {
        let themes = [
            smoke::SCENARIOS,
            network::SCENARIOS,
            gray::SCENARIOS,
            permanent::SCENARIOS,
            quorum::SCENARIOS,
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
            upgrade::SCENARIOS,
            master_key::SCENARIOS,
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
    fn names_are_unique_and_kebab_case_and_descriptions_are_single_sentences() {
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
    fn an_expected_violation_permits_only_the_tolerated_checks_to_fail_with_it() {
        let expected = Expected::Violation { check: "acknowledged", tolerated: &["proofs"] };
        let violation = |check| Violation { check, at_ms: 0, what: "details".to_owned() };

        assert!(expected.judge(&["acknowledged"].map(violation)).is_empty());
        assert!(expected.judge(&["proofs", "acknowledged"].map(violation)).is_empty());
        assert_eq!(expected.judge(&["acknowledged", "proofs", "no-panic"].map(violation)), ["no-panic: details"]);
        assert_eq!(
            expected.judge(&["proofs"].map(violation)),
            ["the check acknowledged did not report the expected violation"]
        );
    }

    #[test]
    fn every_plan_is_valid_and_leaves_time_to_recover() {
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
    fn scenarios_use_only_known_injection_points_buggify_paths_and_knobs() {
        use crate::plan::fault::Fault;
        for scenario in all() {
            let plan = scenario.plan(1);
            for entry in &plan.faults {
                match &entry.fault {
                    Fault::StopAt { place, .. } | Fault::WaitAt { place, .. } => {
                        let lists: [&[&str]; 9] = [
                            &crate::plan::swarm::PLACES,
                            &tier::PLACES,
                            &cold::PLACES,
                            &keys::PLACES,
                            &text::PLACES,
                            &disk::PLACES,
                            &members::PLACES,
                            &erasure::PLACES,
                            &split::PLACES,
                        ];
                        assert!(lists.concat().contains(&place.as_str()), "{}: {place}", scenario.name);
                    }
                    Fault::Buggify { name, .. } => {
                        let is_known = crate::plan::swarm::BUGGIFIED.contains(&name.as_str())
                            || members::BUGGIFIED.contains(&name.as_str())
                            || crash::TASKS.contains(&name.as_str());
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
