//! Converts a decision into a [`Ruling`], which tells an enforcement point what to do given its
//! capabilities. An *enforcement point* is the hook, SDK, proxy or gateway that requests a decision
//! and enforces it.
//!
//! All enforcement points interpret verdicts through this module, which fails closed. A decision
//! can have *obligations*, which are conditions for running the action. An obligation that cannot
//! be fulfilled results in a denial, and an error never allows an action.

use nethical_protocol::decision::{AgentStatus, ApprovalRef, Decision, ItemAnswer, Obligation, Transform, Verdict};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::DecisionId;

use crate::request::json::check_object;

pub mod observation;
pub mod result;

/// Obligations that the cluster fulfils itself when it records the decision.
pub const FULFILLED: [&str; 3] = ["log-full", "notify", "redact-logs"];
/// Maximum number of dangers that a message lists. A danger is a kind of harm, such as
/// `deletes_data`. The same limit applies separately to the other reasons in the message.
const REASONS_SHOWN_MAX: usize = 3;

/// The capabilities of an enforcement point. By default, it can only allow or deny an action.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// The obligations that the enforcement point can fulfil, such as `sandbox`.
    pub obligations: Vec<String>,
    /// True if the enforcement point can replace the action's arguments.
    pub transform: bool,
    /// True if the enforcement point can pause an action until an approver has answered.
    pub wait: bool,
}

/// An instruction to an enforcement point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ruling {
    /// Allow the action.
    Go,
    /// Allow the action, but replace its arguments with this JSON object.
    GoWith(String),
    /// Pause the action until an approver has approved or denied this approval request.
    Wait(ApprovalRef),
    /// Deny the action.
    No {
        /// If set, the action may be allowed when it is retried after this many milliseconds.
        retry_after_ms: Option<u64>,
    },
    /// Deny the action and terminate the agent.
    Stop,
    /// Deny the action, because an error prevented a decision.
    Fault(Problem),
}

impl Ruling {
    /// Returns `true` if the action may run.
    pub fn allows(&self) -> bool {
        matches!(self, Self::Go | Self::GoWith(_))
    }
}

/// Returns the ruling for a decision or error, together with an explanation for a model or a
/// person. The explanation includes the decision id, or the request id if there is no decision.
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
        // Obligations still apply after an approval, so do not wait for an approver if this caller
        // could not fulfil the obligations anyway.
        (Verdict::Escalate, Some(approval)) => match (unmet_obligations(decision, can), can.wait) {
            (Some(lack), _) => (refusal, unable(&lack, &why, id)),
            (None, true) => {
                let text = format!("A person must approve this first{why} (approval {}).", approval.id);
                (Ruling::Wait(approval.clone()), text)
            }
            (None, false) => (refusal, format!("Denied until a person approves it{why} (approval {}).", approval.id)),
        },
        (verdict, _) if verdict == Verdict::Terminate || is_over => {
            let what = if is_over { "the agent" } else { "this run" };
            (Ruling::Stop, format!("Denied, and {what} is terminated{why} (decision {id})."))
        }
        _ => (refusal, format!("Denied{why}{} (decision {id}).", wait(decision.retry_after_ms))),
    }
}

/// Returns the pending approval of a decision, if any.
fn waiting(decision: &Decision) -> Option<&ApprovalRef> {
    decision.approval.as_ref().filter(|approval| approval.state == "pending")
}

/// Returns the ruling for an allowed action, or a description of the requirement that the caller
/// cannot meet.
fn granted(decision: &Decision, can: &Capabilities) -> Result<Ruling, String> {
    // An empty `bundle` means that the node no longer has the policy version that made this
    // decision. The node then cannot report the decision's obligations.
    if decision.verdict == Verdict::Restrict && decision.revision.bundle.is_empty() {
        return Err(
            "the obligations of this decision are no longer known, because the node no longer has the policy bundle"
                .to_owned(),
        );
    }
    match unmet_obligations(decision, can) {
        Some(lack) => Err(lack),
        None => decision.transform.as_ref().map_or(Ok(Ruling::Go), |transform| replaced(transform, can)),
    }
}

/// Returns a message that lists the obligations that neither the cluster nor the caller can fulfil,
/// if there are any.
fn unmet_obligations(decision: &Decision, can: &Capabilities) -> Option<String> {
    let ids = decision.obligations.iter().map(|duty| duty.id.as_str());
    let unmet_obligations: Vec<&str> = ids.filter(|id| !redacts(id) && !is_met(id, can)).collect();
    (!unmet_obligations.is_empty())
        .then(|| format!("this caller cannot fulfil the obligation {}", unmet_obligations.join(" and ")))
}

/// Returns `true` if an enforcement point with these capabilities can fulfil all of the
/// obligations.
///
/// Use this for dry runs and for decisions that require approval. Neither has a `transform` with
/// the redacted arguments, so it is unknown whether anything needs redacting. To be safe, this
/// function requires [`Capabilities::transform`] for every redaction obligation.
pub fn fulfils(obligations: &[Obligation], can: &Capabilities) -> bool {
    obligations.iter().all(|duty| match duty.id.as_str() {
        id if redacts(id) => can.transform,
        id => is_met(id, can),
    })
}

/// Returns `true` if the cluster or the enforcement point fulfils this obligation.
fn is_met(id: &str, can: &Capabilities) -> bool {
    FULFILLED.contains(&id) || can.obligations.iter().any(|own| own == id)
}

fn unable(lack: &str, why: &str, id: DecisionId) -> String {
    format!("Denied: {lack}{} (decision {id}).", why.replacen(':', ";", 1))
}

/// Returns `true` for redaction obligations. The caller fulfils them by using the redacted
/// arguments in the decision's `transform`. If the decision has no `transform`, there was nothing
/// to redact.
fn redacts(id: &str) -> bool {
    id == "redact" || id.starts_with("redact:")
}

fn replaced(transform: &Transform, can: &Capabilities) -> Result<Ruling, String> {
    let is_known = transform.path == "args" && check_object("args", &transform.value).is_ok();
    match can.transform && is_known {
        true => Ok(Ruling::GoWith(transform.value.clone())),
        false => Err("the arguments must be replaced, but this caller cannot replace them".to_owned()),
    }
}

fn undecided(problem: &Problem, request_id: &str) -> (Ruling, String) {
    let Problem { code, detail, retry_after_ms, .. } = problem;
    if *code == Code::DenialRepeated {
        let of = problem.repeat_of.map_or(format!("request {request_id}"), |id| format!("decision {id}"));
        let text = format!("Denied again: {detail}{} ({of}).", wait(*retry_after_ms));
        return (Ruling::No { retry_after_ms: *retry_after_ms }, text);
    }
    // An error of class `refused` is the caller's mistake, so include advice on how to fix the
    // request.
    let advice = if code.class() == Class::Refused { format!(". {}", code.advice()) } else { String::new() };
    let advice = advice.trim_end_matches('.');
    (
        Ruling::Fault(problem.clone()),
        format!("Denied, because no decision was made: {detail}{advice} ({code}, request {request_id})."),
    )
}

/// Formats the first few reasons, preceded by a colon. The kinds of harm that the action would
/// cause (dangers) come before the policy rules that matched.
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
    retry_after_ms.map_or_else(String::new, |ms| format!("; retry in {} s", ms.div_ceil(1_000)))
}

#[cfg(test)]
#[path = "ruling/tests.rs"]
mod tests;
