//! Approvals in the administration API.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::RemoteHome;
use crate::decision::Reason;
use crate::error::{Code, Problem};
use crate::ids::DecisionId;
use crate::is_default;
use crate::limits::{APPROVAL_ANY_MAX, APPROVAL_TTL_S_MAX, APPROVAL_USES_MAX, NAME_BYTES_MAX};
use crate::schema;

operations! {
    "administration";

    /// List approvals of every partition, in order of their ids.
    ListApprovals: GET "/v1/approvals" query: ApprovalQuery, -> ApprovalList, Read in (query.tenant);

    /// Show an approval with its exact action.
    GetApproval: GET "/v1/approvals/{decision_id}" (decision_id: DecisionId) -> ApprovalView, Read in [decision_id];

    /// Approve an action. The first answer counts.
    ApproveAction: POST "/v1/approvals/{decision_id}/approve" (decision_id: DecisionId)
        body: Json ApproveRequest, -> ApprovalView, Approve in [decision_id];

    /// Deny an action. The first answer counts.
    DenyAction: POST "/v1/approvals/{decision_id}/deny" (decision_id: DecisionId)
        body: Json DenyRequest, -> ApprovalView, Approve in [decision_id];
}

/// A person's approval of an action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApproveRequest {
    /// The person's name. It must be that of the credential, which is the default.
    #[serde(default)]
    pub approver: String,
    /// Reason, for the audit trail. At most 1,024 bytes.
    #[serde(default)]
    pub reason: String,
    /// What the approval covers.
    #[serde(flatten)]
    pub scope: ApprovalScope,
}

/// A person's denial of an action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DenyRequest {
    /// The person's name. It must be that of the credential, which is the default.
    #[serde(default)]
    pub approver: String,
    /// Reason, for the audit trail. At most 1,024 bytes.
    #[serde(default)]
    pub reason: String,
}

/// Filter for approvals.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ApprovalQuery {
    /// One tenant.
    pub tenant: Option<String>,
    /// Only this home. Default: all that the node may read; the answer names the others.
    pub home: Option<String>,
    /// One state.
    #[schema(value_type = Option<schema::ApprovalState>)]
    pub state: Option<String>,
    /// Cursor from the previous page.
    pub cursor: Option<String>,
    /// At most this many, up to 200.
    #[schema(default = 50)]
    pub limit: Option<usize>,
}

/// Some approvals.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApprovalList {
    /// In order of their ids.
    pub approvals: Vec<ApprovalView>,
    /// Partitions that did not answer. Their approvals are missing.
    pub missing_partitions: Vec<u32>,
    /// Homes that this node may not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// Pass it as `cursor` for the next page. Absent at the end.
    pub cursor: Option<String>,
}

/// One approval.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApprovalView {
    /// Its id: that of the decision that escalated.
    pub id: DecisionId,
    /// `pending`, `approved`, `denied`, `expired`, `used` or `closed`.
    #[schema(value_type = schema::ApprovalState)]
    pub state: String,
    /// True if the policy has changed since. Approving it would not allow the action.
    #[serde(default, skip_serializing_if = "is_default")]
    pub invalidated: bool,
    /// The agent's tenant; absent if this node cannot open the body.
    pub tenant: Option<String>,
    /// The agent that asks.
    pub agent: Option<String>,
    /// The exact action, as an audit entry's body shows it.
    #[schema(value_type = Option<Object>)]
    pub action: Option<crate::json::Json>,
    /// Reasons of the escalation.
    pub reasons: Vec<Reason>,
    /// Log time at which it was opened, nanoseconds since 1970.
    pub opened_at_ns: u64,
    /// Log time at which it expires, nanoseconds since 1970.
    pub expires_at_ns: u64,
    /// Record of the approver's answer.
    pub decided_in: Option<DecisionId>,
    /// Decision that used the approval, or record of its expiry.
    pub ended_in: Option<DecisionId>,
    /// Name of the approver.
    pub approver: Option<String>,
    /// The approver's reason.
    pub reason: Option<String>,
    /// Reach that the approver gave it. Absent if it covers one exact action once.
    pub scope: Option<ApprovalScope>,
    /// Actions that it may still let through. Absent unless it is approved.
    pub uses_left: Option<u32>,
    /// True if the same answer was given before. `decided_in` is then its record.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replayed: bool,
}

/// Reach of an approval. By default it covers one exact action, once.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
#[serde(default)]
pub struct ApprovalScope {
    /// Number of actions that it may let through.
    #[schema(minimum = 1, maximum = 100)]
    pub uses: u32,
    /// Seconds from the answer until it expires. 0 keeps the time at which it expires anyway.
    #[serde(skip_serializing_if = "is_default")]
    #[schema(maximum = 86400)]
    pub ttl_s: u64,
    /// True if it covers every call of the tool by the agent in the session, with any arguments.
    #[serde(skip_serializing_if = "is_default")]
    pub for_session: bool,
    /// Names of arguments that may have any value. Everything else stays as it was approved.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 4)]
    pub variable_args: Vec<String>,
}

impl Default for ApprovalScope {
    fn default() -> Self {
        Self { uses: 1, ttl_s: 0, for_session: false, variable_args: Vec::new() }
    }
}

impl ApprovalScope {
    /// True if it covers other actions than the approved one.
    pub fn is_wide(&self) -> bool {
        self.for_session || !self.variable_args.is_empty()
    }

    /// Checks the bounds.
    ///
    /// # Errors
    /// `malformed-request` with the member.
    pub fn check(&self) -> Result<(), Problem> {
        let is_named = |name: &String| (1..=NAME_BYTES_MAX).contains(&name.len());
        let wrong = if !(1..=APPROVAL_USES_MAX).contains(&self.uses) {
            format!("uses is {}; it must be from 1 to {APPROVAL_USES_MAX}", self.uses)
        } else if self.ttl_s > APPROVAL_TTL_S_MAX {
            format!("ttl_s is {}; an approval lives for {APPROVAL_TTL_S_MAX} s at most", self.ttl_s)
        } else if self.for_session && !self.variable_args.is_empty() {
            "for_session covers any arguments: leave out `variable_args`".to_owned()
        } else if self.variable_args.len() > APPROVAL_ANY_MAX || !self.variable_args.iter().all(is_named) {
            format!("variable_args takes the names of up to {APPROVAL_ANY_MAX} arguments")
        } else {
            return Ok(());
        };
        Err(Problem::new(Code::MalformedRequest, wrong))
    }
}
