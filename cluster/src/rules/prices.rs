//! The table of prices for models.
//!
//! Each event has the whole table, so that an import of thousands of models is one revision, and
//! compaction keeps only the newest event.

use std::collections::BTreeMap;

use itertools::Itertools;

use nethical_protocol::action::price::Price;
use nethical_protocol::api::PriceChange;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::size::encoded_bytes;

use super::{ControlState, EventV1, check_name, invalid};

/// Most encoded bytes of the table. A page of the control group's history must hold it.
const TABLE_BYTES_MAX: usize = 900 * 1024;
/// Most models that the description of a change names.
const NAMED_MAX: usize = 3;
/// Prefixes by which gateways name the models of providers that have no prefix in the table.
const OWN_PROVIDERS: [&str; 2] = ["openai/", "anthropic/"];

/// The table after a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct PricesV1 {
    /// Prices by the name of the model.
    pub table: BTreeMap<String, Price>,
    /// Description of the change.
    pub change: String,
}

impl PricesV1 {
    /// The price of a model.
    pub fn of(&self, model: &str) -> Option<&Price> {
        let without_provider = || OWN_PROVIDERS.iter().find_map(|prefix| model.strip_prefix(prefix));
        self.table.get(model).or_else(|| self.table.get(without_provider()?))
    }
}

/// Checks a change. Returns `None` if the table stays as it is.
pub(super) fn event_of(state: &ControlState, change: &PriceChange) -> Result<Option<EventV1>, Problem> {
    let newest = state.events().iter().rev().find_map(|event| match &event.event {
        EventV1::Prices(prices) => Some(prices.table.clone()),
        _ => None,
    });
    let (mut table, mut changed) = (newest.unwrap_or_default(), Vec::new());
    for model in &change.remove {
        table.remove(model).ok_or_else(|| Problem::new(Code::NotFound, format!("{model:?} has no price")))?;
        changed.push(format!("{model} removed"));
    }
    for (model, price) in &change.set {
        check_name("the name of a model", model)?;
        price.check().map_err(|why| invalid(format!("the price of {model}: {why}")))?;
        if table.insert(model.clone(), price.clone()).as_ref() != Some(price) {
            changed.push(format!("{model} set to {}", price.describe()));
        }
    }
    let change = match changed.len() {
        0 => return Ok(None),
        1..=NAMED_MAX => format!("price of {}", changed.iter().join("; price of ")),
        count => format!("prices of {count} models changed"),
    };
    let prices = PricesV1 { table, change };
    match encoded_bytes(&prices) > TABLE_BYTES_MAX {
        true => Err(invalid(format!("the table of prices would have more than {TABLE_BYTES_MAX} bytes; remove some"))),
        false => Ok(Some(EventV1::Prices(prices))),
    }
}
