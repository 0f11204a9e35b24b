//! The guardrail webhook of agentgateway: judges what goes to a model, and what comes back.
//!
//! A prompt is an action of the kind `model_call`, an answer a `message`. Where policy redacts, the
//! gateway gets the text without what must not pass.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use nethical_protocol::api::openapi::Description;
use nethical_protocol::fields::JsonFields;
use nethical_protocol::request::missing;
use nethical_protocol::schema::{Name, Object};

use super::super::call::{Call, Handled, Reply};
use super::super::endpoint::endpoints;
use super::proxied::{Line, UNNAMED};
use super::ruling::{Capabilities, Ruling, enforce};
use crate::server::submit::deadline;

endpoints! {
    "adapters";

    /// Judge a prompt for agentgateway's guardrail webhook.
    GuardPrompt: POST "/request" Json, Decide => request, describe;

    /// Judge a model's answer for agentgateway's guardrail webhook.
    GuardAnswer: POST "/response" Json, Decide => response, describe;
}

nethical_protocol::schemas! {
    struct GuardrailRequest {
        /// The messages or choices, as the gateway has them.
        body: Object,
    }

    struct GuardrailAnswer {
        /// Has a `reason`. To mask, it also has the `body` to use in place of the original. To
        /// reject, it has a `status_code`, and the `body` for the client.
        action: Object,
    }
}

fn describe(description: &mut Description) {
    description.parameter::<Name>("query", "agent", "Agent of requests that name none. Default: `unnamed`.");
    description.parameter::<Name>("query", "tenant", "The tenant, if the caller's key has none.");
    description.body::<GuardrailRequest>().json::<GuardrailAnswer>(200, "Pass, mask or reject.");
}

/// `POST /request`: a prompt, before the model sees it.
pub async fn request(call: Call) -> Handled {
    judge(&call, "model_call", "prompt").await
}

/// `POST /response`: a model's answer, before the client sees it.
pub async fn response(call: Call) -> Handled {
    judge(&call, "message", "answer").await
}

/// The gateway's duty with the text.
#[derive(Serialize)]
#[serde(untagged)]
enum Action<'a> {
    Pass { reason: &'a str },
    Mask { body: &'a RawValue, reason: &'a str },
    Reject { body: &'a str, status_code: u16, reason: &'a str },
}

async fn judge(call: &Call, kind: &str, name: &str) -> Handled {
    #[derive(Serialize)]
    struct Answer<'a> {
        action: Action<'a>,
    }
    #[derive(Deserialize)]
    struct Query {
        agent: Option<String>,
        tenant: Option<String>,
    }
    let Query { agent, tenant } = call.query()?;
    let mut fields = JsonFields::of("", &call.body)?;
    let body = fields.take("body");
    fields.end()?;
    let body = body.ok_or_else(|| missing("body"))?;
    let line = Line {
        tenant: tenant.as_deref().unwrap_or_default(),
        agent_id: call.header("x-agent-id").or(agent.as_deref()).unwrap_or(UNNAMED),
        kind,
        name,
        args: Some(body),
        ..Line::default()
    };
    let can = Capabilities { transform: true, ..Capabilities::default() };
    let ruled = enforce(call, line.item(call.own_tenant()), deadline(None), &can).await;
    let reason = ruled.text.as_str();
    let reject = |status_code| Action::Reject { body: reason, status_code, reason };
    let action = match &ruled.ruling {
        Ruling::Fault(problem) => return Err(problem.clone()),
        Ruling::Go => Action::Pass { reason },
        Ruling::GoWith(args) => serde_json::from_str(args).map_or(reject(403), |body| Action::Mask { body, reason }),
        Ruling::No { retry_after_ms: Some(_) } => reject(429),
        _ => reject(403),
    };
    Reply::json(&Answer { action })
}
