//! Adds human actions to a plan: approvals, holds (kill switches) on sessions and regions, and
//! holds that need two approvers to be lifted.
//!
//! This module uses a separate random number generator, so it does not change the rest of a seed's
//! plan.

use std::collections::BTreeMap;

use rand::RngExt;

use super::BOOTSTRAPPED_BY_MS;
use crate::engine::rng;
use crate::plan::{AdminOp, AdminOpKind, CALM, WorkSpec};

/// From this seed on, one plan in eight has a notification channel. Plans of lower seeds must not
/// change, because tests and documentation rely on them.
const CHANNELS_FROM_SEED: u64 = 1_000;

/// Adds agents that need approvals to half of all runs. Some of these runs also get holds on an
/// agent, a session or a region. Lifting such a hold may need two approvers.
pub(super) fn draw(work: &mut WorkSpec, knobs: &mut BTreeMap<String, u64>, seed: u64, length_ms: u64) {
    super::retention::draw(work, knobs, seed, length_ms);
    super::tiers::draw(work, knobs, seed);
    work.channel = seed >= CHANNELS_FROM_SEED && seed.is_multiple_of(8);
    let mut rng = rng::fork(seed, "approvals");
    if rng.random_bool(0.5) {
        return;
    }
    work.approvals = rng.random_range(2..5);
    knobs.insert("approval.ttl-s".to_owned(), rng.random_range(3..20));
    let first = BOOTSTRAPPED_BY_MS + 1_000;
    let last = length_ms - CALM.as_millis() as u64;
    for _ in 0..rng.random_range(0..3) {
        let at_ms = rng.random_range(first..last);
        let for_ms = rng.random_range(1_000..6_000);
        let approvers = if rng.random_bool(0.5) { 2 } else { 0 };
        let order = match rng.random_range(0..3) {
            0 => AdminOpKind::Guarded { agent: rng.random_range(0..work.spread_agents), for_ms },
            1 => AdminOpKind::HoldSession { for_ms, approvers },
            _ => AdminOpKind::HoldRegion { for_ms, approvers },
        };
        work.orders.push(AdminOp { at_ms, order });
    }
    work.orders.sort_by_key(|order| order.at_ms);
}
