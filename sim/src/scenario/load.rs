//! Scenarios with unusual workloads, and one that combines many kinds of faults.

use super::draft::{PlanBuilder, buggify, quarantine, wait};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

/// The workload scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "hot-agent",
        what: "Thirty clients send actions for a single agent per tenant while leaders are killed.",
        expected: Expected::Good,
        seen: &["the workload's rate limit denied an action", "an entry contained several commands"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .work(|work| {
                    work.clients = 30;
                    work.spread_agents = 1;
                    work.single_agents = 1;
                })
                .work(|work| work.pause_ms = (200, 600))
                .each(3, 9_000, 5_000, 700, |turn| Fault::Kill { node: turn + 1 })
                .done()
        },
    },
    Scenario {
        name: "flood-beside-small-tenant",
        what: "One tenant floods a partition with slow disks, and another tenant's actions must not fail.",
        expected: Expected::Good,
        seen: &["a flood's excess actions were rejected"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .seconds(30)
                .knob("propose.entry-bytes", 6 * 1024)
                .fleet(|fleet| fleet.partitions = 1)
                .work(|work| {
                    work.clients = 3;
                    work.purse = 100_000;
                    work.suspicious_permille = 0;
                    work.large_permille = 0;
                })
                .each(3, 9_000, 0, 5_000, |turn| Fault::SlowDisk { node: turn + 1, delay_ms: 100 })
                .order(10_000, AdminOpKind::Flood)
                .done()
        },
    },
    Scenario {
        name: "thundering-herd-after-recovery",
        what: "A hundred clients wait through a six-second loss of quorum, and then all retry at once.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "an entry contained several commands"],
        bounds: Bounds { healed_ms_max: 5_000, ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed)
                .work(|work| {
                    work.clients = 100;
                    work.pause_ms = (600, 2_000);
                })
                .apart(10_000, 6_000, &[1], &[2, 3])
                .apart(10_000, 6_000, &[2], &[3])
                .done()
        },
    },
    Scenario {
        name: "bursts-after-quiet",
        what: "Forty clients repeatedly pause for eight seconds and then all send requests at once, while leaders lose \
               power.",
        expected: Expected::Good,
        seen: &["an idle actor was passivated", "an entry contained several commands"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .knob("actor.idle-ms", 500)
                .work(|work| {
                    work.clients = 40;
                    work.pause_ms = (8_000, 8_000);
                    work.batch_max = 20;
                })
                .each(4, 9_000, 4_000, 600, |turn| Fault::Power { nodes: vec![turn % 3 + 1] })
                .done()
        },
    },
    Scenario {
        name: "actors-passivated-at-once",
        what: "Every agent's actor is stopped (passivated) as soon as it is idle, while leaders change.",
        expected: Expected::Good,
        seen: &["an idle actor was passivated", "actor.passivate-at-once"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .at(8_000, 16_000, buggify("actor.passivate-at-once", 1_000))
                .at(8_000, 16_000, wait("actor.passivate", 60))
                .each(3, 10_000, 4_500, 3_000, |turn| Fault::Cut { from: vec![turn + 1], to: vec![(turn + 1) % 3 + 1] })
                .done()
        },
    },
    Scenario {
        name: "wal-segments-recycled",
        what: "WAL segments are rotated early and constantly recycled while machines lose power.",
        expected: Expected::Good,
        seen: &["a WAL segment was recycled", "wal.switch-early", "a snapshot was written"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .knob("snapshot.log-bytes", 8 * 1024)
                .knob("snapshot.keep-entries", 0)
                .at(7_500, 17_000, buggify("wal.switch-early", 300))
                .each(5, 9_000, 3_200, 400, |turn| Fault::Power { nodes: vec![turn % 3 + 1] })
                .done()
        },
    },
    Scenario {
        name: "leadership-transfer",
        what: "The preferred leader is killed and restarts, and leadership of its partitions is transferred back to \
               it.",
        expected: Expected::Good,
        seen: &["leadership was transferred"],
        bounds: Bounds { leader_changes: (6, u64::MAX), ..USUAL },
        build: |seed| {
            let draft = PlanBuilder::three(seed);
            let leaders = [draft.leader(0), draft.leader(1), draft.leader(2)];
            draft.each(3, 8_000, 6_000, 1_200, |turn| Fault::Kill { node: leaders[turn as usize] }).done()
        },
    },
    Scenario {
        name: "segment-writer-falls-behind",
        what: "Audit segments are written so slowly that the segment writer lags and the listener has to shed load.",
        expected: Expected::Good,
        seen: &["the listener shed load because the segment writer lagged"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed)
                .knob("seal.lag-bytes", 8 * 1024)
                .at(8_000, 10_000, wait("seal.before", 4_000))
                .done()
        },
    },
    Scenario {
        name: "one-command-per-entry",
        what: "Ten clients run with batching disabled, so each Raft entry has one command and each WAL batch has one \
               entry.",
        expected: Expected::Good,
        seen: &["propose.one-command", "wal.batch-of-one"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::three(seed)
                .work(|work| work.clients = 10)
                .at(7_000, 18_000, buggify("propose.one-command", 1_000))
                .at(7_000, 18_000, buggify("wal.batch-of-one", 1_000))
                .done()
        },
    },
    Scenario {
        name: "large-batches",
        what: "Batch requests contain up to 100 actions while Raft entries are limited to 16 KiB and leaders change.",
        expected: Expected::Good,
        seen: &["an entry contained several commands", "a request needed more than one attempt"],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::three(seed).work(|work| {
                work.batch_max = 100;
                work.pause_ms = (300, 900);
            });
            (0..3).fold(draft, |draft, turn| draft.alone(8_000 + turn * 5_000, 3_000, &[turn + 1])).done()
        },
    },
    Scenario {
        name: "many-groups-on-five-nodes",
        what: "Five nodes host 16 partitions, and two machines lose power in turn.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt"],
        bounds: USUAL,
        build: |seed| {
            PlanBuilder::five(seed)
                .fleet(|fleet| fleet.partitions = 16)
                .each(2, 9_000, 6_000, 3_000, |turn| Fault::Power { nodes: vec![turn + 1] })
                .done()
        },
    },
    Scenario {
        name: "everything-at-once",
        what: "Links are lossy, cut and slow, disks stall, clocks jump, machines lose power and agents are \
               quarantined.",
        expected: Expected::Good,
        seen: &["a request needed more than one attempt", "a hold on an agent was enforced"],
        bounds: LONG,
        build: |seed| {
            let held =
                |draft: PlanBuilder, agent| draft.order(8_500 + u64::from(agent) * 500, quarantine(agent, 14_000));
            let draft = (0..4).fold(PlanBuilder::five(seed).seconds(40), held);
            let all: Vec<u64> = (1..=5).collect();
            draft
                .at(8_000, 18_000, Fault::Loss { from: all.clone(), to: all, permille: 60 })
                .at(8_000, 18_000, Fault::Duplicate { permille: 100 })
                .at(8_000, 18_000, Fault::Reorder { jitter_ms: 60 })
                .each(5, 8_000, 3_500, 1_200, |turn| Fault::Power { nodes: vec![turn + 1] })
                .each(4, 9_500, 4_000, 1_500, |turn| Fault::StalledDisk { node: (turn + 2) % 5 + 1 })
                .each(4, 10_000, 4_000, 2_500, |turn| Fault::ClockJump { node: turn + 1, by_ms: 60_000 })
                .each(4, 9_000, 4_500, 2_000, |turn| Fault::Gray {
                    from: vec![turn + 1],
                    to: vec![turn + 2],
                    delay_ms: 400,
                })
                .alone(12_000, 2_500, &[2])
                .alone(20_000, 2_500, &[4])
                .done()
        },
    },
];
