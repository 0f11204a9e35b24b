//! The ethical taxonomy. Scores a decision's violations for privacy, manipulation, fairness and
//! safety, for human readers of its explanation. No verdict, risk or leaf depends on it.
//!
//! The score of a dimension is the highest `mapping × severity` of all findings, plus the part for
//! the context, times weight and severity multiplier, at most 1000. The primary dimension is the
//! highest one above its threshold. The overall score is the highest score times an adjustment for
//! several high ones. All numbers are in thousandths, converted from the file's decimals.

use std::collections::BTreeMap;

use nethical_ledger::agent::behaviour;

use crate::detect;

mod file;
#[cfg(test)]
mod tests;

/// Dimensions. Their order is the same in all arrays.
pub const DIMENSIONS: [&str; 4] = ["privacy", "manipulation", "fairness", "safety"];
const PRIVACY: usize = 0;
const SAFETY: usize = 3;

/// Violation type of actions that policy blocks.
pub const POLICY: &str = "policy";
/// Bytes of the largest file.
pub const TAXONOMY_BYTES_MAX: usize = 256 * 1024;

/// Scores by dimension, in thousandths.
pub type Scores = [u16; DIMENSIONS.len()];

/// Text of the built-in taxonomy, which the project ships as a file.
pub fn default_text() -> &'static str {
    include_str!("../../../../config/taxonomy.json")
}

/// All violation types: detectors of text and behaviour, and policy.
pub fn violation_types() -> impl Iterator<Item = &'static str> {
    detect::NAMES.into_iter().chain(behaviour::NAMES).chain([POLICY])
}

/// A valid taxonomy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taxonomy {
    /// Version, as given in the file.
    pub version: String,
    /// Scores by violation type.
    mapping: BTreeMap<String, Scores>,
    weights: Scores,
    multipliers: Scores,
    automated: Scores,
    privileged: Scores,
    involved_from: u16,
    primary_from: u16,
    /// Adjustments: for privacy and safety together, for several dimensions, for one.
    adjustments: [u16; 3],
    /// Share of violation types that should be mapped, in thousandths.
    pub coverage_target: u16,
    /// Share of mapped violation types below which a report warns, in thousandths.
    pub coverage_alert: u16,
}

/// Scores of a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Classification {
    /// Scores by dimension.
    pub scores: Scores,
    /// Index of the primary dimension, if any reaches its threshold.
    pub primary: Option<usize>,
    /// Overall score, 0..1000.
    pub overall: u16,
}

/// Coverage of the violation types by a taxonomy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Coverage {
    /// Each violation type with its scores at full severity. None if it is not mapped.
    pub types: Vec<(&'static str, Option<Classification>)>,
    /// Share of mapped types in thousandths.
    pub covered: u16,
}

impl Default for Taxonomy {
    fn default() -> Self {
        Self::parse(default_text()).expect("a test reads the built-in taxonomy")
    }
}

impl Taxonomy {
    /// Reads and checks a taxonomy.
    ///
    /// # Errors
    /// All problems of the text, as sentences.
    pub fn parse(text: &str) -> Result<Self, Vec<String>> {
        file::read(text)
    }

    /// Scores a decision, given its violation types with severities (1..1000) and the marks of its
    /// context.
    pub fn meaning<'a>(
        &self,
        found: impl Iterator<Item = (&'a str, u16)>,
        automated: bool,
        privileged: bool,
    ) -> Option<Classification> {
        let mut worst: Option<[u64; DIMENSIONS.len()]> = None;
        for (name, severity) in found {
            let Some(&mapped) = self.mapping.get(name) else { continue };
            let worst = worst.get_or_insert_default();
            for (worst, mapped) in worst.iter_mut().zip(mapped) {
                *worst = (u64::from(mapped) * u64::from(severity.min(1_000)) / 1_000).max(*worst);
            }
        }
        let mut scores = worst?;
        for (_, added) in [(automated, self.automated), (privileged, self.privileged)].iter().filter(|(is, _)| *is) {
            scores.iter_mut().zip(added).for_each(|(score, added)| *score += u64::from(*added));
        }
        let mut weighed = [0; DIMENSIONS.len()];
        for (index, score) in scores.into_iter().enumerate() {
            let factor = u64::from(self.weights[index]) * u64::from(self.multipliers[index]);
            weighed[index] = (score.min(1_000) * factor / 1_000_000).min(1_000) as u16;
        }
        Some(self.judge(weighed))
    }

    fn judge(&self, scores: Scores) -> Classification {
        let top = scores.into_iter().max().unwrap_or(0);
        let high = |index: usize| scores[index] >= self.primary_from;
        let several = (0..DIMENSIONS.len()).filter(|index| high(*index)).count() > 1;
        let [both, many, one] = self.adjustments;
        let adjustment = match (high(PRIVACY) && high(SAFETY), several) {
            (true, _) => both,
            (false, true) => many,
            (false, false) => one,
        };
        let overall = (u64::from(top) * u64::from(adjustment) / 1_000).min(1_000) as u16;
        let primary = scores.iter().position(|score| *score == top).filter(|_| top >= self.primary_from);
        Classification { scores, primary, overall }
    }

    /// Dimensions with a relevant score, highest first.
    pub fn involved(&self, meaning: &Classification) -> Vec<(&'static str, u16)> {
        let mut involved: Vec<(&'static str, u16)> = DIMENSIONS.into_iter().zip(meaning.scores).collect();
        involved.retain(|(_, score)| *score >= self.involved_from);
        involved.sort_by_key(|(_, score)| std::cmp::Reverse(*score));
        involved
    }

    /// Share of the violation types that are mapped.
    pub fn coverage(&self) -> Coverage {
        let meaning = |name: &'static str| (name, self.meaning([(name, 1_000)].into_iter(), false, false));
        let types: Vec<_> = violation_types().map(meaning).collect();
        let mapped = types.iter().filter(|(_, meaning)| meaning.is_some()).count();
        Coverage { covered: (mapped * 1_000 / types.len()) as u16, types }
    }
}
