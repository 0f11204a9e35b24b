//! Checks that the quota state in each audit leaf follows from the preceding leaves. A partition
//! checks all of an action's limits at one log position, when it applies the action's Raft entry
//! (guarantee G3 in ARCHITECTURE.md).
//!
//! A budget decreases by exactly the cost of the allowed actions, denies only actions that would
//! overspend it, and is never refilled within its day. Every exceeded limit that is enforced must
//! be listed among the decision's reasons. A limit in shadow or soft mode is not enforced and must
//! never be listed, even if several partitions share it.
//!
//! The `admission` check covers rates, and the `retry` check covers retry times.

use std::collections::BTreeMap;

use nethical_audit::leaf::{DecisionLeaf, reason};
use nethical_protocol::ids::KeyedId;

use super::{CheckInput, RecordedDecision};
use crate::plan::tenants::{SINGLE_TENANT, SPREAD_TENANT};

/// The bit in a limit's flags that indicates that the action exceeded the limit.
const VIOLATED: u8 = 1;

/// Finds decisions whose recorded quota state is inconsistent.
pub fn check(input: &CheckInput<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    let critical_reserve = input.plan.workload.extra_limits.critical_reserve;
    let mut spent: BTreeMap<KeyedId, u64> = BTreeMap::new();
    for recorded in input.all_decisions() {
        let Some(operation) = recorded.operation else { continue };
        if operation.tenant == SPREAD_TENANT {
            violations.extend(check_unenforced(&recorded));
        }
        if operation.tenant != SINGLE_TENANT {
            continue;
        }
        let spent = spent.entry(recorded.decision.tenant).or_default();
        violations.extend(check_budget(&recorded, operation.credits, operation.is_critical, *spent, critical_reserve));
        violations.extend(check_reasons(&recorded));
        if recorded.decision.verdict < 2 {
            *spent += operation.credits;
        }
    }
    violations
}

/// Checks that the decision's reasons list every exceeded limit that is enforced, and no limit in
/// shadow mode.
fn check_reasons(recorded: &RecordedDecision<'_>) -> Option<String> {
    let decision = recorded.decision;
    let leaf_index = recorded.leaf.leaf_index;
    let mismatch = decision.quota.iter().find(|quota| {
        let is_enforced = quota.flags >> 1 == 0;
        is_listed_as_reason(decision, quota.limit) != (is_enforced && quota.flags & VIOLATED != 0)
    })?;
    let request = recorded.request_id;
    Some(format!(
        "{request} at leaf {leaf_index}: the recorded result of limit {} contradicts the decision's reasons {:?}",
        mismatch.limit, decision.reasons
    ))
}

/// Checks that a limit in shadow or soft mode is never listed as a reason for a denial.
fn check_unenforced(recorded: &RecordedDecision<'_>) -> Option<String> {
    let decision = recorded.decision;
    let leaf_index = recorded.leaf.leaf_index;
    let mut unenforced = decision.quota.iter().filter(|quota| quota.flags >> 1 != 0);
    let listed = unenforced.find(|quota| is_listed_as_reason(decision, quota.limit))?;
    let request = recorded.request_id;
    Some(format!("{request} at leaf {leaf_index}: limit {} is not enforced but is listed as a reason", listed.limit))
}

fn is_listed_as_reason(decision: &DecisionLeaf, limit: u32) -> bool {
    let names_limit = |(kind, number): &(u8, u64)| {
        [reason::QUOTA_EXCEEDED, reason::COST_ABOVE_CAP, reason::COUNTERS_FULL].contains(kind)
            && *number == u64::from(limit)
    };
    decision.reasons.iter().any(names_limit)
}

/// Checks that the budget state recorded in a decision follows from the amount spent earlier.
fn check_budget(
    recorded: &RecordedDecision<'_>,
    credits: u64,
    is_critical: bool,
    spent: u64,
    critical_reserve: u64,
) -> Option<String> {
    let request = recorded.request_id;
    let leaf_index = recorded.leaf.leaf_index;
    // The tenant's first limit is its daily credit budget.
    let budget = recorded.decision.quota.first()?;
    let is_allowed = recorded.decision.verdict < 2;
    let is_violated = budget.flags & VIOLATED != 0;
    // `critical_reserve` credits are reserved for critical requests. Clamp that amount, because an
    // administrator may have lowered the budget's cap below it.
    let reserve = if is_critical { 0 } else { critical_reserve.min(budget.cap.saturating_sub(1)) };
    let would_fit = spent + credits <= budget.cap - reserve;
    let spent_after = if is_allowed { spent + credits } else { spent };
    if is_violated == would_fit {
        let actual = if is_violated { "were denied" } else { "were accepted" };
        return Some(format!(
            "{request} at leaf {leaf_index}: {credits} credits {actual}, although {spent} of the budget of {} had \
             been spent",
            budget.cap
        ));
    }
    let expected = budget.cap.saturating_sub(reserve).saturating_sub(spent_after);
    (budget.remaining != expected).then(|| {
        let actual = budget.remaining;
        format!(
            "{request} at leaf {leaf_index}: records {actual} credits remaining; expected {expected} of {}",
            budget.cap
        )
    })
}
