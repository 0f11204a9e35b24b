//! Scenarios with a witness, an external service that checks and cosigns checkpoints of the audit
//! trail.
//!
//! The witness is slow, loses requests and responses, and is unavailable for seconds at a time
//! while leaders change. It must never see two conflicting histories, and it must never delay the
//! cluster.

use nethical_protocol::ids::GroupId;

use super::draft::PlanBuilder;
use super::{Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;

const GATHERED: &str = "checkpoints were added to the cluster log";
const SIGNED: &str = "a witness signed the cluster log's checkpoint";

/// The witness scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "intermittent-witness",
        what: "The witness loses requests and responses and is unavailable for seconds, which must not affect \
               decisions.",
        expected: Expected::Good,
        seen: &[GATHERED, SIGNED, "a witness did not respond"],
        bounds: USUAL,
        build: |seed| PlanBuilder::three(seed).done(),
    },
    Scenario {
        name: "witness-ahead-of-a-new-leader",
        what: "The control group's leader is killed repeatedly, and each new leader must learn from the witness which \
               tree size it last cosigned.",
        expected: Expected::Good,
        seen: &[GATHERED, SIGNED, "a witness returned its last cosigned tree size"],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::three(seed);
            let nodes = draft.placed(GroupId::CONTROL);
            draft.each(3, 9_000, 7_000, 3_000, |turn| Fault::Kill { node: nodes[turn as usize % 2] }).done()
        },
    },
];
