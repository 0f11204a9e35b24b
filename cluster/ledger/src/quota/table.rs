//! The active limits, indexed by tenant so that a decision does not have to read the limits of
//! other tenants.

use std::collections::BTreeMap;

use nethical_protocol::control::{LimitKind, LimitUpdate, Placement};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};

use super::BucketKey;
use super::bucket::Meter;
use super::calendar::Window;
use crate::command::LeaseKey;

/// An active limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    /// The definition of the limit, as received from the control group.
    pub definition: LimitUpdate,
    /// The control revision at which the limit's counters started counting.
    pub created_rev: ControlRevision,
    /// The control revision that last changed the limit's cap, rate or window. A rate limit or
    /// rolling window does not refund units that were reserved before that change.
    pub changed_rev: ControlRevision,
    /// The limit's parameters and counter arithmetic. For a calendar budget, this value does not
    /// contain the current window, which depends on the time.
    meter: Meter,
    /// Whether the limit counts agents in several partitions. If so, each partition spends a lease
    /// of the limit.
    pub is_leased: bool,
}

impl Limit {
    /// Returns the limit's meter. For a calendar budget, the meter has the window that contains
    /// `now_ns`.
    pub fn meter(&self, now_ns: u64) -> Meter {
        match (self.meter, self.definition.kind) {
            (Meter::Budget { cap, .. }, LimitKind::Calendar { window, .. }) => {
                Meter::Budget { cap, window: Window::of_calendar(window, &self.definition.offsets, now_ns) }
            }
            (meter, _) => meter,
        }
    }

    /// Returns the limit's kind and cap, without the cost of finding a calendar budget's window.
    pub(crate) fn meter_without_window(&self) -> Meter {
        self.meter
    }

    /// Returns a meter for the part of the limit that an action may use. A critical action may use
    /// the full cap, and other actions may use the cap minus the reserve for critical actions.
    pub fn usable_meter(&self, is_critical: bool, now_ns: u64) -> Meter {
        self.meter(now_ns).minus_reserve(self.critical_reserve(is_critical))
    }

    /// Returns the units that the action may not use because they are set aside for critical
    /// actions.
    pub fn critical_reserve(&self, is_critical: bool) -> u64 {
        if is_critical { 0 } else { self.definition.reserve }
    }

    /// Returns the key of the lease that a counter is charged to at `now_ns`, or `None` if the
    /// limit is not shared and this partition stores the exact counter.
    pub fn lease_at(&self, key: BucketKey, now_ns: u64) -> Option<LeaseKey> {
        self.is_leased.then(|| LeaseKey::for_counter(key, self.meter(now_ns).lease_window_ns(now_ns)))
    }
}

/// All limits of this partition's tenants. The control group allows at most `LIMITS_PER_TENANT_MAX`
/// limits per tenant.
#[derive(Debug, Clone, Default)]
pub struct LimitTable {
    /// The limits of each tenant, sorted by limit number.
    by_tenant: BTreeMap<KeyedId, Vec<Limit>>,
    /// The tenant of each limit. Derived from `by_tenant`.
    tenant_of: BTreeMap<LimitNumber, KeyedId>,
}

impl LimitTable {
    /// Adds a limit, or replaces the limit with the same number. `placement` specifies whether the
    /// tenant's agents are in one partition or spread over several.
    ///
    /// A replaced limit keeps its counters, if [`LimitUpdate::shares_counters_with`] returns
    /// `true`.
    pub fn set(&mut self, definition: LimitUpdate, revision: ControlRevision, placement: Placement) {
        let old = self.remove(definition.number).filter(|old| old.definition.shares_counters_with(&definition));
        let changed_rev =
            old.as_ref().filter(|old| old.definition.kind == definition.kind).map_or(revision, |old| old.changed_rev);
        self.restore(definition, old.map_or(revision, |old| old.created_rev), changed_rev, placement);
    }

    /// Inserts a limit with the given `created_rev` and `changed_rev` revisions.
    pub(crate) fn restore(
        &mut self,
        definition: LimitUpdate,
        created_rev: ControlRevision,
        changed_rev: ControlRevision,
        placement: Placement,
    ) {
        let is_leased = definition.is_leased(placement);
        let meter =
            if is_leased { Meter::for_shared_limit(&definition.kind) } else { Meter::from_kind(&definition.kind) };
        self.tenant_of.insert(definition.number, definition.tenant);
        let limits = self.by_tenant.entry(definition.tenant).or_default();
        let index = limits.partition_point(|limit| limit.definition.number < definition.number);
        limits.insert(index, Limit { definition, created_rev, changed_rev, meter, is_leased });
    }

    /// Removes a limit. Its counters become unreachable, and a later sweep deletes them.
    pub fn remove(&mut self, number: LimitNumber) -> Option<Limit> {
        let tenant = self.tenant_of.remove(&number)?;
        let limits = self.by_tenant.get_mut(&tenant)?;
        let index = limits.binary_search_by_key(&number, |limit| limit.definition.number).ok()?;
        let removed = limits.remove(index);
        if limits.is_empty() {
            self.by_tenant.remove(&tenant);
        }
        Some(removed)
    }

    /// Iterates over the limits that apply to a tenant's actions: first the tenant's own limits in
    /// order of their numbers, then the cluster-wide limits.
    pub fn applicable_to(&self, tenant: KeyedId) -> impl Iterator<Item = &Limit> {
        let cluster_wide = if tenant.is_none() { &[] } else { self.of_tenant(KeyedId::NONE) };
        self.of_tenant(tenant).iter().chain(cluster_wide)
    }

    /// Returns the limits of a tenant, sorted by limit number.
    pub fn of_tenant(&self, tenant: KeyedId) -> &[Limit] {
        self.by_tenant.get(&tenant).map_or(&[], Vec::as_slice)
    }

    /// Returns the limit with this number.
    pub fn get(&self, number: LimitNumber) -> Option<&Limit> {
        let limits = self.of_tenant(*self.tenant_of.get(&number)?);
        limits.binary_search_by_key(&number, |limit| limit.definition.number).ok().map(|index| &limits[index])
    }

    /// Returns the limit with this number, unless it was removed or its counters were reset after
    /// the revision `created_rev`.
    pub fn get_version(&self, number: LimitNumber, created_rev: ControlRevision) -> Option<&Limit> {
        self.get(number).filter(|limit| limit.created_rev == created_rev)
    }

    /// Iterates over all limits, ordered by tenant and limit number.
    pub fn iter(&self) -> impl Iterator<Item = &Limit> {
        self.by_tenant.values().flatten()
    }

    /// Returns the number of limits.
    pub(crate) fn len(&self) -> usize {
        self.tenant_of.len()
    }
}
