//! Coverage goals: situations that runs must reach for the checks to be meaningful. A single run
//! reaches some of the goals, and a campaign of many runs must reach all of them.

use std::collections::{BTreeMap, BTreeSet};

use nethical_protocol::decision::Verdict;

use super::Findings;

/// Name of the goal that counts requests that a client had to retry.
pub const CALLED_AGAIN: &str = "a request needed more than one attempt";

/// Goals that are counted from the results of a run. Production code counts further goals with
/// `sometimes!`.
pub const GOALS: [&str; 9] = [
    "the workload's rate limit denied an action",
    "the budget ran out",
    "the budget that all partitions share ran out",
    "a quarantine blocked an action",
    "a quarantine was released",
    "an action was restricted",
    "an action was blocked by policy",
    "a duplicate request returned the recorded response",
    CALLED_AGAIN,
];

/// Counts how often a run reached each goal.
pub fn seen(findings: &Findings<'_>) -> BTreeMap<&'static str, u64> {
    let responses: Vec<_> =
        findings.entries.iter().filter_map(|entry| entry.decision.as_ref().map(|(_, response)| response)).collect();
    let refused_by =
        |limit: &str| responses.iter().filter(|response| response.violated.iter().any(|id| id == limit)).count();
    let quarantines = findings.history.quarantines();
    let held: BTreeSet<&str> =
        quarantines.iter().filter(|one| one.placed.is_some()).map(|one| one.agent.as_str()).collect();
    let stopped = findings.operations.values().filter(|operation| {
        held.contains(operation.agent.as_str())
            && operation
                .response
                .as_ref()
                .is_some_and(|response| !response.verdict.is_allowed() && response.violated.is_empty())
    });
    let released = quarantines.iter().filter(|quarantine| quarantine.release_called.is_some());
    let with = |verdict: Verdict| responses.iter().filter(move |response| response.verdict == verdict).count();
    let counts = [
        refused_by("pace"),
        refused_by("purse"),
        refused_by("fleet"),
        stopped.count(),
        released.count(),
        with(Verdict::Restrict),
        with(Verdict::Block),
        findings.history.replays() as usize,
        findings.operations.values().filter(|operation| operation.attempts > 1).count(),
    ];
    GOALS.into_iter().zip(counts).filter(|(_, count)| *count > 0).map(|(goal, count)| (goal, count as u64)).collect()
}
