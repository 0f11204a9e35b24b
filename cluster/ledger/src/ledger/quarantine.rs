//! Automatic quarantine as part of a decision. This module finds the quarantine rule that an action
//! triggers, and builds the hold that the rule places on the agent.
//!
//! The hold already applies to the action that triggered it. A rule can replace an existing hold
//! only with a stronger one, so a rule that keeps matching places its hold only once. Holds are
//! never placed on terminated agents.

use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::settings::quarantine::{HoldEffect, QuarantineRuleFact};

use super::Ledger;
use crate::agent::quarantine::RuleInput;
use crate::agent::risk::Assessment;
use crate::agent::{AgentEntry, AgentHold};
use crate::command::{DecideV1, DetectionV1};
use crate::outcome::RuleNumber;

/// The number and definition of a quarantine rule that an action has triggered.
pub(super) type TriggeredRule = (RuleNumber, QuarantineRuleFact);

impl Ledger {
    /// Returns the rule that the action triggers, unless the agent already has a hold that is at
    /// least as strong. `verdict` is the combined result of all other checks.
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

    /// Builds the hold for a triggered rule. The hold refers to the audit leaf of the current
    /// decision, which is the next leaf to be appended.
    pub(super) fn automatic_hold(&self, now_ns: u64, (rule, fact): TriggeredRule) -> AgentHold {
        let until_ns = if fact.ttl_ns == 0 { 0 } else { now_ns.saturating_add(fact.ttl_ns) };
        AgentHold { effect: fact.effect, until_ns, leaf_index: self.next_leaf, group: None, rule: Some(rule) }
    }
}
