//! Limits in force, by tenant. A decision reads only the limits of its own tenant.

use std::collections::BTreeMap;
use std::mem::discriminant;

use nethical_protocol::control::{LimitFact, LimitKind, Placement};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};

use super::BucketKey;
use super::bucket::Meter;
use super::calendar::Window;
use crate::command::LeaseKey;

/// A limit in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    /// The limit as the control group set it.
    pub fact: LimitFact,
    /// Control revision from which its counters count.
    pub born: ControlRevision,
    /// Control revision that last changed its amounts. Units held under earlier amounts are not
    /// returned.
    pub changed: ControlRevision,
    /// Arithmetic of the limit, without the window of people's calendar.
    meter: Meter,
    /// True if it counts agents of several partitions. Each partition then spends a share.
    pub is_leased: bool,
}

impl Limit {
    /// Arithmetic of the limit at this time.
    pub fn meter(&self, now_ns: u64) -> Meter {
        match (self.meter, self.fact.kind) {
            (Meter::Budget { cap, .. }, LimitKind::Calendar { window, .. }) => {
                Meter::Budget { cap, window: Window::of_calendar(window, &self.fact.offsets, now_ns) }
            }
            (meter, _) => meter,
        }
    }

    /// The part of the limit that an action may fill: everything, or everything except the reserve
    /// for critical actions.
    pub fn open_to(&self, is_critical: bool, now_ns: u64) -> Meter {
        self.meter(now_ns).keeping(self.critical_reserve(is_critical))
    }

    /// Units that the action may not use, because they are reserved for critical actions.
    pub fn critical_reserve(&self, is_critical: bool) -> u64 {
        if is_critical { 0 } else { self.fact.reserve }
    }

    /// The lease for a counter's spending. `None` if this group keeps the exact counter.
    pub fn lease_at(&self, key: BucketKey, now_ns: u64) -> Option<LeaseKey> {
        self.is_leased.then(|| LeaseKey::of(key, self.meter(now_ns).lease_window(now_ns)))
    }
}

/// All limits of this group's tenants. The control group allows at most `LIMITS_PER_TENANT_MAX` per
/// tenant.
#[derive(Debug, Clone, Default)]
pub struct LimitTable {
    /// Limits of each tenant, by number.
    by_tenant: BTreeMap<KeyedId, Vec<Limit>>,
    /// Index built from `by_tenant`.
    tenant_of: BTreeMap<LimitNumber, KeyedId>,
}

impl LimitTable {
    /// Sets a limit. Replaces a limit of the same number and keeps its counters, unless the old one
    /// counted something else (another tenant, unit or kind). `placement` is the tenant's.
    pub fn set(&mut self, fact: LimitFact, revision: ControlRevision, placement: Placement) {
        let old = self.remove(fact.number).filter(|old| counts_alike(&old.fact, &fact));
        let changed = old.as_ref().filter(|old| old.fact.kind == fact.kind).map_or(revision, |old| old.changed);
        self.restore(fact, old.map_or(revision, |old| old.born), changed, placement);
    }

    /// Restores a limit with its revisions.
    pub(crate) fn restore(
        &mut self,
        fact: LimitFact,
        born: ControlRevision,
        changed: ControlRevision,
        placement: Placement,
    ) {
        let is_leased = fact.is_leased(placement);
        let meter = if is_leased { Meter::leased(&fact.kind) } else { Meter::of(&fact.kind) };
        self.tenant_of.insert(fact.number, fact.tenant);
        let limits = self.by_tenant.entry(fact.tenant).or_default();
        let at = limits.partition_point(|limit| limit.fact.number < fact.number);
        limits.insert(at, Limit { fact, born, changed, meter, is_leased });
    }

    /// Removes a limit. Its counters can no longer be found and are swept later.
    pub fn remove(&mut self, number: LimitNumber) -> Option<Limit> {
        let tenant = self.tenant_of.remove(&number)?;
        let limits = self.by_tenant.get_mut(&tenant)?;
        let at = limits.binary_search_by_key(&number, |limit| limit.fact.number).ok()?;
        let removed = limits.remove(at);
        if limits.is_empty() {
            self.by_tenant.remove(&tenant);
        }
        Some(removed)
    }

    /// Limits for a tenant's actions: the tenant's own by number, then those for all tenants.
    pub fn binding(&self, tenant: KeyedId) -> impl Iterator<Item = &Limit> {
        let cluster_wide = if tenant.is_none() { &[] } else { self.of(KeyedId::NONE) };
        self.of(tenant).iter().chain(cluster_wide)
    }

    /// Limits of a tenant, by number.
    pub fn of(&self, tenant: KeyedId) -> &[Limit] {
        self.by_tenant.get(&tenant).map_or(&[], Vec::as_slice)
    }

    /// Returns one limit.
    pub fn get(&self, number: LimitNumber) -> Option<&Limit> {
        let limits = self.of(*self.tenant_of.get(&number)?);
        limits.binary_search_by_key(&number, |limit| limit.fact.number).ok().map(|at| &limits[at])
    }

    /// Returns a limit, unless it was removed or started counting again since `born`.
    pub fn version(&self, number: LimitNumber, born: ControlRevision) -> Option<&Limit> {
        self.get(number).filter(|limit| limit.born == born)
    }

    /// All limits, by tenant and number.
    pub fn iter(&self) -> impl Iterator<Item = &Limit> {
        self.by_tenant.values().flatten()
    }

    /// Number of limits.
    pub(crate) fn len(&self) -> usize {
        self.tenant_of.len()
    }
}

fn counts_alike(old: &LimitFact, new: &LimitFact) -> bool {
    old.tenant == new.tenant && old.unit == new.unit && discriminant(&old.kind) == discriminant(&new.kind)
}
