//! Parses hook requests. The coding agents have adopted each other's formats, so one parser handles
//! all of them.

use std::ops::Not;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use nethical_analysis::local::LocalFacts;
use nethical_analysis::shell_call::identifying_arguments;
use nethical_client::request::id;
use nethical_client::request::json::{check_object, malformed};
use nethical_client::ruling::observation::{Source, observation};
use nethical_protocol::action::identity::CallIdentity;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::error::Problem;
use nethical_protocol::hook::ModelCall;
use nethical_protocol::limits::NAME_BYTES_MAX;
use nethical_protocol::request::extract_timestamp_ms;

use super::tools;

/// A tool call id of at least this length is assumed to be unique. Shorter ids, such as `call_7`,
/// are counters that restart with each turn of a conversation.
const UNIQUE_ID_BYTES_MIN: usize = 16;
/// Maximum size of the tool arguments that are attached to a reported tool result. Larger arguments
/// are omitted.
const CALL_BYTES_MAX: usize = 16 * 1024;
/// The permission modes in which Claude Code prompts its user whenever a hook responds with `ask`,
/// as measured by `tests/agents/permission_modes.py`. In `bypassPermissions` mode, it runs calls that
/// change protected paths, such as `rm -rf .git`. In `dontAsk` mode, it refuses them without a prompt.
const PROMPTING_MODES: [&str; 4] = ["acceptEdits", "auto", "default", "plan"];
/// The fields of the [`ActionContext`] that identify a call. The state of files is not one of them,
/// because the match details of an approval include what the call would destroy.
const IDENTIFYING_CONTEXT: [&str; 2] = ["sandboxed", "workspace"];

/// A hook request. Unknown fields are ignored, because new versions of the coding agents regularly
/// add fields.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = HookEvent)]
pub struct Event<'a> {
    /// The event name: `PreToolUse`, `PostToolUse`, `UserPromptSubmit`, or the agent's equivalent
    /// of one of them.
    #[serde(alias = "hookEventName")]
    pub hook_event_name: Option<String>,
    #[serde(alias = "sessionId")]
    pub session_id: Option<String>,
    cwd: Option<String>,
    /// Claude Code's permission mode, which controls when it asks its user for confirmation.
    permission_mode: Option<String>,
    /// The project's root directory, if it differs from `cwd`. `nethical hook run` adds this field.
    workspace: Option<String>,
    /// The path of the user's home directory, and its real path if that differs. `nethical hook run`
    /// adds this field.
    home_directories: Option<Vec<String>>,
    /// The targets of symbolic links, the Git work trees of the call's paths, and the content that the call
    /// would destroy or run. `nethical hook run` adds this field if the call needs it.
    #[schema(value_type = Option<Object>)]
    local_facts: Option<LocalFacts>,
    /// Whether the shell command runs in the agent's sandbox. `nethical hook run` adds this field.
    sandboxed: Option<bool>,
    /// Whether the hook replaces tool results with their redacted form, and withholds results that
    /// could not be inspected. `nethical hook run` adds this field.
    replaces_results: Option<bool>,
    /// The agent's model, which selects the budgets that must not be exhausted.
    #[serde(borrow)]
    #[schema(value_type = Option<String>)]
    model: Option<&'a RawValue>,
    /// At most 64 model calls to charge before the decision, each with `id`, `issued_at_ms`, `model`
    /// and `usage`. `nethical hook run` adds this field for Claude Code and Codex. The
    /// `Nethical-Usage` response header has the result for each call.
    #[schema(value_type = Vec<Object>)]
    pub model_calls: Vec<ModelCall>,
    /// The value of `context.budget_model` for tool calls and prompts.
    #[serde(skip)]
    budget_model: Option<String>,
    #[serde(alias = "toolName")]
    tool_name: Option<String>,
    /// The tool's arguments.
    #[serde(borrow, alias = "toolArgs")]
    #[schema(value_type = Option<Value>)]
    tool_input: Option<&'a RawValue>,
    /// The id of the tool call. Requests with the same id refer to the same call.
    #[serde(alias = "toolUseId")]
    tool_use_id: Option<String>,
    /// The tool's result.
    #[serde(borrow, alias = "tool_result", alias = "toolResult", alias = "tool_output")]
    #[schema(value_type = Option<Value>)]
    pub tool_response: Option<&'a RawValue>,
    /// The error of a tool that failed without a result.
    #[serde(borrow)]
    #[schema(value_type = Option<Value>)]
    error: Option<&'a RawValue>,
    /// The user's prompt.
    #[serde(borrow)]
    #[schema(value_type = Option<Value>)]
    prompt: Option<&'a RawValue>,
    /// The server name and tool name of an MCP tool, for agents that do not encode them in
    /// `tool_name`.
    #[schema(value_type = Option<Object>)]
    mcp_context: Option<McpContext>,
}

#[derive(Debug, Deserialize)]
struct McpContext {
    server_name: String,
    tool_name: String,
}

/// The fields of an action's context that Nethical uses to analyse the action.
#[derive(Default, Serialize)]
struct ActionContext<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    workspace: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    home_directories: Option<&'a [String]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    local_facts: Option<&'a LocalFacts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    call: Option<ReportedCall>,
    /// For a result, the request id of its call.
    #[serde(skip_serializing_if = "Option::is_none")]
    call_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    budget_model: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    call_identity: Option<CallIdentity>,
    #[serde(skip_serializing_if = "Not::not")]
    failed: bool,
    #[serde(skip_serializing_if = "Not::not")]
    sandboxed: bool,
    #[serde(skip_serializing_if = "Not::not")]
    replaces_results: bool,
    /// Marks the observation as reported by a hook. See
    /// [`nethical_policy::taint::REPORTED_BY_HOOK`].
    #[serde(rename = "reported_by_hook", skip_serializing_if = "Not::not")]
    by_hook: bool,
}

#[derive(Serialize)]
struct ReportedCall {
    args: Box<RawValue>,
}

impl ActionContext<'_> {
    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("texts and flags have a JSON form")
    }
}

/// The point in an agent's work at which a hook is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookPhase {
    /// A tool is about to run.
    BeforeTool,
    /// The model is about to read a prompt or a tool's result.
    Observation(Source),
    /// Any other event. It needs no decision.
    Other,
}

impl<'a> Event<'a> {
    /// Returns `true` if the agent is known not to run a call without asking its user, once a hook
    /// has requested that. Other agents can run Claude Code's hooks, and send no permission mode.
    pub fn always_prompts(&self) -> bool {
        self.permission_mode.as_deref().is_some_and(|mode| PROMPTING_MODES.contains(&mode))
    }

    /// Returns `true` if the hook reports that the call runs in the agent's sandbox. The sandbox
    /// confines only shell commands, so the report is ignored for all other tools.
    pub fn is_sandboxed(&self) -> bool {
        self.sandboxed == Some(true) && self.tool().0 == ActionKind::CodeExecution
    }

    /// Makes a tool call or prompt subject to the budgets of the agent's model. A tool's result is
    /// never gated, because the tool has already run.
    pub fn enable_budget_gate(&mut self) {
        if matches!(self.phase(), HookPhase::BeforeTool | HookPhase::Observation(Source::User)) {
            let model = self.model.and_then(|model| serde_json::from_str::<String>(model.get()).ok());
            let model = model.filter(|model| model.len() <= NAME_BYTES_MAX).unwrap_or_default();
            // Claude Code appends the size of the context window, as in `name[1m]`.
            self.budget_model = model.split('[').next().map(str::to_owned);
        }
    }

    /// Parses the body of a hook request.
    pub fn parse(body: &'a str) -> Result<Self, Problem> {
        serde_json::from_str(body).map_err(|error| malformed(&error))
    }

    /// Returns the phase of the event. If its name is missing or unknown, the phase is inferred from its
    /// fields. An unknown event that refers to a tool may precede a call, so it needs a decision.
    pub fn phase(&self) -> HookPhase {
        let name = self.hook_event_name.as_deref().unwrap_or_default();
        match name.to_ascii_lowercase().as_str() {
            "" if self.content().is_none() => HookPhase::BeforeTool,
            "" if self.prompt.is_some() => HookPhase::Observation(Source::User),
            "pretooluse" | "beforetool" => HookPhase::BeforeTool,
            "userpromptsubmit" | "userpromptsubmitted" | "beforeagent" | "beforesubmitprompt" => {
                HookPhase::Observation(Source::User)
            }
            "" | "posttooluse" | "posttoolusefailure" | "aftertool" => HookPhase::Observation(Source::External),
            _ if self.tool_response.is_some() => HookPhase::Observation(Source::External),
            _ if self.tool_name.is_some() => HookPhase::BeforeTool,
            _ => HookPhase::Other,
        }
    }

    /// Converts the tool call into an action for the tenant and agent in `identity`.
    pub fn action(&self, identity: Action) -> Action {
        let tool_use_id = self.tool_use_id.as_deref().unwrap_or_default();
        // The tool call id becomes the request id. An id that is long enough to be unique also gets
        // a timestamp. With the timestamp, the cluster can recognize a retry of the call for the
        // whole lifetime of an approval.
        let is_unique = tool_use_id.len() >= UNIQUE_ID_BYTES_MIN;
        let now_ms = if is_unique { extract_timestamp_ms(&id::mint()) } else { None };
        let id = id::resolve(Some(id::shortened(tool_use_id).to_owned()), now_ms);
        let (kind, name) = self.tool();
        let (resource_type, resource_id) = self.resource(&name);
        let context = ActionContext {
            home_directories: self.home_directories.as_deref(),
            local_facts: self.local_facts.as_ref(),
            sandboxed: self.is_sandboxed(),
            call_identity: Some(self.call_identity(kind)),
            ..self.context()
        };
        Action {
            request_id: id.text,
            client_chosen: id.client_chosen,
            issued_at_ms: id.issued_at_ms,
            session: self.session_id.clone().unwrap_or_default(),
            kind,
            resource_type,
            resource_id,
            args_json: self.arguments(),
            context_json: context.to_json(),
            name,
            ..identity
        }
    }

    /// States which fields identify the tool call. The model rewords a shell command's description
    /// and timeout with every attempt.
    fn call_identity(&self, kind: ActionKind) -> CallIdentity {
        let args = if kind == ActionKind::CodeExecution { identifying_arguments(&self.arguments()) } else { None };
        CallIdentity { args, context: Some(IDENTIFYING_CONTEXT.map(str::to_owned).into()), facts: None }
    }

    /// Returns `identity` with added fields that describe where the reported content came from: the
    /// session, and the tool or prompt.
    pub fn with_source(&self, identity: Action) -> Action {
        let name = if self.tool_name.is_some() { self.tool().1 } else { "prompt".to_owned() };
        let (resource_type, resource_id) = self.resource(&name);

        let call_id = self.tool_use_id.as_deref().map(id::shortened);
        let context = ActionContext {
            call: self.reported_call(),
            call_id,
            failed: self.has_failed(),
            by_hook: true,
            ..self.context()
        };
        let session = self.session_id.clone().unwrap_or_default();
        Action { session, name, resource_type, resource_id, context_json: context.to_json(), ..identity }
    }

    /// Returns `true` if the event reports a tool that failed.
    pub fn has_failed(&self) -> bool {
        self.error.is_some() || self.hook_event_name.as_ref().is_some_and(|name| name.ends_with("Failure"))
    }

    /// Returns the actions to decide for this event: one action for a tool call, one observation
    /// for reported content, and none for other events.
    pub fn actions(&self, identity: Action) -> Vec<Action> {
        match self.phase() {
            HookPhase::BeforeTool => vec![self.action(identity)],
            HookPhase::Observation(source) => {
                vec![observation(&self.with_source(identity), source, self.content().map_or("null", RawValue::get))]
            }
            HookPhase::Other => Vec::new(),
        }
    }

    /// Returns the type and id of the resource that a tool operates on: the server and tool for an
    /// MCP tool, and otherwise the working directory.
    fn resource(&self, tool: &str) -> (String, String) {
        match (tools::split_mcp_name(tool), self.cwd.as_ref().filter(|cwd| !cwd.is_empty())) {
            (Some((server, tool)), _) => ("mcp_tool".to_owned(), format!("{server}/{tool}")),
            (None, Some(cwd)) => ("cwd".to_owned(), cwd.clone()),
            (None, None) => Default::default(),
        }
    }

    fn context(&self) -> ActionContext<'_> {
        // The resource of an MCP tool is not the working directory, so only the context can tell
        // which project the call belongs to.
        let is_mcp_tool = tools::split_mcp_name(&self.tool().1).is_some();
        let directory = if is_mcp_tool { self.cwd.as_deref() } else { None };
        let replaces_results = self.replaces_results == Some(true);
        let budget_model = self.budget_model.as_deref();
        ActionContext {
            workspace: self.workspace.as_deref().or(directory),
            replaces_results,
            budget_model,
            ..ActionContext::default()
        }
    }

    /// Returns the arguments of the tool call whose result is reported. Taint tracking uses them to
    /// determine where the result came from. Without them, the output of a command is treated as
    /// untrusted.
    fn reported_call(&self) -> Option<ReportedCall> {
        let args = self.tool_input.map(|_| self.arguments()).filter(|args| args.len() <= CALL_BYTES_MAX)?;
        // Omit arguments that would make the context invalid, for example by nesting too deeply.
        check_object("args", &format!(r#"{{"call":{{"args":{args}}}}}"#)).ok()?;
        Some(ReportedCall { args: RawValue::from_string(args).ok()? })
    }

    /// Returns the content that the model is about to read: a tool's result or error, or the user's
    /// prompt.
    pub fn content(&self) -> Option<&'a RawValue> {
        self.tool_response.or(self.error).or(self.prompt)
    }

    /// Returns `true` if the tool's arguments are a JSON object, which is required for replacing
    /// them with redacted arguments.
    pub fn has_object_arguments(&self) -> bool {
        self.tool_input.is_some_and(|input| input.get().starts_with('{'))
    }

    fn tool(&self) -> (ActionKind, String) {
        match &self.mcp_context {
            Some(mcp) => (ActionKind::ToolCall, format!("mcp__{}__{}", mcp.server_name, mcp.tool_name)),
            None => {
                let name = self.tool_name.clone().unwrap_or_default();
                (tools::kind_of(&name), name)
            }
        }
    }

    /// Returns the arguments as a JSON object. An object that the agent has encoded as a string is
    /// decoded. Any other value is wrapped as `{"input": value}`.
    fn arguments(&self) -> String {
        let Some(input) = self.tool_input.map(RawValue::get).filter(|input| *input != "null") else {
            return "{}".to_owned();
        };
        let decoded = serde_json::from_str::<String>(input).ok();
        let decoded = decoded.filter(|text| text.trim_start().starts_with('{') && is_json(text));
        match decoded {
            Some(text) => text,
            None if input.starts_with('{') => input.to_owned(),
            None => format!(r#"{{"input":{input}}}"#),
        }
    }
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}
