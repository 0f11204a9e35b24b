//! Reports that compare risk scores with policy verdicts.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::schema;
use crate::settings::model::ModelBlending;

operations! {
    "administration";

    /// Compare other risk scorers with the rules, as counted by all nodes. These scores take no
    /// part in decisions.
    GetScores: GET "/v1/risk/shadow" query: ScoreQuery, -> ScoreReport, Read in (query.tenant);
}

/// Filter for the score report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ScoreQuery {
    /// One tenant. Default: all tenants together.
    pub tenant: Option<String>,
}

/// Accuracy of each scorer, compared with the built-in rules.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScoreReport {
    /// The tenant; absent for all.
    pub tenant: Option<String>,
    /// The tenant's setting for scores from its callers' models.
    pub model_blending: Option<ModelBlending>,
    /// `heuristic`, `client`, `blended`.
    pub scorers: Vec<ScorerView>,
    /// Nodes included in the counts. Each counts since its process started.
    pub nodes: Vec<u64>,
    /// Nodes that did not answer. Their counts are missing.
    pub missing_nodes: Vec<u64>,
}

/// One scorer.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScorerView {
    /// Its name.
    #[schema(value_type = schema::Scorer)]
    pub scorer: String,
    /// Decisions with a score from this scorer.
    pub samples: u64,
    /// Samples within 100 points of the rules' score.
    pub agreed: u64,
    /// `agreed` in thousandths of the samples.
    pub agreement_permille: u64,
    /// Samples with a rules' score in the gray zone.
    pub gray_samples: u64,
    /// Mean confidence, 0..1000. Absent if the scorer reports none.
    pub confidence: Option<u64>,
    /// The scorer's denials compared with the policy's.
    pub confusion: ConfusionView,
    /// The rules' denials compared with the policy's, on the same samples.
    pub baseline: ConfusionView,
    /// Five bins in ascending order of score.
    pub calibration: Vec<BinView>,
    /// Calibration error: difference between mean score and share of refusals, weighted by samples,
    /// in thousandths.
    pub calibration_error_permille: u64,
    /// Result of the promotion checks.
    pub promotion: PromotionView,
}

/// Decisions by the outcome of score and policy. A score of 700 or more counts as a denial.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfusionView {
    /// Denied by both.
    pub true_positives: u64,
    /// Denied only by the score.
    pub false_positives: u64,
    /// Denied only by the policy.
    pub false_negatives: u64,
    /// Denied by neither.
    pub true_negatives: u64,
}

/// Samples with a score in one fifth of the scale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BinView {
    /// Lowest score of the bin.
    pub from: u16,
    /// Number of samples.
    pub samples: u64,
    /// Their mean score.
    pub predicted_permille: u64,
    /// Share of the samples that the policy refused.
    pub observed_permille: u64,
}

/// Checks that a scorer must pass before it may decide.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PromotionView {
    /// True if every check passes. The report itself promotes nothing.
    pub passes: bool,
    /// Each condition.
    pub checks: Vec<CheckView>,
}

/// One condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckView {
    /// `false-positives`, `true-positives`, `gray-samples`.
    #[schema(value_type = schema::PromotionCheck)]
    pub name: String,
    /// True if the condition holds.
    pub passed: bool,
    /// Explanation with the numbers.
    pub detail: String,
}
