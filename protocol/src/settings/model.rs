//! Risk scores that callers compute with their own models. This module reads such a *model score*
//! from an action's context, and defines the tenant setting that controls how the score is used.
//!
//! This module only parses and validates model scores. The ledger, which is a partition's state
//! machine, uses them in `cluster/ledger/src/scores.rs`.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::error::{Code, Problem};

/// Maximum model score.
pub const MODEL_SCORE_MAX: u16 = 1_000;

word_enum! {
    /// How risk scores from callers' own models are used.
    #[derive(Default)]
    pub enum ModelBlending {
        /// Model scores do not affect decisions. Reports only compare them with Nethical's own
        /// rule-based risk score.
        #[default]
        Off = "off",
        /// A weighted average of the model score and the rule-based score is also computed, but
        /// only for reports. Decisions, audit records and state are the same as with `off`.
        Shadow = "shadow",
        /// If the rule-based score is inconclusive (from 400 to 600, the gray zone), a weighted
        /// average of that score and the model score becomes the action's risk score.
        Enforce = "enforce",
    }
}

impl ModelBlending {
    /// Returns the model score to pass to the partition's state machine (the ledger). The result is
    /// `None` unless the mode is `enforce`.
    pub fn carried(self, score: Option<u16>) -> Option<u16> {
        score.filter(|_| self == Self::Enforce)
    }
}

#[derive(Deserialize)]
struct ModelFields<'a> {
    #[serde(borrow)]
    model_score: Option<&'a RawValue>,
    #[serde(borrow)]
    features: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct Features<'a> {
    #[serde(borrow)]
    ml_score: Option<&'a RawValue>,
}

/// Returns the model score in a context, from 0 to 1000, or `None` if it is absent or null.
///
/// The score is taken from `model_score`, an integer from 0 to 1000. If that is absent, it is taken
/// from `features.ml_score`, a number from 0 to 1. Both fields are always validated.
///
/// # Errors
/// Returns `malformed-request`, naming the field, if either field has an invalid value.
pub fn score_in(context_json: &str) -> Result<Option<u16>, Problem> {
    // Skip parsing if neither field name occurs. A backslash forces a full parse, because JSON can
    // spell the names with escape sequences.
    if !["_score", "\\"].iter().any(|mark| context_json.contains(mark)) {
        return Ok(None);
    }
    let context: ModelFields<'_> = serde_json::from_str(context_json).map_err(|error| refusal("context", &error))?;
    let own = context.model_score.map(whole).transpose()?;
    // If `features` is not an object, it is caller-defined data and is ignored.
    let features = context.features.filter(|raw| raw.get().starts_with('{'));
    let features = features.map(|raw| serde_json::from_str::<Features<'_>>(raw.get()));
    let features = features.transpose().map_err(|error| refusal("context.features", &error))?;
    let share = features.and_then(|features| features.ml_score).map(share).transpose()?;
    Ok(own.or(share))
}

fn whole(raw: &RawValue) -> Result<u16, Problem> {
    let score = serde_json::from_str::<u16>(raw.get()).ok().filter(|score| *score <= MODEL_SCORE_MAX);
    score.ok_or_else(|| refusal("context.model_score", &"expected an integer from 0 to 1000"))
}

/// Converts a number from 0 to 1 into a score from 0 to 1000, rounding to the nearest integer.
fn share(raw: &RawValue) -> Result<u16, Problem> {
    let share = serde_json::from_str::<f64>(raw.get()).ok().filter(|share| (0.0..=1.0).contains(share));
    let share = share.ok_or_else(|| refusal("context.features.ml_score", &"expected a number from 0 to 1"))?;
    Ok((share * f64::from(MODEL_SCORE_MAX)).round() as u16)
}

fn refusal(field: &str, why: &dyn std::fmt::Display) -> Problem {
    Problem::new(Code::MalformedRequest, format!("{field}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_score_is_read_from_either_field_and_has_no_default() {
        for (context, score) in [
            ("{}", None),
            (r#"{"note":"model score"}"#, None),
            (r#"{"model_score":0}"#, Some(0)),
            (r#"{"model_score":1000}"#, Some(1_000)),
            (r#"{"model_score":null}"#, None),
            (r#"{"m\u006fdel_score":7}"#, Some(7)),
            (r#"{"features":{"ml_score":0.7315,"other":[1]}}"#, Some(732)),
            (r#"{"features":{"ml_score":1}}"#, Some(1_000)),
            (r#"{"features": {"ml_score":5e-1}}"#, Some(500)),
            (r#"{"features":{"ml_score":null}}"#, None),
            (r#"{"features":["ml_score"]}"#, None),
            (r#"{"inner":{"model_score":"x"}}"#, None),
            (r#"{"model_score":10,"features":{"ml_score":0.9}}"#, Some(10)),
        ] {
            assert_eq!(score_in(context), Ok(score), "{context}");
        }
    }

    #[test]
    fn an_invalid_score_is_rejected_with_its_field_name() {
        for (context, field) in [
            (r#"{"model_score":1001}"#, "context.model_score:"),
            (r#"{"model_score":-1}"#, "context.model_score:"),
            (r#"{"model_score":0.7}"#, "context.model_score:"),
            (r#"{"model_score":"700"}"#, "context.model_score:"),
            (r#"{"model_score":true}"#, "context.model_score:"),
            (r#"{"features":{"ml_score":1.01}}"#, "context.features.ml_score:"),
            (r#"{"features":{"ml_score":-0.01}}"#, "context.features.ml_score:"),
            (r#"{"features":{"ml_score":"0.5"}}"#, "context.features.ml_score:"),
            (r#"{"features":{"ml_score":1e999}}"#, "context.features.ml_score:"),
            (r#"{"model_score":10,"features":{"ml_score":9}}"#, "context.features.ml_score:"),
            (r#"{"model_score":10,"model_score":11}"#, "context:"),
            (r#"{"features":{"ml_score":0.1,"ml_score":0.2}}"#, "context.features:"),
        ] {
            let problem = score_in(context).expect_err(context);
            assert_eq!(problem.code, Code::MalformedRequest);
            assert!(problem.detail.starts_with(field), "{context}: {}", problem.detail);
        }
    }

    #[test]
    fn modes_serialise_by_name_and_only_enforce_passes_the_score_on() {
        for setting in ModelBlending::ALL {
            assert_eq!(serde_json::to_value(setting).expect("a word"), setting.as_str());
            let carried = if setting == ModelBlending::Enforce { Some(5) } else { None };
            assert_eq!((setting.carried(Some(5)), setting.carried(None)), (carried, None));
        }
    }
}
