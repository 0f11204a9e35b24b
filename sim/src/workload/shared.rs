//! Builds the limits that agents in all partitions share, and the optional limits of the
//! single-partition tenant. A shared limit is divided among the partitions as leases, and each kind
//! of limit is divided in a different way.

use nethical_protocol::control::{KeyPart, LimitKind, LimitSpec, Overrun};
use nethical_protocol::decision::LimitMode;

use super::limit;
use super::settle::TOKENS;
use crate::plan::tenants::{COINS, CREDITS, SINGLE, SPREAD};
use crate::plan::{HouseSpec, WorkSpec};

/// Returns the shared limits that the workload specifies.
pub fn limits(work: &WorkSpec) -> Vec<LimitSpec> {
    let budget = |(cap, window_s)| shared("fleet", "requests", LimitKind::Budget { cap, window_s });
    let rate = |(amount, burst)| shared("tide", "requests", LimitKind::Rate { amount, period_s: 1, burst });
    let rolling = |(cap, window_s)| shared("pond", "requests", LimitKind::Rolling { cap, window_s });
    let live = |cap| shared("hall", TOKENS, LimitKind::Concurrency { cap });
    let ever = |cap| LimitSpec { overrun: Overrun::Cap, ..shared("pot", TOKENS, LimitKind::Lifetime { cap }) };
    let ghost = |(amount, burst)| {
        let kind = LimitKind::Rate { amount, period_s: 1, burst };
        LimitSpec { mode: LimitMode::Shadow, ..shared("ghost", "requests", kind) }
    };
    let tally = |(cap, window_s)| {
        let kind = LimitKind::Budget { cap, window_s };
        LimitSpec { mode: LimitMode::Soft, ..shared("tally", "requests", kind) }
    };
    let spec = &work.shared;
    let all = [
        work.fleet.map(budget),
        spec.tide.map(rate),
        spec.pond.map(rolling),
        spec.hall.map(live),
        spec.pot.map(ever),
        spec.ghost.map(ghost),
        spec.tally.map(tally),
    ];
    all.into_iter().flatten().collect()
}

/// Returns the optional limits of the single-partition tenant. The tenant's main budget is not one
/// of them.
pub fn house(house: &HouseSpec) -> Vec<LimitSpec> {
    let day = |cap| LimitKind::Budget { cap, window_s: 86_400 };
    let coins = |cap| limit("coins", SINGLE, COINS, day(cap), KeyPart::Tenant);
    let rate = |(amount, burst)| LimitKind::Rate { amount, period_s: 1, burst };
    let stride = |pace| limit("stride", SINGLE, "requests", rate(pace), KeyPart::Agent);
    let shade = LimitSpec { mode: LimitMode::Shadow, ..limit("shade", SINGLE, CREDITS, day(1), KeyPart::Tenant) };
    let all = [house.coins.map(coins), house.stride.map(stride), house.shade.then_some(shade)];
    all.into_iter().flatten().collect()
}

fn shared(id: &str, unit: &str, kind: LimitKind) -> LimitSpec {
    limit(id, SPREAD, unit, kind, KeyPart::Tenant)
}
