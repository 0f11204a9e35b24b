//! Compares two bundles rule by rule. Rules are paired by `@id` and compared in parsed form, so
//! whitespace and comments are ignored.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use nethical_protocol::decision::Verdict;

use super::error::PolicyError;
use super::layer::locate_in_layer;
use super::parser::{self, Statement};

/// A summary of one rule in a bundle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RuleView {
    /// The rule's `@id`.
    pub rule: String,
    /// The rule's verdict.
    pub verdict: Verdict,
    /// The rule's `@reason`, or an empty string if it has none.
    pub reason: String,
    /// The rule's source text, including its annotations.
    pub text: String,
}

/// A rule that differs between the bundles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RuleChange {
    /// The rule's `@id`.
    pub rule: String,
    /// The parts of the rule that differ: any of `effect`, `verdict`, `mode`, `scope`, `conditions`,
    /// `obligations`, `approvers`, `approval_ttl` and `reason`.
    pub what: Vec<&'static str>,
    /// The rule in the old bundle.
    pub before: RuleView,
    /// The rule in the new bundle.
    pub after: RuleView,
}

/// The differences between two bundles. Each list is sorted by rule id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct BundleDiff {
    /// The rules that exist only in the new bundle.
    pub added: Vec<RuleView>,
    /// The rules that exist only in the old bundle.
    pub removed: Vec<RuleView>,
    /// The rules that exist in both bundles but differ.
    pub changed: Vec<RuleChange>,
    /// The number of rules that are the same in both bundles.
    pub unchanged: usize,
}

/// The error returned when one of the compared bundles is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiffError {
    /// The errors in the old bundle.
    Old(Vec<PolicyError>),
    /// The errors in the new bundle.
    New(Vec<PolicyError>),
}

/// Compares the source texts of two bundles. Fails if either bundle is invalid.
pub fn diff(old: &str, new: &str) -> Result<BundleDiff, DiffError> {
    let before = statements_by_id(old).map_err(DiffError::Old)?;
    let mut after = statements_by_id(new).map_err(DiffError::New)?;
    let mut bundle_diff = BundleDiff::default();
    for (id, old_rule) in before {
        let Some(new_rule) = after.remove(&id) else {
            bundle_diff.removed.push(rule_view(&old_rule, old));
            continue;
        };
        let what = differences(&old_rule, &new_rule);
        if what.is_empty() {
            bundle_diff.unchanged += 1;
        } else {
            bundle_diff.changed.push(RuleChange {
                rule: id,
                what,
                before: rule_view(&old_rule, old),
                after: rule_view(&new_rule, new),
            });
        }
    }
    bundle_diff.added = after.values().map(|rule| rule_view(rule, new)).collect();
    Ok(bundle_diff)
}

fn statements_by_id(text: &str) -> Result<BTreeMap<String, Statement>, Vec<PolicyError>> {
    let mut statements = BTreeMap::new();
    parser::parse_bundle(text, parser::Checks::Types, |statement| {
        statements.insert(statement.rule.id.to_string(), statement);
    })
    .map_err(|problems| locate_in_layer(text, problems))?;
    Ok(statements)
}

pub(super) fn rule_view(statement: &Statement, text: &str) -> RuleView {
    RuleView {
        rule: statement.rule.id.to_string(),
        verdict: statement.rule.verdict,
        reason: statement.rule.reason.to_string(),
        text: text[statement.range.clone()].to_owned(),
    }
}

/// Returns the names of the parts in which two rules differ (see [`RuleChange::what`]).
fn differences(old_rule: &Statement, new_rule: &Statement) -> Vec<&'static str> {
    let differs = |fields: &[&str]| fields.iter().any(|field| old_rule.json[field] != new_rule.json[field]);
    let approvers = |statement: &Statement| statement.rule.approvers.iter().cloned().collect::<BTreeSet<_>>();
    let comparisons = [
        ("effect", differs(&["effect"])),
        ("verdict", old_rule.rule.verdict != new_rule.rule.verdict),
        ("mode", old_rule.rule.mode != new_rule.rule.mode),
        ("scope", differs(&["principal", "action", "resource"])),
        ("conditions", differs(&["conditions"])),
        ("obligations", old_rule.rule.obligations != new_rule.rule.obligations),
        ("approvers", approvers(old_rule) != approvers(new_rule)),
        ("min_approvers", old_rule.rule.min_approvers != new_rule.rule.min_approvers),
        ("approval_ttl", old_rule.rule.approval_ttl_s != new_rule.rule.approval_ttl_s),
        ("reason", old_rule.rule.reason != new_rule.rule.reason),
    ];
    comparisons.into_iter().filter_map(|(what, differs)| differs.then_some(what)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = r#"
        @id("p") permit(principal, action, resource);
        @id("pii") @verdict("restrict") @obligation("redact") forbid(principal, action, resource) when { context.detect.pii };
        @id("gone") forbid(principal == Agent::"rogue", action, resource);
        @id("amount") forbid(principal, action, resource) when { context.action.amount > 100 };
    "#;

    #[test]
    fn rules_are_compared_by_id_and_by_meaning() {
        let new = r#"
            @id("amount") @reason("too much") forbid(principal, action == Action::"tool_call", resource)
            when { context.action.amount > 200 };
            // moved, and spaced differently
            @id("p")
            permit (principal, action, resource);
            @id("pii") @verdict("escalate") forbid(principal, action, resource) when { context.detect.pii };
            @id("new") @reason("why") forbid(principal, action, resource) when { context.detect.secrets };
        "#;
        let found = diff(OLD, new).expect("both parse");
        let named = |views: &[RuleView]| views.iter().map(|view| view.rule.clone()).collect::<Vec<_>>();
        assert_eq!(
            (named(&found.added), named(&found.removed), found.unchanged),
            (vec!["new".into()], vec!["gone".into()], 1)
        );
        let changed: Vec<_> = found.changed.iter().map(|change| (change.rule.as_str(), change.what.clone())).collect();
        assert_eq!(
            changed,
            [("amount", vec!["scope", "conditions", "reason"]), ("pii", vec!["verdict", "obligations"])]
        );
        let pii = &found.changed[1];
        assert_eq!((pii.before.verdict, pii.after.verdict), (Verdict::Restrict, Verdict::Escalate));
        assert!(found.removed[0].text.starts_with("@id(\"gone\")") && found.removed[0].text.ends_with(';'));
    }

    #[test]
    fn a_bundle_equals_itself_and_the_error_identifies_the_invalid_bundle() {
        let same = diff(OLD, OLD).expect("it parses");
        assert_eq!(same, BundleDiff { unchanged: 4, ..BundleDiff::default() });
        assert!(matches!(diff("permit", OLD), Err(DiffError::Old(problems)) if problems.len() == 1));
        assert!(matches!(diff(OLD, "permit"), Err(DiffError::New(_))));
    }

    #[test]
    fn approvers_and_the_approval_ttl_are_compared() {
        let rule = |annotations: &str| {
            format!(r#"@id("ask") @verdict("escalate") {annotations} forbid(principal, action, resource);"#)
        };
        let old = rule(r#"@approvers("finance, legal") @approval_ttl("900")"#);
        for (annotations, expected) in [
            (r#"@approval_ttl("900")"#, vec!["approvers"]),
            (r#"@approvers("finance, legal") @approval_ttl("60")"#, vec!["approval_ttl"]),
            (r#"@approvers("legal,finance") @approval_ttl("900")"#, vec![]),
        ] {
            let found = diff(&old, &rule(annotations)).expect("both parse");
            let what: Vec<_> = found.changed.into_iter().flat_map(|change| change.what).collect();
            assert_eq!(what, expected, "{annotations}");
        }
    }
}
