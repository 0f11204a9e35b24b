//! Overdrafts on the leases of shared limits in shadow and soft mode. These limits never deny an
//! action, so they must never make an action wait either.
//!
//! A shadow or soft limit spends its lease in the same way as an enforced limit. If the lease is
//! too small, it is *overdrawn*: the action is counted anyway, and the excess becomes the lease's
//! *debt*. The leader then requests more units from the parent partition in the background. If the
//! parent refuses, it estimates when it will have enough units again. Until then, actions are
//! reported as exceeding the limit. A shadow limit does not count those actions. A soft limit
//! counts them, so its debt keeps growing.
//!
//! Debt is counted towards the limit only once, in a way that depends on the kind of limit:
//!
//! - For a *refilling limit* (a rate limit or rolling window), the child reports the debt in its
//!   next lease request. The parent records the debt as granted and spent, even if it has no units
//!   left (see [`super::refill`]). This clears the child's debt. The parent's counter can then
//!   exceed the cap, and it falls over time like the counter of an unshared limit. The parent
//!   grants nothing to any child until the counter is below the cap again.
//! - For a *non-refilling limit*, the debt stays with the child, because a reservation may still
//!   refund units. New grants repay the debt first.
//!
//! Overdrafts make the reports slightly inexact. Each time the limit fills up, a child continues to
//! overdraw until the parent's refusal arrives. The actions in that interval exceed the cap but are
//! not reported. The error is at most the cost of the actions that each child receives during one
//! round trip to the parent. For a soft rate limit, that error recurs a few times at the start of an
//! overload: the debt grows during a refusal, so the refusal ends too early. The refusals become longer
//! until the children report their debt before they end.
//!
//! A child that cannot reach the parent overdraws until its debt equals the limit's cap. After
//! that, its actions are still allowed, but are reported as exceeding the limit. A refilling limit
//! does not add those actions to the debt.
//!
//! This module must not delay or deny any action, and must not spend units that an enforced limit
//! could use.

use nethical_protocol::limits::LIMITS_MATCHING_MAX;
use nethical_protocol::sometimes;
use nethical_protocol::tables::Table;

use super::bucket::{CapacityCheck, Meter};
use super::check::QuotaCheck;
use super::lease::{LeaseShare, Leases, ParentUsage};
use super::{Claim, Quota};
use crate::command::{CountersV1, LeaseGrantV1, LeaseKey};
use crate::outcome::LeasePrefetchV1;
use crate::quota::refill::LIFETIME_NS;

/// How long a refusal stays in effect if the parent cannot tell when it will have enough units.
const DEFAULT_REFUSAL_NS: u64 = 1_000_000_000;
/// Maximum time for which the parent's refusal stays in effect for a refilling limit (one day). A
/// lease is kept while a refusal is in effect, so this maximum ensures that unused leases are
/// eventually removed.
const REFUSAL_NS_MAX: u64 = 86_400 * 1_000_000_000;

impl LeaseShare {
    /// Returns `true` if the parent has refused a request and is probably still out of units.
    pub fn is_parent_exhausted(&self, is_critical: bool, now_ns: u64) -> bool {
        now_ns < self.exhausted_until(is_critical)
    }

    fn exhausted_until(&self, is_critical: bool) -> u64 {
        if is_critical { self.exhausted_critical_until_ns } else { self.exhausted_until_ns }
    }

    /// Records or clears a refusal according to the parent's response.
    ///
    /// Critical actions may use more of a limit than ordinary actions. If there are no units for a
    /// critical action, there are none for ordinary actions either, so the refusal applies to both
    /// kinds. Conversely, a grant for an ordinary action clears the refusal for both kinds.
    pub(super) fn record_refusal(&mut self, grant: &LeaseGrantV1, now_ns: u64) {
        let duration_ns = match grant.wait_ns {
            // A non-refilling limit does not recover by itself.
            0 if grant.lifetime_ns.1 == u64::MAX => u64::MAX,
            0 => DEFAULT_REFUSAL_NS,
            wait_ns => wait_ns.min(REFUSAL_NS_MAX),
        };
        let until_ns = if grant.is_refused { now_ns.saturating_add(duration_ns) } else { 0 };
        if grant.is_critical || !grant.is_refused {
            self.exhausted_critical_until_ns = until_ns;
        }
        if !grant.is_critical || grant.is_refused {
            self.exhausted_until_ns = until_ns;
        }
    }

    /// Returns the log time by which the lease's debt and refusals have all expired. The lease of a
    /// refilling limit must be kept until then.
    pub(super) fn needed_until_ns(&self) -> u64 {
        self.debt_until_ns.max(self.exhausted_until_ns).max(self.exhausted_critical_until_ns)
    }

    /// Returns `true` if both the lease's lifetime and its debt have expired.
    fn is_expired(&self, now_ns: u64) -> bool {
        self.counters.lifetime_start_ns > 0 && now_ns >= self.until_ns.max(self.debt_until_ns)
    }

    /// Spends `cost` units, overdrawing the lease if necessary. Expired units of the lease are
    /// treated as spent.
    fn overdraw(&mut self, meter: Meter, cost: u64, now_ns: u64) {
        let balance = self.balance(now_ns);
        let debt = self.debt(now_ns);
        if balance == 0 {
            let leased = self.counters.granted.saturating_sub(self.counters.returned);
            let spent_before = self.counters.spent;
            self.counters.spent = leased.saturating_add(debt);
            // The expired units were not actually used, so exclude them from the reported usage.
            self.parent_usage.spent =
                self.parent_usage.spent.saturating_add(self.counters.spent).saturating_sub(spent_before);
        }
        // Only the debt of a refilling limit is capped. Other limits count the full cost, because a
        // reservation may refund it later.
        let capacity = balance.saturating_add(meter.cap().saturating_sub(debt));
        let cost = if meter.is_refilling() { cost.min(capacity) } else { cost };
        self.counters.spent = self.counters.spent.saturating_add(cost);
        self.counters.spent_at_ns = now_ns;
        if cost > balance {
            self.debt_until_ns = if meter.is_refilling() { now_ns.saturating_add(LIFETIME_NS) } else { u64::MAX };
        }
    }
}

impl Leases {
    /// Returns `true` if the lease cannot be stored, because it is new and its tenant has no room
    /// for another lease.
    pub(super) fn is_full_for_share(&self, lease: &LeaseKey) -> bool {
        !self.shares.contains_key(lease) && !self.shares.tenants().admits(lease.tenant, Table::Leases.capacity())
    }

    /// Like [`Self::is_full_for_share`], but for a limit in shadow or soft mode. Its overdrawn leases cannot
    /// be closed while their parent is full or lost, so they must leave room for those of enforced limits.
    pub(super) fn is_full_for_overdraft(&self, lease: &LeaseKey) -> bool {
        !self.shares.contains_key(lease) && !self.shares.tenants().admits(lease.tenant, Table::Leases.capacity() / 2)
    }

    /// Spends `cost` units for an allowed action, even if the lease has too few.
    ///
    /// If the lease has expired, its granted, returned and spent totals are reset. The expired
    /// lifetime of the lease is also marked as discarded, so that a delayed grant for it is
    /// ignored. Otherwise that grant would be applied to the reset totals, and units that were
    /// already spent would become available again.
    pub(super) fn overdraw(&mut self, lease: LeaseKey, meter: Meter, cost: u64, now_ns: u64) {
        let share = self.shares.get_or_insert(lease, LeaseShare::default());
        if share.is_expired(now_ns) {
            self.discarded_lifetime_ns = self.discarded_lifetime_ns.max(share.counters.lifetime_start_ns);
            let used = meter.units(share.total_used(meter, now_ns));
            share.counters = CountersV1::default();
            share.until_ns = 0;
            share.parent_usage = ParentUsage { used, at_ns: now_ns, ..ParentUsage::default() };
        }
        share.overdraw(meter, cost, now_ns);
    }
}

impl Meter {
    /// Like [`Meter::check_share`], but for a limit in shadow or soft mode. Never returns
    /// [`CapacityCheck::LeaseShort`].
    pub fn check_with_overdraft(&self, share: &LeaseShare, claim: Claim, now_ns: u64) -> CapacityCheck {
        let cost = claim.cost;
        let balance = share.balance(now_ns);
        if cost <= balance {
            return CapacityCheck::Available;
        }
        if cost > self.cap() {
            return CapacityCheck::ExceedsCap;
        }
        let debt_after = share.debt(now_ns).saturating_add(cost - balance);
        if debt_after <= self.cap() && !share.is_parent_exhausted(claim.is_critical, now_ns) {
            return CapacityCheck::Overdraft;
        }
        if share.is_parent_full {
            return CapacityCheck::NoCounter;
        }
        self.refusal_result(share.exhausted_until(claim.is_critical), now_ns)
    }
}

impl Quota {
    /// Returns the leases that the leader should request in the background after an allowed action,
    /// ordered by limit number. A lease is included if:
    ///
    /// - it is overdrawn,
    /// - an earlier request was refused and may now be retried,
    /// - its report of the total usage is stale, or
    /// - it is due for renewal.
    pub fn prefetches_for(&self, quota_check: &QuotaCheck, is_critical: bool) -> Vec<LeasePrefetchV1> {
        let now_ns = quota_check.now_ns;
        let counted = quota_check.limit_checks.iter().filter(|limit_check| limit_check.cost > 0);
        let prefetches = counted.filter_map(|limit_check| {
            let lease = limit_check.lease?;
            let share = self.leases.share(&lease);
            let has_large_debt = share.debt(now_ns) > limit_check.meter.cap() / 2;
            let should_request = match limit_check.capacity_check {
                // The lease of a refilling limit expires within seconds, so its usage report is not
                // worth refreshing with a separate request.
                CapacityCheck::Available => !limit_check.meter.is_refilling() && share.is_usage_stale(now_ns),
                // The action itself requests this lease.
                CapacityCheck::LeaseShort => false,
                CapacityCheck::Overdraft => true,
                // A large debt is reported even during a refusal, before it reaches the cap.
                CapacityCheck::AvailableAfter(_)
                | CapacityCheck::ExceedsCap
                | CapacityCheck::Exhausted
                | CapacityCheck::NoCounter => has_large_debt || !share.is_refused(false, now_ns),
            };
            sometimes!(
                limit_check.capacity_check == CapacityCheck::Overdraft,
                "an action was counted ahead of a grant"
            );
            sometimes!(
                matches!(limit_check.capacity_check, CapacityCheck::AvailableAfter(_)),
                "a shared limit in soft or shadow mode was exhausted"
            );
            should_request.then_some(LeasePrefetchV1 { lease, is_critical })
        });

        let mut all = self.renewals_for(quota_check);
        all.extend(prefetches);
        all.sort_by_key(|prefetch| (prefetch.lease.limit, prefetch.lease.window_ns));
        all.dedup();
        all.truncate(LIMITS_MATCHING_MAX);
        all
    }
}

#[cfg(test)]
#[path = "overdraft_tests.rs"]
mod tests;
