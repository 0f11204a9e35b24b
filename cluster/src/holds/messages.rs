//! Messages about holds on agents, and about the decisions that an order matches.

use nethical_audit::filter::Filter;
use nethical_ledger::agent::{AgentHold, AgentKey};
use nethical_protocol::control::HoldSpec;
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId, KeyedId};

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
        pub group: GroupId,
        /// Filters. One of them must match.
        pub any: Vec<Filter>,
    }

    /// Asks for held agents.
    struct HeldAgentsRequestV1 {
        /// Group.
        pub group: GroupId,
        /// Returns only agents whose record is after this one.
        pub after: Option<DecisionId>,
        /// Id below which the sender knows all handoffs in the group's home to have ended.
        pub ended_below: u64,
        /// Returns only agents of this tenant.
        pub tenant: Option<KeyedId>,
        /// Maximum number. With 0, the answer has only the control revision.
        pub count: u64,
    }

    /// Held agents of a partition.
    struct HeldAgentsV1 {
        /// Control revision that the partition has applied.
        pub control_rev: ControlRevision,
        /// The agents, ordered by the ids of their records.
        pub held: Vec<HeldAgentV1>,
    }

    /// A held agent.
    struct HeldAgentV1 {
        /// Id of the record that holds the agent.
        pub id: DecisionId,
        /// The agent.
        pub key: AgentKey,
        /// The hold.
        pub hold: AgentHold,
        /// Number of further persons needed for the release.
        pub missing: u8,
    }
}

leader_responses! {
    /// Id of the order's audit record, and the number of further persons needed for the release.
    HoldAgentResponseV1 = (DecisionId, u8);
    /// True if a decision matches, false if none does. `None` if the search is incomplete.
    HasActedResponseV1 = Option<bool>;
    /// Held agents, confirmed by a quorum.
    HeldAgentsResponseV1 = HeldAgentsV1;
}
