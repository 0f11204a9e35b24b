//! Remembers which kinds of history each evicted session had, in about five bytes per session.
//!
//! Each agent has a sequence of *filters*, which grows like a scalable Bloom filter (Almeida et al.,
//! 2007): when a filter is full, a larger one is started. A filter is a hash table with linear probing.
//! Each slot holds a 22-bit fingerprint of a session and its [`LostHistory`].
//!
//! There are no false negatives. At the maximum load of 3/4, a lookup compares 7.5 fingerprints on
//! average (Knuth, "The Art of Computer Programming", 6.4), so a filter mistakes 1.8 of a million new
//! sessions for evicted ones. With [`FILTERS_MAX`] filters, that is still less than one in 10,000.
//!
//! A filter is deleted once all of its sessions would have expired. If the table is full, the oldest
//! filter of the largest agent is deleted earlier, and the tenant's history is reported as shorter.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use nethical_protocol::ids::KeyedId;
use nethical_protocol::sha256::Sha256;
use nethical_protocol::sometimes;
use nethical_protocol::tables::Table;

use super::eviction_order::{EvictionOrder, Holding};
use super::{IdleTimes, SessionKey, seconds};
use crate::agent::AgentKey;
use crate::taint::LostHistory;

/// Maximum number of filters of one agent. An agent that fills the whole table has about 24.
const FILTERS_MAX: usize = 48;
/// Number of slots in an agent's first filter.
const SLOTS_MIN: usize = 16;
/// Maximum number of slots that a lookup visits in one filter. Only chosen ids make longer runs.
const PROBES_MAX: usize = 1_024;
/// Approximate memory of a filter without its slots, including the agent's entries in the indexes.
const FILTER_BYTES: usize = 384;

/// The tombstones of the sessions that one agent lost in one period.
#[derive(Debug, Clone, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct Filter {
    /// Log time of the first eviction, in nanoseconds.
    opened_ns: u64,
    /// Log time of the latest action of any of the sessions, in nanoseconds.
    last_action_ns: u64,
    /// Number of slots that are in use.
    count: u32,
    /// An unused slot is 0. The slots are copy-on-write, so that a snapshot can share them.
    slots: Arc<Vec<u32>>,
}

impl Filter {
    fn new(now_ns: u64, slot_count: usize) -> Self {
        Self { opened_ns: now_ns, last_action_ns: 0, count: 0, slots: Arc::new(vec![0; slot_count]) }
    }

    fn bytes(&self) -> usize {
        FILTER_BYTES + 4 * self.slots.len()
    }

    fn is_full(&self) -> bool {
        self.count as usize >= self.slots.len() * 3 / 4
    }

    fn has_expired(&self, now_ns: u64, idle_ns: u64) -> bool {
        self.last_action_ns.saturating_add(idle_ns) <= now_ns
    }

    /// Returns the index of the slot that has the session's fingerprint, or else of the unused slot
    /// that would receive it. Returns `None` if there is neither within [`PROBES_MAX`] slots.
    fn find(&self, hash: SessionHash) -> Option<usize> {
        let start = hash.position as usize % self.slots.len();
        let mut indexes = (start..self.slots.len()).chain(0..start).take(PROBES_MAX);
        indexes.find(|index| self.slots[*index] == 0 || self.slots[*index] >> LostHistory::BITS == hash.fingerprint)
    }

    fn get(&self, hash: SessionHash) -> Option<LostHistory> {
        let slot = self.slots[self.find(hash)?];
        if slot == 0 { None } else { Some(LostHistory::from_bits(slot)) }
    }

    /// Adds a session, or merges it with one that has the same fingerprint. Returns `false` if there is no room.
    fn insert(&mut self, hash: SessionHash, lost: LostHistory, last_action_ns: u64) -> bool {
        if self.is_full() {
            return false;
        }
        let Some(index) = self.find(hash) else { return false };
        let slot = &mut Arc::make_mut(&mut self.slots)[index];
        self.count += u32::from(*slot == 0);
        *slot |= hash.fingerprint << LostHistory::BITS | lost.bits();
        self.last_action_ns = self.last_action_ns.max(last_action_ns);
        true
    }
}

/// Where the search for a session starts in a filter, and what it looks for.
#[derive(Debug, Clone, Copy)]
struct SessionHash {
    position: u32,
    /// Never 0, so that a tombstone without any history differs from an unused slot.
    fingerprint: u32,
}

impl SessionHash {
    fn of(key: &SessionKey) -> Self {
        let digest = Sha256::new_with_prefix(key.agent.agent.0).chain_update(key.id.0).finalize();
        let (words, _) = digest.as_chunks::<4>();
        let fingerprint = u32::from_le_bytes(words[1]) >> LostHistory::BITS;
        Self { position: u32::from_le_bytes(words[0]), fingerprint: fingerprint.max(1) }
    }
}

/// The tombstones of a partition. Clones share them copy-on-write.
#[derive(Debug, Clone)]
pub(crate) struct Tombstones {
    /// The filters of each agent, oldest first.
    filters: OrdMap<AgentKey, Vec<Filter>>,
    /// Derived from `filters`.
    order: EvictionOrder,
    /// For each tenant that has lost a filter early, the log time of the latest action of a forgotten session.
    pub forgotten_until_ns: OrdMap<KeyedId, u64>,
    /// The last agent that [`Tombstones::sweep`] visited.
    pub swept_to: Option<AgentKey>,
}

impl Default for Tombstones {
    fn default() -> Self {
        Self::with_capacity(Table::EvictedSessions.capacity())
    }
}

impl Tombstones {
    pub(super) fn with_capacity(capacity_bytes: usize) -> Self {
        let order = EvictionOrder::new(capacity_bytes);
        Self { filters: OrdMap::new(), order, forgotten_until_ns: OrdMap::new(), swept_to: None }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&AgentKey, &Vec<Filter>)> {
        self.filters.iter()
    }

    /// Returns the approximate memory of all tombstones.
    pub fn bytes(&self) -> usize {
        self.order.bytes()
    }

    pub(super) fn has_agent(&self, agent: &AgentKey) -> bool {
        self.filters.contains_key(agent)
    }

    /// Returns one of the tenants whose tombstones take the most memory.
    pub fn largest_tenant(&self) -> Option<KeyedId> {
        self.order.next_agent().map(|agent| agent.tenant)
    }

    /// Returns the tenant with the shortest history, and its length in nanoseconds. Returns `None` if no
    /// session was forgotten before it would have expired.
    pub fn shortest_history(&self, now_ns: u64, idle_times: IdleTimes<'_>) -> Option<(KeyedId, u64)> {
        let histories =
            self.forgotten_until_ns.iter().map(|(tenant, until_ns)| (*tenant, now_ns.saturating_sub(*until_ns)));
        let shortened = histories.filter(|(tenant, history_ns)| *history_ns < idle_times.of(*tenant));
        shortened.min_by_key(|(_, history_ns)| *history_ns)
    }

    /// Sets an agent's filters from a snapshot. Returns `false` if they are invalid.
    pub fn restore(&mut self, agent: AgentKey, filters: Vec<Filter>) -> bool {
        let is_valid = filters.len() <= FILTERS_MAX && filters.iter().all(|filter| filter.slots.len() >= SLOTS_MIN);
        if is_valid {
            self.put(agent, filters);
        }
        is_valid
    }

    /// Returns the history that a session has lost, or `None` if it has no tombstone.
    pub(super) fn get(&self, key: &SessionKey, now_ns: u64, idle_ns: u64) -> Option<LostHistory> {
        let filters = self.filters.get(&key.agent)?;
        let hash = SessionHash::of(key);
        let mut lost = None;
        for filter in filters {
            if !filter.has_expired(now_ns, idle_ns)
                && let Some(kinds) = filter.get(hash)
            {
                lost = Some(lost.unwrap_or(LostHistory::NONE) | kinds);
            }
        }
        lost
    }

    /// Returns `true` if each of a tenant's evicted sessions has a tombstone or has expired.
    pub(super) fn is_complete(&self, tenant: KeyedId, now_ns: u64, idle_ns: u64) -> bool {
        self.forgotten_until_ns.get(&tenant).is_none_or(|until_ns| until_ns.saturating_add(idle_ns) <= now_ns)
    }

    /// Remembers a session until `idle_ns` after its last action, or somewhat longer.
    pub(super) fn insert(
        &mut self,
        key: &SessionKey,
        lost: LostHistory,
        last_action_ns: u64,
        now_ns: u64,
        idle_ns: u64,
    ) {
        let hash = SessionHash::of(key);
        let mut filters = self.filters.remove(&key.agent).unwrap_or_default();

        // A filter that stayed open would keep its first sessions for as long as its last.
        let open_filter = filters.last_mut().filter(|filter| now_ns.saturating_sub(filter.opened_ns) < idle_ns / 4);
        let is_inserted = open_filter.is_some_and(|filter| filter.insert(hash, lost, last_action_ns));
        if !is_inserted {
            let mut filter = Filter::new(now_ns, self.next_slot_count(filters.last()));
            filter.insert(hash, lost, last_action_ns);
            filters.push(filter);
        }
        self.put(key.agent, filters);

        // The number of steps is bounded, so the table may exceed its capacity until later evictions.
        for _ in 0..FILTERS_MAX {
            if self.bytes() <= self.order.capacity_bytes() {
                break;
            }
            let Some(agent) = self.order.next_agent() else { break };
            let mut filters = self.filters.remove(&agent).unwrap_or_default();
            self.forget_oldest(agent, &mut filters);
            self.put(agent, filters);
        }
    }

    /// Returns the size of the filter that follows `previous`. The largest takes 1/16 of the capacity.
    fn next_slot_count(&self, previous: Option<&Filter>) -> usize {
        let wanted = match previous {
            Some(previous) if previous.is_full() => 4 * previous.slots.len(),
            Some(previous) => 2 * previous.count as usize,
            None => SLOTS_MIN,
        };
        let slots_max = (self.order.capacity_bytes() / 16).saturating_sub(FILTER_BYTES) / 4;
        wanted.min(slots_max).max(SLOTS_MIN)
    }

    /// Deletes the oldest of an agent's filters before it has expired.
    fn forget_oldest(&mut self, agent: AgentKey, filters: &mut Vec<Filter>) {
        sometimes!(true, "evicted sessions were forgotten early");
        let oldest = filters.remove(0);
        self.record_forgotten(agent.tenant, oldest.last_action_ns);
    }

    fn record_forgotten(&mut self, tenant: KeyedId, last_action_ns: u64) {
        let until_ns = self.forgotten_until_ns.entry(tenant).or_default();
        *until_ns = last_action_ns.max(*until_ns);
    }

    /// Replaces an agent's filters.
    fn put(&mut self, agent: AgentKey, mut filters: Vec<Filter>) {
        while filters.len() > FILTERS_MAX {
            self.forget_oldest(agent, &mut filters);
        }
        let bytes = filters.iter().map(Filter::bytes).sum();
        let next_used_s = filters.first().map_or(0, |filter| seconds(filter.last_action_ns));
        self.order.set(agent, Holding { bytes, next_used_s });
        if filters.is_empty() {
            self.filters.remove(&agent);
        } else {
            self.filters.insert(agent, filters);
        }
    }

    /// Visits the next agent in round-robin order, and deletes its expired filters.
    pub(super) fn sweep(&mut self, now_ns: u64, idle_times: IdleTimes<'_>) {
        let after = self.swept_to.take().map_or(Bound::Unbounded, Bound::Excluded);
        let Some((&agent, filters)) = self.filters.range::<_, AgentKey>((after, Bound::Unbounded)).next() else {
            return;
        };
        self.swept_to = Some(agent);

        let idle_ns = idle_times.of(agent.tenant);
        if filters.iter().any(|filter| filter.has_expired(now_ns, idle_ns)) {
            let unexpired = filters.iter().filter(|filter| !filter.has_expired(now_ns, idle_ns));
            self.put(agent, unexpired.cloned().collect());
        }
    }

    /// Removes and returns the tombstones of the selected agents.
    pub(super) fn split_off(&mut self, is_moved: impl Fn(&AgentKey) -> bool) -> Self {
        let mut part = Self::default();
        let agents: BTreeSet<AgentKey> = self.filters.keys().copied().filter(is_moved).collect();
        for agent in agents {
            part.put(agent, self.filters.remove(&agent).unwrap_or_default());
            self.put(agent, Vec::new());
            if let Some(until_ns) = self.forgotten_until_ns.get(&agent.tenant) {
                part.record_forgotten(agent.tenant, *until_ns);
            }
        }
        part
    }

    /// Adds the tombstones of another partition's agents, even if they exceed the capacity.
    pub(super) fn absorb(&mut self, part: Self) {
        for (agent, moved) in part.filters {
            let mut filters = self.filters.remove(&agent).unwrap_or_default();
            filters.extend(moved);
            self.put(agent, filters);
        }
        for (tenant, until_ns) in part.forgotten_until_ns {
            self.record_forgotten(tenant, until_ns);
        }
    }

    /// Clamps all times after log time has been set back to `now_ns`.
    pub(super) fn rewind(&mut self, now_ns: u64) {
        for (agent, mut filters) in self.filters.clone() {
            for filter in &mut filters {
                filter.opened_ns = filter.opened_ns.min(now_ns);
                filter.last_action_ns = filter.last_action_ns.min(now_ns);
            }
            self.put(agent, filters);
        }
        for (_, until_ns) in &mut self.forgotten_until_ns {
            *until_ns = now_ns.min(*until_ns);
        }
    }
}
