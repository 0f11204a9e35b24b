//! Remembers the tool calls that the hooks of coding agents have asked about.
//!
//! It tells which approval a later event makes moot, and which result belongs to no question. It
//! grants nothing. If it is lost, an approval stays pending until it expires, and no alarm is raised.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

use parking_lot::Mutex;

use nethical_protocol::action::Action;
use nethical_protocol::ids::DecisionId;

/// Remembered prompts and calls of all sessions (about 60 B each). The oldest goes first.
const ENTRIES_MAX: usize = 4_096;

/// Digest of a session of one agent of one tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session(u64);

impl Session {
    /// Returns the session `id` of the tenant and the agent of `identity`.
    pub fn of(identity: &Action, id: &str) -> Self {
        Self(digest((&identity.tenant, &identity.agent, id)))
    }
}

/// An approval that a call has opened.
#[derive(Debug, Clone, Copy)]
pub struct Pending {
    /// Its id.
    pub id: DecisionId,
    /// True if the agent puts the question to the user at its keyboard.
    pub is_at_keyboard: bool,
}

#[derive(Debug)]
struct Entry {
    session: Session,
    /// Digest of the call's id; `None` for a prompt.
    call: Option<u64>,
    pending: Option<Pending>,
}

/// The latest prompts and calls.
#[derive(Debug, Default)]
pub struct HookHistory(Mutex<VecDeque<Entry>>);

impl HookHistory {
    /// Notes that a call was asked about.
    pub fn asked(&self, session: Session, call: &str, pending: Option<Pending>) {
        self.keep(Entry { session, call: Some(digest(call)), pending });
    }

    /// Notes a prompt. Returns the approvals that were put to the user before, who has moved on.
    pub fn prompted(&self, session: Session) -> Vec<DecisionId> {
        self.keep(Entry { session, call: None, pending: None });
        let mut entries = self.0.lock();
        let own = entries.iter_mut().filter(|entry| entry.session == session);
        own.filter_map(|entry| entry.pending.take_if(|pending| pending.is_at_keyboard)).map(|it| it.id).collect()
    }

    /// Returns the approvals of a call that has run without them.
    pub fn ran(&self, session: Session, call: &str) -> Vec<DecisionId> {
        let call = Some(digest(call));
        let mut entries = self.0.lock();
        let own = entries.iter_mut().filter(|entry| entry.session == session && entry.call == call);
        own.filter_map(|entry| entry.pending.take()).map(|pending| pending.id).collect()
    }

    /// True if nobody asked about a call, although a prompt of its session is remembered, and with
    /// it everything since.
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
    fn a_forgotten_question_is_not_taken_for_a_missing_one() {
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
