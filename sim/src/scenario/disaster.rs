//! Scenarios that end in a disaster and a restore. Numbers in parentheses are issues of other
//! systems, in which the same went wrong.

use super::draft::PlanBuilder;
use super::{Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::{Disaster, OrderKind};

const RESTORED: &str = "a cluster was restored";
const LOST: &str = "a restore lost a decision";
const FETCHED: &str = "an audit segment came from the backup";

/// The scenarios in their usual order.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "all-disks-are-lost",
        what: "All disks are lost amid approvals: no id means two things (etcd 16028), no approval returns (Vault 28378).",
        expected: Expected::Good,
        seen: &[RESTORED, LOST, FETCHED],
        bounds: USUAL,
        build: |seed| PlanBuilder::three(seed).work(|work| work.approvals = 3).disaster(Disaster::DisksLost).done(),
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
                .order(10_000, OrderKind::Erase { agent: 1 })
                .disaster(Disaster::DisksLost)
                .done()
        },
    },
];
