//! Administration API for approvals, which request human review of an escalated action.

use std::fmt;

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
    ///
    /// The credential that requested the action may call this too. It gets only the approval's state, its
    /// times, `waiting_for` and the reason for a denial.
    GetApproval: GET "/v1/approvals/{decision_id}" (decision_id: DecisionId) -> ApprovalView, Track in [decision_id],
        served in Outage;

    /// Approve an action.
    ///
    /// The approval stays `pending` until all required people have approved. An approver who has denied the
    /// action may change that answer.
    ApproveAction: POST "/v1/approvals/{decision_id}/approve" (decision_id: DecisionId)
        body: Json ApproveRequest, -> ApprovalView, Approve in [decision_id], served in Outage;

    /// Deny an action.
    ///
    /// One denial is enough. It also ends an approval that is approved but unused, and revokes the addresses
    /// that were remembered from it.
    DenyAction: POST "/v1/approvals/{decision_id}/deny" (decision_id: DecisionId)
        body: Json AnswerRequest, -> ApprovalView, Approve in [decision_id], served in Outage;

    /// Withdraw an unused answer.
    ///
    /// This removes the caller's own approval or denial. If the caller has not answered, it removes the
    /// approvals of all other people. It also revokes the addresses that were remembered from the approval.
    /// It fails with `approval-conflict` if the action has already used the approval.
    WithdrawAnswer: POST "/v1/approvals/{decision_id}/withdraw" (decision_id: DecisionId)
        body: OptionalJson AnswerRequest, -> ApprovalView, Approve in [decision_id], served in Outage;

    /// Cancel one's own request for approval.
    ///
    /// The caller must have the name and tenant of the credential that requested the action. The approval
    /// must be pending, or approved but unused.
    CancelApproval: POST "/v1/approvals/{decision_id}/cancel" (decision_id: DecisionId)
        body: OptionalJson CancelRequest, -> ApprovalView, Decide in [decision_id], served in Outage;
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
    /// Seconds from now until the approval expires, up to 30 days. With 0, it keeps its expiry time, but
    /// leaves at least its original lifetime or one hour for using it, whichever is shorter.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(maximum = 2592000)]
    pub ttl_s: u64,
    /// If true, the addresses among the approval's `targets` also become approved targets for 90 days. The
    /// action must have a user.
    #[serde(default, skip_serializing_if = "is_default")]
    pub remember: bool,
}

/// A request to deny an escalated action, or to withdraw an answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AnswerRequest {
    /// The approver's name. It defaults to the name of the caller's credential, and must match that
    /// name if given.
    #[serde(default)]
    pub approver: String,
    /// The approver's reason, which is recorded in the audit trail. At most 1,024 bytes.
    #[serde(default)]
    pub reason: String,
}

/// A request to cancel an approval.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CancelRequest {
    /// The reason for cancelling, which is recorded in the audit trail. At most 1,024 bytes.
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
    /// The approval's state.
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
    /// The rules that name approvers or require several, and that still lack some. It is empty unless the
    /// approval is pending or expired.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting_for: Vec<MissingApprovers>,
    /// The answers that have not been withdrawn or overruled, oldest first. A list of approvals omits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<ApprovalAnswer>,
    /// The earlier approval that did not cover this action.
    pub previous: Option<DecisionId>,
    /// How the action differs from that of `previous`, in up to 16 fields. It omits differences in
    /// files, scripts, earlier results and redacted values. A list of approvals omits it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<ChangedField>,
    /// Id of the audit record of the latest of `answers`.
    pub decided_in: Option<DecisionId>,
    /// Time of that answer, in nanoseconds since 1970, according to the Raft leader's
    /// clock (log time).
    pub decided_at_ns: Option<u64>,
    /// Id of the decision that used the approval. If the approval ended otherwise, this is the id
    /// of the audit record of its end.
    pub ended_in: Option<DecisionId>,
    /// Name of the approver who gave the latest answer.
    pub approver: Option<String>,
    /// That approver's reason.
    pub reason: Option<String>,
    /// The targets that caused the escalation, if they can be approved for later actions. Approving
    /// with `remember` approves the addresses among them, and always allowing an action approves all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<Target>,
    /// The actions that `targets` would be approved for. Absent if there are no `targets`.
    pub scope: Option<TargetScope>,
    /// The approved targets that this request created. Only the first approving answer has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remembered: Vec<ApprovedTarget>,
    /// True if the request changed nothing, because the same answer or change had already been recorded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replayed: bool,
}

/// The approvers that a rule still requires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MissingApprovers {
    /// Id of the rule.
    pub rule: String,
    /// The groups whose members count. If it is empty, every approver counts.
    pub groups: Vec<String>,
    /// Number of further people who must approve.
    pub count: u8,
}

impl fmt::Display for MissingApprovers {
    /// Writes a phrase such as `2 members of finance or legal`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.groups.join(" or ");
        match (self.count, groups.is_empty()) {
            (1, true) => write!(formatter, "an approver"),
            (1, false) => write!(formatter, "a member of {groups}"),
            (count, true) => write!(formatter, "{count} approvers"),
            (count, false) => write!(formatter, "{count} members of {groups}"),
        }
    }
}

/// One person's answer to an approval request.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApprovalAnswer {
    /// True for an approval, and false for a denial.
    pub approves: bool,
    /// Id of the answer's audit record.
    pub record: DecisionId,
    /// Name of the approver. Absent if the record cannot be read.
    pub approver: Option<String>,
    /// The approver's reason.
    pub reason: Option<String>,
    /// Log time of the answer, in nanoseconds since 1970.
    pub at_ns: Option<u64>,
}

/// A field in which two actions differ.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangedField {
    /// The field's path, such as `args.amount`.
    pub field: String,
    /// The earlier value as JSON text. Absent if the earlier action lacks the field.
    pub before: Option<String>,
    /// The new value as JSON text. Absent if the new action lacks the field.
    pub after: Option<String>,
}

impl ApprovalView {
    /// Creates a view without the details that are stored in audit records.
    pub fn new(id: DecisionId, state: ApprovalState, opened_at_ns: u64, expires_at_ns: u64) -> Self {
        Self {
            id,
            state,
            tenant: None,
            agent: None,
            user: None,
            user_message: None,
            action: None,
            summary: None,
            source: None,
            reasons: Vec::new(),
            opened_at_ns,
            expires_at_ns,
            waiting_for: Vec::new(),
            answers: Vec::new(),
            previous: None,
            changes: Vec::new(),
            decided_in: None,
            decided_at_ns: None,
            ended_in: None,
            approver: None,
            reason: None,
            targets: Vec::new(),
            scope: None,
            remembered: Vec::new(),
            replayed: false,
        }
    }

    /// Returns the addresses that an approver can choose to remember. There are none without a user,
    /// because one anonymous visitor's address would then be trusted for all the others.
    pub fn addresses_to_remember(&self) -> impl Iterator<Item = &Target> {
        let has_user = self.scope.as_ref().is_some_and(|scope| scope.user.is_some());
        self.targets.iter().filter(move |target| has_user && target.is_address())
    }
}
