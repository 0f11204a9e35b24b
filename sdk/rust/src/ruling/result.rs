//! Handles tool results. It links a result to the call that produced it, and determines what the
//! model may read.

use std::borrow::Cow;

use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use nethical_protocol::action::Action;
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::fields::{JsonField, JsonFields};
use nethical_protocol::request::to_json_object;

use super::{Capabilities, Ruling, ruling_for};
use crate::request::json::check_object;

/// Maximum size, in bytes, of the call arguments that are sent along when a call's result is
/// submitted for inspection. Longer arguments are omitted.
pub const CALL_BYTES_MAX: usize = 32 * 1024;

/// Returns an action that describes the source of a call's result, for use with
/// [`observation`](super::observation::observation).
///
/// The returned action's context contains `failed`, the call's arguments as `call.args`, and its
/// `user` and `data_subject`. The call's costs and approval are not copied, because they apply only
/// to the call itself.
pub fn source_of(call: &Action, failed: bool) -> Action {
    let mut fields = format!(r#""failed":{failed}"#);
    if let Ok(mut context) = JsonFields::parse("context", &call.context_json) {
        for name in ["user", "data_subject"] {
            if let Some(value) = context.take(name) {
                fields += &format!(r#","{name}":{value}"#);
            }
        }
    }

    let with_args = format!(r#"{{"call":{{"args":{}}},{fields}}}"#, call.args_json);
    let fits = call.args_json.len() <= CALL_BYTES_MAX && check_object("context", &with_args).is_ok();
    let context_json = if fits { with_args } else { format!("{{{fields}}}") };
    Action { context_json, cost: Vec::new(), approval: String::new(), ..call.clone() }
}

/// Applies the answer for an observation, and returns the JSON text that the model may read: either
/// `content` itself, or a redacted copy with a notice about the redaction.
///
/// # Errors
/// Returns a message for the model that explains why the content is withheld.
pub fn inspected(content: &str, answer: &ItemAnswer) -> Result<String, String> {
    let (ruling, explanation) = ruling_for(answer, &Capabilities { transform: true, ..Capabilities::default() });
    let readable_json = readable(content, ruling, explanation)?;
    Ok(match notice_in(answer) {
        Some(notice) => announced(&readable_json, notice),
        None => readable_json,
    })
}

/// Returns the notice that tells a model about the redaction of the content in an observation.
pub fn notice_in(answer: &ItemAnswer) -> Option<&str> {
    answer.result.as_ref().ok()?.transform.as_ref()?.notice.as_deref()
}

/// Adds `notice` to the JSON text `content`, in a place that the model reads. It is appended to a
/// string, or to a list as a text block. In an object, it is added to the list `content` of an MCP
/// result, to the string `message` of an error, or else as the field `nethical_notice`.
pub fn announced(content: &str, notice: &str) -> String {
    let content = content.trim();
    if let Some(text) = content.strip_suffix('"') {
        // Join the two JSON strings without the first one's closing quote and the second one's
        // opening quote.
        let suffix = Value::from(format!("\n\n{notice}")).to_string();
        return [text, &suffix[1..]].concat();
    }
    if let Some(items) = content.strip_suffix(']') {
        let comma = if items.trim_end() == "[" { "" } else { "," };
        return format!("{items}{comma}{}]", json!({ "type": "text", "text": notice }));
    }

    let Ok(fields) = JsonFields::parse("", content) else { return content.to_owned() };
    let append_to_field = |name: &'static str, opening: char| {
        let (_, value) = fields
            .remaining()
            .iter()
            .find(|(field_name, value)| field_name == name && value.get().starts_with(opening))?;
        Some((name, RawValue::from_string(announced(value.get(), notice))))
    };
    let (name, value) = append_to_field("content", '[')
        .or_else(|| append_to_field("message", '"'))
        .unwrap_or_else(|| ("nethical_notice", to_raw_value(&notice)));
    let Ok(value) = value else { return content.to_owned() };
    let others = fields.remaining().iter().filter(|(field_name, _)| field_name != name).cloned();
    let all: Vec<JsonField<'_>> = others.chain([(Cow::Borrowed(name), &*value)]).collect();
    to_json_object(&all)
}

/// Applies the ruling for an observation, and returns the JSON text that the model may read: either
/// `content` itself or a redacted copy.
///
/// # Errors
/// Returns a message for the model that explains why the content is withheld.
pub fn readable(content: &str, ruling: Ruling, explanation: String) -> Result<String, String> {
    match ruling {
        Ruling::Go => Ok(content.to_owned()),
        Ruling::GoWith(args) => content_in(&args).map(str::to_owned).ok_or_else(|| NOT_REPLACED.to_owned()),
        Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop | Ruling::Fault(_) => Err(explanation),
    }
}

/// The message used when the policy allows content only with redaction, but the redacted copy
/// cannot be substituted.
pub const NOT_REPLACED: &str = "Denied: the content must be redacted, but no usable redacted copy is available.";

/// Extracts the `content` field from an observation's arguments, as JSON text.
pub fn content_in(args: &str) -> Option<&str> {
    Some(JsonFields::parse("args", args).ok()?.take("content")?.get())
}

#[cfg(test)]
mod tests {
    use nethical_protocol::action::Cost;

    use super::*;

    #[test]
    fn a_source_is_about_the_same_person_as_its_call() {
        let context = json!({"user": {"id": "ann"}, "data_subject": "p1", "facts": {"owner": "ann"}});
        for args in [json!({}), json!({ "text": "x".repeat(CALL_BYTES_MAX) })] {
            let call = Action { args_json: args.to_string(), context_json: context.to_string(), ..Action::default() };
            let source: Value = serde_json::from_str(&source_of(&call, false).context_json).expect("JSON");
            assert_eq!([&source["user"], &source["data_subject"]], [&context["user"], &context["data_subject"]]);
            assert!(source["facts"].is_null());
        }
    }

    #[test]
    fn a_source_describes_its_call_and_is_not_charged_again() {
        let call = |args: &str| Action {
            args_json: args.into(),
            cost: vec![Cost::charged("tokens", 5)],
            approval: "3.1.42".into(),
            ..Action::default()
        };
        let source = source_of(&call(r#"{"path":"a"}"#), true);
        assert_eq!(source.context_json, r#"{"call":{"args":{"path":"a"}},"failed":true}"#);
        assert!(source.cost.is_empty() && source.approval.is_empty());
        for args in [String::new(), format!(r#"{{"text":"{}"}}"#, "x".repeat(CALL_BYTES_MAX))] {
            assert_eq!(source_of(&call(&args), false).context_json, r#"{"failed":false}"#);
        }
    }

    #[test]
    fn a_notice_is_added_where_a_model_reads_it() {
        let block = json!({ "type": "text", "text": "Note" });
        for (content, expected) in [
            (json!("a \"b\""), json!("a \"b\"\n\nNote")),
            (json!([]), json!([block])),
            (json!({ "content": [1], "isError": true }), json!({ "content": [1, block], "isError": true })),
            (json!({ "code": 1, "message": "no" }), json!({ "code": 1, "message": "no\n\nNote" })),
            (json!({ "content": 1 }), json!({ "content": 1, "nethical_notice": "Note" })),
        ] {
            let readable_json: Value = serde_json::from_str(&announced(&content.to_string(), "Note")).expect("JSON");
            assert_eq!(readable_json, expected);
        }
    }

    #[test]
    fn a_model_reads_the_content_its_redacted_copy_or_nothing() {
        let after = |ruling| readable(r#""key 123""#, ruling, "Denied.".to_owned());
        assert_eq!(after(Ruling::Go), Ok(r#""key 123""#.to_owned()));
        let redacted = Ruling::GoWith(r#"{"from":"external","content":"key [SECRET]"}"#.into());
        assert_eq!(after(redacted), Ok(r#""key [SECRET]""#.to_owned()));
        assert_eq!(after(Ruling::GoWith(r#"{"redacted":"[UNSCANNED]"}"#.into())), Err(NOT_REPLACED.to_owned()));
        assert_eq!(after(Ruling::Stop), Err("Denied.".to_owned()));
    }
}
