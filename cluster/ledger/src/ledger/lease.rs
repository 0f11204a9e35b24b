//! Lease commands. A shared limit's parent partition grants units, and a child partition receives
//! them and returns what it does not spend. Each step is a command in the log of the partition that
//! performs it.
//!
//! A partition accepts a lease command only if it has the same version of the limit as the sender.
//! For a budget, the lease must also be for the previous, current or next window, according to the
//! partition's own log time. Otherwise the command has no effect, and the sender retries. Lease
//! commands produce no audit leaves, because the leaves of decisions already record the spending.

use std::cell::LazyCell;

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{LEASES_PER_CLOSE_MAX, LIMITS_MATCHING_MAX};
use nethical_protocol::sometimes;

use super::Ledger;
use super::expire::SWEPT_PER_DECISION;
use super::verdict::limit_subject_of;
use crate::command::{CloseStepV1, DecideV1, LeaseDemandV1, LeaseGrantV1, LeaseKey};
use crate::outcome::{LeasePrefetchV1, OutcomeV1};
use crate::quota::bucket::Meter;
use crate::quota::check::QuotaCheck;
use crate::quota::close::GrantedLifetimeV1;
use crate::quota::lease::{GrantResult, LeaseShare, PIN_NS, RENEWAL_PAUSE_NS, SHORT_PIN_NS};
use crate::quota::recent_use::first_grant_size;
use crate::quota::table::Limit;

/// Time after which a child reports its totals again to a parent that had no room for them.
const FULL_PARENT_RETRY_NS: u64 = 60_000_000_000;

impl Ledger {
    /// Returns the lease requests that an action would cause because it is the first to use one of a
    /// limit's many counters. The leader sends them before it proposes the action, which saves one
    /// commit. This changes no state, so nothing is pinned. `now_ns` is the leader's current time.
    pub fn first_lease_requests(&self, decide: &DecideV1, now_ns: u64) -> Vec<LeaseDemandV1> {
        let now_ns = now_ns.max(self.now_ns);
        let is_first_use = |limit: &Limit| {
            if !limit.is_leased || !limit.definition.has_many_counters() || !limit.definition.mode.is_enforce() {
                return false;
            }
            let lease = limit.lease_at(limit_subject_of(decide).counter_key(limit), now_ns);
            lease.is_some_and(|lease| !self.quota.leases.shares.contains_key(&lease))
        };
        if !self.quota.limits.of_tenant(decide.actor.tenant).iter().any(is_first_use) {
            return Vec::new();
        }

        // Leases are requested only for new actions that would otherwise be allowed.
        let quota_check = self.check_limits(decide, now_ns);
        let is_new = self.owns(decide.actor.slot) && !self.is_decided(decide.actor.tenant, &decide.request);
        if !is_new || quota_check.shortfalls().next().is_none() {
            return Vec::new();
        }
        let Ok(agent) = self.validate_evaluation(decide) else { return Vec::new() };
        let pending = self.compute_verdict(now_ns, decide, agent, quota_check);
        if !pending.decided.verdict.is_allowed() {
            return Vec::new();
        }

        let mut requests = Vec::new();
        for (lease, cost, consumes_quota) in pending.quota_check.shortfalls().take(LIMITS_MATCHING_MAX) {
            let immediate_units = if consumes_quota { cost } else { 0 };
            let request = self.lease_request(lease, cost, decide.is_critical, now_ns);
            requests.push(LeaseDemandV1 { pinned_units: 0, immediate_units, ..request });
        }
        requests
    }

    /// Builds a lease request for every limit whose lease is too small for the action, ordered by
    /// limit number. Returns `None` if all leases are large enough.
    ///
    /// Also pins the action's units in the leases that come before the first one that is too small.
    /// At most [`LIMITS_MATCHING_MAX`] requests are returned. Any remaining leases are requested
    /// when the action is evaluated again.
    pub(super) fn lease_shortfall(&mut self, quota_check: &QuotaCheck, is_critical: bool) -> Option<OutcomeV1> {
        let shortfalls: Vec<(LeaseKey, u64, bool)> = quota_check.shortfalls().take(LIMITS_MATCHING_MAX).collect();
        let (first, ..) = *shortfalls.first()?;
        sometimes!(true, "a lease was too small for an action");
        sometimes!(shortfalls.len() > 1, "leases on several limits were too small for an action");
        for (lease, cost) in quota_check.covered_before_shortfall() {
            self.quota.leases.pin(&lease, cost, self.now_ns);
        }
        let demands = shortfalls.into_iter().map(|(lease, cost, consumes_quota)| {
            let demand = self.lease_request(lease, cost, is_critical, self.now_ns);
            let pinned_ns = if lease == first { PIN_NS } else { SHORT_PIN_NS };
            LeaseDemandV1 { pinned_ns, immediate_units: if consumes_quota { cost } else { 0 }, ..demand }
        });
        Some(OutcomeV1::LeaseShort(demands.collect()))
    }

    /// Builds one lease request, for the missing units plus the units that this partition expects
    /// to need soon.
    fn lease_request(&self, lease: LeaseKey, cost: u64, is_critical: bool, now_ns: u64) -> LeaseDemandV1 {
        let share = self.quota.leases.share(&lease);
        let waiting_units = cost.saturating_add(share.debt(now_ns));
        // The parent may have too few units left for the whole cost, but enough for the difference.
        // If the lease has expired when the request arrives, the action requests the rest afterwards.
        let balance = share.renewable_balance(now_ns);
        let needed_units = if balance >= waiting_units { waiting_units } else { waiting_units - balance };
        let mut advance_units = self.target_lease_size(&lease, is_critical, now_ns);
        if let Some(limit) = self.limit_of_lease(&lease, now_ns)
            && limit.definition.has_many_counters()
            && !is_critical
        {
            advance_units = advance_units.max(first_grant_size(limit.meter_without_window(), cost));
        }
        let desired_units = waiting_units.saturating_add(advance_units);
        LeaseDemandV1 {
            needed_units,
            waiting_units,
            desired_units,
            pinned_units: waiting_units,
            ..self.report_request(lease, is_critical)
        }
    }

    /// Returns the number of units that this partition expects to need soon. The result is 0 for
    /// critical actions, so that the part of a limit that only critical actions may use is never
    /// leased in advance.
    fn target_lease_size(&self, lease: &LeaseKey, is_critical: bool, now_ns: u64) -> u64 {
        if is_critical {
            return 0;
        }
        let Some(limit) = self.limit_of_lease(lease, now_ns) else { return 0 };
        self.quota.leases.recent_use(lease).target_size(limit.meter(now_ns), now_ns)
    }

    /// Builds a request for no units. It only reports the lease's counters to the parent and
    /// fetches the limit's total usage.
    pub fn report_request(&self, lease: LeaseKey, is_critical: bool) -> LeaseDemandV1 {
        let counters = self.quota.leases.share(&lease).counters;
        LeaseDemandV1 { lease, child: self.group, counters, is_critical, ..LeaseDemandV1::default() }
    }

    /// Builds the request that renews the lease on an enforced limit, or returns `None` if no
    /// renewal is due.
    fn renewal_request(&self, lease: LeaseKey, now_ns: u64) -> Option<LeaseDemandV1> {
        let limit = self.limit_of_lease(&lease, now_ns).filter(|limit| limit.definition.mode.is_enforce())?;
        let desired_units = self.quota.leases.renewal_units(&lease, limit.meter(now_ns), 0, now_ns)?;
        Some(LeaseDemandV1 { desired_units, is_renewal: true, ..self.report_request(lease, false) })
    }

    /// Builds a background request to the parent partition. No action is waiting for the response.
    /// Returns `None` if the request is no longer needed.
    ///
    /// A shadow or soft limit never blocks an action, so its lease can be overdrawn. A settlement
    /// that exceeds its reservation can also overdraw the lease of an enforced limit. The request
    /// then covers the overdrawn amount plus one unit, and accepts a grant of any size. Otherwise,
    /// it renews the lease of an enforced limit or only fetches the total usage.
    ///
    /// `now_ns` is the leader's current time, because log time does not advance in an idle
    /// partition.
    pub fn prefetch_request(&self, prefetch: &LeasePrefetchV1, now_ns: u64) -> Option<LeaseDemandV1> {
        let LeasePrefetchV1 { lease, is_critical } = *prefetch;
        let now_ns = now_ns.max(self.now_ns);
        let limit = self.limit_of_lease(&lease, now_ns)?;
        let share = self.quota.leases.share(&lease);
        let debt = share.debt(now_ns);
        let demand = self.report_request(lease, is_critical);

        // An enforced limit without debt is only renewed, because actions request missing units.
        let has_enough = share.balance(now_ns) > 0 && !share.is_parent_exhausted(is_critical, now_ns);
        if debt == 0 && (has_enough || limit.definition.mode.is_enforce()) {
            if !is_critical && let Some(renewal) = self.renewal_request(lease, now_ns) {
                return Some(renewal);
            }
            let is_due = share.is_usage_stale(now_ns) || self.must_report_before_closing(&lease, &share, now_ns);
            return if is_due { Some(demand) } else { None };
        }

        let waiting_units = debt.saturating_add(1);
        // Request only half of the usual amount in advance. Actions never wait for the lease of a
        // shadow or soft limit, so a small lease delays nothing. A large lease could leave units
        // unused here while other partitions run out and wrongly report the limit as exceeded.
        let desired_units = waiting_units.saturating_add(self.target_lease_size(&lease, is_critical, now_ns) / 2);
        Some(LeaseDemandV1 { needed_units: 1, waiting_units, desired_units, ..demand })
    }

    /// Returns `true` if the leader should give a lease's unused units back to the parent. This is
    /// the case if the units expire soon and the lease will not be renewed. Only the leases of
    /// refilling limits expire in this way. A lease that is in use is kept until it expires, even
    /// if the parent does not respond.
    pub fn is_return_due(&self, lease: &LeaseKey, now_ns: u64) -> bool {
        let share = self.quota.leases.share(lease);
        let now_ns = now_ns.max(self.now_ns);
        if !share.is_expiring(now_ns) {
            return false;
        }
        let Some(limit) = self.limit_of_lease(lease, now_ns) else { return false };
        let is_renewed = limit.definition.mode.is_enforce() && share.recent_use.is_active(now_ns);
        !is_renewed
    }

    /// Returns a request for every lease that is due for renewal or return at the leader's time
    /// `now_ns`. The same lease may appear more than once. This scans all leases.
    pub fn due_leases(&self, now_ns: u64) -> impl Iterator<Item = LeaseDemandV1> {
        let now_ns = now_ns.max(self.now_ns);
        self.quota.leases.shares.iter().flat_map(move |(lease, share)| {
            let should_return = share.is_expiring(now_ns) && self.is_return_due(lease, now_ns);
            // Only a lease that is in active use is renewed.
            let is_active = share.recent_use.is_active(now_ns);
            let limit = if is_active { self.quota.limits.get_version(lease.limit, lease.created_rev) } else { None };
            let in_use = limit.map(|limit| limit.meter(now_ns).leases_in_use(*lease, now_ns));
            let renewals = in_use.into_iter().flatten().filter_map(move |lease| self.renewal_request(lease, now_ns));
            let should_report = should_return || self.must_report_before_closing(lease, share, now_ns);
            let report = if should_report { Some(self.report_request(*lease, false)) } else { None };
            renewals.chain(report)
        })
    }

    /// Returns `true` if a lease cannot be closed until the parent has opened an account for its totals.
    fn must_report_before_closing(&self, lease: &LeaseKey, share: &LeaseShare, now_ns: u64) -> bool {
        let is_backing_off =
            share.is_parent_full && now_ns < share.parent_usage.at_ns.saturating_add(FULL_PARENT_RETRY_NS);
        share.needs_lifetime(now_ns)
            && !is_backing_off
            && self.limit_of_lease(lease, now_ns).is_some_and(|limit| !limit.meter_without_window().is_refilling())
    }

    /// Returns the leases that the leader should close at its time `now_ns`, each with the start of its
    /// lifetime. This scans all leases.
    pub fn idle_leases(&self, now_ns: u64) -> Vec<(LeaseKey, u64)> {
        let reserved = LazyCell::new(|| self.reserved());
        self.quota.idle_leases(
            |lease| reserved.contains_key(&(lease.limit, lease.key, KeyedId::NONE)),
            now_ns.max(self.now_ns),
        )
    }

    /// Returns the leases that this parent granted long ago, and that their children have never
    /// acknowledged, each with its child. This scans all accounts.
    pub fn lost_grants(&self, now_ns: u64) -> Vec<(LeaseKey, u32)> {
        let now_ns = now_ns.max(self.now_ns);
        self.quota
            .leases
            .lost_grants(now_ns)
            .filter(|(lease, _)| self.limit_of_lease(lease, now_ns).is_some())
            .collect()
    }

    /// Returns the lifetime that this parent has opened for a child's lease on a non-refilling limit, if any.
    pub fn granted_lifetime(&self, lease: &LeaseKey, child: u32) -> Option<GrantedLifetimeV1> {
        let account = self.quota.leases.accounts.get(&(*lease, child))?;
        let lifetime = GrantedLifetimeV1 { start_ns: account.lifetime_start_ns, granted: account.granted };
        (lifetime.start_ns > 0).then_some(lifetime)
    }

    /// Applies one step of closing leases. See [`crate::quota::close`].
    pub(super) fn close_leases(&mut self, step: &CloseStepV1) -> OutcomeV1 {
        let now_ns = self.now_ns;
        let mut ready = Vec::new();
        match step {
            CloseStepV1::Close(lifetimes) => {
                for (lease, start_ns) in lifetimes.iter().take(LEASES_PER_CLOSE_MAX) {
                    if let Some(meter) = self.non_refilling_meter(lease)
                        && let Some(totals) = self.quota.leases.close(lease, *start_ns, meter, now_ns)
                    {
                        ready.push((*lease, totals));
                    }
                }
            }
            CloseStepV1::Merge { child, closed } => {
                for (lease, totals) in closed.iter().take(LEASES_PER_CLOSE_MAX) {
                    if self.owns(lease.slot) && self.quota.merge_lifetime(lease, *child, totals, now_ns) {
                        ready.push((*lease, *totals));
                    }
                }
                // The sweep visits more counters than were just created, so unused ones cannot accumulate.
                self.sweep_counters(2 * ready.len());
            }
            CloseStepV1::Forget(lifetimes) => {
                for (lease, start_ns) in lifetimes.iter().take(LEASES_PER_CLOSE_MAX) {
                    if let Some(meter) = self.non_refilling_meter(lease) {
                        self.quota.leases.forget(lease, *start_ns, meter, now_ns);
                    }
                }
            }
        }
        OutcomeV1::LeasesClosed(ready)
    }

    /// Returns the kind and cap of a lease's limit, or `None` if the limit is unknown or refills over time.
    pub(super) fn non_refilling_meter(&self, lease: &LeaseKey) -> Option<Meter> {
        let meter = self.quota.limits.get_version(lease.limit, lease.created_rev)?.meter_without_window();
        if meter.is_refilling() { None } else { Some(meter) }
    }

    /// Grants a lease. This runs in the parent partition.
    pub(super) fn grant_lease(&mut self, demand: &LeaseDemandV1) -> OutcomeV1 {
        if !self.owns(demand.lease.slot) {
            return OutcomeV1::SlotElsewhere;
        }
        let Some(limit) = self.limit_of_lease(&demand.lease, self.now_ns) else { return OutcomeV1::NoEffect };
        let meter = limit.usable_meter(demand.is_critical, self.now_ns);
        self.quota.sweep_leases(&demand.lease, self.now_ns);
        if self.quota.is_full_for_counter(&demand.lease, meter) {
            self.sweep_counters(SWEPT_PER_DECISION);
            if self.quota.is_full_for_counter(&demand.lease, meter) {
                return OutcomeV1::LeaseTableFull;
            }
        }
        let result = if meter.is_refilling() {
            self.quota.grant_refilling(meter, demand, self.now_ns)
        } else {
            self.quota.grant_non_refilling(meter.cap(), demand, self.now_ns)
        };
        let Some(GrantResult { lifetime_ns, granted, wait_ns, free_units, used, closed }) = result else {
            return OutcomeV1::LeaseTableFull;
        };

        // `granted` is a total, which starts again from 0 in a new lifetime.
        let previously_granted =
            if lifetime_ns.0 == demand.counters.lifetime_start_ns { demand.counters.granted } else { 0 };
        let has_new_units = granted > previously_granted;
        sometimes!(demand.is_renewal && has_new_units, "a lease was renewed in advance");
        self.quota.track_demand(meter, demand, has_new_units, self.now_ns);
        // A nonzero wait makes the child pause its renewals.
        let is_empty_renewal = demand.is_renewal && demand.desired_units > 0 && !has_new_units;
        let wait_ns = if is_empty_renewal { RENEWAL_PAUSE_NS } else { wait_ns };

        // These are the children from which units could be recalled.
        let accounts = self.quota.leases.accounts_of(&demand.lease, meter.is_refilling());
        let other_children = accounts.filter(|(child, account)| *child != demand.child && account.outstanding() > 0);
        let mut other_children: Vec<u32> = other_children.map(|(child, _)| child).collect();
        other_children.sort_unstable();
        other_children.dedup();
        OutcomeV1::LeaseGranted { lifetime_ns, granted, wait_ns, free_units, other_children, used, closed }
    }

    /// Returns the value of [`LeaseGrantV1::headroom`] for a lease that this partition grants.
    pub fn lease_headroom(&self, lease: &LeaseKey) -> u64 {
        self.quota.lease_headroom(lease, self.now_ns)
    }

    /// Records a grant, whose units can be spent from now on. This runs in the child partition.
    pub(super) fn accept_lease(&mut self, grant: &LeaseGrantV1) -> OutcomeV1 {
        if self.limit_of_lease(&grant.lease, self.now_ns).is_none() {
            return OutcomeV1::NoEffect;
        }
        self.quota.sweep_leases(&grant.lease, self.now_ns);
        let updated = self.quota.leases.accept_grant(grant, self.now_ns);
        updated.map_or(OutcomeV1::NoEffect, |share| OutcomeV1::LeaseChanged(share.counters))
    }

    /// Returns the unspent units of a lease to the parent. This runs in the child partition.
    pub(super) fn return_lease(&mut self, lease: &LeaseKey) -> OutcomeV1 {
        let updated = self.quota.leases.return_unused(lease, self.now_ns);
        updated.map_or(OutcomeV1::NoEffect, |share| OutcomeV1::LeaseChanged(share.counters))
    }

    /// Returns the limit that a lease belongs to. Returns `None` if the sender refers to a
    /// different version of the limit, or if the lease's window is too far in the past or the
    /// future.
    fn limit_of_lease(&self, lease: &LeaseKey, now_ns: u64) -> Option<&Limit> {
        let limit = self.quota.limits.get_version(lease.limit, lease.created_rev).filter(|limit| limit.is_leased)?;
        let meter = limit.meter(now_ns);
        let local_window_ns = meter.lease_window_ns(now_ns);
        let is_near = match local_window_ns {
            // Only budgets have windows.
            0 => lease.window_ns == 0,
            _ => !meter.is_past(lease.window_ns, now_ns) && !meter.is_past(local_window_ns, lease.window_ns),
        };
        if is_near { Some(limit) } else { None }
    }
}
