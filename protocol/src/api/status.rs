//! Administration API for cluster health and for each tenant's service level.

use std::time::Duration;

use crate::status::ClusterStatus;

operations! {
    "health";

    /// Show whether the cluster is making decisions, and the state of all nodes and partitions.
    ///
    /// Every credential can see `condition` and `summary`. The other fields require permission to
    /// read the whole cluster. A node that has lost quorum still responds, and authenticates
    /// callers against its last known credentials.
    GetStatus: GET "/v1/status" -> ClusterStatus, Open in any, served in Recovery;
}

/// The results of one request, as they count towards a tenant's service level. Errors of the
/// classes `refused` and `redirect` are not counted, because they are caused by the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestOutcomes {
    /// The tenant named in the request's actions.
    pub tenant: String,
    /// Number of decisions returned.
    pub decided: u64,
    /// Number of errors of class `retry`, `unknown` or `internal`.
    pub failed: u64,
    /// Time from decoding the request to responding.
    pub latency: Duration,
}
