//! Tracks which actions are waiting for which approvals.
//!
//! An agent retries an action after a person has approved it, but most agents cannot include the
//! approval id in the retry. The enforcement point (the hook, SDK or proxy) uses this cache to add
//! the id for them. The cache cannot allow an action by itself, because the cluster checks every
//! approval against the exact action. If the cache is lost, the approver is simply asked again.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nethical_protocol::action::Action;
use nethical_protocol::decision::{ApprovalRef, Decision, ItemAnswer, Verdict};
use nethical_protocol::ids::DecisionId;

use crate::request::id::{self, RequestId};

/// Maximum number of cached approvals per tenant, at about 100 bytes each. The oldest approval is
/// evicted first.
const APPROVALS_PER_TENANT_MAX: usize = 256;
/// Maximum number of cached approvals across all tenants.
const APPROVALS_MAX: usize = 4_096;

/// A cache of the approvals that actions are waiting for. Its size is limited both per tenant and
/// in total.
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
    /// Attaches the approval id to `action` if an identical action is waiting for approval. In that
    /// case, the returned action is a new request with a new request id.
    pub fn named(&self, action: Action) -> Action {
        let content = content(&action);
        let found = self.held().iter().find(|held| held.is(&action.tenant, content)).map(|held| held.approval);
        match found.filter(|_| action.approval.is_empty()) {
            Some(approval) => naming(action, approval),
            None => action,
        }
    }

    /// Updates the cache from the response to an action.
    ///
    /// Returns a new request if the response only repeats an earlier decision that required
    /// approval. The cluster repeats decisions for retried requests, even if an approver has
    /// answered in the meantime. The caller should submit the new request, which includes the
    /// approval id.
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

/// Returns the action as a new request that includes the approval id.
fn naming(action: Action, approval: DecisionId) -> Action {
    let RequestId { text, issued_at_ms, .. } = id::resolve(None, None);
    Action { request_id: text, client_chosen: true, issued_at_ms, approval: approval.to_string(), ..action }
}

/// Copies the request's approval id into a decision that is still waiting for that approval. This
/// is needed because the cluster includes an approval only in the decisions that create or use it.
fn name_pending(asked: &Action, decision: &mut Decision) {
    let is_pending = decision.reasons.iter().any(|reason| reason.code == "approval-pending");
    if let (true, None, Ok(id)) = (is_pending, &decision.approval, asked.approval.parse()) {
        decision.approval = Some(ApprovalRef { id, state: "pending".to_owned(), expires_at_ns: None });
    }
}

/// Returns a hash of all the action fields that an approval covers.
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
    fn a_retried_action_includes_its_approval_until_the_approval_ends() {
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
    fn a_replayed_escalation_is_resubmitted_with_its_approval() {
        let again =
            PendingApprovals::default().learn(&push("t", 1), &mut answer(Verdict::Escalate, Some("pending"), true));
        assert_eq!(again.map(|action| action.approval).as_deref(), Some("3.1.42"));
    }

    #[test]
    fn one_tenant_does_not_evict_the_approvals_of_another() {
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
