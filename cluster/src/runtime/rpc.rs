//! Asks other nodes, all nodes, or the leader of a group.
//!
//! The data of questions and answers is in [`crate::message`]. Each [`Question`] is implemented
//! beside the code that answers it, and [`crate::service`] lists them all.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_world::{Lane, WireError};

use crate::groups::Core;
use crate::message::Message;

/// Time limit for an RPC on behalf of a caller.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// A question that every node answers.
pub trait Question: Message + Clone + Sync + 'static {
    /// Message kind. Never changes and is never used again.
    const KIND: u16;
    /// Lane on which the question is sent.
    const LANE: Lane = Lane::Control;
    /// Type of the answer. An `Option` can be missing, which is sent as no bytes.
    type Answer: Message;

    /// Answers on this node. `from` is the asking node.
    fn answer(self, core: Arc<Core>, from: NodeId) -> impl Future<Output = Self::Answer> + Send;
}

/// An answer that only the leader of a group can give.
pub trait FromLeader: Message {
    /// Result of asking the leader.
    type Value;

    /// Returns the leader's result. The outer error names the node to ask instead, if known.
    fn value(self) -> Result<Result<Self::Value, Problem>, Option<u64>>;
}

/// Implements [`FromLeader`] for an answer with a variant `NotLeader`, from the results of all
/// other variants.
macro_rules! from_leader {
    ($answer:ident => $value:ty; $($variant:ident $fields:tt => $result:expr),* $(,)?) => {
        impl $crate::groups::ask::FromLeader for $answer {
            type Value = $value;

            fn value(self) -> Result<Result<$value, nethical_protocol::error::Problem>, Option<u64>> {
                match self {
                    $(Self::$variant $fields => Ok($result),)*
                    Self::NotLeader(hint) => Err(hint),
                }
            }
        }
    };
}
pub(crate) use from_leader;

impl Core {
    /// Sends a question to another node, before this function returns. The answer is `None` if it
    /// cannot be decoded.
    pub fn call<Q: Question>(
        &self,
        node: NodeId,
        question: &Q,
        patience: Duration,
    ) -> impl Future<Output = Result<Option<Q::Answer>, WireError>> + Send + use<Q> {
        let answer = self.shared.world.wire.call(node, Q::LANE, Q::KIND, question.to_bytes(), patience);
        async move { Ok(Q::Answer::from_bytes(&answer.await?).ok()) }
    }

    /// Asks any node. This node answers without the wire.
    pub async fn ask<Q: Question>(
        self: &Arc<Self>,
        node: NodeId,
        question: &Q,
        patience: Duration,
    ) -> Option<Q::Answer> {
        match node == self.shared.options.node {
            true => Some(question.clone().answer(self.clone(), node).boxed().await),
            false => self.call(node, question, patience).await.ok().flatten(),
        }
    }

    /// Asks all nodes of the zone. This node's answer comes first.
    pub async fn ask_all<Q: Question>(
        self: &Arc<Self>,
        question: &Q,
        patience: Duration,
    ) -> Vec<(NodeId, Option<Q::Answer>)> {
        let own = self.shared.options.node;
        let mut answers = vec![(own, self.ask(own, question, patience).await)];
        let asked =
            self.peers().into_iter().map(|peer| async move { (peer, self.ask(peer, question, patience).await) });
        answers.extend(join_all(asked).await);
        answers
    }
}

/// Asks the leader of a group, on any node. Follows hints until the leader answers or the time is
/// up.
///
/// # Errors
/// The leader's problem, or `no-quorum` if no leader answered in time. The question may then still
/// have been processed.
pub async fn ask_leader<Q: Question<Answer: FromLeader>>(
    core: &Arc<Core>,
    group: GroupId,
    question: &Q,
    patience: Duration,
) -> Result<<Q::Answer as FromLeader>::Value, Problem> {
    let (clock, own) = (&core.shared.world.clock, core.shared.options.node);
    let until = clock.now() + patience;
    let mut hint: Option<NodeId> = None;
    // Asks one holder after the other as long as nobody names the leader.
    let mut holders = core.holders(group).into_iter().cycle();
    while clock.now() < until {
        let to = hint.take().or_else(|| core.followed(group)).or_else(|| holders.next()).unwrap_or(own);
        let asked = core.ask(to, question, until.saturating_sub(clock.now()));
        let answer = core.while_leading(group, to, asked).await.flatten();
        match answer.map(FromLeader::value) {
            Some(Ok(result)) => return result,
            Some(Err(leader)) => hint = leader.map(NodeId),
            None => {}
        }
        clock.sleep(PAUSE).await;
    }
    Err(Problem::new(Code::NoQuorum, format!("group {group} has no leader that answers")).retry_after_ms(1_000))
}
