//! Messages about holds on agents, and about the decisions that an order matches.

use nethical_audit::filter::Filter;
use nethical_protocol::control::HoldSpec;
use nethical_protocol::ids::{DecisionId, KeyedId};
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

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

    /// Asks if any decision matches.
    struct HasActedRequestV1 {
        /// The group.
        pub group: u32,
        /// Filters. One of them must match.
        pub any: Vec<Filter>,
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

leader_responses! {
    /// Id of the order's audit record, and the number of further persons needed for the release.
    HoldAgentResponseV1 = (DecisionId, u8);
    /// True if a decision matches, false if none does. `None` if the search is incomplete.
    HasActedResponseV1 = Option<bool>;
    /// Era of the log, applied control revision, and held agents ordered by leaf index.
    HeldAgentsResponseV1 = (u32, u64, Vec<HeldAgentV1>);
}
