//! Text search scenarios. The words in audit records are indexed, and are removed from the indexes
//! when the agent or person that they belong to is erased. Meanwhile, machines lose power at each
//! step of rewriting an index, and index files are corrupted.

use super::cold::{cooling, erasing};
use super::draft::{PlanBuilder, stop};
use super::{Expected, LONG, Scenario};
use crate::plan::fault::{Fault, TEXT};

const INDEXED: &str = "bodies of a segment were indexed";
const ASKED: &str = "a search used a text index";
const FOUND: &str = "a text search found records";
const TAKEN_OUT: &str = "erased words were removed from a text index";
const COMPLETE: &str = "an erasure completed";

/// Fault injection points in an index rewrite: after writing the new file, after overwriting the
/// old file's encryption key, and after renaming the new file.
pub const PLACES: [&str; 3] = ["text.written", "text.overwritten", "text.placed"];

/// The text search scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "text-search-in-every-tier",
        what: "Clients run text searches while record bodies move to the warm tier and then to the object store.",
        expected: Expected::Good,
        seen: &[INDEXED, ASKED, FOUND, "an audit segment was offloaded"],
        bounds: LONG,
        build: |seed| cooling(with_text_index(PlanBuilder::three(seed))).done(),
    },
    Scenario {
        name: "erasure-from-text-indexes",
        what: "Agents whose records are in a text index are erased, while machines lose power at each step of \
             rewriting the index.",
        expected: Expected::Good,
        seen: &[INDEXED, ASKED, FOUND, TAKEN_OUT, COMPLETE],
        bounds: LONG,
        build: |seed| stops(erasing(with_text_index(PlanBuilder::three(seed)))).done(),
    },
    Scenario {
        name: "text-indexes-corrupted",
        what: "Text indexes are corrupted or deleted on each node in turn, and searches must still find the entries.",
        expected: Expected::Good,
        seen: &[INDEXED, FOUND, "a durable file was damaged"],
        bounds: LONG,
        build: |seed| {
            let harm = |turn: u64| {
                let node = turn % 3 + 1;
                let file = TEXT.to_owned();
                match turn % 2 {
                    0 => Fault::Rot { node, file },
                    _ => Fault::Vanished { node, file },
                }
            };
            erasing(with_text_index(PlanBuilder::three(seed))).each(6, 10_000, 2_700, 600, harm).done()
        },
    },
    Scenario {
        name: "text-indexes-survive-wal-loss",
        what: "A node's WAL is corrupted repeatedly, and its text indexes must be kept although its new replicas lack \
               the data subjects' keys for a while.",
        expected: Expected::Good,
        seen: &[INDEXED, ASKED, FOUND, "a durable file was damaged"],
        bounds: LONG,
        build: |seed| {
            let rot = |_| Fault::Rot { node: 2, file: "wal".to_owned() };
            with_text_index(PlanBuilder::three(seed)).knob("text.every-ms", 100).each(7, 10_000, 2_600, 600, rot).done()
        },
    },
    Scenario {
        name: "text-search-in-cold-segments",
        what: "Text indexes are deleted after the bodies have moved to the object store, and must be rebuilt from the \
               stored segments.",
        expected: Expected::Good,
        seen: &[INDEXED, FOUND, "a cold segment was read for its text index"],
        bounds: LONG,
        build: |seed| {
            let gone = |turn: u64| Fault::Vanished { node: turn % 3 + 1, file: TEXT.to_owned() };
            cooling(with_text_index(PlanBuilder::three(seed))).each(6, 20_000, 1_800, 600, gone).done()
        },
    },
];

/// Enables text search. An audit segment is indexed within a second after it is closed.
fn with_text_index(draft: PlanBuilder) -> PlanBuilder {
    draft.seconds(36).knob("text.every-ms", 700)
}

/// Powers off each node the second time that it reaches each point in [`PLACES`].
fn stops(draft: PlanBuilder) -> PlanBuilder {
    let stops = (1..=3).flat_map(|node| PLACES.map(|place| stop(node, place, 2, 900)));
    stops.enumerate().fold(draft, |draft, (turn, stop)| draft.at(8_000 + turn as u64 * 900, 9_000, stop))
}
