//! Scenarios for the most frequent complaints about quota systems in public issue trackers:
//!
//! - Checking a limit and charging it are not atomic, so concurrent requests exceed the limit.
//! - The effective limit is multiplied by the number of replicas.
//! - Caches fail open.
//! - Reservations are never released.
//! - Fixed windows allow a burst at their boundary.
//! - Limits in shadow mode, which should only be evaluated, deny requests.
//! - Limits with different units cannot be combined.
//! - A parent limit is charged for a request that a child limit denied.
//! - Requests race with the end of a window.
//! - The `Retry-After` value is wrong.

use super::builder::{PlanBuilder, power_loss_at};
use super::lease::with_reservations;
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{ExtraLimitsSpec, SharedLimitsSpec, WorkloadSpec};

const BUDGET_EXHAUSTED: &str = "a budget ran out";
const RATE_LIMITED: &str = "a rate limit denied an action";

/// The quota scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "no-overspend-by-concurrency",
        description: "Forty clients concurrently spend one small budget through all nodes, while leaders are killed.",
        expected: Expected::Pass,
        expected_events: &[BUDGET_EXHAUSTED, "an entry contained several commands"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .workload(|workload| {
                    workload.clients = 40;
                    workload.pause_ms = (50, 400);
                    workload.daily_budget = 900;
                })
                .repeat_fault(3, 9_000, 5_000, 700, |round| Fault::Kill { node: round + 1 })
                .build()
        },
    },
    Scenario {
        name: "rate-limit-across-replicas",
        description: "Five nodes serve requests under one shared rate limit, also during a network partition, and \
               together must allow no more than a single node would.",
        expected: Expected::Pass,
        expected_events: &["a leased rate or rolling window had no capacity"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::five_nodes(seed)
                .workload(raise_load)
                .workload(|workload| workload.shared_limits.rate = Some((5, 12)))
                .cut_between(12_000, 5_000, &[1, 2], &[3, 4, 5])
                .build()
        },
    },
    Scenario {
        name: "fail-closed-without-quorum",
        description: "Three of five machines lose power, and no request may be allowed without being counted against \
               its limits.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::five_nodes(seed)
                .workload(raise_load)
                .fault(10_000, 6_000, Fault::Power { nodes: vec![1, 2, 3] })
                .build()
        },
    },
    Scenario {
        name: "no-phantom-reservations",
        description: "Clients and leaders fail between reservation and settlement, and every reservation must \
               end on time.",
        expected: Expected::Pass,
        expected_events: &["a reservation expired", "a duplicate settlement returned the recorded response"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_reservations(PlanBuilder::five_nodes(seed).seconds(44), Some(4), None)
                .repeat_fault(6, 8_000, 3_100, 400, |round| Fault::Kill { node: round % 5 + 1 })
                .fault(9_000, 9_000, power_loss_at(0, "apply.reply", 30, 500))
                .build()
        },
    },
    Scenario {
        name: "no-burst-at-the-boundary",
        description: "A rolling window must not allow a double burst at a window boundary, regardless of leader \
               changes and clock offsets.",
        expected: Expected::Pass,
        expected_events: &["a leased rate or rolling window had no capacity"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::five_nodes(seed)
                .workload(raise_load)
                .workload(|workload| workload.shared_limits.rolling_window = Some((30, 3)))
                .repeat_fault(4, 8_000, 4_000, 500, |round| Fault::Kill { node: round % 5 + 1 })
                .build()
        },
    },
    Scenario {
        name: "shadow-limits-are-not-enforced",
        description: "An exhausted limit in shadow mode (counted but not enforced) applies alongside an enforced \
             limit, and must not change any verdict.",
        expected: Expected::Pass,
        expected_events: &[BUDGET_EXHAUSTED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| with_extra_limits(seed, |limits| limits.has_shadow_limit = true).build(),
    },
    Scenario {
        name: "each-unit-has-its-own-limit",
        description: "Each action costs both credits and millionths of a dollar under separate limits, and must be \
               charged to both limits or to neither.",
        expected: Expected::Pass,
        expected_events: &[BUDGET_EXHAUSTED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            with_extra_limits(seed, |limits| limits.cost_micros = Some(60_000))
                .repeat_fault(3, 9_000, 4_000, 500, |round| Fault::Power { nodes: vec![round + 1] })
                .build()
        },
    },
    Scenario {
        name: "denials-are-not-charged",
        description: "Actions that exceed the agent's rate limit or cost more than the entire budget must not be \
               charged to the tenant's budget.",
        expected: Expected::Pass,
        expected_events: &[RATE_LIMITED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            with_extra_limits(seed, |limits| {
                limits.agent_rate = Some((1, 2));
                limits.over_budget_permille = 80;
            })
            .repeat_fault(3, 9_000, 4_000, 500, |round| Fault::Kill { node: round + 1 })
            .build()
        },
    },
    Scenario {
        name: "reserve-for-critical-requests",
        description: "Part of a budget is reserved for critical requests, and other requests must not spend it, even \
               while leaders are killed.",
        expected: Expected::Pass,
        expected_events: &[BUDGET_EXHAUSTED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            with_extra_limits(seed, |limits| limits.critical_reserve = 100)
                .repeat_fault(3, 9_000, 4_000, 500, |round| Fault::Kill { node: round + 1 })
                .build()
        },
    },
    Scenario {
        name: "no-race-at-a-window-end",
        description: "A shared budget resets every two seconds while leaders are killed and messages are duplicated.",
        expected: Expected::Pass,
        expected_events: &["a leased budget ran out", "a lease was granted"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::five_nodes(seed)
                .workload(raise_load)
                .workload(|workload| workload.shared_budget = Some((12, 2)))
                .fault(8_000, 16_000, Fault::Duplicate { permille: 300 })
                .repeat_fault(6, 8_000, 2_000, 300, |round| Fault::Kill { node: round % 5 + 1 })
                .build()
        },
    },
    Scenario {
        name: "retry-after-is-exact",
        description: "Rate-limited agents must get a retry time that is exact to the nanosecond, even when the leader \
               changes.",
        expected: Expected::Pass,
        expected_events: &[RATE_LIMITED],
        bounds: Bounds { recovery_ms_max: 8_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .workload(|workload| {
                    workload.clients = 16;
                    workload.pause_ms = (20, 200);
                    workload.agent_rate = (2, 3);
                    workload.spread_agents = 4;
                })
                .repeat_fault(3, 9_000, 5_000, 700, |round| Fault::Kill { node: round + 1 })
                .build()
        },
    },
    Scenario {
        name: "runaway-agent-denials-are-cached",
        description: "Two agents repeat the same action in a loop, and are denied from the cache once a denial has \
               been recorded in the log.",
        expected: Expected::Pass,
        expected_events: &["a denial was served from the cache"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_extra_limits(seed, |limits| {
                limits.is_runaway = true;
                limits.agent_rate = Some((1, 2));
            })
            .workload(|workload| {
                workload.single_agents = 2;
                workload.pause_ms = (5, 40);
            })
            .repeat_fault(3, 9_000, 4_000, 500, |round| Fault::Kill { node: round + 1 })
            .build()
        },
    },
];

/// Raises the load above the capacity of the shared limits.
fn raise_load(workload: &mut WorkloadSpec) {
    workload.clients = 12;
    workload.pause_ms = (20, 120);
    workload.agent_rate = (20, 40);
    workload.shared_limits = SharedLimitsSpec::default();
}

/// Starts a plan with a high load, and lets `change` add optional limits to the single-partition
/// tenant.
fn with_extra_limits(seed: u64, change: impl FnOnce(&mut ExtraLimitsSpec)) -> PlanBuilder {
    PlanBuilder::three_nodes(seed)
        .workload(|workload| {
            workload.clients = 14;
            workload.pause_ms = (20, 200);
            workload.daily_budget = 900;
        })
        .workload(|workload| change(&mut workload.extra_limits))
}
