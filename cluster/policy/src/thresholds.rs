//! Rounds an action's numeric attributes down to the thresholds used in a slice, which improves
//! the cache hit rate.
//!
//! Amounts and sizes differ from action to action, but most bundles only compare them with
//! constants. All values between two adjacent constants then give the same result, so they can
//! share a cache entry. An attribute is not rounded if any policy does more than compare it with a
//! constant.

use std::collections::BTreeSet;

use serde_json::Value;

use super::facts::Facts;
use super::reads::{FactSet, children, comparison, path_of};

/// The numeric attributes that can be rounded, with their paths in the context.
const NUMBERS: [(FactSet, [&str; 2]); 6] = [
    (FactSet::AMOUNT, ["action", "amount"]),
    (FactSet::BYTES, ["action", "bytes"]),
    (FactSet::USD, ["cost", "usd_micros"]),
    (FactSet::TOKENS, ["cost", "tokens"]),
    (FactSet::RISK, ["agent", "risk"]),
    (FactSet::DETECTOR_SCORE, ["detector", "score"]),
];

/// For each numeric attribute, the values at which the result of an evaluation can change.
#[derive(Debug)]
pub(super) struct Thresholds {
    /// The thresholds of each attribute, in the order of [`NUMBERS`].
    steps: [BTreeSet<u64>; NUMBERS.len()],
    /// The attributes that must not be rounded, because some policy does more than compare them
    /// with a constant.
    exact: FactSet,
}

impl Thresholds {
    /// Creates an empty set of thresholds.
    pub(super) fn new() -> Self {
        Self { steps: Default::default(), exact: FactSet::NOTHING }
    }

    /// Returns the thresholds that a policy uses. `policy` is the policy's JSON form.
    pub(super) fn of(policy: &Value) -> Self {
        let mut thresholds = Self::new();
        thresholds.search(&policy["conditions"]);
        thresholds
    }

    /// Adds the thresholds of other policies.
    pub(super) fn merge(&mut self, other: Self) {
        self.exact = self.exact.or(other.exact);
        for (steps, added) in self.steps.iter_mut().zip(other.steps) {
            steps.extend(added);
        }
    }

    /// Returns `true` if any numeric attribute must not be rounded.
    pub(super) fn has_exact(&self) -> bool {
        NUMBERS.iter().any(|(fact, _)| self.exact.any(*fact))
    }

    fn search(&mut self, expression: &Value) {
        if let Some((number, constant)) = threshold(expression) {
            self.steps[number].extend([constant, constant.saturating_add(1)]);
        } else if path_of(expression).is_some() || expression.get("Var").is_some() {
            self.exact = self.exact.or(FactSet::of_expression(expression));
        } else {
            for child in children(expression) {
                self.search(child);
            }
        }
    }

    /// Replaces each numeric attribute with the smallest value that gives the same evaluation
    /// result.
    pub(super) fn round(&self, facts: &mut Facts<'_>) {
        let numbers = [
            &mut facts.amount,
            &mut facts.bytes,
            &mut facts.usd_micros,
            &mut facts.tokens,
            &mut facts.risk,
            &mut facts.detector.score,
        ];
        for ((number, steps), (fact, _)) in numbers.into_iter().zip(&self.steps).zip(NUMBERS) {
            if !self.exact.any(fact) {
                *number = steps.range(..=*number).next_back().copied().unwrap_or(0);
            }
        }
    }
}

/// If `expression` compares a numeric attribute with a constant, returns the attribute's index in
/// [`NUMBERS`] and the constant.
fn threshold(expression: &Value) -> Option<(usize, u64)> {
    let (path, constant) = comparison(expression)?;
    Some((NUMBERS.iter().position(|(_, known)| path == known)?, u64::try_from(constant).ok()?))
}
