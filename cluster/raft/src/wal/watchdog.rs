//! Detects a disk that has stopped making batches durable, or does so very slowly.
//!
//! The watchdog has no timer. The writer records when each batch begins and ends, and callers
//! compare these times with the clock. It therefore detects a hung disk only once there is
//! something to write.
//!
//! A stall does not terminate the process, unlike a failed fsync. No data is in doubt, a restart
//! would block on the same disk, and a stall of shared storage would stop all nodes at once.

use std::time::Duration;

/// The disk is stalled once a batch has taken this long.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// A stall ends with the first batch that takes less than this. The gap to [`STALLED_AFTER`]
/// prevents flapping on a disk whose latency is close to that limit.
const RECOVERED_BELOW: Duration = Duration::from_secs(1);

/// The progress of the writer. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    /// When the batch that is being written was begun.
    writing_since: Option<Duration>,
    /// Whether the disk was stalled when the last batch ended.
    was_stalled: bool,
}

impl Watchdog {
    /// Records that the writer has begun a batch.
    pub(super) fn begin(&mut self, now: Duration) {
        self.writing_since = Some(now);
    }

    /// Records the end of the batch, and returns `true` if the disk still counts as stalled.
    pub(super) fn end(&mut self, now: Duration) -> bool {
        let limit = if self.was_stalled { RECOVERED_BELOW } else { STALLED_AFTER };
        self.was_stalled = self.writing_for(now) >= limit;
        self.writing_since = None;
        self.was_stalled
    }

    /// Returns how long the current batch has taken so far, or zero if the writer is idle.
    pub(super) fn writing_for(&self, now: Duration) -> Duration {
        self.writing_since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    /// Returns `true` if the current batch or the last one took too long.
    pub(super) fn is_stalled(&self, now: Duration) -> bool {
        self.was_stalled || self.writing_for(now) >= STALLED_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_begins_with_a_slow_batch_and_ends_with_a_fast_one() {
        let at = Duration::from_millis;
        let mut watchdog = Watchdog::default();
        watchdog.begin(at(0));
        assert!(!watchdog.end(at(1_500)));
        assert!(!watchdog.is_stalled(at(9_000)), "the writer is idle");

        watchdog.begin(at(10_000));
        assert!(!watchdog.is_stalled(at(11_999)));
        assert!(watchdog.is_stalled(at(12_000)));
        assert!(watchdog.end(at(12_000)));

        watchdog.begin(at(12_000));
        assert!(watchdog.is_stalled(at(12_001)));
        assert!(watchdog.end(at(13_500)), "this latency does not begin a stall, but does not end one either");

        watchdog.begin(at(13_500));
        assert!(!watchdog.end(at(13_510)));
        assert!(!watchdog.is_stalled(at(13_510)));
    }
}
