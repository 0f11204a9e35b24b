//! Scenarios for the cold storage tier. Audit segments move to the object store, and the records of
//! some agents in them are erased. Meanwhile, machines lose power at each step of the move. The
//! store may also be unreachable, slow or unreliable, or lose objects.

use super::draft::{PlanBuilder, stop};
use super::{Expected, LONG, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const MOVED: &str = "an audit segment was offloaded";
const READ: &str = "an offloaded audit segment was read";
const STAYED: &str = "a tenant's settings kept a segment in its tier";
const COMPLETE: &str = "an erasure completed";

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
pub const PLACES: [&str; 2] = ["archive.noted", "archive.removed"];

/// The cold tier scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crash-at-each-offload-step",
        what: "Machines lose power at each step of moving a segment to the object store.",
        expected: Expected::Good,
        seen: &[MOVED, READ],
        bounds: LONG,
        build: |seed| stops(cooling(PlanBuilder::three(seed)), 9_000).done(),
    },
    Scenario {
        name: "busy-segments-are-offloaded",
        what: "Segments become due for the object store while one node is still moving them to the warm tier, and must \
               be offloaded soon afterwards.",
        expected: Expected::Good,
        seen: &[MOVED],
        bounds: LONG,
        build: |seed| {
            // At this interval, the backoff after a failure is longer than the `archive` check waits.
            let draft = cooling(PlanBuilder::three(seed)).knob("archive.every-ms", 1_500).knob("cold.after-ms", 3_500);
            let slow = Fault::WaitAt { node: 3, place: "warm.renamed".to_owned(), permille: 1_000, wait_ms: 8_000 };
            busy(draft).at(8_000, 22_000, slow).done()
        },
    },
    Scenario {
        name: "erasure-of-cold-segments",
        what: "Agents whose record bodies are in the object store are erased, while machines lose power at each step \
             of moving segments to that store.",
        expected: Expected::Good,
        seen: &[MOVED, COMPLETE],
        bounds: LONG,
        build: |seed| {
            let draft = stops(erasing(cooling(PlanBuilder::three(seed))), 13_000);
            draft.order(25_000, AdminOpKind::Erase { agent: 4 }).done()
        },
    },
    Scenario {
        name: "object-store-unreachable",
        what: "The object store is unreachable, first from all nodes and then from some, while segments are moved and \
               agents are erased.",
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
        name: "object-store-loses-acks",
        what: "The object store takes seconds per call, and then fails to acknowledge half of the changes that it \
               applies.",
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
        name: "lost-objects-are-reported",
        what: "The object store loses segments after the nodes have deleted their local copies, and readers must get \
               an error instead of wrong data.",
        expected: UNREADABLE,
        seen: &[MOVED],
        bounds: LONG,
        build: |seed| {
            let lose = |_| Fault::lost_object(SEGMENT_OBJECTS);
            cooling(PlanBuilder::three(seed)).each(24, 22_000, 500, 200, lose).done()
        },
    },
    Scenario {
        name: "corrupt-objects-are-detected",
        what: "Segments are corrupted in the object store after the nodes have deleted their local copies, and no \
               reader may receive an altered body.",
        expected: UNREADABLE,
        seen: &[MOVED],
        bounds: LONG,
        build: |seed| {
            let change = |_| Fault::changed_object(SEGMENT_OBJECTS);
            cooling(PlanBuilder::three(seed)).each(24, 22_000, 500, 200, change).done()
        },
    },
    Scenario {
        name: "reads-during-object-store-outage",
        what: "The object store is unreachable for 11 seconds while clients read records stored in it and agents are \
             erased.",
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
        name: "tenant-bodies-stay-on-disk",
        what: "One tenant's record bodies must stay on the nodes' disks, while other bodies move to the object store \
               and leaders fail.",
        expected: Expected::Good,
        seen: &[MOVED, STAYED],
        bounds: LONG,
        build: |seed| {
            let draft = busy(cooling(PlanBuilder::three(seed))).work(|work| work.house.stays = true);
            draft.each(4, 12_000, 5_000, 1_500, |turn| Fault::Power { nodes: vec![turn % 3 + 1] }).done()
        },
    },
];

/// Moves segments to the warm tier after three seconds, and to the cold tier after six.
pub(super) fn cooling(draft: PlanBuilder) -> PlanBuilder {
    let knobs = [("warm.after-ms", 3_000), ("warm.every-ms", 400), ("cold.after-ms", 6_000), ("archive.every-ms", 500)];
    knobs.into_iter().fold(draft.seconds(40), |draft, (knob, value)| draft.knob(knob, value))
}

/// Raises the load so that every partition produces segments that reach the cold tier.
fn busy(draft: PlanBuilder) -> PlanBuilder {
    draft.work(|work| {
        work.pause_ms = (10, 60);
        work.pace = (12, 24);
    })
}

/// Erases four agents, one after another.
pub(super) fn erasing(draft: PlanBuilder) -> PlanBuilder {
    let at = [(12_000, 0), (15_000, 1), (18_000, 2), (21_000, 3)];
    at.into_iter().fold(draft, |draft, (at_ms, agent)| draft.order(at_ms, AdminOpKind::Erase { agent }))
}

/// Powers off each node the first time that it reaches each point in [`PLACES`].
fn stops(draft: PlanBuilder, from_ms: u64) -> PlanBuilder {
    let stops = (1..=3).flat_map(|node| PLACES.map(|place| stop(node, place, 1, 900)));
    stops.enumerate().fold(draft, |draft, (turn, stop)| draft.at(from_ms + turn as u64 * 700, 9_000, stop))
}
