//! Agents and the state of their limits in the administration API.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::RemoteHome;
use crate::decision::AgentStatus;
use crate::is_default;

operations! {
    "administration";

    /// Agents of all partitions; risk and counts move, so an agent may be on two pages or on none.
    ListAgents: GET "/v1/agents" query: AgentQuery, -> AgentList, Read in (query.tenant);

    /// Show an agent's state.
    GetAgent: GET "/v1/agents/{tenant}/{agent}" (tenant: String, agent: String) -> AgentView, Read in (tenant);
}

/// One agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AgentView {
    /// Its tenant.
    pub tenant: String,
    /// Its name.
    pub agent: String,
    /// Its partition.
    #[serde(rename = "partition")]
    pub group: u32,
    /// False if the partition has no record of the agent yet.
    pub known: bool,
    /// State of the agent.
    pub state: AgentStatus,
    /// Epoch of the agent's state. Every change of state raises it.
    pub epoch: u64,
    /// Risk 0..1000, decayed to now.
    pub risk: u16,
    /// Tier of that risk.
    pub tier: String,
    /// Actions decided.
    pub actions: u64,
    /// Of those, not allowed.
    pub denied: u64,
    /// Actions with violations.
    pub violations: u64,
}

word_enum! {
    /// Order of listed agents.
    #[derive(Default)]
    pub enum AgentSort {
        /// Highest risk first.
        #[default]
        Risk = "risk",
        /// Most denied actions first.
        Denied = "denied",
        /// Latest action first.
        Last = "last",
        /// By name. Agents without a known name come last.
        Name = "name",
    }
}

/// Filter for agents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AgentQuery {
    /// Only agents of this tenant.
    pub tenant: Option<String>,
    /// Only this home. Default: all that the node may read; the answer names the others.
    pub home: Option<String>,
    /// Only agents in this state.
    pub state: Option<AgentStatus>,
    /// Highest risk, most denied actions or latest action first, or by name.
    pub sort: AgentSort,
    /// Cursor from the previous page.
    pub cursor: Option<String>,
    /// At most this many, up to 200.
    #[schema(default = 50)]
    pub limit: Option<usize>,
}

/// Some agents.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AgentList {
    /// The agents, in the order asked for.
    pub agents: Vec<ListedAgent>,
    /// Partitions that did not answer. Their agents are missing.
    pub missing_partitions: Vec<u32>,
    /// Homes that this node may not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// Pass it as `cursor` for the next page. Absent at the end.
    pub cursor: Option<String>,
}

/// An agent in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedAgent {
    /// The agent. Without a known name it has its keyed id, as in audit leaves.
    #[serde(flatten)]
    pub agent: AgentView,
    /// True if no name is known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unnamed: bool,
    /// Log time of its last action or hold, nanoseconds since 1970.
    pub last_ns: u64,
}
