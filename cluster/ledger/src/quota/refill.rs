//! Leases of refilling limits, which are rate limits and rolling windows. Only the parent
//! partition, which grants the leases, refills such a limit.
//!
//! The parent stores the limit's counter and grants units from it to child partitions. Let P be the
//! units left at the parent and H the units held by the children. Their sum must not exceed the
//! capacity: P + H ≤ burst. The parent does not know H exactly. From the children's reports, it
//! knows only the outstanding units O = granted − returned − spent, and O is never less than H. The
//! parent therefore counts O as used:
//!
//! - A *rate limit* is a leaky bucket, whose level rises with each grant and leaks (falls) over
//!   time. The level never falls below O, so at most `rate · t + burst` units are admitted in any
//!   interval t. When a child reports spent units, the parent lets them leak from the time at which
//!   they were spent, not from the time of the report.
//! - The usage of a *rolling window* is O plus the reported spending. Spending enters the window at
//!   the time of the report.
//!
//! To prove the bound for rate limits, let G be the units granted during the interval. Take H, O
//! and the level at the start of the interval. The children can spend only what they hold or are
//! granted, so admitted ≤ G + H. The bucket limits grants to G ≤ burst − level + rate · t. Finally,
//! H ≤ O ≤ level, so G + H ≤ burst + rate · t.
//!
//! A child can report more spending than it was granted, because an action used more than it
//! reserved or because the lease was overdrawn (see [`super::overdraft`]). The parent records the
//! excess as granted and spent, regardless of how many units it has left. Its counter can then
//! exceed the burst or cap, and it grants nothing until the excess has leaked. Recording the excess
//! admits no additional actions, because those units have already been spent.
//!
//! A lease is valid for a limited period, called a *lifetime*. A lifetime ends [`LIFETIME_NS`]
//! after the parent last granted or renewed the lease, and its unspent units then expire. An
//! unreachable child therefore ties up units only briefly. To allow for clock error, the units
//! expire slightly earlier on the child and slightly later on the parent. A child discards an
//! expired lease, and its next grant starts a new lifetime.
//!
//! Two partitions' measurements of the same interval can differ by up to `INTERVAL_ERROR_NS`. To
//! compensate, shared rate limits have a smaller burst and shared rolling windows are longer. As a
//! result, no window admits more than the limit, measured in the log time of any partition.
//!
//! This module uses only costs and counters. It must not depend on tenants or verdicts.

use nethical_protocol::ids::KeyedId;
use nethical_protocol::sometimes;

use super::bucket::{Bucket, CLOCK_SKEW_NS, Meter};
use super::lease::{GrantResult, LeaseAccount, Leases, units_to_grant};
use super::rolling::Cells;
use super::{BucketKey, Quota};
use crate::command::{CountersV1, LeaseDemandV1, LeaseKey};

/// Time from the last grant or renewal of a lease until its lifetime ends.
pub const LIFETIME_NS: u64 = 10_000_000_000;

/// The changes that result from a child's report, in units, before any new grant.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReportDelta {
    /// Units that all children held before the report, as far as the parent knew.
    outstanding_before: u64,
    /// Leased units that have now expired.
    expired: u64,
    /// Leased units that the child returned.
    returned: u64,
    /// Units that the child spent without a grant, which the parent has not counted before.
    overdrawn: u64,
    /// Leased units that the child spent.
    spent: u64,
    /// An upper bound on when the child used the units in `spent`, in the parent's log time.
    spent_by_ns: u64,
}

impl ReportDelta {
    fn outstanding_after(&self) -> u64 {
        self.outstanding_before.saturating_sub(self.expired).saturating_sub(self.returned).saturating_sub(self.spent)
    }
}

impl Quota {
    /// Handles a lease request for a refilling limit. This runs in the parent partition. It records
    /// the spent and returned units, then grants units from the remaining capacity.
    ///
    /// Returns `None` if this partition has no room for another account.
    pub fn grant_refilling(&mut self, meter: Meter, demand: &LeaseDemandV1, now_ns: u64) -> Option<GrantResult> {
        let counter = counter_of(&demand.lease);
        let delta = self.advance_parent_counter(meter, &demand.lease, Some((demand.child, demand.counters)), now_ns);
        let used = meter.units(self.reported_usage(meter, &demand.lease, now_ns));
        let bucket = self.buckets.get(&counter);
        let outstanding = delta.outstanding_after();
        let free = meter.remaining(used_or_leased(meter, bucket, outstanding, now_ns));

        // The request includes the child's debt, which `advance_parent_counter` has just recorded
        // as granted and spent. Subtract the debt so that it is not granted twice.
        let needed_units = demand.needed_units.saturating_sub(delta.overdrawn).max(demand.needed_units.min(1));
        let waiting_units = demand.waiting_units.saturating_sub(delta.overdrawn).max(needed_units);
        let demand = &LeaseDemandV1 { needed_units, waiting_units, ..*demand };
        let wait_ns = if demand.needed_units > free {
            time_until_free_ns(meter, bucket, outstanding, demand.needed_units, now_ns)
        } else {
            0
        };

        let account_key = account_key_of(&self.leases, demand, now_ns);
        let existing = self.leases.accounts.get(&account_key).copied();
        // If the child has not received the previous grant yet, repeat that grant instead of adding
        // to it. The exception is a child that has overdrawn its lease by at least that grant,
        // because repeating the grant would give it nothing to spend.
        let reported = demand.counters;
        let acknowledged = reported.granted.max(reported.spent.saturating_add(reported.returned));
        let is_grant_received = existing.is_none_or(|existing| acknowledged >= existing.granted);
        let grant = if is_grant_received { units_to_grant(free, demand) } else { 0 };
        sometimes!(grant > 0, "a lease on a refilling limit was granted");
        let free_units = free - grant;
        // The parent normally creates no account for a child to which it grants nothing. The
        // exception is a child that has overdrawn its lease, because the parent needs an account to
        // record that debt.
        if grant == 0 && existing.is_none() && (demand.needed_units == 0 || reported.debt() == 0) {
            return Some(GrantResult { lifetime_ns: (0, 0), granted: 0, wait_ns, free_units, used, closed: 0 });
        }
        if self.leases.is_full_for_account(&account_key) {
            return None;
        }

        let account = self.leases.accounts.get_or_insert(account_key, LeaseAccount::default());
        account.granted = account.granted.saturating_add(grant);
        account.used = account.spent.saturating_add(demand.immediate_units.min(account.outstanding()));
        // A request that only reports counters does not extend the lifetime.
        if demand.needed_units > 0 || demand.is_renewal {
            account.until_ns = now_ns.saturating_add(LIFETIME_NS);
        }
        let granted = account.granted;
        let until_ns = account.until_ns;

        // A rate limit counts units when they are granted, and a rolling window once spent.
        if grant > 0
            && let Meter::Rate { period_ns, .. } = meter
        {
            let level_before = used_or_leased(meter, self.buckets.get(&counter), outstanding, now_ns);
            let level = level_before.saturating_add(meter.scaled(grant));
            self.buckets.insert(counter, Bucket::Rate { at_ns: now_ns, level, period_ns });
        }
        Some(GrantResult {
            lifetime_ns: (account_key.0.window_ns, until_ns),
            granted,
            wait_ns,
            free_units,
            used,
            closed: 0,
        })
    }

    /// Advances the parent's counter to `now_ns` by removing expired lease lifetimes and recording
    /// the child's report, if there is one.
    pub(super) fn advance_parent_counter(
        &mut self,
        meter: Meter,
        lease: &LeaseKey,
        reported: Option<(u32, CountersV1)>,
        now_ns: u64,
    ) -> ReportDelta {
        let mut delta = ReportDelta { spent_by_ns: now_ns, ..ReportDelta::default() };
        let first = LeaseKey { window_ns: 0, ..*lease };
        let range = (first, 0)..=(LeaseKey { window_ns: u64::MAX, ..first }, u32::MAX);
        let mut expired_accounts = Vec::new();
        let keys: Vec<(LeaseKey, u32)> = self.leases.accounts.range(range).map(|(key, _)| *key).collect();
        for (lifetime_key, child) in keys {
            let Some(account) = self.leases.accounts.get_mut(&(lifetime_key, child)) else { continue };
            delta.outstanding_before = delta.outstanding_before.saturating_add(account.outstanding());
            if is_expired(account, now_ns) {
                delta.expired = delta.expired.saturating_add(account.outstanding());
                expired_accounts.push((lifetime_key, child));
            } else if let Some((reporter, reported)) = reported
                && reporter == child
                && reported.lifetime_start_ns == lifetime_key.window_ns
            {
                merge_report(account, &reported, &mut delta, now_ns);
            }
        }
        for account_key in &expired_accounts {
            self.leases.accounts.remove(account_key);
        }
        sometimes!(delta.expired > 0, "a lease on a refilling limit expired unspent");
        self.apply_delta(meter, counter_of(lease), &delta, now_ns);
        delta
    }

    /// Applies the changes from a child's report to the counter. If the report contains no changes,
    /// the counter is not rewritten.
    fn apply_delta(&mut self, meter: Meter, counter: BucketKey, delta: &ReportDelta, now_ns: u64) {
        if delta.expired == 0 && delta.returned == 0 && delta.spent == 0 && delta.overdrawn == 0 {
            return;
        }
        let bucket = self.buckets.get(&counter);
        let updated = match meter {
            Meter::Rate { .. } => updated_rate_bucket(meter, bucket, delta, now_ns),
            Meter::Rolling { window_ns, .. } => {
                // Expired units count as spent, because the child may have spent them unreported.
                let consumed = delta.spent.saturating_add(delta.overdrawn).saturating_add(delta.expired);
                let cells = if let Some(Bucket::Rolling(cells)) = bucket { cells.clone() } else { Cells::default() };
                if consumed > 0 { Bucket::Rolling(cells.charged(consumed, window_ns, now_ns)) } else { return }
            }
            _ => return,
        };
        self.buckets.insert(counter, updated);
    }

    /// Visits the next few leases, starting at `start`, and removes any that have expired.
    pub fn sweep_leases(&mut self, start: &LeaseKey, now_ns: u64) {
        let (shares, accounts) = self.leases.sweep_candidates(start);
        for lease in shares {
            let share = self.leases.share(&lease);
            let needed_until_ns = share.needed_until_ns().max(share.recent_use.needed_until_ns());
            let until_ns = share.until_ns.saturating_add(CLOCK_SKEW_NS).max(needed_until_ns);
            let is_expired = match self.meter_of(&lease, now_ns) {
                Some(meter) if meter.is_refilling() => now_ns >= until_ns,
                Some(meter) => meter.is_past(lease.window_ns, now_ns),
                None => true,
            };
            if is_expired {
                self.leases.discard_share(&lease);
            }
        }

        // Advancing the counter of a refilling limit also removes its expired accounts.
        for account_key in accounts {
            match self.meter_of(&account_key.0, now_ns) {
                Some(meter) if meter.is_refilling() => {
                    self.advance_parent_counter(meter, &account_key.0, None, now_ns);
                }
                Some(meter) if !meter.is_past(account_key.0.window_ns, now_ns) => {}
                _ => drop(self.leases.accounts.remove(&account_key)),
            }
        }
    }

    /// Returns the meter of a lease's limit, or `None` if that version of the limit no longer
    /// exists.
    fn meter_of(&self, lease: &LeaseKey, now_ns: u64) -> Option<Meter> {
        self.limits.get_version(lease.limit, lease.created_rev).map(|limit| limit.meter(now_ns))
    }
}

/// Returns the key of the counter that the parent keeps for a lease.
pub(super) fn counter_of(lease: &LeaseKey) -> BucketKey {
    let LeaseKey { slot, limit, created_rev, key, tenant, .. } = *lease;
    BucketKey { slot, limit, created_rev, key, tenant, agent: KeyedId::NONE, session: KeyedId::NONE }
}

/// Returns the key of the account for a request. Each lifetime of a lease has its own account. If
/// the lifetime in the request has expired or is unknown, the key is for a new lifetime that starts
/// at `now_ns`.
fn account_key_of(leases: &Leases, demand: &LeaseDemandV1, now_ns: u64) -> (LeaseKey, u32) {
    let reported_key = (LeaseKey { window_ns: demand.counters.lifetime_start_ns, ..demand.lease }, demand.child);
    let is_live = leases.accounts.get(&reported_key).is_some_and(|account| !is_expired(account, now_ns));
    if is_live { reported_key } else { (LeaseKey { window_ns: now_ns, ..demand.lease }, demand.child) }
}

fn is_expired(account: &LeaseAccount, now_ns: u64) -> bool {
    now_ns >= account.until_ns.saturating_add(CLOCK_SKEW_NS)
}

/// Merges a child's totals into its account, and writes the differences to `delta`.
fn merge_report(account: &mut LeaseAccount, reported: &CountersV1, delta: &mut ReportDelta, now_ns: u64) {
    let returned = account.returned.max(reported.returned.min(account.granted));
    // Spending beyond the lease is recorded as granted, and is not counted again in `delta.spent`.
    delta.overdrawn = reported.spent.saturating_sub(account.granted.saturating_sub(reported.returned));
    account.granted = account.granted.saturating_add(delta.overdrawn);
    let spent = account.spent.max(reported.spent.min(account.granted - returned));
    if spent > account.spent {
        delta.spent_by_ns = reported.spent_at_ns.saturating_add(CLOCK_SKEW_NS).min(now_ns);
    }
    delta.returned = returned - account.returned;
    delta.spent = (spent - account.spent).saturating_sub(delta.overdrawn);
    account.returned = returned;
    account.spent = spent;
    account.used = spent;
}

/// Returns the updated counter of a rate limit. The bucket's level falls over time, but never below
/// the number of units that the children hold.
fn updated_rate_bucket(meter: Meter, bucket: Option<&Bucket>, delta: &ReportDelta, now_ns: u64) -> Bucket {
    // The caller passes only rate limits, but applying a command must not panic.
    let Meter::Rate { amount, period_ns, .. } = meter else { return Bucket::Lifetime { spent: u64::MAX } };
    let scaled = |units: u64| meter.scaled(units);

    // Spent units leak from the time at which they were spent, not from the time of the report.
    let last_ns = if let Some(Bucket::Rate { at_ns, .. }) = bucket { *at_ns } else { 0 };
    let spent_by_ns = delta.spent_by_ns.clamp(last_ns.min(now_ns), now_ns);
    let level_when_spent =
        meter.used(bucket, spent_by_ns).max(scaled(delta.outstanding_before)).saturating_add(scaled(delta.overdrawn));
    let leaked = u128::from(now_ns - spent_by_ns) * u128::from(amount);
    let level_before_return =
        level_when_spent.saturating_sub(leaked).max(scaled(delta.outstanding_before.saturating_sub(delta.spent)));
    let level_after_return =
        level_before_return.saturating_sub(scaled(delta.returned)).max(scaled(delta.outstanding_after()));
    Bucket::Rate { at_ns: now_ns, level: level_after_return, period_ns }
}

/// Returns the units that are either used or leased to children, in the meter's scale.
pub(super) fn used_or_leased(meter: Meter, bucket: Option<&Bucket>, outstanding: u64, now_ns: u64) -> u128 {
    let used = meter.used(bucket, now_ns);
    let outstanding = meter.scaled(outstanding);
    match meter {
        Meter::Rate { .. } => used.max(outstanding),
        _ => used.saturating_add(outstanding),
    }
}

/// Returns the nanoseconds until `needed_units` units are free, assuming that no other request
/// takes them. Returns the length of a lease lifetime if refilling alone cannot free that many
/// units.
fn time_until_free_ns(meter: Meter, bucket: Option<&Bucket>, outstanding: u64, needed_units: u64, now_ns: u64) -> u64 {
    match meter.cap().checked_sub(outstanding).and_then(|capacity| capacity.checked_sub(needed_units)) {
        None => LIFETIME_NS,
        // The level of a rate limit already includes the outstanding units.
        Some(capacity) if matches!(meter, Meter::Rate { .. }) => {
            meter.time_until_at_most_ns(bucket, meter.scaled(capacity.saturating_add(outstanding)), now_ns)
        }
        Some(capacity) => meter.time_until_at_most_ns(bucket, u128::from(capacity), now_ns),
    }
}
