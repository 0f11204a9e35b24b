//! Rolling upgrade scenarios. The next release has one different rule, which must not take effect
//! before the upgrade is finalized.

use super::draft::PlanBuilder;
use super::{Expected, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Disaster, Plan};

const COMPARED: &str = "the checksums of all replicas were compared";
const FINALIZED: &str = "an upgrade was finalized";
const COMPLETED: &str = "no snapshot or backup needed the previous cluster version";
/// The checks that fail because a replica has written a different audit log, and has then stopped.
const AFFECTED_BY_DIVERGENCE: &[&str] = &[
    "one-root",
    "checkpoints-of-replicas-agree",
    "acknowledged",
    "proofs",
    "cluster-log",
    "liveness",
    "convergence",
    "restart",
];

/// The upgrade scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "upgrade-roll-back-and-finalize",
        what: "All nodes are upgraded, rolled back and upgraded again, the upgrade is finalized, and the cluster is \
               restored from its backup.",
        expected: Expected::Good,
        seen: &[COMPARED, FINALIZED, COMPLETED],
        bounds: USUAL,
        build: |seed| {
            let install = |turn: u64| Fault::Install { node: turn % 3 + 1, is_next: turn / 3 != 1 };
            let draft = with_checksums(seed).seconds(50).each(9, 7_000, 3_000, 300, install);
            draft.order(34_000, AdminOpKind::Finalize).disaster(Disaster::DisksLost).done()
        },
    },
    Scenario {
        name: "one-node-is-upgraded",
        what: "One node runs the next release, and an operator tries to finalize the upgrade.",
        expected: Expected::Good,
        seen: &[COMPARED],
        bounds: USUAL,
        build: |seed| {
            let draft = with_checksums(seed).at(7_000, 300, Fault::Install { node: 3, is_next: true });
            draft.order(10_000, AdminOpKind::Finalize).done()
        },
    },
    Scenario {
        name: "a-diverged-replica-stops",
        what: "One node runs a release that uses its new rule too early, so its replicas differ from the majority.",
        expected: Expected::Violation { check: "checksum", tolerated: AFFECTED_BY_DIVERGENCE },
        seen: &["a diverged replica was stopped"],
        bounds: USUAL,
        build: |seed| Plan {
            planted: Some("rule-ignores-cluster-version".to_owned()),
            ..with_checksums(seed).during_first_start(300, Fault::Install { node: 3, is_next: true }).done()
        },
    },
];

fn with_checksums(seed: u64) -> PlanBuilder {
    PlanBuilder::three(seed).knob("checksum.every-ms", 2_000)
}
