//! `Decide`: the final verdict on an action, `max(policy, status, holds, limits, risk tier)`, at
//! one log position. An approval can lift policy's escalation (see `review`). A score from a
//! caller's model that is blended into the risk (see `scores`) can only restrict the action. All
//! state follows the rules' score alone.
//!
//! Checks in this order:
//! 1. *Term*, for the whole entry: a proposer from another term is ignored. Then the *slot*:
//!    only its owner knows the agent and its requests.
//! 2. *Idempotency*: a retry gets the record of the first execution, even if policy and agent
//!    have changed since. Requests that are too old are refused here too, because a new evaluation
//!    would not help.
//! 3. *Policy*: its revision, and the bundle that decides for the agent. Then the *tenant*. A
//!    proposer with a newer revision may know tenants that this group does not know yet, so the
//!    revision comes first.
//! 4. *Patterns*: the command must know all patterns of limits, holds and homes that are in force.
//! 5. *Agent version*: the evaluation must match the agent's current state. Then the *keys* that
//!    sealed the body.
//! 6. From here on, the action is decided and gets a leaf, whatever the verdict.
//!
//! [`super::judge`] has the checks from 3 on, and the verdict. It changes nothing, so that a dry
//! run can use it too. Here is what a decision changes.

use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::{probe, sometimes};

use super::Ledger;
use super::expire::{SWEPT_PER_DECISION, Timer};
use super::judge::{PendingDecision, hold_target_of, subject_of};
use crate::agent::AgentEntry;
use crate::agent::release::ReleaseApprovals;
use crate::command::{DecideV1, RepeatedDenialsV1};
use crate::outcome::{DecidedV1, OutcomeV1};

impl Ledger {
    pub(super) fn decide(&mut self, decide: &DecideV1) -> OutcomeV1 {
        if !self.owns(decide.actor.slot) {
            return OutcomeV1::SlotElsewhere;
        }
        if let Some(answer) = self.dedup.answer(decide.actor.tenant, &decide.request, self.now_ms()) {
            if probe::planted("replay-charges-twice") && matches!(answer, OutcomeV1::Duplicate { .. }) {
                let judgement = self.quota.judge(&subject_of(decide), &decide.costs, self.now_ns);
                self.quota.settle(judgement, true);
            }
            if !decide.request.is_undated() || !self.is_held(decide) {
                return answer;
            }
        }
        let before = match self.fitting(decide) {
            Ok(agent) => agent,
            Err(unfit) => return unfit.into(),
        };
        let judgement = self.quota.judge(&subject_of(decide), &decide.costs, self.now_ns);
        let ruling = self.judge(self.now_ns, decide, before, judgement);
        // An action that is refused for another reason needs no share.
        if ruling.decided.verdict.is_allowed() {
            if !decide.has_asked {
                self.quota.record_use(&ruling.judgement);
            }
            if let Some(short) = self.lease_shortfall(&ruling.judgement, decide.is_critical) {
                return short;
            }
        }
        self.execute(decide, ruling)
    }

    /// True if a hold stops the action. What looks like a repeat may then be another call
    /// under the same id, and must not be allowed from memory.
    fn is_held(&self, decide: &DecideV1) -> bool {
        let agent = self.agents.get(&decide.actor);
        let mut is_held = agent.is_some_and(|agent| !agent.status_verdict().is_allowed());
        self.holds.matching(hold_target_of(decide), |_, verdict| is_held |= !verdict.is_allowed());
        is_held
    }

    /// Makes a judged action a decision: stores its agent, charges the limits, and opens or uses
    /// its reservation and its approval.
    fn execute(&mut self, decide: &DecideV1, ruling: PendingDecision) -> OutcomeV1 {
        let PendingDecision { decided, agent, judgement, holds, review } = ruling;
        let goes_ahead = decided.verdict.is_allowed();
        self.store_agent(decide, agent, decided.verdict);
        let ahead = match goes_ahead {
            true => self.quota.prefetches_for(&judgement, decide.is_critical),
            false => Vec::new(),
        };
        let quota = self.quota.settle(judgement, goes_ahead);
        if goes_ahead && decide.reserves() {
            self.reserve(decide, holds);
        }
        self.apply_review(decide, review, decided.verdict);
        self.take_keys(decide);
        self.sweep_agents(SWEPT_PER_DECISION);
        OutcomeV1::Decided(DecidedV1 { quota, ahead, ..decided })
    }

    /// Stores the agent as the decision leaves it, with the timer of its hold and the marks
    /// of what it was shown.
    fn store_agent(&mut self, decide: &DecideV1, agent: AgentEntry, verdict: Verdict) {
        let key = decide.actor;
        if !decide.marks.is_empty() {
            sometimes!(true, "an agent was shown content");
            self.origins.learn(self.now_ns, (key, decide.session), &decide.marks, self.next_leaf);
        }
        sometimes!(verdict == Verdict::Terminate, "an agent was terminated");
        let before = self.agents.insert(key, agent);
        if verdict == Verdict::Terminate && before.is_none_or(|before| before.status != AgentStatus::Terminated) {
            let release = self.releases.remove(&key);
            self.releases.insert(key, ReleaseApprovals::of_terminated(release));
        }
        let before = before.and_then(|before| before.hold);
        if before != agent.hold {
            sometimes!(agent.hold.is_some(), "an agent was quarantined by a rule");
            before.into_iter().for_each(|hold| self.disarm(hold.until_ns, Timer::Agent(key)));
            agent.hold.into_iter().for_each(|hold| self.arm(hold.until_ns, Timer::Agent(key)));
        }
    }

    /// Counts repeats of a denial that were answered from memory as further denials of the agent.
    pub(super) fn record_repeats(&mut self, repeats: &RepeatedDenialsV1) -> OutcomeV1 {
        if repeats.count == 0 {
            return OutcomeV1::NoEffect;
        }
        // Repeats from just before a handoff get their leaf, in the log that has their denial.
        if !self.owns(repeats.actor.slot) {
            return OutcomeV1::RepeatsNoted;
        }
        let Some(agent) = self.agents.get_mut(&repeats.actor) else { return OutcomeV1::NoEffect };
        agent.denied = agent.denied.saturating_add(repeats.count);
        OutcomeV1::RepeatsNoted
    }
}
