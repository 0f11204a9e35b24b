//! Follows a hook's questions up: closes the approvals that its user has dealt with at the keyboard,
//! and raises an alarm if it no longer asks.
//!
//! An agent's shell can forge every event here. An event therefore only closes approvals that the
//! same session of the same agent has opened, and a closed approval lets nothing through.

use futures::future::join_all;
use serde::Deserialize;

use nethical_client::ruling::observation::Source;
use nethical_protocol::action::Action;

use super::super::ruling::EnforcedDecision;
use crate::server::http::call::Call;
use crate::server::http::memory::questions::{Pending, Session};

/// The fields that connect the events of one session and of one tool call.
#[derive(Debug, Default, Deserialize)]
struct Ids {
    #[serde(alias = "sessionId")]
    session_id: Option<String>,
    #[serde(alias = "toolUseId")]
    tool_use_id: Option<String>,
}

/// One event of an agent for which the caller may ask.
pub struct FollowUp<'a> {
    call: &'a Call,
    identity: Action,
    session: Session,
    tool_call: Option<String>,
}

impl<'a> FollowUp<'a> {
    /// Reads the event of a request. `None` if its caller may not speak for `identity`.
    pub fn of(call: &'a Call, identity: &Action) -> Option<Self> {
        if !call.caller.sees(&identity.tenant) || !call.caller.may_act_for(&identity.agent) {
            return None;
        }
        let Ids { session_id, tool_use_id } = serde_json::from_str(&call.body).ok()?;
        let session = Session::of(identity, &session_id.unwrap_or_default());
        Some(Self { call, identity: identity.clone(), session, tool_call: tool_use_id })
    }

    /// Notes a question and its answer.
    pub fn asked(&self, ruled: &EnforcedDecision, is_at_keyboard: bool) {
        let approval = ruled.answer.result.as_ref().ok().and_then(|decision| decision.approval.as_ref());
        let pending = approval.filter(|approval| approval.state == "pending");
        let pending = pending.map(|approval| Pending { id: approval.id, is_at_keyboard });
        let questions = &self.call.server.adapters.questions;
        questions.asked(self.session, self.tool_call.as_deref().unwrap_or_default(), pending);
    }

    /// Takes a prompt or a tool's result.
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
        // An approval that a person has answered stays as it is. One that cannot be closed now expires.
        let closing: Vec<_> = moot.into_iter().map(|id| self.call.api.service.close_approval(id)).collect();
        for problem in join_all(closing).await.into_iter().filter_map(Result::err) {
            tracing::debug!(%problem, "an approval was not closed");
        }
    }

    /// Raises the alarm `hook-bypassed`.
    pub fn raise_missing_hook_alarm(&self) {
        self.call.api.service.report_missing_hook(&self.identity.tenant, &self.identity.agent);
    }
}
