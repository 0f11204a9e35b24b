//! Messages about approvals and people's decisions on them.

use nethical_ledger::approval::Approval;
use nethical_ledger::outcome::ApprovalState;
use nethical_protocol::api::ApprovalScope;
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId, KeyedId};

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// A person's decision on an approval.
    struct ResolveApprovalRequestV1 {
        /// The approval.
        pub approval: DecisionId,
        /// True to approve, false to deny.
        pub approves: bool,
        /// The person who decides. A denial by nobody only closes the approval.
        pub approver: String,
        /// The person's reason.
        pub reason: String,
        /// Reach of an approval.
        pub scope: ApprovalScope,
    }

    /// Asks for approvals.
    struct ApprovalsRequestV1 {
        /// Group.
        pub group: GroupId,
        /// Returns only approvals after this leaf index.
        pub after: u64,
        /// Returns only the approval with this leaf index.
        pub only: Option<u64>,
        /// Returns only approvals of this tenant.
        pub tenant: Option<KeyedId>,
        /// Returns only approvals in this state.
        pub state: Option<ApprovalState>,
        /// Maximum number.
        pub count: u64,
    }
}

leader_responses! {
    /// The approval after a decision, and true if that repeats an earlier decision.
    ReviewResponseV1 = (Approval, bool);
    /// Active policy revision, and approvals ordered by id.
    ApprovalsResponseV1 = (ControlRevision, Vec<(DecisionId, Approval)>);
}
