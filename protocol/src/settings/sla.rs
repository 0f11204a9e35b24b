//! Service levels of a tenant: targets, and the state of their error budget. This module counts
//! nothing.
//!
//! Shares are whole numbers: parts per million of answers, thousandths of an error budget,
//! microseconds.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{Code, Problem};

/// Service level targets of a tenant.
#[derive(
    Debug,
    Clone,
    Copy,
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
pub struct SlaTargets {
    /// Share of answers that are decisions, over 30 days, in parts per million.
    #[schema(minimum = 1, maximum = 999999)]
    pub availability_ppm: u32,
    /// Upper bound for the duration of 95 % of the decisions, in milliseconds.
    #[schema(minimum = 1, maximum = 30000)]
    pub p95_ms: u32,
    /// Upper bound for the duration of 99 % of the decisions, in milliseconds.
    #[schema(minimum = 1, maximum = 30000)]
    pub p99_ms: u32,
}

impl Default for SlaTargets {
    fn default() -> Self {
        Self { availability_ppm: 999_000, p95_ms: 200, p99_ms: 500 }
    }
}

impl SlaTargets {
    /// Refuses targets that leave no error budget, and latencies in the wrong order.
    ///
    /// # Errors
    /// `invalid-change` with the field.
    pub fn check(&self) -> Result<(), Problem> {
        let wrong = |detail: &str| Err(Problem::new(Code::InvalidChange, format!("sla: {detail}")));
        if !(1..1_000_000).contains(&self.availability_ppm) {
            return wrong("availability_ppm is 1 to 999999; a promise without any failure leaves no error budget");
        }
        if self.p95_ms == 0 || self.p95_ms > self.p99_ms || self.p99_ms > SLA_LATENCY_MS_MAX {
            return wrong("p95_ms and p99_ms are 1 to 30000, the former no greater than the latter");
        }
        Ok(())
    }
}

/// Highest latency target. No decision takes longer than its deadline.
const SLA_LATENCY_MS_MAX: u32 = crate::limits::DEADLINE_MAX_MS as u32;

word_enum! {
    /// State of a service level.
    pub enum SlaStatus {
        /// Too few answers.
        Unknown = "unknown",
        /// Target met.
        Ok = "ok",
        /// Target met, but nearly missed.
        Warning = "warning",
        /// Target missed.
        Breached = "breached",
    }
}

word_enum! {
    /// Nodes included in the counts.
    #[derive(Default)]
    pub enum SlaScope {
        /// All nodes.
        #[default]
        All = "all",
        /// Only the node that answers.
        Node = "node",
    }
}

/// Filter for service levels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SlaQuery {
    /// One tenant. Default: all tenants with counts.
    pub tenant: Option<String>,
    /// Counts of `all` nodes, or of the `node` that is asked.
    pub scope: SlaScope,
    /// Cursor from the previous page.
    pub cursor: Option<String>,
}

/// Tenants in order of their names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlaList {
    /// The tenants.
    pub tenants: Vec<SlaView>,
    /// Nodes included in the counts.
    pub nodes: Vec<u64>,
    /// Nodes that did not answer. Their counts are missing.
    pub missing_nodes: Vec<u64>,
    /// Cursor for the next page. Absent at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Service level of one tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlaView {
    /// The tenant.
    pub tenant: String,
    /// The worse of `availability` and `latency`.
    pub status: SlaStatus,
    /// State of the error budget.
    pub availability: SlaStatus,
    /// State of the latency percentiles in the last hour.
    pub latency: SlaStatus,
    /// Targets of the tenant.
    pub targets: SlaTargets,
    /// Use of the error budget.
    pub budget: SlaBudget,
    /// Counts for 5 minutes, 1 hour and 30 days.
    pub windows: Vec<SlaWindow>,
}

/// Error budget: the failures that the availability target allows in a window, at least one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlaBudget {
    /// Used part of the 30-day budget, in thousandths. Above 1,000 the target is missed.
    pub used_permille: u64,
    /// Failures of the last hour in thousandths of the failures allowed in that hour. At 1,000, the
    /// budget lasts exactly its window.
    pub burn_1h_permille: u64,
    /// The same for the last 5 minutes.
    pub burn_5m_permille: u64,
}

/// Counts in a window that ends now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlaWindow {
    /// Length in seconds. The counts start up to a tenth of it too late.
    pub window_s: u64,
    /// Seconds of the window covered by the node that has counted this tenant longest.
    pub counted_s: u64,
    /// Decisions and failures together.
    pub answered: u64,
    /// Answers of class retry, unknown or internal.
    pub failed: u64,
    /// Share of decisions in parts per million. Absent without answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub availability_ppm: Option<u32>,
    /// Median duration of the decisions in microseconds, at most 1/16 too high. Absent without
    /// decisions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p50_us: Option<u64>,
    /// The same for 95 %.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p95_us: Option<u64>,
    /// The same for 99 %.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p99_us: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promise_needs_a_budget_and_an_order() {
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
    fn the_words_are_those_of_json() {
        for status in SlaStatus::ALL {
            assert_eq!(serde_json::to_value(status).expect("a word"), status.as_str());
        }
    }
}
