//! Administration API for alarms, which report suspicious patterns across many agents.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::schema;

operations! {
    "administration";

    /// List alarms about anomalous behaviour across many agents, oldest first.
    ///
    /// Alarms do not affect verdicts.
    ListAlarms: GET "/v1/alarms" query: AlarmQuery, -> AlarmList, Read in (query.tenant), served in Outage;
}

/// Query parameters for listing alarms.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AlarmQuery {
    /// Return only alarms of this tenant.
    pub tenant: Option<String>,
}

/// The alarms raised by all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlarmList {
    /// The alarms, oldest first.
    pub alarms: Vec<AlarmView>,
    /// Nodes that did not respond. Alarms raised only by these nodes are missing from the list.
    pub missing_nodes: Vec<u64>,
}

/// An alarm about a suspicious pattern in the behaviour of a tenant's agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlarmView {
    /// The tenant's name, or its keyed id (a pseudonym) if this node does not know the name.
    pub tenant: String,
    /// The name of the detected pattern.
    #[schema(value_type = schema::AlarmPattern)]
    pub pattern: String,
    /// A human-readable description of the pattern, including the observed numbers.
    pub explanation: String,
    /// Length of the observation window, in seconds.
    pub window_s: u32,
    /// Severity from 0 to 1000, based on how far the observed number is from the baseline.
    #[schema(maximum = 1000)]
    pub severity: u16,
    /// Number of involved agents that have been counted so far.
    pub agents: u64,
    /// The names of some of the agents involved. An agent whose name is unknown is identified by
    /// its keyed id, the pseudonym used in the audit trail.
    pub sample: Vec<String>,
    /// Number of agents that normally show this behaviour within one window.
    pub baseline: u64,
    /// Number of agents at which the alarm is raised.
    pub threshold: u64,
    /// Time at which the alarm was raised, in nanoseconds since 1970, according to the Raft
    /// leader's clock (log time).
    pub first_ns: u64,
    /// Time of the most recent action that contributed to the alarm, in nanoseconds since 1970,
    /// according to the Raft leader's clock (log time).
    pub last_ns: u64,
    /// The nodes that raised the alarm.
    pub nodes: Vec<u64>,
}
