//! Messages between nodes, except Raft's. Their rkyv types are frozen per version.
//!
//! Questions have their kinds where they are answered ([`crate::groups::ask::Question`]).

use bytes::Bytes;
use rkyv::rancor::Error;

use nethical_governance::command::{CountersV1, LeaseAskV1, LeaseKey, LeaseTakeV1};
use nethical_protocol::action::Action;
use nethical_protocol::decision::{ActionOutcome, AgentStatus, ItemAnswer, Settlement, Verdict};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::DecisionId;

use crate::zone::RulesPageV1;

/// Door → leader: decide these actions ([`ForwardV1`] → [`ForwardedV1`]).
pub const KIND_FORWARD: u16 = 48;
/// Control leader → nodes: new events exist. Body and answer are empty.
pub const KIND_NUDGE: u16 = 50;
/// Node → node: read the wall clock. Empty body. The answer has eight bytes, and a ninth one that
/// is 1 if the node's disk is nearly full.
pub const KIND_PROBE: u16 = 52;
/// Node → node: get the founding record (empty → [`crate::node::founding::FoundingV3`]).
pub const KIND_FOUNDING: u16 = 59;

/// Data that one node sends to another.
pub trait Message: Sized + Send {
    /// Encodes the message.
    fn to_bytes(&self) -> Bytes;

    /// Decodes and validates a message.
    fn from_bytes(bytes: &[u8]) -> Result<Self, Error>;
}

/// Encodes a missing message as no bytes.
impl<M: Message> Message for Option<M> {
    fn to_bytes(&self) -> Bytes {
        self.as_ref().map(M::to_bytes).unwrap_or_default()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        if bytes.is_empty() { Ok(None) } else { M::from_bytes(bytes).map(Some) }
    }
}

/// Implements [`Message`] with rkyv.
macro_rules! encoded {
    ($type:ty) => {
        impl $crate::message::Message for $type {
            fn to_bytes(&self) -> bytes::Bytes {
                let bytes = rkyv::api::high::to_bytes_in::<_, rkyv::rancor::Error>(self, Vec::with_capacity(1_024));
                bytes::Bytes::from(bytes.expect("encoding into memory cannot fail"))
            }

            fn from_bytes(bytes: &[u8]) -> Result<Self, rkyv::rancor::Error> {
                rkyv::from_bytes::<Self, rkyv::rancor::Error>(bytes)
            }
        }
    };
}
pub(crate) use encoded;

/// Defines types of messages.
macro_rules! message {
    ($($(#[$doc:meta])* $kind:ident $name:ident $body:tt)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
        pub $kind $name $body

        $crate::message::encoded!($name);
    )*};
}
pub(crate) use message;

mod agents;
mod aggregate;
mod erase;

mod holds;
mod publish;
mod search;

mod approval;
mod change;
mod peek;
mod refusal;
mod repair;
mod replica;
mod signing_seed;
mod tier;
mod usage;

pub use agents::*;
pub use aggregate::*;
pub use approval::*;
pub use change::*;
pub use erase::*;
pub use holds::*;
pub use peek::*;
pub use publish::*;
pub use refusal::*;
pub use repair::*;
pub use replica::*;
pub use search::*;
pub use signing_seed::*;
pub use tier::*;
pub use usage::*;

message! {
    /// Asks to decide actions that all belong to one group. Never forwarded again.
    struct ForwardV1 {
        /// Group to which the sender routed the actions.
        pub group: u32,
        /// Epoch of the slot table used for routing.
        pub epoch: u64,
        /// Time in milliseconds that the sender waits.
        pub deadline_ms: u64,
        /// Actions in order.
        pub actions: Vec<Action>,
        /// The sender's span, if the request's trace is sampled.
        pub trace: Option<TraceParentV1>,
    }

    /// The `traceparent` of a sampled trace (W3C Trace Context, section 3.2).
    struct TraceParentV1 {
        /// Id of the trace.
        pub trace_id: [u8; 16],
        /// Id of the parent span.
        pub span_id: [u8; 8],
    }

    /// Answers to forwarded actions, in order.
    struct ForwardedV1 {
        /// The leader, if the receiver does not lead the group.
        pub leader: Option<u64>,
        /// Answers, one per action.
        pub answers: Vec<ItemAnswer>,
    }

    /// Asks for the next page of the zone's rules.
    struct FetchV1 {
        /// The asking node.
        pub node: u64,
        /// Revision after which the page begins.
        pub after: u64,
        /// Revision of the rules that the asking node uses.
        pub known: u64,
        /// Applied revision of each group that the asking node leads.
        pub applied: Vec<(u32, u64)>,
    }

    /// Answer of a replica of the control group.
    enum FetchedV1 {
        /// The page, from a leader that a quorum has confirmed.
        Page(RulesPageV1),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks a peer for its knowledge of the sender's replica.
    struct HelloV1 {
        /// The group.
        pub group: u32,
        /// The asking node.
        pub node: u64,
    }

    /// Knowledge of a peer about a replica.
    struct HelloAnswerV1 {
        /// True if the peer has a replica or is ready to found the group.
        pub attending: bool,
        /// True if the peer's replica has a membership.
        pub founded: bool,
        /// Latest replica of the asking node in that membership, including learners.
        pub replica: Option<u64>,
        /// Highest index that the asking node's replica acknowledged to this peer as leader.
        pub acknowledged: Option<u64>,
        /// Replica of the asking node among the voters.
        pub voter: Option<u64>,
        /// True if the peer leads the group, and a quorum has just confirmed it.
        pub confirmed: bool,
    }

    /// Asks to add a replica: a new one, or one in place of a lost one of the same node.
    struct JoinV2 {
        /// The group.
        pub group: u32,
        /// Id of the replica.
        pub replica: u64,
        /// True if the replica has everything that a voter needs besides the group's log.
        pub is_ready: bool,
        /// Last index that the replica has applied.
        pub applied: u64,
        /// Term of the entry at that index.
        pub applied_term: u64,
    }

    /// Result of asking to add a replica.
    enum JoinedV2 {
        /// The leader knows the replica. It gets the log, and soon a vote.
        Noted,
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
        /// The attempt failed.
        Failed(String),
    }

    /// Reports the actual usage of an action with a reservation.
    struct SettleAskV1 {
        /// Decision that made the reservation.
        pub decision: DecisionId,
        /// Usage as reported by the client.
        pub outcome: ActionOutcome,
    }

    /// Result of settling a reservation.
    #[allow(clippy::large_enum_variant, reason = "read once and never kept in numbers")]
    enum SettleAnswerV1 {
        /// Settled now, or earlier with the same outcome.
        Done(Settlement),
        /// Not settled, or the result is unknown.
        Problem(Problem),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks for an agent's state.
    struct AskAgentV1 {
        /// Tenant name.
        pub tenant: String,
        /// Name.
        pub agent: String,
    }

    /// Answer with an agent's state.
    enum AgentAnswerV1 {
        /// Applied state, confirmed by a quorum.
        Agent(AgentReportV1),
        /// Not available.
        Problem(Problem),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// State of an agent.
    struct AgentReportV1 {
        /// The group.
        pub group: u32,
        /// False if nothing is known of the agent.
        pub known: bool,
        /// Status of the agent.
        pub status: AgentStatus,
        /// Increases with every change of state.
        pub epoch: u64,
        /// Current risk after decay.
        pub risk: u16,
        /// Risk tier, as position in `RiskTier::ALL`.
        pub tier: u8,
        /// Number of decided actions.
        pub actions: u64,
        /// Number of actions not allowed.
        pub denied: u64,
        /// Number of actions with violations.
        pub violations: u64,
    }

    /// Asks for a node's status.
    struct AskReportV1 {}

    /// Status of a node.
    struct NodeReportV1 {
        /// The node.
        pub node: u64,
        /// Process id.
        pub pid: u32,
        /// Start of the process in milliseconds since 1970, by its own clock.
        pub started_ms: u64,
        /// Milliseconds since the start.
        pub up_ms: u64,
        /// Other nodes that it has heard from since its start, with the milliseconds since then.
        pub heard: Vec<(u64, u64)>,
        /// True if the node can decide now.
        pub ready: bool,
        /// Replicas of the node.
        pub groups: Vec<GroupReportV1>,
        /// Counts for the shadow policy.
        pub shadow: Option<ShadowReportV1>,
        /// Counts for the canary.
        pub canary: Option<CanaryReportV1>,
        /// Verifier key with which the node vouches for checkpoints. Empty if it has none.
        pub cosigner: String,
    }

    /// Decisions of a canary and of the active bundle, on one node since its start.
    struct CanaryReportV1 {
        /// Digest of the active bundle.
        pub active: [u8; 32],
        /// Digest of the canary.
        pub canary: [u8; 32],
        /// Decisions of the active bundle by policy verdict, in order of severity.
        pub by_active: [u64; 5],
        /// Decisions of the canary by policy verdict, in order of severity.
        pub by_canary: [u64; 5],
    }

    /// Agreement of a candidate with the active policy, on one node since its start.
    struct ShadowReportV1 {
        /// Digest of the candidate.
        pub digest: [u8; 32],
        /// Pairs of verdicts that occurred.
        pub pairs: Vec<PairV1>,
    }

    /// Decisions with this pair of policy verdicts.
    struct PairV1 {
        /// Verdict of the active policy.
        pub enforced: Verdict,
        /// Verdict of the candidate.
        pub shadow: Verdict,
        /// Number of decisions.
        pub count: u64,
    }

    /// Status of a replica.
    struct GroupReportV1 {
        /// The group.
        pub group: u32,
        /// True if this replica is the leader, and a quorum has answered it lately.
        pub leads: bool,
        /// Reason why this leader decides nothing now. `None` if it decides, and on other replicas.
        pub refuses: Option<String>,
        /// Current term.
        pub term: u64,
        /// Last applied index.
        pub applied: u64,
        /// Number of applied leaves.
        pub leaves: u64,
        /// Nodes of the voters.
        pub voters: Vec<u64>,
    }

    /// Asks for leaves and bodies of a group.
    struct AskLeavesV1 {
        /// The group.
        pub group: u32,
        /// First index.
        pub from: u64,
        /// Maximum number.
        pub count: u64,
    }

    /// Stored leaves and bodies.
    struct LeavesV1 {
        /// Total number of leaves applied by the replica.
        pub size: u64,
        /// (canonical leaf, sealed body), in order from the requested index.
        pub records: Vec<(Vec<u8>, Vec<u8>)>,
    }

    /// Requests a larger share of a leased limit.
    struct LeaseQuestionV1 {
        /// Group of the lease's parent.
        pub group: u32,
        /// Requested share.
        pub ask: LeaseAskV1,
    }

    /// Answer of a lease's parent.
    enum LeaseAnswerV1 {
        /// Grant or refusal, as recorded in the parent's log.
        Granted(LeaseTakeV1),
        /// No answer is possible now. Contains the reason.
        Unavailable(String),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks a child to return the units that it does not use.
    struct RecallV1 {
        /// Group of the child.
        pub group: u32,
        /// Lease to return from.
        pub lease: LeaseKey,
    }

    /// Counters of the child after the return.
    struct RecalledV1 {
        /// False if the receiver does not lead the group.
        pub leads: bool,
        /// Node of the leader, if known.
        pub hint: Option<u64>,
        /// Counters of the child's share.
        pub counters: CountersV1,
    }

    /// First version of the founding record, and part of the second.
    struct FoundingV1 {
        /// Name of the cluster.
        pub cluster: String,
        /// Number of partitions.
        pub partitions: u32,
        /// Epoch of the slot table.
        pub epoch: u64,
        /// Group of each slot.
        pub slots: Vec<u32>,
        /// (node, region) of each founding member.
        pub nodes: Vec<(u64, String)>,
        /// Public half of the zone's signing key.
        pub public_key: [u8; 32],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_without_content_and_a_missing_answer_are_no_bytes() {
        assert!(AskReportV1 {}.to_bytes().is_empty());
        assert_eq!(AskReportV1::from_bytes(&[]).ok(), Some(AskReportV1 {}));
        assert!(None::<LeavesV1>.to_bytes().is_empty());
        assert_eq!(Option::<LeavesV1>::from_bytes(&[]).ok(), Some(None));
        let found = Some(LeavesV1 { size: 7, records: Vec::new() });
        assert_eq!(Option::from_bytes(&found.to_bytes()).ok(), Some(found));
    }
}
