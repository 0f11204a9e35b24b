//! A hook's request. The agents have taken over each other's forms, so one reader serves all.

use std::ops::Not;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use nethical_client::request::id;
use nethical_client::request::json::{check_object, malformed};
use nethical_client::ruling::observation::{Source, observations};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::shown;
use nethical_protocol::request::time_in;

use super::tools;

/// Shorter ids of tool calls, such as `call_7`, start over with each turn of a conversation.
const UNIQUE_BYTES_MIN: usize = 16;
/// Longest arguments that are repeated in the report of their result.
const CALL_BYTES_MAX: usize = 16 * 1024;

/// A hook's request. Unknown fields are ignored, because each version of the agents adds some.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = HookEvent)]
pub struct Event<'a> {
    /// `PreToolUse`, `PostToolUse`, `UserPromptSubmit`, or the agent's own words for them.
    #[serde(alias = "hookEventName")]
    pub hook_event_name: Option<String>,
    #[serde(alias = "sessionId")]
    session_id: Option<String>,
    cwd: Option<String>,
    /// How Claude Code asks its user.
    permission_mode: Option<String>,
    /// The project's root, if it is not `cwd`. `nethical hook run` adds it.
    workspace: Option<String>,
    /// Directories in the command that were made during the session. `nethical hook run` adds them.
    new_directories: Option<Vec<String>>,
    #[serde(alias = "toolName")]
    tool_name: Option<String>,
    /// The tool's arguments.
    #[serde(borrow, alias = "toolArgs")]
    #[schema(value_type = Option<Value>)]
    tool_input: Option<&'a RawValue>,
    /// The same id stands for the same call.
    #[serde(alias = "toolUseId")]
    tool_use_id: Option<String>,
    /// The tool's result.
    #[serde(borrow, alias = "tool_result", alias = "toolResult")]
    #[schema(value_type = Option<Value>)]
    pub tool_response: Option<&'a RawValue>,
    /// The failure of a tool that has no result.
    #[serde(borrow)]
    #[schema(value_type = Option<Value>)]
    error: Option<&'a RawValue>,
    /// The user's words.
    #[serde(borrow)]
    #[schema(value_type = Option<Value>)]
    prompt: Option<&'a RawValue>,
    /// Server and name of an MCP tool, where the tool's name does not tell them.
    #[schema(value_type = Option<Object>)]
    mcp_context: Option<Mcp>,
}

#[derive(Debug, Deserialize)]
struct Mcp {
    server_name: String,
    tool_name: String,
}

/// The context of an action, as the analysis reads it.
#[derive(Default, Serialize)]
struct Context<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    workspace: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new_directories: Option<&'a [String]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    call: Option<ReportedCall>,
    #[serde(skip_serializing_if = "Not::not")]
    failed: bool,
    /// [`nethical_policy::taint::BY_HOOK`].
    #[serde(rename = "claimed.hook", skip_serializing_if = "Not::not")]
    by_hook: bool,
}

#[derive(Serialize)]
struct ReportedCall {
    args: Box<RawValue>,
}

impl Context<'_> {
    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("texts and flags have a JSON form")
    }
}

/// A moment at which agents call hooks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookPhase {
    /// A tool is about to run.
    Before,
    /// The model is about to be shown something.
    Shown(Source),
    /// There is nothing to decide.
    Other,
}

impl<'a> Event<'a> {
    /// True if the agent may run a tool for which a hook has demanded a question. Without its own
    /// permissions, Claude Code does so when the call also writes a file such as `.vscode/x.json`.
    pub fn may_skip_prompts(&self) -> bool {
        self.permission_mode.as_deref() == Some("bypassPermissions")
    }

    /// Reads a request.
    pub fn read(body: &'a str) -> Result<Self, Problem> {
        serde_json::from_str(body).map_err(|error| malformed(&error))
    }

    /// Returns the moment. An event without a name tells it by its fields.
    ///
    /// # Errors
    /// `malformed-request` for an unknown event about a tool, which must not pass in silence.
    pub fn moment(&self) -> Result<HookPhase, Problem> {
        let name = self.hook_event_name.as_deref().unwrap_or_default();
        let refuse = |detail: String| Err(Problem::new(Code::MalformedRequest, detail));
        match name.to_ascii_lowercase().as_str() {
            "" if self.content().is_none() => Ok(HookPhase::Before),
            "" if self.prompt.is_some() => Ok(HookPhase::Shown(Source::User)),
            "pretooluse" | "beforetool" => Ok(HookPhase::Before),
            "userpromptsubmit" | "userpromptsubmitted" | "beforeagent" => Ok(HookPhase::Shown(Source::User)),
            "" | "posttooluse" | "posttoolusefailure" | "aftertool" => Ok(HookPhase::Shown(Source::External)),
            _ if self.tool_name.is_some() => refuse(format!("the hook event {:?} is not known", shown(name))),
            _ => Ok(HookPhase::Other),
        }
    }

    /// Returns the tool call as an action of `identity`.
    pub fn action(&self, identity: Action) -> Action {
        let given = self.tool_use_id.as_deref().unwrap_or_default();
        // With a time, an id is known for as long as an approval lives.
        let now_ms = time_in(&id::mint()).filter(|_| given.len() >= UNIQUE_BYTES_MIN);
        let id = id::resolve(Some(id::shortened(given).to_owned()), now_ms);
        let (kind, name) = self.tool();
        let (resource_type, resource_id) = self.resource(&name);
        Action {
            request_id: id.text,
            client_chosen: id.client_chosen,
            issued_at_ms: id.issued_at_ms,
            session: self.session_id.clone().unwrap_or_default(),
            kind,
            resource_type,
            resource_id,
            args_json: self.arguments(),
            context_json: Context { new_directories: self.new_directories.as_deref(), ..self.context() }.to_json(),
            name,
            ..identity
        }
    }

    /// Returns `identity` with the session and the source of the content.
    pub fn source(&self, identity: Action) -> Action {
        let name = if self.tool_name.is_some() { self.tool().1 } else { "prompt".to_owned() };
        let (resource_type, resource_id) = self.resource(&name);

        let context = Context { call: self.call(), failed: self.has_failed(), by_hook: true, ..self.context() };
        let session = self.session_id.clone().unwrap_or_default();
        Action { session, name, resource_type, resource_id, context_json: context.to_json(), ..identity }
    }

    /// True for the report of a tool that has failed.
    pub fn has_failed(&self) -> bool {
        self.error.is_some() || self.hook_event_name.as_ref().is_some_and(|name| name.ends_with("Failure"))
    }

    /// Returns what is decided about the event: a call, the parts of a report, or nothing.
    ///
    /// # Errors
    /// As for [`Event::moment`].
    pub fn actions(&self, identity: Action) -> Result<Vec<Action>, Problem> {
        Ok(match self.moment()? {
            HookPhase::Before => vec![self.action(identity)],
            HookPhase::Shown(from) => {
                observations(&self.source(identity), from, self.content().map_or("null", RawValue::get))
            }
            HookPhase::Other => Vec::new(),
        })
    }

    /// Type and id of what a tool works on: its server, or the working directory.
    fn resource(&self, tool: &str) -> (String, String) {
        match (tools::server_in(tool), self.cwd.as_ref().filter(|cwd| !cwd.is_empty())) {
            (Some((server, tool)), _) => ("mcp_tool".to_owned(), format!("{server}/{tool}")),
            (None, Some(cwd)) => ("cwd".to_owned(), cwd.clone()),
            (None, None) => Default::default(),
        }
    }

    fn context(&self) -> Context<'_> {
        Context { workspace: self.workspace.as_deref(), ..Context::default() }
    }

    /// The call whose result is reported. It tells where the result came from. Without it, that of
    /// a command is untrusted.
    fn call(&self) -> Option<ReportedCall> {
        let args = self.tool_input.map(|_| self.arguments()).filter(|args| args.len() <= CALL_BYTES_MAX)?;
        check_object("args", &format!(r#"{{"call":{{"args":{args}}}}}"#)).ok()?;
        Some(ReportedCall { args: RawValue::from_string(args).ok()? })
    }

    /// Returns what the model is shown: the user's words or a tool's result.
    pub fn content(&self) -> Option<&'a RawValue> {
        self.tool_response.or(self.error).or(self.prompt)
    }

    /// True if the tool's arguments are an object, so that another object can take its place.
    pub fn has_arguments(&self) -> bool {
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

    /// Returns the arguments as one object. Some agents send it as a text; other values become its
    /// field `input`.
    fn arguments(&self) -> String {
        let Some(input) = self.tool_input.map(RawValue::get).filter(|input| *input != "null") else {
            return "{}".to_owned();
        };
        let inner = serde_json::from_str::<String>(input).ok();
        let inner = inner.filter(|text| text.trim_start().starts_with('{') && is_json(text));
        match inner {
            Some(text) => text,
            None if input.starts_with('{') => input.to_owned(),
            None => format!(r#"{{"input":{input}}}"#),
        }
    }
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}
