//! Builds the limits that agents in all partitions share, and the optional limits of the
//! single-partition tenant. A shared limit is divided among the partitions as leases, and each kind
//! of limit is divided in a different way.

use nethical_protocol::control::{KeyPart, LimitKind, LimitSpec, Overrun};
use nethical_protocol::decision::LimitMode;

use super::limit_spec;
use super::reservations::TOKENS;
use crate::plan::tenants::{CREDITS, SINGLE_TENANT, SPREAD_TENANT, USD_MICROS};
use crate::plan::{ExtraLimitsSpec, WorkloadSpec};

/// Id of the budget that all partitions share.
pub const SHARED_BUDGET: &str = "fleet";
/// Number of users if each has a budget. With this many, a user's lease is often idle for seconds.
pub const USERS: u32 = 200;

/// Returns the shared limits that the workload specifies.
pub fn shared_limits(workload: &WorkloadSpec) -> Vec<LimitSpec> {
    let budget = |(cap, window_s)| shared_limit(SHARED_BUDGET, "requests", LimitKind::Budget { cap, window_s });
    let rate = |(amount, burst)| shared_limit("tide", "requests", LimitKind::Rate { amount, period_s: 1, burst });
    let rolling = |(cap, window_s)| shared_limit("pond", "requests", LimitKind::Rolling { cap, window_s });
    let concurrency = |cap| shared_limit("hall", TOKENS, LimitKind::Concurrency { cap });
    let lifetime =
        |cap| LimitSpec { overrun: Overrun::Cap, ..shared_limit("pot", TOKENS, LimitKind::Lifetime { cap }) };
    let shadow_rate = |(amount, burst)| {
        let kind = LimitKind::Rate { amount, period_s: 1, burst };
        LimitSpec { mode: LimitMode::Shadow, ..shared_limit("ghost", "requests", kind) }
    };
    let soft_budget = |(cap, window_s)| {
        let kind = LimitKind::Budget { cap, window_s };
        LimitSpec { mode: LimitMode::Soft, ..shared_limit("tally", "requests", kind) }
    };
    let user_budget = |(cap, window_s)| {
        limit_spec("per-user", SPREAD_TENANT, "requests", LimitKind::Budget { cap, window_s }, KeyPart::User)
    };
    let spec = &workload.shared_limits;
    let limits = [
        workload.shared_budget.map(budget),
        spec.rate.map(rate),
        spec.rolling_window.map(rolling),
        spec.concurrency.map(concurrency),
        spec.lifetime_tokens.map(lifetime),
        spec.shadow_rate.map(shadow_rate),
        spec.soft_budget.map(soft_budget),
        spec.user_budget.map(user_budget),
    ];
    limits.into_iter().flatten().collect()
}

/// Returns the optional limits of the single-partition tenant. The tenant's main budget is not one
/// of them.
pub fn extra_limits(spec: &ExtraLimitsSpec) -> Vec<LimitSpec> {
    let daily = |cap| LimitKind::Budget { cap, window_s: 86_400 };
    let cost_budget = |cap| limit_spec("coins", SINGLE_TENANT, USD_MICROS, daily(cap), KeyPart::Tenant);
    let rate = |(amount, burst)| LimitKind::Rate { amount, period_s: 1, burst };
    let agent_rate =
        |rate_and_burst| limit_spec("stride", SINGLE_TENANT, "requests", rate(rate_and_burst), KeyPart::Agent);
    let shadow_budget =
        LimitSpec { mode: LimitMode::Shadow, ..limit_spec("shade", SINGLE_TENANT, CREDITS, daily(1), KeyPart::Tenant) };
    let limits = [
        spec.cost_micros.map(cost_budget),
        spec.agent_rate.map(agent_rate),
        spec.has_shadow_limit.then_some(shadow_budget),
    ];
    limits.into_iter().flatten().collect()
}

fn shared_limit(id: &str, unit: &str, kind: LimitKind) -> LimitSpec {
    limit_spec(id, SPREAD_TENANT, unit, kind, KeyPart::Tenant)
}
