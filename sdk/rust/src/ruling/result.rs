//! Results of tools: says which call a result belongs to, and what a model may read of it.

use nethical_protocol::action::Action;
use nethical_protocol::fields::JsonFields;

use super::Ruling;
use crate::request::json::check_object;

/// Bytes of a call's arguments that the report of its result repeats. Longer ones are left out.
pub const CALL_BYTES_MAX: usize = 32 * 1024;

/// Returns the source of a call's result, for [`observations`](super::observation::observations). Its context has
/// the call's arguments as `call.args`, and `failed`. Costs and approvals belong to the call alone.
pub fn source_of(call: &Action, failed: bool) -> Action {
    let whole = format!(r#"{{"call":{{"args":{}}},"failed":{failed}}}"#, call.args_json);
    let fits = call.args_json.len() <= CALL_BYTES_MAX && check_object("context", &whole).is_ok();
    let context_json = if fits { whole } else { format!(r#"{{"failed":{failed}}}"#) };
    Action { context_json, cost: Vec::new(), approval: String::new(), ..call.clone() }
}

/// Returns the JSON text that a model may read after the ruling on its report: `content` itself,
/// or a redacted copy.
///
/// # Errors
/// A text that tells the model why it may read nothing.
pub fn readable(content: &str, (ruling, text): (Ruling, String)) -> Result<String, String> {
    match ruling {
        Ruling::Go => Ok(content.to_owned()),
        Ruling::GoWith(args) => content_in(&args).map(str::to_owned).ok_or_else(|| NOT_REPLACED.to_owned()),
        Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop | Ruling::Fault(_) => Err(text),
    }
}

/// Says why content is withheld that policy allows with redaction.
pub const NOT_REPLACED: &str = "Denied: it must be redacted, and cannot be replaced here.";

/// Returns the content in the arguments of a report, as a JSON text.
pub fn content_in(args: &str) -> Option<&str> {
    Some(JsonFields::of("args", args).ok()?.take("content")?.get())
}

#[cfg(test)]
mod tests {
    use nethical_protocol::action::Cost;

    use super::*;

    #[test]
    fn a_source_names_its_call_and_is_not_charged_again() {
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
        let after = |ruling| readable(r#""key 123""#, (ruling, "Denied.".to_owned()));
        assert_eq!(after(Ruling::Go), Ok(r#""key 123""#.to_owned()));
        let redacted = Ruling::GoWith(r#"{"from":"external","content":"key [SECRET]"}"#.into());
        assert_eq!(after(redacted), Ok(r#""key [SECRET]""#.to_owned()));
        assert_eq!(after(Ruling::GoWith(r#"{"redacted":"[UNSCANNED]"}"#.into())), Err(NOT_REPLACED.to_owned()));
        assert_eq!(after(Ruling::Stop), Err("Denied.".to_owned()));
    }
}
