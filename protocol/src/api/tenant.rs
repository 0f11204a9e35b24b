//! Administration API for tenants.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ErasureState, ErasureView};
use crate::control::{ControlAck, TenantSpec};

operations! {
    "administration";

    /// List the tenants of the cluster.
    ListTenants: GET "/v1/tenants" -> Vec<TenantSpec>, Read in any;

    /// Create a tenant, or change its settings.
    PutTenant: PUT "/v1/tenants/{tenant}" (tenant: String) body: OptionalJson TenantSpec, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;

    /// Delete a tenant and all of its configuration, and erase all of its records.
    ///
    /// The tenant's agents are stopped and its credentials are revoked immediately. To follow the
    /// progress, repeat the request or use the returned `id` with `/v1/audit/erasures/{id}`. The
    /// request is refused while a legal hold is active. The tenant's name can never be reused.
    DeleteTenant: DELETE "/v1/tenants/{tenant}" (tenant: String) body: OptionalJson DeleteTenantRequest, -> ErasureView,
        Operate in cluster, pending if |erasure| matches!(erasure.state, ErasureState::Pending | ErasureState::Erasing);
}

/// Query parameters for operations that filter only by tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantQuery {
    /// Restrict the operation to this tenant. By default, it covers all tenants that the caller may
    /// access.
    pub tenant: Option<String>,
}

/// A request to delete a tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DeleteTenantRequest {
    /// The reason for the deletion, which is recorded in the audit trail.
    #[schema(max_length = 256)]
    pub reason: String,
    /// Report what the deletion would erase, without deleting anything.
    pub dry_run: bool,
}
