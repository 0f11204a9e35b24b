//! Fills in the costs that an action does not declare itself. This module adds the token counts and
//! the monetary cost of a model call, and determines how the call counts against concurrency
//! limits.
//!
//! Callers declare token counts and never need to know prices. A reservation must cover the highest
//! possible cost of the call. If the caller gives no token maximum, the model's own maximum is
//! used. No price is applied to a call that already declares a monetary cost.

use std::borrow::Cow;

use nethical_ledger::command::BillingV1;
use nethical_protocol::action::price::{
    CACHE_READ, CACHE_WRITE, IN_FLIGHT, INPUT, INPUT_TOKENS_DEFAULT, OUTPUT, OUTPUT_TOKENS_DEFAULT, Price, TOKENS,
    Tokens,
};
use nethical_protocol::action::{Action, ActionKind, Cost, money};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::COSTS_PER_ACTION_MAX;

use crate::rules::view::ControlView;

/// Returns the costs to charge for an action, and its billing settings.
///
/// # Errors
/// Returns `too-large` if the action ends up with more cost units than an audit record can store.
pub(super) fn billed<'a>(view: &ControlView, action: &'a Action) -> Result<(Cow<'a, [Cost]>, BillingV1), Problem> {
    let mut costs = Cow::Borrowed(&action.cost[..]);
    let reports_end = costs.iter().any(|cost| cost.unit == IN_FLIGHT && cost.ttl_s > 0);
    let mut billing = BillingV1::default();
    if action.kind == ActionKind::ModelCall && !costs.is_empty() {
        let price = view.prices().of(&action.name);
        let price = price.filter(|_| !costs.iter().any(|cost| money::is_money(&cost.unit)));
        billing.price = meter(costs.to_mut(), price, reports_end).map(|price| Box::new(price.clone()));
        billing.charges_expiry = reports_end;
    }
    // The `in_flight` unit makes a call count against concurrency limits. Drop the unit if the
    // action reserves any other unit, because concurrency limits count every reservation anyway.
    // Also drop it if there is no concurrency limit, so that the caller does not have to settle a
    // useless reservation.
    let reserves_more = || costs.iter().any(|cost| cost.unit != IN_FLIGHT && cost.ttl_s > 0);
    if reports_end && (reserves_more() || !view.counts_calls_in_flight(&action.tenant)) {
        costs.to_mut().retain(|cost| cost.unit != IN_FLIGHT);
    }
    if costs.len() > COSTS_PER_ACTION_MAX {
        let detail =
            format!("the model call has more than {COSTS_PER_ACTION_MAX} cost units, including token counts and price");
        return Err(Problem::new(Code::TooLarge, detail));
    }
    billing.charges_expiry |= costs.iter().any(|cost| cost.ttl_s > 0 && money::is_money(&cost.unit));
    Ok((costs, billing))
}

/// Adds any missing token maximums, the total token count and the monetary cost to `costs`. Returns
/// the price if it was applied.
fn meter<'p>(costs: &mut Vec<Cost>, price: Option<&'p Price>, reports_end: bool) -> Option<&'p Price> {
    let amount = |costs: &[Cost], unit: &str| costs.iter().find(|cost| cost.unit == unit).map(|cost| cost.amount);
    let is_of_tokens = |cost: &&Cost| [TOKENS, INPUT, OUTPUT, IN_FLIGHT].contains(&&*cost.unit);
    let ttl_s = costs.iter().filter(is_of_tokens).map(|cost| cost.ttl_s).max()?;
    let add = |costs: &mut Vec<Cost>, unit: &str, value: u64| {
        if amount(costs, unit).is_none() {
            costs.push(Cost { unit: unit.to_owned(), amount: value, ttl_s });
        }
    };
    if amount(costs, INPUT).or(amount(costs, OUTPUT)).is_none() && (!reports_end || amount(costs, TOKENS).is_some()) {
        let (price, total) = price.zip(amount(costs, TOKENS))?;
        add(costs, &price.unit, price.max_cost_of_total(total));
        return Some(price);
    }
    if ttl_s > 0 && (reports_end || price.is_some()) {
        let input_max = price.and_then(|price| price.input_tokens_max);
        let reserved_input = costs.iter_mut().filter(|cost| cost.unit == INPUT && cost.ttl_s > 0);
        reserved_input.for_each(|cost| cost.amount = cost.amount.min(input_max.unwrap_or(u64::MAX)));
        add(costs, INPUT, input_max.unwrap_or(INPUT_TOKENS_DEFAULT));
        add(costs, OUTPUT, price.and_then(|price| price.output_tokens_max).unwrap_or(OUTPUT_TOKENS_DEFAULT));
        [CACHE_READ, CACHE_WRITE].into_iter().for_each(|unit| add(costs, unit, 0));
    }
    let tokens = Tokens::of(|unit| amount(costs, unit));
    add(costs, TOKENS, tokens.total());
    let price = price?;
    add(costs, &price.unit, if ttl_s > 0 { price.most(tokens.input, tokens.output) } else { price.of(tokens) });
    Some(price)
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;

    use nethical_protocol::action::price::Rates;

    use super::*;

    /// Runs `meter` on costs written as `unit=amount`, where a trailing `?` marks a reserved
    /// amount.
    fn metered(stated: &str, is_priced: bool) -> String {
        let per_million = Rates { input: 1_000_000, output: 4_000_000, cache_read: None, cache_write: Some(2_000_000) };
        let input_tokens_max = Some(1_000);
        let output_tokens_max = Some(100);
        let price =
            Price { unit: "usd_micros".into(), per_million, long_context: None, input_tokens_max, output_tokens_max };
        let cost = |(unit, amount): (&str, &str)| Cost {
            unit: unit.to_owned(),
            amount: amount.trim_end_matches('?').parse().expect("a number"),
            ttl_s: u64::from(amount.ends_with('?')),
        };
        let mut costs: Vec<Cost> = stated.split(' ').filter_map(|word| word.split_once('=')).map(cost).collect();
        meter(&mut costs, Some(&price).filter(|_| is_priced), stated.contains(IN_FLIGHT));
        let shown = costs.iter().filter(|cost| cost.amount > 0 && cost.unit != IN_FLIGHT);
        shown.map(|cost| format!("{}={}{}", cost.unit, cost.amount, if cost.ttl_s > 0 { "?" } else { "" })).join(" ")
    }

    #[test]
    fn a_model_call_reserves_the_most_that_it_can_use() {
        for (stated, is_priced, completed) in [
            ("tokens.input=10? tokens.output=5?", true, "tokens.input=10? tokens.output=5? tokens=15? usd_micros=40?"),
            ("in_flight=1?", true, "tokens.input=1000? tokens.output=100? tokens=1100? usd_micros=2400?"),
            ("tokens.input=9999?", true, "tokens.input=1000? tokens.output=100? tokens=1100? usd_micros=2400?"),
            ("in_flight=1? tokens.input=10?", false, "tokens.input=10? tokens.output=32768? tokens=32778?"),
            ("tokens.input=10 tokens.output=5", true, "tokens.input=10 tokens.output=5 tokens=15 usd_micros=30"),
            ("tokens=10?", true, "tokens=10? usd_micros=40?"),
            ("tokens=10?", false, "tokens=10?"),
            ("pages=3", true, "pages=3"),
        ] {
            assert_eq!(metered(stated, is_priced), completed, "{stated}");
        }
    }
}
