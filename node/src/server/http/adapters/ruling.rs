//! Requests a decision for an adapter's action, and converts it into a ruling, which tells the
//! adapter's client what to do.

use std::time::Duration;

pub use nethical_client::ruling::{Capabilities, Ruling};

use nethical_client::ruling::ruling_for;
use nethical_protocol::decision::ItemAnswer;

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
    /// Derives the ruling from a decision result, for a client with the capabilities `can`.
    pub fn new(answer: ItemAnswer, can: &Capabilities) -> Self {
        let (ruling, text) = ruling_for(&answer, can);
        Self { answer, ruling, text }
    }

    /// Returns the decision id, or an empty string if no decision was made.
    pub fn decision_id(&self) -> String {
        self.answer.result.as_ref().map(|decision| decision.decision_id.to_string()).unwrap_or_default()
    }
}

/// Requests a decision for an action, and derives the ruling for a client with the capabilities
/// `can`.
pub async fn enforce(call: &Call, item: Item, deadline: Duration, can: &Capabilities) -> EnforcedDecision {
    EnforcedDecision::new(decide(call, item, deadline).await, can)
}

/// Like [`enforce`], but for agents that retry an approved action without sending the approval id.
/// The node remembers the pending approval and attaches it to the retry.
pub async fn enforce_with_approval(
    call: &Call,
    item: Item,
    deadline: Duration,
    can: &Capabilities,
) -> EnforcedDecision {
    let waiting = &call.server.adapters.waiting;
    let action = match item {
        Ok(action) => waiting.named(action),
        refused => return enforce(call, refused, deadline, can).await,
    };
    let mut answer = decide(call, Ok(action.clone()), deadline).await;
    if let Some(named) = waiting.learn(&action, &mut answer) {
        answer = decide(call, Ok(named.clone()), deadline).await;
        waiting.learn(&named, &mut answer);
    }
    EnforcedDecision::new(answer, can)
}

async fn decide(call: &Call, item: Item, deadline: Duration) -> ItemAnswer {
    call.api.decide(vec![item], deadline).await.remove(0)
}
