//! Implements the OpenID AuthZEN Authorization API 1.0, with single and batch evaluations.
//!
//! An evaluation is a full decision, with an audit record and all other side effects. In `dry_run`
//! mode, it only reports what the decision would be. A denial is returned with status 200 and
//! `decision: false`.

use futures::future::join_all;
use serde::Serialize;

use nethical_client::request::id;
use nethical_protocol::control::caller::Permission;
use nethical_protocol::decision::dry_run::DryRunAnswer;
use nethical_protocol::decision::{ActionOutcome, ItemAnswer};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::schema::{EvaluationMode, Object};

use super::super::call::{Call, HandlerResult, Reply};
use super::super::decision_reply::{self, PREFER_STRICT};
use super::super::endpoint::endpoints;
use crate::server::submit::{self, Item, refuse};

mod discovery;
pub mod search;

mod evaluation;
mod request;
mod schema;

use evaluation::{Evaluation, unusable_reservation};
use request::{EvaluationRequest, Mode, Request, Semantic};
use schema::*;

endpoints! {
    "adapters";

    /// Request a decision for one action with the OpenID AuthZEN API.
    ///
    /// Unknown fields are accepted, as AuthZEN 1.0 requires, and become part of the action's
    /// context. If `subject.properties.tenant` is absent, the caller's tenant is used, or `default`
    /// if the caller has none. The response states which tenant was used.
    EvaluateAuthZen: POST "/access/v1/evaluation" Json, Decide => evaluation,
        |description| {
            description
                .parameter::<EvaluationMode>("query", "mode", MODE_PARAMETER_DESCRIPTION)
                .header("Prefer", PREFER_STRICT);
            description.body::<AuthZenEvaluation>().json::<AuthZenDecision>(200, "The decision.");
        };

    /// Request decisions for several actions with the OpenID AuthZEN API.
    ///
    /// Top-level fields other than `evaluations` are defaults for every evaluation that omits them.
    EvaluateManyAuthZen: POST "/access/v1/evaluations" Json, Decide => evaluations,
        |description| {
            description
                .parameter::<EvaluationMode>("query", "mode", MODE_PARAMETER_DESCRIPTION)
                .body::<AuthZenEvaluations>();
            description.json::<AuthZenDecisions>(200, "The decisions in order, or one if `evaluations` is omitted.");
        };

    /// Find the subjects that would currently be allowed to perform an action on a resource.
    ///
    /// A search is a dry run: it charges no limits, writes no audit records and creates no
    /// approvals. If `candidates` is absent, it considers the subjects that clients have sent to
    /// this node since it started.
    SearchSubjects: POST "/access/v1/search/subject" Json, Decide => search::subject,
        |description| { description.body::<AuthZenSearch>().json::<AuthZenResults>(200, "A page of results."); };

    /// Find the resources on which a subject would currently be allowed to perform an action.
    ///
    /// A search is a dry run: it charges no limits, writes no audit records and creates no
    /// approvals. If `candidates` is absent, it considers the resources that clients have sent to
    /// this node since it started.
    SearchResources: POST "/access/v1/search/resource" Json, Decide => search::resource,
        |description| { description.body::<AuthZenSearch>().json::<AuthZenResults>(200, "A page of results."); };

    /// Find the actions that a subject would currently be allowed to perform on a resource.
    ///
    /// A search is a dry run: it charges no limits, writes no audit records and creates no
    /// approvals. If `candidates` is absent, it considers the actions that clients have sent to
    /// this node since it started.
    SearchActions: POST "/access/v1/search/action" Json, Decide => search::action,
        |description| { description.body::<AuthZenSearch>().json::<AuthZenResults>(200, "A page of results."); };

    /// List the OpenID AuthZEN endpoints of this node.
    AuthZenConfiguration: GET "/.well-known/authzen-configuration" None, Open => discovery::configuration,
        |description| { description.json::<Object>(200, "The endpoint URLs, built from the request's host name."); };
}

/// OpenAPI description of the `mode` query parameter.
const MODE_PARAMETER_DESCRIPTION: &str = "An alternative to `options.mode`, for clients that cannot change the body.";

/// A parsed evaluation, or the error from parsing it.
type ParsedEvaluation = Result<EvaluationRequest, Problem>;

/// Handles `POST /access/v1/evaluation`.
pub async fn evaluation(call: Call) -> HandlerResult {
    let request = Request::parse(&call, false)?;
    decide_one(&call, request.mode, &request.texts[0]).await
}

/// Handles `POST /access/v1/evaluations`. A request without a list of evaluations is treated as a
/// single evaluation.
pub async fn evaluations(call: Call) -> HandlerResult {
    #[derive(Serialize)]
    struct BatchResponse {
        evaluations: Vec<Evaluation>,
    }
    let request = Request::parse(&call, true)?;
    if !request.is_batch {
        return decide_one(&call, request.mode, &request.texts[0]).await;
    }
    let parsed = request.texts.into_iter().map(|text| EvaluationRequest::parse(&text, call.caller_tenant()));
    let evaluations = match request.semantic {
        Semantic::ExecuteAll => decide_all(&call, request.mode, &parsed.collect::<Vec<ParsedEvaluation>>()).await,
        Semantic::DenyOnFirstDeny => decide_until(&call, request.mode, parsed, false).await,
        Semantic::PermitOnFirstPermit => decide_until(&call, request.mode, parsed, true).await,
    };
    let count = evaluations.len();
    Ok(Reply::json_of_batch(&BatchResponse { evaluations }, count)?.header("x-request-id", request_id_to_echo(&call)))
}

/// Processes evaluations sequentially, and stops after the first one whose decision equals
/// `stop_on`.
async fn decide_until(
    call: &Call,
    mode: Mode,
    parsed: impl Iterator<Item = ParsedEvaluation>,
    stop_on: bool,
) -> Vec<Evaluation> {
    let mut evaluations = Vec::new();
    for request in parsed {
        evaluations.extend(decide_all(call, mode, &[request]).await);
        if evaluations.last().is_some_and(|evaluation| evaluation.decision == stop_on) {
            break;
        }
    }
    evaluations
}

/// Decides or dry-runs a single evaluation. Unlike in a batch, an error fails the whole request.
async fn decide_one(call: &Call, mode: Mode, text: &str) -> HandlerResult {
    let request = EvaluationRequest::parse(text, call.caller_tenant())?;
    let parsed = [Ok(request.clone())];
    if mode == Mode::DryRun {
        let answer = dry_run(call, &parsed).await.remove(0);
        if let Err(problem) = &answer.result {
            return Err(problem.clone());
        }
        let evaluation = Evaluation::from_dry_run(&request, &answer);
        return Ok(Reply::json(&evaluation)?.header("x-request-id", request_id_to_echo(call)));
    }

    let answer = decide(call, &parsed).await.remove(0);
    let evaluation = Evaluation::from_decision(&request, &answer);
    match &answer.result {
        // The action repeats a recently denied action, so the partition's leader denied it again
        // from its cache and returned `denial-repeated`. To an AuthZEN client, this is an ordinary
        // denial and not an error.
        Err(problem) if problem.code == Code::DenialRepeated => {
            Ok(Reply::json(&evaluation)?.header("x-request-id", request_id_to_echo(call)))
        }
        _ => decision_reply::single(&answer, call.wants_strict_status(), request_id_to_echo(call), |_| evaluation),
    }
}

/// Decides or dry-runs a list of evaluations. An evaluation that could not be parsed is denied,
/// with the error in its context.
async fn decide_all(call: &Call, mode: Mode, parsed: &[ParsedEvaluation]) -> Vec<Evaluation> {
    if mode == Mode::DryRun {
        to_evaluations(parsed, &dry_run(call, parsed).await, Evaluation::from_dry_run)
    } else {
        to_evaluations(parsed, &decide(call, parsed).await, Evaluation::from_decision)
    }
}

/// Encodes the answer to each evaluation with `encode`, or its error if it could not be parsed.
fn to_evaluations<A>(
    parsed: &[ParsedEvaluation],
    answers: &[A],
    encode: fn(&EvaluationRequest, &A) -> Evaluation,
) -> Vec<Evaluation> {
    let evaluations = parsed.iter().zip(answers).map(|(parsed, answer)| match parsed {
        Ok(request) => encode(request, answer),
        Err(problem) => Evaluation::from_error(problem),
    });
    evaluations.collect()
}

/// Requests decisions for the evaluations. If the client cannot fulfil the obligations of an allowed
/// action, it sees a denial and will not settle, so the action's reservation is released here.
async fn decide(call: &Call, parsed: &[ParsedEvaluation]) -> Vec<ItemAnswer> {
    let answers = call.api.decide(to_items(parsed), deadline(parsed)).await;
    cache_entities(call, parsed, answers.iter().map(|answer| answer.result.is_ok()));

    let mut releases = Vec::new();
    for (request, answer) in parsed.iter().zip(&answers) {
        if let Ok(request) = request
            && let Some(decision) = unusable_reservation(request, answer)
        {
            releases.push(release(call, decision));
        }
    }
    join_all(releases).await;
    answers
}

/// Releases a reservation. A failure is only logged, because the denial still stands.
async fn release(call: &Call, decision: DecisionId) {
    if let Err(problem) = call.api.settle(decision, ActionOutcome::Released).await {
        tracing::warn!(%decision, %problem, "failed to release the reservation of a denied AuthZEN evaluation");
    }
}

/// Dry-runs the evaluations, which charges no limits, writes no audit records and creates no
/// approvals.
async fn dry_run(call: &Call, parsed: &[ParsedEvaluation]) -> Vec<DryRunAnswer> {
    let answers = call.api.dry_run(to_items(parsed), deadline(parsed)).await;
    cache_entities(call, parsed, answers.iter().map(|answer| answer.result.is_ok()));
    answers
}

fn to_items(parsed: &[ParsedEvaluation]) -> Vec<Item> {
    let item = |parsed: &ParsedEvaluation| match parsed {
        Ok(request) => Ok(request.action.clone()),
        Err(problem) => Err(refuse(id::mint(), problem.clone())),
    };
    parsed.iter().map(item).collect()
}

fn deadline(parsed: &[ParsedEvaluation]) -> std::time::Duration {
    submit::deadline(parsed.iter().flatten().filter_map(|request| request.deadline_ms).min())
}

/// Caches the subjects, actions and resources of the evaluations that did not fail, as candidates
/// for searches.
fn cache_entities(call: &Call, parsed: &[ParsedEvaluation], successes: impl Iterator<Item = bool>) {
    if !may_use_entity_cache(call) {
        return;
    }
    for (request, _) in parsed.iter().zip(successes).filter(|(_, has_succeeded)| *has_succeeded) {
        let Ok(request) = request else { continue };
        let tenant = &request.action.tenant;
        call.server.adapters.entities.record(tenant, call.api.service.last_erasure(tenant), &request.entities);
    }
}

/// Returns `true` if the caller is a trusted enforcement point, such as a gateway, for all agents
/// of a tenant. Only such callers may read or write the cache of search candidates, because it
/// reveals the subjects, actions and resources that any of the tenant's agents have used.
fn may_use_entity_cache(call: &Call) -> bool {
    call.caller.role.has_permission(Permission::Assert) && call.caller.agents.is_empty()
}

/// Returns the client's `X-Request-ID` unmodified, because AuthZEN requires the response to echo
/// the exact value.
fn request_id_to_echo(call: &Call) -> &str {
    let header = call.headers.get("x-request-id").and_then(|value| value.to_str().ok());
    header.filter(|id| !id.is_empty()).unwrap_or_else(|| call.api.correlation_id())
}
