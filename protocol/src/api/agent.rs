//! Administration API for listing agents and inspecting their state.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::RemoteHome;
use crate::decision::AgentStatus;
use crate::is_default;

operations! {
    "administration";

    /// List the agents of all partitions.
    ///
    /// Risk scores and counts keep changing while you page through the list, so an agent may appear
    /// on two pages or on none.
    ListAgents: GET "/v1/agents" query: AgentQuery, -> AgentList, Read in (query.tenant), served in Outage;

    /// Show an agent's state.
    GetAgent: GET "/v1/agents/{tenant}/{agent}" (tenant: String, agent: String) -> AgentView, Read in (tenant),
        served in Outage;
}

/// The current state of an agent, with its risk score and action counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AgentView {
    /// The tenant that the agent belongs to.
    pub tenant: String,
    /// The name of the agent.
    pub agent: String,
    /// The partition that stores the agent's state.
    #[serde(rename = "partition")]
    pub group: u32,
    /// False if the partition has no record of the agent yet.
    pub known: bool,
    /// The current state of the agent.
    pub state: AgentStatus,
    /// A counter that increases every time the agent's state changes.
    pub epoch: u64,
    /// The agent's current risk score, from 0 to 1000. The score decays over time.
    pub risk: u16,
    /// The risk tier that the score falls into.
    pub tier: String,
    /// Number of the agent's actions that received a decision.
    pub actions: u64,
    /// Number of the agent's actions that were not allowed.
    pub denied: u64,
    /// Number of the agent's actions that the policy blocked or that an approver denied.
    pub violations: u64,
}

string_enum! {
    /// The sort order of an agent list.
    #[derive(Default)]
    pub enum AgentSort {
        /// Agents with the highest risk score come first.
        #[default]
        Risk = "risk",
        /// Agents with the most denied actions come first.
        Denied = "denied",
        /// The most recently active agents come first.
        Last = "last",
        /// Agents are sorted by name. Agents whose name is unknown come last.
        Name = "name",
    }
}

/// Query parameters for listing agents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AgentQuery {
    /// Return only agents of this tenant.
    pub tenant: Option<String>,
    /// Return only agents in this home (a named set of partitions). By default, the response covers
    /// all homes that data residency allows this node to read, and lists the other homes in
    /// `remote_homes`.
    pub home: Option<String>,
    /// Return only agents in this state.
    pub state: Option<AgentStatus>,
    /// The sort order: by risk score, number of denied actions, most recent action, or name.
    pub sort: AgentSort,
    /// The cursor returned with the previous page.
    pub cursor: Option<String>,
    /// Maximum number of agents to return, up to 200.
    #[schema(default = 50)]
    pub limit: Option<usize>,
}

/// One page of an agent list.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AgentList {
    /// The agents, in the requested order.
    pub agents: Vec<ListedAgent>,
    /// Partitions that did not respond. Their agents are missing from the list.
    pub missing_partitions: Vec<u32>,
    /// Homes (sets of partitions) that are omitted because data residency does not allow this node
    /// to read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// Pass this value as `cursor` to get the next page. Absent on the last page.
    pub cursor: Option<String>,
}

/// An agent in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedAgent {
    /// The agent's state. If its name is unknown, the agent is identified by its keyed id, the
    /// pseudonym used in the audit trail.
    #[serde(flatten)]
    pub agent: AgentView,
    /// True if the agent's name is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unnamed: bool,
    /// Time at which the agent last acted or was last placed under a hold, in nanoseconds since
    /// 1970, according to the Raft leader's clock (log time).
    pub last_ns: u64,
}
