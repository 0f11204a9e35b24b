//! Administration API for retention periods and legal holds. A legal hold exempts the bodies of
//! audit records from expiry and erasure.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::TenantQuery;
use crate::schema;
use crate::settings::retention::RetentionAges;

operations! {
    "audit";

    /// Set a legal hold.
    ///
    /// Records covered by a legal hold do not expire and cannot be erased.
    SetLegalHold: POST "/v1/audit/legal-holds" body: Json LegalHoldRequest, -> LegalHoldView,
        Operate in (body.tenant), pending if |view| !view.awaiting.is_empty();

    /// List the last 1,000 legal holds, newest first.
    ListLegalHolds: GET "/v1/audit/legal-holds" query: TenantQuery, -> Vec<LegalHoldView>, Read in (query.tenant);

    /// Show a legal hold.
    GetLegalHold: GET "/v1/audit/legal-holds/{id}" (id: u64) -> LegalHoldView, Read in any;

    /// Lift a legal hold.
    ///
    /// If a record was kept past its retention period only because of this legal hold, it expires
    /// immediately.
    LiftLegalHold: DELETE "/v1/audit/legal-holds/{id}" (id: u64)
        body: OptionalJson LiftLegalHoldRequest, -> LegalHoldView,
        Operate in cluster, pending if |view| !view.awaiting.is_empty();

    /// Show how long the contents (bodies) of a tenant's audit records are retained, and list the
    /// tenant's legal holds.
    GetRetention: GET "/v1/audit/retention" query: RetentionQuery, -> RetentionView, Read in (query.tenant);
}

/// A request to set a legal hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LegalHoldRequest {
    /// The tenant whose records are covered.
    pub tenant: String,
    /// Cover only the records of this agent.
    pub agent: Option<String>,
    /// Cover only the records about this person, as identified by an action's
    /// `context.data_subject` or `context.user`. Cannot be combined with `agent`.
    pub person: Option<String>,
    /// Start of the covered period, inclusive: a date, an RFC 3339 timestamp, or nanoseconds since
    /// 1970.
    pub from: Option<String>,
    /// End of the covered period, exclusive, in the same formats as `from`.
    pub to: Option<String>,
    /// The reason, such as a case number. It is stored in plaintext, so do not include personal
    /// names.
    #[serde(default)]
    pub reason: String,
    /// The person who requests the legal hold.
    #[serde(default)]
    pub by: String,
}

/// A request to lift a legal hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LiftLegalHoldRequest {
    /// The person who lifts the legal hold.
    pub by: String,
}

/// Query parameters for showing retention periods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetentionQuery {
    /// The tenant whose retention periods are shown.
    pub tenant: String,
}

/// A legal hold.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LegalHoldView {
    /// The legal hold's id, which is the revision (sequence number) of the configuration change
    /// that set it.
    pub id: u64,
    /// The tenant whose records are covered.
    pub tenant: String,
    /// The scope of the legal hold: `tenant` (all of the tenant's records), `agent` or `person`.
    #[schema(value_type = schema::SubjectKind)]
    pub scope: String,
    /// The keyed id (audit trail pseudonym) of the agent or person. Absent if the whole tenant is
    /// covered.
    pub subject: Option<String>,
    /// Start of the covered period, inclusive, in nanoseconds since 1970. It is compared with the
    /// timestamps of the audit records. Absent if the period has no start.
    pub from_ns: Option<u64>,
    /// End of the covered period, exclusive, in nanoseconds since 1970. It is compared with the
    /// timestamps of the audit records. Absent if the period has no end.
    pub to_ns: Option<u64>,
    /// The reason given for the legal hold.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Name of the person who set the legal hold, as given in the request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub set_by: String,
    /// Time at which the legal hold was set, in nanoseconds since 1970.
    pub set_at_ns: u64,
    /// Name of the person who lifted the legal hold, as given in the request. Absent while it is
    /// active.
    pub lifted_by: Option<String>,
    /// Time at which the legal hold was lifted, in nanoseconds since 1970. Absent while it is
    /// active.
    pub lifted_at_ns: Option<u64>,
    /// Partitions whose leader has not yet confirmed that the legal hold was set or lifted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting: Vec<u32>,
    /// True in the response to a change if the legal hold was already in the requested state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// Present in the response to setting a legal hold on an agent or person if no audit record
    /// that it covers was found. The legal hold is in effect regardless.
    pub warning: Option<String>,
}

/// The retention periods for the bodies of a tenant's audit records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetentionView {
    /// The tenant's name.
    pub tenant: String,
    /// The retention period for each class of audit record: `routine`, `notable` and
    /// `administrative`.
    pub ages: RetentionAges,
    /// Grace period in seconds. After the body of an audit record expires, it stays on disk for at
    /// least this long.
    pub dropped_after_s: u64,
    /// The active legal holds, newest first.
    pub legal_holds: Vec<LegalHoldView>,
}
