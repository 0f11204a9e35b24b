//! Combines the matching rules of one bundle, or of the cluster's and the tenant's, into one result.
//! The most severe verdict wins.
//!
//! An audit leaf records at most [`REASONS_MAX`] rules. Answers, repeated requests, approvals and
//! notifications all look up their *requirements* (obligations and approver groups) in the recorded
//! rules. This module therefore keeps two invariants:
//!
//! 1. Unless the action is blocked, the recorded rules have every requirement of every matching rule.
//!    Only rules that add no requirement are omitted. If the requirements may not fit, the action is
//!    blocked by [`TOO_MANY_REQUIREMENTS`].
//! 2. An additional matching `forbid` never loosens the result.
//!
//! For example, if 300 rules escalate, 100 of them with `@approvers("finance")`, and one more rule has
//! `@obligation("sandbox")`, the leaf records one finance rule, the sandbox rule and six others.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use nethical_protocol::decision::{Obligation, Verdict};
use nethical_protocol::limits::{APPROVAL_TTL_S_DEFAULT, REASONS_MAX};

use super::rule::RuleText;
use super::{PolicyResult, TENANT_PREFIX};

#[cfg(test)]
mod tests;

/// Rules that a leaf can record for their requirements. One more place is reserved for a rule that
/// has the final verdict.
const REQUIREMENTS_MAX: usize = REASONS_MAX - 1;

/// The rule that blocks an action whose requirements do not fit into a leaf.
pub(super) static TOO_MANY_REQUIREMENTS: LazyLock<RuleText> = LazyLock::new(|| RuleText {
    id: "built-in-too-many-requirements".into(),
    reason: format!(
        "the matching rules have more than {REQUIREMENTS_MAX} different combinations of @obligation and @approvers, \
         which is the limit for one decision; merge these rules or narrow their conditions"
    )
    .into(),
    ..RuleText::default_deny()
});

/// A condition that a rule puts on an action that goes ahead.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Requirement<'a> {
    Obligation(&'a str),
    /// The approver must be a member of at least one of these groups.
    Approvers(BTreeSet<&'a str>),
}

/// Builds the result from all matching rules, including the default deny of a bundle without a
/// matching permit. Leaves [`PolicyResult::matches`] empty.
pub(super) fn compose(mut matched: Vec<&RuleText>) -> PolicyResult {
    let mut verdict = matched.iter().map(|rule| rule.verdict).max().unwrap_or(Verdict::Block);
    if verdict < Verdict::Block && !requirements_fit(&matched) {
        matched.push(&*TOO_MANY_REQUIREMENTS);
        verdict = Verdict::Block;
    }

    let obligations: BTreeSet<Arc<str>> = matched.iter().flat_map(|rule| rule.obligations.iter().cloned()).collect();
    // Milder rules still apply after an approval.
    let is_restricted = !obligations.is_empty() || matched.iter().any(|rule| rule.verdict == Verdict::Restrict);
    let lifted = if is_restricted { Verdict::Restrict } else { Verdict::Allow };
    let approval_ttl_s = approval_ttl_s(&matched);

    let recorded = select_recorded(matched, verdict);
    let reasons = recorded.iter().map(|rule| rule.sentence().into()).collect();
    let mut rules: Vec<[u8; 8]> = recorded.iter().map(|rule| rule.hash()).collect();
    rules.sort_unstable();

    let obligations = obligations.into_iter().collect();
    PolicyResult { verdict, rules, obligations, reasons, lifted, approval_ttl_s, matches: Arc::default() }
}

fn requirements(rule: &RuleText) -> BTreeSet<Requirement<'_>> {
    let mut all: BTreeSet<Requirement<'_>> = rule.obligations.iter().map(|id| Requirement::Obligation(id)).collect();
    if !rule.approvers.is_empty() {
        all.insert(Requirement::Approvers(rule.approvers.iter().map(|group| &**group).collect()));
    }
    all
}

/// True if [`select_recorded`] is certain to cover all requirements with [`REQUIREMENTS_MAX`] rules.
///
/// Each rule that it needs adds a new requirement, and so also has a new combination of them. Either
/// count is therefore an upper bound. The size of the actual selection would be a tighter bound, but
/// it is not monotonic: a new `forbid` that has the obligations of two others would unblock the action.
fn requirements_fit(matched: &[&RuleText]) -> bool {
    let combinations: BTreeSet<BTreeSet<Requirement<'_>>> =
        matched.iter().map(|rule| requirements(rule)).filter(|combination| !combination.is_empty()).collect();
    let distinct: BTreeSet<&Requirement<'_>> = combinations.iter().flatten().collect();
    combinations.len().min(distinct.len()) <= REQUIREMENTS_MAX
}

/// The shortest approval TTL of the escalating rules. A rule without `@approval_ttl` counts with the
/// default, so that another rule cannot extend it.
fn approval_ttl_s(matched: &[&RuleText]) -> u32 {
    let default_s = APPROVAL_TTL_S_DEFAULT as u32;
    let escalating = matched.iter().filter(|rule| rule.verdict == Verdict::Escalate);
    let ttls = escalating.map(|rule| if rule.approval_ttl_s == 0 { default_s } else { rule.approval_ttl_s });
    ttls.min().unwrap_or(default_s)
}

/// Order in which rules get a place in the leaf.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The rule explains the verdict, or triggers an alarm or a notification even for a blocked action.
    Essential,
    /// No earlier rule has one of its requirements.
    AddsRequirement,
    Informative,
}

/// Selects the rules for the leaf, most severe first: those with the final verdict and, if the action
/// can still go ahead, milder ones with obligations. If any is omitted, exactly [`REASONS_MAX`] remain.
fn select_recorded(mut matched: Vec<&RuleText>, verdict: Verdict) -> Vec<&RuleText> {
    matched.retain(|rule| {
        let still_applies = verdict < Verdict::Block && !rule.obligations.is_empty();
        // The tampering alarm is raised from the leaf, also if another rule terminates the agent.
        let raises_alarm = rule.is_built_in() && rule.verdict == Verdict::Block;
        rule.verdict == verdict || still_applies || raises_alarm
    });
    matched.sort_by_cached_key(|rule| {
        (Reverse(rule.verdict), !rule.is_built_in(), rule.id.starts_with(TENANT_PREFIX), rule.hash())
    });
    // A built-in rule matches in both bundles.
    matched.dedup();
    if matched.len() <= REASONS_MAX {
        return matched;
    }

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
