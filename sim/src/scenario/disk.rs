//! Scenarios in which disks corrupt data, acknowledge syncs without persisting the data, fill up,
//! fail or slow down.

use super::builder::{PlanBuilder, buggify};
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

/// Fault injection points in the startup of a node. Generated plans do not use them.
#[cfg(test)]
pub const FAULT_POINTS: [&str; 2] = ["partition.start", "bootstrap.save"];

fn bit_rot(node: u64, file: &str) -> Fault {
    Fault::BitRot { node, file: file.to_owned() }
}

fn live_bit_rot(node: u64, file: &str) -> Fault {
    Fault::LiveBitRot { node, file: file.to_owned() }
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

fn power_loss(node: u64) -> Fault {
    Fault::Power { nodes: vec![node] }
}

/// Returns a fault that blocks any task of `node` that reaches the fault injection point `point`.
/// The delay is so long that the task almost always stays blocked until the node restarts.
fn hang_at(node: u64, point: &str) -> Fault {
    Fault::WaitAt { node, point: point.to_owned(), permille: 1_000, wait_ms: 3_600_000 }
}

/// Delays the next sync of the write-ahead log of `node` by `delay_ms`. Syncs that start more than
/// 200 ms after `at_ms` are not delayed, so they can fail while the log is still waiting.
fn delay_log_sync(builder: PlanBuilder, node: u64, at_ms: u64, delay_ms: u64) -> PlanBuilder {
    builder.fault(at_ms, 200, Fault::SlowDisk { node, delay_ms })
}

/// Raises the thresholds for snapshots, so that nodes take none unless a fault forces them to.
fn without_snapshots(builder: PlanBuilder) -> PlanBuilder {
    builder.knob("snapshot.log-bytes", 1 << 30).knob("snapshot.pinned-segments", 1_000)
}

const EXITED: &str = "a node exited on its own";
const CORE_RESTARTED: &str = "a stopped Raft core was restarted";
const FILE_DAMAGED: &str = "a durable file was damaged";
const FOUND_BY_SCRUB: &str = "the scrubber found a damaged audit segment";
const FOUND_AT_START: &str = "a damaged audit segment was found at startup";
const REPLICA_REPAIRED: &str = "a damaged replica was repaired";
const SEGMENT_REPAIRED: &str = "a damaged audit segment was repaired";

/// Builds a plan in which each node in turn exits after a failed sync, restarts and loses power.
/// The node is isolated in between, so that it writes nothing over the batch whose sync failed.
///
/// A brief `LyingDisk` fault cuts the power, because it discards all unsynced data. A `Power` fault
/// would often keep the batch.
fn loses_power_after_failed_sync(seed: u64) -> Plan {
    let fail = |builder: PlanBuilder, node: u64| {
        let at_ms = node * 8_000;
        builder.fault(at_ms, 400, Fault::FailingDisk { node }).isolate(at_ms + 400, 4_400, &[node]).fault(
            at_ms + 4_500,
            1,
            Fault::LyingDisk { nodes: vec![node] },
        )
    };
    (1..=3).fold(PlanBuilder::three_nodes(seed), fail).build()
}

/// Builds a plan in which a node's write-ahead log hangs with unwritten entries, and a failed
/// snapshot then stops its Raft cores. The node is isolated first, so that its segment writers are
/// idle when syncs fail. Otherwise, the whole process would exit.
fn stops_core_with_unsynced_log(seed: u64) -> Plan {
    PlanBuilder::three_nodes(seed)
        .fault(10_000, 7_000, hang_at(3, "wal.sync.before"))
        .isolate(10_400, 6_600, &[3])
        .fault(12_500, 1_200, Fault::FailingDisk { node: 3 })
        .fault(12_500, 1_000, buggify("snapshot.early", 1_000))
        .fault(17_000, 500, power_loss(3))
        .build()
}

/// Builds a plan in which only the directory sync after a snapshot's rename fails. The partition
/// has one replica, because a peer would otherwise repair a lost snapshot. A power loss does not
/// always undo the rename, so the faults are repeated.
fn fails_sync_of_snapshot_rename(seed: u64) -> Plan {
    let builder = without_snapshots(PlanBuilder::three_nodes(seed)).seconds(48).fleet(|fleet| {
        fleet.partitions = 1;
        fleet.replicas = 1;
    });
    let node = builder.leader(0);
    let fail = |builder: PlanBuilder, at_ms: u64| {
        // The snapshot starts within 500 ms, and each of its two syncs takes a second. The file is
        // therefore synced before the disk starts to fail, and the directory afterwards.
        let snapshot_ms = at_ms + 1_500;
        delay_log_sync(builder, node, at_ms, 5_000)
            .fault(snapshot_ms, 500, buggify("snapshot.early", 1_000))
            .fault(snapshot_ms, 1_600, Fault::SlowDisk { node, delay_ms: 1_000 })
            .fault(snapshot_ms + 1_700, 1_000, Fault::FailingDisk { node })
            .fault(at_ms + 9_000, 300, power_loss(node))
    };
    [8_000, 21_000, 34_000].into_iter().fold(builder, fail).build()
}

/// Builds a plan in which syncs fail for longer than the sync interval of audit segments, but only
/// while the write-ahead log is waiting for a slow sync.
fn fails_audit_syncs(seed: u64) -> Plan {
    delay_log_sync(PlanBuilder::three_nodes(seed), 2, 10_000, 3_000)
        .fault(10_250, 1_500, Fault::FailingDisk { node: 2 })
        .build()
}

/// Builds a plan in which a follower acknowledges a snapshot and loses power before its write-ahead
/// log records the new position. The leader stays up, so it still has that acknowledgement.
///
/// The follower's log hangs from its restart at 16 seconds until the power loss at `power_loss_ms`.
fn wipes_after_snapshot_install(seed: u64, power_loss_ms: u64) -> Plan {
    let builder = PlanBuilder::three_nodes(seed).knob("snapshot.keep-entries", 0).knob("snapshot.log-bytes", 16 * 1024);
    let followers = builder.other_nodes(&[builder.leader(0)]);
    builder
        .fault(8_000, 8_000, power_loss(followers[0]))
        .fault(15_900, power_loss_ms - 15_900, hang_at(followers[0], "wal.sync.before"))
        .fault(power_loss_ms, 500, power_loss(followers[0]))
        .fault(power_loss_ms, 3_000, Fault::Wipe { node: followers[1] })
        .build()
}

/// Builds a plan that deletes a salvage file, which contains the intact records of a corrupt log.
/// Without snapshots, salvage files are the only files of the kind `snapshot`. The node is
/// isolated, so it can neither finish the repair nor learn which entries it had acknowledged.
/// Small log segments make it likely that the corruption hits a segment that is in use.
fn loses_salvage_file(seed: u64) -> Plan {
    without_snapshots(PlanBuilder::three_nodes(seed))
        .knob("wal.segment-bytes", 64 * 1024)
        .isolate(15_900, 7_000, &[2])
        .repeat_fault(3, 16_000, 0, 500, |_| bit_rot(2, "wal"))
        .fault(18_000, 500, vanished(2, "snapshot"))
        .build()
}

/// Builds a plan in which a node with an empty disk queries peers that run the control group, but
/// have not started their partitions. A second restart unblocks the peers.
fn wipes_while_peers_start(seed: u64) -> Plan {
    let restart = |builder: PlanBuilder, node: u64| {
        builder.fault(10_000, 300, Fault::Kill { node }).fault(10_000, 8_000, hang_at(node, "partition.start")).fault(
            18_000,
            300,
            Fault::Kill { node },
        )
    };
    (1..=2).fold(PlanBuilder::three_nodes(seed), restart).fault(10_000, 1_000, Fault::Wipe { node: 3 }).build()
}

/// Builds a plan in which a node with an empty disk fetches the tenants from the control group, but
/// not the bootstrap record that lists the partitions. Each hold is sent to a random node, so the
/// plan places several.
fn holds_on_empty_node(seed: u64) -> Plan {
    let hold = |builder: PlanBuilder, round: u64| {
        builder.admin_op(12_400 + round * 700, AdminOpKind::HoldTenant { for_ms: 1_000, expires: true })
    };
    (0..8)
        .fold(PlanBuilder::three_nodes(seed), hold)
        .fault(9_000, 3_000, Fault::Wipe { node: 3 })
        .fault(9_000, 10_000, hang_at(3, "bootstrap.save"))
        .fault(19_000, 300, Fault::Kill { node: 3 })
        .build()
}

/// The disk scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "bit-rot-in-the-wal",
        description: "One node is repeatedly powered off, and each time a bit flips in its write-ahead log.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, "WAL corruption was found at startup", REPLICA_REPAIRED],
        bounds: RELAXED_BOUNDS,
        build: |seed| PlanBuilder::three_nodes(seed).repeat_fault(7, 8_000, 2_600, 600, |_| bit_rot(2, "wal")).build(),
    },
    Scenario {
        name: "bit-rot-on-every-node",
        description: "All nodes repeatedly lose power together, and each time a bit flips in every write-ahead log.",
        expected: Expected::Pass,
        expected_events: &[
            FILE_DAMAGED,
            REPLICA_REPAIRED,
            "a damaged log was repaired with entries from another replica",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let corrupt_wal = |node_builder: PlanBuilder, node| {
                node_builder.repeat_fault(5, 8_000, 4_500, 600, |_| bit_rot(node, "wal"))
            };
            (1..=3).fold(PlanBuilder::three_nodes(seed), corrupt_wal).build()
        },
    },
    Scenario {
        name: "rot-in-most-logs",
        description: "Two of three nodes repeatedly lose power together, and each time a bit flips in both write-ahead \
               logs.",
        expected: Expected::Pass,
        expected_events: &[
            FILE_DAMAGED,
            REPLICA_REPAIRED,
            "a damaged log was repaired with entries from another replica",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // Without snapshots, no entries are purged, so more of the flips hit live records.
            let builder = without_snapshots(PlanBuilder::three_nodes(seed)).seconds(48);
            let corrupt_on = |node_builder: PlanBuilder, node| {
                node_builder.repeat_fault(9, 8_000, 4_000, 600, |_| bit_rot(node, "wal"))
            };
            (1..=2).fold(builder, corrupt_on).build()
        },
    },
    Scenario {
        name: "bit-rot-in-most-snapshots",
        description: "Two of three nodes repeatedly lose power together, and each time a bit flips in a snapshot on \
               both.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, REPLICA_REPAIRED, "a damaged replica was repaired with a peer's snapshot"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let corrupt_on = |node_builder: PlanBuilder, node| {
                node_builder.repeat_fault(3, 9_000, 6_000, 600, |_| bit_rot(node, "snapshot"))
            };
            (1..=2).fold(PlanBuilder::three_nodes(seed), corrupt_on).build()
        },
    },
    Scenario {
        name: "misdirected-wal-write",
        description: "After a power loss, some sectors of one node's write-ahead log appear at the wrong offset.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, "WAL corruption was found at startup"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed).repeat_fault(7, 8_000, 2_600, 600, |_| misdirected(1, "wal")).build()
        },
    },
    Scenario {
        name: "bit-rot-in-the-audit-log",
        description: "Bits flip in one node's audit segments, and the corrupt replica must be distinguished from the \
               intact ones.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed).repeat_fault(6, 9_000, 2_700, 600, |_| bit_rot(3, "audit")).build()
        },
    },
    Scenario {
        name: "bit-rot-in-an-only-replica",
        description: "Bits flip in the open audit segment of a single node, which must recover the records from its \
               backup and continue to decide.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, "an only replica recovered all of its audit records"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // The knob for the cold tier gives the run a backup. No segment fills up or gets that old.
            PlanBuilder::new(seed, &[1], 1)
                .seconds(48)
                .knob("cold.after-ms", 3_600_000)
                .knob("seal.leaves", 65_536)
                .repeat_fault(2, 15_000, 12_000, 600, |_| bit_rot(1, "open-segment"))
                .build()
        },
    },
    Scenario {
        name: "misdirected-audit-write",
        description: "Some sectors of one node's audit segments appear at the wrong offset.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed).repeat_fault(11, 9_000, 1_700, 600, |_| misdirected(3, "audit")).build()
        },
    },
    Scenario {
        name: "bit-rot-while-running",
        description: "Bits flip in the closed audit segments, the write-ahead log and a snapshot of a running node, \
               and must be detected and repaired from other replicas.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, FOUND_BY_SCRUB, SEGMENT_REPAIRED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .repeat_fault(4, 12_000, 2_000, 100, |_| live_bit_rot(3, "segment"))
                .fault(21_000, 3_000, live_bit_rot(3, "wal"))
                .fault(26_000, 3_000, live_bit_rot(3, "snapshot"))
                .build()
        },
    },
    Scenario {
        name: "segments-deleted",
        description: "Closed audit segments are deleted from one node, which must start without them and fetch them \
               again.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, FOUND_AT_START, SEGMENT_REPAIRED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed).repeat_fault(6, 9_000, 2_700, 600, |_| vanished(2, "segment")).build()
        },
    },
    Scenario {
        name: "segments-truncated",
        description: "Each node in turn loses power, and one of its closed audit segments is truncated.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, FOUND_AT_START, SEGMENT_REPAIRED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .repeat_fault(6, 9_000, 2_700, 600, |round| truncated(round % 3 + 1, "segment"))
                .build()
        },
    },
    Scenario {
        name: "audit-files-deleted",
        description: "Random files of one node's audit trail are deleted, including the open segment and the manifest.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed).repeat_fault(6, 9_000, 2_700, 600, |_| vanished(1, "audit")).build()
        },
    },
    Scenario {
        name: "peer-sends-corrupt-repair-data",
        description: "Closed audit segments are corrupted or deleted on one node, and much of the repair data that its \
               peers send is corrupt too.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, SEGMENT_REPAIRED, "a repair rejected another replica's leaves"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .fault(8_000, 20_000, buggify("repair.other-bytes", 500))
                .repeat_fault(6, 9_000, 2_700, 600, |round| {
                    if round % 2 == 0 { vanished(3, "segment") } else { bit_rot(3, "segment") }
                })
                .build()
        },
    },
    Scenario {
        name: "disk-from-another-cluster",
        description: "A node must refuse to start with a disk from another cluster of the same name, and then rejoins \
               with its own disk.",
        expected: Expected::Pass,
        expected_events: &["a node refused another cluster's disk"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .repeat_fault(3, 8_000, 6_000, 3_000, |round| Fault::ForeignDisk { node: round % 3 + 1 })
                .build()
        },
    },
    Scenario {
        name: "idle-replicas-load-snapshots",
        description: "A node restarts from snapshots that cover the entire logs of idle partitions, and its replicas \
               must report the same positions as their peers.",
        expected: Expected::Pass,
        expected_events: &["a snapshot was written", "a snapshot covered a replica's entire log"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::mostly_idle(seed).seconds(30).knob("snapshot.log-bytes", 0);
            builder.fault(14_000, 500, Fault::Kill { node: 2 }).build()
        },
    },
    Scenario {
        name: "bit-rot-in-a-snapshot",
        description: "Bits flip in one node's snapshots, so the node loses the state that they contained.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, REPLICA_REPAIRED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed).repeat_fault(3, 9_000, 5_000, 700, |_| bit_rot(1, "snapshot")).build()
        },
    },
    Scenario {
        name: "snapshots-deleted",
        description: "Snapshots are deleted from one node after it has purged the log entries that they covered.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, "a damaged replica was repaired with a peer's snapshot"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed).repeat_fault(3, 9_000, 5_000, 700, |_| vanished(1, "snapshot")).build()
        },
    },
    Scenario {
        name: "salvage-file-deleted",
        description: "The records that an isolated node salvaged from its corrupt log are deleted, and the replica \
               must rejoin under a new id.",
        expected: Expected::Pass,
        expected_events: &[FILE_DAMAGED, "a replica's log was missing"],
        bounds: RELAXED_BOUNDS,
        build: loses_salvage_file,
    },
    Scenario {
        name: "disk-replaced",
        description: "A machine restarts with an empty disk, and its replicas rejoin their Raft groups under new ids.",
        expected: Expected::Pass,
        expected_events: &["a lost replica was replaced under a new id", "a leader's snapshot was installed"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .knob("snapshot.keep-entries", 0)
                .fault(10_000, 3_000, Fault::Wipe { node: 2 })
                .build()
        },
    },
    Scenario {
        name: "disk-replaced-while-peers-start",
        description: "A node restarts with an empty disk while its peers' replicas are still starting, and must not \
               reuse its old replica ids.",
        expected: Expected::Pass,
        expected_events: &[
            "a lost replica was replaced under a new id",
            "a node was polled before its replica had started",
        ],
        bounds: RELAXED_BOUNDS,
        build: wipes_while_peers_start,
    },
    Scenario {
        name: "holds-reach-an-empty-node",
        description: "Holds are sent to a node with an empty disk that has no list of partitions yet, and must not be \
               refused for matching no agent.",
        expected: Expected::Pass,
        expected_events: &[
            "a lost replica was replaced under a new id",
            "an operation was refused before the node had joined",
        ],
        bounds: RELAXED_BOUNDS,
        build: holds_on_empty_node,
    },
    Scenario {
        name: "disks-replaced-one-by-one",
        description: "The disks of all three nodes are replaced with empty ones, each after the previous node has \
               recovered.",
        expected: Expected::Pass,
        expected_events: &["a lost replica was replaced under a new id"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .seconds(50)
                .repeat_fault(3, 8_000, 14_000, 1_000, |round| Fault::Wipe { node: round + 1 })
                .build()
        },
    },
    Scenario {
        name: "disk-replaced-after-an-install",
        description: "A follower loses power just after it has acknowledged a snapshot, and must keep its vote because \
               the other follower's disk is replaced.",
        expected: Expected::Pass,
        expected_events: &[
            "a leader's snapshot was installed",
            "a lost replica was replaced under a new id",
            "a replica's snapshot was ahead of its log",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| wipes_after_snapshot_install(seed, 17_500),
    },
    Scenario {
        name: "snapshot-covers-unsynced-entries",
        description: "A follower whose log hangs receives a snapshot of entries that it has only in memory, and must \
               not acknowledge it before a power loss.",
        expected: Expected::Pass,
        expected_events: &["a leader's snapshot was installed", "a lost replica was replaced under a new id"],
        bounds: RELAXED_BOUNDS,
        // The leader sends a second snapshot after its appends have timed out. This checks that
        // openraft waits for the log to be durable before it acknowledges a skipped snapshot.
        build: |seed| wipes_after_snapshot_install(seed, 19_000),
    },
    Scenario {
        name: "two-disks-replaced-at-once",
        description: "Two of three disks are replaced simultaneously, and partitions must stop because one replica is \
               not enough to rebuild them.",
        expected: Expected::PartitionStops,
        expected_events: &[],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // A decision that only the two lost disks hold cannot survive. Separating those nodes
            // first makes node 3 part of every quorum, so that any loss is a bug.
            PlanBuilder::three_nodes(seed)
                .cut_between(11_000, 1_500, &[1], &[2])
                .fault(12_000, 1_000, Fault::Wipe { node: 1 })
                .fault(12_000, 1_000, Fault::Wipe { node: 2 })
                .build()
        },
    },
    Scenario {
        name: "lying-disk-on-one-node",
        description: "A follower's disk acknowledges syncs without persisting the data, which is then lost in a power \
               failure.",
        expected: Expected::Pass,
        expected_events: &["a replica had lost acknowledged entries", "a lost replica was replaced under a new id"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // Target a node that is a follower in both partitions. The loss of acknowledged entries
            // is detected by a partition's leader, so the leader's own disk must stay intact.
            let builder = PlanBuilder::three_nodes(seed).fleet(|fleet| fleet.partitions = 2);
            let leaders = [builder.leader(0), builder.leader(1)];
            let nodes = (1..=3).filter(|node| !leaders.contains(node)).collect();
            builder.fault(9_000, 6_000, Fault::LyingDisk { nodes }).build()
        },
    },
    Scenario {
        name: "lying-disks-everywhere",
        description: "All disks acknowledge syncs without persisting the data, and then all machines lose power.",
        expected: Expected::Violation {
            check: "acknowledged",
            tolerated: &[
                // All replicas lose committed entries, and new entries reuse their positions.
                "log-durable",
                "log-time",
                "one-root",
                // Clients have responses and receipts from the lost history.
                "once",
                "linearizable",
                "order",
                "proofs",
                // The witness may have cosigned the lost history. Nodes that detect this stop
                // making decisions, and the bodies of audit records become unavailable.
                "cluster-log",
                "no-witnessed-fork",
                "liveness",
                "erasure",
            ],
        },
        expected_events: &[],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed).fault(12_000, 6_000, Fault::LyingDisk { nodes: vec![1, 2, 3] }).build()
        },
    },
    Scenario {
        name: "syncs-fail",
        description: "Disk syncs fail on each node in turn, and a process must exit after a failed sync.",
        expected: Expected::Pass,
        expected_events: &[EXITED, "a request needed more than one attempt"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .repeat_fault(3, 8_000, 6_000, 1_500, |round| Fault::FailingDisk { node: round + 1 })
                .build()
        },
    },
    Scenario {
        name: "power-loss-after-a-failed-sync",
        description: "A node restarts after a failed sync and then loses power, and must still have the log that it \
               recovered.",
        expected: Expected::Pass,
        expected_events: &[EXITED],
        bounds: RELAXED_BOUNDS,
        build: loses_power_after_failed_sync,
    },
    Scenario {
        name: "core-stops-with-unsynced-log",
        description: "A failed snapshot stops the Raft cores of a node whose log is not synced, and the node then \
               loses power.",
        expected: Expected::Pass,
        expected_events: &[CORE_RESTARTED],
        bounds: RELAXED_BOUNDS,
        build: stops_core_with_unsynced_log,
    },
    Scenario {
        name: "snapshot-rename-is-not-synced",
        description: "The directory sync after a snapshot's rename fails on a partition's only replica, which then \
               purges its log and loses power.",
        expected: Expected::Pass,
        expected_events: &[CORE_RESTARTED],
        bounds: RELAXED_BOUNDS,
        build: fails_sync_of_snapshot_rename,
    },
    Scenario {
        name: "only-audit-syncs-fail",
        description: "Syncs of audit segments fail while the write-ahead log has no error, and the process must exit.",
        expected: Expected::Pass,
        expected_events: &[EXITED],
        bounds: RELAXED_BOUNDS,
        build: fails_audit_syncs,
    },
    Scenario {
        name: "stalled-disks-everywhere",
        description: "Disk syncs hang on all nodes for four seconds, during which no write may be acknowledged.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt", "a decision's outcome was unknown"],
        bounds: Bounds { recovery_ms_max: 6_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .repeat_fault(3, 10_000, 0, 4_000, |round| Fault::StalledDisk { node: round + 1 })
                .build()
        },
    },
];
