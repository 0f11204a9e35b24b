//! Administration API for correcting recorded spending.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::charge::ChargeEffect;
use crate::ids::DecisionId;

operations! {
    "administration";

    /// Correct an agent's spending.
    ///
    /// The amounts count in the statistics at the adjustment's effective date, and are recorded as
    /// an audit entry of kind `charge`. They are added to every budget that would match a model call
    /// with this agent, user and model, if its current window contains that date. An adjustment for
    /// today that changes no budget is refused. If a matching budget is owned by the cluster, the
    /// caller needs a cluster-wide credential.
    AdjustSpend: POST "/v1/limits/adjustments" body: Json AdjustmentRequest, -> Adjustment,
        Manage in (body.tenant), pending if Adjustment::is_pending;
}

/// A correction of spending. It must name either `agent` or `decision`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AdjustmentRequest {
    /// An idempotency key: a UUIDv7 or ULID. A repeated request returns the recorded result. The
    /// key is refused once it is an hour old.
    pub request_id: String,
    /// The tenant whose budgets are adjusted.
    pub tenant: String,
    /// The agent whose spending is corrected.
    #[serde(default)]
    pub agent: String,
    /// The user for whom the agent acted. This selects the counter of a per-user budget.
    #[serde(default)]
    pub user: String,
    /// The model that was called.
    #[serde(default)]
    pub model: String,
    /// The decision whose charge is corrected. The agent, the model and by default the user are
    /// taken from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decision: Option<DecisionId>,
    /// The effective date, such as `2026-12-31`, in the tenant's time zone and at most two years ago.
    /// Default: today. It cannot be combined with `decision`, which takes effect at that decision's time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<String>,
    /// The amount to add, by unit, such as `{"usd_micros": -1500000}`. A negative amount is a
    /// credit. `tokens` defaults to the sum of `tokens.input` and `tokens.output`.
    pub amounts: BTreeMap<String, i64>,
    /// The reason for the correction, of at most 2,048 bytes.
    pub reason: String,
}

/// A recorded adjustment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Adjustment {
    /// Id of the adjustment's audit entry.
    pub entry: DecisionId,
    /// True if an earlier request with the same id made the adjustment.
    pub replayed: bool,
    /// The effect on each matching budget, by limit id. If more than 16 budgets match, some of
    /// those that were adjusted are omitted.
    pub limits: BTreeMap<String, ChargeEffect>,
    /// True if the charge is recorded, but other partitions may still spend the charged part of a
    /// shared budget. Repeat the request with the same id to complete it.
    pub pending: bool,
}

impl Adjustment {
    /// Returns `true` if the request must be repeated to take full effect.
    pub fn is_pending(&self) -> bool {
        self.pending
    }
}
