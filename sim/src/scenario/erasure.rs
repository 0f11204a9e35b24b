//! Scenarios in which an agent's audit records are erased. Leaders lose power at each step of an
//! erasure, replicas are down, and disks are lost.

use nethical_protocol::ids::GroupId;

use super::builder::{PlanBuilder, cut, delay_at, power_loss_at};
use super::{Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

const ERASED: &str = "a subject's key was erased";
const ERASURE_COMPLETED: &str = "an erasure completed";
const DESTROYED: &str = "a key-encryption key was destroyed";

/// Fault injection points that only these scenarios use.
///
/// - `ring.received`: a node has received a new key-encryption key, and has not stored it yet.
/// - `ring.fetched`: a replica has fetched and stored a key-encryption key that it lacked.
/// - `topology.poll`: a node is about to ask the control group or its peers for changes.
#[cfg(test)]
pub const FAULT_POINTS: [&str; 3] = ["ring.received", "ring.fetched", "topology.poll"];

/// The erasure scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crash-at-each-erasure-step",
        description: "Machines lose power when a key-encryption key is created, distributed, used and destroyed.",
        expected: Expected::Pass,
        expected_events: &[ERASED, ERASURE_COMPLETED, DESTROYED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let points = ["ring.made", "ring.held", "ring.rewrapped", "ring.destroyed"];
            let builder = with_erasures(PlanBuilder::three_nodes(seed));
            let power_losses = (1..=3).flat_map(|node| points.map(|point| power_loss_at(node, point, 1, 900)));
            power_losses
                .enumerate()
                .fold(builder, |builder, (round, power_loss)| {
                    builder.fault(7_500 + round as u64 * 900, 10_000, power_loss)
                })
                .build()
        },
    },
    Scenario {
        name: "erasure-waits-for-down-replicas",
        description: "Each replica in turn is down while agents are erased, and no erasure may be reported as complete \
               during that time.",
        expected: Expected::Pass,
        expected_events: &[ERASED, ERASURE_COMPLETED, "an erasure waited for a replica"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = with_erasures(PlanBuilder::three_nodes(seed));
            (0..3)
                .fold(builder, |builder, round| {
                    builder.fault(7_600 + round * 5_000, 3_500, Fault::Kill { node: round + 1 })
                })
                .build()
        },
    },
    Scenario {
        name: "erased-key-arrives-late",
        description: "Copies of a key-encryption key are delayed until an erasure has destroyed that key, and no node \
               may store them.",
        expected: Expected::Pass,
        expected_events: &[ERASED, ERASURE_COMPLETED, DESTROYED, "an outdated key-encryption key was refused"],
        bounds: RELAXED_BOUNDS,
        build: key_arrives_late,
    },
    Scenario {
        name: "erasure-with-a-stale-topology",
        description: "A new replica loses power after it has fetched the key-encryption key, and a leader with an \
               outdated topology must not complete an erasure without that replica.",
        expected: Expected::Pass,
        expected_events: &[
            ERASED,
            ERASURE_COMPLETED,
            "ring.fetched",
            "an erasure waited for a replica",
            "an erasure waited for the leader's topology",
        ],
        bounds: RELAXED_BOUNDS,
        build: stale_leader,
    },
    Scenario {
        name: "disk-loss-during-erasure",
        description: "A node loses its disk while agents are erased, and must fetch its key-encryption keys from other \
               replicas.",
        expected: Expected::Pass,
        expected_events: &[ERASED, ERASURE_COMPLETED, "a replica fetched a key-encryption key that it lacked"],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_erasures(PlanBuilder::five_nodes(seed)).fault(9_000, 3_000, Fault::Wipe { node: 2 }).build(),
    },
];

/// Erases three agents, one of them twice.
fn with_erasures(builder: PlanBuilder) -> PlanBuilder {
    let erasures = [(8_000, 0), (11_000, 1), (14_000, 0), (17_000, 2)];
    erasures.into_iter().fold(builder, |builder, (at_ms, agent)| builder.admin_op(at_ms, AdminOpKind::Erase { agent }))
}

/// Starts a plan with five nodes and one partition. Also returns a node that has no replica of the
/// partition and does not lead the control group.
fn one_partition(seed: u64) -> (PlanBuilder, u64) {
    let builder = PlanBuilder::five_nodes(seed).fleet(|fleet| fleet.partitions = 1);
    let mut excluded = builder.replica_nodes(GroupId(GroupId::FIRST_PARTITION));
    excluded.push(builder.replica_nodes(GroupId::CONTROL)[0]);
    let other = builder.other_nodes(&excluded)[0];
    (builder, other)
}

/// Builds a plan in which one erasure creates a key-encryption key and a second erasure destroys
/// it, while the leader's first attempts to distribute that key are still delayed.
fn key_arrives_late(seed: u64) -> Plan {
    let (builder, other) = one_partition(seed);
    // The disks are checked once, when the erasure is reported as complete. A slow node delays that
    // report until the copies have arrived.
    let slow = Fault::Gray { from: vec![other], to: builder.other_nodes(&[other]), delay_ms: 2_500 };
    builder
        .fault(7_500, 3_500, delay_at("ring.received", 16_000))
        .admin_op(8_000, AdminOpKind::Erase { agent: 0 })
        .fault(13_500, 11_000, slow)
        .admin_op(14_000, AdminOpKind::Erase { agent: 1 })
        // Each copy has its own random delay, so duplicates make a late arrival more likely.
        .fault(7_500, 3_500, Fault::Duplicate { permille: 1_000 })
        .build()
}

/// Builds a plan in which a follower misses the start of a replica move, and becomes the leader
/// while an erasure is waiting for the new replica.
fn stale_leader(seed: u64) -> Plan {
    let (builder, new_replica) = one_partition(seed);
    let group = GroupId(GroupId::FIRST_PARTITION);
    let replicas = builder.replica_nodes(group);
    let leader = replicas[0];
    let control_leader = builder.replica_nodes(GroupId::CONTROL)[0];
    let (stale, informed) =
        if replicas[1] == control_leader { (replicas[2], replicas[1]) } else { (replicas[1], replicas[2]) };
    let delay = |node, point: &str, wait_ms| Fault::WaitAt { node, point: point.to_owned(), permille: 1_000, wait_ms };

    // The follower receives no topology until it is restarted. Each delay is random, so the limit
    // is a whole day to make a short delay unlikely.
    let builder = builder.seconds(40).fault(7_500, 15_000, delay(stale, "topology.poll", 86_400_000));
    let builder = builder.fault(24_000, 500, Fault::Kill { node: stale });

    // The new replica loses power before it has the audit log, so it does not become a voter.
    let builder = builder.admin_op(9_000, AdminOpKind::Move { group: group.0, to: new_replica });
    let builder = builder.fault(8_500, 6_000, delay(new_replica, "copy.leaves", 3_000));
    let builder = builder.fault(8_500, 6_000, power_loss_at(new_replica, "ring.fetched", 1, 19_000));

    // The other follower misses the leader's last entries, so it cannot win the election.
    let builder = builder.admin_op(13_000, AdminOpKind::Erase { agent: 0 });
    builder.fault(16_500, 1_000, cut(&[leader], &[informed])).fault(17_000, 2_500, Fault::Kill { node: leader }).build()
}
