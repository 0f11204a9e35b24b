//! The attributes of `context.detector`, which describe the result of the external detector.

use cedar_policy::RestrictedExpression;

use nethical_analysis::detect::external::ExternalScan;

use super::cedar::{long, record, texts};
use crate::reads::FactSet;

/// The parts of the external detector's result that a bundle reads. Spans are not visible to
/// policies.
#[derive(Debug, Default, Hash)]
pub struct DetectorFacts<'a> {
    /// The highest score, from 0 to 1000.
    pub score: u64,
    scanned: bool,
    failed: bool,
    entities: &'a [String],
}

impl<'a> DetectorFacts<'a> {
    pub(super) fn of(scan: Option<&'a ExternalScan>, reads: FactSet) -> Self {
        let mut facts = Self::default();
        let Some(scan) = scan else { return facts };
        if reads.any(FactSet::DETECTOR_SCORE) {
            facts.score = scan.score.into();
        }
        if reads.any(FactSet::DETECTOR) {
            facts.scanned = scan.failure.is_none();
            facts.failed = scan.failure.is_some();
            facts.entities = &scan.entities;
        }
        facts
    }

    /// Builds the Cedar record.
    pub fn to_record(&self) -> RestrictedExpression {
        record([
            ("scanned", RestrictedExpression::new_bool(self.scanned)),
            ("failed", RestrictedExpression::new_bool(self.failed)),
            ("score", long(self.score)),
            ("entities", texts(self.entities)),
        ])
    }
}
