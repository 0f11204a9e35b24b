//! Determines the retention class of an audit record's body: routine, notable or administrative.
//! The class determines how long the body is kept. It depends only on the record's leaf, so any
//! reader of the log can recompute it (FORMATS.md, section 3a).
//!
//! The retention period of each class is a tenant setting, which this module does not use.

use nethical_protocol::decision::Verdict;
use nethical_protocol::settings::retention::RetentionClass;

use crate::leaf::{ChargeLeaf, DecisionLeaf, LeafEvent, NoticeLeaf, reason};

/// The risk tier `high`, as encoded in leaves. Decisions with this or a higher tier have the
/// retention class "notable" instead of "routine".
pub const TIER_HIGH: u8 = 2;
/// The bit in a limit's flags that is set if the limit was violated.
const VIOLATED: u8 = 1;

/// Returns the retention class of the event's body, or `None` if this kind of event has no
/// encrypted body.
pub fn retention_class(event: &LeafEvent) -> Option<RetentionClass> {
    match event {
        LeafEvent::Decision(decision) if is_routine(decision) => Some(RetentionClass::Routine),
        LeafEvent::Decision(_) => Some(RetentionClass::Notable),
        LeafEvent::Charge(charge) if charge.source == ChargeLeaf::ADJUSTMENT => Some(RetentionClass::Administrative),
        LeafEvent::Charge(_) => Some(RetentionClass::Routine),
        LeafEvent::HoldPlaced(_)
        | LeafEvent::HoldLifted(_)
        | LeafEvent::ApprovalDecided(_)
        | LeafEvent::TargetsChanged(_) => Some(RetentionClass::Administrative),
        LeafEvent::Notice(NoticeLeaf { kind: NoticeLeaf::REVEALED, .. }) => Some(RetentionClass::Administrative),
        LeafEvent::Control { .. }
        | LeafEvent::EraOpened { .. }
        | LeafEvent::Lost { .. }
        | LeafEvent::ReservationClosed(_)
        | LeafEvent::DenialsRepeated(_)
        | LeafEvent::Notice(_)
        | LeafEvent::SubjectsErased(_) => None,
    }
}

/// Returns `true` if the action was allowed without conditions, had low or normal risk, and
/// violated no limit. Limits in shadow or soft mode never deny an action, but violating one still
/// makes this function return `false`. So does a verdict that observe mode did not enforce.
fn is_routine(decision: &DecisionLeaf) -> bool {
    let is_low_risk_allow =
        decision.verdict == Verdict::Allow as u8 && decision.tier < TIER_HIGH && decision.observed.is_none();
    let is_within_limits = decision.quota.iter().all(|quota| quota.flags & VIOLATED == 0);
    let is_limit_reason = |(kind, _): &(u8, u64)| [reason::QUOTA_EXCEEDED, reason::COST_ABOVE_CAP].contains(kind);
    is_low_risk_allow && is_within_limits && !decision.reasons.iter().any(is_limit_reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leaf::{ErasedLeaf, ObservedLeaf, QuotaLeaf};

    fn class(change: impl FnOnce(&mut DecisionLeaf)) -> RetentionClass {
        let mut decision = DecisionLeaf::default();
        change(&mut decision);
        retention_class(&LeafEvent::Decision(Box::new(decision))).expect("a decision has a body")
    }

    #[test]
    fn only_allowed_low_risk_decisions_within_all_limits_are_routine() {
        let quota = |flags| QuotaLeaf { limit: 1, cap: 2, remaining: 0, reset_ns: 0, flags };
        assert_eq!(class(|_| {}), RetentionClass::Routine);
        assert_eq!(class(|decision| decision.tier = TIER_HIGH - 1), RetentionClass::Routine);
        assert_eq!(class(|decision| decision.quota = vec![quota(0b010)]), RetentionClass::Routine);
        assert_eq!(class(|decision| decision.tier = TIER_HIGH), RetentionClass::Notable);
        assert_eq!(
            class(|decision| decision.quota = vec![quota(0), quota(0b011)]),
            RetentionClass::Notable,
            "in the shadow"
        );
        assert_eq!(class(|decision| decision.reasons = vec![(reason::QUOTA_EXCEEDED, 1)]), RetentionClass::Notable);
        let observed = ObservedLeaf { verdict: 3, ..ObservedLeaf::default() };
        assert_eq!(class(|decision| decision.observed = Some(observed)), RetentionClass::Notable);
        for verdict in &Verdict::ALL[1..] {
            assert_eq!(
                class(|decision| decision.verdict = *verdict as u8),
                RetentionClass::Notable,
                "{}",
                verdict.as_str()
            );
        }
    }

    #[test]
    fn leaves_without_an_encrypted_body_have_no_class() {
        assert_eq!(retention_class(&LeafEvent::Control { from_rev: 1, to_rev: 2 }), None);
        assert_eq!(retention_class(&LeafEvent::SubjectsErased(Vec::<ErasedLeaf>::new())), None);
    }
}
