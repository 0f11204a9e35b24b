//! Scenarios of the cold tier: segments move to the object store, and their subjects are erased.
//! Meanwhile machines lose power at every step, and the store is unreachable, slow, unreliable or
//! loses objects.

use super::draft::{PlanBuilder, stop};
use super::{Expected, LONG, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const MOVED: &str = "an audit segment was offloaded";
const READ: &str = "an offloaded audit segment was read";
const STAYED: &str = "a segment stayed because a tenant wants it to";
const COMPLETE: &str = "an erasure was complete";

/// Part of the names of segment files and seals in the object store.
const SEGMENT_OBJECTS: &str = "/segments/";

/// The places at which a move can be interrupted: the stub is written, and the file is removed.
pub const PLACES: [&str; 2] = ["archive.noted", "archive.removed"];

/// The scenarios in their usual order.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "cold-moves-survive-every-step",
        what: "Machines lose their power at every step of moves to the object store.",
        expected: Expected::Good,
        seen: &[MOVED, READ],
        bounds: LONG,
        build: |seed| stops(cooling(PlanBuilder::three(seed)), 9_000).done(),
    },
    Scenario {
        name: "erasures-reach-cold-segments",
        what: "Agents are erased whose bodies are in the object store, while machines lose their power at every step.",
        expected: Expected::Good,
        seen: &[MOVED, COMPLETE],
        bounds: LONG,
        build: |seed| {
            let draft = stops(erasing(cooling(PlanBuilder::three(seed))), 13_000);
            draft.order(25_000, AdminOpKind::Erase { agent: 4 }).done()
        },
    },
    Scenario {
        name: "the-object-store-is-away",
        what: "The object store cannot be reached, by all nodes and by some, while bodies move and agents are erased.",
        expected: Expected::Good,
        seen: &[MOVED, COMPLETE],
        bounds: LONG,
        build: |seed| {
            let draft = erasing(cooling(PlanBuilder::three(seed)));
            draft
                .at(9_000, 4_000, Fault::away_store(&[]))
                .at(14_500, 4_000, Fault::away_store(&[]))
                .at(20_000, 3_000, Fault::away_store(&[1, 2]))
                .order(26_000, AdminOpKind::Erase { agent: 4 })
                .done()
        },
    },
    Scenario {
        name: "the-object-store-is-in-doubt",
        what: "The object store takes seconds for a call, and does not acknowledge half of what it does.",
        expected: Expected::Good,
        seen: &[MOVED],
        bounds: LONG,
        build: |seed| {
            let draft = erasing(cooling(PlanBuilder::three(seed)));
            draft
                .at(8_000, 5_000, Fault::slow_store(2_500))
                .at(14_000, 9_000, Fault::DoubtfulStore { permille: 500 })
                .done()
        },
    },
    Scenario {
        name: "lost-objects-are-told",
        what: "The object store loses objects once the nodes have dropped what is in them: whoever reads is told, and nothing else.",
        expected: Expected::Violation("audit-reads"),
        seen: &[MOVED],
        bounds: LONG,
        build: |seed| {
            let lose = |_| Fault::lost_object(SEGMENT_OBJECTS);
            cooling(PlanBuilder::three(seed)).each(24, 22_000, 500, 200, lose).done()
        },
    },
    Scenario {
        name: "changed-objects-are-told",
        what: "Bytes change in the object store once the nodes have dropped what is in it: no reader gets another body.",
        expected: Expected::Violation("audit-reads"),
        seen: &[MOVED],
        bounds: LONG,
        build: |seed| {
            let change = |_| Fault::changed_object(SEGMENT_OBJECTS);
            cooling(PlanBuilder::three(seed)).each(24, 22_000, 500, 200, change).done()
        },
    },
    Scenario {
        name: "readers-outlive-the-store",
        what: "The object store is unreachable for long while clients read cold records and agents are erased.",
        expected: Expected::Good,
        seen: &[MOVED, READ, COMPLETE],
        bounds: LONG,
        build: |seed| {
            cooling(PlanBuilder::three(seed))
                .order(11_000, AdminOpKind::Read { for_ms: 24_000 })
                .order(14_000, AdminOpKind::Erase { agent: 0 })
                .at(18_000, 11_000, Fault::away_store(&[]))
                .order(30_000, AdminOpKind::Erase { agent: 1 })
                .done()
        },
    },
    Scenario {
        name: "tenants-keep-bodies-at-home",
        what: "A tenant wants its bodies to stay on the nodes' disks: those of others go to the object store, while leaders fail.",
        expected: Expected::Good,
        seen: &[MOVED, STAYED],
        bounds: LONG,
        build: |seed| {
            let draft = busy(cooling(PlanBuilder::three(seed))).work(|work| work.house.stays = true);
            draft.each(4, 12_000, 5_000, 1_500, |turn| Fault::Power { nodes: vec![turn % 3 + 1] }).done()
        },
    },
];

/// Makes segments warm after three seconds, and cold after six.
pub(super) fn cooling(draft: PlanBuilder) -> PlanBuilder {
    let knobs = [("warm.after-ms", 3_000), ("warm.every-ms", 400), ("cold.after-ms", 6_000), ("archive.every-ms", 500)];
    knobs.into_iter().fold(draft.seconds(40), |draft, (knob, value)| draft.knob(knob, value))
}

/// Adds enough work that all groups have segments that become cold.
fn busy(draft: PlanBuilder) -> PlanBuilder {
    draft.work(|work| (work.pause_ms, work.pace) = ((10, 60), (12, 24)))
}

/// Erases four agents, one after another.
pub(super) fn erasing(draft: PlanBuilder) -> PlanBuilder {
    let at = [(12_000, 0), (15_000, 1), (18_000, 2), (21_000, 3)];
    at.into_iter().fold(draft, |draft, (at_ms, agent)| draft.order(at_ms, AdminOpKind::Erase { agent }))
}

/// Powers every node off the first time that it passes each place.
fn stops(draft: PlanBuilder, from_ms: u64) -> PlanBuilder {
    let stops = (1..=3).flat_map(|node| PLACES.map(|place| stop(node, place, 1, 900)));
    stops.enumerate().fold(draft, |draft, (turn, stop)| draft.at(from_ms + turn as u64 * 700, 9_000, stop))
}
