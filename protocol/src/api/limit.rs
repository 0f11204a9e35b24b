//! Limits in the administration API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::operation::with_integers;
use super::{TenantQuery, TenantScope, check_bytes, check_name};
use crate::action::money;
use crate::control::caller::{Caller, Permission};
use crate::control::{CalendarWindow, ControlAck, LimitKind, LimitSpec, PLANS};
use crate::error::{Code, Problem};
use crate::is_default;
use crate::limits::NAME_BYTES_MAX;
use crate::schema::{LimitPlan, LimitUnits};

operations! {
    "administration";

    /// List all limits, or those of a tenant.
    ListLimits: GET "/v1/limits" query: TenantQuery, -> Vec<LimitSpec>, Read in (query.tenant);

    /// Set a limit.
    PutLimit: PUT "/v1/limits" body: Json LimitRequest, -> ControlAck,
        Manage in (body), pending if ControlAck::is_pending;

    /// Remove a limit.
    RemoveLimit: DELETE "/v1/limits/{tenant}/{id}" (tenant: String, id: String) -> ControlAck,
        Manage in (tenant), pending if ControlAck::is_pending;

    /// Show the counters of a tenant's limits, the fullest first, or those that bind one agent.
    GetLimitUsage: GET "/v1/limits/usage" query: UsageQuery, -> Vec<LimitUsage>, Read in (query.tenant);
}

/// Selects counters of limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsageQuery {
    /// The tenant.
    pub tenant: String,
    /// Only the counters that bind this agent. Default: those of all agents.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// The person behind the agent, for limits by person.
    #[serde(default)]
    pub user: String,
    /// Only this limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// Most counters of each limit, 1 to 200. Default: 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub top: Option<usize>,
}

/// Usage of one counter of a limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LimitUsage {
    /// The limit.
    pub limit: LimitSpec,
    /// Units charged in the current window or bucket, for all agents that share the counter. May
    /// exceed the cap.
    pub used: u64,
    /// The part of `used` that is spent.
    pub spent: u64,
    /// The part of `used` that live reservations hold.
    pub reserved: u64,
    /// True for the last counter of a limit that has more than were asked for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub more: bool,
    /// Units that the agent may still use, over all partitions.
    pub remaining: u64,
    /// Seconds until the full amount is available again, rounded up.
    pub reset_s: u64,
    /// Units held by partitions that do not answer. They may be used or free.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unconfirmed: u64,
    /// Partitions that did not answer. If the limit's parent is among them, the numbers are the
    /// last known ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_partitions: Vec<u32>,
    /// The values by which the counter counts, by part of the limit's key. If the query names an
    /// agent, they are those of its last action, and the agent is left out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub key: BTreeMap<String, String>,
}

/// A limit as callers write it: it may name a plan instead of its kind, and amounts of money may
/// have a fraction.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LimitRequest(BTreeMap<String, Box<RawValue>>);

crate::schemas! {
    #[serde(untagged)]
    enum RequestedKind {
        Kind(LimitKind),
        /// A budget with a `window` is the same as the kind `calendar`.
        CalendarBudget { kind: BudgetKind, cap: LimitUnits, window: CalendarWindow },
        /// In place of a kind: 60 or 300 requests a minute.
        Plan { plan: LimitPlan },
    }

    #[serde(rename_all = "snake_case")]
    enum BudgetKind { Budget }
}

/// The schema of [`LimitSpec`], with more ways to write its flattened kind.
impl PartialSchema for LimitRequest {
    fn schema() -> RefOr<Schema> {
        let mut schema = LimitSpec::schema();
        if let RefOr::T(Schema::AllOf(parts)) = &mut schema {
            parts.items[0] = RequestedKind::schema();
        }
        schema
    }
}

impl ToSchema for LimitRequest {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        LimitSpec::schemas(schemas);
        RequestedKind::schemas(schemas);
    }
}

impl From<&LimitSpec> for LimitRequest {
    fn from(spec: &LimitSpec) -> Self {
        serde_json::to_string(spec).and_then(|json| serde_json::from_str(&json)).expect("a limit is an object")
    }
}

impl TenantScope for LimitRequest {
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
        self.spec()?.tenant.authorize(caller, permission)
    }
}

impl LimitRequest {
    /// Returns the limit, without the offsets of its time zone.
    ///
    /// # Errors
    /// `malformed-request` or `too-large`.
    pub fn spec(&self) -> Result<LimitSpec, Problem> {
        let malformed = |detail: String| Problem::new(Code::MalformedRequest, detail);
        let unit =
            self.0.get("unit").and_then(|raw| serde_json::from_str::<String>(raw.get()).ok()).unwrap_or_default();
        let mut body = serde_json::Map::new();
        for (name, raw) in &self.0 {
            let value = match name.as_str() {
                "amount" | "burst" | "cap" | "reserve" => money::amount(&unit, raw.get().trim_matches('"'))?.into(),
                "unit" if !unit.is_empty() => money::counted(&unit).into(),
                _ => with_integers(serde_json::from_str(raw.get()).map_err(|error| malformed(error.to_string()))?),
            };
            body.insert(name.clone(), value);
        }
        if let Some(plan) = body.remove("plan") {
            let known = PLANS.iter().find(|(name, _)| plan == *name);
            let (_, kind) =
                known.ok_or_else(|| malformed(format!("plan is {plan}; it is standard or premium, or give a kind")))?;
            let serde_json::Value::Object(kind) = serde_json::to_value(kind).expect("numbers serialise") else {
                return Err(malformed("a kind is an object".to_owned()));
            };
            if kind.keys().any(|name| body.contains_key(name)) {
                return Err(malformed("a limit has a plan or amounts of its own, not both".to_owned()));
            }
            body.extend(kind);
        }
        // A budget per day, week or month of people is a budget too.
        if body.get("kind").is_some_and(|kind| kind == "budget") && body.contains_key("window") {
            body.insert("kind".to_owned(), "calendar".into());
        }
        let spec: LimitSpec = serde_json::from_value(body.into()).map_err(|error| malformed(error.to_string()))?;
        for (what, name) in [("id", &spec.id), ("tenant", &spec.tenant), ("unit", &spec.unit)] {
            check_name(what, name)?;
        }
        for (what, name) in [("agent", &spec.agent), ("tool", &spec.tool), ("cohort", &spec.cohort)] {
            check_bytes(what, name, NAME_BYTES_MAX)?;
        }
        Ok(spec)
    }
}
