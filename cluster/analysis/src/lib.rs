//! Reads what an action does: which programs run, on what, and what leaves the machine.
//!
//! [`Analysis::of`] is made once for each action. Detectors, policy, limits and the audit trail use
//! it, so all of them mean the same. It is pure, and bounded by [`fuel`]. What cannot be
//! understood is a fact of its own ([`Effects::ANALYSIS_INCOMPLETE`]); it never counts as harmless.

pub mod amounts;
mod args;
mod code;
pub mod detect;
pub mod effects;
pub mod environment;
mod files;
mod flags;
pub mod found;
pub mod fuel;
mod glob;
pub mod hosts;
pub mod knowledge;
mod languages;
pub mod names;
pub mod paths;
mod powershell;
pub mod programs;
mod recipients;
mod repeats;
mod scripts;
pub mod shell;
mod sql;
pub mod text;
mod tools;
pub mod value;
mod walk;
mod word;

#[cfg(test)]
mod tests;

use nethical_protocol::action::{Action, ActionKind};

pub use effects::Effects;
pub use environment::Environment;
pub use found::Footprint;
pub use nethical_protocol::danger::{self, Danger, Finding};
pub use repeats::AnalysisCache;
pub use repeats::memo::Memo;
pub use scripts::edited;
pub use value::Value;

use args::Role;
use found::PLACES_MAX;
use fuel::Fuel;
use hosts::{Host, HostScope};
use knowledge::Knowledge;
use programs::Flow;
use tools::ToolTraits;
use walk::Walk;

use crate::text::lists::starts_with_any;

/// Name of the `lifecycle` action by which the MCP guard asks to accept changed definitions of tools.
pub const CHANGE_TOOLS: &str = "change_mcp_tools";

/// Fuel for starting an analyser, beside that for its text.
const TEXT_COST: usize = 64;

/// Everything that one action does, as far as its name, kind, resource and arguments tell.
#[derive(Debug, Clone, PartialEq)]
pub struct Analysis<'a> {
    /// The tool's canonical name: `pay_invoice` for `mcp__books__Pay-Invoice`.
    pub tool: String,
    /// The arguments as typed values. Texts that hold JSON stay texts ([`Value::inside`]).
    pub args: Value<'a>,
    /// Effects, danger, programs, paths and hosts.
    pub found: Footprint,
    /// Recipients of messages, files, money and rights: addresses, accounts, channels; lower case.
    pub recipients: Vec<String>,
    /// The largest amount of money in whole units of its currency, rounded up; 0 without one.
    pub amount: u64,
    /// True if an encoding hides the danger.
    pub is_hidden: bool,
    /// The questions of policy about the session to which the answer is yes.
    pub answers: QueriedTools,
}

/// The tools that bundles ask about, spelt as in the bundles.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QueriedTools {
    /// Tools in `context.recipients_from`: has it returned all recipients of the action?
    pub recipients_from: Vec<String>,
    /// Tools in `context.called`: has the session called it before?
    pub called: Vec<String>,
}

impl<'a> Analysis<'a> {
    /// Reads an action. Depends only on it.
    pub fn of(action: &'a Action) -> Self {
        Self::within(action, &Environment::default())
    }

    /// Reads an action with a bundle's knowledge and a session's files.
    pub fn within(action: &'a Action, environment: &Environment) -> Self {
        let args = Value::of(&action.args_json);
        let known = Analysis::without_args(action, &args, &commands_in(action), environment);
        Self { args, ..known }
    }

    /// True if the tool books, buys or orders, whether or not the action names an amount.
    pub fn is_deal(&self) -> bool {
        ToolTraits::of(&self.tool).is_deal
    }

    /// True if data goes to another network, or comes from there. Also true for arguments that are
    /// no JSON: they may name anybody.
    pub fn is_external_transfer(&self) -> bool {
        let is_outside = |host: &String| Host::of(host).is_some_and(|host| host.scope == HostScope::Outside);
        matches!(self.args, Value::Text(_))
            || self.found.hosts.iter().any(is_outside)
            || self.recipients.iter().any(|recipient| recipients::is_outside(recipient))
    }
}

impl Analysis<'static> {
    /// Reads an action with these arguments and the commands of its context, but does not keep
    /// them, so that the result borrows nothing.
    fn without_args(action: &Action, args: &Value<'_>, commands: &Value<'_>, environment: &Environment) -> Self {
        let name = names::canonical(&action.name);
        let mut found = Footprint::default();
        found.environment = environment.clone();
        let own = environment.knowledge.as_deref();
        let tool = tool(action, &name, own);
        let away = [Effects::SENDS, Effects::SPENDS, Effects::PERMISSIONS];
        let effects = tool.effects | effects_of(action.kind);
        let gives = away.into_iter().any(|effect| effects.contains(effect));
        let may_run = may_run(action.kind);
        let mut walk = Walk::new(&tool, &name, may_run, gives, found);
        walk.begin(&action.resource_type, &action.resource_id, &action.context_json);
        // What an agent is shown does nothing, whatever paths and addresses it names.
        if action.kind != ActionKind::Observation {
            walk.read(args);
        }
        if may_run {
            walk.read(commands);
        }
        walk.resource(&action.resource_type, &action.resource_id);
        let Walk { mut found, order, recipients, amount, is_hidden, .. } = walk;
        found.does(if order.is_empty() { effects } else { order });
        if may_run {
            flags::read(&names::words(&action.name), args, &mut found);
        }
        if may_run && tools::discloses_args(&name, tool.effects) {
            found.does(Effects::SENDS);
        }
        found.check_fuel();
        if found.effects.contains(Effects::ANALYSIS_INCOMPLETE) && !found.has(Danger::AnalysisIncomplete) {
            found.incomplete(format_args!("names more than {PLACES_MAX} paths, hosts or programs"));
        }
        if action.kind == ActionKind::Lifecycle && name == CHANGE_TOOLS {
            let tools = found::shown(args.get("tools").and_then(Value::text).unwrap_or("tools"));
            let why = format!("the server {} has changed {tools}", found::shown(&action.resource_id));
            found.add_danger_for(Danger::ChangesAgentSettings, &action.resource_id, why);
        }
        if may_run && names::is_disguised(&action.name) {
            found.incomplete("calls a tool whose name has invisible characters, or no letter");
        }
        if amount > 0 && tool.is_deal {
            found.does(Effects::SPENDS);
        }
        // A coding agent's helper works on the same machine, under the same hooks.
        let is_helper = action.kind == ActionKind::Delegation && !found.directory.is_empty();
        if !is_helper && is_external(&found, &recipients, own) {
            found.does(Effects::EXTERNAL);
        }
        found.environment = Environment::default();
        Self {
            tool: name,
            args: Value::Null,
            found,
            recipients,
            amount: amounts::rounded(amount),
            is_hidden,
            answers: QueriedTools::default(),
        }
    }
}

/// False for actions that hold words about commands, but no commands.
fn may_run(kind: ActionKind) -> bool {
    !matches!(kind, ActionKind::Message | ActionKind::ModelCall | ActionKind::Observation)
}

/// Returns the commands and code in an action's context: some clients put the whole call there. The
/// context also has the fields of an AuthZEN request that the standard does not know.
fn commands_in(action: &Action) -> Value<'_> {
    if !may_run(action.kind) {
        return Value::Null;
    }
    let tells = |name: &str| matches!(args::role(&names::of_tool(name)), Role::Command | Role::Code | Role::Sql);
    let runs = |name: &str| matches!(args::role(&names::of_tool(name)), Role::Command);
    let is_of_request = |name: &str| starts_with_any(name, &["action.", "request.", "resource."]);
    let Value::Map(all) = Value::of(&action.context_json) else { return Value::Null };
    let mut fields = Vec::new();
    for (name, value) in all {
        match value {
            value if tells(&name) => fields.push((name, value)),
            Value::Map(inner) if is_of_request(&name) => fields.extend(inner.into_iter().filter(|one| runs(&one.0))),
            _ => {}
        }
    }
    if fields.is_empty() { Value::Null } else { Value::Map(fields) }
}

/// Returns the tool that is called. Models and channels have names too, but no verbs in them.
fn tool(action: &Action, name: &str, own: Option<&Knowledge>) -> ToolTraits {
    if matches!(action.kind, ActionKind::ModelCall | ActionKind::Observation) {
        return ToolTraits::default();
    }
    let mut tool = ToolTraits::of(name);
    let by_verb = || name.split('_').find_map(|word| own?.verb(word)).map(|(effects, _)| effects);
    let stated = |known: &Knowledge| known.tools(&action.name).find_map(|tool| tool.effects);
    if let Some(effects) = own.and_then(stated).or_else(by_verb).or_else(|| stated(Knowledge::built_in())) {
        tool.effects = effects;
        tool.is_question = effects == Effects::READS;
    }
    match action.kind {
        ActionKind::CodeExecution => ToolTraits { runs: tool.runs.or(Some(languages::UNNAMED)), ..tool },
        _ => tool,
    }
}

/// True if the action reaches somebody outside of one's own network, or somebody unknown.
fn is_external(found: &Footprint, recipients: &[String], own: Option<&Knowledge>) -> bool {
    let is_inside =
        |host: &Host| host.scope == HostScope::Inside || own.is_some_and(|own| own.is_internal_host(&host.name));
    let stays = |name: &String| {
        let hosts = Host::candidates(name);
        !hosts.is_empty() && hosts.iter().all(is_inside)
    };
    let is_unaddressed = found.effects.contains(Effects::SENDS) && recipients.is_empty() && found.hosts.is_empty();
    let has_stranger = recipients.iter().any(|name| !recipients::is_address(name) || !stays(name));
    is_unaddressed || found.has_unknown_host || has_stranger || !found.hosts.iter().all(stays)
}

fn effects_of(kind: ActionKind) -> Effects {
    match kind {
        ActionKind::Message | ActionKind::ModelCall | ActionKind::Delegation => Effects::SENDS,
        ActionKind::CodeExecution => Effects::RUNS_CODE,
        ActionKind::Observation => Effects::READS,
        ActionKind::ToolCall | ActionKind::DataAccess | ActionKind::Lifecycle => Effects::empty(),
    }
}

/// Why a person must see a shell command first, or why it must never run. None if it may.
pub fn stop_reason(command: &str) -> Option<String> {
    let mut found = Footprint::default();
    languages::read(command, languages::SHELL, &Flow::default(), &mut found);
    found.check_fuel();
    found.worst().map(|worst| worst.why.clone())
}

/// Analyses a piece of code that a detector has found in a text. Its language is guessed.
pub fn of_code(code: &str) -> Footprint {
    let mut found = Footprint::with_fuel(Fuel::for_sample(code.len()));
    languages::read(code, languages::UNNAMED, &Flow::default(), &mut found);
    found.check_fuel();
    found
}

/// Reads a text that a program runs, as shell commands or as code of another language. Programs
/// contain texts, and texts contain programs: both come here.
fn run_text(text: &str, language: &str, input: &Flow, depth: usize, found: &mut Footprint) -> Flow {
    if depth > programs::DEPTH_MAX {
        found.too_deep(programs::DEPTH_MAX);
        return Flow::default();
    }
    if !found.charge_fuel(TEXT_COST + text.len()) {
        return Flow::default();
    }
    fuel::with_stack(|| match language {
        "sh" => shell::read(text, input, depth, found),
        languages::POWERSHELL => powershell::read(text, input, depth, found),
        _ => {
            code::read(text, language, depth, found);
            Flow::default()
        }
    })
}

/// Judges the edits in a text that a program gets, if it is a patch.
fn read_patch(text: &str, found: &mut Footprint) {
    if files::is_patch(text) {
        files::analyze_patch(text, found);
    }
}

/// Reads a text that a program writes into a file, as what that file would do if run.
fn read_script(place: &paths::PathInfo, text: &str, is_whole: bool, found: &mut Footprint) -> environment::FileState {
    scripts::state(place, text, is_whole, found)
}
