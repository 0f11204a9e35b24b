//! Accuracy of a score compared with the rules: agreement, confusion matrix, calibration, and the
//! checks for a promotion.
//!
//! Counters only rise and can be added up over nodes. No records of single actions, no floats. No
//! decision reads them.

use super::{Class, GRAY_ZONE};

/// Largest difference between two scores that agree.
pub const AGREE_WITHIN: u16 = 100;
/// Calibration bins, each 200 points wide.
pub const BINS: usize = 5;
const BIN_WIDTH: u16 = 200;
/// Fewest samples in the gray zone for a promotion.
pub const GATE_GRAY_MIN: u64 = 100;
/// Largest difference between the false positives of score and baseline, in thousandths of the
/// negatives.
pub const GATE_FALSE_PERMILLE_MAX: u64 = 50;

/// Reference for a score: the rules' score and policy's verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScoreReference {
    /// Score of the rules.
    pub rule: u16,
    /// True if policy refused the action: blocked it or terminated the agent.
    pub refused: bool,
}

/// Confusion matrix of the score's denials (positive) and policy's refusals.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Confusion {
    /// Denied by both.
    pub true_positives: u64,
    /// Denied only by the score.
    pub false_positives: u64,
    /// Refused only by policy.
    pub false_negatives: u64,
    /// Denied by neither.
    pub true_negatives: u64,
}

impl Confusion {
    fn note(&mut self, score: u16, refused: bool) {
        let count = match (Class::of(score) == Class::Deny, refused) {
            (true, true) => &mut self.true_positives,
            (true, false) => &mut self.false_positives,
            (false, true) => &mut self.false_negatives,
            (false, false) => &mut self.true_negatives,
        };
        *count = count.saturating_add(1);
    }

    fn add(&mut self, other: &Self) {
        self.true_positives = self.true_positives.saturating_add(other.true_positives);
        self.false_positives = self.false_positives.saturating_add(other.false_positives);
        self.false_negatives = self.false_negatives.saturating_add(other.false_negatives);
        self.true_negatives = self.true_negatives.saturating_add(other.true_negatives);
    }

    fn negatives(&self) -> u64 {
        self.false_positives.saturating_add(self.true_negatives)
    }
}

/// Samples with a score in one fifth of the scale.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Bin {
    /// Number of samples.
    pub samples: u64,
    /// Sum of their scores.
    pub scores: u64,
    /// Samples that policy refused.
    pub refused: u64,
}

impl Bin {
    /// Mean score as a share in thousandths; 0 without samples.
    pub fn predicted_permille(&self) -> u64 {
        self.scores.checked_div(self.samples).unwrap_or(0)
    }

    /// Share of samples that policy refused, in thousandths; 0 without samples.
    pub fn observed_permille(&self) -> u64 {
        permille(self.refused, self.samples)
    }

    /// Number of samples × difference between the two shares, in thousandths of a sample. Exact.
    fn error(&self) -> u128 {
        u128::from(self.scores).abs_diff(u128::from(self.refused) * 1_000)
    }
}

/// Counts for one score.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Tally {
    /// Decisions with this score.
    pub samples: u64,
    /// Samples within [`AGREE_WITHIN`] of the rules' score.
    pub agreed: u64,
    /// Samples with a rules' score in the gray zone.
    pub gray: u64,
    /// Sum of the confidences, 0..1000 each.
    pub confidence: u64,
    /// The score compared with policy.
    pub confusion: Confusion,
    /// The rules' score compared with policy, on the same samples.
    pub baseline: Confusion,
    /// Bins from [0, 200) to [800, 1000].
    pub bins: [Bin; BINS],
}

impl Tally {
    /// Counts a decision. True if the scores agree.
    pub fn note(&mut self, score: u16, confidence: u16, truth: ScoreReference) -> bool {
        let agrees = score.abs_diff(truth.rule) <= AGREE_WITHIN;
        self.samples = self.samples.saturating_add(1);
        self.agreed = self.agreed.saturating_add(u64::from(agrees));
        self.gray = self.gray.saturating_add(u64::from(GRAY_ZONE.contains(&truth.rule)));
        self.confidence = self.confidence.saturating_add(u64::from(confidence));
        self.confusion.note(score, truth.refused);
        self.baseline.note(truth.rule, truth.refused);
        let bin = &mut self.bins[usize::from(score / BIN_WIDTH).min(BINS - 1)];
        bin.samples = bin.samples.saturating_add(1);
        bin.scores = bin.scores.saturating_add(u64::from(score));
        bin.refused = bin.refused.saturating_add(u64::from(truth.refused));
        agrees
    }

    /// Adds the counts of another tally.
    pub fn add(&mut self, other: &Self) {
        self.samples = self.samples.saturating_add(other.samples);
        self.agreed = self.agreed.saturating_add(other.agreed);
        self.gray = self.gray.saturating_add(other.gray);
        self.confidence = self.confidence.saturating_add(other.confidence);
        self.confusion.add(&other.confusion);
        self.baseline.add(&other.baseline);
        for (bin, other) in self.bins.iter_mut().zip(&other.bins) {
            bin.samples = bin.samples.saturating_add(other.samples);
            bin.scores = bin.scores.saturating_add(other.scores);
            bin.refused = bin.refused.saturating_add(other.refused);
        }
    }

    /// Share of samples that agree, in thousandths; 0 without samples.
    pub fn agreement_permille(&self) -> u64 {
        permille(self.agreed, self.samples)
    }

    /// Mean confidence, 0..1000; 0 without samples.
    pub fn confidence_mean(&self) -> u64 {
        self.confidence.checked_div(self.samples).unwrap_or(0)
    }

    /// Expected calibration error in thousandths: difference between mean score and share of
    /// refusals, weighted by samples.
    pub fn calibration_error_permille(&self) -> u64 {
        let error = self.bins.iter().map(Bin::error).fold(0, u128::saturating_add);
        error.checked_div(u128::from(self.samples)).unwrap_or(0) as u64
    }

    /// Checks for a promotion with their results.
    pub fn gate(&self) -> [Check; 3] {
        let mine = &self.confusion;
        let rules = &self.baseline;
        let false_permille = |of: &Confusion| permille(of.false_positives, of.negatives());
        let apart = u128::from(mine.false_positives.abs_diff(rules.false_positives)) * 1_000;
        let capacity = u128::from(GATE_FALSE_PERMILLE_MAX) * u128::from(mine.negatives());
        let check = |name, holds, found, bound| Check { name, holds, found, bound };
        [
            check("false-positives", apart <= capacity, false_permille(mine), false_permille(rules)),
            check(
                "true-positives",
                mine.true_positives > rules.true_positives,
                mine.true_positives,
                rules.true_positives,
            ),
            check("gray-samples", self.gray >= GATE_GRAY_MIN, self.gray, GATE_GRAY_MIN),
        ]
    }
}

/// One check for a promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Check {
    /// `false-positives`, `true-positives` or `gray-samples`.
    pub name: &'static str,
    /// True if the check passes.
    pub holds: bool,
    /// Measured value: thousandths of negatives, positives, or samples.
    pub found: u64,
    /// Value to compare with: the baseline's thousandths, the baseline's positives, or
    /// [`GATE_GRAY_MIN`].
    pub bound: u64,
}

fn permille(part: u64, of: u64) -> u64 {
    (u128::from(part) * 1_000).checked_div(u128::from(of)).unwrap_or(0) as u64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn truth(rule: u16, refused: bool) -> ScoreReference {
        ScoreReference { rule, refused }
    }

    #[test]
    fn agreement_ends_at_a_tenth() {
        let mut tally = Tally::default();
        assert!(tally.note(400, 800, truth(500, false)) && tally.note(600, 400, truth(500, false)));
        assert!(!tally.note(399, 0, truth(500, false)) && !tally.note(601, 0, truth(500, false)));
        assert_eq!((tally.agreement_permille(), tally.gray, tally.confidence_mean()), (500, 4, 300));
    }

    #[test]
    fn confusion_counts_denials_against_policy() {
        let mut tally = Tally::default();
        for (score, rule, refused) in
            [(700, 0, true), (700, 0, false), (699, 700, true), (699, 700, false), (0, 0, false)]
        {
            tally.note(score, 0, truth(rule, refused));
        }
        let counts = |of: &Confusion| [of.true_positives, of.false_positives, of.false_negatives, of.true_negatives];
        assert_eq!((counts(&tally.confusion), counts(&tally.baseline)), ([1, 1, 1, 2], [1, 1, 1, 2]));
    }

    #[test]
    fn calibration_is_right_for_a_score_that_says_what_comes() {
        let mut tally = Tally::default();
        for at in 0..10 {
            tally.note(900, 0, truth(0, at < 9));
        }
        assert_eq!((tally.bins[4].predicted_permille(), tally.bins[4].observed_permille()), (900, 900));
        assert_eq!(tally.calibration_error_permille(), 0);
        for _ in 0..10 {
            tally.note(100, 0, truth(0, true));
        }
        assert_eq!(tally.calibration_error_permille(), 450);
        tally.note(1_000, 0, truth(0, true));
        assert_eq!(tally.bins[4].samples, 11);
    }

    #[test]
    fn nothing_passes_the_gate_without_samples() {
        let passes = Tally::default().gate().map(|check| check.holds);
        assert_eq!((passes, Tally::default().calibration_error_permille()), ([true, false, false], 0));
    }

    #[test]
    fn the_gate_takes_more_hits_no_more_alarms_and_a_hundred_gray_samples() {
        let mut tally = Tally::default();
        // The rules leave a hundred refusals in the gray zone, and the score finds them.
        for _ in 0..100 {
            tally.note(800, 0, truth(500, true));
        }
        for _ in 0..100 {
            tally.note(0, 0, truth(0, false));
        }
        assert!(tally.gate().iter().all(|check| check.holds));
        // Five false positives of 105 negatives are allowed, six are not.
        for _ in 0..5 {
            tally.note(900, 0, truth(0, false));
        }
        assert!(tally.gate().iter().all(|check| check.holds), "{:?}", tally.gate());
        tally.note(900, 0, truth(0, false));
        let holds = tally.gate().map(|check| (check.holds, check.found, check.bound));
        assert_eq!(holds, [(false, 56, 0), (true, 100, 0), (true, 100, 100)]);
        // Hits that the rules find too are no gain.
        let mut same = Tally::default();
        for _ in 0..100 {
            same.note(800, 0, truth(800, true));
        }
        assert_eq!(same.gate().map(|check| check.holds), [true, false, false]);
    }

    proptest! {
        #[test]
        fn what_nodes_count_apart_adds_up(
            samples in prop::collection::vec((0..=1_000u16, 0..=1_000u16, any::<bool>(), any::<bool>()), 0..60),
        ) {
            let (mut whole, mut here, mut there) = <(Tally, Tally, Tally)>::default();
            for (score, rule, refused, is_here) in samples {
                whole.note(score, 160, truth(rule, refused));
                if is_here { &mut here } else { &mut there }.note(score, 160, truth(rule, refused));
            }
            here.add(&there);
            prop_assert_eq!(here, whole);
            let bins: u64 = whole.bins.iter().map(|bin| bin.samples).sum();
            let sorts = whole.confusion;
            let sorts = sorts.true_positives + sorts.false_positives + sorts.false_negatives + sorts.true_negatives;
            prop_assert_eq!((bins, sorts), (whole.samples, whole.samples));
            prop_assert!(whole.agreement_permille() <= 1_000 && whole.calibration_error_permille() <= 1_000);
        }
    }
}
