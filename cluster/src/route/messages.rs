//! RPC messages that carry actions to the leader of their partition.

use nethical_protocol::action::Action;
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::decision::dry_run::DryRunAnswer;

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;
use crate::runtime::spans::TraceParentV1;

/// The message kind for forwarding actions from the node that received them to their partition's
/// leader. The request is a [`ForwardRequestV1`], and the response is a [`ForwardResponseV1`].
pub const KIND_FORWARD: u16 = 48;

message! {
    rkyv;

    /// Requests decisions on actions that all belong to one partition. The receiver never forwards
    /// them again.
    struct ForwardRequestV1 {
        /// The partition to which the sender routed the actions.
        pub group: u32,
        /// How long the sender waits for the response, in milliseconds.
        pub deadline_ms: u64,
        /// The actions, in the order in which they must be decided.
        pub actions: Vec<Action>,
        /// The sender's tracing span, if the request's trace is sampled.
        pub trace: Option<TraceParentV1>,
    }

    /// The response to forwarded actions.
    struct ForwardResponseV1 {
        /// Node id of the leader, if the receiver is not the leader and knows which node is.
        pub leader: Option<u64>,
        /// One result per action, in the order of the request.
        pub answers: Vec<ItemAnswer>,
    }

    /// Requests a dry run of actions that all belong to one partition.
    struct DryRunRequestV1 {
        /// The partition to which the sender routed the actions.
        pub group: u32,
        /// How long the sender waits for the response, in milliseconds.
        pub deadline_ms: u64,
        /// The actions to evaluate.
        pub actions: Vec<Action>,
    }
}

leader_responses! {
    rkyv;

    /// The results of a dry run, one per action, in the order of the request.
    DryRunResponseV1 = Vec<DryRunAnswer>;
}
