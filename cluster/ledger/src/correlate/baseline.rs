//! The baseline (usual value) of a count that is sampled once per minute, such as the number of
//! agents with violations. The baseline is learned automatically and reflects about the last two
//! hours.

use crate::agent::behaviour::stats::{Ewma, OCTAVE, log2};

/// Number of minutes with agent activity that must be observed before any count is reported as
/// anomalous.
const LEARNING: u16 = 15;
/// Once the baseline has this many samples, each new sample has a weight of 1/`WEIGHT` in the
/// moving average.
const WEIGHT: u16 = 120;

/// The moving average and variance of a per-minute count, on a logarithmic scale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct Baseline {
    line: Ewma,
}

/// A count that is anomalously far above its baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Excess {
    /// The observed count.
    pub observed: u64,
    /// The baseline value of the count.
    pub usual: u64,
    /// The threshold, which is the lowest count that is considered anomalous.
    pub needed: u64,
    /// Distance above the threshold in octaves (doublings), with 16 fractional bits.
    pub beyond: u32,
}

impl Baseline {
    pub fn learn(&mut self, number: u64) {
        self.line.learn(level(number), WEIGHT);
    }

    /// Returns `true` while there is too little data to detect anomalies.
    pub fn is_learning(&self) -> bool {
        self.line.count < LEARNING
    }

    /// Returns how far `number` is above the baseline, in octaves (doublings). Returns 0 if it is
    /// not above the baseline, or while the baseline is still being learned.
    pub fn growth(&self, number: u64) -> u32 {
        if self.is_learning() { 0 } else { self.line.above(level(number)) }
    }

    /// Checks whether `number` is anomalous, and if so returns by how much.
    ///
    /// A count is anomalous if it reaches the minimum `least` and exceeds the baseline by a margin.
    /// The margin is `octaves` doublings or four standard deviations, whichever is larger. `growth`
    /// is added to the margin, so that a general increase in traffic is not reported.
    pub fn excess(&self, number: u64, least: u64, octaves: u32, growth: u32) -> Option<Excess> {
        if self.is_learning() || number < least {
            return None;
        }
        let margin = self.line.deviation().saturating_mul(4).max(octaves * OCTAVE);
        let bar = self.line.mean.saturating_add(margin).saturating_add(growth);
        let beyond = level(number).checked_sub(bar)?;
        let needed = least.max(number_of(bar).saturating_add(1)).min(number);
        Some(Excess { observed: number, usual: number_of(self.line.mean), needed, beyond })
    }
}

/// Returns `log2(number + 1)` in fixed point. Adding 1 makes the logarithm defined for a count of
/// zero.
fn level(number: u64) -> u32 {
    log2(number.saturating_add(1))
}

/// Approximates the inverse of `level` by interpolating linearly between powers of two. The result
/// is for display only.
fn number_of(level: u32) -> u64 {
    let whole = level / OCTAVE;
    let fraction = u64::from(level % OCTAVE);
    let power = 1u64 << whole.min(40);
    (power + ((power * fraction) >> 16)).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_anomalous_during_the_first_15_minutes() {
        let mut usual = Baseline::default();
        for _ in 0..LEARNING {
            assert_eq!(usual.excess(1_000, 5, 2, 0), None);
            usual.learn(0);
        }
        assert_eq!(usual.excess(4, 5, 2, 0), None, "too few, however unusual");
        let found = usual.excess(1_000, 5, 2, 0).expect("unusual");
        assert_eq!((found.observed, found.usual, found.needed), (1_000, 0, 5));
    }

    #[test]
    fn counts_explained_by_the_baseline_or_by_traffic_growth_are_not_anomalous() {
        let mut usual = Baseline::default();
        (0..60).for_each(|minute| usual.learn(90 + minute % 20));
        assert_eq!(usual.excess(300, 5, 2, 0), None);
        assert!(usual.excess(450, 5, 2, 0).is_some());
        assert_eq!(usual.excess(450, 5, 2, OCTAVE), None, "overall traffic has doubled");
        (0..400).for_each(|_| usual.learn(450));
        assert_eq!(usual.excess(450, 5, 2, 0), None, "it has become usual");
    }

    #[test]
    fn counts_survive_a_round_trip_through_the_log_scale() {
        for number in [0u64, 1, 2, 3, 7, 100, 1_000, 65_535] {
            let back = number_of(level(number));
            assert!(back.abs_diff(number) <= 1 + number / 12, "{number} {back}");
        }
    }
}
