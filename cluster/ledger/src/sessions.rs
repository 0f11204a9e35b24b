//! The sessions of a partition's agents.
//!
//! A session is one conversation or task. It owns its taint-tracking state ([`crate::taint`]) and
//! the labels of the data that it has read. Each session has its own version, so an action in one
//! session never makes an evaluation in another session stale.
//!
//! A session expires after [`SESSION_IDLE_S`] without an action. If the table exceeds its capacity
//! before that, sessions are evicted. An evicted session must not look like a new one, because its
//! history may have stopped an action. It therefore leaves a *tombstone*, and its actions are blocked
//! at least until it would have expired.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use nethical_protocol::action::ActionKind;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::SESSION_IDLE_S;
use nethical_protocol::sometimes;

use crate::agent::AgentKey;
use crate::agent::behaviour::{RepeatRun, SessionLabels};
use crate::command::DecideV1;
use crate::outcome::DecidedV1;
use crate::taint::SessionTaint;

mod tombstones;

pub(crate) use tombstones::Tombstones;

#[cfg(test)]
mod tests;

const IDLE_NS: u64 = SESSION_IDLE_S * 1_000_000_000;
/// Approximate memory of an entry without marks. It is a constant instead of a `size_of`, because
/// all replicas must evict the same sessions.
const ENTRY_BYTES: usize = 512;

/// Identifies a session. Session ids are unique per agent, and several users may share a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SessionKey {
    /// The session's agent.
    pub agent: AgentKey,
    /// Keyed id of the session. See [`SessionKey::new`].
    pub id: KeyedId,
}

impl SessionKey {
    /// Returns the key for an action. A user's actions without a session form one session, and so do
    /// an agent's actions that have neither.
    pub fn new(agent: AgentKey, session: KeyedId, user: KeyedId) -> Self {
        Self { agent, id: if session.is_none() { user } else { session } }
    }
}

impl DecideV1 {
    /// Returns the key of the action's session.
    pub fn session_key(&self) -> SessionKey {
        SessionKey::new(self.actor, self.session, self.user)
    }
}

/// The stored state of one session.
#[derive(Debug, Clone, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct SessionEntry {
    /// The latest user of the session, whose share of the table it counts against.
    user: KeyedId,
    /// Log time of the latest action, in nanoseconds.
    last_action_ns: u64,
    /// Number of allowed actions, other than observations.
    pub allowed_actions: u32,
    pub labels: SessionLabels,
    pub repeats: RepeatRun,
    /// Copy-on-write, so that actors and snapshots can read it without the ledger's lock.
    pub taint: Arc<SessionTaint>,
}

impl SessionEntry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.taint.heap_bytes()
    }

    fn expiry_ns(&self) -> u64 {
        self.last_action_ns.saturating_add(IDLE_NS)
    }
}

/// All sessions of a partition that have any state.
#[derive(Debug, Clone, Default)]
pub(crate) struct SessionTable {
    entries: OrdMap<SessionKey, SessionEntry>,
    /// Total size of `entries`.
    bytes: usize,
    /// The last session that [`SessionTable::sweep`] visited.
    pub swept_to: Option<SessionKey>,
    pub tombstones: Arc<Tombstones>,
}

impl SessionTable {
    pub fn get(&self, key: &SessionKey) -> Option<&SessionEntry> {
        self.entries.get(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&SessionKey, &SessionEntry)> {
        self.entries.iter()
    }

    /// Returns the approximate memory of all sessions, without the tombstones.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns `true` if the session's state may have been evicted.
    pub fn is_evicted(&self, key: &SessionKey) -> bool {
        self.tombstones.may_contain(key) && !self.entries.contains_key(key)
    }

    /// Updates the session of a decision, whose audit record is at `leaf_index`.
    pub fn record(&mut self, now_ns: u64, decide: &DecideV1, decided: &DecidedV1, leaf_index: u64) {
        let verdict = decided.verdict;
        let key = decide.session_key();
        let labels = if verdict.is_allowed() { decide.evaluation.features.labels } else { 0 };
        // An evicted session is not created again, because an entry would override its tombstone.
        let needs_entry = decide.taint_update.is_some() || labels != 0;
        if needs_entry && !self.entries.contains_key(&key) && !self.tombstones.may_contain(&key) {
            self.insert(key, SessionEntry::default());
        }
        let Some(entry) = self.entries.get_mut(&key) else { return };

        entry.last_action_ns = now_ns;
        if verdict.is_allowed() && decide.kind != ActionKind::Observation {
            entry.allowed_actions = entry.allowed_actions.saturating_add(1);
        }
        entry.repeats.score_action(now_ns, decide.request.content);
        entry.labels.add(now_ns, labels);
        if !decide.user.is_none() {
            entry.user = decide.user;
        }
        if let Some(taint_update) = &decide.taint_update {
            sometimes!(true, "taint tracking recorded an observation");
            self.bytes -= entry.bytes();
            let taint = Arc::make_mut(&mut entry.taint);
            taint.advance(now_ns);
            taint.apply_update(taint_update, leaf_index);
            if verdict.is_allowed() {
                taint.bump_script_versions(&taint_update.files);
            }
            taint.record_flagged(&taint_update.flagged, decided.strictest_verdict(), decide.review.digest);
            self.bytes += entry.bytes();
        }
    }

    /// Marks the flagged messages of the action with this digest as approved.
    pub fn approve(&mut self, key: &SessionKey, action_digest: KeyedId) {
        if let Some(entry) = self.entries.get_mut(key).filter(|entry| entry.taint.awaits_approval(action_digest)) {
            Arc::make_mut(&mut entry.taint).approve(action_digest);
        }
    }

    pub fn insert(&mut self, key: SessionKey, entry: SessionEntry) {
        self.bytes += entry.bytes();
        self.bytes -= self.entries.insert(key, entry).map_or(0, |old| old.bytes());
    }

    fn remove(&mut self, key: &SessionKey) -> Option<SessionEntry> {
        let entry = self.entries.remove(key)?;
        self.bytes -= entry.bytes();
        Some(entry)
    }

    /// Visits the next `count` sessions in round-robin order, and deletes those that have expired.
    pub fn sweep(&mut self, now_ns: u64, count: usize) {
        if self.tombstones.has_expired(now_ns) {
            Arc::make_mut(&mut self.tombstones).expire(now_ns);
        }

        let after = self.swept_to.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut expired = Vec::new();
        for (visited, (key, entry)) in (1..=count).zip(self.entries.range::<_, SessionKey>((after, Bound::Unbounded))) {
            if entry.expiry_ns() <= now_ns {
                expired.push(*key);
            }
            // If the table ends early, the next sweep starts from the beginning.
            self.swept_to = (visited == count).then_some(*key);
        }
        for key in expired {
            self.remove(&key);
        }
    }

    /// Evicts sessions until a sixteenth of `capacity_bytes` is free, which amortises the sorting.
    ///
    /// Capacity is shared by hierarchical max-min fairness. Sessions are taken from the largest
    /// tenants, within them from the largest agents, and within those from users that occupy more
    /// than an eighth of the table. Ties go to the least recently used session that is not in
    /// `awaiting_approval`.
    pub fn evict(&mut self, capacity_bytes: usize, awaiting_approval: &BTreeSet<SessionKey>) {
        // The sessions at the end of the ranking are evicted first.
        let mut ranked: Vec<(&SessionKey, &SessionEntry)> = self.entries.iter().collect();
        ranked.sort_by_cached_key(|(key, entry)| Reverse((awaiting_approval.contains(key), entry.last_action_ns)));
        let ranked = interleave(ranked, capacity_bytes / 8, |key, entry| (entry.user, key.agent));
        let ranked = interleave(ranked, capacity_bytes / 64, |key, _| key.agent);
        let ranked = interleave(ranked, capacity_bytes / 64, |key, _| key.agent.tenant);

        let mut keys: Vec<SessionKey> = ranked.into_iter().map(|(key, _)| *key).collect();
        while self.bytes > capacity_bytes - capacity_bytes / 16
            && let Some(key) = keys.pop()
            && let Some(entry) = self.remove(&key)
        {
            Arc::make_mut(&mut self.tombstones).insert(&key, entry.expiry_ns());
        }
    }

    /// Deletes the sessions of an agent that is being erased.
    pub fn delete_agent(&mut self, tenant: KeyedId, agent: KeyedId) {
        self.split_off(|key| key.tenant == tenant && key.agent == agent);
    }

    /// Removes and returns the sessions and tombstones of the agents that `is_moved` selects.
    pub fn split_off(&mut self, is_moved: impl Fn(&AgentKey) -> bool) -> Self {
        let tombstones = Arc::new(Arc::make_mut(&mut self.tombstones).split_off(&is_moved));
        let mut part = Self { tombstones, ..Self::default() };
        let mut after = Bound::Unbounded;
        while let Some((&key, _)) = self.entries.range::<_, SessionKey>((after, Bound::Unbounded)).next() {
            if !is_moved(&key.agent) {
                // Skip the agent's other sessions, because erasing a tenant calls this for each agent.
                after = Bound::Excluded(SessionKey { id: KeyedId([u8::MAX; 16]), ..key });
            } else if let Some(entry) = self.remove(&key) {
                part.insert(key, entry);
            }
        }
        part
    }

    /// Adds the sessions of another partition, even if they exceed the capacity.
    pub fn absorb(&mut self, part: Self) {
        Arc::make_mut(&mut self.tombstones).absorb(Arc::unwrap_or_clone(part.tombstones));
        for (key, entry) in part.entries {
            self.insert(key, SessionEntry { taint: Arc::new(entry.taint.for_other_partition()), ..entry });
        }
    }

    /// Clamps the times of use after log time has been set back to `now_ns`.
    pub fn rewind(&mut self, now_ns: u64) {
        for (_, entry) in &mut self.entries {
            entry.last_action_ns = entry.last_action_ns.min(now_ns);
        }
    }
}

/// Reorders sessions into rounds, in each of which every owner gets `quantum_bytes`. The order within
/// a round is unchanged.
fn interleave<'a, Owner: Ord>(
    sessions: Vec<(&'a SessionKey, &'a SessionEntry)>,
    quantum_bytes: usize,
    owner_of: impl Fn(&SessionKey, &SessionEntry) -> Owner,
) -> Vec<(&'a SessionKey, &'a SessionEntry)> {
    let mut bytes_by_owner: BTreeMap<Owner, usize> = BTreeMap::new();
    let mut rounds: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for (key, entry) in sessions {
        let bytes = bytes_by_owner.entry(owner_of(key, entry)).or_default();
        rounds.entry(*bytes / quantum_bytes).or_default().push((key, entry));
        *bytes += entry.bytes();
    }
    rounds.into_values().flatten().collect()
}
