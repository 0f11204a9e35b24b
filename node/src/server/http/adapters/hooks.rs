//! Hooks of coding agents: they ask before a tool runs, and report what their model is shown.
//!
//! All of them send nearly the same. They differ in the answers that stop them: some go on as if
//! there were no hook after an error status or an unknown field. Each has a file of its own, which
//! says what it understands.

use std::time::Duration;

use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;

use nethical_client::request::{id, refuse};
use nethical_client::ruling::observation::ruling_for_observation;
use nethical_client::ruling::result::{NOT_REPLACED, content_in};
use nethical_protocol::action::Action;
use nethical_protocol::api::openapi::Description;
use nethical_protocol::decision::{ItemAnswer, Reason, Verdict};
use nethical_protocol::error::Problem;
use nethical_protocol::json::Json;
use nethical_protocol::request::{HOOK_DECISION_HEADER, HOOK_REMOVED_EVENT, TENANT_DEFAULT};
use nethical_protocol::schema::Object;

use super::ruling::{Capabilities, EnforcedDecision, Ruling, enforce_with_approval};
use crate::server::http::call::{Call, Handled, Reply};
use crate::server::http::endpoint::endpoints;

mod claude_code;
mod codex;
mod copilot;
mod event;
mod follow_up;
mod gemini;
mod tools;

pub use event::Event;
use event::HookPhase;
use follow_up::FollowUp;

/// Time for a decision. Hooks wait for ten seconds, and an approved action needs two decisions.
const DEADLINE: Duration = Duration::from_secs(4);
/// Header that says how Claude Code was started: `sdk-cli` with `-p`, and `cli` for a person.
const ENTRYPOINT: &str = "x-claude-entrypoint";

endpoints! {
    "decisions";

    /// Decide a tool call of Claude Code before it runs, or take its report of what the model is
    /// shown.
    ///
    /// Every answer has the status 200, because Claude Code goes on after all others unless its
    /// settings say `"onFailure": "block"`.
    HookClaudeCode: POST "/hooks/claude-code" Json, Decide => |call| answer(&claude_code::PROTOCOL, call),
        |description| { describe(description); };

    /// Decide a tool call of Codex before it runs, or take its report of what the model is shown.
    ///
    /// The answer is `{}` or has exactly three fields, because Codex goes on if it does not know
    /// one.
    HookCodex: POST "/hooks/codex" Json, Decide => |call| answer(&codex::PROTOCOL, call),
        |description| { describe(description).without("headless"); };

    /// Decide a tool call of GitHub Copilot before it runs, or take its report of what the model is
    /// shown.
    ///
    /// Every answer has the status 200, because Copilot goes on after failed hooks.
    HookCopilot: POST "/hooks/copilot" Json, Decide => |call| answer(&copilot::PROTOCOL, call),
        |description| { describe(description).without("headless"); };

    /// Decide a tool call of Gemini CLI before it runs, or take its report of what the model is
    /// shown.
    ///
    /// After an error status, let the hook's command exit with 2.
    HookGemini: POST "/hooks/gemini" Json, Decide => |call| answer(&gemini::PROTOCOL, call),
        |description| { describe(description).without("headless"); };
}

fn describe(description: &mut Description) -> &mut Description {
    description.query::<Setup>().body::<Event<'static>>();
    description.json::<Object>(
        200,
        "The answer in the agent's own form; `{}` lets the tool run. `Nethical-Decision` names the decision.",
    );
    description.response::<Object>("default", "application/json", "Nothing was decided. The answer stops the tool.")
}

/// The protocol of one coding agent.
struct Protocol {
    /// Path of its route.
    path: &'static str,
    /// Name of agents that have no other.
    agent: &'static str,
    /// True if it can hold an action back until a person has decided.
    waits: bool,
    /// True if a hook can put another text in the place of a tool's result.
    changes: bool,
    /// True if it goes on after an error status, so that problems need the status 200 too.
    needs_ok: bool,
    /// Says whether a tool may run.
    before: fn(&EnforcedDecision, &Setup) -> Json,
    /// Says what became of a report.
    after: fn(&Event<'_>, &Ruling, &str) -> Json,
}

const PROTOCOLS: [&Protocol; 4] = [&claude_code::PROTOCOL, &codex::PROTOCOL, &copilot::PROTOCOL, &gemini::PROTOCOL];

/// The query of a hook's URL, as its user has set it up.
#[derive(Debug, Default, Deserialize, ToSchema)]
struct Setup {
    /// The agent; by default the coding agent's name. A credential for a single agent names it
    /// instead.
    agent: Option<String>,
    /// The tenant; by default `default`. A credential for a single tenant names it instead.
    tenant: Option<String>,
    /// `1` for `claude -p`: a run that needs a person stops, and can be resumed.
    headless: Option<String>,
    /// Obligations that the agent's surroundings fulfil, separated by commas: `sandbox`.
    obligations: Option<String>,
}

impl Setup {
    fn is_headless(&self) -> bool {
        self.headless.as_ref().is_some_and(|headless| headless != "0" && headless != "false")
    }

    fn obligations(&self) -> Vec<String> {
        let given = self.obligations.iter().flat_map(|list| list.split(',')).map(str::trim);
        given.filter(|duty| !duty.is_empty()).map(str::to_owned).collect()
    }
}

/// Returns the reply to a hook whose request failed. It stops the tool.
pub fn refusal(path: &str, problem: &Problem, request_id: &str) -> Option<Reply> {
    let protocol = PROTOCOLS.into_iter().find(|protocol| protocol.path == path)?;
    let answer = ItemAnswer::from(refuse(request_id, problem.clone()));
    protocol.reply(&EnforcedDecision::new(answer, &Capabilities::default()), &Setup::default()).ok()
}

async fn answer(protocol: &Protocol, call: Call) -> Handled {
    let mut setup: Setup = call.query()?;
    // The same settings serve sessions with a person, in which a deferred tool would run.
    if call.headers.get(ENTRYPOINT).is_some_and(|entrypoint| !entrypoint.as_bytes().starts_with(b"sdk")) {
        setup.headless = None;
    }
    let event = Event::read(&call.body)?;
    let identity = identity(protocol, &call, &setup);
    let follow_up = FollowUp::of(&call, &identity);
    match event.moment()? {
        HookPhase::Before => {
            let wait = protocol.waits && (setup.is_headless() || !event.may_skip_prompts());
            let can = Capabilities { obligations: setup.obligations(), transform: event.has_arguments(), wait };
            let mut ruled = decide(&call, event.action(identity), &can).await;
            // Whoever sits at the keyboard need not be one of the approvers that a rule names.
            let mut reasons = ruled.answer.result.iter().flat_map(|decision| &decision.reasons);
            let wait = wait && (setup.is_headless() || reasons.all(|reason| reason.code != Reason::APPROVERS));
            if can.wait && !wait {
                ruled = EnforcedDecision::new(ruled.answer, &Capabilities { wait, ..can });
            }
            if let Some(follow_up) = &follow_up {
                follow_up.asked(&ruled, wait && !setup.is_headless());
            }
            protocol.reply(&ruled, &setup)
        }
        HookPhase::Shown(from) => {
            let items = event.actions(identity)?.into_iter().map(Ok).collect();
            let answers = call.api.decide(items, DEADLINE).await;
            let (ruling, text) = ruling_for_observation(&answers, protocol.changes && event.tool_response.is_some());
            if let Some(follow_up) = &follow_up {
                follow_up.shown(from).await;
            }
            Ok(with_decision(Reply::json(&(protocol.after)(&event, &ruling, &text))?, &answers))
        }
        HookPhase::Other => {
            if let (Some(follow_up), Some(HOOK_REMOVED_EVENT)) = (&follow_up, event.hook_event_name.as_deref()) {
                follow_up.raise_missing_hook_alarm();
            }
            Ok(Reply::json(&raw("{}"))?.header(HOOK_DECISION_HEADER, "none"))
        }
    }
}

/// Decides a tool call. The repeat of an allowed one gets its first answer only if the agent may
/// still act: a hold placed since then must stop it.
async fn decide(call: &Call, action: Action, can: &Capabilities) -> EnforcedDecision {
    let ruled = enforce_with_approval(call, Ok(action.clone()), DEADLINE, can).await;
    if !ruled.answer.result.as_ref().is_ok_and(|decision| decision.replayed && decision.allowed) {
        return ruled;
    }
    let id = id::resolve(None, None);
    let again = Action { request_id: id.text, issued_at_ms: id.issued_at_ms, client_chosen: true, ..action };
    let now = call.api.dry_run(vec![Ok(again.clone())], DEADLINE).await;
    match now.iter().all(|answer| answer.result.as_ref().is_ok_and(|now| now.verdict < Verdict::Block)) {
        true => ruled,
        false => enforce_with_approval(call, Ok(again), DEADLINE, can).await,
    }
}

/// Names the first decision behind a reply, so that a hook can tell it from another program's.
fn with_decision(reply: Reply, answers: &[ItemAnswer]) -> Reply {
    let decided = answers.iter().find_map(|answer| answer.result.as_ref().ok());
    let value = decided.map_or_else(|| "failed".to_owned(), |decision| decision.decision_id.to_string());
    reply.header(HOOK_DECISION_HEADER, &value)
}

impl Protocol {
    fn reply(&self, ruled: &EnforcedDecision, setup: &Setup) -> Handled {
        let reply = with_decision(Reply::json(&(self.before)(ruled, setup))?, std::slice::from_ref(&ruled.answer));
        let status = match &ruled.ruling {
            Ruling::Fault(problem) if !self.needs_ok => problem.code.status(),
            _ => 200,
        };
        Ok(reply.status(StatusCode::from_u16(status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE)))
    }
}

/// Returns an action with its tenant and agent. A credential for one tenant or one agent says who
/// it is. Otherwise the hook's URL does.
fn identity(protocol: &Protocol, call: &Call, setup: &Setup) -> Action {
    let own = match call.caller.agents.as_slice() {
        [agent] if !agent.contains('*') => Some(agent),
        _ => None,
    };
    let agent = own.or(setup.agent.as_ref()).map_or(protocol.agent, String::as_str);
    let tenant = call.own_tenant().or(setup.tenant.as_deref()).unwrap_or(TENANT_DEFAULT);
    Action { tenant: tenant.to_owned(), agent: agent.to_owned(), ..Action::default() }
}

/// Answers a report for agents whose model reads the reason of a denial in place of the tool's
/// result. A redacted result is given as that reason. `denial` is the agent's word for it.
fn pass_or_withhold(ruling: &Ruling, text: &str, denial: &str) -> Json {
    match ruling {
        Ruling::Go => raw("{}"),
        Ruling::Fault(problem) => unrecorded(problem),
        Ruling::GoWith(args) => Json::of(&json!({ "decision": denial, "reason": redacted_result(args) })),
        Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop => Json::of(&json!({ "decision": denial, "reason": text })),
    }
}

/// Returns the content in the redacted arguments of a report, as a text for a model.
fn redacted_result(args: &str) -> String {
    let Some(content) = content_in(args) else { return NOT_REPLACED.to_owned() };
    let text = serde_json::from_str::<String>(content).unwrap_or_else(|_| content.to_owned());
    format!("The tool has run. This is its result, with sensitive values redacted:\n{text}")
}

/// Tells the user that a report has failed.
fn unrecorded(problem: &Problem) -> Json {
    Json::of(&json!({ "systemMessage": format!("Nethical has no record of this: {problem}") }))
}

/// A JSON text as a value, or null if it is none.
fn raw(json: &str) -> Json {
    serde_json::from_str(json).unwrap_or_else(|_| Json::of(&()))
}
