//! Rounds an action's numbers down to the thresholds of a bundle, so that the cache knows them.
//!
//! Amounts and sizes differ from action to action, but most bundles only compare them with
//! constants. All numbers between two constants then have the same result. A number that any policy
//! uses in another way stays as it is.

use std::collections::BTreeSet;

use serde_json::Value;

use super::facts::Facts;
use super::reads::{FactSet, children, path_of};

/// The numbers, with their paths in the context.
const NUMBERS: [(FactSet, [&str; 2]); 4] = [
    (FactSet::AMOUNT, ["action", "amount"]),
    (FactSet::BYTES, ["action", "bytes"]),
    (FactSet::USD, ["cost", "usd_micros"]),
    (FactSet::TOKENS, ["cost", "tokens"]),
];
const COMPARISONS: [&str; 6] = ["<", "<=", ">", ">=", "==", "!="];

/// The values at which a result can change.
#[derive(Debug)]
pub(super) struct Thresholds {
    /// In the order of [`NUMBERS`].
    steps: [BTreeSet<u64>; NUMBERS.len()],
    /// Facts that policies read outside of comparisons with constants.
    exact: FactSet,
}

impl Thresholds {
    /// The thresholds of a bundle without policies.
    pub(super) fn new() -> Self {
        Self { steps: Default::default(), exact: FactSet::NOTHING }
    }

    /// Adds the thresholds of a policy in its JSON form.
    pub(super) fn add(&mut self, policy: &Value) {
        self.search(&policy["conditions"]);
    }

    fn search(&mut self, expression: &Value) {
        if let Some((number, constant)) = comparison(expression) {
            self.steps[number].extend([constant, constant.saturating_add(1)]);
        } else if path_of(expression).is_some() || expression.get("Var").is_some() {
            self.exact = self.exact.or(FactSet::of_expression(expression));
        } else {
            for child in children(expression) {
                self.search(child);
            }
        }
    }

    /// Replaces each number by the smallest one with the same results.
    pub(super) fn round(&self, facts: &mut Facts<'_>) {
        let numbers = [&mut facts.amount, &mut facts.bytes, &mut facts.usd_micros, &mut facts.tokens];
        for ((number, steps), (fact, _)) in numbers.into_iter().zip(&self.steps).zip(NUMBERS) {
            if !self.exact.any(fact) {
                *number = steps.range(..=*number).next_back().copied().unwrap_or(0);
            }
        }
    }
}

/// Returns the place in [`NUMBERS`] and the constant of an expression that compares the two.
fn comparison(expression: &Value) -> Option<(usize, u64)> {
    let only = expression.as_object().filter(|fields| fields.len() == 1)?;
    let sides = COMPARISONS.iter().find_map(|operator| only.get(*operator))?;
    [("left", "right"), ("right", "left")].into_iter().find_map(|(number, constant)| {
        let path = path_of(&sides[number])?;
        Some((NUMBERS.iter().position(|(_, known)| path == known)?, sides[constant]["Value"].as_u64()?))
    })
}
