//! Remembers which approvals actions wait for.
//!
//! An agent tries an action again once a person has approved it, but most agents cannot name the
//! approval. Their enforcement point does it for them. The memory decides nothing: the cluster
//! checks each approval against the exact action. If the memory is lost, a person is asked once
//! more.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nethical_protocol::action::Action;
use nethical_protocol::decision::{ApprovalRef, Decision, ItemAnswer, Verdict};
use nethical_protocol::ids::DecisionId;

use crate::request::id::{self, RequestId};

/// Remembered approvals of one tenant (about 100 B each). The oldest goes first.
const APPROVALS_PER_TENANT_MAX: usize = 256;
/// Remembered approvals of all tenants.
const APPROVALS_MAX: usize = 4_096;

/// Approvals that actions wait for. Bounded for each tenant and in all.
#[derive(Debug, Default)]
pub struct PendingApprovals {
    held: Mutex<VecDeque<AwaitedApproval>>,
}

#[derive(Debug)]
struct AwaitedApproval {
    tenant: String,
    content: u64,
    approval: DecisionId,
}

impl PendingApprovals {
    /// Returns an action with the approval that an equal one waits for, if there is one. It then is
    /// another request, with an id of its own.
    pub fn named(&self, action: Action) -> Action {
        let content = content(&action);
        let found = self.held().iter().find(|held| held.is(&action.tenant, content)).map(|held| held.approval);
        match found.filter(|_| action.approval.is_empty()) {
            Some(approval) => naming(action, approval),
            None => action,
        }
    }

    /// Learns from an action's answer. Returns the action to ask for instead, if the answer repeats
    /// an escalation: a person may have decided since.
    pub fn learn(&self, asked: &Action, answer: &mut ItemAnswer) -> Option<Action> {
        let Ok(decision) = &mut answer.result else { return None };
        name_pending(asked, decision);
        let content = content(asked);
        let opened = decision.approval.as_ref().filter(|approval| approval.state == "pending").map(|found| found.id);
        let mut held = self.held();
        held.retain(|held| !held.is(&asked.tenant, content));
        let approval = opened.filter(|_| decision.verdict == Verdict::Escalate)?;
        keep(&mut held, AwaitedApproval { tenant: asked.tenant.clone(), content, approval });
        (decision.replayed && asked.approval.is_empty()).then(|| naming(asked.clone(), approval))
    }

    fn held(&self) -> MutexGuard<'_, VecDeque<AwaitedApproval>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AwaitedApproval {
    fn is(&self, tenant: &str, content: u64) -> bool {
        self.content == content && self.tenant == tenant
    }
}

fn keep(held: &mut VecDeque<AwaitedApproval>, new: AwaitedApproval) {
    let is_own = |held: &AwaitedApproval| held.tenant == new.tenant;
    let oldest = match held.iter().filter(|held| is_own(held)).count() >= APPROVALS_PER_TENANT_MAX {
        true => held.iter().position(is_own),
        false => (held.len() >= APPROVALS_MAX).then_some(0),
    };
    if let Some(position) = oldest {
        held.remove(position);
    }
    held.push_back(new);
}

/// Returns the action as a new request that names an approval.
fn naming(action: Action, approval: DecisionId) -> Action {
    let RequestId { text, issued_at_ms, .. } = id::resolve(None, None);
    Action { request_id: text, client_chosen: true, issued_at_ms, approval: approval.to_string(), ..action }
}

/// Adds the named approval to a decision that still waits for it. The cluster only names approvals
/// that the decision itself opened or used.
fn name_pending(asked: &Action, decision: &mut Decision) {
    let is_pending = decision.reasons.iter().any(|reason| reason.code == "approval-pending");
    if let (true, None, Ok(id)) = (is_pending, &decision.approval, asked.approval.parse()) {
        decision.approval = Some(ApprovalRef { id, state: "pending".to_owned(), expires_at_ns: None });
    }
}

/// Returns a digest of everything that an approval covers.
fn content(action: &Action) -> u64 {
    let Action { agent, session, cohort, region, name, resource_type, resource_id, args_json, context_json, .. } =
        action;
    let mut hasher = DefaultHasher::new();
    [agent, session, cohort, region, name, resource_type, resource_id, args_json, context_json].hash(&mut hasher);
    (action.kind as u8).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use nethical_protocol::decision::Reason;

    use super::super::tests::{ID, decision};
    use super::*;

    fn push(tenant: &str, command: usize) -> Action {
        Action {
            request_id: "call_1".into(),
            tenant: tenant.into(),
            args_json: command.to_string(),
            ..Action::default()
        }
    }

    fn answer(verdict: Verdict, state: Option<&str>, replayed: bool) -> ItemAnswer {
        let approval = state.map(|state| ApprovalRef { id: ID, state: state.into(), expires_at_ns: None });
        ItemAnswer { request_id: "r".into(), result: Ok(Decision { approval, replayed, ..decision(verdict) }) }
    }

    #[test]
    fn an_action_that_comes_back_names_its_approval_until_that_has_ended() {
        let waiting = PendingApprovals::default();
        assert_eq!(waiting.named(push("t", 1)), push("t", 1));
        assert_eq!(waiting.learn(&push("t", 1), &mut answer(Verdict::Escalate, Some("pending"), false)), None);
        assert_eq!(waiting.named(push("u", 1)), push("u", 1), "another tenant's");
        let named = waiting.named(push("t", 1));
        assert!(named.approval == "3.1.42" && named.request_id != "call_1");
        let mut still = answer(Verdict::Escalate, None, false);
        let reason = Reason { code: "approval-pending".into(), detail: String::new() };
        still.result.as_mut().expect("a decision").reasons.push(reason);
        assert_eq!(waiting.learn(&named, &mut still), None);
        assert_eq!(still.result.expect("a decision").approval.map(|approval| approval.id), Some(ID));
        assert_eq!(waiting.named(push("t", 1)).approval, named.approval);
        waiting.learn(&named, &mut answer(Verdict::Allow, Some("used"), false));
        assert_eq!(waiting.named(push("t", 1)), push("t", 1));
    }

    #[test]
    fn a_repeated_escalation_is_asked_for_again_with_its_approval() {
        let again =
            PendingApprovals::default().learn(&push("t", 1), &mut answer(Verdict::Escalate, Some("pending"), true));
        assert_eq!(again.map(|action| action.approval).as_deref(), Some("3.1.42"));
    }

    #[test]
    fn one_tenant_does_not_take_the_place_of_another() {
        let waiting = PendingApprovals::default();
        let open = |tenant, command| {
            waiting.learn(&push(tenant, command), &mut answer(Verdict::Escalate, Some("pending"), false));
        };
        open("small", 0);
        (0..APPROVALS_PER_TENANT_MAX + 9).for_each(|command| open("large", command));
        assert!(!waiting.named(push("small", 0)).approval.is_empty());
        assert!(waiting.named(push("large", 8)).approval.is_empty());
        assert_eq!(waiting.held().len(), APPROVALS_PER_TENANT_MAX + 1);
    }
}
