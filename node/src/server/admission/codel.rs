//! Decides when to shed queued requests, by Controlled Delay (CoDel, RFC 8289) in the form used for
//! server queues (Maurer, "Fail at Scale", ACM Queue 13(8), 2015).
//!
//! CoDel distinguishes a burst, which drains by itself, from a *standing queue*, in which every
//! request has waited longer than [`TARGET`] for a whole [`INTERVAL`]. Only a standing queue sheds
//! requests, and only those that have waited for more than twice the target. The RFC instead raises
//! the drop rate gradually, which relies on senders that slow down after a single drop.

use std::time::Duration;

/// The acceptable queueing delay. It is far above the RFC's 5 ms, because receiving and rejecting a
/// request takes a sizeable part of the CPU time of deciding it, whereas queueing it is free.
const TARGET: Duration = Duration::from_millis(500);
/// How long the delay must stay above the target before requests are shed.
const INTERVAL: Duration = Duration::from_secs(2);

/// The state of CoDel for one queue. All times are monotonic.
#[derive(Debug, Default)]
pub struct CoDel {
    /// The time since which all requests have left the queue with a delay above the target.
    above_since: Option<Duration>,
}

impl CoDel {
    /// Records that a request leaves the queue after waiting for `delay`. Returns `true` if the
    /// request must be shed.
    pub fn sheds(&mut self, delay: Duration, now: Duration) -> bool {
        if delay <= TARGET {
            self.above_since = None;
            return false;
        }

        let since = *self.above_since.get_or_insert(now);
        now.saturating_sub(since) >= INTERVAL && delay > 2 * TARGET
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the times at which requests are shed. Each request is a time and a delay in milliseconds.
    fn shed_at(requests: &[(u64, u64)]) -> Vec<u64> {
        let mut codel = CoDel::default();
        let mut shed = Vec::new();
        for &(now_ms, delay_ms) in requests {
            if codel.sheds(Duration::from_millis(delay_ms), Duration::from_millis(now_ms)) {
                shed.push(now_ms);
            }
        }
        shed
    }

    #[test]
    fn a_burst_or_a_pause_of_the_process_sheds_nothing() {
        assert!(shed_at(&[(0, 0), (600, 600), (2_400, 2_400)]).is_empty());
        assert!(shed_at(&[(0, 0), (9_000, 9_000), (9_001, 9_000), (9_002, 1)]).is_empty());
    }

    #[test]
    fn a_standing_queue_sheds_only_the_requests_that_waited_longest() {
        let requests = [(0, 600), (1_999, 1_500), (2_000, 1_500), (2_001, 1_000), (2_002, 1_001)];
        assert_eq!(shed_at(&requests), [2_000, 2_002]);
    }

    #[test]
    fn one_short_delay_ends_the_shedding() {
        assert_eq!(shed_at(&[(0, 600), (2_000, 1_500), (2_100, 500), (2_200, 1_500), (4_199, 1_500)]), [2_000]);
    }
}
