//! Scenarios in which one link, disk or clock fails and is not repaired while the `availability`,
//! `status` and `first-start` checks run. The checks send their own requests, so the load is light.
//!
//! In this module, "leader" and "follower" refer to the control group. Each of the three nodes is
//! also the preferred leader of a partition.

use rand::RngExt;

use nethical_protocol::ids::GroupId;

use super::draft::{PlanBuilder, cut};
use super::{Expected, LONG, Scenario, USUAL};
use crate::engine::rng;
use crate::plan::fault::Fault;
use crate::plan::{PERMANENT_MS, Plan};

const CHECKED: &str = "availability was checked during a permanent fault";

/// Builds a plan with three nodes and one permanent fault. `fault` receives the nodes of the control
/// group, with the leader first.
fn permanent(seed: u64, fault: fn(&[u64]) -> Fault) -> Plan {
    let draft = PlanBuilder::three(seed).seconds(36).work(|work| {
        work.clients = 2;
        work.pause_ms = (100, 300);
    });
    let control = draft.placed(GroupId::CONTROL);
    draft.at(8_000, PERMANENT_MS, fault(&control)).done()
}

/// Builds a plan in which a new cluster has one slow disk. Consecutive seeds cycle through 4 to 9
/// nodes, and seed 1 has four.
fn starts_with_slow_disk(seed: u64) -> Plan {
    let nodes = 4 + (seed % 6 + 5) % 6;
    let mut rng = rng::fork(seed, "slow disk");
    let node = rng.random_range(1..=nodes);
    let delay_ms = rng.random_range(150..=200);

    PlanBuilder::of(seed, &vec![0; nodes as usize], nodes as u32)
        .work(|work| work.clients = 3)
        .during_first_start(26_000, Fault::SlowDisk { node, delay_ms })
        .done()
}

/// The scenarios with permanent faults.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "permanent-cut-at-leader",
        what: "The link between the control group's leader and the leader of a partition stays broken.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::BrokenLink { ends: [nodes[0], nodes[1]] }),
    },
    Scenario {
        name: "permanent-cut-between-followers",
        what: "The link between the two followers of the control group stays broken.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::BrokenLink { ends: [nodes[1], nodes[2]] }),
    },
    Scenario {
        name: "permanent-cut-from-leader",
        what: "All messages from the control group's leader to one follower are lost, but the other direction works.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| cut(&[nodes[0]], &[nodes[1]])),
    },
    Scenario {
        name: "permanent-cut-to-leader",
        what: "All messages from one follower to the control group's leader are lost, but the other direction works.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| cut(&[nodes[1]], &[nodes[0]])),
    },
    Scenario {
        name: "permanent-leader-cannot-receive",
        what: "All messages to the control group's leader are lost, but its own messages arrive.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| cut(&nodes[1..], &[nodes[0]])),
    },
    Scenario {
        name: "permanent-firewall-at-leader",
        what: "No node can connect to the control group's leader, but its own calls succeed.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::Firewall { node: nodes[0] }),
    },
    Scenario {
        name: "permanent-firewall-at-follower",
        what: "No node can connect to a follower of the control group, but its own calls succeed.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::Firewall { node: nodes[1] }),
    },
    Scenario {
        name: "permanent-lossy-link",
        what: "65 % of the messages from the control group's leader to one follower are lost.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::Loss { from: vec![nodes[0]], to: vec![nodes[1]], permille: 650 }),
    },
    Scenario {
        name: "permanent-black-hole",
        what: "Messages of more than 1,000 bytes from the control group's leader to one follower are lost.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| {
            permanent(seed, |nodes| Fault::BlackHole { from: vec![nodes[0]], to: vec![nodes[1]], bytes_max: 1_000 })
        },
    },
    Scenario {
        name: "permanent-flapping-link",
        what: "The link from the control group's leader to one follower is down for two of every four seconds.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| {
            permanent(seed, |nodes| Fault::Flap { from: vec![nodes[0]], to: vec![nodes[1]], period_ms: 2_000 })
        },
    },
    Scenario {
        name: "permanent-hung-leader-disk",
        what: "Disk syncs never return on the control group's leader.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::StalledDisk { node: nodes[0] }),
    },
    Scenario {
        name: "permanent-hung-follower-disk",
        what: "Disk syncs never return on a follower of the control group.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::StalledDisk { node: nodes[1] }),
    },
    Scenario {
        name: "permanent-slow-leader-disk",
        what: "Each disk sync takes two seconds on the control group's leader.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::SlowDisk { node: nodes[0], delay_ms: 2_000 }),
    },
    Scenario {
        name: "permanent-slow-follower-disk",
        what: "Each disk sync takes one second on a follower of the control group.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::SlowDisk { node: nodes[1], delay_ms: 1_000 }),
    },
    Scenario {
        name: "all-disks-become-slow",
        what: "Each disk sync takes 700 ms on all nodes.",
        expected: Expected::Good,
        seen: &[],
        bounds: USUAL,
        build: |seed| {
            let mut draft = PlanBuilder::three(seed).seconds(42).work(|work| work.clients = 2);
            for node in 1..=3 {
                draft = draft.at(8_000, 28_000, Fault::SlowDisk { node, delay_ms: 700 });
            }
            draft.done()
        },
    },
    Scenario {
        name: "permanent-full-disk",
        what: "The disk of the control group's leader stays full.",
        expected: Expected::Good,
        seen: &[CHECKED, "a node exited on its own"],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::FullDisk { node: nodes[0] }),
    },
    Scenario {
        name: "permanent-wrong-clock",
        what: "The clock of the control group's leader stays an hour ahead.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::ClockJump { node: nodes[0], by_ms: 3_600_000 }),
    },
    Scenario {
        name: "permanent-clock-behind",
        what: "The clock of the control group's leader stays an hour behind.",
        expected: Expected::Good,
        seen: &[CHECKED],
        bounds: LONG,
        build: |seed| permanent(seed, |nodes| Fault::ClockJump { node: nodes[0], by_ms: -3_600_000 }),
    },
    Scenario {
        name: "first-start-with-a-slow-disk",
        what: "Four to nine nodes start for the first time while one has syncs of 150 to 200 ms, and all must become \
               ready.",
        expected: Expected::Good,
        seen: &["a cluster first started with a slow disk"],
        bounds: LONG,
        build: starts_with_slow_disk,
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_of_the_control_group_leads_a_partition() {
        let draft = PlanBuilder::three(1);
        let leaders = [0, 1, 2].map(|partition| draft.leader(partition));

        assert!(draft.placed(GroupId::CONTROL).iter().all(|node| leaders.contains(node)), "{leaders:?}");
    }
}
