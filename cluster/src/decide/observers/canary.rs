//! Counts the verdicts of the active policy bundle and of the canary bundle on this node, so that
//! an operator can compare them. A *canary* is a new bundle that applies to only a percentage of
//! the agents.
//!
//! The ledger determines which bundle applies to each agent. The counters are reset when the
//! process restarts or either bundle changes, but not when the canary's rollout percentage changes.
//! The permanent record of the verdicts is the audit trail.

use parking_lot::Mutex;

use nethical_protocol::decision::Verdict;

use crate::runtime::report::CanaryReportV1;

/// A decision made during a canary rollout. It is counted after the decision has been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CanarySample {
    /// Digest of the active bundle.
    pub active: [u8; 32],
    /// Digest of the canary bundle.
    pub canary: [u8; 32],
    /// Whether the canary bundle made the decision.
    pub by_canary: bool,
    /// The verdict that the policy returned.
    pub verdict: Verdict,
}

/// Decision counts per bundle and verdict, for the current pair of active and canary bundles only.
#[derive(Debug, Default)]
pub struct CanaryCounts(Mutex<Option<CanaryReportV1>>);

impl CanaryCounts {
    /// Adds a decision to these counts and to the node's metrics.
    pub fn note(&self, judged: CanarySample) {
        let CanarySample { active, canary, by_canary, verdict } = judged;
        let bundle = if by_canary { "canary" } else { "active" };
        metrics::counter!("nethical_canary_verdicts_total", "bundle" => bundle, "verdict" => verdict.as_str())
            .increment(1);
        let mut held = self.0.lock();
        if held.as_ref().is_none_or(|counted| (counted.active, counted.canary) != (active, canary)) {
            *held = Some(CanaryReportV1 { active, canary, by_active: [0; 5], by_canary: [0; 5] });
        }
        if let Some(counted) = held.as_mut() {
            let verdicts = if by_canary { &mut counted.by_canary } else { &mut counted.by_active };
            verdicts[verdict as usize] += 1;
        }
    }

    /// Returns the counts for the most recent pair of bundles.
    pub fn report(&self) -> Option<CanaryReportV1> {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts_are_counted_by_bundle_for_one_pair_at_a_time() {
        let counts = CanaryCounts::default();
        assert_eq!(counts.report(), None);
        let note = |canary: u8, by_canary, verdict| {
            counts.note(CanarySample { active: [1; 32], canary: [canary; 32], by_canary, verdict });
        };
        note(2, true, Verdict::Block);
        note(2, true, Verdict::Block);
        note(2, false, Verdict::Allow);
        let counted =
            CanaryReportV1 { active: [1; 32], canary: [2; 32], by_active: [1, 0, 0, 0, 0], by_canary: [0, 0, 0, 2, 0] };
        assert_eq!(counts.report(), Some(counted));
        note(3, false, Verdict::Terminate);
        let renewed = counts.report().expect("counted");
        assert_eq!((renewed.canary, renewed.by_active, renewed.by_canary), ([3; 32], [0, 0, 0, 0, 1], [0; 5]));
    }
}
