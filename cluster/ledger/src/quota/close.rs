//! Closing idle leases of non-refilling limits, so that only counters in use need a lease.
//!
//! A limit with a key such as `user` has very many counters, and few of them are in use at any time.
//! An idle lease is therefore closed, and its spending is added to an ordinary counter at the parent.
//! The parent never lets that counter plus the open leases exceed the cap.
//!
//! ```text
//! child:  Close   ends the lease's lifetime, and keeps its final totals in `CountersV1::closed`
//! parent: Merge   adds the totals to the counter, and removes the child's account
//! child:  Forget  removes the totals, and the lease too unless it is in use again
//! ```
//!
//! - A lifetime is identified by its start time, and the parent never uses a start time twice for one
//!   lease. Merging removes the lifetime's account, so repeated totals are not counted again.
//! - A child never accepts a grant for a lifetime that it has closed. It may also close a lifetime
//!   whose grant it has never received, which frees the units of that grant.
//! - Every lease request contains the closed totals, so the parent merges them before it starts the
//!   next lifetime. An action never has to wait for the three steps.
//! - A refund or credit may concern spending that is already in the parent's counter. The child
//!   cannot spend those units, and reports them in `CountersV1::credited` instead.

use std::cmp::Ordering;

use nethical_protocol::tables::Table;
use nethical_protocol::{probe, sometimes};

use super::Quota;
use super::bucket::{Bucket, CLOCK_SKEW_NS, Meter};
use super::lease::{GrantResult, LeaseAccount, LeaseShare, Leases, ParentUsage};
use super::refill::counter_of;
use super::table::Limit;
use crate::command::{CountersV1, LeaseDemandV1, LeaseKey, LifetimeTotalsV1};

/// Time without use after which a lease is closed, in milliseconds.
const IDLE_MS: u64 = 120_000;
/// Minimum age and idle time of a lease that is closed. It exceeds the time for which a child waits for a
/// grant, so that closing one lease does not make the child reject the grants for others as late.
pub(super) const IDLE_NS_MIN: u64 = 3_000_000_000;
/// Leases are closed early if they take more than their fair share of this fraction of the table.
const UNCROWDED_DIVISOR: usize = 4;
/// A grant that has not been acknowledged after this many idle times is presumed lost.
const LOST_GRANT_IDLE_TIMES: u64 = 2;
/// How long after the end of a budget's window the parent keeps that window's counter and still grants
/// from it, for children whose clocks are behind.
pub(super) const WINDOW_GRACE_NS: u64 = 4 * CLOCK_SKEW_NS;

fn idle_ns() -> u64 {
    (probe::knob("lease.idle-ms", IDLE_MS) * 1_000_000).max(IDLE_NS_MIN)
}

/// What a parent has granted to a child in the current lifetime of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct GrantedLifetimeV1 {
    /// Start of the lifetime, in the parent's log time.
    pub start_ns: u64,
    /// Total units granted.
    pub granted: u64,
}

impl GrantedLifetimeV1 {
    /// Returns `true` if a child with these counters has not received all of the grant. It cannot return
    /// units of which it does not know, so a recall must close the lifetime to free them.
    pub fn is_missing_from(&self, child: &CountersV1) -> bool {
        if child.lifetime_start_ns == self.start_ns {
            return child.granted < self.granted;
        }
        child.lifetime_start_ns == 0 && child.closed.is_none_or(|closed| closed.start_ns != self.start_ns)
    }
}

impl Limit {
    /// Returns the start of the budget window that contains `at_ns`, or 0 for other limits.
    fn lease_window_at(&self, at_ns: u64) -> u64 {
        self.meter(at_ns).lease_window_ns(at_ns)
    }
}

impl LeaseShare {
    fn last_used_ns(&self) -> u64 {
        self.recent_use.at_ns.max(self.counters.spent_at_ns).max(self.parent_usage.at_ns)
    }

    /// Returns `true` if the child has spent or credited units without a lifetime in which to report them.
    pub(crate) fn needs_lifetime(&self, now_ns: u64) -> bool {
        let has_totals = self.counters.spent > 0 || self.counters.credited > 0;
        self.counters.lifetime_start_ns == 0 && has_totals && self.last_used_ns().saturating_add(IDLE_NS_MIN) <= now_ns
    }

    /// Returns `true` if nothing prevents closing the lease of a non-refilling limit.
    fn is_closable(&self, lease: &LeaseKey, meter: Meter, now_ns: u64) -> bool {
        let since_ns = self.last_used_ns().max(self.counters.lifetime_start_ns).max(lease.window_ns);
        let has_live_reservations = meter.counts_reservations() && self.counters.spent > 0;
        since_ns.saturating_add(IDLE_NS_MIN) <= now_ns && !has_live_reservations && !self.needs_lifetime(now_ns)
    }

    /// Returns `true` if the counter is at least 80 % used. Dry runs and limits in shadow or soft mode do
    /// not wait for the parent, so they can report an exhausted counter only while its lease is open.
    fn is_nearly_exhausted(&self, meter: Meter, now_ns: u64) -> bool {
        !meter.counts_reservations() && self.total_used(meter, now_ns) * 5 >= u128::from(meter.cap()) * 4
    }

    /// Closes a lifetime that this child does not hold. Its totals are zero unless the child has closed it
    /// before, in which case they are either still stored here or already merged.
    pub(super) fn reject_lifetime(&mut self, start_ns: u64) {
        let is_newest = self.counters.closed.is_none_or(|closed| closed.start_ns < start_ns);
        if self.counters.lifetime_start_ns == 0 && is_newest {
            self.counters.closed = Some(LifetimeTotalsV1 { start_ns, spent: 0, credited: 0 });
        }
    }
}

impl Leases {
    /// Applies the `Close` step for one lifetime of a lease, or for a lease without a lifetime if `start_ns`
    /// is 0. Returns the totals that the parent has yet to merge.
    pub(crate) fn close(
        &mut self,
        lease: &LeaseKey,
        start_ns: u64,
        meter: Meter,
        now_ns: u64,
    ) -> Option<LifetimeTotalsV1> {
        let mut share = self.share(lease);
        let counters = share.counters;
        let is_closable = share.is_closable(lease, meter, now_ns);
        if start_ns == 0 {
            if is_closable && counters.lifetime_start_ns == 0 && counters.closed.is_none() {
                self.shares.remove(lease);
            }
            return counters.closed;
        }

        if start_ns == counters.lifetime_start_ns && is_closable {
            sometimes!(true, "an idle lease was closed");
            let used = meter.units(share.total_used(meter, now_ns));
            share.parent_usage = ParentUsage { used, spent: 0, ..share.parent_usage };
            share.counters = CountersV1 { closed: Some(counters.totals()), ..CountersV1::default() };
        } else if counters.lifetime_start_ns == 0 && start_ns.saturating_add(IDLE_NS_MIN) <= now_ns {
            sometimes!(true, "a lease was closed although its grant had not arrived");
            share.reject_lifetime(start_ns);
        } else {
            return None;
        }
        self.discarded_lifetime_ns = self.discarded_lifetime_ns.max(start_ns);
        self.shares.insert(*lease, share);
        share.counters.closed
    }

    /// Applies the `Forget` step for a lifetime that the parent has merged.
    pub(crate) fn forget(&mut self, lease: &LeaseKey, start_ns: u64, meter: Meter, now_ns: u64) {
        let Some(share) = self.shares.get_mut(lease) else { return };
        if share.counters.closed.take_if(|closed| closed.start_ns == start_ns).is_some() {
            self.close(lease, 0, meter, now_ns);
        }
    }

    /// Iterates over the accounts whose child may never have received the grant, each as its lease and
    /// its child. Such a child does not close the lease by itself.
    pub(crate) fn lost_grants(&self, now_ns: u64) -> impl Iterator<Item = (LeaseKey, u32)> {
        let started_by_ns = now_ns.saturating_sub(LOST_GRANT_IDLE_TIMES * idle_ns());
        self.accounts.iter().filter_map(move |((lease, child), account)| {
            let is_lost = !account.is_acknowledged && (1..=started_by_ns).contains(&account.lifetime_start_ns);
            is_lost.then_some((*lease, *child))
        })
    }

    /// Returns the net spending in a child's report that the parent's counter does not contain yet.
    pub(crate) fn unmerged_spending(&self, lease: &LeaseKey, child: u32, reported: &CountersV1) -> i128 {
        let account = self.accounts.get(&(*lease, child));
        let mut unmerged = 0;
        for totals in reported.closed.into_iter().chain([reported.totals()]) {
            let credited = match account {
                Some(account) if account.lifetime_start_ns == totals.start_ns => {
                    totals.credited.saturating_sub(account.credited)
                }
                _ if (1..=self.merged_lifetime_ns).contains(&totals.start_ns) => continue,
                _ => totals.credited,
            };
            unmerged += i128::from(totals.spent) - i128::from(credited);
        }
        unmerged
    }
}

impl Quota {
    /// Returns the leases that this child should close, least recently used first, each with the start of
    /// its lifetime. `is_reserved` reports whether a reservation is open on a lease's counter.
    pub(crate) fn idle_leases(&self, is_reserved: impl Fn(&LeaseKey) -> bool, now_ns: u64) -> Vec<(LeaseKey, u64)> {
        let uncrowded = Table::Leases.capacity() / UNCROWDED_DIVISOR;
        let idle_since_ns = now_ns.saturating_sub(idle_ns());
        let tenants = self.leases.shares.tenants();

        let mut candidates = Vec::new();
        for (lease, share) in self.leases.shares.iter() {
            let is_idle = share.last_used_ns() <= idle_since_ns;
            let is_closed = share.counters.closed.is_some();
            if !is_idle && !is_closed && tenants.admits(lease.tenant, uncrowded) {
                continue;
            }
            let Some(limit) = self.limits.get_version(lease.limit, lease.created_rev) else { continue };
            let meter = limit.meter_without_window();
            if meter.is_refilling() || !(is_closed || share.is_closable(lease, meter, now_ns)) {
                continue;
            }
            let is_due = is_closed || (is_idle && !share.is_nearly_exhausted(meter, now_ns));
            if is_due || !tenants.admits(lease.tenant, uncrowded) {
                candidates.push((share.last_used_ns(), lease, share.counters.lifetime_start_ns, is_due));
            }
        }
        if candidates.is_empty() {
            return Vec::new();
        }

        candidates.sort_by_key(|(last_used_ns, _, _, is_due)| (!is_due, *last_used_ns));
        let mut remaining = tenants.clone();
        let mut idle = Vec::new();
        for (_, lease, start_ns, is_due) in candidates {
            if (is_due || !remaining.admits(lease.tenant, uncrowded)) && !is_reserved(lease) {
                sometimes!(!is_due, "a lease was closed early to make room");
                remaining.remove(lease.tenant);
                idle.push((*lease, start_ns));
            }
        }
        idle
    }

    /// Handles a lease request for a non-refilling limit. This runs in the parent partition. It updates the
    /// counter with the child's report, then grants units from what the counter leaves of `cap`.
    ///
    /// Returns `None` if this partition has no room for another account.
    pub(crate) fn grant_non_refilling(&mut self, cap: u64, demand: &LeaseDemandV1, now_ns: u64) -> Option<GrantResult> {
        let LeaseDemandV1 { lease, child, counters: reported, .. } = demand;
        if let Some(closed) = &reported.closed {
            self.merge_lifetime(lease, *child, closed, now_ns);
        }
        if let Some(account) = self.leases.accounts.get_mut(&(*lease, *child))
            && account.lifetime_start_ns == reported.lifetime_start_ns
            && account.credited < reported.credited
        {
            let credit = reported.credited - account.credited;
            account.credited = reported.credited;
            self.add_closed_spending(lease, -i128::from(credit), now_ns);
        }

        let closed = self.closed_spending(lease, now_ns);
        let cap = closed.map_or(0, |closed| cap.saturating_sub(closed));
        let closed = closed.unwrap_or(0);
        let result = self.leases.grant(demand, cap, now_ns)?;
        Some(GrantResult { used: result.used.saturating_add(closed), closed, ..result })
    }

    /// Applies the `Merge` step for one lifetime. Returns `false` if the child must try again,
    /// because this partition does not know the limit or its window yet.
    pub(crate) fn merge_lifetime(
        &mut self,
        lease: &LeaseKey,
        child: u32,
        totals: &LifetimeTotalsV1,
        now_ns: u64,
    ) -> bool {
        if self.limits.get_version(lease.limit, lease.created_rev).is_none() || lease.window_ns > now_ns {
            return false;
        }
        let is_open = |account: &&LeaseAccount| account.lifetime_start_ns == totals.start_ns;
        let Some(account) = self.leases.accounts.get(&(*lease, child)).filter(is_open).copied() else { return true };

        self.leases.accounts.remove(&(*lease, child));
        self.leases.merged_lifetime_ns = self.leases.merged_lifetime_ns.max(totals.start_ns);
        let credit = totals.credited.saturating_sub(account.credited);
        self.add_closed_spending(lease, i128::from(totals.spent) - i128::from(credit), now_ns);
        true
    }

    /// Returns the spending of a counter's closed leases, in the window of `lease`. Returns `None` if that
    /// is no longer known, because the window has ended.
    pub(crate) fn closed_spending(&self, lease: &LeaseKey, now_ns: u64) -> Option<u64> {
        let limit = self.limits.get_version(lease.limit, lease.created_rev)?;
        let window_ns = limit.lease_window_at(lease.window_ns);
        if window_ns < limit.lease_window_at(now_ns.saturating_sub(WINDOW_GRACE_NS)) {
            return None;
        }
        match self.buckets.get(&counter_of(lease)) {
            Some(Bucket::Lifetime { spent }) => Some(*spent),
            Some(Bucket::Budget { at_ns, spent }) => match limit.lease_window_at(*at_ns).cmp(&window_ns) {
                Ordering::Less => Some(0),
                Ordering::Equal => Some(*spent),
                Ordering::Greater => None,
            },
            _ => Some(0),
        }
    }

    /// Adds `units` to the spending of a counter's closed leases, which does not fall below zero. The
    /// counter is stored even if its table is full, because there was room when the lease was granted.
    pub(crate) fn add_closed_spending(&mut self, lease: &LeaseKey, units: i128, now_ns: u64) {
        let Some(limit) = self.limits.get_version(lease.limit, lease.created_rev) else { return };
        let Some(closed) = self.closed_spending(lease, now_ns) else { return };
        let spent = u64::try_from((i128::from(closed) + units).max(0)).unwrap_or(u64::MAX);
        if spent == closed {
            return;
        }
        let bucket = match limit.meter_without_window() {
            Meter::Budget { .. } => Bucket::Budget { at_ns: lease.window_ns, spent },
            Meter::Lifetime { .. } => Bucket::Lifetime { spent },
            Meter::Concurrency { .. } | Meter::Rate { .. } | Meter::Rolling { .. } => return,
        };
        self.buckets.insert(counter_of(lease), bucket);
    }

    /// Returns `true` if a request needs a new counter at this parent, and its tenant has no room for one.
    pub(crate) fn is_full_for_counter(&self, lease: &LeaseKey, meter: Meter) -> bool {
        !self.admits_counter(lease.tenant)
            && !meter.counts_reservations()
            && !self.buckets.contains_key(&counter_of(lease))
            && self.leases.accounts_of(lease, meter.is_refilling()).next().is_none()
    }
}
