//! Scenarios in which administrators quarantine agents and change limits and policies during
//! faults.

use nethical_protocol::ids::GroupId;

use super::draft::{PlanBuilder, buggify, quarantine, stop, wait};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

const PACE: AdminOpKind = AdminOpKind::Pace { rate: 1, burst: 2 };
const STRICT: AdminOpKind = AdminOpKind::Policy { strict: true };
const LAX: AdminOpKind = AdminOpKind::Policy { strict: false };

/// Switches to a strict policy and back four times, while each node in turn is isolated.
fn flips(draft: PlanBuilder, change: fn(bool) -> AdminOpKind) -> Plan {
    let draft = (0..4).fold(draft, |draft, turn| {
        draft.order(8_500 + turn * 4_000, change(true)).order(10_500 + turn * 4_000, change(false))
    });
    // Delay Raft proposals, so that some actions are evaluated before a policy change has reached
    // the partition's log.
    let draft = draft.at(8_000, 15_000, wait("propose.before", 150));
    (0..3).fold(draft, |draft, turn| draft.alone(8_000 + turn * 5_000, 3_000, &[turn + 1])).done()
}

/// Powers off node 1 for so long that it needs a snapshot to catch up, and then powers off the
/// other nodes in turn.
fn through_snapshots(draft: PlanBuilder) -> Plan {
    let draft = draft.knob("snapshot.keep-entries", 0).knob("snapshot.log-bytes", 8 * 1024);
    let dark = |nodes: &[u64]| Fault::Power { nodes: nodes.to_vec() };
    draft.at(8_000, 8_000, dark(&[1])).at(19_500, 2_500, dark(&[2])).at(23_500, 2_000, dark(&[3])).done()
}

/// Quarantines four agents, one after another.
fn drill(draft: PlanBuilder) -> PlanBuilder {
    (0..4).fold(draft, |draft, agent| draft.order(8_500 + u64::from(agent) * 3_000, quarantine(agent, 6_000)))
}

/// The control state scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "quarantine-during-isolation",
        what: "Agents are quarantined and API keys are revoked while each node in turn is isolated, and all nodes must \
               enforce each change once it is acknowledged.",
        expected: Expected::Good,
        seen: &[
            "a hold on an agent was enforced",
            "a quarantine blocked an action",
            "a quarantine was released",
            "a key was revoked",
        ],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| {
            let lend =
                |draft: PlanBuilder, turn: u64| draft.order(7_000 + turn * 1_500, AdminOpKind::Key { for_ms: 1_300 });
            let draft = (0..9).fold(drill(PlanBuilder::three(seed)), lend);
            (0..3).fold(draft, |draft, turn| draft.alone(8_000 + turn * 5_000, 4_000, &[turn + 1])).done()
        },
    },
    Scenario {
        name: "quarantine-and-a-crash",
        what: "Leaders lose power just before they respond, while agents are quarantined and released.",
        expected: Expected::Good,
        seen: &["a hold on an agent was enforced", "reply.before", "a quarantine was released"],
        bounds: USUAL,
        build: |seed| {
            drill(PlanBuilder::three(seed))
                .each(4, 8_500, 3_500, 3_000, |turn| stop(0, "reply.before", turn as u32 * 2 + 1, 500))
                .done()
        },
    },
    Scenario {
        name: "auto-quarantine-leader-crashes",
        what: "A rule quarantines misbehaving agents while leaders crash in turn, and no node may allow an action from \
               these agents afterwards.",
        expected: Expected::Good,
        seen: &["an agent was quarantined by a rule", "a hold on an agent was enforced"],
        bounds: USUAL,
        build: |seed| {
            let draft = PlanBuilder::three(seed).order(8_000, AdminOpKind::Rules { count: 3, within_s: 20, ttl_s: 0 });
            let draft = draft.work(|work| work.suspicious_permille = 150);
            draft.each(4, 11_000, 3_500, 1_500, |turn| Fault::Power { nodes: vec![turn % 3 + 1] }).done()
        },
    },
    Scenario {
        name: "auto-quarantine-expires-isolated",
        what: "A rule quarantines agents for three seconds at a time while each node in turn is isolated.",
        expected: Expected::Good,
        seen: &["an agent was quarantined by a rule", "a hold expired"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| {
            let draft = PlanBuilder::three(seed).order(8_000, AdminOpKind::Rules { count: 2, within_s: 20, ttl_s: 3 });
            let draft = draft.work(|work| work.suspicious_permille = 150);
            (0..3).fold(draft, |draft, turn| draft.alone(9_000 + turn * 5_000, 4_000, &[turn + 1])).done()
        },
    },
    Scenario {
        name: "quarantine-through-snapshots",
        what: "A restarted node learns of a quarantine from a snapshot and then becomes the leader.",
        expected: Expected::Good,
        seen: &["a hold on an agent was enforced", "a leader's snapshot was installed"],
        bounds: USUAL,
        build: |seed| {
            let draft =
                (0..6).fold(PlanBuilder::three(seed), |draft, agent| draft.order(9_000, quarantine(agent, 17_000)));
            through_snapshots(draft)
        },
    },
    Scenario {
        name: "sessions-through-snapshots",
        what: "A restarted node learns from a snapshot which sessions have read untrusted content, and then becomes \
             the leader.",
        expected: Expected::Good,
        seen: &["a session distinguished tainted from untainted targets", "a leader's snapshot was installed"],
        bounds: USUAL,
        build: |seed| through_snapshots(PlanBuilder::three(seed).hijacks(9_000, 15_000)),
    },
    Scenario {
        name: "limit-changes-during-isolation",
        what: "A rate limit and a budget are lowered while each node in turn is isolated.",
        expected: Expected::Good,
        seen: &["the workload's rate limit denied an action", "the budget ran out"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| {
            let draft = PlanBuilder::three(seed).order(9_000, PACE).order(13_000, AdminOpKind::Purse { cap: 200 });
            let draft = draft.order(17_000, AdminOpKind::Pace { rate: 3, burst: 6 });
            (0..3).fold(draft, |draft, turn| draft.alone(8_000 + turn * 5_000, 4_000, &[turn + 1])).done()
        },
    },
    Scenario {
        name: "limit-changes-share-an-entry",
        what: "A limit changes repeatedly while proposals stall, so that one Raft entry contains several \
               configuration changes.",
        expected: Expected::Good,
        seen: &["an entry contained several commands"],
        bounds: LONG,
        build: |seed| {
            // A leader proposes the pending changes again after two seconds, with any newer ones.
            // Both commands are queued during a longer stall, and then share the next entry.
            let draft = (0..18).fold(PlanBuilder::three(seed).seconds(40), |draft, turn| {
                draft.order(8_500 + turn * 900, AdminOpKind::Purse { cap: 1_900 + turn })
            });
            draft.at(8_000, 16_000, wait("propose.before", 7_000)).done()
        },
    },
    Scenario {
        name: "compaction-with-nodes-down",
        what: "Limits change and API keys are revoked while one node is isolated and another is down, and both nodes \
             must catch up from a compacted history without accepting a revoked key.",
        expected: Expected::Good,
        seen: &["control events were compacted", "a key was revoked"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| {
            let draft =
                PlanBuilder::three(seed).knob("control.compact-revisions", 1).knob("control.fetch-bytes", 1_024);
            let draft = (0..9).fold(draft.knob("control.retained-revisions", 2), |draft, turn: u64| {
                let pace = if turn.is_multiple_of(2) { PACE } else { AdminOpKind::Pace { rate: 3, burst: 6 } };
                draft.order(7_000 + turn * 1_500, AdminOpKind::Key { for_ms: 1_300 }).order(7_500 + turn * 1_500, pace)
            });
            draft.alone(8_000, 6_000, &[1]).at(17_000, 4_000, Fault::Power { nodes: vec![2] }).done()
        },
    },
    Scenario {
        name: "revocations-arrive-in-pages",
        what: "API keys are revoked while a node is isolated, and the node must not accept callers until it has \
               fetched the last page of changes.",
        expected: Expected::Good,
        seen: &["a key was revoked"],
        bounds: USUAL,
        build: |seed| {
            // Each page contains one event, so catching up takes several round trips. The isolation
            // lasts long enough for the revocations to be acknowledged without the node.
            let draft = PlanBuilder::three(seed).knob("control.fetch-bytes", 1);
            let lend =
                |draft: PlanBuilder, turn: u64| draft.order(7_000 + turn * 200, AdminOpKind::Key { for_ms: 3_000 });
            (0..6).fold(draft, lend).alone(9_500, 12_000, &[3]).done()
        },
    },
    Scenario {
        name: "policy-changes-during-isolation",
        what: "A stricter policy is repeatedly activated and reverted while each node in turn is isolated.",
        expected: Expected::Good,
        seen: &["an action was blocked by policy", "the policy changed while an action was evaluated"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| flips(PlanBuilder::three(seed), |strict| AdminOpKind::Policy { strict }),
    },
    Scenario {
        name: "tenant-policy-during-isolation",
        what: "A tenant's policy bundle changes repeatedly while each node in turn is isolated.",
        expected: Expected::Good,
        seen: &[
            "an action was blocked by policy",
            "patterns or a tenant's bundle changed while an action was evaluated",
        ],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| {
            let draft = PlanBuilder::three(seed).work(|work| work.suspicious_permille = 0);
            flips(draft, |strict| AdminOpKind::TenantPolicy { strict })
        },
    },
    Scenario {
        name: "control-group-unreachable",
        what: "The control group has no quorum for 16 seconds, and partition leaders must refuse requests after ten \
               seconds.",
        expected: Expected::Good,
        seen: &["a node had not reached the control group for too long"],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::lopsided(seed).seconds(40);
            let mut nodes = draft.placed(GroupId::CONTROL);
            nodes.retain(|node| *node != 3);
            // Partitions that keep a quorum without these two nodes continue to decide. They stop
            // once they have had no contact with the control group for ten seconds (the revocation
            // bound).
            draft.order(9_000, quarantine(1, 12_000)).at(8_000, 16_000, Fault::Power { nodes }).done()
        },
    },
    Scenario {
        name: "hold-on-partition-without-quorum",
        what: "A hold is placed on a tenant while a partition has no quorum, and the partition's next leader must \
               apply the hold before it makes a decision.",
        expected: Expected::Good,
        seen: &["a hold on a tenant or the cluster was enforced"],
        bounds: LONG,
        build: |seed| {
            // Clients make long pauses, so that some send their first request after the hold was
            // acknowledged.
            let draft = PlanBuilder::five(seed).seconds(30).work(|work| {
                work.clients = 100;
                work.pause_ms = (1_000, 12_000);
            });
            // Power off two of the partition's three replicas. The third replica's node can still
            // reach the control group.
            let mut nodes = draft.placed(GroupId(GroupId::FIRST_PARTITION));
            nodes.sort_unstable();
            draft
                .order(20_500, AdminOpKind::Stop { for_ms: 9_000, lapses: false })
                .at(8_000, 16_000, Fault::Power { nodes: nodes.split_off(1) })
                .done()
        },
    },
    Scenario {
        name: "control-leader-killed",
        what: "The control group's leader is killed repeatedly while limits and policies change.",
        expected: Expected::Good,
        seen: &["the workload's rate limit denied an action", "a request needed more than one attempt"],
        bounds: USUAL,
        build: |seed| {
            let draft = PlanBuilder::five(seed);
            let control = draft.placed(GroupId::CONTROL);
            let draft = draft.order(8_100, PACE).order(12_100, STRICT).order(16_100, LAX).order(20_050, PACE);
            draft.each(4, 8_000, 4_000, 1_000, |turn| Fault::Kill { node: control[turn as usize % 2] }).done()
        },
    },
    Scenario {
        name: "small-dedup-table",
        what: "Each partition stores only 40 request ids for deduplication, so a late retry must be refused instead of \
               being executed again.",
        expected: Expected::Good,
        seen: &[
            "a request id was evicted from the deduplication table",
            "a request whose id may have been evicted was refused",
        ],
        bounds: Bounds { unanswered_max: u64::MAX, ..USUAL },
        build: |seed| {
            let draft = PlanBuilder::three(seed).knob("dedup.entries", 40);
            let draft = draft.work(|work| {
                work.clients = 12;
                work.again_permille = 300;
            });
            (0..3).fold(draft, |draft, turn| draft.alone(8_000 + turn * 5_000, 4_000, &[turn + 1])).done()
        },
    },
    Scenario {
        name: "retries-ahead-of-the-audit-log",
        what: "A node installs a snapshot and becomes the leader before it has copied the audit log, and must \
               answer retries with records from other replicas.",
        expected: Expected::Good,
        seen: &["a leader's snapshot was installed", "a duplicate request returned the recorded response"],
        bounds: LONG,
        build: |seed| {
            let draft = PlanBuilder::of(seed, &[0, 1, 2], 1).seconds(40).work(|work| {
                work.clients = 100;
                work.again_permille = 600;
                work.pause_ms = (3_000, 10_000);
            });
            let node = draft.leader(0);
            draft
                .knob("snapshot.keep-entries", 0)
                .knob("snapshot.log-bytes", 4 * 1024)
                .at(8_000, 8_000, Fault::Kill { node })
                .at(15_000, 8_000, wait("copy.leaves", 15_000))
                .done()
        },
    },
    Scenario {
        name: "retries-after-a-long-pause",
        what: "Clients repeat requests after several seconds, with a deduplication window of 15 seconds.",
        expected: Expected::Good,
        seen: &["a duplicate request returned the recorded response"],
        bounds: Bounds { unanswered_max: u64::MAX, ..USUAL },
        build: |seed| {
            PlanBuilder::three(seed)
                .knob("dedup.window-ms", 15_000)
                .work(|work| {
                    work.clients = 50;
                    work.again_permille = 500;
                    work.pause_ms = (1_500, 6_000);
                })
                .each(3, 10_000, 5_000, 600, |turn| Fault::Power { nodes: vec![turn + 1] })
                .done()
        },
    },
    Scenario {
        name: "evaluations-go-stale",
        what: "Half of all evaluations refer to an outdated version of their agent's state and must be repeated.",
        expected: Expected::Good,
        seen: &["a stale evaluation was retried", "the agent changed while its action was evaluated"],
        bounds: LONG,
        build: |seed| {
            PlanBuilder::three(seed).at(8_000, 14_000, buggify("actor.stale-version", 500)).order(12_000, STRICT).done()
        },
    },
];
