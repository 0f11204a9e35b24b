//! Checks that the risk score in an audit leaf can be recomputed from the leaf alone
//! (docs/concepts/risk-scores.md).
//!
//! The score must equal the score that is computed from the leaf's `risk_terms`.

use nethical_audit::leaf::{DecisionLeaf, LeafEvent};
use nethical_ledger::agent::risk::score_of;

use super::Findings;

/// Finds leaves with an incorrect risk score.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let logs = findings.longest();
    let leaves = logs.values().flat_map(|log| &log.leaves);
    let wrong = leaves.filter_map(|leaf| {
        let LeafEvent::Decision(decision) = &leaf.event else { return None };
        Some(format!("partition {} leaf {} {}", leaf.group, leaf.leaf_index, judge(decision)?))
    });
    wrong.collect()
}

fn judge(decision: &DecisionLeaf) -> Option<String> {
    let rule = score_of(decision.risk_terms);
    let risk = decision.risk;
    (risk != rule).then(|| format!("has risk {risk}, but the rule-based score is {rule}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inconsistent_risk_scores_are_detected() {
        let leaf = |risk| DecisionLeaf { risk_terms: [500; 5], risk, ..DecisionLeaf::default() };
        assert_eq!(judge(&leaf(500)), None);
        assert!(judge(&leaf(499)).is_some());
    }
}
