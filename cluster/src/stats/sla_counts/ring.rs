//! A sliding window, implemented as a ring buffer of equally long time slots. The caller supplies
//! the time.
//!
//! A sample that is older than the newest slot is counted in the newest slot, so the window never
//! moves backwards. A forward jump in time clears each slot at most once.

use std::ops::RangeInclusive;
use std::time::Duration;

use hdrhistogram::{Counter, Histogram};

use nethical_protocol::limits::DEADLINE_MAX_MS;

/// Width of the narrowest histogram bin.
const RESOLUTION_US: u64 = 64;
/// The highest latency that the histogram can record, in microseconds. Higher latencies are clamped
/// to this value.
pub const LATENCY_MAX_US: u64 = (1 << 25) - 1;

// The histogram must cover the slowest possible response, which takes the maximum request deadline
// plus a grace period.
const _: () = assert!(LATENCY_MAX_US > (DEADLINE_MAX_MS + 2_000) * 1_000);

/// Returns an empty latency histogram. Its precision of one significant digit gives 16 bins for
/// each doubling of the latency, and 256 bins in total.
fn histogram<T: Counter>() -> Histogram<T> {
    Histogram::new_with_bounds(RESOLUTION_US, LATENCY_MAX_US, 1).expect("the bounds are constant and valid")
}

/// Returns the non-empty bins, as pairs of the bin's highest latency and its count.
fn bins_of<T: Counter>(histogram: &Histogram<T>) -> impl Iterator<Item = (u64, u64)> {
    histogram.iter_recorded().map(|bin| (bin.value_iterated_to(), bin.count_at_value().as_u64()))
}

/// Response counts and a latency histogram.
#[derive(Debug, Clone, PartialEq)]
pub struct Counts {
    /// Total number of responses: decisions plus failures.
    pub answered: u64,
    /// Number of failures.
    pub failed: u64,
    /// Latencies of the decisions.
    latency_us: Histogram<u64>,
}

impl Default for Counts {
    fn default() -> Self {
        Self { answered: 0, failed: 0, latency_us: histogram() }
    }
}

impl Counts {
    /// Adds the counts of another window or node. Each bin is a pair of a latency in microseconds
    /// and a count.
    pub fn add(&mut self, answered: u64, failed: u64, bins: impl IntoIterator<Item = (u64, u64)>) {
        self.answered = self.answered.saturating_add(answered);
        self.failed = self.failed.saturating_add(failed);
        for (us, count) in bins {
            // Clamp the count, because it may come from a peer and the histogram sums its bins
            // without overflow protection.
            let count = count.min(u64::MAX - self.latency_us.len());
            self.latency_us.saturating_record_n(us, count);
        }
    }

    /// Returns the non-empty bins, in the form that [`Counts::add`] takes.
    pub fn bins(&self) -> impl Iterator<Item = (u64, u64)> {
        bins_of(&self.latency_us)
    }

    /// Returns the latency range in microseconds that contains the percentile (by the nearest-rank
    /// method), or `None` if there were no decisions.
    pub fn percentile_us(&self, percent: u8) -> Option<RangeInclusive<u64>> {
        if self.latency_us.is_empty() {
            return None;
        }
        let highest = self.latency_us.value_at_quantile(f64::from(percent) / 100.0);
        Some(self.latency_us.lowest_equivalent(highest)..=highest)
    }
}

/// One time slot. Its histogram takes one kilobyte, and is allocated when the first decision is
/// recorded in the time slot.
#[derive(Debug, Default)]
struct Slot {
    answered: u64,
    failed: u64,
    latency_us: Option<Box<Histogram<u32>>>,
}

/// A sliding window.
#[derive(Debug)]
pub struct Ring {
    width_s: u64,
    newest: u64,
    slots: Vec<Slot>,
}

impl Ring {
    /// Creates an empty window with `slots` slots of `width_s` seconds each.
    pub fn new(slots: usize, width_s: u64) -> Self {
        Self { width_s, newest: 0, slots: (0..slots).map(|_| Slot::default()).collect() }
    }

    /// Records `decided` decisions with a latency of `us` microseconds, and `failed` failures. No
    /// latency is recorded for failures.
    pub fn note(&mut self, now: Duration, decided: u64, failed: u64, us: u64) {
        self.turn(self.tick(now));
        let position = self.place(self.newest);
        let slot = &mut self.slots[position];
        slot.answered = slot.answered.saturating_add(decided).saturating_add(failed);
        slot.failed = slot.failed.saturating_add(failed);
        if decided > 0 {
            let latency_us = slot.latency_us.get_or_insert_with(|| Box::new(histogram()));
            latency_us.saturating_record_n(us, u32::try_from(decided).unwrap_or(u32::MAX));
        }
    }

    /// Returns the totals of the window that ends at `now`.
    pub fn counts(&self, now: Duration) -> Counts {
        let newest = self.tick(now).max(self.newest);
        let oldest = (newest + 1).saturating_sub(self.slots.len() as u64);
        let mut counts = Counts::default();
        for tick in oldest..=self.newest {
            let slot = &self.slots[self.place(tick)];
            counts.add(slot.answered, slot.failed, slot.latency_us.as_deref().into_iter().flat_map(bins_of));
        }
        counts
    }

    fn tick(&self, now: Duration) -> u64 {
        now.as_secs() / self.width_s
    }

    fn place(&self, tick: u64) -> usize {
        (tick % self.slots.len() as u64) as usize
    }

    /// Advances the window to the time slot numbered `tick`, and clears the time slots that expire
    /// as a result.
    fn turn(&mut self, tick: u64) {
        let passed = tick.saturating_sub(self.newest).min(self.slots.len() as u64);
        for tick in (tick + 1 - passed)..=tick {
            let position = self.place(tick);
            self.slots[position] = Slot::default();
        }
        self.newest = self.newest.max(tick);
    }
}
