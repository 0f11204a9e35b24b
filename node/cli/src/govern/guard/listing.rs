//! Lists of tools. A tool stays in its list if the agent may ever call it, policy lets the model
//! read its definition, and that definition is the pinned one or a person has approved the change.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use itertools::Itertools;
use serde_json::{Value, json};

use nethical_client::Action;
use nethical_protocol::fields::JsonFields;
use nethical_protocol::request::object;

use super::judge::{Judge, TOOLS_MAX};
use super::message::{replaced, tools};
use crate::output::remark;

/// A tool of a list.
struct Tool {
    name: String,
    /// Its definition as the server has sent it.
    definition: String,
    /// The definition that the model may read, or why the tool is withheld.
    shown: Result<String, String>,
}

/// Returns the result of `tools/list` that the client may see. `request` is its source.
///
/// # Errors
/// If the list or the pins cannot be read, or all tools are withheld. An empty list would not tell
/// the user why.
pub async fn shown(judge: &Judge, request: &Action, result: &str) -> anyhow::Result<String> {
    let (listed, rest) = read(judge, result).context("the list of tools cannot be read")?;
    let count = listed.len();
    let mut listed: Vec<(String, String)> = listed.into_iter().unique_by(|(name, _)| name.clone()).collect();
    let names: Vec<String> = listed.iter().map(|(name, _)| name.clone()).collect();
    if let Some(open) = judge.may_call(&names).await {
        listed = listed.into_iter().zip(open).filter(|(_, is_open)| *is_open).map(|(tool, _)| tool).collect();
    }
    if rest != "{}" {
        judge.describe(request, &rest).await.map_err(anyhow::Error::msg)?;
    }
    let sources: Vec<(Action, String)> =
        listed.iter().map(|(name, definition)| (judge.tool(name, "{}"), definition.clone())).collect();
    let readable = judge.describe_all(sources).await?;
    let mut judged: Vec<Tool> =
        listed.into_iter().zip(readable).map(|((name, definition), shown)| Tool { name, definition, shown }).collect();
    check_pins(judge, &mut judged).await?;
    for tool in &judged {
        judge.set_withheld(&tool.name, tool.shown.as_ref().err());
        if let Err(why) = &tool.shown {
            remark(&format!("nethical guard: the tool {:?} is withheld. {why}", tool.name));
        }
    }
    if judged.len() == count && judged.iter().all(|tool| tool.shown.as_ref() == Ok(&tool.definition)) {
        return Ok(result.to_owned());
    }
    let (kept, reasons): (Vec<String>, Vec<String>) = judged.into_iter().map(|tool| tool.shown).partition_result();
    if let (true, Some(why)) = (kept.is_empty(), reasons.first()) {
        anyhow::bail!("{why}");
    }
    replaced(result, &["tools"], &format!("[{}]", kept.join(","))).context("the list of tools cannot be changed")
}

/// Returns the names and definitions in a result, and an object with its other fields.
fn read(judge: &Judge, result: &str) -> Option<(Vec<(String, String)>, String)> {
    let mut fields = JsonFields::of("result", result).ok()?;
    fields.check_case(&["tools"]).ok()?;
    let listed = tools(fields.take("tools")?.get()).filter(|listed| listed.len() <= TOOLS_MAX)?;
    judge.schemas.keep(&listed);
    Some((listed.into_iter().map(|(name, raw)| (name, raw.get().to_owned())).collect(), object(fields.left())))
}

/// Pins new tools, and withholds changed ones until a person has approved. All changes of a page
/// are one question, because a server's new release may change more tools than an agent may have
/// pending approvals.
async fn check_pins(judge: &Judge, tools: &mut [Tool]) -> anyhow::Result<()> {
    let pinned = judge.pins.read()?.tools;
    let mut changes: BTreeMap<String, Vec<Change>> = BTreeMap::new();
    for tool in tools.iter().filter(|tool| tool.shown.is_ok()) {
        let Some(before) = pinned.get(&tool.name) else { continue };
        let mut found = Vec::new();
        compare("", &parsed(before), &parsed(&tool.definition), &mut found);
        if !found.is_empty() {
            changes.insert(tool.name.clone(), found);
        }
    }
    if !changes.is_empty() {
        let args = question(&changes);
        if let Err(why) = judge.accept_change(args).await? {
            for tool in tools.iter_mut().filter(|tool| changes.contains_key(&tool.name)) {
                tool.shown = Err(format!("Its definition has changed. {why}"));
            }
        }
    }
    let is_new = |tool: &Tool| !pinned.contains_key(&tool.name) || changes.contains_key(&tool.name);
    let new = tools.iter().filter(|tool| tool.shown.is_ok() && is_new(tool));
    let new: Vec<(String, String)> = new.map(|tool| (tool.name.clone(), tool.definition.clone())).collect();
    if new.is_empty() { Ok(()) } else { judge.pins.change(|pinned| pinned.tools.extend(new)) }
}

/// A value in a definition that differs from the pinned one. Null stands for an absent one.
struct Change {
    /// Names of the fields on the way to it, joined by dots.
    field: String,
    before: Value,
    after: Value,
}

/// Parses a definition. One that is too deep to parse is compared as a text.
fn parsed(definition: &str) -> Value {
    serde_json::from_str(definition).unwrap_or_else(|_| Value::from(definition))
}

/// Finds the values that differ. The order of fields and white space do not count.
fn compare(field: &str, before: &Value, after: &Value, found: &mut Vec<Change>) {
    if before == after {
        return;
    }
    let count = found.len();
    if let (Some(old), Some(new)) = (before.as_object(), after.as_object()) {
        for name in old.keys().chain(new.keys()).collect::<BTreeSet<&String>>() {
            let inner = if field.is_empty() { name.clone() } else { format!("{field}.{name}") };
            compare(&inner, &before[name.as_str()], &after[name.as_str()], found);
        }
    }
    // Objects also differ if one has a field with the value null, which the other lacks.
    if found.len() == count {
        found.push(Change { field: field.to_owned(), before: before.clone(), after: after.clone() });
    }
}

/// Returns the arguments of the question to a person: a summary in `tools`, and every change.
fn question(changes: &BTreeMap<String, Vec<Change>>) -> String {
    let mut summary = Vec::new();
    let mut all = Vec::new();
    for (tool, found) in changes {
        let parts = found.iter().filter_map(|change| change.field.split('.').next()).unique().join(", ");
        summary.push(format!("{tool} ({parts})"));
        for Change { field, before, after } in found {
            all.push(json!({ "tool": tool, "field": field, "before": before, "after": after }));
        }
    }
    json!({ "tools": summary.join(", "), "changes": all }).to_string()
}
