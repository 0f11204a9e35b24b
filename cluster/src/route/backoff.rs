//! Decides when routing retries actions that a leader has rejected as `overloaded`.
//!
//! Some rejections only mean that a burst exceeded a short queue. For example, a batch of 100 actions
//! of one session needs two attempts. Under real overload, however, a retry adds load, and a late
//! retry can turn a definite rejection into an unknown outcome.

use std::time::Duration;

use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::error::Code;

/// The longest retry delay with which a leader reports a short queue, such as a session's. A longer
/// delay means that the tenant or the partition is overloaded.
const SHORT_QUEUE_DELAY_MAX: Duration = Duration::from_millis(100);
/// The first pause for a short queue. It doubles with each attempt that completes no action.
const FIRST_PAUSE: Duration = Duration::from_millis(5);

/// Returns the requested retry delay if the result is `overloaded`.
pub(super) fn overload_delay(answer: &ItemAnswer) -> Option<Duration> {
    let problem = answer.result.as_ref().err().filter(|problem| problem.code == Code::Overloaded)?;
    Some(Duration::from_millis(problem.retry_after_ms.unwrap_or(0)))
}

/// An attempt whose remaining actions were all rejected as `overloaded`.
#[derive(Clone, Copy)]
pub(super) struct Rejection {
    /// The longest retry delay that the leader requested.
    pub(super) delay: Duration,
    /// The duration of the attempt.
    pub(super) attempt_duration: Duration,
    /// The time until the deadline.
    pub(super) remaining: Duration,
    /// Whether the attempt completed any other action.
    pub(super) made_progress: bool,
}

/// The retry state of a set of actions.
pub(super) struct OverloadBackoff {
    timeout: Duration,
    short_pause: Duration,
    has_retried_overload: bool,
}

impl OverloadBackoff {
    /// Creates the state for actions that must be decided within `timeout`.
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, short_pause: FIRST_PAUSE, has_retried_overload: false }
    }

    /// Returns the pause before the next attempt, or `None` if the client gets the rejection.
    pub(super) fn next_pause(&mut self, rejection: Rejection) -> Option<Duration> {
        if rejection.made_progress {
            self.short_pause = FIRST_PAUSE;
        }
        let mut pause = self.short_pause;
        self.short_pause = pause.saturating_mul(2);

        // Under real overload, retry only once, after the delay that the leader requested.
        if rejection.delay > SHORT_QUEUE_DELAY_MAX {
            if self.has_retried_overload {
                return None;
            }
            self.has_retried_overload = true;
            pause = rejection.delay;
        }

        // The next attempt needs time to finish. In particular, an action is never retried after it
        // has waited at the leader for half of its time.
        let time_needed = if rejection.made_progress { rejection.attempt_duration * 2 } else { self.timeout / 2 };
        let time_needed = time_needed.max(rejection.attempt_duration * 3 / 2);
        if rejection.remaining.saturating_sub(pause) <= time_needed {
            return None;
        }
        Some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pauses of a request with a timeout of five seconds whose attempts all end alike.
    fn pauses_ms(delay_ms: u64, took_ms: u64, made_progress: bool) -> Vec<u128> {
        let delay = Duration::from_millis(delay_ms);
        let attempt_duration = Duration::from_millis(took_ms);
        let mut left = Duration::from_secs(5);
        let mut backoff = OverloadBackoff::new(left);
        let mut pauses = Vec::new();
        while let Some(pause) =
            backoff.next_pause(Rejection { delay, attempt_duration, remaining: left - attempt_duration, made_progress })
        {
            left -= attempt_duration + pause;
            pauses.push(pause.as_millis());
        }
        pauses
    }

    #[test]
    fn an_action_that_timed_out_in_the_queue_is_not_retried() {
        assert!(pauses_ms(100, 2_490, false).is_empty());
        assert!(pauses_ms(200, 2_490, true).is_empty());
    }

    #[test]
    fn an_overloaded_partition_gets_one_retry_after_the_requested_delay() {
        assert_eq!(pauses_ms(200, 1, false), [200]);
    }

    #[test]
    fn a_short_queue_is_retried_with_backoff_unless_the_batch_makes_progress() {
        assert_eq!(pauses_ms(100, 1, false), [5, 10, 20, 40, 80, 160, 320, 640]);
        assert_eq!(pauses_ms(100, 195, true), [5; 23]);
    }
}
