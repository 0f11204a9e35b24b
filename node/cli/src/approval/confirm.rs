//! Sends an answer to an approval request, and names the action if the user must confirm the answer.

use nethical_protocol::api::{ApprovalView, GetApproval, Operation};
use nethical_protocol::ids::DecisionId;

use super::target_text::describe_targets;
use crate::connect::endpoint::EndpointArgs;

/// The ways to answer an approval request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    Approve,
    /// Approves the action and its addresses.
    ApproveAndRemember,
    AlwaysAllow,
    Deny,
    Withdraw,
}

/// Calls `operation`, which gives `answer` to the approval request `id`.
pub(super) async fn send<O: Operation>(
    endpoint: &EndpointArgs,
    answer: Answer,
    id: DecisionId,
    operation: O,
) -> anyhow::Result<O::Response> {
    let admin = endpoint.connect()?;
    // Only a stored credential needs confirmation. If the request cannot be read, the operation reports why.
    let view = if endpoint.token.is_none() { admin.call(GetApproval { decision_id: id }).await.ok() } else { None };
    let change = describe_change(answer, id, view.as_ref());
    let request = admin.prepare(&operation).describe_change(&change);
    request.json().await
}

/// Describes an answer for the confirmation prompt, including the targets that it would approve.
/// `view` is `None` if the request was not fetched.
fn describe_change(answer: Answer, id: DecisionId, view: Option<&ApprovalView>) -> String {
    let verb = match answer {
        Answer::Approve | Answer::ApproveAndRemember => "Approve",
        Answer::AlwaysAllow => "Always allow",
        Answer::Deny => "Deny",
        Answer::Withdraw => "Withdraw the answer to",
    };
    let change = match view.and_then(|view| view.summary.as_ref()) {
        Some(summary) if summary.harms.is_empty() => format!("{verb} \"{}\" (request {id})", summary.text),
        Some(summary) => format!("{verb} \"{}\" (request {id}: {})", summary.text, summary.harms.join("; ")),
        None => format!("{verb} request {id}"),
    };

    let Some((view, scope)) = view.and_then(|view| Some((view, view.scope.as_ref()?))) else { return change };
    match answer {
        Answer::ApproveAndRemember => {
            format!("{change} and remember {}", describe_targets(view.addresses_to_remember(), scope))
        }
        Answer::AlwaysAllow => format!("{change}, which covers {}", describe_targets(&view.targets, scope)),
        Answer::Approve | Answer::Deny | Answer::Withdraw => change,
    }
}
