//! Scenarios that end in a disaster followed by a restore. The references in parentheses are issue
//! numbers from other systems that had the bug that the scenario tests for.

use nethical_protocol::ids::GroupId;

use super::builder::{PlanBuilder, power_loss_at};
use super::{DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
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
        description: "All disks are lost while approvals are in use, and the restore must neither reuse an id (etcd \
               16028) nor revive an approval (Vault 28378).",
        expected: Expected::Pass,
        expected_events: &[
            RESTORED,
            LOST,
            FETCHED,
            "a hold was reported as backed up",
            "a restore expired an open approval",
            "an export resumed before records that a restore discarded",
        ],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            // Make full (base) backups frequent, because closed audit segments are uploaded only as
            // part of a new full backup.
            let builder = PlanBuilder::three_nodes(seed).knob("backup.batches", 2);
            builder.workload(|workload| workload.approval_clients = 3).disaster(Disaster::DisksLost).build()
        },
    },
    Scenario {
        name: "surviving-disks-are-salvaged",
        description: "Some of the five disks survive a disaster and their data is added to the backup, and all \
             restored replicas must start from the same state (etcd 14009).",
        expected: Expected::Pass,
        expected_events: &[RESTORED, "data was salvaged from a surviving disk"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| PlanBuilder::five_nodes(seed).disaster(Disaster::SomeDisksSurvive).build(),
    },
    Scenario {
        name: "a-replica-moves-after-a-restore",
        description: "A replica moves to another node after a restore, and the new replica must have the same audit \
               log as the others.",
        expected: Expected::Pass,
        expected_events: &[RESTORED],
        bounds: RELAXED_BOUNDS,
        build: |seed| PlanBuilder::five_nodes(seed).seconds(30).disaster(Disaster::DisksLostThenMove).build(),
    },
    Scenario {
        name: "a-drill-precedes-a-restore",
        description: "A backup is restored twice, first as a drill in another region that must only read the backup \
               and must get an era of its own.",
        expected: Expected::Pass,
        expected_events: &["a restore was rehearsed", RESTORED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed).knob("backup.batches", 2).disaster(Disaster::DisksLostAfterDrill).build()
        },
    },
    Scenario {
        name: "all-disks-are-rolled-back",
        description: "All disks are rolled back to an older copy, and the nodes must neither make decisions nor fork \
               an audit log.",
        expected: Expected::Pass,
        expected_events: &["a disk rollback was detected", RESTORED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| PlanBuilder::three_nodes(seed).disaster(Disaster::Rollback).build(),
    },
    Scenario {
        name: "idle-partitions-are-rolled-back",
        description: "All disks are rolled back, and partitions whose backups are no newer than their disks must not \
               pass the startup check either.",
        expected: Expected::Pass,
        expected_events: &[
            "a disk rollback was detected",
            RESTORED,
            "another group's rollback failed a partition's startup check",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| PlanBuilder::mostly_idle(seed).seconds(30).disaster(Disaster::QuietRollback).build(),
    },
    Scenario {
        name: "old-nodes-return-after-a-restore",
        description: "The old nodes return after a restore, and must neither make decisions nor write anything \
               (CockroachDB 74134).",
        expected: Expected::Pass,
        expected_events: &[RESTORED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| PlanBuilder::three_nodes(seed).home_per_region().disaster(Disaster::OldNodesReturn).build(),
    },
    Scenario {
        name: "backup-store-unreachable",
        description: "The backup store is unreachable while logs are purged and an agent is erased, and the backup \
               must catch up afterwards (CockroachDB 166549).",
        expected: Expected::Pass,
        expected_events: &[
            "a new full backup was written",
            "a key-encryption key was removed from the backup",
            RESTORED,
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .knob("backup.batches", 2)
                .fault(8_000, 12_000, Fault::away_store(&[]))
                .fault(12_000, 2_000, Fault::Power { nodes: vec![1] })
                .fault(20_500, 4_000, Fault::DoubtfulStore { permille: 400 })
                .admin_op(10_000, AdminOpKind::Erase { agent: 1 })
                .disaster(Disaster::DisksLost)
                .build()
        },
    },
    Scenario {
        name: "restore-to-before-an-erasure",
        description: "The cluster is restored to a point before an erasure and a quarantine, which must still apply, \
               and all other bodies must be readable although the point's key-encryption key was destroyed.",
        expected: Expected::Pass,
        expected_events: &[
            "a key-encryption key was removed from the backup",
            RESTORED,
            "an erased body was restored as erased",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .seconds(40)
                .knob("backup.batches", 2)
                .knob("backup.point-ms", 10_000)
                .admin_op(30_000, AdminOpKind::Erase { agent: 1 })
                .disaster(Disaster::RestorePoint { at_ms: 29_000 })
                .build()
        },
    },
    Scenario {
        name: "bit-rot-during-a-full-backup",
        description: "A leader writes a full backup while one of its audit segments is corrupt, and must upload the \
               segment after repairing it.",
        expected: Expected::Pass,
        expected_events: &[
            "a damaged audit segment was repaired",
            FETCHED,
            RESTORED,
            "a segment that the backup lacked was repaired",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // Disable the scrubber, so that the backup is first to detect the corruption. Keep the
            // whole Raft log, so that no later leader needs to write another full backup. Close
            // only one segment before the backup. With more, the upload makes a second pass, which
            // may find the segment already repaired.
            let builder = PlanBuilder::new(seed, &[0, 1, 2], 1)
                .workload(|workload| workload.clients = 5)
                .knob("seal.leaves", 512)
                .knob("scrub.every-ms", 3_600_000)
                .knob("snapshot.keep-entries", 1_000_000)
                .knob("snapshot.pinned-segments", 1_000);
            let node = builder.leader(0);
            let others = builder.other_nodes(&[node]);
            // Without a head object, the next leader that reaches the store writes a full backup.
            let heads = format!("{:05}/heads/", GroupId::FIRST_PARTITION);
            builder
                .fault(13_000, 14_000, Fault::away_store(&others))
                .fault(14_000, 2_000, Fault::BitRot { node, file: "segment".to_owned() })
                .repeat_fault(2, 15_000, 100, 100, |_| Fault::lost_object(&heads))
                .disaster(Disaster::DisksLost)
                .build()
        },
    },
    Scenario {
        name: "old-segments-are-offloaded",
        description: "Audit segments are offloaded to the backup while machines lose power, a disk is wiped, and the \
             backup loses the head objects that point to its latest state.",
        expected: Expected::Pass,
        expected_events: &[
            OFFLOADED,
            READ,
            "archive.noted",
            "archive.removed",
            "an offloaded audit segment was copied as a stub",
            "a segment that is in no manifest was found in the backup",
            RESTORED,
            "an old record was queried and proven after a restore",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_offloading(seed)
                .fault(7_000, 15_000, power_loss_at(1, "archive.noted", 1, 900))
                .fault(7_000, 15_000, power_loss_at(2, "archive.removed", 1, 900))
                .admin_op(20_000, AdminOpKind::Erase { agent: 1 })
                .fault(22_000, 3_000, Fault::away_store(&[]))
                .fault(26_000, 1_000, Fault::Wipe { node: 3 })
                .disaster(Disaster::DisksLost)
                .build()
        },
    },
    Scenario {
        name: "offloaded-bodies-expire",
        description: "Record bodies in offloaded segments expire and are erased, and the cluster is then restored with \
               the help of surviving disks.",
        expected: Expected::Pass,
        expected_events: &[
            OFFLOADED,
            READ,
            "an offloaded audit segment was fetched to remove expired bodies",
            "data was salvaged from a surviving disk",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let retention = [("retention.age-s-min", 1), ("retention.grace-s", 2), ("retention.look-s", 1)];
            retention
                .into_iter()
                .fold(with_offloading(seed), |builder, (name, value)| builder.knob(name, value))
                .admin_op(18_000, AdminOpKind::Erase { agent: 1 })
                .admin_op(24_000, AdminOpKind::SetRetention { routine_s: 14, notable_s: 1_000 })
                .disaster(Disaster::SomeDisksSurvive)
                .build()
        },
    },
];

/// Starts a plan that offloads segments to the backup after four seconds.
fn with_offloading(seed: u64) -> PlanBuilder {
    let builder =
        PlanBuilder::three_nodes(seed).seconds(40).knob("warm.after-ms", 1_500).knob("archive.after-ms", 4_000);
    builder.knob("warm.every-ms", 400).knob("archive.every-ms", 500)
}
