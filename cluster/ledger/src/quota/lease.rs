//! Leases, which let several partitions share a limit without coordinating on every action.
//!
//! Each counter of a shared limit is managed by one partition, its *parent*. The limit's number and
//! the counter's key are hashed to a slot, and the parent is the partition that owns that
//! slot. The partitions whose agents are charged to the counter are its *children*. The parent must
//! lease units to a child before the child can spend them. The child's side of a lease is a
//! [`LeaseShare`], and the parent's side is an [`LeaseAccount`].
//!
//! The two sides exchange only monotonically increasing totals: *granted*, *returned* and *spent*.
//! Each side merges a received total by taking the maximum, so lost, duplicated and delayed
//! messages are harmless. The child's copy of `granted` can only lag behind the parent's. The
//! parent's copies of `returned` and `spent` can only lag behind the child's. A child never spends
//! more than granted − returned.
//!
//! - For *non-refilling limits* (budgets, lifetime caps and concurrency limits), the parent adds up
//!   granted − returned over all children, and never lets that sum exceed the cap. Total spending
//!   therefore never exceeds the cap, even if nodes crash or become unreachable. A budget has a
//!   separate lease for each calendar window. The child selects the window by its own log time, so
//!   the clocks of different partitions are never compared. Units are never reclaimed by a timeout.
//!   Units that a child still holds at the end of the window expire. A child closes an idle lease,
//!   which ends its *lifetime*. See [`super::close`].
//! - *Refilling limits* (rate limits and rolling windows) regain capacity over time, but only at
//!   the parent. The lifetime of their leases is short, and ends by itself. See
//!   [`super::refill`].
//!
//! A lease is sized according to the child's recent usage and is renewed before it runs out. See
//! [`super::recent_use`] and [`super::renewal`].
//!
//! If the parent runs out of units, it can *recall* them, which asks the other children to return
//! their unused units. While an action waits for a lease, its partition *pins* the units that the
//! action needs. Pinned units cannot be recalled.
//!
//! Limits in shadow and soft mode also spend leases, but overdraw a lease that is too small. See
//! [`super::overdraft`].
//!
//! Lowering a cap below the units already granted does not revoke any of them. The parent counts
//! all granted units against the new cap.

use nethical_protocol::sha256::Sha256;

use nethical_protocol::ids::{KeyedId, LimitNumber, Slot};
use nethical_protocol::limits::SLOTS;
use nethical_protocol::tables::Table;
use nethical_protocol::{always, sometimes};

use super::bucket::{CLOCK_SKEW_NS, CapacityCheck, Meter};
use super::recent_use::RecentUse;
use super::{BucketKey, Claim};
use crate::command::{CountersV1, LeaseDemandV1, LeaseGrantV1, LeaseKey};
use crate::share::{FairMap, TenantOwned};

/// After the parent refuses a lease request, the child waits this long before it retries.
const REFUSAL_NS: u64 = 1_000_000_000;
/// How long a child stops requesting units in advance after it learns that the parent is running
/// low.
pub const RENEWAL_PAUSE_NS: u64 = 1_000_000_000;
/// How long a waiting action pins its units, so that the parent cannot recall them.
///
/// An action's leases are ordered by limit number. This time applies to the first lease that is too
/// small and to all leases before it. Later leases that are too small use [`SHORT_PIN_NS`].
///
/// The pin must outlast a lease request in which the parent first recalls units from other
/// children. That takes two round trips of 330 ms and six Raft commits of 120 ms.
pub const PIN_NS: u64 = 1_500_000_000;
/// The shorter pin duration, for an action that is waiting for several leases. It applies to all of
/// those leases except the one with the lowest limit number.
///
/// The leader requests all of these leases at once, but the grants arrive at different times. The
/// pin covers the usual gap between the first and the last grant, as long as no parent has to
/// recall units. The pin is short because a parent cannot recall pinned units for another child. If
/// the pin expires and the units are recalled, the leader must request them again.
pub const SHORT_PIN_NS: u64 = 300_000_000;
/// Number of leases that are checked for expiry each time a lease changes.
const SWEPT_PER_CHANGE: usize = 4;

impl LeaseKey {
    /// Creates the key of the lease for a counter and a window.
    pub fn for_counter(bucket: BucketKey, window_ns: u64) -> Self {
        let BucketKey { slot, limit, created_rev, key, tenant, .. } = bucket;
        Self { slot, limit, created_rev, key, tenant, window_ns }
    }
}

impl<V> TenantOwned<V> for LeaseKey {
    fn tenant(&self, _: &V) -> KeyedId {
        self.tenant
    }
}

impl<T: Ord, V> TenantOwned<V> for (LeaseKey, T) {
    fn tenant(&self, _: &V) -> KeyedId {
        self.0.tenant
    }
}

/// Returns the slot that determines the parent partition of a lease.
///
/// The slot is derived from the SHA-256 hash of `"nethical lease 1"`, the limit number (as a
/// little-endian `u64`) and the key. It is the first two bytes of the hash, read as little-endian,
/// modulo 4,096. This mapping must never change.
pub fn slot_of_lease(limit: LimitNumber, key: KeyedId) -> Slot {
    let mut hash = Sha256::new_with_prefix(b"nethical lease 1");
    hash.update(u64::from(limit.0).to_le_bytes());
    hash.update(key.0);
    let digest = hash.finalize();
    Slot(u16::from_le_bytes([digest[0], digest[1]]) % SLOTS)
}

/// A child partition's side of a lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LeaseShare {
    /// The totals of granted, returned and spent units.
    pub counters: CountersV1,
    /// When the lease expires, in the parent's log time. [`u64::MAX`] for non-refilling limits.
    pub until_ns: u64,
    /// Log time until which the parent's last refusal is in effect.
    pub refused_until_ns: u64,
    /// The [`LeaseGrantV1::available_units`] of the last refusal.
    pub available_units: u64,
    /// Log time at which the parent expects to have enough units again, according to its last
    /// refusal, or 0 if unknown.
    pub available_at_ns: u64,
    /// Whether the last refused request was for a critical action. If so, the parent has no units
    /// for any action.
    pub is_refused_to_all: bool,
    /// Whether the parent refused the last request because its table was full.
    pub is_parent_full: bool,
    /// Units that are set aside for actions that are waiting for the leases of other limits.
    pub pinned_units: u64,
    /// Log time until which the parent cannot recall the pinned units. Without pinning, two actions
    /// that each need two leases could keep taking one lease from each other (livelock).
    pub pinned_until_ns: u64,
    /// Log time until which the debt from overdrawing the lease is kept. If `until_ns` is later,
    /// the debt is kept until then instead. [`u64::MAX`] for non-refilling limits.
    pub debt_until_ns: u64,
    /// Log time until which a shadow or soft limit reports violations because the parent refused a
    /// request.
    pub exhausted_until_ns: u64,
    /// Like `exhausted_until_ns`, but for critical actions.
    pub exhausted_critical_until_ns: u64,
    /// The parent's latest report of the limit's total usage.
    pub parent_usage: ParentUsage,
    /// The latest [`LeaseGrantV1::headroom`].
    pub headroom: u64,
    /// The child's recent usage, inherited from earlier windows and lease lifetimes.
    pub recent_use: RecentUse,
    /// Log time until which renewals are paused. After the pause, a renewal requests more units
    /// only if an action has used the lease at or after this time.
    pub renewal_paused_until_ns: u64,
}

impl LeaseShare {
    /// Returns the units that this partition can still spend. To allow for clock skew, the child
    /// treats the lease as expired slightly earlier than the parent does.
    pub fn balance(&self, now_ns: u64) -> u64 {
        if now_ns < self.until_ns.saturating_sub(CLOCK_SKEW_NS) { self.counters.balance() } else { 0 }
    }

    /// Returns the unspent units that the parent may still count as leased. Unlike [`Self::balance`], this
    /// includes units that have only just expired here, because a request extends their lifetime.
    pub fn renewable_balance(&self, now_ns: u64) -> u64 {
        if now_ns < self.until_ns.saturating_add(2 * CLOCK_SKEW_NS) { self.counters.balance() } else { 0 }
    }

    /// Pins `amount` units for `duration_ns` nanoseconds. If several actions are waiting, the
    /// largest amount is pinned.
    fn pin(&mut self, amount: u64, duration_ns: u64, now_ns: u64) {
        if amount > 0 {
            let already_pinned = self.pinned_at(now_ns);
            let until_ns = now_ns.saturating_add(duration_ns);
            let until_ns = if already_pinned > 0 { self.pinned_until_ns.max(until_ns) } else { until_ns };
            self.pinned_units = already_pinned.max(amount);
            self.pinned_until_ns = until_ns;
        }
    }

    /// Returns the units that are currently set aside for waiting actions. The parent cannot recall
    /// these units.
    pub fn pinned_at(&self, now_ns: u64) -> u64 {
        if now_ns < self.pinned_until_ns { self.pinned_units } else { 0 }
    }

    /// Returns `true` if the parent's last refusal is still in effect. It stays in effect longer
    /// for an action that waited for the parent's response (`has_requested_lease`).
    pub fn is_refused(&self, has_requested_lease: bool, now_ns: u64) -> bool {
        let extension_ns = if has_requested_lease && self.refused_until_ns > 0 { REFUSAL_NS } else { 0 };
        now_ns < self.refused_until_ns.saturating_add(extension_ns)
    }

    /// Returns the units that were spent in excess of the lease, or 0 if that debt has expired.
    pub fn debt(&self, now_ns: u64) -> u64 {
        if now_ns < self.until_ns.max(self.debt_until_ns) { self.counters.debt() } else { 0 }
    }
}

/// The parent partition's side of a lease. The parent has one account for each child.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LeaseAccount {
    /// Total units granted.
    pub granted: u64,
    /// Total units that the child has reported as returned.
    pub returned: u64,
    /// Total units that the child has reported as spent. Always 0 for non-refilling limits.
    pub spent: u64,
    /// Log time at which the lease expires. [`u64::MAX`] for non-refilling limits.
    pub until_ns: u64,
    /// An estimate of the units spent, used for usage reports. It is the spending that the child
    /// reported, plus the granted units that waiting actions are about to spend.
    pub used: u64,
    /// Start of the lifetime of a lease on a non-refilling limit. 0 for a refilling limit, whose
    /// accounts have it in their key.
    pub lifetime_start_ns: u64,
    /// Total credits that the child has reported, and that the parent has applied to its counter.
    pub credited: u64,
    /// Whether a report has shown that the child received this lifetime.
    pub is_acknowledged: bool,
}

impl LeaseAccount {
    /// Returns the units that the child may still spend, as far as the parent knows. For
    /// non-refilling limits, the parent does not subtract spending, so the result includes units
    /// that the child has already spent.
    pub fn outstanding(&self) -> u64 {
        self.granted.saturating_sub(self.returned).saturating_sub(self.spent)
    }

    /// Returns the units that the child holds and is not known to have spent.
    pub fn idle(&self) -> u64 {
        self.granted.saturating_sub(self.returned).saturating_sub(self.used)
    }

    /// Records the returned and spent units that a child reported for a non-refilling limit. The
    /// spent amount can decrease, because a reservation refunds its unused units when it ends.
    pub(super) fn apply_report(&mut self, reported: &CountersV1) {
        self.returned = self.returned.max(reported.returned.min(self.granted));
        self.used = reported.spent;
        // The parent's leader may itself fill in `granted`, so only the other totals come from the child.
        self.is_acknowledged |= reported.spent > 0 || reported.returned > 0 || reported.credited > 0;
    }
}

/// The parent's response to a lease request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantResult {
    /// The start and end of the period for which the lease is valid (its *lifetime*). See
    /// [`CountersV1::lifetime_start_ns`] and [`LeaseShare::until_ns`].
    pub lifetime_ns: (u64, u64),
    /// Total units granted to the child during the lease's current lifetime.
    pub granted: u64,
    /// Nanoseconds until enough units are available, or 0 if they are available now or the time is
    /// unknown.
    pub wait_ns: u64,
    /// Units that are neither used nor leased after this grant.
    pub free_units: u64,
    /// Total units used by all children, as far as they have reported them.
    pub used: u64,
    /// The part of `used` that was spent under leases that are closed.
    pub closed: u64,
}

/// The leases of a partition, in its roles as child and as parent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leases {
    /// The leases that this partition holds as a child.
    pub(crate) shares: FairMap<LeaseKey, LeaseShare>,
    /// The leases that this partition has granted as a parent, keyed by lease and child.
    pub(crate) accounts: FairMap<(LeaseKey, u32), LeaseAccount>,
    /// The start time of the newest lease that this partition has discarded. A grant for a lease
    /// that started at or before this time is stale and must be ignored. A new lease cannot be
    /// mistaken for a stale one: leases last longer than the maximum clock skew, so a new lease
    /// always has a later start time.
    pub(crate) discarded_lifetime_ns: u64,
    /// The start time of the newest lifetime that this partition has merged into a counter. A lifetime
    /// that started later is either open or unknown to this partition.
    pub(crate) merged_lifetime_ns: u64,
}

impl Leases {
    /// Returns this partition's side of a lease, which is empty if the partition does not hold the
    /// lease.
    pub fn share(&self, lease: &LeaseKey) -> LeaseShare {
        self.shares.get(lease).copied().unwrap_or_default()
    }

    /// Returns this partition's recent usage of a lease. The usage may have been recorded for the
    /// same counter in an earlier window.
    pub fn recent_use(&self, lease: &LeaseKey) -> RecentUse {
        let shares = self.shares.range(LeaseKey { window_ns: 0, ..*lease }..=*lease);
        shares.map(|(_, share)| share.recent_use).max_by_key(|recent| recent.at_ns).unwrap_or_default()
    }

    /// Iterates over the parent's accounts for a lease, each with the Raft group id of its child. A
    /// refilling limit (`is_refilling`) has a separate account for each lifetime of a child's
    /// lease, and all of them are included.
    pub fn accounts_of(&self, lease: &LeaseKey, is_refilling: bool) -> impl Iterator<Item = (u32, LeaseAccount)> {
        let last_key = if is_refilling { LeaseKey { window_ns: u64::MAX, ..*lease } } else { *lease };
        self.accounts.range((*lease, 0)..=(last_key, u32::MAX)).map(|((_, child), account)| (*child, *account))
    }

    /// Returns `true` if the account does not exist and its tenant has no room for another account.
    pub fn is_full_for_account(&self, account_key: &(LeaseKey, u32)) -> bool {
        !self.accounts.contains_key(account_key)
            && !self.accounts.tenants().admits(account_key.0.tenant, Table::Leases.capacity())
    }

    /// Handles a lease request for a non-refilling limit. This runs in the parent partition. It
    /// records the returned units, then grants units from what is left of `cap`.
    ///
    /// Returns `None` if this partition has no room for another account.
    pub fn grant(&mut self, demand: &LeaseDemandV1, cap: u64, now_ns: u64) -> Option<GrantResult> {
        let account_key = (demand.lease, demand.child);
        let reported = demand.counters;
        let mut leased_elsewhere = 0u64;
        let mut used = reported.spent;
        for (child, account) in self.accounts_of(&demand.lease, false) {
            if child != demand.child {
                leased_elsewhere = leased_elsewhere.saturating_add(account.outstanding());
                used = used.saturating_add(account.used);
            }
        }

        let existing = self.accounts.get(&account_key).copied();
        let lifetime_start_ns = now_ns.max(self.merged_lifetime_ns.saturating_add(1));
        let mut account =
            existing.unwrap_or(LeaseAccount { lifetime_start_ns, until_ns: u64::MAX, ..LeaseAccount::default() });
        let mut received = 0;
        let is_same_lifetime = reported.lifetime_start_ns == account.lifetime_start_ns;
        if is_same_lifetime {
            always!(
                reported.granted <= account.granted,
                "lease-granted-first",
                "{demand:?} and the parent knows {account:?}"
            );
            account.apply_report(&reported);
            received = reported.granted;
        }
        // If the child has not received the previous grant yet, repeat that grant instead of adding
        // to it.
        let mut free_units = cap.saturating_sub(leased_elsewhere).saturating_sub(account.outstanding());
        if received >= account.granted {
            let grant = units_to_grant(free_units, demand);
            free_units -= grant;
            account.granted = account.granted.saturating_add(grant);
            sometimes!(grant > 0, "a lease was granted");
            sometimes!(grant == 0 && demand.needed_units > 0, "a parent had no capacity left to lease");
        }
        // Units for waiting actions count as used, because those actions are about to run.
        if is_same_lifetime || reported.lifetime_start_ns == 0 {
            account.used = reported.spent;
            account.used = account.used.saturating_add(demand.immediate_units.min(account.idle()));
        }

        // A child needs an account only for a grant, or to report a debt or a credit.
        let result = GrantResult { lifetime_ns: (0, u64::MAX), granted: 0, wait_ns: 0, free_units, used, closed: 0 };
        if existing.is_none() && account.granted == 0 && reported.debt() == 0 && reported.credited == 0 {
            return Some(result);
        }
        if self.is_full_for_account(&account_key) {
            return None;
        }
        self.accounts.insert(account_key, account);
        Some(GrantResult { lifetime_ns: (account.lifetime_start_ns, u64::MAX), granted: account.granted, ..result })
    }

    /// Applies the parent's response to a lease request. This runs in the child partition. The
    /// response raises the granted total, starts a new lifetime of the lease, or records a refusal.
    ///
    /// Returns the updated lease, or `None` if the grant is stale or there is no room for another
    /// lease.
    pub fn accept_grant(&mut self, grant: &LeaseGrantV1, now_ns: u64) -> Option<LeaseShare> {
        if self.is_full_for_share(&grant.lease) {
            return None;
        }
        let (lifetime_start_ns, until_ns) = grant.lifetime_ns;
        // Compare lifetimes instead of only checking that the lease exists. A refusal recreates the
        // entry of a discarded lease, and that entry must not accept the old lifetime's grants.
        let is_current_lifetime =
            self.shares.get(&grant.lease).is_some_and(|share| share.counters.lifetime_start_ns == lifetime_start_ns);
        let is_late = lifetime_start_ns > 0 && lifetime_start_ns <= self.discarded_lifetime_ns && !is_current_lifetime;
        if is_late {
            sometimes!(true, "a grant arrived after its lease state was removed");
            // The parent repeats the grant of a non-refilling limit until its lifetime is closed.
            if until_ns == u64::MAX {
                self.shares.get_or_insert(grant.lease, LeaseShare::default()).reject_lifetime(lifetime_start_ns);
            }
            return None;
        }

        let recent = self.recent_use(&grant.lease);
        let share = self.shares.get_or_insert(grant.lease, LeaseShare::default());
        share.recent_use = recent;
        share.headroom = grant.headroom;
        let parent_usage = ParentUsage::from_report(grant, share.counters.spent, now_ns);

        // Units that were overdrawn or credited before the new lifetime move to it, because the parent
        // has not recorded them yet.
        let debt = share.debt(now_ns);
        let credited = share.counters.credited;
        let is_newer_lifetime = lifetime_start_ns > share.counters.lifetime_start_ns;
        if is_newer_lifetime && (grant.granted > 0 || debt > 0 || credited > 0) {
            let spent_at_ns = if debt > 0 { share.counters.spent_at_ns } else { 0 };
            share.counters =
                CountersV1 { lifetime_start_ns, spent: debt, spent_at_ns, credited, ..CountersV1::default() };
            share.until_ns = until_ns;
        }
        // Totals are merged by their maximum, so a repeated or delayed grant adds and pins nothing.
        if lifetime_start_ns == share.counters.lifetime_start_ns {
            if grant.granted > share.counters.granted {
                share.pin(grant.pinned_units, grant.pinned_ns, now_ns);
            }
            share.counters.granted = share.counters.granted.max(grant.granted);
            share.until_ns = share.until_ns.max(until_ns);
        }
        share.parent_usage = ParentUsage { spent: share.counters.spent, ..parent_usage };

        // Record a refusal. Any other response clears the previous refusal.
        let refusal_deadline = |wait_ns: u64| if grant.is_refused { now_ns.saturating_add(wait_ns) } else { 0 };
        let is_wait_known = grant.wait_ns > 0;
        share.refused_until_ns =
            refusal_deadline(if is_wait_known { grant.wait_ns.min(REFUSAL_NS) } else { REFUSAL_NS });
        share.available_at_ns = if is_wait_known { refusal_deadline(grant.wait_ns) } else { 0 };
        share.available_units = grant.available_units;
        share.is_refused_to_all = grant.is_refused && grant.is_critical;
        share.is_parent_full = grant.is_table_full;
        if grant.is_refused || is_wait_known {
            share.renewal_paused_until_ns = now_ns.saturating_add(RENEWAL_PAUSE_NS);
        }
        share.record_refusal(grant, now_ns);
        Some(*share)
    }

    /// Sets aside (pins) units of a lease while an action waits for the leases of other limits.
    ///
    /// Leases are pinned in order of limit number, in the same way that locks are taken in a fixed
    /// order. For example, suppose that an action needs leases 1 to 4, and that 2 and 4 are too
    /// small. Leases 1 and 2 are pinned for [`PIN_NS`]. Lease 3 is not pinned, and lease 4 is
    /// pinned only for the shorter [`SHORT_PIN_NS`]. All actions use the same order, so one of
    /// several competing actions always succeeds, and there is no livelock or deadlock.
    pub fn pin(&mut self, lease: &LeaseKey, amount: u64, now_ns: u64) {
        if let Some(share) = self.shares.get_mut(lease) {
            share.pin(amount, PIN_NS, now_ns);
        }
    }

    /// Unpins units that were pinned for an action that did not spend them.
    pub fn unpin(&mut self, lease: &LeaseKey, amount: u64) {
        if let Some(share) = self.shares.get_mut(lease) {
            share.pinned_units = share.pinned_units.saturating_sub(amount);
        }
    }

    /// Marks all units that are neither spent nor pinned as returned to the parent. Returns the
    /// updated lease, or `None` if this partition does not hold it.
    pub fn return_unused(&mut self, lease: &LeaseKey, now_ns: u64) -> Option<LeaseShare> {
        let share = self.shares.get_mut(lease)?;
        let idle = share.counters.balance().saturating_sub(share.pinned_at(now_ns));
        sometimes!(idle > 0, "a lease was returned");
        share.renewal_paused_until_ns = now_ns.saturating_add(RENEWAL_PAUSE_NS);
        share.counters.returned += idle;
        Some(*share)
    }

    /// Spends `cost` units of a lease for an allowed action.
    pub fn spend(&mut self, lease: LeaseKey, cost: u64, now_ns: u64) {
        let share = self.shares.get_or_insert(lease, LeaseShare::default());
        share.counters.spent = share.counters.spent.saturating_add(cost);
        share.counters.spent_at_ns = now_ns;
        share.pinned_units = share.pinned_units.saturating_sub(cost);
    }

    /// Adds the unused units of a reservation back to the lease, where they can be spent until the
    /// window ends. Units that were spent under a closed lease are credited to the parent's counter
    /// instead. This must be called only for non-refilling limits.
    pub fn refund_unused(&mut self, lease: &LeaseKey, meter: Meter, unused: u64) {
        let mut credit = unused;
        if let Some(share) = self.shares.get_mut(lease) {
            credit = unused.saturating_sub(share.counters.spent);
            share.counters.spent = share.counters.spent.saturating_sub(unused);
        }
        if credit == 0 || meter.counts_reservations() {
            return;
        }

        let share = self.shares.get_or_insert(*lease, LeaseShare::default());
        share.counters.credited = share.counters.credited.saturating_add(credit);
        share.parent_usage.used = share.parent_usage.used.saturating_sub(credit);
        share.parent_usage.closed = share.parent_usage.closed.saturating_sub(credit);
        // The parent has units again, so its last refusal no longer applies.
        share.refused_until_ns = 0;
        share.exhausted_until_ns = 0;
        share.exhausted_critical_until_ns = 0;
    }

    /// Discards this partition's side of a lease.
    pub fn discard_share(&mut self, lease: &LeaseKey) {
        if let Some(share) = self.shares.remove(lease) {
            self.discarded_lifetime_ns = self.discarded_lifetime_ns.max(share.counters.lifetime_start_ns);
        }
    }

    /// Discards both sides of all leases on a limit that was removed or whose counters were reset.
    pub(crate) fn discard_limit(&mut self, limit: LimitNumber) {
        let shares: Vec<LeaseKey> = self.shares.keys().filter(|lease| lease.limit == limit).copied().collect();
        for lease in &shares {
            self.shares.remove(lease);
        }
        let accounts: Vec<_> = self.accounts.keys().filter(|(lease, _)| lease.limit == limit).copied().collect();
        for account_key in &accounts {
            self.accounts.remove(account_key);
        }
    }

    /// Returns the keys of the next few leases to check for expiry, starting at the key `after` and
    /// wrapping around. The first list contains leases that this partition holds, and the second
    /// contains leases that it has granted.
    pub fn sweep_candidates(&self, after: &LeaseKey) -> (Vec<LeaseKey>, Vec<(LeaseKey, u32)>) {
        let shares = self.shares.range(*after..).chain(self.shares.range(..*after)).map(|(lease, _)| *lease);
        let start = (*after, 0);
        let accounts =
            self.accounts.range(start..).chain(self.accounts.range(..start)).map(|(account_key, _)| *account_key);
        (shares.take(SWEPT_PER_CHANGE).collect(), accounts.take(SWEPT_PER_CHANGE).collect())
    }
}

impl Meter {
    /// Like [`Meter::check_capacity`], but checks the cost against this partition's lease of a
    /// shared limit. Only the parent can determine that the limit is exhausted.
    ///
    /// Units that are pinned for waiting actions are not available to other actions until those have waited
    /// too. They never cause a denial.
    ///
    /// An action that waited for the parent and was refused must be denied. If that action is
    /// evaluated again only after a delay, the refusal could have expired, and the action would
    /// wait for the parent a second time. To prevent this, a refusal lasts longer for actions that
    /// have already waited.
    pub fn check_share(&self, share: &LeaseShare, claim: Claim, now_ns: u64) -> CapacityCheck {
        let Claim { cost, is_critical, has_requested_lease } = claim;
        let pinned_units = if has_requested_lease { 0 } else { share.pinned_at(now_ns) };
        if cost == 0 || cost <= share.balance(now_ns).saturating_sub(pinned_units) {
            return CapacityCheck::Available;
        }
        if cost > self.cap() {
            return CapacityCheck::ExceedsCap;
        }
        // After a refusal for an ordinary action, the parent may still have units that are set
        // aside for critical actions.
        let may_get_reserve = is_critical && !share.is_refused_to_all;
        // The refusal may have been for a larger action. Pinned units count here, because the action
        // that pinned them may yet be denied by another limit.
        let may_fit =
            cost.saturating_add(share.debt(now_ns)) <= share.balance(now_ns).saturating_add(share.available_units);
        if !share.is_refused(has_requested_lease, now_ns) || may_get_reserve || may_fit {
            return CapacityCheck::LeaseShort;
        }
        if share.is_parent_full {
            return CapacityCheck::NoCounter;
        }
        sometimes!(matches!(self, Self::Budget { .. }), "a leased budget ran out");
        sometimes!(self.is_refilling(), "a leased rate or rolling window had no capacity");
        self.refusal_result(share.available_at_ns, now_ns)
    }

    /// Returns the result for a cost that the parent has refused. For a refilling limit,
    /// `available_at_ns` is when the parent expects to have enough units again.
    pub(super) fn refusal_result(&self, available_at_ns: u64, now_ns: u64) -> CapacityCheck {
        match *self {
            Self::Budget { window, .. } => CapacityCheck::AvailableAfter(window.remaining_ns(now_ns)),
            Self::Rate { .. } | Self::Rolling { .. } => {
                CapacityCheck::AvailableAfter(available_at_ns.saturating_sub(now_ns).max(1))
            }
            Self::Lifetime { .. } | Self::Concurrency { .. } => CapacityCheck::Exhausted,
        }
    }
}

/// Returns how many of the `free` units to grant for a request.
///
/// The request is served in three steps. First, its minimum (`needed_units`) is granted. If `free`
/// does not cover the minimum, nothing is granted. Second, the child's other waiting actions get as
/// many of the remaining units as they need. Third, the child gets units for future actions, but at
/// most a quarter of what is left, so that one busy child cannot drain the parent.
pub(super) fn units_to_grant(free: u64, demand: &LeaseDemandV1) -> u64 {
    let is_only_report = demand.needed_units == 0 && !demand.is_renewal;
    if is_only_report {
        return 0;
    }
    let Some(left) = free.checked_sub(demand.needed_units) else { return 0 };
    let for_waiting_actions = demand.waiting_units.saturating_sub(demand.needed_units).min(left);
    let granted = demand.needed_units + for_waiting_actions;
    granted + demand.desired_units.saturating_sub(granted).min((left - for_waiting_actions) / 4)
}

/// The parent's latest report of a shared limit's total usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ParentUsage {
    /// Total units used by all partitions.
    pub used: u64,
    /// The part of `used` that this child spent in the current lifetime of its lease.
    pub spent: u64,
    /// The part of `used` that was spent under leases that are closed.
    pub closed: u64,
    /// The child's log time when it received the report, or 0 if it has not received one.
    pub at_ns: u64,
}

impl ParentUsage {
    /// Brings the total in the parent's response up to date. That total includes only the units that
    /// this child had reported. It has by now spent `spent` units, so the difference is added.
    fn from_report(grant: &LeaseGrantV1, spent: u64, at_ns: u64) -> Self {
        let used = grant.used.saturating_add(spent).saturating_sub(grant.reported);
        Self { used, spent, closed: grant.closed, at_ns }
    }
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
