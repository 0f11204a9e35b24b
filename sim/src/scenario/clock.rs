//! Scenarios in which wall clocks jump or drift. Log time must keep increasing. Budgets and holds
//! must follow log time instead of the wall clocks.

use nethical_protocol::ids::GroupId;

use super::builder::{PlanBuilder, quarantine};
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

const STEPPED_DOWN: &str = "a leader stepped down because of clock skew";
const NO_MAJORITY: &str = "no majority of the clocks agreed";
const HOUR_MS: i64 = 3_600_000;

fn clock_jump(node: u64, by_ms: i64) -> Fault {
    Fault::ClockJump { node, by_ms }
}

fn kill(round: u64) -> Fault {
    Fault::Kill { node: round % 3 + 1 }
}

/// Tries to get a node with a wrong clock elected. Each node's clock in turn jumps by `by_ms` while
/// the next node is killed. The third node's disk is slowed down, so that it saves votes too slowly
/// to win the election.
fn elect_with_wrong_clock(seed: u64, by_ms: i64) -> Plan {
    PlanBuilder::three_nodes(seed)
        .repeat_fault(3, 8_000, 6_000, 5_000, |round| clock_jump(round + 1, by_ms))
        .repeat_fault(3, 8_500, 6_000, 4_000, |round| Fault::SlowDisk { node: (round + 2) % 3 + 1, delay_ms: 300 })
        .repeat_fault(3, 9_000, 6_000, 2_500, |round| kill(round + 1))
        .build()
}

/// Elects leaders while a majority of the clocks are behind by `behind_ms`. All nodes are killed
/// after 8 seconds. Node 1 restarts first, node 2 restarts after `outage_ms`, and node 3 stays
/// down. The clocks of nodes 1 and 2 are corrected six seconds after node 2 restarts, and node 3
/// restarts shortly afterwards.
fn elected_while_behind(seed: u64, behind_ms: i64, outage_ms: u64) -> PlanBuilder {
    PlanBuilder::new(seed, &[0, 1, 2], 6)
        .fault(8_000, 1_000, Fault::Kill { node: 1 })
        .fault(8_000, outage_ms, Fault::Kill { node: 2 })
        .fault(8_000, outage_ms + 7_000, Fault::Kill { node: 3 })
        .fault(8_500, outage_ms + 5_500, clock_jump(1, -behind_ms))
        .fault(8_500, outage_ms + 5_500, clock_jump(2, -behind_ms))
}

/// The clock scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "clock-an-hour-ahead",
        description: "The wall clock of each node in turn jumps an hour ahead while leaders are killed.",
        expected: Expected::Pass,
        expected_events: &["a node's clock was too far off to lead", STEPPED_DOWN],
        bounds: RELAXED_BOUNDS,
        build: |seed| elect_with_wrong_clock(seed, HOUR_MS),
    },
    Scenario {
        name: "clock-an-hour-back",
        description: "The wall clock of each node in turn jumps an hour back while leaders are killed.",
        expected: Expected::Pass,
        expected_events: &["a node's clock was too far off to lead", STEPPED_DOWN],
        bounds: RELAXED_BOUNDS,
        build: |seed| elect_with_wrong_clock(seed, -HOUR_MS),
    },
    Scenario {
        name: "clock-jumps-between-probes",
        description: "A new leader's clock jumps an hour ahead between two clock probes, and the leader must not begin \
               its term with that time.",
        expected: Expected::Pass,
        expected_events: &["log time was ahead of a new leader's clock", NO_MAJORITY],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // Log time is ahead of node 1's clock, so the node tries to begin its terms every
            // 50 ms. One of these attempts follows each jump closely.
            elected_while_behind(seed, HOUR_MS, 3_000)
                .repeat_fault(3, 14_000, 950, 300, |_| clock_jump(1, 2 * HOUR_MS))
                .build()
        },
    },
    Scenario {
        name: "slow-clock-is-corrected",
        description: "Leaders begin their terms with slow clocks that are then corrected, and the next leaders must \
               recognize retries of the requests that were decided afterwards.",
        expected: Expected::Pass,
        expected_events: &[
            "a request with a future timestamp was decided",
            "a duplicate request was detected during apply",
            "log time jumped forward to a corrected clock",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // The outage is longer than the clock's error, so log time is not ahead of the clock.
            // If log time stayed seven seconds behind, the next term would evict each request id
            // three seconds after its decision. The second outage delays retries for longer.
            let delay_replies =
                Fault::WaitAt { node: 1, point: "reply.before".to_owned(), permille: 1_000, wait_ms: 1_500 };
            elected_while_behind(seed, 7_000, 9_000)
                .seconds(44)
                .knob("dedup.window-ms", 10_000)
                .workload(|workload| workload.clients = 12)
                .fault(29_000, 2_000, delay_replies)
                .repeat_fault(3, 31_000, 0, 3_000, kill)
                .build()
        },
    },
    Scenario {
        name: "clock-too-far-off-to-lead",
        description: "One node's clock is off by five seconds from the start, so the node may be a follower but must \
               not lead.",
        expected: Expected::Pass,
        expected_events: &["a node's clock was too far off to lead", STEPPED_DOWN],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .fleet(|fleet| fleet.wall_offset_ms[1] = 5_000)
                .repeat_fault(3, 9_000, 5_000, 1_500, |round| kill(round * 2))
                .build()
        },
    },
    Scenario {
        name: "wrong-clock-while-a-node-is-down",
        description: "A leader's clock jumps an hour ahead while another node is down, and log time must ignore that \
               clock until the node returns and outvotes it.",
        expected: Expected::Pass,
        expected_events: &[NO_MAJORITY, STEPPED_DOWN],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed);
            let dead = builder.leader(0);
            let skewed = builder.leader(1);
            builder
                .fault(8_000, 8_000, Fault::Kill { node: dead })
                .fault(11_000, 15_000, clock_jump(skewed, HOUR_MS))
                .build()
        },
    },
    Scenario {
        name: "temporary-hold-on-a-slow-clock",
        description: "A temporary hold is requested while one node is down and the control group's leader has a clock \
               that is an hour behind, and the hold must not expire early.",
        expected: Expected::Pass,
        expected_events: &["a hold on a tenant or the cluster was enforced", NO_MAJORITY],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed);
            let control = builder.replica_nodes(GroupId::CONTROL);
            // The clock jumps after the elections have ended and the readings of the third node's
            // clock have expired. Either of the two known clocks could then be the wrong one.
            builder
                .fault(8_000, 12_000, Fault::Kill { node: control[2] })
                .fault(13_000, 4_000, clock_jump(control[0], -HOUR_MS))
                .admin_op(14_000, AdminOpKind::HoldTenant { for_ms: 12_000, expires: true })
                .build()
        },
    },
    Scenario {
        name: "clocks-drift-within-bounds",
        description: "One clock runs 500 ppm fast and another runs 500 ppm slow while leaders change.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let drift = |node, ppm| Fault::ClockDrift { node, ppm };
            PlanBuilder::three_nodes(seed)
                .fault(7_000, 18_000, drift(1, 500))
                .fault(7_000, 18_000, drift(3, -500))
                .repeat_fault(3, 9_000, 5_000, 500, kill)
                .build()
        },
    },
    Scenario {
        name: "leader-clock-ten-percent-fast",
        description: "A leader's clock runs 10% fast, which exceeds the tolerance, so the node must give up \
               leadership.",
        expected: Expected::Pass,
        expected_events: &[STEPPED_DOWN],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed);
            let node = builder.leader(0);
            builder.fault(8_000, 14_000, Fault::ClockDrift { node, ppm: 100_000 }).build()
        },
    },
    Scenario {
        name: "clock-steps-under-a-hold",
        description: "Clocks jump back and forth by half a second while agents are quarantined and released.",
        expected: Expected::Pass,
        expected_events: &["a hold on an agent was enforced", "a quarantine was released"],
        bounds: Bounds { recovery_ms_max: 6_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = (0..3).fold(PlanBuilder::three_nodes(seed), |builder, agent| {
                builder.admin_op(8_000 + u64::from(agent) * 3_000, quarantine(agent, 5_000))
            });
            builder
                .repeat_fault(8, 8_000, 2_000, 1_200, |round| {
                    clock_jump(round % 3 + 1, if round % 2 == 0 { 500 } else { -500 })
                })
                .build()
        },
    },
];
