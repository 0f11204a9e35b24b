//! The items of a request for decisions, and their answers. All listeners use them.

use std::time::Duration;

pub(crate) use nethical_client::request::{Item, Refusal, check, id, refuse};
use nethical_protocol::decision::dry_run::DryRunAnswer;
use nethical_protocol::decision::{ItemAnswer, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::{BATCH_ACTIONS_MAX, DEADLINE_DEFAULT_MS, DEADLINE_MAX_MS};
use nethical_protocol::request::Mode;

/// Shortest deadline.
const DEADLINE_MIN_MS: u64 = 1;

/// Returns the deadline of a request, bounded; the default if `asked_ms` is `None`.
pub fn deadline(asked_ms: Option<u64>) -> Duration {
    Duration::from_millis(asked_ms.unwrap_or(DEADLINE_DEFAULT_MS).clamp(DEADLINE_MIN_MS, DEADLINE_MAX_MS))
}

/// Refuses a request with more items than a batch may have. `what` names them.
pub fn check_count(what: &str, count: usize) -> Result<(), Problem> {
    if count > BATCH_ACTIONS_MAX {
        return Err(Problem::new(Code::TooLarge, format!("{count} {what}; at most {BATCH_ACTIONS_MAX} are accepted")));
    }
    Ok(())
}

/// The answer to one item.
#[derive(Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "nearly all answers are of the larger kind")]
pub enum Answer {
    /// The action was decided, or refused.
    Decided(ItemAnswer),
    /// The action was only judged.
    DryRun(DryRunAnswer),
}

impl Answer {
    /// Returns the answer to an item of this mode that has no verdict.
    pub fn failed(mode: Mode, request_id: String, problem: Problem) -> Self {
        match mode {
            Mode::Enforce => Self::Decided(ItemAnswer { request_id, result: Err(problem) }),
            Mode::DryRun => Self::DryRun(DryRunAnswer { request_id, result: Err(problem) }),
        }
    }

    /// Returns the item's mode, and its verdict or the code of its problem.
    pub fn verdict(&self) -> (Mode, Result<Verdict, Code>) {
        match self {
            Self::Decided(it) => (Mode::Enforce, it.result.as_ref().map(|ok| ok.verdict).map_err(|error| error.code)),
            Self::DryRun(it) => (Mode::DryRun, it.result.as_ref().map(|ok| ok.verdict).map_err(|error| error.code)),
        }
    }

    /// Returns the item's request id, and its problem if it has no verdict.
    pub fn outcome(&self) -> (&str, Option<&Problem>) {
        match self {
            Self::Decided(answer) => (&answer.request_id, answer.result.as_ref().err()),
            Self::DryRun(answer) => (&answer.request_id, answer.result.as_ref().err()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_are_bounded() {
        assert_eq!(deadline(None), Duration::from_millis(DEADLINE_DEFAULT_MS));
        assert_eq!(deadline(Some(0)), Duration::from_millis(DEADLINE_MIN_MS));
        assert_eq!(deadline(Some(u64::MAX)), Duration::from_millis(DEADLINE_MAX_MS));
    }
}
