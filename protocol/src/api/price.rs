//! Administration API for the cluster's table of model prices.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::action::price::Price;
use crate::control::ControlAck;

operations! {
    "administration";

    /// List model prices.
    ListPrices: GET "/v1/prices" -> PriceTable, Read in any;

    /// Set and remove model prices in one atomic change.
    ///
    /// The prices of other models are unchanged. A model call that is already in progress is
    /// charged at the price that applied when it was authorized.
    ChangePrices: POST "/v1/prices" body: Json PriceChange, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;
}

/// The current model prices.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PriceTable {
    /// The prices, keyed by model name.
    pub prices: BTreeMap<String, Price>,
}

/// A change to the price table.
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
    /// The prices to set, keyed by model name.
    pub set: BTreeMap<String, Price>,
    /// Models whose prices are removed.
    pub remove: Vec<String>,
}
