//! Handles the operations on approvals.

use std::sync::Arc;

use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::Problem;
use nethical_protocol::limits::REASON_BYTES_MAX;

use crate::api::Handlers;
use crate::approvals::messages::{ApprovalsRequestV1, ApprovalsResponseV1, ReviewRequestV1, ReviewResponseV1};
use crate::audit::reader::AuditReader;
use crate::replicas::LocalReplicas;
use crate::rules::cache::Rules;
use crate::runtime::rpc::rpcs;
use crate::runtime::topology::TopologyWatch;

pub mod leader;
pub mod messages;
pub mod review;

/// Lists and decides approvals.
pub struct Approvals {
    pub topology: Arc<TopologyWatch>,
    pub rules: Arc<Rules>,
    pub replicas: Arc<LocalReplicas>,
    pub reader: Arc<AuditReader>,
}

/// Registers the handlers.
pub fn register(approvals: &Arc<Approvals>, handlers: &mut Handlers) {
    handlers
        .of(approvals)
        .on(|approvals, _, ListApprovals { query }| review::list(approvals, query))
        .on(|approvals, _, GetApproval { decision_id }| review::one(approvals, decision_id))
        .on(|approvals, caller, ApproveAction { decision_id: id, body: ApproveRequest { approver, reason, reach } }| {
            decide(approvals, caller, ApprovalWord { id, approves: true, approver, reason, reach })
        })
        .on(|approvals, caller, DenyAction { decision_id: id, body: DenyRequest { approver, reason } }| {
            decide(approvals, caller, ApprovalWord { id, approves: false, approver, reason, reach: Reach::default() })
        });
}

async fn decide(approvals: Arc<Approvals>, caller: Arc<Caller>, word: ApprovalWord) -> Result<ApprovalView, Problem> {
    check_name("approver", &word.approver)?;
    check_bytes("reason", &word.reason, REASON_BYTES_MAX)?;
    let approver = caller.person("approver", word.approver)?;
    review::decide(approvals, ApprovalWord { approver, ..word }).await
}

rpcs! {
    Approvals;
    65: ReviewRequestV1 => ReviewResponseV1;
    66: ApprovalsRequestV1 => ApprovalsResponseV1;
}
