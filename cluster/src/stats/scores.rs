//! Accuracy of risk scorers compared with the rules' verdicts. Each node counts after a decision is
//! applied; a query adds up the counts.
//!
//! These counts influence no command, answer, leaf or state. They restart with the process. The
//! heuristic scorer sees neither the policy verdict nor the action's own effect on the history,
//! because that would reveal the result it must predict.

use std::sync::Arc;
use std::time::Duration;

use nethical_ledger::scores::tally::{Bin, Check, Confusion, Tally};
use nethical_protocol::api::{BinView, CheckView, ConfusionView, PromotionView, ScoreQuery, ScoreReport, ScorerView};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{KeyedId, NodeId};

use crate::decide::observers::scores::SCORERS;
use crate::runtime::message::message;
use crate::stats::Stats;

/// Time limit for a peer.
const TIMEOUT: Duration = Duration::from_secs(2);

message! {
    /// Asks a node for its counts.
    struct ScoresRequestV1 {
        /// Tenant to report. `None` reports all together.
        pub tenant: Option<KeyedId>,
    }

    /// Counts of a node.
    struct ScoresResponseV1 {
        /// One per scorer, in the order of [`SCORERS`].
        pub tallies: Vec<Tally>,
    }
}

impl ScoresRequestV1 {
    pub(crate) async fn handle(self, stats: Arc<Stats>, _: NodeId) -> ScoresResponseV1 {
        ScoresResponseV1 { tallies: stats.observers.scores.read(self.tenant).to_vec() }
    }
}

/// Counts of all nodes, for one tenant or all.
///
/// # Errors
/// `unknown-tenant` if the cluster does not know the named tenant.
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
        "false-positives" => format!("{found} ‰ of negatives, the rules' score {bound} ‰; at most 50 ‰ apart"),
        "true-positives" => format!("{found}, the rules' score {bound}; more are needed"),
        _ => format!("{found} in the gray zone; {bound} are needed"),
    };
    CheckView { name: name.to_owned(), passed: holds, detail }
}

#[cfg(test)]
mod tests {
    use nethical_ledger::scores::tally::ScoreReference;

    use super::*;

    #[test]
    fn a_report_names_what_a_promotion_lacks() {
        let mut tally = Tally::default();
        for _ in 0..3 {
            tally.note(900, 0, ScoreReference { rule: 500, refused: true });
        }
        let view = scorer_view("client", &tally);
        let rows: Vec<(&str, bool)> = view.promotion.checks.iter().map(|check| (&*check.name, check.passed)).collect();
        assert_eq!(rows, [("false-positives", true), ("true-positives", true), ("gray-samples", false)]);
        assert!(!view.promotion.passes && view.confidence.is_none());
        assert_eq!(view.promotion.checks[2].detail, "3 in the gray zone; 100 are needed");
        assert_eq!(view.calibration.iter().map(|bin| bin.from).collect::<Vec<_>>(), [0, 200, 400, 600, 800]);
    }
}
