//! Lets rules read the earlier results of a session's tools, as in
//! `context.results["get_order(order_id)"].status == "pending"`.
//!
//! The name in brackets is a *query*. The session has one entry for each query and `order_id`, under a
//! keyed hash of both:
//!
//! | Event | Entry afterwards |
//! |---|---|
//! | A call of `get_order` is allowed. | Has no result, and counts the running call |
//! | A gateway reports the result of a running call. | *Retains* the fields that the rules read |
//! | Any other result of `get_order` is reported, such as an error. | None |
//! | A call that may change something and that names the order is allowed, or its result is reported. | None |
//!
//! A later call with the same `order_id` *recalls* a retained result. A result therefore does not outlast a change
//! that overlapped its call, but it can be recalled while that change is still running. Users may share a
//! session, so a result that was reported for one user is not recalled for any other.
//!
//! A rule treats an unavailable result as missing, and tells the model to call the tool again. Results can
//! therefore be dropped safely at any time.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde_json::Value as Json;

use nethical_analysis::{Analysis, Value, names};
use nethical_ledger::command::{RetainedResultV1, TaintUpdateV1};
use nethical_ledger::taint::{RESULT_BYTES_MAX, SessionTaint};
use nethical_protocol::action::{Action, ActionKind};

use crate::Bundle;
use crate::attributes::dynamic::{
    AttributeShape, DEPTH_MAX, WILDCARD, is_ambiguous, is_same_name, is_too_wide, source_name,
};
use crate::attributes::result_query::{ROOT, ResultQuery};
use crate::taint::{Marker, call_arguments, for_each_text, is_successful_result, result_owners};
use crate::task::may_change;

/// Maximum size in bytes of a string that is parsed as the JSON of a result.
const PARSED_BYTES_MAX: usize = 256 * 1024;
/// Maximum nesting of the retained part of a result. Each name in an attribute's path may be JSON within a string.
const NESTING_MAX: usize = 2 * DEPTH_MAX;
/// The fields of MCP's `CallToolResult`. An object with any other field is the tool's own record.
const MCP_FIELDS: [&str; 5] = ["_meta", "content", "isError", "resultType", "structuredContent"];
/// Replaces a result that is too large to retain. No type of attribute can be read from it.
const UNREADABLE: &str = "[null,null]";

/// The queries of the active bundles, and the session whose results they select.
pub struct SessionResults<'s> {
    /// Each query, with the attributes that any of the bundles reads from its result.
    queries: Vec<(&'s ResultQuery, Vec<&'s AttributeShape>)>,
    cluster_bundle: &'s Bundle,
    session: &'s SessionTaint,
    marker: Marker,
    now_s: u64,
}

impl<'s> SessionResults<'s> {
    /// Collects the queries of the cluster's and the tenant's bundle. `now_s` is the Unix time in seconds.
    pub fn new(
        cluster_bundle: &'s Bundle,
        tenant_bundle: Option<&'s Bundle>,
        session: &'s SessionTaint,
        marker: Marker,
        now_s: u64,
    ) -> Self {
        let mut queries: Vec<(&ResultQuery, Vec<&AttributeShape>)> = Vec::new();
        for bundle in std::iter::once(cluster_bundle).chain(tenant_bundle) {
            for query in &bundle.names.result_queries {
                let shape = bundle.names.dynamic.child(ROOT).and_then(|root| root.child(&query.text));
                match queries.iter_mut().find(|(known, _)| *known == query) {
                    Some((_, shapes)) => shapes.extend(shape),
                    None => queries.push((query, shape.into_iter().collect())),
                }
            }
        }
        Self { queries, cluster_bundle, session, marker, now_s }
    }

    /// Returns `context.results` for an action: a JSON object with one field for each query that has a result,
    /// or an empty string if none has. A result that cannot be decrypted is missing.
    ///
    /// `user_pseudonym` is the pseudonym of the action's verified user, or an empty string if there is none.
    pub fn recall(
        &self,
        action: &Action,
        user_pseudonym: &str,
        mut decrypt: impl FnMut(&[u8]) -> Option<Vec<u8>>,
    ) -> String {
        if self.session.results().is_empty() || matches!(action.kind, ActionKind::Observation | ActionKind::ModelCall) {
            return String::new();
        }
        let args = Value::parse(&action.args_json);
        let owners = result_owners(action, user_pseudonym).map(|user| self.marker.user_key(user));

        let mut fields = Vec::new();
        for (query, shapes) in &self.queries {
            let Some(values) = argument_values(&args, query.arguments.iter().map(|(_, ours)| ours)) else { continue };
            let Some(result) = self.session.result(self.key(query, shapes, &values)) else { continue };
            if !owners.contains(&result.user) {
                continue;
            }
            if self.now_s.saturating_sub(result.reported_at_s) < query.age_max_s
                && let Some(json) = result.ciphertext.as_deref().and_then(&mut decrypt)
            {
                fields.push(format!("{}:{}", Json::from(query.text.as_str()), String::from_utf8_lossy(&json)));
            }
        }
        if fields.is_empty() { String::new() } else { format!("{{{}}}", fields.join(",")) }
    }

    /// Records in `update` how an action changes the session's entries. `encrypt` receives at most
    /// [`RESULT_BYTES_MAX`] bytes per result.
    ///
    /// # Errors
    /// Returns the error of `encrypt`.
    pub fn update<E>(
        &self,
        action: &Action,
        analysis: &Analysis<'_>,
        update: &mut TaintUpdateV1,
        mut encrypt: impl FnMut(&str) -> Result<Vec<u8>, E>,
    ) -> Result<(), E> {
        if self.queries.is_empty() || action.kind == ActionKind::ModelCall {
            return Ok(());
        }
        let is_report = action.kind == ActionKind::Observation;
        let reported_call = is_report.then(|| reported_call(action));
        let call = reported_call.as_ref().unwrap_or(action);
        let args = Value::parse(&call.args_json);

        let outdated = self.entries_named_in(&args);
        if !outdated.is_empty() {
            let is_change = if is_report {
                may_change(call, &Analysis::with_environment(call, &self.cluster_bundle.environment_for(call)))
            } else {
                may_change(action, analysis)
            };
            if is_change {
                update.outdated_results = outdated;
            }
        }

        let tool_of_server = names::with_server(&action.name);
        for (query, shapes) in &self.queries {
            if query.tool != analysis.tool && query.tool != tool_of_server {
                continue;
            }
            let Some(values) = argument_values(&args, query.arguments.iter().map(|(theirs, _)| theirs)) else {
                continue;
            };
            let key = self.key(query, shapes, &values);
            let mut running_calls = self.session.result(key).map_or(0, |result| result.running_calls);
            let mut ciphertext = None;
            if !is_report {
                running_calls = running_calls.saturating_add(1);
            } else if running_calls > 0
                && is_successful_result(action, analysis)
                && let Some(content) = analysis.args.get("content")
            {
                running_calls -= 1;
                ciphertext = Some(encrypt(&project_content(shapes, content))?);
            } else {
                update.outdated_results.push(key);
                continue;
            }
            update.results.push(RetainedResultV1 {
                key,
                values: values.iter().map(|value| self.marker.value_mark(value)).collect(),
                user: self.marker.user_key(&action.user),
                running_calls,
                reported_at_s: self.now_s,
                ciphertext,
            });
        }
        Ok(())
    }

    /// Returns the keys of the entries whose lookup values, such as an order's id, occur anywhere in `args`.
    /// Argument names are ignored, because tools name the same id differently.
    fn entries_named_in(&self, args: &Value<'_>) -> Vec<u64> {
        /// Maximum number of values that are hashed. A call with more values matches every entry that has one.
        const VALUES_MAX: usize = 1_024;

        let keyed: Vec<&RetainedResultV1> =
            self.session.results().iter().filter(|result| !result.values.is_empty()).collect();
        if keyed.is_empty() {
            return Vec::new();
        }
        let mut marks = Vec::new();
        for_each_text("", args, &mut |_, text| {
            if marks.len() <= VALUES_MAX {
                marks.push(self.marker.value_mark(text));
            }
        });

        let mut keys = Vec::new();
        for result in keyed {
            if marks.len() > VALUES_MAX || result.values.iter().any(|value| marks.contains(value)) {
                keys.push(result.key);
            }
        }
        keys
    }

    /// Returns the key of a query's entry for the values of its arguments.
    ///
    /// The key depends on the attributes that are read. After a rule starts to read another field, an earlier
    /// result is therefore missing, and does not appear to lack that field.
    fn key(&self, query: &ResultQuery, shapes: &[&AttributeShape], values: &[&str]) -> u64 {
        let mut text = query.text.clone();
        for value in values {
            text += &format!("\n{} {value}", value.len());
        }
        for shape in shapes {
            text += &shape.schema();
        }
        self.marker.result_key(&text)
    }
}

/// Returns the call whose result an observation reports. It has no arguments if they were not reported.
fn reported_call(observation: &Action) -> Action {
    let args_json = call_arguments(&observation.context_json).map_or("{}", |args| args.get()).to_owned();
    let name = observation.name.clone();
    Action { kind: ActionKind::ToolCall, tenant: observation.tenant.clone(), name, args_json, ..Action::default() }
}

/// Returns the values of the arguments with these names, or `None` unless each is one string or number.
fn argument_values<'v, 'n>(args: &'v Value<'_>, names: impl Iterator<Item = &'n String>) -> Option<Vec<&'v str>> {
    let mut values = Vec::new();
    for name in names {
        let (Value::Text(value) | Value::Number(value)) = args.get(name)? else { return None };
        if is_ambiguous(args, name) {
            return None;
        }
        values.push(&**value);
    }
    Some(values)
}

/// Returns the JSON text of the part of a tool's result that `shapes` read.
fn project_content(shapes: &[&AttributeShape], content: &Value<'_>) -> String {
    let is_parsed = content.as_text().is_some_and(|text| text.len() <= PARSED_BYTES_MAX);
    let decoded = if is_parsed { content.embedded_json() } else { None };
    let content = decoded.as_ref().filter(|value| value.as_text().is_none()).unwrap_or(content);

    // MCP puts a result into `structuredContent`, or into the text of its only content block.
    let is_envelope =
        matches!(content, Value::Map(fields) if fields.iter().all(|(name, _)| MCP_FIELDS.contains(&&**name)));
    let envelope = if is_envelope { content } else { &Value::Null };
    let blocks = envelope.get("content").unwrap_or(content);
    let block = if let Value::List(blocks) = blocks { blocks.single_item() } else { None };
    let text_block = block.filter(|block| block.get("type").and_then(Value::as_text) == Some("text"));
    let structured = envelope.get("structuredContent").filter(|value| **value != Value::Null);
    let mut result = structured.or(text_block.as_ref().and_then(|block| block.get("text"))).unwrap_or(content);
    // `structuredContent` must be an object, so MCP's Python SDK wraps any other value.
    if let Some(Value::Map(fields)) = structured
        && let [(name, wrapped)] = &fields[..]
        && name == "result"
    {
        result = wrapped;
    }

    // Several blocks, or an envelope of another form, must not look like a record that lacks every field.
    let has_structured = result.get("structuredContent").or(result.get("structured_content")).is_some();
    if has_structured || is_block_list(result) || result.get("content").is_some_and(is_block_list) {
        return UNREADABLE.to_owned();
    }
    // A tool that returns nothing has still succeeded.
    if *result == Value::Null {
        return "{}".to_owned();
    }
    let mut json = String::new();
    if project(shapes, result, NESTING_MAX, &mut json) { json } else { UNREADABLE.to_owned() }
}

/// Returns `true` for a list that has an MCP content block.
fn is_block_list(value: &Value<'_>) -> bool {
    // The type of each kind of block, and the field that has its data.
    const BLOCKS: [(&str, &str); 5] =
        [("text", "text"), ("image", "data"), ("audio", "data"), ("resource", "resource"), ("resource_link", "uri")];
    let is_block = |item: Value<'_>| {
        let block_type = item.get("type").and_then(Value::as_text);
        BLOCKS.iter().any(|(name, field)| block_type == Some(name) && item.get(field).is_some())
    };
    matches!(value, Value::List(items) if items.iter().any(is_block))
}

/// Appends the part of `value` that `shapes` read to `json`. Returns `false` as soon as `json` is too long, or if
/// `value` has more than `levels_left` levels of lists, objects and JSON within strings.
fn project(shapes: &[&AttributeShape], value: &Value<'_>, levels_left: usize, json: &mut String) -> bool {
    let Some(levels_left) = levels_left.checked_sub(1) else { return false };

    // The shapes of the attributes that are read from a field, or from the items of a list.
    let children = |field: Option<&str>| {
        let mut children = Vec::new();
        for (name, child) in shapes.iter().flat_map(|shape| shape.attributes()) {
            let is_read =
                |field: &str| is_same_name(field, name) || is_same_name(field, source_name(name).unwrap_or(name));
            if name == WILDCARD || field.is_some_and(is_read) {
                children.push(child);
            }
        }
        children
    };

    match value {
        Value::Null => json.push_str("null"),
        Value::Bool(flag) => json.push_str(if *flag { "true" } else { "false" }),
        Value::Number(digits) => json.push_str(digits),
        Value::Text(text) if text.len() > PARSED_BYTES_MAX => return false,
        Value::Text(text) => match value.embedded_json() {
            Some(decoded @ (Value::Map(_) | Value::List(_))) => return project(shapes, &decoded, levels_left, json),
            _ => json.push_str(&Json::from(&**text).to_string()),
        },
        Value::List(items) => {
            let item_shapes = children(None);
            json.push('[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    json.push(',');
                }
                if !project(&item_shapes, &item, levels_left, json) {
                    return false;
                }
            }
            json.push(']');
        }
        Value::Map(fields) => {
            if is_too_wide(value, shapes.iter().map(|shape| shape.attributes().count()).sum()) {
                return false;
            }
            json.push('{');
            let mut written = BTreeSet::new();
            for (name, field) in fields {
                let field_shapes = children(Some(name));
                if field_shapes.is_empty() {
                    continue;
                }
                // Parsers disagree on which of two equal names counts.
                if !written.insert(name) {
                    return false;
                }
                if written.len() > 1 {
                    json.push(',');
                }
                json.push_str(&format!("{}:", Json::from(&**name)));
                if !project(&field_shapes, field, levels_left, json) {
                    return false;
                }
            }
            json.push('}');
        }
    }
    json.len() <= RESULT_BYTES_MAX
}
