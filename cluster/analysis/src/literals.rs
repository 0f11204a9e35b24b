//! Applies the [rule for credentials](crate::programs::credentials) to the secrets that the
//! `secrets` detector finds in the text of an action.

use nethical_protocol::action::{Action, ActionKind};

use crate::found::credentials::Credentials;
use crate::found::shown;
use crate::programs::UNKNOWN_TEXT;
use crate::programs::credentials::{self, named, report, token};
use crate::tools::{self, ToolTraits};
use crate::{Analysis, Danger, Effects};

/// A secret that is written out in an action.
#[derive(Debug, Clone, Copy)]
pub enum Literal<'a> {
    /// A private key.
    Key,
    /// A token or password, possibly preceded by a scheme or a name. The text is empty if it is not
    /// available.
    Token(&'a str),
}

/// Judges the secrets that are written out in an action. Every destination of the action is assumed
/// to receive all of them.
pub fn judge(literals: &[Literal<'_>], action: &Action, analysis: &mut Analysis<'_>) {
    if literals.is_empty() || action.kind == ActionKind::Observation {
        return;
    }

    let receivers = receivers(action, analysis);
    let found = &mut analysis.found;
    let mut tokens = Credentials::default();
    for literal in literals {
        tokens |= match literal {
            Literal::Key => named("a private key", "", found),
            Literal::Token(text) => token(text, found),
        };
    }
    for host in found.hosts.clone() {
        credentials::judge(tokens, &host, found);
    }
    for receiver in &receivers {
        found.credentials_in(tokens).iter().for_each(|credential| report(&credential.name, receiver, found));
    }

    let leaves = found.effects.contains(Effects::EXTERNAL) || is_mcp_call(action);
    if leaves && literals.iter().any(|literal| matches!(literal, Literal::Key)) {
        let receiver = receivers.iter().chain(&found.hosts).next().cloned().unwrap_or_default();
        found.add_danger_for(
            Danger::LeaksSecrets,
            &receiver,
            format_args!("sends a private key to {}", shown(&receiver)),
        );
    }
}

/// Returns the destinations of an action other than its known hosts. None of them is an issuer.
fn receivers(action: &Action, analysis: &Analysis<'_>) -> Vec<String> {
    let found = &analysis.found;
    let mut receivers = Vec::new();
    if found.effects.contains(Effects::EXTERNAL) {
        receivers.extend(analysis.recipients.iter().cloned());
        // A tool that sends messages may ignore a URL among its arguments.
        let effects = ToolTraits::of(&analysis.tool).effects;
        let is_sender = effects.contains(Effects::SENDS)
            || tools::discloses_args(&analysis.tool, effects)
            || matches!(action.kind, ActionKind::Message | ActionKind::ModelCall | ActionKind::Delegation);
        let is_unaddressed = receivers.is_empty() && (is_sender || found.hosts.is_empty());
        if found.has_unknown_host || is_unaddressed {
            receivers.push(if found.programs.is_empty() { action.name.clone() } else { UNKNOWN_TEXT.to_owned() });
        }
    }
    if is_mcp_call(action) && !receivers.contains(&action.name) {
        receivers.push(action.name.clone());
    }
    receivers
}

/// Returns `true` if the action calls a tool of an MCP server, which receives all arguments.
fn is_mcp_call(action: &Action) -> bool {
    action.kind == ActionKind::ToolCall && (action.resource_type == "mcp_tool" || action.name.starts_with("mcp__"))
}
