//! Validates the list lengths and numeric ranges in a leaf. These checks run before encoding and
//! after decoding.

use super::{COSTS_MAX, DETECTIONS_MAX, ERASED_MAX, LeafError, QUOTA_MAX, RULES_MAX};
use crate::leaf::{
    ApprovalLeaf, ChargeLeaf, DecisionFlags, DecisionLeaf, ErasedLeaf, HoldLeaf, NoticeLeaf, ReservationLeaf,
    TargetsLeaf,
};
use nethical_protocol::charge::ChargeEffect;
use nethical_protocol::limits::{REASONS_MAX, TARGETS_PER_ACTION_MAX};

/// Verdicts, statuses and tiers are indexes into their enums, which have 5, 4 and 4 variants.
pub(super) fn check_decision(decision: &DecisionLeaf) -> Result<(), LeafError> {
    check_length("rules", &decision.rules, RULES_MAX)?;
    check_length("detections", &decision.detections, DETECTIONS_MAX)?;
    check_length("reasons", &decision.reasons, REASONS_MAX)?;
    check_length("costs", &decision.costs, COSTS_MAX)?;
    check_length("quota", &decision.quota, QUOTA_MAX)?;
    if let Some(observed) = &decision.observed {
        check_length("observed rules", &observed.rules, RULES_MAX)?;
        check_length("observed reasons", &observed.reasons, REASONS_MAX)?;
        check_range("observed verdict", observed.verdict < 5)?;
    }
    check_range("policy_verdict", decision.policy_verdict < 5)?;
    check_range("verdict", decision.verdict < 5)?;
    check_range("status", decision.status < 4)?;
    check_range("flags", DecisionFlags::all().contains(decision.flags))?;
    check_range("risk", decision.risk <= 1_000)?;
    check_range("tier", decision.tier < 4)?;
    // The mask has one bit for each cost.
    check_range("reserved", u32::from(decision.reserved_mask) >> decision.costs.len() == 0)?;
    // Higher values would encode a fourth mode; see `QuotaLeaf::flags`.
    check_range("quota flags", decision.quota.iter().all(|quota| quota.flags < 6))
}

pub(super) fn check_reservation(reservation: &ReservationLeaf) -> Result<(), LeafError> {
    check_length("costs", &reservation.costs, COSTS_MAX)?;
    check_length("quota", &reservation.quota, QUOTA_MAX)?;
    check_range("end", reservation.outcome <= ReservationLeaf::LATE)?;
    check_range("source", reservation.source == 0 || reservation.cost_source().is_some())?;
    check_range("estimated", reservation.estimated < 2)?;
    check_range("quota flags", reservation.quota.iter().all(|(quota, _)| quota.flags < 6))
}

pub(super) fn check_approval(approval: &ApprovalLeaf) -> Result<(), LeafError> {
    // The events "opened" (0) and "used" (4) are recorded in the leaves of decisions instead.
    check_range("event", matches!(approval.event, 1..=3 | 5..=10))
}

pub(super) fn check_notice(notice: &NoticeLeaf) -> Result<(), LeafError> {
    check_range("kind", notice.kind <= NoticeLeaf::DENIED)
}

pub(super) fn check_charge(charge: &ChargeLeaf) -> Result<(), LeafError> {
    check_length("amounts", &charge.amounts, COSTS_MAX)?;
    check_length("quota", &charge.quota, QUOTA_MAX)?;
    check_range("source", charge.source <= ChargeLeaf::ESTIMATE)?;
    check_range("effect", charge.quota.iter().all(|(_, effect)| usize::from(*effect) < ChargeEffect::ALL.len()))?;
    check_range("quota flags", charge.quota.iter().all(|(quota, _)| quota.flags < 6))
}

pub(super) fn check_targets(leaf: &TargetsLeaf) -> Result<(), LeafError> {
    check_length("targets", &leaf.targets, TARGETS_PER_ACTION_MAX)
}

pub(super) fn check_hold(hold: &HoldLeaf) -> Result<(), LeafError> {
    check_range("effect", hold.effect < 2)?;
    check_range("status", hold.status < 4)
}

pub(super) fn check_erased(erased: &[ErasedLeaf]) -> Result<(), LeafError> {
    if !(1..=ERASED_MAX).contains(&erased.len()) {
        return Err(LeafError::ListLength("erased"));
    }
    check_range("generation", erased.iter().all(|subject| subject.below_generation > 0))
}

fn check_length<T>(name: &'static str, items: &[T], length_max: usize) -> Result<(), LeafError> {
    if items.len() <= length_max { Ok(()) } else { Err(LeafError::ListLength(name)) }
}

fn check_range(name: &'static str, is_valid: bool) -> Result<(), LeafError> {
    if is_valid { Ok(()) } else { Err(LeafError::OutOfRange(name)) }
}
