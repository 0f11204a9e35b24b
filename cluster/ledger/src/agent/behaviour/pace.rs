//! Detection of bursts and acceleration. Compares the actions in ten-second windows with the usual
//! number in active windows.
//!
//! Denied actions count for the current pace, but only actions that went ahead count as usual. A
//! burst is reported once, and again each time that it has doubled.

use super::stats::{Ewma, OCTAVE, log2};
use super::{EXTREME, MEDIUM_SEVERITY};

const WINDOW_NS: u64 = 10_000_000_000;
/// Windows learned before the first finding.
const LEARNING: u16 = 20;
const WEIGHT: u16 = 64;
/// Fewest actions in a window that can be a burst.
const BURST_MIN: u32 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct RateProfile {
    /// Number of the current window since 1970.
    window: u64,
    /// Actions in the current window and the two before it.
    seen: [u32; 3],
    /// Actions of the current window that went ahead.
    learned: u32,
    /// Number of actions at the last report of a burst in this window; 0 for none.
    reported: u32,
    /// True if acceleration was reported in this window.
    growth_reported: bool,
    /// Statistics of active windows: log2(1 + actions).
    usual: Ewma,
}

impl RateProfile {
    pub fn judge(&mut self, now_ns: u64) -> Option<u16> {
        self.roll_over(now_ns / WINDOW_NS);
        self.seen[0] = self.seen[0].saturating_add(1);
        let above = self.above()?;
        let is_reported = self.reported > 0 && self.seen[0] / 2 < self.reported;
        if is_reported || above < self.usual.deviation().saturating_mul(4).max(2 * OCTAVE) {
            return None;
        }
        self.reported = self.seen[0];
        Some(if above >= 4 * OCTAVE { EXTREME } else { MEDIUM_SEVERITY })
    }

    /// Checks for acceleration. Call it after [`RateProfile::judge`].
    pub fn check_growth(&mut self) -> Option<u16> {
        let above = self.above()?;
        let [now, before, earlier] = self.seen.map(u64::from);
        let doubled_twice = earlier > 0 && before > 2 * earlier && now > 2 * before;
        let unusual = above >= self.usual.deviation().saturating_mul(2).max(OCTAVE);
        if self.growth_reported || !doubled_twice || !unusual {
            return None;
        }
        self.growth_reported = true;
        Some(MEDIUM_SEVERITY)
    }

    pub fn learn(&mut self) {
        self.learned = self.learned.saturating_add(1);
    }

    /// Octaves above the usual pace. None while learning, and for few actions.
    fn above(&self) -> Option<u32> {
        let known = self.usual.count >= LEARNING && self.seen[0] >= BURST_MIN;
        known.then(|| self.usual.above(log2(1 + u64::from(self.seen[0]))))
    }

    /// Moves to the current window and learns from the previous one.
    fn roll_over(&mut self, window: u64) {
        if window <= self.window {
            return;
        }
        if self.learned > 0 {
            self.usual.learn(log2(1 + u64::from(self.learned)), WEIGHT);
        }
        let [now, before, _] = self.seen;
        self.seen = match window - self.window {
            1 => [0, now, before],
            2 => [0, 0, now],
            _ => [0; 3],
        };
        self.window = window;
        self.learned = 0;
        self.reported = 0;
        self.growth_reported = false;
    }
}
