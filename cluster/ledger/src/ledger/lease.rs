//! Leases in the ledger: the parent grants, the child receives and returns. Each step has a
//! position in its group's log.
//!
//! A group accepts a lease only if it knows the same version of the limit, and if the window is not
//! past by its own log time. Otherwise the command has no effect and the sender tries again. These
//! commands have no leaves: the leaves of decisions record the spending.

use nethical_protocol::limits::LIMITS_MATCHING_MAX;
use nethical_protocol::sometimes;

use super::Ledger;
use crate::command::{LeaseDemandV1, LeaseGrantV1, LeaseKey};
use crate::outcome::{LeasePrefetchV1, OutcomeV1};
use crate::quota::judgement::QuotaCheck;
use crate::quota::lease::{Granted, PINNED_AFTER_NS, PINNED_NS, RENEWAL_PAUSE_NS};
use crate::quota::table::Limit;

impl Ledger {
    /// Builds the requests to the parents for all limits that an action lacks, by number. Holds
    /// back the units that it already has of earlier limits. `None` if it lacks none. If more than
    /// [`LIMITS_MATCHING_MAX`] are lacking, the rest waits for another round.
    pub(super) fn lease_shortfall(&mut self, judgement: &QuotaCheck, is_critical: bool) -> Option<OutcomeV1> {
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
    fn lease_request(&self, lease: LeaseKey, cost: u64, is_critical: bool) -> LeaseDemandV1 {
        let share = self.quota.leases.share(&lease);
        let waiting = cost.saturating_add(share.debt(self.now_ns));
        // The parent's last units may suffice together with the rest of a stock. A flow's rest may be void by then.
        let rest = Some(share.balance(self.now_ns)).filter(|rest| share.until_ns == u64::MAX && *rest < waiting);
        let need = waiting - rest.unwrap_or(0);
        let want = waiting.saturating_add(self.target(&lease, is_critical, self.now_ns));
        LeaseDemandV1 { need, waiting, want, pinned: waiting, ..self.report_request(lease, is_critical) }
    }

    /// Units that the group will soon need. None are taken from the reserved part of a limit.
    fn target(&self, lease: &LeaseKey, is_critical: bool, now_ns: u64) -> u64 {
        let limit = self.leased(lease, now_ns).filter(|_| !is_critical);
        limit.map_or(0, |limit| self.quota.leases.recent_use(lease).target(limit.meter(now_ns), now_ns))
    }

    /// Builds a request for no units. It reports the share's counters and gets the total use.
    pub fn report_request(&self, lease: LeaseKey, is_critical: bool) -> LeaseDemandV1 {
        let counters = self.quota.leases.share(&lease).counters;
        LeaseDemandV1 { lease, child: self.group, counters, is_critical, ..LeaseDemandV1::default() }
    }

    /// Builds the request that renews a share of an enforced limit. `None` if it is not due.
    fn renewal_request(&self, lease: LeaseKey, now_ns: u64) -> Option<LeaseDemandV1> {
        let limit = self.leased(&lease, now_ns).filter(|limit| limit.fact.mode.is_enforce())?;
        let want = self.quota.leases.renewal(&lease, limit.meter(now_ns), 0, now_ns)?;
        Some(LeaseDemandV1 { want, is_renewal: true, ..self.report_request(lease, false) })
    }

    /// Builds a request to a parent in advance, when no action waits. For a limit that never
    /// refuses, it asks for the debt and one more unit, because any grant helps. For other limits
    /// it renews the share, or asks only for the total use. `None` if it is no longer needed.
    ///
    /// `now_ns` is the leader's time, because log time stands still in a quiet group.
    pub fn prefetch_request(&self, prefetch: &LeasePrefetchV1, now_ns: u64) -> Option<LeaseDemandV1> {
        let LeasePrefetchV1 { lease, is_critical } = *prefetch;
        let now_ns = now_ns.max(self.now_ns);
        let limit = self.leased(&lease, now_ns)?;
        let share = self.quota.leases.share(&lease);
        let owed = share.debt(now_ns);
        let demand = self.report_request(lease, is_critical);
        let has_enough = owed == 0 && share.balance(now_ns) > 0 && !share.is_parent_exhausted(is_critical, now_ns);
        if has_enough || limit.fact.mode.is_enforce() {
            let renewal = self.renewal_request(lease, now_ns).filter(|_| !is_critical);
            return renewal.or(share.is_usage_stale(now_ns).then_some(demand));
        }
        let waiting = owed.saturating_add(1);
        // Nobody waits for such a share, and idle ones make other partitions report violations.
        let want = waiting.saturating_add(self.target(&lease, is_critical, now_ns) / 2);
        Some(LeaseDemandV1 { need: 1, waiting, want, ..demand })
    }

    /// True if a flow's share will not be renewed and has units that will soon be void. The leader
    /// should return them. A share in use is kept to its end, also if its parent does not answer.
    pub fn is_return_due(&self, lease: &LeaseKey, now_ns: u64) -> bool {
        let share = self.quota.leases.share(lease);
        let now_ns = now_ns.max(self.now_ns);
        let is_renewed = |limit: &Limit| limit.fact.mode.is_enforce() && share.recent.is_active(now_ns);
        share.is_ending(now_ns) && self.leased(lease, now_ns).is_some_and(|limit| !is_renewed(limit))
    }

    /// Requests for all shares that are due for renewal or return at the leader's time. A lease may
    /// come more than once. Visits every share.
    pub fn due_leases(&self, now_ns: u64) -> impl Iterator<Item = LeaseDemandV1> {
        let now_ns = now_ns.max(self.now_ns);
        self.quota.leases.shares.iter().flat_map(move |(lease, share)| {
            let is_returned = share.is_ending(now_ns) && self.is_return_due(lease, now_ns);
            let limit = share.recent.is_active(now_ns).then(|| self.quota.limits.version(lease.limit, lease.born));
            let in_use = limit.flatten().map(|limit| limit.meter(now_ns).leases_in_use(*lease, now_ns));
            let renewals = in_use.into_iter().flatten().filter_map(move |lease| self.renewal_request(lease, now_ns));
            renewals.chain(is_returned.then(|| self.report_request(*lease, false)))
        })
    }

    /// Parent's side: grants a share.
    pub(super) fn grant_lease(&mut self, demand: &LeaseDemandV1) -> OutcomeV1 {
        let Some(limit) = self.leased(&demand.lease, self.now_ns) else { return OutcomeV1::NoEffect };
        let meter = limit.open_to(demand.is_critical, self.now_ns);
        self.quota.sweep_leases(&demand.lease, self.now_ns);
        let granted = match meter.is_flow() {
            true => self.quota.grant_refilling(meter, demand, self.now_ns),
            false => self.quota.leases.grant(demand, meter.cap()),
        };
        let Some(Granted { life_ns, granted, freed, wait_ns, used }) = granted else { return OutcomeV1::NoEffect };
        let known = if life_ns.0 == demand.counters.born_ns { demand.counters.granted } else { 0 };
        sometimes!(demand.is_renewal && granted > known, "a share was renewed in advance");
        let is_in_vain = demand.is_renewal && demand.want > 0 && granted <= known;
        let wait_ns = if is_in_vain { RENEWAL_PAUSE_NS } else { wait_ns };
        let held = self.quota.leases.held(&demand.lease, meter.is_flow());
        let others = held.filter(|(child, account)| *child != demand.child && account.outstanding() > 0);
        let mut others: Vec<u32> = others.map(|(child, _)| child).collect();
        others.sort_unstable();
        others.dedup();
        OutcomeV1::LeaseGranted { life_ns, granted, freed, wait_ns, others, used }
    }

    /// Child's side: receives a grant. The group can spend it from now on.
    pub(super) fn accept_lease(&mut self, take: &LeaseGrantV1) -> OutcomeV1 {
        if self.leased(&take.lease, self.now_ns).is_none() {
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
    fn leased(&self, lease: &LeaseKey, now_ns: u64) -> Option<&Limit> {
        let limit = self.quota.limits.version(lease.limit, lease.born).filter(|limit| limit.is_leased)?;
        let meter = limit.meter(now_ns);
        let here_ns = meter.lease_window(now_ns);
        let is_near = match here_ns {
            0 => lease.window_ns == 0,
            _ => !meter.is_past(lease.window_ns, now_ns) && !meter.is_past(here_ns, lease.window_ns),
        };
        is_near.then_some(limit)
    }
}
