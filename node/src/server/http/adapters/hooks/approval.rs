//! Determines whether an agent's own prompt can stand in for an approval, and otherwise shows the
//! user how to approve a tool call.

use nethical_analysis::summary::{RecordedAnalysis, summarize};
use nethical_cli::enforcement::{approval_instructions, with_instructions};
use nethical_client::ruling::{fulfils, ruling_for};
use nethical_protocol::action::Action;
use nethical_protocol::decision::{ItemAnswer, Reason};

use super::super::ruling::{Capabilities, EnforcedDecision, Ruling};
use super::HookParams;
use crate::server::http::mask::DETECTORS;

/// Returns `true` if the user at the terminal may confirm the call. That user may not be one of the
/// approvers that a rule names, and a confirmed call would run with its unredacted arguments.
pub(super) fn is_confirmable(answer: &ItemAnswer, obligations: Vec<String>) -> bool {
    let Ok(decision) = &answer.result else { return true };
    decision.reasons.iter().all(|reason| reason.code != Reason::APPROVERS)
        && fulfils(&decision.obligations, &Capabilities { obligations, ..Capabilities::default() })
}

/// If a call is denied only because its approval is pending, returns instructions for the user. They
/// are also added to the reason that the model reads, because not every agent can show a message.
pub(super) fn add_approval_instructions(
    enforced: &mut EnforcedDecision,
    params: &HookParams,
    action: impl FnOnce() -> Action,
) -> Option<String> {
    // Only the approval is missing if an agent that can wait would get `Wait` instead of the
    // denial.
    let with_wait = Capabilities { obligations: params.obligations(), wait: true, ..Capabilities::default() };
    let (Ruling::No { .. }, Ruling::Wait(approval)) = (&enforced.ruling, ruling_for(&enforced.answer, &with_wait).0)
    else {
        return None;
    };

    let summary = summarize(&DETECTORS, &action(), RecordedAnalysis::default()).text;
    let command = format!("{} {}{}", params.approve_command(), approval.id, params.endpoint_flag());
    let instructions = approval_instructions(&summary, &command, approval.is_grantable);
    enforced.text = with_instructions(&enforced.text, &instructions);
    Some(instructions)
}
