//! Scenarios in which an agent's audit records are erased. Leaders lose power at each step of an
//! erasure, replicas are down, and disks are lost.

use nethical_protocol::ids::GroupId;

use super::draft::{PlanBuilder, cut, stop, wait};
use super::{Expected, LONG, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

const ERASED: &str = "a subject's key was erased";
const COMPLETE: &str = "an erasure completed";
const DESTROYED: &str = "a key-encryption key was destroyed";

/// Fault injection points that only these scenarios use.
///
/// - `ring.received`: a node has received a new key-encryption key, and has not stored it yet.
/// - `ring.fetched`: a replica has fetched and stored a key-encryption key that it lacked.
/// - `topology.poll`: a node is about to ask the control group or its peers for changes.
#[cfg(test)]
pub const PLACES: [&str; 3] = ["ring.received", "ring.fetched", "topology.poll"];

/// The erasure scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crash-at-each-erasure-step",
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
        name: "erasure-waits-for-down-replicas",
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
        name: "erased-key-arrives-late",
        what: "Copies of a key-encryption key are delayed until an erasure has destroyed that key, and no node may \
               store them.",
        expected: Expected::Good,
        seen: &[ERASED, COMPLETE, DESTROYED],
        bounds: LONG,
        build: key_arrives_late,
    },
    Scenario {
        name: "erasure-with-a-stale-topology",
        what: "A new replica loses power after it has fetched the key-encryption key, and a leader with an outdated \
               topology must not complete an erasure without that replica.",
        expected: Expected::Good,
        seen: &[ERASED, COMPLETE, "ring.fetched", "an erasure waited for a replica"],
        bounds: LONG,
        build: stale_leader,
    },
    Scenario {
        name: "disk-loss-during-erasure",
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

/// Starts a plan with five nodes and one partition. Also returns a node that has no replica of the
/// partition and does not lead the control group.
fn one_partition(seed: u64) -> (PlanBuilder, u64) {
    let draft = PlanBuilder::five(seed).fleet(|fleet| fleet.partitions = 1);
    let mut taken = draft.placed(GroupId(GroupId::FIRST_PARTITION));
    taken.push(draft.placed(GroupId::CONTROL)[0]);
    let other = draft.others(&taken)[0];
    (draft, other)
}

/// Builds a plan in which one erasure creates a key-encryption key and a second erasure destroys
/// it, while the leader's first attempts to distribute that key are still delayed.
fn key_arrives_late(seed: u64) -> Plan {
    let (draft, other) = one_partition(seed);
    // The disks are checked once, when the erasure is reported as complete. A slow node delays that
    // report until the copies have arrived.
    let slow = Fault::Gray { from: vec![other], to: draft.others(&[other]), delay_ms: 2_500 };
    draft
        .at(7_500, 3_500, wait("ring.received", 16_000))
        .order(8_000, AdminOpKind::Erase { agent: 0 })
        .at(13_500, 11_000, slow)
        .order(14_000, AdminOpKind::Erase { agent: 1 })
        // Each copy has its own random delay, so duplicates make a late arrival more likely.
        .at(7_500, 3_500, Fault::Duplicate { permille: 1_000 })
        .done()
}

/// Builds a plan in which a follower misses the start of a replica move, and becomes the leader
/// while an erasure is waiting for the new replica.
fn stale_leader(seed: u64) -> Plan {
    let (draft, new) = one_partition(seed);
    let group = GroupId(GroupId::FIRST_PARTITION);
    let replicas = draft.placed(group);
    let leader = replicas[0];
    let control_leader = draft.placed(GroupId::CONTROL)[0];
    let (stale, informed) =
        if replicas[1] == control_leader { (replicas[2], replicas[1]) } else { (replicas[1], replicas[2]) };
    let delay = |node, place: &str, wait_ms| Fault::WaitAt { node, place: place.to_owned(), permille: 1_000, wait_ms };

    // The follower receives no topology until it is restarted. Each delay is random, so the limit
    // is a whole day to make a short delay unlikely.
    let draft = draft.seconds(40).at(7_500, 15_000, delay(stale, "topology.poll", 86_400_000));
    let draft = draft.at(24_000, 500, Fault::Kill { node: stale });

    // The new replica loses power before it has the audit log, so it does not become a voter.
    let draft = draft.order(9_000, AdminOpKind::Move { group: group.0, to: new });
    let draft = draft.at(8_500, 6_000, delay(new, "copy.leaves", 3_000));
    let draft = draft.at(8_500, 6_000, stop(new, "ring.fetched", 1, 19_000));

    // The other follower misses the leader's last entries, so it cannot win the election.
    let draft = draft.order(13_000, AdminOpKind::Erase { agent: 0 });
    draft.at(16_500, 1_000, cut(&[leader], &[informed])).at(17_000, 2_500, Fault::Kill { node: leader }).done()
}
