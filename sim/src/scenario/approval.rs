//! Scenarios that test approvals while leaders crash, messages are duplicated and approvals expire.
//! They also cover holds on sessions and regions, including holds that need two approvers to be
//! lifted.

use super::builder::{PlanBuilder, power_loss_at};
use super::{Bounds, DEFAULT_BOUNDS, Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const USED: &str = "an approval was used";
const WITHDRAWN: &str = "an unused approval was withdrawn or denied";
const EXPIRED: &str = "an approval expired";
const ENFORCED: &str = "a hold on a tenant or the cluster was enforced";

/// The approval scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "approval-survives-leader-kill",
        description: "Leaders are killed repeatedly between the time an approval is requested, answered and used.",
        expected: Expected::Pass,
        expected_events: &[USED, WITHDRAWN],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            with_approvals(PlanBuilder::three_nodes(seed), 4, 3_600)
                .repeat_fault(6, 8_000, 2_800, 700, |round| Fault::Kill { node: round % 3 + 1 })
                .fault(9_000, 12_000, power_loss_at(0, "apply.reply", 30, 500))
                .build()
        },
    },
    Scenario {
        name: "events-survive-leader-kill",
        description: "Each leader is killed during escalations and holds, while the webhook receiver is down.",
        expected: Expected::Pass,
        expected_events: &[USED, EXPIRED, "a notification delivery was retried", "a leased budget ran out"],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            // The webhook receiver is down from second 12 to second 20.
            with_approvals(PlanBuilder::three_nodes(seed), 4, 6)
                .workload(|workload| {
                    workload.has_webhook = true;
                    workload.shared_budget = Some((400, 3_600));
                })
                .admin_op(12_500, AdminOpKind::Quarantine { agent: 1, for_ms: 3_000 })
                .admin_op(14_000, AdminOpKind::HoldSession { for_ms: 1_000, approvers: 0 })
                .repeat_fault(3, 13_000, 2_800, 700, |round| Fault::Kill { node: round + 1 })
                .build()
        },
    },
    Scenario {
        name: "duplicated-approval-messages",
        description: "Messages that answer or claim approvals are dropped, duplicated and reordered, and all callers \
               retry.",
        expected: Expected::Pass,
        expected_events: &[
            USED,
            "a duplicate request was detected during apply",
            "an action matched a used approval",
            "an action matched a pending approval",
            "only other actions had approvals",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let all: Vec<u64> = (1..=5).collect();
            with_approvals(PlanBuilder::five_nodes(seed), 5, 3_600)
                .fault(8_000, 16_000, Fault::Loss { from: all.clone(), to: all, permille: 80 })
                .fault(8_000, 16_000, Fault::Duplicate { permille: 300 })
                .fault(8_000, 16_000, Fault::Reorder { jitter_ms: 120 })
                .build()
        },
    },
    Scenario {
        name: "approval-expires-across-failover",
        description: "Approvals expire after three seconds, and leaders are isolated for four seconds.",
        expected: Expected::Pass,
        expected_events: &[USED, EXPIRED],
        bounds: DEFAULT_BOUNDS,
        build: |seed| {
            let builder = with_approvals(PlanBuilder::three_nodes(seed), 5, 3);
            (0..3).fold(builder, |builder, round| builder.isolate(8_000 + round * 5_000, 4_000, &[round + 1])).build()
        },
    },
    Scenario {
        name: "scoped-holds-during-isolation",
        description: "Holds are placed on a session and a region while each node in turn is isolated.",
        expected: Expected::Pass,
        expected_events: &[ENFORCED, "a quarantine was released"],
        bounds: Bounds { recovery_ms_max: 3_000, ..DEFAULT_BOUNDS },
        build: |seed| {
            let builder = with_approvals(PlanBuilder::three_nodes(seed), 4, 3_600)
                .admin_op(8_500, AdminOpKind::HoldSession { for_ms: 5_000, approvers: 0 })
                .admin_op(15_500, AdminOpKind::HoldRegion { for_ms: 5_000, approvers: 0 });
            (0..3).fold(builder, |builder, round| builder.isolate(8_000 + round * 5_000, 4_000, &[round + 1])).build()
        },
    },
    Scenario {
        name: "two-person-release-loses-acks",
        description: "Lifting a hold needs two approvers, and lost acknowledgements make each approver repeat the \
               request.",
        expected: Expected::Pass,
        expected_events: &[ENFORCED, "a hold on an agent was enforced", "a quarantine was released"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let all: Vec<u64> = (1..=5).collect();
            with_approvals(PlanBuilder::five_nodes(seed), 3, 3_600)
                .admin_op(8_200, AdminOpKind::HoldSession { for_ms: 4_000, approvers: 2 })
                .workload(|workload| workload.clients = 12)
                .admin_op(9_000, AdminOpKind::TwoPersonQuarantine { agent: 1, for_ms: 8_000 })
                .admin_op(9_500, AdminOpKind::TwoPersonQuarantine { agent: 2, for_ms: 8_000 })
                .admin_op(12_000, AdminOpKind::HoldRegion { for_ms: 4_000, approvers: 2 })
                .fault(8_000, 14_000, Fault::Loss { from: all.clone(), to: all, permille: 60 })
                .fault(8_000, 14_000, Fault::Duplicate { permille: 200 })
                .repeat_fault(3, 10_000, 4_000, 600, |round| Fault::Power { nodes: vec![round + 1] })
                .build()
        },
    },
];

/// Adds `clients` agents whose actions need approval. Approvals expire after `ttl_s` seconds.
fn with_approvals(builder: PlanBuilder, clients: u32, ttl_s: u64) -> PlanBuilder {
    builder
        .workload(|workload| {
            workload.approval_clients = clients;
            workload.agent_rate = (20, 40);
        })
        .knob("approval.ttl-s", ttl_s)
}
