//! Decides one evaluated action against a temporary ledger that contains only the action's agent,
//! and no limits or holds.
//!
//! This is used to test a policy bundle offline. A running cluster never calls it.

use nethical_protocol::action::ActionKind;
use nethical_protocol::control::{Placement, TenantUpdate};
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::ids::{ControlRevision, KeyedId, Slot};

use super::{ActivePolicy, Ledger};
use crate::agent::AgentEntry;
use crate::agent::risk::RiskProfile;
use crate::command::{ActorKeys, ApprovalInputV1, ApprovalTermsV1, DecideV1, EvaluationV1, RequestKey};
use crate::outcome::DecidedV1;

/// Log time of the action. The value is arbitrary, as long as nothing in the temporary ledger
/// expires by then.
const NOW_NS: u64 = 1_000_000_000_000;
const DUMMY_ID: KeyedId = KeyedId([1; 16]);
const POLICY_REV: ControlRevision = ControlRevision(2);

/// Decides an action for an agent with the given status and risk score (0 to 1000), using the same
/// logic as a replica. Returns `None` if the ledger rejects the command instead of deciding it.
pub fn decide_standalone(
    evaluation: EvaluationV1,
    kind: ActionKind,
    status: AgentStatus,
    score: u16,
) -> Option<DecidedV1> {
    let actor = ActorKeys { slot: Slot(0), tenant: DUMMY_ID, agent: DUMMY_ID };
    let risk = RiskProfile { score: score.min(1_000), at_ns: NOW_NS, ..RiskProfile::default() };
    let agent = AgentEntry { status, risk, ..AgentEntry::default() };
    let mut ledger = Ledger::new(0);
    ledger.control_rev = POLICY_REV;
    ledger.policy = Some(ActivePolicy { revision: POLICY_REV, digest: [0; 32] });
    ledger.tenants.insert(DUMMY_ID, TenantUpdate::new(DUMMY_ID, Placement::Single));
    ledger.agents.insert(actor, agent);
    ledger.dry_run(NOW_NS, &minimal_decide(evaluation, kind, actor, agent.version())).ok()
}

/// Builds a minimal `Decide` command for policy revision 2. It has no costs, no session and a dummy
/// request id.
pub fn minimal_decide(
    evaluation: EvaluationV1,
    kind: ActionKind,
    actor: ActorKeys,
    agent_version: [u8; 8],
) -> DecideV1 {
    let issued_at_ms = NOW_NS / 1_000_000;
    DecideV1 {
        request: RequestKey { id: DUMMY_ID, content: [0; 8], issued_at_ms, client_chosen: false },
        actor,
        session: KeyedId::NONE,
        cohort: KeyedId::NONE,
        tool: KeyedId::NONE,
        tool_aliases: Vec::new(),
        patterns_rev: POLICY_REV,
        user: KeyedId::NONE,
        region: KeyedId::NONE,
        resource: KeyedId::NONE,
        kind,
        reserve_ttl_s: 0,
        billing: Default::default(),
        costs: Vec::new(),
        limit_arguments: Vec::new(),
        policy_rev: POLICY_REV,
        agent_version,
        session_version: 0,
        evaluation,
        body_commitment: [0; 32],
        region_in_cluster: KeyedId::NONE,
        detector_failure: None,
        review: ApprovalInputV1 {
            digest: DUMMY_ID,
            terms: Some(Box::new(ApprovalTermsV1::any_approver())),
            ..ApprovalInputV1::default()
        },
        is_critical: false,
        has_requested_lease: false,
        is_observed: false,
        is_self_reported: true,
        named_user: KeyedId::NONE,
        encryption: None,
        taint_update: None,
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::decision::Verdict;

    use super::*;
    use crate::command::VerdictOrAllow;

    #[test]
    fn status_and_risk_combine_with_the_policy_verdict_as_in_a_cluster() {
        let verdict = |policy: Verdict, status: AgentStatus, score: u16| {
            let evaluation = EvaluationV1 { verdict: VerdictOrAllow(policy), ..EvaluationV1::default() };
            decide_standalone(evaluation, ActionKind::ToolCall, status, score).map(|decided| decided.verdict)
        };
        for (policy, status, score, is) in [
            (Verdict::Allow, AgentStatus::Active, 0, Verdict::Allow),
            (Verdict::Escalate, AgentStatus::Active, 0, Verdict::Escalate),
            (Verdict::Allow, AgentStatus::Restricted, 0, Verdict::Restrict),
            (Verdict::Allow, AgentStatus::Quarantined, 0, Verdict::Block),
            (Verdict::Terminate, AgentStatus::Quarantined, 0, Verdict::Terminate),
            (Verdict::Terminate, AgentStatus::Active, 9_999, Verdict::Terminate),
        ] {
            assert_eq!(verdict(policy, status, score), Some(is), "{policy:?} {status:?} {score}");
        }
    }
}
