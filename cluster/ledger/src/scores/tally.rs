//! Statistics that compare a *candidate* risk score, which is an alternative scoring method under
//! evaluation, with the rule-based score and with policy verdicts. The statistics cover agreement,
//! a confusion matrix and calibration. They also include the checks that a candidate must pass to
//! be *promoted*, that is, considered good enough for use in decisions.
//!
//! All counters only increase and can be summed across nodes. This module stores nothing about
//! individual actions and uses no floats. The statistics never affect a decision.

use super::{Class, GRAY_ZONE};

/// Maximum difference at which two scores are considered to agree.
pub const AGREE_WITHIN: u16 = 100;
/// Number of calibration bins. Each bin is 200 points wide.
pub const BINS: usize = 5;
const BIN_WIDTH: u16 = 200;
/// A candidate score can be promoted only after at least this many samples whose rule-based score
/// was inconclusive (in the "gray zone").
pub const GATE_GRAY_MIN: u64 = 100;
/// Maximum difference between the false positive rates of the candidate score and the rule-based
/// score, in thousandths.
pub const GATE_FALSE_PERMILLE_MAX: u64 = 50;

/// The values against which a candidate score is compared: the rule-based score and the policy
/// verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScoreReference {
    /// The rule-based risk score.
    pub rule: u16,
    /// Whether policy blocked the action or terminated the agent.
    pub refused: bool,
}

/// A confusion matrix in which a score in the `Deny` class is a positive prediction, and a denial
/// by policy is the ground truth.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Confusion {
    /// Actions that both the score and policy denied.
    pub true_positives: u64,
    /// Actions that only the score denied.
    pub false_positives: u64,
    /// Actions that only policy denied.
    pub false_negatives: u64,
    /// Actions that neither the score nor policy denied.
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

/// A calibration bin, which counts the samples whose scores fall in one fifth of the range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Bin {
    /// Number of samples.
    pub samples: u64,
    /// Sum of the samples' scores.
    pub scores: u64,
    /// Number of samples that policy denied.
    pub refused: u64,
}

impl Bin {
    /// Returns the mean score, read as a predicted denial rate in thousandths, or 0 if the bin is
    /// empty.
    pub fn predicted_permille(&self) -> u64 {
        self.scores.checked_div(self.samples).unwrap_or(0)
    }

    /// Returns the fraction of samples that policy denied, in thousandths, or 0 if the bin is
    /// empty.
    pub fn observed_permille(&self) -> u64 {
        permille(self.refused, self.samples)
    }

    /// Returns the difference between the predicted and the observed denial rate in thousandths,
    /// multiplied by the number of samples. The result involves no rounding.
    fn error(&self) -> u128 {
        u128::from(self.scores).abs_diff(u128::from(self.refused) * 1_000)
    }
}

/// Accuracy statistics for one candidate score.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Tally {
    /// Number of decisions for which the candidate score was available.
    pub samples: u64,
    /// Number of samples whose candidate score is within [`AGREE_WITHIN`] of the rule-based score.
    pub agreed: u64,
    /// Number of samples whose rule-based score is inconclusive (in the "gray zone").
    pub gray: u64,
    /// Sum of the samples' confidence values, each from 0 to 1000.
    pub confidence: u64,
    /// The candidate score compared with the policy verdict.
    pub confusion: Confusion,
    /// The rule-based score compared with the policy verdict, for the decisions that `samples`
    /// counts.
    pub baseline: Confusion,
    /// The calibration bins, from `0..200` to `800..=1000`.
    pub bins: [Bin; BINS],
}

impl Tally {
    /// Adds a decision to the statistics. Returns `true` if the candidate score agrees with the
    /// rule-based score.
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

    /// Returns the fraction of samples for which the scores agree, in thousandths, or 0 if there
    /// are no samples.
    pub fn agreement_permille(&self) -> u64 {
        permille(self.agreed, self.samples)
    }

    /// Returns the mean confidence from 0 to 1000, or 0 if there are no samples.
    pub fn confidence_mean(&self) -> u64 {
        self.confidence.checked_div(self.samples).unwrap_or(0)
    }

    /// Returns the expected calibration error in thousandths. This is the difference between each
    /// bin's mean score and its denial rate, averaged over the bins and weighted by their sample
    /// counts.
    pub fn calibration_error_permille(&self) -> u64 {
        let error = self.bins.iter().map(Bin::error).fold(0, u128::saturating_add);
        error.checked_div(u128::from(self.samples)).unwrap_or(0) as u64
    }

    /// Runs the three checks that a candidate score must pass to be promoted.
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

/// The result of one check that a candidate score must pass to be promoted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Check {
    /// Name of the check: `false-positives`, `true-positives` or `gray-samples`.
    pub name: &'static str,
    /// Whether the check passed.
    pub holds: bool,
    /// The measured value. Depending on the check, it is the false positive rate in thousandths,
    /// the number of true positives, or the number of gray-zone samples.
    pub found: u64,
    /// The value that `found` is compared with. For `false-positives` and `true-positives`, it is
    /// the same measurement for the rule-based score. For `gray-samples`, it is [`GATE_GRAY_MIN`].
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
    fn scores_agree_if_they_differ_by_at_most_100() {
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
    fn the_calibration_error_is_zero_if_the_score_predicts_the_denial_rate() {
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
    fn promotion_requires_more_true_positives_similar_false_positives_and_100_gray_samples() {
        let mut tally = Tally::default();
        // Policy denies 100 actions whose rule-based score is in the gray zone, and the candidate
        // score detects all of them.
        for _ in 0..100 {
            tally.note(800, 0, truth(500, true));
        }
        for _ in 0..100 {
            tally.note(0, 0, truth(0, false));
        }
        assert!(tally.gate().iter().all(|check| check.holds));
        // Five false positives among 105 negatives pass the check, but a sixth fails it.
        for _ in 0..5 {
            tally.note(900, 0, truth(0, false));
        }
        assert!(tally.gate().iter().all(|check| check.holds), "{:?}", tally.gate());
        tally.note(900, 0, truth(0, false));
        let holds = tally.gate().map(|check| (check.holds, check.found, check.bound));
        assert_eq!(holds, [(false, 56, 0), (true, 100, 0), (true, 100, 100)]);
        // True positives that the rule-based score also detects do not count as an improvement.
        let mut same = Tally::default();
        for _ in 0..100 {
            same.note(800, 0, truth(800, true));
        }
        assert_eq!(same.gate().map(|check| check.holds), [true, false, false]);
    }

    proptest! {
        #[test]
        fn tallies_from_separate_nodes_add_up(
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
