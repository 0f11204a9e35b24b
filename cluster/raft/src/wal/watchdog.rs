//! Detects a disk that has stopped making batches durable, or does so very slowly.
//!
//! The watchdog has no timer. The writer records when each batch begins and ends, and callers
//! compare these times with the clock. It therefore detects a hung disk only once there is
//! something to write.
//!
//! A disk is *stalled* while a node cannot serve requests with it. It is *slow* if the other nodes
//! should not rely on it. That includes a stall, and lasts until the disk has been fast for a while.
//!
//! A stall does not terminate the process, unlike a failed fsync. No data is in doubt, a restart
//! would block on the same disk, and a stall of shared storage would stop all nodes at once.

use std::time::Duration;

/// The disk is stalled once a batch has taken this long.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// A stall ends with the first batch that takes less than this. The gap to [`STALLED_AFTER`]
/// prevents flapping on a disk whose latency is close to that limit.
const RECOVERED_BELOW: Duration = Duration::from_secs(1);
/// A batch is slow if it takes this long.
const SLOW_BATCH: Duration = Duration::from_millis(500);
/// Minimum time for which a disk counts as slow after its last slow batch. It keeps leadership from
/// returning to a disk that is slow intermittently.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// The progress of the writer. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    /// When the batch that is being written was begun.
    writing_since: Option<Duration>,
    /// Whether the disk was stalled when the last batch ended.
    was_stalled: bool,
    /// Total duration of the slow batches since the last fast one.
    slow_for: Duration,
    /// The earliest time at which the disk stops counting as slow.
    slow_until: Duration,
}

impl Watchdog {
    /// Records that the writer has begun a batch.
    pub(super) fn begin_batch(&mut self, now: Duration) {
        self.writing_since = Some(now);
    }

    /// Records the end of the batch. Returns `true` if the watchdog needs another batch, either to
    /// detect the end of a stall, or to tell a slow disk from a single slow batch.
    pub(super) fn end_batch(&mut self, now: Duration) -> bool {
        let elapsed = self.current_write_duration(now);
        self.writing_since = None;

        let limit = if self.was_stalled { RECOVERED_BELOW } else { STALLED_AFTER };
        self.was_stalled = elapsed >= limit;
        if elapsed < SLOW_BATCH {
            self.slow_for = Duration::ZERO;
            return false;
        }

        self.slow_for += elapsed;
        if self.is_slow(now) {
            self.slow_until = now + STABLE_AFTER;
        }
        let may_be_outlier = self.slow_for < STALLED_AFTER;
        self.was_stalled || may_be_outlier
    }

    /// Returns how long the current batch has taken so far, or zero if the writer is idle.
    pub(super) fn current_write_duration(&self, now: Duration) -> Duration {
        self.writing_since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    /// Returns `true` if the current batch or the last one took too long.
    pub(super) fn is_stalled(&self, now: Duration) -> bool {
        self.was_stalled || self.current_write_duration(now) >= STALLED_AFTER
    }

    /// Returns `true` once consecutive slow batches have taken [`STALLED_AFTER`] in total. The disk then
    /// counts as slow until a batch is fast and [`STABLE_AFTER`] has passed without a slow batch.
    pub(super) fn is_slow(&self, now: Duration) -> bool {
        let pending = Some(self.current_write_duration(now)).filter(|pending| *pending >= SLOW_BATCH);
        now < self.slow_until || self.slow_for + pending.unwrap_or_default() >= STALLED_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_begins_with_a_slow_batch_and_ends_with_a_fast_one() {
        let at = Duration::from_millis;
        let mut watchdog = Watchdog::default();
        watchdog.begin_batch(at(0));
        watchdog.end_batch(at(1_500));
        assert!(!watchdog.is_stalled(at(9_000)), "the writer is idle");

        watchdog.begin_batch(at(10_000));
        assert!(!watchdog.is_stalled(at(11_999)));
        assert!(watchdog.is_stalled(at(12_000)));
        assert!(watchdog.end_batch(at(12_000)));

        watchdog.begin_batch(at(12_000));
        assert!(watchdog.is_stalled(at(12_001)));
        assert!(watchdog.end_batch(at(13_500)));
        assert!(watchdog.is_stalled(at(13_500)), "this latency does not begin a stall, but does not end one either");

        watchdog.begin_batch(at(13_500));
        assert!(!watchdog.end_batch(at(13_510)));
        assert!(!watchdog.is_stalled(at(13_510)));
    }

    /// Runs consecutive batches with these durations. Returns one character for the state after
    /// each: `.` for a healthy disk, `?` if the watchdog needs another batch, and `S` for a slow disk.
    fn states(durations_ms: &[u64]) -> String {
        let mut watchdog = Watchdog::default();
        let mut now = Duration::ZERO;
        let mut states = String::new();
        for duration_ms in durations_ms {
            watchdog.begin_batch(now);
            now += Duration::from_millis(*duration_ms);
            let unsettled = if watchdog.end_batch(now) { '?' } else { '.' };
            states.push(if watchdog.is_slow(now) { 'S' } else { unsettled });
        }
        states
    }

    #[test]
    fn a_disk_is_slow_after_two_seconds_of_consecutive_slow_batches() {
        assert_eq!(states(&[1_800, 1_800]), "?S");
        assert_eq!(states(&[600; 4]), "???S");
        assert_eq!(states(&[1_800, 5, 1_800, 5]), "?.?.");
        assert_eq!(states(&[400; 6]), "......");
    }

    #[test]
    fn a_disk_stays_slow_until_it_has_been_fast_for_ten_seconds() {
        let at = Duration::from_secs;
        let mut watchdog = Watchdog::default();
        let mut write = |from, until| {
            watchdog.begin_batch(at(from));
            watchdog.end_batch(at(until));
            [until + 9, until + 10].map(|second| watchdog.is_slow(at(second)))
        };

        assert_eq!(write(0, 3), [true, true], "no batch has been fast yet");
        assert_eq!(write(3, 3), [true, false]);
        write(8, 9);
        assert_eq!(write(9, 9), [true, false], "one slow batch restarts the period");
    }
}
