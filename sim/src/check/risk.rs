//! Checks that the risk score in an audit leaf can be recomputed from the leaf alone
//! (docs/concepts/risk-scores.md).
//!
//! The score must equal the rule-based score, which is computed from the leaf's `risk_terms`. If
//! the rule-based score is inconclusive (from 400 to 600, the gray zone), the score may instead be
//! a blend of the rule-based score and a model's score. The model's score is then recorded in one
//! of the leaf's reasons. An action with a blended score of 700 or more must never be allowed
//! without restriction.

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, reason};
use nethical_ledger::agent::risk::score_of;
use nethical_ledger::scores::{DENY_SCORE_MIN, blend};
use nethical_protocol::decision::Verdict;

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
    let Some((_, number)) = decision.reasons.iter().find(|(kind, _)| *kind == reason::BLENDED) else {
        return (risk != rule).then(|| format!("has risk {risk}, but the rule-based score is {rule}"));
    };
    let named = (number >> 16) as u16;
    let model = *number as u16;
    if (named, blend(rule, model)) != (rule, Some(risk)) {
        return Some(format!(
            "has risk {risk}, blended from rule-based score {named} and model score {model}; the recomputed \
             rule-based score is {rule}"
        ));
    }
    let is_free = decision.verdict == Verdict::Allow as u8 && risk >= DENY_SCORE_MIN;
    is_free.then(|| format!("is allowed without restriction at a blended risk of {risk}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaf(terms: u16, risk: u16, verdict: Verdict, blended: Option<(u64, u64)>) -> DecisionLeaf {
        let reasons = blended.map(|(rule, model)| (reason::BLENDED, rule << 16 | model)).into_iter().collect();
        DecisionLeaf { risk_terms: [terms; 5], risk, verdict: verdict as u8, reasons, ..DecisionLeaf::default() }
    }

    #[test]
    fn inconsistent_risk_scores_are_detected() {
        for (leaf, is_wrong) in [
            (leaf(500, 500, Verdict::Allow, None), false),
            (leaf(500, 499, Verdict::Allow, None), true),
            (leaf(500, 650, Verdict::Allow, Some((500, 1_000))), false),
            (leaf(500, 650, Verdict::Allow, Some((500, 999))), true),
            (leaf(500, 650, Verdict::Allow, Some((501, 1_000))), true),
            (leaf(700, 700, Verdict::Allow, Some((700, 700))), true),
            (leaf(600, 720, Verdict::Restrict, Some((600, 1_000))), false),
            (leaf(600, 720, Verdict::Allow, Some((600, 1_000))), true),
        ] {
            assert_eq!(judge(&leaf).is_some(), is_wrong, "{leaf:?}");
        }
    }
}
