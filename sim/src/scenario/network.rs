//! Network partition scenarios. Links are cut in one or both directions, between some nodes only,
//! or repeatedly. The `gray` module covers slow and lossy links.

use super::draft::{PlanBuilder, buggify, cut};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

/// The network partition scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "no-faults",
        what: "No faults are injected.",
        expected: Expected::Good,
        seen: &["a snapshot was written", "an audit segment was closed", "an entry contained several commands"],
        bounds: Bounds { healed_ms_max: 3_000, leader_changes: (4, 16), ..USUAL },
        build: |seed| PlanBuilder::three(seed).done(),
    },
    Scenario {
        name: "split-two-of-five",
        what: "A network partition separates two of five nodes from the other three for eight seconds.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| PlanBuilder::five(seed).alone(9_000, 8_000, &[1, 2]).done(),
    },
    Scenario {
        name: "leader-cut-off",
        what: "The leader of each partition in turn is isolated while clients keep sending it requests.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "a decision's outcome was unknown"],
        bounds: Bounds { healed_ms_max: 3_000, leader_changes: (7, u64::MAX), ..USUAL },
        build: |seed| {
            let draft = PlanBuilder::three(seed);
            let leaders = [draft.leader(0), draft.leader(1), draft.leader(2)];
            (0..3)
                .zip(leaders)
                .fold(draft, |draft, (turn, node)| draft.alone(8_000 + turn * 6_000, 4_000, &[node]))
                .done()
        },
    },
    Scenario {
        name: "each-node-isolated-in-turn",
        what: "Each of three nodes in turn is isolated for three seconds, with one-second gaps.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "conflicting Raft log entries were truncated"],
        bounds: Bounds { healed_ms_max: 3_000, leader_changes: (7, u64::MAX), ..USUAL },
        build: |seed| {
            (0..5)
                .fold(PlanBuilder::three(seed), |draft, turn| draft.alone(8_000 + turn * 4_000, 3_000, &[turn % 3 + 1]))
                .done()
        },
    },
    Scenario {
        name: "reads-through-an-isolated-node",
        what: "The audit trail is read through all nodes while one of them is isolated, and that node must not report \
               an acknowledged decision as absent.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed).alone(8_000, 10_000, &[3]).order(9_000, AdminOpKind::Read { for_ms: 9_000 }).done()
        },
    },
    Scenario {
        name: "node-cannot-send",
        what: "Each node in turn can receive messages but cannot send any.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 3_000, leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| {
            let of = |node: u64| [1, 2, 3].into_iter().filter(|other| *other != node).collect::<Vec<_>>();
            PlanBuilder::three(seed).each(3, 8_000, 6_000, 5_000, |turn| cut(&[turn + 1], &of(turn + 1))).done()
        },
    },
    Scenario {
        name: "node-cannot-receive",
        what: "Each node in turn can send messages but cannot receive any, so a leader commits nothing while its \
               heartbeats prevent an election.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "a leader stepped down after losing its quorum"],
        bounds: Bounds { healed_ms_max: 4_000, leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| {
            let of = |node: u64| [1, 2, 3].into_iter().filter(|other| *other != node).collect::<Vec<_>>();
            PlanBuilder::three(seed).each(3, 8_000, 6_000, 5_000, |turn| cut(&of(turn + 1), &[turn + 1])).done()
        },
    },
    Scenario {
        name: "ring-of-five",
        what: "Each of five nodes can reach only its two neighbours for ten seconds.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 4_000, ..USUAL },
        build: |seed| {
            // The five nodes form a ring in which node n can reach only its neighbours, n - 1 and
            // n + 1. This closure returns the two nodes that it cannot reach.
            let beyond = |node: u64| [(node + 1) % 5 + 1, (node + 2) % 5 + 1];
            PlanBuilder::five(seed).each(5, 9_000, 0, 10_000, |turn| cut(&[turn + 1], &beyond(turn + 1))).done()
        },
    },
    Scenario {
        name: "flapping-link",
        what: "All links of one node go down or come back up every 200 ms for 12 seconds.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 4_000, leader_changes: (4, 60), ..USUAL },
        build: |seed| {
            let flap = |from: &[u64], to: &[u64]| Fault::Flap { from: from.to_vec(), to: to.to_vec(), period_ms: 200 };
            PlanBuilder::three(seed)
                .at(8_000, 12_000, flap(&[1], &[2, 3]))
                .at(8_000, 12_000, flap(&[2, 3], &[1]))
                .done()
        },
    },
    Scenario {
        name: "region-cut-off",
        what: "A region with two of the five nodes is isolated for 12 seconds while clients keep sending it requests.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "a node had not reached the control group for too long"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| PlanBuilder::five(seed).alone(9_000, 12_000, &[1, 4]).done(),
    },
    Scenario {
        name: "no-quorum-anywhere",
        what: "All nodes are isolated from each other for six seconds, during which no node may make a decision.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "a decision's outcome was unknown"],
        bounds: Bounds { healed_ms_max: 4_000, ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed).apart(9_000, 6_000, &[1], &[2, 3]).apart(9_000, 6_000, &[2], &[3]).done()
        },
    },
    Scenario {
        name: "continuous-link-cuts",
        what: "About every two seconds, the link between a different pair of the five nodes is cut for three seconds.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 4_000, ..USUAL },
        build: |seed| {
            let pair = |turn: u64| (turn * 2 % 5 + 1, (turn * 2 + turn / 5 + 1) % 5 + 1);
            let cut_pair = |draft: PlanBuilder, turn: u64| {
                let (one, other) = pair(turn);
                draft.apart(8_000 + turn * 1_800, 3_000, &[one], &[other])
            };
            (0..9).fold(PlanBuilder::five(seed), cut_pair).done()
        },
    },
    Scenario {
        name: "forwards-without-hints",
        what: "Followers never tell a forwarding node who the leader is, while leaders change under load.",
        expected: Expected::Good,
        seen: &["a forwarded request reached a node that is not the leader", "forward.no-hint"],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::five(seed).at(8_000, 16_000, buggify("forward.no-hint", 1_000));
            let leaders = [draft.leader(0), draft.leader(1), draft.leader(2)];
            (0..3)
                .zip(leaders)
                .fold(draft, |draft, (turn, node)| draft.alone(9_000 + turn * 5_000, 3_000, &[node]))
                .done()
        },
    },
];
