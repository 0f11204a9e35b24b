//! Simulated time, based on Tokio's paused clock, which advances to the next timer whenever all
//! tasks are idle.
//!
//! Each run has one reference clock, whose time is called *true time*. A machine's clock may be
//! offset from true time, and it may jump or drift. The machine's timers follow the machine's
//! clock.

#![allow(clippy::disallowed_methods, reason = "this file is the seam to the simulated clock")]

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use nethical_env::Clock;

/// Wall-clock time at which every run starts: 2026-01-01T00:00:00Z. This is the start of a UTC day,
/// so a daily budget has only one window during a run.
pub const EPOCH_NS: u64 = 1_767_225_600_000_000_000;

const MILLION: i128 = 1_000_000;

thread_local! {
    /// Maps the clock of the current node's Tokio runtime to the clock of the run's main runtime.
    /// It is `None` while the thread is not inside a node's own runtime.
    static ALIGNED: Cell<Option<Aligned>> = const { Cell::new(None) };
}

/// The readings of two runtimes' clocks at the same moment. The clocks start at different values,
/// so these readings are needed to convert times from one clock to the other.
#[derive(Clone, Copy)]
pub struct Aligned {
    /// The moment on the clock of a node's runtime.
    pub here: Instant,
    /// The moment on the clock of the run's main runtime.
    pub there: Instant,
}

impl Aligned {
    /// Runs `work` with this clock mapping installed on the current thread.
    pub fn during<T>(self, work: impl FnOnce() -> T) -> T {
        let before = ALIGNED.replace(Some(self));
        let done = work();
        ALIGNED.set(before);
        done
    }

    /// Converts an instant of the main runtime to the clock of the node's runtime. The result is
    /// never earlier than `self.here`.
    pub fn of(self, there: Instant) -> Instant {
        self.here + there.saturating_duration_since(self.there)
    }
}

/// Returns the current time on the clock of the run's main runtime.
pub fn now() -> Instant {
    match ALIGNED.get() {
        None => Instant::now(),
        Some(Aligned { here, there }) => there + (Instant::now() - here),
    }
}

/// A simulated clock. It must be created inside a runtime with a paused clock. Clones share the
/// same state.
#[derive(Clone)]
pub struct SimClock {
    start: Instant,
    skew: Option<Arc<Mutex<Skew>>>,
}

/// The state of a machine's clock at its last jump or rate change, and its drift since then.
struct Skew {
    since: Duration,
    monotonic: Duration,
    wall_ns: u64,
    ppm: i64,
}

impl Skew {
    /// Returns the time that has elapsed on the machine's clock since its last jump or rate change.
    /// The subtraction saturates because a node's own runtime may be one tick behind the time of
    /// that change.
    fn counted(&self, real: Duration) -> Duration {
        scaled(real.saturating_sub(self.since), MILLION + i128::from(self.ppm), MILLION)
    }

    /// Adds the elapsed time to the stored readings, so that a new drift rate applies only from now
    /// on.
    fn settle(&mut self, real: Duration) {
        let passed = self.counted(real);
        self.monotonic += passed;
        self.wall_ns += passed.as_nanos() as u64;
        self.since = self.since.max(real);
    }
}

fn scaled(span: Duration, times: i128, over: i128) -> Duration {
    Duration::from_nanos((span.as_nanos() as i128 * times / over) as u64)
}

impl SimClock {
    /// Creates the run's reference clock, which shows true time.
    pub fn begin() -> Self {
        Self { start: Instant::now(), skew: None }
    }

    /// Creates a machine clock whose wall time differs from true time by `off_ms` milliseconds.
    pub fn machine(&self, off_ms: i64) -> Self {
        let wall_ns = (EPOCH_NS + self.real().as_nanos() as u64).saturating_add_signed(off_ms * 1_000_000);
        let skew = Skew { since: self.real(), monotonic: self.real(), wall_ns, ppm: 0 };
        Self { start: self.start, skew: Some(Arc::new(Mutex::new(skew))) }
    }

    /// Moves the wall clock by `by_ms` milliseconds. Monotonic time is not affected.
    pub fn jump(&self, by_ms: i64) {
        if let Some(skew) = &self.skew {
            let mut skew = skew.lock();
            skew.settle(self.real());
            skew.wall_ns = skew.wall_ns.saturating_add_signed(by_ms * 1_000_000);
        }
    }

    /// Makes the clock drift by `ppm` parts per million from now on. A positive value makes it run
    /// fast.
    pub fn drift(&self, ppm: i64) {
        if let Some(skew) = &self.skew {
            let mut skew = skew.lock();
            skew.settle(self.real());
            skew.ppm = ppm;
        }
    }

    /// Returns the true time since the start of the run, regardless of this clock's offset and
    /// drift.
    pub fn real(&self) -> Duration {
        now() - self.start
    }

    /// Converts a time since the start of the run to an instant of the current runtime.
    pub fn instant(&self, at: Duration) -> Instant {
        let there = self.start + at;
        ALIGNED.get().map_or(there, |aligned| aligned.of(there))
    }

    /// Waits until the true time `at`, measured from the start of the run.
    pub async fn reach(&self, at: Duration) {
        tokio::time::sleep_until(self.instant(at)).await;
    }
}

impl Clock for SimClock {
    fn now(&self) -> Duration {
        let real = self.real();
        match &self.skew {
            None => real,
            Some(skew) => {
                let skew = skew.lock();
                skew.monotonic + skew.counted(real)
            }
        }
    }

    fn wall_ns(&self) -> u64 {
        let real = self.real();
        match &self.skew {
            None => EPOCH_NS + real.as_nanos() as u64,
            Some(skew) => {
                let skew = skew.lock();
                skew.wall_ns + skew.counted(real).as_nanos() as u64
            }
        }
    }

    fn sleep(&self, wait: Duration) -> BoxFuture<'static, ()> {
        let ppm = self.skew.as_ref().map_or(0, |skew| skew.lock().ppm);
        tokio::time::sleep(scaled(wait, MILLION, MILLION + i128::from(ppm))).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn offsets_and_jumps_affect_wall_time_but_not_monotonic_time() {
        let clock = SimClock::begin();
        let late = clock.machine(-30);
        clock.sleep(Duration::from_secs(3_600)).await;
        assert_eq!(clock.now(), late.now());
        assert_eq!(clock.wall_ns() - late.wall_ns(), 30_000_000);
        assert_eq!(clock.wall_ns(), EPOCH_NS + 3_600_000_000_000);
        late.jump(5_000);
        assert_eq!(late.wall_ns() - clock.wall_ns(), 4_970_000_000);
        assert_eq!(clock.now(), late.now());
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_clock_measures_more_time_and_fires_timers_earlier() {
        let clock = SimClock::begin();
        let fast = clock.machine(0);
        fast.drift(250_000);
        let begun = clock.real();
        let counted = fast.now();
        fast.sleep(Duration::from_secs(10)).await;
        assert_eq!(clock.real() - begun, Duration::from_secs(8));
        assert_eq!(fast.now() - counted, Duration::from_secs(10));
        assert_eq!(fast.wall_ns() - clock.wall_ns(), 2_000_000_000);
        fast.drift(0);
        clock.sleep(Duration::from_secs(1)).await;
        assert_eq!(fast.now() - counted, Duration::from_secs(11), "nothing is counted twice when the rate changes");
    }
}
