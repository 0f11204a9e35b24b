//! Measures the accuracy of risk scorers. Each score is compared with the rule-based risk score,
//! and with whether the policy denied the action.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use nethical_ledger::agent::risk::{HistoryTerms, score_of};
use nethical_ledger::command::{DetectionV1, EvaluationV1};
use nethical_ledger::outcome::DecidedV1;
use nethical_ledger::scores::tally::{ScoreReference, Tally};
use nethical_ledger::scores::{Features, blend};
use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::SCORED_TENANTS_MAX;
use nethical_protocol::settings::model::ModelBlending;

/// Name of the metric that counts compared scores, by scorer and by whether the score agreed.
pub const SCORES_TOTAL: &str = "nethical_scores_total";

/// Names of the scorers that are compared: the built-in heuristic, the caller's model, and the
/// blend of the model's score with the rule-based score.
pub const SCORERS: [&str; 3] = ["heuristic", "client", "blended"];

pub(crate) type Tallies = [Tally; SCORERS.len()];

/// The scorers' inputs for one action, captured before the action is decided.
#[derive(Debug, Clone, Copy)]
pub struct ScorerInput {
    /// Keyed id of the action's tenant.
    pub tenant: KeyedId,
    /// The tenant's setting for blending model scores.
    pub blending: ModelBlending,
    /// The risk score that the caller's model reported, if any.
    pub model: Option<u16>,
    /// The components of the risk score that depend only on the agent's history.
    pub past: Option<HistoryTerms>,
    /// Highest severity among the findings of the text detectors.
    severity: u16,
    refused: bool,
}

impl ScorerInput {
    /// Captures the scorers' inputs from an action that has been evaluated but not yet decided.
    pub fn of(
        tenant: KeyedId,
        blending: ModelBlending,
        model: Option<u16>,
        past: Option<HistoryTerms>,
        evaluation: &EvaluationV1,
    ) -> Self {
        let refused = matches!(evaluation.verdict.0, Verdict::Block | Verdict::Terminate);
        let severity = worst_severity(&evaluation.detections);
        Self { tenant, blending, model, past, severity, refused }
    }

    pub(crate) fn features(&self, of_behaviour: &[DetectionV1]) -> Features {
        Features {
            severity: self.severity.max(worst_severity(of_behaviour)),
            history: self.past.map(|past| past.recency.midpoint(past.frequency)),
        }
    }

    /// Returns each scorer's (score, confidence), in the order of [`SCORERS`]. A model's confidence
    /// is unknown and is reported as 0.
    fn scores(&self, rule: u16, of_behaviour: &[DetectionV1]) -> [Option<(u16, u16)>; SCORERS.len()] {
        let heuristic = self.features(of_behaviour).score();
        let mixed = self.model.filter(|_| self.blending != ModelBlending::Off);
        let mixed = mixed.map(|model| (blend(rule, model).unwrap_or(rule), 0));
        [Some((heuristic.score, heuristic.confidence)), self.model.map(|model| (model, 0)), mixed]
    }
}

fn worst_severity(detections: &[DetectionV1]) -> u16 {
    detections.iter().map(|found| found.severity).max().unwrap_or(0)
}

/// This node's accuracy counts, in total and per tenant. Only the first `SCORED_TENANTS_MAX`
/// tenants are counted individually.
#[derive(Debug, Default)]
pub struct ScoreCounts(Mutex<ScoreTallies>);

#[derive(Debug, Default)]
struct ScoreTallies {
    all: Tallies,
    tenants: BTreeMap<KeyedId, Tallies>,
}

impl ScoreCounts {
    /// Adds a decision to these counts and to the node's metrics.
    pub fn note(&self, scorer_input: &ScorerInput, decided: &DecidedV1) {
        let truth = ScoreReference { rule: score_of(decided.risk_terms), refused: scorer_input.refused };
        let scores = scorer_input.scores(truth.rule, &decided.findings);
        let mut counted = self.0.lock();
        let mut unread = Tallies::default();
        let ScoreTallies { all, tenants } = &mut *counted;
        let has_capacity = tenants.len() < SCORED_TENANTS_MAX || tenants.contains_key(&scorer_input.tenant);
        let own = if has_capacity { tenants.entry(scorer_input.tenant).or_default() } else { &mut unread };
        for (at, (score, confidence)) in scores.iter().enumerate().filter_map(|(at, score)| Some((at, (*score)?))) {
            let agrees = all[at].note(score, confidence, truth);
            own[at].note(score, confidence, truth);
            let agrees = if agrees { "true" } else { "false" };
            metrics::counter!(SCORES_TOTAL, "scorer" => SCORERS[at], "agrees" => agrees).increment(1);
        }
    }

    pub(crate) fn read(&self, tenant: Option<KeyedId>) -> Tallies {
        let counted = self.0.lock();
        tenant.map_or(counted.all, |tenant| counted.tenants.get(&tenant).copied().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use nethical_ledger::command::VerdictOrAllow;
    use nethical_ledger::outcome::RiskTier;
    use nethical_protocol::decision::AgentStatus;
    use nethical_protocol::ids::ControlRevision;

    use super::*;

    const TENANT: KeyedId = KeyedId([7; 16]);

    /// Returns a decision whose rule-based score is `rule`. Setting every component of the risk
    /// score to `rule` yields exactly that score.
    fn decided(rule: u16) -> DecidedV1 {
        DecidedV1 {
            verdict: Verdict::Allow,
            reasons: vec![],
            status: AgentStatus::Active,
            epoch: 0,
            risk: 1,
            tier: RiskTier::Low,
            risk_terms: [rule; 5],
            quota: vec![],
            retry_after_ns: 0,
            control_rev: ControlRevision(2),
            findings: vec![],
            ahead: vec![],
        }
    }

    fn scorer_input(blending: ModelBlending, model: Option<u16>, verdict: Verdict) -> ScorerInput {
        let evaluation = EvaluationV1 { verdict: VerdictOrAllow(verdict), ..EvaluationV1::default() };
        ScorerInput::of(TENANT, blending, model, None, &evaluation)
    }

    #[test]
    fn a_scorer_is_counted_only_if_it_produced_a_score() {
        let counts = ScoreCounts::default();
        counts.note(&scorer_input(ModelBlending::Off, None, Verdict::Allow), &decided(500));
        counts.note(&scorer_input(ModelBlending::Off, Some(900), Verdict::Block), &decided(500));
        counts.note(&scorer_input(ModelBlending::Shadow, Some(1_000), Verdict::Block), &decided(600));
        counts.note(&scorer_input(ModelBlending::Enforce, Some(0), Verdict::Allow), &decided(700));
        let all = counts.read(None);
        assert_eq!(all.map(|tally| tally.samples), [4, 3, 2]);
        assert_eq!(all.map(|tally| tally.gray), [3, 2, 1]);
        // Blending a rule-based score of 600 with a model score of 1000 gives 720, which is
        // classified as a denial. A rule-based score outside the range from 400 to 600 is not
        // changed by blending.
        assert_eq!(all.map(|tally| tally.confusion.true_positives), [0, 2, 1]);
        assert_eq!((all[2].confusion.false_positives, all[2].agreed), (1, 1));
        assert_eq!((counts.read(Some(TENANT)), counts.read(Some(KeyedId([8; 16])))), (all, Tallies::default()));
    }

    #[test]
    fn features_include_behaviour_findings_but_not_the_policy_verdict() {
        let blocked = scorer_input(ModelBlending::Off, None, Verdict::Terminate);
        assert_eq!(blocked.features(&[]), scorer_input(ModelBlending::Off, None, Verdict::Allow).features(&[]));
        let odd = [DetectionV1 { detector: 9, severity: 250 }];
        assert_eq!(blocked.features(&odd), Features { severity: 250, history: None });
        let known = ScorerInput { past: Some(HistoryTerms { recency: 1_000, frequency: 100 }), ..blocked };
        assert_eq!(known.features(&odd), Features { severity: 250, history: Some(550) });
    }

    #[test]
    fn tenants_beyond_the_maximum_are_counted_only_in_the_total() {
        let counts = ScoreCounts::default();
        for number in 0..=SCORED_TENANTS_MAX as u64 {
            let mut tenant = [0; 16];
            tenant[..8].copy_from_slice(&number.to_le_bytes());
            let scorer_input =
                ScorerInput { tenant: KeyedId(tenant), ..scorer_input(ModelBlending::Off, None, Verdict::Allow) };
            counts.note(&scorer_input, &decided(0));
        }
        assert_eq!(counts.read(None)[0].samples, SCORED_TENANTS_MAX as u64 + 1);
        assert_eq!(counts.0.lock().tenants.len(), SCORED_TENANTS_MAX);
    }
}
