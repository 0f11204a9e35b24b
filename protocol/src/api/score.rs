//! Administration API for reports that compare risk scores with policy verdicts.
//!
//! A *scorer* is an alternative way to compute an action's risk score. A *sample* is one decision
//! that a scorer scored.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::schema;
use crate::settings::model::ModelBlending;

operations! {
    "administration";

    /// Compare alternative risk scorers with the rule-based risk score.
    ///
    /// The counts are summed over all nodes. The compared scores do not affect decisions.
    GetScores: GET "/v1/risk/shadow" query: ScoreQuery, -> ScoreReport, Read in (query.tenant);
}

/// Query parameters for the score report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ScoreQuery {
    /// Report only on this tenant. By default, all tenants are combined.
    pub tenant: Option<String>,
}

/// The accuracy of each scorer, compared with the built-in rule-based risk score.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScoreReport {
    /// The tenant that the report covers. Absent if it covers all tenants.
    pub tenant: Option<String>,
    /// Whether the tenant blends the rule-based score with risk scores from its callers' own
    /// models.
    pub model_blending: Option<ModelBlending>,
    /// The results for three scorers: `heuristic` (a built-in formula), `client` (the caller's own
    /// model) and `blended` (the model's score combined with the rule-based score).
    pub scorers: Vec<ScorerView>,
    /// The nodes included in the counts. A node's counts reset when its process restarts.
    pub nodes: Vec<u64>,
    /// Nodes that did not respond. Their counts are missing from the report.
    pub missing_nodes: Vec<u64>,
}

/// The accuracy statistics of one scorer.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScorerView {
    /// The scorer's name.
    #[schema(value_type = schema::Scorer)]
    pub scorer: String,
    /// Number of samples, that is, of decisions that this scorer scored.
    pub samples: u64,
    /// Number of samples whose score was within 100 points of the rule-based score.
    pub agreed: u64,
    /// `agreed` as a fraction of `samples`, in thousandths.
    pub agreement_permille: u64,
    /// Number of samples whose rule-based score was from 400 to 600. This range is the gray zone,
    /// the only range in which a model's score is blended in.
    pub gray_samples: u64,
    /// The scorer's mean confidence, from 0 to 1000. Absent if the scorer does not report
    /// confidence.
    pub confidence: Option<u64>,
    /// The confusion matrix of this scorer against the policy's verdicts.
    pub confusion: ConfusionView,
    /// A baseline to compare with `confusion`. This confusion matrix covers the same decisions, but
    /// uses the rule-based score.
    pub baseline: ConfusionView,
    /// A calibration histogram with five bins, in ascending order of score.
    pub calibration: Vec<BinView>,
    /// The calibration error, in thousandths. For each bin of `calibration`, the mean score is
    /// compared with the fraction of actions that the policy denied. The error is the average of
    /// these differences, weighted by the number of samples in each bin.
    pub calibration_error_permille: u64,
    /// The results of the checks that the scorer must pass before it may be used for decisions.
    pub promotion: PromotionView,
}

/// A confusion matrix that compares risk scores with policy verdicts. A score of 700 or more is
/// treated as a denial.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfusionView {
    /// Number of actions denied by both the score and the policy.
    pub true_positives: u64,
    /// Number of actions that the score would deny but the policy did not.
    pub false_positives: u64,
    /// Number of actions that the policy denied but the score would not.
    pub false_negatives: u64,
    /// Number of actions denied by neither the score nor the policy.
    pub true_negatives: u64,
}

/// A calibration bin, which covers one fifth of the score range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BinView {
    /// Lowest score of the bin.
    pub from: u16,
    /// Number of samples.
    pub samples: u64,
    /// The mean score of the samples.
    pub predicted_permille: u64,
    /// The fraction of the samples that the policy denied, in thousandths.
    pub observed_permille: u64,
}

/// The checks that a scorer must pass before it may be used for decisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PromotionView {
    /// True if all checks pass. Even then, the scorer is not used for decisions automatically.
    pub passes: bool,
    /// The result of each check.
    pub checks: Vec<CheckView>,
}

/// The result of one check that a scorer must pass before it may be used for decisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckView {
    /// The name of the check: `false-positives`, `true-positives` or `gray-samples`.
    #[schema(value_type = schema::PromotionCheck)]
    pub name: String,
    /// True if the check passed.
    pub passed: bool,
    /// A human-readable explanation, including the measured numbers.
    pub detail: String,
}
