//! Retention times and legal holds in the administration API. A legal hold keeps some bodies
//! longer.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::TenantQuery;
use crate::schema;
use crate::settings::retention::RetentionAges;

operations! {
    "audit";

    /// Set a legal hold. Records under it neither expire nor are erased.
    SetLegalHold: POST "/v1/audit/legal-holds" body: Json LegalHoldRequest, -> LegalHoldView,
        Operate in (body.tenant), pending if |view| !view.awaiting.is_empty();

    /// List the last 1,000 legal holds, newest first.
    ListLegalHolds: GET "/v1/audit/legal-holds" query: TenantQuery, -> Vec<LegalHoldView>, Read in (query.tenant);

    /// Show a legal hold.
    GetLegalHold: GET "/v1/audit/legal-holds/{id}" (id: u64) -> LegalHoldView, Read in any;

    /// Lift a legal hold. Records past their age expire at once.
    LiftLegalHold: DELETE "/v1/audit/legal-holds/{id}" (id: u64)
        body: OptionalJson LiftLegalHoldRequest, -> LegalHoldView,
        Operate in cluster, pending if |view| !view.awaiting.is_empty();

    /// Show how long a tenant's bodies are kept, and its legal holds.
    GetRetention: GET "/v1/audit/retention" query: RetentionQuery, -> RetentionView, Read in (query.tenant);
}

/// A request for a legal hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LegalHoldRequest {
    /// The tenant.
    pub tenant: String,
    /// Only the records of this agent.
    pub agent: Option<String>,
    /// Only the records about this person, as actions name it in `context.data_subject`. Not
    /// together with `agent`.
    pub person: Option<String>,
    /// First time covered: a date, RFC 3339, or nanoseconds since 1970.
    pub from: Option<String>,
    /// End of the time covered, excluded, in the same formats.
    pub to: Option<String>,
    /// Reason, such as the number of a case. Kept in the clear: name no person in it.
    #[serde(default)]
    pub reason: String,
    /// The person who asks.
    #[serde(default)]
    pub by: String,
}

/// A request to lift a legal hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LiftLegalHoldRequest {
    /// The person who asks.
    pub by: String,
}

/// Selects a tenant's retention periods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetentionQuery {
    /// The tenant.
    pub tenant: String,
}

/// A legal hold.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LegalHoldView {
    /// Its id: the control revision that set it.
    pub id: u64,
    /// The tenant.
    pub tenant: String,
    /// Scope: `tenant` for everything, `agent` or `person`.
    #[schema(value_type = schema::SubjectKind)]
    pub scope: String,
    /// Keyed id of the agent or person, as in audit leaves. Absent for the whole tenant.
    pub subject: Option<String>,
    /// First log time covered, nanoseconds since 1970. Absent for no start.
    pub from_ns: Option<u64>,
    /// End of the log time covered, excluded. Absent for no end.
    pub to_ns: Option<u64>,
    /// Reason, as given.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Name of the person who set it, as given.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub set_by: String,
    /// Time at which it was set, nanoseconds since 1970.
    pub set_at_ns: u64,
    /// Name of the person who lifted it, as given. Absent while the hold stands.
    pub lifted_by: Option<String>,
    /// Time at which it was lifted. Absent while the hold stands.
    pub lifted_at_ns: Option<u64>,
    /// Partitions whose leader has not confirmed the hold, or its end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting: Vec<u32>,
}

/// Retention times of a tenant's bodies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetentionView {
    /// The tenant.
    pub tenant: String,
    /// Retention time of each class.
    pub ages: RetentionAges,
    /// Shortest time that an expired body stays on disk, in seconds.
    pub dropped_after_s: u64,
    /// Legal holds in force, newest first.
    pub legal_holds: Vec<LegalHoldView>,
}
