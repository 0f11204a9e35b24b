//! Adds erasures to a plan. They are derived from the other administrative operations, without
//! using random numbers.

use crate::plan::{AdminOp, AdminOpKind};

/// Returns two erasures of the same agent for half of all plans, and none for the rest.
///
/// The start time of the first operation in `orders` serves as the random value. Drawing a random
/// number instead would change the rest of the plan that an existing seed generates.
pub fn draw(orders: &[AdminOp], spread_agents: u32, length_ms: u64) -> Vec<AdminOp> {
    let drawn = orders.first().map_or(0, |order| order.at_ms);
    let agent = (drawn / 2 % u64::from(spread_agents)) as u32;
    let at = |share: u64| AdminOp { at_ms: length_ms * share / 10, order: AdminOpKind::Erase { agent } };
    if drawn.is_multiple_of(2) { vec![at(4), at(6)] } else { Vec::new() }
}
