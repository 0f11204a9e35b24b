//! Evaluates a candidate policy bundle without enforcing it (*shadow mode*), and counts how often
//! it agrees with the active policy.
//!
//! The candidate's verdict affects neither the decision nor the response. It is only stored in the
//! encrypted audit body and counted on this node. The counters are not a permanent record: they are
//! reset when the process restarts or the candidate changes.

use parking_lot::Mutex;

use nethical_audit_store::body::ShadowV1;
use nethical_policy::{Bundle, DecidingBundles, PolicyResult};
use nethical_protocol::decision::Verdict;

use crate::runtime::report::{PairV1, ShadowReportV1};

const VERDICTS: usize = Verdict::ALL.len();

/// Returns the candidate bundle's verdict for an action that the active policy has already
/// evaluated. The tenant's bundle is evaluated together with the candidate, just as it is with the
/// active bundle.
pub fn shadow_verdict(candidate: &DecidingBundles, evaluate: impl Fn(&Bundle) -> PolicyResult) -> ShadowV1 {
    let evaluation = candidate.evaluate(evaluate);
    ShadowV1 { digest: candidate.cluster.digest(), verdict: evaluation.verdict, rules: evaluation.rules }
}

/// The active policy's verdict and the shadow verdict for one decision. The pair is counted after
/// the decision has been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pair {
    /// Digest of the candidate bundle.
    pub digest: [u8; 32],
    /// Verdict of the active policy.
    pub enforced: Verdict,
    /// Verdict of the candidate bundle.
    pub shadow: Verdict,
}

/// Decision counts per pair of enforced and shadow verdicts, for the current candidate bundle only.
#[derive(Debug, Default)]
pub struct ShadowCounts(Mutex<Option<VerdictPairs>>);

#[derive(Debug)]
struct VerdictPairs {
    digest: [u8; 32],
    pairs: [[u64; VERDICTS]; VERDICTS],
}

impl ShadowCounts {
    /// Adds a decision to these counts and to the node's metrics.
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

    /// Returns the counts for the most recent candidate bundle, omitting pairs whose count is zero.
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
