//! Derives the times of key rotations from other orders, without random numbers.

use crate::plan::{AdminOp, AdminOpKind};

/// Adds rotations to a third of the plans. The times of other orders decide, so that a seed's
/// random numbers stay the same as before rotations existed.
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
