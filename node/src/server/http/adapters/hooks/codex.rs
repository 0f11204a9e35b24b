//! Codex, by the schemas in its repository (`codex-rs/hooks/schema`), tried with 0.177.3.
//!
//! Its hooks are commands; ours is `nethical hook run`. Codex goes on as if there were no hook if it
//! does not know a field or a word of the answer, and it does not know `ask`. An answer is therefore
//! `{}`, or has exactly three fields.

use serde_json::json;

use nethical_protocol::json::Json;

use super::super::ruling::{EnforcedDecision, Ruling};
use super::event::Event;
use super::{Protocol, Setup, pass_or_withhold, raw};

pub(super) const PROTOCOL: Protocol =
    Protocol { path: "/hooks/codex", agent: "codex", waits: false, changes: true, needs_ok: false, before, after };

fn before(ruled: &EnforcedDecision, _: &Setup) -> Json {
    let event = "PreToolUse";
    match &ruled.ruling {
        Ruling::Go => raw("{}"),
        Ruling::GoWith(args) => raw(&format!(
            r#"{{"hookSpecificOutput":{{"hookEventName":"{event}","permissionDecision":"allow","updatedInput":{args}}}}}"#
        )),
        Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop | Ruling::Fault(_) => Json::of(&json!({
            "hookSpecificOutput": {
                "hookEventName": event,
                "permissionDecision": "deny",
                "permissionDecisionReason": ruled.text,
            }
        })),
    }
}

fn after(_: &Event<'_>, ruling: &Ruling, text: &str) -> Json {
    pass_or_withhold(ruling, text, "block")
}
