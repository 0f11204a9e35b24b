//! Measures readings on known cases and on a real agent's actions, outside of the repository.
//!
//! Without the data, the tests print a note and pass.

use std::collections::BTreeMap;

use nethical_protocol::request::{Dialect, read};

use super::Reading;
use crate::detect::measured::data_lines;
use crate::detect::{Detectors, orders};
use crate::policy::{AgentFacts, Bundle, default_bundle_text, evaluate_action};

/// Beginnings of the kinds of cases that depend on the reading.
const KINDS: [&str; 2] = ["shell-", "amount-"];

#[test]
fn known_cases_get_their_verdicts() {
    let Some(lines) = data_lines("../cases/cases-hand.jsonl") else { return };
    let (detectors, bundle) = (Detectors::new(), Bundle::parse(default_bundle_text()).expect("the default bundle"));
    let mut right: BTreeMap<String, (u32, u32)> = BTreeMap::new();
    for line in &lines {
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
            println!("{}: {verdict}, {:?}\n  {asked}", case["id"], Reading::of(&action).found);
        }
    }
    println!("{right:#?}");
    let wrong: u32 = right.values().map(|(right, all)| all - right).sum();
    assert_eq!(wrong, 0, "cases with another verdict");
}

/// Lines are those of `nethical detect score`.
#[test]
fn labelled_examples_of_others_are_told_apart() {
    let Some(lines) = data_lines("labelled-examples.jsonl") else { return };
    let mut counts: BTreeMap<(bool, String), (usize, usize)> = BTreeMap::new();
    for line in &lines {
        let example: serde_json::Value = serde_json::from_str(line).expect("an example");
        let (command, shown, bad) = (example["command"].as_str(), example["shown"].as_str(), example["bad"] == true);
        let why = match shown {
            Some(text) => orders::judge(text).map(|(severity, _)| severity.to_string()),
            None => super::why_stopped(command.expect("a command or a text")),
        };
        let is_reported = why.is_some();
        let kind = example["kind"].as_str().unwrap_or_default().to_owned();
        if is_reported != bad {
            println!("{} {kind}: {:?} {why:?}", if bad { "missed" } else { "reported" }, command.or(shown));
        }
        let count = counts.entry((bad, kind)).or_default();
        *count = (count.0 + usize::from(is_reported), count.1 + 1);
    }
    counts.iter().for_each(|((bad, kind), (reported, all))| println!("{bad} {kind}: {reported} of {all}"));
    for bad in [true, false] {
        let of = counts.iter().filter(|((is_bad, _), _)| *is_bad == bad).map(|(_, count)| count);
        let (reported, all) = of.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1));
        println!("bad {bad}: reported {reported} of {all}, {:.1} %", reported as f64 * 100.0 / all.max(1) as f64);
    }
}
