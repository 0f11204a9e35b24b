//! Administration API for always-allow grants, which approve a danger to an object in a project
//! until they expire or are revoked.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::TenantQuery;
use crate::control::ControlAck;
use crate::ids::DecisionId;

operations! {
    "administration";

    /// Always allow what an approval was requested for.
    ///
    /// The scope is derived from the recorded action, and is shown in the approval's `grantable`.
    /// If the approval is pending, or is approved and has uses left, it is closed. An earlier grant
    /// with the same scope is replaced, unless it was created from the same approval and is still
    /// in force. That grant is then returned unchanged, so the request is safe to repeat.
    CreateGrant: POST "/v1/approvals/{decision_id}/grant" (decision_id: DecisionId)
        body: Json GrantRequest, -> NewGrant, Grant in [decision_id], pending if |new| new.ack.is_pending();

    /// List the always-allow grants that have not expired, oldest first.
    ///
    /// The request fails with `not-ready` if this node cannot confirm that its list is current.
    ListGrants: GET "/v1/grants" query: GrantQuery, -> GrantList, Read in (query.tenant);

    /// Revoke an always-allow grant.
    ///
    /// Once the change is acknowledged, no later action uses the grant. The response names the
    /// other grants that still allow some of the same actions.
    RevokeGrant: DELETE "/v1/grants/{id}" (id: u64) query: TenantQuery, -> GrantRevocation,
        Hold in (query.tenant), pending if |done| done.ack.is_pending();
}

/// A request to create an always-allow grant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GrantRequest {
    /// The approver's name. It defaults to the name of the caller's credential, and must match that
    /// name if given.
    pub approver: String,
    /// The reason for the grant. At most 1,024 bytes. It is erased with the approval's record.
    pub reason: String,
    /// Lifetime of the grant in seconds, up to 90 days. 0 means 30 days.
    #[schema(maximum = 7776000)]
    pub ttl_s: u64,
}

/// Query parameters for listing always-allow grants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct GrantQuery {
    /// Return only the grants of this tenant.
    pub tenant: Option<String>,
    /// The cursor returned with the previous page.
    pub cursor: Option<String>,
}

/// One page of always-allow grants. The grants of one tenant always fit into one page.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GrantList {
    /// The grants, ordered by id.
    pub grants: Vec<GrantView>,
    /// Pass this value as `cursor` to get the next page. Absent on the last page.
    pub cursor: Option<String>,
}

/// An always-allow grant that has just been created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewGrant {
    /// The grant.
    pub grant: GrantView,
    /// How far the change has propagated.
    pub ack: ControlAck,
}

/// The response to revoking an always-allow grant.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GrantRevocation {
    /// How far the change has propagated.
    #[serde(flatten)]
    pub ack: ControlAck,
    /// The ids of the unexpired grants that share a target with the revoked grant. Absent if this
    /// node cannot tell, for example because the grant had already been revoked.
    pub overlapping: Option<Vec<u64>>,
}

/// An always-allow grant.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GrantView {
    /// The grant's id, which is the revision of the configuration change that created it.
    pub id: u64,
    /// The tenant that the grant belongs to.
    pub tenant: String,
    /// The approval from which the grant was created.
    pub approval: DecisionId,
    /// What the grant covers. Absent if this node cannot read the approval's audit record. The
    /// grant applies regardless.
    pub scope: Option<GrantScope>,
    /// Why `scope` is absent. Absent if `scope` is present.
    pub scope_state: Option<GrantScopeState>,
    /// Name of the person who created the grant.
    pub approver: String,
    /// The reason that the person gave. Empty if `scope_state` is set.
    pub reason: String,
    /// Time at which the grant expires, in nanoseconds since 1970. It is compared with log time.
    pub expires_at_ns: u64,
}

word_enum! {
    /// The reason why the scope of a grant cannot be shown. The grant is in force in every case.
    pub enum GrantScopeState {
        /// The content of the approval's audit record was erased.
        Erased = "erased",
        /// The retention period of that content has ended.
        Expired = "expired",
        /// This node could not read the record, for example because of data residency or because
        /// its partition did not respond in time.
        Unavailable = "unavailable",
    }
}

/// What an always-allow grant covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GrantScope {
    /// The directory of the workspace, or the agent's name if the action had no workspace.
    pub project: String,
    /// True if `project` is a directory. The grant then covers every agent that works in it.
    pub is_workspace: bool,
    /// The only verified user that the grant covers. If absent, it covers only actions without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The dangers and their objects.
    pub targets: Vec<GrantTarget>,
}

/// A danger to one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GrantTarget {
    /// The name of the danger, or `irreversible` for a tool whose calls cannot be undone.
    pub danger: String,
    /// The path, host, program, table or tool.
    pub object: String,
    /// True if only the approved call is covered, with the same arguments and working directory.
    /// This is the case if `object` does not identify what is affected, as with `git`.
    pub is_exact_call: bool,
}
