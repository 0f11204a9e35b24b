//! Scenarios that end in a disaster followed by a restore. The references in parentheses are issue
//! numbers from other systems that had the bug that the scenario tests for.

use nethical_protocol::ids::GroupId;

use super::draft::{PlanBuilder, stop};
use super::{Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Disaster};

const RESTORED: &str = "a cluster was restored";
const LOST: &str = "a restore lost a decision";
const FETCHED: &str = "an audit segment was fetched from the backup";
const OFFLOADED: &str = "an audit segment was offloaded";
const READ: &str = "an offloaded audit segment was read";

/// The disaster scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "all-disks-are-lost",
        what: "All disks are lost while approvals are in use, and the restore must neither reuse an id (etcd 16028) \
               nor revive an approval (Vault 28378).",
        expected: Expected::Good,
        seen: &[RESTORED, LOST, FETCHED, "a hold was reported as backed up"],
        bounds: USUAL,
        build: |seed| {
            // Make full (base) backups frequent, because closed audit segments are uploaded only as
            // part of a new full backup.
            let draft = PlanBuilder::three(seed).knob("backup.batches", 2);
            draft.work(|work| work.approvals = 3).disaster(Disaster::DisksLost).done()
        },
    },
    Scenario {
        name: "surviving-disks-are-salvaged",
        what: "Some of the five disks survive a disaster and their data is added to the backup, and all restored \
             replicas must start from the same state (etcd 14009).",
        expected: Expected::Good,
        seen: &[RESTORED, "data was salvaged from a surviving disk"],
        bounds: USUAL,
        build: |seed| PlanBuilder::five(seed).disaster(Disaster::Survivors).done(),
    },
    Scenario {
        name: "a-replica-moves-after-a-restore",
        what: "A replica moves to another node after a restore, and the new replica must have the same audit log as \
               the others.",
        expected: Expected::Good,
        seen: &[RESTORED],
        bounds: LONG,
        build: |seed| PlanBuilder::five(seed).seconds(30).disaster(Disaster::DisksLostThenMove).done(),
    },
    Scenario {
        name: "a-drill-precedes-a-restore",
        what: "A backup is restored twice, first as a drill in another region that must only read the backup \
               and must get an era of its own.",
        expected: Expected::Good,
        seen: &["a restore was rehearsed", RESTORED],
        bounds: USUAL,
        build: |seed| PlanBuilder::three(seed).knob("backup.batches", 2).disaster(Disaster::DisksLostAfterDrill).done(),
    },
    Scenario {
        name: "all-disks-are-rolled-back",
        what: "All disks are rolled back to an older copy, and the nodes must neither make decisions nor fork an audit \
               log.",
        expected: Expected::Good,
        seen: &["a disk rollback was detected", RESTORED],
        bounds: USUAL,
        build: |seed| PlanBuilder::three(seed).disaster(Disaster::Rollback).done(),
    },
    Scenario {
        name: "idle-partitions-are-rolled-back",
        what: "All disks are rolled back, and partitions whose backups are no newer than their disks must not pass \
               the startup check either.",
        expected: Expected::Good,
        seen: &["a disk rollback was detected", RESTORED],
        bounds: LONG,
        build: |seed| PlanBuilder::mostly_idle(seed).seconds(30).disaster(Disaster::QuietRollback).done(),
    },
    Scenario {
        name: "old-nodes-return-after-a-restore",
        what: "The old nodes return after a restore, and must neither make decisions nor write anything (CockroachDB \
               74134).",
        expected: Expected::Good,
        seen: &[RESTORED],
        bounds: USUAL,
        build: |seed| PlanBuilder::three(seed).homes().disaster(Disaster::DeadReturn).done(),
    },
    Scenario {
        name: "backup-store-unreachable",
        what: "The backup store is unreachable while logs are purged and an agent is erased, and the backup must catch \
               up afterwards (CockroachDB 166549).",
        expected: Expected::Good,
        seen: &["a new full backup was written", "a key-encryption key was removed from the backup", RESTORED],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .knob("backup.batches", 2)
                .at(8_000, 12_000, Fault::away_store(&[]))
                .at(12_000, 2_000, Fault::Power { nodes: vec![1] })
                .at(20_500, 4_000, Fault::DoubtfulStore { permille: 400 })
                .order(10_000, AdminOpKind::Erase { agent: 1 })
                .disaster(Disaster::DisksLost)
                .done()
        },
    },
    Scenario {
        name: "restore-to-before-an-erasure",
        what: "The cluster is restored to a point before an erasure and a quarantine, which must still apply, and \
               all other bodies must be readable although the point's key-encryption key was destroyed.",
        expected: Expected::Good,
        seen: &["a key-encryption key was removed from the backup", RESTORED, "an erased body was restored as erased"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .seconds(40)
                .knob("backup.batches", 2)
                .knob("backup.point-ms", 10_000)
                .order(30_000, AdminOpKind::Erase { agent: 1 })
                .disaster(Disaster::RestorePoint { at_ms: 29_000 })
                .done()
        },
    },
    Scenario {
        name: "bit-rot-during-a-full-backup",
        what: "A leader writes a full backup while one of its audit segments is corrupt, and must upload the \
               segment after repairing it.",
        expected: Expected::Good,
        seen: &["a damaged audit segment was repaired", FETCHED, RESTORED],
        bounds: LONG,
        build: |seed| {
            // Disable the scrubber, so that the backup is first to detect the corruption. Keep the
            // whole Raft log, so that no later leader needs to write another full backup. Close
            // only one segment before the backup. With more, the upload makes a second pass, which
            // may find the segment already repaired.
            let draft = PlanBuilder::of(seed, &[0, 1, 2], 1)
                .work(|work| work.clients = 5)
                .knob("seal.leaves", 512)
                .knob("scrub.every-ms", 3_600_000)
                .knob("snapshot.keep-entries", 1_000_000)
                .knob("snapshot.pinned-segments", 1_000);
            let node = draft.leader(0);
            let others = draft.others(&[node]);
            // Without a head object, the next leader that reaches the store writes a full backup.
            let heads = format!("{:05}/heads/", GroupId::FIRST_PARTITION);
            draft
                .at(13_000, 14_000, Fault::away_store(&others))
                .at(14_000, 2_000, Fault::Rot { node, file: "segment".to_owned() })
                .each(2, 15_000, 100, 100, |_| Fault::lost_object(&heads))
                .disaster(Disaster::DisksLost)
                .done()
        },
    },
    Scenario {
        name: "old-segments-are-offloaded",
        what: "Audit segments are offloaded to the backup while machines lose power, a disk is wiped, and the backup \
             loses the head objects that point to its latest state.",
        expected: Expected::Good,
        seen: &[
            OFFLOADED,
            READ,
            "archive.noted",
            "archive.removed",
            "an offloaded audit segment was copied as a stub",
            "a segment that is in no manifest was found in the backup",
            RESTORED,
            "an old record was queried and proven after a restore",
        ],
        bounds: LONG,
        build: |seed| {
            offloading(seed)
                .at(7_000, 15_000, stop(1, "archive.noted", 1, 900))
                .at(7_000, 15_000, stop(2, "archive.removed", 1, 900))
                .order(20_000, AdminOpKind::Erase { agent: 1 })
                .at(22_000, 3_000, Fault::away_store(&[]))
                .at(26_000, 1_000, Fault::Wipe { node: 3 })
                .disaster(Disaster::DisksLost)
                .done()
        },
    },
    Scenario {
        name: "offloaded-bodies-expire",
        what: "Record bodies in offloaded segments expire and are erased, and the cluster is then restored with the \
               help of surviving disks.",
        expected: Expected::Good,
        seen: &[
            OFFLOADED,
            READ,
            "an offloaded audit segment was fetched to remove expired bodies",
            "data was salvaged from a surviving disk",
        ],
        bounds: LONG,
        build: |seed| {
            let retention = [("retention.age-s-min", 1), ("retention.grace-s", 2), ("retention.look-s", 1)];
            retention
                .into_iter()
                .fold(offloading(seed), |draft, (name, value)| draft.knob(name, value))
                .order(18_000, AdminOpKind::Erase { agent: 1 })
                .order(24_000, AdminOpKind::Keep { routine_s: 14, notable_s: 1_000 })
                .disaster(Disaster::Survivors)
                .done()
        },
    },
];

/// Starts a plan that offloads segments to the backup after four seconds.
fn offloading(seed: u64) -> PlanBuilder {
    let ages = PlanBuilder::three(seed).seconds(40).knob("warm.after-ms", 1_500).knob("archive.after-ms", 4_000);
    ages.knob("warm.every-ms", 400).knob("archive.every-ms", 500)
}
