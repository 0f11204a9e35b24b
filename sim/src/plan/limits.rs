//! Optional limits of a plan's workload. They apply in addition to the per-agent rate limit, the
//! budget of the single-partition tenant and the shared budget of the multi-partition tenant.

use serde::{Deserialize, Serialize};

/// Optional limits that all agents of the multi-partition tenant share, and how often these agents
/// make reservations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SharedLimitsSpec {
    /// A rate limit, as requests per second and burst size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<(u64, u64)>,
    /// A rolling window, as the number of requests and the window length in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolling_window: Option<(u64, u64)>,
    /// A concurrency limit, as the maximum number of open reservations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u64>,
    /// A lifetime cap, as the total number of tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime_tokens: Option<u64>,
    /// A rate limit in shadow mode (evaluated but not enforced), as requests per second and burst
    /// size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shadow_rate: Option<(u64, u64)>,
    /// A budget in soft mode, which still allows and counts actions after its cap is reached. It is
    /// given as the number of requests per calendar window and the window length in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub soft_budget: Option<(u64, u64)>,
    /// A budget for each user, as the number of requests per calendar window and the window length in
    /// seconds. If it is set, every action names one of many users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_budget: Option<(u64, u64)>,
    /// Fraction of requests that reserve tokens, in thousandths.
    #[serde(default)]
    pub reserve_permille: u32,
}

impl SharedLimitsSpec {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Optional limits of the single-partition tenant. They test that limits with different units and
/// modes can apply to the same action.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExtraLimitsSpec {
    /// Daily budget in millionths of a dollar.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost_micros: Option<u64>,
    /// A per-agent rate limit, as requests per second and burst size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_rate: Option<(u64, u64)>,
    /// Whether to add a limit that is always exhausted but is not enforced, because it is in shadow
    /// mode.
    #[serde(default)]
    pub has_shadow_limit: bool,
    /// Credits of the tenant's budget that are reserved for critical requests. If this is not zero,
    /// one request in five is critical.
    #[serde(default)]
    pub critical_reserve: u64,
    /// Whether each agent repeats the same request, as in a runaway loop.
    #[serde(default)]
    pub is_runaway: bool,
    /// Fraction of requests that cost more credits than the entire budget, in thousandths.
    #[serde(default)]
    pub over_budget_permille: u32,
    /// Whether the tenant's audit record bodies must stay on the nodes' disks instead of moving to
    /// the object store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_bodies_local: bool,
}

impl ExtraLimitsSpec {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
