//! Handles the operations on approvals.

use std::sync::Arc;

use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::Problem;
use nethical_protocol::limits::REASON_BYTES_MAX;

use crate::admin::approvals;
use crate::api::Handlers;
use crate::groups::Core;

/// Registers the handlers.
pub fn register(core: &Arc<Core>, handlers: &mut Handlers) {
    handlers
        .of(core)
        .on(|core, _, ListApprovals { query }| approvals::list(core, query))
        .on(|core, _, GetApproval { decision_id }| approvals::one(core, decision_id))
        .on(|core, caller, ApproveAction { decision_id: id, body: ApproveRequest { approver, reason, reach } }| {
            decide(core, caller, ApprovalWord { id, approves: true, approver, reason, reach })
        })
        .on(|core, caller, DenyAction { decision_id: id, body: DenyRequest { approver, reason } }| {
            decide(core, caller, ApprovalWord { id, approves: false, approver, reason, reach: Reach::default() })
        });
}

async fn decide(core: Arc<Core>, caller: Arc<Caller>, word: ApprovalWord) -> Result<ApprovalView, Problem> {
    check_name("approver", &word.approver)?;
    check_bytes("reason", &word.reason, REASON_BYTES_MAX)?;
    let approver = caller.person("approver", word.approver)?;
    approvals::decide(core, ApprovalWord { approver, ..word }).await
}
