//! Keeps a history of the tool calls that coding agent hooks have submitted for a decision.
//!
//! The history has two uses. It finds pending approvals that are obsolete, because the tool has
//! already run or the user has entered a new prompt. It also detects that a tool ran without a
//! decision, which raises an alarm.
//!
//! The history is never used to allow an action, so it is safe to lose. If it is lost, obsolete
//! approvals stay pending until they expire, and a tool that ran without a decision raises no
//! alarm.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

use parking_lot::Mutex;

use nethical_protocol::action::Action;
use nethical_protocol::ids::DecisionId;

/// Maximum number of prompts and tool calls in the history, across all sessions (about 60 bytes
/// each). The oldest entry is evicted first.
const ENTRIES_MAX: usize = 4_096;

/// Identifies a session by a hash of its tenant, agent and session id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session(u64);

impl Session {
    /// Returns the identifier for session `id` of the tenant and agent in `identity`.
    pub fn of(identity: &Action, id: &str) -> Self {
        Self(digest((&identity.tenant, &identity.agent, id)))
    }
}

/// A pending approval that a tool call created.
#[derive(Debug, Clone, Copy)]
pub struct Pending {
    /// The approval id.
    pub id: DecisionId,
    /// `true` if the coding agent asks its own user to confirm the call at the terminal.
    pub is_at_keyboard: bool,
}

#[derive(Debug)]
struct Entry {
    session: Session,
    /// Hash of the tool call id, or `None` for a prompt.
    call: Option<u64>,
    pending: Option<Pending>,
}

/// The most recent prompts and tool calls.
#[derive(Debug, Default)]
pub struct HookHistory(Mutex<VecDeque<Entry>>);

impl HookHistory {
    /// Records that a tool call was submitted for a decision.
    pub fn asked(&self, session: Session, call: &str, pending: Option<Pending>) {
        self.keep(Entry { session, call: Some(digest(call)), pending });
    }

    /// Records a user prompt. Returns the session's pending approvals that were shown to the user
    /// at the terminal. They are obsolete, because the user has moved on to a new prompt.
    pub fn prompted(&self, session: Session) -> Vec<DecisionId> {
        self.keep(Entry { session, call: None, pending: None });
        let mut entries = self.0.lock();
        let own = entries.iter_mut().filter(|entry| entry.session == session);
        own.filter_map(|entry| entry.pending.take_if(|pending| pending.is_at_keyboard)).map(|it| it.id).collect()
    }

    /// Records that a tool call has run. Returns its pending approvals, which are now obsolete.
    pub fn ran(&self, session: Session, call: &str) -> Vec<DecisionId> {
        let call = Some(digest(call));
        let mut entries = self.0.lock();
        let own = entries.iter_mut().filter(|entry| entry.session == session && entry.call == call);
        own.filter_map(|entry| entry.pending.take()).map(|pending| pending.id).collect()
    }

    /// Returns `true` if it is certain that a tool call was never submitted for a decision.
    ///
    /// A call that is missing from the history may simply have been evicted. To rule that out, the
    /// history must still contain a prompt from the call's session. Entries are evicted oldest
    /// first, so no call after that prompt has been evicted.
    pub fn was_never_checked(&self, session: Session, call: &str) -> bool {
        let wanted = Some(digest(call));
        let entries = self.0.lock();
        let has = |call: Option<u64>| entries.iter().rev().any(|entry| entry.session == session && entry.call == call);
        !has(wanted) && has(None)
    }

    fn keep(&self, entry: Entry) {
        let mut entries = self.0.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back(entry);
    }
}

fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evicted_tool_call_is_not_reported_as_unchecked() {
        let questions = HookHistory::default();
        let session = Session::of(&Action::default(), "s");
        assert!(!questions.was_never_checked(session, "0"), "the node may just have started");
        questions.prompted(session);
        assert!(questions.was_never_checked(session, "0"));
        (0..=ENTRIES_MAX).for_each(|call| questions.asked(session, &call.to_string(), None));
        assert!(!questions.was_never_checked(session, "0"));
        assert_eq!(questions.0.lock().len(), ENTRIES_MAX);
    }
}
