//! Scenarios with unusual workloads, and one that combines many kinds of faults.

use super::builder::{PlanBuilder, buggify, delay_at, quarantine};
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

/// The workload scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "hot-agent",
        description: "Thirty clients send actions for a single agent per tenant while leaders are killed.",
        expected: Expected::Pass,
        expected_events: &["the workload's rate limit denied an action", "an entry contained several commands"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .workload(|workload| {
                    workload.clients = 30;
                    workload.spread_agents = 1;
                    workload.single_agents = 1;
                })
                .workload(|workload| workload.pause_ms = (200, 600))
                .repeat_fault(3, 9_000, 5_000, 700, |round| Fault::Kill { node: round + 1 })
                .build()
        },
    },
    Scenario {
        name: "flood-beside-small-tenant",
        description: "One tenant floods a partition with slow disks, and another tenant's actions must not fail.",
        expected: Expected::Pass,
        expected_events: &[
            "a flood's excess actions were rejected",
            "the expiry timer fired while actions waited in an agent's backlog",
        ],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .seconds(30)
                .knob("propose.entry-bytes", 6 * 1024)
                .fleet(|fleet| fleet.partitions = 1)
                .workload(|workload| {
                    workload.clients = 3;
                    workload.daily_budget = 100_000;
                    workload.suspicious_permille = 0;
                    workload.large_permille = 0;
                })
                .repeat_fault(3, 9_000, 0, 5_000, |round| Fault::SlowDisk { node: round + 1, delay_ms: 100 })
                .admin_op(10_000, AdminOpKind::Flood)
                .build()
        },
    },
    Scenario {
        name: "thundering-herd-after-recovery",
        description: "A hundred clients wait through a six-second loss of quorum, and then all retry at once.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt", "an entry contained several commands"],
        bounds: Bounds { recovery_ms_max: 5_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .workload(|workload| {
                    workload.clients = 100;
                    workload.pause_ms = (600, 2_000);
                })
                .cut_between(10_000, 6_000, &[1], &[2, 3])
                .cut_between(10_000, 6_000, &[2], &[3])
                .build()
        },
    },
    Scenario {
        name: "bursts-after-quiet",
        description: "Forty clients repeatedly pause for eight seconds and then all send requests at once, while \
               leaders lose power.",
        expected: Expected::Pass,
        expected_events: &["an idle actor was passivated", "an entry contained several commands"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .knob("actor.idle-ms", 500)
                .workload(|workload| {
                    workload.clients = 40;
                    workload.pause_ms = (8_000, 8_000);
                    workload.batch_max = 20;
                })
                .repeat_fault(4, 9_000, 4_000, 600, |round| Fault::Power { nodes: vec![round % 3 + 1] })
                .build()
        },
    },
    Scenario {
        name: "actors-passivated-at-once",
        description: "Every agent's actor is stopped (passivated) as soon as it is idle, while leaders change.",
        expected: Expected::Pass,
        expected_events: &["an idle actor was passivated", "actor.passivate-at-once"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .fault(8_000, 16_000, buggify("actor.passivate-at-once", 1_000))
                .fault(8_000, 16_000, delay_at("actor.passivate", 60))
                .repeat_fault(3, 10_000, 4_500, 3_000, |round| Fault::Cut {
                    from: vec![round + 1],
                    to: vec![(round + 1) % 3 + 1],
                })
                .build()
        },
    },
    Scenario {
        name: "wal-segments-recycled",
        description: "WAL segments are rotated early and constantly recycled while machines lose power.",
        expected: Expected::Pass,
        expected_events: &["a WAL segment was recycled", "wal.switch-early", "a snapshot was written"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .knob("snapshot.log-bytes", 8 * 1024)
                .knob("snapshot.keep-entries", 0)
                .fault(7_500, 17_000, buggify("wal.switch-early", 300))
                .repeat_fault(5, 9_000, 3_200, 400, |round| Fault::Power { nodes: vec![round % 3 + 1] })
                .build()
        },
    },
    Scenario {
        name: "leadership-transfer",
        description: "The preferred leader is killed and restarts, and leadership of its partitions is transferred \
               back to it.",
        expected: Expected::Pass,
        expected_events: &["leadership was transferred"],
        bounds: Bounds { leader_changes: (6, u64::MAX), ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed);
            let leaders = [builder.leader(0), builder.leader(1), builder.leader(2)];
            builder.repeat_fault(3, 8_000, 6_000, 1_200, |round| Fault::Kill { node: leaders[round as usize] }).build()
        },
    },
    Scenario {
        name: "segment-writer-falls-behind",
        description: "Audit segments are written so slowly that the segment writer lags and the listener has to shed \
               load.",
        expected: Expected::Pass,
        expected_events: &["the listener shed load because the segment writer lagged"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .knob("seal.lag-bytes", 8 * 1024)
                .fault(8_000, 10_000, delay_at("seal.before", 4_000))
                .build()
        },
    },
    Scenario {
        name: "one-command-per-entry",
        description: "Ten clients run with batching disabled, so each Raft entry has one command and each WAL batch \
               has one entry.",
        expected: Expected::Pass,
        expected_events: &["propose.one-command", "wal.batch-of-one"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .workload(|workload| workload.clients = 10)
                .fault(7_000, 18_000, buggify("propose.one-command", 1_000))
                .fault(7_000, 18_000, buggify("wal.batch-of-one", 1_000))
                .build()
        },
    },
    Scenario {
        name: "large-batches",
        description: "Batch requests contain up to 100 actions while Raft entries are limited to 16 KiB and leaders \
               change.",
        expected: Expected::Pass,
        expected_events: &["an entry contained several commands", "a request needed more than one attempt"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed).workload(|workload| {
                workload.batch_max = 100;
                workload.pause_ms = (300, 900);
            });
            (0..3).fold(builder, |builder, round| builder.isolate(8_000 + round * 5_000, 3_000, &[round + 1])).build()
        },
    },
    Scenario {
        name: "many-groups-on-five-nodes",
        description: "Five nodes host 16 partitions, and two machines lose power in turn.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            PlanBuilder::five_nodes(seed)
                .fleet(|fleet| fleet.partitions = 16)
                .repeat_fault(2, 9_000, 6_000, 3_000, |round| Fault::Power { nodes: vec![round + 1] })
                .build()
        },
    },
    Scenario {
        name: "everything-at-once",
        description: "Links are lossy, cut and slow, disks stall, clocks jump, machines lose power and agents are \
               quarantined.",
        expected: Expected::Pass,
        expected_events: &["a request needed more than one attempt", "a hold on an agent was enforced"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let add_quarantine = |builder: PlanBuilder, agent| {
                builder.admin_op(8_500 + u64::from(agent) * 500, quarantine(agent, 14_000))
            };
            let builder = (0..4).fold(PlanBuilder::five_nodes(seed).seconds(40), add_quarantine);
            let all: Vec<u64> = (1..=5).collect();
            builder
                .fault(8_000, 18_000, Fault::Loss { from: all.clone(), to: all, permille: 60 })
                .fault(8_000, 18_000, Fault::Duplicate { permille: 100 })
                .fault(8_000, 18_000, Fault::Reorder { jitter_ms: 60 })
                .repeat_fault(5, 8_000, 3_500, 1_200, |round| Fault::Power { nodes: vec![round + 1] })
                .repeat_fault(4, 9_500, 4_000, 1_500, |round| Fault::StalledDisk { node: (round + 2) % 5 + 1 })
                .repeat_fault(4, 10_000, 4_000, 2_500, |round| Fault::ClockJump { node: round + 1, by_ms: 60_000 })
                .repeat_fault(4, 9_000, 4_500, 2_000, |round| Fault::Gray {
                    from: vec![round + 1],
                    to: vec![round + 2],
                    delay_ms: 400,
                })
                .isolate(12_000, 2_500, &[2])
                .isolate(20_000, 2_500, &[4])
                .build()
        },
    },
];
