//! Decides when to send the next Raft entry.
//!
//! On a low-latency link, an entry waits until it is full or the previous entries are committed
//! (Nagle's algorithm, RFC 896). This adds little latency and saves a lot of work. Between regions,
//! the wait would cost a second round trip, so entries are paced instead: several are sent, evenly
//! spaced, in the time that one commit takes.
//!
//! The link's latency is estimated as the minimum commit latency of the last one to two minutes, in
//! the same way that TCP BBR estimates a round-trip time. With an average, an overloaded host would
//! look like a high-latency link, because most of its commits are slow. Pacing would then send more
//! entries and add to the load.
//!
//! Replicating an entry costs as much as processing several commands. If a commit took longer than the
//! minimum, the nodes are probably busy, and fewer entries would save them work. A small entry then
//! *lingers* for a multiple of that excess time, as with Kafka's `linger.ms`. It lingers less after an entry
//! with few commands, because a few clients send nothing more until they have their responses.

use std::time::Duration;

use nethical_protocol::limits::ENTRIES_IN_FLIGHT_MAX;

/// Commit latency at or above which entries are paced. This is below the latency between
/// neighbouring regions, which is about 15 ms.
const PACING_LATENCY_MIN: Duration = Duration::from_millis(10);
/// Number of entries sent during one commit latency on a high-latency link.
const ENTRIES_PER_COMMIT: u32 = 16;
/// Minimum interval between paced entries, which limits them to 500 per second.
const SPACING_MIN: Duration = Duration::from_millis(2);
/// A full entry is sent immediately if fewer than this many entries are in flight.
const FULL_IN_FLIGHT_MAX: usize = 4;
/// Maximum time that a small entry lingers after the previous commit.
const LINGER_MAX: Duration = Duration::from_millis(12);
/// Maximum time that an entry lingers for each command of the previous entry after the first.
const LINGER_PER_COMMAND_MAX: Duration = Duration::from_millis(1);
/// The multiple of a commit's excess latency for which the next entry lingers.
const LINGER_FACTOR: u32 = 3;
/// Length of a measurement period. The minimum commit latency is taken over the current and the
/// previous period.
const PERIOD: Duration = Duration::from_secs(60);

/// How soon the waiting entry should be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The entry is small, and may wait for more commands.
    Linger,
    /// The entry is sent as soon as no other entry is in flight.
    WhenIdle,
    /// The entry is large enough to be sent while another one is in flight.
    Pipeline,
}

/// A batcher's latency estimate and pacing state. All times come from the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// Minimum commit latency in the current period and in the previous period.
    min_latencies: [Option<Duration>; 2],
    period_started_at: Duration,
    last_sent_at: Duration,
    linger_until: Duration,
}

impl Pacing {
    /// Records that an entry was sent.
    pub(super) fn record_sent(&mut self, now: Duration) {
        self.last_sent_at = now;
    }

    /// Records that the entry sent at time `sent_at`, which had `commands` commands, has been committed and applied.
    pub(super) fn record_committed(&mut self, sent_at: Duration, commands: usize, now: Duration) {
        if now.saturating_sub(self.period_started_at) >= PERIOD {
            self.min_latencies = [None, self.min_latencies[0]];
            self.period_started_at = now;
        }
        let latency = now.saturating_sub(sent_at);
        self.min_latencies[0] = Some(self.min_latencies[0].map_or(latency, |lowest| lowest.min(latency)));

        let excess = latency.saturating_sub(self.minimum_latency().unwrap_or(latency));
        let linger_max = LINGER_MAX.min(LINGER_PER_COMMAND_MAX * commands.saturating_sub(1) as u32);
        self.linger_until = now + linger_max.min(excess * LINGER_FACTOR);
    }

    fn minimum_latency(&self) -> Option<Duration> {
        self.min_latencies.iter().flatten().min().copied()
    }

    /// Returns how long to wait before sending the next entry. `None` means that the entry must
    /// wait until it is full or an entry in flight completes.
    pub(super) fn delay(&self, in_flight: usize, urgency: Urgency, now: Duration) -> Option<Duration> {
        if in_flight == 0 && urgency == Urgency::Linger {
            return Some(self.linger_until.saturating_sub(now));
        }
        let may_pipeline = urgency == Urgency::Pipeline && in_flight < FULL_IN_FLIGHT_MAX;
        if in_flight == 0 || may_pipeline {
            return Some(Duration::ZERO);
        }
        let commit_latency = self.minimum_latency()?;
        let spacing = (commit_latency / ENTRIES_PER_COMMIT).max(SPACING_MIN);
        let is_paced = commit_latency >= PACING_LATENCY_MIN && in_flight < ENTRIES_IN_FLIGHT_MAX;
        if !is_paced {
            return None;
        }
        Some((self.last_sent_at + spacing).saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::Urgency::{Linger, Pipeline, WhenIdle};
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn after_commit_of(latency: Duration) -> Pacing {
        let mut pacing = Pacing::default();
        pacing.record_committed(Duration::ZERO, 1, latency);
        pacing
    }

    #[test]
    fn on_a_fast_or_unknown_link_an_entry_waits_to_be_full() {
        for pacing in [Pacing::default(), after_commit_of(ms(2))] {
            assert_eq!(pacing.delay(0, Linger, ms(500)), Some(Duration::ZERO));
            assert_eq!(pacing.delay(1, Linger, ms(500)), None);
            assert_eq!(pacing.delay(FULL_IN_FLIGHT_MAX - 1, Pipeline, ms(500)), Some(Duration::ZERO));
            assert_eq!(pacing.delay(FULL_IN_FLIGHT_MAX, Pipeline, ms(500)), None);
        }
    }

    #[test]
    fn a_small_entry_lingers_after_a_slow_commit_with_many_commands() {
        let delay = |latency_ms: u64, commands: usize, urgency: Urgency| {
            let mut pacing = after_commit_of(ms(2));
            pacing.record_committed(ms(500 - latency_ms), commands, ms(500));
            pacing.delay(0, urgency, ms(500)).expect("no entry is in flight")
        };
        assert_eq!([2, 5, 300].map(|latency_ms| delay(latency_ms, 30, Linger)), [ms(0), ms(9), LINGER_MAX]);
        assert_eq!([delay(5, 1, Linger), delay(5, 3, Linger), delay(5, 30, WhenIdle)], [ms(0), ms(2), ms(0)]);
    }

    #[test]
    fn on_a_slow_link_an_entry_waits_at_most_a_sixteenth_of_the_commit_latency() {
        let mut pacing = after_commit_of(ms(160));
        pacing.record_sent(ms(1_000));
        assert_eq!(pacing.delay(1, Linger, ms(1_004)), Some(ms(6)));
        assert_eq!(pacing.delay(1, Linger, ms(1_015)), Some(Duration::ZERO));
        assert_eq!(pacing.delay(ENTRIES_IN_FLIGHT_MAX, Pipeline, ms(1_015)), None);
    }

    #[test]
    fn a_thousand_commands_per_second_do_not_queue_at_200_ms_latency() {
        let mut pacing = after_commit_of(ms(200));
        let mut flights = VecDeque::new();
        let mut oldest = None;
        for now in (200..5_000).map(ms) {
            if let Some(sent_at) = flights.front().copied().filter(|sent_at| now >= *sent_at + ms(200)) {
                flights.pop_front();
                pacing.record_committed(sent_at, 1, now);
            }
            assert!(now - *oldest.get_or_insert(now) < ms(13), "at {now:?}");
            if pacing.delay(flights.len(), Linger, now) == Some(Duration::ZERO) {
                pacing.record_sent(now);
                flights.push_back(now);
                oldest = None;
            }
            assert!(flights.len() <= ENTRIES_PER_COMMIT as usize);
        }
    }

    #[test]
    fn pacing_starts_only_after_a_whole_period_without_a_fast_commit() {
        let mut pacing = after_commit_of(ms(2));
        for second in 1..=120 {
            let now = Duration::from_secs(second);
            pacing.record_committed(now - ms(80), 1, now);
            assert_eq!(pacing.delay(1, Linger, now).is_some(), second == 120, "after {second} s");
        }
    }
}
