//! Generates the optional limits of a run, and knobs that override constants in production code
//! with smaller values.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha12Rng;

use crate::engine::rng;
use crate::plan::{ExtraLimitsSpec, SharedLimitsSpec, WorkloadSpec};

/// Generates the shared limits. Half of all runs make reservations, and each kind of shared limit
/// occurs in about a third of all runs.
pub fn generate_shared_limits(rng: &mut ChaCha12Rng) -> SharedLimitsSpec {
    let rate = rng.random_range(4..20);
    let window_s = rng.random_range(3..15);
    SharedLimitsSpec {
        rate: rng.random_bool(0.35).then_some((rate, rate + rng.random_range(4..30))),
        rolling_window: rng.random_bool(0.35).then_some((rate * window_s, window_s)),
        concurrency: rng.random_bool(0.35).then_some(rng.random_range(1..8)),
        lifetime_tokens: rng.random_bool(0.35).then_some(rng.random_range(200..3_000)),
        reserve_permille: if rng.random_bool(0.5) { rng.random_range(50..500) } else { 0 },
        shadow_rate: rng.random_bool(0.35).then_some((rate.div_ceil(2), rate + 2)),
        soft_budget: rng.random_bool(0.35).then_some((rate * window_s / 2, window_s)),
        user_budget: None,
    }
}

/// Adds a budget for each user to a third of all runs, and makes the tables small enough for a run to
/// fill them.
pub fn add_full_tables(workload: &mut WorkloadSpec, knobs: &mut BTreeMap<String, u64>, seed: u64) {
    let mut rng = rng::fork(seed, "tables");
    if rng.random_bool(0.35) {
        let window_s = *[15, 86_400].choose(&mut rng).expect("not empty");
        workload.shared_limits.user_budget = Some((rng.random_range(2..40), window_s));
    }
    let choices: [(&str, &[u64]); 4] = [
        ("lease.idle-ms", &[3_000, 6_000]),
        ("table.leases", &[64, 256]),
        ("table.counters", &[128, 256]),
        ("table.sessions", &[1, 4_096]),
    ];
    for (name, values) in choices {
        if rng.random_bool(0.5) {
            knobs.insert(name.to_owned(), *values.choose(&mut rng).expect("not empty"));
        }
    }
}

pub fn generate_extra_limits(rng: &mut ChaCha12Rng) -> ExtraLimitsSpec {
    ExtraLimitsSpec {
        cost_micros: rng.random_bool(0.3).then_some(rng.random_range(5_000..200_000)),
        agent_rate: rng.random_bool(0.3).then_some((rng.random_range(1..5), rng.random_range(2..9))),
        has_shadow_limit: rng.random_bool(0.3),
        critical_reserve: if rng.random_bool(0.3) { rng.random_range(1..40) } else { 0 },
        is_runaway: rng.random_bool(0.15),
        over_budget_permille: if rng.random_bool(0.3) { 30 } else { 0 },
        keeps_bodies_local: false,
    }
}

/// Generates smaller values for constants, so that a one-minute run reaches code that it would
/// never reach with the production values.
pub fn generate_knobs(rng: &mut ChaCha12Rng) -> BTreeMap<String, u64> {
    let mut knobs = BTreeMap::new();
    let mut maybe_set = |name: &str, probability: f64, values: &[u64]| {
        let value = *values.choose(rng).expect("not empty");
        if rng.random_bool(probability) {
            knobs.insert(name.to_owned(), value);
        }
    };
    // A WAL segment must fit at least two entries of the maximum size. The entry that contains the
    // initial policy is 20 KiB.
    maybe_set("wal.segment-bytes", 1.0, &[256 * 1024, 512 * 1024, 1024 * 1024]);
    maybe_set("propose.entry-bytes", 1.0, &[16 * 1024, 64 * 1024]);
    maybe_set("wal.mark-every", 0.5, &[4, 16]);
    maybe_set("snapshot.log-bytes", 0.9, &[16 * 1024, 48 * 1024, 128 * 1024]);
    maybe_set("snapshot.every-ms", 0.9, &[1_000, 3_000]);
    maybe_set("snapshot.keep-entries", 0.8, &[0, 4, 64]);
    maybe_set("snapshot.pinned-segments", 0.9, &[1, 2]);
    maybe_set("actor.idle-ms", 0.7, &[500, 2_000, 10_000]);
    maybe_set("table.request_ids", 0.4, &[40, 150, 1_000]);
    maybe_set("dedup.window-ms", 0.3, &[15_000, 30_000]);
    maybe_set("seal.leaves", 0.5, &[256]);
    maybe_set("seal.sync-ms", 0.5, &[500, 2_000]);
    maybe_set("scrub.every-ms", 0.5, &[1_000, 3_000, 10_000]);
    maybe_set("control.revocation-ms", 0.6, &[1_500, 2_500, 5_000]);
    maybe_set("seal.lag-bytes", 0.2, &[8 * 1024, 32 * 1024]);
    maybe_set("propose.fill-commands", 0.3, &[1, 2, 256]);
    knobs
}
