//! Scenarios that rotate the master key and the backup keys. The restore at the end has only the
//! recovery key and a keyring from before the cluster started.

use super::builder::PlanBuilder;
use super::{DEFAULT_BOUNDS, Expected, Scenario};
use crate::plan::fault::Fault;
use crate::plan::swarm::REGIONS;
use crate::plan::{AdminOpKind, Disaster};

const ROTATED: &str = "the master key and the backup keys were rotated";

/// The key rotation scenarios.
pub const SCENARIOS: &[Scenario] = &[Scenario {
    name: "master-key-rotation",
    description: "The keys are rotated twice in a cluster with a residency, a node loses its disk, and the cluster is \
           restored.",
    expected: Expected::Pass,
    expected_events: &[ROTATED, "a cluster was restored", "a key was withheld from a node"],
    bounds: DEFAULT_BOUNDS,
    build: |seed| {
        let builder = PlanBuilder::new(seed, &[0, 0, 0, 1, 1, 1], 2).home_per_region().seconds(40);
        let builder = builder.fleet(|fleet| fleet.homes[0].residency = vec![REGIONS[0].to_owned()]);
        let builder =
            builder.admin_op(9_000, AdminOpKind::RotateMasterKey).admin_op(13_000, AdminOpKind::RotateMasterKey);
        builder.fault(18_000, 500, Fault::Wipe { node: 2 }).disaster(Disaster::DisksLost).build()
    },
}];
