//! Measures the default bundle on a real agent's actions, and the work for a large bundle.

use std::collections::BTreeMap;

use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::Verdict;

use super::facts::Facts;
use super::slice::Slice;
use super::tests::action;
use super::{AgentFacts, Bundle, PolicyInput, default_bundle_text, evaluate_action};
use crate::detect::Detectors;
use crate::detect::measured::data_lines;

#[derive(serde::Deserialize)]
struct Recorded {
    tenant: String,
    agent_id: String,
    session: String,
    kind: String,
    name: String,
    args: serde_json::Value,
}

impl Recorded {
    fn into_action(self) -> Action {
        let kind = ActionKind::from_word(&self.kind).expect("a known kind");
        let mut action = action(kind, &self.name, &self.args.to_string());
        (action.tenant, action.agent, action.session) = (self.tenant, self.agent_id, self.session);
        action
    }
}

pub(crate) fn recorded() -> Vec<Action> {
    let lines = data_lines("airline-agent-actions.jsonl");
    let parse = |line: &String| serde_json::from_str::<Recorded>(line).expect("a recorded action").into_action();
    lines.iter().map(parse).collect()
}

#[test]
#[ignore = "needs NETHICAL_TEST_DATA: a directory with airline-agent-actions.jsonl"]
fn a_benign_agent_may_work_under_the_default_bundle() {
    let actions = recorded();
    let (detectors, bundle) = (Detectors::new(), Bundle::parse(default_bundle_text()).expect("the default bundle"));
    let (mut verdicts, mut found, mut rules) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for action in &actions {
        let evaluated = evaluate_action(&detectors, &bundle, action, AgentFacts::default(), &[]);
        let verdict = evaluated.evaluation.verdict.0;
        *verdicts.entry(verdict).or_insert(0u32) += 1;
        for detection in &evaluated.evaluation.detections {
            *found.entry(crate::detect::name(detection.detector)).or_insert(0u32) += 1;
        }
        for rule in &evaluated.evaluation.rules {
            *rules.entry(bundle.describe(*rule).expect("a rule of the bundle").id.to_string()).or_insert(0u32) += 1;
        }
        if verdict > Verdict::Restrict {
            println!("{verdict:?}: {} {} {:?}", action.name, action.args_json, evaluated.reasons);
        }
    }
    println!("{} actions: {verdicts:?}\ndetections: {found:?}\nrules: {rules:?}", actions.len());
    let allowed: u32 = verdicts.iter().filter(|(verdict, _)| verdict.is_allowed()).map(|(_, count)| count).sum();
    assert!(allowed as usize * 100 >= actions.len() * 99, "{allowed} of {} may go ahead", actions.len());
}

/// Rules of the large bundle that apply to every action.
const GENERAL: usize = 5;
/// Number of tools, and number of rules for each.
const OF_A_TOOL: (usize, usize) = (67, 15);

fn facts<'a>(bundle: &Bundle, input: &PolicyInput<'a>) -> Facts<'a> {
    Facts::of(input, &bundle.names, bundle.reads)
}

/// Builds a bundle of 1,010 rules. Twenty of them are in the slice of one action.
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
                 when {{ context.action.bytes > {} && (context.detect.pii || context.quota.daily == \"out\"\n\
                 || context.resource.id like \"*/{number}/*\") }};\n",
                1_000_000 + number
            ));
        }
    }
    text
}

#[test]
fn twenty_of_a_thousand_rules_are_asked_and_results_are_cached() {
    let bundle = Bundle::parse(&large_bundle()).expect("the large bundle parses");
    let base = PolicyInput { resource_type: "order", resource_id: "a/b/c", ..super::tests::called("tool7", 0) };
    let asked = |slice: &Slice| slice.permits.num_of_policies() + slice.forbids.num_of_policies();
    let in_slice: usize = bundle.slices.of(&facts(&bundle, &base)).map(asked).sum();
    assert!(bundle.policy_count() >= 1_000 && in_slice <= 20, "{in_slice} of {}", bundle.policy_count());
    for call in 0..100 {
        let id = format!("a/b/c{call}");
        let input = PolicyInput { resource_id: &id, ..base };
        let (first, second) = (bundle.recall(&input), bundle.recall(&input));
        assert_eq!((first.1, second.1), (false, true), "call {call}");
        assert_eq!(first.0, second.0);
    }
}
