//! Leases in the ledger: the parent grants, the child receives and returns. Each step has a
//! position in its group's log.
//!
//! A group accepts a lease only if it knows the same version of the limit, and if the window is not
//! past by its own log time. Otherwise the command has no effect and the sender tries again. These
//! commands have no leaves: the leaves of decisions record the spending.

use nethical_protocol::limits::LIMITS_MATCHING_MAX;
use nethical_protocol::sometimes;

use super::Ledger;
use crate::command::{LeaseDemandV1, LeaseKey, LeaseTakeV1};
use crate::outcome::{LeasePrefetchV1, OutcomeV1};
use crate::quota::judgement::Judgement;
use crate::quota::lease::{Granted, PINNED_AFTER_NS, PINNED_NS, Share};
use crate::quota::table::Limit;

/// Smallest share of the cap in one request: 1/16.
const PIECES: u64 = 16;
/// Smallest share of the units spent in this window in one request: 1/4.
const OF_SPENT: u64 = 4;

impl Ledger {
    /// Builds the requests to the parents for all limits that an action lacks, by number. Holds
    /// back the units that it already has of earlier limits. `None` if it lacks none. If more than
    /// [`LIMITS_MATCHING_MAX`] are lacking, the rest waits for another round.
    pub(super) fn lease_shortfall(&mut self, judgement: &Judgement, is_critical: bool) -> Option<OutcomeV1> {
        let shortfalls: Vec<(LeaseKey, u64, bool)> = judgement.shortfalls().take(LIMITS_MATCHING_MAX).collect();
        let (first, ..) = *shortfalls.first()?;
        sometimes!(true, "a share of a limit was too small");
        sometimes!(shortfalls.len() > 1, "shares of several limits were too small");
        for (lease, cost) in judgement.covered_before_shortfall() {
            self.quota.leases.pin(&lease, cost, self.now_ns);
        }
        let demands = shortfalls.into_iter().map(|(lease, cost, is_spent)| {
            let demand = self.lease_request(lease, cost, is_critical);
            let pinned_ns = if lease == first { PINNED_NS } else { PINNED_AFTER_NS };
            LeaseDemandV1 { pinned_ns, spends: if is_spent { cost } else { 0 }, ..demand }
        });
        Some(OutcomeV1::LeaseShort(demands.collect()))
    }

    /// Builds one request: the missing units, and those that the group will soon need.
    fn lease_request(&self, lease: LeaseKey, need: u64, is_critical: bool) -> LeaseDemandV1 {
        let share = self.quota.leases.share(&lease);
        let cap = self.leased(&lease).map_or(0, |limit| limit.meter(self.now_ns).cap());
        let need = need.saturating_add(share.debt(self.now_ns));
        let want = need.max(prefetch_units(cap, &share, is_critical));
        LeaseDemandV1 { need, waiting: need, want, pinned: need, ..self.report_request(lease, &share, is_critical) }
    }

    /// Builds a request for no units. It reports the share's counters and gets the total use.
    fn report_request(&self, lease: LeaseKey, share: &Share, is_critical: bool) -> LeaseDemandV1 {
        LeaseDemandV1 { lease, child: self.group, counters: share.counters, is_critical, ..LeaseDemandV1::default() }
    }

    /// Builds a request to a parent in advance, when no action waits. For a limit that never
    /// refuses, it asks for the debt and one more unit, because any grant helps. For other limits
    /// it asks only for the total use. `None` if it is no longer needed.
    pub fn prefetch_request(&self, prefetch: &LeasePrefetchV1) -> Option<LeaseDemandV1> {
        let LeasePrefetchV1 { lease, is_critical } = *prefetch;
        let limit = self.leased(&lease)?;
        let (share, now_ns, cap) = (self.quota.leases.share(&lease), self.now_ns, limit.meter(self.now_ns).cap());
        let (owed, demand) = (share.debt(now_ns), self.report_request(lease, &share, is_critical));
        let has_enough = owed == 0 && share.balance(now_ns) > 0 && !share.is_tight(is_critical, now_ns);
        if has_enough || limit.fact.mode.is_enforce() {
            return share.is_usage_stale(now_ns).then_some(demand);
        }
        let waiting = owed.saturating_add(1);
        Some(LeaseDemandV1 { need: 1, waiting, want: waiting.max(prefetch_units(cap, &share, is_critical)), ..demand })
    }

    /// Parent's side: grants a share.
    pub(super) fn grant_lease(&mut self, demand: &LeaseDemandV1) -> OutcomeV1 {
        let Some(meter) = self.leased(&demand.lease).map(|limit| limit.open_to(demand.is_critical, self.now_ns)) else {
            return OutcomeV1::NoEffect;
        };
        self.quota.sweep_leases(&demand.lease, self.now_ns);
        let granted = match meter.is_flow() {
            true => self.quota.grant_flow(meter, demand, self.now_ns),
            false => self.quota.leases.grant(demand, meter.cap()),
        };
        let Some(Granted { life_ns, granted, freed, wait_ns, used }) = granted else { return OutcomeV1::NoEffect };
        let held = self.quota.leases.held(&demand.lease, meter.is_flow());
        let others = held.filter(|(child, account)| *child != demand.child && account.outstanding() > 0);
        let mut others: Vec<u32> = others.map(|(child, _)| child).collect();
        others.sort_unstable();
        others.dedup();
        OutcomeV1::LeaseGranted { life_ns, granted, freed, wait_ns, others, used }
    }

    /// Child's side: receives a grant. The group can spend it from now on.
    pub(super) fn take_lease(&mut self, take: &LeaseTakeV1) -> OutcomeV1 {
        if self.leased(&take.lease).is_none() {
            return OutcomeV1::NoEffect;
        }
        self.quota.sweep_leases(&take.lease, self.now_ns);
        let taken = self.quota.leases.take(take, self.now_ns);
        taken.map_or(OutcomeV1::NoEffect, |share| OutcomeV1::LeaseChanged(share.counters))
    }

    /// Child's side: returns unspent units.
    pub(super) fn return_lease(&mut self, lease: &LeaseKey) -> OutcomeV1 {
        let given = self.quota.leases.return_unused(lease, self.now_ns);
        given.map_or(OutcomeV1::NoEffect, |share| OutcomeV1::LeaseChanged(share.counters))
    }

    /// Returns the limit of a lease. The sender must mean the same version of the limit, and the
    /// window must be neither past nor far ahead.
    fn leased(&self, lease: &LeaseKey) -> Option<&Limit> {
        let limit = self.quota.limits.version(lease.limit, lease.born).filter(|limit| limit.is_leased)?;
        let meter = limit.meter(self.now_ns);
        let here_ns = meter.lease_window(self.now_ns);
        let is_near = match here_ns {
            0 => lease.window_ns == 0,
            _ => !meter.is_past(lease.window_ns, self.now_ns) && !meter.is_past(here_ns, lease.window_ns),
        };
        is_near.then_some(limit)
    }
}

/// Units that the group will soon need. The reserved part of a limit is granted only when needed.
fn prefetch_units(cap: u64, share: &Share, is_critical: bool) -> u64 {
    if is_critical { 0 } else { (cap / PIECES).max(share.counters.spent / OF_SPENT) }
}
