//! Administration API for approvals, which request human review of an escalated action.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{ActionSummary, ApprovedTarget, RemoteHome, TaintSource, Target, TargetScope};
use crate::decision::{ApprovalState, Reason};
use crate::ids::DecisionId;
use crate::is_default;

operations! {
    "administration";

    /// List the approvals of all partitions, ordered by id.
    ///
    /// The list contains summaries. Get an approval by its id to see the action's arguments. If the
    /// actions are large, a page can be shorter than `limit` although more approvals follow.
    ListApprovals: GET "/v1/approvals" query: ApprovalQuery, -> ApprovalList, Review in (query.tenant),
        served in Outage;

    /// Show an approval and the exact action under review.
    GetApproval: GET "/v1/approvals/{decision_id}" (decision_id: DecisionId) -> ApprovalView, Review in [decision_id],
        served in Outage;

    /// Approve an action.
    ///
    /// If the action has a user, the addresses among the approval's `targets` also become approved
    /// targets for 90 days, unless `once` is set. The response lists them in `remembered`.
    ///
    /// If an approval is answered more than once, the first answer takes precedence.
    ApproveAction: POST "/v1/approvals/{decision_id}/approve" (decision_id: DecisionId)
        body: Json ApproveRequest, -> ApprovalView, Approve in [decision_id], served in Outage;

    /// Deny an action.
    ///
    /// If an approval is answered more than once, the first answer takes precedence.
    DenyAction: POST "/v1/approvals/{decision_id}/deny" (decision_id: DecisionId)
        body: Json DenyRequest, -> ApprovalView, Approve in [decision_id], served in Outage;
}

/// A request to approve an escalated action.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApproveRequest {
    /// The approver's name. It defaults to the name of the caller's credential, and must match that
    /// name if given.
    #[serde(default)]
    pub approver: String,
    /// The reason for approving, which is recorded in the audit trail. At most 1,024 bytes.
    #[serde(default)]
    pub reason: String,
    /// Seconds from now until the approval expires, up to 30 days. 0 keeps its expiry time.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(maximum = 2592000)]
    pub ttl_s: u64,
    /// If true, approve only this action, and do not remember its addresses.
    #[serde(default, skip_serializing_if = "is_default")]
    pub once: bool,
}

/// A request to deny an escalated action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DenyRequest {
    /// The approver's name. It defaults to the name of the caller's credential, and must match that
    /// name if given.
    #[serde(default)]
    pub approver: String,
    /// The reason for denying, which is recorded in the audit trail. At most 1,024 bytes.
    #[serde(default)]
    pub reason: String,
}

/// Query parameters for listing approvals.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ApprovalQuery {
    /// Return only approvals of this tenant.
    pub tenant: Option<String>,
    /// Return only approvals in this home (a named set of partitions). By default, the response
    /// covers all homes that data residency allows this node to read, and lists the other homes in
    /// `remote_homes`.
    pub home: Option<String>,
    /// Return only approvals that were requested for this verified user. It requires `tenant`.
    pub user: Option<String>,
    /// Return only approvals for actions with this name. It requires `tenant`.
    pub tool: Option<String>,
    /// Return only approvals that this person approved or denied. It requires `tenant`.
    pub approver: Option<String>,
    /// Return only approvals in this state.
    pub state: Option<ApprovalState>,
    /// The cursor returned with the previous page.
    pub cursor: Option<String>,
    /// Maximum number of approvals to return, up to 200.
    #[schema(default = 50)]
    pub limit: Option<usize>,
}

/// One page of an approval list.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApprovalList {
    /// The approvals, ordered by id.
    pub approvals: Vec<ApprovalView>,
    /// Partitions that did not respond. Their approvals are missing from the list.
    pub missing_partitions: Vec<u32>,
    /// Homes (sets of partitions) that are omitted because data residency does not allow this node
    /// to read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// Pass this value as `cursor` to get the next page. Absent on the last page.
    pub cursor: Option<String>,
}

/// A request for human review of an action, with its current state.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApprovalView {
    /// The approval's id, which is the id of the decision that escalated the action.
    pub id: DecisionId,
    /// The approval's state: `pending`, `approved`, `denied`, `expired`, `used` or `closed`.
    pub state: ApprovalState,
    /// The agent's tenant. Absent if this node cannot decrypt the body of the audit record.
    pub tenant: Option<String>,
    /// The agent that requested the action.
    pub agent: Option<String>,
    /// The user for whom the agent acts. Absent if the action has no verified user.
    pub user: Option<String>,
    /// The user's latest message in this session before the action, if the audit trail stores it.
    /// Only the operation that shows a single approval returns it.
    pub user_message: Option<String>,
    /// The exact action under review, in the same format as the body of an audit entry. In a list,
    /// it has only `tenant`, `agent`, `session`, `user`, `kind` and `name`.
    #[schema(value_type = Option<Object>)]
    pub action: Option<crate::json::Json>,
    /// The summary of the action under review.
    pub summary: Option<ActionSummary>,
    /// The untrusted content that named the action's target, if there is any.
    pub source: Option<TaintSource>,
    /// The reasons why the action was escalated. The deciding reason comes first.
    pub reasons: Vec<Reason>,
    /// Time at which the approval was created, in nanoseconds since 1970, according to the Raft
    /// leader's clock (log time).
    pub opened_at_ns: u64,
    /// Time at which the approval expires, in nanoseconds since 1970, according to the Raft
    /// leader's clock (log time).
    pub expires_at_ns: u64,
    /// Id of the audit record of the approver's answer.
    pub decided_in: Option<DecisionId>,
    /// Time of the approver's answer, in nanoseconds since 1970, according to the Raft leader's
    /// clock (log time).
    pub decided_at_ns: Option<u64>,
    /// Id of the decision that used the approval. If the approval expired instead, this is the id
    /// of the audit record of the expiry.
    pub ended_in: Option<DecisionId>,
    /// Name of the approver.
    pub approver: Option<String>,
    /// The approver's reason.
    pub reason: Option<String>,
    /// The targets that caused the escalation, if they can be approved for later actions. Approving a
    /// user's action remembers the addresses among them, and always allowing an action remembers all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<Target>,
    /// The actions that `targets` would be approved for. Absent if there are no `targets`.
    pub scope: Option<TargetScope>,
    /// The approved targets that this request created. Only the first approving answer has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remembered: Vec<ApprovedTarget>,
    /// True if the same answer (approve or deny) had already been recorded. `decided_in` then
    /// refers to the audit record of the earlier answer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replayed: bool,
}

impl ApprovalView {
    /// Returns the addresses that approving the action would remember. There are none without a user,
    /// because one anonymous visitor's address would then be trusted for all the others.
    pub fn addresses_to_remember(&self) -> impl Iterator<Item = &Target> {
        let has_user = self.scope.as_ref().is_some_and(|scope| scope.user.is_some());
        self.targets.iter().filter(move |target| has_user && target.is_address())
    }
}
