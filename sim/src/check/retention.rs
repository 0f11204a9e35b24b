//! Bodies expire at their retention time and stay expired, unless a legal hold covers them
//! (docs/how-to/audit-trail.md, "How long records are kept"). This is an independent model: it walks through
//! the times at which each log applied retention times and holds, for each body.

use std::collections::BTreeMap;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::retention::class_of;
use nethical_ledger::retention::grace_ns;
use nethical_protocol::control::{ControlFact, RevisedFact};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId};
use nethical_protocol::settings::retention::{LegalHoldFact, LegalScope, RetentionAges, RetentionClass};

use super::{Findings, Log};

/// The times at which entries were read.
#[derive(Debug, Clone, Default)]
pub struct ReadTimes {
    /// Log time of each group before and after its entries were read.
    pub read_at: BTreeMap<GroupId, (u64, u64)>,
}

/// Finds bodies that are shown or missing by mistake.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let longest = findings.longest();
    let mut times: BTreeMap<GroupId, Times> = BTreeMap::new();
    // The first partition has applied every revision.
    let history = longest.values().next().map_or(&[][..], |log| &log.facts);
    for (group, log) in &longest {
        times.insert(*group, Times::of(log, history));
    }
    let judged = findings.entries.iter().filter_map(|entry| {
        let group = entry.id.log.group;
        let leaf = longest.get(&group)?.leaves.get(usize::try_from(entry.id.leaf_index).ok()?)?;
        let read_at = *findings.kept.read_at.get(&group)?;
        judge(entry.id, entry.body_state.as_deref(), leaf, times.get(&group)?, read_at)
    });
    judged.collect()
}

fn judge(
    id: DecisionId,
    state: Option<&str>,
    leaf: &LeafV1,
    times: &Times,
    (before_ns, after_ns): (u64, u64),
) -> Option<String> {
    let class = class_of(&leaf.event)?;
    let ends_ns = |late_ns: u64| times.ends_ns(leaf, class, late_ns);
    match state {
        // A late hold may have kept the body, and expiries may be reported a little later.
        None if ends_ns(2 * grace_ns()) <= before_ns => {
            Some(format!("the body of {id} is shown, and its time ended at {}", ends_ns(0)))
        }
        Some("expired") if after_ns < ends_ns(0) => {
            Some(format!("the body of {id} is said to have expired at {after_ns}, and is kept until {}", ends_ns(0)))
        }
        _ => None,
    }
}

/// The times at which retention times and holds took effect in a log.
struct Times {
    /// Log time, tenant and retention times.
    ages: Vec<(u64, KeyedId, RetentionAges)>,
    /// Log time of setting, log time of lifting, and scope; in order.
    holds: Vec<(u64, u64, LegalHoldFact)>,
}

impl Times {
    /// The rules that a log has copied are those of `history`, and count from its beginning.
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

    /// Returns the time at which a body expires; `u64::MAX` if it never does. Holds that came up to
    /// `late_ns` late count.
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

    /// Returns the first time at which a body exceeds the retention time in force.
    fn aged_ns(&self, leaf: &LeafV1, tenant: KeyedId, class: RetentionClass) -> u64 {
        let mut since_ns = 0;
        let mut ages = RetentionAges::default();
        let ends_ns =
            |since_ns: u64, ages: &RetentionAges| leaf.now_ns.saturating_add(ages.of(class).ns()).max(since_ns);
        for (at_ns, _, new) in self.ages.iter().filter(|(_, whose, _)| *whose == tenant) {
            // The earlier retention times were in force until then.
            if ends_ns(since_ns, &ages) <= *at_ns {
                break;
            }
            since_ns = *at_ns;
            ages = *new;
        }
        ends_ns(since_ns, &ages)
    }
}
