//! OpenID AuthZEN Authorization API 1.0: one evaluation, or many in a request.
//!
//! An evaluation decides an action, with a record and everything that follows. In the mode
//! `dry_run` it only asks what the decision would be. A denial is a 200 with `decision: false`.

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

    /// Decide one action in the form of OpenID AuthZEN.
    ///
    /// Unknown fields are accepted, as AuthZEN 1.0 demands, and become part of the action's
    /// context. Without `subject.properties.tenant`, the tenant is the caller's, or `default`; the
    /// answer says so.
    EvaluateAuthZen: POST "/access/v1/evaluation" Json, Decide => evaluation,
        |description| {
            description.parameter::<EvaluationMode>("query", "mode", MODE_IN_QUERY).header("Prefer", PREFER_STRICT);
            description.body::<AuthZenEvaluation>().json::<AuthZenDecision>(200, "The evaluation.");
        };

    /// Decide several actions in the form of OpenID AuthZEN.
    ///
    /// Fields beside `evaluations` complete those that lack them.
    EvaluateManyAuthZen: POST "/access/v1/evaluations" Json, Decide => evaluations,
        |description| {
            description.parameter::<EvaluationMode>("query", "mode", MODE_IN_QUERY).body::<AuthZenEvaluations>();
            description.json::<AuthZenDecisions>(200, "The evaluations in order, or one if the request lists none.");
        };

    /// Find the subjects that would be allowed now.
    ///
    /// It charges, records and opens nothing. Without `candidates`, it looks among what clients of
    /// this node have named since it started.
    SearchSubjects: POST "/access/v1/search/subject" Json, Decide => search::subject,
        |description| { description.body::<AuthZenSearch>().json::<AuthZenResults>(200, "A page of results."); };

    /// Find the resources that would be allowed now.
    ///
    /// It charges, records and opens nothing. Without `candidates`, it looks among what clients of
    /// this node have named since it started.
    SearchResources: POST "/access/v1/search/resource" Json, Decide => search::resource,
        |description| { description.body::<AuthZenSearch>().json::<AuthZenResults>(200, "A page of results."); };

    /// Find the actions that would be allowed now.
    ///
    /// It charges, records and opens nothing. Without `candidates`, it looks among what clients of
    /// this node have named since it started.
    SearchActions: POST "/access/v1/search/action" Json, Decide => search::action,
        |description| { description.body::<AuthZenSearch>().json::<AuthZenResults>(200, "A page of results."); };

    /// List the endpoints for OpenID AuthZEN.
    AuthZenConfiguration: GET "/.well-known/authzen-configuration" None, Open => discovery::configuration,
        |description| { description.json::<Object>(200, "Addresses under the name that the client used."); };
}

/// Describes the query parameter `mode`.
const MODE_IN_QUERY: &str = "The same as `options.mode`, for clients that cannot change the body.";

/// An evaluation that could be read, or the reason why not.
type Read = Result<EvaluationRequest, Problem>;

/// `POST /access/v1/evaluation`
pub async fn evaluation(call: Call) -> Handled {
    let request = Request::read(&call, false)?;
    one(&call, request.mode, &request.texts[0]).await
}

/// `POST /access/v1/evaluations`. A request that lists none is itself the evaluation.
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
        Semantic::ExecuteAll => judge(&call, request.mode, &read.collect::<Vec<Read>>()).await,
        Semantic::DenyOnFirstDeny => until(&call, request.mode, read, false).await,
        Semantic::PermitOnFirstPermit => until(&call, request.mode, read, true).await,
    };
    let count = evaluations.len();
    Ok(Reply::json_of_batch(&Many { evaluations }, count)?.header("x-request-id", echo(&call)))
}

/// Judges evaluations one after another, up to the first with this decision.
async fn until(call: &Call, mode: Mode, read: impl Iterator<Item = Read>, last: bool) -> Vec<Evaluation> {
    let mut done = Vec::new();
    for question in read {
        done.extend(judge(call, mode, &[question]).await);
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
        // A leader repeats a denial from memory. Clients need not know.
        Err(problem) if problem.code == Code::DenialRepeated => {
            Ok(Reply::json(&evaluation)?.header("x-request-id", echo(call)))
        }
        _ => answer::single(&answer, call.wants_strict_status(), echo(call), |_| evaluation),
    }
}

/// Judges evaluations. One that cannot be read is denied, with the reason in its context.
async fn judge(call: &Call, mode: Mode, read: &[Read]) -> Vec<Evaluation> {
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

/// Has actions decided.
async fn decide(call: &Call, read: &[Read]) -> Vec<ItemAnswer> {
    let answers = call.api.decide(items(read), deadline(read)).await;
    remember(call, read, answers.iter().map(|answer| answer.result.is_ok()));
    answers
}

/// Asks what would be decided. Charges, records and opens nothing.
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

/// Remembers subjects, actions and resources of evaluations that were answered, for searches.
fn remember(call: &Call, read: &[Read], answered: impl Iterator<Item = bool>) {
    if !shares_names(call) {
        return;
    }
    for (question, _) in read.iter().zip(answered).filter(|(_, is_answered)| *is_answered) {
        let Ok(question) = question else { continue };
        call.server.adapters.known.see(&question.action.tenant, &question.parts);
    }
}

/// True if the caller asks for all agents of a tenant. Only such callers read and write the memory
/// of names, which holds what any of those agents has touched.
fn shares_names(call: &Call) -> bool {
    call.caller.role.may(Permission::Assert) && call.caller.agents.is_empty()
}

/// Returns the client's X-Request-ID as it is, because the standard wants the same text back.
fn echo(call: &Call) -> &str {
    let given = call.headers.get("x-request-id").and_then(|value| value.to_str().ok());
    given.filter(|id| !id.is_empty()).unwrap_or(&call.correlation)
}
