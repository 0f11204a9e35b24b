//! Combines matching rules into a single result, in which the most severe verdict wins. The rules
//! come either from one bundle, or from both the cluster's and the tenant's bundle.
//!
//! A rule can have *requirements*: obligations for the caller, and groups that must approve the
//! action. A decision's audit record lists at most [`REASONS_MAX`] rules. Responses, retried
//! requests, approvals and notifications all derive the requirements from those recorded rules.
//! This module therefore maintains two invariants:
//!
//! 1. Unless the action is blocked, the recorded rules cover every requirement of every matching
//!    rule. A rule is omitted only if it adds no requirement. If the requirements might not fit in
//!    the audit record, the action is blocked by [`TOO_MANY_REQUIREMENTS`].
//! 2. An additional matching `forbid` never makes the result more permissive.
//!
//! For example, suppose that 300 rules escalate, 100 of them with `@approvers("finance")`, and that
//! one more rule has `@obligation("sandbox")`. The audit record then lists one finance rule, the
//! sandbox rule and six other rules.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use nethical_ledger::command::ObservedRulesV1;
use nethical_protocol::decision::{EnforcementMode, Obligation, Verdict};
use nethical_protocol::limits::{APPROVAL_TTL_S_DEFAULT, REASONS_MAX};
use nethical_protocol::sha256::Sha256;

use super::rule::RuleAnnotations;
use super::{PolicyResult, TENANT_PREFIX};

#[cfg(test)]
mod tests;

/// Maximum number of rules in an audit record that are available for recording obligations and
/// approver groups. One further entry is reserved for the rule that determined the verdict.
const REQUIREMENTS_MAX: usize = REASONS_MAX - 1;

/// The built-in rule that blocks an action if the matching rules have more obligations and approver
/// groups than an audit record can represent.
pub(super) static TOO_MANY_REQUIREMENTS: LazyLock<RuleAnnotations> = LazyLock::new(|| RuleAnnotations {
    id: "built-in-too-many-requirements".into(),
    reason: format!(
        "the matching rules have more than {REQUIREMENTS_MAX} different combinations of @obligation and @approvers, \
         which is the limit for one decision; merge these rules or narrow their conditions"
    )
    .into(),
    ..RuleAnnotations::default_deny()
});

/// A condition that a rule imposes before an action may proceed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Requirement<'a> {
    Obligation(&'a str),
    /// This many people must approve, each of whom is in one of these groups if there are any.
    Approvers(u8, BTreeSet<&'a str>),
}

/// Builds the result from all matching rules. If a bundle lacks a required permit, `matched` must
/// include its default deny rule. [`PolicyResult::matches`] is left empty.
pub(super) fn compose(mut matched: Vec<&RuleAnnotations>) -> PolicyResult {
    let is_enforced = |rule: &&RuleAnnotations| rule.mode == EnforcementMode::Enforce;
    if matched.iter().all(is_enforced) {
        return enforce(matched);
    }

    // The result that includes the rules in observe mode is reported only if it is stricter.
    let PolicyResult { verdict, rules, .. } = enforce(matched.clone());
    matched.retain(is_enforced);
    let enforced = enforce(matched);
    let observed = (verdict > enforced.verdict).then(|| Box::new(ObservedRulesV1 { verdict, rules }));
    PolicyResult { observed, ..enforced }
}

/// Builds the result of enforcing these rules, whatever their mode.
fn enforce(mut matched: Vec<&RuleAnnotations>) -> PolicyResult {
    let mut verdict = matched.iter().map(|rule| rule.verdict).max().unwrap_or(Verdict::Allow);
    if verdict < Verdict::Block && !requirements_fit(&matched) {
        matched.push(&*TOO_MANY_REQUIREMENTS);
        verdict = Verdict::Block;
    }

    let obligations: BTreeSet<Arc<str>> = matched.iter().flat_map(|rule| rule.obligations.iter().cloned()).collect();
    // Approving an escalation does not remove the restrictions and obligations of the matching
    // rules.
    let is_restricted = !obligations.is_empty() || matched.iter().any(|rule| rule.verdict == Verdict::Restrict);
    let approved_verdict = if is_restricted { Verdict::Restrict } else { Verdict::Allow };
    let approval_ttl_s = approval_ttl_s(&matched);
    let escalated_by = if verdict == Verdict::Escalate { escalation_digest(&matched) } else { [0; 32] };
    let by_business_rule = matches!(verdict, Verdict::Block | Verdict::Escalate)
        && !matched.iter().any(|rule| rule.verdict == verdict && rule.is_security_rule);

    let recorded = select_recorded(matched, verdict);
    let reasons = recorded.iter().map(|rule| rule.id_and_reason().into()).collect();
    let mut rules: Vec<[u8; 8]> = recorded.iter().map(|rule| rule.hash()).collect();
    rules.sort_unstable();

    let obligations = obligations.into_iter().collect();
    PolicyResult {
        verdict,
        rules,
        obligations,
        reasons,
        approved_verdict,
        approval_ttl_s,
        escalated_by,
        by_business_rule,
        observed: None,
        matches: Arc::default(),
    }
}

/// Computes [`PolicyResult::escalated_by`]. The order of the rules and of their groups is ignored.
fn escalation_digest(matched: &[&RuleAnnotations]) -> [u8; 32] {
    let mut rules = BTreeSet::new();
    for rule in matched.iter().filter(|rule| rule.verdict == Verdict::Escalate) {
        let mut groups = rule.approvers.clone();
        groups.sort_unstable();
        // The joined string is unambiguous, because group names cannot contain commas.
        let digest = Sha256::new_with_prefix(rule.hash()).chain_update([rule.min_approvers]);
        rules.insert(digest.chain_update(groups.join(",")).finalize());
    }
    Sha256::digest(Vec::from_iter(rules).concat())
}

fn requirements(rule: &RuleAnnotations) -> BTreeSet<Requirement<'_>> {
    let mut required: BTreeSet<Requirement<'_>> =
        rule.obligations.iter().map(|id| Requirement::Obligation(id)).collect();
    if rule.restricts_approvers() {
        required
            .insert(Requirement::Approvers(rule.min_approvers, rule.approvers.iter().map(|group| &**group).collect()));
    }
    required
}

/// Returns `true` if [`select_recorded`] is guaranteed to cover all requirements (obligations and
/// approver groups) with at most [`REQUIREMENTS_MAX`] rules.
///
/// The selection includes a rule only if it adds a new requirement. This gives two upper bounds on
/// the selection's size. One is the number of distinct requirements. The other is the number of
/// distinct requirement sets, because a second rule with the same set adds nothing.
///
/// This function checks the bounds instead of the actual size, because adding a rule can shrink the
/// selection. For example, a new `forbid` with obligations A and B can replace two rules that have
/// one obligation each. If the actual size were checked, adding that `forbid` could unblock an
/// action that had too many requirements.
fn requirements_fit(matched: &[&RuleAnnotations]) -> bool {
    let combinations: BTreeSet<BTreeSet<Requirement<'_>>> =
        matched.iter().map(|rule| requirements(rule)).filter(|combination| !combination.is_empty()).collect();
    let distinct: BTreeSet<&Requirement<'_>> = combinations.iter().flatten().collect();
    combinations.len().min(distinct.len()) <= REQUIREMENTS_MAX
}

/// Returns the shortest approval TTL among the escalating rules. A rule without `@approval_ttl`
/// counts as having the default TTL. If such a rule matches, the result is never longer than the
/// default.
fn approval_ttl_s(matched: &[&RuleAnnotations]) -> u32 {
    let default_s = APPROVAL_TTL_S_DEFAULT as u32;
    let escalating = matched.iter().filter(|rule| rule.verdict == Verdict::Escalate);
    let ttls = escalating.map(|rule| if rule.approval_ttl_s == 0 { default_s } else { rule.approval_ttl_s });
    ttls.min().unwrap_or(default_s)
}

/// A rule's priority for being listed in the audit record, from highest to lowest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The rule explains the verdict, or it triggers an alarm or a notification. Alarms and
    /// notifications are needed even if the action is blocked.
    Essential,
    /// The rule has an obligation or approver group that no earlier rule has.
    AddsRequirement,
    Informative,
}

/// Selects the rules to list in the audit record, most severe first.
///
/// The selection contains the rules whose verdict equals the final verdict. If the action can still
/// proceed, it also contains less severe rules that have obligations. At most [`REASONS_MAX`] rules
/// are kept.
fn select_recorded(mut matched: Vec<&RuleAnnotations>, verdict: Verdict) -> Vec<&RuleAnnotations> {
    matched.retain(|rule| {
        let still_applies = verdict < Verdict::Block && !rule.obligations.is_empty();
        // Always keep the built-in blocking rules, even if the final verdict is `terminate`. The
        // tampering alarm is raised only if the audit record lists the built-in tampering rule.
        let raises_alarm = rule.is_built_in() && rule.verdict == Verdict::Block;
        rule.verdict == verdict || still_applies || raises_alarm
    });
    matched.sort_by_cached_key(|rule| {
        (Reverse(rule.verdict), !rule.is_built_in(), rule.id.starts_with(TENANT_PREFIX), rule.hash())
    });
    // A built-in rule appears twice if it matches in both the cluster's and the tenant's bundle.
    matched.dedup();
    if matched.len() <= REASONS_MAX {
        return matched;
    }

    // Too many rules remain, so keep those with the highest priority, in their current order.
    let first_notifying = matched.iter().position(|rule| rule.obligations.iter().any(|id| **id == *Obligation::NOTIFY));
    let mut covered = BTreeSet::new();
    let mut ranked = Vec::with_capacity(matched.len());
    for (position, rule) in matched.iter().copied().enumerate() {
        let covered_before = covered.len();
        covered.extend(requirements(rule));
        let priority = if position == 0 || rule.is_built_in() || Some(position) == first_notifying {
            Priority::Essential
        } else if covered.len() > covered_before {
            Priority::AddsRequirement
        } else {
            Priority::Informative
        };
        ranked.push((priority, position));
    }

    ranked.sort_unstable();
    ranked.truncate(REASONS_MAX);
    ranked.sort_unstable_by_key(|(_, position)| *position);
    ranked.into_iter().map(|(_, position)| matched[position]).collect()
}
