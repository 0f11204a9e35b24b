//! Converts a decision into a [`Ruling`], which tells an enforcement point what to do given its
//! capabilities. An *enforcement point* is the hook, SDK, proxy or gateway that requests a decision
//! and enforces it.
//!
//! All enforcement points interpret verdicts through this module, which fails closed. A decision
//! can have *obligations*, which are conditions for running the action. An obligation that cannot
//! be fulfilled results in a denial, and an error never allows an action.

use nethical_protocol::decision::{
    AgentStatus, ApprovalRef, ApprovalState, Decision, ItemAnswer, Obligation, Transform, Verdict,
};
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
pub fn ruling_for(answer: &ItemAnswer, capabilities: &Capabilities) -> (Ruling, String) {
    match &answer.result {
        Ok(decision) => ruling_for_decision(decision, capabilities),
        Err(problem) => ruling_for_error(problem, &answer.request_id),
    }
}

/// Returns the ruling and its explanation. An allowed or escalated action is denied if the caller
/// cannot fulfil its obligations.
fn ruling_for_decision(decision: &Decision, capabilities: &Capabilities) -> (Ruling, String) {
    let id = decision.decision_id;
    let reasons_text = format_reasons(decision);
    let refusal = Ruling::No { retry_after_ms: decision.retry_after_ms };
    let is_terminated = decision.agent.state == AgentStatus::Terminated;
    match (decision.verdict, pending_approval(decision)) {
        (Verdict::Allow | Verdict::Restrict, _) if decision.allowed => match ruling_for_allowed(decision, capabilities)
        {
            Ok(Ruling::Go) => (Ruling::Go, format!("Allowed{reasons_text} (decision {id}).")),
            Ok(ruling) => (ruling, format!("Allowed with redacted arguments{reasons_text} (decision {id}).")),
            Err(unmet) => (refusal, unmet_message(&unmet, &reasons_text, id)),
        },
        // Obligations still apply after an approval, so do not wait for an approver if this caller
        // could not fulfil the obligations anyway.
        (Verdict::Escalate, Some(approval)) => match (unmet_obligations(decision, capabilities), capabilities.wait) {
            (Some(unmet), _) => (refusal, unmet_message(&unmet, &reasons_text, id)),
            (None, true) => {
                let text = format!("A person must approve this first{reasons_text} (approval {}).", approval.id);
                (Ruling::Wait(approval.clone()), text)
            }
            (None, false) => {
                (refusal, format!("Denied until a person approves it{reasons_text} (approval {}).", approval.id))
            }
        },
        (verdict, _) if verdict == Verdict::Terminate || is_terminated => {
            let subject = if is_terminated { "the agent" } else { "this run" };
            (Ruling::Stop, format!("Denied, and {subject} is terminated{reasons_text} (decision {id})."))
        }
        _ => (refusal, format!("Denied{reasons_text}{} (decision {id}).", format_retry_hint(decision.retry_after_ms))),
    }
}

/// Returns the pending approval of a decision, if any.
fn pending_approval(decision: &Decision) -> Option<&ApprovalRef> {
    decision.approval.as_ref().filter(|approval| approval.state == ApprovalState::Pending)
}

/// Returns the ruling for an allowed action, or a description of the requirement that the caller
/// cannot meet.
fn ruling_for_allowed(decision: &Decision, capabilities: &Capabilities) -> Result<Ruling, String> {
    // An empty `bundle` means that the node no longer has the policy version that made this
    // decision. The node then cannot report the decision's obligations.
    if decision.verdict == Verdict::Restrict && decision.revision.bundle.is_empty() {
        return Err(
            "the obligations of this decision are no longer known, because the node no longer has the policy bundle"
                .to_owned(),
        );
    }
    match unmet_obligations(decision, capabilities) {
        Some(unmet) => Err(unmet),
        None => decision
            .transform
            .as_ref()
            .map_or(Ok(Ruling::Go), |transform| ruling_for_transform(transform, capabilities)),
    }
}

/// Returns a message that lists the obligations that neither the cluster nor the caller can fulfil,
/// if there are any.
fn unmet_obligations(decision: &Decision, capabilities: &Capabilities) -> Option<String> {
    let ids = decision.obligations.iter().map(|obligation| obligation.id.as_str());
    let unmet_obligations: Vec<&str> = ids.filter(|id| !is_redaction(id) && !is_met(id, capabilities)).collect();
    (!unmet_obligations.is_empty())
        .then(|| format!("this caller cannot fulfil the obligation {}", unmet_obligations.join(" and ")))
}

/// Returns `true` if an enforcement point with these capabilities can fulfil all of the
/// obligations.
///
/// Use this for dry runs and for decisions that require approval. Neither has a `transform` with
/// the redacted arguments, so it is unknown whether anything needs redacting. To be safe, this
/// function requires [`Capabilities::transform`] for every redaction obligation.
pub fn fulfils(obligations: &[Obligation], capabilities: &Capabilities) -> bool {
    obligations.iter().all(|obligation| match obligation.id.as_str() {
        id if is_redaction(id) => capabilities.transform,
        id => is_met(id, capabilities),
    })
}

/// Returns `true` if the cluster or the enforcement point fulfils this obligation.
fn is_met(id: &str, capabilities: &Capabilities) -> bool {
    FULFILLED.contains(&id) || capabilities.obligations.iter().any(|supported| supported == id)
}

fn unmet_message(unmet: &str, reasons_text: &str, id: DecisionId) -> String {
    format!("Denied: {unmet}{} (decision {id}).", reasons_text.replacen(':', ";", 1))
}

/// Returns `true` for redaction obligations. The caller fulfils them by using the redacted
/// arguments in the decision's `transform`. If the decision has no `transform`, there was nothing
/// to redact.
fn is_redaction(id: &str) -> bool {
    id == "redact" || id.starts_with("redact:")
}

fn ruling_for_transform(transform: &Transform, capabilities: &Capabilities) -> Result<Ruling, String> {
    let is_valid = transform.path == "args" && check_object("args", &transform.value).is_ok();
    if capabilities.transform && is_valid {
        Ok(Ruling::GoWith(transform.value.clone()))
    } else {
        Err("the content must be redacted, but this caller cannot replace it".to_owned())
    }
}

/// Returns the ruling and its explanation for an error. A repeated denial is an ordinary denial,
/// and any other error is a fault.
fn ruling_for_error(problem: &Problem, request_id: &str) -> (Ruling, String) {
    let Problem { code, detail, retry_after_ms, .. } = problem;
    if *code == Code::DenialRepeated {
        let reference = problem.repeat_of.map_or(format!("request {request_id}"), |id| format!("decision {id}"));
        let text = format!("Denied again: {detail}{} ({reference}).", format_retry_hint(*retry_after_ms));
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
fn format_reasons(decision: &Decision) -> String {
    let first_reasons = |is_danger: bool| {
        decision.reasons.iter().filter(move |reason| (reason.code == "danger") == is_danger).take(REASONS_SHOWN_MAX)
    };
    let shown = first_reasons(true).chain(first_reasons(false));
    let shown: Vec<&str> =
        shown.map(|reason| if reason.detail.is_empty() { &*reason.code } else { &*reason.detail }).collect();
    if shown.is_empty() { String::new() } else { format!(": {}", shown.join("; ")) }
}

fn format_retry_hint(retry_after_ms: Option<u64>) -> String {
    retry_after_ms.map_or_else(String::new, |ms| format!("; retry in {} s", ms.div_ceil(1_000)))
}

#[cfg(test)]
#[path = "ruling/tests.rs"]
mod tests;
