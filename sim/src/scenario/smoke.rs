//! One scenario for each main mechanism of the cluster. The workload is light enough for an
//! unoptimised build, so `cargo test` runs these scenarios (see `sim/tests/suite.rs`).

use super::builder::{PlanBuilder, quarantine};
use super::{Bounds, DEFAULT_BOUNDS, Expected, Scenario};
use crate::check::sometimes::RETRIED_GOAL;
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Disaster, SECONDS_MIN};

/// Starts a plan with three nodes and about 200 decisions.
fn with_light_load(seed: u64, partitions: u32) -> PlanBuilder {
    let builder = PlanBuilder::new(seed, &[0, 1, 2], partitions);
    builder.seconds(SECONDS_MIN).knob("scrub.every-ms", 10_000).workload(|workload| {
        workload.clients = 2;
        workload.pause_ms = (200, 600);
        workload.spread_agents = 6;
        workload.single_agents = 2;
        workload.repeat_permille = 150;
    })
}

/// The smoke test scenarios.
///
/// Even without faults, each Raft group elects two leaders: at the start and after the final restart. The
/// bounds on leader changes require more than that.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "smoke-leader-crash",
        description: "A partition's leader is killed, and its successor must serve all requests and enforce a \
               quarantine.",
        expected: Expected::Pass,
        expected_events: &[RETRIED_GOAL, "a hold on an agent was enforced"],
        bounds: Bounds { leader_changes: (7, u64::MAX), ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = with_light_load(seed, 2).admin_op(7_000, quarantine(0, 15_000));
            let node = builder.leader(0);
            builder.fault(10_000, 6_000, Fault::Kill { node }).build()
        },
    },
    Scenario {
        name: "smoke-many-users",
        description: "One session of an agent is hijacked during a failover, and no taint or approval may reach other \
               users.",
        expected: Expected::Pass,
        expected_events: &[
            "a session distinguished tainted from untainted targets",
            "an approval applied only to its own user",
            "an approved target was used until its revocation",
        ],
        bounds: Bounds { leader_changes: (5, u64::MAX), ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = with_light_load(seed, 1).prompt_injections(7_000, 8_000);
            let node = builder.leader(0);
            builder.fault(10_000, 6_000, Fault::Kill { node }).build()
        },
    },
    Scenario {
        name: "smoke-network-partition",
        description: "A partition's leader is cut off from the other nodes, which elect a new leader.",
        expected: Expected::Pass,
        expected_events: &[RETRIED_GOAL],
        bounds: Bounds { leader_changes: (5, u64::MAX), ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = with_light_load(seed, 1);
            let leader = builder.leader(0);
            builder.isolate(10_000, 6_000, &[leader]).build()
        },
    },
    Scenario {
        name: "smoke-power-loss",
        description: "All machines lose power twice during slow syncs, and no acknowledged decision may be lost.",
        expected: Expected::Pass,
        expected_events: &[RETRIED_GOAL],
        bounds: Bounds { leader_changes: (8, u64::MAX), ..DEFAULT_BOUNDS },
        build: |seed| {
            with_light_load(seed, 1)
                .fleet(|fleet| fleet.sync_ms = (40, 120))
                .workload(|workload| workload.clients = 4)
                .repeat_fault(2, 10_000, 9_000, 200, |_| Fault::Power { nodes: vec![1, 2, 3] })
                .build()
        },
    },
    Scenario {
        name: "smoke-disk-replacement",
        description: "A machine restarts with an empty disk, and its replicas are rebuilt from snapshots.",
        expected: Expected::Pass,
        expected_events: &["a lost replica was replaced under a new id", "a leader's snapshot was installed"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            with_light_load(seed, 1)
                .knob("snapshot.keep-entries", 0)
                .fault(12_000, 3_000, Fault::Wipe { node: 2 })
                .build()
        },
    },
    Scenario {
        name: "smoke-handoff",
        description: "A node joins, and quarantined agents must stay quarantined when they move to a new partition.",
        expected: Expected::Pass,
        expected_events: &[
            "a new partition was opened",
            "agents were handed off to another partition",
            "a hold was handed off with its agent",
        ],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let builder = with_light_load(seed, 1).fleet(|fleet| fleet.spares = 1);
            let builder = (0..4).fold(builder, |builder, agent| builder.admin_op(6_500, quarantine(agent, 20_000)));
            builder.admin_op(7_000, AdminOpKind::Join).build()
        },
    },
    Scenario {
        name: "smoke-shared-limit",
        description: "Two partitions exhaust a shared budget, and must not exceed it when a leader loses power.",
        expected: Expected::Pass,
        expected_events: &["a lease was granted", "the budget that all partitions share ran out"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let builder = with_light_load(seed, 2).workload(|workload| workload.shared_budget = Some((10, 5)));
            let nodes = vec![builder.leader(0)];
            builder.fault(14_000, 2_000, Fault::Power { nodes }).build()
        },
    },
    Scenario {
        name: "smoke-erasure",
        description: "An agent is erased while a replica is down, and the erasure must wait for that replica.",
        expected: Expected::Pass,
        expected_events: &["a subject's key was erased", "an erasure waited for a replica", "an erasure completed"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            // With only two agents, the erased one is sure to have records.
            let builder = with_light_load(seed, 1)
                .workload(|workload| workload.spread_agents = 2)
                .admin_op(12_000, AdminOpKind::Erase { agent: 0 });
            let follower = builder.other_nodes(&[builder.leader(0)])[0];
            builder.fault(11_000, 6_000, Fault::Kill { node: follower }).build()
        },
    },
    Scenario {
        name: "smoke-restore",
        description: "All disks are lost, and the cluster is restored from its backup.",
        expected: Expected::Pass,
        expected_events: &["a cluster was restored", "an audit segment was fetched from the backup"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            // Four clients fill an audit segment, which the next full backup then uploads.
            let builder = with_light_load(seed, 1).workload(|workload| workload.clients = 4);
            builder.knob("backup.batches", 2).disaster(Disaster::DisksLost).build()
        },
    },
];
