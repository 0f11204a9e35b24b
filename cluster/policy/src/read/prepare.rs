//! Rewrites a policy into the form that is evaluated. The validator has checked the original.
//!
//! - Tools are compared by their canonical names, in any spelling. `resource == Tool::"t"` becomes
//!   `resource in Tool::"t"`, because a tool has two names: with and without its server.
//! - `context.action.name` is compared with canonical names too: `"GET"` means `get`.
//! - `context.args has x` asks the record `context.present`. An argument that is there but cannot
//!   be read is in this record, but not in `context.args`. Reading it is thus an evaluation error.
//! - A `forbid` about a tool's calls leaves out observations, which have the tool's name as well.
//!   Otherwise it would withhold the result of a call that has passed it.

use cedar_policy::{Policy, PolicyFromJsonError};
use serde_json::{Value as Json, json};

use nethical_analysis::names;
use nethical_protocol::action::ActionKind;

use crate::reads::{Reads, is_given, path_of};

/// Name in the context of the record for `has`. The schema does not have it, so no bundle can.
pub const PRESENT: &str = "present";

/// The policy as it is evaluated, from its JSON form.
pub fn prepared(policy: &Policy, json: &Json) -> Result<Policy, Box<PolicyFromJsonError>> {
    let mut evaluated = json.clone();
    let scope = &mut evaluated["resource"];
    if scope["op"] == "==" {
        scope["op"] = "in".into();
    }
    if forbids_calls(policy, json) {
        let kinds = ActionKind::ALL.iter().filter(|kind| **kind != ActionKind::Observation);
        let kinds: Vec<Json> = kinds.map(|kind| json!({ "type": "Action", "id": kind.as_str() })).collect();
        evaluated["action"] = json!({ "op": "in", "entities": kinds });
    }
    rewrite(&mut evaluated);
    match evaluated == *json {
        true => Ok(policy.clone()),
        false => Policy::from_json(Some(policy.id().clone()), evaluated).map_err(Box::new),
    }
}

/// True for a `forbid` about one tool that neither names observations nor reads detectors.
fn forbids_calls(policy: &Policy, json: &Json) -> bool {
    json["effect"] == "forbid"
        && json["action"]["op"] == "All"
        && json["resource"]["entity"]["type"] == "Tool"
        && !json["conditions"].to_string().contains("\"observation\"")
        && !Reads::of(policy, json).any(Reads::DETECTIONS)
}

fn rewrite(expression: &mut Json) {
    if expression["type"] == "Tool"
        && let Some(name) = expression["id"].as_str()
    {
        expression["id"] = names::with_server(name).into();
        return;
    }
    for operator in ["==", "!=", "contains"] {
        expression.get_mut(operator).into_iter().for_each(name_canonically);
    }
    if let Some(operator) = ["==", "!="].into_iter().find(|operator| compares_tool(&expression[*operator])) {
        let operands = expression[operator].take();
        let is_in = match operands["left"]["Var"] == "resource" {
            true => json!({ "in": operands }),
            false => json!({ "in": { "left": operands["right"], "right": operands["left"] } }),
        };
        *expression = if operator == "==" { is_in } else { json!({ "!": { "arg": is_in } }) };
    }
    if let Some(tested) = expression.get_mut("has")
        && tests_given(tested)
    {
        let mut left = &mut tested["left"];
        while left.get(".").is_some() {
            left = &mut left["."]["left"];
        }
        *left = json!({ ".": { "left": left.take(), "attr": PRESENT } });
    }
    match expression {
        Json::Object(fields) => fields.values_mut().for_each(rewrite),
        Json::Array(items) => items.iter_mut().for_each(rewrite),
        _ => {}
    }
}

/// Gives texts their canonical form if they are compared with the name of the action.
fn name_canonically(operands: &mut Json) {
    let is_name = |side: &Json| path_of(side).is_some_and(|path| path == ["action", "name"]);
    let (left, right) = (is_name(&operands["left"]), is_name(&operands["right"]));
    let other = match (left, right) {
        (true, false) => &mut operands["right"],
        (false, true) => &mut operands["left"],
        _ => return,
    };
    let canonical = |value: &mut Json| {
        if let Some(name) = value["Value"].as_str() {
            value["Value"] = names::canonical(name).into();
        }
    };
    match other.get_mut("Set").and_then(Json::as_array_mut) {
        Some(items) => items.iter_mut().for_each(canonical),
        None => canonical(other),
    }
}

/// True if `resource` is compared with a tool.
fn compares_tool(operands: &Json) -> bool {
    let sides = [&operands["left"], &operands["right"]];
    sides.iter().any(|side| side["Var"] == "resource")
        && sides.iter().any(|side| side["Value"]["__entity"]["type"] == "Tool")
}

/// True if `has` tests an attribute that exists because a policy names it.
fn tests_given(tested: &Json) -> bool {
    let attribute = &tested["attr"];
    let first = attribute.as_str().or_else(|| attribute[0].as_str());
    let path = path_of(&tested["left"]).zip(first);
    path.is_some_and(|(mut path, first)| {
        path.push(first);
        is_given(&path)
    })
}
