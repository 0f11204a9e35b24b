//! Reports of what an agent's model is shown: its user's words and the results of tools. The
//! cluster then knows if somebody else's words steer the agent.

use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::limits::ACTION_BYTES_MAX;

use super::{Capabilities, Ruling, ruling_for};
use crate::request::id;
use crate::request::json::check_object;

/// Bytes of one report. Longer content is reported in several parts.
const PART_BYTES_MAX: usize = ACTION_BYTES_MAX / 2;

/// Author of the content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The agent's user wrote it.
    User,
    /// It comes from a tool, a page, a mail.
    External,
    /// A server describes itself or what it offers, such as a tool.
    ToolDescription,
}

/// Returns the report of a JSON text that an agent's model is about to be shown. `about` names the
/// agent, its session and the source, and its context may tell of the call.
pub fn observations(about: &Action, from: Source, content: &str) -> Vec<Action> {
    let from = match from {
        Source::User => "user",
        Source::External => "external",
        Source::ToolDescription => "tool_description",
    };
    let context = if about.context_json.is_empty() { "{}" } else { about.context_json.as_str() };
    // A listener refuses some JSON, such as a field that comes twice. As a text, it is still
    // judged.
    let fits = content.len() <= PART_BYTES_MAX && check_object("args", &format!(r#"{{"content":{content}}}"#)).is_ok();
    let parts = if fits { vec![content.to_owned()] } else { parts(content) };
    let report = |part: String| {
        let id = id::resolve(None, None);
        Action {
            request_id: id.text,
            client_chosen: true,
            issued_at_ms: id.issued_at_ms,
            kind: ActionKind::Observation,
            args_json: format!(r#"{{"from":"{from}","content":{part}}}"#),
            context_json: context.to_owned(),
            ..about.clone()
        }
    };
    parts.into_iter().map(report).collect()
}

/// Returns the ruling on the answers to a report, and a text about it. One part that may not be
/// shown is enough. If the caller can change the content, [`Ruling::GoWith`] has the report's
/// arguments with another `content`.
pub fn ruling_for_observation(answers: &[ItemAnswer], can_change: bool) -> (Ruling, String) {
    let can = Capabilities { transform: can_change && answers.len() == 1, ..Capabilities::default() };
    let ruled = answers.iter().map(|answer| ruling_for(answer, &can));
    // A denial comes before a fault, and a fault before leave.
    let first = ruled.min_by_key(|(ruling, _)| (ruling.allows(), matches!(ruling, Ruling::Fault(_))));
    first.unwrap_or((Ruling::Go, String::new()))
}

/// Cuts a JSON text into JSON strings that fit a report.
fn parts(content: &str) -> Vec<String> {
    let mut rest = content;
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let mut end = rest.len().min(PART_BYTES_MAX / 2);
        while !rest.is_char_boundary(end) {
            end -= 1;
        }
        let (part, after) = rest.split_at(end);
        parts.push(serde_json::Value::from(part).to_string());
        rest = after;
    }
    parts
}

#[cfg(test)]
mod tests {
    use nethical_protocol::decision::Verdict;
    use nethical_protocol::error::{Code, Problem};

    use super::super::tests::decision;
    use super::*;

    #[test]
    fn long_content_is_reported_whole_in_parts_that_fit() {
        let content = format!("\"{}\"", "é\\n\\\"".repeat(120_000));
        let reports = observations(&Action::default(), Source::External, &content);
        assert!(reports.len() > 1 && reports.iter().all(|report| report.args_json.len() < ACTION_BYTES_MAX));
        let texts = reports.iter().map(|report| {
            let args: serde_json::Value = serde_json::from_str(&report.args_json).expect("JSON");
            args["content"].as_str().expect("a text").to_owned()
        });
        assert_eq!(texts.collect::<String>(), content);
    }

    #[test]
    fn content_that_a_listener_would_refuse_is_reported_as_a_text() {
        for content in [r#"{"a":1,"a":2}"#.to_owned(), "[".repeat(200) + &"]".repeat(200)] {
            let report = observations(&Action::default(), Source::External, &content).remove(0);
            let args: serde_json::Value = serde_json::from_str(&report.args_json).expect("JSON");
            assert_eq!(args["content"], content);
        }
    }

    #[test]
    fn one_part_that_may_not_be_shown_is_enough() {
        let answer = |verdict| ItemAnswer { request_id: "r".into(), result: Ok(decision(verdict)) };
        let of = |verdicts: &[Verdict]| {
            ruling_for_observation(&verdicts.iter().copied().map(answer).collect::<Vec<_>>(), true).0.allows()
        };
        assert!(of(&[]) && of(&[Verdict::Allow, Verdict::Allow]));
        assert!(!of(&[Verdict::Allow, Verdict::Block, Verdict::Allow]) && !of(&[Verdict::Escalate]));
        let lost = ItemAnswer { request_id: "r".into(), result: Err(Problem::new(Code::NoQuorum, "")) };
        assert!(matches!(ruling_for_observation(&[lost, answer(Verdict::Block)], true).0, Ruling::No { .. }));
    }
}
