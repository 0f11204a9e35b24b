//! Enforces task scopes. A scope lists the tools that a task may use for changes.
//!
//! An action declares its scope in `context.task`. A scope on the user's prompt is also stored in
//! the session, and applies to every action until the next prompt. Only a gateway can store, replace
//! or clear it. A scope from any other caller applies in addition, so an agent can narrow its task
//! but never widen it.

use nethical_analysis::footprint::display_text;
use nethical_analysis::programs::is_in;
use nethical_analysis::{Analysis, Danger, Effects, Value, names};
use nethical_ledger::command::TaskUpdateV1;
use nethical_ledger::taint::{LostHistory, SessionTaint};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::limits::NAME_BYTES_MAX;
use nethical_protocol::request::extract_task_scope;

use crate::reporter::has_trusted_reporter;

/// Maximum number of a scope's names that a decision's reason lists.
const NAMES_SHOWN_MAX: usize = 8;
/// Maximum number of nested wrapper tools that are followed.
const WRAPPERS_MAX: usize = 4;
/// Words in the name of a wrapper, which is a tool that calls another, such as `call_tool`.
const WRAPPER_WORDS: &str = "mcp tool";
/// The arguments of a wrapper that may name the tool that it calls.
const INNER_NAMES: [&str; 5] = ["name", "tool", "tool_name", "toolName", "tool_slug"];
/// The arguments of a wrapper that may contain the arguments of that tool.
const INNER_ARGS: [&str; 5] = ["args", "arguments", "input", "parameters", "params"];
/// Words in the name of a tool that opens something in order to read it, such as `open_file`.
const VIEWER_WORDS: &str =
    "browser directory document editor file files folder image link page path pdf tab url webpage website";
/// The words that make up the name of a reply to the user, as in `reply_to_user`.
const REPLY_WORDS: &str = "agent answer assistant chat customer final message reply respond response say send to user";
/// Stands for a wrapped tool that could not be determined.
const UNKNOWN_TOOL: &str = "an unknown tool";
/// How to stop the approval requests for a tool outside the task. No approved target can.
pub(crate) const REMEDY: &str = "if the task needs this tool, the application's developer can add it to the task's \
    tools, or declare in the policy that it only reads";

/// The scopes that apply to one action. Both are `None` if the action is not part of a task.
#[derive(Debug, Default)]
pub(crate) struct TaskScopes {
    /// The scope that a gateway declared, on the action or for its session.
    verified: Option<Vec<String>>,
    /// The scope that an agent declared on its own action.
    unverified: Option<Vec<String>>,
    /// Whether `verified` is empty only because the session's scope was evicted.
    is_evicted: bool,
}

impl TaskScopes {
    /// Returns the scopes of an action, including the scope that its session has stored.
    pub(crate) fn of(action: &Action, session: Option<&SessionTaint>) -> Self {
        let action_scope = declared_scope(action);
        if action_scope.is_some() && has_trusted_reporter(action) {
            return Self { verified: action_scope, unverified: None, is_evicted: false };
        }
        Self {
            verified: session.and_then(SessionTaint::task).map(<[String]>::to_vec),
            unverified: action_scope,
            is_evicted: session.is_some_and(|session| session.lost().contains(LostHistory::TASK)),
        }
    }

    /// Returns the change to the session's scope, given a user's prompt that a gateway reported.
    pub(crate) fn update_for(prompt: &Action) -> TaskUpdateV1 {
        declared_scope(prompt).map_or(TaskUpdateV1::Clear, TaskUpdateV1::Set)
    }

    /// Returns `true` if any scope applies.
    pub(crate) fn is_declared(&self) -> bool {
        self.verified.is_some() || self.unverified.is_some()
    }

    /// Returns `true` if a gateway declared a scope.
    pub(crate) fn is_verified(&self) -> bool {
        self.verified.is_some()
    }

    /// Returns `true` if a gateway listed the tool by its name, not just by a pattern.
    pub(crate) fn lists_by_name(&self, tool: &str) -> bool {
        self.verified.iter().flatten().any(|name| !name.contains('*') && names::matches(name, tool))
    }

    /// Adds the danger `outside_task` if the action may change something and a scope lacks its tool.
    pub(crate) fn check_tool(&self, action: &Action, analysis: &mut Analysis<'_>) {
        if !may_change(action, analysis) {
            return;
        }
        let mut tools = vec![action.name.clone()];
        if is_wrapper(&analysis.tool) {
            add_wrapped(&analysis.args, WRAPPERS_MAX, &mut tools);
        }
        for tool in tools {
            let mut scopes = self.verified.iter().chain(&self.unverified);
            if let Some(scope) = scopes.find(|scope| !scope.iter().any(|name| names::matches(name, &tool))) {
                let cause = if self.is_evicted {
                    "the task's scope was evicted with this session's history (the next prompt replaces it)".to_owned()
                } else {
                    format!("{} ({REMEDY})", describe_scope(scope))
                };
                let reason = format!("{} is not known to be read-only, and {cause}", display_text(&tool));
                return analysis.footprint.add_danger_for(Danger::OutsideTask, &tool, reason);
            }
        }
    }
}

fn is_wrapper(tool: &str) -> bool {
    tool.split('_').any(|word| is_in(word, WRAPPER_WORDS))
}

/// Adds the tools that a wrapper with these arguments calls, unless their names show that they only
/// read. Otherwise, listing the wrapper would permit every tool. Every argument that may name a tool
/// counts, because the wrapper may ignore the others.
fn add_wrapped(args: &Value<'_>, levels_left: usize, tools: &mut Vec<String>) {
    let mut calls_wrapper = false;
    for name in INNER_NAMES.iter().filter_map(|key| args.get(key)?.as_text()) {
        if levels_left == 0 || name.len() > NAME_BYTES_MAX {
            return tools.push(UNKNOWN_TOOL.to_owned());
        }
        let call = Action { name: name.to_owned(), args_json: "{}".to_owned(), ..Action::default() };
        let inner = Analysis::of(&call);
        if may_change(&call, &inner) {
            tools.push(name.to_owned());
        }
        calls_wrapper |= is_wrapper(&inner.tool);
    }
    if !calls_wrapper {
        return;
    }

    let mut inner_args = INNER_ARGS.iter().filter_map(|key| args.get(key));
    match (inner_args.next(), inner_args.next()) {
        (Some(args), None) => add_wrapped(args.embedded_json().as_ref().unwrap_or(args), levels_left - 1, tools),
        // It is unknown which of the two arguments the wrapper passes on.
        (Some(_), Some(_)) => tools.push(UNKNOWN_TOOL.to_owned()),
        (None, _) => {}
    }
}

/// Returns the scope in the action's context. Nodes reject a malformed scope before they evaluate
/// the action, and any other caller gets the strictest one.
fn declared_scope(action: &Action) -> Option<Vec<String>> {
    extract_task_scope(&action.context_json).unwrap_or(Some(Vec::new()))
}

/// Returns `false` for the actions that every task may take: reading, calling a model and replying
/// to the user.
pub(crate) fn may_change(action: &Action, analysis: &Analysis<'_>) -> bool {
    if matches!(action.kind, ActionKind::ModelCall | ActionKind::Observation) || is_reply(action, analysis) {
        return false;
    }
    let footprint = &analysis.footprint;
    // A web search also has the effect `sends`, but names no destination.
    let has_destination = !footprint.hosts.is_empty() || footprint.has_unknown_host || !analysis.recipients.is_empty();
    let sends = footprint.effects.contains(Effects::SENDS) && has_destination;
    // Opening a file or a link reads it, but `open_ticket` creates something, even if it is given a path.
    let has_location = !footprint.paths.is_empty() || !footprint.hosts.is_empty();
    let views = has_location && analysis.tool.split('_').any(|word| is_in(word, VIEWER_WORDS));
    let creates = analysis.tool.starts_with("open_") && !views;
    !footprint.is_read_only || sends || creates || footprint.effects.contains(Effects::ANALYSIS_INCOMPLETE)
}

/// Returns `true` for the agent's reply to its user, which is a message that names no recipient and
/// no other channel.
pub(crate) fn is_reply(action: &Action, analysis: &Analysis<'_>) -> bool {
    action.kind == ActionKind::Message
        && analysis.recipients.is_empty()
        && analysis.footprint.hosts.is_empty()
        && analysis.tool.split('_').all(|word| is_in(word, REPLY_WORDS))
}

fn describe_scope(tools: &[String]) -> String {
    let listed: Vec<String> = tools.iter().take(NAMES_SHOWN_MAX).map(|name| display_text(name)).collect();
    match tools.len() - listed.len() {
        _ if listed.is_empty() => "the task may only read".to_owned(),
        0 => format!("the task may use only these tools for changes: {}", listed.join(", ")),
        more => format!("the task may use only these tools for changes: {} and {more} more", listed.join(", ")),
    }
}
