//! Checks linearizability (Herlihy and Wing 1990) using log positions. If one request received its
//! response before another request was sent, the first request must come earlier in the log.
//!
//! The log provides the order of the requests, so this check takes linear time. The `quota` and
//! `hold` checks replay each log in that order. Together, the three checks show that a partition's
//! state machine (the ledger) is linearizable for each key.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Findings, Recorded};

/// Finds decisions whose order in the log contradicts the real-time order that clients observed.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let logs = findings.longest().into_values().map(|log| findings.decisions(log).collect::<Vec<_>>());
    // If an agent was handed off between partitions, its decisions must also be in order across the
    // logs of those partitions.
    let mut agents: BTreeMap<_, Vec<Recorded<'_>>> = BTreeMap::new();
    for recorded in findings.all_decisions() {
        agents.entry((recorded.decision.tenant, recorded.decision.agent)).or_default().push(recorded);
    }
    let has_moved = |own: &Vec<Recorded<'_>>| own.iter().any(|one| one.leaf.group != own[0].leaf.group);
    for decisions in logs.chain(agents.into_values().filter(has_moved)) {
        // Iterate backwards, tracking the earliest response time among the decisions later in the
        // log.
        let mut earliest: Option<(Duration, &str)> = None;
        for recorded in decisions.iter().rev() {
            let Some(operation) = recorded.operation else { continue };
            if let Some((answered, later)) = earliest
                && answered < operation.invoked
            {
                let leaf_index = recorded.leaf.leaf_index;
                let request = recorded.request;
                found.push(format!(
                    "{request} at leaf {leaf_index} of partition {} was sent at {:?}, but {later}, which \
                     is later in the log, was already answered at {answered:?}",
                    recorded.leaf.group, operation.invoked
                ));
            }
            if let Some(answered) = operation.answered
                && earliest.is_none_or(|(so_far, _)| answered < so_far)
            {
                earliest = Some((answered, recorded.request));
            }
        }
    }
    found
}
