//! The hook protocol of GitHub Copilot's CLI and cloud agent, based on the [hooks
//! reference](https://docs.github.com/en/copilot/reference/hooks-reference). The CLI was tested in
//! version 1.0.102, and the cloud agent has not been tested.
//!
//! A failed hook never stops Copilot, so every response has status 200. A hook can replace a
//! tool's result with `modifiedResult`, but not the error of a tool that failed.

use serde_json::{Value, json};

use nethical_cli::enforcement::hook::copilot_replacement;
use nethical_protocol::json::Json;

use super::super::ruling::{EnforcedDecision, Ruling};
use super::event::Event;
use super::{HookParams, HookProtocol, Inspection, parse_json};

pub(super) const PROTOCOL: HookProtocol = HookProtocol {
    path: "/hooks/copilot",
    default_agent: "copilot",
    can_wait_for_approval: false,
    shows_messages: false,
    can_replace_results: true,
    needs_status_200: true,
    usage_format: None,
    tool_call_response,
    observation_response,
};

fn tool_call_response(enforced: &EnforcedDecision, _: &HookParams) -> Json {
    match &enforced.ruling {
        Ruling::Go => parse_json("{}"),
        Ruling::GoWith(args) => parse_json(&format!(r#"{{"permissionDecision":"allow","modifiedArgs":{args}}}"#)),
        Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop | Ruling::Fault(_) => {
            Json::from_serializable(&json!({ "permissionDecision": "deny", "permissionDecisionReason": enforced.text }))
        }
    }
}

fn observation_response(event: &Event<'_>, inspection: Inspection<'_>) -> Json {
    let text = match inspection {
        Inspection::Unchanged { .. } | Inspection::Uninspected(_) => return parse_json("{}"),
        _ if event.tool_response.is_none() => return parse_json("{}"),
        Inspection::Withheld(explanation) => explanation.to_owned(),
        Inspection::Redacted { content, notice, .. } => {
            let result: Value = serde_json::from_str(content).unwrap_or_default();
            // The spelling of the field depends on that of the event's name in the settings.
            let text = result["text_result_for_llm"].as_str().or(result["textResultForLlm"].as_str());
            format!("{}\n\n{notice}", text.unwrap_or(content))
        }
    };
    Json::from_serializable(&copilot_replacement(&text))
}
