//! Lets other systems' protocols ask for decisions. An adapter decodes a request to an
//! [`AdapterRequest`] and encodes the [`Ruled`]. It judges nothing itself, and knows nothing below
//! [`Authorized`].

use std::time::Duration;

use nethical_protocol::decision::ItemAnswer;

pub use nethical_client::ruling::{Can, Ruling, Waiting, rule};

use super::authorized::Authorized;
use super::submit::Item;

/// A request of another protocol.
#[derive(Debug, Clone)]
pub struct AdapterRequest {
    /// The action, or the reason why the request is none.
    pub item: Item,
    /// Time until the answer.
    pub deadline: Duration,
    /// Abilities of the caller.
    pub can: Can,
}

/// A ruling, with the answer behind it.
#[derive(Debug)]
pub struct Ruled {
    /// The cluster's answer.
    pub answer: ItemAnswer,
    /// The instruction to the caller.
    pub ruling: Ruling,
    /// A text for a model or a person, with the decision's id.
    pub text: String,
}

/// Has an action decided.
pub async fn ask(api: &Authorized, asked: AdapterRequest) -> Ruled {
    let answers = api.decide(vec![asked.item], asked.deadline).await;
    let answer = answers.into_iter().next().expect("submit answers every item");
    let (ruling, text) = rule(&answer, &asked.can);
    Ruled { answer, ruling, text }
}

/// As [`ask`], for agents that try the same action again once a person has approved it, but do not
/// name the approval.
pub async fn ask_until_approved(api: &Authorized, waiting: &Waiting, asked: AdapterRequest) -> Ruled {
    let AdapterRequest { item, deadline, can } = asked;
    let one = |item: Item| ask(api, AdapterRequest { item, deadline, can: can.clone() });
    let action = match item {
        Ok(action) => waiting.named(action),
        refused => return one(refused).await,
    };
    let mut ruled = one(Ok(action.clone())).await;
    if let Some(named) = waiting.learn(&action, &mut ruled.answer) {
        ruled = one(Ok(named.clone())).await;
        waiting.learn(&named, &mut ruled.answer);
    }
    // What the memory has learned may be part of the ruling: the approval's id.
    let (ruling, text) = rule(&ruled.answer, &can);
    Ruled { ruling, text, ..ruled }
}
