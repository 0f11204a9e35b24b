//! Implements the OpenID AuthZEN Authorization API 1.0, with single and batch evaluations.
//!
//! An evaluation is a full decision, with an audit record and all other side effects. In `dry_run`
//! mode, it only reports what the decision would be. A denial is returned with status 200 and
//! `decision: false`.

use serde::Serialize;

use nethical_client::request::id;
use nethical_protocol::control::caller::Permission;
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::decision::dry_run::DryRunAnswer;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::schema::{EvaluationMode, Object};

use super::super::answer::{self, PREFER_STRICT};
use super::super::call::{Call, Handled, Reply};
use super::super::endpoint::endpoints;
use crate::server::submit::{self, Item, refuse};

pub mod discovery;
pub mod search;

mod evaluation;
mod question;
mod schema;

use evaluation::Evaluation;
use question::{EvaluationRequest, Mode, Request, Semantic};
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
            description.parameter::<EvaluationMode>("query", "mode", MODE_IN_QUERY).header("Prefer", PREFER_STRICT);
            description.body::<AuthZenEvaluation>().json::<AuthZenDecision>(200, "The decision.");
        };

    /// Request decisions for several actions with the OpenID AuthZEN API.
    ///
    /// Top-level fields other than `evaluations` are defaults for every evaluation that omits them.
    EvaluateManyAuthZen: POST "/access/v1/evaluations" Json, Decide => evaluations,
        |description| {
            description.parameter::<EvaluationMode>("query", "mode", MODE_IN_QUERY).body::<AuthZenEvaluations>();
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
const MODE_IN_QUERY: &str = "An alternative to `options.mode`, for clients that cannot change the body.";

/// A parsed evaluation, or the error from parsing it.
type Read = Result<EvaluationRequest, Problem>;

/// Handles `POST /access/v1/evaluation`.
pub async fn evaluation(call: Call) -> Handled {
    let request = Request::read(&call, false)?;
    one(&call, request.mode, &request.texts[0]).await
}

/// Handles `POST /access/v1/evaluations`. A request without a list of evaluations is treated as a
/// single evaluation.
pub async fn evaluations(call: Call) -> Handled {
    #[derive(Serialize)]
    struct Many {
        evaluations: Vec<Evaluation>,
    }
    let request = Request::read(&call, true)?;
    if !request.is_many {
        return one(&call, request.mode, &request.texts[0]).await;
    }
    let read = request.texts.into_iter().map(|text| EvaluationRequest::read(&text, call.own_tenant()));
    let evaluations = match request.semantic {
        Semantic::ExecuteAll => decide_all(&call, request.mode, &read.collect::<Vec<Read>>()).await,
        Semantic::DenyOnFirstDeny => until(&call, request.mode, read, false).await,
        Semantic::PermitOnFirstPermit => until(&call, request.mode, read, true).await,
    };
    let count = evaluations.len();
    Ok(Reply::json_of_batch(&Many { evaluations }, count)?.header("x-request-id", echo(&call)))
}

/// Processes evaluations sequentially, and stops after the first one whose decision equals `last`.
async fn until(call: &Call, mode: Mode, read: impl Iterator<Item = Read>, last: bool) -> Vec<Evaluation> {
    let mut done = Vec::new();
    for question in read {
        done.extend(decide_all(call, mode, &[question]).await);
        if done.last().is_some_and(|evaluation| evaluation.decision == last) {
            break;
        }
    }
    done
}

async fn one(call: &Call, mode: Mode, text: &str) -> Handled {
    let question = EvaluationRequest::read(text, call.own_tenant())?;
    let read = [Ok(question.clone())];
    if mode == Mode::DryRun {
        let answer = dry_run(call, &read).await.remove(0);
        answer.result.as_ref().map_err(Clone::clone)?;
        return Ok(Reply::json(&Evaluation::of_dry_run(&question, &answer))?.header("x-request-id", echo(call)));
    }
    let answer = decide(call, &read).await.remove(0);
    let evaluation = Evaluation::decided(&question, &answer);
    match &answer.result {
        // The action repeats a recently denied action, so the partition's leader denied it again
        // from its cache and returned `denial-repeated`. To an AuthZEN client, this is an ordinary
        // denial and not an error.
        Err(problem) if problem.code == Code::DenialRepeated => {
            Ok(Reply::json(&evaluation)?.header("x-request-id", echo(call)))
        }
        _ => answer::single(&answer, call.wants_strict_status(), echo(call), |_| evaluation),
    }
}

/// Decides or dry-runs a list of evaluations. An evaluation that could not be parsed is denied,
/// with the error in its context.
async fn decide_all(call: &Call, mode: Mode, read: &[Read]) -> Vec<Evaluation> {
    let or_failed = |read: &Read, write: &dyn Fn(&EvaluationRequest) -> Evaluation| match read {
        Ok(question) => write(question),
        Err(problem) => Evaluation::failed(problem),
    };
    if mode == Mode::DryRun {
        let answers = dry_run(call, read).await;
        let all = read.iter().zip(&answers);
        return all.map(|(read, answer)| or_failed(read, &|asked| Evaluation::of_dry_run(asked, answer))).collect();
    }
    let answers = decide(call, read).await;
    let all = read.iter().zip(&answers);
    all.map(|(read, answer)| or_failed(read, &|asked| Evaluation::decided(asked, answer))).collect()
}

/// Requests decisions for the evaluations.
async fn decide(call: &Call, read: &[Read]) -> Vec<ItemAnswer> {
    let answers = call.api.decide(items(read), deadline(read)).await;
    remember(call, read, answers.iter().map(|answer| answer.result.is_ok()));
    answers
}

/// Dry-runs the evaluations, which charges no limits, writes no audit records and creates no
/// approvals.
async fn dry_run(call: &Call, read: &[Read]) -> Vec<DryRunAnswer> {
    let answers = call.api.dry_run(items(read), deadline(read)).await;
    remember(call, read, answers.iter().map(|answer| answer.result.is_ok()));
    answers
}

fn items(read: &[Read]) -> Vec<Item> {
    let item = |read: &Read| match read {
        Ok(question) => Ok(question.action.clone()),
        Err(problem) => Err(refuse(id::mint(), problem.clone())),
    };
    read.iter().map(item).collect()
}

fn deadline(read: &[Read]) -> std::time::Duration {
    submit::deadline(read.iter().flatten().filter_map(|question| question.deadline_ms).min())
}

/// Caches the subjects, actions and resources of the evaluations that did not fail, as candidates
/// for searches.
fn remember(call: &Call, read: &[Read], answered: impl Iterator<Item = bool>) {
    if !shares_names(call) {
        return;
    }
    for (question, _) in read.iter().zip(answered).filter(|(_, is_answered)| *is_answered) {
        let Ok(question) = question else { continue };
        let tenant = &question.action.tenant;
        call.server.adapters.known.see(tenant, call.api.service.last_erasure(tenant), &question.parts);
    }
}

/// Returns `true` if the caller is a trusted enforcement point, such as a gateway, for all agents
/// of a tenant. Only such callers may read or write the cache of search candidates, because it
/// reveals the subjects, actions and resources that any of the tenant's agents have used.
fn shares_names(call: &Call) -> bool {
    call.caller.role.may(Permission::Assert) && call.caller.agents.is_empty()
}

/// Returns the client's `X-Request-ID` unmodified, because AuthZEN requires the response to echo
/// the exact value.
fn echo(call: &Call) -> &str {
    let given = call.headers.get("x-request-id").and_then(|value| value.to_str().ok());
    given.filter(|id| !id.is_empty()).unwrap_or_else(|| call.api.correlation())
}
