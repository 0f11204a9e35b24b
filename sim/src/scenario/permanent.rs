//! Scenarios in which one link, disk or clock fails and is not repaired while the `availability`,
//! `status` and `first-start` checks run. The checks send their own requests, so the load is light.
//!
//! In this module, "leader" and "follower" refer to the control group. Each of the three nodes is
//! also the preferred leader of a partition.

use rand::RngExt;

use nethical_protocol::ids::GroupId;

use super::builder::{PlanBuilder, cut};
use super::{DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::engine::rng;
use crate::plan::fault::Fault;
use crate::plan::{PERMANENT_MS, Plan};

const CHECKED: &str = "availability was checked during a permanent fault";

/// Builds a plan with three nodes and one permanent fault. `fault` receives the nodes of the control
/// group, with the leader first.
fn with_permanent_fault(seed: u64, fault: fn(&[u64]) -> Fault) -> Plan {
    let builder = PlanBuilder::three_nodes(seed).seconds(36).workload(|workload| {
        workload.clients = 2;
        workload.pause_ms = (100, 300);
    });
    let control = builder.replica_nodes(GroupId::CONTROL);
    builder.fault(8_000, PERMANENT_MS, fault(&control)).build()
}

/// Builds a plan in which a new cluster has one slow disk. Consecutive seeds cycle through 4 to 9
/// nodes, and seed 1 has four.
fn starts_with_slow_disk(seed: u64) -> Plan {
    let nodes = 4 + (seed % 6 + 5) % 6;
    let mut rng = rng::fork(seed, "slow disk");
    let node = rng.random_range(1..=nodes);
    let delay_ms = rng.random_range(150..=200);

    PlanBuilder::new(seed, &vec![0; nodes as usize], nodes as u32)
        .workload(|workload| workload.clients = 3)
        .fault_at_start(26_000, Fault::SlowDisk { node, delay_ms })
        .build()
}

/// The scenarios with permanent faults.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "permanent-cut-at-leader",
        description: "The link between the control group's leader and the leader of a partition stays broken.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::BrokenLink { ends: [nodes[0], nodes[1]] }),
    },
    Scenario {
        name: "permanent-cut-between-followers",
        description: "The link between the two followers of the control group stays broken.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::BrokenLink { ends: [nodes[1], nodes[2]] }),
    },
    Scenario {
        name: "permanent-cut-from-leader",
        description: "All messages from the control group's leader to one follower are lost, but the other direction \
               works.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| cut(&[nodes[0]], &[nodes[1]])),
    },
    Scenario {
        name: "permanent-cut-to-leader",
        description: "All messages from one follower to the control group's leader are lost, but the other direction \
               works.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| cut(&[nodes[1]], &[nodes[0]])),
    },
    Scenario {
        name: "permanent-leader-cannot-receive",
        description: "All messages to the control group's leader are lost, but its own messages arrive.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| cut(&nodes[1..], &[nodes[0]])),
    },
    Scenario {
        name: "permanent-firewall-at-leader",
        description: "No node can connect to the control group's leader, but its own calls succeed.",
        expected: Expected::Pass,
        expected_events: &[CHECKED, "a node detected that its peers cannot connect to it"],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::Firewall { node: nodes[0] }),
    },
    Scenario {
        name: "permanent-firewall-at-follower",
        description: "No node can connect to a follower of the control group, but its own calls succeed.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::Firewall { node: nodes[1] }),
    },
    Scenario {
        name: "permanent-lossy-link",
        description: "65 % of the messages from the control group's leader to one follower are lost.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_permanent_fault(seed, |nodes| Fault::Loss { from: vec![nodes[0]], to: vec![nodes[1]], permille: 650 })
        },
    },
    Scenario {
        name: "permanent-black-hole",
        description: "Messages of more than 1,000 bytes from the control group's leader to one follower are lost.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_permanent_fault(seed, |nodes| Fault::BlackHole {
                from: vec![nodes[0]],
                to: vec![nodes[1]],
                bytes_max: 1_000,
            })
        },
    },
    Scenario {
        name: "permanent-flapping-link",
        description: "The link from the control group's leader to one follower is down for two of every four seconds.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_permanent_fault(seed, |nodes| Fault::Flap {
                from: vec![nodes[0]],
                to: vec![nodes[1]],
                period_ms: 2_000,
            })
        },
    },
    Scenario {
        name: "permanent-hung-leader-disk",
        description: "Disk syncs never return on the control group's leader.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::StalledDisk { node: nodes[0] }),
    },
    Scenario {
        name: "permanent-hung-follower-disk",
        description: "Disk syncs never return on a follower of the control group.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::StalledDisk { node: nodes[1] }),
    },
    Scenario {
        name: "permanent-slow-leader-disk",
        description: "Each disk sync takes two seconds on the control group's leader.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::SlowDisk { node: nodes[0], delay_ms: 2_000 }),
    },
    Scenario {
        name: "permanent-slow-follower-disk",
        description: "Each disk sync takes one second on a follower of the control group.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::SlowDisk { node: nodes[1], delay_ms: 1_000 }),
    },
    Scenario {
        name: "all-disks-become-slow",
        description: "Each disk sync takes 700 ms on all nodes.",
        expected: Expected::Pass,
        expected_events: &[],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let mut builder = PlanBuilder::three_nodes(seed).seconds(42).workload(|workload| workload.clients = 2);
            for node in 1..=3 {
                builder = builder.fault(8_000, 28_000, Fault::SlowDisk { node, delay_ms: 700 });
            }
            builder.build()
        },
    },
    Scenario {
        name: "permanent-full-disk",
        description: "The disk of the control group's leader stays full.",
        expected: Expected::Pass,
        expected_events: &[CHECKED, "a node exited on its own"],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::FullDisk { node: nodes[0] }),
    },
    Scenario {
        name: "permanent-wrong-clock",
        description: "The clock of the control group's leader stays an hour ahead.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::ClockJump { node: nodes[0], by_ms: 3_600_000 }),
    },
    Scenario {
        name: "permanent-clock-behind",
        description: "The clock of the control group's leader stays an hour behind.",
        expected: Expected::Pass,
        expected_events: &[CHECKED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_permanent_fault(seed, |nodes| Fault::ClockJump { node: nodes[0], by_ms: -3_600_000 }),
    },
    Scenario {
        name: "first-start-with-a-slow-disk",
        description: "Four to nine nodes start for the first time while one has syncs of 150 to 200 ms, and all must \
               become ready.",
        expected: Expected::Pass,
        expected_events: &["a cluster first started with a slow disk"],
        bounds: RELAXED_BOUNDS,
        build: starts_with_slow_disk,
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_of_the_control_group_leads_a_partition() {
        let builder = PlanBuilder::three_nodes(1);
        let leaders = [0, 1, 2].map(|partition| builder.leader(partition));

        assert!(builder.replica_nodes(GroupId::CONTROL).iter().all(|node| leaders.contains(node)), "{leaders:?}");
    }
}
