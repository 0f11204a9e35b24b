//! Messages about agents.

use nethical_ledger::agent::{AgentFacts, AgentKey};
use nethical_protocol::api::AgentSort;
use nethical_protocol::control::TenantSpec;
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId};
use nethical_protocol::settings::retention::RetentionClass;

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// Asks for an agent's state.
    struct AgentRequestV1 {
        /// Tenant name.
        pub tenant: String,
        /// Name.
        pub agent: String,
    }

    /// Asks for agents.
    struct AgentsRequestV1 {
        /// Group.
        pub group: GroupId,
        /// Id below which the sender knows all handoffs in the group's home to have ended.
        pub ended_below: u64,
        /// Returns only agents of this tenant.
        pub tenant: Option<KeyedId>,
        /// Returns only agents in this state.
        pub state: Option<AgentStatus>,
        /// Returns only these agents. Empty for all.
        pub only: Vec<KeyedId>,
        /// Order of the agents.
        pub sort: AgentSort,
        /// Returns only agents after this place.
        pub after: Option<AgentSortKeyV1>,
        /// Maximum number.
        pub count: u64,
    }

    /// Asks if pending rules would give another home to an agent that has state in a partition.
    struct CheckHomesRequestV1 {
        /// The partition.
        pub group: GroupId,
        /// The tenant's settings, with the pending rules.
        pub spec: TenantSpec,
        /// Revision that the partition must have applied.
        pub revision: ControlRevision,
    }

    /// Asks a partition for the names of agents that it has handed over.
    struct NamesRequestV1 {
        /// The partition.
        pub group: GroupId,
        /// The agents.
        pub keys: Vec<AgentKey>,
    }

    /// An agent's name, with the facts by which it expires.
    struct NameV1 {
        /// The agent.
        pub key: AgentKey,
        /// Its name.
        pub name: String,
        /// Retention class of the record in which it was seen.
        pub class: RetentionClass,
        /// Log time of that record, nanoseconds since 1970.
        pub at_ns: u64,
    }

    /// An agent in a list.
    struct ListedAgentV1 {
        /// Place in the list.
        pub place: AgentSortKeyV1,
        /// Name, if the leader knows it.
        pub name: Option<String>,
        /// Partition of the agent.
        pub group: GroupId,
        /// State of the agent.
        pub facts: AgentFacts,
    }

    /// Place of an agent in a list over all groups. Smaller ones come first.
    #[derive(PartialOrd, Ord)]
    struct AgentSortKeyV1 {
        /// Number by which the list is sorted.
        pub rank: u64,
        /// Name, if the list is sorted by name.
        pub name: String,
        /// Keyed id of the tenant.
        pub tenant: KeyedId,
        /// Keyed id of the agent.
        pub agent: KeyedId,
    }
}

leader_responses! {
    /// Applied state of an agent, confirmed by a quorum.
    AgentResponseV1 = AgentFacts;
    /// Agents in the order asked for, confirmed by a quorum.
    AgentsResponseV1 = Vec<ListedAgentV1>;
    /// Such an agent, in words. It is named only to nodes within its home's residency.
    CheckHomesResponseV1 = Option<String>;
    /// The names that the leader still has, and that may be read.
    NamesResponseV1 = Vec<NameV1>;
}
