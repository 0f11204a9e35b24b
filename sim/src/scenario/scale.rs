//! Scenarios that run the same workload on clusters of different sizes. Each cluster starts with three
//! nodes, grows under load and then loses one of its three regions. Before and during the outage, an
//! administrator places a hold, and the agents exhaust a budget that all partitions share.

use super::builder::PlanBuilder;
use super::{Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::fault::Fault;
use crate::plan::swarm::REGIONS;
use crate::plan::{AdminOpKind, Plan};

const EXPECTED_EVENTS: &[&str] = &["a stable cluster was measured", "the shared budget ran out after a measured hold"];

/// The scenarios about the size of a cluster.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "scale-three-nodes",
        description: "Three nodes enforce a hold and a shared budget, before and after they lose a region.",
        expected: Expected::Pass,
        expected_events: EXPECTED_EVENTS,
        bounds: RELAXED_BOUNDS,
        build: |seed| grow_and_lose_a_region(seed, 3, 10),
    },
    Scenario {
        name: "scale-twenty-nodes",
        description: "A cluster grows to 20 nodes under load, loses a region, and enforces a hold and a shared budget.",
        expected: Expected::Pass,
        expected_events: EXPECTED_EVENTS,
        bounds: RELAXED_BOUNDS,
        build: |seed| grow_and_lose_a_region(seed, 20, 100),
    },
    Scenario {
        name: "scale-one-hundred-nodes",
        description: "A cluster grows to 100 nodes under load, loses a region, and enforces a hold and a shared budget.",
        expected: Expected::Pass,
        expected_events: EXPECTED_EVENTS,
        bounds: RELAXED_BOUNDS,
        build: |seed| grow_and_lose_a_region(seed, 100, 330),
    },
];

/// Builds the plan for a cluster that must have grown to `nodes` and rebalanced after `grown_at_s` seconds.
fn grow_and_lose_a_region(seed: u64, nodes: usize, grown_at_s: u64) -> Plan {
    let regions: Vec<usize> = (0..nodes).map(|node| node % 3).collect();
    let grown_at_ms = grown_at_s * 1_000;
    let outage_at_ms = grown_at_ms + 10_000;
    let mut plan = PlanBuilder::new(seed, &regions, 3)
        .fleet(|fleet| {
            fleet.spares = nodes - 3;
            fleet.wall_offset_ms = (0..nodes as i64).map(|node| node % 5 * 8 - 10).collect();
        })
        .home_per_region()
        .workload(|workload| {
            workload.spread_agents = 300;
            workload.agent_rate = (20, 40);
            workload.shared_budget = Some((40, 5));
        })
        .seconds(grown_at_s + 40)
        .admin_op(7_000, AdminOpKind::Grow)
        .admin_op(grown_at_ms, AdminOpKind::Measure)
        .fault(outage_at_ms, 22_000, Fault::RegionLost { region: REGIONS[0].to_owned() })
        .admin_op(outage_at_ms + 8_000, AdminOpKind::Measure)
        .build();
    // The knobs of other scenarios make snapshots and checkpoints frequent, which would distort the figures.
    plan.knobs.clear();
    plan
}
