//! Automatic quarantine. Apply checks each action against the rules at the action's own log
//! position.
//!
//! A rule places the same hold as an operator, and it is released the same way. The counts
//! towards rules are reset when a hold begins and when it ends. One cause therefore holds an agent
//! only once. Integers only; no clock.

use std::collections::BTreeMap;

use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::settings::quarantine::{HoldEffect, QuarantineFact, QuarantineRuleFact, QuarantineWhenFact};

use crate::agent::risk::{Assessment, RECENT_MAX, RiskProfile};
use crate::command::DetectionV1;
use crate::outcome::{RiskTier, RuleNumber};

/// Rules in force by tenant. [`KeyedId::NONE`] stands for the cluster.
#[derive(Debug, Clone, Default)]
pub struct QuarantineRules {
    sets: BTreeMap<KeyedId, (ControlRevision, Vec<QuarantineRuleFact>)>,
}

impl QuarantineRules {
    /// Activates a set and replaces the previous one. An empty set removes it.
    pub(crate) fn set(&mut self, revision: ControlRevision, fact: QuarantineFact) {
        match fact.rules.is_empty() {
            true => drop(self.sets.remove(&fact.tenant)),
            false => drop(self.sets.insert(fact.tenant, (revision, fact.rules))),
        }
    }

    /// All sets, by tenant.
    pub fn iter(&self) -> impl Iterator<Item = (ControlRevision, QuarantineFact)> {
        self.sets
            .iter()
            .map(|(tenant, (revision, rules))| (*revision, QuarantineFact { tenant: *tenant, rules: rules.clone() }))
    }

    /// Number of sets in force.
    pub(crate) fn len(&self) -> usize {
        self.sets.len()
    }

    /// Returns the rule that the action triggers: the first blocking one, otherwise the first. The
    /// tenant's rules come before the cluster's.
    pub(crate) fn tripped(&self, tenant: KeyedId, input: &RuleInput<'_>) -> Option<(RuleNumber, QuarantineRuleFact)> {
        if self.sets.is_empty() {
            return None;
        }
        let mut chosen: Option<(RuleNumber, QuarantineRuleFact)> = None;
        for (revision, rules) in [tenant, KeyedId::NONE].iter().filter_map(|scope| self.sets.get(scope)) {
            for (position, rule) in rules.iter().enumerate().filter(|(_, rule)| input.triggers(&rule.when)) {
                let stronger = rule.effect == HoldEffect::Block
                    && chosen.is_none_or(|(_, chosen)| chosen.effect == HoldEffect::Restrict);
                if chosen.is_none() || stronger {
                    chosen = Some((RuleNumber::of(*revision, position), *rule));
                }
            }
        }
        chosen
    }
}

/// Counts of an agent for the rules, in addition to its risk profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RuleCounters {
    /// Consecutive judged actions that left the tier at elevated.
    pub(crate) elevated: u16,
    /// Severities of the violations in [`RiskProfile::recent_ns`]; 0 for those that no longer
    /// count.
    pub(crate) severities: [u16; RECENT_MAX],
}

impl RuleCounters {
    /// Counts a judged action. Refused actions without a violation are not judged.
    pub(crate) fn count(&mut self, assessment: &Assessment) {
        self.elevated = self.elevated_after(assessment);
        if assessment.violates {
            self.severities.copy_within(..RECENT_MAX - 1, 1);
            self.severities[0] = assessment.severity;
        }
    }

    fn elevated_after(&self, assessment: &Assessment) -> u16 {
        match RiskTier::of(assessment.score) {
            RiskTier::Elevated => self.elevated.saturating_add(1),
            RiskTier::Low | RiskTier::Normal | RiskTier::High => 0,
        }
    }
}

/// An action before its verdict, as the rules see it.
pub(crate) struct RuleInput<'a> {
    pub now_ns: u64,
    pub watch: &'a RuleCounters,
    /// The risk profile before this action.
    pub risk: &'a RiskProfile,
    pub assessment: &'a Assessment,
    /// True if the action would go ahead or is a violation.
    pub is_judged: bool,
    pub of_text: &'a [DetectionV1],
    pub of_behaviour: &'a [DetectionV1],
}

impl RuleInput<'_> {
    fn triggers(&self, when: &QuarantineWhenFact) -> bool {
        match *when {
            QuarantineWhenFact::Elevated { actions } => {
                self.is_judged && self.watch.elevated_after(self.assessment) >= actions.max(1)
            }
            QuarantineWhenFact::Violations { count, severity, within_ns } => {
                self.violates(severity) && self.violations(severity, within_ns) >= usize::from(count)
            }
            QuarantineWhenFact::Finding { detector, severity } => {
                let mut found = self.of_text.iter().chain(self.of_behaviour);
                found.any(|found| found.detector == detector && found.severity >= severity)
            }
        }
    }

    fn violates(&self, severity: u16) -> bool {
        self.assessment.violates && self.assessment.severity >= severity
    }

    /// Number of violations of at least this severity within the last `within_ns`, including this
    /// action.
    fn violations(&self, severity: u16, within_ns: u64) -> usize {
        let before = self.risk.recent_ns.iter().zip(&self.watch.severities);
        let counts = |(at_ns, of): &(&u64, &u16)| {
            **of > 0 && **of >= severity && self.now_ns.saturating_sub(**at_ns) < within_ns
        };
        1 + before.filter(counts).count()
    }
}
