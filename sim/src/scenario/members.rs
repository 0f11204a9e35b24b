//! Scenarios in which nodes join, are drained and leave, while clients send requests and machines
//! fail.

use nethical_protocol::ids::GroupId;

use super::builder::{PlanBuilder, buggify, cut, delay_at, power_loss_at};
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

/// These scenarios are allowed more time to recover, because the replicas of several Raft groups
/// move one after another.
const MOVE_BOUNDS: Bounds = RELAXED_BOUNDS;

/// The `buggify!` paths that only these scenarios enable. The first stalls a leader before it
/// changes the voters, and the second delays purges of the Raft log.
#[cfg(test)]
pub const BUGGIFY_POINTS: [&str; 2] = ["members.stall", "log.delay-purge"];

/// The fault injection point that only these scenarios use. The scrubber reaches it before it reads
/// a segment.
#[cfg(test)]
pub const FAULT_POINTS: [&str; 1] = ["scrub.segment"];

const PARTITION: GroupId = GroupId(GroupId::FIRST_PARTITION);

/// Starts a plan with five nodes and a single partition, [`PARTITION`].
fn one_partition(seed: u64) -> PlanBuilder {
    PlanBuilder::five_nodes(seed).fleet(|fleet| fleet.partitions = 1)
}

/// Returns a node that has no replica of [`PARTITION`] and is outside the leader's region. A move
/// to this node replaces a follower, so the leader stays the same.
fn follower_target(builder: &PlanBuilder) -> u64 {
    // `PlanBuilder::five_nodes` assigns the nodes to three regions in turn.
    let leader = builder.leader(0);
    let mut others = builder.other_nodes(&builder.replica_nodes(PARTITION)).into_iter();
    others.find(|node| node % 3 != leader % 3).expect("the two other nodes are in different regions")
}

/// Returns a fault that delays `node` by up to `wait_ms` whenever it reaches `point`.
fn delay_node_at(node: u64, point: &str, wait_ms: u64) -> Fault {
    Fault::WaitAt { node, point: point.to_owned(), permille: 1_000, wait_ms }
}

fn with_joins(seed: u64, spares: usize) -> PlanBuilder {
    let builder = PlanBuilder::five_nodes(seed).fleet(|fleet| fleet.spares = spares);
    (0..spares as u64).fold(builder, |builder, round| builder.admin_op(7_000 + round * 500, AdminOpKind::Join))
}

/// Builds a plan in which nodes 2 and 3 join a single node. They become desired nodes of every group, but
/// cannot become voters, because they accept no connections. They are then stopped, and node 1 restarts.
fn failed_joins(seed: u64) -> Plan {
    PlanBuilder::new(seed, &[0; 3], 1)
        .fleet(|fleet| fleet.spares = 2)
        .seconds(50)
        .fault(6_000, 8_000, Fault::Firewall { node: 2 })
        .fault(6_000, 8_000, Fault::Firewall { node: 3 })
        .admin_op(7_000, AdminOpKind::Join)
        .admin_op(7_500, AdminOpKind::Join)
        .fault(13_000, 27_000, Fault::Power { nodes: vec![2, 3] })
        .fault(15_000, 500, Fault::Kill { node: 1 })
        .admin_op(22_000, AdminOpKind::ReadAvailable { for_ms: 5_000 })
        .build()
}

/// Builds a plan in which two nodes replace nodes 2 and 3. Node 1 then loses its disk, and none of its seeds
/// exists any more.
fn outlives_its_seeds(seed: u64) -> Plan {
    PlanBuilder::new(seed, &[0; 5], 1)
        .fleet(|fleet| fleet.spares = 2)
        .seconds(50)
        .admin_op(7_000, AdminOpKind::Join)
        .admin_op(7_500, AdminOpKind::Join)
        .admin_op(14_000, AdminOpKind::Leave { node: 2 })
        .admin_op(22_000, AdminOpKind::Leave { node: 3 })
        .fault(38_000, 1_000, Fault::Wipe { node: 1 })
        .build()
}

/// Builds a plan in which a node joins, and machines lose power when they reach the fault injection
/// point `point` during a replica move.
fn power_losses_during_moves(seed: u64, point: &str) -> Plan {
    // There are already enough partitions for every node, so the cluster moves replicas to the new
    // node instead of splitting a partition.
    with_joins(seed, 1)
        .fleet(|fleet| fleet.partitions = 8)
        .repeat_fault(3, 8_000, 5_000, 4_000, |round| power_loss_at(0, point, round as u32 + 1, 700))
        .build()
}

/// Builds a plan in which a leaving node loses power before it has deleted any data. An erasure
/// cannot complete until that node has destroyed its copy of the erased agent's encryption key.
fn crashes_while_leaving(seed: u64) -> Plan {
    let builder = PlanBuilder::five_nodes(seed)
        .fleet(|fleet| fleet.partitions = 1)
        .admin_op(8_000, AdminOpKind::Leave { node: 2 });
    let erase = |builder: PlanBuilder, agent: u32| {
        builder.admin_op(9_500 + u64::from(agent) * 700, AdminOpKind::Erase { agent })
    };
    (0..5).fold(builder, erase).fault(8_000, 8_000, power_loss_at(2, "leave.lost", 1, 9_000)).build()
}

/// Builds a plan in which a node is isolated and declared lost. The control group then elects a new
/// leader, and an administrator revokes API keys that the lost node still has on disk.
fn lost_node_keeps_running(seed: u64) -> Plan {
    let builder = PlanBuilder::lopsided(seed);
    let control = builder.replica_nodes(GroupId::CONTROL);
    let lost = builder.other_nodes(&control)[0];
    let issue_key = |builder: PlanBuilder, round: u64| {
        builder.admin_op(7_000, AdminOpKind::IssueAndRevokeKey { for_ms: 6_600 + round * 600 })
    };
    let builder = (0..5).fold(builder, issue_key).isolate(8_500, 12_000, &[lost]);
    builder
        .admin_op(12_500, AdminOpKind::Forget { node: lost })
        .fault(13_000, 500, Fault::Kill { node: control[0] })
        .build()
}

/// Builds a plan that moves a replica of the only partition to another node. The move starts late
/// enough that the node must copy complete audit segments.
fn manual_move(seed: u64) -> Plan {
    let builder = PlanBuilder::five_nodes(seed)
        .fleet(|fleet| fleet.partitions = 1)
        .workload(|workload| workload.pause_ms = (5, 100));
    let group = GroupId(GroupId::FIRST_PARTITION);
    let to = builder.other_nodes(&builder.replica_nodes(group))[0];
    let start_ms = 17_000;
    let slow_install =
        Fault::WaitAt { node: to, point: "snapshot.install".to_owned(), permille: 1_000, wait_ms: 3_000 };
    let builder =
        builder.knob("copy.part-bytes", 8 * 1024).admin_op(start_ms, AdminOpKind::Move { group: group.0, to });
    let builder = builder.fault(start_ms, 5_000, power_loss_at(to, "copy.part", 12, 700));
    let builder = builder.fault(start_ms, 8_500, power_loss_at(to, "copy.placed", 1, 700));
    let builder = builder.fault(start_ms, 6_000, buggify("copy.other-bytes", 30)).fault(
        start_ms,
        9_000,
        delay_at("copy.part", 60),
    );
    builder.fault(start_ms, 6_000, slow_install).build()
}

/// Builds a plan in which a node joins over high-latency links, so that Raft's joint consensus
/// phases last long. `fault` is injected on each node in turn.
fn faults_in_joint_consensus(seed: u64, fault: impl Fn(u64) -> Fault) -> Plan {
    // Use eight partitions. With fewer, the cluster might split a partition for the new node
    // instead of moving replicas to it, and then no voters would change.
    with_joins(seed, 1)
        .fleet(|fleet| fleet.partitions = 8)
        .region_latency(60)
        .repeat_fault(8, 9_000, 1_900, 1_700, |round| fault(1 + (seed + round) % 5))
        .build()
}

/// Builds a plan that moves a replica of the only partition over a low-bandwidth link, while the
/// leader keeps taking new snapshots.
fn slow_learner(seed: u64) -> Plan {
    let builder = PlanBuilder::five_nodes(seed)
        .fleet(|fleet| fleet.partitions = 1)
        .workload(|workload| workload.pause_ms = (5, 100));
    let group = GroupId(GroupId::FIRST_PARTITION);
    let from = builder.replica_nodes(group);
    let to = builder.other_nodes(&builder.replica_nodes(group))[0];
    let low_bandwidth = Fault::Bandwidth { from, to: vec![to], bytes_per_s: 128 * 1024 };
    builder.admin_op(12_000, AdminOpKind::Move { group: group.0, to }).fault(11_000, 16_000, low_bandwidth).build()
}

/// Builds a plan in which the leader loses its disk before it has promoted a learner. The partition
/// then has a quorum only with the replica that is being moved away.
fn loses_disk_during_move(seed: u64) -> Plan {
    let builder = one_partition(seed);
    let leader = builder.leader(0);
    let to = follower_target(&builder);
    builder
        .admin_op(12_000, AdminOpKind::Move { group: PARTITION.0, to })
        .fault(11_000, 6_000, buggify("members.stall", 1_000))
        .fault(14_000, 500, Fault::Wipe { node: leader })
        .build()
}

/// Builds a plan in which a new replica fetches the audit log quickly, but syncs it slowly.
fn learner_syncs_slowly(seed: u64) -> Plan {
    let builder = one_partition(seed);
    let to = follower_target(&builder);
    let builder = builder.admin_op(14_000, AdminOpKind::Move { group: PARTITION.0, to });
    builder.fault(13_500, 12_000, delay_node_at(to, "seal.before", 8_000)).build()
}

/// Builds a plan in which a learner reports that it is ready to vote, and is then isolated until
/// the leader stops retaining entries for it. When the stalled leader continues, the learner has
/// received a snapshot, but can neither fetch the audit log nor withdraw its report.
fn learner_falls_behind(seed: u64) -> Plan {
    // With little traffic, the learner's lag alone does not prevent the promotion.
    let builder = one_partition(seed).workload(|workload| workload.clients = 2).knob("snapshot.keep-entries", 4);
    let to = follower_target(&builder);
    let others = builder.other_nodes(&[to]);
    builder
        .admin_op(11_500, AdminOpKind::Move { group: PARTITION.0, to })
        .fault(11_000, 13_000, buggify("members.stall", 1_000))
        .fault(11_000, 14_000, buggify("log.delay-purge", 1_000))
        .fault(15_000, 5_000, buggify("snapshot.early", 1_000))
        .fault(15_000, 5_000, cut(&others, &[to]))
        .fault(15_000, 10_500, cut(&[to], &others))
        .build()
}

/// Builds a plan in which a leader stalls before it promotes a learner, and is then isolated. The
/// learner has missed entries that the next leader has purged, so it receives a snapshot. It is
/// still fetching the audit log when the former leader continues.
fn deposed_before_promotion(seed: u64) -> Plan {
    let builder = one_partition(seed).knob("snapshot.keep-entries", 4);
    let leader = builder.leader(0);
    let to = follower_target(&builder);
    // The stall must end within the ten seconds that a leader allows for a change of voters.
    builder
        .admin_op(11_500, AdminOpKind::Move { group: PARTITION.0, to })
        .fault(11_000, 10_000, buggify("members.stall", 1_000))
        .fault(15_000, 4_000, buggify("snapshot.early", 1_000))
        .isolate(15_000, 2_000, &[to])
        .isolate(16_500, 6_000, &[leader])
        .fault(16_500, 5_000, delay_node_at(to, "copy.leaves", 8_000))
        .build()
}

/// Builds a plan in which the round trip between the voters rises above 500 ms just before the
/// leader promotes a learner. The power loss at `members.change` is reported only if the promotion
/// begins while the links are still slow.
fn distant_quorum(seed: u64) -> Plan {
    let builder = one_partition(seed).workload(|workload| workload.clients = 1).fleet(|fleet| {
        fleet.heartbeat_ms = 500;
        fleet.election_ms = (1_500, 2_250);
    });
    let to = follower_target(&builder);
    let voters = builder.replica_nodes(PARTITION);
    builder
        .admin_op(11_500, AdminOpKind::Move { group: PARTITION.0, to })
        .fault(11_000, 5_000, buggify("members.stall", 1_000))
        .fault(15_000, 4_000, Fault::Gray { from: voters.clone(), to: voters, delay_ms: 270 })
        .fault(16_000, 2_000, power_loss_at(0, "members.change", 1, 700))
        .build()
}

/// Builds a plan in which a follower needs a snapshot, and leaves the cluster while it slowly
/// fetches the audit log. Its segment writer continues after the replica has been deleted.
fn leaves_while_fetching(seed: u64) -> Plan {
    let builder = one_partition(seed).seconds(36);
    let node = builder.replica_nodes(PARTITION)[1];
    builder
        .isolate(7_000, 5_000, &[node])
        .fault(11_000, 19_000, buggify("seal.fetch-one", 1_000))
        .fault(11_000, 19_000, delay_node_at(node, "copy.leaves", 1_000))
        .fault(11_000, 19_000, delay_node_at(node, "leave.deleted", 2_000))
        .admin_op(14_000, AdminOpKind::Leave { node })
        .build()
}

/// Builds a plan in which a follower leaves the cluster while its scrubber runs slowly and without
/// a pause. The scrubber reaches the next segment after the replica has been deleted.
fn leaves_while_scrubbing(seed: u64) -> Plan {
    let builder = one_partition(seed).knob("scrub.every-ms", 250);
    let node = builder.replica_nodes(PARTITION)[1];
    // Do not delay the report of the deletion. The node would then delete the replica a second
    // time, which would also remove any repaired segments.
    builder
        .fault(15_000, 12_000, delay_node_at(node, "scrub.segment", 600))
        .admin_op(17_000, AdminOpKind::Leave { node })
        .build()
}

/// Builds a plan in which the leader leaves after the clients have stopped, so that no response
/// corrects the leader hints of the nodes without a replica. These nodes recorded their hints when
/// the leader took over again after a power loss.
fn idle_leader_leaves(seed: u64) -> Plan {
    // With long election timeouts, a call to a silent leader is not abandoned before its deadline.
    let builder = one_partition(seed).fleet(|fleet| fleet.election_ms = (2_000, 3_000));
    let node = builder.leader(0);
    builder
        .fault(10_000, 7_000, Fault::Power { nodes: vec![node] })
        .admin_op(33_000, AdminOpKind::Leave { node })
        .build()
}

/// Builds a plan that repeats a replacement long after it has finished.
fn replaces_twice(seed: u64) -> Plan {
    let replace = || AdminOpKind::Replace { node: 2, with: 5 };
    one_partition(seed).admin_op(8_000, replace()).admin_op(28_000, replace()).build()
}

/// Builds a rolling restart that drains and restarts each node immediately after the previous one.
fn rolling_restart(seed: u64) -> Plan {
    let restart = |builder: PlanBuilder, node: u64| {
        let at_ms = 1_000 + node * 6_500;
        builder.admin_op(at_ms, AdminOpKind::Drain { node, for_ms: 5_800 }).fault(
            at_ms + 4_500,
            500,
            Fault::Kill { node },
        )
    };
    (1..=3).fold(PlanBuilder::three_nodes(seed), restart).build()
}

/// The membership scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "a-node-joins",
        description: "A fifth node joins and receives its share of the partitions, and no record may be lost or \
               duplicated.",
        expected: Expected::Pass,
        expected_events: &[
            "a node was admitted",
            "a partition was placed on other nodes",
            "a node deleted a partition that had moved away",
        ],
        bounds: MOVE_BOUNDS,
        build: |seed| with_joins(seed, 1).build(),
    },
    Scenario {
        name: "one-node-becomes-three",
        description: "A single-node cluster grows to three voters without ever having exactly two.",
        expected: Expected::Pass,
        expected_events: &["a node was admitted", "the voters of a partition were changed"],
        bounds: MOVE_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed).fleet(|fleet| fleet.spares = 2);
            builder.admin_op(7_000, AdminOpKind::Join).admin_op(7_500, AdminOpKind::Join).build()
        },
    },
    Scenario {
        name: "rolling-restart-without-a-drain",
        description: "Each node in turn receives SIGTERM, and transfers its leadership before it stops.",
        expected: Expected::Pass,
        expected_events: &["a leader was asked to stop"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let mut builder = PlanBuilder::three_nodes(seed);
            for node in 1..=3 {
                builder = builder.admin_op(1_000 + node * 7_000, AdminOpKind::Restart { node });
            }
            builder.build()
        },
    },
    Scenario {
        name: "joins-never-finish",
        description: "Two nodes join a single node but accept no connections and stop, and the only voter restarts.",
        expected: Expected::Pass,
        expected_events: &["a node was admitted", "a quorum of voters was a minority of the desired nodes"],
        bounds: MOVE_BOUNDS,
        build: failed_joins,
    },
    Scenario {
        name: "a-node-leaves",
        description: "A leaving node loses power before it has deleted its partitions, and erasures must wait for the \
               deletion.",
        expected: Expected::Pass,
        expected_events: &[
            "leave.lost",
            "an erasure waited for a replica",
            "an erasure completed",
            "a node left",
            "an erasure waited for a former replica",
        ],
        bounds: MOVE_BOUNDS,
        build: crashes_while_leaving,
    },
    Scenario {
        name: "a-node-leaves-while-fetching",
        description: "A node deletes a replica whose audit log it is still fetching, and no file of that replica may \
               remain.",
        expected: Expected::Pass,
        expected_events: &[
            "a leader's snapshot was installed",
            "a node deleted a partition that had moved away",
            "a node left",
            "a segment writer was stopped before its next write",
        ],
        bounds: MOVE_BOUNDS,
        build: leaves_while_fetching,
    },
    Scenario {
        name: "a-node-leaves-while-scrubbing",
        description: "A node deletes a replica in the middle of a scrub, and must not repair the deleted audit \
               segments.",
        expected: Expected::Pass,
        expected_events: &[
            "a node deleted a partition that had moved away",
            "a node left",
            "a replica was stopped during a scrub",
        ],
        bounds: MOVE_BOUNDS,
        build: leaves_while_scrubbing,
    },
    Scenario {
        name: "lost-node-keeps-running",
        description: "An isolated node is declared lost, and must not accept revoked API keys, even though the control \
             group's next leader has never had contact with that node.",
        expected: Expected::Pass,
        expected_events: &["a node was declared lost while it ran", "a key was revoked"],
        bounds: MOVE_BOUNDS,
        build: lost_node_keeps_running,
    },
    Scenario {
        name: "a-node-is-replaced",
        description: "A node joins and takes over the replicas of another node in its region, which then leaves.",
        expected: Expected::Pass,
        expected_events: &["a node was admitted", "a node left"],
        bounds: MOVE_BOUNDS,
        build: |seed| with_joins(seed, 1).admin_op(12_000, AdminOpKind::Replace { node: 2, with: 5 }).build(),
    },
    Scenario {
        name: "an-idle-leader-leaves",
        description: "The leader of an idle partition leaves the cluster, and no node may forward the next requests to \
               it.",
        expected: Expected::Pass,
        expected_events: &["leadership was transferred", "a node left", "a leader hint named a node without a replica"],
        bounds: MOVE_BOUNDS,
        build: idle_leader_leaves,
    },
    Scenario {
        name: "a-replacement-is-repeated",
        description: "A request to replace a node is repeated after the node has left, and must not be refused.",
        expected: Expected::Pass,
        expected_events: &["a node left", "a replacement was repeated"],
        bounds: MOVE_BOUNDS,
        build: replaces_twice,
    },
    Scenario {
        name: "a-node-is-drained",
        description: "A node is drained, loses power, and is then undrained.",
        expected: Expected::Pass,
        expected_events: &["a node was drained"],
        bounds: MOVE_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::five_nodes(seed).admin_op(7_000, AdminOpKind::Drain { node: 1, for_ms: 9_000 });
            builder.fault(12_000, 2_000, Fault::Power { nodes: vec![1] }).build()
        },
    },
    Scenario {
        name: "reads-during-leader-transfers",
        description: "Each node in turn is drained while new leaders are slow to start, and queries must still return \
               every record body.",
        expected: Expected::Pass,
        expected_events: &[
            "a node was drained",
            "leadership was transferred",
            "a query waited over a second for its page",
        ],
        bounds: MOVE_BOUNDS,
        build: |seed| {
            let drain = |builder: PlanBuilder, node: u64| {
                builder.admin_op(1_000 + node * 7_000, AdminOpKind::Drain { node, for_ms: 3_500 })
            };
            (1..=3)
                .fold(PlanBuilder::three_nodes(seed), drain)
                .admin_op(7_500, AdminOpKind::ReadAvailable { for_ms: 22_000 })
                .fault(7_500, 20_000, delay_at("lead.begin", 2_000))
                .build()
        },
    },
    Scenario {
        name: "unsafe-drain-and-removal-refused",
        description: "While one of three nodes is drained, requests to drain the second node and to remove the third \
               must be refused.",
        expected: Expected::Pass,
        expected_events: &["a node was drained", "a membership operation was refused"],
        bounds: MOVE_BOUNDS,
        build: |seed| {
            let drain = |node, for_ms| AdminOpKind::Drain { node, for_ms };
            let builder =
                PlanBuilder::three_nodes(seed).admin_op(7_500, drain(1, 9_000)).admin_op(9_000, drain(2, 3_000));
            builder.admin_op(10_000, AdminOpKind::Leave { node: 3 }).build()
        },
    },
    Scenario {
        name: "manual-partition-move",
        description: "A partition is moved manually, and the target node loses power while it copies audit segments, \
               some of which arrive corrupted.",
        expected: Expected::Pass,
        expected_events: &[
            "a partition was moved manually",
            "an audit segment was copied as a file",
            "the copy of an audit segment was resumed",
            "a copied audit segment was refused",
            "copy.part",
            "copy.placed",
            "a node deleted a partition that had moved away",
            "a change of voters waited for a new replica",
        ],
        bounds: MOVE_BOUNDS,
        build: manual_move,
    },
    Scenario {
        name: "crash-before-a-voter-change",
        description: "Leaders lose power just before they change the voters of a partition.",
        expected: Expected::Pass,
        expected_events: &["members.change"],
        bounds: MOVE_BOUNDS,
        build: |seed| power_losses_during_moves(seed, "members.change"),
    },
    Scenario {
        name: "crash-before-a-move-is-reported",
        description: "Leaders lose power after a quorum has confirmed the new voters, but before they report the \
               change.",
        expected: Expected::Pass,
        expected_events: &["members.confirmed"],
        bounds: MOVE_BOUNDS,
        build: |seed| power_losses_during_moves(seed, "members.confirmed"),
    },
    Scenario {
        name: "crash-during-replica-deletion",
        description: "Nodes lose power while they delete a partition that has moved to other nodes.",
        expected: Expected::Pass,
        expected_events: &["leave.lost"],
        bounds: MOVE_BOUNDS,
        build: |seed| power_losses_during_moves(seed, "leave.lost"),
    },
    Scenario {
        name: "crash-before-a-deletion-report",
        description: "Nodes lose power after they have deleted a partition, but before they report the deletion.",
        expected: Expected::Pass,
        expected_events: &["leave.deleted"],
        bounds: MOVE_BOUNDS,
        build: |seed| power_losses_during_moves(seed, "leave.deleted"),
    },
    Scenario {
        name: "a-wiped-node-outlives-its-seeds",
        description: "A node loses its disk after all of its seeds have been replaced, so the other members must find \
               it.",
        expected: Expected::Pass,
        expected_events: &["a node was found by its cluster", "a lost replica was replaced under a new id"],
        bounds: MOVE_BOUNDS,
        build: outlives_its_seeds,
    },
    Scenario {
        name: "a-new-node-loses-its-disk",
        description: "A new node loses its disk while it copies its first partitions.",
        expected: Expected::Pass,
        expected_events: &["a node was admitted"],
        bounds: MOVE_BOUNDS,
        build: |seed| with_joins(seed, 1).fault(9_500, 1_500, Fault::Wipe { node: 5 }).build(),
    },
    Scenario {
        name: "two-concurrent-node-removals",
        description: "Two of four nodes are asked to leave at the same time, and validation of the second request must \
               take the first into account.",
        expected: Expected::Pass,
        expected_events: &["a node left", "a membership operation was refused"],
        bounds: MOVE_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::five_nodes(seed).fleet(|fleet| fleet.spares = 1);
            builder
                .admin_op(8_000, AdminOpKind::Leave { node: 1 })
                .admin_op(8_000, AdminOpKind::Leave { node: 4 })
                .build()
        },
    },
    Scenario {
        name: "node-removal-is-cancelled",
        description: "A node's removal is cancelled after some of its partitions have started to move, and the node \
               gets its share of partitions back.",
        expected: Expected::Pass,
        expected_events: &["a node removal was cancelled during its moves", "the voters of a partition were changed"],
        bounds: MOVE_BOUNDS,
        build: |seed| {
            PlanBuilder::five_nodes(seed)
                .admin_op(8_000, AdminOpKind::LeaveAndCancel { node: 3, for_ms: 3_000 })
                .build()
        },
    },
    Scenario {
        name: "crashes-while-voters-change",
        description: "Each node in turn loses power while a new node's replicas are promoted to voters.",
        expected: Expected::Pass,
        expected_events: &["the voters of a partition were changed"],
        bounds: MOVE_BOUNDS,
        build: |seed| faults_in_joint_consensus(seed, |node| Fault::Power { nodes: vec![node] }),
    },
    Scenario {
        name: "link-cuts-while-voters-change",
        description: "Each node in turn cannot receive messages while a new node's replicas are promoted to voters.",
        expected: Expected::Pass,
        expected_events: &["the voters of a partition were changed"],
        bounds: MOVE_BOUNDS,
        build: |seed| {
            faults_in_joint_consensus(seed, |node| cut(&PlanBuilder::five_nodes(seed).other_nodes(&[node]), &[node]))
        },
    },
    Scenario {
        name: "disk-replaced-during-a-move",
        description: "The leader loses its disk during a replica move, and the outgoing replica must still provide a \
               quorum.",
        expected: Expected::Pass,
        expected_events: &[
            "a partition was moved manually",
            "a node deleted a partition that had moved away",
            "members.stall",
            "a lost replica was replaced under a new id",
        ],
        bounds: MOVE_BOUNDS,
        build: loses_disk_during_move,
    },
    Scenario {
        name: "a-slow-learner",
        description: "A new replica on a low-bandwidth link catches up under load, because the leader retains the log \
               entries that it needs.",
        expected: Expected::Pass,
        expected_events: &["a partition was moved manually", "the voters of a partition were changed"],
        bounds: MOVE_BOUNDS,
        build: slow_learner,
    },
    Scenario {
        name: "a-learner-syncs-slowly",
        description: "A new replica is slow to sync the audit log that it fetched, and must not become a voter before \
               the sync.",
        expected: Expected::Pass,
        expected_events: &[
            "a leader's snapshot was installed",
            "the voters of a partition were changed",
            "fetched audit records were not yet durable",
        ],
        bounds: MOVE_BOUNDS,
        build: learner_syncs_slowly,
    },
    Scenario {
        name: "a-ready-learner-falls-behind",
        description: "A learner that was ready to vote receives a snapshot while the leader's purge is pending, and \
               must not be promoted on its old report.",
        expected: Expected::Pass,
        expected_events: &[
            "members.stall",
            "log.delay-purge",
            "the voters of a partition were changed",
            "a purge outdated a learner's report",
        ],
        bounds: MOVE_BOUNDS,
        build: learner_falls_behind,
    },
    Scenario {
        name: "a-deposed-leader-has-a-learner",
        description: "A leader is deposed just before it promotes a learner, and must not promote it after the next \
               leader has sent it a snapshot.",
        expected: Expected::Pass,
        expected_events: &[
            "members.stall",
            "the voters of a partition were changed",
            "a deposed leader did not promote a learner",
        ],
        bounds: MOVE_BOUNDS,
        build: deposed_before_promotion,
    },
    Scenario {
        name: "a-move-with-a-distant-quorum",
        description: "A replica moves while the leader's round trip to every other voter exceeds 500 ms, and the \
               learner must still be promoted.",
        expected: Expected::Pass,
        expected_events: &[
            "a partition was moved manually",
            "members.change",
            "the voters of a partition were changed",
        ],
        bounds: MOVE_BOUNDS,
        build: distant_quorum,
    },
    Scenario {
        name: "disk-full-on-a-new-node",
        description: "A new node's disk fills up while it copies its first partitions.",
        expected: Expected::Pass,
        expected_events: &["the voters of a partition were changed"],
        bounds: MOVE_BOUNDS,
        build: |seed| with_joins(seed, 1).fault(9_000, 8_000, Fault::FullDisk { node: 5 }).build(),
    },
    Scenario {
        name: "fast-rolling-restart",
        description: "The nodes are drained and restarted in turn without a pause, and every request must get a \
               response.",
        expected: Expected::Pass,
        expected_events: &["a node was drained"],
        bounds: DEFAULT_BOUNDS,
        build: rolling_restart,
    },
    Scenario {
        name: "leaders-return-home",
        description: "A region loses power for ten seconds, and leadership is then transferred back to its nodes.",
        expected: Expected::Pass,
        expected_events: &["leadership was transferred"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| PlanBuilder::five_nodes(seed).fault(8_000, 10_000, Fault::Power { nodes: vec![1, 4] }).build(),
    },
];
