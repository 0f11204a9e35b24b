//! Scenarios that test approvals while leaders crash, messages are duplicated and approvals expire.
//! They also cover holds (kill switches) on sessions and regions, including holds that need two
//! approvers to be lifted.

use super::draft::{PlanBuilder, stop};
use super::{Bounds, Expected, LONG, Scenario, USUAL};
use crate::plan::AdminOpKind;
use crate::plan::fault::Fault;

const USED: &str = "an approval was used";
const EXPIRED: &str = "an approval expired";
const ENFORCED: &str = "a hold on a tenant or the cluster was enforced";

/// The approval scenarios, in the order in which they are listed.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "approval-survives-leader-kill",
        what: "Leaders are killed repeatedly between the time an approval is requested, answered and used.",
        expected: Expected::Good,
        seen: &[USED],
        bounds: USUAL,
        build: |seed| {
            asking(PlanBuilder::three(seed), 4, 3_600)
                .each(6, 8_000, 2_800, 700, |turn| Fault::Kill { node: turn % 3 + 1 })
                .at(9_000, 12_000, stop(0, "apply.reply", 30, 500))
                .done()
        },
    },
    Scenario {
        name: "events-survive-leader-kill",
        what: "Each leader is killed during escalations and holds, while the webhook receiver is down.",
        expected: Expected::Good,
        seen: &[USED, EXPIRED, "a notification delivery was retried", "a leased budget ran out"],
        bounds: USUAL,
        build: |seed| {
            // The webhook receiver is down from second 12 to second 20.
            asking(PlanBuilder::three(seed), 4, 6)
                .work(|work| {
                    work.channel = true;
                    work.fleet = Some((400, 3_600));
                })
                .order(12_500, AdminOpKind::Quarantine { agent: 1, for_ms: 3_000 })
                .order(14_000, AdminOpKind::HoldSession { for_ms: 1_000, approvers: 0 })
                .each(3, 13_000, 2_800, 700, |turn| Fault::Kill { node: turn + 1 })
                .done()
        },
    },
    Scenario {
        name: "duplicated-approval-messages",
        what: "Messages that answer or claim approvals are dropped, duplicated and reordered, and all callers retry.",
        expected: Expected::Good,
        seen: &[USED, "a duplicate request was detected during apply"],
        bounds: LONG,
        build: |seed| {
            let all: Vec<u64> = (1..=5).collect();
            asking(PlanBuilder::five(seed), 5, 3_600)
                .at(8_000, 16_000, Fault::Loss { from: all.clone(), to: all, permille: 80 })
                .at(8_000, 16_000, Fault::Duplicate { permille: 300 })
                .at(8_000, 16_000, Fault::Reorder { jitter_ms: 120 })
                .done()
        },
    },
    Scenario {
        name: "approval-expires-across-failover",
        what: "Approvals expire after three seconds, and leaders are isolated for four seconds.",
        expected: Expected::Good,
        seen: &[USED, EXPIRED],
        bounds: USUAL,
        build: |seed| {
            let draft = asking(PlanBuilder::three(seed), 5, 3);
            (0..3).fold(draft, |draft, turn| draft.alone(8_000 + turn * 5_000, 4_000, &[turn + 1])).done()
        },
    },
    Scenario {
        name: "scoped-holds-during-isolation",
        what: "Holds are placed on a session and a region while each node in turn is isolated.",
        expected: Expected::Good,
        seen: &[ENFORCED, "a quarantine was released"],
        bounds: Bounds { healed_ms_max: 3_000, ..USUAL },
        build: |seed| {
            let draft = asking(PlanBuilder::three(seed), 4, 3_600)
                .order(8_500, AdminOpKind::HoldSession { for_ms: 5_000, approvers: 0 })
                .order(15_500, AdminOpKind::HoldRegion { for_ms: 5_000, approvers: 0 });
            (0..3).fold(draft, |draft, turn| draft.alone(8_000 + turn * 5_000, 4_000, &[turn + 1])).done()
        },
    },
    Scenario {
        name: "two-person-release-loses-acks",
        what: "Lifting a hold needs two approvers, and lost acknowledgements make each approver repeat the request.",
        expected: Expected::Good,
        seen: &[ENFORCED, "a hold on an agent was enforced", "a quarantine was released"],
        bounds: LONG,
        build: |seed| {
            let all: Vec<u64> = (1..=5).collect();
            asking(PlanBuilder::five(seed), 3, 3_600)
                .order(8_200, AdminOpKind::HoldSession { for_ms: 4_000, approvers: 2 })
                .work(|work| work.clients = 12)
                .order(9_000, AdminOpKind::Guarded { agent: 1, for_ms: 8_000 })
                .order(9_500, AdminOpKind::Guarded { agent: 2, for_ms: 8_000 })
                .order(12_000, AdminOpKind::HoldRegion { for_ms: 4_000, approvers: 2 })
                .at(8_000, 14_000, Fault::Loss { from: all.clone(), to: all, permille: 60 })
                .at(8_000, 14_000, Fault::Duplicate { permille: 200 })
                .each(3, 10_000, 4_000, 600, |turn| Fault::Power { nodes: vec![turn + 1] })
                .done()
        },
    },
];

/// Adds `askers` agents whose actions need approval. Approvals expire after `ttl_s` seconds.
fn asking(draft: PlanBuilder, askers: u32, ttl_s: u64) -> PlanBuilder {
    draft
        .work(|work| {
            work.approvals = askers;
            work.pace = (20, 40);
        })
        .knob("approval.ttl-s", ttl_s)
}
