//! Scenarios in which a partition splits because a node joins.

use super::draft::{PlanBuilder, quarantine, stop, wait};
use super::{Bounds, Expected, LONG, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

/// Injection points that only these scenarios use.
#[cfg(test)]
pub const PLACES: [&str; 1] = ["handoff.committed"];

const OPENED: &str = "a new partition was opened";
const MOVED: &str = "agents were handed off to another partition";
const RECLAIMED: &str = "a partition took back the agents of an unfinished handoff";

/// Starts a plan with four members, one partition, and a spare node that can join.
fn one_partition(seed: u64) -> PlanBuilder {
    PlanBuilder::five(seed).seconds(50).fleet(|fleet| {
        fleet.spares = 1;
        fleet.partitions = 1;
    })
}

/// Starts a plan in which one partition splits into five, so that most agents move. Some agents are
/// quarantined during the split.
fn grows(seed: u64) -> PlanBuilder {
    let draft = (0..4).fold(one_partition(seed), |draft, agent| draft.order(6_500, quarantine(agent, 36_000)));
    draft.order(7_000, AdminOpKind::Join)
}

/// Builds a plan in which machines lose power when they reach the fault injection point `place`
/// during a split.
fn stops(seed: u64, place: &str) -> Plan {
    grows(seed).each(4, 8_000, 7_000, 6_000, |_| stop(0, place, 1, 700)).done()
}

/// Builds a plan in which moving agents to the new partitions is slow. Some responses are delayed
/// for so long that the client retries after its agent has moved to another partition.
fn crawls(seed: u64) -> Plan {
    let late = Fault::WaitAt { node: 0, place: "reply.before".to_owned(), permille: 30, wait_ms: 4_000 };
    grows(seed).at(8_000, 34_000, wait("handoff.staged", 1_000)).at(8_000, 34_000, late).done()
}

/// Builds a plan in which the cluster abandons the first partition that a split creates. That
/// partition's first leader loses power and stays down. Its second leader is delayed, so the first
/// leader's node is presumed dead before the partition starts to serve agents.
fn is_given_up(seed: u64) -> Plan {
    let draft = grows(seed).fleet(|fleet| fleet.replace_after_s = Some(1));
    draft.at(7_000, 16_000, stop(0, "split.staged", 1, 22_000)).at(7_000, 16_000, wait("split.loaded", 18_000)).done()
}

/// Builds a plan in which the first new partition, on nodes 1, 2 and 3, cannot be bootstrapped. Node 2
/// learns of the partition late. By then, the log of node 1 is corrupt, and node 1 cannot rule out
/// that the partition has already run.
fn cannot_bootstrap(seed: u64) -> Plan {
    one_partition(seed)
        .order(7_000, AdminOpKind::Join)
        .at(8_300, 2_500, Fault::Gray { from: vec![3, 4, 5], to: vec![2], delay_ms: 2_500 })
        .at(9_500, 200, Fault::Rot { node: 1, file: "wal".to_owned() })
        .done()
}

/// Builds a plan in which the receiver of the first handoff loses its quorum for `dark_ms`, because
/// two successive leaders lose power at `place`. All nodes are in one region, so the receiver is
/// placed on the two nodes that the source does not use, and the source keeps its quorum. There are
/// enough agents for the handoff to include some.
fn loses_quorum(seed: u64, place: &str, dark_ms: u64) -> Plan {
    PlanBuilder::of(seed, &[0; 5], 1)
        .seconds(50)
        .fleet(|fleet| fleet.spares = 1)
        .work(|work| work.spread_agents = 96)
        .order(7_000, AdminOpKind::Join)
        .each(2, 7_000, 0, 14_000, |_| stop(0, place, 1, dark_ms))
        .done()
}

/// The partition split scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "a-partition-splits",
        what: "One partition splits into five, and agents must keep their holds, counters, deduplication records and \
               names.",
        expected: Expected::Good,
        seen: &[OPENED, MOVED, "names of agents were taken over from another partition"],
        bounds: LONG,
        build: |seed| grows(seed).done(),
    },
    Scenario {
        name: "sessions-move-with-their-agents",
        what: "Agents are handed off to other partitions, and the record of which untrusted content their sessions \
             have read must move with them.",
        expected: Expected::Good,
        seen: &[MOVED, "a session distinguished tainted from untainted targets"],
        bounds: LONG,
        build: |seed| one_partition(seed).hijacks(6_000, 36_000).order(7_000, AdminOpKind::Join).done(),
    },
    Scenario {
        name: "slow-handoffs",
        what: "Each handoff of hash slots to another partition is delayed by up to a second while clients retry their \
             requests.",
        expected: Expected::Good,
        seen: &[MOVED, "a duplicate request was detected during apply"],
        bounds: LONG,
        build: crawls,
    },
    Scenario {
        name: "crash-before-control-state-load",
        what: "Leaders of new partitions lose power before they load the cluster's policies, limits and holds.",
        expected: Expected::Good,
        seen: &["split.staged", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "split.staged"),
    },
    Scenario {
        name: "crash-before-a-partition-opens",
        what: "Leaders of new partitions lose power before they report that they are ready.",
        expected: Expected::Good,
        seen: &["split.loaded", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "split.loaded"),
    },
    Scenario {
        name: "a-new-partition-is-abandoned",
        what: "A node of a new partition becomes unreachable, so the partition is abandoned and replaced by another.",
        expected: Expected::Good,
        seen: &["a node deleted an abandoned partition", OPENED, MOVED],
        bounds: LONG,
        build: is_given_up,
    },
    Scenario {
        name: "corrupt-log-before-a-bootstrap",
        what: "A corrupt log blocks the bootstrap of a new partition, so the partition is replaced by another.",
        expected: Expected::Good,
        seen: &["a node deleted an abandoned partition", OPENED, MOVED],
        bounds: LONG,
        build: cannot_bootstrap,
    },
    Scenario {
        name: "crash-after-a-slot-release",
        what: "Leaders lose power after they have released hash slots to another partition, but before they report \
             the release.",
        expected: Expected::Good,
        seen: &["handoff.released", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "handoff.released"),
    },
    Scenario {
        name: "crash-before-a-slot-takeover",
        what: "Leaders lose power after they have copied the state of another partition's hash slots, but before they \
             take over those slots.",
        expected: Expected::Good,
        seen: &["handoff.staged", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "handoff.staged"),
    },
    Scenario {
        name: "a-stuck-handoff-is-aborted",
        what: "A partition loses its quorum during a handoff, for longer than clients retry, so the source must take \
               its agents back.",
        expected: Expected::Good,
        seen: &["handoff.staged", RECLAIMED, MOVED],
        bounds: Bounds { unanswered_max: 0, ..LONG },
        build: |seed| loses_quorum(seed, "handoff.staged", 24_000),
    },
    Scenario {
        name: "a-committed-handoff-is-stuck",
        what: "A partition loses its quorum after its handoff was committed, so the source must not take its agents \
               back.",
        expected: Expected::Good,
        seen: &["handoff.committed", MOVED],
        bounds: LONG,
        build: |seed| loses_quorum(seed, "handoff.committed", 14_000),
    },
    Scenario {
        name: "crash-after-a-slot-takeover",
        what: "Leaders lose power after they have taken over hash slots from another partition, but before they \
             report that they have done so.",
        expected: Expected::Good,
        seen: &["handoff.adopted", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "handoff.adopted"),
    },
    Scenario {
        name: "crash-after-a-handoff",
        what: "Leaders lose power before they delete the state of agents that moved to another partition.",
        expected: Expected::Good,
        seen: &["handoff.ended", OPENED, MOVED],
        bounds: LONG,
        build: |seed| stops(seed, "handoff.ended"),
    },
];
