//! RPC messages for listing and answering approvals, and for listing and changing approved targets.

use nethical_ledger::approval::Approval;
use nethical_ledger::command::{ApprovalChangeV1, ChangeTargetsV1, TargetAuthor};
use nethical_ledger::targets::TargetEntry;
use nethical_protocol::decision::ApprovalState;
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId, KeyedId};

use crate::runtime::api::HookEvent;
use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    rkyv;

    /// Requests a change of an approval.
    struct ResolveApprovalRequestV1 {
        /// Id of the approval, which is the id of the escalated decision.
        pub approval: DecisionId,
        /// The change.
        pub change: RequestedChangeV1,
        /// Name of the person or program that requests the change. It is empty if Nethical does.
        pub name: String,
        /// The reason for the change.
        pub reason: String,
    }

    /// A change of an approval, with what the leader needs to authorize it.
    enum RequestedChangeV1 {
        /// An approver's request, which the leader checks against the escalating rules.
        Answer(AnswerV1, MembershipV1),
        /// A change that needs no further check.
        Authorized(ApprovalChangeV1),
    }

    /// What an approver does.
    #[derive(Copy)]
    enum AnswerV1 {
        /// Approves the action. See [`ApprovalChangeV1::Approve`].
        Approve {
            /// The approval's remaining lifetime in seconds, if the approver has chosen it.
            ttl_s: Option<u32>,
            /// The approval's latest audit leaf when the request arrived.
            seen_leaf_index: u64,
        },
        /// Denies the action.
        Deny,
        /// Withdraws an answer.
        Withdraw,
    }

    /// The properties of an approver's credential that determine which rules it can fulfil.
    struct MembershipV1 {
        /// The credential.
        pub author: TargetAuthor,
        /// Its approver groups.
        pub groups: Vec<String>,
        /// The control revision at which a tenant created it, or 0 if no tenant did.
        pub created_rev: ControlRevision,
    }

    /// Asks a partition's leader to list or withdraw the unused approvals that some credentials have given.
    /// The response contains only ids, so it may leave the partition's residency.
    struct AuthoredApprovalsRequestV1 {
        /// The partition to query.
        pub group: GroupId,
        /// If set, only this tenant's approvals are selected.
        pub tenant: Option<KeyedId>,
        /// The hashes of the credentials and issuers.
        pub authors: Vec<KeyedId>,
        /// If set, the approvals are withdrawn in this person's name.
        pub revoker: Option<String>,
    }

    /// An unused approval that a credential has given.
    struct AuthoredApprovalV1 {
        /// The hash of the credential or issuer.
        pub author: KeyedId,
        /// Id of the approval.
        pub id: DecisionId,
        /// Whether the request withdrew it.
        pub is_withdrawn: bool,
    }

    /// Requests a page of a partition's targets.
    struct TargetsRequestV1 {
        /// The partition to query.
        pub group: GroupId,
        /// See [`check_handoffs_known`](crate::replicas::leaders::check_handoffs_known).
        pub handoffs_finished_below: u64,
        /// The targets to return.
        pub filter: TargetFilterV1,
        /// Maximum number of targets to return.
        pub count: u64,
    }

    /// Selects targets. A field that is `None` selects all.
    #[derive(Default)]
    struct TargetFilterV1 {
        /// The digest of the only target to return, whether it is approved or proposed.
        pub digest: Option<KeyedId>,
        /// Whether to return proposed targets instead of approved ones.
        pub is_proposed: bool,
        /// Returns only targets whose digest is above this one.
        pub after: KeyedId,
        /// Keyed id of the tenant.
        pub tenant: Option<KeyedId>,
        /// Keyed id of the agent.
        pub agent: Option<KeyedId>,
        /// Keyed id of the user.
        pub user: Option<KeyedId>,
        /// Hash of the approver's credential, or of its issuer.
        pub author: Option<KeyedId>,
    }

    /// Requests that targets be approved or revoked.
    struct ChangeTargetsRequestV1 {
        /// The agent's partition.
        pub group: GroupId,
        /// The command to propose. The leader adds its encrypted body.
        pub command: ChangeTargetsV1,
        /// Name of the person who makes the change.
        pub approver: String,
        /// The reason that the person gave.
        pub reason: String,
    }

    /// Asks a partition's leader to count or revoke the targets that some credentials have approved.
    /// The response contains only counts, so it may leave the partition's residency.
    struct AuthoredTargetsRequestV1 {
        /// The partition to query.
        pub group: GroupId,
        /// See [`check_handoffs_known`](crate::replicas::leaders::check_handoffs_known).
        pub handoffs_finished_below: u64,
        /// If set, only this tenant's targets are selected.
        pub tenant: Option<KeyedId>,
        /// The hashes of the credentials and issuers.
        pub authors: Vec<KeyedId>,
        /// If set, the targets are revoked in this person's name.
        pub revoker: Option<String>,
    }

    /// The number of targets that one credential, or the users of one issuer, have approved.
    #[derive(Default)]
    struct AuthoredTargetsV1 {
        /// Number of targets that the request revoked.
        pub revoked: u64,
        /// Number of targets that are still approved.
        pub remaining: u64,
    }

    /// Requests a page of a partition's approvals.
    struct ApprovalsRequestV1 {
        /// The partition to query.
        pub group: GroupId,
        /// Returns only approvals whose escalated decision has an audit leaf index above this
        /// value.
        pub after: u64,
        /// If set, returns only the approval whose escalated decision has this audit leaf index.
        pub leaf_index: Option<u64>,
        /// If set, only this tenant's approvals are returned.
        pub tenant: Option<KeyedId>,
        /// If set, only this user's approvals are returned.
        pub user: Option<KeyedId>,
        /// If set, only approvals for this tool are returned.
        pub tool: Option<KeyedId>,
        /// If set, only approvals that this person answered are returned.
        pub approver: Option<KeyedId>,
        /// If set, only approvals in this state are returned.
        pub state: Option<ApprovalState>,
        /// Maximum number of approvals to return.
        pub count: u64,
    }

    /// Reports an event of a coding agent's hook to the leader of the agent's partition.
    struct HookEventRequestV1 {
        /// The agent's partition.
        pub group: GroupId,
        /// Keyed id of the agent's tenant.
        pub tenant: KeyedId,
        /// Keyed digest of the agent and its session.
        pub session: KeyedId,
        /// What happened in the session.
        pub event: HookEvent,
    }
}

leader_responses! {
    rkyv;

    /// The matching targets, sorted by digest.
    TargetsResponseV1 = Vec<(KeyedId, TargetEntry)>;
    /// The log time at which the approved targets expire, in nanoseconds, or 0 for a revocation.
    ChangeTargetsResponseV1 = u64;
    /// The counts for each of the requested authors that has approved targets.
    AuthoredTargetsResponseV1 = Vec<(KeyedId, AuthoredTargetsV1)>;
    /// The first of the selected approvals, and the number of further ones.
    AuthoredApprovalsResponseV1 = (Vec<AuthoredApprovalV1>, u64);
    /// The approval after the change, and whether the request repeated an earlier change.
    ResolveApprovalResponseV1 = (Approval, bool);
    /// The matching approvals, sorted by id.
    ApprovalsResponseV1 = Vec<(DecisionId, Approval)>;
    /// The approvals that a hook event has ended, each with the change to record, and whether the
    /// event shows that a tool ran without a decision.
    HookEventResponseV1 = (Vec<(DecisionId, ApprovalChangeV1)>, bool);
}
