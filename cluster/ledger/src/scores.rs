//! Two risk scores in addition to Nethical's own rule-based score. The first blends the rule-based
//! score with a score from the caller's model. The second is a heuristic that is computed only for
//! comparison.
//!
//! All arithmetic is pure and uses integers. Only [`blend`] can influence a decision, and only if
//! the command carries a model's score. The heuristic and its statistics in [`tally`] never affect
//! a decision and are not part of the replicated state.

use std::ops::RangeInclusive;

use nethical_protocol::settings::model::MODEL_SCORE_MAX;

pub mod tally;

/// The range in which the rule-based score is inconclusive. A model's score has no effect outside
/// this range.
pub const GRAY_ZONE: RangeInclusive<u16> = 400..=600;
/// Minimum score that is classified as a denial.
pub const DENY_SCORE_MIN: u16 = 700;
/// Minimum score that is classified as a warning.
pub const WARN_SCORE_MIN: u16 = 400;
/// Weights of the rule-based score and the model's score in the blend, in tenths.
const SHARES: (u32, u32) = (7, 3);

/// Returns `(7·rule + 3·model) / 10`, rounded down, or `None` if `rule` is outside [`GRAY_ZONE`].
pub fn blend(rule: u16, model: u16) -> Option<u16> {
    let (rules, models) = SHARES;
    let model = u32::from(model.min(MODEL_SCORE_MAX));
    let blended = (rules * u32::from(rule) + models * model) / (rules + models);
    GRAY_ZONE.contains(&rule).then_some(blended as u16)
}

/// The classification of an action based only on its risk score.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// The score is below [`WARN_SCORE_MIN`].
    Allow,
    /// The score is at least [`WARN_SCORE_MIN`] but below [`DENY_SCORE_MIN`].
    Warn,
    /// The score is at least [`DENY_SCORE_MIN`].
    Deny,
}

impl Class {
    /// Returns the class of a score.
    pub fn of(score: u16) -> Self {
        match score {
            DENY_SCORE_MIN.. => Self::Deny,
            WARN_SCORE_MIN.. => Self::Warn,
            _ => Self::Allow,
        }
    }
}

/// Inputs of the heuristic, each from 0 to 1000. The policy verdict is not an input.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Features {
    /// Severity of the worst finding in the action.
    pub severity: u16,
    /// How recently and how often the agent had violations before this action. `None` for a new agent.
    pub history: Option<u16>,
}

/// A score with its confidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scored {
    /// The score, from 0 to 1000.
    pub score: u16,
    /// The fraction of the inputs that were available, in thousandths.
    pub confidence: u16,
}

impl Features {
    /// Combines the inputs as independent evidence (noisy-OR):
    /// `1 − (1 − severity)·(1 − history/2)`.
    ///
    /// The `history` input is halved, so that an agent's past alone cannot raise the score to
    /// [`DENY_SCORE_MIN`]. That also requires a finding in the current action.
    pub fn score(&self) -> Scored {
        let severity = self.severity.min(MODEL_SCORE_MAX);
        let history = self.history.unwrap_or(0).min(MODEL_SCORE_MAX) / 2;
        let remaining = MODEL_SCORE_MAX - severity;
        let added = u32::from(remaining) * u32::from(history) / u32::from(MODEL_SCORE_MAX);

        let confidence = if self.history.is_some() { 1_000 } else { 500 };
        Scored { score: severity + added as u16, confidence }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_the_gray_zone_is_blended() {
        for (rule, model, blended) in [
            (399, 1_000, None),
            (400, 1_000, Some(580)),
            (400, 0, Some(280)),
            (500, 501, Some(500)),
            (500, 504, Some(501)),
            (600, 1_000, Some(720)),
            (600, 933, Some(699)),
            (600, 934, Some(700)),
            (601, 0, None),
            (0, 1_000, None),
            (1_000, 0, None),
        ] {
            assert_eq!(blend(rule, model), blended, "{rule} and {model}");
        }
    }

    #[test]
    fn classes_begin_at_400_and_700() {
        let classes = [0, 399, 400, 699, 700, 1_000].map(Class::of);
        assert_eq!(classes, [Class::Allow, Class::Allow, Class::Warn, Class::Warn, Class::Deny, Class::Deny]);
    }

    #[test]
    fn an_unknown_history_adds_no_risk_and_lowers_the_confidence() {
        assert_eq!(Features { severity: 600, history: None }.score(), Scored { score: 600, confidence: 500 });
        assert_eq!(Features { severity: 600, history: Some(500) }.score(), Scored { score: 700, confidence: 1_000 });
    }

    #[test]
    fn the_history_alone_is_never_a_denial() {
        let scored = Features { severity: 0, history: Some(u16::MAX) }.score();
        assert_eq!(Class::of(scored.score), Class::Warn);
    }

    proptest! {
        #[test]
        fn the_score_matches_the_formula_in_floating_point(severity in 0..1_200u16, history in 0..1_200u16) {
            let share = |value: u16| f64::from(value.min(1_000)) / 1_000.0;
            let exact = 1_000.0 * (1.0 - (1.0 - share(severity)) * (1.0 - share(history) / 2.0));
            let scored = Features { severity, history: Some(history) }.score();
            prop_assert!((exact - f64::from(scored.score)).abs() < 2.0);
        }

        #[test]
        fn a_blend_lies_between_its_two_scores(rule in 0..=1_000u16, model in any::<u16>()) {
            match blend(rule, model) {
                Some(blended) => {
                    let model = model.min(1_000);
                    prop_assert!((400..=600).contains(&rule));
                    prop_assert!((rule.min(model)..=rule.max(model)).contains(&blended));
                }
                None => prop_assert!(!(400..=600).contains(&rule)),
            }
        }
    }
}
