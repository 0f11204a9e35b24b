//! Automatic quarantine at a decision's position: finds the rule that the action triggers and
//! places its hold.
//!
//! The triggering action is itself judged under the hold. A rule replaces a hold only with a
//! stronger one. A rule that keeps matching therefore holds its agent only once. Terminated agents
//! are never held.

use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::settings::quarantine::{HoldEffect, QuarantineRuleFact};

use super::Ledger;
use crate::agent::quarantine::RuleInput;
use crate::agent::risk::Assessment;
use crate::agent::{AgentEntry, AgentHold};
use crate::command::{DecideV1, DetectionV1};
use crate::outcome::RuleNumber;

/// A triggered rule.
pub(super) type TriggeredRule = (RuleNumber, QuarantineRuleFact);

impl Ledger {
    /// Returns the rule that the action triggers, if its hold is stronger than the one in force.
    /// `verdict` is the result of all other checks.
    pub(super) fn tripped(
        &self,
        now_ns: u64,
        decide: &DecideV1,
        agent: &AgentEntry,
        assessment: &Assessment,
        findings: &[DetectionV1],
        verdict: Verdict,
    ) -> Option<TriggeredRule> {
        let input = RuleInput {
            now_ns,
            watch: &agent.watch,
            risk: &agent.risk,
            assessment,
            is_judged: verdict.is_allowed() || assessment.violates,
            of_text: &decide.evaluation.detections,
            of_behaviour: findings,
        };
        let ends = agent.status == AgentStatus::Terminated || verdict == Verdict::Terminate;
        let tripped = self.quarantine.tripped(decide.actor.tenant, &input).filter(|_| !ends)?;
        let is_stronger = match agent.hold {
            None => true,
            Some(hold) => hold.effect == HoldEffect::Restrict && tripped.1.effect == HoldEffect::Block,
        };
        is_stronger.then_some(tripped)
    }

    /// The rule's hold. The leaf of the decision, which is the next one, records it.
    pub(super) fn automatic_hold(&self, now_ns: u64, (rule, fact): TriggeredRule) -> AgentHold {
        let until_ns = if fact.ttl_ns == 0 { 0 } else { now_ns.saturating_add(fact.ttl_ns) };
        AgentHold { effect: fact.effect, until_ns, leaf_index: self.next_leaf, group: None, rule: Some(rule) }
    }
}
