//! The request deduplication table, which makes retries idempotent. The table evicts old requests
//! to stay within a maximum age and size. For any request id, it can tell whether the id is old
//! enough that it may have been evicted.
//!
//! Each tenant has a *low-water mark*, a timestamp that only increases. A request id issued at or
//! before the mark is refused with `TooOld`, because the request may have been executed and then
//! evicted. A newer id is either in the table or has never been executed in this partition. As time
//! passes, every mark rises to at least the current time minus the maximum age. When the table is
//! full, it evicts the oldest id of the tenant with the most records ([`crate::share`]) and raises
//! that tenant's mark to the time of the evicted id. A tenant that floods the table therefore
//! affects only itself. To save memory, the table evicts in the same way as soon as it is a quarter
//! full, but then only ids that are at least [`RETAINED_MS`] old.
//!
//! A request id may contain the time at which it was issued. This timestamp comes from the client
//! and cannot be verified. It may be up to `REQUEST_SKEW_MAX_MS` ahead of log time. An id that is
//! further ahead is treated as issued at the log time of its decision. A client with an incorrect
//! clock therefore still gets decisions, and its retries are recognised for as long as the first
//! attempt is in the table. This rule also keeps a client's clock from raising a low-water mark far
//! into the future, which would make the table refuse new requests.
//!
//! An id without a timestamp is also treated as issued at the log time of its decision. These ids
//! come from agents, and many agents reuse an id for a different request in the next turn of a
//! conversation. To allow this, the table recognises the id only for as long as a client may retry
//! ([`UNDATED_TTL_MS`]). After that period, a request with the same id is treated as new.
//!
//! Lookups ignore records at or before the low-water mark, even if their memory has not been freed
//! yet.

use std::collections::{BTreeMap, BTreeSet};

use imbl::{OrdMap, OrdSet};

use nethical_protocol::ids::{GroupId, KeyedId, Slot};
use nethical_protocol::limits::{CLIENT_RETRY_MS_MAX, IDEMPOTENCY_WINDOW_MS};
use nethical_protocol::tables::Table;
use nethical_protocol::{always, probe, sometimes};

use crate::command::RequestKey;
use crate::outcome::OutcomeV1;
use crate::share::TenantShares;

/// Maximum number of expired records that are freed each time a record is added. It is greater than
/// one, so that a backlog shrinks.
const FREED_PER_RECORD: usize = 4;

/// How long an id is stored unless the table is full, in milliseconds. It is much longer than
/// [`CLIENT_RETRY_MS_MAX`], because an id from a client whose clock is behind appears older than it is.
/// Replicas must agree on this value, so a change needs a new cluster version.
pub const RETAINED_MS: u64 = 300_000;
const _: () = assert!(RETAINED_MS >= 5 * CLIENT_RETRY_MS_MAX);

/// How long a request id without a timestamp identifies the same request, in milliseconds.
pub const UNDATED_TTL_MS: u64 = CLIENT_RETRY_MS_MAX;

/// Bounds of a partition's deduplication table. They are part of the replicated state and must be
/// equal on all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DedupBounds {
    /// Maximum number of records. Each record takes about 150 bytes, including the indexes for
    /// looking it up by id and by age.
    pub entries_max: usize,
    /// Maximum age of a record, in milliseconds of log time.
    pub window_ms: u64,
}

impl Default for DedupBounds {
    fn default() -> Self {
        let entries_max = Table::RequestIds.capacity();
        Self { entries_max, window_ms: probe::knob("dedup.window-ms", IDEMPOTENCY_WINDOW_MS) }
    }
}

impl DedupBounds {
    /// Returns the bounds of the deduplication table for commands that place or lift holds. That
    /// table is separate, so decision requests cannot fill it.
    pub fn for_holds() -> Self {
        Self { entries_max: Table::HoldRequestIds.capacity(), ..Self::default() }
    }
}

/// One executed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Record {
    /// HMAC of the request's content.
    pub content: [u8; 8],
    /// Index of the audit leaf that records the request.
    pub leaf_index: u64,
    /// Time at which the request was issued, in milliseconds since the Unix epoch.
    pub issued_at_ms: u64,
    /// The agent's hash slot. If the slot is handed off to another partition, this record moves
    /// with it. It is `None` if the record is for a settled or expired reservation. Those records
    /// never move, because a reservation id is a position in this partition's audit log.
    pub slot: Option<Slot>,
    /// The partition whose audit log contains the leaf at `leaf_index`. It is set only if this
    /// record has since moved to another partition.
    pub group: Option<GroupId>,
}

/// Executed requests of one tenant.
#[derive(Debug, Clone, Default)]
pub(crate) struct TenantRequests {
    /// Issue time of the most recent request that was evicted because the table was full.
    pub(crate) low_water_ms: u64,
    pub(crate) records: OrdMap<KeyedId, Record>,
    /// Index of `records` by age.
    by_age: OrdSet<(u64, KeyedId)>,
}

impl TenantRequests {
    /// Rebuilds a tenant's table from the records in a snapshot.
    pub(crate) fn new(low_water_ms: u64, records: OrdMap<KeyedId, Record>) -> Self {
        // A set is built in bulk from sorted entries, which is faster than inserting them one at a time.
        let mut by_age: Vec<(u64, KeyedId)> = records.iter().map(|(id, record)| (record.issued_at_ms, *id)).collect();
        by_age.sort_unstable();
        Self { low_water_ms, records, by_age: by_age.into_iter().collect() }
    }

    fn oldest_ms(&self) -> Option<u64> {
        self.by_age.get_min().map(|(issued_at_ms, _)| *issued_at_ms)
    }

    /// Adds or replaces a record. Returns `true` if the id was not in the table.
    fn insert(&mut self, id: KeyedId, record: Record) -> bool {
        self.by_age.insert((record.issued_at_ms, id));
        let old = self.records.insert(id, record);
        if let Some(old) = old.filter(|old| old.issued_at_ms != record.issued_at_ms) {
            self.by_age.remove(&(old.issued_at_ms, id));
        }
        old.is_none()
    }

    /// Removes and returns the records of the hash slots for which `is_moved` returns `true`.
    fn take(&mut self, is_moved: impl Fn(Slot) -> bool) -> OrdMap<KeyedId, Record> {
        let moved = self.records.iter().filter(|(_, record)| record.slot.is_some_and(&is_moved));
        let moved: OrdMap<KeyedId, Record> = moved.map(|(id, record)| (*id, *record)).collect();
        for (id, record) in &moved {
            self.records.remove(id);
            self.by_age.remove(&(record.issued_at_ms, *id));
        }
        moved
    }

    fn evict_oldest(&mut self) {
        if let Some((_, id)) = self.by_age.remove_min() {
            self.records.remove(&id);
        }
    }
}

/// The deduplication table of one partition, which stores recently executed requests.
#[derive(Debug, Clone, Default)]
pub struct Dedup {
    pub(crate) bounds: DedupBounds,
    /// The low-water mark that applies to all tenants, based only on the maximum age of a record.
    pub(crate) low_water_ms: u64,
    pub(crate) tenants: BTreeMap<KeyedId, TenantRequests>,
    /// Index of `tenants` by their oldest record.
    by_oldest: BTreeSet<(u64, KeyedId)>,
    /// Number of records per tenant, derived from `tenants`.
    shares: TenantShares,
}

impl Dedup {
    /// Creates an empty table.
    pub fn new(bounds: DedupBounds) -> Self {
        Self { bounds, ..Self::default() }
    }

    /// Raises the common low-water mark to `now_ms` minus the maximum age of a record.
    pub fn advance(&mut self, now_ms: u64) {
        self.low_water_ms = self.low_water_ms.max(now_ms.saturating_sub(self.bounds.window_ms));
    }

    /// Returns the outcome for a request that must not be executed: a duplicate, a conflict or
    /// `TooOld`. Returns `None` if the request may be executed.
    pub fn check(&self, tenant: KeyedId, request: &RequestKey, now_ms: u64) -> Option<OutcomeV1> {
        if request.id.is_none() {
            return None;
        }
        let requests = self.tenants.get(&tenant);
        let low_water_ms = requests.map_or(0, |requests| requests.low_water_ms).max(self.low_water_ms);
        if request.issued_at(now_ms) <= low_water_ms {
            sometimes!(true, "a request whose id may have been evicted was refused");
            return Some(OutcomeV1::TooOld { low_water_ms });
        }

        // Agents reuse ids without a timestamp, so such an id matches only during the retry period.
        let since_ms = if request.is_undated() { now_ms.saturating_sub(UNDATED_TTL_MS) } else { 0 };
        let after_ms = low_water_ms.max(since_ms);
        let is_live = |record: &&Record| record.issued_at_ms > after_ms && !probe::planted("no-dedupe");
        let record = requests?.records.get(&request.id).filter(is_live)?;

        let leaf_index = record.leaf_index;
        let group = record.group;
        let is_same_content = record.content == request.content;
        sometimes!(is_same_content, "a duplicate request was detected during apply");
        sometimes!(is_same_content && group.is_some(), "a duplicate request was detected after a handoff");
        sometimes!(!is_same_content, "a request id was reused with different content");
        Some(if is_same_content {
            OutcomeV1::Duplicate { leaf_index, group }
        } else {
            OutcomeV1::Conflict { leaf_index, group }
        })
    }

    /// Records an executed request. If the table is full, this evicts the oldest id of the tenant
    /// with the most records and raises that tenant's low-water mark.
    pub fn record(&mut self, tenant: KeyedId, request: &RequestKey, now_ms: u64, slot: Option<Slot>, leaf_index: u64) {
        if request.id.is_none() {
            return;
        }
        let content = request.content;
        let issued_at_ms = request.issued_at(now_ms);
        sometimes!(issued_at_ms < request.issued_at_ms, "a request with a future timestamp was decided");
        let record = Record { content, leaf_index, issued_at_ms, slot, group: None };
        if self.update_tenant(tenant, |requests| requests.insert(request.id, record)) {
            self.shares.add(tenant);
        }
        self.free_evicted(tenant);
        self.trim(tenant, now_ms);
        self.make_space(tenant);
    }

    /// Moves the records of the selected hash slots into a new table, which inherits the low-water
    /// marks. `source_group` is the id of this partition.
    pub(crate) fn split_off(&mut self, is_moved: impl Fn(Slot) -> bool, source_group: GroupId) -> Self {
        let mut tenants = BTreeMap::new();
        for tenant in self.tenants.keys().copied().collect::<Vec<_>>() {
            let (low_water_ms, mut moved) =
                self.update_tenant(tenant, |requests| (requests.low_water_ms, requests.take(&is_moved)));
            for (_, record) in &mut moved {
                record.group.get_or_insert(source_group);
                self.shares.remove(tenant);
            }
            // A tenant's own mark must move even without records, so that its evicted ids stay
            // refused.
            if !moved.is_empty() || low_water_ms > self.low_water_ms {
                tenants.insert(tenant, TenantRequests::new(low_water_ms, moved));
            }
        }
        let mut part = Self::new(self.bounds);
        part.restore(self.low_water_ms, tenants);
        part
    }

    /// Merges in the records from another partition. The low-water marks are merged too, so
    /// requests that the other partition may have evicted are also refused here. If both tables
    /// contain the same id, the later record is kept, and a retry of the earlier request yields a
    /// conflict.
    pub(crate) fn absorb(&mut self, part: Self) {
        self.low_water_ms = self.low_water_ms.max(part.low_water_ms);
        for (tenant, moved) in part.tenants {
            let added = self.update_tenant(tenant, |requests| {
                requests.low_water_ms = requests.low_water_ms.max(moved.low_water_ms);
                let before = requests.records.len();
                for (id, record) in moved.records {
                    if requests.records.get(&id).is_none_or(|existing| existing.issued_at_ms < record.issued_at_ms) {
                        requests.insert(id, record);
                    }
                }
                requests.records.len() - before
            });
            (0..added).for_each(|_| self.shares.add(tenant));
            self.make_space(tenant);
        }
    }

    /// Evicts records until the table is within its size bound. `tenant` is the tenant that has
    /// just added records.
    fn make_space(&mut self, tenant: KeyedId) {
        while self.shares.total() > self.bounds.entries_max {
            let victim = self.shares.eviction_victim(tenant);
            sometimes!(true, "a request id was evicted from the deduplication table");
            self.evict_oldest(victim, true);
        }
        always!(self.indexes_agree(tenant), "dedup-indexes-agree", "tenant {tenant}");
    }

    /// Evicts a few old records if the table is more than a quarter full. `tenant` is the tenant that
    /// has just added a record.
    fn trim(&mut self, tenant: KeyedId, now_ms: u64) {
        let excess = self.shares.total().saturating_sub(self.bounds.entries_max / 4);
        for _ in 0..excess.min(FREED_PER_RECORD) {
            let victim = self.shares.eviction_victim(tenant);
            let oldest_ms = self.tenants.get(&victim).and_then(TenantRequests::oldest_ms);
            if oldest_ms.is_none_or(|oldest_ms| now_ms.saturating_sub(oldest_ms) < RETAINED_MS) {
                return;
            }
            self.evict_oldest(victim, true);
        }
    }

    /// Iterates over a tenant's unexpired records, and yields the hash slot of each.
    pub(crate) fn slots_of_tenant(&self, tenant: KeyedId) -> impl Iterator<Item = Slot> + '_ {
        self.tenants.get(&tenant).into_iter().flat_map(|requests| {
            let low_water_ms = requests.low_water_ms.max(self.low_water_ms);
            requests
                .records
                .values()
                .filter(move |record| record.issued_at_ms > low_water_ms)
                .filter_map(|record| record.slot)
        })
    }

    /// Returns the number of records of each tenant.
    pub(crate) fn shares(&self) -> &TenantShares {
        &self.shares
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.shares.total()
    }

    /// Returns the length of the recent period for which no tenant's request ids have been evicted,
    /// in milliseconds. The period gets shorter under load.
    pub fn covered_ms(&self, now_ms: u64) -> u64 {
        let low_water_ms = self.tenants.values().map(|requests| requests.low_water_ms).max().unwrap_or(0);
        now_ms.saturating_sub(low_water_ms.max(self.low_water_ms))
    }

    /// Restores the per-tenant tables from a snapshot.
    pub(crate) fn restore(&mut self, low_water_ms: u64, tenants: BTreeMap<KeyedId, TenantRequests>) {
        self.low_water_ms = low_water_ms;
        for (tenant, requests) in &tenants {
            self.by_oldest.extend(requests.oldest_ms().map(|oldest_ms| (oldest_ms, *tenant)));
            requests.records.iter().for_each(|_| self.shares.add(*tenant));
        }
        self.tenants = tenants;
    }

    /// Applies `update` to a tenant's table and updates the `by_oldest` index accordingly.
    fn update_tenant<T>(&mut self, tenant: KeyedId, update: impl FnOnce(&mut TenantRequests) -> T) -> T {
        let requests = self.tenants.entry(tenant).or_default();
        let before = requests.oldest_ms();
        let result = update(requests);
        let after = requests.oldest_ms();
        if before != after {
            if let Some(oldest_ms) = before {
                self.by_oldest.remove(&(oldest_ms, tenant));
            }
            self.by_oldest.extend(after.map(|oldest_ms| (oldest_ms, tenant)));
        }
        result
    }

    /// Frees a few records that a low-water mark has already made obsolete. This tenant's records
    /// are freed first, followed by the oldest records of any tenant.
    fn free_evicted(&mut self, tenant: KeyedId) {
        for _ in 0..FREED_PER_RECORD {
            let requests = self.tenants.get(&tenant);
            let has_obsolete = requests.is_some_and(|requests| {
                requests.oldest_ms().is_some_and(|oldest_ms| oldest_ms <= requests.low_water_ms)
            });
            let Some((oldest_ms, oldest_tenant)) = self.by_oldest.first().copied() else { return };
            if has_obsolete {
                self.evict_oldest(tenant, false);
            } else if oldest_ms <= self.low_water_ms {
                self.evict_oldest(oldest_tenant, false);
            } else {
                return;
            }
        }
    }

    /// Removes a tenant's oldest record. Unless the record is already obsolete, the caller must set
    /// `raises_low_water`, so that a retry of its request is refused instead of executed again.
    fn evict_oldest(&mut self, tenant: KeyedId, raises_low_water: bool) {
        self.update_tenant(tenant, |requests| {
            if raises_low_water {
                requests.low_water_ms = requests.low_water_ms.max(requests.oldest_ms().unwrap_or(0));
            }
            requests.evict_oldest();
        });
        self.shares.remove(tenant);
    }

    /// Returns `true` if a tenant's records, its age index and its permits have the same count.
    fn indexes_agree(&self, tenant: KeyedId) -> bool {
        let (record_count, indexed_count) =
            self.tenants.get(&tenant).map_or((0, 0), |requests| (requests.records.len(), requests.by_age.len()));
        record_count == self.shares.permits_of(tenant) && record_count == indexed_count
    }
}

#[cfg(test)]
mod tests;
