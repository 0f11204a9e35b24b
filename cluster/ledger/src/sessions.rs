//! The sessions of a partition's agents.
//!
//! A session is one conversation or task. It owns its taint-tracking state ([`crate::taint`]) and
//! the labels of the data that it has read. Each session has its own version, so an action in one
//! session never makes an evaluation in another session stale.
//!
//! A session expires after its tenant's idle time without an action. If the table exceeds its capacity
//! before that, sessions are evicted. An evicted session must not look like a new one, because its
//! history may have stopped an action. It therefore leaves a *tombstone*, which records the kinds of
//! history that it had ([`LostHistory`]). If it returns before it would have expired, the checks that
//! need those kinds assume the worst. Its counters stay in their own table until it has expired.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, LazyLock};

use imbl::{OrdMap, OrdSet};

use nethical_protocol::action::ActionKind;
use nethical_protocol::control::TenantUpdate;
use nethical_protocol::ids::{KeyedId, Slot};
use nethical_protocol::limits::{SESSION_IDLE_S_MAX, SLOTS};
use nethical_protocol::sometimes;
use nethical_protocol::tables::Table;

use crate::agent::AgentKey;
use crate::agent::behaviour::{RepeatRun, SessionLabels};
use crate::command::DecideV1;
use crate::outcome::{DecidedV1, ReasonV1};
use crate::taint::{LostHistory, SessionTaint};

mod eviction_order;
mod tombstones;

use eviction_order::{EvictionOrder, Holding};
pub(crate) use tombstones::{Filter, Tombstones};

#[cfg(test)]
mod tests;

const SECOND_NS: u64 = 1_000_000_000;
/// Approximate memory of an entry without marks, including the indexes. It is a constant instead of a
/// `size_of`, because all replicas must evict the same sessions.
const ENTRY_BYTES: usize = 768;
/// How much more than it has added a decision may evict. This shrinks a table that a handoff has overfilled.
const EXTRA_EVICTED_BYTES: usize = 4 * ENTRY_BYTES;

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

/// The time without an action after which each tenant's sessions expire.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IdleTimes<'a>(pub &'a BTreeMap<KeyedId, TenantUpdate>);

impl IdleTimes<'_> {
    /// Returns a tenant's idle time in nanoseconds.
    fn of(self, tenant: KeyedId) -> u64 {
        self.0.get(&tenant).map_or(SESSION_IDLE_S_MAX, |tenant| tenant.session_idle_s).saturating_mul(SECOND_NS)
    }
}

/// The stored state of one session.
#[derive(Debug, Clone, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct SessionEntry {
    /// The latest user of the session, whose share of the table it counts against.
    user: KeyedId,
    /// Log time of the latest action, in nanoseconds.
    last_action_ns: u64,
    /// Log time until which an action may wait for its approval, in nanoseconds. The session counts as in
    /// use until then, because a different history would need a different approval.
    approval_until_ns: u64,
    /// Number of allowed actions, other than observations.
    pub allowed_actions: u32,
    pub labels: SessionLabels,
    pub repeats: RepeatRun,
    /// Copy-on-write, so that actors and snapshots can read it without the ledger's lock.
    pub taint: Arc<SessionTaint>,
}

/// Everything about a session that the indexes depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IndexEntry {
    user: KeyedId,
    bytes: usize,
    /// Log time of the session's last use, in seconds.
    used_until_s: u32,
}

impl SessionEntry {
    fn index_entry(&self) -> IndexEntry {
        let used_until_s = seconds(self.last_action_ns.max(self.approval_until_ns));
        IndexEntry { user: self.user, bytes: ENTRY_BYTES + self.taint.heap_bytes(), used_until_s }
    }

    /// Returns the log time from which the idle time counts. A pending approval can postpone it.
    fn idle_since_ns(&self, idle_ns: u64) -> u64 {
        self.last_action_ns.max(self.approval_until_ns.saturating_sub(idle_ns))
    }

    fn has_expired(&self, now_ns: u64, idle_ns: u64) -> bool {
        self.idle_since_ns(idle_ns).saturating_add(idle_ns) <= now_ns
    }

    /// Returns the kinds of history that the session would lose if it were evicted at `now_ns`.
    fn history(&self, now_ns: u64) -> LostHistory {
        let mut kinds = self.taint.history();
        if self.labels.has_sensitive(now_ns) {
            kinds |= LostHistory::LABELS;
        }
        kinds
    }

    /// Updates the session with a decision, whose audit record is at `leaf_index`.
    fn record(&mut self, now_ns: u64, decide: &DecideV1, decided: &DecidedV1, leaf_index: u64) {
        let is_allowed = decided.verdict.is_allowed();
        self.last_action_ns = now_ns;
        for reason in &decided.reasons {
            if let ReasonV1::ApprovalOpened(until_ns) = reason {
                self.approval_until_ns = self.approval_until_ns.max(*until_ns);
            }
        }
        if is_allowed && decide.kind != ActionKind::Observation {
            self.allowed_actions = self.allowed_actions.saturating_add(1);
        }
        self.repeats.score_action(now_ns, decide.request.content);
        if is_allowed {
            self.labels.add(now_ns, decide.evaluation.features.labels);
        }
        if !decide.user.is_none() {
            self.user = decide.user;
        }

        if let Some(taint_update) = &decide.taint_update {
            sometimes!(true, "taint tracking recorded an observation");
            let taint = Arc::make_mut(&mut self.taint);
            taint.advance(now_ns, leaf_index);
            taint.apply_update(taint_update, leaf_index);
            if is_allowed {
                taint.record_allowed_call(taint_update);
            }
            if is_allowed || decide.kind == ActionKind::Observation {
                taint.update_results(taint_update);
            }
            taint.record_flagged(&taint_update.flagged, decided.strictest_verdict(), decide.review.digest);
        }
    }
}

/// An agent and the keyed id of one of its users.
type UserKey = (AgentKey, KeyedId);

/// All sessions of a partition that have any state.
#[derive(Debug, Clone)]
pub(crate) struct SessionTable {
    entries: OrdMap<SessionKey, SessionEntry>,
    /// The agent, last use and id of each session. This and the next four fields are derived from `entries`.
    by_last_use: OrdSet<(AgentKey, u32, KeyedId)>,
    /// The same by user, for the sessions that have a verified user.
    by_user: OrdSet<(UserKey, u32, KeyedId)>,
    /// The size of each user's sessions.
    user_bytes: OrdMap<UserKey, usize>,
    /// The users that have more than an eighth of the table.
    large_users: OrdSet<UserKey>,
    order: EvictionOrder,
    /// The last session that [`SessionTable::sweep`] visited.
    pub swept_to: Option<SessionKey>,
    pub tombstones: Tombstones,
}

impl Default for SessionTable {
    fn default() -> Self {
        Self {
            entries: OrdMap::new(),
            by_last_use: OrdSet::new(),
            by_user: OrdSet::new(),
            user_bytes: OrdMap::new(),
            large_users: OrdSet::new(),
            order: EvictionOrder::new(Table::Sessions.capacity()),
            swept_to: None,
            tombstones: Tombstones::default(),
        }
    }
}

impl SessionTable {
    /// Returns a stored session, unless it has expired at `now_ns`.
    pub fn get(&self, key: &SessionKey, now_ns: u64, idle_times: IdleTimes<'_>) -> Option<&SessionEntry> {
        self.entries.get(key).filter(|entry| !entry.has_expired(now_ns, idle_times.of(key.agent.tenant)))
    }

    /// Returns the taint-tracking state of a stored, evicted or new session.
    pub fn taint(&self, key: &SessionKey, now_ns: u64, idle_times: IdleTimes<'_>) -> Arc<SessionTaint> {
        // Most sessions have no taint state. Sharing one empty value avoids an allocation per action.
        static EMPTY: LazyLock<Arc<SessionTaint>> = LazyLock::new(Arc::default);

        if let Some(entry) = self.get(key, now_ns, idle_times) {
            return entry.taint.clone();
        }
        match self.tombstones.get(key, now_ns, idle_times.of(key.agent.tenant)) {
            Some(lost) if lost != LostHistory::NONE => Arc::new(SessionTaint::resumed(lost)),
            _ => EMPTY.clone(),
        }
    }

    /// Returns `true` if a session that was once stored is known to have expired. That is unknown while its
    /// tenant's history is shorter than the idle time.
    pub fn has_expired(&self, key: &SessionKey, now_ns: u64, idle_times: IdleTimes<'_>) -> bool {
        let idle_ns = idle_times.of(key.agent.tenant);
        self.get(key, now_ns, idle_times).is_none()
            && self.tombstones.is_complete(key.agent.tenant, now_ns, idle_ns)
            && self.tombstones.get(key, now_ns, idle_ns).is_none()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&SessionKey, &SessionEntry)> {
        self.entries.iter()
    }

    /// Returns the approximate memory of all sessions, without the tombstones.
    pub fn bytes(&self) -> usize {
        self.order.bytes()
    }

    /// Returns one of the tenants whose sessions take the most memory.
    pub fn largest_tenant(&self) -> Option<KeyedId> {
        self.order.next_agent().map(|agent| agent.tenant)
    }

    /// Updates the session of a decision, whose audit record is at `leaf_index`. If the table is then over
    /// its capacity, this evicts about as much as the decision has added.
    pub fn record(
        &mut self,
        now_ns: u64,
        decide: &DecideV1,
        decided: &DecidedV1,
        leaf_index: u64,
        idle_times: IdleTimes<'_>,
    ) {
        let key = decide.session_key();
        let bytes_max = self.bytes_after_eviction();

        if self.get(&key, now_ns, idle_times).is_none() {
            // A resumed session is always stored, because its tombstone may expire while it is in use.
            let is_resumed = self.tombstones.get(&key, now_ns, idle_times.of(key.agent.tenant)).is_some();
            sometimes!(is_resumed, "an evicted session was resumed");
            let has_labels = decided.verdict.is_allowed() && decide.evaluation.features.labels != 0;
            if !is_resumed && !has_labels && decide.taint_update.is_none() {
                return;
            }
            let taint = self.taint(&key, now_ns, idle_times);
            self.insert(key, SessionEntry { taint, user: decide.user, last_action_ns: now_ns, ..Default::default() });
        }

        let Some(entry) = self.entries.get_mut(&key) else { return };
        let old = entry.index_entry();
        entry.record(now_ns, decide, decided, leaf_index);
        let new = entry.index_entry();
        self.reindex(&key, Some(old), Some(new));

        self.evict(bytes_max, now_ns, idle_times);
    }

    /// Stores a session even if it has no history, and restarts its idle time. Its counters expire with it.
    pub fn touch(&mut self, key: SessionKey, user: KeyedId, now_ns: u64, idle_times: IdleTimes<'_>) {
        let bytes_max = self.bytes_after_eviction();
        let entry = match self.get(&key, now_ns, idle_times) {
            Some(entry) => entry.clone(),
            None => SessionEntry { taint: self.taint(&key, now_ns, idle_times), user, ..SessionEntry::default() },
        };
        self.insert(key, SessionEntry { last_action_ns: now_ns, ..entry });
        self.evict(bytes_max, now_ns, idle_times);
    }

    /// Returns the size that the table may have after the next change. That is its capacity, unless it is
    /// far above that.
    fn bytes_after_eviction(&self) -> usize {
        self.order.capacity_bytes().max(self.bytes().saturating_sub(EXTRA_EVICTED_BYTES))
    }

    /// Marks the flagged messages of the action with this digest as approved, or removes that mark.
    pub fn set_approved(&mut self, key: &SessionKey, action_digest: KeyedId, is_approved: bool) {
        if let Some(entry) = self.entries.get_mut(key).filter(|entry| entry.taint.awaits_approval(action_digest)) {
            Arc::make_mut(&mut entry.taint).set_approved(action_digest, is_approved);
        }
    }

    /// Adds or replaces a session, even if the table is full.
    pub fn insert(&mut self, key: SessionKey, entry: SessionEntry) {
        let new = entry.index_entry();
        let old = self.entries.insert(key, entry).map(|old| old.index_entry());
        self.reindex(&key, old, Some(new));
    }

    fn remove(&mut self, key: &SessionKey) -> Option<SessionEntry> {
        let entry = self.entries.remove(key)?;
        self.reindex(key, Some(entry.index_entry()), None);
        Some(entry)
    }

    /// Updates the indexes after a session was added, changed or removed.
    fn reindex(&mut self, key: &SessionKey, old: Option<IndexEntry>, new: Option<IndexEntry>) {
        if old == new {
            return;
        }
        let agent = key.agent;
        let mut bytes = self.order.bytes_of(&agent);

        if let Some(old) = old {
            bytes -= old.bytes;
            self.by_last_use.remove(&(agent, old.used_until_s, key.id));
            if !old.user.is_none() {
                self.by_user.remove(&((agent, old.user), old.used_until_s, key.id));
                self.resize_user((agent, old.user), |user_bytes| user_bytes - old.bytes);
            }
        }
        if let Some(new) = new {
            bytes += new.bytes;
            self.by_last_use.insert((agent, new.used_until_s, key.id));
            if !new.user.is_none() {
                self.by_user.insert(((agent, new.user), new.used_until_s, key.id));
                self.resize_user((agent, new.user), |user_bytes| user_bytes + new.bytes);
            }
        }

        let next_used_s = self.next_victim(agent).map_or(0, |(used_until_s, _)| used_until_s);
        self.order.set(agent, Holding { bytes, next_used_s });
    }

    /// Replaces the size of a user's sessions with the result of `resize`.
    fn resize_user(&mut self, user: UserKey, resize: impl FnOnce(usize) -> usize) {
        let bytes = resize(self.user_bytes.get(&user).copied().unwrap_or(0));
        if bytes == 0 {
            self.user_bytes.remove(&user);
        } else {
            self.user_bytes.insert(user, bytes);
        }
        if bytes > self.order.capacity_bytes() / 8 {
            self.large_users.insert(user);
        } else {
            self.large_users.remove(&user);
        }
    }

    /// Returns the last use and the key of the session that an agent loses next.
    fn next_victim(&self, agent: AgentKey) -> Option<(u32, SessionKey)> {
        if let Some(&user) = self.large_users.get_next(&(agent, KeyedId::NONE))
            && user.0 == agent
        {
            let (_, used_until_s, id) = self.by_user.get_next(&(user, 0, KeyedId::NONE))?;
            return Some((*used_until_s, SessionKey { agent, id: *id }));
        }
        let (owner, used_until_s, id) = self.by_last_use.get_next(&(agent, 0, KeyedId::NONE))?;
        (*owner == agent).then_some((*used_until_s, SessionKey { agent, id: *id }))
    }

    /// Evicts sessions until they take at most `bytes_max`.
    ///
    /// [`EvictionOrder`] chooses the agent. If one of its users has more than an eighth of the table, that
    /// user loses the least recently used session. Otherwise the agent does.
    fn evict(&mut self, bytes_max: usize, now_ns: u64, idle_times: IdleTimes<'_>) {
        while self.bytes() > bytes_max
            && let Some(agent) = self.order.next_agent()
            && let Some((_, key)) = self.next_victim(agent)
            && let Some(entry) = self.remove(&key)
        {
            let idle_ns = idle_times.of(agent.tenant);
            if !entry.has_expired(now_ns, idle_ns) {
                self.tombstones.insert(&key, entry.history(now_ns), entry.idle_since_ns(idle_ns), now_ns, idle_ns);
            }
        }
    }

    /// Visits the next `count` sessions in round-robin order, and deletes those that have expired.
    pub fn sweep(&mut self, now_ns: u64, count: usize, idle_times: IdleTimes<'_>) {
        self.tombstones.sweep(now_ns, idle_times);

        let after = self.swept_to.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut expired = Vec::new();
        for (visited, (key, entry)) in (1..=count).zip(self.entries.range::<_, SessionKey>((after, Bound::Unbounded))) {
            if entry.has_expired(now_ns, idle_times.of(key.agent.tenant)) {
                expired.push(*key);
            }
            // If the table ends early, the next sweep starts from the beginning.
            self.swept_to = (visited == count).then_some(*key);
        }
        for key in expired {
            self.remove(&key);
        }
    }

    /// Deletes the sessions of an agent that is being erased. Most erasures concern a person instead, so
    /// this searches each slot for the agent before it visits all agents.
    pub fn delete_agent(&mut self, tenant: KeyedId, agent: KeyedId) {
        for slot in 0..SLOTS {
            let key = AgentKey { slot: Slot(slot), tenant, agent };
            if self.order.bytes_of(&key) > 0 || self.tombstones.has_agent(&key) {
                self.split_off(|other| *other == key);
            }
        }
    }

    /// Deletes the sessions of a tenant that is being deleted.
    pub fn delete_tenant(&mut self, tenant: KeyedId) {
        self.split_off(|key| key.tenant == tenant);
        self.tombstones.forgotten_until_ns.remove(&tenant);
    }

    /// Removes and returns the sessions and tombstones of the agents that `is_moved` selects.
    pub fn split_off(&mut self, is_moved: impl Fn(&AgentKey) -> bool) -> Self {
        let tombstones = self.tombstones.split_off(&is_moved);
        let mut part = Self { tombstones, ..Self::default() };
        let mut after = Bound::Unbounded;
        while let Some((&key, _)) = self.entries.range::<_, SessionKey>((after, Bound::Unbounded)).next() {
            if !is_moved(&key.agent) {
                // Skip the agent's other sessions, which stay too.
                after = Bound::Excluded(SessionKey { id: KeyedId([u8::MAX; 16]), ..key });
            } else if let Some(entry) = self.remove(&key) {
                part.insert(key, entry);
            }
        }
        part
    }

    /// Adds the sessions of another partition, even if they exceed the capacity.
    pub fn absorb(&mut self, part: Self) {
        self.tombstones.absorb(part.tombstones);
        for (key, entry) in part.entries {
            self.insert(key, SessionEntry { taint: Arc::new(entry.taint.for_other_partition()), ..entry });
        }
    }

    /// Clamps the times of use after log time has been set back to `now_ns`.
    pub fn rewind(&mut self, now_ns: u64) {
        self.tombstones.rewind(now_ns);
        for (key, mut entry) in self.entries.clone() {
            let rewound_ns = entry.last_action_ns.saturating_sub(now_ns);
            if rewound_ns > 0 {
                entry.last_action_ns = now_ns;
                entry.approval_until_ns = entry.approval_until_ns.saturating_sub(rewound_ns);
                self.insert(key, entry);
            }
        }
    }
}

fn seconds(time_ns: u64) -> u32 {
    u32::try_from(time_ns / SECOND_NS).unwrap_or(u32::MAX)
}
