//! Scenarios in which administrators quarantine agents and change limits and policies during
//! faults.

use nethical_protocol::ids::GroupId;

use super::builder::{PlanBuilder, buggify, delay_at, power_loss_at, quarantine};
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

const LOWER_RATE: AdminOpKind = AdminOpKind::SetAgentRate { rate: 1, burst: 2 };
const STRICT_POLICY: AdminOpKind = AdminOpKind::Policy { strict: true };
const INITIAL_POLICY: AdminOpKind = AdminOpKind::Policy { strict: false };

/// Switches to a strict policy and back four times, while each node in turn is isolated.
fn toggle_policy(builder: PlanBuilder, change: fn(bool) -> AdminOpKind) -> Plan {
    let builder = (0..4).fold(builder, |builder, round| {
        builder.admin_op(8_500 + round * 4_000, change(true)).admin_op(10_500 + round * 4_000, change(false))
    });
    // Delay Raft proposals, so that some actions are evaluated before a policy change has reached
    // the partition's log.
    let builder = builder.fault(8_000, 15_000, delay_at("propose.before", 150));
    (0..3).fold(builder, |builder, round| builder.isolate(8_000 + round * 5_000, 3_000, &[round + 1])).build()
}

/// Powers off node 1 for so long that it needs a snapshot to catch up, and then powers off the
/// other nodes in turn.
fn catch_up_by_snapshot(builder: PlanBuilder) -> Plan {
    let builder = builder.knob("snapshot.keep-entries", 0).knob("snapshot.log-bytes", 8 * 1024);
    let power_loss = |nodes: &[u64]| Fault::Power { nodes: nodes.to_vec() };
    builder
        .fault(8_000, 8_000, power_loss(&[1]))
        .fault(19_500, 2_500, power_loss(&[2]))
        .fault(23_500, 2_000, power_loss(&[3]))
        .build()
}

/// Quarantines four agents, one after another.
fn with_quarantines(builder: PlanBuilder) -> PlanBuilder {
    (0..4).fold(builder, |builder, agent| builder.admin_op(8_500 + u64::from(agent) * 3_000, quarantine(agent, 6_000)))
}

/// The control state scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "quarantine-during-isolation",
        description: "Agents are quarantined and API keys are revoked while each node in turn is isolated, and all \
               nodes must enforce each change once it is acknowledged.",
        expected: Expected::Pass,
        expected_events: &[
            "a hold on an agent was enforced",
            "a quarantine blocked an action",
            "a quarantine was released",
            "a key was revoked",
        ],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            let issue_key = |builder: PlanBuilder, round: u64| {
                builder.admin_op(7_000 + round * 1_500, AdminOpKind::IssueAndRevokeKey { for_ms: 1_300 })
            };
            let builder = (0..9).fold(with_quarantines(PlanBuilder::three_nodes(seed)), issue_key);
            (0..3).fold(builder, |builder, round| builder.isolate(8_000 + round * 5_000, 4_000, &[round + 1])).build()
        },
    },
    Scenario {
        name: "quarantine-and-a-crash",
        description: "Leaders lose power just before they respond, while agents are quarantined and released.",
        expected: Expected::Pass,
        expected_events: &["a hold on an agent was enforced", "reply.before", "a quarantine was released"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            with_quarantines(PlanBuilder::three_nodes(seed))
                .repeat_fault(4, 8_500, 3_500, 3_000, |round| {
                    power_loss_at(0, "reply.before", round as u32 * 2 + 1, 500)
                })
                .build()
        },
    },
    Scenario {
        name: "auto-quarantine-leader-crashes",
        description: "A rule quarantines misbehaving agents while leaders crash in turn, and no node may allow an \
               action from these agents afterwards.",
        expected: Expected::Pass,
        expected_events: &["an agent was quarantined by a rule", "a hold on an agent was enforced"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed)
                .admin_op(8_000, AdminOpKind::SetQuarantineRule { count: 3, within_s: 20, ttl_s: 0 });
            let builder = builder.workload(|workload| workload.suspicious_permille = 150);
            builder.repeat_fault(4, 11_000, 3_500, 1_500, |round| Fault::Power { nodes: vec![round % 3 + 1] }).build()
        },
    },
    Scenario {
        name: "auto-quarantine-expires-isolated",
        description: "A rule quarantines agents for three seconds at a time while each node in turn is isolated.",
        expected: Expected::Pass,
        expected_events: &["an agent was quarantined by a rule", "a hold expired"],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed)
                .admin_op(8_000, AdminOpKind::SetQuarantineRule { count: 2, within_s: 20, ttl_s: 3 });
            let builder = builder.workload(|workload| workload.suspicious_permille = 150);
            (0..3).fold(builder, |builder, round| builder.isolate(9_000 + round * 5_000, 4_000, &[round + 1])).build()
        },
    },
    Scenario {
        name: "quarantine-through-snapshots",
        description: "A restarted node learns of a quarantine from a snapshot and then becomes the leader.",
        expected: Expected::Pass,
        expected_events: &["a hold on an agent was enforced", "a leader's snapshot was installed"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let builder = (0..6).fold(PlanBuilder::three_nodes(seed), |builder, agent| {
                builder.admin_op(9_000, quarantine(agent, 17_000))
            });
            catch_up_by_snapshot(builder)
        },
    },
    Scenario {
        name: "sessions-through-snapshots",
        description: "A restarted node learns from a snapshot which sessions have read untrusted content, and then \
             becomes the leader.",
        expected: Expected::Pass,
        expected_events: &[
            "a session distinguished tainted from untainted targets",
            "a leader's snapshot was installed",
        ],
        bounds: DEFAULT_BOUNDS,
        build: |seed| catch_up_by_snapshot(PlanBuilder::three_nodes(seed).prompt_injections(9_000, 15_000)),
    },
    Scenario {
        name: "evicted-sessions-in-snapshots",
        description: "Every hijacked session is evicted at once, and a restarted node that has learned the tombstones \
             from a snapshot becomes the leader.",
        expected: Expected::Pass,
        expected_events: &["an evicted session was resumed", "a leader's snapshot was installed"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed).knob("table.sessions", 1);
            catch_up_by_snapshot(builder.prompt_injections(9_000, 15_000))
        },
    },
    Scenario {
        name: "limit-changes-during-isolation",
        description: "A rate limit and a budget are lowered while each node in turn is isolated.",
        expected: Expected::Pass,
        expected_events: &["the workload's rate limit denied an action", "the budget ran out"],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed)
                .admin_op(9_000, LOWER_RATE)
                .admin_op(13_000, AdminOpKind::SetDailyBudget { cap: 200 });
            let builder = builder.admin_op(17_000, AdminOpKind::SetAgentRate { rate: 3, burst: 6 });
            (0..3).fold(builder, |builder, round| builder.isolate(8_000 + round * 5_000, 4_000, &[round + 1])).build()
        },
    },
    Scenario {
        name: "limit-changes-share-an-entry",
        description: "A limit changes repeatedly while proposals stall, so that one Raft entry contains several \
               configuration changes.",
        expected: Expected::Pass,
        expected_events: &["an entry contained several commands"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // A leader proposes the pending changes again after two seconds, with any newer ones.
            // Both commands are queued during a longer stall, and then share the next entry.
            let builder = (0..18).fold(PlanBuilder::three_nodes(seed).seconds(40), |builder, round| {
                builder.admin_op(8_500 + round * 900, AdminOpKind::SetDailyBudget { cap: 1_900 + round })
            });
            builder.fault(8_000, 16_000, delay_at("propose.before", 7_000)).build()
        },
    },
    Scenario {
        name: "compaction-with-nodes-down",
        description: "Limits change and API keys are revoked while one node is isolated and another is down, and both \
             nodes must catch up from a compacted history without accepting a revoked key.",
        expected: Expected::Pass,
        expected_events: &["control events were compacted", "a key was revoked"],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder =
                PlanBuilder::three_nodes(seed).knob("control.compact-revisions", 1).knob("control.fetch-bytes", 1_024);
            let builder = (0..9).fold(builder.knob("control.retained-revisions", 2), |builder, round: u64| {
                let set_rate =
                    if round.is_multiple_of(2) { LOWER_RATE } else { AdminOpKind::SetAgentRate { rate: 3, burst: 6 } };
                builder
                    .admin_op(7_000 + round * 1_500, AdminOpKind::IssueAndRevokeKey { for_ms: 1_300 })
                    .admin_op(7_500 + round * 1_500, set_rate)
            });
            builder.isolate(8_000, 6_000, &[1]).fault(17_000, 4_000, Fault::Power { nodes: vec![2] }).build()
        },
    },
    Scenario {
        name: "revocations-arrive-in-pages",
        description: "API keys are revoked while a node is isolated, and the node must not accept callers until it has \
               fetched the last page of changes.",
        expected: Expected::Pass,
        expected_events: &["a key was revoked", "a node refused a caller while it caught up"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            // Each page contains one event, so catching up takes several round trips. The isolation
            // lasts long enough for the revocations to be acknowledged without the node.
            let builder = PlanBuilder::three_nodes(seed).knob("control.fetch-bytes", 1);
            let issue_key = |builder: PlanBuilder, round: u64| {
                builder.admin_op(7_000 + round * 200, AdminOpKind::IssueAndRevokeKey { for_ms: 3_000 })
            };
            (0..6).fold(builder, issue_key).isolate(9_500, 12_000, &[3]).build()
        },
    },
    Scenario {
        name: "policy-changes-during-isolation",
        description: "A stricter policy is repeatedly activated and reverted while each node in turn is isolated.",
        expected: Expected::Pass,
        expected_events: &["an action was blocked by policy", "the policy changed while an action was evaluated"],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| toggle_policy(PlanBuilder::three_nodes(seed), |strict| AdminOpKind::Policy { strict }),
    },
    Scenario {
        name: "tenant-policy-during-isolation",
        description: "A tenant's policy bundle changes repeatedly while each node in turn is isolated.",
        expected: Expected::Pass,
        expected_events: &[
            "an action was blocked by policy",
            "patterns or a tenant's bundle changed while an action was evaluated",
        ],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed).workload(|workload| workload.suspicious_permille = 0);
            toggle_policy(builder, |strict| AdminOpKind::TenantPolicy { strict })
        },
    },
    Scenario {
        name: "control-group-unreachable",
        description: "The control group has no quorum for 16 seconds, and partition leaders must refuse requests after \
               ten seconds.",
        expected: Expected::Pass,
        expected_events: &["a node had not reached the control group for too long"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::lopsided(seed).seconds(40);
            let mut nodes = builder.replica_nodes(GroupId::CONTROL);
            nodes.retain(|node| *node != 3);
            // Partitions that keep a quorum without these two nodes continue to decide. They stop
            // once they have had no contact with the control group for ten seconds (the revocation
            // bound).
            builder.admin_op(9_000, quarantine(1, 12_000)).fault(8_000, 16_000, Fault::Power { nodes }).build()
        },
    },
    Scenario {
        name: "hold-on-partition-without-quorum",
        description: "A hold is placed on a tenant while a partition has no quorum, and the partition's next leader \
               must apply the hold before it makes a decision.",
        expected: Expected::Pass,
        expected_events: &[
            "a hold on a tenant or the cluster was enforced",
            "a leader had to apply control changes before deciding",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // Clients make long pauses, so that some send their first request after the hold was
            // acknowledged.
            let builder = PlanBuilder::five_nodes(seed).seconds(30).workload(|workload| {
                workload.clients = 100;
                workload.pause_ms = (1_000, 12_000);
            });
            // Power off two of the partition's three replicas. The third replica's node can still
            // reach the control group.
            let mut nodes = builder.replica_nodes(GroupId(GroupId::FIRST_PARTITION));
            nodes.sort_unstable();
            builder
                .admin_op(20_500, AdminOpKind::HoldTenant { for_ms: 9_000, expires: false })
                .fault(8_000, 16_000, Fault::Power { nodes: nodes.split_off(1) })
                .build()
        },
    },
    Scenario {
        name: "control-leader-killed",
        description: "The control group's leader is killed repeatedly while limits and policies change.",
        expected: Expected::Pass,
        expected_events: &["the workload's rate limit denied an action", "a request needed more than one attempt"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::five_nodes(seed);
            let control = builder.replica_nodes(GroupId::CONTROL);
            let builder = builder
                .admin_op(8_100, LOWER_RATE)
                .admin_op(12_100, STRICT_POLICY)
                .admin_op(16_100, INITIAL_POLICY)
                .admin_op(20_050, LOWER_RATE);
            builder
                .repeat_fault(4, 8_000, 4_000, 1_000, |round| Fault::Kill { node: control[round as usize % 2] })
                .build()
        },
    },
    Scenario {
        name: "small-dedup-table",
        description: "Each partition stores only 40 request ids for deduplication, so a late retry must be refused \
               instead of being executed again.",
        expected: Expected::Pass,
        expected_events: &[
            "a request id was evicted from the deduplication table",
            "a request whose id may have been evicted was refused",
        ],
        bounds: Bounds { unanswered_max: u64::MAX, ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = PlanBuilder::three_nodes(seed).knob("table.request_ids", 40);
            let builder = builder.workload(|workload| {
                workload.clients = 12;
                workload.repeat_permille = 300;
            });
            (0..3).fold(builder, |builder, round| builder.isolate(8_000 + round * 5_000, 4_000, &[round + 1])).build()
        },
    },
    Scenario {
        name: "retries-ahead-of-the-audit-log",
        description: "A node installs a snapshot and becomes the leader before it has copied the audit log, and must \
               answer retries with records from other replicas.",
        expected: Expected::Pass,
        expected_events: &[
            "a leader's snapshot was installed",
            "a duplicate request returned the recorded response",
            "a leaf was read while the local audit log had a gap",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::new(seed, &[0, 1, 2], 1).seconds(40).workload(|workload| {
                workload.clients = 100;
                workload.repeat_permille = 600;
                workload.pause_ms = (3_000, 10_000);
            });
            let node = builder.leader(0);
            builder
                .knob("snapshot.keep-entries", 0)
                .knob("snapshot.log-bytes", 4 * 1024)
                .fault(8_000, 8_000, Fault::Kill { node })
                .fault(15_000, 8_000, delay_at("copy.leaves", 15_000))
                .build()
        },
    },
    Scenario {
        name: "retries-after-a-long-pause",
        description: "Clients repeat requests after several seconds, with a deduplication window of 15 seconds.",
        expected: Expected::Pass,
        expected_events: &["a duplicate request returned the recorded response"],
        bounds: Bounds { unanswered_max: u64::MAX, ..DEFAULT_BOUNDS },
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .knob("dedup.window-ms", 15_000)
                .workload(|workload| {
                    workload.clients = 50;
                    workload.repeat_permille = 500;
                    workload.pause_ms = (1_500, 6_000);
                })
                .repeat_fault(3, 10_000, 5_000, 600, |round| Fault::Power { nodes: vec![round + 1] })
                .build()
        },
    },
    Scenario {
        name: "evaluations-go-stale",
        description: "Half of all evaluations refer to an outdated version of their agent's state and must be \
               repeated.",
        expected: Expected::Pass,
        expected_events: &["a stale evaluation was retried", "the agent changed while its action was evaluated"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            PlanBuilder::three_nodes(seed)
                .fault(8_000, 14_000, buggify("actor.stale-version", 500))
                .admin_op(12_000, STRICT_POLICY)
                .build()
        },
    },
];
