//! Scenarios in which a partition splits, because a node joins.

use super::draft::{PlanBuilder, quarantine, stop, wait};
use super::{Expected, LONG, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

const OPENED: &str = "a new partition was opened";
const MOVED: &str = "agents were handed to another partition";

/// Four nodes with one partition, and a node that can join.
fn one_partition(seed: u64) -> PlanBuilder {
    PlanBuilder::five(seed).seconds(50).fleet(|fleet| (fleet.spares, fleet.partitions) = (1, 1))
}

/// One partition becomes five, so most agents move. Some of them are held meanwhile.
fn grows(seed: u64) -> PlanBuilder {
    let draft = (0..4).fold(one_partition(seed), |draft, agent| draft.order(6_500, quarantine(agent, 36_000)));
    draft.order(7_000, AdminOpKind::Join)
}

/// A machine loses power each time that one passes a step of a split.
fn stops(seed: u64, place: &str) -> Plan {
    grows(seed).each(4, 8_000, 7_000, 6_000, |_| stop(0, place, 1, 700)).done()
}

/// Handoffs take long, and answers are so late that requests come again after their slot has moved.
fn crawls(seed: u64) -> Plan {
    let late = Fault::WaitAt { node: 0, place: "reply.before".to_owned(), permille: 30, wait_ms: 4_000 };
    grows(seed).at(8_000, 34_000, wait("handoff.staged", 1_000)).at(8_000, 34_000, late).done()
}

/// The first new partition loses its leader for long, and the next one is too slow to open it
/// before that node counts as silent.
fn is_given_up(seed: u64) -> Plan {
    let draft = grows(seed).fleet(|fleet| fleet.replace_after_s = Some(1));
    draft.at(7_000, 16_000, stop(0, "split.staged", 1, 22_000)).at(7_000, 16_000, wait("split.loaded", 18_000)).done()
}

/// The scenarios in their usual order.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "a-partition-splits",
        what: "One partition becomes five, and agents keep their holds, counters, requests and names.",
        expected: Expected::Good,
        seen: &[OPENED, MOVED, "names of agents were taken over from another partition"],
        bounds: LONG,
        build: |seed| grows(seed).done(),
    },
    Scenario {
        name: "sessions-move-with-their-agents",
        what: "Agents are handed to other partitions, which must know what they have read.",
        expected: Expected::Good,
        seen: &[MOVED, "a session told its targets apart to the end"],
        bounds: LONG,
        build: |seed| one_partition(seed).hijacks(6_000, 36_000).order(7_000, AdminOpKind::Join).done(),
    },
    Scenario {
        name: "slow-handoffs",
        what: "Slots are between two partitions for a second, while clients repeat their requests.",
        expected: Expected::Good,
        seen: &[MOVED, "a repeated request was recognised in apply"],
        bounds: LONG,
        build: crawls,
    },
    Scenario {
        name: "death-while-rules-are-copied",
        what: "Leaders of new partitions lose power before they load the rules.",
        expected: Expected::Good,
        seen: &["split.staged", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "split.staged"),
    },
    Scenario {
        name: "death-before-a-partition-opens",
        what: "Leaders of new partitions lose power before they report that they are ready.",
        expected: Expected::Good,
        seen: &["split.loaded", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "split.loaded"),
    },
    Scenario {
        name: "a-new-partition-is-given-up",
        what: "A node of a new partition falls silent, so another partition takes its place.",
        expected: Expected::Good,
        seen: &["a node deleted a partition that was given up", OPENED, MOVED],
        bounds: LONG,
        build: is_given_up,
    },
    Scenario {
        name: "death-after-a-release",
        what: "Leaders lose power after they have released slots, and before anybody is told.",
        expected: Expected::Good,
        seen: &["handoff.released", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "handoff.released"),
    },
    Scenario {
        name: "death-before-an-adoption",
        what: "Leaders lose power after they have copied the state of slots.",
        expected: Expected::Good,
        seen: &["handoff.staged", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "handoff.staged"),
    },
    Scenario {
        name: "death-after-an-adoption",
        what: "Leaders lose power after they have adopted slots, and before anybody is told.",
        expected: Expected::Good,
        seen: &["handoff.adopted", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "handoff.adopted"),
    },
    Scenario {
        name: "death-after-a-handoff",
        what: "Leaders lose power before they drop the state that they have handed over.",
        expected: Expected::Good,
        seen: &["handoff.ended", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "handoff.ended"),
    },
];
