//! Adds signing key rotations to a plan. They are derived from the other administrative operations,
//! without using random numbers.

use crate::plan::{AdminOp, AdminOpKind};

/// Returns three key rotations for a third of all plans, and none for the rest.
///
/// The start time of the first operation in `orders` serves as the random value. Drawing a random
/// number instead would change the rest of the plan that an existing seed generates.
pub fn draw(orders: &[AdminOp], length_ms: u64) -> Vec<AdminOp> {
    let drawn = orders.first().map_or(0, |order| order.at_ms);
    let turn = |share: u64, overlap_s, node| AdminOp {
        at_ms: length_ms * share / 20,
        order: AdminOpKind::RotateKeys { overlap_s, node },
    };
    match drawn % 3 {
        0 => vec![turn(7, 2, 0), turn(9, 0, 1), turn(11, 0, 0)],
        _ => Vec::new(),
    }
}
