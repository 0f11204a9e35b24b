//! Network partition scenarios. Links are cut in one or both directions, between some nodes only,
//! or repeatedly. The `gray` module covers slow and lossy links.

use super::builder::{PlanBuilder, buggify, cut};
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

/// The network partition scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "no-faults",
        description: "No faults are injected.",
        expected: Expected::Pass,
        expected_events: &[
            "a snapshot was written",
            "an audit segment was closed",
            "an entry contained several commands",
        ],
        bounds: Bounds { recovery_ms_max: 3_000, leader_changes: (4, 16), ..DEFAULT_BOUNDS },
        build: |seed| PlanBuilder::three_nodes(seed).build(),
    },
    Scenario {
        name: "split-two-of-five",
        description: "A network partition separates two of five nodes from the other three for eight seconds.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt"],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| PlanBuilder::five_nodes(seed).isolate(9_000, 8_000, &[1, 2]).build(),
    },
    Scenario {
        name: "leader-cut-off",
        description: "The leader of each partition in turn is isolated while clients keep sending it requests.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt", "a decision's outcome was unknown"],
        bounds: Bounds { recovery_ms_max: 3_000, leader_changes: (7, u64::MAX), ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed);
            let leaders = [builder.leader(0), builder.leader(1), builder.leader(2)];
            (0..3)
                .zip(leaders)
                .fold(builder, |builder, (round, node)| builder.isolate(8_000 + round * 6_000, 4_000, &[node]))
                .build()
        },
    },
    Scenario {
        name: "each-node-isolated-in-turn",
        description: "Each of three nodes in turn is isolated for three seconds, with one-second gaps.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt", "conflicting Raft log entries were truncated"],
        bounds: Bounds { recovery_ms_max: 3_000, leader_changes: (7, u64::MAX), ..DEFAULT_BOUNDS },
        build: |seed| {
            (0..5)
                .fold(PlanBuilder::three_nodes(seed), |builder, round| {
                    builder.isolate(8_000 + round * 4_000, 3_000, &[round % 3 + 1])
                })
                .build()
        },
    },
    Scenario {
        name: "reads-through-an-isolated-node",
        description: "The audit trail is read through all nodes while one of them is isolated, and that node must not \
               report an acknowledged decision as absent.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt"],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .isolate(8_000, 10_000, &[3])
                .admin_op(9_000, AdminOpKind::Read { for_ms: 9_000 })
                .build()
        },
    },
    Scenario {
        name: "reads-through-a-lagging-node",
        description: "The audit trail is read through all nodes while the link between two of them is cut, and their \
               lagging replicas must not report an acknowledged decision as absent.",
        expected: Expected::Pass,
        expected_events: &[],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            let mut builder = PlanBuilder::three_nodes(seed).cut_between(8_000, 18_000, &[1], &[3]);
            for at_ms in [9_000, 9_100, 9_200] {
                builder = builder.admin_op(at_ms, AdminOpKind::Read { for_ms: 16_000 });
            }
            builder.build()
        },
    },
    Scenario {
        name: "node-cannot-send",
        description: "Each node in turn can receive messages but cannot send any.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt"],
        bounds: Bounds { recovery_ms_max: 3_000, leader_changes: (6, u64::MAX), ..DEFAULT_BOUNDS },
        build: |seed| {
            let peers_of = |node: u64| [1, 2, 3].into_iter().filter(|other| *other != node).collect::<Vec<_>>();
            PlanBuilder::three_nodes(seed)
                .repeat_fault(3, 8_000, 6_000, 5_000, |round| cut(&[round + 1], &peers_of(round + 1)))
                .build()
        },
    },
    Scenario {
        name: "node-cannot-receive",
        description: "Each node in turn can send messages but cannot receive any, so a leader commits nothing while \
               its heartbeats prevent an election.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt", "a leader stepped down after losing its quorum"],
        bounds: Bounds { recovery_ms_max: 4_000, leader_changes: (6, u64::MAX), ..DEFAULT_BOUNDS },
        build: |seed| {
            let peers_of = |node: u64| [1, 2, 3].into_iter().filter(|other| *other != node).collect::<Vec<_>>();
            PlanBuilder::three_nodes(seed)
                .repeat_fault(3, 8_000, 6_000, 5_000, |round| cut(&peers_of(round + 1), &[round + 1]))
                .build()
        },
    },
    Scenario {
        name: "ring-of-five",
        description: "Each of five nodes can reach only its two neighbours for ten seconds.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt"],
        bounds: Bounds { recovery_ms_max: 4_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            // The five nodes form a ring in which node n can reach only its neighbours, n - 1 and
            // n + 1. This closure returns the two nodes that it cannot reach.
            let non_neighbours = |node: u64| [(node + 1) % 5 + 1, (node + 2) % 5 + 1];
            PlanBuilder::five_nodes(seed)
                .repeat_fault(5, 9_000, 0, 10_000, |round| cut(&[round + 1], &non_neighbours(round + 1)))
                .build()
        },
    },
    Scenario {
        name: "flapping-link",
        description: "All links of one node go down or come back up every 200 ms for 12 seconds.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt"],
        bounds: Bounds { recovery_ms_max: 4_000, leader_changes: (4, 60), ..DEFAULT_BOUNDS },
        build: |seed| {
            let flap = |from: &[u64], to: &[u64]| Fault::Flap { from: from.to_vec(), to: to.to_vec(), period_ms: 200 };
            PlanBuilder::three_nodes(seed)
                .fault(8_000, 12_000, flap(&[1], &[2, 3]))
                .fault(8_000, 12_000, flap(&[2, 3], &[1]))
                .build()
        },
    },
    Scenario {
        name: "region-cut-off",
        description: "A region with two of the five nodes is isolated for 12 seconds while clients keep sending it \
               requests.",
        expected: Expected::Pass,
        expected_events: &[
            "a request needed more than one attempt",
            "a node had not reached the control group for too long",
        ],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| PlanBuilder::five_nodes(seed).isolate(9_000, 12_000, &[1, 4]).build(),
    },
    Scenario {
        name: "no-quorum-anywhere",
        description: "All nodes are isolated from each other for six seconds, during which no node may make a \
               decision.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt", "a decision's outcome was unknown"],
        bounds: Bounds { recovery_ms_max: 4_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .cut_between(9_000, 6_000, &[1], &[2, 3])
                .cut_between(9_000, 6_000, &[2], &[3])
                .build()
        },
    },
    Scenario {
        name: "continuous-link-cuts",
        description: "About every two seconds, the link between a different pair of the five nodes is cut for three \
               seconds.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt"],
        bounds: Bounds { recovery_ms_max: 4_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            let pair = |round: u64| (round * 2 % 5 + 1, (round * 2 + round / 5 + 1) % 5 + 1);
            let cut_pair = |builder: PlanBuilder, round: u64| {
                let (one, other) = pair(round);
                builder.cut_between(8_000 + round * 1_800, 3_000, &[one], &[other])
            };
            (0..9).fold(PlanBuilder::five_nodes(seed), cut_pair).build()
        },
    },
    Scenario {
        name: "forwards-without-hints",
        description: "Followers never tell a forwarding node who the leader is, while leaders change under load.",
        expected: Expected::Pass,
        expected_events: &["a forwarded request reached a node that is not the leader", "forward.no-hint"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::five_nodes(seed).fault(8_000, 16_000, buggify("forward.no-hint", 1_000));
            let leaders = [builder.leader(0), builder.leader(1), builder.leader(2)];
            (0..3)
                .zip(leaders)
                .fold(builder, |builder, (round, node)| builder.isolate(9_000 + round * 5_000, 3_000, &[node]))
                .build()
        },
    },
];
