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

use super::draft::{PlanBuilder, stop};
use super::lease::reserving;
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::{HouseSpec, SharedSpec, WorkSpec};

const BUDGET_OUT: &str = "a budget ran out";
const RATE_OUT: &str = "a rate limit denied an action";

/// The quota scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "no-overspend-by-concurrency",
        what: "Forty clients concurrently spend one small budget through all nodes, while leaders are killed.",
        expected: Expected::Good,
        seen: &[BUDGET_OUT, "an entry contained several commands"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .work(|work| {
                    work.clients = 40;
                    work.pause_ms = (50, 400);
                    work.purse = 900;
                })
                .each(3, 9_000, 5_000, 700, |turn| Fault::Kill { node: turn + 1 })
                .done()
        },
    },
    Scenario {
        name: "rate-limit-across-replicas",
        what: "Five nodes serve requests under one shared rate limit, also during a network partition, and together \
               must allow no more than a single node would.",
        expected: Expected::Good,
        seen: &["a leased rate or rolling window had no capacity"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::five(seed)
                .work(busy)
                .work(|work| work.shared.tide = Some((5, 12)))
                .apart(12_000, 5_000, &[1, 2], &[3, 4, 5])
                .done()
        },
    },
    Scenario {
        name: "fail-closed-without-quorum",
        what: "Three of five machines lose power, and no request may be allowed without being counted against its \
               limits.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::five(seed).work(busy).at(10_000, 6_000, Fault::Power { nodes: vec![1, 2, 3] }).done()
        },
    },
    Scenario {
        name: "no-phantom-reservations",
        what: "Clients and leaders fail between reservation and settlement, and all reserved units must be released on \
               time.",
        expected: Expected::Good,
        seen: &["a reservation expired", "a duplicate settlement returned the recorded response"],
        bounds: LONG,
        build: |seed| {
            reserving(PlanBuilder::five(seed).seconds(44), Some(4), None)
                .each(6, 8_000, 3_100, 400, |turn| Fault::Kill { node: turn % 5 + 1 })
                .at(9_000, 9_000, stop(0, "apply.reply", 30, 500))
                .done()
        },
    },
    Scenario {
        name: "no-burst-at-the-boundary",
        what: "A rolling window must not allow a double burst at a window boundary, regardless of leader changes and \
               clock offsets.",
        expected: Expected::Good,
        seen: &["a leased rate or rolling window had no capacity"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::five(seed)
                .work(busy)
                .work(|work| work.shared.pond = Some((30, 3)))
                .each(4, 8_000, 4_000, 500, |turn| Fault::Kill { node: turn % 5 + 1 })
                .done()
        },
    },
    Scenario {
        name: "shadow-limits-are-not-enforced",
        what: "An exhausted limit in shadow mode (counted but not enforced) applies alongside an enforced limit, and \
             must not change any verdict.",
        expected: Expected::Good,
        seen: &[BUDGET_OUT],
        bounds: USUAL,
        build: |seed| house(seed, |house| house.shade = true).done(),
    },
    Scenario {
        name: "each-unit-has-its-own-limit",
        what: "Each action costs both credits and millionths of a dollar under separate limits, and must be charged to \
               both limits or to neither.",
        expected: Expected::Good,
        seen: &[BUDGET_OUT],
        bounds: USUAL,
        build: |seed| {
            house(seed, |house| house.coins = Some(60_000))
                .each(3, 9_000, 4_000, 500, |turn| Fault::Power { nodes: vec![turn + 1] })
                .done()
        },
    },
    Scenario {
        name: "denials-are-not-charged",
        what: "Actions that exceed the agent's rate limit or cost more than the entire budget must not be charged to \
               the tenant's budget.",
        expected: Expected::Good,
        seen: &[RATE_OUT],
        bounds: USUAL,
        build: |seed| {
            house(seed, |house| {
                house.stride = Some((1, 2));
                house.huge_permille = 80;
            })
            .each(3, 9_000, 4_000, 500, |turn| Fault::Kill { node: turn + 1 })
            .done()
        },
    },
    Scenario {
        name: "reserve-for-critical-requests",
        what: "Part of a budget is reserved for critical requests, and other requests must not spend it, even while \
               leaders are killed.",
        expected: Expected::Good,
        seen: &[BUDGET_OUT],
        bounds: USUAL,
        build: |seed| {
            house(seed, |house| house.keep = 100)
                .each(3, 9_000, 4_000, 500, |turn| Fault::Kill { node: turn + 1 })
                .done()
        },
    },
    Scenario {
        name: "no-race-at-a-window-end",
        what: "A shared budget resets every two seconds while leaders are killed and messages are duplicated.",
        expected: Expected::Good,
        seen: &["a leased budget ran out", "a lease was granted"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::five(seed)
                .work(busy)
                .work(|work| work.fleet = Some((12, 2)))
                .at(8_000, 16_000, Fault::Duplicate { permille: 300 })
                .each(6, 8_000, 2_000, 300, |turn| Fault::Kill { node: turn % 5 + 1 })
                .done()
        },
    },
    Scenario {
        name: "retry-after-is-exact",
        what: "Rate-limited agents must get a retry time that is exact to the nanosecond, even when the leader \
               changes.",
        expected: Expected::Good,
        seen: &[RATE_OUT],
        bounds: Bounds { healed_ms_max: 8_000, ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed)
                .work(|work| {
                    work.clients = 16;
                    work.pause_ms = (20, 200);
                    work.pace = (2, 3);
                    work.spread_agents = 4;
                })
                .each(3, 9_000, 5_000, 700, |turn| Fault::Kill { node: turn + 1 })
                .done()
        },
    },
    Scenario {
        name: "runaway-agent-denials-are-cached",
        what: "Two agents repeat the same action in a loop, and are denied from the cache once a denial has been \
               recorded in the log.",
        expected: Expected::Good,
        seen: &["a denial was served from the cache"],
        bounds: LONG,
        build: |seed| {
            house(seed, |house| {
                house.runaway = true;
                house.stride = Some((1, 2));
            })
            .work(|work| {
                work.single_agents = 2;
                work.pause_ms = (5, 40);
            })
            .each(3, 9_000, 4_000, 500, |turn| Fault::Kill { node: turn + 1 })
            .done()
        },
    },
];

/// Raises the load above the capacity of the shared limits.
fn busy(work: &mut WorkSpec) {
    work.clients = 12;
    work.pause_ms = (20, 120);
    work.pace = (20, 40);
    work.shared = SharedSpec::default();
}

/// Starts a plan with a high load, and lets `change` add optional limits to the single-partition
/// tenant.
fn house(seed: u64, change: impl FnOnce(&mut HouseSpec)) -> PlanBuilder {
    PlanBuilder::three(seed)
        .work(|work| {
            work.clients = 14;
            work.pause_ms = (20, 200);
            work.purse = 900;
        })
        .work(|work| change(&mut work.house))
}
