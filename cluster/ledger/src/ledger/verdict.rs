//! Computes the verdict on an action, the reasons for it and the agent's next state, at a given log
//! time.
//!
//! Nothing in this module modifies the ledger. [`super::decide`] applies the result, whereas a dry
//! run only reports it.

use std::cmp::Reverse;

use nethical_protocol::action::ActionKind;
use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::REASONS_MAX;
use nethical_protocol::sometimes;
use nethical_protocol::tables::Table;

use super::Ledger;
use super::quarantine::Profiles;
use super::review::Review;
use crate::agent::AgentEntry;
use crate::agent::behaviour::{ActionSample, loop_threshold};
use crate::command::DecideV1;
use crate::hold::{HoldTarget, verdict_of};
use crate::outcome::{DecidedV1, OutcomeV1, ReasonV1, RiskTier, Stale};
use crate::quota::LimitSubject;
use crate::quota::check::{QuotaCheck, ReservedUnits};

/// The reason why an evaluated action cannot be decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecideRejection {
    /// The evaluation no longer matches the state and must be repeated.
    Stale(Stale),
    /// This partition has not learned of the tenant yet.
    UnknownTenant,
    /// The tenant has reached its maximum number of agents.
    AgentsFull,
    /// This partition does not currently own the agent's hash slot.
    SlotElsewhere,
}

impl From<DecideRejection> for OutcomeV1 {
    fn from(rejection: DecideRejection) -> Self {
        match rejection {
            DecideRejection::Stale(stale) => Self::Stale(stale),
            DecideRejection::UnknownTenant => Self::UnknownTenant,
            DecideRejection::AgentsFull => Self::AgentsFull,
            DecideRejection::SlotElsewhere => Self::SlotElsewhere,
        }
    }
}

/// A decision that has been computed but not yet applied to the ledger.
pub(super) struct PendingDecision {
    /// The decision. Its `quota` field is still empty, because the state of the limits is known
    /// only after they have been charged.
    pub(super) decided: DecidedV1,
    /// The state of the agent and its user or session after the decision.
    pub(super) profiles: Profiles,
    /// Result of checking the action against its limits.
    pub(super) quota_check: QuotaCheck,
    /// The units that the action would reserve.
    pub(super) reserved_units: Vec<ReservedUnits>,
    /// Result of the approval check, which matters if policy escalated the action.
    pub(super) review: Review,
}

impl Ledger {
    /// Returns the decision that an action would receive at `now_ns` or the current log time,
    /// whichever is later. The ledger must already have processed all expiries that are due by then
    /// ([`Ledger::next_due_ns`]).
    ///
    /// The request id is ignored. A dry run does not request leases. If this partition's lease on a
    /// shared limit is too small, the action is checked against the total usage that the parent
    /// partition last reported.
    ///
    /// # Errors
    /// Returns a [`DecideRejection`] in the same cases in which a real decision would be rejected.
    pub fn dry_run(&self, now_ns: u64, decide: &DecideV1) -> Result<DecidedV1, DecideRejection> {
        if !self.owns(decide.actor.slot) {
            return Err(DecideRejection::SlotElsewhere);
        }
        let now_ns = now_ns.max(self.now_ns);
        let agent = self.validate_evaluation(decide)?;
        let quota_check = self.check_limits(decide, now_ns);
        let mut pending = self.compute_verdict(now_ns, decide, agent, quota_check);
        if pending.decided.verdict.is_allowed() && pending.quota_check.shortfalls().next().is_some() {
            pending = self.compute_verdict(now_ns, decide, agent, pending.quota_check.resolve_from_last_report());
        }
        let PendingDecision { decided, quota_check, .. } = pending;
        let quota = self.quota.preview(quota_check, decided.verdict.is_allowed());
        Ok(DecidedV1 { quota, ..decided })
    }

    /// Checks an action against the limits that count its costs, and against its budget gate.
    pub(super) fn check_limits(&self, decide: &DecideV1, now_ns: u64) -> QuotaCheck {
        let subject = limit_subject_of(decide);
        let mut check = self.quota.check(&subject, &decide.costs, now_ns);
        if let Some(gate) = &decide.billing.gate {
            self.quota.check_gate(&mut check, &subject, gate);
        }
        if decide.is_observed {
            self.quota.allow_overruns(&mut check);
        }
        check
    }

    /// Checks that the evaluation is still valid for the current state, and returns the agent's
    /// entry.
    pub(super) fn validate_evaluation(&self, decide: &DecideV1) -> Result<AgentEntry, DecideRejection> {
        let Some(policy) = self.policy else { return Err(DecideRejection::Stale(Stale::NoPolicy)) };
        if policy.revision != decide.policy_rev {
            sometimes!(true, "the policy changed while an action was evaluated");
            return Err(DecideRejection::Stale(Stale::Policy));
        }
        if !self.tenants.contains_key(&decide.actor.tenant) {
            return Err(DecideRejection::UnknownTenant);
        }
        if decide.patterns_rev < self.patterns_rev {
            sometimes!(true, "patterns or a tenant's bundle changed while an action was evaluated");
            return Err(DecideRejection::Stale(Stale::Patterns));
        }

        let agent = self.agents.get(&decide.actor).copied();
        if agent.is_none() && !self.admits_agent(decide.actor.tenant) {
            return Err(DecideRejection::AgentsFull);
        }
        let agent = agent.unwrap_or_default();
        let agent_version = self.policy_summary(&decide.requester(), decide.is_self_reported).version;
        if agent_version != decide.agent_version {
            sometimes!(true, "the agent changed while its action was evaluated");
            return Err(DecideRejection::Stale(Stale::Agent));
        }
        if self.session(&decide.session_key()).version != decide.session_version {
            return Err(DecideRejection::Stale(Stale::Session));
        }
        self.check_keys(decide).map_err(DecideRejection::Stale)?;
        Ok(agent)
    }

    /// Returns `true` if the tenant may add an agent. This is `false` only if the table is full and
    /// the tenant has a very large number of agents that cannot be evicted.
    fn admits_agent(&self, tenant: KeyedId) -> bool {
        let capacity = Table::Agents.capacity();
        // Eviction starts only once the table exceeds its capacity, and may first visit agents that must stay.
        self.agents.len() <= capacity + capacity / 8 || self.agents.tenants().admits(tenant, 2 * capacity)
    }

    /// Computes the decision for an action whose evaluation is still valid. `quota_check` is the
    /// result of checking the action against its limits.
    pub(super) fn compute_verdict(
        &self,
        now_ns: u64,
        decide: &DecideV1,
        agent: AgentEntry,
        quota_check: QuotaCheck,
    ) -> PendingDecision {
        // Assess the action's behaviour and risk, on copies of the profiles.
        let offender = self.offender(now_ns, decide.session_key(), decide.accountable_user(), decide.is_self_reported);
        let mut profiles = Profiles { agent, offender };
        let mut sample = sample_of(decide);
        if let Some(session) = self.sessions.get(&decide.session_key(), now_ns, self.idle_times()) {
            let mut repeats = session.repeats;
            sample.session_repetition = repeats.score_action(now_ns, sample.content_mac);
            sample.session_labels = session.labels.bits_at(now_ns);
        }
        let findings = profiles.agent.behaviour.score_action(now_ns, &sample);
        let assessment = profiles.risk().assess(now_ns, &decide.evaluation, &findings);

        // Collect the verdict and reason of every check.
        let reserved_units = quota_check.reserved_units();
        let cannot_reserve = decide.reserves() && !self.may_reserve(decide, &reserved_units);
        // Without a user, only the agent's bound applies, because a batch job makes many calls in one session.
        let reserves_for_user = decide.reserves() && !decide.user.is_none();
        let reservations_full =
            cannot_reserve || (reserves_for_user && self.reservations.is_at_limit(&decide.requester()));
        let review = self.review(decide, now_ns);
        let risk = assessment.score;
        let (mut results, review_reason) =
            self.check_results(decide, &profiles.agent, risk, &quota_check, review, reservations_full);
        let offender_verdict = self.offenders.hold_verdict(decide, now_ns);
        if offender_verdict > Verdict::Allow {
            results.push((Reverse(offender_verdict), ReasonV1::OffenderHold));
        }
        // A failure of the external detector is reported even if it does not change the verdict.
        let detector_failure =
            decide.detector_failure.map(|failure| (Reverse(failure.verdict), ReasonV1::DetectorFailed(failure.cause)));
        results.extend(detector_failure);
        results
            .extend(loop_threshold(&findings).map(|calls| (Reverse(Verdict::Restrict), ReasonV1::Repetition(calls))));

        // Quarantine rules come last, because they depend on the verdict of the other checks.
        let mut new_hold =
            self.triggered_hold(now_ns, decide, &profiles, &assessment, &findings, most_severe_verdict(&results));
        // A violation or hold that cannot be stored blocks the action (see `crate::offenders`).
        if offender.is_some() && !self.offenders.has_room(&decide.offender_key()) {
            let unstored_hold =
                new_hold.take_if(|triggered| matches!(triggered.reason, ReasonV1::OffenderHoldPlaced(_)));
            if assessment.is_violation || unstored_hold.is_some() {
                results.push((Reverse(Verdict::Block), ReasonV1::OffendersFull));
            }
        }
        results.extend(new_hold.map(|triggered| (Reverse(verdict_of(triggered.hold.effect)), triggered.reason)));

        // Observe mode reports the strictest result, but places no hold and enforces only some
        // checks.
        let observed = strictest_result(decide, &results);
        if decide.is_observed {
            let cancelled_hold_reason = new_hold.take().map(|triggered| triggered.reason);
            results.retain(|(_, reason)| {
                Some(*reason) != cancelled_hold_reason && is_always_enforced(*reason, decide, review, cannot_reserve)
            });
        }
        let verdict = most_severe_verdict(&results);
        let review_reason = if review.is_reported(verdict) { review_reason } else { None };
        let trailing_reasons: Vec<ReasonV1> =
            detector_failure.map(|(_, reason)| reason).into_iter().chain(review_reason).collect();
        let reasons = top_reasons(results, new_hold.map(|triggered| triggered.reason), &trailing_reasons);

        // Compute the next state of the agent and its user or session.
        count_action(&mut profiles.agent, now_ns, decide, verdict);
        if assessment.affects_risk(decide.kind, verdict) {
            profiles.learn_overall(now_ns, &decide.evaluation, &findings);
            // The false positives of a rule that was only tried out must not restrict anyone later.
            if !decide.is_observed {
                profiles.learn(now_ns, &assessment);
            }
        }
        if let Some(new_hold) = new_hold {
            self.place_automatic_hold(&decide.actor, &mut profiles, new_hold);
        }
        // For a user or session, the new hold has already taken the place of termination.
        if verdict == Verdict::Terminate && profiles.offender.is_none() {
            profiles.agent.terminate();
        }

        let retry_after_ns = if decide.is_observed { 0 } else { quota_check.retry_after_ns() };
        let decided = DecidedV1 {
            verdict,
            reasons,
            observed: observed.filter(|(observed, _)| *observed > verdict),
            status: profiles.agent.status,
            epoch: profiles.agent.epoch,
            risk,
            tier: profiles.risk().tier(),
            risk_components: assessment.components,
            quota: Vec::new(),
            retry_after_ns: crate::version::retry_after_ns(self.version, retry_after_ns),
            control_rev: self.control_rev,
            findings,
            prefetches: Vec::new(),
        };
        PendingDecision { decided, profiles, quota_check, reserved_units, review }
    }

    /// Returns the verdict and reason of every check that did not simply allow the action. The
    /// reason that concerns an approval is returned separately.
    fn check_results(
        &self,
        decide: &DecideV1,
        agent: &AgentEntry,
        risk: u16,
        quota_check: &QuotaCheck,
        review: Review,
        reservations_full: bool,
    ) -> (Vec<CheckResult>, Option<ReasonV1>) {
        let mut results: Vec<CheckResult> = Vec::new();
        let mut add_result = |verdict: Verdict, reason: ReasonV1| {
            if verdict > Verdict::Allow {
                results.push((Reverse(verdict), reason));
            }
        };
        let (policy_verdict, review_reason) = review.verdict(decide);
        add_result(policy_verdict, ReasonV1::Policy(decide.evaluation.verdict.0));
        add_result(agent.status_verdict(), ReasonV1::AgentState(agent.status));
        if let Some(hold) = agent.hold {
            sometimes!(true, "a hold on an agent was enforced");
            add_result(verdict_of(hold.effect), hold.rule.map_or(ReasonV1::AgentHold, ReasonV1::AutomaticHold));
        }
        self.holds.for_each_match(hold_target_of(decide), |id, verdict| {
            sometimes!(true, "a hold on a tenant or the cluster was enforced");
            add_result(verdict, ReasonV1::Hold(id));
        });
        for reason in quota_check.refusals() {
            add_result(Verdict::Block, reason);
        }
        if let Some((limit, fault)) = self.quota.uncountable_limit(&limit_subject_of(decide)) {
            add_result(Verdict::Block, ReasonV1::Uncountable(limit, fault));
        }
        if let Some(limit) = self.quota.unpriced_limit(&limit_subject_of(decide), &decide.costs, decide.kind) {
            add_result(Verdict::Block, ReasonV1::Unpriced(limit));
        }
        if reservations_full {
            add_result(Verdict::Block, ReasonV1::ReservationsFull);
        }
        // The risk score includes the current action, so the action that raises an agent to the
        // elevated tier is itself restricted.
        let tier = RiskTier::of(risk);
        if tier == RiskTier::Elevated {
            add_result(Verdict::Restrict, ReasonV1::RiskTier(tier));
        }
        (results, review_reason)
    }
}

/// Updates the agent's counts and behaviour profile.
fn count_action(agent: &mut AgentEntry, now_ns: u64, decide: &DecideV1, verdict: Verdict) {
    if agent.actions == 0 {
        agent.first_ns = now_ns;
    }
    agent.last_ns = now_ns;
    agent.actions = agent.actions.saturating_add(1);
    agent.denied = agent.denied.saturating_add(u64::from(!verdict.is_allowed()));
    if verdict.is_allowed() {
        agent.behaviour.learn(&sample_of(decide));
    }
}

pub(super) fn hold_target_of(decide: &DecideV1) -> HoldTarget<'_> {
    let DecideV1 { actor, cohort, tool, tool_aliases, session, region_in_cluster, .. } = decide;
    HoldTarget {
        tenant: actor.tenant,
        cohort: *cohort,
        tool: *tool,
        tool_aliases,
        session: *session,
        user: decide.named_user,
        region: *region_in_cluster,
    }
}

/// The verdict and reason of one check. Sorting puts the most severe verdict first.
type CheckResult = (Reverse<Verdict>, ReasonV1);

/// Returns the most severe verdict.
fn most_severe_verdict(results: &[CheckResult]) -> Verdict {
    results.iter().map(|(Reverse(verdict), _)| *verdict).max().unwrap_or(Verdict::Allow)
}

/// Returns the verdict and reasons that would apply without observe mode. Returns `None` if neither
/// the tenant nor a matching rule is in that mode.
fn strictest_result(decide: &DecideV1, results: &[CheckResult]) -> Option<(Verdict, Vec<ReasonV1>)> {
    let observed_rules = decide.evaluation.observed.as_ref();
    if !decide.is_observed && observed_rules.is_none() {
        return None;
    }
    let mut results = results.to_vec();
    if let Some(rules) = observed_rules {
        // The result that includes the observed rules replaces that of the enforced rules.
        results.retain(|(_, reason)| !matches!(reason, ReasonV1::Policy(_)));
        results.push((Reverse(rules.verdict), ReasonV1::Policy(rules.verdict)));
    }
    Some((most_severe_verdict(&results), top_reasons(results, None, &[])))
}

/// Returns `true` if a check applies even to a tenant in observe mode. These are the kill switch, an
/// earlier approval that is pending or denied, a rule that only logs, and a reservation that cannot
/// be stored.
fn is_always_enforced(reason: ReasonV1, decide: &DecideV1, review: Review, cannot_reserve: bool) -> bool {
    match reason {
        ReasonV1::AgentState(_)
        | ReasonV1::AgentHold
        | ReasonV1::Hold(_)
        | ReasonV1::AutomaticHold(_)
        | ReasonV1::OffenderHold => true,
        ReasonV1::Policy(_) if decide.evaluation.only_logs => true,
        ReasonV1::Policy(_) => {
            matches!(review, Review::Pending(_) | Review::Denied(_) | Review::Ended(_) | Review::Expired(_))
        }
        ReasonV1::ReservationsFull => cannot_reserve,
        _ => false,
    }
}

/// Selects the most severe reasons. If this decision places an automatic hold, `new_hold_reason` is
/// the reason for that hold. It is always included, because the audit leaf must record it. The
/// reasons in `trailing_reasons` are always included too, at the end.
fn top_reasons(
    mut results: Vec<CheckResult>,
    new_hold_reason: Option<ReasonV1>,
    trailing_reasons: &[ReasonV1],
) -> Vec<ReasonV1> {
    results.retain(|(_, reason)| !trailing_reasons.contains(reason));
    results.sort_unstable();
    let leading_max = REASONS_MAX - trailing_reasons.len();
    let mut reasons: Vec<ReasonV1> = results.into_iter().take(leading_max).map(|(_, reason)| reason).collect();
    if let Some(new_hold_reason) = new_hold_reason.filter(|new_hold_reason| !reasons.contains(new_hold_reason)) {
        reasons.pop();
        reasons.push(new_hold_reason);
    }
    reasons.extend(trailing_reasons);
    reasons
}

/// Extracts the fields of the action that the agent's behaviour profile uses.
pub(super) fn sample_of(decide: &DecideV1) -> ActionSample {
    ActionSample {
        kind: decide.kind,
        tool: decide.tool,
        resource: decide.resource,
        session_labels: 0,
        session_repetition: None,
        features: decide.evaluation.features,
        content_mac: decide.request.content,
    }
}

pub(super) fn limit_subject_of(decide: &DecideV1) -> LimitSubject<'_> {
    LimitSubject {
        actor: decide.actor,
        session: decide.session,
        cohort: decide.cohort,
        tool: decide.tool,
        tool_aliases: &decide.tool_aliases,
        region: decide.region,
        user: decide.user,
        arguments: &decide.limit_arguments,
        is_observation: decide.kind == ActionKind::Observation,
        is_critical: decide.is_critical,
        has_requested_lease: decide.has_requested_lease,
    }
}
