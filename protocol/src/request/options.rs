//! Parser for a request's `options`. Other modules carry them out.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::call::single_value;
use crate::action::Action;
use crate::error::Problem;
use crate::fields::{JsonFields, unknown, whole};

/// Purpose of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Decide the action.
    #[default]
    Enforce,
    /// Say what a decision would be now, and change nothing ([`crate::decision::dry_run`]).
    DryRun,
}

/// Importance of the action. Critical actions may use the reserved part of a limit.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Priority {
    Normal,
    Critical,
}

/// Detail of the answer about the record's position in the log. The decision id always names the
/// position.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Receipt {
    None,
    Position,
    Proof,
}

/// The caller's options for the decision.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Options {
    mode: Option<String>,
    /// Milliseconds that the caller waits.
    deadline_ms: Option<Box<RawValue>>,
    explain: Option<bool>,
    approval: Option<String>,
    priority: Option<Priority>,
    receipt: Option<Receipt>,
}

impl Options {
    /// Purpose of the request.
    pub(super) fn mode(&self) -> Result<Mode, Problem> {
        match self.mode.as_deref() {
            None | Some("enforce") => Ok(Mode::Enforce),
            Some("dry_run") => Ok(Mode::DryRun),
            Some(other) => Err(unknown("mode", other, "options", &["enforce", "dry_run"])),
        }
    }

    /// Milliseconds that the caller waits.
    pub(super) fn deadline_ms(&self) -> Result<Option<u64>, Problem> {
        self.deadline_ms.as_ref().map(|raw| whole("options.deadline_ms", raw)).transpose()
    }

    /// Sets the options on the action, together with the options of a flat line.
    pub(super) fn onto(self, action: Action, line: &mut JsonFields<'_>) -> Result<Action, Problem> {
        let mut says = |name: &'static str| line.read::<bool>(name).map(Option::unwrap_or_default);
        let explain = says("explain")?;
        let critical = says("critical")?;
        let receipt = says("receipt")?;
        let approval = single_value("approvals", [self.approval, line.read("approval")?])?;
        Ok(Action {
            explain: self.explain.unwrap_or_default() || explain,
            approval: approval.unwrap_or_default(),
            is_critical: self.priority == Some(Priority::Critical) || critical,
            wants_receipt: self.receipt == Some(Receipt::Proof) || receipt,
            ..action
        })
    }
}
