//! Prices of models, and the units in which model calls are counted.
//!
//! Token counts follow OpenTelemetry's conventions for generative AI: cached tokens are a part of the
//! input, and reasoning is a part of the output. All arithmetic is in integers, and rounds up once.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::money;

/// Unit of all tokens of a call.
pub const TOKENS: &str = "tokens";
/// Unit of input tokens, cached ones included.
pub const INPUT: &str = "tokens.input";
/// Unit of output tokens.
pub const OUTPUT: &str = "tokens.output";
/// Unit of the input tokens that were read from the provider's cache.
pub const CACHE_READ: &str = "tokens.cache_read";
/// Unit of the input tokens that were written to the provider's cache.
pub const CACHE_WRITE: &str = "tokens.cache_write";
/// Unit that a caller reserves to say that it will report the end of the action.
pub const IN_FLIGHT: &str = "in_flight";
/// All of these units.
pub const UNITS: [&str; 6] = [TOKENS, INPUT, OUTPUT, CACHE_READ, CACHE_WRITE, IN_FLIGHT];

/// Input tokens reserved for a call without a bound of its own, if the table has none.
pub const INPUT_TOKENS_DEFAULT: u64 = 200_000;
/// The same for output tokens.
pub const OUTPUT_TOKENS_DEFAULT: u64 = 32_768;
/// Highest price of a million tokens: a million whole units of the currency.
const RATE_MAX: u64 = 1_000_000_000_000;
const MILLION: u128 = 1_000_000;

/// What a million tokens of each kind cost, in millionths of a currency: 150,000 for $0.15.
#[skip_serializing_none]
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
#[serde(deny_unknown_fields)]
pub struct Rates {
    /// Input tokens that no cache takes part in.
    pub input: u64,
    /// Output tokens.
    pub output: u64,
    /// Input tokens that are read from the cache. Default: as `input`.
    pub cache_read: Option<u64>,
    /// Input tokens that are written to the cache. Default: as `input`.
    pub cache_write: Option<u64>,
}

/// Other rates for all tokens of a call with a long input.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
#[serde(deny_unknown_fields)]
pub struct LongContext {
    /// The rates apply to calls with more input tokens than this.
    pub above_tokens: u64,
    /// The rates.
    pub per_million: Rates,
}

/// The price of a model.
#[skip_serializing_none]
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
#[serde(deny_unknown_fields)]
pub struct Price {
    /// The unit of the rates, such as `usd_micros`.
    pub unit: String,
    /// The rates.
    pub per_million: Rates,
    /// The rates of calls with a long input, if they differ.
    pub long_context: Option<LongContext>,
    /// The most input tokens that the model accepts.
    pub input_tokens_max: Option<u64>,
    /// The most output tokens that it writes.
    pub output_tokens_max: Option<u64>,
}

/// The tokens of one call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tokens {
    /// All input tokens.
    pub input: u64,
    /// All output tokens.
    pub output: u64,
    /// The part of the input that was read from the cache.
    pub cache_read: u64,
    /// The part of the input that was written to the cache.
    pub cache_write: u64,
}

impl Tokens {
    /// Reads the tokens from amounts by unit. A missing unit counts as 0.
    pub fn of(amount: impl Fn(&str) -> Option<u64>) -> Self {
        let [input, output, cache_read, cache_write] =
            [INPUT, OUTPUT, CACHE_READ, CACHE_WRITE].map(|unit| amount(unit).unwrap_or(0));
        Self { input, output, cache_read, cache_write }
    }

    /// Input and output together.
    pub fn total(&self) -> u64 {
        self.input.saturating_add(self.output)
    }

    /// Input tokens that no cache took part in. `None` if the cached ones are more than the input.
    pub fn uncached(&self) -> Option<u64> {
        self.input.checked_sub(self.cache_read)?.checked_sub(self.cache_write)
    }
}

impl Rates {
    fn of_input(&self) -> [u64; 3] {
        [self.input, self.cache_read.unwrap_or(self.input), self.cache_write.unwrap_or(self.input)]
    }

    fn most(&self, input: u64, output: u64) -> u64 {
        sum([(input, self.of_input().into_iter().max().unwrap_or(0)), (output, self.output)])
    }
}

impl Price {
    /// What a call with these tokens costs.
    pub fn of(&self, tokens: Tokens) -> u64 {
        let rates = self.rates_at(tokens.input);
        let [input, cache_read, cache_write] = rates.of_input();
        sum([
            (tokens.uncached().unwrap_or(0), input),
            (tokens.cache_read, cache_read),
            (tokens.cache_write, cache_write),
            (tokens.output, rates.output),
        ])
    }

    /// The most that a call with at most these tokens can cost.
    pub fn most(&self, input: u64, output: u64) -> u64 {
        self.per_million.most(input, output).max(self.rates_at(input).most(input, output))
    }

    /// The most that tokens of unknown kinds can cost.
    pub fn max_cost_of_total(&self, tokens: u64) -> u64 {
        self.most(tokens, 0).max(self.most(0, tokens)).max(self.rates_at(tokens).most(0, tokens))
    }

    fn rates_at(&self, input: u64) -> &Rates {
        self.long_context
            .as_ref()
            .filter(|long| input > long.above_tokens)
            .map_or(&self.per_million, |long| &long.per_million)
    }

    /// Says what the main rates are: `0.15 in, 0.6 out (usd a million tokens)`.
    pub fn describe(&self) -> String {
        let (input, currency) = money::written(&self.unit, self.per_million.input);
        format!(
            "{input} in, {} out ({currency} a million tokens)",
            money::written(&self.unit, self.per_million.output).0
        )
    }

    /// Checks the unit and the ranges of the numbers.
    ///
    /// # Errors
    /// What is wrong, as the end of a sentence.
    pub fn check(&self) -> Result<(), String> {
        if !money::is_money(&self.unit) {
            return Err(format!("{:?} is no unit of money, such as usd_micros", crate::fields::shown(&self.unit)));
        }
        let tiers = [self.per_million].into_iter().chain(self.long_context.map(|long| long.per_million));
        if tiers.flat_map(|rates| rates.of_input().into_iter().chain([rates.output])).any(|rate| rate > RATE_MAX) {
            return Err("a million tokens cost more than a million of the currency".to_owned());
        }
        match [self.input_tokens_max, self.output_tokens_max].contains(&Some(0)) {
            true => Err("a maximum of 0 tokens would reserve nothing".to_owned()),
            false => Ok(()),
        }
    }
}

/// Sums (tokens, price of a million), and rounds up.
fn sum<const N: usize>(parts: [(u64, u64); N]) -> u64 {
    let exact = parts.into_iter().map(|(tokens, rate)| u128::from(tokens) * u128::from(rate));
    u64::try_from(exact.fold(0, u128::saturating_add).div_ceil(MILLION)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn price() -> Price {
        let rates = |times: u64| Rates {
            input: 150_000 * times,
            output: 600_000 * times,
            cache_read: Some(15_000 * times),
            cache_write: Some(187_500 * times),
        };
        let long_context = Some(LongContext { above_tokens: 2_000, per_million: rates(2) });
        let input_tokens_max = None;
        let output_tokens_max = None;
        Price { unit: "usd_micros".into(), per_million: rates(1), long_context, input_tokens_max, output_tokens_max }
    }

    #[test]
    fn each_kind_of_token_has_its_rate_and_the_sum_is_rounded_up() {
        for ([input, output, cache_read, cache_write], cost) in [
            ([1_237, 0, 0, 0], 186),
            ([1, 1, 0, 0], 1),
            ([2_000, 1_000, 1_000, 400], 90 + 15 + 75 + 600),
            ([3_000, 1_000, 0, 0], 900 + 1_200),
            ([0, 0, 0, 0], 0),
        ] {
            assert_eq!(price().of(Tokens { input, output, cache_read, cache_write }), cost);
        }
    }

    #[test]
    fn no_call_within_its_bounds_costs_more_than_was_reserved() {
        for input in (0..=3_000).step_by(250) {
            for (cache_read, cache_write) in [(0, 0), (input, 0), (0, input), (input / 2, input / 2)] {
                let cost = price().of(Tokens { input, output: 700, cache_read, cache_write });
                assert!(cost <= price().most(input, 700) && cost <= price().most(3_000, 800));
                assert!(cost <= price().max_cost_of_total(input + 700));
            }
        }
    }
}
