//! Tests that evaluating an action stays cheap even with a large bundle.

use super::facts::Facts;
use super::slice::Slice;
use super::{Bundle, PolicyInput};

/// The number of rules in the large bundle that apply to every action.
const GENERAL: usize = 5;
/// The number of tools in the large bundle, and the number of rules per tool.
const OF_A_TOOL: (usize, usize) = (67, 15);

fn facts<'a>(bundle: &Bundle, input: &PolicyInput<'a>) -> Facts<'a> {
    Facts::of(input, &bundle.names, bundle.reads)
}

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
    let base = PolicyInput { resource_type: "order", resource_id: "a/b/c", ..super::tests::called("tool7", 0) };
    let asked = |slice: &Slice| slice.policies.num_of_policies();
    let in_slice: usize = bundle.slices.of(&facts(&bundle, &base)).map(asked).sum();
    assert!(bundle.policy_count() >= 1_000 && in_slice <= 20, "{in_slice} of {}", bundle.policy_count());
    for call in 0..100 {
        let id = format!("a/b/c{call}");
        let input = PolicyInput { resource_id: &id, ..base };
        let first = bundle.recall(&input);
        let second = bundle.recall(&input);
        assert_eq!((first.1, second.1), (false, true), "call {call}");
        assert_eq!(first.0, second.0);
    }
}
