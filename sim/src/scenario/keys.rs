//! Signing key rotation scenarios. Leaders lose power at each step of a rotation, nodes are down or
//! isolated, and disks are lost.

use nethical_protocol::ids::GroupId;

use super::draft::{PlanBuilder, stop};
use super::{Expected, LONG, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const TURNED: &str = "the cluster's signing key was rotated";
const BOTH: &str = "a checkpoint was signed by two generations of the cluster's key";
const RETIRED: &str = "a signing key was retired";
const DESTROYED: &str = "a signing seed was destroyed";

/// Fault injection points in a key rotation. A *seed* is the secret from which a key pair is
/// derived.
///
/// The first four points each follow one step in rotating the cluster's signing key: creating a new
/// seed, storing it on the required nodes, destroying the old seed locally, and destroying the old
/// seed on all nodes. The last point follows the creation of the seed for a node's own cosigning
/// key.
pub const PLACES: [&str; 5] = ["seeds.made", "seeds.held", "seeds.destroyed", "seeds.settled", "seeds.own"];

/// The key rotation scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "key-rotation-with-a-node-down",
        what: "The cluster's signing key is rotated twice while a node is down, so the node must fetch the new seeds, \
               and destruction of the old seeds must wait for it.",
        expected: Expected::Good,
        seen: &[TURNED, BOTH, RETIRED, DESTROYED, "a node fetched a signing seed that it lacked"],
        bounds: LONG,
        build: |seed| {
            let draft = with_key_rotations(PlanBuilder::three(seed));
            let node = draft.placed(GroupId::CONTROL)[2];
            draft.at(7_000, 12_000, Fault::Kill { node }).done()
        },
    },
    Scenario {
        name: "key-retired-during-isolation",
        what: "The cluster's signing key is retired while a node is isolated, and that node must stop serving the \
               checkpoints that the key has signed.",
        expected: Expected::Good,
        seen: &[TURNED, RETIRED, "a node had not reached the control group for too long"],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::three(seed).seconds(40).knob("control.revocation-ms", 2_500);
            let control = draft.placed(GroupId::CONTROL);
            // The first operation polls all checkpoints, so that every node has them in its cache.
            draft
                .order(7_000, AdminOpKind::RotateKeys { overlap_s: 0, node: control[1] })
                .alone(12_000, 22_000, &[control[2]])
                .order(13_000, AdminOpKind::RotateKeys { overlap_s: 0, node: 0 })
                .done()
        },
    },
    Scenario {
        name: "crash-at-each-key-rotation-step",
        what: "Machines lose power when a signing seed is created, distributed, retired and destroyed.",
        expected: Expected::Good,
        seen: &[TURNED, RETIRED, DESTROYED],
        bounds: LONG,
        build: |seed| {
            let draft = with_key_rotations(PlanBuilder::three(seed));
            let stops = (1..=3).flat_map(|node| PLACES.map(|place| stop(node, place, 1, 900)));
            stops
                .enumerate()
                .fold(draft, |draft, (turn, stop)| draft.at(7_500 + turn as u64 * 700, 10_000, stop))
                .done()
        },
    },
    Scenario {
        name: "disk-loss-during-key-rotation",
        what: "A disk is lost between two rotations of the cluster's signing key, and the control group's leaders are \
               killed in turn.",
        expected: Expected::Good,
        seen: &[TURNED, RETIRED, DESTROYED, "a node fetched a signing seed that it lacked"],
        bounds: LONG,
        build: |seed| {
            let draft = with_key_rotations(PlanBuilder::five(seed));
            let control = draft.placed(GroupId::CONTROL);
            let draft = draft.at(11_500, 3_000, Fault::Wipe { node: control[1] });
            draft.each(2, 8_200, 8_000, 2_500, |turn| Fault::Kill { node: control[turn as usize % 2 * 2] }).done()
        },
    },
];

/// Rotates the cluster's signing key twice. In the first rotation, the old and the new key both
/// sign for three seconds. The second rotation has no such overlap. Between the two rotations, the
/// cosigning key of node 2 is rotated.
fn with_key_rotations(draft: PlanBuilder) -> PlanBuilder {
    let turn = |overlap_s, node| AdminOpKind::RotateKeys { overlap_s, node };
    draft.order(8_000, turn(3, 0)).order(12_000, turn(0, 2)).order(18_000, turn(0, 0))
}
