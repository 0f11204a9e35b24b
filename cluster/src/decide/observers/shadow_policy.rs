//! Evaluates a candidate bundle in the shadow of the active policy and counts their agreement.
//!
//! The result influences neither the command's header nor the answer. The candidate's verdict is
//! stored in the encrypted body and counted on this node. The counters restart with the process and
//! with each new candidate; they are no permanent record.

use parking_lot::Mutex;

use nethical_audit_store::body::ShadowV1;
use nethical_policy::{Bundle, DecidingBundles, PolicyResult};
use nethical_protocol::decision::Verdict;

use crate::runtime::report::{PairV1, ShadowReportV1};

const VERDICTS: usize = Verdict::ALL.len();

/// Verdict of a candidate for an action that the active policy has evaluated. The tenant's bundle
/// stands beside the candidate, as it does beside the active one.
pub fn shadow_verdict(candidate: &DecidingBundles, evaluate: impl Fn(&Bundle) -> PolicyResult) -> ShadowV1 {
    let evaluation = candidate.evaluate(evaluate);
    ShadowV1 { digest: candidate.cluster.digest(), verdict: evaluation.verdict, rules: evaluation.rules }
}

/// Both policy verdicts of a decision. Counted after it is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pair {
    /// Digest of the candidate.
    pub digest: [u8; 32],
    /// Verdict of the active policy.
    pub enforced: Verdict,
    /// Verdict of the candidate.
    pub shadow: Verdict,
}

/// Decisions by pair of verdicts. Counts one candidate at a time.
#[derive(Debug, Default)]
pub struct ShadowCounts(Mutex<Option<VerdictPairs>>);

#[derive(Debug)]
struct VerdictPairs {
    digest: [u8; 32],
    pairs: [[u64; VERDICTS]; VERDICTS],
}

impl ShadowCounts {
    /// Counts a decision here and in the metrics.
    pub fn note(&self, pair: Pair) {
        let enforced = pair.enforced.as_str();
        let shadow = pair.shadow.as_str();
        metrics::counter!("nethical_shadow_verdicts_total", "enforced" => enforced, "shadow" => shadow).increment(1);
        let mut held = self.0.lock();
        if held.as_ref().is_none_or(|counted| counted.digest != pair.digest) {
            *held = Some(VerdictPairs { digest: pair.digest, pairs: [[0; VERDICTS]; VERDICTS] });
        }
        if let Some(counted) = held.as_mut() {
            counted.pairs[pair.enforced as usize][pair.shadow as usize] += 1;
        }
    }

    /// Counts for the latest candidate, without pairs that never occurred.
    pub fn report(&self) -> Option<ShadowReportV1> {
        let held = self.0.lock();
        let counted = held.as_ref()?;
        let each = Verdict::ALL.into_iter().flat_map(|enforced| Verdict::ALL.map(|shadow| (enforced, shadow)));
        let pair = |(enforced, shadow): (Verdict, Verdict)| {
            let count = counted.pairs[enforced as usize][shadow as usize];
            (count > 0).then_some(PairV1 { enforced, shadow, count })
        };
        Some(ShadowReportV1 { digest: counted.digest, pairs: each.filter_map(pair).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_counted_for_one_candidate_at_a_time() {
        let counts = ShadowCounts::default();
        assert_eq!(counts.report(), None);
        let note = |digest: u8, enforced, shadow| counts.note(Pair { digest: [digest; 32], enforced, shadow });
        note(1, Verdict::Allow, Verdict::Allow);
        note(1, Verdict::Allow, Verdict::Block);
        note(1, Verdict::Allow, Verdict::Block);
        let pair = |enforced, shadow, count| PairV1 { enforced, shadow, count };
        let pairs = vec![pair(Verdict::Allow, Verdict::Allow, 1), pair(Verdict::Allow, Verdict::Block, 2)];
        assert_eq!(counts.report(), Some(ShadowReportV1 { digest: [1; 32], pairs }));
        note(2, Verdict::Block, Verdict::Terminate);
        let pairs = vec![pair(Verdict::Block, Verdict::Terminate, 1)];
        assert_eq!(counts.report(), Some(ShadowReportV1 { digest: [2; 32], pairs }));
    }
}
