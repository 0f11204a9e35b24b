//! Reports the accuracy of the risk scorers, which try to predict whether the policy's rules will
//! deny an action. Each node updates its counts of correct and incorrect predictions after a
//! decision is applied, and a query sums the counts of all nodes.
//!
//! These counts are only for reporting: they never affect a decision, the audit trail or any
//! replicated state. They reset when the process restarts.
//!
//! One of the scorers is a built-in heuristic. Its inputs exclude the policy verdict, and it uses
//! the agent's history from before the action. Otherwise, the inputs would reveal the outcome that
//! it has to predict.

use std::sync::Arc;
use std::time::Duration;

use nethical_ledger::scores::tally::{Bin, Check, Confusion, Tally};
use nethical_protocol::api::{BinView, CheckView, ConfusionView, PromotionView, ScoreQuery, ScoreReport, ScorerView};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{KeyedId, NodeId};

use crate::decide::observers::scores::SCORERS;
use crate::runtime::message::message;
use crate::stats::Stats;

/// Timeout for each node's response.
const TIMEOUT: Duration = Duration::from_secs(2);

message! {
    /// Requests a node's scorer accuracy counts.
    struct ScoresRequestV1 {
        /// The tenant to report on, or `None` for the total over all tenants.
        pub tenant: Option<KeyedId>,
    }

    /// A node's scorer accuracy counts.
    struct ScoresResponseV1 {
        /// One tally per scorer, in the order of [`SCORERS`].
        pub tallies: Vec<Tally>,
    }
}

impl ScoresRequestV1 {
    pub(crate) async fn handle(self, stats: Arc<Stats>, _: NodeId) -> ScoresResponseV1 {
        ScoresResponseV1 { tallies: stats.observers.scores.read(self.tenant).to_vec() }
    }
}

/// Reports scorer accuracy across all nodes, for one tenant or for all tenants.
///
/// # Errors
/// Returns `unknown-tenant` if the requested tenant does not exist.
pub async fn report(stats: Arc<Stats>, query: ScoreQuery) -> Result<ScoreReport, Problem> {
    let tenant = query.tenant.as_deref().map(|name| stats.rules.tenant(name)).transpose()?;
    let request = ScoresRequestV1 { tenant: tenant.as_ref().map(|tenant| tenant.id) };
    let (answers, missing_nodes) = stats.rpc.gather(&request, TIMEOUT).await;
    let mut sums = SCORERS.map(|_| Tally::default());
    for counted in answers.values() {
        sums.iter_mut().zip(&counted.tallies).for_each(|(sum, tally)| sum.add(tally));
    }
    let nodes = answers.into_keys().collect();
    let scorers = SCORERS.into_iter().zip(&sums).map(|(scorer, tally)| scorer_view(scorer, tally)).collect();
    let model_blending = tenant.map(|tenant| tenant.model_blending());
    Ok(ScoreReport { tenant: query.tenant, model_blending, scorers, nodes, missing_nodes })
}

fn scorer_view(scorer: &str, tally: &Tally) -> ScorerView {
    let checks: Vec<CheckView> = tally.gate().into_iter().map(check_view).collect();
    let bin = |(from, bin): (u16, &Bin)| BinView {
        from,
        samples: bin.samples,
        predicted_permille: bin.predicted_permille(),
        observed_permille: bin.observed_permille(),
    };
    ScorerView {
        scorer: scorer.to_owned(),
        samples: tally.samples,
        agreed: tally.agreed,
        agreement_permille: tally.agreement_permille(),
        gray_samples: tally.gray,
        confidence: (scorer == SCORERS[0]).then(|| tally.confidence_mean()),
        confusion: confusion_view(tally.confusion),
        baseline: confusion_view(tally.baseline),
        calibration: (0..).step_by(200).zip(&tally.bins).map(bin).collect(),
        calibration_error_permille: tally.calibration_error_permille(),
        promotion: PromotionView { passes: checks.iter().all(|check| check.passed), checks },
    }
}

fn confusion_view(of: Confusion) -> ConfusionView {
    let Confusion { true_positives, false_positives, false_negatives, true_negatives } = of;
    ConfusionView { true_positives, false_positives, false_negatives, true_negatives }
}

fn check_view(Check { name, holds, found, bound }: Check) -> CheckView {
    let detail = match name {
        "false-positives" => {
            format!("the false positive rate is {found} ‰ (baseline {bound} ‰); the rates may differ by at most 50 ‰")
        }
        "true-positives" => format!("{found} true positives; must exceed the baseline of {bound}"),
        _ => format!("{found} samples in the gray zone; at least {bound} are required"),
    };
    CheckView { name: name.to_owned(), passed: holds, detail }
}

#[cfg(test)]
mod tests {
    use nethical_ledger::scores::tally::ScoreReference;

    use super::*;

    #[test]
    fn a_report_shows_which_promotion_checks_fail() {
        let mut tally = Tally::default();
        for _ in 0..3 {
            tally.note(900, 0, ScoreReference { rule: 500, refused: true });
        }
        let view = scorer_view("client", &tally);
        let rows: Vec<(&str, bool)> = view.promotion.checks.iter().map(|check| (&*check.name, check.passed)).collect();
        assert_eq!(rows, [("false-positives", true), ("true-positives", true), ("gray-samples", false)]);
        assert!(!view.promotion.passes && view.confidence.is_none());
        assert_eq!(view.promotion.checks[2].detail, "3 samples in the gray zone; at least 100 are required");
        assert_eq!(view.calibration.iter().map(|bin| bin.from).collect::<Vec<_>>(), [0, 200, 400, 600, 800]);
    }
}
