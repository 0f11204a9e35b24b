//! Memory of executed requests. Bounded in time and number. It always knows if it may have
//! forgotten a request.
//!
//! Each tenant has its own *low-water time*, which only increases. An id with a time at or below it
//! is refused (`TooOld`), because the request may have been executed and forgotten. A newer id is
//! either remembered or was never executed here. Time moves all low-water times to `now - window`.
//! A full memory forgets the oldest id of the tenant that holds most ([`crate::share`]), and moves
//! that tenant's low-water time to it. A flood of ids therefore costs only its own tenant.
//!
//! The time in an id is the client's word. It is believed up to `REQUEST_AHEAD_MAX_MS` ahead of
//! log time. An id that is further ahead counts as issued at the log time of its decision: a client
//! with a wrong clock is decided like any other, and its retries are recognised as long as the
//! tenant's memory reaches back to the first one. No clock but the log's moves a low-water time.
//!
//! An id without a time gets the log time of its decision as well. Agents make such ids, and many
//! start over with every turn of a conversation. It therefore stands for one request only as long
//! as clients retry ([`UNDATED_MS`]); afterwards it is a new one.
//!
//! Records at or below the low-water time do not exist for readers, even before their memory is
//! freed.

use std::collections::{BTreeMap, BTreeSet};

use nethical_protocol::ids::{GroupId, KeyedId, Slot};
use nethical_protocol::limits::{
    CLIENT_RETRY_MS_MAX, HOLD_REQUESTS_REMEMBERED_MAX, IDEMPOTENCY_ENTRIES_MAX, IDEMPOTENCY_WINDOW_MS,
};
use nethical_protocol::{always, probe, sometimes};

use crate::command::RequestKey;
use crate::outcome::OutcomeV1;
use crate::share::Shares;

/// Old records freed for each new one. More than one, so that a backlog shrinks.
const FREED_PER_RECORD: usize = 4;

/// Time for which an id without a time of its own stands for the same request.
pub const UNDATED_MS: u64 = CLIENT_RETRY_MS_MAX;

/// Bounds of one group's memory. Part of the state and equal on all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DedupBounds {
    /// Largest number of requests; about 100 bytes each, with both indexes.
    pub entries_max: usize,
    /// Longest time, milliseconds of log time.
    pub window_ms: u64,
}

impl Default for DedupBounds {
    fn default() -> Self {
        let entries_max = probe::knob("dedup.entries", IDEMPOTENCY_ENTRIES_MAX as u64) as usize;
        Self { entries_max, window_ms: probe::knob("dedup.window-ms", IDEMPOTENCY_WINDOW_MS) }
    }
}

impl DedupBounds {
    /// Bounds of the separate memory for holds and releases. Decisions take no space from it.
    pub fn for_holds() -> Self {
        Self { entries_max: HOLD_REQUESTS_REMEMBERED_MAX, ..Self::default() }
    }
}

/// One executed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Record {
    /// HMAC of the request's content.
    pub content: [u8; 8],
    /// Index of the leaf that records it.
    pub leaf_index: u64,
    /// Time in the request id, milliseconds.
    pub issued_at_ms: u64,
    /// The slot with which it moves. None for the end of a reservation, whose id names this log.
    pub slot: Option<Slot>,
    /// Partition whose log has the leaf, if the slot has moved since.
    pub group: Option<GroupId>,
}

/// Executed requests of one tenant.
#[derive(Debug, Clone, Default)]
pub(crate) struct TenantRequests {
    /// Time of the latest request that was forgotten to make space.
    pub(crate) low_water_ms: u64,
    pub(crate) records: BTreeMap<KeyedId, Record>,
    /// Index of `records` by age.
    by_age: BTreeSet<(u64, KeyedId)>,
}

impl TenantRequests {
    /// Restores the memory of a snapshot.
    pub(crate) fn new(low_water_ms: u64, records: BTreeMap<KeyedId, Record>) -> Self {
        // Collecting sorts once. This is faster than 250,000 insertions.
        let by_age = records.iter().map(|(id, record)| (record.issued_at_ms, *id)).collect();
        Self { low_water_ms, records, by_age }
    }

    fn oldest(&self) -> Option<u64> {
        self.by_age.first().map(|(issued_at_ms, _)| *issued_at_ms)
    }

    /// Adds a record. True if its id is new.
    fn insert(&mut self, id: KeyedId, record: Record) -> bool {
        self.by_age.insert((record.issued_at_ms, id));
        let old = self.records.insert(id, record);
        if let Some(old) = old.filter(|old| old.issued_at_ms != record.issued_at_ms) {
            self.by_age.remove(&(old.issued_at_ms, id));
        }
        old.is_none()
    }

    /// Removes the records of some slots, and returns them.
    fn take(&mut self, is_moved: impl Fn(Slot) -> bool) -> BTreeMap<KeyedId, Record> {
        let moved = self.records.iter().filter(|(_, record)| record.slot.is_some_and(&is_moved));
        let moved: BTreeMap<KeyedId, Record> = moved.map(|(id, record)| (*id, *record)).collect();
        for (id, record) in &moved {
            self.records.remove(id);
            self.by_age.remove(&(record.issued_at_ms, *id));
        }
        moved
    }

    fn evict_oldest(&mut self) {
        if let Some((_, id)) = self.by_age.pop_first() {
            self.records.remove(&id);
        }
    }
}

/// Executed requests of one group.
#[derive(Debug, Clone, Default)]
pub struct Dedup {
    pub(crate) bounds: DedupBounds,
    /// Low-water time of all tenants, by the window alone.
    pub(crate) low_water_ms: u64,
    pub(crate) tenants: BTreeMap<KeyedId, TenantRequests>,
    /// Index of `tenants` by their oldest record.
    by_oldest: BTreeSet<(u64, KeyedId)>,
    /// Records by tenant. Follows from `tenants`.
    shares: Shares,
}

impl Dedup {
    /// Creates an empty memory.
    pub fn new(bounds: DedupBounds) -> Self {
        Self { bounds, ..Self::default() }
    }

    /// Advances the time.
    pub fn advance(&mut self, now_ms: u64) {
        self.low_water_ms = self.low_water_ms.max(now_ms.saturating_sub(self.bounds.window_ms));
    }

    /// Answers a tenant's request that must not be executed again. `None` if it may be executed.
    pub fn answer(&self, tenant: KeyedId, request: &RequestKey, now_ms: u64) -> Option<OutcomeV1> {
        if request.id.is_none() {
            return None;
        }
        let memory = self.tenants.get(&tenant);
        let low_water_ms = memory.map_or(0, |memory| memory.low_water_ms).max(self.low_water_ms);
        if request.issued_at(now_ms) <= low_water_ms && !probe::planted("dedup-eviction-re-executes") {
            sometimes!(true, "a request that may have been forgotten was refused");
            return Some(OutcomeV1::TooOld { low_water_ms });
        }
        let since_ms = if request.is_undated() { now_ms.saturating_sub(UNDATED_MS) } else { 0 };
        let after_ms = low_water_ms.max(since_ms);
        let is_known = |record: &&Record| record.issued_at_ms > after_ms && !probe::planted("no-dedupe");
        let record = memory?.records.get(&request.id).filter(is_known)?;
        let leaf_index = record.leaf_index;
        let group = record.group;
        let same = record.content == request.content;
        sometimes!(same, "a repeated request was recognised in apply");
        sometimes!(!same, "a request id came with another content");
        Some(if same { OutcomeV1::Duplicate { leaf_index, group } } else { OutcomeV1::Conflict { leaf_index, group } })
    }

    /// Remembers an executed request. A full memory forgets the oldest id of the tenant that holds
    /// most, and raises its low-water time.
    pub fn remember(
        &mut self,
        tenant: KeyedId,
        request: &RequestKey,
        now_ms: u64,
        slot: Option<Slot>,
        leaf_index: u64,
    ) {
        if request.id.is_none() {
            return;
        }
        let content = request.content;
        let issued_at_ms = request.issued_at(now_ms);
        sometimes!(issued_at_ms < request.issued_at_ms, "a request from the future was decided");
        let record = Record { content, leaf_index, issued_at_ms, slot, group: None };
        if self.change(tenant, |memory| memory.insert(request.id, record)) {
            self.shares.add(tenant);
        }
        self.free_evicted(tenant);
        self.make_space(tenant);
    }

    /// Takes out the requests of some slots, with the low-water times under which they were kept.
    /// `own` is this partition.
    pub(crate) fn split_off(&mut self, is_moved: impl Fn(Slot) -> bool, own: GroupId) -> Self {
        let mut tenants = BTreeMap::new();
        for tenant in self.tenants.keys().copied().collect::<Vec<_>>() {
            let (low_water_ms, mut moved) = self.change(tenant, |memory| (memory.low_water_ms, memory.take(&is_moved)));
            for record in moved.values_mut() {
                record.group.get_or_insert(own);
                self.shares.remove(tenant);
            }
            if !moved.is_empty() || low_water_ms > self.low_water_ms {
                tenants.insert(tenant, TenantRequests::new(low_water_ms, moved));
            }
        }
        let mut part = Self::new(self.bounds);
        part.restore(self.low_water_ms, tenants);
        part
    }

    /// Adds requests from another partition. What may have been forgotten there is refused here
    /// too. Of two requests with one id the later one stays, and the other one conflicts with it.
    pub(crate) fn absorb(&mut self, part: Self) {
        self.low_water_ms = self.low_water_ms.max(part.low_water_ms);
        for (tenant, moved) in part.tenants {
            let added = self.change(tenant, |memory| {
                memory.low_water_ms = memory.low_water_ms.max(moved.low_water_ms);
                let before = memory.records.len();
                for (id, record) in moved.records {
                    if memory.records.get(&id).is_none_or(|own| own.issued_at_ms < record.issued_at_ms) {
                        memory.insert(id, record);
                    }
                }
                memory.records.len() - before
            });
            (0..added).for_each(|_| self.shares.add(tenant));
            self.make_space(tenant);
        }
    }

    /// Forgets requests until the memory is within its bound, after this tenant has added some.
    fn make_space(&mut self, tenant: KeyedId) {
        while self.shares.total() > self.bounds.entries_max {
            let giver = self.shares.giver(tenant);
            sometimes!(true, "a request was forgotten to make space");
            self.evict_oldest(giver, true);
        }
        always!(self.is_counted(tenant), "requests-and-ages-are-the-same", "tenant {tenant}");
    }

    /// Slot of each request of a tenant that is remembered.
    pub(crate) fn slots_of(&self, tenant: KeyedId) -> impl Iterator<Item = Slot> + '_ {
        self.tenants.get(&tenant).into_iter().flat_map(|memory| {
            let low_water_ms = memory.low_water_ms.max(self.low_water_ms);
            memory
                .records
                .values()
                .filter(move |record| record.issued_at_ms > low_water_ms)
                .filter_map(|record| record.slot)
        })
    }

    /// Number of requests remembered.
    pub(crate) fn len(&self) -> usize {
        self.shares.total()
    }

    /// Age up to which every tenant's request ids are recognised, in milliseconds. It shrinks under
    /// load.
    pub fn covered_ms(&self, now_ms: u64) -> u64 {
        let low_water_ms = self.tenants.values().map(|memory| memory.low_water_ms).max().unwrap_or(0);
        now_ms.saturating_sub(low_water_ms.max(self.low_water_ms))
    }

    /// Restores the memories of a snapshot.
    pub(crate) fn restore(&mut self, low_water_ms: u64, tenants: BTreeMap<KeyedId, TenantRequests>) {
        self.low_water_ms = low_water_ms;
        for (tenant, memory) in &tenants {
            self.by_oldest.extend(memory.oldest().map(|oldest_ms| (oldest_ms, *tenant)));
            memory.records.iter().for_each(|_| self.shares.add(*tenant));
        }
        self.tenants = tenants;
    }

    /// Changes a tenant's memory and keeps the index by age right.
    fn change<T>(&mut self, tenant: KeyedId, change: impl FnOnce(&mut TenantRequests) -> T) -> T {
        let memory = self.tenants.entry(tenant).or_default();
        let before = memory.oldest();
        let changed = change(memory);
        let after = memory.oldest();
        if before != after {
            before.map(|oldest_ms| self.by_oldest.remove(&(oldest_ms, tenant)));
            self.by_oldest.extend(after.map(|oldest_ms| (oldest_ms, tenant)));
        }
        changed
    }

    /// Frees records that do not exist for readers any more: first of this tenant, then of the one
    /// with the oldest.
    fn free_evicted(&mut self, tenant: KeyedId) {
        for _ in 0..FREED_PER_RECORD {
            let own = self.tenants.get(&tenant);
            let is_own = own.is_some_and(|own| own.oldest().is_some_and(|oldest_ms| oldest_ms <= own.low_water_ms));
            let Some((oldest_ms, oldest)) = self.by_oldest.first().copied() else { return };
            match is_own {
                true => self.evict_oldest(tenant, false),
                false if oldest_ms <= self.low_water_ms => self.evict_oldest(oldest, false),
                false => return,
            }
        }
    }

    fn evict_oldest(&mut self, tenant: KeyedId, makes_space: bool) {
        self.change(tenant, |memory| {
            if makes_space {
                memory.low_water_ms = memory.low_water_ms.max(memory.oldest().unwrap_or(0));
            }
            memory.evict_oldest();
        });
        self.shares.remove(tenant);
    }

    fn is_counted(&self, tenant: KeyedId) -> bool {
        let held = self.tenants.get(&tenant).map_or((0, 0), |memory| (memory.records.len(), memory.by_age.len()));
        held == (self.shares.of(tenant), held.0)
    }
}

#[cfg(test)]
mod tests;
