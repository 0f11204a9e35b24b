//! Types for a tenant's service level objectives (SLOs) and error budget. The measurements are
//! collected elsewhere.
//!
//! All values are integers: availability is in parts per million, error budget usage is in
//! thousandths, and measured latency is in microseconds.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::binary::strict_only_in_text;
use crate::error::{Code, Problem};

/// Service level targets of a tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields, remote = "Self")]
pub struct SlaTargets {
    /// Target availability over 30 days, in parts per million. Availability is the fraction of
    /// responses that are decisions instead of failures.
    #[schema(minimum = 1, maximum = 999999)]
    pub availability_ppm: u32,
    /// Target for the 95th percentile of decision latency, in milliseconds.
    #[schema(minimum = 1, maximum = 30000)]
    pub p95_ms: u32,
    /// Target for the 99th percentile of decision latency, in milliseconds.
    #[schema(minimum = 1, maximum = 30000)]
    pub p99_ms: u32,
}

strict_only_in_text!(SlaTargets);

impl Default for SlaTargets {
    fn default() -> Self {
        Self { availability_ppm: 999_000, p95_ms: 200, p99_ms: 500 }
    }
}

impl SlaTargets {
    /// Checks that the targets are in range, that the availability target allows some failures (an
    /// error budget), and that `p95_ms` does not exceed `p99_ms`.
    ///
    /// # Errors
    /// Returns `invalid-change`, naming the invalid field.
    pub fn check(&self) -> Result<(), Problem> {
        let wrong = |detail: &str| Err(Problem::new(Code::InvalidChange, format!("sla: {detail}")));
        if !(1..1_000_000).contains(&self.availability_ppm) {
            return wrong(
                "availability_ppm must be 1 to 999999 (parts per million); a target of 100% leaves no error \
                 budget",
            );
        }
        if self.p95_ms == 0 || self.p95_ms > self.p99_ms || self.p99_ms > SLA_LATENCY_MS_MAX {
            return wrong("p95_ms and p99_ms must be 1 to 30000, and p95_ms must not exceed p99_ms");
        }
        Ok(())
    }
}

/// Maximum latency target. It equals the maximum deadline, because no decision can take longer.
const SLA_LATENCY_MS_MAX: u32 = crate::limits::DEADLINE_MAX_MS as u32;

word_enum! {
    /// Whether a service level target is met.
    pub enum SlaStatus {
        /// There are too few responses to tell.
        Unknown = "unknown",
        /// The target is met.
        Ok = "ok",
        /// The target is met, but is close to being missed.
        Warning = "warning",
        /// The target is missed.
        Breached = "breached",
    }
}

word_enum! {
    /// Which nodes' measurements are included.
    #[derive(Default)]
    pub enum SlaScope {
        /// All nodes.
        #[default]
        All = "all",
        /// Only the node that handles the request.
        Node = "node",
    }
}

/// Query parameters for listing service levels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SlaQuery {
    /// Returns only this tenant. By default, all tenants with measurements are returned.
    pub tenant: Option<String>,
    /// `all` includes the measurements of all nodes. `node` includes only the node that handles the
    /// request.
    pub scope: SlaScope,
    /// Cursor from the previous page.
    pub cursor: Option<String>,
}

/// A page of service levels, sorted by tenant name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlaList {
    /// The service level of each tenant.
    pub tenants: Vec<SlaView>,
    /// Nodes whose measurements are included.
    pub nodes: Vec<u64>,
    /// Nodes that did not respond. Their measurements are not included.
    pub missing_nodes: Vec<u64>,
    /// Cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Service level of one tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlaView {
    /// Name of the tenant.
    pub tenant: String,
    /// The worse of `availability` and `latency`.
    pub status: SlaStatus,
    /// Status of the availability target, based on the error budget.
    pub availability: SlaStatus,
    /// Status of the latency targets over the last hour.
    pub latency: SlaStatus,
    /// The tenant's targets.
    pub targets: SlaTargets,
    /// Error budget usage and burn rates.
    pub budget: SlaBudget,
    /// Measurements for the last 5 minutes, 1 hour and 30 days.
    pub windows: Vec<SlaWindow>,
}

/// Usage of the error budget. The budget is the number of failures that the availability target
/// allows in a window, and is at least one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlaBudget {
    /// Fraction of the 30-day budget that has been used, in thousandths. A value above 1,000 means
    /// that the target is missed.
    pub used_permille: u64,
    /// Burn rate over the last hour: the failures in that hour divided by the failures allowed, in
    /// thousandths. At 1,000, the budget would run out exactly at the end of its window.
    pub burn_1h_permille: u64,
    /// Burn rate over the last 5 minutes, in thousandths.
    pub burn_5m_permille: u64,
}

/// Measurements for a time window that ends now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlaWindow {
    /// Length of the window in seconds. The measurements may omit the oldest part of the window, up
    /// to a tenth of its length.
    pub window_s: u64,
    /// Number of seconds of the window that have measurements. The value comes from the node that
    /// has tracked this tenant the longest.
    pub counted_s: u64,
    /// Total number of responses, including both decisions and failures.
    pub answered: u64,
    /// Number of errors of class `retry`, `unknown` or `internal`.
    pub failed: u64,
    /// Fraction of responses that were decisions, in parts per million. Absent if there were no
    /// responses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub availability_ppm: Option<u32>,
    /// Median decision latency in microseconds, overestimated by at most 1/16. Absent if there were
    /// no decisions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p50_us: Option<u64>,
    /// 95th percentile of decision latency in microseconds, with the same precision as `p50_us`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p95_us: Option<u64>,
    /// 99th percentile of decision latency in microseconds, with the same precision as `p50_us`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p99_us: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_must_leave_an_error_budget_and_have_ordered_percentiles() {
        assert!(SlaTargets::default().check().is_ok());
        let good = SlaTargets::default();
        for wrong in [
            SlaTargets { availability_ppm: 1_000_000, ..good },
            SlaTargets { availability_ppm: 0, ..good },
            SlaTargets { p95_ms: 501, ..good },
            SlaTargets { p95_ms: 0, ..good },
            SlaTargets { p99_ms: 30_001, ..good },
        ] {
            assert_eq!(wrong.check().map_err(|problem| problem.code), Err(Code::InvalidChange), "{wrong:?}");
        }
    }

    #[test]
    fn status_names_match_their_json_form() {
        for status in SlaStatus::ALL {
            assert_eq!(serde_json::to_value(status).expect("a word"), status.as_str());
        }
    }
}
