//! Detects bursts and acceleration in an agent's actions. The number of actions in each ten-second
//! window is compared with a baseline, which is learned from the earlier windows in which the agent
//! was active.
//!
//! Denied actions count towards the current rate, but only allowed actions are added to the
//! baseline. A burst is reported once, and then again each time the number of actions in the window
//! doubles.

use super::stats::{Ewma, OCTAVE, log2};
use super::{EXTREME, MEDIUM_SEVERITY};

const WINDOW_NS: u64 = 10_000_000_000;
/// Number of windows that must be in the baseline before anything is reported.
const LEARNING: u16 = 20;
const WEIGHT: u16 = 64;
/// Minimum number of actions in a window for a burst to be reported.
const BURST_MIN: u32 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct RateProfile {
    /// Index of the current window, counted from the Unix epoch.
    window: u64,
    /// Number of actions in the current window and in each of the two previous windows.
    seen: [u32; 3],
    /// Number of allowed actions in the current window.
    learned: u32,
    /// The action count at which a burst was last reported in this window, or 0 if none was
    /// reported.
    reported: u32,
    /// Whether acceleration has been reported in this window.
    growth_reported: bool,
    /// Mean and variance of `log2(1 + actions)` over the windows in which the agent was active.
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

    /// Returns how far the current rate is above the baseline, in octaves (doublings). Returns
    /// `None` while the baseline is still being learned, or if the window has too few actions.
    fn above(&self) -> Option<u32> {
        let known = self.usual.count >= LEARNING && self.seen[0] >= BURST_MIN;
        known.then(|| self.usual.above(log2(1 + u64::from(self.seen[0]))))
    }

    /// Advances to `window` and adds the finished window to the baseline.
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
