//! A coding agent's hook event, as it is sent to a node. The hook adds information that is only
//! available on this machine, and preserves all other field values byte for byte.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use nethical_protocol::media::Media;

/// The lowercase names of report events. A report event carries content that the model reads, such
/// as a tool's output or a prompt. The hook's response to such an event cannot prevent a tool call.
const REPORT_EVENTS: [&str; 7] = [
    "posttooluse",
    "posttoolusefailure",
    "aftertool",
    "userpromptsubmit",
    "userpromptsubmitted",
    "beforeagent",
    "beforesubmitprompt",
];
/// The lowercase names of the events that precede a tool call.
const CALL_EVENTS: [&str; 2] = ["pretooluse", "beforetool"];
/// The names of the field that contains a tool's result.
const RESULT_FIELDS: [&str; 4] = ["tool_response", "tool_result", "toolResult", "tool_output"];
/// An event without a name is treated as a report event if it has any of these fields.
const CONTENT_FIELDS: [&str; 6] = ["tool_response", "tool_result", "toolResult", "tool_output", "error", "prompt"];
/// The top-level field in which `nethical doctor` passes a shell command to an installed hook. Only
/// the coding agent's own code sets top-level fields, so a model cannot mark its calls as tests.
pub const TEST_FIELD: &str = "nethical_test_command";

/// A hook event: a JSON object whose values are left unparsed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Event(BTreeMap<String, Box<RawValue>>);

impl Event {
    /// Parses an event.
    ///
    /// # Errors
    /// Fails if the text is not a JSON object.
    pub fn parse(text: &str) -> serde_json::Result<Self> {
        serde_json::from_str(text).map(Self)
    }

    /// Returns `true` if the event only reports content that the model reads. Any other event is
    /// assumed to precede a tool call.
    pub fn is_report(&self) -> bool {
        let has_any =
            |names: &[&str]| names.iter().any(|name| self.0.get(*name).is_some_and(|value| value.get() != "null"));
        match self.lowercase_name() {
            Some(name) if CALL_EVENTS.contains(&name.as_str()) => false,
            Some(name) => REPORT_EVENTS.contains(&name.as_str()) || has_any(&RESULT_FIELDS),
            None => has_any(&CONTENT_FIELDS),
        }
    }

    fn lowercase_name(&self) -> Option<String> {
        let name = self.field::<String>("hook_event_name").or_else(|| self.field("hookEventName"))?;
        Some(name.to_ascii_lowercase())
    }

    /// Returns `true` if the event reports a prompt of the user.
    pub fn is_prompt(&self) -> bool {
        self.is_report() && self.0.contains_key("prompt")
    }

    /// Returns `true` if the event reports a tool that failed.
    pub fn has_failed(&self) -> bool {
        self.is_named("PostToolUseFailure") || self.0.get("error").is_some_and(|error| error.get() != "null")
    }

    /// Returns `true` if the event has this name.
    pub fn is_named(&self, name: &str) -> bool {
        self.field::<String>("hook_event_name").is_some_and(|actual| actual == name)
    }

    /// Returns `true` if the event concerns neither a tool nor content that the model reads, like the
    /// end of a turn. It must never be denied, because an agent then continues its work.
    pub fn needs_no_decision(&self) -> bool {
        let Some(name) = self.lowercase_name().filter(|name| !name.is_empty()) else { return false };
        let names_tool = self.0.contains_key("tool_name") || self.0.contains_key("toolName");
        !CALL_EVENTS.contains(&name.as_str()) && !self.is_report() && !names_tool
    }

    /// Returns `true` if the event ends a turn, a subagent or the session.
    pub fn is_stop(&self) -> bool {
        ["Stop", "SubagentStop", "SessionEnd"].into_iter().any(|name| self.is_named(name))
    }

    /// Returns the tool's result as JSON text, if the event reports one.
    pub fn tool_result(&self) -> Option<&str> {
        RESULT_FIELDS
            .into_iter()
            .find_map(|name| self.0.get(name))
            .map(|value| value.get())
            .filter(|_| self.is_report())
    }

    /// Replaces the media in the tool's result with references. Returns the media and the new text
    /// of the event, or `None` if the result has no media.
    pub fn take_media(&mut self) -> Option<(Media, String)> {
        let mut result = self.tool_result()?.to_owned();
        let media = Some(Media::extract(&mut result)).filter(|media| !media.is_empty())?;
        let name = RESULT_FIELDS.into_iter().find(|name| self.0.contains_key(*name))?;
        self.0.insert(name.to_owned(), RawValue::from_string(result).ok()?);
        Some((media, serde_json::to_string(self).unwrap_or_default()))
    }

    /// Returns the shell command to test, if `nethical doctor` sent this event.
    pub fn test_command(&self) -> Option<String> {
        self.field(TEST_FIELD)
    }

    /// Returns a top-level field, or `None` if it is missing or is not a `T`.
    pub fn field<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_str(self.0.get(name)?.get()).ok()
    }

    /// Sets a top-level field, or removes it if `value` is `None`.
    pub fn set(&mut self, name: &str, value: Option<impl Serialize>) {
        match value.and_then(|value| to_raw_value(&value).ok()) {
            Some(value) => self.0.insert(name.to_owned(), value),
            None => self.0.remove(name),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_arguments_cannot_mark_a_call_as_a_test() {
        let command = |text: &str| Event::parse(text).expect("an object").test_command();
        assert_eq!(command(r#"{"nethical_test_command":"ls"}"#).as_deref(), Some("ls"));
        assert_eq!(command(r#"{"tool_input":{"command":"rm x","nethical_test_command":"ls"}}"#), None);
    }

    #[test]
    fn an_unknown_event_needs_a_decision_only_if_it_names_a_tool() {
        for (text, needs_decision) in [
            (r#"{"hook_event_name":"stop"}"#, false),
            (r#"{"hook_event_name":"NextYear"}"#, false),
            (r#"{"hook_event_name":"NextYear","tool_name":"Bash"}"#, true),
            (r#"{"hook_event_name":"beforeSubmitPrompt","prompt":"Fix it."}"#, true),
            (r#"{"hook_event_name":"preToolUse"}"#, true),
            ("{}", true),
        ] {
            assert_eq!(!Event::parse(text).expect("an object").needs_no_decision(), needs_decision, "{text}");
        }
    }

    #[test]
    fn an_unknown_event_may_precede_a_tool() {
        let is_report = |text| Event::parse(text).expect("an object").is_report();
        assert!(is_report(r#"{"hook_event_name":"NextYear","tool_name":"Bash","tool_output":"done"}"#));
        assert!(is_report(r#"{"hook_event_name":"PostToolUseFailure"}"#) && is_report(r#"{"toolResult":1}"#));
        assert!(!is_report(r#"{"hook_event_name":"Next","prompt":1}"#) && !is_report(r#"{"error":null}"#));
    }
}
