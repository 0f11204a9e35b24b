//! The table of prices for models.
//!
//! An event has only the prices that changed. Compaction keeps it while it is the newest one for any
//! of its models.

use std::collections::BTreeMap;

use nethical_protocol::action::price::Price;
use nethical_protocol::api::PriceChange;
use nethical_protocol::error::{Code, Problem};

use super::{ControlState, EventV1, check_name, invalid};

/// Most models in the table. LiteLLM's list has about 5,000 with prices.
const MODELS_MAX: usize = 32_768;
/// Most models that the description of a change names.
const NAMED_MAX: usize = 3;
/// Prefixes by which gateways name the models of providers that have no prefix in the table.
const OWN_PROVIDERS: [&str; 2] = ["openai/", "anthropic/"];

/// The prices in force.
#[derive(Debug, Clone, Default)]
pub struct Prices {
    /// Prices by the name of the model.
    pub table: BTreeMap<String, Price>,
}

impl Prices {
    /// Applies one more event.
    pub fn fold(&mut self, event: &EventV1) {
        let EventV1::Prices(change) = event else { return };
        change.remove.iter().for_each(|model| drop(self.table.remove(model)));
        self.table.extend(change.set.clone());
    }

    /// The price of a model.
    pub fn of(&self, model: &str) -> Option<&Price> {
        let without_provider = || OWN_PROVIDERS.iter().find_map(|prefix| model.strip_prefix(prefix));
        self.table.get(model).or_else(|| self.table.get(without_provider()?))
    }
}

/// Checks a change. Returns `None` if the table stays as it is.
pub(super) fn event_of(state: &ControlState, asked: &PriceChange) -> Result<Option<EventV1>, Problem> {
    let mut prices = Prices::default();
    let mut change = asked.clone();
    state.events().iter().for_each(|event| prices.fold(&event.event));
    for model in &change.remove {
        prices.table.remove(model).ok_or_else(|| Problem::new(Code::NotFound, format!("{model:?} has no price")))?;
    }
    for (model, price) in &change.set {
        check_name("the name of a model", model)?;
        price.check().map_err(|why| invalid(format!("the price of {model}: {why}")))?;
    }
    change.set.retain(|model, price| prices.table.insert(model.clone(), price.clone()).as_ref() != Some(price));
    if prices.table.len() > MODELS_MAX {
        return Err(invalid(format!("the table of prices has at most {MODELS_MAX} models; remove some")));
    }
    Ok((change != PriceChange::default()).then_some(EventV1::Prices(change)))
}

/// Describes a change for the audit trail.
pub(super) fn describe(change: &PriceChange) -> String {
    let set = change.set.iter().map(|(model, price)| format!("price of {model} set to {}", price.describe()));
    let removed = change.remove.iter().map(|model| format!("price of {model} removed"));
    match change.set.len() + change.remove.len() {
        ..=NAMED_MAX => set.chain(removed).collect::<Vec<_>>().join("; "),
        count => format!("prices of {count} models changed"),
    }
}
