//! Linearizability by log index (Herlihy and Wing 1990): a request that was answered before another
//! one was sent precedes it in the log. The order is known, so the check takes linear time.
//! Together with `quota` and `hold`, which replay each log in that order, it shows that the ledger
//! is linearizable for each key.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Findings, Recorded};

/// Finds decisions whose order in the log contradicts the order that clients saw.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let logs = findings.longest().into_values().map(|log| findings.decisions(log).collect::<Vec<_>>());
    // An agent has one order, also across the logs between which it has moved.
    let mut agents: BTreeMap<_, Vec<Recorded<'_>>> = BTreeMap::new();
    for recorded in findings.all_decisions() {
        agents.entry((recorded.decision.tenant, recorded.decision.agent)).or_default().push(recorded);
    }
    let has_moved = |own: &Vec<Recorded<'_>>| own.iter().any(|one| one.leaf.group != own[0].leaf.group);
    for decisions in logs.chain(agents.into_values().filter(has_moved)) {
        // Go backwards, with the earliest answer to any later decision.
        let mut earliest: Option<(Duration, &str)> = None;
        for recorded in decisions.iter().rev() {
            let Some(operation) = recorded.operation else { continue };
            if let Some((answered, later)) = earliest
                && answered < operation.invoked
            {
                let leaf_index = recorded.leaf.leaf_index;
                let request = recorded.request;
                found.push(format!(
                    "{request} at leaf {leaf_index} of partition {} was asked for at {:?}, after {later}, which \
                     stands behind it, was answered at {answered:?}",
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
