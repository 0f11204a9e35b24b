//! Scenarios that end in a disaster and a restore. Numbers in parentheses are issues of other
//! systems, in which the same went wrong.

use super::draft::{PlanBuilder, stop};
use super::{Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Disaster};

const RESTORED: &str = "a cluster was restored";
const LOST: &str = "a restore lost a decision";
const FETCHED: &str = "an audit segment came from the backup";
const OFFLOADED: &str = "an audit segment was offloaded";
const READ: &str = "an offloaded audit segment was read";

/// The scenarios in their usual order.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "all-disks-are-lost",
        what: "All disks are lost amid approvals: no id means two things (etcd 16028), no approval returns (Vault 28378).",
        expected: Expected::Good,
        seen: &[RESTORED, LOST, FETCHED],
        bounds: USUAL,
        build: |seed| {
            // Only a new base stores closed segments.
            let draft = PlanBuilder::three(seed).knob("backup.batches", 2);
            draft.work(|work| work.approvals = 3).disaster(Disaster::DisksLost).done()
        },
    },
    Scenario {
        name: "survivors-are-saved",
        what: "Some disks of five survive and are saved: all restored replicas begin alike (etcd 14009).",
        expected: Expected::Good,
        seen: &[RESTORED, "a survivor was saved"],
        bounds: USUAL,
        build: |seed| PlanBuilder::five(seed).disaster(Disaster::Survivors).done(),
    },
    Scenario {
        name: "disks-from-the-past",
        what: "All disks are put back from a copy: they decide nothing, and no origin has two histories.",
        expected: Expected::Good,
        seen: &["disks from the past were noticed", RESTORED],
        bounds: USUAL,
        build: |seed| PlanBuilder::three(seed).disaster(Disaster::Rollback).done(),
    },
    Scenario {
        name: "dead-nodes-return",
        what: "The former nodes return after a restore: they decide and write nothing (CockroachDB 74134).",
        expected: Expected::Good,
        seen: &[RESTORED],
        bounds: USUAL,
        build: |seed| PlanBuilder::three(seed).homes().disaster(Disaster::DeadReturn).done(),
    },
    Scenario {
        name: "the-backup-is-away",
        what: "The store is away while logs are purged and agents erased: the backup heals (CockroachDB 166549).",
        expected: Expected::Good,
        seen: &["a backup got a new base", "a key-encryption key was removed from the backup", RESTORED],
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
        name: "old-segments-leave-the-disks",
        what: "Segments are offloaded while machines lose their power, a disk is wiped and the backup loses its heads.",
        expected: Expected::Good,
        seen: &[
            OFFLOADED,
            READ,
            "archive.noted",
            "archive.removed",
            "an offloaded audit segment came as a stub",
            "a segment that no manifest named was found in the backup",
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
        what: "Bodies expire and are erased in offloaded segments, and then survivors are saved.",
        expected: Expected::Good,
        seen: &[OFFLOADED, READ, "an offloaded audit segment came back to lose expired bodies", "a survivor was saved"],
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

/// Offloads segments after four seconds.
fn offloading(seed: u64) -> PlanBuilder {
    let ages = PlanBuilder::three(seed).seconds(40).knob("warm.after-ms", 1_500).knob("archive.after-ms", 4_000);
    ages.knob("warm.every-ms", 400).knob("archive.every-ms", 500)
}
