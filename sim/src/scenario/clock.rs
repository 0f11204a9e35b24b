//! Scenarios in which wall clocks jump or drift. Log time, the timestamp that a leader writes into
//! each Raft entry, must keep increasing. Budgets and holds must follow log time instead of the
//! wall clocks.

use nethical_protocol::ids::GroupId;

use super::draft::{PlanBuilder, quarantine};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

const OFF: &str = "a leader stepped down because of clock skew";
const NO_MAJORITY: &str = "no majority of the clocks agreed";
const HOUR_MS: i64 = 3_600_000;

fn jump(node: u64, by_ms: i64) -> Fault {
    Fault::ClockJump { node, by_ms }
}

fn kill(turn: u64) -> Fault {
    Fault::Kill { node: turn % 3 + 1 }
}

/// Tries to get a node with a wrong clock elected. Each node's clock in turn jumps by `by_ms` while
/// the next node is killed. The third node's disk is slowed down, so that it saves votes too slowly
/// to win the election.
fn off_to_lead(seed: u64, by_ms: i64) -> Plan {
    PlanBuilder::three(seed)
        .each(3, 8_000, 6_000, 5_000, |turn| jump(turn + 1, by_ms))
        .each(3, 8_500, 6_000, 4_000, |turn| Fault::SlowDisk { node: (turn + 2) % 3 + 1, delay_ms: 300 })
        .each(3, 9_000, 6_000, 2_500, |turn| kill(turn + 1))
        .done()
}

/// Elects leaders while a majority of the clocks are behind by `behind_ms`. All nodes are killed
/// after 8 seconds. Node 1 restarts first, node 2 restarts after `outage_ms`, and node 3 stays
/// down. The clocks of nodes 1 and 2 are corrected six seconds after node 2 restarts, and node 3
/// restarts shortly afterwards.
fn elected_while_behind(seed: u64, behind_ms: i64, outage_ms: u64) -> PlanBuilder {
    PlanBuilder::of(seed, &[0, 1, 2], 6)
        .at(8_000, 1_000, Fault::Kill { node: 1 })
        .at(8_000, outage_ms, Fault::Kill { node: 2 })
        .at(8_000, outage_ms + 7_000, Fault::Kill { node: 3 })
        .at(8_500, outage_ms + 5_500, jump(1, -behind_ms))
        .at(8_500, outage_ms + 5_500, jump(2, -behind_ms))
}

/// The clock scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "clock-an-hour-ahead",
        what: "The wall clock of each node in turn jumps an hour ahead while leaders are killed.",
        expected: Expected::Good,
        seen: &["a node's clock was too far off to lead", OFF],
        bounds: LONG,
        build: |seed| off_to_lead(seed, HOUR_MS),
    },
    Scenario {
        name: "clock-an-hour-back",
        what: "The wall clock of each node in turn jumps an hour back while leaders are killed.",
        expected: Expected::Good,
        seen: &["a node's clock was too far off to lead", OFF],
        bounds: LONG,
        build: |seed| off_to_lead(seed, -HOUR_MS),
    },
    Scenario {
        name: "clock-jumps-between-probes",
        what: "A new leader's clock jumps an hour ahead between two clock probes, and the leader must not begin its \
               term with that time.",
        expected: Expected::Good,
        seen: &["log time was ahead of a new leader's clock", NO_MAJORITY],
        bounds: LONG,
        build: |seed| {
            // Log time is ahead of node 1's clock, so the node tries to begin its terms every
            // 50 ms. One of these attempts follows each jump closely.
            elected_while_behind(seed, HOUR_MS, 3_000).each(3, 14_000, 950, 300, |_| jump(1, 2 * HOUR_MS)).done()
        },
    },
    Scenario {
        name: "slow-clock-is-corrected",
        what: "Leaders begin their terms with slow clocks that are then corrected, and the next leaders must \
               recognize retries of the requests that were decided afterwards.",
        expected: Expected::Good,
        seen: &["a request with a future timestamp was decided", "a duplicate request was detected during apply"],
        bounds: LONG,
        build: |seed| {
            // The outage is longer than the clock's error, so log time is not ahead of the clock.
            // If log time stayed seven seconds behind, the next term would evict each request id
            // three seconds after its decision. The second outage delays retries for longer.
            let withhold = Fault::WaitAt { node: 1, place: "reply.before".to_owned(), permille: 1_000, wait_ms: 1_500 };
            elected_while_behind(seed, 7_000, 9_000)
                .seconds(44)
                .knob("dedup.window-ms", 10_000)
                .work(|work| work.clients = 12)
                .at(29_000, 2_000, withhold)
                .each(3, 31_000, 0, 3_000, kill)
                .done()
        },
    },
    Scenario {
        name: "clock-too-far-off-to-lead",
        what: "One node's clock is off by five seconds from the start, so the node may be a follower but must not \
               lead.",
        expected: Expected::Good,
        seen: &["a node's clock was too far off to lead", OFF],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .fleet(|fleet| fleet.wall_off_ms[1] = 5_000)
                .each(3, 9_000, 5_000, 1_500, |turn| kill(turn * 2))
                .done()
        },
    },
    Scenario {
        name: "wrong-clock-while-a-node-is-down",
        what: "A leader's clock jumps an hour ahead while another node is down, and log time must ignore that \
               clock until the node returns and outvotes it.",
        expected: Expected::Good,
        seen: &[NO_MAJORITY, OFF],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::three(seed);
            let dead = draft.leader(0);
            let wrong = draft.leader(1);
            draft.at(8_000, 8_000, Fault::Kill { node: dead }).at(11_000, 15_000, jump(wrong, HOUR_MS)).done()
        },
    },
    Scenario {
        name: "temporary-hold-on-a-slow-clock",
        what: "A temporary hold is requested while one node is down and the control group's leader has a clock that \
               is an hour behind, and the hold must not expire early.",
        expected: Expected::Good,
        seen: &["a hold on a tenant or the cluster was enforced"],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::three(seed);
            let control = draft.placed(GroupId::CONTROL);
            // The clock jumps after the elections have ended and the readings of the third node's
            // clock have expired. Either of the two known clocks could then be the wrong one.
            draft
                .at(8_000, 12_000, Fault::Kill { node: control[2] })
                .at(13_000, 4_000, jump(control[0], -HOUR_MS))
                .order(14_000, AdminOpKind::Stop { for_ms: 12_000, lapses: true })
                .done()
        },
    },
    Scenario {
        name: "clocks-drift-within-bounds",
        what: "One clock runs 500 ppm fast and another runs 500 ppm slow while leaders change.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: USUAL,
        build: |seed| {
            let drift = |node, ppm| Fault::ClockDrift { node, ppm };
            PlanBuilder::three(seed)
                .at(7_000, 18_000, drift(1, 500))
                .at(7_000, 18_000, drift(3, -500))
                .each(3, 9_000, 5_000, 500, kill)
                .done()
        },
    },
    Scenario {
        name: "leader-clock-ten-percent-fast",
        what: "A leader's clock runs 10% fast, which exceeds the tolerance, so the node must give up leadership.",
        expected: Expected::Good,
        seen: &[OFF],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::three(seed);
            let node = draft.leader(0);
            draft.at(8_000, 14_000, Fault::ClockDrift { node, ppm: 100_000 }).done()
        },
    },
    Scenario {
        name: "clock-steps-under-a-hold",
        what: "Clocks jump back and forth by half a second while agents are quarantined and released.",
        expected: Expected::Good,
        seen: &["a hold on an agent was enforced", "a quarantine was released"],
        bounds: Bounds { healed_ms_max: 6_000, ..USUAL },
        build: |seed| {
            let draft = (0..3).fold(PlanBuilder::three(seed), |draft, agent| {
                draft.order(8_000 + u64::from(agent) * 3_000, quarantine(agent, 5_000))
            });
            draft.each(8, 8_000, 2_000, 1_200, |turn| jump(turn % 3 + 1, if turn % 2 == 0 { 500 } else { -500 })).done()
        },
    },
];
