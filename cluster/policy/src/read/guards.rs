//! Finds conditions that can never be true: comparisons with values that do not exist, numbers that
//! are out of range, and conditions that contradict each other. Cedar's validator cannot find
//! these, because it checks only types, not values.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use nethical_analysis::hosts::Host;
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::band::QuotaLevel;
use nethical_protocol::action::ActionKind;
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::fields::nearest;

use super::Parsed;
use crate::error::PolicyError;
use crate::facts::places::is_directory;
use crate::facts::time::WEEKDAYS;
use crate::reads::{children, path_of};

/// A comparison between a context attribute and a literal, normalised so that the attribute is on
/// the left.
pub(super) struct Comparison<'j> {
    pub path: Vec<&'j str>,
    pub operator: &'static str,
    pub value: Json,
}

/// Returns the errors in a policy's conditions.
pub fn check(text: &str, parsed: &Parsed) -> Vec<PolicyError> {
    let conditions = || parsed.json["conditions"].as_array().into_iter().flatten();
    let mut comparisons = Vec::new();
    conditions().for_each(|condition| collect(&condition["body"], &mut comparisons));
    let mut problems: Vec<PolicyError> = comparisons.iter().filter_map(|found| fault(text, parsed, found)).collect();
    let mut together = Vec::new();
    let mut known = BTreeMap::new();
    let all = conditions().filter(|condition| condition["kind"] == "when");
    all.for_each(|condition| conjuncts(&condition["body"], &mut together));
    for Comparison { path, value, .. } in together.iter().filter(|found| found.operator == "==") {
        let first = *known.entry(path).or_insert(value);
        if first != value {
            let message = format!("context.{} cannot be both {first} and {value}", path.join("."));
            problems.push(parsed.problem(text, &value.to_string(), message));
        }
        problems.extend(idle(text, parsed, path, value));
    }
    problems
}

/// Reports a rule that has no effect because it applies only to quarantined or terminated agents,
/// which are blocked anyway.
fn idle(text: &str, parsed: &Parsed, path: &[&str], value: &Json) -> Option<PolicyError> {
    let is_stopped = path == ["agent", "status"] && (*value == "quarantined" || *value == "terminated");
    let changes_nothing = is_stopped && parsed.policy.annotation("verdict") != Some("terminate");
    changes_nothing.then(|| {
        let message = format!("this rule has no effect, because a {value} agent is always blocked");
        parsed.problem(text, &value.to_string(), message)
    })
}

/// Returns an error if the comparison uses a value that the attribute can never have.
pub(super) fn fault(text: &str, parsed: &Parsed, found: &Comparison<'_>) -> Option<PolicyError> {
    let name = found.path.join(".");
    let value = &found.value;
    let never = |help: String| {
        let message = format!("this condition always has the same result: {value} is not valid for context.{name}");
        Some(parsed.problem(text, &value.to_string(), message).with_help(help))
    };
    match (found.path.as_slice(), value) {
        (_, Json::Number(number)) => {
            let (least, most) = range(&found.path)?;
            let number = number.as_i64()?;
            let fails = match found.operator {
                ">" => number >= most,
                ">=" => number > most,
                "<" => number <= least,
                "<=" => number < least,
                "!=" => false,
                _ => !(least..=most).contains(&number),
            };
            if fails { never(format!("the valid range is {least} to {most}")) } else { None }
        }
        (["outside"], Json::String(place)) if !is_directory(place) && *place != place.to_lowercase() => {
            never("write domains in lower case".to_owned())
        }
        (["changes_outside"], Json::String(place)) if !is_directory(place) => {
            never("a directory must begin with `/`, `~` or `.`".to_owned())
        }
        (["action", "name"], Json::String(word)) if found.operator == "like" && !is_part_of_name(word) => {
            never("tool names are normalised to lower case words joined by `_`".to_owned())
        }
        (["hosts" | "recipients"], Json::String(word)) if *word != word.to_lowercase() => {
            never(format!("write the value in lower case: {:?}", word.to_lowercase()))
        }
        (["hosts"], Json::String(word)) if !word.is_ascii() => {
            never(format!("write the host name in Punycode: {:?}", Host::of(word)?.name))
        }
        (["programs"], Json::String(word)) if word.contains('/') => {
            never("write program names without their directory".to_owned())
        }
        (path, Json::String(word)) if found.operator != "like" => {
            let known = words(path).filter(|known| !known.contains(&&**word))?;
            let meant = nearest(word, known.iter().copied()).map(|near| format!("did you mean {near:?}?"));
            never(meant.unwrap_or_else(|| format!("expected one of: {}", known.join(", "))))
        }
        _ => None,
    }
}

/// Returns `true` if the `like` pattern could match a canonical tool name.
fn is_part_of_name(pattern: &str) -> bool {
    let is_sign = |letter: char| matches!(letter, '_' | '*') || (letter.is_alphanumeric() && !letter.is_uppercase());
    !pattern.contains("__") && pattern.chars().all(is_sign)
}

/// Returns all possible values of the attribute at `path`, if it is an enumeration.
pub(super) fn words(path: &[&str]) -> Option<Vec<&'static str>> {
    Some(match path {
        ["agent", "status"] => AgentStatus::ALL.map(AgentStatus::as_str).to_vec(),
        ["agent", "tier"] => RiskTier::ALL.map(RiskTier::as_str).to_vec(),
        ["action", "kind"] => ActionKind::ALL.map(ActionKind::as_str).to_vec(),
        ["time", "weekday"] => WEEKDAYS.to_vec(),
        ["quota", _] => QuotaLevel::ALL.map(QuotaLevel::as_str).to_vec(),
        _ => return None,
    })
}

/// Returns the minimum and maximum of the numeric attribute at `path`, if it has a fixed range.
pub(super) fn range(path: &[&str]) -> Option<(i64, i64)> {
    match path {
        ["severity", _] | ["detect", "max"] | ["detector", "score"] | ["agent", "risk"] => Some((0, 1_000)),
        ["agent", "tier_level"] => Some((0, RiskTier::ALL.len() as i64 - 1)),
        ["time", "hour"] => Some((0, 23)),
        _ => None,
    }
}

/// Collects all comparisons in an expression.
fn collect<'j>(expression: &'j Json, found: &mut Vec<Comparison<'j>>) {
    compared(expression, found);
    children(expression).for_each(|child| collect(child, found));
}

/// Collects the comparisons that are joined by `&&`, which must all be true for the expression to
/// be true.
fn conjuncts<'j>(expression: &'j Json, found: &mut Vec<Comparison<'j>>) {
    match &expression["&&"] {
        Json::Null => compared(expression, found),
        both => [&both["left"], &both["right"]].into_iter().for_each(|side| conjuncts(side, found)),
    }
}

/// Adds the comparisons made by the top-level operator of `expression` to `found`, without
/// recursing.
pub(super) fn compared<'j>(expression: &'j Json, found: &mut Vec<Comparison<'j>>) {
    const MIRRORED: [(&str, &str); 6] =
        [("==", "=="), ("!=", "!="), ("<", ">"), (">", "<"), ("<=", ">="), (">=", "<=")];
    let Some((name, operands)) = expression.as_object().and_then(|fields| fields.iter().next()) else { return };
    let left = &operands["left"];
    let right = &operands["right"];
    let mut add = |side: &'j Json, operator: &'static str, value: &Json| {
        let path = path_of(side).filter(|_| !value.is_null());
        found.extend(path.map(|path| Comparison { path, operator, value: value.clone() }));
    };
    match name.as_str() {
        "contains" => {
            add(left, "contains", &right["Value"]);
            left["Set"].as_array().into_iter().flatten().for_each(|item| add(right, "in", &item["Value"]));
        }
        "like" => add(left, "like", &pattern(&operands["pattern"])),
        "." if path_of(left).is_some_and(|path| matches!(*path, ["outside" | "changes_outside"])) => {
            add(left, "has", &operands["attr"]);
        }
        _ => {
            if let Some((operator, mirrored)) = MIRRORED.iter().find(|(known, _)| known == name) {
                add(left, operator, &right["Value"]);
                add(right, mirrored, &left["Value"]);
            }
        }
    }
}

/// Converts a `like` pattern from its JSON form back to the string that was written.
fn pattern(parts: &Json) -> Json {
    let part = |part: &Json| part["Literal"].as_str().unwrap_or("*").to_owned();
    parts.as_array().into_iter().flatten().map(part).collect::<String>().into()
}

#[cfg(test)]
mod tests {
    use crate::Bundle;

    fn errors_of(rule: &str) -> String {
        let text = format!("@id(\"a\") permit(principal, action, resource);\n{rule}");
        let problems = Bundle::check(&text).err().unwrap_or_default();
        problems.iter().map(|problem| format!("{problem}; ")).collect()
    }

    #[test]
    fn unsatisfiable_conditions_are_reported_with_a_suggestion() {
        for (condition, says) in [
            ("context.agent.status == \"active\" && context.agent.status == \"restricted\"", "both"),
            ("context.agent.status == \"quarantined\"", "always blocked"),
            ("context.agent.status == \"stopped\"", "active, restricted"),
            ("context.agent.tier != \"hihg\"", "did you mean \"high\""),
            ("[\"tool_cal\"].contains(context.action.kind)", "did you mean \"tool_call\""),
            ("context.time.weekday == \"Monday\"", "did you mean \"monday\""),
            ("context.quota.daily == \"empty\"", "none, ok, low, exhausted"),
            ("context.time.hour >= 24", "0 to 23"),
            ("1000 < context.severity.dangerous", "0 to 1000"),
            ("context.agent.tier_level == 4", "0 to 3"),
            ("context.action.name like \"delete-*\"", "lower case"),
            ("context.user.gruops.contains(\"x\")", "`groups`"),
            ("context.hosts.contains(\"Example.org\")", "example.org"),
            ("context.hosts.contains(\"bücher.example\")", "xn--bcher-kva.example"),
            ("context.programs.contains(\"/bin/rm\")", "without their directory"),
            ("context.outside[\"ACME.example\"]", "lower case"),
            ("context.changes_outside[\"work/shop\"]", "begin with"),
        ] {
            let problems =
                errors_of(&format!("@id(\"b\") forbid(principal, action, resource) when {{ {condition} }};"));
            assert!(problems.starts_with("2:") && problems.contains(says), "{condition}: {problems:?}");
        }
    }

    #[test]
    fn satisfiable_conditions_are_not_reported() {
        for condition in [
            "context.agent.status == \"active\" || context.agent.status == \"restricted\"",
            "context.agent.status != \"active\"",
            "context.time.hour >= 9 && context.time.hour < 24",
            "context.severity.dangerous >= 1000",
            "context.action.name like \"*_delete\" || context.action.name == \"pay_invoice\"",
            "context.action.name != \"GET\" && ![\"Pay-Invoice\"].contains(context.action.name)",
            "context.args.a == \"x\" && context.args.a == context.args.b",
            "context.user.role == \"x\" && context.user.group == \"y\"",
            "context.outside[\"/Work\"] && context.recipients.contains(\"a@acme.example\")",
        ] {
            assert_eq!(
                errors_of(&format!("@id(\"b\") forbid(principal, action, resource) when {{ {condition} }};")),
                ""
            );
        }
        let ends = "@id(\"b\") @verdict(\"terminate\") forbid(principal, action, resource)";
        assert_eq!(errors_of(&format!("{ends} when {{ context.agent.status == \"quarantined\" }};")), "");
    }
}
