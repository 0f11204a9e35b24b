//! Answers other nodes: passes Raft messages to their groups, and questions to the modules that
//! answer them.
//!
//! The bytes come from other machines. An invalid message gets an empty answer and is counted.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tracing::Instrument as _;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{buggify, probe, sometimes};
use nethical_replicate::codec;
use nethical_world::{Lane, Service};

use crate::admin::alarms::AskAlarmsV1;
use crate::admin::drift::AskDriftsV1;
use crate::admin::scores::ScoresAskV1;
use crate::counts::sla::SlaAskV1;
use crate::groups::Core;
use crate::groups::ask::Question;
use crate::message::*;
use crate::route::here::{Attempt, all, decide_here};
use crate::route::{Decider, encode_answers, observe_forwarded};
use crate::spans;

/// Answers the question of a kind. `None` if there is none, or if the message is invalid.
macro_rules! answered {
    ($core:ident, $from:ident, $kind:ident, $body:ident; $($question:ty),* $(,)?) => {
        match $kind {
            $(<$question as Question>::KIND => answer::<$question>($core, $from, &$body),)*
            _ => None,
        }
    };
}

/// Service of the node.
pub struct NodeService {
    /// Core of the node.
    pub core: Arc<Core>,
}

impl Service for NodeService {
    fn handle(&self, from: NodeId, lane: Lane, kind: u16, body: Bytes) -> BoxFuture<'static, Bytes> {
        let core = self.core.clone();
        let has_left = core.shared.topology.now().has_left(from);
        if !has_left {
            core.shared.world.directory.heard(from, core.shared.world.clock.now());
        }
        let answer = match kind {
            <AskStandingV1 as Question>::KIND => answer::<AskStandingV1>(core, from, &body),
            _ if has_left => None,
            codec::KIND_APPEND..=codec::KIND_SNAPSHOT => self.raft(from, lane, kind, body),
            KIND_FORWARD => self.forward(from, &body),
            KIND_PROBE => {
                let mut answer = core.shared.world.clock.wall_ns().to_le_bytes().to_vec();
                answer.push(u8::from(core.shared.machine.is_short(core.shared.options.node)));
                Some(async move { answer.into() }.boxed())
            }
            KIND_NUDGE => {
                core.nudged.notify_one();
                None
            }
            KIND_FOUNDING => {
                let record = core.founding().map(|record| record.to_bytes()).unwrap_or_default();
                Some(async move { record }.boxed())
            }
            kind => answered!(core, from, kind, body;
                FetchV1, AskChangeV1, HelloV1, JoinV2, AskLeavesV1, AskRecordsV1,
                HoldV1, SeenAskV1, HeldAskV1, SettleAskV1, WordAskV1, ApprovalsAskV1, LeaseQuestionV1, RecallV1,
                UsageAskV1, SharesAskV1, WholeAskV1, AskAgentV1, AgentsAskV1, CountAskV1,
                AskReportV1, AskAlarmsV1, AskDriftsV1, SlaAskV1, ScoresAskV1, AskFsckV1, AskTiersV1, AskErasuresV1,
                SearchAskV1, AskPublishedV1, AskCoverV1, AskVouchV1, AskOpenV1, AskColdV1, RingAskV1, SeedsAskV1,
                AskReplicasV1, AskSegmentV1, AskPartV1, PeekAskV1, RefusalsAskV1, BansV1, AskAgentsLeftV1, AskCrowdV1,
            ),
        };
        answer.unwrap_or_else(|| {
            metrics::counter!("nethical_peer_messages_ignored_total").increment(u64::from(kind != KIND_NUDGE));
            async { Bytes::new() }.boxed()
        })
    }
}

impl NodeService {
    fn raft(&self, from: NodeId, lane: Lane, kind: u16, body: Bytes) -> Option<BoxFuture<'static, Bytes>> {
        let group = codec::group_of(kind, &body)?;
        let adds = lane != Lane::Pulse && matches!(kind, codec::KIND_APPEND | codec::KIND_SNAPSHOT);
        if adds && self.core.rests(GroupId(group)) {
            return Some(async move { codec::absent(kind) }.boxed());
        }
        match self.core.replica(GroupId(group)) {
            Some(replica) => Some(replica.handle(from, lane, kind, body)),
            None => Some(async move { codec::absent(kind) }.boxed()),
        }
    }

    /// Starts deciding forwarded actions, in order, or refuses them. Never forwards them again.
    fn forward(&self, from: NodeId, body: &Bytes) -> Option<BoxFuture<'static, Bytes>> {
        let ask = ForwardV1::from_bytes(body).ok()?;
        let (core, group) = (self.core.clone(), GroupId(ask.group));
        let until = core.shared.world.clock.now() + Duration::from_millis(ask.deadline_ms);
        let replica = core.partition(group);
        observe_forwarded("forward.taken", group, from, &ask.actions);
        let span = spans::forwarded(ask.trace);
        let attempt = match replica.as_ref().and_then(|replica| replica.lead()) {
            Some(lead) => span.in_scope(|| decide_here(core, lead, ask.actions, until)),
            None if probe::planted("forward-loop") => Decider::new(core).attempt(group, ask.actions, until),
            None => {
                let leader = replica.and_then(|replica| replica.group.leadership().borrow().leader);
                let leader = leader.filter(|_| !buggify!("forward.no-hint"));
                sometimes!(true, "a forwarded decision came to a node that does not lead");
                let problem =
                    Problem::new(Code::NotLeader, format!("this node does not lead group {group}")).retry_after_ms(100);
                let answers = all(&ask.actions, problem);
                async move { Attempt { answers, leader } }.boxed()
            }
        };
        Some(attempt.map(encode_answers).instrument(span).boxed())
    }
}

/// Begins to answer a question. `None` if it is invalid.
fn answer<Q: Question>(core: Arc<Core>, from: NodeId, body: &[u8]) -> Option<BoxFuture<'static, Bytes>> {
    let answer = Q::from_bytes(body).ok()?.answer(core, from);
    Some(async move { answer.await.to_bytes() }.boxed())
}

#[cfg(test)]
#[path = "message/hostile_tests.rs"]
mod tests;
