//! Applies the [rule for credentials](crate::programs::credentials) to the secrets that the
//! `secrets` detector finds in the text of an action.

use nethical_protocol::action::{Action, ActionKind};

use crate::found::credentials::Credentials;
use crate::found::shown;
use crate::hosts::is_url;
use crate::programs::credentials::{self, anonymous, report, token, value_of};
use crate::programs::{UNKNOWN_TEXT, is_in};
use crate::text::normalise::{Form, Normalised};
use crate::tools::{self, ToolTraits};
use crate::{Analysis, Danger, Effects, Value, names};

/// Maximum number of arguments that may authenticate one call.
const LOGINS_MAX: usize = 4;
/// Words in a tool's name that indicate that a credential is the subject of the call.
const SUBJECTS: &str = "credential key login passcode password secret token";

/// A secret that is written out in an action.
#[derive(Debug, Clone, Copy)]
pub enum Literal<'a> {
    /// A private key.
    Key,
    /// A token or password, possibly preceded by a scheme or a name. The text is empty if it is not
    /// available.
    Token(&'a str),
    /// Like [`Self::Token`], for a secret that does not have the format of a vendor's token.
    Generic(&'a str),
}

/// Judges the secrets that are written out in an action. Every destination of the action is assumed
/// to receive all of them, except that a credential that authenticates a call to a tool does not
/// reach the recipients of the tool's message.
pub fn judge(literals: &[Literal<'_>], action: &Action, analysis: &mut Analysis<'_>) {
    if literals.is_empty() || action.kind == ActionKind::Observation {
        return;
    }

    let receivers = receivers(action, analysis);
    let logins = logins(action, analysis);
    let found = &mut analysis.found;
    let mut tokens = Credentials::default();
    let mut in_message = Credentials::default();
    let mut posted = Credentials::default();
    for literal in literals {
        let credential = match literal {
            Literal::Key => anonymous("a private key", "", found),
            Literal::Token(text) | Literal::Generic(text) => {
                let credential = token(text, found);
                if found.request_bodies.contains(value_of(text)) {
                    posted |= credential;
                }
                credential
            }
        };
        let is_login = matches!(literal, Literal::Generic(text) if logins.iter().any(|login| login == value_of(text)));
        tokens |= credential;
        if !is_login || found.credentials_in(credential).iter().any(|known| !known.hosts.is_empty()) {
            in_message |= credential;
        }
    }
    let posted = credentials::in_body(posted, found);
    for host in found.hosts.clone() {
        credentials::judge(tokens | posted, &host, found);
    }
    for receiver in &receivers {
        let is_server = is_url(receiver) || *receiver == action.name && (is_mcp_call(action) || found.has_unknown_host);
        let sent = if is_server { tokens } else { in_message };
        found.credentials_in(sent).iter().for_each(|credential| report(credential, receiver, found));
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

/// Returns the values that authenticate a call to a tool other than a command or a file operation.
/// Each is the whole of a top-level argument such as `api_key`, and occurs in no other argument.
fn logins(action: &Action, analysis: &Analysis<'_>) -> Vec<String> {
    let Value::Map(fields) = &analysis.args else { return Vec::new() };
    let is_local = !analysis.found.programs.is_empty() || !analysis.found.directory.is_empty();
    let is_subject = analysis.tool.split('_').any(|word| is_in(word.trim_end_matches('s'), SUBJECTS));
    if action.kind != ActionKind::ToolCall || is_local || is_subject {
        return Vec::new();
    }

    let decoded = Normalised::of(&action.args_json, Form::Json);
    fields
        .iter()
        .filter(|(name, _)| credentials::is_variable(&names::words(name).to_ascii_uppercase()))
        .filter_map(|(_, value)| value.text())
        .take(LOGINS_MAX)
        .filter(|value| decoded.text().matches(*value).take(2).count() == 1)
        .map(str::to_owned)
        .collect()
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
