//! Scenarios with limits that all partitions share. A limit's parent partition grants leases on it
//! to the other partitions.
//!
//! In these scenarios, parent partitions are isolated, lease holders crash, and messages are lost
//! and duplicated. The `admission` and `reservation` checks verify that the cluster never allows
//! more than the limit.

use super::builder::{PlanBuilder, power_loss_at};
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::SharedLimitsSpec;
use crate::plan::fault::Fault;

const GRANTED: &str = "a lease was granted";
const RETURNED: &str = "a lease was returned";
const EXHAUSTED: &str = "a leased budget ran out";
const REQUEST_FAILED: &str = "a lease request failed";
const REFILLING_GRANTED: &str = "a lease on a refilling limit was granted";
const NO_CAPACITY: &str = "a leased rate or rolling window had no capacity";
const GRANTED_IN_ONE_ROUND: &str = "leases on several limits were granted in one round";
const COUNTED_BEFORE_GRANT: &str = "an action was counted ahead of a grant";
const UNENFORCED_EXHAUSTED: &str = "a shared limit in soft or shadow mode was exhausted";
const EXPIRED_UNSPENT: &str = "a lease on a refilling limit expired unspent";
const RENEWED: &str = "a lease was renewed in advance";
const CLOSED: &str = "an idle lease was closed";
/// Name of the event that occurs when an action must wait for a lease from the parent partition.
/// Every replica that applies the action counts the event.
pub const TOO_SMALL: &str = "a lease was too small for an action";

/// The lease scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "shared-budget-without-faults",
        description: "Agents in all partitions share a budget that is exhausted in every window, without any faults.",
        expected: Expected::Pass,
        expected_events: &[GRANTED, RETURNED, EXHAUSTED, "the budget that all partitions share ran out"],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| with_shared_budget(PlanBuilder::five_nodes(seed), 200, 5).build(),
    },
    Scenario {
        name: "shared-budget-of-one",
        description: "All partitions compete for a shared budget of one request per window.",
        expected: Expected::Pass,
        expected_events: &[GRANTED, EXHAUSTED],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| with_shared_budget(PlanBuilder::five_nodes(seed), 1, 2).build(),
    },
    Scenario {
        name: "lease-parents-cut-off",
        description: "Each node in turn is isolated, including the leader of the shared budget's parent partition.",
        expected: Expected::Pass,
        expected_events: &[GRANTED, RETURNED, EXHAUSTED, REQUEST_FAILED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let builder = with_shared_budget(PlanBuilder::five_nodes(seed).seconds(44), 60, 6);
            (0..5).fold(builder, |builder, round| builder.isolate(8_000 + round * 5_000, 4_000, &[round + 1])).build()
        },
    },
    Scenario {
        name: "lease-holders-lose-power",
        description: "Each machine in turn loses power between acquiring a lease and spending it.",
        expected: Expected::Pass,
        expected_events: &[GRANTED, RETURNED, EXHAUSTED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            with_shared_budget(PlanBuilder::five_nodes(seed), 60, 6)
                .repeat_fault(8, 8_000, 2_100, 300, |round| Fault::Power { nodes: vec![round % 5 + 1] })
                .fault(9_000, 12_000, power_loss_at(0, "apply.reply", 40, 500))
                .build()
        },
    },
    Scenario {
        name: "leases-over-a-bad-network",
        description: "Messages between parent partitions and lease holders are dropped, duplicated and reordered.",
        expected: Expected::Pass,
        expected_events: &[GRANTED, RETURNED, EXHAUSTED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = with_shared_budget(PlanBuilder::five_nodes(seed), 60, 6);
            let all: Vec<u64> = (1..=5).collect();
            builder
                .fault(8_000, 16_000, Fault::Loss { from: all.clone(), to: all, permille: 80 })
                .fault(8_000, 16_000, Fault::Duplicate { permille: 300 })
                .fault(8_000, 16_000, Fault::Reorder { jitter_ms: 120 })
                .build()
        },
    },
    Scenario {
        name: "leases-and-a-wrong-clock",
        description: "One machine's clock jumps back and forth across the window boundaries of a shared budget.",
        expected: Expected::Pass,
        expected_events: &[GRANTED, EXHAUSTED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_shared_budget(PlanBuilder::five_nodes(seed), 30, 4)
                .repeat_fault(6, 8_000, 2_700, 1_200, |round| Fault::ClockJump {
                    node: 2,
                    by_ms: if round % 2 == 0 { 9_000 } else { -9_000 },
                })
                .build()
        },
    },
    Scenario {
        name: "user-budgets-over-a-bad-network",
        description: "Each of many users has a budget, whose idle leases are closed while messages are lost and nodes \
             lose power.",
        expected: Expected::Pass,
        expected_events: &[
            CLOSED,
            EXHAUSTED,
            "a first lease was requested before its action was proposed",
            "a lease was closed early to make room",
            "a lease was closed although its grant had not arrived",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let all: Vec<u64> = (1..=5).collect();
            with_user_budget(PlanBuilder::five_nodes(seed))
                .knob("table.leases", 256)
                .fault(8_000, 12_000, Fault::Loss { from: all.clone(), to: all, permille: 80 })
                .fault(8_000, 12_000, Fault::Duplicate { permille: 300 })
                .repeat_fault(4, 9_000, 3_900, 300, |round| Fault::Power { nodes: vec![round % 5 + 1] })
                .build()
        },
    },
    Scenario {
        name: "shared-rate-without-faults",
        description: "Agents in all partitions share a rate limit that is always saturated, without any faults.",
        expected: Expected::Pass,
        expected_events: &[REFILLING_GRANTED, NO_CAPACITY],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| with_refilling_limits(PlanBuilder::five_nodes(seed), Some((8, 16)), None).build(),
    },
    Scenario {
        name: "shared-shadow-and-soft-limits",
        description: "Agents in all partitions share a rate limit in shadow mode and a budget in soft mode, neither of \
             which denies actions, while two nodes lose power in turn.",
        expected: Expected::Pass,
        expected_events: &[COUNTED_BEFORE_GRANT, UNENFORCED_EXHAUSTED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let builder = with_refilling_limits(PlanBuilder::five_nodes(seed), None, None);
            let builder = builder.workload(|workload| {
                workload.shared_limits.shadow_rate = Some((6, 14));
                workload.shared_limits.soft_budget = Some((60, 5));
            });
            builder
                .fault(6_000, 5_000, Fault::Power { nodes: vec![1] })
                .fault(15_000, 5_000, Fault::Power { nodes: vec![3] })
                .build()
        },
    },
    Scenario {
        name: "shared-rate-holders-lose-quorum",
        description: "Partitions that hold leases on a shared rate limit lose their quorum until after the leases have \
               expired.",
        expected: Expected::Pass,
        expected_events: &[REFILLING_GRANTED, NO_CAPACITY, EXPIRED_UNSPENT],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_refilling_limits(PlanBuilder::five_nodes(seed).seconds(48), Some((6, 14)), None)
                .fault(8_000, 15_000, Fault::Power { nodes: vec![1, 2] })
                .fault(27_000, 14_000, Fault::Power { nodes: vec![3, 4] })
                .build()
        },
    },
    Scenario {
        name: "shared-rolling-window-and-clocks",
        description: "Partitions share a rolling window while one machine's clock jumps and lease holders lose power.",
        expected: Expected::Pass,
        expected_events: &[REFILLING_GRANTED, NO_CAPACITY],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let jump = |round| if round % 2 == 0 { 1_500 } else { -1_500 };
            with_refilling_limits(PlanBuilder::five_nodes(seed), None, Some((40, 4)))
                .repeat_fault(4, 8_000, 4_100, 1_200, |round| Fault::ClockJump { node: 2, by_ms: jump(round) })
                .repeat_fault(5, 9_000, 3_900, 300, |round| Fault::Power { nodes: vec![round % 5 + 1] })
                .build()
        },
    },
    Scenario {
        name: "three-scarce-limits-over-wan",
        description: "Every action needs leases on three nearly exhausted limits across three regions with 110 ms \
               round trips, and must be decided without a client retry.",
        expected: Expected::Pass,
        expected_events: &[GRANTED, REFILLING_GRANTED, NO_CAPACITY, GRANTED_IN_ONE_ROUND],
        bounds: Bounds { recovery_ms_max: 3_000, retried_max: 0, ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder =
                with_refilling_limits(PlanBuilder::three_nodes(seed).region_latency(55), Some((3, 14)), Some((30, 4)));
            builder
                .workload(|workload| {
                    workload.clients = 2;
                    workload.shared_budget = Some((24, 4));
                    workload.repeat_permille = 0;
                })
                .build()
        },
    },
    Scenario {
        name: "ample-limits-over-wan",
        description: "Regions with 110 ms round trips share a lightly used rate limit, rolling window and budget, and \
               only the first actions may wait for a lease.",
        expected: Expected::Pass,
        expected_events: &[GRANTED, REFILLING_GRANTED, RENEWED],
        // Only the first actions may have to wait for a lease. Each of the six clients starts with
        // a batch of up to four actions. Each action may wait three times, and all three replicas
        // count each wait. If leases were not renewed, actions would wait again in every window of
        // the budget and exceed this bound.
        bounds: Bounds { recovery_ms_max: 3_000, lease_waits_max: 6 * 4 * 3 * 3, ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = with_refilling_limits(
                PlanBuilder::three_nodes(seed).region_latency(55),
                Some((1_000, 3_000)),
                Some((10_000, 4)),
            );
            builder
                .workload(|workload| {
                    workload.clients = 6;
                    workload.shared_budget = Some((5_000, 3));
                })
                .build()
        },
    },
    Scenario {
        name: "reservations-over-all-partitions",
        description: "Partitions share a concurrency limit and a lifetime cap on tokens while lease holders lose \
               power.",
        expected: Expected::Pass,
        expected_events: &[
            GRANTED,
            RETURNED,
            "a duplicate settlement returned the recorded response",
            "a settlement was refused",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_reservations(PlanBuilder::five_nodes(seed), Some(5), Some(1_500))
                .repeat_fault(6, 8_000, 2_900, 300, |round| Fault::Power { nodes: vec![round % 5 + 1] })
                .build()
        },
    },
];

/// Adds a shared budget of `cap` requests per `window_s`, and enough load to exhaust it.
fn with_shared_budget(builder: PlanBuilder, cap: u64, window_s: u64) -> PlanBuilder {
    builder.workload(|workload| {
        workload.clients = 12;
        workload.pause_ms = (20, 120);
        workload.agent_rate = (20, 40);
        workload.shared_budget = Some((cap, window_s));
    })
}

/// Adds a budget for each user that the load exhausts, and closes leases as early as possible.
pub fn with_user_budget(builder: PlanBuilder) -> PlanBuilder {
    builder.knob("lease.idle-ms", 3_000).workload(|workload| {
        workload.clients = 12;
        workload.pause_ms = (20, 120);
        workload.agent_rate = (20, 40);
        workload.shared_limits.user_budget = Some((6, 86_400));
    })
}

/// Adds a shared rate limit and a shared rolling window, if given, and a high load to saturate
/// them.
fn with_refilling_limits(
    builder: PlanBuilder,
    rate: Option<(u64, u64)>,
    rolling_window: Option<(u64, u64)>,
) -> PlanBuilder {
    builder.workload(|workload| {
        workload.clients = 12;
        workload.pause_ms = (20, 120);
        workload.agent_rate = (20, 40);
        workload.shared_limits = SharedLimitsSpec { rate, rolling_window, ..SharedLimitsSpec::default() };
    })
}

/// Makes half of all requests reserve tokens, under an optional concurrency limit and an optional
/// lifetime cap.
pub fn with_reservations(builder: PlanBuilder, concurrency: Option<u64>, lifetime_tokens: Option<u64>) -> PlanBuilder {
    builder.workload(|workload| {
        workload.clients = 12;
        workload.pause_ms = (20, 120);
        workload.agent_rate = (20, 40);
        workload.shared_limits =
            SharedLimitsSpec { concurrency, lifetime_tokens, reserve_permille: 500, ..SharedLimitsSpec::default() };
    })
}
