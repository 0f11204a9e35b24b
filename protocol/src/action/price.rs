//! Model prices, and the units in which model calls are counted.
//!
//! Token counts follow the OpenTelemetry semantic conventions for generative AI: input tokens
//! include cached tokens, and output tokens include reasoning tokens. Costs are computed with
//! integers and rounded up once, at the end.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::money;

/// Unit for the total number of tokens in a call.
pub const TOKENS: &str = "tokens";
/// Unit for input tokens, including cached tokens.
pub const INPUT: &str = "tokens.input";
/// Unit for output tokens.
pub const OUTPUT: &str = "tokens.output";
/// Unit for input tokens that were read from the provider's cache.
pub const CACHE_READ: &str = "tokens.cache_read";
/// Unit for input tokens that were written to the provider's cache.
pub const CACHE_WRITE: &str = "tokens.cache_write";
/// A unit that marks an action as running. A caller reserves it, and settles the reservation when
/// the action finishes. Concurrency limits count open reservations, so this lets them count an
/// action that has no other costs.
pub const IN_FLIGHT: &str = "in_flight";
/// All units defined in this module.
pub const UNITS: [&str; 6] = [TOKENS, INPUT, OUTPUT, CACHE_READ, CACHE_WRITE, IN_FLIGHT];

/// Number of input tokens to reserve if neither the call nor the price table specifies a maximum.
pub const INPUT_TOKENS_DEFAULT: u64 = 200_000;
/// Number of output tokens to reserve if neither the call nor the price table specifies a maximum.
pub const OUTPUT_TOKENS_DEFAULT: u64 = 32_768;
/// Maximum price per million tokens, in millionths of a currency unit. For dollars, the maximum is
/// $1,000,000.
const RATE_MAX: u64 = 1_000_000_000_000;
const MILLION: u128 = 1_000_000;

/// Prices per million tokens, in millionths of a currency unit. For example, 150,000 means $0.15.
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
    /// Price of uncached input tokens.
    pub input: u64,
    /// Price of output tokens.
    pub output: u64,
    /// Price of input tokens that are read from the cache. Defaults to `input`.
    pub cache_read: Option<u64>,
    /// Price of input tokens that are written to the cache. Defaults to `input`.
    pub cache_write: Option<u64>,
}

/// Alternative prices for calls with a long input. They apply to all tokens of such a call.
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
    /// These prices apply to calls with more than this number of input tokens.
    pub above_tokens: u64,
    /// Prices per million tokens.
    pub per_million: Rates,
}

/// The price of a model.
#[skip_serializing_none]
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
#[serde(deny_unknown_fields)]
pub struct Price {
    /// Currency unit of the prices, such as `usd_micros`.
    pub unit: String,
    /// Prices per million tokens.
    pub per_million: Rates,
    /// Prices for calls with a long input, if the model charges differently for them.
    pub long_context: Option<LongContext>,
    /// Maximum number of input tokens that the model accepts.
    pub input_tokens_max: Option<u64>,
    /// Maximum number of output tokens that the model generates.
    pub output_tokens_max: Option<u64>,
}

/// Token counts of one model call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tokens {
    /// Number of input tokens, including cached tokens.
    pub input: u64,
    /// Number of output tokens.
    pub output: u64,
    /// Number of input tokens that were read from the cache.
    pub cache_read: u64,
    /// Number of input tokens that were written to the cache.
    pub cache_write: u64,
}

impl Tokens {
    /// Builds the token counts by calling `amount` with each unit name. A missing unit is treated
    /// as 0.
    pub fn of(amount: impl Fn(&str) -> Option<u64>) -> Self {
        let [input, output, cache_read, cache_write] =
            [INPUT, OUTPUT, CACHE_READ, CACHE_WRITE].map(|unit| amount(unit).unwrap_or(0));
        Self { input, output, cache_read, cache_write }
    }

    /// Returns the sum of input and output tokens.
    pub fn total(&self) -> u64 {
        self.input.saturating_add(self.output)
    }

    /// Returns the number of uncached input tokens, or `None` if the cached tokens exceed the input
    /// tokens.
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
    /// Returns the cost of a call with these token counts, in [`Price::unit`].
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

    /// Returns the maximum cost of a call with at most `input` input tokens and `output` output
    /// tokens.
    pub fn most(&self, input: u64, output: u64) -> u64 {
        self.per_million.most(input, output).max(self.rates_at(input).most(input, output))
    }

    /// Returns the maximum cost of `tokens` tokens when it is not known how many are input and how
    /// many are output.
    pub fn max_cost_of_total(&self, tokens: u64) -> u64 {
        self.most(tokens, 0).max(self.most(0, tokens)).max(self.rates_at(tokens).most(0, tokens))
    }

    fn rates_at(&self, input: u64) -> &Rates {
        self.long_context
            .as_ref()
            .filter(|long| input > long.above_tokens)
            .map_or(&self.per_million, |long| &long.per_million)
    }

    /// Formats the standard prices, for example as
    /// `0.15 input, 0.6 output (usd per million tokens)`.
    pub fn describe(&self) -> String {
        let (input, currency) = money::written(&self.unit, self.per_million.input);
        format!(
            "{input} input, {} output ({currency} per million tokens)",
            money::written(&self.unit, self.per_million.output).0
        )
    }

    /// Checks that the unit is a currency and that the prices and token limits are in range.
    ///
    /// # Errors
    /// Returns a description of the invalid value, for use at the end of an error message.
    pub fn check(&self) -> Result<(), String> {
        if !money::is_money(&self.unit) {
            return Err(format!("{:?} is not a currency unit like usd_micros", crate::fields::shown(&self.unit)));
        }
        let tiers = [self.per_million].into_iter().chain(self.long_context.map(|long| long.per_million));
        if tiers.flat_map(|rates| rates.of_input().into_iter().chain([rates.output])).any(|rate| rate > RATE_MAX) {
            return Err("prices must not exceed 1,000,000 currency units per million tokens".to_owned());
        }
        match [self.input_tokens_max, self.output_tokens_max].contains(&Some(0)) {
            true => Err("input_tokens_max and output_tokens_max must be at least 1".to_owned()),
            false => Ok(()),
        }
    }
}

/// Returns the total cost of `(tokens, price per million)` pairs, rounded up.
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
