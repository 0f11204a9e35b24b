//! Checks that a hold (the kill switch) is enforced once the cluster has acknowledged it (guarantee
//! G6 in ARCHITECTURE.md).
//!
//! An action must not be allowed if a client first sends it after that acknowledgement and before
//! an administrator asks to lift the hold. In the audit log, no action in the hold's scope may be
//! allowed between the leaf that places the hold and the leaf that lifts it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nethical_audit::leaf::LeafEvent;
use nethical_protocol::ids::KeyedId;

use super::Findings;
use crate::history::{Operation, Quarantine, WHOLE_CLUSTER};
use crate::plan::tenants::SPREAD;

/// Finds actions that were allowed while a hold applied to them.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let quarantines = findings.history.quarantines();
    let mut found: Vec<String> =
        quarantines.iter().flat_map(|quarantine| in_real_time(findings, quarantine, &quarantines)).collect();
    found.extend(in_logs(findings));
    found
}

fn in_real_time(findings: &Findings<'_>, quarantine: &Quarantine, all: &[Quarantine]) -> Vec<String> {
    let Some(placed) = quarantine.placed else { return Vec::new() };
    // Find the time until which the hold must be enforced. It may end at the next request to
    // release the agent, because a release lifts all of the agent's holds. It also ends if it
    // expires.
    let releases = all.iter().filter(|other| other.agent == quarantine.agent).filter_map(|other| other.release_called);
    let until = releases.filter(|released| *released >= placed).min().unwrap_or(Duration::MAX);
    let until = until.min(quarantine.lapses.unwrap_or(Duration::MAX));
    // A request to lift an earlier hold may still have been in flight when this hold was placed.
    // That request could lift this hold too, so this hold cannot be checked.
    let is_disputed = all.iter().any(|other| {
        other.agent == quarantine.agent
            && other.release_called.is_some_and(|called| called < placed)
            && !std::ptr::eq(other, quarantine)
    });
    if is_disputed {
        return Vec::new();
    }
    let held = findings
        .operations
        .iter()
        .filter(|(_, operation)| is_held(&quarantine.agent, operation) && operation.invoked >= placed);
    held.filter_map(|(request, operation)| {
        let response = operation.response.as_ref()?;
        let answered = operation.answered?;
        let wrongly = response.verdict.is_allowed() && answered <= until;
        wrongly.then(|| {
            format!("request {request} of {} was allowed as decision {} during a hold", operation.agent, response.id)
        })
    })
    .collect()
}

/// Returns the id of a request in the hold scope `what` that was decided by the time `at`. If such
/// a request exists, the cluster must not refuse the hold with `hold-target-not-found`.
pub fn seen_before(what: &str, at: Duration, operations: &BTreeMap<String, Operation>) -> Option<String> {
    let is_seen = |operation: &Operation| operation.answered.is_some_and(|answered| answered <= at);
    let seen = operations.iter().find(|(_, operation)| is_held(what, operation) && is_seen(operation));
    seen.map(|(request, _)| request.clone())
}

/// Returns `true` if the hold scope `what` (the cluster, or a tenant, agent, session or region)
/// covers the action. A hold on a region applies to all tenants.
fn is_held(what: &str, operation: &Operation) -> bool {
    if what == WHOLE_CLUSTER {
        return true;
    }
    if let Some(region) = what.strip_prefix("region ") {
        return operation.region == region;
    }
    let part = match what.strip_prefix("session ") {
        Some(session) => operation.session == session,
        None => what.is_empty() || operation.agent == what,
    };
    operation.tenant == SPREAD && part
}

fn in_logs(findings: &Findings<'_>) -> Vec<String> {
    let mut held: BTreeSet<(KeyedId, KeyedId)> = BTreeSet::new();
    let mut found = Vec::new();
    for leaf in findings.timeline() {
        match &leaf.event {
            LeafEvent::HoldPlaced(hold) => drop(held.insert((hold.tenant, hold.agent))),
            // The hold stays active while more approvers are needed to lift it.
            LeafEvent::HoldLifted(hold) if hold.missing > 0 => {}
            LeafEvent::HoldLifted(hold) => drop(held.remove(&(hold.tenant, hold.agent))),
            LeafEvent::Decision(decision)
                if decision.verdict < 2 && held.contains(&(decision.tenant, decision.agent)) =>
            {
                let group = leaf.group;
                let index = leaf.leaf_index;
                found.push(format!("partition {group} leaf {index} allows an action of a quarantined agent"));
            }
            _ => {}
        }
    }
    found
}
