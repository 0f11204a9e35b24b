//! Sets the age of tiers, and text search. Uses no random numbers, so that the plans of seeds stay
//! the same as before tiers existed.

use std::collections::BTreeMap;

use crate::plan::WorkSpec;

/// Moves segments to the warm tier after three seconds in every third plan. In half of these,
/// segments move to the object store three seconds later; in every other one of those, a tenant keeps
/// its records out of it. All other plans move nothing within a run.
pub fn draw(work: &mut WorkSpec, knobs: &mut BTreeMap<String, u64>, seed: u64) {
    work.house.stays = seed % 12 == 6;
    if seed.is_multiple_of(3) {
        knobs.extend([("warm.after-ms".to_owned(), 3_000), ("warm.every-ms".to_owned(), 500)]);
    }
    if seed.is_multiple_of(4) {
        knobs.insert("text.every-ms".to_owned(), 900);
    }
    if seed.is_multiple_of(6) {
        knobs.extend([("cold.after-ms".to_owned(), 6_000), ("archive.every-ms".to_owned(), 500)]);
    }
}
