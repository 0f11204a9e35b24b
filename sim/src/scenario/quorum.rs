//! Scenarios in which many nodes are lost or added, but the Raft groups that matter keep a quorum.

use nethical_protocol::ids::GroupId;
use nethical_protocol::topology::home::SurvivalGoal;

use super::draft::PlanBuilder;
use super::{Expected, LONG, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, PERMANENT_MS, Plan};

/// Reduces the load, because the checks read the state of the nodes directly.
fn light(draft: PlanBuilder) -> PlanBuilder {
    draft.work(|work| {
        work.clients = 2;
        work.pause_ms = (100, 300);
    })
}

/// Builds a plan in which one region has four of six nodes, and fails.
fn largest_region_is_lost(seed: u64) -> Plan {
    let draft = light(PlanBuilder::of(seed, &[0, 1, 2, 0, 0, 0], 3)).seconds(38);
    // The later restart forces elections after the readings of the lost clocks have expired.
    let draft = draft.at(8_000, PERMANENT_MS + 2_000, Fault::Power { nodes: vec![1, 4, 5, 6] });
    draft.at(11_000, 500, Fault::Kill { node: 2 }).done()
}

/// Builds a plan in which both followers of a partition fail, while the control group keeps its quorum.
fn one_partition_is_lost(seed: u64) -> Plan {
    let draft = light(PlanBuilder::five(seed)).seconds(36);
    let nodes = draft.placed(GroupId(GroupId::FIRST_PARTITION))[1..].to_vec();
    draft.at(8_000, PERMANENT_MS, Fault::Power { nodes }).done()
}

/// Builds a plan in which a leader restarts while every sync takes 950 ms.
fn election_on_slow_disks(seed: u64) -> Plan {
    let draft = light(PlanBuilder::three(seed)).seconds(44).fleet(|fleet| {
        fleet.heartbeat_ms = 250;
        fleet.election_ms = (750, 1_200);
    });
    let node = draft.placed(GroupId::CONTROL)[0];
    let draft = draft.each(3, 8_000, 0, 30_000, |turn| Fault::SlowDisk { node: turn + 1, delay_ms: 950 });
    draft.at(14_000, 500, Fault::Kill { node }).done()
}

/// Builds a plan in which a cluster with nodes in two regions gains two nodes in the smaller one.
fn second_region_grows(seed: u64) -> Plan {
    let draft = light(PlanBuilder::of(seed, &[0, 0, 1, 1, 1], 2)).homes().seconds(46).fleet(|fleet| {
        fleet.spares = 2;
        fleet.zones = ["a", "b", "a", "b", "c"].map(str::to_owned).into();
    });
    draft.order(7_000, AdminOpKind::Join).order(12_100, AdminOpKind::Join).done()
}

/// Builds a plan in which a home with three zones is cut off from the control group's majority, and
/// a hold is placed during that time.
fn region_is_cut_off(seed: u64) -> Plan {
    let draft = light(PlanBuilder::of(seed, &[0, 0, 0, 1, 2], 3)).homes().seconds(48).fleet(|fleet| {
        fleet.zones = ["a", "b", "c", "a", "a"].map(str::to_owned).into();
        fleet.homes[0].survive = Some(SurvivalGoal::Zone);
        fleet.revocation_extension_s = 600;
    });
    let draft = draft.work(|work| {
        work.clients = 6;
        work.homes.agents.clear();
    });
    let hold = |draft: PlanBuilder, turn: u64| {
        draft.order(21_000 + turn * 500, AdminOpKind::Stop { for_ms: 12_000, lapses: false })
    };
    (0..3).fold(draft, hold).alone(10_000, 28_000, &[1, 2, 3]).done()
}

/// The scenarios about quorums.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "largest-region-is-lost",
        what: "Four of six nodes fail, but every Raft group keeps a quorum and must elect leaders that decide.",
        expected: Expected::Good,
        seen: &["a minority of the members had a control quorum"],
        bounds: LONG,
        build: largest_region_is_lost,
    },
    Scenario {
        name: "one-partition-loses-its-quorum",
        what: "A partition loses two of its nodes, and the third must stay ready for the other partitions' agents.",
        expected: Expected::Good,
        seen: &[],
        bounds: LONG,
        build: one_partition_is_lost,
    },
    Scenario {
        name: "election-on-slow-disks",
        what: "A leader restarts while each sync takes 950 ms, so elections take longer than their timeout.",
        expected: Expected::Good,
        seen: &["an election timeout was doubled twice"],
        bounds: LONG,
        build: election_on_slow_disks,
    },
    Scenario {
        name: "second-region-grows",
        what: "The second region grows larger than the first, whose home must not come to depend on it.",
        expected: Expected::Good,
        seen: &["survival was compared before and after a node joined"],
        bounds: LONG,
        build: second_region_grows,
    },
    Scenario {
        name: "cut-off-region-keeps-deciding",
        what: "A region with an extended revocation bound is cut off, so a hold must stay pending until it returns.",
        expected: Expected::Good,
        seen: &["a leader decided beyond the default revocation bound"],
        bounds: LONG,
        build: region_is_cut_off,
    },
];
