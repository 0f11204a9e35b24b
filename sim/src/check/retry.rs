//! Checks that `Retry-After` is exact, meaning that it is the earliest time at which the denied
//! action would be allowed.
//!
//! The check considers agents that were denied only by their per-agent rate limit and have had no
//! action allowed since. That limit must deny such an agent before the retry time, and must not
//! deny it afterwards.

use std::collections::BTreeMap;

use nethical_audit::leaf::reason;
use nethical_protocol::ids::KeyedId;

use super::{CheckInput, RecordedDecision};
use crate::plan::AdminOpKind;
use crate::plan::tenants::SPREAD_TENANT;

const VIOLATED: u8 = 1;

/// Finds agents that received an incorrect `Retry-After`.
pub fn check(input: &CheckInput<'_>) -> Vec<String> {
    // The next cluster version rounds retry times.
    let changes_retry_times =
        |kind: &AdminOpKind| matches!(kind, AdminOpKind::SetAgentRate { .. } | AdminOpKind::FinalizeUpgrade);
    if input.plan.workload.admin_ops.iter().any(|op| changes_retry_times(&op.kind)) {
        return Vec::new();
    }
    let mut violations = Vec::new();
    let mut retry_times: BTreeMap<KeyedId, u64> = BTreeMap::new();
    for recorded in input.all_decisions() {
        if recorded.operation.is_none_or(|operation| operation.tenant != SPREAD_TENANT) {
            continue;
        }
        // A limit without room for its counter is reported as exceeded too, but has no retry time.
        if recorded.decision.reasons.iter().any(|(kind, _)| *kind == reason::COUNTERS_FULL) {
            continue;
        }
        let agent = recorded.decision.agent;
        violations.extend(retry_times.get(&agent).and_then(|at_ns| check_retry_time(&recorded, *at_ns)));
        match retry_time_ns(&recorded) {
            Some(at_ns) => drop(retry_times.insert(agent, at_ns)),
            None if recorded.decision.verdict < 2 => drop(retry_times.remove(&agent)),
            None => {}
        }
    }
    violations
}

/// Returns the log time at which the agent may retry, if the only exceeded limit is the per-agent
/// rate limit (the tenant's first limit).
fn retry_time_ns(recorded: &RecordedDecision<'_>) -> Option<u64> {
    let mut violated = recorded.decision.quota.iter().enumerate().filter(|(_, quota)| quota.flags & VIOLATED != 0);
    match (violated.next(), violated.next()) {
        (Some((0, _)), None) => Some(recorded.leaf.now_ns + recorded.decision.retry_after_ns),
        _ => None,
    }
}

fn check_retry_time(recorded: &RecordedDecision<'_>, retry_ns: u64) -> Option<String> {
    let is_refused = recorded.decision.quota.first()?.flags & VIOLATED != 0;
    let now_ns = recorded.leaf.now_ns;
    (is_refused != (now_ns < retry_ns)).then(|| {
        let request = recorded.request_id;
        let leaf_index = recorded.leaf.leaf_index;
        format!(
            "{request} at leaf {leaf_index} and time {now_ns} ns (rate limited: {is_refused}) contradicts the \
             previous Retry-After, which pointed to time {retry_ns} ns"
        )
    })
}
