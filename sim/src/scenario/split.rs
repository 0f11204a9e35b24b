//! Scenarios in which a partition splits because a node joins.

use super::builder::{PlanBuilder, delay_at, power_loss_at, quarantine};
use super::{Bounds, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::fault::Fault;
use crate::plan::{AdminOpKind, Plan};

/// Injection points that only these scenarios use.
#[cfg(test)]
pub const FAULT_POINTS: [&str; 1] = ["handoff.committed"];

const OPENED: &str = "a new partition was opened";
const MOVED: &str = "agents were handed off to another partition";
const RECLAIMED: &str = "a partition took back the agents of an unfinished handoff";

/// Starts a plan with four members, one partition, and a spare node that can join.
fn one_partition(seed: u64) -> PlanBuilder {
    PlanBuilder::five_nodes(seed).seconds(50).fleet(|fleet| {
        fleet.spares = 1;
        fleet.partitions = 1;
    })
}

/// Starts a plan in which one partition splits into five, so that most agents move. Some agents are
/// quarantined during the split.
fn with_split(seed: u64) -> PlanBuilder {
    let builder = (0..4).fold(one_partition(seed), |builder, agent| builder.admin_op(6_500, quarantine(agent, 36_000)));
    builder.admin_op(7_000, AdminOpKind::Join)
}

/// Builds a plan in which machines lose power when they reach the fault injection point `point`
/// during a split.
fn with_power_losses(seed: u64, point: &str) -> Plan {
    with_split(seed).repeat_fault(4, 8_000, 7_000, 6_000, |_| power_loss_at(0, point, 1, 700)).build()
}

/// Builds a plan in which moving agents to the new partitions is slow. Some responses are delayed
/// for so long that the client retries after its agent has moved to another partition.
fn slow_handoffs(seed: u64) -> Plan {
    let delay_replies = Fault::WaitAt { node: 0, point: "reply.before".to_owned(), permille: 30, wait_ms: 4_000 };
    with_split(seed).fault(8_000, 34_000, delay_at("handoff.staged", 1_000)).fault(8_000, 34_000, delay_replies).build()
}

/// Builds a plan in which the cluster abandons the first partition that a split creates. That
/// partition's first leader loses power and stays down. Its second leader is delayed, so the first
/// leader's node is presumed dead before the partition starts to serve agents.
fn abandons_new_partition(seed: u64) -> Plan {
    let builder = with_split(seed).fleet(|fleet| fleet.replace_after_s = Some(1));
    builder
        .fault(7_000, 16_000, power_loss_at(0, "split.staged", 1, 22_000))
        .fault(7_000, 16_000, delay_at("split.loaded", 18_000))
        .build()
}

/// Builds a plan in which the first new partition, on nodes 1, 2 and 3, cannot be bootstrapped. Node 2
/// learns of the partition late. By then, the log of node 1 is corrupt, and node 1 cannot rule out
/// that the partition has already run.
fn cannot_bootstrap(seed: u64) -> Plan {
    one_partition(seed)
        .admin_op(7_000, AdminOpKind::Join)
        .fault(8_300, 2_500, Fault::Gray { from: vec![3, 4, 5], to: vec![2], delay_ms: 2_500 })
        .fault(9_500, 200, Fault::BitRot { node: 1, file: "wal".to_owned() })
        .build()
}

/// Builds a plan in which the receiver of the first handoff loses its quorum for `downtime_ms`,
/// because two successive leaders lose power at `point`. All nodes are in one region, so the
/// receiver is placed on the two nodes that the source does not use, and the source keeps its
/// quorum. There are enough agents for the handoff to include some.
fn receiver_loses_quorum(seed: u64, point: &str, downtime_ms: u64) -> Plan {
    PlanBuilder::new(seed, &[0; 5], 1)
        .seconds(50)
        .fleet(|fleet| fleet.spares = 1)
        .workload(|workload| workload.spread_agents = 96)
        .admin_op(7_000, AdminOpKind::Join)
        .repeat_fault(2, 7_000, 0, 14_000, |_| power_loss_at(0, point, 1, downtime_ms))
        .build()
}

/// The partition split scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "a-partition-splits",
        description: "One partition splits into five, and agents must keep their holds, counters, deduplication \
               records and names.",
        expected: Expected::Pass,
        expected_events: &[
            OPENED,
            MOVED,
            "names of agents were taken over from another partition",
            "a hold was handed off with its agent",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_split(seed).build(),
    },
    Scenario {
        name: "sessions-move-with-their-agents",
        description: "Agents are handed off to other partitions, and the record of which untrusted content their \
             sessions have read must move with them.",
        expected: Expected::Pass,
        expected_events: &[MOVED, "a session distinguished tainted from untainted targets"],
        bounds: RELAXED_BOUNDS,
        build: |seed| one_partition(seed).prompt_injections(6_000, 36_000).admin_op(7_000, AdminOpKind::Join).build(),
    },
    Scenario {
        name: "approvals-across-handoffs",
        description: "Approvals are answered, withdrawn and used while their agents move to other partitions.",
        expected: Expected::Pass,
        expected_events: &[MOVED, "an approval was used", "an unused approval was withdrawn or denied"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_split(seed).workload(|workload| workload.approval_clients = 4).knob("approval.ttl-s", 3).build()
        },
    },
    Scenario {
        name: "slow-handoffs",
        description: "Each handoff of hash slots to another partition is delayed by up to a second while clients retry \
             their requests.",
        expected: Expected::Pass,
        expected_events: &[
            MOVED,
            "a duplicate request was detected during apply",
            "an action reached a partition that did not own its slot",
            "a duplicate request was detected after a handoff",
        ],
        bounds: RELAXED_BOUNDS,
        build: slow_handoffs,
    },
    Scenario {
        name: "crash-before-control-state-load",
        description: "Leaders of new partitions lose power before they load the cluster's policies, limits and holds.",
        expected: Expected::Pass,
        expected_events: &["split.staged", OPENED, MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_power_losses(seed, "split.staged"),
    },
    Scenario {
        name: "crash-before-a-partition-opens",
        description: "Leaders of new partitions lose power before they report that they are ready.",
        expected: Expected::Pass,
        expected_events: &["split.loaded", OPENED, MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_power_losses(seed, "split.loaded"),
    },
    Scenario {
        name: "a-new-partition-is-abandoned",
        description: "A node of a new partition becomes unreachable, so the partition is abandoned and replaced by \
               another.",
        expected: Expected::Pass,
        expected_events: &["a node deleted an abandoned partition", OPENED, MOVED],
        bounds: RELAXED_BOUNDS,
        build: abandons_new_partition,
    },
    Scenario {
        name: "corrupt-log-before-a-bootstrap",
        description: "A corrupt log blocks the bootstrap of a new partition, so the partition is replaced by another.",
        expected: Expected::Pass,
        expected_events: &["a node deleted an abandoned partition", OPENED, MOVED],
        bounds: RELAXED_BOUNDS,
        build: cannot_bootstrap,
    },
    Scenario {
        name: "crash-after-a-slot-release",
        description: "Leaders lose power after they have released hash slots to another partition, but before they \
             report the release.",
        expected: Expected::Pass,
        expected_events: &["handoff.released", OPENED, MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_power_losses(seed, "handoff.released"),
    },
    Scenario {
        name: "crash-before-a-slot-takeover",
        description: "Leaders lose power after they have copied the state of another partition's hash slots, but \
             before they take over those slots.",
        expected: Expected::Pass,
        expected_events: &["handoff.staged", OPENED, MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_power_losses(seed, "handoff.staged"),
    },
    Scenario {
        name: "a-stuck-handoff-is-aborted",
        description: "A partition loses its quorum during a handoff, for longer than clients retry, so the source must \
               take its agents back.",
        expected: Expected::Pass,
        expected_events: &["handoff.staged", RECLAIMED, MOVED],
        bounds: Bounds { unanswered_max: 0, ..RELAXED_BOUNDS },
        build: |seed| receiver_loses_quorum(seed, "handoff.staged", 24_000),
    },
    Scenario {
        name: "a-committed-handoff-is-stuck",
        description: "A partition loses its quorum after its handoff was committed, so the source must not take its \
               agents back.",
        expected: Expected::Pass,
        expected_events: &["handoff.committed", MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| receiver_loses_quorum(seed, "handoff.committed", 14_000),
    },
    Scenario {
        name: "crash-after-a-slot-takeover",
        description: "Leaders lose power after they have taken over hash slots from another partition, but before they \
             report that they have done so.",
        expected: Expected::Pass,
        expected_events: &["handoff.adopted", OPENED, MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_power_losses(seed, "handoff.adopted"),
    },
    Scenario {
        name: "crash-after-a-handoff",
        description: "Leaders lose power before they delete the state of agents that moved to another partition.",
        expected: Expected::Pass,
        expected_events: &["handoff.ended", OPENED, MOVED],
        bounds: RELAXED_BOUNDS,
        build: |seed| with_power_losses(seed, "handoff.ended"),
    },
];
