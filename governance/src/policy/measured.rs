//! Measures the default bundle on a real agent's actions: verdicts and time. Skipped if the data is
//! absent.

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

pub(crate) fn recorded() -> Option<Vec<Action>> {
    let lines = data_lines("airline-agent-actions.jsonl")?;
    let parse = |line: &String| serde_json::from_str::<Recorded>(line).expect("a recorded action").into_action();
    Some(lines.iter().map(parse).collect())
}

#[test]
fn a_benign_agent_may_work_under_the_default_bundle() {
    let Some(actions) = recorded() else { return };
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

#[test]
#[allow(clippy::disallowed_methods, reason = "a test measures; it asserts no time")]
fn time_per_evaluation_is_printed() {
    let Some(actions) = recorded() else { return };
    let (detectors, bundle) = (Detectors::new(), Bundle::parse(default_bundle_text()).expect("the default bundle"));
    for pass in ["cold memo", "warm memo"] {
        let mut times: Vec<(u128, u128)> = Vec::new();
        for action in &actions {
            let start = std::time::Instant::now();
            std::hint::black_box(detectors.scan_action(action));
            let scanned = start.elapsed().as_nanos();
            let start = std::time::Instant::now();
            std::hint::black_box(evaluate_action(&detectors, &bundle, action, AgentFacts::default(), &[]));
            times.push((scanned, start.elapsed().as_nanos()));
        }
        for (name, pick) in [("detectors", (|time| time.0) as fn(&(u128, u128)) -> u128), ("all facts", |time| time.1)]
        {
            let mut sorted: Vec<u128> = times.iter().map(pick).collect();
            sorted.sort_unstable();
            let (mean, count) = (sorted.iter().sum::<u128>() / sorted.len() as u128, sorted.len());
            println!(
                "{pass}, {name}: mean {mean} ns, p50 {} ns, p99 {} ns",
                sorted[count / 2],
                sorted[count * 99 / 100]
            );
        }
    }
    let input = super::tests::input();
    let median = |work: &dyn Fn()| {
        let mut times: Vec<u128> = (0..1_000)
            .map(|_| {
                let start = std::time::Instant::now();
                work();
                start.elapsed().as_nanos()
            })
            .collect();
        times.sort_unstable();
        times[500]
    };
    let facts = Facts::of(&input, &bundle.names, bundle.reads);
    let request =
        median(&|| drop(std::hint::black_box(bundle.vocabulary.request(&facts, &bundle.names, bundle.reads))));
    let evaluation = median(&|| {
        std::hint::black_box(bundle.compute(&facts, bundle.reads, &mut bundle.slices.of(&facts)));
    });
    println!(
        "without memo: p50 {evaluation} ns, of which the request {request} ns; {} policies",
        bundle.policy_count()
    );
}

/// Rules of the large bundle that apply to every action.
const GENERAL: usize = 5;
/// Number of tools, and number of rules for each.
const OF_A_TOOL: (usize, usize) = (67, 15);
/// Rounds of a measurement, and calls in each.
const ROUNDS: u64 = 50;
const CALLS: u64 = 200;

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

/// Measures each call in nanoseconds, sorted. Takes the round with the lowest p99 of fifty, because
/// other programs use the machine too.
#[allow(clippy::disallowed_methods, reason = "a test measures; it asserts ratios, never a time")]
fn times(calls: u64, mut work: impl FnMut(u64)) -> Vec<u128> {
    let mut round = |first: u64| {
        let timed = |call: u64| {
            let start = std::time::Instant::now();
            work(call);
            start.elapsed().as_nanos()
        };
        let mut times: Vec<u128> = (first..first + calls).map(timed).collect();
        times.sort_unstable();
        times
    };
    let rounds = (0..ROUNDS).map(|number| round(number * calls));
    rounds.min_by_key(|times| late(times)).expect("there are rounds")
}

fn late(times: &[u128]) -> u128 {
    times[times.len() * 99 / 100]
}

fn tell(name: &str, times: &[u128]) -> u128 {
    let median = times[times.len() / 2];
    println!("{name}: p50 {median} ns, p99 {} ns", late(times));
    median
}

/// Prints figures with `cargo test -p nethical-governance --lib policy::measured -- --nocapture`.
/// docs/policy.md contains them.
#[test]
fn a_thousand_rules_cost_what_twenty_do_and_remembered_results_cost_little() {
    let bundle = Bundle::parse(&large_bundle()).expect("the large bundle parses");
    let whole = {
        let mut whole = Slice::default();
        let (statements, _) = super::read::read(&large_bundle()).expect("it was read before");
        statements.into_iter().for_each(|statement| whole.add(statement.policy));
        whole
    };
    let base = PolicyInput { resource_type: "order", resource_id: "a/b/c", ..super::tests::called("tool7", 0) };
    let asked = |slice: &Slice| slice.permits.num_of_policies() + slice.forbids.num_of_policies();
    let in_slice: usize = bundle.slices.of(&facts(&bundle, &base)).map(asked).sum();
    assert!(bundle.policy_count() >= 1_000 && in_slice <= 20, "{in_slice} of {}", bundle.policy_count());
    println!("{} rules, {in_slice} in the slice of the action, opt-level of this build", bundle.policy_count());

    // Another size would not do: the cache knows all numbers between two thresholds as one.
    let orders: Vec<String> = (0..ROUNDS * CALLS).map(|call| format!("a/b/c{call}")).collect();
    let fresh = |call: u64| PolicyInput { resource_id: &orders[call as usize], ..base };
    let sliced = tell(
        "every fact new",
        &times(CALLS, |call| assert!(!bundle.recall(&fresh(call)).1, "the cache knew call {call}")),
    );
    let hit = tell(
        "remembered",
        &times(CALLS, |_| {
            std::hint::black_box(bundle.evaluate(&base));
        }),
    );
    let request = tell(
        "of that, the request",
        &times(CALLS, |call| {
            std::hint::black_box(bundle.vocabulary.request(&facts(&bundle, &fresh(call)), &bundle.names, bundle.reads));
        }),
    );
    let full = tell(
        "all rules asked",
        &times(CALLS / 10, |call| {
            std::hint::black_box(bundle.compute(
                &facts(&bundle, &fresh(call)),
                bundle.reads,
                &mut std::iter::once(&whole),
            ));
        }),
    );
    assert!(sliced * 10 < full, "slicing: {sliced} ns against {full} ns");
    assert!(hit * 5 < sliced, "memory: {hit} ns against {sliced} ns");
    assert!(request < sliced, "a request is part of an evaluation");
}
