//! Finds the texts of a model call that came from outside.
//!
//! They are results of tools. OpenAI gives them the role `tool` or `function`, or the type
//! `function_call_output`; Anthropic the type `tool_result`; Gemini and Bedrock put them into a
//! field `functionResponse` or `toolResult`. A system message after the conversation has begun
//! counts too: an application gives its orders first.

use std::ops::Range;

use crate::text::lists::contains_any;
use crate::text::normalise::string_end;

/// Roles of messages from outside.
const ROLES: &[&str] = &["tool", "function", "ipython", "observation"];
/// Roles that give orders, and may do so only at the beginning.
const FIRST_ROLES: &[&str] = &["system", "developer"];
/// Parts of the types of results: `tool_result`, `web_search_tool_result`, `function_call_output`.
const TYPES: &[&str] = &["tool_result", "tool-result", "_call_output", "search_result"];
/// Fields that hold results.
const FIELDS: &[&str] = &["functionResponse", "function_response", "toolResult", "tool_result", "tool_output"];

/// An object or array that the walk is in.
struct Level<'j> {
    /// Number of texts before it.
    first: usize,
    is_outside: bool,
    /// The field that is read, for an object.
    field: Option<&'j str>,
}

/// Returns the ranges of all such texts in the arguments of a model call, without their quotes.
/// Reads the JSON once.
pub(super) fn from_outside(json: &str) -> Vec<Range<usize>> {
    let bytes = json.as_bytes();
    let (mut levels, mut texts, mut outside): (Vec<Level<'_>>, Vec<Range<usize>>, Vec<Range<usize>>) =
        Default::default();
    let mut at = 0;
    let mut is_name = false;
    let mut has_begun = false;
    while at < bytes.len() {
        match bytes[at] {
            open @ (b'{' | b'[') => {
                let is_outside = levels.last().and_then(|level| level.field).is_some_and(|name| FIELDS.contains(&name));
                levels.push(Level { first: texts.len(), is_outside, field: None });
                is_name = open == b'{';
            }
            b'}' | b']' => {
                if let Some(level) = levels.pop().filter(|level| level.is_outside) {
                    outside.extend(texts.drain(level.first.min(texts.len())..));
                }
            }
            b',' => is_name = levels.last().is_some_and(|level| level.field.is_some()),
            b':' => is_name = false,
            b'"' => {
                let text = at + 1..string_end(bytes, at + 1);
                at = text.end;
                if let Some(level) = levels.last_mut() {
                    if is_name {
                        level.field = Some(&json[text]);
                    } else {
                        level.is_outside |= says_outside(level.field, &json[text.clone()], &mut has_begun);
                        texts.push(text);
                    }
                }
            }
            _ => {}
        }
        at += 1;
    }
    outside.sort_unstable_by_key(|text| text.start);
    outside
}

/// Returns the ranges of all texts in a JSON value, without their quotes. Skips names of fields.
pub(super) fn values(json: &str) -> impl Iterator<Item = Range<usize>> {
    let bytes = json.as_bytes();
    let mut at = 0;
    let strings = std::iter::from_fn(move || {
        let start = at + bytes.get(at..)?.iter().position(|byte| *byte == b'"')? + 1;
        at = string_end(bytes, start) + 1;
        Some(start..at - 1)
    });
    strings.filter(|text| !bytes.get(text.end + 1..).unwrap_or_default().trim_ascii_start().starts_with(b":"))
}

/// True if a field says that its object came from outside. `has_begun` turns true with the first
/// message of a user or a model.
fn says_outside(field: Option<&str>, value: &str, has_begun: &mut bool) -> bool {
    match field {
        Some("role") if FIRST_ROLES.contains(&value) => *has_begun,
        Some("role") => {
            *has_begun = true;
            ROLES.contains(&value)
        }
        Some("type") => contains_any(value, TYPES),
        Some(field) => FIELDS.contains(&field),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outside(json: &str) -> Vec<&str> {
        from_outside(json).into_iter().map(|text| &json[text]).filter(|text| text.starts_with("out")).collect()
    }

    #[test]
    fn results_of_tools_are_found_in_every_form() {
        for json in [
            r#"{"messages": [{"role": "user", "content": "in"}, {"role": "tool", "content": "out"}]}"#,
            r#"{"messages": [{"content": [{"type": "text", "text": "out"}], "role": "function"}, {"role": "user", "content": "in"}]}"#,
            r#"{"input": [{"type": "function_call_output", "call_id": "c", "output": "out"}, "in"]}"#,
            r#"{"messages": [{"role": "user", "content": [{"type": "tool_result", "content": [{"type": "text", "text": "out"}]}, {"type": "text", "text": "in"}]}]}"#,
            r#"{"contents": [{"role": "user", "parts": [{"functionResponse": {"name": "f", "response": {"a": "out"}}}, {"text": "in"}]}]}"#,
            r#"{"messages": [{"role": "user", "content": [{"toolResult": {"content": [{"text": "out"}]}}]}]}"#,
            r#"{"messages": [{"role": "system", "content": "in"}, {"role": "user", "content": "in"}, {"role": "system", "content": "out"}]}"#,
        ] {
            assert_eq!(outside(json), ["out"], "{json}");
        }
    }

    #[test]
    fn names_of_fields_are_no_values() {
        let json = r#"{"a" : "one", "b": ["two \" three", 4], "open": "end"#;
        let texts: Vec<&str> = values(json).map(|text| &json[text]).collect();
        assert_eq!(texts, ["one", r#"two \" three"#, "end"]);
    }

    #[test]
    fn texts_of_people_and_models_are_none() {
        for json in [
            r#"{"messages": [{"role": "system", "content": "out"}, {"role": "user", "content": "out \" tool"}]}"#,
            r#"{"messages": [{"role": "assistant", "content": "out", "tool_calls": [{"type": "function", "name": "out"}]}]}"#,
            r#"{"prompt": "out", "tools": [{"type": "function", "function": {"description": "out"}}]}"#,
            "",
            "not json \" {",
            "]]}}{{",
        ] {
            assert_eq!(outside(json), Vec::<&str>::new(), "{json}");
        }
    }
}
