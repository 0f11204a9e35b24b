//! Named scenarios with expected results. They cover the failures that operators of a distributed
//! system typically ask about.
//!
//! A scenario consists of a plan with specific faults, an expected result, and a list of events
//! that must occur. The list is needed because, for example, a crash scenario proves nothing if the
//! crash never happens. The seed shifts the timing of the faults slightly and determines all other
//! random choices. Scenarios only evaluate the report of a run, and no check is weakened for them.

use std::sync::LazyLock;

use crate::check::sometimes::RETRIED_GOAL;
use crate::invariants::Violation;
use crate::plan::Plan;
use crate::run::Report;

mod approval;
pub mod builder;
mod clock;
mod cold;
mod control;
mod crash;
mod disaster;
mod disk;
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
mod quota;
mod retention;
mod scale;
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
    pub description: &'static str,
    /// Expected result.
    pub expected: Expected,
    /// Keys that must be present in [`Report::seen`], as evidence that the run exercised the
    /// intended situation.
    pub expected_events: &'static [&'static str],
    /// Additional bounds that the report must satisfy.
    pub bounds: Bounds,
    build: fn(seed: u64) -> Plan,
}

/// The expected result of a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// All checks pass.
    Pass,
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
    PartitionStops,
}

/// Bounds on the figures in a run's report.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Maximum time from the end of the last fault until every Raft group has a leader that can
    /// make decisions, in milliseconds.
    pub recovery_ms_max: u64,
    /// Minimum and maximum number of times that a node becomes the leader of a Raft group.
    pub leader_changes: (u64, u64),
    /// Maximum number of requests that have no response when the client times out.
    pub unanswered_max: u64,
    /// Maximum number of requests that need more than one attempt.
    pub retried_max: u64,
    /// Maximum number of times that actions wait for a lease, which is a partition's share of a
    /// shared limit. Each wait is counted once per replica.
    pub lease_waits_max: u64,
    /// Maximum number of topology changes, such as replica moves, that the rebalancer makes.
    pub rebalances_max: u64,
}

/// The default bounds. Every request must get a response, because clients retry for 20 s. That is
/// longer than any fault lasts, and recovery takes only seconds.
pub const DEFAULT_BOUNDS: Bounds = Bounds {
    recovery_ms_max: 8_000,
    leader_changes: (0, u64::MAX),
    unanswered_max: 0,
    retried_max: u64::MAX,
    lease_waits_max: u64::MAX,
    rebalances_max: u64::MAX,
};
/// Relaxed bounds for scenarios in which entire Raft groups are unavailable for a long time.
pub const RELAXED_BOUNDS: Bounds = Bounds { recovery_ms_max: 12_000, unanswered_max: u64::MAX, ..DEFAULT_BOUNDS };

/// The checks that are expected to fail when a Raft group has stopped. A violation of any other
/// check indicates an incorrect decision.
const LIVENESS_CHECKS: [&str; 3] = ["liveness", "convergence", "restart"];
/// Violations that are expected after a replica has lost its state. Each pair is a check name and a
/// fragment of the message. The replica cannot serve inclusion proofs. Audit record bodies are also
/// unreadable, because only a leader decrypts them and the stopped Raft group has no leader. If the control
/// group has stopped, the erasures cannot be listed.
const LOST_STATE_VIOLATIONS: [(&str, &str); 4] = [
    ("proofs", "has no reachable leader"),
    ("erasure", "in state unavailable"),
    ("erasure", "report from the leader"),
    ("erasure", "cannot reach a quorum of the control group"),
];

impl Scenario {
    /// Returns the plan for a seed.
    pub fn plan(&self, seed: u64) -> Plan {
        (self.build)(seed)
    }

    /// Compares a report with the expected result and returns one message per mismatch.
    pub fn check(&self, report: &Report) -> Vec<String> {
        self.check_with_others(report, &[])
    }

    /// Like [`Self::check`], but an expected event may also have occurred in one of `others`, which
    /// are runs of this scenario with other seeds.
    pub fn check_with_others(&self, report: &Report, others: &[&Report]) -> Vec<String> {
        let mut failures = self.expected.check(&report.violations);
        let runs = [others, &[report]].concat();
        failures.extend(self.missing_events(&runs).map(|goal| format!("expected event did not occur: {goal}")));
        if self.expected == Expected::Pass {
            failures.extend(self.bounds.check(report));
        }
        failures
    }

    /// Returns the expected events that occurred in none of `runs`.
    pub fn missing_events(&self, runs: &[&Report]) -> impl Iterator<Item = &'static str> {
        self.expected_events.iter().copied().filter(|goal| !runs.iter().any(|run| run.seen.contains_key(*goal)))
    }
}

impl Expected {
    /// Returns a short description of the expected result, for use in a table.
    pub fn summary(&self) -> String {
        match self {
            Self::Pass => "good".to_owned(),
            Self::Violation { check, .. } => format!("violation: {check}"),
            Self::PartitionStops => "partition stops".to_owned(),
        }
    }

    fn check(self, violations: &[Violation]) -> Vec<String> {
        let has_violation = |check: &str| violations.iter().any(|violation| violation.check == check);
        let describe = |violation: &Violation| format!("{}: {}", violation.check, violation.what);
        match self {
            Self::Pass => violations.iter().map(describe).collect(),
            Self::Violation { check, .. } if !has_violation(check) => {
                vec![format!("the check {check} did not report the expected violation")]
            }
            Self::Violation { check, tolerated } => {
                let is_expected =
                    |violation: &&Violation| violation.check == check || tolerated.contains(&violation.check);
                violations.iter().filter(|violation| !is_expected(violation)).map(describe).collect()
            }
            Self::PartitionStops if !has_violation("liveness") => {
                vec!["expected a partition to stop, but none did".to_owned()]
            }
            Self::PartitionStops => {
                let is_caused_by_stop = |violation: &&Violation| {
                    let matches_fragment = |(check, fragment): &(&str, &str)| {
                        violation.check == *check && violation.what.contains(fragment)
                    };
                    LIVENESS_CHECKS.contains(&violation.check) || LOST_STATE_VIOLATIONS.iter().any(matches_fragment)
                };
                violations.iter().filter(|violation| !is_caused_by_stop(violation)).map(describe).collect()
            }
        }
    }
}

impl Bounds {
    fn check(&self, report: &Report) -> Vec<String> {
        let mut failures = Vec::new();
        if report.is_inconclusive {
            failures.push(format!("only {} requests were decided, too few for a meaningful run", report.decided));
        }
        if let Some(recovery_ms) = report.healed_after_ms.filter(|recovery_ms| *recovery_ms > self.recovery_ms_max) {
            failures.push(format!("recovery took {recovery_ms} ms; the maximum is {} ms", self.recovery_ms_max));
        }
        let (min, max) = self.leader_changes;
        if !(min..=max).contains(&report.leader_changes) {
            failures.push(format!("leadership changed {} times; expected {min} to {max}", report.leader_changes));
        }
        if report.unanswered > self.unanswered_max {
            failures.push(format!("{} requests received no response", report.unanswered));
        }
        let retried = report.seen.get(RETRIED_GOAL).copied().unwrap_or_default();
        if retried > self.retried_max {
            failures.push(format!("{retried} requests needed more than one attempt"));
        }
        let lease_waits = report.seen.get(lease::TOO_SMALL).copied().unwrap_or_default();
        if lease_waits > self.lease_waits_max {
            failures.push(format!(
                "replicas waited {lease_waits} times for a lease on a shared limit; the maximum is {}",
                self.lease_waits_max
            ));
        }
        let rebalances = report.seen.get("a partition was placed on other nodes").copied().unwrap_or_default();
        if rebalances > self.rebalances_max {
            failures.push(format!("the rebalancer made {rebalances} changes; the maximum is {}", self.rebalances_max));
        }
        failures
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
            quota::SCENARIOS,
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
            scale::SCENARIOS,
        ];
        themes.concat()
    });
    &ALL
}

/// Finds the scenario with this name.
pub fn find(name: &str) -> Option<&'static Scenario> {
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
        for Scenario { name, description, .. } in all() {
            assert!(names.insert(name), "{name} is there twice");
            let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
            assert!(name.split('-').all(is_word), "{name}");
            assert!(name.len() <= 32, "{name} is wider than its column");
            assert!(description.ends_with('.') && !description.contains(". "), "{name}: {description}");
            assert_eq!(find(name).map(|scenario| scenario.name), Some(*name));
        }
        assert!(names.len() >= 44, "{} scenarios", names.len());
        assert!(find("no-such-thing").is_none());
    }

    #[test]
    fn an_expected_violation_permits_only_the_tolerated_checks_to_fail_with_it() {
        let expected = Expected::Violation { check: "acknowledged", tolerated: &["proofs"] };
        let violation = |check| Violation { check, at_ms: 0, what: "details".to_owned() };

        assert!(expected.check(&["acknowledged"].map(violation)).is_empty());
        assert!(expected.check(&["proofs", "acknowledged"].map(violation)).is_empty());
        assert_eq!(expected.check(&["acknowledged", "proofs", "no-panic"].map(violation)), ["no-panic: details"]);
        assert_eq!(
            expected.check(&["proofs"].map(violation)),
            ["the check acknowledged did not report the expected violation"]
        );
    }

    #[test]
    fn every_plan_is_valid_and_leaves_time_to_recover() {
        for scenario in all() {
            for seed in 0..20 {
                let plan = scenario.plan(seed);
                plan.validate().unwrap_or_else(|error| panic!("{} seed {seed}: {error:#}", scenario.name));
                assert_eq!(plan, scenario.plan(seed), "{}", scenario.name);
                assert!(
                    plan.faults_end_at() + Duration::from_secs(4) <= plan.length(),
                    "{} seed {seed}",
                    scenario.name
                );
                // A cluster adds one partition at a time, so the length of these scenarios depends on their size.
                let is_scale = scale::SCENARIOS.iter().any(|other| other.name == scenario.name);
                assert!(
                    is_scale || plan.length() <= Duration::from_secs(50),
                    "{} is too long for a suite",
                    scenario.name
                );
            }
        }
    }

    #[test]
    fn scenarios_use_only_known_injection_points_buggify_paths_and_knobs() {
        use crate::plan::fault::Fault;
        for scenario in all() {
            let plan = scenario.plan(1);
            for scheduled in &plan.faults {
                match &scheduled.fault {
                    Fault::StopAt { point, .. } | Fault::WaitAt { point, .. } => {
                        let lists: [&[&str]; 9] = [
                            &crate::plan::swarm::FAULT_POINTS,
                            &tier::FAULT_POINTS,
                            &cold::FAULT_POINTS,
                            &keys::FAULT_POINTS,
                            &text::FAULT_POINTS,
                            &disk::FAULT_POINTS,
                            &members::FAULT_POINTS,
                            &erasure::FAULT_POINTS,
                            &split::FAULT_POINTS,
                        ];
                        assert!(lists.concat().contains(&point.as_str()), "{}: {point}", scenario.name);
                    }
                    Fault::Buggify { name, .. } => {
                        let is_known = crate::plan::swarm::BUGGIFY_POINTS.contains(&name.as_str())
                            || members::BUGGIFY_POINTS.contains(&name.as_str())
                            || crash::TASKS.contains(&name.as_str());
                        assert!(is_known, "{}: {name}", scenario.name);
                    }
                    _ => {}
                }
            }
            for knob in plan.knobs.keys() {
                let is_known = crate::catalog::KNOBS.iter().any(|(name, _)| name == knob)
                    || nethical_protocol::tables::Table::ALL.iter().any(|table| table.knob() == knob);
                assert!(is_known, "{}: {knob}", scenario.name);
            }
        }
    }
}
