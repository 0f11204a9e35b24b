//! Scenarios for the cold storage tier. Audit segments move to the object store, and the records of
//! some agents in them are erased. Meanwhile, machines lose power at each step of the move. The
//! store may also be unreachable, slow or unreliable, or lose objects.

use super::builder::{PlanBuilder, power_loss_at};
use super::{Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const MOVED: &str = "an audit segment was offloaded";
const READ: &str = "an offloaded audit segment was read";
const KEPT_IN_TIER: &str = "a tenant's settings kept a segment in its tier";
const ERASURE_COMPLETED: &str = "an erasure completed";

/// The expected result if the only copy of a segment is lost or corrupt. The simulator then cannot
/// read that partition's audit log, so the checks that need its records fail too.
///
/// Two more checks can fail, depending on which objects are hit. `archive` fails if a replica still
/// has a segment that the backup has lost, because it must keep that copy. `erasure` fails if a
/// record is listed but its body is unavailable. These scenarios erase nothing, so tolerating it
/// cannot hide a failed erasure.
const UNREADABLE: Expected = Expected::Violation {
    check: "audit-reads",
    tolerated: &["segments-equal", "acknowledged", "proofs", "archive", "erasure"],
};

/// Substring that occurs in the object store names of segment files and of their seals (the records
/// of their hashes).
const SEGMENT_OBJECTS: &str = "/segments/";

/// Fault injection points in the move of a segment to the object store. The first is after a local
/// placeholder file is written, and the second is after the local segment file is removed.
pub const FAULT_POINTS: [&str; 2] = ["archive.noted", "archive.removed"];

/// The cold tier scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crash-at-each-offload-step",
        description: "Machines lose power at each step of moving a segment to the object store.",
        expected: Expected::Pass,
        expected_events: &[MOVED, READ],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_power_losses(with_cold_tier(PlanBuilder::three_nodes(seed)), 9_000).build(),
    },
    Scenario {
        name: "busy-segments-are-offloaded",
        description: "Segments become due for the object store while one node is still moving them to the warm tier, \
               and must be offloaded soon afterwards.",
        expected: Expected::Pass,
        expected_events: &[MOVED, "a segment was busy when it was due to be offloaded"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // At this interval, the backoff after a failure is longer than the `archive` check waits.
            let builder = with_cold_tier(PlanBuilder::three_nodes(seed))
                .knob("archive.every-ms", 1_500)
                .knob("cold.after-ms", 3_500);
            let slow = Fault::WaitAt { node: 3, point: "warm.renamed".to_owned(), permille: 1_000, wait_ms: 8_000 };
            with_high_load(builder).fault(8_000, 22_000, slow).build()
        },
    },
    Scenario {
        name: "erasure-of-cold-segments",
        description: "Agents whose record bodies are in the object store are erased, while machines lose power at each \
             step of moving segments to that store.",
        expected: Expected::Pass,
        expected_events: &[MOVED, ERASURE_COMPLETED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = with_power_losses(with_erasures(with_cold_tier(PlanBuilder::three_nodes(seed))), 13_000);
            builder.admin_op(25_000, AdminOpKind::Erase { agent: 4 }).build()
        },
    },
    Scenario {
        name: "object-store-unreachable",
        description: "The object store is unreachable, first from all nodes and then from some, while segments are \
               moved and agents are erased.",
        expected: Expected::Pass,
        expected_events: &[MOVED, ERASURE_COMPLETED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = with_erasures(with_cold_tier(PlanBuilder::three_nodes(seed)));
            builder
                .fault(9_000, 4_000, Fault::away_store(&[]))
                .fault(14_500, 4_000, Fault::away_store(&[]))
                .fault(20_000, 3_000, Fault::away_store(&[1, 2]))
                .admin_op(26_000, AdminOpKind::Erase { agent: 4 })
                .build()
        },
    },
    Scenario {
        name: "object-store-loses-acks",
        description: "The object store takes seconds per call, and then fails to acknowledge half of the changes that \
               it applies.",
        expected: Expected::Pass,
        expected_events: &[MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = with_erasures(with_cold_tier(PlanBuilder::three_nodes(seed)));
            builder
                .fault(8_000, 5_000, Fault::slow_store(2_500))
                .fault(14_000, 9_000, Fault::DoubtfulStore { permille: 500 })
                .build()
        },
    },
    Scenario {
        name: "lost-objects-are-reported",
        description: "The object store loses segments after the nodes have deleted their local copies, and readers \
               must get an error instead of wrong data.",
        expected: UNREADABLE,
        expected_events: &[MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let lose = |_| Fault::lost_object(SEGMENT_OBJECTS);
            with_cold_tier(PlanBuilder::three_nodes(seed)).repeat_fault(24, 22_000, 500, 200, lose).build()
        },
    },
    Scenario {
        name: "corrupt-objects-are-detected",
        description: "Segments are corrupted in the object store after the nodes have deleted their local copies, and \
               no reader may receive an altered body.",
        expected: UNREADABLE,
        expected_events: &[MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let corrupt = |_| Fault::changed_object(SEGMENT_OBJECTS);
            with_cold_tier(PlanBuilder::three_nodes(seed)).repeat_fault(24, 22_000, 500, 200, corrupt).build()
        },
    },
    Scenario {
        name: "reads-during-object-store-outage",
        description: "The object store is unreachable for 11 seconds while clients read records stored in it and \
             agents are erased.",
        expected: Expected::Pass,
        expected_events: &[MOVED, READ, ERASURE_COMPLETED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_cold_tier(PlanBuilder::three_nodes(seed))
                .admin_op(11_000, AdminOpKind::Read { for_ms: 24_000 })
                .admin_op(14_000, AdminOpKind::Erase { agent: 0 })
                .fault(18_000, 11_000, Fault::away_store(&[]))
                .admin_op(30_000, AdminOpKind::Erase { agent: 1 })
                .build()
        },
    },
    Scenario {
        name: "tenant-bodies-stay-on-disk",
        description: "One tenant's record bodies must stay on the nodes' disks, while other bodies move to the object \
               store and leaders fail.",
        expected: Expected::Pass,
        expected_events: &[MOVED, KEPT_IN_TIER],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = with_high_load(with_cold_tier(PlanBuilder::three_nodes(seed)))
                .workload(|workload| workload.extra_limits.keeps_bodies_local = true);
            builder.repeat_fault(4, 12_000, 5_000, 1_500, |round| Fault::Power { nodes: vec![round % 3 + 1] }).build()
        },
    },
];

/// Moves segments to the warm tier after three seconds, and to the cold tier after six.
pub(super) fn with_cold_tier(builder: PlanBuilder) -> PlanBuilder {
    let knobs = [("warm.after-ms", 3_000), ("warm.every-ms", 400), ("cold.after-ms", 6_000), ("archive.every-ms", 500)];
    knobs.into_iter().fold(builder.seconds(40), |builder, (knob, value)| builder.knob(knob, value))
}

/// Raises the load so that every partition produces segments that reach the cold tier.
fn with_high_load(builder: PlanBuilder) -> PlanBuilder {
    builder.workload(|workload| {
        workload.pause_ms = (10, 60);
        workload.agent_rate = (12, 24);
    })
}

/// Erases four agents, one after another.
pub(super) fn with_erasures(builder: PlanBuilder) -> PlanBuilder {
    let erasures = [(12_000, 0), (15_000, 1), (18_000, 2), (21_000, 3)];
    erasures.into_iter().fold(builder, |builder, (at_ms, agent)| builder.admin_op(at_ms, AdminOpKind::Erase { agent }))
}

/// Powers off each node the first time that it reaches each point in [`FAULT_POINTS`].
fn with_power_losses(builder: PlanBuilder, from_ms: u64) -> PlanBuilder {
    let power_losses = (1..=3).flat_map(|node| FAULT_POINTS.map(|point| power_loss_at(node, point, 1, 900)));
    power_losses
        .enumerate()
        .fold(builder, |builder, (round, power_loss)| builder.fault(from_ms + round as u64 * 700, 9_000, power_loss))
}
