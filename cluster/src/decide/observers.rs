//! Notes about decisions that the leader keeps beside the log.

use crate::decide::observers::agent_names::AgentNames;
use crate::decide::observers::canary::CanaryCounts;
use crate::decide::observers::scores::ScoreCounts;
use crate::decide::observers::shadow_policy::ShadowCounts;

pub mod agent_names;
pub mod canary;
pub mod scores;
pub mod shadow_policy;

/// What a leader notes about its decisions. None of it influences one.
pub struct Observers {
    /// Agreement of the shadow policy.
    pub shadow: ShadowCounts,
    /// Accuracy of risk scorers.
    pub scores: ScoreCounts,
    /// Verdicts of the canary.
    pub canary: CanaryCounts,
    /// Directory of agents' names.
    pub agent_names: AgentNames,
}
