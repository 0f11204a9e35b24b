//! Generates the optional limits of a run, and knobs that override constants in production code
//! with smaller values.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha12Rng;

use crate::plan::{HouseSpec, SharedSpec};

/// Generates the shared limits. Half of all runs make reservations, and each kind of shared limit
/// occurs in about a third of all runs.
pub fn draw_shared(rng: &mut ChaCha12Rng) -> SharedSpec {
    let rate = rng.random_range(4..20);
    let window_s = rng.random_range(3..15);
    SharedSpec {
        tide: rng.random_bool(0.35).then_some((rate, rate + rng.random_range(4..30))),
        pond: rng.random_bool(0.35).then_some((rate * window_s, window_s)),
        hall: rng.random_bool(0.35).then_some(rng.random_range(1..8)),
        pot: rng.random_bool(0.35).then_some(rng.random_range(200..3_000)),
        reserve_permille: if rng.random_bool(0.5) { rng.random_range(50..500) } else { 0 },
        ghost: rng.random_bool(0.35).then_some((rate.div_ceil(2), rate + 2)),
        tally: rng.random_bool(0.35).then_some((rate * window_s / 2, window_s)),
    }
}

pub fn draw_single_tenant_limits(rng: &mut ChaCha12Rng) -> HouseSpec {
    HouseSpec {
        coins: rng.random_bool(0.3).then_some(rng.random_range(5_000..200_000)),
        stride: rng.random_bool(0.3).then_some((rng.random_range(1..5), rng.random_range(2..9))),
        shade: rng.random_bool(0.3),
        keep: if rng.random_bool(0.3) { rng.random_range(1..40) } else { 0 },
        runaway: rng.random_bool(0.15),
        huge_permille: if rng.random_bool(0.3) { 30 } else { 0 },
        stays: false,
    }
}

/// Generates smaller values for constants, so that a one-minute run reaches code that it would
/// never reach with the production values.
pub fn draw_knobs(rng: &mut ChaCha12Rng) -> BTreeMap<String, u64> {
    let mut knobs = BTreeMap::new();
    let mut turn = |name: &str, chance: f64, values: &[u64]| {
        let value = *values.choose(rng).expect("not empty");
        if rng.random_bool(chance) {
            knobs.insert(name.to_owned(), value);
        }
    };
    // A WAL segment must fit at least two entries of the maximum size. The entry that contains the
    // initial policy is 20 KiB.
    turn("wal.segment-bytes", 1.0, &[256 * 1024, 512 * 1024, 1024 * 1024]);
    turn("propose.entry-bytes", 1.0, &[16 * 1024, 64 * 1024]);
    turn("wal.mark-every", 0.5, &[4, 16]);
    turn("snapshot.log-bytes", 0.9, &[16 * 1024, 48 * 1024, 128 * 1024]);
    turn("snapshot.every-ms", 0.9, &[1_000, 3_000]);
    turn("snapshot.keep-entries", 0.8, &[0, 4, 64]);
    turn("snapshot.pinned-segments", 0.9, &[1, 2]);
    turn("actor.idle-ms", 0.7, &[500, 2_000, 10_000]);
    turn("dedup.entries", 0.4, &[40, 150, 1_000]);
    turn("dedup.window-ms", 0.3, &[15_000, 30_000]);
    turn("seal.leaves", 0.5, &[256]);
    turn("seal.sync-ms", 0.5, &[500, 2_000]);
    turn("scrub.every-ms", 0.5, &[1_000, 3_000, 10_000]);
    turn("control.revocation-ms", 0.6, &[1_500, 2_500, 5_000]);
    turn("seal.lag-bytes", 0.2, &[8 * 1024, 32 * 1024]);
    turn("propose.fill-commands", 0.3, &[1, 2, 256]);
    knobs
}
