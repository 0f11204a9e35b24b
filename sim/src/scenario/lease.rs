//! Scenarios with limits that all partitions share. A *lease* is the part of such a limit that one
//! partition may spend without coordination. The limit's *parent partition* grants the leases.
//!
//! In these scenarios, parent partitions are isolated, lease holders crash, and messages are lost
//! and duplicated. The `admission` and `reservation` checks verify that the cluster never allows
//! more than the limit.

use super::draft::{PlanBuilder, stop};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::SharedSpec;
use crate::plan::fault::Fault;

const GRANTED: &str = "a lease was granted";
const RETURNED: &str = "a lease was returned";
const REFUSED: &str = "a leased budget ran out";
const NOT_TO_BE_HAD: &str = "a lease request failed";
const FLOWED: &str = "a lease on a refilling limit was granted";
const NO_CAPACITY: &str = "a leased rate or rolling window had no capacity";
const IN_ONE_ROUND: &str = "leases on several limits were granted in one round";
const AHEAD: &str = "an action was counted ahead of a grant";
const FULL: &str = "a shared limit in soft or shadow mode was exhausted";
const VOID: &str = "a lease on a refilling limit expired unspent";
const RENEWED: &str = "a lease was renewed in advance";
/// Name of the event that occurs when an action must wait for a lease from the parent partition.
/// Every replica that applies the action counts the event.
pub const TOO_SMALL: &str = "a lease was too small for an action";

/// The lease scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "shared-budget-without-faults",
        what: "Agents in all partitions share a budget that is exhausted in every window, without any faults.",
        expected: Expected::Good,
        seen: &[GRANTED, RETURNED, REFUSED, "the budget that all partitions share ran out"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| shared(PlanBuilder::five(seed), 200, 5).done(),
    },
    Scenario {
        name: "shared-budget-of-one",
        what: "All partitions compete for a shared budget of one request per window.",
        expected: Expected::Good,
        seen: &[GRANTED, REFUSED],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| shared(PlanBuilder::five(seed), 1, 2).done(),
    },
    Scenario {
        name: "lease-parents-cut-off",
        what: "Each node in turn is isolated, including the leader of the shared budget's parent partition.",
        expected: Expected::Good,
        seen: &[GRANTED, RETURNED, REFUSED, NOT_TO_BE_HAD],
        bounds: USUAL,
        build: |seed| {
            let draft = shared(PlanBuilder::five(seed).seconds(44), 60, 6);
            (0..5).fold(draft, |draft, turn| draft.alone(8_000 + turn * 5_000, 4_000, &[turn + 1])).done()
        },
    },
    Scenario {
        name: "lease-holders-lose-power",
        what: "Each machine in turn loses power between acquiring a lease and spending it.",
        expected: Expected::Good,
        seen: &[GRANTED, RETURNED, REFUSED],
        bounds: USUAL,
        build: |seed| {
            shared(PlanBuilder::five(seed), 60, 6)
                .each(8, 8_000, 2_100, 300, |turn| Fault::Power { nodes: vec![turn % 5 + 1] })
                .at(9_000, 12_000, stop(0, "apply.reply", 40, 500))
                .done()
        },
    },
    Scenario {
        name: "leases-over-a-bad-network",
        what: "Messages between parent partitions and lease holders are dropped, duplicated and reordered.",
        expected: Expected::Good,
        seen: &[GRANTED, RETURNED, REFUSED],
        bounds: LONG,
        build: |seed| {
            let draft = shared(PlanBuilder::five(seed), 60, 6);
            let all: Vec<u64> = (1..=5).collect();
            draft
                .at(8_000, 16_000, Fault::Loss { from: all.clone(), to: all, permille: 80 })
                .at(8_000, 16_000, Fault::Duplicate { permille: 300 })
                .at(8_000, 16_000, Fault::Reorder { jitter_ms: 120 })
                .done()
        },
    },
    Scenario {
        name: "leases-and-a-wrong-clock",
        what: "One machine's clock jumps back and forth across the window boundaries of a shared budget.",
        expected: Expected::Good,
        seen: &[GRANTED, REFUSED],
        bounds: LONG,
        build: |seed| {
            shared(PlanBuilder::five(seed), 30, 4)
                .each(6, 8_000, 2_700, 1_200, |turn| Fault::ClockJump {
                    node: 2,
                    by_ms: if turn % 2 == 0 { 9_000 } else { -9_000 },
                })
                .done()
        },
    },
    Scenario {
        name: "shared-rate-without-faults",
        what: "Agents in all partitions share a rate limit that is always saturated, without any faults.",
        expected: Expected::Good,
        seen: &[FLOWED, NO_CAPACITY],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| flows(PlanBuilder::five(seed), Some((8, 16)), None).done(),
    },
    Scenario {
        name: "shared-shadow-and-soft-limits",
        what: "Agents in all partitions share a rate limit in shadow mode and a budget in soft mode, neither of which \
             denies actions, while two nodes lose power in turn.",
        expected: Expected::Good,
        seen: &[AHEAD, FULL],
        bounds: USUAL,
        build: |seed| {
            let draft = flows(PlanBuilder::five(seed), None, None);
            let draft = draft.work(|work| {
                work.shared.ghost = Some((6, 14));
                work.shared.tally = Some((60, 5));
            });
            draft
                .at(6_000, 5_000, Fault::Power { nodes: vec![1] })
                .at(15_000, 5_000, Fault::Power { nodes: vec![3] })
                .done()
        },
    },
    Scenario {
        name: "shared-rate-holders-lose-quorum",
        what: "Partitions that hold leases on a shared rate limit lose their quorum until after the leases have \
               expired.",
        expected: Expected::Good,
        seen: &[FLOWED, NO_CAPACITY, VOID],
        bounds: LONG,
        build: |seed| {
            flows(PlanBuilder::five(seed).seconds(48), Some((6, 14)), None)
                .at(8_000, 15_000, Fault::Power { nodes: vec![1, 2] })
                .at(27_000, 14_000, Fault::Power { nodes: vec![3, 4] })
                .done()
        },
    },
    Scenario {
        name: "shared-rolling-window-and-clocks",
        what: "Partitions share a rolling window while one machine's clock jumps and lease holders lose power.",
        expected: Expected::Good,
        seen: &[FLOWED, NO_CAPACITY],
        bounds: LONG,
        build: |seed| {
            let jump = |turn| if turn % 2 == 0 { 1_500 } else { -1_500 };
            flows(PlanBuilder::five(seed), None, Some((40, 4)))
                .each(4, 8_000, 4_100, 1_200, |turn| Fault::ClockJump { node: 2, by_ms: jump(turn) })
                .each(5, 9_000, 3_900, 300, |turn| Fault::Power { nodes: vec![turn % 5 + 1] })
                .done()
        },
    },
    Scenario {
        name: "three-scarce-limits-over-wan",
        what: "Every action needs leases on three nearly exhausted limits across three regions with 110 ms round \
               trips, and must be decided without a client retry.",
        expected: Expected::Good,
        seen: &[GRANTED, FLOWED, NO_CAPACITY, IN_ONE_ROUND],
        bounds: Bounds { healed_ms_max: 3_000, called_again_max: 0, ..USUAL },
        build: |seed| {
            let draft = flows(PlanBuilder::three(seed).region_latency(55), Some((3, 14)), Some((30, 4)));
            draft
                .work(|work| {
                    work.clients = 2;
                    work.fleet = Some((24, 4));
                    work.again_permille = 0;
                })
                .done()
        },
    },
    Scenario {
        name: "ample-limits-over-wan",
        what: "Regions with 110 ms round trips share a lightly used rate limit, rolling window and budget, and only \
               the first actions may wait for a lease.",
        expected: Expected::Good,
        seen: &[GRANTED, FLOWED, RENEWED],
        // Only the first actions may have to wait for a lease. Each of the six clients starts with
        // a batch of up to four actions. Each action may wait three times, and all three replicas
        // count each wait. If leases were not renewed, actions would wait again in every window of
        // the budget and exceed this bound.
        bounds: Bounds { healed_ms_max: 3_000, lease_waits_max: 6 * 4 * 3 * 3, ..USUAL },
        build: |seed| {
            let draft = flows(PlanBuilder::three(seed).region_latency(55), Some((1_000, 3_000)), Some((10_000, 4)));
            draft
                .work(|work| {
                    work.clients = 6;
                    work.fleet = Some((5_000, 3));
                })
                .done()
        },
    },
    Scenario {
        name: "reservations-over-all-partitions",
        what: "Partitions share a concurrency limit and a lifetime cap on tokens while lease holders lose power.",
        expected: Expected::Good,
        seen: &[GRANTED, RETURNED, "a duplicate settlement returned the recorded response", "a settlement was refused"],
        bounds: LONG,
        build: |seed| {
            reserving(PlanBuilder::five(seed), Some(5), Some(1_500))
                .each(6, 8_000, 2_900, 300, |turn| Fault::Power { nodes: vec![turn % 5 + 1] })
                .done()
        },
    },
];

/// Adds a shared budget of `cap` requests per `window_s`, and enough load to exhaust it.
fn shared(draft: PlanBuilder, cap: u64, window_s: u64) -> PlanBuilder {
    draft.work(|work| {
        work.clients = 12;
        work.pause_ms = (20, 120);
        work.pace = (20, 40);
        work.fleet = Some((cap, window_s));
    })
}

/// Adds a shared rate limit (`tide`) and a shared rolling window (`pond`), if given, and a high
/// load to saturate them.
fn flows(draft: PlanBuilder, tide: Option<(u64, u64)>, pond: Option<(u64, u64)>) -> PlanBuilder {
    draft.work(|work| {
        work.clients = 12;
        work.pause_ms = (20, 120);
        work.pace = (20, 40);
        work.shared = SharedSpec { tide, pond, ..SharedSpec::default() };
    })
}

/// Makes half of all requests reserve tokens, under an optional concurrency limit (`hall`) and an
/// optional lifetime cap (`pot`).
pub fn reserving(draft: PlanBuilder, hall: Option<u64>, pot: Option<u64>) -> PlanBuilder {
    draft.work(|work| {
        work.clients = 12;
        work.pause_ms = (20, 120);
        work.pace = (20, 40);
        work.shared = SharedSpec { hall, pot, reserve_permille: 500, ..SharedSpec::default() };
    })
}
