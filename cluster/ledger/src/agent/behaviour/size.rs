//! Detects large and growing payloads, separately for each kind of action. A sudden spike is
//! detected by its distance from the mean, and gradual growth is detected with a cumulative sum
//! (CUSUM).
//!
//! For each payload, CUSUM (Page, 1954) computes `sum = max(0, sum + score - slack)`, where `score`
//! is the z-score of the payload's size and `slack` is a constant. Growth is reported when the sum
//! reaches a threshold. After a report, the baseline adapts faster, so that a permanent change is
//! reported only a few times.

use nethical_protocol::action::ActionKind;

use super::stats::{Ewma, OCTAVE, log2};
use super::{ActionSample, EXTREME, MEDIUM_SEVERITY};

const KINDS: usize = ActionKind::ALL.len();
/// Number of payloads that must be in the baseline before anything is reported.
const LEARNING: u16 = 64;
const WEIGHT: u16 = 512;
/// Minimum distance of a spike from the mean, in standard deviations.
const SPIKE: u32 = 4;
/// Largest z-score that one payload can add to the CUSUM.
const SCORE_MAX: i32 = 3;
/// Amount subtracted from the CUSUM for each payload, in 1/256 of a standard deviation.
const SLACK: i32 = 3 * 256 / 4;
/// CUSUM at which growth is reported, in 1/256 of a standard deviation.
const CUSUM_THRESHOLD: u16 = 12 * 256;
/// Payloads up to this size are never reported as a spike.
const SMALL_BYTES: u32 = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct KindStats {
    /// Mean and variance of `log2(1 + bytes)`.
    usual: Ewma,
    /// CUSUM of the z-scores, with 8 fractional bits.
    sum: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct Sizes {
    by_kind: [KindStats; KINDS],
}

impl Sizes {
    pub fn judge(&self, seen: &ActionSample) -> Option<u16> {
        let of = &self.by_kind[seen.kind as usize];
        if of.usual.count < LEARNING || seen.facts.bytes <= SMALL_BYTES {
            return None;
        }
        let above = of.usual.above(size(seen));
        let leaps = above >= of.usual.deviation().saturating_mul(SPIKE).max(2 * OCTAVE);
        leaps.then_some(if above >= 6 * OCTAVE { EXTREME } else { MEDIUM_SEVERITY })
    }

    pub fn check_growth(&self, seen: &ActionSample) -> Option<u16> {
        let of = &self.by_kind[seen.kind as usize];
        (of.usual.count >= LEARNING && of.next_sum(size(seen)) >= CUSUM_THRESHOLD).then_some(MEDIUM_SEVERITY)
    }

    pub fn learn(&mut self, seen: &ActionSample) {
        let of = &mut self.by_kind[seen.kind as usize];
        let size = size(seen);
        if of.usual.count >= LEARNING {
            of.sum = of.next_sum(size);
            if of.sum >= CUSUM_THRESHOLD {
                of.sum = 0;
                of.usual.count = LEARNING;
            }
        }
        of.usual.learn(size, WEIGHT);
    }
}

impl KindStats {
    fn next_sum(&self, size: u32) -> u16 {
        (i32::from(self.sum) + self.usual.score(size, SCORE_MAX) - SLACK).clamp(0, i32::from(u16::MAX)) as u16
    }
}

fn size(seen: &ActionSample) -> u32 {
    log2(1 + u64::from(seen.facts.bytes))
}
