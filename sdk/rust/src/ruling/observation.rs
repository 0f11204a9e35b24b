//! Builds observations, which report content that an agent's model is about to read, such as user
//! prompts and tool results. The cluster uses them to detect prompt injection from untrusted
//! content.

use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::limits::ACTION_BYTES_MAX;

use super::{Capabilities, Ruling, ruling_for};
use crate::request::id;
use crate::request::json::check_object;

/// Maximum size of the content in one observation, in bytes. Longer content is split across several
/// observations.
const PART_BYTES_MAX: usize = ACTION_BYTES_MAX / 2;

/// The origin of observed content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The agent's user wrote the content.
    User,
    /// The content comes from an external source, such as a tool, a web page or an email.
    External,
    /// The content is a server's description of itself or of something that it offers, such as a
    /// tool.
    ToolDescription,
}

/// Returns the observations that report `content`, a JSON text that an agent's model is about to
/// read.
///
/// `about` identifies the agent, its session and the source of the content. Its context may
/// describe the call that produced the content.
pub fn observations(about: &Action, from: Source, content: &str) -> Vec<Action> {
    let from = match from {
        Source::User => "user",
        Source::External => "external",
        Source::ToolDescription => "tool_description",
    };
    let context = if about.context_json.is_empty() { "{}" } else { about.context_json.as_str() };
    // Nodes reject some JSON, such as objects with duplicate fields. Send such content as a string,
    // so that it is still inspected.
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

/// Returns the combined ruling for the parts of an observation, together with an explanation.
///
/// If any part is denied, all of the content is denied. If `can_change` is true and there is only
/// one part, the ruling may be [`Ruling::GoWith`]. That ruling contains the observation's
/// arguments, in which `content` has been replaced.
pub fn ruling_for_observation(answers: &[ItemAnswer], can_change: bool) -> (Ruling, String) {
    let can = Capabilities { transform: can_change && answers.len() == 1, ..Capabilities::default() };
    let ruled = answers.iter().map(|answer| ruling_for(answer, &can));
    // A denial takes precedence over an error, and an error takes precedence over an allow.
    let first = ruled.min_by_key(|(ruling, _)| (ruling.allows(), matches!(ruling, Ruling::Fault(_))));
    first.unwrap_or((Ruling::Go, String::new()))
}

/// Splits a JSON text into JSON string literals that each fit in one observation.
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
    fn long_content_is_split_into_parts_without_loss() {
        let content = format!("\"{}\"", "é\\n\\\"".repeat(120_000));
        let reports = observations(&Action::default(), Source::External, &content);
        assert!(reports.len() > 1 && reports.iter().all(|report| report.args_json.len() < ACTION_BYTES_MAX));
        let texts = reports.iter().map(|report| {
            let args: serde_json::Value = serde_json::from_str(&report.args_json).expect("JSON");
            args["content"].as_str().expect("a string").to_owned()
        });
        assert_eq!(texts.collect::<String>(), content);
    }

    #[test]
    fn content_that_a_listener_would_refuse_is_sent_as_a_string() {
        for content in [r#"{"a":1,"a":2}"#.to_owned(), "[".repeat(200) + &"]".repeat(200)] {
            let report = observations(&Action::default(), Source::External, &content).remove(0);
            let args: serde_json::Value = serde_json::from_str(&report.args_json).expect("JSON");
            assert_eq!(args["content"], content);
        }
    }

    #[test]
    fn one_denied_part_denies_the_whole_content() {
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
