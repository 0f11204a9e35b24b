//! Risk profiles and automatic quarantine as part of a decision. This module finds the quarantine
//! rule that an action triggers, and places the hold on the action's user, session or agent.
//!
//! The hold already applies to the action that triggered it. A rule can replace an existing hold
//! only with a stronger one, so a rule that keeps matching places its hold only once. Holds are
//! never placed on terminated agents.

use nethical_protocol::control::caller::HoldAuthority;
use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::settings::quarantine::{HoldEffect, KeyedQuarantineRule, KeyedQuarantineWhen};

use super::Ledger;
use crate::agent::behaviour::is_aggregate;
use crate::agent::quarantine::RuleInput;
use crate::agent::risk::{Assessment, RiskProfile};
use crate::agent::{AgentEntry, AgentHold, AgentKey};
use crate::command::{DecideV1, DetectionV1, EvaluationV1, Requester};
use crate::hold::verdict_of;
use crate::offenders::Offender;
use crate::outcome::ReasonV1;
use crate::sessions::SessionKey;

/// Copies of the entries in which an action is counted.
#[derive(Clone, Copy)]
pub(super) struct Profiles {
    pub agent: AgentEntry,
    /// The action's user or session, or `None` if a violation counts against the agent.
    pub offender: Option<Offender>,
}

impl Profiles {
    /// Returns the risk profile that applies to the action.
    pub fn risk(&self) -> &RiskProfile {
        self.offender.as_ref().map_or(&self.agent.risk, |offender| &offender.risk)
    }

    /// Counts an action, whose `assessment` is based on [`Profiles::risk`].
    pub fn learn(&mut self, now_ns: u64, assessment: &Assessment) {
        if let Some(offender) = &mut self.offender {
            offender.learn(now_ns, assessment);
        } else {
            self.agent.risk.learn(now_ns, assessment);
            self.agent.quarantine_counters.record_action(assessment);
        }
    }

    /// Counts an action in the score that is displayed for the agent.
    pub fn learn_overall(&mut self, now_ns: u64, evaluation: &EvaluationV1, findings: &[DetectionV1]) {
        let overall = self.agent.overall_risk.assess(now_ns, evaluation, findings);
        self.agent.overall_risk.learn(now_ns, &overall);
    }

    /// Returns the user or session that a rule would hold, or `None` if it would hold the agent.
    fn offender_for(&self, rule: &KeyedQuarantineRule) -> Option<&Offender> {
        match rule.when {
            KeyedQuarantineWhen::Finding { detector, .. } if is_aggregate(detector) => None,
            _ => self.offender.as_ref(),
        }
    }
}

/// A hold that a decision places.
#[derive(Clone, Copy)]
pub(super) struct AutomaticHold {
    pub hold: AgentHold,
    /// [`ReasonV1::AutomaticHold`] for the agent, or [`ReasonV1::OffenderHoldPlaced`].
    pub reason: ReasonV1,
}

impl Ledger {
    /// Returns the state of an action's user or session, or `None` if a violation counts against the
    /// agent.
    pub(super) fn offender(
        &self,
        now_ns: u64,
        session: SessionKey,
        user: KeyedId,
        is_self_reported: bool,
    ) -> Option<Offender> {
        let requester = Requester::new(session.agent, session.id, user);
        let mut offender = self.offenders.get(&requester, is_self_reported, now_ns)?;
        if offender.risk.violations == 0 {
            // Otherwise the first violation in a long session would mean a violation rate of 100 %.
            let entry = self.sessions.get(&session, now_ns, self.idle_times());
            offender.risk.scored_actions = entry.map_or(0, |entry| entry.allowed_actions.into());
        }
        Some(Offender { is_user: !user.is_none(), last_action_ns: now_ns, ..offender })
    }

    /// Returns the hold that the action triggers, unless its target already has a hold that is at
    /// least as strong. `verdict` is the combined result of all other checks.
    pub(super) fn triggered_hold(
        &self,
        now_ns: u64,
        decide: &DecideV1,
        profiles: &Profiles,
        assessment: &Assessment,
        findings: &[DetectionV1],
        verdict: Verdict,
    ) -> Option<AutomaticHold> {
        let Profiles { agent, offender } = profiles;
        // The hold refers to the audit leaf of this decision, which is the next leaf to be appended.
        let permanent =
            AgentHold { effect: HoldEffect::Block, until_ns: 0, leaf_index: self.next_leaf, group: None, rule: None };
        if verdict == Verdict::Terminate {
            // Terminating a user or session is a permanent hold without a rule, which replaces any
            // rule's hold. An agent needs none, because its status changes instead.
            let is_new = offender.as_ref()?.hold.is_none_or(|hold| hold.rule.is_some());
            if !is_new {
                return None;
            }
            return Some(AutomaticHold { hold: permanent, reason: ReasonV1::OffenderHoldPlaced(None) });
        }
        if agent.status == AgentStatus::Terminated {
            return None;
        }

        let input = RuleInput {
            now_ns,
            counters: offender.as_ref().map_or(&agent.quarantine_counters, |offender| &offender.quarantine_counters),
            risk: profiles.risk(),
            assessment,
            affects_risk: verdict.is_allowed() || assessment.is_violation,
            detector_findings: &decide.evaluation.detections,
            behaviour_findings: findings,
        };
        let is_stronger = |rule: &KeyedQuarantineRule| {
            let active = profiles.offender_for(rule).map_or(agent.hold, |offender| offender.hold);
            active.is_none_or(|hold| verdict_of(rule.effect) > verdict_of(hold.effect))
        };
        let (number, rule) = self.quarantine.triggered_rule(decide.actor.tenant, &input, is_stronger)?;

        let until_ns = if rule.ttl_ns == 0 { 0 } else { now_ns.saturating_add(rule.ttl_ns) };
        let reason = match profiles.offender_for(&rule) {
            Some(_) => ReasonV1::OffenderHoldPlaced(Some(number)),
            None => ReasonV1::AutomaticHold(number),
        };
        Some(AutomaticHold {
            hold: AgentHold { effect: rule.effect, until_ns, rule: Some(number), ..permanent },
            reason,
        })
    }

    /// Adds a triggered hold to the entry of its target.
    pub(super) fn place_automatic_hold(&self, key: &AgentKey, profiles: &mut Profiles, triggered: AutomaticHold) {
        if let (Some(offender), ReasonV1::OffenderHoldPlaced(_)) = (&mut profiles.offender, triggered.reason) {
            return offender.set_hold(Some(triggered.hold));
        }
        // Quarantine rules are written by tenants. An automatic hold therefore has only the
        // tenant's authority, and cannot weaken a hold from a cluster-wide administrator.
        profiles.agent.place_hold(self.merged_hold(key, profiles.agent.hold, triggered.hold, HoldAuthority::default()));
    }
}
