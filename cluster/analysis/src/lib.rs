//! Static analysis of actions. It determines which programs an action runs, what they operate on,
//! and what data leaves the host.
//!
//! [`Analysis::of`] runs once per action. Detectors, policies, limits and the audit trail share the
//! result, so they all interpret the action in the same way. The analysis is a pure function, and
//! its work is limited by [`fuel`]. Anything that cannot be analysed is reported as
//! [`Effects::ANALYSIS_INCOMPLETE`] and is never assumed to be harmless.

pub mod amounts;
pub mod args;
mod code;
pub mod detect;
pub mod disk_scripts;
mod effects;
pub mod environment;
mod files;
pub mod footprint;
pub mod fuel;
pub mod glob;
pub mod hosts;
pub mod knowledge;
mod languages;
pub mod literals;
pub mod local;
mod memo;
pub mod names;
pub mod paths;
mod powershell;
mod program_tools;
pub mod programs;
pub mod reach;
mod recipients;
mod sandbox;
pub mod shell;
pub mod shell_call;
mod sql;
pub mod summary;
pub mod text;
mod tools;
pub mod url_path;
mod value;
mod walk;
mod word;
mod written_scripts;

#[cfg(test)]
mod tests;

use nethical_protocol::action::{Action, ActionKind};

pub use effects::Effects;
pub use environment::Environment;
pub use footprint::{Footprint, Package};
pub use memo::Memo;
pub use nethical_protocol::danger::{self, Danger, Finding};
pub use value::Value;
pub use walk::workspace_of;
pub use written_scripts::state_after_edit;

use args::Role;
use footprint::LIST_ENTRIES_MAX;
use fuel::Fuel;
use hosts::{Host, HostScope};
use knowledge::Knowledge;
use local::{LocalFactMode, LocalFactQueries};
use programs::Flow;
use tools::ToolTraits;
use walk::Walk;

use crate::text::lists::starts_with_any;

/// The name of the `lifecycle` action that the MCP proxy (`nethical guard`) submits when an MCP
/// server's tool definitions have changed.
pub const CHANGE_TOOLS: &str = "change_mcp_tools";

/// The tools of coding agents that search the content of all files in a directory.
const SEARCH_TOOLS: [&str; 3] = ["grep", "grep_search", "search_file_content"];

/// The built-in tool of Claude Code that shows local files to the user, which is not an upload.
const SHOW_FILE_TOOL: &str = "send_user_file";

/// Fuel cost of starting an analyser, in addition to the cost of its input.
const TEXT_COST: usize = 64;

/// What an action does, inferred from its name, kind, resource and arguments.
#[derive(Debug, Clone, PartialEq)]
pub struct Analysis<'a> {
    /// The tool's canonical name, for example `pay_invoice` for `mcp__books__Pay-Invoice`.
    pub tool: String,
    /// The parsed arguments. Strings that contain JSON remain strings, and can be parsed with
    /// [`Value::embedded_json`].
    pub args: Value<'a>,
    /// The action's effects, dangers, programs, paths and hosts.
    pub footprint: Footprint,
    /// The addresses, accounts and channels to which the action sends messages, files or money, or
    /// grants permissions. All are in lower case.
    pub recipients: Vec<String>,
    /// The largest amount of money in the arguments, rounded up to whole currency units, or 0 if
    /// there is none.
    pub amount: u64,
    /// Whether a danger was found inside encoded text, such as base64.
    pub has_encoded_danger: bool,
    /// For each policy condition on the session's history, such as `context.called.TOOL`, the tools
    /// for which that condition is true.
    pub history_matches: QueriedTools,
    /// The earlier results that policies read in `context.results`, as a JSON object. Empty if there are none.
    pub results_json: String,
    /// The external detector's result, or `None` if no such detector covers the action.
    pub external_scan: Option<detect::external::ExternalScan>,
}

/// The tool names that policies use in conditions on the session's history, such as `lookup` in
/// `context.called.lookup`. The names are spelled as in the policies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QueriedTools {
    /// Tools named in `context.recipients_from.TOOL`. That condition is true if all of the action's
    /// recipients appeared in earlier results of the tool in this session.
    pub recipients_from: Vec<String>,
    /// Tools named in `context.called.TOOL`. That condition is true if the agent has already
    /// requested a call to the tool in this session.
    pub called: Vec<String>,
    /// Tools named in `context.succeeded.TOOL`. That condition is true if a call to the tool was allowed in
    /// this session, and a gateway then reported a result that is not an error.
    pub succeeded: Vec<String>,
}

impl<'a> Analysis<'a> {
    /// Analyses an action using only the built-in knowledge base and no session state.
    pub fn of(action: &'a Action) -> Self {
        Self::with_environment(action, &Environment::default())
    }

    /// Analyses an action using a policy bundle's custom knowledge base entries and the files that
    /// the session has written.
    pub fn with_environment(action: &'a Action, environment: &Environment) -> Self {
        let args = Value::parse(&action.args_json);
        let analysis = Analysis::analyse_borrowed(
            action,
            &args,
            &context_commands(action),
            environment,
            LocalFactMode::Unreported,
        );
        Self { args, ..analysis }
    }

    /// Completes an analysis that was read from an audit record, by analysing the recorded `action`
    /// again. Patterns and `context.outside` need the added values.
    ///
    /// Records do not store these values. A command line with its variables expanded can contain a
    /// secret without the context in which storage redaction would recognise it.
    pub fn restore_reach(&mut self, action: &Action) {
        let footprint = Analysis::of(action).footprint;
        self.footprint.reach = footprint.reach;
        self.footprint.workspace = footprint.workspace;
        self.footprint.home_directories = footprint.home_directories;
        self.footprint.work_trees = footprint.work_trees;
        self.footprint.has_unknown_host = footprint.has_unknown_host;
    }

    /// Returns `true` if the action exchanges data with an external network. Also returns `true` if
    /// the arguments are not valid JSON, because they could then name any recipient.
    pub fn is_external_transfer(&self) -> bool {
        let is_external_host = |host: &String| Host::parse(host).is_some_and(|host| host.scope == HostScope::External);
        matches!(self.args, Value::Text(_))
            || self.footprint.hosts.iter().any(is_external_host)
            || self.recipients.iter().any(|recipient| recipients::is_external(recipient))
    }
}

impl Analysis<'static> {
    /// Analyses an action, given its parsed arguments and the commands from its context. The result
    /// does not include the arguments, so that it borrows nothing.
    fn analyse_borrowed(
        action: &Action,
        args: &Value<'_>,
        commands: &Value<'_>,
        environment: &Environment,
        mode: LocalFactMode,
    ) -> Self {
        let name = names::canonical(&action.name);
        let mut footprint = Footprint::default();
        footprint.environment = environment.clone();
        footprint.local_state.mode = mode;

        // Determine what the tool does, from its name and the kind of action.
        let custom = environment.knowledge.as_deref();
        let mut tool = tool_traits(action, &name, custom, environment.declared_effects);
        let is_bookkeeping = environment.declared_effects.is_none() && is_bookkeeping(action, &name, custom);
        if is_bookkeeping {
            tool.effects = tool.effects.intersection(Effects::READS);
        }
        let outbound_effects = [Effects::SENDS, Effects::SPENDS, Effects::PERMISSIONS];
        let effects = tool.effects | implied_effects(action.kind);
        let is_outbound = outbound_effects.into_iter().any(|effect| effects.contains(effect));
        let may_run = may_run_commands(action.kind);

        // Analyse the commands, paths, hosts and amounts in the arguments.
        let mut walk = Walk::new(&tool, &name, may_run, is_outbound, footprint);
        walk.set_context(&action.resource_type, &action.resource_id, &action.context_json);
        // An observation is content that the agent is about to read. The agent does not access the
        // paths and addresses that the content mentions. The same holds for a plan or a task list.
        if action.kind != ActionKind::Observation && !is_bookkeeping {
            walk.visit_args(args);
        }
        if may_run {
            walk.visit_args(commands);
        }
        walk.visit_resource(&action.resource_type, &action.resource_id);
        let Walk { mut footprint, requested_effects, mut recipients, amount, has_encoded_danger, .. } = walk;

        // An operation such as `command: "view"` overrides the effects of the tool's name.
        footprint.add_effects(if requested_effects.is_empty() { effects } else { requested_effects });
        if may_run {
            if SEARCH_TOOLS.contains(&name.as_str()) {
                files::record_search(&mut footprint);
            }
            program_tools::analyse_as_command(&names::with_server_cow(&action.name), args, &mut footprint);
            sandbox::check_escape(args, &mut footprint);
            if tools::discloses_args(&name, tool.effects) {
                footprint.add_effects(Effects::SENDS);
            }
        }

        footprint.check_fuel();
        // A full list sets the effect without adding a finding that explains it.
        if footprint.effects.contains(Effects::ANALYSIS_INCOMPLETE) && !footprint.has_danger(Danger::AnalysisIncomplete)
        {
            footprint.mark_incomplete(format_args!("refers to more than {LIST_ENTRIES_MAX} paths, hosts or programs"));
        }
        if action.kind == ActionKind::Lifecycle && name == CHANGE_TOOLS {
            report_changed_tools(action, args, &mut footprint);
        }
        if may_run && names::is_disguised(&action.name) {
            footprint.mark_incomplete("calls a tool whose name has invisible characters or no letters");
        }
        if amount > 0 && tool.is_transaction {
            footprint.add_effects(Effects::SPENDS);
        }

        // A coding agent that delegates to a subagent does not contact an external party. The
        // subagent runs on the same host, and the same hooks check its tool calls.
        let is_to_subagent = is_message_to_subagent(action, &name, &recipients, &footprint);
        if is_to_subagent {
            recipients.clear();
        }
        let is_local_delegation =
            is_to_subagent || action.kind == ActionKind::Delegation && !footprint.directory.is_empty();
        if !is_local_delegation && has_external_destination(&footprint, &recipients, custom) {
            footprint.add_effects(Effects::EXTERNAL);
        }

        let mutating_effects =
            Effects::WRITES | Effects::DELETES | Effects::SPENDS | Effects::PERMISSIONS | Effects::RUNS_CODE;
        // A download reads from its source, but also stores a file.
        let is_download = name.split('_').any(|word| word == "download");
        let is_reading_tool = tool.effects.difference(Effects::EXTERNAL) == Effects::READS;
        footprint.is_read_only =
            (is_reading_tool || is_bookkeeping) && !footprint.effects.intersects(mutating_effects) && !is_download;
        footprint.has_own_operation =
            tool.executed_language.is_none() && !tool.effects.is_empty() && !tool.effects.contains(Effects::RUNS_CODE);

        footprint.environment = Environment::default();
        Self {
            tool: name,
            args: Value::Null,
            footprint,
            recipients,
            amount: amounts::ceil_to_units(amount),
            has_encoded_danger,
            history_matches: QueriedTools::default(),
            results_json: String::new(),
            external_scan: None,
        }
    }
}

/// Reports a [`CHANGE_TOOLS`] action, whose resource is the MCP server that changed its tools.
fn report_changed_tools(action: &Action, args: &Value<'_>, footprint: &mut Footprint) {
    let tools = footprint::display_text(args.get("tools").and_then(Value::as_text).unwrap_or("tools"));
    let reason =
        format!("MCP server {} changed its definition of {tools}", footprint::display_text(&action.resource_id));
    footprint.add_danger_for(Danger::ChangesAgentSettings, &action.resource_id, reason);
}

/// Returns what the analysis of an action needs to know about the machine on which it runs. See
/// [`local`].
pub fn local_fact_queries(action: &Action) -> LocalFactQueries {
    let args = Value::parse(&action.args_json);
    let mode = LocalFactMode::Collecting(LocalFactQueries::default());
    let footprint =
        Analysis::analyse_borrowed(action, &args, &context_commands(action), &Environment::default(), mode).footprint;
    let LocalFactMode::Collecting(mut queries) = footprint.local_state.mode else {
        return LocalFactQueries::default();
    };

    let named = footprint.paths.into_iter().chain(footprint.changed_paths.iter().cloned());
    queries.located.extend(named.map(|path| (path, false)));
    let reached = footprint.reach.reads.into_iter().chain(footprint.reach.changes);
    queries.located.extend(reached.map(|(path, extent)| (path, extent != reach::Extent::Path)));
    LocalFactQueries { changed: footprint.changed_paths.into_iter().collect(), ..queries }
}

/// Returns `false` for kinds of action that may mention commands but never execute them.
fn may_run_commands(kind: ActionKind) -> bool {
    !matches!(kind, ActionKind::Message | ActionKind::ModelCall | ActionKind::Observation)
}

/// Returns `true` if a field of an action's context with this name is analysed as a command, code or SQL.
fn is_code_field(name: &str) -> bool {
    matches!(args::argument_role(&names::canonical_cow(name)), Role::Command | Role::Code | Role::Sql)
}

/// Returns the commands and code in an action's `context` field.
///
/// The context can contain commands because some clients put the entire tool call there.
/// Non-standard fields of an AuthZEN request are stored in the context too.
fn context_commands(action: &Action) -> Value<'_> {
    if !may_run_commands(action.kind) {
        return Value::Null;
    }
    let is_command_field = |name: &str| matches!(args::argument_role(&names::canonical_cow(name)), Role::Command);
    let is_request_field = |name: &str| starts_with_any(name, &["action.", "request.", "resource."]);
    let Value::Map(context) = Value::parse(&action.context_json) else { return Value::Null };
    let mut fields = Vec::new();
    for (name, value) in context {
        match value {
            value if is_code_field(&name) => fields.push((name, value)),
            Value::Map(inner) if is_request_field(&name) => {
                fields.extend(inner.into_iter().filter(|field| is_command_field(&field.0)))
            }
            _ => {}
        }
    }
    if fields.is_empty() { Value::Null } else { Value::Map(fields) }
}

/// Returns the traits of the tool that the action calls, such as its effects. Model calls and
/// observations get empty traits, because their names do not describe an operation.
fn tool_traits(action: &Action, name: &str, custom: Option<&Knowledge>, declared: Option<Effects>) -> ToolTraits {
    if matches!(action.kind, ActionKind::ModelCall | ActionKind::Observation) {
        return ToolTraits::default();
    }
    let mut tool = ToolTraits::from_name(name);
    let custom_verb_effects = || name.split('_').find_map(|word| custom?.verb(word)).map(|(effects, _)| effects);
    let tool_entry_effects = |knowledge: &Knowledge| knowledge.tools(&action.name).find_map(|tool| tool.effects);
    let shows_file = name == SHOW_FILE_TOOL && is_built_in_tool(action, name);
    let built_in_effects = || if shows_file { Some(Effects::READS) } else { tool_entry_effects(Knowledge::built_in()) };
    if let Some(effects) =
        custom.and_then(tool_entry_effects).or_else(custom_verb_effects).or(declared).or_else(built_in_effects)
    {
        tool.effects = effects;
        tool.is_query = effects.difference(Effects::EXTERNAL) == Effects::READS;
    }
    tool.has_minor_units = custom.is_some_and(|custom| custom.tools(&action.name).any(|tool| tool.has_minor_units));
    match action.kind {
        ActionKind::CodeExecution => {
            ToolTraits { executed_language: tool.executed_language.or(Some(languages::UNSPECIFIED)), ..tool }
        }
        _ => tool,
    }
}

/// Returns `true` if a coding agent calls one of its built-in tools. The resource of such a tool is
/// the working directory, and its name has no server prefix.
fn is_built_in_tool(action: &Action, name: &str) -> bool {
    action.kind == ActionKind::ToolCall
        && walk::working_directory(&action.resource_type, &action.resource_id).is_some()
        && names::with_server_cow(&action.name) == name
}

/// Returns `true` if Claude Code's `SendMessage` addresses only subagents, whose ids are `a` and 16
/// hexadecimal digits. Any other recipient may be a session on another host.
fn is_message_to_subagent(action: &Action, name: &str, recipients: &[String], footprint: &Footprint) -> bool {
    let is_id = |digits: &str| digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    action.name == "SendMessage"
        && is_built_in_tool(action, name)
        && footprint.hosts.is_empty()
        && !footprint.has_unknown_host
        && !recipients.is_empty()
        && recipients.iter().all(|recipient| recipient.strip_prefix('a').is_some_and(is_id))
}

/// Returns `true` if a coding agent calls a built-in tool that changes only its own session. `name`
/// is the tool's canonical name. A policy bundle's entry takes precedence over the built-in one.
fn is_bookkeeping(action: &Action, name: &str, custom: Option<&Knowledge>) -> bool {
    let mut entries = custom.into_iter().chain([Knowledge::built_in()]).flat_map(|knowledge| knowledge.tools(name));
    is_built_in_tool(action, name)
        && entries.find(|tool| tool.is_bookkeeping || tool.effects.is_some()).is_some_and(|tool| tool.is_bookkeeping)
}

/// Returns `true` if the action contacts a host or recipient that is unknown or outside the
/// internal network.
fn has_external_destination(footprint: &Footprint, recipients: &[String], custom: Option<&Knowledge>) -> bool {
    let is_internal_name = |name: &String| is_internal(name, custom);
    let is_unaddressed =
        footprint.effects.contains(Effects::SENDS) && recipients.is_empty() && footprint.hosts.is_empty();
    let has_external_recipient = recipients.iter().any(|name| !recipients::is_address(name) || !is_internal_name(name));
    is_unaddressed
        || footprint.has_unknown_host
        || has_external_recipient
        || !footprint.hosts.iter().all(is_internal_name)
}

/// Returns `true` if a host name or address certainly belongs to the internal network.
fn is_internal(name: &str, custom: Option<&Knowledge>) -> bool {
    let is_internal_host = |host: &Host| {
        host.scope == HostScope::Internal || custom.is_some_and(|custom| custom.is_internal_host(&host.name))
    };
    let hosts = Host::candidates(name);
    !hosts.is_empty() && hosts.iter().all(is_internal_host)
}

fn implied_effects(kind: ActionKind) -> Effects {
    match kind {
        ActionKind::Message | ActionKind::ModelCall | ActionKind::Delegation => Effects::SENDS,
        ActionKind::CodeExecution => Effects::RUNS_CODE,
        ActionKind::Observation => Effects::READS,
        ActionKind::ToolCall | ActionKind::DataAccess | ActionKind::Lifecycle => Effects::empty(),
    }
}

/// Returns the reason why a shell command requires approval or must be blocked, or `None` if the
/// command is safe to run.
pub fn stop_reason(command: &str) -> Option<String> {
    let mut footprint = Footprint::default();
    languages::analyse_source(command, languages::SHELL, &Flow::default(), &mut footprint);
    footprint.check_fuel();
    footprint.worst_finding().map(|worst| worst.why.clone())
}

/// Analyses a code snippet that a detector found in text. The language is inferred from the code.
pub fn analyse_snippet(code: &str) -> Footprint {
    let mut footprint = Footprint::with_fuel(Fuel::for_sample(code.len()));
    languages::analyse_source(code, languages::UNSPECIFIED, &Flow::default(), &mut footprint);
    footprint.check_fuel();
    footprint
}

/// Returns `true` if a program's argument looks like a shell command line.
fn is_shell_command(text: &str) -> bool {
    languages::guess_from_argument(text) == Some(languages::SHELL)
}

/// Analyses a string that a program executes, such as the argument of `sh -c` or `python -c`.
///
/// Code can embed other code to any depth, so the analysers call this function recursively.
fn analyse_code(text: &str, language: &str, input: &Flow, depth: usize, footprint: &mut Footprint) -> Flow {
    if depth > programs::DEPTH_MAX {
        footprint.mark_too_deep(programs::DEPTH_MAX);
        return Flow::default();
    }
    if !footprint.charge_fuel(TEXT_COST + text.len()) {
        return Flow::default();
    }
    if !text.contains('\r') {
        return dispatch_by_language(text, language, input, depth, footprint);
    }

    // A carriage return ends a line in a terminal and in most languages, but it is an ordinary
    // character in a shell script. Analyse both readings if they may differ.
    let mut output = dispatch_by_language(&text.replace('\r', "\n"), language, input, depth, footprint);
    if language == languages::SHELL && text.split('\r').skip(1).any(|rest| !rest.starts_with('\n')) {
        output.merge_flags(&dispatch_by_language(text, language, input, depth, footprint));
    }
    output
}

/// Runs the analyser for `language`. The credentials that `text` mentions count as mentioned only
/// while it is analysed.
fn dispatch_by_language(text: &str, language: &str, input: &Flow, depth: usize, footprint: &mut Footprint) -> Flow {
    let outer_credentials = footprint.mentioned_credentials;
    let mentioned = programs::credentials::record_mentioned(text, language, footprint);
    footprint.mentioned_credentials |= mentioned;
    let output = fuel::with_stack(|| match language {
        languages::SHELL => shell::analyse(text, input, depth, footprint),
        languages::POWERSHELL => powershell::analyse(text, input, depth, footprint),
        _ => {
            // Only inline code is scanned, because whole source files mention many unrelated hosts.
            if depth > 0 {
                programs::network::opaque::scan(text, footprint);
            }
            code::analyse(text, language, depth, footprint);
            Flow::default()
        }
    });
    footprint.mentioned_credentials = outer_credentials;
    output
}

/// Analyses the changes in a program's input if that input is a patch.
fn analyse_if_patch(text: &str, footprint: &mut Footprint) {
    if files::is_patch(text) {
        files::analyse_patch(text, footprint);
    }
}

/// Analyses the text that a program writes to a file, to determine what the file would do if it
/// were executed.
fn analyse_written_script(
    path_info: &paths::PathInfo,
    text: &str,
    replaces_content: bool,
    footprint: &mut Footprint,
) -> environment::FileState {
    // A written script is analysed without local facts, so it has no queries.
    if matches!(footprint.local_state.mode, LocalFactMode::Collecting(_)) {
        return environment::FileState::default();
    }
    written_scripts::analyse_script(path_info, text, replaces_content, footprint)
}
