//! Scenarios in which machines lose power at specific fault injection points. They reveal writes
//! that are made in the wrong order.

use super::draft::{PlanBuilder, buggify, stop};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::Disaster;
use crate::plan::fault::Fault;

/// Supervised tasks of a replica. A `Buggify` fault with a task's name makes it panic when it starts.
pub const TASKS: [&str; 4] = ["segment-writer", "backup-writer", "erasure", "notifications"];

/// Powers off the first machine that reaches the fault injection point `place`. This happens three
/// times, with pauses in which the machine can restart.
fn stops(seed: u64, place: &str, dark_ms: u64) -> PlanBuilder {
    PlanBuilder::three(seed).each(3, 8_000, 5_000, 4_000, |turn| stop(0, place, turn as u32 * 3 + 1, dark_ms))
}

/// Like [`stops`], with frequent snapshots.
fn stops_at_snapshots(seed: u64, place: &str) -> crate::plan::Plan {
    stops(seed, place, 600).knob("snapshot.log-bytes", 8 * 1024).knob("snapshot.every-ms", 1_000).done()
}

/// Triggers elections by isolating each node in turn, and powers off machines when they reach the
/// fault injection point `place`.
fn stops_at_votes(seed: u64, place: &str) -> crate::plan::Plan {
    let draft =
        (0..4).fold(PlanBuilder::three(seed), |draft, turn| draft.alone(8_000 + turn * 4_000, 3_000, &[turn % 3 + 1]));
    draft.each(4, 8_000, 4_000, 3_900, |turn| stop(0, place, turn as u32 + 1, 20)).done()
}

/// Builds a plan in which a node restarts with a snapshot whose rename was never synced, purges its
/// log and loses power. The partition has one replica, because a peer would otherwise repair a lost
/// snapshot. Only one snapshot is taken, because a later one would sync the directory.
fn kills_before_rename_is_synced(seed: u64) -> crate::plan::Plan {
    let draft = PlanBuilder::three(seed).knob("snapshot.log-bytes", 1 << 30).knob("snapshot.pinned-segments", 1_000);
    let draft = draft.fleet(|fleet| {
        fleet.partitions = 1;
        fleet.replicas = 1;
    });
    let node = draft.leader(0);
    let place = "snapshot.rename".to_owned();
    draft
        .at(10_000, 600, buggify("snapshot.early", 1_000))
        .at(10_000, 1_000, Fault::WaitAt { node, place, permille: 1_000, wait_ms: 8_000 })
        .at(11_000, 8_200, Fault::StalledDisk { node })
        .at(19_100, 200, Fault::Kill { node })
        // Unlike `Power`, `LyingDisk` ends with the loss of every unsynced change. The stall ensures
        // that the disk acknowledges no sync in the meantime.
        .at(23_000, 200, Fault::StalledDisk { node })
        .at(23_100, 100, Fault::LyingDisk { nodes: vec![node] })
        .done()
}

/// Builds a plan in which the supervised tasks of a restarted node panic. The segment writer recovers
/// first, because its panic restarts the whole replica. The other tasks then restart one by one. The
/// final restore checks the backup.
fn tasks_panic(seed: u64) -> crate::plan::Plan {
    let [segment_writer, others @ ..] = TASKS;
    let draft = PlanBuilder::three(seed).at(8_000, 1_000, Fault::Kill { node: 2 });
    let draft = draft.at(8_000, 4_000, buggify(segment_writer, 1_000));
    let draft = others.into_iter().fold(draft, |draft, task| draft.at(8_000, 7_000, buggify(task, 1_000)));
    draft.disaster(Disaster::DisksLost).done()
}

/// The crash scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crash-before-a-vote-is-saved",
        what: "A node loses power before its vote is durable, and restarts before the election ends.",
        expected: Expected::Good,
        seen: &["vote.before"],
        bounds: USUAL,
        build: |seed| stops_at_votes(seed, "vote.before"),
    },
    Scenario {
        name: "crash-after-a-vote-is-saved",
        what: "A node loses power just after its vote is durable, and must not vote again in that term.",
        expected: Expected::Good,
        seen: &["vote.after"],
        bounds: USUAL,
        build: |seed| stops_at_votes(seed, "vote.after"),
    },
    Scenario {
        name: "crash-before-a-sync",
        what: "A node loses power between writing its log and syncing it.",
        expected: Expected::Good,
        seen: &["wal.sync.before"],
        bounds: USUAL,
        build: |seed| stops(seed, "wal.sync.before", 300).done(),
    },
    Scenario {
        name: "crash-after-a-sync",
        what: "A node loses power after it has synced its log, but before it acknowledges the write.",
        expected: Expected::Good,
        seen: &["wal.sync.after"],
        bounds: USUAL,
        build: |seed| stops(seed, "wal.sync.after", 300).done(),
    },
    Scenario {
        name: "crash-after-an-append-ack",
        what: "A node loses power just after it has acknowledged new log entries to the leader.",
        expected: Expected::Good,
        seen: &["append.acknowledged"],
        bounds: USUAL,
        build: |seed| stops(seed, "append.acknowledged", 300).done(),
    },
    Scenario {
        name: "crash-before-the-reply",
        what: "A leader loses power after a decision is applied, but before it responds to the client.",
        expected: Expected::Good,
        seen: &["reply.before", "a duplicate request was detected during apply"],
        bounds: USUAL,
        build: |seed| stops(seed, "reply.before", 700).done(),
    },
    Scenario {
        name: "crash-on-becoming-leader",
        what: "A new leader loses power before it has started the first per-agent actor.",
        expected: Expected::Good,
        seen: &["lead.begin"],
        bounds: Bounds { leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| {
            let draft = PlanBuilder::three(seed).each(4, 8_000, 4_000, 300, |turn| Fault::Kill { node: turn % 3 + 1 });
            draft.each(4, 8_000, 4_000, 3_500, |_| stop(0, "lead.begin", 1, 400)).done()
        },
    },
    Scenario {
        name: "crash-during-a-snapshot-write",
        what: "A node loses power while it writes a snapshot, and must restart with either the old or the new \
               snapshot, never a mixture.",
        expected: Expected::Good,
        seen: &["snapshot.write", "a snapshot was written"],
        bounds: USUAL,
        build: |seed| stops_at_snapshots(seed, "snapshot.write"),
    },
    Scenario {
        name: "crash-before-a-snapshot-rename",
        what: "A node loses power after it has written a snapshot, but before it renames the file.",
        expected: Expected::Good,
        seen: &["snapshot.rename"],
        bounds: USUAL,
        build: |seed| stops_at_snapshots(seed, "snapshot.rename"),
    },
    Scenario {
        name: "crash-after-a-snapshot",
        what: "A node loses power after a snapshot is durable, but before it purges the log entries that the snapshot \
               covers.",
        expected: Expected::Good,
        seen: &["snapshot.written"],
        bounds: USUAL,
        build: |seed| stops_at_snapshots(seed, "snapshot.written"),
    },
    Scenario {
        name: "crash-as-a-snapshot-is-installed",
        what: "A restarted node loses power again while it installs the leader's snapshot.",
        expected: Expected::Good,
        seen: &["snapshot.install", "a leader's snapshot was installed"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .knob("snapshot.keep-entries", 0)
                .knob("snapshot.log-bytes", 16 * 1024)
                .at(8_000, 8_000, Fault::Power { nodes: vec![3] })
                .at(15_900, 4_000, stop(3, "snapshot.install", 1, 300))
                .at(15_900, 6_000, stop(3, "snapshot.install", 4, 300))
                .done()
        },
    },
    Scenario {
        name: "kill-before-a-rename-is-synced",
        what: "A process is killed after it has renamed a snapshot but before the rename is synced, then restarts \
               and loses power.",
        expected: Expected::Good,
        seen: &["snapshot.early"],
        bounds: LONG,
        build: kills_before_rename_is_synced,
    },
    Scenario {
        name: "crash-of-the-segment-writer",
        what: "A node loses power before and after its segment writer syncs an audit segment.",
        expected: Expected::Good,
        seen: &["seal.before", "seal.after", "an audit segment was closed"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .each(3, 8_000, 6_000, 2_500, |turn| stop(0, "seal.before", turn as u32 + 1, 400))
                .each(3, 11_000, 6_000, 2_500, |turn| stop(0, "seal.after", turn as u32 + 1, 400))
                .done()
        },
    },
    Scenario {
        name: "crash-between-records-and-index",
        what: "A node loses power after it has written a segment's records, while the search index and footer are \
               missing or incomplete.",
        expected: Expected::Good,
        seen: &["seal.ending", "an audit segment was closed"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .each(3, 8_000, 6_000, 4_500, |turn| stop(turn % 3 + 1, "seal.ending", 1, 400))
                .each(2, 12_600, 6_000, 1_300, |turn| stop(turn % 3 + 1, "seal.before", 1, 400))
                .done()
        },
    },
    Scenario {
        name: "supervised-tasks-panic",
        what: "The segment, backup, erasure and notification tasks of a restarted node panic repeatedly, and the \
               node must recover without another restart.",
        expected: Expected::Good,
        seen: &TASKS,
        bounds: LONG,
        build: tasks_panic,
    },
];
