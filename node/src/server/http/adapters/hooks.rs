//! Endpoints for the hooks of coding agents. A hook requests a decision before a tool runs. It also
//! reports the content that the model is about to read, which Nethical inspects as an observation.
//!
//! All agents send nearly the same requests, but they need different responses to stop a tool. Some
//! agents fail open: if a response has an error status or an unknown field, they continue as if
//! there were no hook. Each agent has its own submodule, which documents the responses that the
//! agent understands.

use std::time::Duration;

use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use nethical_client::request::refuse;
use nethical_client::ruling::result::{NOT_REPLACED, content_in, notice_in};
use nethical_protocol::action::Action;
use nethical_protocol::api::openapi::Description;
use nethical_protocol::decision::usage::UsageFormat;
use nethical_protocol::decision::{ItemAnswer, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::hook::HOOK_USAGE_HEADER;
use nethical_protocol::json::Json;
use nethical_protocol::media::Media;
use nethical_protocol::request::{
    HOOK_DECISION_HEADER, HOOK_DRY_RUN, HOOK_ERROR_HEADER, HOOK_REMOVED_EVENT, TENANT_DEFAULT,
};
use nethical_protocol::schema::Object;

use super::ruling::{Capabilities, EnforcedDecision, Ruling, enforce, with_new_id};
use crate::server::http::call::{Call, HandlerResult, Reply};
use crate::server::http::endpoint::endpoints;

mod approval;
mod budget;
mod claude_code;
mod codex;
mod copilot;
mod dry_run;
mod event;
mod gemini;
mod reporter;
mod tools;

pub use event::Event;
use event::HookPhase;
use reporter::EventReporter;

/// Deadline for one decision. Two decisions must fit into a hook's timeout of 10 seconds: the first
/// may replay an escalation, and the second then finds the approver's answer.
const DEADLINE: Duration = Duration::from_secs(4);
/// Header that indicates how Claude Code was started: `sdk-cli` for `claude -p`, and `cli` for an
/// interactive session.
const ENTRYPOINT_HEADER: &str = "x-claude-entrypoint";

endpoints! {
    "decisions";

    /// Authorize a Claude Code tool call, or inspect content that its model is about to read.
    ///
    /// The response status is always 200. After any other status, Claude Code runs the tool anyway
    /// unless its settings contain `"onFailure": "block"`.
    HookClaudeCode: POST "/hooks/claude-code" Json, Decide => |call| handle_hook(&claude_code::PROTOCOL, call),
        |description| { describe(description); };

    /// Authorize a Codex tool call, or inspect content that its model is about to read.
    ///
    /// The response to a tool call has at most a `systemMessage` and a `hookSpecificOutput` object
    /// with exactly three fields, because Codex runs the tool anyway if it sees an unknown field.
    HookCodex: POST "/hooks/codex" Json, Decide => |call| handle_hook(&codex::PROTOCOL, call),
        |description| { describe(description).remove_parameter("headless"); };

    /// Authorize a GitHub Copilot tool call, or inspect content that its model is about to read.
    ///
    /// The response status is always 200, because Copilot runs the tool anyway if a hook fails.
    HookCopilot: POST "/hooks/copilot" Json, Decide => |call| handle_hook(&copilot::PROTOCOL, call),
        |description| { describe(description).remove_parameter("headless"); };

    /// Authorize a Gemini CLI tool call, or inspect content that its model is about to read.
    ///
    /// If the response has an error status, the hook command must exit with code 2 to stop the
    /// tool.
    HookGemini: POST "/hooks/gemini" Json, Decide => |call| handle_hook(&gemini::PROTOCOL, call),
        |description| { describe(description).remove_parameter("headless"); };
}

fn describe(description: &mut Description) -> &mut Description {
    description.query::<HookParams>().body::<Event<'static>>();
    description.json::<Object>(
        200,
        "The response, in the agent's hook format. An empty object lets the tool run. The `Nethical-Decision` header \
         contains the decision id.",
    );
    description.response::<Object>("default", "application/json", "The request failed, and the tool must not run.")
}

/// The hook protocol of one coding agent.
struct HookProtocol {
    /// The path of the hook's route.
    path: &'static str,
    /// The default agent name, used if neither the credential nor the URL specifies one.
    default_agent: &'static str,
    /// `true` if the agent can pause a tool call until a person has approved it.
    can_wait_for_approval: bool,
    /// `true` if the agent shows a response's `systemMessage` to its user.
    shows_messages: bool,
    /// `true` if a hook can replace a tool's result.
    can_replace_results: bool,
    /// `true` if errors must be sent with status 200, because the agent would run the tool after an
    /// error status.
    needs_status_200: bool,
    /// The format of the usage that the agent's hook reports, or `None` if its spend is not counted.
    usage_format: Option<UsageFormat>,
    /// Builds the response that allows or denies a tool call.
    tool_call_response: fn(&EnforcedDecision, &HookParams) -> Json,
    /// Builds the response to a reported prompt or tool result.
    observation_response: fn(&Event<'_>, Inspection<'_>) -> Json,
}

/// What the model may read of a reported prompt or tool result.
#[derive(Clone, Copy)]
enum Inspection<'a> {
    /// The model reads the content as it is. `has_instructions` is `true` for a tool's result that
    /// addresses a model.
    Unchanged { has_instructions: bool },
    /// The model reads `content`, a JSON text, and a notice about the redaction.
    Redacted { content: &'a str, notice: &'a str, has_instructions: bool },
    /// The model reads this explanation instead of the content.
    Withheld(&'a str),
    /// An error prevented the inspection of a prompt or of the output of a failed tool. The model
    /// reads the content, and the user gets a warning.
    Uninspected(&'a Problem),
}

impl<'a> Inspection<'a> {
    /// Interprets the ruling for an observation. A tool's result is withheld if it could not be
    /// inspected, for example because it is too large.
    fn from_ruling(event: &Event<'_>, enforced: &'a EnforcedDecision) -> Self {
        let mut findings = enforced.answer.result.iter().flat_map(|decision| &decision.findings);
        let has_instructions = event.tool_response.is_some() && findings.any(|finding| finding.name == "injection");
        match &enforced.ruling {
            Ruling::Go => Self::Unchanged { has_instructions },
            Ruling::GoWith(args) => match content_in(args) {
                Some(content) => Self::Redacted {
                    content,
                    notice: notice_in(&enforced.answer).unwrap_or(&enforced.text),
                    has_instructions,
                },
                None => Self::Withheld(NOT_REPLACED),
            },
            // A cached denial is an error, but repeating a prompt must not get it past a budget.
            Ruling::Fault(problem) if event.tool_response.is_none() && problem.code != Code::DenialRepeated => {
                Self::Uninspected(problem)
            }
            Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop | Ruling::Fault(_) => Self::Withheld(&enforced.text),
        }
    }
}

const PROTOCOLS: [&HookProtocol; 4] = [&claude_code::PROTOCOL, &codex::PROTOCOL, &copilot::PROTOCOL, &gemini::PROTOCOL];

/// The query parameters that the user has configured in the hook URL.
#[derive(Debug, Default, Deserialize, ToSchema)]
struct HookParams {
    /// The agent name. It defaults to the name of the coding agent. If the credential is restricted
    /// to a single agent, that agent is used instead.
    agent: Option<String>,
    /// The tenant. It defaults to `default`. If the credential is restricted to a single tenant,
    /// that tenant is used instead.
    tenant: Option<String>,
    /// Set this to `1` if Claude Code runs non-interactively (`claude -p`). A run that needs
    /// approval then stops, and can be resumed later.
    headless: Option<String>,
    /// A comma-separated list of the obligations that the agent's environment fulfils, such as
    /// `sandbox`.
    obligations: Option<String>,
    /// Set this to `1` to see how a tool call would be decided, without changing any state. The
    /// response is not permission to run the tool.
    dry_run: Option<String>,
    /// The URL at which the hook reaches this node. Commands that the response suggests to the user
    /// include it, so that they reach the same cluster.
    endpoint: Option<String>,
    /// Set this to `1` if only root can administer this node. Suggested approval commands then start
    /// with `sudo`.
    sudo: Option<String>,
}

impl HookParams {
    fn is_headless(&self) -> bool {
        self.headless.as_ref().is_some_and(|headless| headless != "0" && headless != "false")
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run.as_ref().is_some_and(|dry_run| dry_run != "0" && dry_run != "false")
    }

    /// Returns the start of the command with which the user approves a call.
    fn approve_command(&self) -> &'static str {
        let needs_sudo = self.sudo.as_ref().is_some_and(|sudo| sudo != "0" && sudo != "false");
        if needs_sudo { "sudo nethical approval approve" } else { "nethical approval approve" }
    }

    /// Returns the flag, with a leading space, that sends a suggested command to the hook's cluster. The
    /// result is empty if the endpoint is unknown, or contains characters that a shell could interpret.
    fn endpoint_flag(&self) -> String {
        let is_plain = |url: &&str| url.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":/._-".contains(&byte));
        let endpoint = self.endpoint.as_deref().filter(|url| !url.is_empty()).filter(is_plain);
        endpoint.map(|url| format!(" --endpoint {url}")).unwrap_or_default()
    }

    fn obligations(&self) -> Vec<String> {
        let entries = self.obligations.iter().flat_map(|list| list.split(',')).map(str::trim);
        entries.filter(|obligation| !obligation.is_empty()).map(str::to_owned).collect()
    }
}

/// Returns a response that stops the tool, for a hook request that failed. Returns `None` if `path`
/// is not a hook route.
pub fn error_reply(path: &str, problem: &Problem, request_id: &str) -> Option<Reply> {
    let protocol = PROTOCOLS.into_iter().find(|protocol| protocol.path == path)?;
    let answer = ItemAnswer::from(refuse(request_id, problem.clone()));
    protocol.reply(&EnforcedDecision::new(answer, &Capabilities::default()), &HookParams::default(), None).ok()
}

/// Handles one event from an agent's hook, and responds in the agent's `protocol`.
async fn handle_hook(protocol: &HookProtocol, call: Call) -> HandlerResult {
    let mut params: HookParams = call.query()?;
    // Interactive and non-interactive runs share their hook settings, so an interactive session may
    // send `headless` too. Ignore it in that case. Otherwise, a call that needs approval would get
    // the response `defer`, which an interactive session treats as permission to run the tool.
    if call.headers.get(ENTRYPOINT_HEADER).is_some_and(|entrypoint| !entrypoint.as_bytes().starts_with(b"sdk")) {
        params.headless = None;
    }

    let mut event = Event::parse(&call.body)?;
    if protocol.usage_format.is_some() {
        event.enable_budget_gate();
    }
    if event.is_sandboxed() {
        params.obligations.get_or_insert_default().push_str(",sandbox");
    }

    let identity = resolve_identity(protocol, &call, &params);
    let event_reporter = if params.is_dry_run() { None } else { EventReporter::for_call(&call, &identity) };
    // Charge the reported calls first, so that they count for this decision whatever its verdict.
    let usage_statuses = match protocol.usage_format {
        Some(format) if !params.is_dry_run() => {
            Box::pin(budget::charge_model_calls(&call, &event, &identity, format)).await?
        }
        _ => None,
    };

    let reply = match event.phase() {
        HookPhase::BeforeTool => {
            handle_tool_call(protocol, &call, &params, &event, identity, event_reporter.as_ref()).await
        }
        _ if params.is_dry_run() => Err(Problem::new(Code::MalformedRequest, "`dry_run` applies only to tool calls")),
        HookPhase::Observation(source) => {
            let tenant = identity.tenant.clone();
            // Request the findings, so that instructions in the content can be announced.
            let with_explanation = |action: Action| Ok(Action { explain: true, ..action });
            let items = event.actions(identity).into_iter().map(with_explanation).collect();
            let answer = call.api.decide(items, DEADLINE).await.remove(0);
            let capabilities = Capabilities {
                transform: protocol.can_replace_results && event.tool_response.is_some(),
                ..Capabilities::default()
            };
            let mut enforced = EnforcedDecision::new(answer, &capabilities);
            budget::stop_if_exhausted(&mut enforced, &tenant);
            if let Some(event_reporter) = &event_reporter {
                event_reporter.report_observation(source).await;
            }
            let body = (protocol.observation_response)(&event, Inspection::from_ruling(&event, &enforced));
            Ok(with_decision_header(Reply::json(&body)?, &enforced.answer))
        }
        HookPhase::Other => {
            if let (Some(event_reporter), Some(HOOK_REMOVED_EVENT)) =
                (&event_reporter, event.hook_event_name.as_deref())
            {
                event_reporter.raise_missing_hook_alarm();
            }
            Ok(Reply::json(&parse_json("{}"))?.header(HOOK_DECISION_HEADER, "none"))
        }
    }?;
    Ok(match usage_statuses {
        Some(usage_statuses) => reply.header(HOOK_USAGE_HEADER, &usage_statuses),
        None => reply,
    })
}

/// Decides or dry-runs the tool call in `event`, and builds the response that allows or stops it.
async fn handle_tool_call(
    protocol: &HookProtocol,
    call: &Call,
    params: &HookParams,
    event: &Event<'_>,
    identity: Action,
    event_reporter: Option<&EventReporter<'_>>,
) -> HandlerResult {
    // A headless run waits for an approval by stopping, and an interactive one by prompting its user.
    let agent_can_wait = protocol.can_wait_for_approval && (params.is_headless() || event.always_prompts());
    let capabilities = Capabilities {
        obligations: params.obligations(),
        transform: event.has_object_arguments(),
        wait: agent_can_wait,
    };
    let action = event.action(identity.clone());
    let mut enforced = if params.is_dry_run() {
        EnforcedDecision::new(dry_run::decide(call, action).await, &capabilities)
    } else {
        decide_tool_call(call, action, &capabilities).await
    };

    // Only the decision shows whether the user's confirmation can stand in for an approval. If it
    // cannot, derive the ruling again for an agent that cannot wait.
    let would_prompt = agent_can_wait && !params.is_headless();
    let prompts_user = would_prompt && approval::is_confirmable(&enforced.answer, params.obligations());
    if would_prompt && !prompts_user {
        enforced = EnforcedDecision::new(enforced.answer, &Capabilities { wait: false, ..capabilities });
    }

    if params.is_dry_run() && enforced.answer.result.is_ok() {
        enforced.text = dry_run::without_id(&enforced.text);
        let body = (protocol.tool_call_response)(&enforced, params);
        return Ok(Reply::json(&body)?.header(HOOK_DECISION_HEADER, HOOK_DRY_RUN));
    }

    budget::stop_if_exhausted(&mut enforced, &identity.tenant);
    if let Some(event_reporter) = event_reporter {
        event_reporter.report_decision(&enforced, prompts_user).await;
    }
    let instructions = approval::add_approval_instructions(&mut enforced, params, || event.action(identity));
    protocol.reply(&enforced, params, instructions)
}

/// Decides a tool call.
///
/// If a call is sent again, the cluster returns the original decision, which may be out of date.
/// For example, an operator may have used the kill switch since then. So before repeating a
/// decision that allowed the call, this function checks the call with a dry run. If the dry run
/// blocks the call or fails, the function requests a new decision.
async fn decide_tool_call(call: &Call, action: Action, capabilities: &Capabilities) -> EnforcedDecision {
    let enforced = enforce(call, Ok(action.clone()), DEADLINE, capabilities).await;
    if !enforced.answer.result.as_ref().is_ok_and(|decision| decision.replayed && decision.allowed) {
        return enforced;
    }
    let new_request = with_new_id(action);
    let dry_run = call.api.dry_run(vec![Ok(new_request.clone())], DEADLINE).await;
    let is_still_unblocked =
        dry_run.iter().all(|answer| answer.result.as_ref().is_ok_and(|dry_run| dry_run.verdict < Verdict::Block));
    if is_still_unblocked { enforced } else { enforce(call, Ok(new_request), DEADLINE, capabilities).await }
}

/// Adds a header with the id of the decision, or `failed` if there is none. The header lets a hook
/// distinguish Nethical's responses from responses of another program. A failure also gets a header
/// with its error code.
fn with_decision_header(reply: Reply, answer: &ItemAnswer) -> Reply {
    match &answer.result {
        Ok(decision) => reply.header(HOOK_DECISION_HEADER, &decision.decision_id.to_string()),
        Err(problem) => reply.header(HOOK_DECISION_HEADER, "failed").header(HOOK_ERROR_HEADER, problem.code.as_str()),
    }
}

impl HookProtocol {
    /// Builds the response to a tool call, with a `message` for the user if the agent can show it.
    fn reply(&self, enforced: &EnforcedDecision, params: &HookParams, message: Option<String>) -> HandlerResult {
        let mut body = (self.tool_call_response)(enforced, params);
        if self.shows_messages
            && let Some(message) = message
        {
            let mut fields = Value::clone(&body);
            fields["systemMessage"] = message.into();
            body = Json::from_serializable(&fields);
        }
        let reply = with_decision_header(Reply::json(&body)?, &enforced.answer);
        let status = match &enforced.ruling {
            Ruling::Fault(problem) if !self.needs_status_200 => problem.code.status(),
            _ => 200,
        };
        Ok(reply.status(StatusCode::from_u16(status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE)))
    }
}

/// Returns an action in which only the tenant and the agent are set. Each is taken from the
/// credential if the credential is restricted to a single value, and otherwise from the hook URL.
fn resolve_identity(protocol: &HookProtocol, call: &Call, params: &HookParams) -> Action {
    let credential_agent = match call.caller.agents.as_slice() {
        [agent] if !agent.contains('*') => Some(agent),
        _ => None,
    };
    let agent = credential_agent.or(params.agent.as_ref()).map_or(protocol.default_agent, String::as_str);
    let tenant = call.caller_tenant().or(params.tenant.as_deref()).unwrap_or(TENANT_DEFAULT);
    Action { tenant: tenant.to_owned(), agent: agent.to_owned(), ..Action::default() }
}

/// Builds the response to a reported prompt or tool result. `denial` is the value of the `decision`
/// field that the agent treats as a denial.
///
/// After a denial, some agents show the model the denial's reason instead of the tool's result.
/// This function is for those agents. To deliver a redacted result, it denies the original result
/// and gives the redacted text as the reason.
fn pass_or_withhold(inspection: Inspection<'_>, denial: &str) -> Json {
    let reason = match inspection {
        Inspection::Unchanged { .. } => return parse_json("{}"),
        Inspection::Uninspected(problem) => return unrecorded_warning(problem),
        Inspection::Withheld(explanation) => explanation.to_owned(),
        Inspection::Redacted { content, notice, .. } => {
            // The reason is text, in which base64 would only fill the model's context.
            let mut content = content.to_owned();
            Media::extract(&mut content);
            let text = serde_json::from_str::<String>(&content).unwrap_or(content);
            format!("The tool has run. {notice}\nThis is its result, with sensitive values redacted:\n{text}")
        }
    };
    Json::from_serializable(&json!({ "decision": denial, "reason": reason }))
}

/// Builds a response that warns the user that an observation could not be recorded.
fn unrecorded_warning(problem: &Problem) -> Json {
    Json::from_serializable(&json!({ "systemMessage": format!("Nethical could not record this event: {problem}") }))
}

/// Parses a JSON string. Returns null if it is not valid JSON.
fn parse_json(json: &str) -> Json {
    serde_json::from_str(json).unwrap_or_else(|_| Json::from_serializable(&()))
}
