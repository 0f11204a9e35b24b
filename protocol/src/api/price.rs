//! Administration API for the cluster's table of model prices.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::action::price::{CostSource, Price};
use crate::binary::strict_only_in_text;
use crate::control::ControlAck;

operations! {
    "administration";

    /// List the price table, and look up the price that applies to a model.
    ///
    /// The table overrides the built-in prices, and adds models that have no built-in price.
    ListPrices: GET "/v1/prices" query: PriceQuery, -> PriceTable, Read in any;

    /// Set and remove model prices in one atomic change.
    ///
    /// The prices of other models are unchanged. A model call that is already in progress is
    /// charged at the price that applied when it was authorized.
    ChangePrices: POST "/v1/prices" body: Json PriceChange, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;
}

/// Query parameters for listing prices.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PriceQuery {
    /// Also return the price that applies to calls to this model.
    pub model: Option<String>,
}

/// The price that applies to a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EffectivePrice {
    /// Whether the price is from the table (`override`) or built in (`library`).
    pub source: CostSource,
    /// The current prices for the standard service tier.
    pub price: Price,
}

/// The cluster's price table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PriceTable {
    /// The prices, keyed by model name.
    pub prices: BTreeMap<String, Price>,
    /// The price of the model in the query. Absent if that model has no price.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effective: Option<EffectivePrice>,
}

/// A change to the price table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields, remote = "Self")]
pub struct PriceChange {
    /// The prices to set, keyed by model name.
    pub set: BTreeMap<String, Price>,
    /// Models whose prices are removed.
    pub remove: Vec<String>,
}

strict_only_in_text!(PriceChange);
