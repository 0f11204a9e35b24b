//! Tests that evaluating an action stays cheap even with a large bundle.

use nethical_analysis::{Analysis, Value};

use super::layer::{LayerOwner, expand};
use super::tests::{bundle, called};
use super::{Bundle, PolicyInput};

/// The number of rules in the large bundle that apply to every action.
const GENERAL: usize = 5;
/// The number of tools in the large bundle, and the number of rules per tool.
const OF_A_TOOL: (usize, usize) = (67, 15);

/// Builds a bundle of 1,010 rules, of which only 20 apply to any one action.
fn large_bundle() -> String {
    let mut text = String::from("@id(\"p\") permit(principal, action, resource);\n");
    for number in 1..GENERAL {
        text.push_str(&format!(
            "@id(\"g{number}\") @verdict(\"restrict\") forbid(principal, action, resource)\n\
             when {{ context.agent.tier_level >= 3 && context.severity.injection > {number} }};\n"
        ));
    }
    for tool in 0..OF_A_TOOL.0 {
        for number in 0..OF_A_TOOL.1 {
            text.push_str(&format!(
                "@id(\"t{tool}-{number}\") @verdict(\"escalate\") forbid(principal, action, resource == Tool::\"tool{tool}\")\n\
                 when {{ context.action.bytes > {} && (context.detect.pii || context.quota.daily == \"exhausted\"\n\
                 || context.resource.id like \"*/{number}/*\") }};\n",
                1_000_000 + number
            ));
        }
    }
    text
}

#[test]
fn only_twenty_of_a_thousand_rules_are_evaluated_and_results_are_cached() {
    let bundle = Bundle::parse(&large_bundle()).expect("the large bundle parses");
    let base = PolicyInput { resource_type: "order", resource_id: "a/b/c", ..called("tool7", 0) };
    let in_slice = bundle.slices.candidates(base.kind, ["tool7", "tool7", base.agent, base.tenant]).len();
    assert!(bundle.policy_count() >= 1_000 && in_slice <= 20, "{in_slice} of {}", bundle.policy_count());
    for call in 0..100 {
        let id = format!("a/b/c{call}");
        let input = PolicyInput { resource_id: &id, ..base };
        let first = bundle.evaluate_cached(&input);
        let second = bundle.evaluate_cached(&input);
        assert_eq!((first.1, second.1), (false, true), "call {call}");
        assert_eq!(first.0, second.0);
    }
}

fn on_default_base(layer: &str) -> Bundle {
    bundle(&expand(layer, "default", LayerOwner::Cluster).expect("a valid layer"))
}

/// Returns the number of slices that Cedar evaluates for a call with these arguments.
fn misses(bundle: &Bundle, input: PolicyInput<'_>, args: &str) -> usize {
    let analysis = Analysis { args: Value::parse(args), ..input.analysis.clone() };
    bundle.matching_rule_indices(&PolicyInput { analysis: &analysis, ..input }).1
}

#[test]
fn changing_arguments_cause_misses_only_in_the_slice_that_reads_them() {
    let bundle = on_default_base(
        r#"@id("a") forbid(principal, action, resource == Tool::"book") when { context.args.note like "*x*" };
        @id("b") forbid(principal, action == Action::"message", resource) when { context.args.note == "y" };
        @id("c") forbid(principal, action, resource) when { context.args.seats > 9 };"#,
    );
    let book = called("book", 0);
    let find = called("find", 0);
    assert_eq!(misses(&bundle, book, r#"{"seats": 1}"#), 3);
    // There are more distinct calls than cache slots.
    for call in 0..4_096 {
        let args = format!(r#"{{"seats": 1, "note": "n{call}"}}"#);
        assert_eq!((misses(&bundle, book, &args), misses(&bundle, find, &args)), (1, 0), "call {call}");
    }
}

#[test]
fn agents_share_a_result_for_arguments_between_two_thresholds() {
    let bundle = on_default_base(
        r#"@id("a") forbid(principal in Tenant::"airline", action, resource)
        when { context.args has seats && context.args.seats > 9 };"#,
    );
    let misses_of = |agent, seats: i64| {
        misses(&bundle, PolicyInput { agent, ..called("book", 0) }, &format!(r#"{{"seats": {seats}}}"#))
    };
    assert_eq!(misses_of("a", 1), 2, "the cache is empty");
    assert_eq!(misses_of("b", -8), 0, "also below the threshold");
    assert_eq!(misses_of("c", 9), 1, "the first call at the threshold");
    assert_eq!(misses_of("d", 10), 1, "the first call above the threshold");
    assert_eq!(misses_of("e", 500), 0, "also above the threshold");
}
