//! Reports the hook events of a session to the cluster. The cluster closes pending approvals that
//! are obsolete because the user has already answered the agent's prompt at the terminal. It also
//! raises an alarm if tool calls no longer go through the hook.
//!
//! An agent with shell access can forge any of these events. To limit the damage, an event can
//! only close approvals that were created by the same session of the same agent, and closing an
//! approval never allows an action.

use serde::Deserialize;

use nethical_client::request::id;
use nethical_client::ruling::observation::Source;
use nethical_cluster::runtime::api::HookEvent;
use nethical_protocol::action::Action;
use nethical_protocol::decision::ApprovalState;

use super::super::ruling::EnforcedDecision;
use crate::server::http::call::Call;

/// The fields that link an event to its session and its tool call.
#[derive(Debug, Default, Deserialize)]
struct EventIds {
    #[serde(alias = "sessionId")]
    session_id: Option<String>,
    #[serde(alias = "toolUseId")]
    tool_use_id: Option<String>,
}

/// A hook event from an agent that the caller is authorized to act for.
pub struct EventReporter<'a> {
    call: &'a Call,
    identity: Action,
    session: String,
    tool_call: Option<String>,
}

impl<'a> EventReporter<'a> {
    /// Parses the event in a request. Returns `None` if the caller may not act for `identity`, or
    /// if the body cannot be parsed.
    pub fn for_call(call: &'a Call, identity: &Action) -> Option<Self> {
        if !call.caller.may_access_tenant(&identity.tenant) || !call.caller.may_act_for(&identity.agent) {
            return None;
        }
        let EventIds { session_id, tool_use_id } = serde_json::from_str(&call.body).ok()?;
        let session = session_id.unwrap_or_default();
        let tool_call = tool_use_id.map(|full_id| id::shortened(&full_id).to_owned());
        Some(Self { call, identity: identity.clone(), session, tool_call })
    }

    /// Records that a tool call was decided, along with the pending approval that the decision
    /// refers to, if any.
    pub async fn report_decision(&self, enforced: &EnforcedDecision, prompts_user: bool) {
        let approval = enforced.answer.result.as_ref().ok().and_then(|decision| decision.approval.as_ref());
        let pending = approval.filter(|approval| approval.state == ApprovalState::Pending).map(|approval| approval.id);
        let call = self.tool_call.clone().unwrap_or_default();
        self.report(HookEvent::ToolCallRequested { call, pending, prompts_user }).await;
    }

    /// Records a reported prompt or tool result.
    pub async fn report_observation(&self, source: Source) {
        if source == Source::User {
            self.report(HookEvent::PromptSubmitted).await;
        } else if let Some(call) = self.tool_call.clone() {
            self.report(HookEvent::ToolCallFinished { call }).await;
        }
    }

    async fn report(&self, event: HookEvent) {
        let Action { tenant, agent, .. } = &self.identity;
        if let Err(problem) = self.call.api.service.report_hook_event(tenant, agent, &self.session, event).await {
            tracing::debug!(%problem, "failed to report a hook event to the leader of the agent's partition");
        }
    }

    /// Raises the `hook-bypassed` alarm.
    pub fn raise_missing_hook_alarm(&self) {
        self.call.api.service.report_missing_hook(&self.identity.tenant, &self.identity.agent);
    }
}
