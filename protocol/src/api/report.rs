//! Administration API for creating signed reports for auditors.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

operations! {
    "audit";

    /// Create a signed, printable report for a tenant and a period.
    ///
    /// The report is not stored. The request fails with `not-ready` if the audit records of any
    /// partition would be missing from the report.
    CreateReport: POST "/v1/reports" body: Json ReportRequest, -> ReportView, Read in (body.tenant);
}

/// A request to create a report. The period is extended at both ends to whole hours, and can be at
/// most 999 days long.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportRequest {
    /// The tenant to report on.
    pub tenant: String,
    /// Include only this home (set of partitions). Required if data residency prevents any single
    /// node from reading all of the tenant's homes.
    #[serde(default)]
    pub home: Option<String>,
    /// Start of the period: a date, an RFC 3339 timestamp, or nanoseconds since 1970.
    pub from: String,
    /// End of the period, exclusive. Default: now.
    #[serde(default)]
    pub to: Option<String>,
}

/// A signed report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportView {
    /// The complete HTML file. Its signature is valid only if the file is saved unchanged, in
    /// UTF-8.
    pub html: String,
}
