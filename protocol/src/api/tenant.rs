//! Tenants in the administration API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ErasureView;
use crate::control::{ControlAck, TenantSpec};

operations! {
    "administration";

    /// List the tenants of the cluster.
    ListTenants: GET "/v1/tenants" -> Vec<TenantSpec>, Read in any;

    /// Create a tenant, or change its settings.
    PutTenant: PUT "/v1/tenants/{tenant}" (tenant: String) body: OptionalJson TenantSpec, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;

    /// Delete a tenant with everything that was set for it, and erase all of its records.
    ///
    /// Its agents stop and its credentials end at once. The answer's `id` shows the progress at
    /// `/v1/audit/erasures/{id}`; a repeat shows it too. Refused while a legal hold stands. The
    /// name is never given again.
    DeleteTenant: DELETE "/v1/tenants/{tenant}" (tenant: String) body: OptionalJson DeleteTenantRequest, -> ErasureView,
        Operate in cluster, pending if |erasure| erasure.state != "erased";
}

/// Filter for lists that have no other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantQuery {
    /// One tenant. Default: all that the caller may see.
    pub tenant: Option<String>,
}

/// A request to delete a tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DeleteTenantRequest {
    /// Reason, for the audit trail.
    #[schema(max_length = 256)]
    pub reason: String,
}
