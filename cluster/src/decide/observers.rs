//! Statistics and lookup data that a leader collects about its decisions, outside the replicated
//! log.

use crate::decide::observers::agent_names::AgentNames;
use crate::decide::observers::canary::CanaryCounts;
use crate::decide::observers::shadow_policy::ShadowCounts;

pub mod agent_names;
pub mod canary;
pub mod shadow_policy;

/// Data that a leader collects about its decisions. None of this data affects a decision.
pub struct Observers {
    /// Counts of how often the shadow policy (a candidate that is not enforced) agrees with the
    /// active policy.
    pub shadow: ShadowCounts,
    /// Verdict counts of the active policy bundle and of the canary bundle that is being rolled
    /// out.
    pub canary: CanaryCounts,
    /// Directory that maps the keyed ids of agents to their names.
    pub agent_names: AgentNames,
}
