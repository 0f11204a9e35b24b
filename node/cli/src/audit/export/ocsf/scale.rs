//! Maps verdicts, risk scores and entry kinds to the enum values of OCSF 1.9.0.
//!
//! The ids and captions come from the API Activity class at schema.ocsf.io.
//! `docs/how-to/audit-trail.md` contains the same tables, so update both together.

use nethical_protocol::api::EntryView;
use nethical_protocol::decision::{Decision, Verdict};

/// The id that means "Other" in every OCSF enum. A value with this id uses Nethical's own term as
/// its caption (display name).
pub const OTHER: u64 = 99;

/// An OCSF enum value: a numeric id and its caption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caption {
    /// The numeric id.
    pub id: u64,
    /// The caption from the schema, or Nethical's own term if the id is [`OTHER`].
    pub caption: &'static str,
}

const fn of(id: u64, caption: &'static str) -> Caption {
    Caption { id, caption }
}

/// Returns the `severity_id` of an entry. For a decision, the verdict and the risk score each map
/// to a severity, and the higher severity is used. For other entries, the severity depends on the
/// entry's kind.
pub fn severity(entry: &EntryView) -> Caption {
    match &entry.decision {
        Some(decision) => severity_of(decision),
        None => match entry.kind.as_str() {
            "hold-placed" => of(3, "Medium"),
            "denials-repeated" => of(2, "Low"),
            _ => of(1, "Informational"),
        },
    }
}

fn severity_of(decision: &Decision) -> Caption {
    let by_verdict = match decision.verdict {
        Verdict::Allow => of(1, "Informational"),
        Verdict::Restrict => of(2, "Low"),
        Verdict::Escalate | Verdict::Block => of(3, "Medium"),
        Verdict::Terminate => of(4, "High"),
    };
    let by_risk = match decision.risk.score {
        0..500 => of(1, "Informational"),
        500..750 => of(3, "Medium"),
        750.. => of(4, "High"),
    };
    by_verdict.max(by_risk)
}

/// Returns the `is_alert` attribute, which is `true` if the severity is High or above.
pub fn is_alert(decision: &Decision) -> bool {
    severity_of(decision).id >= 4
}

/// Returns the `risk_level_id` for a risk score from 0 to 1000. The thresholds match Nethical's
/// risk tiers.
pub fn risk_level(score: u16) -> Caption {
    match score {
        0 => of(0, "Info"),
        1..250 => of(1, "Low"),
        250..500 => of(2, "Medium"),
        500..750 => of(3, "High"),
        750.. => of(4, "Critical"),
    }
}

/// Returns the `action_id` and `disposition_id` for a verdict.
pub fn outcome(verdict: Verdict) -> (Caption, Caption) {
    let allowed = of(1, "Allowed");
    let denied = of(2, "Denied");
    match verdict {
        Verdict::Allow => (allowed, of(1, "Allowed")),
        Verdict::Restrict => (allowed, of(OTHER, "restrict")),
        Verdict::Escalate => (denied, of(OTHER, "escalate")),
        Verdict::Block => (denied, of(2, "Blocked")),
        Verdict::Terminate => (denied, of(24, "Access Revoked")),
    }
}

/// Returns the `action_id` and `disposition_id` for an entry in which a person approved or denied
/// an action. Returns `None` for any other entry.
pub fn approval(entry: &EntryView) -> Option<(Caption, Caption)> {
    let approves = entry.body.as_ref().filter(|_| entry.kind == "approval-decided")?.get("approves")?.as_bool()?;
    Some(match approves {
        true => (of(1, "Allowed"), of(8, "Approved")),
        false => (of(2, "Denied"), of(25, "Rejected")),
    })
}

/// Returns the `status_id`: Success for `allow` and `restrict`, Failure for `block` and
/// `terminate`, and Other for `escalate`. Entries without a verdict have the status Success.
pub fn status(entry: &EntryView) -> Caption {
    match entry.decision.as_ref().map(|decision| decision.verdict) {
        None | Some(Verdict::Allow | Verdict::Restrict) => of(1, "Success"),
        Some(Verdict::Escalate) => of(OTHER, "escalate"),
        Some(Verdict::Block | Verdict::Terminate) => of(2, "Failure"),
    }
}
