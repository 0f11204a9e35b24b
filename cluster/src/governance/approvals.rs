//! API handlers for approvals (human-in-the-loop review of escalated actions) and for the
//! approved targets that are created from them.

use std::sync::Arc;

use parking_lot::Mutex;

use nethical_protocol::api::*;

use crate::audit::reader::AuditReader;
use crate::control::state::cache::ControlCache;
use crate::replicas::LocalReplicas;
use crate::runtime::api::Handlers;
use crate::runtime::rpc::rpcs;
use crate::runtime::topology::TopologyWatch;
use messages::{
    AnswerV1, ApprovalsRequestV1, ApprovalsResponseV1, AuthoredApprovalsRequestV1, AuthoredApprovalsResponseV1,
    AuthoredTargetsRequestV1, AuthoredTargetsResponseV1, ChangeTargetsRequestV1, ChangeTargetsResponseV1,
    HookEventRequestV1, HookEventResponseV1, ResolveApprovalRequestV1, ResolveApprovalResponseV1, TargetsRequestV1,
    TargetsResponseV1,
};

pub(crate) mod authored;
mod changes;
mod eligibility;
pub(crate) mod hook_history;
mod leader;
pub mod messages;
mod review;
pub mod targets;
mod user_message;
mod view;

/// The service that lists, approves and denies approval requests.
pub struct Approvals {
    pub topology: Arc<TopologyWatch>,
    pub control_cache: Arc<ControlCache>,
    pub replicas: Arc<LocalReplicas>,
    pub reader: Arc<AuditReader>,
    pub hook_history: Mutex<hook_history::HookHistory>,
}

/// Registers the API handlers for approvals.
pub fn register(approvals: &Arc<Approvals>, handlers: &mut Handlers) {
    handlers
        .for_feature(approvals)
        .on(|approvals, _, ListApprovals { query }| review::list(approvals, query))
        .on(|approvals, caller, GetApproval { decision_id }| Box::pin(review::show(approvals, caller, decision_id)))
        .on(|approvals, _, ListTargets { query }| targets::list(approvals, query))
        .on(|approvals, caller, ApproveTargets { decision_id, body }| {
            Box::pin(targets::always_allow(approvals, caller, decision_id, body))
        })
        .on(|approvals, caller, AcceptTarget { id, query, body }| {
            Box::pin(targets::accept(approvals, caller, id, query.tenant, body))
        })
        .on(|approvals, caller, RevokeTarget { id, query }| {
            Box::pin(targets::revoke(approvals, caller, id, query.tenant))
        })
        .on(|approvals, caller, ApproveAction { decision_id, body }| {
            Box::pin(targets::approve_action(approvals, caller, decision_id, body))
        })
        .on(|approvals, caller, DenyAction { decision_id, body }| {
            Box::pin(review::answer(approvals, caller, decision_id, AnswerV1::Deny, body))
        })
        .on(|approvals, caller, WithdrawAnswer { decision_id, body }| {
            Box::pin(review::answer(approvals, caller, decision_id, AnswerV1::Withdraw, body))
        })
        .on(|approvals, caller, CancelApproval { decision_id, body }| {
            Box::pin(review::cancel(approvals, caller, decision_id, body))
        });
}

rpcs! {
    Approvals;
    65: ResolveApprovalRequestV1 => ResolveApprovalResponseV1,
        data_scope |request| Partition(request.approval.log.group);
    66: ApprovalsRequestV1 => ApprovalsResponseV1, data_scope |request| Partition(request.group);
    215: TargetsRequestV1 => TargetsResponseV1, data_scope |request| Partition(request.group);
    216: ChangeTargetsRequestV1 => ChangeTargetsResponseV1, data_scope |request| Partition(request.group);
    217: AuthoredTargetsRequestV1 => AuthoredTargetsResponseV1;
    218: AuthoredApprovalsRequestV1 => AuthoredApprovalsResponseV1;
    70: HookEventRequestV1 => HookEventResponseV1, data_scope |request| Partition(request.group);
}
