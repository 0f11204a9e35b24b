//! Signed reports for auditors.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

operations! {
    "audit";

    /// Make a signed, printable report about a tenant and a period.
    ///
    /// Nothing is stored. The answer is `not-ready` if a partition's entries would be missing.
    CreateReport: POST "/v1/reports" body: Json ReportRequest, -> ReportView, Read in (body.tenant);
}

/// What a report is about. The period is widened to whole hours, and has at most 999 days.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportRequest {
    /// The tenant.
    pub tenant: String,
    /// Only this home. Needed if no node may read all homes of the tenant.
    #[serde(default)]
    pub home: Option<String>,
    /// Start of the period: a date, RFC 3339, or nanoseconds since 1970.
    pub from: String,
    /// Its end, excluded. Default: now.
    #[serde(default)]
    pub to: Option<String>,
}

/// A report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportView {
    /// The whole file. Its signature holds only if it is saved unchanged, in UTF-8.
    pub html: String,
}
