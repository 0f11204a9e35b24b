//! Checks that every decision uses the control state, such as the policies, that was active at the
//! decision's position in the audit log. Each change to the control state has a sequence number,
//! the control revision.
//!
//! - Control revisions never decrease within a log.
//! - A decision records the control revision from the last `Control` leaf before it, and must use
//!   the policy that was active at that revision. The check learns when each policy became active
//!   by comparing the decisions in all logs.
//! - A canary policy covers the same subset of agents in all logs, and the rule that it adds
//!   applies to no other agents.
//! - Whether a tenant-specific rule applies depends only on the control revision.

use std::collections::{BTreeMap, BTreeSet};

use nethical_audit::leaf::{DecisionFlags, DecisionLeaf, LeafEvent};
use nethical_policy::layer::{NO_BASE, Scope, expand};
use nethical_policy::{digest_of, rule_hash};
use nethical_protocol::action::ActionKind;
use nethical_protocol::canary::Canary;
use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::{GroupId, KeyedId};

use super::{Findings, Log};
use crate::plan::AdminOpKind;
use crate::plan::tenants::{STRICTER_RULE, TENANT_RULE, bundle_of};

/// Finds decisions that were evaluated against a policy or control revision that was not active.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let logs = findings.longest();
    let decisions = logs.values().flat_map(|log| &log.leaves).filter_map(|leaf| match &leaf.event {
        LeafEvent::Decision(decision) => Some(decision.policy_rev),
        _ => None,
    });
    let policies: BTreeSet<u64> = decisions.collect();
    let mut found = shares(findings, &logs);
    found.extend(tenant_rules(&logs));
    found.extend(logs.into_values().flat_map(|log| in_log(log, &policies)));
    found
}

/// Checks that a tenant-specific rule is applied consistently. At each control revision, the rule
/// must apply to either all or none of the tenant's matching actions. It must never apply to a
/// different tenant.
fn tenant_rules(logs: &BTreeMap<GroupId, &Log>) -> Vec<String> {
    let mut outcomes: BTreeMap<(KeyedId, u64), BTreeSet<bool>> = BTreeMap::new();
    for leaf in logs.values().flat_map(|log| &log.leaves) {
        let LeafEvent::Decision(decision) = &leaf.event else { continue };
        if decision.action_kind == ActionKind::DataAccess as u8 && decision.policy_verdict <= Verdict::Block as u8 {
            let applied = decision.rules.contains(&rule_hash(TENANT_RULE));
            outcomes.entry((decision.tenant, decision.control_rev)).or_default().insert(applied);
        }
    }
    let mixed = outcomes.iter().filter(|(_, applied)| applied.len() > 1);
    let mut found: Vec<String> = mixed
        .map(|((_, revision), _)| {
            format!("a tenant's actions were evaluated under two policy bundles at control revision {revision}")
        })
        .collect();
    let bound: BTreeSet<KeyedId> =
        outcomes.iter().filter(|(_, applied)| applied.contains(&true)).map(|((tenant, _), _)| *tenant).collect();
    found.extend((bound.len() > 1).then(|| "a tenant's rule applied to another tenant".to_owned()));
    found
}

/// Finds decisions that used the canary policy when they should have used the active policy, or the
/// reverse.
fn shares(findings: &Findings<'_>, logs: &BTreeMap<GroupId, &Log>) -> Vec<String> {
    let orders = || findings.plan.work.orders.iter().map(|order| &order.order);
    let mut percents: BTreeSet<u8> = BTreeSet::from([0]);
    percents.extend(orders().filter_map(|order| match order {
        AdminOpKind::Canary { percent } => Some(*percent),
        _ => None,
    }));
    let is_strict_for_all = orders().any(|order| matches!(order, AdminOpKind::Policy { strict: true }));
    let stricter = expand(&bundle_of(&findings.plan.work, true), NO_BASE, Scope::Cluster).expect("a valid layer");
    let digest = digest_of(&stricter);
    let mut by_revision: BTreeMap<u64, Vec<(KeyedId, bool)>> = BTreeMap::new();
    let mut found = Vec::new();
    for leaf in logs.values().flat_map(|log| &log.leaves) {
        let LeafEvent::Decision(decision) = &leaf.event else { continue };
        let by_canary = decision.flags.contains(DecisionFlags::CANARY);
        by_revision.entry(decision.policy_rev).or_default().push((decision.agent, by_canary));
        let place = format!("partition {} leaf {}", leaf.group, leaf.leaf_index);
        found.extend(wrong_rules(decision, by_canary, is_strict_for_all).map(|what| format!("{place} {what}")));
    }
    for (revision, decided) in by_revision {
        let explains = |percent: &u8| {
            let canary = Canary { digest, percent: *percent };
            decided.iter().all(|(agent, by_canary)| canary.takes(*agent) == *by_canary)
        };
        if !percents.iter().any(explains) {
            found.push(format!(
                "no canary percentage explains which agents used the canary policy at policy revision {revision}"
            ));
        }
    }
    found
}

/// Checks that the canary rule matches exactly the decisions that it should. This rule is the only
/// extra rule of the stricter policy that a run may activate. A decision need not list the canary
/// rule if a rule with a more severe verdict took precedence.
fn wrong_rules(decision: &DecisionLeaf, by_canary: bool, is_strict_for_all: bool) -> Option<&'static str> {
    let applies = decision.action_kind == ActionKind::Message as u8 && decision.policy_verdict <= Verdict::Block as u8;
    let speaks = decision.rules.contains(&rule_hash(STRICTER_RULE));
    match (by_canary, speaks) {
        (true, false) if applies => Some("is marked as a canary decision, but the canary rule did not match"),
        (false, true) if !is_strict_for_all => Some("is not marked as a canary decision, but the canary rule matched"),
        _ => None,
    }
}

fn in_log(log: &Log, policies: &BTreeSet<u64>) -> Vec<String> {
    let mut revision = log.copied_rev;
    let mut found = Vec::new();
    for leaf in &log.leaves {
        let place = format!("partition {} leaf {}", leaf.group, leaf.leaf_index);
        match &leaf.event {
            LeafEvent::Control { from_rev, to_rev } => {
                if *from_rev != revision || to_rev <= from_rev {
                    found.push(format!(
                        "{place} records a change from control revision {from_rev} to {to_rev}, but {revision} was \
                         active"
                    ));
                }
                revision = *to_rev;
            }
            LeafEvent::Decision(decision) => {
                if decision.control_rev != revision {
                    let recorded_rev = decision.control_rev;
                    found.push(format!("{place} records control revision {recorded_rev}, but {revision} was active"));
                }
                let in_force = policies.range(..=revision).next_back().copied().unwrap_or(0);
                if decision.policy_rev != in_force {
                    let recorded_rev = decision.policy_rev;
                    found.push(format!(
                        "{place} was evaluated under policy revision {recorded_rev}, but revision {in_force} was \
                         active"
                    ));
                }
            }
            _ => {}
        }
    }
    found
}
