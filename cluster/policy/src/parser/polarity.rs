//! Refuses a rule that uses an approximate test in the unsafe direction.
//!
//! - An action [matches a pattern](crate::attributes::patterns) if any of its targets may fit. A rule that
//!   allows matching actions would also allow `rm src/a /etc/b` and `rm $X`.
//! - An [earlier result](crate::results) may be absent for many reasons. A rule that forbids an action only if
//!   it has a result would allow the action to an agent that skips the lookup. The same holds for
//!   `context.succeeded` and `context.recipients_from`.

use serde_json::Value as Json;

use super::ParsedPolicy;
use crate::attributes::result_query;
use crate::error::PolicyError;
use crate::read_set::{PatternRecord, children, path_of};

/// An attribute in a condition. `restricts` indicates whether it restricts the action by being true, and is
/// `None` if that is not known.
struct Test<'j> {
    path: Vec<&'j str>,
    /// For a test with `has`, the number of names in `path` that come before `has`.
    has_after: Option<usize>,
    restricts: Option<bool>,
}

/// Returns an error for each test whose approximation could make the verdict more permissive.
pub fn check(text: &str, parsed: &ParsedPolicy) -> Vec<PolicyError> {
    let is_forbid = parsed.json["effect"] == "forbid";
    let mut tests = Vec::new();
    for condition in children(&parsed.json["conditions"]) {
        let is_when = condition["kind"] == "when";
        find_tests(&condition["body"], Some(is_forbid == is_when), &mut tests);
    }

    let mut problems = Vec::new();
    for Test { path, has_after, restricts } in tests {
        let Some(&name) = path.first() else { continue };
        if PatternRecord::by_name(name).is_some() && restricts != Some(true) {
            let message = format!(
                "context.{name} is true if any part of an action may match, so it must not be used to allow an action"
            );
            let help = format!("forbid everything else instead: forbid … when {{ context.{name}[\"*, !ALLOWED\"] }}");
            problems.push(parsed.problem(text, name, message).with_help(help));
        }
        if name == "succeeded" && restricts != Some(false) {
            let message = "context.succeeded is false if a result is not reported, so it must not be used to forbid";
            let help = "use context.called, which is true as soon as the agent requests the tool";
            problems.push(parsed.problem(text, name, message.to_owned()).with_help(help));
        }
        if name == "recipients_from" && restricts != Some(false) {
            let message = "context.recipients_from is false if the agent adds another recipient, \
                so it must not be used to forbid";
            let help = "use context.effects.tainted_target, which is true if any target came from untrusted content";
            problems.push(parsed.problem(text, name, message.to_owned()).with_help(help));
        }
        let tests_query = has_after.is_some_and(|names| names < 2);
        if name == result_query::ROOT && tests_query && restricts != Some(false) {
            let message = "an agent can skip a lookup, so the absence of a result must not allow an action".to_owned();
            let help = "read the result without `has`; to allow a call only once, use a limit";
            problems.push(parsed.problem(text, name, message).with_help(help));
        }
    }
    problems
}

/// Collects the attributes in `expression`, whose own direction is `restricts`.
fn find_tests<'j>(expression: &'j Json, restricts: Option<bool>, tests: &mut Vec<Test<'j>>) {
    if let Some(path) = path_of(expression) {
        let has_after = expression.get("has").map(|test| path_of(&test["left"]).map_or(0, |record| record.len()));
        tests.push(Test { path, has_after, restricts });
    } else if let Some(both) = expression.get("&&").or_else(|| expression.get("||")) {
        for side in children(both) {
            find_tests(side, restricts, tests);
        }
    } else if let Some(negated) = expression.get("!") {
        find_tests(&negated["arg"], restricts.map(|restricts| !restricts), tests);
    } else if let Some(literal) = expression["=="]["right"]["Value"].as_bool() {
        find_tests(&expression["=="]["left"], restricts.map(|restricts| restricts == literal), tests);
    } else if let Some(choice) = expression.get("if-then-else") {
        find_tests(&choice["if"], None, tests);
        find_tests(&choice["then"], restricts, tests);
        find_tests(&choice["else"], restricts, tests);
    } else {
        for child in children(expression) {
            find_tests(child, None, tests);
        }
    }
}
