//! Counting ahead of grants, for leased limits in shadow and soft mode. They never refuse, so they
//! must never make an action wait.
//!
//! Such a limit spends its share like an enforced one. If the share is too small, the action is
//! counted *ahead* of a grant: the share runs into debt, and the leader asks the parent in the
//! background. If the parent refuses, the share is *tight* and the limit reports violations. This
//! lasts until the parent expects to have enough units again. Meanwhile a shadow limit is not
//! charged, and the debt of a soft one grows.
//!
//! Debt is never lost, and it is counted once:
//! - *Flow*: with the next request, the parent takes over the debt as granted and spent, whatever
//!   it has left (see [`super::refill`]). Its counter may then exceed the cap, and leaks like an
//!   exact one. The debt is therefore short-lived, and the parent grants nothing to anybody until
//!   the excess has leaked.
//! - *Stock*: the debt stays with the child, because a reservation may return units. Grants pay
//!   it first.
//!
//! The total reported as within the limit is therefore the parent's count plus the debts. It
//! exceeds the cap at most by the actions that arrive at each spending partition during one
//! request, each time the limit fills up. A partition with an unreachable parent owes at most one
//! cap. Further actions are reported as violations, and for a flow they are not counted.
//!
//! This module must not delay or deny any action, nor spend units that an enforced limit could use.

use nethical_protocol::limits::{LEASES_MAX, LIMITS_MATCHING_MAX};
use nethical_protocol::sometimes;

use super::bucket::{CapacityCheck, Meter};
use super::judgement::QuotaCheck;
use super::lease::{Leases, ParentUsage, Share};
use super::{Claim, Quota};
use crate::command::{CountersV1, LeaseGrantV1, LeaseKey};
use crate::outcome::LeasePrefetchV1;
use crate::quota::refill::LIFE_NS;

/// Duration of a parent's refusal without a known end.
const UNKNOWN_NS: u64 = 1_000_000_000;
/// Longest duration of a refusal for a flow (one day), so that unused shares are removed.
const REFUSAL_NS_MAX: u64 = 86_400 * 1_000_000_000;

impl Share {
    /// True if the parent has refused and is not expected to have enough yet.
    pub fn is_parent_exhausted(&self, is_critical: bool, now_ns: u64) -> bool {
        now_ns < self.tight_until(is_critical)
    }

    fn tight_until(&self, is_critical: bool) -> u64 {
        if is_critical { self.tight_critical_until_ns } else { self.tight_until_ns }
    }

    /// Updates the state from the parent's answer. A refusal of a critical request applies to
    /// everybody. So does a grant for a request that is not critical.
    pub(super) fn record_refusal(&mut self, take: &LeaseGrantV1, now_ns: u64) {
        let lasts_ns = match take.wait_ns {
            0 if take.life_ns.1 == u64::MAX => u64::MAX,
            0 => UNKNOWN_NS,
            wait_ns => wait_ns.min(REFUSAL_NS_MAX),
        };
        let until_ns = if take.refused { now_ns.saturating_add(lasts_ns) } else { 0 };
        if take.is_critical || !take.refused {
            self.tight_critical_until_ns = until_ns;
        }
        if !take.is_critical || take.refused {
            self.tight_until_ns = until_ns;
        }
    }

    /// Log time from which a flow's share is no longer needed for counting ahead.
    pub(super) fn needed_until_ns(&self) -> u64 {
        self.owed_until_ns.max(self.tight_until_ns).max(self.tight_critical_until_ns)
    }

    /// True if the share's lifetime is over and its debt no longer counts.
    fn is_past(&self, now_ns: u64) -> bool {
        self.counters.born_ns > 0 && now_ns >= self.until_ns.max(self.owed_until_ns)
    }

    /// Spends units, ahead of a grant if necessary. Void units of the share count as spent.
    fn overdraw(&mut self, meter: Meter, cost: u64, now_ns: u64) {
        let balance = self.balance(now_ns);
        let debt = self.debt(now_ns);
        if balance == 0 {
            let held = self.counters.granted.saturating_sub(self.counters.returned);
            let before = self.counters.spent;
            self.counters.spent = held.saturating_add(debt);
            // Nobody has used the void units.
            self.word.spent = self.word.spent.saturating_add(self.counters.spent).saturating_sub(before);
        }
        // Units that a reservation may return are counted in full.
        let capacity = balance.saturating_add(meter.cap().saturating_sub(debt));
        let cost = if meter.is_flow() { cost.min(capacity) } else { cost };
        self.counters.spent = self.counters.spent.saturating_add(cost);
        self.counters.spent_at_ns = now_ns;
        if cost > balance {
            self.owed_until_ns = if meter.is_flow() { now_ns.saturating_add(LIFE_NS) } else { u64::MAX };
        }
    }
}

impl Leases {
    /// True if there is neither a share nor capacity for a new one of the tenant.
    pub(super) fn has_no_share(&self, lease: &LeaseKey) -> bool {
        !self.shares.contains_key(lease) && !self.shares.tenants().admits(lease.tenant, LEASES_MAX)
    }

    /// Spends units for an allowed action, even if there are too few.
    ///
    /// Counters of an ended lifetime no longer apply. The share is forgotten here, so that late
    /// grants of that lifetime do not find counters that restarted: within a lifetime, spending
    /// never falls.
    pub(super) fn overdraw(&mut self, lease: LeaseKey, meter: Meter, cost: u64, now_ns: u64) {
        let share = self.shares.get_or_insert(lease, Share::default());
        if share.is_past(now_ns) {
            self.forgotten_ns = self.forgotten_ns.max(share.counters.born_ns);
            let used = meter.units(share.total_used(meter, now_ns));
            share.counters = CountersV1::default();
            share.until_ns = 0;
            share.word = ParentUsage { used, spent: 0, at_ns: now_ns };
        }
        share.overdraw(meter, cost, now_ns);
    }
}

impl Meter {
    /// Like [`Meter::check_share`], for a limit that never refuses. Never returns [`CapacityCheck::Short`].
    pub fn check_with_overdraft(&self, share: &Share, claim: Claim, now_ns: u64) -> CapacityCheck {
        let cost = claim.cost;
        let balance = share.balance(now_ns);
        if cost <= balance {
            return CapacityCheck::Available;
        }
        if cost > self.cap() {
            return CapacityCheck::Never;
        }
        let owed = share.debt(now_ns).saturating_add(cost - balance);
        if owed <= self.cap() && !share.is_parent_exhausted(claim.is_critical, now_ns) {
            return CapacityCheck::Ahead;
        }
        self.refusal(share.tight_until(claim.is_critical), now_ns)
    }
}

impl Quota {
    /// Shares about which the leader should ask after an allowed action, by limit number: those
    /// counted ahead of a grant, those refused earlier that can be asked about again, those with
    /// old information about the whole limit, and those due for renewal.
    pub fn prefetches_for(&self, judgement: &QuotaCheck, is_critical: bool) -> Vec<LeasePrefetchV1> {
        let now_ns = judgement.now_ns;
        let counted = judgement.items.iter().filter(|item| item.cost > 0);
        let asked = counted.filter_map(|item| {
            let lease = item.lease?;
            let share = self.leases.share(&item.lease?);
            let owes_much = share.debt(now_ns) > item.meter.cap() / 2;
            let asks = match item.fit {
                // A flow's share ends too soon for old information to matter.
                CapacityCheck::Available => !item.meter.is_flow() && share.is_usage_stale(now_ns),
                CapacityCheck::Short => false,
                CapacityCheck::Ahead => true,
                CapacityCheck::After(_)
                | CapacityCheck::Never
                | CapacityCheck::Exhausted
                | CapacityCheck::NoCounter => owes_much || !share.is_refused(false, now_ns),
            };
            sometimes!(item.fit == CapacityCheck::Ahead, "an action was counted ahead of a grant");
            sometimes!(
                matches!(item.fit, CapacityCheck::After(_)),
                "a shared limit that refuses nobody was found full"
            );
            asks.then_some(LeasePrefetchV1 { lease, is_critical })
        });
        let mut all = self.renewals_for(judgement);
        all.extend(asked);
        all.sort_by_key(|ahead| (ahead.lease.limit, ahead.lease.window_ns));
        all.dedup();
        all.truncate(LIMITS_MATCHING_MAX);
        all
    }
}

#[cfg(test)]
#[path = "overdraft_tests.rs"]
mod tests;
