//! Builds the audit leaf of a command from the command's outcome.

use nethical_protocol::decision::{LimitMode, Verdict};
use nethical_protocol::sha256::Sha256;

use nethical_audit::leaf::codec::{DETECTIONS_MAX, QUOTA_MAX};
use nethical_audit::leaf::{
    ApprovalLeaf, ChargeLeaf, DecisionFlags, DecisionLeaf, ErasedLeaf, HoldLeaf, LeafEvent, LeafV1, NoticeLeaf,
    ObservedLeaf, QuotaLeaf, RepeatedDenialsLeaf, ReservationLeaf, TargetsLeaf, reason,
};
use nethical_ledger::command::{
    ActorKeys, ChangeTargetsV1, ChargeV1, CommandV1, DecideV1, HeaderV1, HoldCommandV1, RepeatedDenialsV1,
};
use nethical_ledger::delivery::NoticeV1;
use nethical_ledger::ledger::ExpiredKindV1;
use nethical_ledger::outcome::{
    ApprovalResolvedV1, ChargedLimitV1, DecidedV1, OutcomeV1, QuotaV1, ReasonV1, SettledV1,
};
use nethical_ledger::subject::{ErasedV1, SubjectId};
use nethical_protocol::charge::ChargeEffect;
use nethical_protocol::ids::{ControlRevision, KeyedId, LogId};
use nethical_protocol::settings::quarantine::HoldEffect;

/// The position of a leaf in its audit log, and the time at which it was created.
#[derive(Debug, Clone, Copy)]
pub struct LeafPosition {
    /// The audit log that the leaf belongs to.
    pub log: LogId,
    /// Index of the leaf in the audit log.
    pub leaf_index: u64,
    /// Log time, in nanoseconds since the Unix epoch.
    pub now_ns: u64,
    /// Raft term of the entry that created the leaf.
    pub term: u64,
    /// The partition's control revision before the command was applied.
    pub control_before: ControlRevision,
}

/// Builds the leaf for the first execution of a command. Returns `None` for outcomes that are not
/// recorded in the audit log.
pub fn leaf_of(position: LeafPosition, command: &CommandV1, outcome: &OutcomeV1) -> Option<LeafV1> {
    let (event, body_commitment) = match (&command.header, outcome) {
        (HeaderV1::Decide(decide), OutcomeV1::Decided(decided)) => {
            (LeafEvent::Decision(Box::new(decision_leaf(decide, decided))), decide.body_commitment)
        }
        (HeaderV1::ApplyControl(_), OutcomeV1::ControlApplied { revision }) => {
            let event = LeafEvent::Control { from_rev: position.control_before.0, to_rev: revision.0 };
            (event, plain_commitment(&command.body))
        }
        (HeaderV1::PlaceHold(hold_command), OutcomeV1::HoldChanged { status, epoch, missing_approvers }) => {
            let placed = HoldLeaf {
                approver: KeyedId::NONE,
                ..hold_leaf(hold_command, *status as u8, *epoch, *missing_approvers)
            };
            (LeafEvent::HoldPlaced(placed), hold_command.body_commitment)
        }
        (HeaderV1::LiftHold(hold_command), OutcomeV1::HoldChanged { status, epoch, missing_approvers }) => (
            LeafEvent::HoldLifted(hold_leaf(hold_command, *status as u8, *epoch, *missing_approvers)),
            hold_command.body_commitment,
        ),
        (HeaderV1::SettleReservation(_), OutcomeV1::Settled(settled)) => {
            (reservation_event(settled), plain_commitment(&[]))
        }
        (HeaderV1::Charge(charge), OutcomeV1::Charged(limits)) => {
            (charge_event(charge, limits), charge.body_commitment)
        }
        (HeaderV1::RecordRepeats(repeats), OutcomeV1::RepeatsRecorded) => {
            (repeated_denials_event(repeats), plain_commitment(&[]))
        }
        (HeaderV1::CompleteErasures(_), OutcomeV1::Erased(keys)) => (erasure_event(keys), plain_commitment(&[])),
        (HeaderV1::DecideApproval(review), OutcomeV1::Reviewed(resolved)) => {
            (approval_event(resolved), review.body_commitment)
        }
        (HeaderV1::ChangeTargets(change), OutcomeV1::TargetsChanged { until_ns }) => {
            (targets_event(change, *until_ns), change.body_commitment)
        }
        (HeaderV1::RecordNotice(notice), OutcomeV1::NoticeRecorded) => (notice_event(notice), plain_commitment(&[])),
        (HeaderV1::RecordReveal(reveal), OutcomeV1::NoticeRecorded) => {
            (notice_event(&reveal.notice), reveal.body_commitment)
        }
        _ => return None,
    };
    let LeafPosition { log, leaf_index, now_ns, term, .. } = position;
    Some(LeafV1 { group: log.group.0, era: log.era, leaf_index, now_ns, term, body_commitment, event })
}

/// Builds the leaf for an expired reservation or approval.
pub fn expiry_leaf(position: LeafPosition, kind: &ExpiredKindV1) -> LeafV1 {
    let LeafPosition { log, leaf_index, now_ns, term, .. } = position;
    let event = match kind {
        ExpiredKindV1::Reservation(settled) => reservation_event(settled),
        ExpiredKindV1::Approval(resolved) => approval_event(resolved),
    };
    let body_commitment = plain_commitment(&[]);
    LeafV1 { group: log.group.0, era: log.era, leaf_index, now_ns, term, body_commitment, event }
}

/// Builds the first leaf of a new audit log.
pub fn first_leaf(log: LogId) -> LeafV1 {
    let event = LeafEvent::EraOpened { old_size: 0, old_root: [0; 32] };
    let body_commitment = Sha256::digest([]);
    LeafV1 { group: log.group.0, era: log.era, leaf_index: 0, now_ns: 0, term: 0, body_commitment, event }
}

/// Returns the cryptographic commitment to an unencrypted audit body. Such bodies contain no
/// personal data. If there is no body, returns the hash of the empty string.
fn plain_commitment(body: &[u8]) -> [u8; 32] {
    match nethical_audit::body::decode_plaintext(body) {
        Ok((_, commitment)) => commitment,
        Err(_) => Sha256::digest([]),
    }
}

/// Builds the leaf content for a decision from its command and its outcome.
pub fn decision_leaf(decide: &DecideV1, decided: &DecidedV1) -> DecisionLeaf {
    let evaluation = &decide.evaluation;
    let mut leaf = DecisionLeaf {
        request: decide.request.id,
        content_mac: decide.request.content,
        issued_at_ms: decide.request.issued_at_ms,
        is_client_chosen: decide.request.client_chosen,
        slot: decide.actor.slot.0,
        tenant: decide.actor.tenant,
        agent: decide.actor.agent,
        session: decide.session,
        cohort: decide.cohort,
        tool: decide.tool,
        region: decide.region,
        resource: decide.resource,
        action_kind: decide.kind as u8,
        policy_rev: decide.policy_rev.0,
        control_rev: decided.control_rev.0,
        policy_verdict: evaluation.verdict.0 as u8,
        verdict: decided.verdict as u8,
        status: decided.status as u8,
        epoch: decided.epoch,
        flags: decision_flags(decide),
        risk: decided.risk,
        tier: decided.tier as u8,
        risk_components: decided.risk_components,
        retry_after_ns: decided.retry_after_ns,
        reserve_ttl_s: decide.reserve_ttl_s,
        // Bit `i` is set if the cost at index `i` is reserved.
        reserved_mask: decide
            .costs
            .iter()
            .zip(0..16)
            .fold(0, |bits, (cost, bit)| bits | u16::from(cost.is_reserved) << bit),
        rules: evaluation.rules.clone(),
        detections: detections(decide, decided),
        reasons: decided.reasons.iter().map(encode_reason).collect(),
        costs: decide.costs.iter().map(|cost| (cost.unit, cost.amount)).collect(),
        quota: decided.quota.iter().map(quota_leaf).collect(),
        entropy: evaluation.features.entropy,
        user: decide.named_user,
        observed: decided.observed.as_ref().map(|(verdict, reasons)| ObservedLeaf {
            verdict: *verdict as u8,
            rules: evaluation.strictest_rules().to_vec(),
            reasons: reasons.iter().map(encode_reason).collect(),
        }),
    };
    // Obligations, notifications and rate limit headers are derived from the leaf, so it must not list
    // rules or limits as enforced if the tenant is in observe mode.
    if decide.is_observed {
        if evaluation.verdict.0 != Verdict::Allow && leaf.reason_value(reason::POLICY).is_none() {
            leaf.policy_verdict = Verdict::Allow as u8;
            leaf.rules.clear();
        }
        leaf.quota = decided.quota.iter().map(|limit| quota_leaf(&unenforced(limit))).collect();
    }
    leaf
}

/// Returns the state of a limit as if it were in shadow mode instead of being enforced.
fn unenforced(limit: &QuotaV1) -> QuotaV1 {
    QuotaV1 { mode: if limit.mode.is_enforce() { LimitMode::Shadow } else { limit.mode }, ..*limit }
}

fn decision_flags(decide: &DecideV1) -> DecisionFlags {
    let mut flags = DecisionFlags::empty();
    flags.set(DecisionFlags::PRIVILEGED, decide.evaluation.privileged);
    flags.set(DecisionFlags::AUTOMATED, decide.evaluation.automated);
    flags.set(DecisionFlags::CRITICAL, decide.is_critical);
    flags.set(DecisionFlags::GRANTABLE, decide.review.targets.is_some());
    flags
}

/// Returns the findings about the action's text and the agent's behaviour, as (detector number,
/// severity). If there are more than `DETECTIONS_MAX`, the least severe findings are dropped. Among
/// findings of equal severity, the last one is dropped first. This keeps the worst dangers: all
/// danger findings have severity 0, and the worst are listed first.
fn detections(decide: &DecideV1, decided: &DecidedV1) -> Vec<(u8, u16)> {
    let findings = decide.evaluation.detections.iter().chain(&decided.findings);
    let mut findings: Vec<(u8, u16)> = findings.map(|finding| (finding.detector, finding.severity)).collect();
    while findings.len() > DETECTIONS_MAX {
        let least_severe = findings
            .iter()
            .enumerate()
            .rev()
            .min_by_key(|(_, (_, severity))| *severity)
            .map_or(0, |(position, _)| position);
        findings.remove(least_severe);
    }
    findings
}

fn encode_reason(reason: &ReasonV1) -> (u8, u64) {
    match reason {
        ReasonV1::Policy(verdict) => (reason::POLICY, *verdict as u64),
        ReasonV1::AgentState(status) => (reason::AGENT_STATE, *status as u64),
        ReasonV1::AgentHold => (reason::AGENT_HOLD, 0),
        ReasonV1::Hold(id) => (reason::HOLD, id.0),
        ReasonV1::QuotaExceeded(limit) => (reason::QUOTA_EXCEEDED, u64::from(limit.0)),
        ReasonV1::CostAboveCap(limit) => (reason::COST_ABOVE_CAP, u64::from(limit.0)),
        ReasonV1::CountersFull(limit) => (reason::COUNTERS_FULL, u64::from(limit.0)),
        ReasonV1::Uncountable(limit, fault) => (reason::UNCOUNTABLE, ((*fault as u64) << 32) | u64::from(limit.0)),
        ReasonV1::Unpriced(limit) => (reason::UNPRICED, u64::from(limit.0)),
        ReasonV1::RiskTier(tier) => (reason::RISK_TIER, *tier as u64),
        ReasonV1::ReservationsFull => (reason::RESERVATIONS_FULL, 0),
        ReasonV1::ApprovalOpened(until_ns) => (reason::APPROVAL_OPENED, *until_ns),
        ReasonV1::ApprovalsFull => (reason::APPROVALS_FULL, 0),
        ReasonV1::Approved(leaf_index) => (reason::APPROVED, *leaf_index),
        ReasonV1::ApprovalPending(leaf_index) => (reason::APPROVAL_PENDING, *leaf_index),
        ReasonV1::ApprovalDenied(leaf_index) => (reason::APPROVAL_DENIED, *leaf_index),
        ReasonV1::ApprovedTargets => (reason::APPROVED_TARGETS, 0),
        ReasonV1::ApprovalEnded(leaf_index) => (reason::APPROVAL_ENDED, *leaf_index),
        ReasonV1::ApprovalExpired(leaf_index) => (reason::APPROVAL_EXPIRED, *leaf_index),
        ReasonV1::AutomaticHold(rule) => (reason::AUTOMATIC_HOLD, rule.0),
        ReasonV1::OffenderHoldPlaced(rule) => (reason::OFFENDER_HOLD_PLACED, rule.map_or(0, |rule| rule.0)),
        ReasonV1::OffenderHold => (reason::OFFENDER_HOLD, 0),
        ReasonV1::OffendersFull => (reason::OFFENDERS_FULL, 0),
        ReasonV1::DetectorFailed(cause) => (reason::DETECTOR_FAILED, *cause as u64),
        ReasonV1::Repetition(calls) => (reason::REPETITION, u64::from(*calls)),
    }
}

fn quota_leaf(state: &QuotaV1) -> QuotaLeaf {
    // Bit 0 is `violated`, and the higher bits are the limit's mode.
    let flags = u8::from(state.violated) | (state.mode as u8) << 1;
    QuotaLeaf { limit: state.limit.0, cap: state.cap, remaining: state.remaining, reset_ns: state.reset_ns, flags }
}

fn reservation_event(settled: &SettledV1) -> LeafEvent {
    LeafEvent::ReservationClosed(Box::new(ReservationLeaf {
        slot: settled.slot.0,
        tenant: settled.tenant,
        agent: settled.agent,
        user: settled.named_user,
        decision_leaf_index: settled.decision,
        outcome: settled.outcome as u8,
        content_mac: settled.content,
        // 0 stands for no source, so the sources are numbered from 1.
        source: settled.basis.source.map_or(0, |source| source as u8 + 1),
        estimated: u8::from(settled.basis.is_estimated),
        costs: settled.costs.clone(),
        quota: settled.quota.iter().map(|limit| (quota_leaf(&limit.quota), limit.uncharged)).collect(),
    }))
}

/// Builds the leaf content for a charge. Unchanged budgets come first, so that they are still
/// reported if the list is truncated.
fn charge_event(charge: &ChargeV1, limits: &[ChargedLimitV1]) -> LeafEvent {
    let mut limits = limits.to_vec();
    limits.sort_by_key(|limit| limit.effect == ChargeEffect::Applied);
    let source = match (charge.is_adjustment, charge.is_estimated) {
        (true, _) => ChargeLeaf::ADJUSTMENT,
        (false, true) => ChargeLeaf::ESTIMATE,
        (false, false) => 0,
    };
    LeafEvent::Charge(Box::new(ChargeLeaf {
        slot: charge.actor.slot.0,
        tenant: charge.actor.tenant,
        agent: charge.actor.agent,
        user: charge.named_user,
        session: charge.session,
        cohort: charge.cohort,
        tool: charge.tool,
        region: charge.region,
        action_kind: charge.kind as u8,
        source,
        decision_leaf_index: charge.corrects.map_or(0, |corrected| corrected.leaf_index),
        effective_ns: charge.effective_ns.unwrap_or(0),
        amounts: charge.amounts.clone(),
        quota: limits.iter().take(QUOTA_MAX).map(|limit| (quota_leaf(&limit.quota), limit.effect as u8)).collect(),
    }))
}

fn repeated_denials_event(repeats: &RepeatedDenialsV1) -> LeafEvent {
    let RepeatedDenialsV1 {
        actor: ActorKeys { slot, tenant, agent },
        named_user: user,
        decision: decision_leaf_index,
        count,
    } = *repeats;
    LeafEvent::DenialsRepeated(RepeatedDenialsLeaf { slot: slot.0, tenant, agent, decision_leaf_index, count, user })
}

fn notice_event(notice: &NoticeV1) -> LeafEvent {
    let NoticeV1 {
        kind,
        tenant,
        agent: (slot, agent),
        decision: (partition, decision_leaf_index),
        number,
        amounts: (amount, bound),
        ..
    } = *notice;
    LeafEvent::Notice(NoticeLeaf {
        slot: slot.0,
        tenant,
        agent,
        decision_leaf_index,
        partition,
        kind: kind as u8,
        number,
        amount,
        bound,
    })
}

fn erasure_event(keys: &[ErasedV1]) -> LeafEvent {
    LeafEvent::SubjectsErased(keys.iter().map(erased_leaf).collect())
}

fn erased_leaf(key: &ErasedV1) -> ErasedLeaf {
    let SubjectId { tenant, subject } = key.subject;
    ErasedLeaf { tenant, subject, below_generation: key.next_generation }
}

fn approval_event(resolved: &ApprovalResolvedV1) -> LeafEvent {
    LeafEvent::ApprovalDecided(ApprovalLeaf {
        slot: resolved.slot.0,
        tenant: resolved.tenant,
        agent: resolved.agent,
        user: resolved.named_user,
        decision_leaf_index: resolved.decision,
        event: resolved.event as u8,
        digest: resolved.digest,
        approver: resolved.approver,
    })
}

fn targets_event(change: &ChangeTargetsV1, until_ns: u64) -> LeafEvent {
    LeafEvent::TargetsChanged(Box::new(TargetsLeaf {
        slot: change.actor.slot.0,
        tenant: change.actor.tenant,
        agent: change.actor.agent,
        decision_leaf_index: change.decision.leaf_index,
        partition: change.decision.group.0,
        until_ns,
        approver: change.approver,
        user: change.named_user,
        targets: change.targets.ids.clone(),
    }))
}

fn hold_leaf(hold_command: &HoldCommandV1, status: u8, epoch: u64, missing_approvers: u8) -> HoldLeaf {
    HoldLeaf {
        request: hold_command.request.id,
        slot: hold_command.actor.slot.0,
        tenant: hold_command.actor.tenant,
        agent: hold_command.actor.agent,
        effect: u8::from(hold_command.effect == HoldEffect::Restrict),
        ttl_ns: hold_command.ttl_ns,
        status,
        epoch,
        missing_approvers,
        approver: hold_command.approver,
    }
}

#[cfg(test)]
mod tests {
    use nethical_analysis::danger::ESCALATED;
    use nethical_analysis::detect::taxonomy;
    use nethical_analysis::{Danger, Footprint};
    use nethical_ledger::command::EvaluationV1;
    use nethical_ledger::ledger::minimal_decide;
    use nethical_ledger::outcome::RiskTier;
    use nethical_protocol::action::ActionKind;
    use nethical_protocol::decision::{AgentStatus, Verdict};
    use nethical_protocol::ids::Slot;

    use super::*;

    #[test]
    fn the_least_severe_dangers_are_dropped_first() {
        let mut footprint = Footprint::default();
        for danger in Danger::ALL {
            footprint.add_danger_for(danger, "one", "a test");
        }
        let dangers = taxonomy::danger_detections(&footprint).collect();
        let evaluation = EvaluationV1 { detections: dangers, ..EvaluationV1::default() };
        let actor = ActorKeys { slot: Slot(0), tenant: KeyedId::NONE, agent: KeyedId::NONE };
        let decide = minimal_decide(evaluation, ActionKind::ToolCall, actor, [0; 8]);
        let decided = DecidedV1 {
            observed: None,
            verdict: Verdict::Block,
            reasons: vec![],
            status: AgentStatus::Active,
            epoch: 0,
            risk: 0,
            tier: RiskTier::Low,
            risk_components: [0; 5],
            quota: vec![],
            retry_after_ns: 0,
            control_rev: ControlRevision(2),
            findings: vec![],
            prefetches: vec![],
        };

        let recorded = detections(&decide, &decided);
        let retained: Vec<_> = recorded.iter().filter_map(|(number, _)| taxonomy::describe(*number)).collect();
        let is_retained = |danger: Danger| retained.iter().any(|finding| finding.name == danger.name());
        assert_eq!(retained.len(), DETECTIONS_MAX);
        for danger in Danger::ALL.into_iter().filter(|danger| danger.severity() > ESCALATED) {
            assert!(is_retained(danger), "{danger:?}");
        }
        assert!(!is_retained(Danger::TaintedTarget));
    }
}
