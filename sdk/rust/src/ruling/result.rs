//! Handles tool results. It links a result to the call that produced it, and determines what the
//! model may read.

use nethical_protocol::action::Action;
use nethical_protocol::fields::JsonFields;

use super::Ruling;
use crate::request::json::check_object;

/// Maximum size, in bytes, of the call arguments that are sent along when a call's result is
/// submitted for inspection. Longer arguments are omitted.
pub const CALL_BYTES_MAX: usize = 32 * 1024;

/// Returns an action that describes the source of a call's result, for use with
/// [`observations`](super::observation::observations).
///
/// The returned action's context contains `failed`, and the call's arguments as `call.args`. The
/// call's costs and approval are not copied, because they apply only to the call itself.
pub fn source_of(call: &Action, failed: bool) -> Action {
    let whole = format!(r#"{{"call":{{"args":{}}},"failed":{failed}}}"#, call.args_json);
    let fits = call.args_json.len() <= CALL_BYTES_MAX && check_object("context", &whole).is_ok();
    let context_json = if fits { whole } else { format!(r#"{{"failed":{failed}}}"#) };
    Action { context_json, cost: Vec::new(), approval: String::new(), ..call.clone() }
}

/// Applies the ruling for an observation, and returns the JSON text that the model may read: either
/// `content` itself or a redacted copy.
///
/// # Errors
/// Returns a message for the model that explains why the content is withheld.
pub fn readable(content: &str, ruling: Ruling, text: String) -> Result<String, String> {
    match ruling {
        Ruling::Go => Ok(content.to_owned()),
        Ruling::GoWith(args) => content_in(&args).map(str::to_owned).ok_or_else(|| NOT_REPLACED.to_owned()),
        Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop | Ruling::Fault(_) => Err(text),
    }
}

/// The message used when the policy allows content only with redaction, but the redacted copy
/// cannot be substituted.
pub const NOT_REPLACED: &str = "Denied: the content must be redacted, but no usable redacted copy is available.";

/// Extracts the `content` field from an observation's arguments, as JSON text.
pub fn content_in(args: &str) -> Option<&str> {
    Some(JsonFields::of("args", args).ok()?.take("content")?.get())
}

#[cfg(test)]
mod tests {
    use nethical_protocol::action::Cost;

    use super::*;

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
    fn a_model_reads_the_content_its_redacted_copy_or_nothing() {
        let after = |ruling| readable(r#""key 123""#, ruling, "Denied.".to_owned());
        assert_eq!(after(Ruling::Go), Ok(r#""key 123""#.to_owned()));
        let redacted = Ruling::GoWith(r#"{"from":"external","content":"key [SECRET]"}"#.into());
        assert_eq!(after(redacted), Ok(r#""key [SECRET]""#.to_owned()));
        assert_eq!(after(Ruling::GoWith(r#"{"redacted":"[UNSCANNED]"}"#.into())), Err(NOT_REPLACED.to_owned()));
        assert_eq!(after(Ruling::Stop), Err("Denied.".to_owned()));
    }
}
