//! Requests a decision for an adapter's action, and converts it into a ruling, which tells the
//! adapter's client what to do.

use std::time::Duration;

pub use nethical_client::ruling::{Capabilities, Ruling};

use nethical_client::request::id;
use nethical_client::ruling::ruling_for;
use nethical_protocol::action::Action;
use nethical_protocol::decision::{ApprovalState, ItemAnswer, Reason};

use crate::server::http::call::Call;
use crate::server::submit::Item;

/// A ruling together with the decision result that it is based on.
pub struct EnforcedDecision {
    /// The decision or error that the cluster returned.
    pub answer: ItemAnswer,
    /// What the client must do with the action.
    pub ruling: Ruling,
    /// An explanation for a model or a person. It includes the decision id.
    pub text: String,
}

impl EnforcedDecision {
    /// Derives the ruling from a decision result, for a client with these `capabilities`.
    pub fn new(answer: ItemAnswer, capabilities: &Capabilities) -> Self {
        let (ruling, text) = ruling_for(&answer, capabilities);
        Self { answer, ruling, text }
    }

    /// Returns the decision id, or an empty string if no decision was made.
    pub fn decision_id(&self) -> String {
        self.answer.result.as_ref().map(|decision| decision.decision_id.to_string()).unwrap_or_default()
    }
}

/// Requests a decision for an action, and derives the ruling for a client with these
/// `capabilities`.
///
/// Agents reuse a call id when they resume or repeat a call, and the cluster then returns the
/// recorded decision. If that decision may no longer reflect the approval, the action is decided
/// again under a new request id.
pub async fn enforce(call: &Call, item: Item, deadline: Duration, capabilities: &Capabilities) -> EnforcedDecision {
    // Only a request id that the client chose can be a repeat, so other actions need no copy.
    let action = item.as_ref().ok().filter(|action| action.client_chosen).cloned();
    let mut answer = decide(call, item, deadline).await;
    if let Some(action) = action.filter(|action| is_outdated(action, &answer)) {
        answer = decide(call, Ok(with_new_id(action)), deadline).await;
    }
    EnforcedDecision::new(answer, capabilities)
}

/// Returns the action as a new request.
pub fn with_new_id(action: Action) -> Action {
    let id = id::resolve(None, None);
    Action { request_id: id.text, issued_at_ms: id.issued_at_ms, client_chosen: true, ..action }
}

/// Returns `true` if `answer` replays an earlier decision that must not be reused.
fn is_outdated(action: &Action, answer: &ItemAnswer) -> bool {
    let Some(replayed) = answer.result.as_ref().ok().filter(|decision| decision.replayed) else { return false };

    // An approver may have answered since.
    if replayed.approval.as_ref().is_some_and(|approval| approval.state == ApprovalState::Pending) {
        return true;
    }

    // A request id without a timestamp may be a counter, so this may be a different call. It must not
    // run on the first call's approval, or on an approved target that has since been revoked.
    let may_be_other_call = action.issued_at_ms == 0;
    let used_approved_target = replayed.reasons.iter().any(|reason| reason.code == Reason::APPROVED_TARGET);
    may_be_other_call && (replayed.approval.is_some() || used_approved_target)
}

async fn decide(call: &Call, item: Item, deadline: Duration) -> ItemAnswer {
    call.api.decide(vec![item], deadline).await.remove(0)
}
