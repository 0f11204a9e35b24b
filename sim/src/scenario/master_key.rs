//! Scenarios that rotate the master key and the backup keys. The restore at the end has only the
//! recovery key and a keyring from before the cluster started.

use super::draft::PlanBuilder;
use super::{Expected, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::swarm::REGIONS;
use crate::plan::{AdminOpKind, Disaster};

const ROTATED: &str = "the master key and the backup keys were rotated";

/// The key rotation scenarios.
pub const SCENARIOS: &[Scenario] = &[Scenario {
    name: "master-key-rotation",
    what: "The keys are rotated twice in a cluster with a residency, a node loses its disk, and the cluster is \
           restored.",
    expected: Expected::Good,
    seen: &[ROTATED, "a cluster was restored"],
    bounds: USUAL,
    build: |seed| {
        let draft = PlanBuilder::of(seed, &[0, 0, 0, 1, 1, 1], 2).homes().seconds(40);
        let draft = draft.fleet(|fleet| fleet.homes[0].residency = vec![REGIONS[0].to_owned()]);
        let draft = draft.order(9_000, AdminOpKind::RotateMasterKey).order(13_000, AdminOpKind::RotateMasterKey);
        draft.at(18_000, 500, Fault::Wipe { node: 2 }).disaster(Disaster::DisksLost).done()
    },
}];
