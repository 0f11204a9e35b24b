//! Adds retention periods and legal holds to a plan. This module uses a separate random number
//! generator, so it does not change the rest of a seed's plan.

use std::collections::BTreeMap;

use rand::RngExt;

use super::BOOTSTRAPPED_BY_MS;
use crate::engine::rng;
use crate::plan::{AdminOp, AdminOpKind, CALM, WorkSpec};

/// In a third of all runs, sets the retention of audit record bodies to a few seconds and extends
/// it later. Some agents in these runs get a legal hold.
pub(super) fn draw(work: &mut WorkSpec, knobs: &mut BTreeMap<String, u64>, seed: u64, length_ms: u64) {
    let mut rng = rng::fork(seed, "retention");
    if !rng.random_ratio(1, 3) {
        return;
    }
    knobs.insert("retention.age-s-min".to_owned(), 1);
    knobs.insert("retention.grace-s".to_owned(), rng.random_range(1..4));
    knobs.insert("retention.look-s".to_owned(), 2);
    let first = BOOTSTRAPPED_BY_MS + 1_000;
    let last = length_ms - CALM.as_millis() as u64;
    let begun_ms = rng.random_range(first..first + 3_000);
    let later_ms = rng.random_range(begun_ms + 6_000..last.max(begun_ms + 6_001));
    let keep = |routine_s, notable_s| AdminOpKind::Keep { routine_s, notable_s };
    let short = keep(rng.random_range(3..8), rng.random_range(3..20));
    let mut orders = vec![(begun_ms, short), (later_ms, keep(rng.random_range(20..2_000), rng.random_range(3..2_000)))];
    for _ in 0..rng.random_range(0..3) {
        let agent = rng.random_range(0..work.spread_agents);
        let for_ms = rng.random_range(2_000..20_000);
        let at_ms = rng.random_range(first..last);
        orders.push((at_ms, AdminOpKind::LegalHold { agent, for_ms }));
        if rng.random_bool(0.5) {
            let at_ms = (at_ms + rng.random_range(500..4_000)).min(last);
            orders.push((at_ms, AdminOpKind::Erase { agent }));
        }
    }
    work.orders.extend(orders.into_iter().map(|(at_ms, order)| AdminOp { at_ms, order }));
    work.orders.sort_by_key(|order| order.at_ms);
}
