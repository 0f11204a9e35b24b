//! Alarms over many agents in the administration API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::schema;

operations! {
    "administration";

    /// List alarms about unusual behaviour of many agents together, oldest first. Alarms change no
    /// verdict.
    ListAlarms: GET "/v1/alarms" query: AlarmQuery, -> AlarmList, Read in (query.tenant);
}

/// Filter for alarms.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AlarmQuery {
    /// One tenant.
    pub tenant: Option<String>,
}

/// Alarms of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlarmList {
    /// Oldest first.
    pub alarms: Vec<AlarmView>,
    /// Nodes that did not answer. Alarms that only they raised are missing.
    pub missing_nodes: Vec<u64>,
}

/// One alarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlarmView {
    /// The tenant's name, or its keyed id if this node does not know the name.
    pub tenant: String,
    /// Name of the pattern.
    #[schema(value_type = schema::AlarmPattern)]
    pub pattern: String,
    /// The pattern in a sentence, with its numbers.
    pub explanation: String,
    /// Length of the window in seconds.
    pub window_s: u32,
    /// 0..1000, by the distance from the usual number.
    #[schema(maximum = 1000)]
    pub severity: u16,
    /// Number of agents concerned, as far as counted.
    pub agents: u64,
    /// Names of some of these agents. Without a known name: the keyed id, as in audit leaves.
    pub sample: Vec<String>,
    /// Usual number of such agents in a window.
    pub baseline: u64,
    /// Number of agents that raises the alarm.
    pub threshold: u64,
    /// Log time of the alarm, nanoseconds since 1970.
    pub first_ns: u64,
    /// Log time of the latest action that belongs to the alarm, nanoseconds since 1970.
    pub last_ns: u64,
    /// Nodes that raised it.
    pub nodes: Vec<u64>,
}
