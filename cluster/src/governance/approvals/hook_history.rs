//! Keeps a history of the tool calls that coding agent hooks have submitted for a decision.
//!
//! The history has two uses. It shows how the user answered the agent's own prompt: a tool result
//! means yes, and a new prompt without one means no. It also detects that a tool ran without a
//! decision, which raises an alarm.
//!
//! The leader of the agent's partition keeps the history in memory, so the events of a session may
//! arrive at any node. The history is never used to allow an action, so it is safe to lose. After a
//! leader change, obsolete approvals stay pending until they expire, and a tool that ran without a
//! decision raises no alarm until the session's next prompt.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_ledger::command::ApprovalChangeV1;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{DecisionId, NodeId};

use crate::governance::approvals::messages::{HookEventRequestV1, HookEventResponseV1};
use crate::governance::approvals::{Approvals, review};
use crate::replicas::leaders::{call_leader, group_of_agent, local_leader};
use crate::runtime::api::HookEvent;

/// Maximum number of prompts and tool calls in the history, across all sessions (about 60 bytes
/// each). The oldest entry of the tenant with the most entries is evicted first, so every tenant
/// keeps at least an equal share (max-min fairness).
const ENTRIES_MAX: usize = 4_096;
/// Timeout for reporting an event to the leader. It is short, because the agent is waiting.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The change for an approval that is obsolete, but whose user's answer is not known.
const CLOSE: ApprovalChangeV1 = ApprovalChangeV1::Close { even_if_approved: false };

/// Reports an event to the leader of the agent's partition, and closes the approvals that it makes
/// obsolete. Returns `true` if the event shows that a tool ran without a decision.
///
/// # Errors
/// Fails if the tenant is unknown or the leader does not respond.
pub async fn report(
    approvals: &Arc<Approvals>,
    tenant: &str,
    agent: &str,
    session: &str,
    event: HookEvent,
) -> Result<bool, Problem> {
    let group = group_of_agent(&approvals.replicas, tenant, agent)?;
    let parts = [b"hook session".as_slice(), agent.as_bytes(), session.as_bytes()];
    let tenant = approvals.control_cache.tenant(tenant)?;
    let session = tenant.keys.content_digest(&parts);
    let request = HookEventRequestV1 { group, tenant: tenant.id, session, event };
    let (obsolete, ran_without_decision) = call_leader(&approvals.replicas, group, &request, TIMEOUT).await?;

    // A failure is harmless, because an approval that cannot be ended now will expire.
    let ending = obsolete.into_iter().map(|(id, change)| {
        let reason = match change {
            ApprovalChangeV1::Confirm => "the hook reported that the tool ran after the agent had asked its user",
            ApprovalChangeV1::Decline => {
                "the hook reported a new prompt, but no result of the tool, after the agent had asked its user"
            }
            _ => "the hook reported that the agent has moved on",
        };
        review::end(approvals, id, change, reason)
    });
    for problem in join_all(ending).await.into_iter().filter_map(Result::err) {
        tracing::debug!(%problem, "failed to close an approval request that is no longer needed");
    }
    Ok(ran_without_decision)
}

impl HookEventRequestV1 {
    /// Adds the event to the history if this node leads the partition.
    pub(crate) async fn handle(self, approvals: Arc<Approvals>, _: NodeId) -> HookEventResponseV1 {
        let (_, leader_state) = local_leader(&approvals.replicas, self.group)?;
        // Entries from an earlier term must not match, because another leader may have received
        // some of the session's events since then.
        let session = hash_of((self.group.0, leader_state.term, self.session.0));
        Ok(approvals.hook_history.lock().record(hash_of(self.tenant), session, &self.event))
    }
}

#[derive(Debug)]
struct Entry {
    /// Hash of the tenant.
    tenant: u64,
    /// Hash of the tenant, the agent, the session id and the leader's term.
    session: u64,
    /// Hash of the tool call id, or `None` for a prompt.
    call: Option<u64>,
    pending_approval: Option<DecisionId>,
    /// Whether the coding agent asks its own user to confirm the call. The user's next prompt then
    /// makes the pending approval obsolete.
    prompts_user: bool,
    /// Whether the approval has been recorded as declined.
    is_declined: bool,
}

/// The most recent prompts and tool calls.
#[derive(Debug, Default)]
pub struct HookHistory {
    entries: VecDeque<Entry>,
    /// The number of entries of each tenant that has any.
    counts: BTreeMap<u64, usize>,
}

impl HookHistory {
    /// Records an event. Returns the approvals that are now obsolete, and whether it is certain
    /// that a tool ran without a decision.
    fn record(&mut self, tenant: u64, session: u64, event: &HookEvent) -> (Vec<(DecisionId, ApprovalChangeV1)>, bool) {
        match event {
            HookEvent::ToolCallRequested { call, pending, prompts_user } => {
                self.push(Entry {
                    tenant,
                    session,
                    call: Some(hash_of(call)),
                    pending_approval: *pending,
                    prompts_user: *prompts_user,
                    is_declined: false,
                });
                (Vec::new(), false)
            }
            HookEvent::PromptSubmitted => {
                self.push(Entry {
                    tenant,
                    session,
                    call: None,
                    pending_approval: None,
                    prompts_user: false,
                    is_declined: false,
                });
                let no_id = Some(hash_of(""));
                let change_for = |entry: &Entry| {
                    if entry.session != session || !entry.prompts_user || entry.is_declined {
                        return None;
                    }
                    // The result of a call without an id cannot be recognised, so the user's answer is unknown.
                    Some(if entry.call == no_id { CLOSE } else { ApprovalChangeV1::Decline })
                };
                (self.take_pending(change_for), false)
            }
            HookEvent::ToolCallFinished { call } => {
                let call = Some(hash_of(call));
                // A missing call may simply have been evicted. A tenant's entries are evicted oldest
                // first, so that is ruled out if the history still contains a prompt from the call's
                // session.
                let ran_without_decision = !self.contains(session, call) && self.contains(session, None);
                let change_for = |entry: &Entry| {
                    if entry.session != session || entry.call != call {
                        return None;
                    }
                    Some(if entry.prompts_user { ApprovalChangeV1::Confirm } else { CLOSE })
                };
                (self.take_pending(change_for), ran_without_decision)
            }
        }
    }

    fn contains(&self, session: u64, call: Option<u64>) -> bool {
        self.entries.iter().rev().any(|entry| entry.session == session && entry.call == call)
    }

    /// Returns the pending approvals of the entries for which `change_for` returns a change, each with that
    /// change. An entry then forgets its approval, unless that is only declined.
    fn take_pending(
        &mut self,
        change_for: impl Fn(&Entry) -> Option<ApprovalChangeV1>,
    ) -> Vec<(DecisionId, ApprovalChangeV1)> {
        // Identical calls share an approval.
        let mut changes = BTreeMap::new();
        for entry in &mut self.entries {
            if let Some(change) = change_for(entry)
                && let Some(id) = entry.pending_approval.take()
            {
                // A prompt can arrive while the tool is running, in which case its result corrects the record.
                if change == ApprovalChangeV1::Decline {
                    entry.pending_approval = Some(id);
                    entry.is_declined = true;
                }
                changes.insert(id, change);
            }
        }
        changes.into_iter().collect()
    }

    /// Appends an entry. If the history is full, evicts the oldest entry of the busiest tenant.
    fn push(&mut self, entry: Entry) {
        *self.counts.entry(entry.tenant).or_default() += 1;
        self.entries.push_back(entry);

        if self.entries.len() > ENTRIES_MAX
            && let Some((&busiest, count)) = self.counts.iter_mut().max_by_key(|(_, count)| **count)
            && let Some(oldest) = self.entries.iter().position(|entry| entry.tenant == busiest)
        {
            self.entries.remove(oldest);
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&busiest);
            }
        }
    }
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::{GroupId, LogId};

    use super::*;

    const BANK: u64 = 7;
    const SHOP: u64 = 8;
    const ID: DecisionId = DecisionId { log: LogId { group: GroupId(2), era: 1 }, leaf_index: 42 };

    fn waiting(prompts_user: bool) -> HookHistory {
        let mut history = HookHistory::default();
        history.record(BANK, 1, &HookEvent::ToolCallRequested { call: "a".into(), pending: Some(ID), prompts_user });
        history
    }

    fn ran(call: &str) -> HookEvent {
        HookEvent::ToolCallFinished { call: call.into() }
    }

    #[test]
    fn an_approval_shown_at_the_terminal_is_confirmed_by_the_result_or_declined_by_the_next_prompt() {
        for (next, change) in
            [(ran("a"), ApprovalChangeV1::Confirm), (HookEvent::PromptSubmitted, ApprovalChangeV1::Decline)]
        {
            let mut history = waiting(true);
            assert_eq!(history.record(BANK, 1, &next), (vec![(ID, change)], false));
            assert_eq!(history.record(BANK, 1, &next), (vec![], false));
        }
    }

    #[test]
    fn a_result_that_arrives_after_the_next_prompt_corrects_the_record() {
        let mut history = waiting(true);
        history.record(BANK, 1, &HookEvent::PromptSubmitted);
        assert_eq!(history.record(BANK, 1, &ran("a")).0, [(ID, ApprovalChangeV1::Confirm)]);
    }

    #[test]
    fn no_answer_is_recorded_if_the_user_was_not_asked_or_the_call_has_no_id() {
        assert_eq!(waiting(false).record(BANK, 1, &ran("a")).0, [(ID, CLOSE)]);

        let mut history = HookHistory::default();
        history.record(
            BANK,
            1,
            &HookEvent::ToolCallRequested { call: String::new(), pending: Some(ID), prompts_user: true },
        );
        assert_eq!(history.record(BANK, 1, &HookEvent::PromptSubmitted).0, [(ID, CLOSE)]);
    }

    #[test]
    fn no_event_closes_the_approval_of_another_call_or_session_or_of_an_approver() {
        for (session, forged) in [(1, ran("b")), (2, ran("a")), (2, HookEvent::PromptSubmitted)] {
            assert!(waiting(true).record(BANK, session, &forged).0.is_empty(), "{forged:?}");
        }
        assert!(waiting(false).record(BANK, 1, &HookEvent::PromptSubmitted).0.is_empty());
    }

    #[test]
    fn an_evicted_tool_call_is_not_reported_as_unchecked() {
        let mut history = HookHistory::default();
        assert!(!history.record(BANK, 1, &ran("0")).1, "the term may just have begun");
        history.record(BANK, 1, &HookEvent::PromptSubmitted);
        assert!(history.record(BANK, 1, &ran("0")).1);
        for call in 0..=ENTRIES_MAX {
            history.record(
                BANK,
                1,
                &HookEvent::ToolCallRequested { call: call.to_string(), pending: None, prompts_user: false },
            );
        }
        assert!(!history.record(BANK, 1, &ran("0")).1);
        assert_eq!(history.entries.len(), ENTRIES_MAX);
    }

    #[test]
    fn a_busy_tenant_does_not_silence_the_alarm_of_another() {
        let mut history = HookHistory::default();
        history.record(BANK, 1, &HookEvent::PromptSubmitted);
        for call in 0..2 * ENTRIES_MAX {
            history.record(
                SHOP,
                2,
                &HookEvent::ToolCallRequested { call: call.to_string(), pending: None, prompts_user: false },
            );
        }
        assert!(history.record(BANK, 1, &ran("0")).1);
        assert_eq!(history.entries.len(), ENTRIES_MAX);
    }
}
