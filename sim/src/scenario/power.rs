//! Scenarios in which processes are killed and machines lose power at arbitrary moments. The
//! `crash` module covers power losses at specific points in the code.

use super::draft::{PlanBuilder, buggify, wait};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;

fn power(nodes: &[u64]) -> Fault {
    Fault::Power { nodes: nodes.to_vec() }
}

/// The power loss scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "rolling-restart",
        what: "Each node's process is killed and restarted, one every four seconds, as in a rolling upgrade.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 4_000, leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| PlanBuilder::three(seed).each(3, 8_000, 4_000, 800, |turn| Fault::Kill { node: turn + 1 }).done(),
    },
    Scenario {
        name: "rolling-power-loss",
        what: "Each of five machines loses power for a second, one every three seconds.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 4_000, leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| PlanBuilder::five(seed).each(5, 8_000, 3_000, 1_000, |turn| power(&[turn + 1])).done(),
    },
    Scenario {
        name: "torn-tails",
        what: "All machines lose power five times during slow syncs, so that their logs end in a torn write.",
        expected: Expected::Good,
        seen: &["a torn WAL tail was truncated at startup"],
        bounds: LONG,
        build: |seed| {
            // Leave enough time between power losses for the cluster to recover, so that each power
            // loss interrupts the writing of new decisions.
            PlanBuilder::three(seed)
                .fleet(|fleet| fleet.sync_ms = (40, 120))
                .seconds(50)
                .each(5, 8_300, 8_500, 200, |_| power(&[1, 2, 3]))
                .done()
        },
    },
    Scenario {
        name: "torn-large-entries",
        what: "All machines repeatedly lose power while they write large entries, and recovery must discard an entry \
               whose header is intact but whose payload is torn.",
        expected: Expected::Good,
        seen: &["a torn WAL tail was truncated at startup"],
        bounds: LONG,
        build: |seed| {
            // Few power losses tear a payload and leave all record headers intact, so the run needs
            // many of them. Single replicas and short election timeouts make each recovery fast.
            PlanBuilder::three(seed)
                .seconds(48)
                .fleet(|fleet| {
                    fleet.replicas = 1;
                    fleet.heartbeat_ms = 50;
                    fleet.election_ms = (150, 225);
                    fleet.sync_ms = (10, 20);
                })
                .work(|work| {
                    work.clients = 12;
                    work.large_permille = 1_000;
                })
                .at(5_000, 38_000, buggify("wal.batch-of-one", 1_000))
                .each(26, 5_000, 1_500, 20, |_| power(&[1, 2, 3]))
                .done()
        },
    },
    Scenario {
        name: "all-power-lost",
        what: "All machines lose power simultaneously, three times, while they have unsynced writes.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { leader_changes: (12, u64::MAX), ..USUAL },
        build: |seed| PlanBuilder::three(seed).each(3, 9_000, 6_000, 500, |_| power(&[1, 2, 3])).done(),
    },
    Scenario {
        name: "all-processes-killed",
        what: "All processes are killed simultaneously, twice, which preserves both synced and unsynced writes.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { leader_changes: (8, u64::MAX), ..USUAL },
        build: |seed| {
            let draft = PlanBuilder::three(seed).each(3, 9_000, 0, 400, |turn| Fault::Kill { node: turn + 1 });
            draft.each(3, 16_000, 0, 400, |turn| Fault::Kill { node: turn + 1 }).done()
        },
    },
    Scenario {
        name: "majority-back-in-forty-ms",
        what: "Two of three machines lose power simultaneously and restart within 40 ms, six times.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| {
            let pair = |draft: PlanBuilder, turn: u64| {
                let at_ms = 8_000 + turn * 2_700;
                draft.at(at_ms, 20, power(&[turn % 3 + 1])).at(at_ms, 40, power(&[(turn + 1) % 3 + 1]))
            };
            (0..6).fold(PlanBuilder::three(seed), pair).done()
        },
    },
    Scenario {
        name: "staggered-double-crash",
        what: "A second machine repeatedly loses power just as the first one is about to restart.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed)
                .each(4, 8_000, 4_000, 2_000, |turn| power(&[turn % 3 + 1]))
                .each(4, 9_900, 4_000, 1_500, |turn| power(&[(turn + 1) % 3 + 1]))
                .done()
        },
    },
    Scenario {
        name: "crash-loop",
        what: "One node is killed 12 times, each time shortly after it has started.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 4_000, ..USUAL },
        build: |seed| PlanBuilder::three(seed).each(12, 8_000, 1_100, 400, |_| Fault::Kill { node: 2 }).done(),
    },
    Scenario {
        name: "region-lost",
        what: "A region with two of the five machines loses power for ten seconds.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: Bounds { healed_ms_max: 4_000, ..USUAL },
        build: |seed| PlanBuilder::five(seed).at(8_000, 10_000, power(&[1, 4])).done(),
    },
    Scenario {
        name: "snapshot-after-a-long-outage",
        what: "A machine is off for 12 seconds, while the other nodes purge the log entries that it needs to catch up.",
        expected: Expected::Good,
        seen: &[
            "a leader's snapshot was installed",
            "the segment writer fetched leaves that were never applied here",
            "a WAL segment was recycled",
        ],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .knob("snapshot.keep-entries", 0)
                .knob("snapshot.log-bytes", 16 * 1024)
                .at(8_000, 12_000, power(&[2]))
                .done()
        },
    },
    Scenario {
        name: "fencing-across-power-loss",
        what: "Leaders delay their proposals while power losses and network partitions make other nodes take over.",
        expected: Expected::Good,
        seen: &["a decision's outcome was unknown", "a request needed more than one attempt"],
        bounds: Bounds { leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed)
                .at(8_000, 15_000, wait("propose.before", 900))
                .each(2, 9_000, 7_000, 300, |_| power(&[1, 2, 3]))
                .alone(12_000, 3_000, &[1])
                .alone(19_000, 3_000, &[2])
                .alone(24_000, 3_000, &[3])
                .done()
        },
    },
    Scenario {
        name: "proposal-outlives-its-term",
        what: "A leader delays proposals until it has lost and regained leadership, and these entries must have no \
               effect.",
        expected: Expected::Good,
        seen: &["leadership was transferred"],
        bounds: LONG,
        build: |seed| {
            // Later proposals are blocked until the power loss. Otherwise, retries would be decided
            // first, and deduplication would discard the delayed entries regardless of their term.
            let place = "propose.before".to_owned();
            PlanBuilder::three(seed)
                .seconds(36)
                .fleet(|fleet| fleet.partitions = 8)
                .work(|work| work.clients = 12)
                .at(8_000, 1_000, Fault::WaitAt { node: 1, place, permille: 1_000, wait_ms: 18_000 })
                .at(9_000, 17_000, wait("propose.before", 600_000))
                .alone(9_000, 2_700, &[1])
                .at(26_000, 200, power(&[1, 2, 3]))
                .done()
        },
    },
    Scenario {
        name: "crash-loop-in-snapshot-install",
        what: "A node repeatedly loses power while it installs a snapshot, before it has caught up.",
        expected: Expected::Good,
        seen: &["a leader's snapshot was installed"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .knob("snapshot.keep-entries", 0)
                .knob("snapshot.log-bytes", 16 * 1024)
                .at(8_000, 16_000, buggify("snapshot.small-chunk", 1_000))
                .at(8_000, 7_000, power(&[3]))
                .each(6, 15_600, 1_300, 200, |_| power(&[3]))
                .done()
        },
    },
];
