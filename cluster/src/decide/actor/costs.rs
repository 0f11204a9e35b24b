//! Fills in the costs that an action does not declare itself. This module adds the token counts and
//! the monetary cost of a model call, and determines how the call counts against concurrency
//! limits.
//!
//! Callers declare token counts and never need to know prices. A model call reserves the caller's
//! estimate, and its settlement charges any excess. Only a limit with a hard cap makes the call
//! reserve its highest possible cost, and stay charged for that cost if its reservation expires.

use std::borrow::Cow;

use nethical_ledger::command::BillingV1;
use nethical_protocol::action::price::{CACHE_READ, CACHE_WRITE, IN_FLIGHT, INPUT, OUTPUT, TOKENS, Tokens};
use nethical_protocol::action::{Action, ActionKind, Cost, money};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::JsonFields;
use nethical_protocol::limits::COSTS_PER_ACTION_MAX;

use crate::control::state::view::{ControlView, Tenant};
use crate::runtime::pricing::Tariff;

/// Number of input or output tokens to reserve if the caller gives no estimate.
const DEFAULT_TOKEN_ESTIMATE: u64 = 1_000;
/// Maximum number of input tokens of a model whose own maximum is unknown.
const INPUT_TOKENS_MAX: u64 = 1_048_576;
/// Maximum number of output tokens of a model whose own maximum is unknown.
const OUTPUT_TOKENS_MAX: u64 = 128_000;

/// The circumstances that determine what a model call reserves.
#[derive(Debug, Clone, Copy)]
pub(super) struct CostContext {
    /// Whether a limit with a hard cap applies to the call.
    pub(super) has_hard_cap: bool,
    /// Time of the decision, in nanoseconds since the Unix epoch.
    pub(super) now_ns: u64,
}

/// Returns the costs to charge for an action, and its billing settings.
///
/// # Errors
/// Returns `too-large` if the action ends up with more cost units than an audit record can store.
pub(super) fn costs_and_billing<'a>(
    view: &ControlView,
    tenant: &Tenant,
    action: &'a Action,
    context: CostContext,
) -> Result<(Cow<'a, [Cost]>, BillingV1), Problem> {
    let mut costs = Cow::Borrowed(&action.cost[..]);
    let will_settle = costs.iter().any(|cost| cost.unit == IN_FLIGHT && cost.ttl_s > 0);
    let mut billing = BillingV1::default();
    if !action.owner.is_empty() && costs.iter().any(|cost| cost.ttl_s > 0) {
        billing.owner = tenant.keys.keyed_id("owner", &action.owner);
    }

    if action.kind == ActionKind::ModelCall && !costs.is_empty() {
        let tariff = Tariff::for_model(&view.prices().table, &action.name);
        let charges = add_model_costs(costs.to_mut(), &tariff, &action.args_json, context);
        if has_money(&charges) {
            billing.source = tariff.source();
        }
        billing.input_charges =
            charges.iter().map(|cost| (tenant.keys.keyed_id("unit", &cost.unit), cost.amount)).collect();
        // The call may still be running when its reservation expires, so a hard cap must not give
        // its units to other calls.
        billing.is_charged_in_full = context.has_hard_cap;
        billing.price = tariff.price.map(Box::new);
        billing.listing = tariff.listing.map(Box::new);
    }

    // The `in_flight` unit makes a call count against concurrency limits. Drop the unit if the
    // action reserves any other unit, because concurrency limits count every reservation anyway.
    // Also drop it if there is no concurrency limit, so that the caller does not have to settle a
    // useless reservation.
    if will_settle && (reserves_other_units(&costs) || !view.has_concurrency_limit(&action.tenant)) {
        costs.to_mut().retain(|cost| cost.unit != IN_FLIGHT);
    }

    if costs.len() > COSTS_PER_ACTION_MAX {
        let detail =
            format!("the model call has more than {COSTS_PER_ACTION_MAX} cost units, including token counts and price");
        return Err(Problem::new(Code::TooLarge, detail));
    }
    Ok((costs, billing))
}

fn amount_of(costs: &[Cost], unit: &str) -> Option<u64> {
    costs.iter().find(|cost| cost.unit == unit).map(|cost| cost.amount)
}

fn has_money(costs: &[Cost]) -> bool {
    costs.iter().any(|cost| money::is_money(&cost.unit))
}

/// Returns `true` if any unit other than `in_flight` is reserved.
fn reserves_other_units(costs: &[Cost]) -> bool {
    costs.iter().any(|cost| cost.unit != IN_FLIGHT && cost.ttl_s > 0)
}

fn add_if_missing(costs: &mut Vec<Cost>, unit: &str, amount: u64, ttl_s: u64) {
    if amount_of(costs, unit).is_none() {
        costs.push(Cost { unit: unit.to_owned(), amount, ttl_s });
    }
}

/// Raises the reserved cost in `unit` to at least `amount`, or adds the cost if it is missing.
fn raise_to(costs: &mut Vec<Cost>, unit: &str, amount: u64, ttl_s: u64) {
    add_if_missing(costs, unit, amount, ttl_s);
    for cost in costs {
        if cost.unit == unit && cost.ttl_s > 0 {
            cost.amount = cost.amount.max(amount);
        }
    }
}

/// Adds any missing token counts, the total token count and the monetary cost to `costs`. Returns
/// the charges for only the estimated input of a reserved call (see [`BillingV1::input_charges`]).
///
/// A cost with a `ttl_s` above 0 is reserved, and any other cost is charged at once. The added
/// costs get the longest `ttl_s` among the token counts and `in_flight`. Nothing is added if the
/// call declares none of those.
fn add_model_costs(costs: &mut Vec<Cost>, tariff: &Tariff, args_json: &str, context: CostContext) -> Vec<Cost> {
    let is_token_or_in_flight = |cost: &&Cost| [TOKENS, INPUT, OUTPUT, IN_FLIGHT].contains(&&*cost.unit);
    let Some(ttl_s) = costs.iter().filter(is_token_or_in_flight).map(|cost| cost.ttl_s).max() else {
        return Vec::new();
    };
    let will_settle = costs.iter().any(|cost| cost.unit == IN_FLIGHT && cost.ttl_s > 0);
    let is_reserved = ttl_s > 0;
    let is_capped = context.has_hard_cap && is_reserved;

    // A cost that the caller declares replaces the price, unless it is zero.
    if tariff.unit().is_some() {
        costs.retain(|cost| cost.amount > 0 || !money::is_money(&cost.unit));
    }
    let currency_unit = if has_money(costs) { None } else { tariff.unit() };

    // Without input and output counts, price only the total. They are estimated instead if there is
    // a hard cap, or if a call that will be settled declares no tokens at all.
    let total = amount_of(costs, TOKENS);
    let is_missing_counts = amount_of(costs, INPUT).or(amount_of(costs, OUTPUT)).is_none();
    if is_missing_counts && !is_capped && (!will_settle || total.is_some()) {
        if let Some((unit, cost)) =
            currency_unit.zip(total.and_then(|total| tariff.estimate_total(total, context.now_ns)))
        {
            add_if_missing(costs, unit, cost, ttl_s);
        }
        return Vec::new();
    }

    let [input_max, output_max] = if is_reserved { token_maxima(tariff, args_json) } else { [0, 0] };
    if is_reserved {
        add_if_missing(costs, INPUT, DEFAULT_TOKEN_ESTIMATE.min(input_max), ttl_s);
        add_if_missing(costs, OUTPUT, DEFAULT_TOKEN_ESTIMATE.min(output_max), ttl_s);
        add_if_missing(costs, CACHE_READ, 0, ttl_s);
        add_if_missing(costs, CACHE_WRITE, 0, ttl_s);
    }
    let estimate = Tokens::from_amounts(|unit| amount_of(costs, unit));

    // Under a hard cap, reserve the most that the call can cost. Otherwise, the estimate is enough.
    if is_capped {
        raise_to(costs, INPUT, input_max, ttl_s);
        raise_to(costs, OUTPUT, output_max, ttl_s);
        let maximum = Tokens::from_amounts(|unit| amount_of(costs, unit));
        raise_to(costs, CACHE_READ, maximum.input, ttl_s);
        raise_to(costs, CACHE_WRITE, maximum.input, ttl_s);
        raise_to(costs, TOKENS, maximum.total(), ttl_s);
        if let Some((unit, cost)) = tariff.unit().zip(tariff.worst_case(maximum.input, maximum.output, context.now_ns))
        {
            raise_to(costs, unit, cost, ttl_s);
        }
    } else {
        add_if_missing(costs, TOKENS, estimate.total(), ttl_s);
        if let Some((unit, cost)) = currency_unit.zip(tariff.estimate(estimate, context.now_ns)) {
            add_if_missing(costs, unit, cost, ttl_s);
        }
    }

    if !is_reserved || amount_of(costs, INPUT).is_none() {
        return Vec::new();
    }
    input_charges(costs, tariff, currency_unit, estimate, context.now_ns)
}

/// Returns the charges for only the input of `estimate`, each capped at its amount in `costs`. They
/// include the price of that input if `currency_unit` is given.
fn input_charges(
    costs: &[Cost],
    tariff: &Tariff,
    currency_unit: Option<&str>,
    estimate: Tokens,
    now_ns: u64,
) -> Vec<Cost> {
    let input_only = Tokens { output: 0, ..estimate };
    let counts = [
        (INPUT, input_only.input),
        (OUTPUT, 0),
        (CACHE_READ, input_only.cache_read),
        (CACHE_WRITE, input_only.cache_write),
        (TOKENS, input_only.input),
    ];
    let charges = counts.into_iter().chain(currency_unit.zip(tariff.estimate(input_only, now_ns)));
    charges.filter_map(|(unit, amount)| Some(Cost::charged(unit, amount.min(amount_of(costs, unit)?)))).collect()
}

/// Returns the largest possible numbers of input and output tokens. These are the model's maxima,
/// or the caller's bounds in the arguments if those are lower.
fn token_maxima(tariff: &Tariff, args_json: &str) -> [u64; 2] {
    let mut args = JsonFields::parse("args", args_json).ok();
    let mut bound = |name: &'static str| args.as_mut()?.read_u64(name).ok().flatten();
    let price = tariff.price.as_ref();
    let context_tokens = tariff.listing.as_ref().and_then(|listing| listing.context_tokens);

    let input = min_of(bound("input_tokens_max"), price.and_then(|price| price.input_tokens_max).or(context_tokens));
    let output = min_of(bound("output_tokens_max"), price.and_then(|price| price.output_tokens_max));
    [input.unwrap_or(INPUT_TOKENS_MAX), output.unwrap_or(OUTPUT_TOKENS_MAX).min(context_tokens.unwrap_or(u64::MAX))]
}

/// Returns the lower of two optional bounds.
fn min_of(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use itertools::Itertools;

    use nethical_protocol::action::price::{Price, Rates};

    use super::*;

    /// 1 November 2026.
    const NOW_NS: u64 = 1_793_491_200 * 1_000_000_000;

    /// Runs `add_model_costs` on costs written as `unit=amount`, where a trailing `?` marks a
    /// reserved amount. Returns the completed costs and the charges for the input.
    fn metered(model: &str, stated: &str, args_json: &str, has_hard_cap: bool) -> [String; 2] {
        let price = Price {
            unit: "usd_micros".into(),
            per_million: Rates { input: 1_000_000, output: 4_000_000, cache_read: None, cache_write: Some(2_000_000) },
            long_context: None,
            input_tokens_max: Some(9_000),
            output_tokens_max: Some(3_000),
        };
        let tariff = Tariff::for_model(&BTreeMap::from([("house".to_owned(), price)]), model);
        let cost = |(unit, amount): (&str, &str)| Cost {
            unit: unit.to_owned(),
            amount: amount.trim_end_matches('?').parse().expect("a number"),
            ttl_s: u64::from(amount.ends_with('?')),
        };
        let mut costs: Vec<Cost> = stated.split(' ').filter_map(|word| word.split_once('=')).map(cost).collect();
        let charges = add_model_costs(&mut costs, &tariff, args_json, CostContext { has_hard_cap, now_ns: NOW_NS });
        [costs, charges].map(|costs| {
            let shown = costs
                .iter()
                .filter(|cost| cost.amount > 0 && ![IN_FLIGHT, CACHE_READ, CACHE_WRITE].contains(&&*cost.unit));
            shown
                .map(|cost| format!("{}={}{}", cost.unit, cost.amount, if cost.ttl_s > 0 { "?" } else { "" }))
                .join(" ")
        })
    }

    #[test]
    fn a_model_call_reserves_its_estimate() {
        for (model, stated, completed) in [
            (
                "house",
                "tokens.input=10? tokens.output=5?",
                "tokens.input=10? tokens.output=5? tokens=15? usd_micros=30?",
            ),
            ("house", "in_flight=1?", "tokens.input=1000? tokens.output=1000? tokens=2000? usd_micros=5000?"),
            ("gpt-4o", "tokens.input=40?", "tokens.input=40? tokens.output=1000? tokens=1040? usd_micros=10100?"),
            ("nameless", "tokens.input=10?", "tokens.input=10? tokens.output=1000? tokens=1010?"),
            ("nameless", "in_flight=1? tokens.input=10?", "tokens.input=10? tokens.output=1000? tokens=1010?"),
            ("house", "tokens.input=10 tokens.output=5", "tokens.input=10 tokens.output=5 tokens=15 usd_micros=30"),
            ("house", "tokens.input=10 usd_micros=0", "tokens.input=10 tokens=10 usd_micros=10"),
            ("house", "tokens.input=10 usd_micros=3", "tokens.input=10 usd_micros=3 tokens=10"),
            ("text-embedding-3-small", "tokens.input=2", "tokens.input=2 tokens=2 usd_micros=1"),
            ("house", "tokens=10?", "tokens=10? usd_micros=40?"),
            ("nameless", "tokens=10?", "tokens=10?"),
            ("house", "pages=3", "pages=3"),
        ] {
            assert_eq!(metered(model, stated, "{}", false)[0], completed, "{model}: {stated}");
        }
    }

    #[test]
    fn a_hard_cap_reserves_the_worst_case_and_keeps_the_estimate_of_the_input() {
        let stated = "tokens.input=10? tokens.output=5?";
        let bounds = r#"{"input_tokens_max":100,"output_tokens_max":50}"#;
        let invalid = r#"{"input_tokens_max":-1,"output_tokens_max":"few"}"#;
        for (model, args_json, completed, input_micros) in [
            ("house", bounds, "tokens.input=100? tokens.output=50? tokens=150? usd_micros=400?", 10),
            ("house", invalid, "tokens.input=9000? tokens.output=3000? tokens=12000? usd_micros=30000?", 10),
            ("gpt-4.1", bounds, "tokens.input=100? tokens.output=50? tokens=150? usd_micros=1050?", 20),
        ] {
            let input = format!("tokens.input=10 tokens=10 usd_micros={input_micros}");
            assert_eq!(metered(model, stated, args_json, true), [completed.to_owned(), input], "{model}");
        }
    }
}
