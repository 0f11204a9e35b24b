//! Alarms over many agents, and the drift of cohorts' risk scores, in the administration API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::schema;

operations! {
    "administration";

    /// List alarms about unusual behaviour of many agents together, oldest first. Alarms change no
    /// verdict.
    ListAlarms: GET "/v1/alarms" query: AlarmQuery, -> AlarmList, Read in (query.tenant);

    /// Compare the risk scores of each cohort with its baseline, as the nodes see it.
    ListDrift: GET "/v1/drift" query: DriftQuery, -> DriftList, Read in (query.tenant);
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
    pub awaiting: Vec<u64>,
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
    pub usual: u64,
    /// Number of agents that raises the alarm.
    pub needed: u64,
    /// Log time of the alarm, nanoseconds since 1970.
    pub first_ns: u64,
    /// Log time of the latest action that belongs to the alarm, nanoseconds since 1970.
    pub last_ns: u64,
    /// Nodes that raised it.
    pub nodes: Vec<u64>,
    /// For a drift alarm: the cohort and its scores at the highest level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drift: Option<CohortView>,
}

/// Filter for cohorts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DriftQuery {
    /// Only cohorts of this tenant.
    pub tenant: Option<String>,
    /// Only the tenant's cohort of this name.
    pub cohort: Option<String>,
}

/// Cohorts of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DriftList {
    /// By tenant and cohort.
    pub cohorts: Vec<DriftView>,
    /// Nodes that did not answer. Cohorts that only they saw are missing.
    pub awaiting: Vec<u64>,
}

/// One cohort.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DriftView {
    /// The tenant's name, or its keyed id if this node does not know the name.
    pub tenant: String,
    /// The drift.
    #[serde(flatten)]
    pub drift: CohortView,
    /// Nodes that saw the cohort.
    pub nodes: Vec<u64>,
}

/// A cohort's risk scores against their baseline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CohortView {
    /// The cohort's keyed id, as in audit leaves; empty for actions without a cohort.
    pub cohort: String,
    /// `learning`, `steady`, `notice`, `warning` or `critical`.
    #[schema(value_type = schema::DriftLevel)]
    pub level: String,
    /// Decisions in the window.
    pub samples: u64,
    /// Decisions in the baseline; older ones count for less.
    pub baseline: u64,
    /// Population stability index, thousandths.
    pub psi: u32,
    /// Kullback-Leibler divergence of the window from the baseline, thousandths of a nat.
    pub kl: u32,
    /// Jensen-Shannon distance, thousandths.
    pub js: u32,
    /// Log time of the first decision, nanoseconds since 1970.
    pub since_ns: u64,
}
