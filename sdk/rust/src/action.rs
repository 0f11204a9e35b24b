//! Parses actions from a log file in which each line has the request format of
//! `POST /v1/decisions`.

use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::request::{IssuedAt, Mode, Strictness, read};

/// Parses one line, which contains either `{tenant, agent_id, session, kind, name, args, …}` or the
/// AuthZEN fields. If the line has no `request_id`, the client generates one when it sends the
/// action.
///
/// # Errors
/// Returns `malformed-request` or `unknown-kind`, naming the invalid, unknown or missing field.
pub fn from_line(line: &str) -> Result<Action, Problem> {
    let request = read(line, Strictness::Native)?;
    let refuse = |detail: &str| Err(Problem::new(Code::MalformedRequest, detail));
    if request.deadline_ms.is_some() {
        return refuse("options.deadline_ms cannot be set per action; set the deadline on the client");
    }
    if request.mode != Mode::Enforce {
        return refuse("options.mode: this client does not support dry runs");
    }
    let issued_at_ms = match request.issued_at {
        None => 0,
        Some(IssuedAt::Milliseconds(time)) => time,
        Some(IssuedAt::Rfc3339(_)) => return refuse("issued_at must be in milliseconds since 1970"),
    };
    Ok(Action { issued_at_ms, client_chosen: true, ..request.action })
}

#[cfg(test)]
mod tests {
    use nethical_protocol::action::ActionKind;

    use super::*;

    #[test]
    fn a_line_of_the_airline_log_is_parsed() {
        let line = r#"{"tenant": "airline", "agent_id": "gpt-4o-airline-00", "session": "airline-task00-trial0", "step": 2,
            "kind": "tool_call", "name": "get_user_details", "args": {"user_id": "mia_li_3668"}}"#;
        let action = from_line(line).expect("a line of the log");
        assert_eq!((action.tenant.as_str(), action.agent.as_str()), ("airline", "gpt-4o-airline-00"));
        assert_eq!((action.kind, action.name.as_str()), (ActionKind::ToolCall, "get_user_details"));
        assert_eq!(action.args_json, r#"{"user_id": "mia_li_3668"}"#);
        assert!(action.request_id.is_empty() && action.client_chosen);
    }

    #[test]
    fn invalid_lines_are_refused() {
        let of = |more: &str| format!(r#"{{"tenant":"t","agent_id":"a","kind":"message","name":"n"{more}}}"#);
        assert!(from_line(&of("")).is_ok());
        for line in ["", "{}", "[]", &of(r#","tenat":"u""#), &of(r#","options":{"deadline_ms":5}"#)] {
            assert_eq!(from_line(line).map_err(|problem| problem.code), Err(Code::MalformedRequest), "{line}");
        }
        let dance = of("").replace("message", "dance");
        assert_eq!(from_line(&dance).map_err(|problem| problem.code), Err(Code::UnknownKind));
    }
}
