//! Derives the times of erasures from other orders, without random numbers.

use crate::plan::{AdminOp, AdminOpKind};

/// Adds erasures to half of the plans. The times of other orders decide, so that a seed's random
/// numbers stay the same as before erasures existed.
pub fn draw(orders: &[AdminOp], spread_agents: u32, length_ms: u64) -> Vec<AdminOp> {
    let drawn = orders.first().map_or(0, |order| order.at_ms);
    let agent = (drawn / 2 % u64::from(spread_agents)) as u32;
    let at = |share: u64| AdminOp { at_ms: length_ms * share / 10, order: AdminOpKind::Erase { agent } };
    if drawn.is_multiple_of(2) { vec![at(4), at(6)] } else { Vec::new() }
}
