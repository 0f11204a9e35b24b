//! Scenarios in which an agent's audit records are erased. Leaders lose power at each step of an
//! erasure, replicas are down, and disks are lost.

use super::draft::{PlanBuilder, stop};
use super::{Expected, LONG, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const ERASED: &str = "a subject's key was erased";
const COMPLETE: &str = "an erasure was complete";
const DESTROYED: &str = "a key-encryption key was destroyed";

/// The erasure scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "erasure-survives-every-step",
        what: "Machines lose power when a key-encryption key is created, distributed, used and destroyed.",
        expected: Expected::Good,
        seen: &[ERASED, COMPLETE, DESTROYED],
        bounds: LONG,
        build: |seed| {
            let places = ["ring.made", "ring.held", "ring.rewrapped", "ring.destroyed"];
            let draft = erasing(PlanBuilder::three(seed));
            let stops = (1..=3).flat_map(|node| places.map(|place| stop(node, place, 1, 900)));
            stops
                .enumerate()
                .fold(draft, |draft, (turn, stop)| draft.at(7_500 + turn as u64 * 900, 10_000, stop))
                .done()
        },
    },
    Scenario {
        name: "erasure-waits-for-the-absent",
        what: "Each replica in turn is down while agents are erased, and no erasure may be reported as complete during \
               that time.",
        expected: Expected::Good,
        seen: &[ERASED, COMPLETE, "an erasure waited for a replica"],
        bounds: LONG,
        build: |seed| {
            let draft = erasing(PlanBuilder::three(seed));
            (0..3)
                .fold(draft, |draft, turn| draft.at(7_600 + turn * 5_000, 3_500, Fault::Kill { node: turn + 1 }))
                .done()
        },
    },
    Scenario {
        name: "erasure-of-a-lost-disk",
        what: "A node loses its disk while agents are erased, and must fetch its key-encryption keys from other \
               replicas.",
        expected: Expected::Good,
        seen: &[ERASED, COMPLETE, "a replica fetched a key-encryption key that it lacked"],
        bounds: LONG,
        build: |seed| erasing(PlanBuilder::five(seed)).at(9_000, 3_000, Fault::Wipe { node: 2 }).done(),
    },
];

/// Erases three agents, one of them twice.
fn erasing(draft: PlanBuilder) -> PlanBuilder {
    let at = [(8_000, 0), (11_000, 1), (14_000, 0), (17_000, 2)];
    at.into_iter().fold(draft, |draft, (at_ms, agent)| draft.order(at_ms, AdminOpKind::Erase { agent }))
}
