//! Scenarios that test retention periods and legal holds while leaders crash and clocks jump.

use nethical_protocol::ids::GroupId;

use super::builder::{PlanBuilder, power_loss_at};
use super::tier::FAULT_POINTS;
use super::{Expected, RELAXED_BOUNDS, Scenario};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const EXPIRED: &str = "a body had expired";
const HOUR_MS: i64 = 3_600_000;

/// The retention scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "expiry-under-jumping-clocks",
        description: "Record bodies are retained for four seconds while clocks jump an hour ahead and back, and the \
               retention is extended later.",
        expected: Expected::Pass,
        expected_events: &[EXPIRED],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let jump =
                |round: u64| Fault::ClockJump { node: round % 3 + 1, by_ms: [HOUR_MS, -HOUR_MS][round as usize % 2] };
            with_short_retention(seed).repeat_fault(4, 8_500, 4_000, 3_000, jump).build()
        },
    },
    Scenario {
        name: "expiry-during-leader-crashes",
        description: "Record bodies expire while nodes are killed in turn, and one node loses power just as it becomes \
               a leader.",
        expected: Expected::Pass,
        expected_events: &[EXPIRED, "a retention period was extended"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            with_short_retention(seed)
                .repeat_fault(4, 8_500, 4_000, 1_500, |round| Fault::Kill { node: round % 3 + 1 })
                .fault(13_000, 8_000, power_loss_at(2, "lead.begin", 1, 900))
                .build()
        },
    },
    Scenario {
        name: "expiry-in-idle-partitions",
        description: "The workload ends between two scans for expired bodies, and the idle partitions must still \
               remove those bodies from their warm segments.",
        expected: Expected::Pass,
        expected_events: &[
            EXPIRED,
            "a deleted body was removed from its segment",
            "an idle partition advanced its log time",
        ],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            // The scans are due at 20 s and 40 s of log time.
            PlanBuilder::three_nodes(seed)
                .seconds(30)
                .workload(|workload| {
                    workload.pause_ms = (10, 60);
                    workload.agent_rate = (12, 24);
                })
                .knob("retention.age-s-min", 1)
                .knob("retention.grace-s", 2)
                .knob("retention.look-s", 20)
                .knob("warm.after-ms", 1_500)
                .knob("warm.every-ms", 400)
                .admin_op(7_000, AdminOpKind::SetRetention { routine_s: 10, notable_s: 10 })
                .build()
        },
    },
    Scenario {
        name: "legal-hold-prevents-expiry",
        description: "Legal holds are set before, while and after other record bodies expire, and the erasure of an \
               agent under a legal hold must be refused.",
        expected: Expected::Pass,
        expected_events: &[EXPIRED, "a legal hold prevented an erasure"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let hold = |agent, for_ms| AdminOpKind::LegalHold { agent, for_ms };
            with_short_retention(seed)
                .admin_op(7_500, hold(0, 60_000))
                .admin_op(9_000, hold(1, 9_000))
                .admin_op(12_500, AdminOpKind::Erase { agent: 0 })
                .admin_op(15_000, hold(1, 60_000))
                .admin_op(20_000, AdminOpKind::Erase { agent: 2 })
                .repeat_fault(3, 10_000, 5_000, 1_500, |round| Fault::Kill { node: round % 3 + 1 })
                .build()
        },
    },
    Scenario {
        name: "legal-hold-is-retried",
        description: "A request for a legal hold is retried after another legal hold was set, and must return the id \
               of its own hold.",
        expected: Expected::Pass,
        expected_events: &["a legal hold prevented an erasure"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = PlanBuilder::five_nodes(seed).seconds(36);
            let control_leader = builder.replica_nodes(GroupId::CONTROL)[0];
            let replicas = builder.replica_nodes(GroupId(GroupId::FIRST_PARTITION));
            // Both requests are retried for as long as one partition has no quorum.
            let killed = replicas.into_iter().filter(|node| *node != control_leader).take(2);
            killed
                .fold(builder, |builder, node| builder.fault(8_000, 9_000, Fault::Kill { node }))
                .admin_op(9_000, AdminOpKind::LegalHold { agent: 0, for_ms: 3_000 })
                .admin_op(10_500, AdminOpKind::LegalHold { agent: 1, for_ms: 14_000 })
                .admin_op(28_000, AdminOpKind::Erase { agent: 0 })
                .admin_op(28_000, AdminOpKind::Erase { agent: 1 })
                .build()
        },
    },
    Scenario {
        name: "expired-bodies-are-removed",
        description: "Expired bodies are removed from warm segments while machines lose power, and bodies under a \
               legal hold must remain.",
        expected: Expected::Pass,
        expected_events: &[EXPIRED, "a deleted body was removed from its segment"],
        bounds: RELAXED_BOUNDS,
        build: |seed| {
            let builder = with_short_retention(seed)
                .seconds(40)
                .admin_op(7_500, AdminOpKind::LegalHold { agent: 1, for_ms: 60_000 });
            let builder = builder.knob("warm.after-ms", 1_500).knob("warm.every-ms", 400).knob("retention.look-s", 1);
            let points = (1..=3).flat_map(|node| FAULT_POINTS.map(|point| (node, point)));
            let power_losses =
                points.enumerate().map(|(round, (node, point))| (round as u64, power_loss_at(node, point, 1, 900)));
            power_losses
                .fold(builder, |builder, (round, power_loss)| builder.fault(10_000 + round * 720, 10_000, power_loss))
                .build()
        },
    },
];

/// Starts a plan in which the audit record bodies of routine actions expire after four seconds. In
/// the second half of the run, the retention period becomes much longer.
fn with_short_retention(seed: u64) -> PlanBuilder {
    let set_retention = |routine_s, notable_s| AdminOpKind::SetRetention { routine_s, notable_s };
    PlanBuilder::three_nodes(seed)
        .knob("retention.age-s-min", 1)
        .knob("retention.grace-s", 2)
        .admin_op(7_000, set_retention(4, 6))
        .admin_op(19_000, set_retention(1_000, 2_000))
}
