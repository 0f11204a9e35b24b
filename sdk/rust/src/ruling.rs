//! Turns an answer of the cluster into what a caller has to do, according to what it can do.
//!
//! This is the only place where a verdict meets an enforcement point. It understands every answer
//! or refuses: a condition that nobody fulfils is a denial, and a problem is never leave to act.

use nethical_protocol::decision::{AgentStatus, ApprovalRef, Decision, ItemAnswer, Obligation, Transform, Verdict};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::DecisionId;

use crate::request::json::check_object;

pub mod observation;
pub mod result;
mod waiting;

pub use waiting::PendingApprovals;

/// Obligations that the cluster fulfils itself, by its record.
pub const FULFILLED: [&str; 3] = ["log-full", "notify", "redact-logs"];
/// Maximum number of dangers, and of other reasons, that a text repeats.
const REASONS_SHOWN_MAX: usize = 3;

/// The abilities of an enforcement point. By default it can only let an action pass or stop it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// Obligations that it fulfils, such as `sandbox`.
    pub obligations: Vec<String>,
    /// True if it can replace the action's arguments.
    pub transform: bool,
    /// True if it can hold an action back until a person has decided.
    pub wait: bool,
}

/// An instruction to an enforcement point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ruling {
    /// Let the action pass.
    Go,
    /// Let the action pass with these arguments instead of its own: one JSON object.
    GoWith(String),
    /// Hold the action back until a person has answered this approval.
    Wait(ApprovalRef),
    /// Stop the action. It may pass after this time, if there is one.
    No {
        /// Milliseconds.
        retry_after_ms: Option<u64>,
    },
    /// Stop the action and the agent.
    Stop,
    /// Stop the action, because nobody has decided about it.
    Fault(Problem),
}

impl Ruling {
    /// True if the action may pass.
    pub fn allows(&self) -> bool {
        matches!(self, Self::Go | Self::GoWith(_))
    }
}

/// Returns the ruling on an answer, and a text about it for a model or a person. The text has the
/// decision's id.
pub fn ruling_for(answer: &ItemAnswer, can: &Capabilities) -> (Ruling, String) {
    match &answer.result {
        Ok(decision) => decided(decision, can),
        Err(problem) => undecided(problem, &answer.request_id),
    }
}

fn decided(decision: &Decision, can: &Capabilities) -> (Ruling, String) {
    let id = decision.decision_id;
    let why = reasons(decision);
    let refusal = Ruling::No { retry_after_ms: decision.retry_after_ms };
    let is_over = decision.agent.state == AgentStatus::Terminated;
    match (decision.verdict, waiting(decision)) {
        (Verdict::Allow | Verdict::Restrict, _) if decision.allowed => match granted(decision, can) {
            Ok(Ruling::Go) => (Ruling::Go, format!("Allowed{why} (decision {id}).")),
            Ok(ruling) => (ruling, format!("Allowed with redacted arguments{why} (decision {id}).")),
            Err(lack) => (refusal, unable(&lack, &why, id)),
        },
        // A yes lifts no condition. Nobody is asked for one that cannot help this caller.
        (Verdict::Escalate, Some(approval)) => match (unmet_obligations(decision, can), can.wait) {
            (Some(lack), _) => (refusal, unable(&lack, &why, id)),
            (None, true) => {
                let text = format!("A person must approve this first{why} (approval {}).", approval.id);
                (Ruling::Wait(approval.clone()), text)
            }
            (None, false) => (refusal, format!("Denied until a person approves it{why} (approval {}).", approval.id)),
        },
        (verdict, _) if verdict == Verdict::Terminate || is_over => {
            (Ruling::Stop, format!("Denied, and the agent is stopped{why} (decision {id})."))
        }
        _ => (refusal, format!("Denied{why}{} (decision {id}).", wait(decision.retry_after_ms))),
    }
}

/// Returns the approval that a decision waits for.
fn waiting(decision: &Decision) -> Option<&ApprovalRef> {
    decision.approval.as_ref().filter(|approval| approval.state == "pending")
}

/// Returns the way in which an allowed action passes, or the condition that the caller cannot meet.
fn granted(decision: &Decision, can: &Capabilities) -> Result<Ruling, String> {
    // A node that does not have the rules any more cannot name their obligations.
    if decision.verdict == Verdict::Restrict && decision.revision.bundle.is_empty() {
        return Err("the conditions of this decision are not known any more".to_owned());
    }
    match unmet_obligations(decision, can) {
        Some(lack) => Err(lack),
        None => decision.transform.as_ref().map_or(Ok(Ruling::Go), |transform| replaced(transform, can)),
    }
}

/// Returns the obligations that nobody fulfils, in words.
fn unmet_obligations(decision: &Decision, can: &Capabilities) -> Option<String> {
    let ids = decision.obligations.iter().map(|duty| duty.id.as_str());
    let unmet_obligations: Vec<&str> = ids.filter(|id| !redacts(id) && !is_met(id, can)).collect();
    (!unmet_obligations.is_empty())
        .then(|| format!("this needs {}, which this caller does not do", unmet_obligations.join(" and ")))
}

/// True if an enforcement point with these abilities fulfils all obligations. This is for dry runs
/// and escalations, which have no `transform` yet: a redaction then needs [`Capabilities::transform`].
pub fn fulfils(obligations: &[Obligation], can: &Capabilities) -> bool {
    obligations.iter().all(|duty| match duty.id.as_str() {
        id if redacts(id) => can.transform,
        id => is_met(id, can),
    })
}

/// True if the cluster or the enforcement point fulfils this obligation.
fn is_met(id: &str, can: &Capabilities) -> bool {
    FULFILLED.contains(&id) || can.obligations.iter().any(|own| own == id)
}

fn unable(lack: &str, why: &str, id: DecisionId) -> String {
    format!("Denied: {lack}{} (decision {id}).", why.replacen(':', ";", 1))
}

/// True for obligations that the answer's `transform` fulfils. Without one, nothing was cut.
fn redacts(id: &str) -> bool {
    id == "redact" || id.starts_with("redact:")
}

fn replaced(transform: &Transform, can: &Capabilities) -> Result<Ruling, String> {
    let is_known = transform.path == "args" && check_object("args", &transform.value).is_ok();
    match can.transform && is_known {
        true => Ok(Ruling::GoWith(transform.value.clone())),
        false => Err("this needs other arguments, and this caller does not replace them".to_owned()),
    }
}

fn undecided(problem: &Problem, request_id: &str) -> (Ruling, String) {
    let Problem { code, detail, retry_after_ms, .. } = problem;
    if *code == Code::DenialRepeated {
        let of = problem.repeat_of.map_or(format!("request {request_id}"), |id| format!("decision {id}"));
        let text = format!("Denied again: {detail}{} ({of}).", wait(*retry_after_ms));
        return (Ruling::No { retry_after_ms: *retry_after_ms }, text);
    }
    // Whoever made the mistake reads this.
    let advice = if code.class() == Class::Refused { format!(". {}", code.advice()) } else { String::new() };
    let advice = advice.trim_end_matches('.');
    (
        Ruling::Fault(problem.clone()),
        format!("Denied, because nobody has decided: {detail}{advice} ({code}, request {request_id})."),
    )
}

/// Returns the first reasons, after a colon. What the action does comes before the rules about it.
fn reasons(decision: &Decision) -> String {
    let first = |is_danger: bool| {
        decision.reasons.iter().filter(move |reason| (reason.code == "danger") == is_danger).take(REASONS_SHOWN_MAX)
    };
    let shown = first(true).chain(first(false));
    let shown: Vec<&str> =
        shown.map(|reason| if reason.detail.is_empty() { &*reason.code } else { &*reason.detail }).collect();
    if shown.is_empty() { String::new() } else { format!(": {}", shown.join("; ")) }
}

fn wait(retry_after_ms: Option<u64>) -> String {
    retry_after_ms.map_or_else(String::new, |ms| format!("; ask again in {} s", ms.div_ceil(1_000)))
}

#[cfg(test)]
#[path = "ruling/tests.rs"]
mod tests;
