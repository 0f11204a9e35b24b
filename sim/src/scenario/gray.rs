//! Gray failure scenarios, in which links are slow, lossy or limited in bandwidth. Messages are
//! delayed, duplicated or dropped.

use super::draft::{PlanBuilder, cut};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;

const ALL: &[u64] = &[1, 2, 3];

fn slow(from: &[u64], to: &[u64], delay_ms: u64) -> Fault {
    Fault::Gray { from: from.to_vec(), to: to.to_vec(), delay_ms }
}

fn narrow(bytes_per_s: u64) -> Fault {
    Fault::Bandwidth { from: ALL.to_vec(), to: ALL.to_vec(), bytes_per_s }
}

/// The gray failure scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "wan-twenty-times-slower",
        what: "The latency of all links to and from one region is 20 times higher for 12 seconds.",
        expected: Expected::Good,
        seen: &[],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed)
                .at(8_000, 12_000, slow(&[3], &[1, 2], 228))
                .at(8_000, 12_000, slow(&[1, 2], &[3], 228))
                .done()
        },
    },
    Scenario {
        name: "lossy-links",
        what: "For ten seconds, 30% of messages are dropped, 10% are duplicated, and messages are reordered.",
        expected: Expected::Good,
        seen: &["a duplicate request was detected during apply", "a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 4_000, ..USUAL },
        build: |seed| {
            let loss = Fault::Loss { from: ALL.to_vec(), to: ALL.to_vec(), permille: 300 };
            PlanBuilder::three(seed)
                .at(8_000, 10_000, loss)
                .at(8_000, 10_000, Fault::Duplicate { permille: 100 })
                .at(8_000, 10_000, Fault::Reorder { jitter_ms: 150 })
                .done()
        },
    },
    Scenario {
        name: "duplicated-messages",
        what: "For 15 seconds, half of all messages are duplicated, and messages are reordered.",
        expected: Expected::Good,
        seen: &["a snapshot was written"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed)
                .at(8_000, 15_000, Fault::Duplicate { permille: 500 })
                .at(8_000, 15_000, Fault::Reorder { jitter_ms: 80 })
                .done()
        },
    },
    Scenario {
        name: "gray-links",
        what: "The outgoing messages of each node in turn are delayed by 2.5 seconds, which exceeds the election \
               timeout.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "a decision's outcome was unknown"],
        bounds: Bounds { healed_ms_max: 6_000, ..USUAL },
        build: |seed| {
            let of = |node: u64| [1, 2, 3].into_iter().filter(|other| *other != node).collect::<Vec<_>>();
            PlanBuilder::three(seed).each(3, 8_000, 5_000, 4_000, |turn| slow(&[turn + 1], &of(turn + 1), 2_500)).done()
        },
    },
    Scenario {
        name: "late-appends-of-an-old-leader",
        what: "A leader's messages are delayed by five seconds, so they arrive after the other nodes have elected a \
               new leader.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "conflicting Raft log entries were truncated"],
        bounds: Bounds { healed_ms_max: 6_000, leader_changes: (5, u64::MAX), ..USUAL },
        build: |seed| {
            let draft = PlanBuilder::three(seed);
            let leader = draft.leader(0);
            let next = draft.leader(1);
            let others = draft.others(&[leader]);
            let rest = draft.others(&[next]);
            draft
                .at(8_000, 5_000, slow(&[leader], &others, 5_000))
                .at(18_000, 4_000, slow(&[next], &rest, 5_000))
                .done()
        },
    },
    Scenario {
        name: "retries-across-failover",
        what: "Clients repeat half of their answered requests while leaders lose power.",
        expected: Expected::Good,
        seen: &["a duplicate request returned the recorded response", "a duplicate request was detected during apply"],
        bounds: Bounds { leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed)
                .work(|work| work.again_permille = 500)
                .each(5, 8_000, 3_500, 900, |turn| Fault::Power { nodes: vec![turn % 3 + 1] })
                .done()
        },
    },
    Scenario {
        name: "low-bandwidth-during-a-snapshot",
        what: "A restarted node needs a snapshot while all links are limited to 20 kB per second.",
        expected: Expected::Good,
        seen: &["a leader's snapshot was installed"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .knob("snapshot.keep-entries", 0)
                .knob("snapshot.log-bytes", 16 * 1024)
                .at(8_000, 8_000, Fault::Power { nodes: vec![3] })
                .at(15_500, 8_000, narrow(20_000))
                .done()
        },
    },
    Scenario {
        name: "low-bandwidth-under-load",
        what: "All links are limited to 40 kB per second for eight seconds, which is less than the workload needs.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: LONG,
        build: |seed| PlanBuilder::three(seed).at(9_000, 8_000, narrow(40_000)).done(),
    },
    Scenario {
        name: "snapshot-over-a-broken-link",
        what: "A restarted node needs a snapshot over a link that is cut for 300 ms out of every 600 ms.",
        expected: Expected::Good,
        seen: &["a leader's snapshot was installed", "the segment writer fetched leaves that were never applied here"],
        bounds: LONG,
        build: |seed| {
            let flap = |from: &[u64], to: &[u64]| Fault::Flap { from: from.to_vec(), to: to.to_vec(), period_ms: 300 };
            PlanBuilder::three(seed)
                .knob("snapshot.keep-entries", 0)
                .knob("snapshot.log-bytes", 16 * 1024)
                .at(8_000, 10_000, super::draft::buggify("snapshot.small-chunk", 1_000))
                .at(8_000, 8_000, Fault::Power { nodes: vec![2] })
                .at(15_500, 6_000, flap(&[1, 3], &[2]))
                .done()
        },
    },
    Scenario {
        name: "responses-lost",
        what: "Requests arrive but their responses are lost, so clients have to retry.",
        expected: Expected::Good,
        seen: &["a duplicate request was detected during apply", "a decision's outcome was unknown"],
        bounds: Bounds { healed_ms_max: 4_000, ..USUAL },
        build: |seed| {
            let lose = |from: u64, to: u64| Fault::Loss { from: vec![from], to: vec![to], permille: 600 };
            PlanBuilder::three(seed)
                .each(3, 8_000, 4_000, 3_500, |turn| lose(turn + 1, (turn + 1) % 3 + 1))
                .each(2, 20_000, 2_000, 1_500, |turn| cut(&[turn + 1], &[3]))
                .done()
        },
    },
];
