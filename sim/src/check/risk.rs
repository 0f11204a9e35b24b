//! Checks that the risk score in an audit leaf can be recomputed from the leaf alone
//! (docs/concepts/risk-scores.md).
//!
//! The score must equal the score that is computed from the leaf's `risk_terms`. It must be 0 for a
//! user without a violation, whatever the agent's other users have done.

use std::collections::BTreeSet;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent};
use nethical_ledger::agent::risk::score_of;
use nethical_protocol::decision::Verdict;

use super::Findings;

/// Finds leaves with an incorrect risk score.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let logs = findings.longest();
    let leaves = logs.values().flat_map(|log| &log.leaves);
    let offenders: BTreeSet<_> = leaves
        .clone()
        .filter_map(|leaf| match &leaf.event {
            LeafEvent::Decision(decision) if decision.policy_verdict >= Verdict::Block as u8 => Some(decision.user),
            LeafEvent::ApprovalDecided(answer) => Some(answer.user),
            _ => None,
        })
        .collect();
    let wrong = leaves.filter_map(|leaf| {
        let LeafEvent::Decision(decision) = &leaf.event else { return None };
        let is_innocent = !decision.user.is_none() && !offenders.contains(&decision.user);
        let inherited = (is_innocent && decision.risk > 0).then(|| "has the risk of another user".to_owned());
        Some(format!("partition {} leaf {} {}", leaf.group, leaf.leaf_index, judge(decision).or(inherited)?))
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
