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
//! A lease is valid for a limited period, called a *lifetime*. A lifetime ends [`LIFE_NS`] after
//! the parent last granted or renewed the lease, and its unspent units then expire. An unreachable
//! child therefore ties up units only briefly. To allow for clock error, the units expire slightly
//! earlier on the child and slightly later on the parent. A child discards an expired lease, and
//! its next grant starts a new lifetime.
//!
//! Two partitions' measurements of the same interval can differ by up to `CLOCKS_NS`. To
//! compensate, shared rate limits have a smaller burst and shared rolling windows are longer. As a
//! result, no window admits more than the limit, measured in the log time of any partition.
//!
//! This module uses only costs and counters. It must not depend on tenants or verdicts.

use nethical_protocol::ids::KeyedId;
use nethical_protocol::sometimes;

use super::bucket::{Bucket, GROUPS_APART_NS, Meter};
use super::lease::{Account, Granted, Leases, units_to_grant};
use super::rolling::Cells;
use super::{BucketKey, Quota};
use crate::command::{CountersV1, LeaseDemandV1, LeaseKey};

/// Time from the last grant or renewal of a lease until its lifetime ends.
pub const LIFE_NS: u64 = 10_000_000_000;

/// The changes that result from a child's report, in units, before any new grant.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReportDelta {
    /// Units that all children held before the report, as far as the parent knew.
    held_before: u64,
    /// Leased units that have now expired.
    void: u64,
    /// Leased units that the child returned.
    returned: u64,
    /// Units that the child spent without a grant, which the parent has not counted before.
    ahead: u64,
    /// Leased units that the child spent.
    spent: u64,
    /// An upper bound on when the child used the units in `spent`, in the parent's log time.
    spent_by_ns: u64,
}

impl ReportDelta {
    fn held(&self) -> u64 {
        self.held_before.saturating_sub(self.void).saturating_sub(self.returned).saturating_sub(self.spent)
    }
}

impl Quota {
    /// Handles a lease request for a refilling limit. This runs in the parent partition. It records
    /// the spent and returned units, then grants units from the remaining capacity.
    ///
    /// Returns `None` if this partition has no room for another account.
    pub fn grant_refilling(&mut self, meter: Meter, demand: &LeaseDemandV1, now_ns: u64) -> Option<Granted> {
        let counter = counter_of(&demand.lease);
        let delta = self.advance(meter, &demand.lease, Some((demand.child, demand.counters)), now_ns);
        let used = meter.units(self.in_use(meter, &demand.lease, now_ns));
        let bucket = self.buckets.get(&counter);
        let held = delta.held();
        let free = meter.remaining(used_of(meter, bucket, held, now_ns));
        // The request includes the child's debt, which `advance` has just recorded as granted and
        // spent. Subtract the debt so that it is not granted twice.
        let need = demand.need.saturating_sub(delta.ahead).max(demand.need.min(1));
        let waiting = demand.waiting.saturating_sub(delta.ahead).max(need);
        let demand = &LeaseDemandV1 { need, waiting, ..*demand };
        let wait_ns = if demand.need > free { wait_of(meter, bucket, held, demand.need, now_ns) } else { 0 };
        let account_key = account_key_of(&self.leases, demand, now_ns);
        let known = self.leases.accounts.get(&account_key).copied();
        // If the child has not received the previous grant yet, repeat that grant instead of adding
        // to it. The exception is a child that has overdrawn its lease by at least that grant,
        // because repeating the grant would give it nothing to spend.
        let reported = demand.counters;
        let heard = reported.granted.max(reported.spent.saturating_add(reported.returned));
        let is_heard = known.is_none_or(|known| heard >= known.granted);
        let grant = if is_heard { units_to_grant(free, demand) } else { 0 };
        sometimes!(grant > 0, "a lease on a refilling limit was granted");
        let freed = delta.returned + delta.spent;
        // The parent normally creates no account for a child to which it grants nothing. The
        // exception is a child that has overdrawn its lease, because the parent needs an account to
        // record that debt.
        if grant == 0 && known.is_none() && (demand.need == 0 || reported.debt() == 0) {
            return Some(Granted { life_ns: (0, 0), granted: 0, freed, wait_ns, used });
        }
        if self.leases.is_full_for(&account_key) {
            return None;
        }
        let account = self.leases.accounts.get_or_insert(account_key, Account::default());
        account.granted = account.granted.saturating_add(grant);
        account.used = account.spent.saturating_add(demand.spends.min(account.outstanding()));
        if demand.need > 0 || demand.is_renewal {
            account.until_ns = now_ns.saturating_add(LIFE_NS);
        }
        let granted = account.granted;
        let until_ns = account.until_ns;
        if let (Meter::Rate { period_ns, .. }, true) = (meter, grant > 0) {
            let used = used_of(meter, self.buckets.get(&counter), held, now_ns);
            let level = used.saturating_add(meter.scaled(grant));
            self.buckets.insert(counter, Bucket::Rate { at_ns: now_ns, level, period_ns });
        }
        Some(Granted { life_ns: (account_key.0.window_ns, until_ns), granted, freed, wait_ns, used })
    }

    /// Advances the parent's counter to `now_ns` by removing expired lease lifetimes and recording
    /// the child's report, if there is one.
    pub(super) fn advance(
        &mut self,
        meter: Meter,
        lease: &LeaseKey,
        reported: Option<(u32, CountersV1)>,
        now_ns: u64,
    ) -> ReportDelta {
        let mut delta = ReportDelta { spent_by_ns: now_ns, ..ReportDelta::default() };
        let first = LeaseKey { window_ns: 0, ..*lease };
        let range = (first, 0)..=(LeaseKey { window_ns: u64::MAX, ..first }, u32::MAX);
        let mut over = Vec::new();
        let keys: Vec<(LeaseKey, u32)> = self.leases.accounts.range(range).map(|(key, _)| *key).collect();
        for (life, child) in keys {
            let Some(account) = self.leases.accounts.get_mut(&(life, child)) else { continue };
            delta.held_before = delta.held_before.saturating_add(account.outstanding());
            if is_expired(account, now_ns) {
                delta.void = delta.void.saturating_add(account.outstanding());
                over.push((life, child));
            } else if let Some((_, reported)) =
                reported.filter(|(by, reported)| *by == child && reported.born_ns == life.window_ns)
            {
                note(account, &reported, &mut delta, now_ns);
            }
        }
        for account_key in &over {
            self.leases.accounts.remove(account_key);
        }
        sometimes!(delta.void > 0, "a lease on a refilling limit expired unspent");
        self.apply_delta(meter, counter_of(lease), &delta, now_ns);
        delta
    }

    /// Applies the changes from a child's report to the counter. If the report contains no changes,
    /// the counter is not rewritten.
    fn apply_delta(&mut self, meter: Meter, counter: BucketKey, delta: &ReportDelta, now_ns: u64) {
        if delta.void == 0 && delta.returned == 0 && delta.spent == 0 && delta.ahead == 0 {
            return;
        }
        let bucket = self.buckets.get(&counter);
        let brought = match meter {
            Meter::Rate { .. } => level(meter, bucket, delta, now_ns),
            Meter::Rolling { window_ns, .. } => {
                let gone = delta.spent.saturating_add(delta.ahead).saturating_add(delta.void);
                let cells = if let Some(Bucket::Rolling(cells)) = bucket { cells.clone() } else { Cells::default() };
                if gone > 0 { Bucket::Rolling(cells.charged(gone, window_ns, now_ns)) } else { return }
            }
            _ => return,
        };
        self.buckets.insert(counter, brought);
    }

    /// Visits the next few leases, starting at `after`, and removes any that have expired.
    pub fn sweep_leases(&mut self, after: &LeaseKey, now_ns: u64) {
        let (shares, accounts) = self.leases.next_after(after);
        for lease in shares {
            let share = self.leases.share(&lease);
            let needed_until_ns = share.needed_until_ns().max(share.recent.needed_until_ns());
            let until_ns = share.until_ns.saturating_add(GROUPS_APART_NS).max(needed_until_ns);
            let is_expired = self.meter_of(&lease, now_ns).is_none_or(|meter| match meter.is_flow() {
                true => now_ns >= until_ns,
                false => meter.is_past(lease.window_ns, now_ns),
            });
            if is_expired {
                self.leases.forget(&lease);
            }
        }
        for account_key in accounts {
            match self.meter_of(&account_key.0, now_ns) {
                Some(meter) if meter.is_flow() => {
                    self.advance(meter, &account_key.0, None, now_ns);
                }
                Some(meter) if !meter.is_past(account_key.0.window_ns, now_ns) => {}
                _ => drop(self.leases.accounts.remove(&account_key)),
            }
        }
    }

    fn meter_of(&self, lease: &LeaseKey, now_ns: u64) -> Option<Meter> {
        self.limits.version(lease.limit, lease.born).map(|limit| limit.meter(now_ns))
    }
}

pub(super) fn counter_of(lease: &LeaseKey) -> BucketKey {
    let LeaseKey { slot, limit, born, key, tenant, .. } = *lease;
    BucketKey { slot, limit, born, key, tenant, agent: KeyedId::NONE }
}

/// Returns the key of the account for a request. Each lifetime of a lease has its own account. If
/// the lifetime in the request has expired or is unknown, the key is for a new lifetime that starts
/// at `now_ns`.
fn account_key_of(leases: &Leases, demand: &LeaseDemandV1, now_ns: u64) -> (LeaseKey, u32) {
    let named = (LeaseKey { window_ns: demand.counters.born_ns, ..demand.lease }, demand.child);
    let lives = leases.accounts.get(&named).is_some_and(|account| !is_expired(account, now_ns));
    if lives { named } else { (LeaseKey { window_ns: now_ns, ..demand.lease }, demand.child) }
}

fn is_expired(account: &Account, now_ns: u64) -> bool {
    now_ns >= account.until_ns.saturating_add(GROUPS_APART_NS)
}

fn note(account: &mut Account, reported: &CountersV1, delta: &mut ReportDelta, now_ns: u64) {
    let returned = account.returned.max(reported.returned.min(account.granted));
    delta.ahead = reported.spent.saturating_sub(account.granted.saturating_sub(reported.returned));
    account.granted = account.granted.saturating_add(delta.ahead);
    let spent = account.spent.max(reported.spent.min(account.granted - returned));
    if spent > account.spent {
        delta.spent_by_ns = reported.spent_at_ns.saturating_add(GROUPS_APART_NS).min(now_ns);
    }
    delta.returned = returned - account.returned;
    delta.spent = (spent - account.spent).saturating_sub(delta.ahead);
    account.returned = returned;
    account.spent = spent;
    account.used = spent;
}

/// Returns the updated counter of a rate limit. The bucket's level falls over time, but never below
/// the number of units that the children hold.
fn level(meter: Meter, bucket: Option<&Bucket>, delta: &ReportDelta, now_ns: u64) -> Bucket {
    let (Meter::Rate { amount, period_ns, .. }, floor) = (meter, |units: u64| meter.scaled(units)) else {
        return Bucket::Lifetime { spent: u64::MAX };
    };
    let last_ns = if let Some(Bucket::Rate { at_ns, .. }) = bucket { *at_ns } else { 0 };
    let spent_by_ns = delta.spent_by_ns.clamp(last_ns.min(now_ns), now_ns);
    let then = meter.used(bucket, spent_by_ns).max(floor(delta.held_before)).saturating_add(floor(delta.ahead));
    let leaked = u128::from(now_ns - spent_by_ns) * u128::from(amount);
    let before = then.saturating_sub(leaked).max(floor(delta.held_before.saturating_sub(delta.spent)));
    let after = before.saturating_sub(floor(delta.returned)).max(floor(delta.held()));
    Bucket::Rate { at_ns: now_ns, level: after, period_ns }
}

/// Returns the units that are either used or leased to children, in the meter's scale.
pub(super) fn used_of(meter: Meter, bucket: Option<&Bucket>, held: u64, now_ns: u64) -> u128 {
    let used = meter.used(bucket, now_ns);
    let held = meter.scaled(held);
    match meter {
        Meter::Rate { .. } => used.max(held),
        _ => used.saturating_add(held),
    }
}

/// Returns the nanoseconds until `need` units are free, assuming that no other request takes them.
/// Returns the length of a lease lifetime if refilling alone cannot free that many units.
fn wait_of(meter: Meter, bucket: Option<&Bucket>, held: u64, need: u64, now_ns: u64) -> u64 {
    match meter.cap().checked_sub(held).and_then(|capacity| capacity.checked_sub(need)) {
        None => LIFE_NS,
        Some(capacity) if matches!(meter, Meter::Rate { .. }) => {
            meter.wait_for(bucket, meter.scaled(capacity.saturating_add(held)), now_ns)
        }
        Some(capacity) => meter.wait_for(bucket, u128::from(capacity), now_ns),
    }
}
