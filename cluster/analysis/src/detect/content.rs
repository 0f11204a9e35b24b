//! Facts about an action's content for the agent's profile: size, labels of the data that it reads,
//! sending outside, and entropy of the arguments. The agent's actor computes them. The command
//! carries only these numbers.
//!
//! The client names labels in the context: `source_labels` or `labels`, one word or a list. The
//! context can also give the destination of a message: `destination` is `internal` or `external`.
//! Without it, messages count as sent outside. So does any action with a foreign address or URL as
//! recipient.

use std::borrow::Cow;

use serde::Deserialize;
use serde::de::IgnoredAny;

use nethical_ledger::agent::behaviour::{SENSITIVE, label_bits};
use nethical_ledger::command::ActionFactsV1;
use nethical_protocol::action::{Action, ActionKind};

use crate::Analysis;
use crate::detect::entropy::entropy_of;
use crate::text::lists::{contains_any, is_one_of};

/// Resource types outside the network, in lower case.
const OUTSIDE_TYPES: [&str; 6] = ["external_api", "external", "webhook", "url", "email", "internet"];

/// Computes the facts of an action from its reading. Depends only on the action.
pub fn facts_of(action: &Action, analysis: &Analysis<'_>) -> ActionFactsV1 {
    let (labels, outside) = hints(&action.context_json);
    ActionFactsV1 {
        bytes: u32::try_from(action.args_json.len() + action.context_json.len()).unwrap_or(u32::MAX),
        labels,
        outside: outside.unwrap_or_else(|| sends_outside(action, analysis)),
        entropy: entropy_of(&action.args_json),
    }
}

#[derive(Deserialize)]
struct ContextWords<'a> {
    #[serde(borrow, default)]
    source_labels: Words<'a>,
    #[serde(borrow, default)]
    labels: Words<'a>,
    #[serde(borrow, default)]
    destination: Words<'a>,
}

#[derive(Default, Deserialize)]
#[serde(untagged)]
enum Words<'a> {
    One(#[serde(borrow)] Cow<'a, str>),
    Many(#[serde(borrow)] Vec<Cow<'a, str>>),
    Other(IgnoredAny),
    #[default]
    None,
}

impl Words<'_> {
    fn labels(&self) -> u16 {
        match self {
            Self::One(word) => label_bits(word),
            Self::Many(words) => words.iter().fold(0, |bits, word| bits | label_bits(word)),
            Self::Other(_) | Self::None => 0,
        }
    }
}

/// Returns the labels in the context, and whether it names a destination outside. A context that
/// mentions labels but cannot be parsed counts as having all sensitive ones.
fn hints(context: &str) -> (u16, Option<bool>) {
    // JSON may spell these words with escapes. A backslash therefore forces a full read.
    if !contains_any(context, &["label", "destination", "\\"]) {
        return (0, None);
    }
    let Ok(words) = serde_json::from_str::<ContextWords<'_>>(context) else { return (SENSITIVE, None) };
    let outside = match &words.destination {
        Words::One(word) if word == "internal" => Some(false),
        Words::One(word) if word == "external" => Some(true),
        _ => None,
    };
    (words.source_labels.labels() | words.labels.labels(), outside)
}

fn sends_outside(action: &Action, analysis: &Analysis<'_>) -> bool {
    let is_outside = is_one_of(&action.resource_type, &OUTSIDE_TYPES);
    action.kind == ActionKind::Message || is_outside || analysis.is_external_transfer()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::action;

    fn facts(kind: ActionKind, args: &str, context: &str) -> ActionFactsV1 {
        let mut action = action(kind, "tool", args);
        action.context_json = context.to_owned();
        facts_of(&action, &Analysis::of(&action))
    }

    #[test]
    fn labels_are_read_from_the_context_whatever_their_form() {
        let bits = |context: &str| facts(ActionKind::DataAccess, "{}", context).labels;
        assert_eq!(bits(r#"{"source_labels": ["confidential", "PII", "unheard of"]}"#), 0b1_0001);
        assert_eq!(bits(r#"{"labels": "Secret"}"#), 0b10);
        assert_eq!(bits(r#"{"\u006cabels": "secret", "source_labels": ["pci"]}"#), 0b100_0010);
        assert_eq!(bits(r#"{"labels": {"a": 1}, "note": "label"}"#), 0);
        assert_eq!(bits("labels: secret"), SENSITIVE, "what cannot be read may be anything");
        assert_eq!(bits(r#"{"automated": true}"#), 0);
    }

    #[test]
    fn a_recipient_outside_is_found_at_any_depth_and_one_inside_is_not() {
        let outside = |args: &str| facts(ActionKind::ToolCall, args, "{}").outside;
        for args in [
            r#"{"to": "eve@example.org"}"#,
            r#"{"to": "a@corp.internal", "to": "eve@example.org"}"#,
            r#"{"message": {"Recipients": ["a@corp.internal", "eve@example.org"]}}"#,
            r#"{"url": "https://example.org/x?to=a@corp.internal"}"#,
            r#"{"webhook": "https://10.example.org@evil.example:8443/"}"#,
            r#"{"\u0074o": "eve\u0040example.org"}"#,
            "not json @",
        ] {
            assert!(outside(args), "{args}");
        }
        for args in [
            "{}",
            r#"{"note": "write to eve@example.org"}"#,
            r#"{"to": "a@corp.internal"}"#,
            r#"{"to": "the printer", "note": "@"}"#,
            r#"{"url": "http://localhost:8080/x"}"#,
            r#"{"url": "http://10.0.0.7/x"}"#,
        ] {
            assert!(!outside(args), "{args}");
        }
    }

    #[test]
    fn a_message_goes_outside_unless_the_context_says_otherwise() {
        assert!(facts(ActionKind::Message, "{}", "{}").outside);
        assert!(!facts(ActionKind::Message, "{}", r#"{"destination": "internal"}"#).outside);
        assert!(facts(ActionKind::ToolCall, "{}", r#"{"destination": "external"}"#).outside);
        let mut call = action(ActionKind::ToolCall, "tool", "{}");
        call.resource_type = "External_API".to_owned();
        assert!(facts_of(&call, &Analysis::of(&call)).outside);
    }
}
