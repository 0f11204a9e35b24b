//! Counts the verdicts of a canary and of the active bundle on this node, so that an operator can
//! compare them.
//!
//! The ledger chooses the bundle for each agent. The counters restart with the process
//! and with each new pair of bundles, but not when the canary's share changes. The permanent record
//! is in the leaves.

use parking_lot::Mutex;

use nethical_protocol::decision::Verdict;

use crate::runtime::report::CanaryReportV1;

/// A decision made during a canary. Counted after it is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CanarySample {
    /// Digest of the active bundle.
    pub active: [u8; 32],
    /// Digest of the canary.
    pub canary: [u8; 32],
    /// True if the canary decided.
    pub by_canary: bool,
    /// Verdict of the policy.
    pub verdict: Verdict,
}

/// Decisions by bundle and verdict. Counts one pair of bundles at a time.
#[derive(Debug, Default)]
pub struct CanaryCounts(Mutex<Option<CanaryReportV1>>);

impl CanaryCounts {
    /// Counts a decision here and in the metrics.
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

    /// Counts for the latest pair of bundles.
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
