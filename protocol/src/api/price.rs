//! The cluster's table of prices for models.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::action::price::Price;
use crate::control::ControlAck;

operations! {
    "administration";

    /// List the prices of models.
    ListPrices: GET "/v1/prices" -> PriceTable, Read in any;

    /// Set and remove prices of models, all in one revision.
    ///
    /// Other models keep their prices. A call that has begun keeps the price of its decision.
    ChangePrices: POST "/v1/prices" body: Json PriceChange, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;
}

/// The prices in force.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PriceTable {
    /// Prices by the name of the model.
    pub prices: BTreeMap<String, Price>,
}

/// A change of the table of prices.
#[derive(
    Debug,
    Clone,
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
#[serde(default, deny_unknown_fields)]
pub struct PriceChange {
    /// New prices by the name of the model.
    pub set: BTreeMap<String, Price>,
    /// Models whose prices are removed.
    pub remove: Vec<String>,
}
