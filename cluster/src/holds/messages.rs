//! Messages about holds on agents, and about the decisions that an order matches.

use nethical_audit::filter::Filter;
use nethical_protocol::control::HoldSpec;
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{DecisionId, KeyedId};
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::runtime::message::message;

message! {
    /// Places or lifts a hold on an agent.
    struct HoldAgentRequestV1 {
        /// The order. Its scope is one agent.
        pub spec: HoldSpec,
        /// True to lift the order, false to place it.
        pub lift: bool,
        /// Idempotency key.
        pub request_id: String,
        /// Time contained in the request id.
        pub issued_at_ms: u64,
    }

    /// Result of placing or lifting a hold.
    enum HoldAgentResponseV1 {
        /// The order was recorded.
        Done {
            /// Id of the record in the audit trail.
            decision_id: DecisionId,
            /// Status of the agent afterwards.
            status: AgentStatus,
            /// Number of further persons needed for the release.
            missing: u8,
        },
        /// Failed.
        Problem(Problem),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks if any decision matches.
    struct HasActedRequestV1 {
        /// The group.
        pub group: u32,
        /// Filters. One of them must match.
        pub any: Vec<Filter>,
    }

    /// Result of a leader's search.
    enum HasActedResponseV1 {
        /// A decision matches.
        Seen,
        /// No decision in the whole log matches.
        Never,
        /// No match was found, but the search is incomplete.
        Unsure,
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks for held agents.
    struct HeldAgentsRequestV1 {
        /// Group.
        pub group: u32,
        /// Returns only agents whose record is after this leaf index.
        pub after: u64,
        /// Returns only agents of this tenant.
        pub tenant: Option<KeyedId>,
        /// Maximum number.
        pub count: u64,
    }

    /// Held agents, ordered by leaf index of their records.
    enum HeldAgentsResponseV1 {
        /// Applied state, confirmed by a quorum.
        Found {
            /// Era of the log.
            era: u32,
            /// Control revision applied by the group.
            control_rev: u64,
            /// Held agents.
            held: Vec<HeldAgentV1>,
        },
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// A held agent.
    struct HeldAgentV1 {
        /// Leaf index of the record that holds the agent.
        pub leaf_index: u64,
        /// Keyed id of the tenant.
        pub tenant: KeyedId,
        /// Keyed id of the agent.
        pub agent: KeyedId,
        /// Effect of the hold: block or restrict.
        pub effect: HoldEffect,
        /// Log time at which the hold ends. 0 means never.
        pub until_ns: u64,
        /// Automatic quarantine rule that placed the hold.
        pub rule: Option<u64>,
        /// Number of further persons needed for the release.
        pub missing: u8,
    }
}
