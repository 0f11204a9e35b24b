//! Checks that the bodies of audit records expire at the end of their retention period and stay
//! expired, unless a legal hold covers them (docs/how-to/erasure.md, "Set retention periods").
//!
//! The check computes each body's expiry independently of the cluster. It uses the log times at
//! which the body's partition applied retention settings and legal holds.

use std::collections::BTreeMap;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::retention::class_of;
use nethical_ledger::retention::grace_ns;
use nethical_protocol::control::{ControlFact, RevisedFact};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId};
use nethical_protocol::settings::retention::{LegalHoldFact, LegalScope, RetentionAges, RetentionClass};

use super::{Findings, Log};

/// The log times at which the audit records were read for the checks.
#[derive(Debug, Clone, Default)]
pub struct ReadTimes {
    /// Log time of each Raft group before and after its records were read, in nanoseconds.
    pub read_at: BTreeMap<GroupId, (u64, u64)>,
}

/// Finds bodies that are readable after their expiry or were reported as expired too early.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let longest = findings.longest();
    let mut times: BTreeMap<GroupId, Times> = BTreeMap::new();
    // The first partition has applied every control revision, so its log contains the complete
    // history of control state updates.
    let history = longest.values().next().map_or(&[][..], |log| &log.facts);
    for (group, log) in &longest {
        times.insert(*group, Times::of(log, history));
    }
    let judged = findings.entries.iter().filter_map(|entry| {
        let group = entry.id.log.group;
        let leaf = longest.get(&group)?.leaves.get(usize::try_from(entry.id.leaf_index).ok()?)?;
        let (before_ns, after_ns) = *findings.kept.read_at.get(&group)?;
        judge(entry.id, entry.body_state.as_deref(), leaf, times.get(&group)?, before_ns, after_ns)
    });
    judged.collect()
}

fn judge(
    id: DecisionId,
    state: Option<&str>,
    leaf: &LeafV1,
    times: &Times,
    before_ns: u64,
    after_ns: u64,
) -> Option<String> {
    let class = class_of(&leaf.event)?;
    let ends_ns = |late_ns: u64| times.ends_ns(leaf, class, late_ns);
    match state {
        // Allow some slack, because a slightly late legal hold may have preserved the body, and an
        // expiry may be reported with a short delay.
        None if ends_ns(2 * grace_ns()) <= before_ns => {
            Some(format!("the body of {id} is readable, but it expired at time {} ns", ends_ns(0)))
        }
        Some("expired") if after_ns < ends_ns(0) => Some(format!(
            "the body of {id} was shown as expired at time {after_ns} ns, but must be kept until {} ns",
            ends_ns(0)
        )),
        _ => None,
    }
}

/// The log times at which retention settings and legal holds took effect in one log.
struct Times {
    /// Each change of retention settings: its log time, the tenant and the new retention periods.
    ages: Vec<(u64, KeyedId, RetentionAges)>,
    /// Each legal hold, in order: the log times at which it was set and lifted, and its scope.
    holds: Vec<(u64, u64, LegalHoldFact)>,
}

impl Times {
    /// Extracts the times from a log. A partition that was added later started from a copy of the
    /// control state, so its log lacks the earlier revisions. Those revisions are taken from
    /// `history` and apply from the beginning of the log.
    fn of(log: &Log, history: &[RevisedFact]) -> Self {
        let mut ages = Vec::new();
        let mut holds = BTreeMap::new();
        let applied = log.leaves.iter().filter_map(|leaf| match leaf.event {
            LeafEvent::Control { from_rev, to_rev } => Some((leaf.now_ns, from_rev, to_rev, &log.facts[..])),
            _ => None,
        });
        for (at_ns, from_rev, to_rev, facts) in std::iter::once((0, 0, log.copied_rev, history)).chain(applied) {
            for revised in facts.iter().filter(|revised| (from_rev + 1..=to_rev).contains(&revised.revision.0)) {
                match &revised.fact {
                    ControlFact::TenantRetention { tenant, ages: new } => ages.push((at_ns, tenant.tenant, *new)),
                    ControlFact::LegalHold(fact) => drop(holds.insert(revised.revision, (at_ns, u64::MAX, *fact))),
                    ControlFact::LegalHoldLifted(id) => {
                        if let Some((_, until_ns, _)) = holds.get_mut(id) {
                            *until_ns = at_ns;
                        }
                    }
                    _ => {}
                }
            }
        }
        Self { ages, holds: holds.into_values().collect() }
    }

    /// Returns the log time at which a body expires, or `u64::MAX` if it never does. A legal hold
    /// still preserves the body if it was placed less than `late_ns` after the body expired.
    fn ends_ns(&self, leaf: &LeafV1, class: RetentionClass, late_ns: u64) -> u64 {
        let Some((_, tenant, agent)) = leaf.event.agent() else { return u64::MAX };
        let mut ends_ns = self.aged_ns(leaf, tenant, class);
        for (set_ns, lifted_ns, fact) in &self.holds {
            let in_time = fact.from_ns <= leaf.now_ns && (fact.to_ns == 0 || leaf.now_ns < fact.to_ns);
            let covers = fact.tenant == tenant && [LegalScope::Tenant, LegalScope::Agent(agent)].contains(&fact.scope);
            if in_time && covers && *set_ns < ends_ns.saturating_add(late_ns) {
                ends_ns = ends_ns.max(*lifted_ns);
            }
        }
        ends_ns
    }

    /// Returns the log time at which a body's retention period ends, ignoring legal holds. A change
    /// to the retention period applies to the body unless the body has already expired.
    fn aged_ns(&self, leaf: &LeafV1, tenant: KeyedId, class: RetentionClass) -> u64 {
        let mut since_ns = 0;
        let mut ages = RetentionAges::default();
        let ends_ns =
            |since_ns: u64, ages: &RetentionAges| leaf.now_ns.saturating_add(ages.of(class).ns()).max(since_ns);
        for (at_ns, _, new) in self.ages.iter().filter(|(_, whose, _)| *whose == tenant) {
            // The body had already expired under the previous settings, so this change does not
            // affect it.
            if ends_ns(since_ns, &ages) <= *at_ns {
                break;
            }
            since_ns = *at_ns;
            ages = *new;
        }
        ends_ns(since_ns, &ages)
    }
}
