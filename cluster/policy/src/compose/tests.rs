//! Tests of how matching rules are combined. As in production, the obligations and approver groups
//! are derived from the rules that are selected for the audit record.

use proptest::prelude::*;

use super::*;
use crate::tests::{bundle, input};
use crate::{DecidingBundles, rule_hash};

const PERMIT_ALL: &str = r#"@id("all") permit(principal, action, resource);"#;
const UNRELATED: &str = r#"@id("unrelated") forbid(principal, action, resource == Tool::"other");"#;
const HOUR_S: u32 = APPROVAL_TTL_S_DEFAULT as u32;

fn rule(id: &str, verdict: Verdict, obligations: &[&str], approvers: &[&str]) -> RuleAnnotations {
    RuleAnnotations {
        min_approvers: 1,
        is_security_rule: false,
        mode: EnforcementMode::Enforce,
        id: id.into(),
        reason: "".into(),
        obligations: obligations.iter().map(|text| (*text).into()).collect(),
        verdict,
        approval_ttl_s: 0,
        approvers: approvers.iter().map(|text| (*text).into()).collect(),
    }
}

/// Returns `count` copies of `template`, each with a unique id.
fn many(count: usize, template: &RuleAnnotations) -> Vec<RuleAnnotations> {
    let numbered = |number| RuleAnnotations { id: format!("{}-{number}", template.id).into(), ..template.clone() };
    (0..count).map(numbered).collect()
}

/// Returns the Cedar text of a `forbid` that has the rule's annotations and matches every action.
fn forbid_text(rule: &RuleAnnotations) -> String {
    let mut text = format!("@id(\"{}\") @verdict(\"{}\")", rule.id, rule.verdict.as_str());
    if !rule.obligations.is_empty() {
        text.push_str(&format!(" @obligation(\"{}\")", rule.obligations.join(", ")));
    }
    if !rule.approvers.is_empty() {
        text.push_str(&format!(" @approvers(\"{}\")", rule.approvers.join(", ")));
    }
    if rule.approval_ttl_s > 0 {
        text.push_str(&format!(" @approval_ttl(\"{}\")", rule.approval_ttl_s));
    }
    text + " forbid(principal, action, resource);\n"
}

#[derive(Debug, PartialEq)]
struct Required {
    obligations: BTreeSet<Arc<str>>,
    approvers: BTreeSet<BTreeSet<Arc<str>>>,
}

impl Required {
    fn of(rules: &[RuleAnnotations]) -> Self {
        let with_approvers = rules.iter().filter(|rule| !rule.approvers.is_empty());
        Self {
            obligations: rules.iter().flat_map(|rule| rule.obligations.clone()).collect(),
            approvers: with_approvers.map(|rule| rule.approvers.iter().cloned().collect()).collect(),
        }
    }
}

/// Evaluates the given `forbid` rules of the cluster and of a tenant. Returns the result and its
/// recorded rules. If `tenant` is empty, the tenant has no bundle.
fn evaluate(cluster: &[RuleAnnotations], tenant: &[RuleAnnotations]) -> (PolicyResult, Vec<RuleAnnotations>) {
    let parse = |first: &str, rules: &[RuleAnnotations]| {
        let forbids: String = rules.iter().map(forbid_text).collect();
        bundle(&format!("{first}\n{forbids}"))
    };
    let bundles = DecidingBundles {
        cluster: Arc::new(parse(PERMIT_ALL, cluster)),
        tenant: (!tenant.is_empty()).then(|| Arc::new(parse(UNRELATED, tenant).for_tenant())),
    };

    let result = bundles.evaluate(|bundle| bundle.evaluate(&input()));
    let recorded = result.rules.iter().map(|hash| bundles.describe(*hash).expect("a known rule")).collect();
    (result, recorded)
}

#[test]
fn an_approval_lifts_the_escalation_to_the_verdict_of_the_milder_rules() {
    let ask = rule("ask", Verdict::Escalate, &[], &[]);
    for (other, approved_verdict) in [
        (rule("allow", Verdict::Allow, &[], &[]), Verdict::Allow),
        (rule("restrict", Verdict::Restrict, &[], &[]), Verdict::Restrict),
        (rule("notify", Verdict::Escalate, &["notify"], &[]), Verdict::Restrict),
    ] {
        let result = compose(vec![&ask, &other]);
        assert_eq!((result.verdict, result.approved_verdict), (Verdict::Escalate, approved_verdict));
    }
    assert_eq!(compose(vec![&ask, &RuleAnnotations::default_deny()]).verdict, Verdict::Block);
}

#[test]
fn the_shortest_ttl_wins_and_a_rule_without_one_counts_as_the_default() {
    for (ttls, expected) in [([900, 60], 60), ([900, 0], 900), ([7_200, 0], HOUR_S), ([7_200, 9_000], 7_200)] {
        let rules =
            ttls.map(|approval_ttl_s| RuleAnnotations { approval_ttl_s, ..rule("ask", Verdict::Escalate, &[], &[]) });
        assert_eq!(compose(rules.iter().collect()).approval_ttl_s, expected, "{ttls:?}");
    }
}

#[test]
fn hundreds_of_matching_rules_displace_no_obligation_and_no_approver_group() {
    let mut cluster = many(100, &rule("ask", Verdict::Escalate, &[], &[]));
    cluster.extend(many(100, &rule("legal", Verdict::Escalate, &["notify"], &["legal"])));
    cluster.push(rule("box", Verdict::Restrict, &["sandbox"], &[]));
    let tenant = [rule("money", Verdict::Escalate, &[], &["finance"])];

    let (result, recorded) = evaluate(&cluster, &tenant);

    assert_eq!((result.verdict, result.approved_verdict), (Verdict::Escalate, Verdict::Restrict));
    assert_eq!(recorded.len(), REASONS_MAX);
    assert_eq!(Required::of(&recorded), Required::of(&[&cluster[..], &tenant[..]].concat()));
}

#[test]
fn requirements_that_do_not_fit_block_the_action_and_name_the_limit() {
    let own_obligation = |number: usize| {
        let id = format!("duty-{number}");
        rule(&id, Verdict::Restrict, &[id.as_str()], &[])
    };
    let mut rules: Vec<RuleAnnotations> = (0..REQUIREMENTS_MAX).map(own_obligation).collect();
    rules.extend(many(20, &rule("ask", Verdict::Escalate, &[], &[])));
    let (result, recorded) = evaluate(&rules, &[]);
    assert_eq!((result.verdict, Required::of(&recorded)), (Verdict::Escalate, Required::of(&rules)));

    let (result, recorded) = evaluate(&rules, &[own_obligation(REQUIREMENTS_MAX)]);
    assert_eq!((result.verdict, recorded), (Verdict::Block, vec![RuleAnnotations::clone(&TOO_MANY_REQUIREMENTS)]));
    assert!(result.reasons[0].contains("more than 7"), "{:?}", result.reasons);
}

#[test]
fn one_rule_may_have_more_requirements_than_a_leaf_has_rules() {
    let rules = many(20, &rule("all", Verdict::Escalate, &["a", "b", "c", "d", "e", "f", "g", "h"], &["finance"]));
    assert_eq!(compose(rules.iter().collect()).verdict, Verdict::Escalate);
}

#[test]
fn a_terminated_action_keeps_its_alarm_its_notification_and_its_log_redaction() {
    let [(_, tampering), ..] = RuleAnnotations::built_in();
    let mut rules = many(50, &rule("stop", Verdict::Terminate, &[], &[]));
    rules.push(rule("tell", Verdict::Terminate, &["notify"], &[]));
    rules.push(rule("private", Verdict::Restrict, &["redact-logs"], &[]));

    let result = compose(rules.iter().chain([&tampering]).collect());

    assert!(result.rules.contains(&tampering.hash()) && result.rules.contains(&rule_hash("tell")));
    assert!(result.obligations.contains(&Arc::from("redact-logs")));
}

/// Generates `forbid` rules, most of which restrict or escalate instead of blocking. Together, they
/// sometimes have more obligations and approver groups than an audit record can represent.
fn forbids() -> impl Strategy<Value = RuleAnnotations> {
    let verdict = prop_oneof![
        60 => Just(Verdict::Restrict),
        140 => Just(Verdict::Escalate),
        1 => Just(Verdict::Block),
        1 => Just(Verdict::Terminate),
    ];
    let obligations = proptest::sample::subsequence(vec!["notify", "redact", "sandbox", "log-full", "watch"], 1..=3);
    let approvers = proptest::sample::subsequence(vec!["finance", "legal", "security"], 1..=2);
    let ttl_s = proptest::sample::select(vec![0u32, 60, 7_200, 9_000]);
    let parts =
        (verdict, proptest::option::weighted(0.3, obligations), proptest::option::weighted(0.3, approvers), ttl_s);
    parts.prop_map(|(verdict, obligations, approvers, approval_ttl_s)| {
        let obligations = obligations.unwrap_or_default();
        if verdict == Verdict::Escalate {
            RuleAnnotations { approval_ttl_s, ..rule("", verdict, &obligations, &approvers.unwrap_or_default()) }
        } else {
            rule("", verdict, &obligations, &[])
        }
    })
}

fn forbid_lists() -> impl Strategy<Value = Vec<RuleAnnotations>> {
    let named = |(number, rule): (usize, RuleAnnotations)| RuleAnnotations { id: format!("r{number}").into(), ..rule };
    let lists = prop_oneof![proptest::collection::vec(forbids(), 0..2), proptest::collection::vec(forbids(), 2..24)];
    lists.prop_map(move |rules| rules.into_iter().enumerate().map(named).collect::<Vec<RuleAnnotations>>())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn adding_a_forbid_never_loosens_a_result(
        mut cluster in forbid_lists(),
        mut tenant in forbid_lists(),
        added in forbids(),
        is_for_tenant in any::<bool>(),
    ) {
        let (before, recorded_before) = evaluate(&cluster, &tenant);
        let extended = if is_for_tenant { &mut tenant } else { &mut cluster };
        extended.push(RuleAnnotations { id: "added".into(), ..added });
        let (after, recorded_after) = evaluate(&cluster, &tenant);

        prop_assert!(after.verdict >= before.verdict);
        prop_assert!(after.approved_verdict >= before.approved_verdict);
        prop_assert!(before.obligations.iter().all(|id| after.obligations.contains(id)));
        if before.verdict == Verdict::Escalate {
            prop_assert!(after.approval_ttl_s <= before.approval_ttl_s);
        }
        if after.verdict < Verdict::Block {
            let required_before = Required::of(&recorded_before);
            let required_after = Required::of(&recorded_after);
            prop_assert!(required_after.obligations.is_superset(&required_before.obligations));
            prop_assert!(required_after.approvers.is_superset(&required_before.approvers));
        }
    }

    #[test]
    fn the_recorded_rules_have_the_requirements_of_all_matches(cluster in forbid_lists(), tenant in forbid_lists()) {
        let (result, recorded) = evaluate(&cluster, &tenant);
        let all = [cluster, tenant].concat();
        let required = Required::of(&all);
        let most_severe = all.iter().map(|rule| rule.verdict).max().unwrap_or(Verdict::Allow);

        prop_assert!(recorded.len() <= REASONS_MAX);
        prop_assert!(recorded.iter().any(|rule| rule.verdict == result.verdict));
        if result.rules.contains(&TOO_MANY_REQUIREMENTS.hash()) {
            prop_assert!(required.obligations.len() + required.approvers.len() > REQUIREMENTS_MAX);
        } else {
            prop_assert_eq!(result.verdict, most_severe);
        }
        if result.verdict < Verdict::Block {
            prop_assert_eq!(Required::of(&recorded), required);
        }
    }
}

#[test]
fn the_escalation_digest_covers_every_escalating_rule_and_its_groups() {
    let digest = |rules: &[RuleAnnotations]| compose(rules.iter().collect()).escalated_by;
    let ask = |id: &str, groups: &[&str]| rule(id, Verdict::Escalate, &[], groups);
    let either = digest(&[ask("a", &["finance", "legal"])]);
    assert_eq!(digest(&[rule("log", Verdict::Restrict, &["log-full"], &[]), ask("a", &["legal", "finance"])]), either);
    assert_ne!(digest(&[ask("a", &["finance"])]), either);
    assert_ne!(digest(&[ask("b", &["finance", "legal"])]), either);

    // These are more rules than an audit record lists.
    let many: Vec<RuleAnnotations> = (0..30).map(|number| ask(&number.to_string(), &[])).collect();
    assert!((1..30).all(|count| digest(&many[..count]) != digest(&many[..=count])));
}
