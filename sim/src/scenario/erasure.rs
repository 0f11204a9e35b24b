//! Scenarios of erasures while leaders lose power at every step, replicas are down and disks fill
//! up.

use super::draft::{PlanBuilder, stop};
use super::{Expected, LONG, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const ERASED: &str = "a subject's key was erased";
const COMPLETE: &str = "an erasure was complete";
const DESTROYED: &str = "a key-encryption key was destroyed";

/// The scenarios in their usual order.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "erasure-survives-every-step",
        what: "Machines lose their power when a key-encryption key is made, held, used, and destroyed.",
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
        what: "One replica after the other is away while agents are erased, and none is said to be erased meanwhile.",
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
        what: "A machine's disk is lost while agents are erased: it gets its key-encryption keys from the others.",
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
