//! Retry-After is exact (SPEC.md 2, quotas): it is the earliest time at which the refused action
//! would pass. An agent that was refused by its own rate alone, and was allowed nothing since, is
//! refused before that time and never after it.

use std::collections::BTreeMap;

use nethical_protocol::ids::KeyedId;

use super::{Findings, Recorded};
use crate::plan::AdminOpKind;
use crate::plan::tenants::SPREAD;

const VIOLATED: u8 = 1;

/// Finds agents that received a wrong Retry-After.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let changes = |kind: &AdminOpKind| matches!(kind, AdminOpKind::Pace { .. });
    if findings.plan.work.orders.iter().any(|order| changes(&order.order)) {
        return Vec::new();
    }
    let mut found = Vec::new();
    let mut retry_times: BTreeMap<KeyedId, u64> = BTreeMap::new();
    for recorded in findings.all_decisions() {
        if recorded.operation.is_none_or(|operation| operation.tenant != SPREAD) {
            continue;
        }
        let agent = recorded.decision.agent;
        found.extend(retry_times.get(&agent).and_then(|at_ns| judge(&recorded, *at_ns)));
        match refused_until(&recorded) {
            Some(at_ns) => drop(retry_times.insert(agent, at_ns)),
            None if recorded.decision.verdict < 2 => drop(retry_times.remove(&agent)),
            None => {}
        }
    }
    found
}

/// Returns the Retry-After of a decision if only the agent's own rate, the tenant's first limit,
/// was exhausted.
fn refused_until(recorded: &Recorded<'_>) -> Option<u64> {
    let mut violated = recorded.decision.quota.iter().enumerate().filter(|(_, quota)| quota.flags & VIOLATED != 0);
    match (violated.next(), violated.next()) {
        (Some((0, _)), None) => Some(recorded.leaf.now_ns + recorded.decision.retry_after_ns),
        _ => None,
    }
}

fn judge(recorded: &Recorded<'_>, told_ns: u64) -> Option<String> {
    let is_refused = recorded.decision.quota.first()?.flags & VIOLATED != 0;
    let now_ns = recorded.leaf.now_ns;
    (is_refused != (now_ns < told_ns)).then(|| {
        let request = recorded.request;
        let leaf_index = recorded.leaf.leaf_index;
        format!(
            "{request} at leaf {leaf_index}, {now_ns} ns: refused {is_refused}, \
             and was told to come back at {told_ns} ns"
        )
    })
}
