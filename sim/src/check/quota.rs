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

use super::{Findings, Recorded};
use crate::plan::tenants::{SINGLE, SPREAD};

/// The bit in a limit's flags that indicates that the action exceeded the limit.
const VIOLATED: u8 = 1;

/// Finds decisions whose recorded quota state is inconsistent.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let keep = findings.plan.work.house.keep;
    let mut spent: BTreeMap<KeyedId, u64> = BTreeMap::new();
    for recorded in findings.all_decisions() {
        let Some(operation) = recorded.operation else { continue };
        if operation.tenant == SPREAD {
            found.extend(denies(&recorded));
        }
        if operation.tenant != SINGLE {
            continue;
        }
        let spent = spent.entry(recorded.decision.tenant).or_default();
        found.extend(judge(&recorded, operation.credits, operation.is_critical, *spent, keep));
        found.extend(named(&recorded));
        if recorded.decision.verdict < 2 {
            *spent += operation.credits;
        }
    }
    found
}

/// Checks that the decision's reasons list every exceeded limit that is enforced, and no limit in
/// shadow mode.
fn named(recorded: &Recorded<'_>) -> Option<String> {
    let decision = recorded.decision;
    let leaf_index = recorded.leaf.leaf_index;
    let wrong = decision.quota.iter().find(|quota| {
        let enforced = quota.flags >> 1 == 0;
        is_named(decision, quota.limit) != (enforced && quota.flags & VIOLATED != 0)
    })?;
    let request = recorded.request;
    Some(format!(
        "{request} at leaf {leaf_index}: the recorded result of limit {} contradicts the decision's reasons {:?}",
        wrong.limit, decision.reasons
    ))
}

/// Checks that a limit in shadow or soft mode is never listed as a reason for a denial.
fn denies(recorded: &Recorded<'_>) -> Option<String> {
    let decision = recorded.decision;
    let leaf_index = recorded.leaf.leaf_index;
    let mut counts = decision.quota.iter().filter(|quota| quota.flags >> 1 != 0);
    let denies = counts.find(|quota| is_named(decision, quota.limit))?;
    let request = recorded.request;
    Some(format!("{request} at leaf {leaf_index}: limit {} is not enforced but is listed as a reason", denies.limit))
}

fn is_named(decision: &DecisionLeaf, limit: u32) -> bool {
    let says = |(kind, number): &(u8, u64)| {
        [reason::QUOTA_EXCEEDED, reason::COST_ABOVE_CAP].contains(kind) && *number == u64::from(limit)
    };
    decision.reasons.iter().any(says)
}

/// Checks that the budget state recorded in a decision follows from the amount spent earlier.
fn judge(recorded: &Recorded<'_>, credits: u64, is_critical: bool, spent: u64, keep: u64) -> Option<String> {
    let request = recorded.request;
    let leaf_index = recorded.leaf.leaf_index;
    // The tenant's first limit is its daily credit budget.
    let budget = recorded.decision.quota.first()?;
    let allowed = recorded.decision.verdict < 2;
    let is_violated = budget.flags & VIOLATED != 0;
    // `keep` credits are reserved for critical requests. Clamp that amount, because an
    // administrator may have lowered the budget's cap below it.
    let kept = if is_critical { 0 } else { keep.min(budget.cap.saturating_sub(1)) };
    let would_fit = spent + credits <= budget.cap - kept;
    let after = if allowed { spent + credits } else { spent };
    if is_violated == would_fit {
        let stated = if is_violated { "were denied" } else { "were accepted" };
        return Some(format!(
            "{request} at leaf {leaf_index}: {credits} credits {stated}, although {spent} of the budget of {} had \
             been spent",
            budget.cap
        ));
    }
    let left = budget.cap.saturating_sub(kept).saturating_sub(after);
    (budget.remaining != left).then(|| {
        let stated = budget.remaining;
        format!("{request} at leaf {leaf_index}: records {stated} credits remaining; expected {left} of {}", budget.cap)
    })
}
