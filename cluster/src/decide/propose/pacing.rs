//! Decides when the next entry leaves while others are in flight.
//!
//! On a fast link, an entry waits until it is full or the previous ones are done (Nagle's
//! algorithm, RFC 896). That costs little time and saves much work. Between regions it would cost a
//! second round trip, so entries are paced instead: they leave a small fraction of a commit apart.
//!
//! The link is judged by the shortest commit of the last minute or two, as BBR estimates a path's
//! round trip. A saturated machine makes most commits slow, and more entries would make that worse.

use std::time::Duration;

use nethical_protocol::limits::ENTRIES_IN_FLIGHT_MAX;

/// Shortest commit from which a link counts as long. Neighbouring regions are 15 ms apart.
const LONG_COMMIT: Duration = Duration::from_millis(10);
/// Entries that leave during one commit on a long link.
const ENTRIES_PER_COMMIT: u32 = 16;
/// Least time between paced entries, which bounds their number at 500 a second.
const SPACING_MIN: Duration = Duration::from_millis(2);
/// Number of entries in flight up to which a full one leaves at once.
const FULL_IN_FLIGHT_MAX: usize = 4;
/// Length of a period. The shortest commit is that of the current and the previous one.
const PERIOD: Duration = Duration::from_secs(60);

/// What a batcher knows about its link. Times are those of its monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// Shortest commit of the current period, and of the previous one.
    shortest: [Option<Duration>; 2],
    period_began: Duration,
    last_sent: Duration,
}

impl Pacing {
    /// Records that an entry has left.
    pub(super) fn record_sent(&mut self, now: Duration) {
        self.last_sent = now;
    }

    /// Records that an entry which left at `sent` is committed and applied.
    pub(super) fn record_committed(&mut self, sent: Duration, now: Duration) {
        if now.saturating_sub(self.period_began) >= PERIOD {
            self.shortest = [None, self.shortest[0]];
            self.period_began = now;
        }
        let latency = now.saturating_sub(sent);
        self.shortest[0] = Some(self.shortest[0].map_or(latency, |shortest| shortest.min(latency)));
    }

    /// Time until the next entry leaves. `None` if it waits for an entry in flight, or to be full.
    pub(super) fn delay(&self, in_flight: usize, is_full: bool, now: Duration) -> Option<Duration> {
        if in_flight == 0 || is_full && in_flight < FULL_IN_FLIGHT_MAX {
            return Some(Duration::ZERO);
        }
        let commit = *self.shortest.iter().flatten().min()?;
        let spacing = (commit / ENTRIES_PER_COMMIT).max(SPACING_MIN);
        let is_paced = commit >= LONG_COMMIT && in_flight < ENTRIES_IN_FLIGHT_MAX;
        is_paced.then(|| (self.last_sent + spacing).saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn after_commit_of(latency: Duration) -> Pacing {
        let mut pacing = Pacing::default();
        pacing.record_committed(Duration::ZERO, latency);
        pacing
    }

    #[test]
    fn on_a_fast_or_unknown_link_an_entry_waits_to_be_full() {
        for pacing in [Pacing::default(), after_commit_of(ms(2))] {
            assert_eq!(pacing.delay(0, false, ms(500)), Some(Duration::ZERO));
            assert_eq!(pacing.delay(1, false, ms(500)), None);
            assert_eq!(pacing.delay(FULL_IN_FLIGHT_MAX - 1, true, ms(500)), Some(Duration::ZERO));
            assert_eq!(pacing.delay(FULL_IN_FLIGHT_MAX, true, ms(500)), None);
        }
    }

    #[test]
    fn on_a_long_link_an_entry_waits_for_a_sixteenth_of_a_commit_at_most() {
        let mut pacing = after_commit_of(ms(160));
        pacing.record_sent(ms(1_000));
        assert_eq!(pacing.delay(1, false, ms(1_004)), Some(ms(6)));
        assert_eq!(pacing.delay(1, false, ms(1_015)), Some(Duration::ZERO));
        assert_eq!(pacing.delay(ENTRIES_IN_FLIGHT_MAX, true, ms(1_015)), None);
    }

    #[test]
    fn a_thousand_commands_a_second_do_not_queue_at_200_ms() {
        let mut pacing = after_commit_of(ms(200));
        let mut flights = VecDeque::new();
        let mut oldest = None;
        for now in (200..5_000).map(ms) {
            if let Some(sent) = flights.front().copied().filter(|sent| now >= *sent + ms(200)) {
                flights.pop_front();
                pacing.record_committed(sent, now);
            }
            assert!(now - *oldest.get_or_insert(now) < ms(13), "at {now:?}");
            if pacing.delay(flights.len(), false, now) == Some(Duration::ZERO) {
                pacing.record_sent(now);
                flights.push_back(now);
                oldest = None;
            }
            assert!(flights.len() <= ENTRIES_PER_COMMIT as usize);
        }
    }

    #[test]
    fn slow_commits_make_a_link_long_only_after_a_whole_period_without_a_fast_one() {
        let mut pacing = after_commit_of(ms(2));
        for second in 1..=120 {
            let now = Duration::from_secs(second);
            pacing.record_committed(now - ms(80), now);
            assert_eq!(pacing.delay(1, false, now).is_some(), second == 120, "after {second} s");
        }
    }
}
