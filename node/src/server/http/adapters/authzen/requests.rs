//! AuthZEN's access requests: a client that was denied until a person approves follows the approval
//! here.
//!
//! The denial has already opened the approval, so a request only names it. The id of the task is
//! that of the approval and of the denied evaluation.

use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use nethical_protocol::api::ApprovalView;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::JsonFields;
use nethical_protocol::ids::DecisionId;

use super::super::super::call::{Call, Handled, Reply};
use super::super::timestamp;
use super::discovery;
use super::question::EvaluationRequest;

/// Fields of a request that would promise something that is not done.
const NOT_OFFERED: [&str; 2] = ["items", "callback"];

/// `POST /access/v1/requests`
pub async fn create(call: Call) -> Handled {
    #[derive(Deserialize)]
    struct Denial {
        evaluation_id: String,
    }
    let mut fields = JsonFields::of("", &call.body)?;
    if let Some((name, _)) = fields.left().iter().find(|(name, _)| NOT_OFFERED.contains(&name.as_ref())) {
        let detail = format!("{name} is not offered: request each access by itself, and read its status");
        return Err(Problem::new(Code::MalformedRequest, detail));
    }
    let question = EvaluationRequest::read(&call.body, call.own_tenant())?;
    let Some(Denial { evaluation_id }) = fields.read("denial")? else {
        return Ok(refused("invalid_denial_binding", StatusCode::BAD_REQUEST, "denial is missing"));
    };
    let approval = match evaluation_id.parse::<DecisionId>() {
        Ok(id) => call.api.approval(id).await,
        Err(_) => Err(Problem::new(Code::NotFound, "no evaluation has this id")),
    };
    let approval = match approval {
        Ok(approval) if !is_of(&question, &approval) => {
            let detail = "another subject, action or resource was denied under this evaluation_id";
            return Ok(refused("invalid_denial_binding", StatusCode::BAD_REQUEST, detail));
        }
        Ok(approval) => approval,
        Err(problem) if problem.code == Code::NotFound => {
            return Ok(refused("not_requestable", StatusCode::NOT_FOUND, &problem.detail));
        }
        Err(problem) => return Err(problem),
    };
    let status = if approval.state == "pending" { StatusCode::ACCEPTED } else { StatusCode::CREATED };
    let location = endpoint(&call, approval.id);
    Ok(task(&approval, &location)?.status(status).header("location", &location))
}

/// `GET /access/v1/requests/{decision_id}`
pub async fn status(call: Call) -> Handled {
    let unknown = |detail: &str| Ok(refused("unknown_task", StatusCode::NOT_FOUND, detail));
    let Ok(id) = call.param("decision_id").parse::<DecisionId>() else { return unknown("no task has this id") };
    match call.api.approval(id).await {
        Ok(approval) => task(&approval, &endpoint(&call, id)),
        Err(problem) if problem.code == Code::NotFound => unknown(&problem.detail),
        Err(problem) => Err(problem),
    }
}

/// True if this action was denied until the approval. A node that cannot open the record cannot say
/// so.
fn is_of(question: &EvaluationRequest, approval: &ApprovalView) -> bool {
    let asked = &question.action;
    let is_same = |at: &str, text: &str| {
        approval.action.as_ref().and_then(|action| action.pointer(at)).and_then(|value| value.as_str()) == Some(text)
    };
    approval.agent.as_ref() == Some(&asked.agent)
        && is_same("/name", &asked.name)
        && is_same("/resource/type", &asked.resource_type)
        && is_same("/resource/id", &asked.resource_id)
}

fn endpoint(call: &Call, id: DecisionId) -> String {
    format!("{}/access/v1/requests/{id}", discovery::base(call))
}

/// Replies with the task of an approval.
fn task(approval: &ApprovalView, status_endpoint: &str) -> Handled {
    let (id, expires_at) = (approval.id, timestamp(approval.expires_at_ns));
    let status = match approval.state.as_str() {
        // It is void under another policy.
        "pending" | "approved" if approval.void => "cancelled",
        "pending" => "pending",
        "approved" | "used" => "approved",
        "denied" => "denied",
        _ => "expired",
    };
    let mut answer =
        json!({ "task": { "id": id, "status": status, "status_endpoint": status_endpoint, "expires_at": expires_at } });
    if status == "approved" {
        // The client has to evaluate again, and to present the approval.
        answer["result"] = json!({ "mode": "reevaluate", "approval": { "id": id, "approved_until": expires_at } });
    }
    Reply::json(&answer)
}

/// Replies with a problem of AuthZEN's profile.
fn refused(kind: &str, status: StatusCode, detail: &str) -> Reply {
    let title = kind.replace('_', " ");
    let kind = format!("urn:openid:authzen:access-request:error:{kind}");
    let body = json!({ "type": kind, "title": title, "status": status.as_u16(), "detail": detail });
    Reply::text("application/problem+json", body.to_string()).status(status)
}
