//! Messages about counts of decisions and refused calls.

use nethical_protocol::api::RefusedCall;
use nethical_protocol::ids::GroupId;
use nethical_protocol::settings::privacy::AggregateBy;

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// Asks to count a tenant's decisions in a group.
    struct CountRequestV1 {
        /// The group.
        pub group: GroupId,
        /// Tenant of the decisions.
        pub tenant: String,
        /// Property to count by.
        pub by: AggregateBy,
        /// Named cells.
        pub cells: Vec<String>,
        /// Start of the log time window, inclusive.
        pub from_ns: u64,
        /// End of the log time window, exclusive.
        pub to_ns: u64,
        /// Maximum contribution of one agent to all counts together. `None` means no maximum.
        pub per_agent_max: Option<u32>,
    }

    /// Asks for the calls that a node has refused.
    struct RefusalsRequestV1 {
        /// Returns only those of this tenant.
        pub tenant: Option<String>,
        /// Maximum number.
        pub count: u64,
    }

    /// Refused calls of a node, the newest first.
    struct RefusalsResponseV1 {
        /// The calls.
        pub refusals: Vec<RefusalV1>,
    }

    /// Refused calls of one kind.
    struct RefusalV1 {
        /// The last call.
        pub call: RefusedCall,
        /// Number of calls.
        pub count: u64,
        /// Time of the first call, nanoseconds since 1970.
        pub first_ns: u64,
        /// Time of the last call, nanoseconds since 1970.
        pub last_ns: u64,
    }
}

leader_responses! {
    /// Counts in the order of the cells.
    CountResponseV1 = Vec<u64>;
}
