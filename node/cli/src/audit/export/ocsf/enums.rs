//! Maps verdicts, risk scores and entry kinds to the enum values of OCSF 1.9.0.
//!
//! The ids and captions come from the API Activity class at schema.ocsf.io.
//! `docs/reference/audit.md` contains the same tables, so update both together.

use nethical_protocol::api::EntryView;
use nethical_protocol::decision::{ApprovalEvent, Decision, Verdict};

/// The id that means "Other" in every OCSF enum. A value with this id uses Nethical's own term as
/// its caption (display name).
pub const OTHER: u64 = 99;

/// An OCSF enum value: a numeric id and its caption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EnumValue {
    /// The numeric id.
    pub id: u64,
    /// The caption from the schema, or Nethical's own term if the id is [`OTHER`].
    pub caption: &'static str,
}

const fn enum_value(id: u64, caption: &'static str) -> EnumValue {
    EnumValue { id, caption }
}

/// Returns the `severity_id` of an entry. For a decision, the verdict and the risk score each map
/// to a severity, and the higher severity is used. For other entries, the severity depends on the
/// entry's kind.
pub fn severity(entry: &EntryView) -> EnumValue {
    match &entry.decision {
        Some(decision) => decision_severity(decision),
        None => match entry.kind.as_str() {
            "hold-placed" => enum_value(3, "Medium"),
            "denials-repeated" => enum_value(2, "Low"),
            _ => enum_value(1, "Informational"),
        },
    }
}

fn decision_severity(decision: &Decision) -> EnumValue {
    let by_verdict = match decision.verdict {
        Verdict::Allow => enum_value(1, "Informational"),
        Verdict::Restrict => enum_value(2, "Low"),
        Verdict::Escalate | Verdict::Block => enum_value(3, "Medium"),
        Verdict::Terminate => enum_value(4, "High"),
    };
    let by_risk = match decision.risk.score {
        0..500 => enum_value(1, "Informational"),
        500..750 => enum_value(3, "Medium"),
        750.. => enum_value(4, "High"),
    };
    by_verdict.max(by_risk)
}

/// Returns the `is_alert` attribute, which is `true` if the severity is High or above.
pub fn is_alert(decision: &Decision) -> bool {
    decision_severity(decision).id >= 4
}

/// Returns the `risk_level_id` for a risk score from 0 to 1000. The thresholds match Nethical's
/// risk tiers.
pub fn risk_level(score: u16) -> EnumValue {
    match score {
        0 => enum_value(0, "Info"),
        1..250 => enum_value(1, "Low"),
        250..500 => enum_value(2, "Medium"),
        500..750 => enum_value(3, "High"),
        750.. => enum_value(4, "Critical"),
    }
}

/// Returns the `action_id` and `disposition_id` for a verdict.
pub fn verdict_outcome(verdict: Verdict) -> (EnumValue, EnumValue) {
    let allowed = enum_value(1, "Allowed");
    let denied = enum_value(2, "Denied");
    match verdict {
        Verdict::Allow => (allowed, enum_value(1, "Allowed")),
        Verdict::Restrict => (allowed, enum_value(OTHER, "restrict")),
        Verdict::Escalate => (denied, enum_value(OTHER, "escalate")),
        Verdict::Block => (denied, enum_value(2, "Blocked")),
        Verdict::Terminate => (denied, enum_value(24, "Access Revoked")),
    }
}

/// Returns the `action_id` and `disposition_id` for an entry in which a person approved or denied
/// an action. Returns `None` for any other entry.
pub fn approval_outcome(entry: &EntryView) -> Option<(EnumValue, EnumValue)> {
    if entry.kind != "approval-decided" {
        return None;
    }

    let outcome = entry.details.outcome.as_deref()?;
    match ApprovalEvent::from_word(outcome)? {
        ApprovalEvent::Approved | ApprovalEvent::PartlyApproved | ApprovalEvent::Confirmed => {
            Some((enum_value(1, "Allowed"), enum_value(8, "Approved")))
        }
        ApprovalEvent::Denied | ApprovalEvent::Declined => Some((enum_value(2, "Denied"), enum_value(25, "Rejected"))),
        _ => None,
    }
}

/// Returns the `status_id`: Success for `allow` and `restrict`, Failure for `block` and
/// `terminate`, and Other for `escalate`. Entries without a verdict have the status Success.
pub fn status(entry: &EntryView) -> EnumValue {
    match entry.decision.as_ref().map(|decision| decision.verdict) {
        None | Some(Verdict::Allow | Verdict::Restrict) => enum_value(1, "Success"),
        Some(Verdict::Escalate) => enum_value(OTHER, "escalate"),
        Some(Verdict::Block | Verdict::Terminate) => enum_value(2, "Failure"),
    }
}
