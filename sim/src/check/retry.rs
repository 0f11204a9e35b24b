//! Checks that `Retry-After` is exact, meaning that it is the earliest time at which the denied
//! action would be allowed.
//!
//! The check considers agents that were denied only by their per-agent rate limit and have had no
//! action allowed since. That limit must deny such an agent before the retry time, and must not
//! deny it afterwards.

use std::collections::BTreeMap;

use nethical_protocol::ids::KeyedId;

use super::{Findings, Recorded};
use crate::plan::AdminOpKind;
use crate::plan::tenants::SPREAD;

const VIOLATED: u8 = 1;

/// Finds agents that received an incorrect `Retry-After`.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    // The next cluster version rounds retry times.
    let changes = |kind: &AdminOpKind| matches!(kind, AdminOpKind::Pace { .. } | AdminOpKind::Finalize);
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

/// Returns the log time at which the agent may retry, if the only exceeded limit is the per-agent
/// rate limit (the tenant's first limit).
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
            "{request} at leaf {leaf_index} and time {now_ns} ns (rate limited: {is_refused}) contradicts the \
             previous Retry-After, which pointed to time {told_ns} ns"
        )
    })
}
