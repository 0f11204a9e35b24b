//! Correlates the hook events of a session. This module closes pending approvals that are obsolete
//! because the user has already answered the agent's prompt at the terminal. It also raises an
//! alarm if tool calls no longer go through the hook.
//!
//! An agent with shell access can forge any of these events. To limit the damage, an event can
//! only close approvals that were created by the same session of the same agent, and closing an
//! approval never allows an action.

use futures::future::join_all;
use serde::Deserialize;

use nethical_client::ruling::observation::Source;
use nethical_protocol::action::Action;

use super::super::ruling::EnforcedDecision;
use crate::server::http::call::Call;
use crate::server::http::memory::questions::{Pending, Session};

/// The fields that link an event to its session and its tool call.
#[derive(Debug, Default, Deserialize)]
struct Ids {
    #[serde(alias = "sessionId")]
    session_id: Option<String>,
    #[serde(alias = "toolUseId")]
    tool_use_id: Option<String>,
}

/// A hook event from an agent that the caller is authorized to act for.
pub struct FollowUp<'a> {
    call: &'a Call,
    identity: Action,
    session: Session,
    tool_call: Option<String>,
}

impl<'a> FollowUp<'a> {
    /// Parses the event in a request. Returns `None` if the caller may not act for `identity`, or
    /// if the body cannot be parsed.
    pub fn of(call: &'a Call, identity: &Action) -> Option<Self> {
        if !call.caller.sees(&identity.tenant) || !call.caller.may_act_for(&identity.agent) {
            return None;
        }
        let Ids { session_id, tool_use_id } = serde_json::from_str(&call.body).ok()?;
        let session = Session::of(identity, &session_id.unwrap_or_default());
        Some(Self { call, identity: identity.clone(), session, tool_call: tool_use_id })
    }

    /// Records that a tool call was decided, along with the pending approval that the decision
    /// refers to, if any.
    pub fn asked(&self, ruled: &EnforcedDecision, is_at_keyboard: bool) {
        let approval = ruled.answer.result.as_ref().ok().and_then(|decision| decision.approval.as_ref());
        let pending = approval.filter(|approval| approval.state == "pending");
        let pending = pending.map(|approval| Pending { id: approval.id, is_at_keyboard });
        let questions = &self.call.server.adapters.questions;
        questions.asked(self.session, self.tool_call.as_deref().unwrap_or_default(), pending);
    }

    /// Processes a reported prompt or tool result, and closes the pending approvals that are now
    /// obsolete. Raises an alarm if a result arrives for a tool call that was never submitted for a
    /// decision.
    pub async fn shown(&self, from: Source) {
        let questions = &self.call.server.adapters.questions;
        let moot = match &self.tool_call {
            _ if from == Source::User => questions.prompted(self.session),
            Some(id) => {
                if questions.was_never_checked(self.session, id) {
                    self.raise_missing_hook_alarm();
                }
                questions.ran(self.session, id)
            }
            None => Vec::new(),
        };
        // A failure to close an approval is harmless. An approval that was already approved or
        // denied is left unchanged, and a pending approval that cannot be closed now will expire.
        let closing: Vec<_> = moot.into_iter().map(|id| self.call.api.service.close_approval(id)).collect();
        for problem in join_all(closing).await.into_iter().filter_map(Result::err) {
            tracing::debug!(%problem, "failed to close an approval request that is no longer needed; it will expire \
                instead");
        }
    }

    /// Raises the `hook-bypassed` alarm.
    pub fn raise_missing_hook_alarm(&self) {
        self.call.api.service.report_missing_hook(&self.identity.tenant, &self.identity.agent);
    }
}
