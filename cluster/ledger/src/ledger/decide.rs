//! The `Decide` command, which determines the final verdict on an action at one log position. The
//! command contains an *evaluation*: the result of analysing the action and evaluating policy,
//! which the leader computed before it proposed the command.
//!
//! The verdict is the most severe of the verdicts from policy, the agent's status, holds, limits,
//! the risk tier and a failure of the external detector. An approval can override an escalation by
//! policy (see `review`). For a tenant in observe mode, only the status and holds are enforced.
//!
//! The checks run in this order:
//! 1. *Term and slot*: the whole log entry is ignored if it was proposed in a different Raft term.
//!    This partition must also own the agent's hash slot, because only the owner stores the agent
//!    and its requests.
//! 2. *Idempotency*: a retry returns the record of the first execution, even if the policy or the
//!    agent has changed since. Requests that are too old to deduplicate are refused at this step
//!    too. Rejecting them as stale in a later step would only cause a pointless re-evaluation.
//! 3. *Policy and tenant*: the evaluation must have used the active policy revision and the right
//!    policy bundle for the agent, and the tenant must be known. The revision is checked first. If
//!    the proposer has a newer revision, the tenant may exist even though this partition does not
//!    know it yet.
//! 4. *Patterns*: limits, holds and the assignment of agents to homes can use name patterns. The
//!    proposer must have known all active patterns when it built the command.
//! 5. *Versions and keys*: the evaluation must match the current state of the agent and the session, and
//!    the body of the audit record must be encrypted with the current keys.
//! 6. An action that passes these checks is decided and gets an audit leaf, whatever its verdict.
//!
//! [`super::verdict`] implements the checks from step 3 onwards and computes the verdict. It does
//! not modify the state, so dry runs can use it too. This module applies the effects of a decision.

use nethical_protocol::decision::AgentStatus;
use nethical_protocol::{probe, sometimes};

use super::Ledger;
use super::expire::{SWEPT_PER_DECISION, Timer};
use super::verdict::{PendingDecision, hold_target_of, limit_subject_of};
use crate::agent::AgentEntry;
use crate::agent::release_hold::ReleaseApprovals;
use crate::command::{DecideV1, RepeatedDenialsV1};
use crate::outcome::{DecidedV1, OutcomeV1};
use crate::sessions::IdleTimes;

impl Ledger {
    /// Decides an action, with the checks in the order that the module documentation lists.
    pub(super) fn decide(&mut self, decide: &DecideV1) -> OutcomeV1 {
        if !self.owns(decide.actor.slot) {
            sometimes!(true, "an action reached a partition that did not own its slot");
            return OutcomeV1::SlotElsewhere;
        }
        if let Some(dedup_outcome) = self.dedup.check(decide.actor.tenant, &decide.request, self.now_ms()) {
            if probe::planted("replay-charges-twice") && matches!(dedup_outcome, OutcomeV1::Duplicate { .. }) {
                let quota_check = self.quota.check(&limit_subject_of(decide), &decide.costs, self.now_ns);
                self.quota.commit(quota_check, true);
            }
            // An id without a timestamp may belong to a new call, which must not bypass a hold.
            let must_decide_again = decide.request.is_undated() && self.is_held(decide);
            if !must_decide_again {
                return dedup_outcome;
            }
        }

        let agent_entry = match self.validate_evaluation(decide) {
            Ok(agent) => agent,
            Err(rejection) => return rejection.into(),
        };
        let quota_check = self.check_limits(decide, self.now_ns);
        let pending = self.compute_verdict(self.now_ns, decide, agent_entry, quota_check);
        // Leases are requested only for actions that would otherwise be allowed.
        if pending.decided.verdict.is_allowed() {
            // An action that has waited for a lease was already counted on its first attempt.
            if !decide.has_requested_lease {
                self.quota.record_use(&pending.quota_check);
            }
            if let Some(shortfall) = self.lease_shortfall(&pending.quota_check, decide.is_critical) {
                return shortfall;
            }
        }
        self.apply_decision(decide, pending)
    }

    /// Returns `true` if a hold or the agent's status denies the action.
    ///
    /// This is also checked for some retries. If a request id has no timestamp, what looks like a
    /// retry may be a new call that reuses the id. That call must not receive the earlier `allow`
    /// if the agent has since been stopped.
    fn is_held(&self, decide: &DecideV1) -> bool {
        let agent = self.agents.get(&decide.actor);
        let mut is_held = agent.is_some_and(|agent| !agent.status_verdict().is_allowed());
        self.holds.for_each_match(hold_target_of(decide), |_, verdict| is_held |= !verdict.is_allowed());
        is_held || !self.offenders.hold_verdict(decide, self.now_ns).is_allowed()
    }

    /// Applies the effects of a decision: stores the updated agent, charges the limits, creates the
    /// reservation, and creates or uses the approval.
    fn apply_decision(&mut self, decide: &DecideV1, pending: PendingDecision) -> OutcomeV1 {
        let PendingDecision { decided, profiles, quota_check, reserved_units, review } = pending;
        let is_allowed = decided.verdict.is_allowed();
        self.store_agent(decide, profiles.agent);
        if let Some(offender) = profiles.offender {
            self.offenders.put(decide.offender_key(), offender);
        }

        self.quota.track_denials(&quota_check);
        self.quota.make_room_for_leases(&quota_check);
        let prefetches =
            if is_allowed { self.quota.prefetches_for(&quota_check, decide.is_critical) } else { Vec::new() };
        let counted_session = quota_check.counted_session();
        let counters_before = self.quota.buckets.len();
        let quota = self.quota.commit(quota_check, is_allowed);
        let created_counters = self.quota.buckets.len() - counters_before;
        if is_allowed && decide.reserves() {
            self.reserve(decide, reserved_units);
        }

        self.apply_review(decide, review, decided.verdict);
        self.propose_targets(decide, &decided);
        if let Some(session) = counted_session {
            self.sessions.touch(session, decide.user, self.now_ns, IdleTimes(&self.tenants));
        }
        self.store_session(decide, &decided);
        self.record_key_uses(decide);

        // The sweep visits more counters than were just created, so unused ones cannot accumulate.
        self.sweep_counters(SWEPT_PER_DECISION + 2 * created_counters);
        self.sweep_agents(SWEPT_PER_DECISION);
        self.offenders.sweep(self.now_ns, SWEPT_PER_DECISION);
        OutcomeV1::Decided(DecidedV1 { quota, prefetches, ..decided })
    }

    /// Updates the action's session, and keeps the session table within its capacity.
    fn store_session(&mut self, decide: &DecideV1, decided: &DecidedV1) {
        let idle_times = IdleTimes(&self.tenants);
        self.sessions.record(self.now_ns, decide, decided, self.next_leaf, idle_times);
        self.sessions.sweep(self.now_ns, SWEPT_PER_DECISION, idle_times);
    }

    /// Stores the agent's updated entry and updates the expiry timer of its hold.
    fn store_agent(&mut self, decide: &DecideV1, agent: AgentEntry) {
        let key = decide.actor;
        let is_terminated = agent.status == AgentStatus::Terminated;
        sometimes!(is_terminated, "an agent was terminated");
        let previous = self.agents.insert(key, agent);
        let was_terminated = previous.is_some_and(|previous| previous.status == AgentStatus::Terminated);
        if is_terminated && !was_terminated {
            let release = self.releases.remove(&key);
            self.releases.insert(key, ReleaseApprovals::for_terminated_agent(release));
        }

        let previous_hold = previous.and_then(|previous| previous.hold);
        if previous_hold != agent.hold {
            sometimes!(agent.hold.is_some(), "an agent was quarantined by a rule");
            if let Some(hold) = previous_hold {
                self.cancel_timer(hold.until_ns, Timer::Agent(key));
            }
            if let Some(hold) = agent.hold {
                self.set_timer(hold.until_ns, Timer::Agent(key));
            }
        }
    }

    /// Adds repeated denials to the agent's denial count. These are identical requests that the
    /// leader denied from its cache instead of deciding them again.
    pub(super) fn record_repeats(&mut self, repeats: &RepeatedDenialsV1) -> OutcomeV1 {
        if repeats.count == 0 {
            return OutcomeV1::NoEffect;
        }
        // If the agent's hash slot has just moved to another partition, the repeated denials are
        // still recorded in this partition's audit log, because this log contains the original
        // denial.
        if !self.owns(repeats.actor.slot) {
            return OutcomeV1::RepeatsRecorded;
        }
        let Some(agent) = self.agents.get_mut(&repeats.actor) else { return OutcomeV1::NoEffect };
        agent.denied = agent.denied.saturating_add(repeats.count);
        OutcomeV1::RepeatsRecorded
    }
}
