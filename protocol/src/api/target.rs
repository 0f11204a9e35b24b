//! Administration API for approved targets: the addresses, files and tools that an approver has
//! allowed an agent to use without further approvals, until they expire or are revoked.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{BodyState, RemoteHome, TenantQuery};
use crate::ids::DecisionId;
use crate::is_default;

operations! {
    "administration";

    /// Always allow the targets of an escalated action.
    ///
    /// The targets are derived from the recorded action, and are shown in the approval's `targets`.
    /// If the approval is pending, or is approved but unused, it is closed. A target that is already
    /// approved keeps its id and gets the new expiry time, so the request is safe to repeat.
    ApproveTargets: POST "/v1/approvals/{decision_id}/grant" (decision_id: DecisionId)
        body: Json ApproveTargetsRequest, -> NewTargets, Grant in [decision_id];

    /// List the approved targets that have not expired, or the targets that observe mode proposes.
    ListTargets: GET "/v1/approved-targets" query: TargetQuery, -> TargetList, Read in (query.tenant), served in Outage;

    /// Approve a proposed target, or renew an approved one.
    AcceptTarget: POST "/v1/approved-targets/{id}/accept" (id: String) query: TenantQuery,
        body: OptionalJson ApproveTargetsRequest, -> NewTargets, Grant in (query.tenant);

    /// Revoke an approved target, or dismiss a proposed one.
    ///
    /// No action that is submitted after the response uses the target. If the approval that created
    /// it is still unused, it is closed too.
    RevokeTarget: DELETE "/v1/approved-targets/{id}" (id: String) query: TenantQuery, -> RevokedTarget,
        Approve in (query.tenant), served in Outage;
}

/// A request to approve targets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApproveTargetsRequest {
    /// The approver's name. It defaults to the name of the caller's credential, and must match that
    /// name if given.
    pub approver: String,
    /// The reason for approving, which is recorded in the audit trail. At most 1,024 bytes.
    pub reason: String,
    /// Lifetime of the targets in seconds, up to 90 days. 0 means 90 days if all targets are
    /// addresses, and otherwise 30 days.
    #[schema(maximum = 7776000)]
    pub ttl_s: u64,
}

/// Query parameters for listing targets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TargetQuery {
    /// Return only the targets of this tenant.
    pub tenant: Option<String>,
    /// Return only targets in this home. By default, the response covers all homes that data
    /// residency allows this node to read, and lists the other homes in `remote_homes`.
    pub home: Option<String>,
    /// Return only the targets of this agent. It requires `tenant`.
    pub agent: Option<String>,
    /// Return only the targets of this user. It requires `tenant`.
    pub user: Option<String>,
    /// Return only the targets that were approved with the credential that has this id. An issuer's
    /// name followed by a colon, such as `corp:`, selects all of its users.
    pub credential: Option<String>,
    /// If true, return the proposed targets instead of the approved ones.
    pub proposed: bool,
    /// The cursor returned with the previous page.
    pub cursor: Option<String>,
    /// Maximum number of targets to return, up to 200.
    #[schema(default = 50)]
    pub limit: Option<usize>,
}

/// One page of approved or proposed targets.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TargetList {
    /// The targets, in an arbitrary but stable order.
    pub targets: Vec<ApprovedTarget>,
    /// Partitions that did not respond. Their targets are missing from the list.
    pub missing_partitions: Vec<u32>,
    /// Homes (sets of partitions) that are omitted because data residency does not allow this node
    /// to read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// Pass this value as `cursor` to get the next page. Absent on the last page.
    pub cursor: Option<String>,
}

/// The response to approving targets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewTargets {
    /// The targets that the request approved.
    pub targets: Vec<ApprovedTarget>,
}

/// The response to revoking a target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RevokedTarget {
    /// The id in the request.
    pub id: String,
}

/// An approved target, or a proposal for one.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApprovedTarget {
    /// The target's id.
    pub id: String,
    /// The tenant that the target belongs to.
    pub tenant: String,
    /// The decision from which the target was approved. For a proposal, the latest one that used it.
    pub decision: DecisionId,
    /// The target. Absent if this node cannot read the decision's audit record. An approved target
    /// applies regardless.
    pub target: Option<Target>,
    /// Whose actions the target applies to. Absent if `target` is absent.
    pub scope: Option<TargetScope>,
    /// The reason why `target` is absent.
    pub body_state: Option<BodyState>,
    /// For a proposal, the number of actions that would have needed approval because of the target.
    pub count: Option<u32>,
    /// Name of the approver. Absent for a proposal, and if the audit record cannot be read.
    pub approver: Option<String>,
    /// The approver's reason.
    pub reason: Option<String>,
    /// Time at which the target expires, in nanoseconds since 1970. It is compared with log time.
    pub expires_at_ns: u64,
}

/// The actions that an approved target applies to.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TargetScope {
    /// The agent.
    pub agent: String,
    /// The user. If absent, the target applies only to actions without a user.
    pub user: Option<String>,
    /// True if the agent named the user itself. The target then never applies to a verified user.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_user_unverified: bool,
    /// The directory of the workspace. If absent, the target applies only to actions without one.
    pub workspace: Option<String>,
}

/// One cause of an escalation: a danger to one object, or one use of an address.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
pub struct Target {
    /// The name of the danger, `address` for an address that the user did not write, or
    /// `irreversible` for a tool whose calls cannot be undone.
    pub danger: String,
    /// The address, path, host, program, table or tool.
    pub object: String,
    /// For an address, the tool that uses it and how, as in `send_money (sends, spends)`. For a
    /// script, a digest of its content. For a tool, the prefix of the ids that are covered.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub usage: String,
    /// True if only the approved call is covered, with the same working directory and the same arguments
    /// apart from `varying_argument`.
    pub is_exact_call: bool,
    /// The argument of an exact call that may have the id of any other single object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub varying_argument: Option<String>,
    /// Phrases that list what may differ from the approved call. If it is empty, nothing may.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub may_vary: Vec<String>,
}

impl Target {
    /// The `danger` of an address. The dangers `tainted_target` and `unknown_target` share it, so
    /// that an address needs approval only once.
    pub const ADDRESS: &str = "address";
    /// The `danger` of a tool whose calls cannot be undone.
    pub const IRREVERSIBLE: &str = "irreversible";

    /// Returns `true` if the target is an email address, a host, an account or the like.
    pub fn is_address(&self) -> bool {
        self.danger == Self::ADDRESS
    }
}
