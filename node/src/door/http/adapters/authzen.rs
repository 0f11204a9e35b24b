//! OpenID AuthZEN Authorization API 1.0: one evaluation, or many in a request.
//!
//! An evaluation decides an action, with a record and everything that follows. In the mode `peek`
//! it only asks what the decision would be. A denial is a 200 with `decision: false`.

use serde::Serialize;

use nethical_client::request::id;
use nethical_protocol::control::caller::Verb;
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::decision::peek::PeekAnswer;
use nethical_protocol::error::{Code, Problem};

use super::super::answer;
use super::super::call::{Call, Handled, Reply};
use super::super::decide::DOOR;
use crate::door::submit::{self, Item, refuse, submit};

pub mod discovery;
pub mod known;
pub mod requests;
pub mod search;

mod evaluation;
mod question;

use evaluation::Evaluation;
use question::{Mode, Question, Request, Semantic};

/// An evaluation that could be read, or the reason why not.
type Read = Result<Question, Problem>;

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
    let read = request.texts.iter().map(|text| Question::read(text, call.own_tenant()));
    let evaluations = match request.semantic {
        Semantic::ExecuteAll => judge(&call, request.mode, &read.collect::<Vec<Read>>()).await,
        Semantic::DenyOnFirstDeny => until(&call, request.mode, read, false).await,
        Semantic::PermitOnFirstPermit => until(&call, request.mode, read, true).await,
    };
    Ok(Reply::json(&Many { evaluations })?.header("x-request-id", echo(&call)))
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
    let question = Question::read(text, call.own_tenant())?;
    let read = [Ok(question.clone())];
    if mode == Mode::Peek {
        let answer = peek(call, &read).await.remove(0);
        answer.result.as_ref().map_err(Clone::clone)?;
        return Ok(Reply::json(&Evaluation::peeked(&question, &answer))?.header("x-request-id", echo(call)));
    }
    let answer = decide(call, &read).await.remove(0);
    let evaluation = Evaluation::decided(&question, &answer, &discovery::base(call));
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
    let or_failed = |read: &Read, write: &dyn Fn(&Question) -> Evaluation| match read {
        Ok(question) => write(question),
        Err(problem) => Evaluation::failed(problem),
    };
    if mode == Mode::Peek {
        let answers = peek(call, read).await;
        let all = read.iter().zip(&answers);
        return all.map(|(read, answer)| or_failed(read, &|asked| Evaluation::peeked(asked, answer))).collect();
    }
    let (answers, base) = (decide(call, read).await, discovery::base(call));
    let all = read.iter().zip(&answers);
    all.map(|(read, answer)| or_failed(read, &|asked| Evaluation::decided(asked, answer, &base))).collect()
}

/// Has actions decided.
async fn decide(call: &Call, read: &[Read]) -> Vec<ItemAnswer> {
    let answers = submit(&call.door.governor, items(read), deadline(read), DOOR).await;
    remember(call, read, answers.iter().map(|answer| answer.result.is_ok()));
    answers
}

/// Asks what would be decided. Charges, records and opens nothing.
async fn peek(call: &Call, read: &[Read]) -> Vec<PeekAnswer> {
    let answers = submit::peek(&call.door.governor, items(read), deadline(read), DOOR).await;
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
        call.door.adapters.known.see(&question.action.tenant, &question.parts);
    }
}

/// True if the caller asks for all agents of a tenant. Only such callers read and write the memory
/// of names, which holds what any of those agents has touched.
fn shares_names(call: &Call) -> bool {
    call.caller.role.may(Verb::Vouch) && call.caller.agents.is_empty()
}

/// Returns the client's X-Request-ID as it is, because the standard wants the same text back.
fn echo(call: &Call) -> &str {
    let given = call.headers.get("x-request-id").and_then(|value| value.to_str().ok());
    given.filter(|id| !id.is_empty()).unwrap_or(&call.correlation)
}
