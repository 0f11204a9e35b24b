//! Checks the verdicts of known cases, from a file outside of the repository.

use std::collections::BTreeMap;

use nethical_protocol::request::{Dialect, read};

use super::Analysis;
use crate::detect::Detectors;
use crate::policy::{AgentFacts, Bundle, default_bundle_text, evaluate_action};

/// Beginnings of the kinds of cases that depend on the reading.
const KINDS: [&str; 2] = ["shell-", "amount-"];

#[test]
#[ignore = "needs NETHICAL_TEST_CASES: a file of requests with their verdicts"]
fn known_cases_get_their_verdicts() {
    let path = std::env::var_os("NETHICAL_TEST_CASES").expect("NETHICAL_TEST_CASES names a file of cases");
    let cases = std::fs::read_to_string(path).expect("the file that NETHICAL_TEST_CASES names");
    let (detectors, bundle) = (Detectors::new(), Bundle::parse(default_bundle_text()).expect("the default bundle"));
    let mut right: BTreeMap<String, (u32, u32)> = BTreeMap::new();
    for line in cases.lines() {
        let case: serde_json::Value = serde_json::from_str(line).expect("a case");
        let kind = case["kind"].as_str().expect("a case has a kind");
        let (asked, expected) = (&case["input"]["decide"], &case["expected"]["verdict"]);
        if !KINDS.iter().any(|start| kind.starts_with(start)) || !asked.is_object() {
            continue;
        }
        let action = read(&asked.to_string(), Dialect::Example).expect("a request").action;
        let evaluated = evaluate_action(&detectors, &bundle, &action, AgentFacts::default(), &[]);
        let verdict = evaluated.evaluation.verdict.0.as_str();
        let is_right = expected.as_array().is_some_and(|all| all.iter().any(|one| one == verdict));
        let tally = right.entry(kind.to_owned()).or_default();
        *tally = (tally.0 + u32::from(is_right), tally.1 + 1);
        if !is_right {
            println!("{}: {verdict}, {:?}\n  {asked}", case["id"], Analysis::of(&action).found);
        }
    }
    println!("{right:#?}");
    assert!(!right.is_empty(), "the file has no case of {KINDS:?}");
    let wrong: u32 = right.values().map(|(right, all)| all - right).sum();
    assert_eq!(wrong, 0, "cases with another verdict");
}
