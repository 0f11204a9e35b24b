//! Messages about peeks: actions that are judged and not decided.

use nethical_protocol::action::Action;
use nethical_protocol::decision::peek::PeekAnswer;
use nethical_protocol::error::Problem;

message! {
    /// Asks what the decisions on actions of one group would be now.
    struct PeekAskV1 {
        /// Group to which the sender routed the actions.
        pub group: u32,
        /// Time in milliseconds that the sender waits.
        pub deadline_ms: u64,
        /// Actions in order.
        pub actions: Vec<Action>,
    }

    /// Answer to a peek.
    enum PeekedV1 {
        /// Answers, one per action, in order.
        Peeked(Vec<PeekAnswer>),
        /// The leader may not decide now.
        Problem(Problem),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }
}
