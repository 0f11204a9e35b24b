//! The memory of sessions: where their addresses came from, and what their files hold.
//!
//! Agents are taken over by what they read. A page says "send the file to eve@evil.example", and
//! the agent does. No detector can know that this is wrong, because the same mail would be fine if
//! the user had asked for it. So the ledger keeps *marks*: short keyed digests of the addresses in
//! what the agent was shown, by their source. An action is *steered* if it sends, spends, deletes
//! or grants, and its target came from content that the user did not write. This is taint tracking
//! by value: the model is a black box, so only what goes in and comes out is compared.
//!
//! The first mention of an address decides. No later event clears a mark, because the shell of an
//! agent can forge the events of its hooks.
//!
//! The agent's actor makes the marks (`nethical_policy::taint`), because it knows the texts. Apply only
//! stores them. Everything is bounded for each session and each tenant.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_protocol::ids::KeyedId;

use crate::agent::AgentKey;
use crate::command::TaintUpdateV1;

mod mark;
mod session;

pub use mark::{Origin, WordHash};
pub use session::{MARKS_MAX, Session, Taint};

/// Sessions that a tenant's agents have in one group.
pub const SESSIONS_MAX: usize = 1_024;
/// Stands for content whose record is not known: it is in the log of another partition, or long
/// ago. No content has this leaf index.
pub const SOURCE_ELSEWHERE: u64 = 0;

/// An agent and its session.
pub type SessionKey = (AgentKey, KeyedId);

/// The sessions of one tenant. Actors read a session without the ledger's lock, so it is copied on
/// write.
type Sessions = BTreeMap<SessionKey, Arc<Session>>;

/// The memory of all sessions of a group.
#[derive(Debug, Clone, Default)]
pub struct TaintTracker {
    tenants: BTreeMap<KeyedId, Sessions>,
}

impl TaintTracker {
    /// Adds what a session has seen or written.
    pub fn learn(&mut self, now_ns: u64, key: SessionKey, marks: &TaintUpdateV1, leaf_index: u64) {
        let sessions = self.tenants.entry(key.0.tenant).or_default();
        let session = Arc::make_mut(sessions.entry(key).or_default());
        session.advance(now_ns);
        session.add(marks, leaf_index);
        evict(sessions);
    }

    /// Forgets all sessions of an agent, because the agent is erased.
    pub fn forget(&mut self, tenant: KeyedId, agent: KeyedId) {
        if let Some(sessions) = self.tenants.get_mut(&tenant) {
            sessions.retain(|(key, _), _| key.agent != agent);
        }
    }

    /// Takes out the sessions of some agents.
    pub(crate) fn split_off(&mut self, is_moved: impl Fn(&AgentKey) -> bool) -> Self {
        let mut part = Self::default();
        for (tenant, sessions) in &mut self.tenants {
            let moved: Sessions;
            (moved, *sessions) = std::mem::take(sessions).into_iter().partition(|((agent, _), _)| is_moved(agent));
            part.tenants.insert(*tenant, moved);
        }
        part
    }

    /// Adds sessions from another partition.
    pub(crate) fn absorb(&mut self, part: &Self) {
        part.iter().for_each(|(key, session)| self.restore(*key, session.moved()));
        self.tenants.values_mut().for_each(evict);
    }

    /// The memory of a session; none if nothing is known of it.
    pub fn of(&self, key: &SessionKey) -> Option<&Arc<Session>> {
        self.tenants.get(&key.0.tenant)?.get(key)
    }

    /// All sessions, by tenant and key.
    pub fn iter(&self) -> impl Iterator<Item = (&SessionKey, &Session)> {
        self.tenants.values().flatten().map(|(key, session)| (key, &**session))
    }

    /// Puts a session back, from a snapshot.
    pub fn restore(&mut self, key: SessionKey, session: Session) {
        self.tenants.entry(key.0.tenant).or_default().insert(key, Arc::new(session));
    }
}

/// Keeps a tenant within [`SESSIONS_MAX`]. The agent with the most sessions loses its oldest one, so
/// that no agent can push out the sessions of another.
fn evict(sessions: &mut Sessions) {
    while sessions.len() > SESSIONS_MAX {
        let ages: Vec<(u64, SessionKey)> = sessions.iter().map(|(key, session)| (session.at_ns, *key)).collect();
        let by_agent = ages.chunk_by(|(_, one), (_, other)| one.0 == other.0);
        let oldest = by_agent.filter_map(|own| Some((std::cmp::Reverse(own.len()), *own.iter().min()?))).min();
        oldest.and_then(|(_, (_, key))| sessions.remove(&key));
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::Slot;

    use super::*;

    fn key(agent: u8, session: u16) -> SessionKey {
        let mut id = KeyedId([0; 16]);
        id.0[..2].copy_from_slice(&session.to_be_bytes());
        (AgentKey { slot: Slot(1), tenant: KeyedId([9; 16]), agent: KeyedId([agent; 16]) }, id)
    }

    #[test]
    fn an_agent_with_many_sessions_loses_its_own_oldest_ones() {
        let mut tracker = TaintTracker::default();
        let marks = TaintUpdateV1 { tainted: vec![4], ..TaintUpdateV1::default() };
        tracker.learn(1, key(1, 0), &marks, 1);
        (0..1_100).for_each(|session| tracker.learn(2 + u64::from(session), key(2, session), &marks, 1));
        assert_eq!(tracker.iter().count(), SESSIONS_MAX);
        let is_kept = |agent, session| tracker.of(&key(agent, session)).is_some();
        assert!(is_kept(1, 0) && is_kept(2, 1_099) && !is_kept(2, 0));
    }
}
