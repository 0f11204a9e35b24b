//! Responds to a hook request with a dry run, for `nethical hook test`. Nothing is recorded or
//! charged, no approval is created or used, and the agent's risk score does not change.

use nethical_client::request::{id, refuse};
use nethical_protocol::action::Action;
use nethical_protocol::decision::dry_run::DryRunResult;
use nethical_protocol::decision::{ApprovalRef, ApprovalState, AuditPosition, Decision, ItemAnswer, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, LogId};

use super::DEADLINE;
use crate::server::http::call::Call;

/// Stands in for the decision id, which a dry run does not have. It is never sent to the client.
const PLACEHOLDER_ID: DecisionId = DecisionId { log: LogId { group: GroupId(0), era: 0 }, leaf_index: 0 };

/// Returns the decision that the action would get now.
pub(super) async fn decide(call: &Call, action: Action) -> ItemAnswer {
    match call.api.dry_run(vec![Ok(action)], DEADLINE).await.pop() {
        Some(answer) => ItemAnswer { request_id: answer.request_id, result: answer.result.map(to_decision) },
        None => ItemAnswer::from(refuse(id::mint(), Problem::new(Code::Internal, "the dry run has no result"))),
    }
}

/// Replaces the id in parentheses at the end of a ruling's text.
pub(super) fn without_id(text: &str) -> String {
    format!("{} (dry run).", text.rsplit_once(" (").map_or(text, |(before, _)| before))
}

fn to_decision(dry_run: DryRunResult) -> Decision {
    let pending =
        ApprovalRef { id: PLACEHOLDER_ID, state: ApprovalState::Pending, expires_at_ns: None, is_grantable: false };
    Decision {
        request_id: dry_run.request_id,
        decision_id: PLACEHOLDER_ID,
        verdict: dry_run.verdict,
        allowed: dry_run.would_allow,
        reasons: dry_run.reasons,
        observed: dry_run.observed,
        obligations: dry_run.obligations,
        transform: None,
        risk: dry_run.risk,
        agent: dry_run.agent,
        quota: dry_run.quota,
        retry_after_ms: dry_run.retry_after_ms,
        reservation: None,
        approval: (dry_run.verdict == Verdict::Escalate).then_some(pending),
        revision: dry_run.revision,
        decided_at_ns: 0,
        degraded: false,
        replayed: false,
        audit: AuditPosition { log: String::new(), leaf_index: 0, leaf_hash: String::new(), receipt: None },
        findings: Vec::new(),
    }
}
