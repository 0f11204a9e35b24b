//! Scenarios in which nodes join, are drained and leave, while clients send requests and machines
//! fail.

use nethical_protocol::ids::GroupId;

use super::draft::{PlanBuilder, buggify, cut, stop, wait};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

/// These scenarios are allowed more time to recover, because the replicas of several Raft groups
/// move one after another.
const MOVES: Bounds = LONG;

/// The `buggify!` paths that only these scenarios enable. The first stalls a leader before it
/// changes the voters, and the second delays purges of the Raft log.
#[cfg(test)]
pub const BUGGIFIED: [&str; 2] = ["members.stall", "log.delay-purge"];

/// The fault injection point that only these scenarios use. The scrubber reaches it before it reads
/// a segment.
#[cfg(test)]
pub const PLACES: [&str; 1] = ["scrub.segment"];

const PARTITION: GroupId = GroupId(GroupId::FIRST_PARTITION);

/// Starts a plan with five nodes and a single partition, [`PARTITION`].
fn one_partition(seed: u64) -> PlanBuilder {
    PlanBuilder::five(seed).fleet(|fleet| fleet.partitions = 1)
}

/// Returns a node that has no replica of [`PARTITION`] and is outside the leader's region. A move
/// to this node replaces a follower, so the leader stays the same.
fn follower_target(draft: &PlanBuilder) -> u64 {
    // `PlanBuilder::five` assigns the nodes to three regions in turn.
    let leader = draft.leader(0);
    let mut others = draft.others(&draft.placed(PARTITION)).into_iter();
    others.find(|node| node % 3 != leader % 3).expect("the two other nodes are in different regions")
}

/// Returns a fault that delays `node` by up to `wait_ms` whenever it reaches `place`.
fn wait_on(node: u64, place: &str, wait_ms: u64) -> Fault {
    Fault::WaitAt { node, place: place.to_owned(), permille: 1_000, wait_ms }
}

fn joins(seed: u64, spares: usize) -> PlanBuilder {
    let draft = PlanBuilder::five(seed).fleet(|fleet| fleet.spares = spares);
    (0..spares as u64).fold(draft, |draft, turn| draft.order(7_000 + turn * 500, AdminOpKind::Join))
}

/// Builds a plan in which two nodes replace nodes 2 and 3. Node 1 then loses its disk, and none of its seeds
/// exists any more.
fn outlives_its_seeds(seed: u64) -> Plan {
    PlanBuilder::of(seed, &[0; 5], 1)
        .fleet(|fleet| fleet.spares = 2)
        .seconds(50)
        .order(7_000, AdminOpKind::Join)
        .order(7_500, AdminOpKind::Join)
        .order(14_000, AdminOpKind::Leave { node: 2 })
        .order(22_000, AdminOpKind::Leave { node: 3 })
        .at(38_000, 1_000, Fault::Wipe { node: 1 })
        .done()
}

/// Builds a plan in which a node joins, and machines lose power when they reach the fault injection
/// point `place` during a replica move.
fn stops_in_moves(seed: u64, place: &str) -> Plan {
    // There are already enough partitions for every node, so the cluster moves replicas to the new
    // node instead of splitting a partition.
    joins(seed, 1)
        .fleet(|fleet| fleet.partitions = 8)
        .each(3, 8_000, 5_000, 4_000, |turn| stop(0, place, turn as u32 + 1, 700))
        .done()
}

/// Builds a plan in which a leaving node loses power before it has deleted any data. An erasure
/// cannot complete until that node has destroyed its copy of the erased agent's encryption key.
fn leaves_late(seed: u64) -> Plan {
    let draft =
        PlanBuilder::five(seed).fleet(|fleet| fleet.partitions = 1).order(8_000, AdminOpKind::Leave { node: 2 });
    let erase =
        |draft: PlanBuilder, agent: u32| draft.order(9_500 + u64::from(agent) * 700, AdminOpKind::Erase { agent });
    (0..5).fold(draft, erase).at(8_000, 8_000, stop(2, "leave.lost", 1, 9_000)).done()
}

/// Builds a plan in which a node is isolated and declared lost. The control group then elects a new
/// leader, and an administrator revokes API keys that the lost node still has on disk.
fn lives_on(seed: u64) -> Plan {
    let draft = PlanBuilder::lopsided(seed);
    let control = draft.placed(GroupId::CONTROL);
    let lost = draft.others(&control)[0];
    let lend = |draft: PlanBuilder, turn: u64| draft.order(7_000, AdminOpKind::Key { for_ms: 6_600 + turn * 600 });
    let draft = (0..5).fold(draft, lend).alone(8_500, 12_000, &[lost]);
    draft.order(12_500, AdminOpKind::Forget { node: lost }).at(13_000, 500, Fault::Kill { node: control[0] }).done()
}

/// Builds a plan that moves a replica of the only partition to another node. The move starts late
/// enough that the node must copy complete audit segments.
fn moves_by_hand(seed: u64) -> Plan {
    let draft = PlanBuilder::five(seed).fleet(|fleet| fleet.partitions = 1).work(|work| work.pause_ms = (5, 100));
    let group = GroupId(GroupId::FIRST_PARTITION);
    let to = draft.others(&draft.placed(group))[0];
    let begun_ms = 17_000;
    let install = Fault::WaitAt { node: to, place: "snapshot.install".to_owned(), permille: 1_000, wait_ms: 3_000 };
    let draft = draft.knob("copy.part-bytes", 8 * 1024).order(begun_ms, AdminOpKind::Move { group: group.0, to });
    let draft = draft.at(begun_ms, 5_000, stop(to, "copy.part", 12, 700));
    let draft = draft.at(begun_ms, 8_500, stop(to, "copy.placed", 1, 700));
    let draft = draft.at(begun_ms, 6_000, buggify("copy.other-bytes", 30)).at(begun_ms, 9_000, wait("copy.part", 60));
    draft.at(begun_ms, 6_000, install).done()
}

/// Builds a plan in which a node joins over high-latency links, so that Raft's joint consensus
/// phases last long. `fault` is injected on each node in turn.
fn in_joint(seed: u64, fault: impl Fn(u64) -> Fault) -> Plan {
    // Use eight partitions. With fewer, the cluster might split a partition for the new node
    // instead of moving replicas to it, and then no voters would change.
    joins(seed, 1)
        .fleet(|fleet| fleet.partitions = 8)
        .region_latency(60)
        .each(8, 9_000, 1_900, 1_700, |turn| fault(1 + (seed + turn) % 5))
        .done()
}

/// Builds a plan that moves a replica of the only partition over a low-bandwidth link, while the
/// leader keeps taking new snapshots.
fn learns_slowly(seed: u64) -> Plan {
    let draft = PlanBuilder::five(seed).fleet(|fleet| fleet.partitions = 1).work(|work| work.pause_ms = (5, 100));
    let group = GroupId(GroupId::FIRST_PARTITION);
    let from = draft.placed(group);
    let to = draft.others(&draft.placed(group))[0];
    let narrow = Fault::Bandwidth { from, to: vec![to], bytes_per_s: 128 * 1024 };
    draft.order(12_000, AdminOpKind::Move { group: group.0, to }).at(11_000, 16_000, narrow).done()
}

/// Builds a plan in which the leader loses its disk before it has promoted a learner. The partition
/// then has a quorum only with the replica that is being moved away.
fn loses_disk_during_move(seed: u64) -> Plan {
    let draft = one_partition(seed);
    let leader = draft.leader(0);
    let to = follower_target(&draft);
    draft
        .order(12_000, AdminOpKind::Move { group: PARTITION.0, to })
        .at(11_000, 6_000, buggify("members.stall", 1_000))
        .at(14_000, 500, Fault::Wipe { node: leader })
        .done()
}

/// Builds a plan in which a new replica fetches the audit log quickly, but syncs it slowly.
fn syncs_slowly(seed: u64) -> Plan {
    let draft = one_partition(seed);
    let to = follower_target(&draft);
    let draft = draft.order(14_000, AdminOpKind::Move { group: PARTITION.0, to });
    draft.at(13_500, 12_000, wait_on(to, "seal.before", 8_000)).done()
}

/// Builds a plan in which a learner reports that it is ready to vote, and is then isolated until
/// the leader stops retaining entries for it. When the stalled leader continues, the learner has
/// received a snapshot, but can neither fetch the audit log nor withdraw its report.
fn falls_behind(seed: u64) -> Plan {
    // With little traffic, the learner's lag alone does not prevent the promotion.
    let draft = one_partition(seed).work(|work| work.clients = 2).knob("snapshot.keep-entries", 4);
    let to = follower_target(&draft);
    let others = draft.others(&[to]);
    draft
        .order(11_500, AdminOpKind::Move { group: PARTITION.0, to })
        .at(11_000, 13_000, buggify("members.stall", 1_000))
        .at(11_000, 14_000, buggify("log.delay-purge", 1_000))
        .at(15_000, 5_000, buggify("snapshot.early", 1_000))
        .at(15_000, 5_000, cut(&others, &[to]))
        .at(15_000, 10_500, cut(&[to], &others))
        .done()
}

/// Builds a plan in which a leader stalls before it promotes a learner, and is then isolated. The
/// learner has missed entries that the next leader has purged, so it receives a snapshot. It is
/// still fetching the audit log when the former leader continues.
fn deposed_before_promotion(seed: u64) -> Plan {
    let draft = one_partition(seed).knob("snapshot.keep-entries", 4);
    let leader = draft.leader(0);
    let to = follower_target(&draft);
    // The stall must end within the ten seconds that a leader allows for a change of voters.
    draft
        .order(11_500, AdminOpKind::Move { group: PARTITION.0, to })
        .at(11_000, 10_000, buggify("members.stall", 1_000))
        .at(15_000, 4_000, buggify("snapshot.early", 1_000))
        .alone(15_000, 2_000, &[to])
        .alone(16_500, 6_000, &[leader])
        .at(16_500, 5_000, wait_on(to, "copy.leaves", 8_000))
        .done()
}

/// Builds a plan in which the round trip between the voters rises above 500 ms just before the
/// leader promotes a learner. The power loss at `members.change` is reported only if the promotion
/// begins while the links are still slow.
fn distant_quorum(seed: u64) -> Plan {
    let draft = one_partition(seed).work(|work| work.clients = 1).fleet(|fleet| {
        fleet.heartbeat_ms = 500;
        fleet.election_ms = (1_500, 2_250);
    });
    let to = follower_target(&draft);
    let voters = draft.placed(PARTITION);
    draft
        .order(11_500, AdminOpKind::Move { group: PARTITION.0, to })
        .at(11_000, 5_000, buggify("members.stall", 1_000))
        .at(15_000, 4_000, Fault::Gray { from: voters.clone(), to: voters, delay_ms: 270 })
        .at(16_000, 2_000, stop(0, "members.change", 1, 700))
        .done()
}

/// Builds a plan in which a follower needs a snapshot, and leaves the cluster while it slowly
/// fetches the audit log. Its segment writer continues after the replica has been deleted.
fn leaves_while_fetching(seed: u64) -> Plan {
    let draft = one_partition(seed).seconds(36);
    let node = draft.placed(PARTITION)[1];
    draft
        .alone(7_000, 5_000, &[node])
        .at(11_000, 19_000, buggify("seal.fetch-one", 1_000))
        .at(11_000, 19_000, wait_on(node, "copy.leaves", 1_000))
        .at(11_000, 19_000, wait_on(node, "leave.deleted", 2_000))
        .order(14_000, AdminOpKind::Leave { node })
        .done()
}

/// Builds a plan in which a follower leaves the cluster while its scrubber runs slowly and without
/// a pause. The scrubber reaches the next segment after the replica has been deleted.
fn leaves_while_scrubbing(seed: u64) -> Plan {
    let draft = one_partition(seed).knob("scrub.every-ms", 250);
    let node = draft.placed(PARTITION)[1];
    // Do not delay the report of the deletion. The node would then delete the replica a second
    // time, which would also remove any repaired segments.
    draft.at(15_000, 12_000, wait_on(node, "scrub.segment", 600)).order(17_000, AdminOpKind::Leave { node }).done()
}

/// Builds a plan in which the leader leaves after the clients have stopped, so that no response
/// corrects the leader hints of the nodes without a replica. These nodes recorded their hints when
/// the leader took over again after a power loss.
fn idle_leader_leaves(seed: u64) -> Plan {
    // With long election timeouts, a call to a silent leader is not abandoned before its deadline.
    let draft = one_partition(seed).fleet(|fleet| fleet.election_ms = (2_000, 3_000));
    let node = draft.leader(0);
    draft.at(10_000, 7_000, Fault::Power { nodes: vec![node] }).order(33_000, AdminOpKind::Leave { node }).done()
}

/// Builds a plan that repeats a replacement long after it has finished.
fn replaces_twice(seed: u64) -> Plan {
    let replace = || AdminOpKind::Replace { node: 2, with: 5 };
    one_partition(seed).order(8_000, replace()).order(28_000, replace()).done()
}

/// Builds a rolling restart that drains and restarts each node immediately after the previous one.
fn rolls(seed: u64) -> Plan {
    let restart = |draft: PlanBuilder, node: u64| {
        let at_ms = 1_000 + node * 6_500;
        draft.order(at_ms, AdminOpKind::Drain { node, for_ms: 5_800 }).at(at_ms + 4_500, 500, Fault::Kill { node })
    };
    (1..=3).fold(PlanBuilder::three(seed), restart).done()
}

/// The membership scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "a-node-joins",
        what: "A fifth node joins and receives its share of the partitions, and no record may be lost or duplicated.",
        expected: Expected::Good,
        seen: &[
            "a node was admitted",
            "a partition was placed on other nodes",
            "a node deleted a partition that had moved away",
        ],
        bounds: MOVES,
        build: |seed| joins(seed, 1).done(),
    },
    Scenario {
        name: "one-node-becomes-three",
        what: "A single-node cluster grows to three voters without ever having exactly two.",
        expected: Expected::Good,
        seen: &["a node was admitted", "the voters of a partition were changed"],
        bounds: MOVES,
        build: |seed| {
            let draft = PlanBuilder::three(seed).fleet(|fleet| fleet.spares = 2);
            draft.order(7_000, AdminOpKind::Join).order(7_500, AdminOpKind::Join).done()
        },
    },
    Scenario {
        name: "a-node-leaves",
        what: "A leaving node loses power before it has deleted its partitions, and erasures must wait for the \
               deletion.",
        expected: Expected::Good,
        seen: &["leave.lost", "an erasure waited for a replica", "an erasure completed", "a node left"],
        bounds: MOVES,
        build: leaves_late,
    },
    Scenario {
        name: "a-node-leaves-while-fetching",
        what: "A node deletes a replica whose audit log it is still fetching, and no file of that replica may \
               remain.",
        expected: Expected::Good,
        seen: &["a leader's snapshot was installed", "a node deleted a partition that had moved away", "a node left"],
        bounds: MOVES,
        build: leaves_while_fetching,
    },
    Scenario {
        name: "a-node-leaves-while-scrubbing",
        what: "A node deletes a replica in the middle of a scrub, and must not repair the deleted audit segments.",
        expected: Expected::Good,
        seen: &["a node deleted a partition that had moved away", "a node left"],
        bounds: MOVES,
        build: leaves_while_scrubbing,
    },
    Scenario {
        name: "lost-node-keeps-running",
        what: "An isolated node is declared lost, and must not accept revoked API keys, even though the control \
             group's next leader has never had contact with that node.",
        expected: Expected::Good,
        seen: &["a node was declared lost while it ran", "a key was revoked"],
        bounds: MOVES,
        build: lives_on,
    },
    Scenario {
        name: "a-node-is-replaced",
        what: "A node joins and takes over the replicas of another node in its region, which then leaves.",
        expected: Expected::Good,
        seen: &["a node was admitted", "a node left"],
        bounds: MOVES,
        build: |seed| joins(seed, 1).order(12_000, AdminOpKind::Replace { node: 2, with: 5 }).done(),
    },
    Scenario {
        name: "an-idle-leader-leaves",
        what: "The leader of an idle partition leaves the cluster, and no node may forward the next requests to it.",
        expected: Expected::Good,
        seen: &["leadership was transferred", "a node left"],
        bounds: MOVES,
        build: idle_leader_leaves,
    },
    Scenario {
        name: "a-replacement-is-repeated",
        what: "A request to replace a node is repeated after the node has left, and must not be refused.",
        expected: Expected::Good,
        seen: &["a node left", "a replacement was repeated"],
        bounds: MOVES,
        build: replaces_twice,
    },
    Scenario {
        name: "a-node-is-drained",
        what: "A node is drained, loses power, and is then undrained.",
        expected: Expected::Good,
        seen: &["a node was drained"],
        bounds: MOVES,
        build: |seed| {
            let draft = PlanBuilder::five(seed).order(7_000, AdminOpKind::Drain { node: 1, for_ms: 9_000 });
            draft.at(12_000, 2_000, Fault::Power { nodes: vec![1] }).done()
        },
    },
    Scenario {
        name: "reads-during-leader-transfers",
        what: "Each node in turn is drained while new leaders are slow to start, and queries must still return every \
               record body.",
        expected: Expected::Good,
        seen: &["a node was drained", "leadership was transferred"],
        bounds: MOVES,
        build: |seed| {
            let drain = |draft: PlanBuilder, node: u64| {
                draft.order(1_000 + node * 7_000, AdminOpKind::Drain { node, for_ms: 3_500 })
            };
            (1..=3)
                .fold(PlanBuilder::three(seed), drain)
                .order(7_500, AdminOpKind::ReadAvailable { for_ms: 22_000 })
                .at(7_500, 20_000, wait("lead.begin", 2_000))
                .done()
        },
    },
    Scenario {
        name: "unsafe-drain-and-removal-refused",
        what: "While one of three nodes is drained, requests to drain the second node and to remove the third must be \
               refused.",
        expected: Expected::Good,
        seen: &["a node was drained", "a membership operation was refused"],
        bounds: MOVES,
        build: |seed| {
            let drain = |node, for_ms| AdminOpKind::Drain { node, for_ms };
            let draft = PlanBuilder::three(seed).order(7_500, drain(1, 9_000)).order(9_000, drain(2, 3_000));
            draft.order(10_000, AdminOpKind::Leave { node: 3 }).done()
        },
    },
    Scenario {
        name: "manual-partition-move",
        what: "A partition is moved manually, and the target node loses power while it copies audit segments, some of \
               which arrive corrupted.",
        expected: Expected::Good,
        seen: &[
            "a partition was moved manually",
            "an audit segment was copied as a file",
            "the copy of an audit segment was resumed",
            "a copied audit segment was refused",
            "copy.part",
            "copy.placed",
            "a node deleted a partition that had moved away",
        ],
        bounds: MOVES,
        build: moves_by_hand,
    },
    Scenario {
        name: "crash-before-a-voter-change",
        what: "Leaders lose power just before they change the voters of a partition.",
        expected: Expected::Good,
        seen: &["members.change"],
        bounds: MOVES,
        build: |seed| stops_in_moves(seed, "members.change"),
    },
    Scenario {
        name: "crash-before-a-move-is-reported",
        what: "Leaders lose power after a quorum has confirmed the new voters, but before they report the change.",
        expected: Expected::Good,
        seen: &["members.confirmed"],
        bounds: MOVES,
        build: |seed| stops_in_moves(seed, "members.confirmed"),
    },
    Scenario {
        name: "crash-during-replica-deletion",
        what: "Nodes lose power while they delete a partition that has moved to other nodes.",
        expected: Expected::Good,
        seen: &["leave.lost"],
        bounds: MOVES,
        build: |seed| stops_in_moves(seed, "leave.lost"),
    },
    Scenario {
        name: "crash-before-a-deletion-report",
        what: "Nodes lose power after they have deleted a partition, but before they report the deletion.",
        expected: Expected::Good,
        seen: &["leave.deleted"],
        bounds: MOVES,
        build: |seed| stops_in_moves(seed, "leave.deleted"),
    },
    Scenario {
        name: "a-wiped-node-outlives-its-seeds",
        what: "A node loses its disk after all of its seeds have been replaced, so the other members must find it.",
        expected: Expected::Good,
        seen: &["a node was found by its cluster", "a lost replica was replaced under a new id"],
        bounds: MOVES,
        build: outlives_its_seeds,
    },
    Scenario {
        name: "a-new-node-loses-its-disk",
        what: "A new node loses its disk while it copies its first partitions.",
        expected: Expected::Good,
        seen: &["a node was admitted"],
        bounds: MOVES,
        build: |seed| joins(seed, 1).at(9_500, 1_500, Fault::Wipe { node: 5 }).done(),
    },
    Scenario {
        name: "two-concurrent-node-removals",
        what: "Two of four nodes are asked to leave at the same time, and validation of the second request must take \
               the first into account.",
        expected: Expected::Good,
        seen: &["a node left", "a membership operation was refused"],
        bounds: MOVES,
        build: |seed| {
            let draft = PlanBuilder::five(seed).fleet(|fleet| fleet.spares = 1);
            draft.order(8_000, AdminOpKind::Leave { node: 1 }).order(8_000, AdminOpKind::Leave { node: 4 }).done()
        },
    },
    Scenario {
        name: "node-removal-is-cancelled",
        what: "A node's removal is cancelled after some of its partitions have started to move, and the node gets its \
               share of partitions back.",
        expected: Expected::Good,
        seen: &["a node removal was cancelled during its moves", "the voters of a partition were changed"],
        bounds: MOVES,
        build: |seed| PlanBuilder::five(seed).order(8_000, AdminOpKind::Waver { node: 3, for_ms: 3_000 }).done(),
    },
    Scenario {
        name: "crashes-while-voters-change",
        what: "Each node in turn loses power while a new node's replicas are promoted to voters.",
        expected: Expected::Good,
        seen: &["the voters of a partition were changed"],
        bounds: MOVES,
        build: |seed| in_joint(seed, |node| Fault::Power { nodes: vec![node] }),
    },
    Scenario {
        name: "link-cuts-while-voters-change",
        what: "Each node in turn cannot receive messages while a new node's replicas are promoted to voters.",
        expected: Expected::Good,
        seen: &["the voters of a partition were changed"],
        bounds: MOVES,
        build: |seed| in_joint(seed, |node| cut(&PlanBuilder::five(seed).others(&[node]), &[node])),
    },
    Scenario {
        name: "disk-replaced-during-a-move",
        what: "The leader loses its disk during a replica move, and the outgoing replica must still provide a quorum.",
        expected: Expected::Good,
        seen: &["a partition was moved manually", "a node deleted a partition that had moved away"],
        bounds: MOVES,
        build: loses_disk_during_move,
    },
    Scenario {
        name: "a-slow-learner",
        what: "A new replica on a low-bandwidth link catches up under load, because the leader retains the log entries \
               that it needs.",
        expected: Expected::Good,
        seen: &["a partition was moved manually", "the voters of a partition were changed"],
        bounds: MOVES,
        build: learns_slowly,
    },
    Scenario {
        name: "a-learner-syncs-slowly",
        what: "A new replica is slow to sync the audit log that it fetched, and must not become a voter before the \
               sync.",
        expected: Expected::Good,
        seen: &["a leader's snapshot was installed", "the voters of a partition were changed"],
        bounds: MOVES,
        build: syncs_slowly,
    },
    Scenario {
        name: "a-ready-learner-falls-behind",
        what: "A learner that was ready to vote receives a snapshot while the leader's purge is pending, and must \
               not be promoted on its old report.",
        expected: Expected::Good,
        seen: &["members.stall", "log.delay-purge", "the voters of a partition were changed"],
        bounds: MOVES,
        build: falls_behind,
    },
    Scenario {
        name: "a-deposed-leader-has-a-learner",
        what: "A leader is deposed just before it promotes a learner, and must not promote it after the next leader \
               has sent it a snapshot.",
        expected: Expected::Good,
        seen: &["members.stall", "the voters of a partition were changed"],
        bounds: MOVES,
        build: deposed_before_promotion,
    },
    Scenario {
        name: "a-move-with-a-distant-quorum",
        what: "A replica moves while the leader's round trip to every other voter exceeds 500 ms, and the learner \
               must still be promoted.",
        expected: Expected::Good,
        seen: &["a partition was moved manually", "members.change", "the voters of a partition were changed"],
        bounds: MOVES,
        build: distant_quorum,
    },
    Scenario {
        name: "disk-full-on-a-new-node",
        what: "A new node's disk fills up while it copies its first partitions.",
        expected: Expected::Good,
        seen: &["the voters of a partition were changed"],
        bounds: MOVES,
        build: |seed| joins(seed, 1).at(9_000, 8_000, Fault::FullDisk { node: 5 }).done(),
    },
    Scenario {
        name: "fast-rolling-restart",
        what: "The nodes are drained and restarted in turn without a pause, and every request must get a response.",
        expected: Expected::Good,
        seen: &["a node was drained"],
        bounds: USUAL,
        build: rolls,
    },
    Scenario {
        name: "leaders-return-home",
        what: "A region loses power for ten seconds, and leadership is then transferred back to its nodes.",
        expected: Expected::Good,
        seen: &["leadership was transferred"],
        bounds: USUAL,
        build: |seed| PlanBuilder::five(seed).at(8_000, 10_000, Fault::Power { nodes: vec![1, 4] }).done(),
    },
];
