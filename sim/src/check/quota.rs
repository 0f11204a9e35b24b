//! Quotas in leaves follow from the leaves before them (ARCHITECTURE.md 2: judged in apply, at one
//! position). A budget decreases by exactly the allowed costs, refuses only what would overspend
//! it, and is never refilled within its day. Every exhausted enforced limit is named as a reason,
//! and none in shadow or soft mode is, even if partitions share it. `admission` checks rates, and
//! `retry` waiting times.

use std::collections::BTreeMap;

use nethical_audit::leaf::{DecisionLeaf, reason};
use nethical_protocol::ids::KeyedId;

use super::{Findings, Recorded};
use crate::plan::tenants::{SINGLE, SPREAD};

/// Bit of a limit's flags in a leaf.
const VIOLATED: u8 = 1;

/// Finds budgets whose record contradicts itself.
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
        found.extend(judge(&recorded, (operation.credits, operation.is_critical), *spent, keep));
        found.extend(named(&recorded));
        if recorded.decision.verdict < 2 {
            *spent += operation.credits;
        }
    }
    found
}

/// Checks that every exhausted enforced limit is named as a reason, and no limit in shadow mode.
fn named(recorded: &Recorded<'_>) -> Option<String> {
    let decision = recorded.decision;
    let leaf_index = recorded.leaf.leaf_index;
    let wrong = decision.quota.iter().find(|quota| {
        let enforced = quota.flags >> 1 == 0;
        is_named(decision, quota.limit) != (enforced && quota.flags & VIOLATED != 0)
    })?;
    let request = recorded.request;
    Some(format!(
        "{request} at leaf {leaf_index}: limit {} and the reasons {:?} contradict",
        wrong.limit, decision.reasons
    ))
}

/// Checks that a limit that refuses nothing is never a reason to deny.
fn denies(recorded: &Recorded<'_>) -> Option<String> {
    let decision = recorded.decision;
    let leaf_index = recorded.leaf.leaf_index;
    let mut counts = decision.quota.iter().filter(|quota| quota.flags >> 1 != 0);
    let denies = counts.find(|quota| is_named(decision, quota.limit))?;
    let request = recorded.request;
    Some(format!("{request} at leaf {leaf_index}: limit {} refuses nobody and is a reason", denies.limit))
}

fn is_named(decision: &DecisionLeaf, limit: u32) -> bool {
    let says = |(kind, number): &(u8, u64)| {
        [reason::QUOTA_EXCEEDED, reason::COST_ABOVE_CAP].contains(kind) && *number == u64::from(limit)
    };
    decision.reasons.iter().any(says)
}

/// Checks that a decision's record of its budget follows from the earlier spending.
fn judge(recorded: &Recorded<'_>, (credits, is_critical): (u64, bool), spent: u64, keep: u64) -> Option<String> {
    let request = recorded.request;
    let leaf_index = recorded.leaf.leaf_index;
    // The tenant's first limit is the purse.
    let budget = recorded.decision.quota.first()?;
    let allowed = recorded.decision.verdict < 2;
    let is_violated = budget.flags & VIOLATED != 0;
    // An order may make the purse smaller than the amount to keep back.
    let kept = if is_critical { 0 } else { keep.min(budget.cap.saturating_sub(1)) };
    let would_fit = spent + credits <= budget.cap - kept;
    let after = if allowed { spent + credits } else { spent };
    if is_violated == would_fit {
        let stated = if is_violated { "refused" } else { "passed" };
        return Some(format!(
            "{request} at leaf {leaf_index}: {credits} credits {stated}, with {spent} of {} spent before",
            budget.cap
        ));
    }
    let left = budget.cap.saturating_sub(kept).saturating_sub(after);
    (budget.remaining != left).then(|| {
        let stated = budget.remaining;
        format!("{request} at leaf {leaf_index}: it says that {stated} credits are left; {left} of {} are", budget.cap)
    })
}
