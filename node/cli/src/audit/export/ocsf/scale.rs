//! Maps verdicts, risks and kinds to the scales of OCSF 1.9.0.
//!
//! Numbers and captions are those of the class API Activity at schema.ocsf.io. `docs/how-to/audit-trail.md` has
//! the same tables: change both together.

use nethical_protocol::api::EntryView;
use nethical_protocol::decision::{Decision, Verdict};

/// `99` means "other" on every scale. The caption then holds our own word.
pub const OTHER: u64 = 99;

/// A number of a scale, with its caption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caption {
    /// The number on the scale.
    pub id: u64,
    /// The schema's caption, or our own word if the number is [`OTHER`].
    pub caption: &'static str,
}

const fn of(id: u64, caption: &'static str) -> Caption {
    Caption { id, caption }
}

/// Returns `severity_id`: the higher severity of verdict and risk, or that of the kind if the entry
/// is not a decision.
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

/// Returns `is_alert`: true from severity High on.
pub fn is_alert(decision: &Decision) -> bool {
    severity_of(decision).id >= 4
}

/// Returns `risk_level_id` of a risk of 0..=1000, by the bounds of our risk tiers.
pub fn risk_level(score: u16) -> Caption {
    match score {
        0 => of(0, "Info"),
        1..250 => of(1, "Low"),
        250..500 => of(2, "Medium"),
        500..750 => of(3, "High"),
        750.. => of(4, "Critical"),
    }
}

/// Returns `action_id` and `disposition_id` of a verdict.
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

/// Returns `action_id` and `disposition_id` of a person's decision on an approval; `None` for any
/// other entry.
pub fn approval(entry: &EntryView) -> Option<(Caption, Caption)> {
    let approves = entry.body.as_ref().filter(|_| entry.kind == "approval-decided")?.get("approves")?.as_bool()?;
    Some(match approves {
        true => (of(1, "Allowed"), of(8, "Approved")),
        false => (of(2, "Denied"), of(25, "Rejected")),
    })
}

/// Returns `status_id`: success for allow and restrict, failure for block and terminate. Entries
/// without a verdict are successes.
pub fn status(entry: &EntryView) -> Caption {
    match entry.decision.as_ref().map(|decision| decision.verdict) {
        None | Some(Verdict::Allow | Verdict::Restrict) => of(1, "Success"),
        Some(Verdict::Escalate) => of(OTHER, "escalate"),
        Some(Verdict::Block | Verdict::Terminate) => of(2, "Failure"),
    }
}
