//! Counts of answers for a tenant's service level.

use std::time::Duration;

use crate::settings::sla::{SlaList, SlaQuery};
use crate::status::ClusterStatus;

operations! {
    "health";

    /// Say if agents are being governed, and show the state of all nodes and partitions.
    ///
    /// Every credential gets `condition` and `summary`. The rest is for those that may read the
    /// whole cluster. A node without a quorum answers too, and takes credentials as it knew them last.
    GetStatus: GET "/v1/status" -> ClusterStatus, Open in any;

    /// Compare availability and latency with each tenant's service level, a page of 100 at a time.
    GetSla: GET "/v1/sla" query: SlaQuery, -> SlaList, Read in (query.tenant);
}

/// Answers to a tenant in one request. Refusals and redirects are the caller's fault and do not
/// count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answered {
    /// The tenant that the actions named.
    pub tenant: String,
    /// Decisions.
    pub decided: u64,
    /// Answers of class retry, unknown or internal.
    pub failed: u64,
    /// Time from decoding the request to its answer.
    pub took: Duration,
}
