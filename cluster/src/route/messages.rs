//! Messages that carry actions to the leader of their group.

use nethical_protocol::action::Action;
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::decision::dry_run::DryRunAnswer;

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;
use crate::runtime::spans::TraceParentV1;

/// Listener → leader: decide these actions ([`ForwardRequestV1`] → [`ForwardResponseV1`]).
pub const KIND_FORWARD: u16 = 48;

message! {
    /// Asks to decide actions that all belong to one group. Never forwarded again.
    struct ForwardRequestV1 {
        /// Group to which the sender routed the actions.
        pub group: u32,
        /// Time in milliseconds that the sender waits.
        pub deadline_ms: u64,
        /// Actions in order.
        pub actions: Vec<Action>,
        /// The sender's span, if the request's trace is sampled.
        pub trace: Option<TraceParentV1>,
    }

    /// Answers to forwarded actions, in order.
    struct ForwardResponseV1 {
        /// The leader, if the receiver does not lead the group.
        pub leader: Option<u64>,
        /// Answers, one per action.
        pub answers: Vec<ItemAnswer>,
    }

    /// Asks what the decisions on actions of one group would be now.
    struct DryRunRequestV1 {
        /// Group to which the sender routed the actions.
        pub group: u32,
        /// Time in milliseconds that the sender waits.
        pub deadline_ms: u64,
        /// Actions in order.
        pub actions: Vec<Action>,
    }
}

leader_responses! {
    /// Answers to a dry run, one per action, in order.
    DryRunResponseV1 = Vec<DryRunAnswer>;
}
