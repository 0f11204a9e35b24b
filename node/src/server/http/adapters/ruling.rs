//! Has the action of an adapter decided, and says what the decision means for its caller.

use std::time::Duration;

pub use nethical_client::ruling::{Capabilities, Ruling};

use nethical_client::ruling::ruling_for;
use nethical_protocol::decision::ItemAnswer;

use crate::server::http::call::Call;
use crate::server::submit::Item;

/// A ruling, with the answer behind it.
pub struct EnforcedDecision {
    /// The cluster's answer.
    pub answer: ItemAnswer,
    /// The instruction to the caller.
    pub ruling: Ruling,
    /// A text for a model or a person, with the decision's id.
    pub text: String,
}

impl EnforcedDecision {
    /// Rules on an answer for a caller with these abilities.
    pub fn new(answer: ItemAnswer, can: &Capabilities) -> Self {
        let (ruling, text) = ruling_for(&answer, can);
        Self { answer, ruling, text }
    }

    /// Returns the decision's id; empty if nothing was decided.
    pub fn decision_id(&self) -> String {
        self.answer.result.as_ref().map(|decision| decision.decision_id.to_string()).unwrap_or_default()
    }
}

/// Has an action decided.
pub async fn enforce(call: &Call, item: Item, deadline: Duration, can: &Capabilities) -> EnforcedDecision {
    EnforcedDecision::new(decide(call, item, deadline).await, can)
}

/// As [`enforce`], for agents that try the same action again once a person has approved it, but do not
/// name the approval.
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
