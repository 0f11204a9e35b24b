//! Messages about approvals and people's decisions on them.

use nethical_governance::outcome::ApprovalState;
use nethical_protocol::api::Reach;
use nethical_protocol::ids::{DecisionId, KeyedId};

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// A person's decision on an approval.
    struct ReviewRequestV1 {
        /// The approval.
        pub approval: DecisionId,
        /// True to approve, false to deny.
        pub approves: bool,
        /// The person who decides.
        pub approver: String,
        /// The person's reason.
        pub reason: String,
        /// Reach of an approval.
        pub reach: Reach,
    }

    /// Asks for approvals.
    struct ApprovalsRequestV1 {
        /// Group.
        pub group: u32,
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

    /// State of one approval.
    struct ApprovalV1 {
        /// Leaf index of the escalated decision.
        pub leaf_index: u64,
        /// State of the approval.
        pub state: ApprovalState,
        /// Policy revision that escalated the decision.
        pub policy_rev: u64,
        /// Log time of the escalation.
        pub at_ns: u64,
        /// Log time of the expiry.
        pub until_ns: u64,
        /// Number of actions that it may still let through, once it is approved.
        pub uses_left: u32,
        /// Leaf index of the person's decision. 0 if there is none.
        pub word_leaf: u64,
        /// Leaf index of the approval's use or expiry. 0 if there is none.
        pub end_leaf: u64,
    }
}

leader_responses! {
    /// The approval after a decision, and true if that repeats an earlier decision.
    ReviewResponseV1 = (ApprovalV1, bool);
    /// Era of the log, active policy revision, and approvals ordered by leaf index.
    ApprovalsResponseV1 = (u32, u64, Vec<ApprovalV1>);
}
