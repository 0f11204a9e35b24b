//! Combines the audit records of one tool call, so that a table shows each call once, with its outcome.
//!
//! A result names its call by id. For agents that have no such ids, it belongs to the latest call with the same
//! arguments. `node/console/src/lib/calls.ts` applies the same rules.

use std::collections::BTreeMap;

use serde_json::Value;

use nethical_protocol::api::EntryView;
use nethical_protocol::decision::Verdict;

/// An entry that gets its own row.
pub struct Row<'a> {
    pub entry: &'a EntryView,
    /// What became of the call, if the listed entries show that: `ran`, `failed` or the event of its approval.
    pub outcome: Option<&'a str>,
}

/// Returns the rows for `entries`, in the same order. It omits results that reached the model unchanged, and the
/// reported usage of model calls if tool calls are listed.
pub fn combine(entries: &[EntryView]) -> Vec<Row<'_>> {
    let mut rows: Vec<Option<Row<'_>>> = entries.iter().map(|entry| Some(Row { entry, outcome: None })).collect();
    let mut oldest_first: Vec<usize> = (0..entries.len()).collect();
    oldest_first.sort_by_key(|index| (entries[*index].at_ns, entries[*index].decision_id.leaf_index));

    let mut calls: BTreeMap<String, usize> = BTreeMap::new();
    for index in oldest_first {
        let entry = &entries[index];
        let Some(body) = entry.body.as_deref() else { continue };
        let (call, outcome) = match entry.kind.as_str() {
            "decision" if body["kind"] != "observation" => {
                calls.insert(entry.decision_id.to_string(), index);
                calls.insert(call_key(body, &body["request_id"]), index);
                calls.insert(call_key(body, &body["args"]), index);
                continue;
            }
            "decision" => {
                let context = &body["context"];
                let id_or_args = context.get("call_id").unwrap_or(&context["call"]["args"]);
                let outcome = if context["failed"] == true { "failed" } else { "ran" };
                (calls.remove(&call_key(body, id_or_args)), Some(outcome))
            }
            "approval-decided" => {
                let call = entry.details.decision.and_then(|id| calls.get(&id.to_string()).copied());
                (call, entry.details.outcome.as_deref())
            }
            _ => continue,
        };

        let Some(row) = call.and_then(|call| rows[call].as_mut()) else { continue };
        if !matches!(row.outcome, Some("ran" | "failed")) {
            row.outcome = outcome;
        }
        let is_unchanged_result = entry
            .decision
            .as_ref()
            .is_some_and(|decision| decision.verdict == Verdict::Allow && decision.observed.is_none());
        if is_unchanged_result || matches!(outcome, Some("confirmed" | "declined")) {
            rows[index] = None;
        }
    }

    let has_calls = !calls.is_empty();
    let is_usage = |entry: &EntryView| entry.kind == "charge" && entry.details.outcome.as_deref() == Some("usage");
    rows.into_iter().flatten().filter(|row| !(has_calls && is_usage(row.entry))).collect()
}

/// Returns a key that is equal for a call and its result.
fn call_key(body: &Value, id_or_args: &Value) -> String {
    format!("{} {} {} {} {id_or_args}", body["tenant"], body["agent"], body["session"], body["name"])
}

/// Returns the name of the directory in which a coding agent works, if the entry is one of its actions.
pub fn project(entry: &EntryView) -> Option<&str> {
    let body = entry.body.as_deref()?;
    let directory = match body["context"]["workspace"].as_str() {
        Some(workspace) => workspace,
        None if body["resource"]["type"] == "cwd" => body["resource"]["id"].as_str()?,
        None => return None,
    };
    directory.rsplit(['/', '\\']).find(|name| !name.is_empty())
}
