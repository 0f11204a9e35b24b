//! A replica's notes on its cold tier: failed attempts with their pauses, and files that need no
//! further check.
//!
//! The notes only save work. They are lost at a restart.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::ids::LogId;

use crate::drop_rule::Stamps;

/// Maximum pause after failures, in rounds.
const BACKOFF_ROUNDS_MAX: u32 = 8;

/// A replica's notes on its cold tier.
#[derive(Default)]
pub struct ColdState {
    /// Locked while files are made, removed or searched for.
    pub alone: tokio::sync::Mutex<()>,
    /// Segments whose last attempt failed.
    failed: Mutex<BTreeMap<u64, Failed>>,
    /// Problems found when files were last read.
    flaws: Mutex<BTreeMap<u64, ColdDefect>>,
    /// Files without bodies that must go.
    pub swept: Stamps,
    /// Segments without bodies to move.
    pub idle: Stamps,
}

/// An attempt.
#[derive(Debug, Clone, Copy)]
pub struct ColdAttempt {
    /// First leaf of the segment.
    pub first: u64,
    /// True for work that only the group's leader does.
    pub is_led: bool,
}

/// Problem with a file.
#[derive(Debug, Clone)]
pub struct ColdDefect {
    /// Description of the problem.
    pub why: String,
    /// Reason why it is not repaired, and advice.
    pub tried: String,
}

struct Failed {
    why: String,
    /// True for work that only the group's leader does.
    is_led: bool,
    /// Pause in rounds.
    rounds: u32,
    /// Monotonic time at which the pause ends.
    until: Duration,
}

impl ColdState {
    /// Segments whose last attempt failed, with the reason.
    pub fn failed(&self) -> Vec<(u64, String)> {
        self.failed.lock().iter().map(|(first, failed)| (*first, failed.why.clone())).collect()
    }

    /// Records the result of an attempt. After failures, a segment pauses for one round, then two,
    /// then four, and at most eight.
    pub fn note(&self, log: LogId, attempt: ColdAttempt, result: &Result<(), String>, now: Duration, every: Duration) {
        let ColdAttempt { first, is_led } = attempt;
        let mut failed = self.failed.lock();
        let Err(why) = result else {
            failed.remove(&first);
            return;
        };
        metrics::counter!(FAILED_TOTAL).increment(1);
        let before = failed.remove(&first);
        if before.as_ref().is_none_or(|before| before.why != *why) {
            tracing::error!(partition = %log.group, first, why, "a segment's bodies could not go to the object store; it is tried again");
        }
        let rounds = before.map_or(1, |before| before.rounds.saturating_mul(2).min(BACKOFF_ROUNDS_MAX));
        failed.insert(first, Failed { why: why.clone(), is_led, rounds, until: now + every * rounds });
    }

    /// Forgets the leader's failures and findings. Called when this replica stops leading; the next
    /// leader collects its own.
    pub fn clear_leader_state(&self) {
        self.failed.lock().retain(|_, failed| !failed.is_led);
        self.flaws.lock().clear();
    }

    /// Problems with files, by their first leaves.
    pub fn flaws(&self) -> Vec<(u64, ColdDefect)> {
        self.flaws.lock().iter().map(|(first, wrong)| (*first, wrong.clone())).collect()
    }

    /// Records the state of a file that was read.
    pub fn record_check(&self, first: u64, found: Result<(), ColdDefect>) {
        let mut flaws = self.flaws.lock();
        match found {
            Ok(()) => flaws.remove(&first),
            Err(wrong) => flaws.insert(first, wrong),
        };
    }

    /// True while a segment pauses after a failed attempt.
    pub fn is_backing_off(&self, first: u64, now: Duration) -> bool {
        self.failed.lock().get(&first).is_some_and(|failed| now < failed.until)
    }
}

/// Number of failed moves to or from the object store since the start.
pub const FAILED_TOTAL: &str = "nethical_audit_cold_failed_total";

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::GroupId;

    use super::*;

    #[test]
    fn a_segment_that_fails_rests_longer_each_time_and_is_forgotten_once_it_does_not() {
        let (state, every) = (ColdState::default(), Duration::from_secs(60));
        let log = LogId { group: GroupId(2), era: 1 };
        let (mut now, seventh) = (Duration::ZERO, ColdAttempt { first: 7, is_led: true });
        for rounds in [1, 2, 4, 8, 8] {
            state.note(log, seventh, &Err("the store is away".to_owned()), now, every);
            assert!(state.is_backing_off(7, now + every * rounds - Duration::from_nanos(1)));
            now += every * rounds;
            assert!(!state.is_backing_off(7, now) && !state.is_backing_off(8, now));
        }
        assert_eq!(state.failed(), [(7, "the store is away".to_owned())]);
        state.note(log, seventh, &Ok(()), now, every);
        assert!(!state.is_backing_off(7, now) && state.failed().is_empty());
        state.note(log, seventh, &Err("again".to_owned()), now, every);
        assert!(!state.is_backing_off(7, now + every), "it starts over");
        state.note(log, ColdAttempt { first: 9, is_led: false }, &Err("other bytes".to_owned()), now, every);
        state.clear_leader_state();
        assert_eq!(state.failed(), [(9, "other bytes".to_owned())], "what a leader tried is the next one's to try");
    }
}
