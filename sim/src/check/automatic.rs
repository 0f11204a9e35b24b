//! Checks that an automatic quarantine takes effect exactly once and persists.
//!
//! If an audit leaf records that a quarantine rule was triggered, the agent must be quarantined
//! once and get a new epoch. The epoch is a counter that increases whenever the agent's status or
//! hold changes. No action of the agent may then be allowed until a later leaf lifts the quarantine
//! or the quarantine expires. The check replays entire logs, so it covers every leader change.

use std::collections::BTreeMap;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1, reason};
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::ids::KeyedId;

use super::Findings;
use crate::plan::AdminOpKind;

const SECOND_NS: u64 = 1_000_000_000;

/// A hold that was placed by an automatic quarantine rule.
struct AutomaticHold {
    epoch: u64,
    since_ns: u64,
}

/// Finds agents that were allowed to act during an automatic quarantine or were quarantined twice.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let times = findings.plan.work.orders.iter().filter_map(|order| match order.order {
        AdminOpKind::Rules { ttl_s, .. } => Some(ttl_s.saturating_mul(SECOND_NS)),
        _ => None,
    });
    let shortest_ns = times.filter(|ttl_ns| *ttl_ns > 0).min().unwrap_or(u64::MAX);
    in_logs(findings, shortest_ns)
}

fn in_logs(findings: &Findings<'_>, shortest_ns: u64) -> Vec<String> {
    let mut held: BTreeMap<(KeyedId, KeyedId), AutomaticHold> = BTreeMap::new();
    let mut found = Vec::new();
    for leaf in findings.timeline() {
        match &leaf.event {
            LeafEvent::HoldPlaced(hold) | LeafEvent::HoldLifted(hold) => drop(held.remove(&(hold.tenant, hold.agent))),
            LeafEvent::Decision(decision) => {
                let agent = (decision.tenant, decision.agent);
                let before = held.remove(&agent);
                let (after, wrong) = judge(leaf, decision, before, shortest_ns);
                held.extend(after.map(|after| (agent, after)));
                found.extend(wrong.map(|what| format!("partition {} leaf {}: {what}", leaf.group, leaf.leaf_index)));
            }
            _ => {}
        }
    }
    found
}

/// Checks a decision against the hold that its agent had before the decision. Returns the agent's
/// hold after the decision, and a message if the decision is a violation.
fn judge(
    leaf: &LeafV1,
    decision: &DecisionLeaf,
    before: Option<AutomaticHold>,
    shortest_ns: u64,
) -> (Option<AutomaticHold>, Option<String>) {
    let says_so = decision.reasons.iter().any(|(kind, _)| *kind == reason::AUTOMATIC_HOLD);
    let status = AgentStatus::ALL[usize::from(decision.status).min(3)];
    match before {
        Some(held) if decision.epoch == held.epoch => {
            let wrong = (decision.verdict < 2).then(|| "allows an action during an automatic quarantine".to_owned());
            (Some(held), wrong)
        }
        // A new agent epoch means that the hold has ended. This is always valid if the agent was
        // terminated.
        Some(_) if status == AgentStatus::Terminated => (None, None),
        Some(held) if leaf.now_ns < held.since_ns.saturating_add(shortest_ns) => (
            None,
            Some(format!("the automatic quarantine from agent epoch {} ended early without being lifted", held.epoch)),
        ),
        _ if says_so && status == AgentStatus::Quarantined => {
            (Some(AutomaticHold { epoch: decision.epoch, since_ns: leaf.now_ns }), None)
        }
        _ if says_so => (None, Some(format!("a quarantine rule was triggered, but the agent is {}", status.as_str()))),
        _ => (None, None),
    }
}
