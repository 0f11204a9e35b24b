//! `nethical stats scorers`: compares Nethical's rule-based risk score with other scoring methods,
//! such as the scores that callers send. The comparison uses counts from all nodes.

use nethical_protocol::api::{ConfusionView, GetScores, ScoreQuery, ScoreReport, ScorerView};

use crate::connect::endpoint::TenantArgs;
use crate::output::{self, Format, percent};

/// The text that follows the options in `nethical stats scorers --help`.
pub const HELP: &str = "Nethical scores the risk of each action with fixed rules. This command compares that \
    rule-based score with three alternatives. 'heuristic' is a second built-in score. 'client' is the score that \
    callers send in the action's context (model_score or features.ml_score). 'blended' combines the client score with \
    the rule-based score when the rule-based score is inconclusive (400 to 600).\n\n\
    A score of 700 or more counts as a prediction that the action will be denied. The prediction is correct if the \
    policy's verdict was block or terminate. Each node's counts reset when it restarts. The comparison does not \
    affect decisions.\n\n\
    Exits with 10 if a node did not respond. The comparison then omits that node's counts.\n\n\
    Examples:\n  nethical stats scorers\n  nethical stats scorers --tenant airline -o json";

/// Runs the command.
pub async fn run(args: TenantArgs, format: Format) -> anyhow::Result<()> {
    let found = args.endpoint.call(GetScores { query: ScoreQuery { tenant: args.tenant } }).await?;
    format.print(&found, || print(&found))?;
    output::require_answers("nodes", &found.missing_nodes, "their counts are missing from this comparison")
}

fn print(report: &ScoreReport) -> anyhow::Result<()> {
    let header = ["SCORER", "SAMPLES", "AGREES", "GRAY", "TP/FP/FN/TN", "RULES", "ECE", "GATE"];
    output::print_rows(
        &header,
        report.scorers.iter().map(row),
        "no samples yet: no risk scores have been compared \
        since the nodes started",
    )?;
    report.scorers.iter().filter(|scorer| scorer.samples > 0).try_for_each(print_scorer)
}

fn print_scorer(of: &ScorerView) -> anyhow::Result<()> {
    output::print_line(&format!("{}:", of.scorer))?;
    for bin in of.calibration.iter().filter(|bin| bin.samples > 0) {
        let predicted = percent(bin.predicted_permille);
        let observed = percent(bin.observed_permille);
        let from = bin.from;
        output::print_line(&format!(
            "  score {from}+: {} samples, mean score {predicted}, blocked {observed}",
            bin.samples
        ))?;
    }
    of.promotion.checks.iter().try_for_each(|check| {
        let mark = if check.passed { "pass" } else { "FAIL" };
        output::print_line(&format!("  {mark} {}: {}", check.name, check.detail))
    })
}

fn row(of: &ScorerView) -> [String; 8] {
    let some = |permille: u64| if of.samples == 0 { "-".to_owned() } else { percent(permille) };
    row![
        of.scorer,
        of.samples,
        some(of.agreement_permille),
        of.gray_samples,
        confusion_counts(&of.confusion),
        confusion_counts(&of.baseline),
        some(of.calibration_error_permille),
        if of.promotion.passes { "pass" } else { "FAIL" }
    ]
}

fn confusion_counts(of: &ConfusionView) -> String {
    format!("{}/{}/{}/{}", of.true_positives, of.false_positives, of.false_negatives, of.true_negatives)
}
