//! Refuses a rule in which a [pattern match](crate::facts::patterns) would allow an action.
//!
//! An action matches if any of its targets may fit the pattern. A rule that allows matching actions
//! would also allow `rm src/a /etc/b` and `rm $X`.

use serde_json::Value as Json;

use super::Parsed;
use crate::error::PolicyError;
use crate::reads::{PatternRecord, children, path_of};

/// Returns an error for each pattern test whose truth could make the verdict more permissive.
pub fn check(text: &str, parsed: &Parsed) -> Vec<PolicyError> {
    let is_forbid = parsed.json["effect"] == "forbid";
    let mut found = Vec::new();
    for condition in children(&parsed.json["conditions"]) {
        let is_when = condition["kind"] == "when";
        permissive(&condition["body"], Some(is_forbid == is_when), &mut found);
    }

    let problem = |name: &str| {
        let message = format!(
            "context.{name} is true if any part of an action may match, so it must not be used to allow an action"
        );
        let help = format!("forbid everything else instead: forbid … when {{ context.{name}[\"*, !ALLOWED\"] }}");
        parsed.problem(text, name, message).with_help(help)
    };
    found.into_iter().map(problem).collect()
}

/// Collects the records of the permissive pattern tests in `expression`. `restricts` says whether
/// the expression restricts the action by being true, and is `None` if that is not known.
fn permissive(expression: &Json, restricts: Option<bool>, found: &mut Vec<&'static str>) {
    if let Some(path) = path_of(expression) {
        let record = path.first().and_then(|name| PatternRecord::named(name));
        found.extend(record.filter(|_| restricts != Some(true)).map(PatternRecord::name));
    } else if let Some(both) = expression.get("&&").or_else(|| expression.get("||")) {
        children(both).for_each(|side| permissive(side, restricts, found));
    } else if let Some(negated) = expression.get("!") {
        permissive(&negated["arg"], restricts.map(|restricts| !restricts), found);
    } else if let Some(literal) = expression["=="]["right"]["Value"].as_bool() {
        permissive(&expression["=="]["left"], restricts.map(|restricts| restricts == literal), found);
    } else if let Some(choice) = expression.get("if-then-else") {
        permissive(&choice["if"], None, found);
        permissive(&choice["then"], restricts, found);
        permissive(&choice["else"], restricts, found);
    } else {
        children(expression).for_each(|child| permissive(child, None, found));
    }
}
