//! Scenarios in which old audit segments move to the warm storage tier. The move rewrites a segment
//! and leaves out the bodies of erased records. Meanwhile, machines lose power at each step of the
//! move, disks fill up, and files in the warm tier are corrupted.

use super::draft::{PlanBuilder, stop};
use super::{Expected, LONG, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const MOVED: &str = "an audit segment was moved to the warm tier";
const DROPPED: &str = "a deleted body was removed from its segment";
const REMADE: &str = "a warm audit segment was rebuilt";

/// Fault injection points in a move to the warm tier. There is one point after each of these steps:
/// write the copy, verify it, rename it, record it in the manifest, and remove the source file.
pub const PLACES: [&str; 5] = ["warm.written", "warm.verified", "warm.renamed", "warm.noted", "warm.finished"];

/// The warm tier scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crash-at-each-warm-move-step",
        what: "Machines lose power at each step of moving a segment to the warm tier.",
        expected: Expected::Good,
        seen: &[MOVED, "a move to the warm tier was completed at startup"],
        bounds: LONG,
        build: |seed| stops(warming(PlanBuilder::three(seed)), 7_500, 1).done(),
    },
    Scenario {
        name: "crash-at-each-compaction-step",
        what: "Agents are erased and their record bodies are removed from warm segments, while machines lose power at \
               each step.",
        expected: Expected::Good,
        seen: &[MOVED, REMADE, DROPPED],
        bounds: LONG,
        build: |seed| {
            let at = [(12_000, 0), (15_000, 1), (18_000, 2), (20_000, 3)];
            let draft = warming(PlanBuilder::three(seed)).knob("warm.after-ms", 1_500);
            let draft =
                at.into_iter().fold(draft, |draft, (at_ms, agent)| draft.order(at_ms, AdminOpKind::Erase { agent }));
            stops(draft, 9_500, 3).done()
        },
    },
    Scenario {
        name: "power-loss-after-each-warm-move",
        what: "All machines lose power just after they have moved the same segments to the warm tier and deleted the \
               source files.",
        expected: Expected::Good,
        seen: &[MOVED, "warm.finished"],
        bounds: LONG,
        build: |seed| {
            let draft = warming(PlanBuilder::three(seed));
            (1..=3)
                .fold(draft, |draft, node| {
                    draft.at(7_500, 12_000, stop(node, "warm.finished", 1, 3_000)).at(
                        14_000,
                        8_000,
                        stop(node, "warm.finished", 2, 3_000),
                    )
                })
                .done()
        },
    },
    Scenario {
        name: "disks-fill-up-during-moves",
        what: "The disk of each node in turn is full for three seconds while segments move to the warm tier.",
        expected: Expected::Good,
        seen: &[MOVED, "a node exited on its own"],
        bounds: LONG,
        build: |seed| {
            let full = |turn| Fault::FullDisk { node: turn + 1 };
            warming(PlanBuilder::three(seed)).each(3, 9_000, 5_000, 3_000, full).done()
        },
    },
    Scenario {
        name: "bit-rot-in-a-warm-segment",
        what: "Bits repeatedly flip in one node's warm audit segments, which must be detected and repaired from other \
               replicas.",
        expected: Expected::Good,
        seen: &[
            MOVED,
            "a durable file was damaged",
            "the scrubber found a damaged audit segment",
            "a damaged audit segment was repaired",
        ],
        bounds: LONG,
        build: |seed| {
            let rot = |_| Fault::Rot { node: 3, file: "warm".to_owned() };
            warming(PlanBuilder::three(seed)).each(5, 12_000, 2_700, 600, rot).done()
        },
    },
    Scenario {
        name: "warm-segments-deleted",
        what: "Warm audit segments are deleted from each node in turn after an agent has been erased.",
        expected: Expected::Good,
        seen: &[MOVED, "a durable file was damaged", "a damaged audit segment was repaired"],
        bounds: LONG,
        build: |seed| {
            let gone = |turn| Fault::Vanished { node: turn % 3 + 1, file: "warm".to_owned() };
            let draft = warming(PlanBuilder::three(seed)).order(9_000, AdminOpKind::Erase { agent: 1 });
            draft.each(5, 12_000, 2_700, 600, gone).done()
        },
    },
];

/// Moves segments to the warm tier after four seconds.
fn warming(draft: PlanBuilder) -> PlanBuilder {
    draft.seconds(36).knob("warm.after-ms", 4_000).knob("warm.every-ms", 400)
}

/// Powers off each node the `nth` time that it reaches each point in [`PLACES`].
fn stops(draft: PlanBuilder, from_ms: u64, nth: u32) -> PlanBuilder {
    let stops = (1..=3).flat_map(|node| PLACES.map(|place| stop(node, place, nth, 900)));
    stops.enumerate().fold(draft, |draft, (turn, stop)| draft.at(from_ms + turn as u64 * 720, 10_000, stop))
}
