//! Leases: they share a limit among partitions without a quorum for each action (ARCHITECTURE 7).
//!
//! A leased limit has a *parent*, the group that first owned the slot of (limit, key), and
//! *children*, the groups whose agents spend it. Units move from the parent to a child before the
//! child uses them.
//! Both sides report only counters that never fall: *granted*, *returned* and *spent*. Each side
//! merges them by maximum, so lost, repeated and late messages do no harm. The parent's `granted`
//! is never less than the child's; its `returned` and `spent` are never more. A child never spends
//! more than granted − returned.
//!
//! - *Stocks* (budgets, lifetime caps, live reservations): the parent keeps the sum of granted
//!   − returned over all children at or below the cap. The total spending therefore never exceeds
//!   the cap, whatever crashes or is unreachable. The counters of a budget belong to one calendar
//!   window, by the child's log time, so no clocks are compared. Units never return by a timeout.
//!   Units that a child holds at the end of the window are void.
//! - *Flows* (rates, rolling windows): time refills them, but only at the parent, see
//!   [`super::refill`].
//!
//! A share follows its child's recent use and is renewed before it runs out, see [`super::recent`]
//! and [`super::renewal`].
//!
//! Limits in shadow and soft mode also spend shares. They run into debt if a share is too small,
//! see [`super::overdraft`].
//!
//! Lowering a cap below the granted units takes nothing back. Granted units count as spent.

use sha2::{Digest, Sha256};

use nethical_protocol::ids::{KeyedId, LimitNumber, Slot};
use nethical_protocol::limits::{LEASES_MAX, SLOTS};
use nethical_protocol::{always, probe, sometimes};

use super::bucket::{CapacityCheck, GROUPS_APART_NS, Meter};
use super::recent::RecentUse;
use super::{BucketKey, Claim};
use crate::command::{CountersV1, LeaseDemandV1, LeaseGrantV1, LeaseKey};
use crate::share::{FairMap, TenantOwned};

/// Time for which a child accepts the parent's refusal and does not ask again.
const REFUSAL_NS: u64 = 1_000_000_000;
/// Time for which a child asks for no units in advance once it knows that the parent has too few.
pub const RENEWAL_PAUSE_NS: u64 = 1_000_000_000;
/// Time for which a waiting action holds back the shares up to the first one that it lacks,
/// including that one. Long enough for one round of requests if the parent must recall units: two
/// round trips of 330 ms and six commits of 120 ms.
pub const PINNED_NS: u64 = 1_500_000_000;
/// Time for which it holds back later shares. Covers the usual time between grants of one round
/// without a recall. It is short because recalls wait for it. An action that loses such a share
/// needs one more round.
pub const PINNED_AFTER_NS: u64 = 300_000_000;
/// Leases visited at every change of a lease, to remove expired ones.
const SWEPT_PER_CHANGE: usize = 4;

impl LeaseKey {
    /// Creates the key for a counter and a window.
    pub fn of(bucket: BucketKey, window_ns: u64) -> Self {
        let BucketKey { slot, limit, born, key, tenant, .. } = bucket;
        Self { slot, limit, born, key, tenant, window_ns }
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

/// Slot of the lease's parent: SHA-256 over `"nethical lease 1"`, limit (u32) and key, little
/// endian; its first two bytes mod 4,096. Frozen.
pub fn slot_of_lease(limit: LimitNumber, key: KeyedId) -> Slot {
    let mut hash = Sha256::new_with_prefix(b"nethical lease 1");
    hash.update(u64::from(limit.0).to_le_bytes());
    hash.update(key.0);
    let digest = hash.finalize();
    Slot(u16::from_le_bytes([digest[0], digest[1]]) % SLOTS)
}

/// A child's side of a lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Share {
    /// Counters of the share.
    pub counters: CountersV1,
    /// Parent's log time at which the share becomes void; [`u64::MAX`] for stocks.
    pub until_ns: u64,
    /// Log time until which the parent's last refusal applies.
    pub refused_until_ns: u64,
    /// Log time at which the parent expects enough units, according to its last refusal; 0 if
    /// unknown.
    pub enough_at_ns: u64,
    /// True if the last refusal was for a critical action. Then nobody can get units.
    pub is_refused_to_all: bool,
    /// Units held back for actions that wait for shares of other limits.
    pub pinned: u64,
    /// Log time until which these units cannot be recalled. Otherwise, actions that need several
    /// shares could take them from each other for ever.
    pub pinned_until_ns: u64,
    /// Log time until which debt from spending ahead of grants counts, unless the share lives
    /// longer; [`u64::MAX`] for stocks.
    pub owed_until_ns: u64,
    /// Log time until which the parent's refusal makes a non-refusing limit report violations.
    pub tight_until_ns: u64,
    /// The same for critical actions.
    pub tight_critical_until_ns: u64,
    /// The parent's last information about the whole limit.
    pub word: ParentUsage,
    /// The child's recent use, also in earlier windows and lifetimes.
    pub recent: RecentUse,
    /// Log time before which a use makes no renewal ask for units.
    pub paused_until_ns: u64,
}

impl Share {
    /// Units that can still be spent here. The share ends earlier than by the parent's count, to
    /// allow for the difference between their clocks.
    pub fn balance(&self, now_ns: u64) -> u64 {
        if now_ns < self.until_ns.saturating_sub(GROUPS_APART_NS) { self.counters.balance() } else { 0 }
    }

    /// Holds back units. With several waiting actions, the largest amount counts.
    fn pin(&mut self, (amount, for_ns): (u64, u64), now_ns: u64) {
        if amount > 0 {
            let before = self.kept(now_ns);
            let until_ns = now_ns.saturating_add(for_ns);
            let until_ns = if before > 0 { self.pinned_until_ns.max(until_ns) } else { until_ns };
            self.pinned = before.max(amount);
            self.pinned_until_ns = until_ns;
        }
    }

    /// Units that cannot be recalled now.
    pub fn kept(&self, now_ns: u64) -> u64 {
        if now_ns < self.pinned_until_ns { self.pinned } else { 0 }
    }

    /// True if the parent's last refusal still applies. It applies longer to an action that waited
    /// for it.
    pub fn is_refused(&self, has_asked: bool, now_ns: u64) -> bool {
        let longer_ns = if has_asked && self.refused_until_ns > 0 { REFUSAL_NS } else { 0 };
        now_ns < self.refused_until_ns.saturating_add(longer_ns)
    }

    /// Units that the share owes.
    pub fn debt(&self, now_ns: u64) -> u64 {
        if now_ns < self.until_ns.max(self.owed_until_ns) { self.counters.debt() } else { 0 }
    }
}

/// The parent's side of a lease, one for each child.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Account {
    /// Total units granted.
    pub granted: u64,
    /// Total units confirmed as returned.
    pub returned: u64,
    /// Total units confirmed as spent; 0 for stocks.
    pub spent: u64,
    /// Log time at which the share becomes void; [`u64::MAX`] for stocks.
    pub until_ns: u64,
    /// Units spent as far as known, for reports: those that the child reported, and those granted
    /// to waiting actions.
    pub used: u64,
}

impl Account {
    /// Units that the child may still spend. For stocks, includes those already spent.
    pub fn outstanding(&self) -> u64 {
        self.granted.saturating_sub(self.returned).saturating_sub(self.spent)
    }

    /// Units that the child holds and is not known to have spent.
    pub fn idle(&self) -> u64 {
        self.granted.saturating_sub(self.returned).saturating_sub(self.used)
    }

    /// For a stock: records returned and spent units. Spent units can fall when reservations end.
    pub(super) fn apply_report(&mut self, reported: &CountersV1) {
        self.returned = self.returned.max(reported.returned.min(self.granted));
        self.used = reported.spent;
    }
}

/// The parent's answer to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Granted {
    /// Begin and end of this lifetime of the share, see [`CountersV1::born_ns`] and
    /// [`Share::until_ns`].
    pub life_ns: (u64, u64),
    /// Total units granted to the child in this lifetime.
    pub granted: u64,
    /// Units that the child holds less, according to its request.
    pub freed: u64,
    /// Nanoseconds until enough units are available; 0 if they are available now or the time is
    /// unknown.
    pub wait_ns: u64,
    /// Units used by all children together, as far as reported.
    pub used: u64,
}

/// Leases of a group, as child and as parent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leases {
    /// Shares of this group as a child.
    pub(crate) shares: FairMap<LeaseKey, Share>,
    /// Accounts of this group as a parent, by child.
    pub(crate) accounts: FairMap<(LeaseKey, u32), Account>,
    /// Latest start of a lifetime that was forgotten. A grant for it or an earlier one is late and
    /// must be ignored. Shares live longer than clocks can differ, so this never affects a new
    /// share.
    pub(crate) forgotten_ns: u64,
}

impl Leases {
    /// This group's share of a lease.
    pub fn share(&self, lease: &LeaseKey) -> Share {
        self.shares.get(lease).copied().unwrap_or_default()
    }

    /// This group's recent use of a lease, or of the same counter in an earlier window.
    pub fn recent_use(&self, lease: &LeaseKey) -> RecentUse {
        let shares = self.shares.range(LeaseKey { window_ns: 0, ..*lease }..=*lease);
        shares.map(|(_, share)| share.recent).max_by_key(|recent| recent.at_ns).unwrap_or_default()
    }

    /// Accounts of all children of a lease, by group. For flows, includes all lifetimes of all
    /// shares.
    pub fn held(&self, lease: &LeaseKey, is_flow: bool) -> impl Iterator<Item = (u32, Account)> {
        let last = if is_flow { LeaseKey { window_ns: u64::MAX, ..*lease } } else { *lease };
        self.accounts.range((*lease, 0)..=(last, u32::MAX)).map(|((_, child), account)| (*child, *account))
    }

    /// True if there is no capacity for a new account of the tenant.
    pub fn is_full_for(&self, account_key: &(LeaseKey, u32)) -> bool {
        !self.accounts.contains_key(account_key) && !self.accounts.tenants().admits(account_key.0.tenant, LEASES_MAX)
    }

    /// Parent's side of a request for a stock. Records returned units, and grants from the rest of
    /// `cap`. `None` if this group has reached its bounds.
    pub fn grant(&mut self, demand: &LeaseDemandV1, cap: u64) -> Option<Granted> {
        let account_key = (demand.lease, demand.child);
        if self.is_full_for(&account_key) {
            return None;
        }
        let others = self.held(&demand.lease, false).filter(|(child, _)| *child != demand.child);
        let (elsewhere, used) = others.fold((0, demand.counters.spent), |(held, used): (u64, u64), (_, account)| {
            (held.saturating_add(account.outstanding()), used.saturating_add(account.used))
        });
        let elsewhere = if probe::planted("lease-granted-twice") { 0 } else { elsewhere };
        let account = self.accounts.get_or_insert(account_key, Account { until_ns: u64::MAX, ..Account::default() });
        let reported = demand.counters;
        always!(
            reported.granted <= account.granted,
            "lease-granted-first",
            "{demand:?} and the parent knows {account:?}"
        );
        let before = account.returned;
        account.apply_report(&reported);
        // If the child has not seen the last grant yet, repeat it and add nothing.
        if reported.granted >= account.granted {
            let free = cap.saturating_sub(elsewhere).saturating_sub(account.outstanding());
            let grant = units_to_grant(free, demand);
            account.granted = account.granted.saturating_add(grant);
            sometimes!(grant > 0, "a lease was granted");
            sometimes!(grant == 0 && demand.need > 0, "a parent had no lease left");
        }
        account.used = reported.spent.saturating_add(demand.spends.min(account.idle()));
        let granted = account.granted;
        let freed = account.returned - before;
        Some(Granted { life_ns: (0, u64::MAX), granted, freed, wait_ns: 0, used })
    }

    /// Child's side of a grant. Raises the counter, starts a new lifetime of the share, or records
    /// the refusal.
    pub fn take(&mut self, take: &LeaseGrantV1, now_ns: u64) -> Option<Share> {
        if self.has_no_share(&take.lease) {
            return None;
        }
        let (born_ns, until_ns) = take.life_ns;
        // If a refusal created the share in the meantime, it has another lifetime.
        let is_of_share = self.shares.get(&take.lease).is_some_and(|share| share.counters.born_ns == born_ns);
        let is_late = born_ns > 0 && born_ns <= self.forgotten_ns && !is_of_share;
        if is_late {
            sometimes!(true, "a grant came after its share was forgotten");
            return None;
        }
        let recent = self.recent_use(&take.lease);
        let share = self.shares.get_or_insert(take.lease, Share::default());
        share.recent = recent;
        let word = ParentUsage::of(take.used, take.told, share.counters.spent, now_ns);
        // A new lifetime takes over the debt of the last one, because no parent knows it yet.
        let spent = share.debt(now_ns);
        if (take.granted > 0 || spent > 0) && born_ns > share.counters.born_ns {
            let spent_at_ns = if spent > 0 { share.counters.spent_at_ns } else { 0 };
            share.counters = CountersV1 { born_ns, spent, spent_at_ns, ..CountersV1::default() };
            share.until_ns = until_ns;
        }
        if born_ns == share.counters.born_ns {
            if take.granted > share.counters.granted {
                share.pin((take.pinned, take.pinned_ns), now_ns);
            }
            share.counters.granted = share.counters.granted.max(take.granted);
            share.until_ns = share.until_ns.max(until_ns);
        }
        share.word = ParentUsage { spent: share.counters.spent, ..word };
        let after = |wait_ns: u64| if take.refused { now_ns.saturating_add(wait_ns) } else { 0 };
        let is_known = take.wait_ns > 0;
        share.refused_until_ns = after(if is_known { take.wait_ns.min(REFUSAL_NS) } else { REFUSAL_NS });
        share.enough_at_ns = if is_known { after(take.wait_ns) } else { 0 };
        share.is_refused_to_all = take.refused && take.is_critical;
        if take.refused || is_known {
            share.paused_until_ns = now_ns.saturating_add(RENEWAL_PAUSE_NS);
        }
        share.record_refusal(take, now_ns);
        Some(*share)
    }

    /// Holds back units of this share while the action waits for shares of other limits.
    ///
    /// An action holds back its shares up to the first one that it lacks, including that one, for
    /// [`PINNED_NS`]. Later shares are held back only for [`PINNED_AFTER_NS`] while an earlier one
    /// is missing. So one of several such actions succeeds. They neither take shares from each
    /// other nor block each other for ever.
    pub fn pin(&mut self, lease: &LeaseKey, amount: u64, now_ns: u64) {
        if let Some(share) = self.shares.get_mut(lease) {
            share.pin((amount, PINNED_NS), now_ns);
        }
    }

    /// Releases the units held back for an action that did not spend them.
    pub fn unpin(&mut self, lease: &LeaseKey, amount: u64) {
        if let Some(share) = self.shares.get_mut(lease) {
            share.pinned = share.pinned.saturating_sub(amount);
        }
    }

    /// Child's side of a return: returns the units that are neither spent nor held back.
    pub fn return_unused(&mut self, lease: &LeaseKey, now_ns: u64) -> Option<Share> {
        let share = self.shares.get_mut(lease)?;
        let idle = share.counters.balance().saturating_sub(share.kept(now_ns));
        sometimes!(idle > 0, "a lease was given back");
        share.paused_until_ns = now_ns.saturating_add(RENEWAL_PAUSE_NS);
        let mut given = *share;
        given.counters.returned += idle;
        if !probe::planted("lease-returned-and-kept") {
            *share = given;
        }
        Some(given)
    }

    /// Spends units for a decision.
    pub fn spend(&mut self, lease: LeaseKey, cost: u64, now_ns: u64) {
        let share = self.shares.get_or_insert(lease, Share::default());
        share.counters.spent = share.counters.spent.saturating_add(cost);
        share.counters.spent_at_ns = now_ns;
        share.pinned = share.pinned.saturating_sub(cost);
    }

    /// Makes unused units of a reservation available again, while the window lasts. Only for
    /// stocks.
    pub fn refund_unused(&mut self, lease: &LeaseKey, unused: u64) {
        if let Some(share) = self.shares.get_mut(lease) {
            share.counters.spent = share.counters.spent.saturating_sub(unused);
        }
    }

    /// Deletes this group's share.
    pub fn forget(&mut self, lease: &LeaseKey) {
        if let Some(share) = self.shares.remove(lease) {
            self.forgotten_ns = self.forgotten_ns.max(share.counters.born_ns);
        }
    }

    /// Returns the next few leases after this one, in turn, on both sides.
    pub fn next_after(&self, after: &LeaseKey) -> (Vec<LeaseKey>, Vec<(LeaseKey, u32)>) {
        let shares = self.shares.range(after..).chain(self.shares.range(..after)).map(|(lease, _)| *lease);
        let from = (*after, 0);
        let accounts =
            self.accounts.range(from..).chain(self.accounts.range(..from)).map(|(account_key, _)| *account_key);
        (shares.take(SWEPT_PER_CHANGE).collect(), accounts.take(SWEPT_PER_CHANGE).collect())
    }
}

impl Meter {
    /// Like [`Meter::fit`], for this group's share of a leased limit. Only the parent can say that
    /// nothing is left.
    ///
    /// Units held back for waiting actions are not available to others. A refusal applies longer to
    /// an action that waited for it, so that it is denied however long the answer took.
    pub fn check_share(&self, share: &Share, claim: Claim, now_ns: u64) -> CapacityCheck {
        let Claim { cost, is_critical, has_asked } = claim;
        let kept = if has_asked { 0 } else { share.kept(now_ns) };
        if cost == 0 || cost <= share.balance(now_ns).saturating_sub(kept) {
            return CapacityCheck::Available;
        }
        if cost > self.cap() {
            return CapacityCheck::Never;
        }
        // Units refused to others may be reserved for critical actions.
        if !share.is_refused(has_asked, now_ns) || is_critical && !share.is_refused_to_all {
            return CapacityCheck::Short;
        }
        sometimes!(matches!(self, Self::Budget { .. }), "a leased budget ran out");
        sometimes!(self.is_flow(), "a leased rate or rolling window had no capacity");
        self.refusal(share.enough_at_ns, now_ns)
    }

    /// Result for a cost that the parent has refused. It expects a flow to have enough again at
    /// `enough_at_ns`.
    pub(super) fn refusal(&self, enough_at_ns: u64, now_ns: u64) -> CapacityCheck {
        match *self {
            Self::Budget { window, .. } => CapacityCheck::After(window.left_ns(now_ns)),
            Self::Rate { .. } | Self::Rolling { .. } => {
                CapacityCheck::After(enough_at_ns.saturating_sub(now_ns).max(1))
            }
            Self::Lifetime { .. } | Self::Concurrency { .. } => CapacityCheck::Exhausted,
        }
    }
}

/// Units to grant from `free`. Grants all of `need` or nothing, then as much as possible for the
/// other waiting actions. Of the units wanted beyond that, grants at most a quarter of the rest, so
/// that one busy child does not empty the parent.
pub(super) fn units_to_grant(free: u64, demand: &LeaseDemandV1) -> u64 {
    let Some(left) = free.checked_sub(demand.need).filter(|_| demand.need > 0 || demand.is_renewal) else { return 0 };
    let waited_for = demand.waiting.saturating_sub(demand.need).min(left);
    let granted = demand.need + waited_for;
    granted + demand.want.saturating_sub(granted).min((left - waited_for) / 4)
}

/// The parent's last information about the whole limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ParentUsage {
    /// Units used by all partitions together.
    pub used: u64,
    /// Of these, the units spent by the child in this lifetime of its share.
    pub spent: u64,
    /// The child's log time of the information; 0 before the first one.
    pub at_ns: u64,
}

impl ParentUsage {
    /// Adds the units that the child has spent since its report.
    pub(super) fn of(used: u64, reported: u64, spent: u64, at_ns: u64) -> Self {
        Self { used: used.saturating_add(spent).saturating_sub(reported), spent, at_ns }
    }
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
