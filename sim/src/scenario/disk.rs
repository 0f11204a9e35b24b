//! Scenarios in which disks corrupt data, acknowledge syncs without persisting the data, fill up,
//! fail or slow down.

use super::draft::{PlanBuilder, buggify};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;

fn rot(node: u64, file: &str) -> Fault {
    Fault::Rot { node, file: file.to_owned() }
}

fn misdirected(node: u64, file: &str) -> Fault {
    Fault::Misdirected { node, file: file.to_owned() }
}

fn vanished(node: u64, file: &str) -> Fault {
    Fault::Vanished { node, file: file.to_owned() }
}

fn truncated(node: u64, file: &str) -> Fault {
    Fault::Truncated { node, file: file.to_owned() }
}

const MANGLED: &str = "a durable file was mangled";
const FOUND_BY_SCRUB: &str = "the scrubber found a damaged audit segment";
const FOUND_AT_START: &str = "a start found a damaged audit segment";
const REPLICA_REPAIRED: &str = "a damaged replica was repaired";
const REPAIRED: &str = "a damaged audit segment was repaired";

/// The disk scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "rot-in-the-log",
        what: "One node is repeatedly powered off, and each time a bit flips in its write-ahead log.",
        expected: Expected::Good,
        seen: &[MANGLED, "a start found rot in the log", REPLICA_REPAIRED],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).each(7, 8_000, 2_600, 600, |_| rot(2, "wal")).done(),
    },
    Scenario {
        name: "rot-on-every-node",
        what: "All nodes repeatedly lose power together, and each time a bit flips in every write-ahead log.",
        expected: Expected::Good,
        seen: &[MANGLED, REPLICA_REPAIRED, "a damaged log got entries from another replica"],
        bounds: LONG,
        build: |seed| {
            let everywhere = |plan: PlanBuilder, node| plan.each(3, 8_000, 6_000, 600, |_| rot(node, "wal"));
            (1..=3).fold(PlanBuilder::three(seed), everywhere).done()
        },
    },
    Scenario {
        name: "rot-in-most-snapshots",
        what: "Two of three nodes repeatedly lose power together, and each time a bit flips in a snapshot on both.",
        expected: Expected::Good,
        seen: &[MANGLED, REPLICA_REPAIRED, "a damaged replica got the snapshot of another"],
        bounds: LONG,
        build: |seed| {
            let on = |plan: PlanBuilder, node| plan.each(3, 9_000, 6_000, 600, |_| rot(node, "snapshot"));
            (1..=2).fold(PlanBuilder::three(seed), on).done()
        },
    },
    Scenario {
        name: "misdirected-write-in-the-log",
        what: "After a power loss, some sectors of one node's write-ahead log appear at the wrong offset.",
        expected: Expected::Good,
        seen: &[MANGLED, "a start found rot in the log"],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).each(7, 8_000, 2_600, 600, |_| misdirected(1, "wal")).done(),
    },
    Scenario {
        name: "rot-in-the-audit-log",
        what: "Bits flip in one node's audit segments, and the corrupt replica must be distinguished from the intact \
               ones.",
        expected: Expected::Good,
        seen: &[MANGLED],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).each(6, 9_000, 2_700, 600, |_| rot(3, "audit")).done(),
    },
    Scenario {
        name: "misdirected-write-in-the-audit",
        what: "Some sectors of one node's audit segments appear at the wrong offset.",
        expected: Expected::Good,
        seen: &[MANGLED],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).each(11, 9_000, 1_700, 600, |_| misdirected(3, "audit")).done(),
    },
    Scenario {
        name: "rot-in-a-closed-segment",
        what: "Bits repeatedly flip in one node's closed audit segments, which must be detected and repaired from \
               other replicas.",
        expected: Expected::Good,
        seen: &[MANGLED, FOUND_BY_SCRUB, REPAIRED],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).each(6, 9_000, 2_700, 600, |_| rot(3, "segment")).done(),
    },
    Scenario {
        name: "segments-vanish",
        what: "Closed audit segments are deleted from one node, which must start without them and fetch them again.",
        expected: Expected::Good,
        seen: &[MANGLED, FOUND_AT_START, REPAIRED],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).each(6, 9_000, 2_700, 600, |_| vanished(2, "segment")).done(),
    },
    Scenario {
        name: "segments-end-early",
        what: "Each node in turn loses power, and one of its closed audit segments is truncated.",
        expected: Expected::Good,
        seen: &[MANGLED, FOUND_AT_START, REPAIRED],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed).each(6, 9_000, 2_700, 600, |turn| truncated(turn % 3 + 1, "segment")).done()
        },
    },
    Scenario {
        name: "audit-files-vanish",
        what: "Random files of one node's audit trail are deleted, including the open segment and the manifest.",
        expected: Expected::Good,
        seen: &[MANGLED],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).each(6, 9_000, 2_700, 600, |_| vanished(1, "audit")).done(),
    },
    Scenario {
        name: "a-peer-repairs-with-other-bytes",
        what: "Closed audit segments are corrupted or deleted on one node, and much of the repair data that its peers \
               send is corrupt too.",
        expected: Expected::Good,
        seen: &[MANGLED, REPAIRED, "a repair refused another replica's leaves"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .at(8_000, 20_000, buggify("repair.other-bytes", 500))
                .each(
                    6,
                    9_000,
                    2_700,
                    600,
                    |turn| {
                        if turn % 2 == 0 { vanished(3, "segment") } else { rot(3, "segment") }
                    },
                )
                .done()
        },
    },
    Scenario {
        name: "another-clusters-disk",
        what: "A node must refuse to start with a disk from another cluster of the same name, and then rejoins with \
               its own disk.",
        expected: Expected::Good,
        seen: &["a node refused another cluster's disk"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .each(3, 8_000, 6_000, 3_000, |turn| Fault::ForeignDisk { node: turn % 3 + 1 })
                .done()
        },
    },
    Scenario {
        name: "rot-in-a-snapshot",
        what: "Bits flip in one node's snapshots, so the node loses the state that they contained.",
        expected: Expected::Good,
        seen: &[MANGLED, REPLICA_REPAIRED],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).each(3, 9_000, 5_000, 700, |_| rot(1, "snapshot")).done(),
    },
    Scenario {
        name: "snapshots-vanish",
        what: "Snapshots are deleted from one node after it has purged the log entries that they covered.",
        expected: Expected::Good,
        seen: &[MANGLED, "a damaged replica got the snapshot of another"],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).each(3, 9_000, 5_000, 700, |_| vanished(1, "snapshot")).done(),
    },
    Scenario {
        name: "disk-replaced",
        what: "A machine restarts with an empty disk, and its replicas rejoin their Raft groups under new ids.",
        expected: Expected::Good,
        seen: &["a lost replica was replaced under a new id", "a leader's snapshot was installed"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed).knob("snapshot.keep-entries", 0).at(10_000, 3_000, Fault::Wipe { node: 2 }).done()
        },
    },
    Scenario {
        name: "disks-replaced-one-by-one",
        what: "The disks of all three nodes are replaced with empty ones, each after the previous node has recovered.",
        expected: Expected::Good,
        seen: &["a lost replica was replaced under a new id"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .seconds(50)
                .each(3, 8_000, 14_000, 1_000, |turn| Fault::Wipe { node: turn + 1 })
                .done()
        },
    },
    Scenario {
        name: "two-disks-replaced-at-once",
        what: "Two of three disks are replaced simultaneously, and partitions must stop because one replica is not \
               enough to rebuild them.",
        expected: Expected::Stopped,
        seen: &[],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .at(12_000, 1_000, Fault::Wipe { node: 1 })
                .at(12_000, 1_000, Fault::Wipe { node: 2 })
                .done()
        },
    },
    Scenario {
        name: "lying-disk-on-one-node",
        what: "A follower's disk acknowledges syncs without persisting the data, which is then lost in a power \
               failure.",
        expected: Expected::Good,
        seen: &["a replica had lost what it acknowledged", "a lost replica was replaced under a new id"],
        bounds: LONG,
        build: |seed| {
            // Target a node that leads no partition, because only the leader can detect that a
            // replica has lost entries that it acknowledged.
            let draft = PlanBuilder::three(seed).fleet(|fleet| fleet.partitions = 2);
            let leaders = [draft.leader(0), draft.leader(1)];
            let nodes = (1..=3).filter(|node| !leaders.contains(node)).collect();
            draft.at(9_000, 6_000, Fault::LyingDisk { nodes }).done()
        },
    },
    Scenario {
        name: "lying-disks-everywhere",
        what: "All disks acknowledge syncs without persisting the data, and then all machines lose power.",
        expected: Expected::Violation("acknowledged"),
        seen: &[],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).at(12_000, 6_000, Fault::LyingDisk { nodes: vec![1, 2, 3] }).done(),
    },
    Scenario {
        name: "disk-full",
        what: "The disk of each node in turn, including the leaders, is full for three seconds.",
        expected: Expected::Good,
        seen: &["a node ended by itself", "a request needed more than one attempt"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed).each(3, 8_000, 6_000, 3_000, |turn| Fault::FullDisk { node: turn + 1 }).done()
        },
    },
    Scenario {
        name: "syncs-fail",
        what: "Disk syncs fail on each node in turn, and a process must exit after a failed sync.",
        expected: Expected::Good,
        seen: &["a node ended by itself", "a request needed more than one attempt"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed).each(3, 8_000, 6_000, 1_500, |turn| Fault::FailingDisk { node: turn + 1 }).done()
        },
    },
    Scenario {
        name: "slow-disk",
        what: "Disk syncs on one node take 200 ms longer for 14 seconds.",
        expected: Expected::Good,
        seen: &[],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| PlanBuilder::three(seed).at(8_000, 14_000, Fault::SlowDisk { node: 1, delay_ms: 200 }).done(),
    },
    Scenario {
        name: "stalled-disk",
        what: "Disk syncs on one node hang for 20 seconds, and the other nodes must continue without it.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 6_000, ..USUAL },
        build: |seed| PlanBuilder::three(seed).seconds(38).at(8_000, 20_000, Fault::StalledDisk { node: 2 }).done(),
    },
    Scenario {
        name: "stalled-disks-everywhere",
        what: "Disk syncs hang on all nodes for four seconds, during which no write may be acknowledged.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "a decision's outcome was unknown"],
        bounds: Bounds { healed_ms_max: 6_000, ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed).each(3, 10_000, 0, 4_000, |turn| Fault::StalledDisk { node: turn + 1 }).done()
        },
    },
];
