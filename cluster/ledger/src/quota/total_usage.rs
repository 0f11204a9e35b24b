//! Reporting of the total usage of a shared limit.
//!
//! The parent partition, which grants the limit's leases, adds up the spending that its children
//! report. Units that it granted for waiting actions count as spent too, because those actions are
//! about to run. Every response to a lease request includes the resulting total usage. The usage
//! shown in a decision is the parent's latest total plus the child's own spending since then. It
//! can therefore miss recent spending by other partitions. [`Quota::total_usage`] computes the
//! exact total from current reports of all children.
//!
//! This module only reports usage. It must not grant, refuse or charge anything.

use nethical_protocol::control::Placement;
use nethical_protocol::ids::{KeyedId, LimitNumber};

use super::bucket::{Bucket, Meter};
use super::lease::{LeaseShare, ParentUsage};
use super::refill::{counter_of, used_or_leased};
use super::reservation::ReservedByCounter;
use super::table::Limit;
use super::{BucketKey, LimitSubject, Quota};
use crate::command::{CountersV1, LeaseKey};

/// Age at which the parent's report of the total usage becomes stale (2 s). The next action that
/// spends from the lease then triggers a request for a new report.
const USAGE_STALE_AFTER_NS: u64 = 2_000_000_000;

/// The usage of one limit, as known to the agent's partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LimitUsageV1 {
    /// The number of the limit.
    pub limit: LimitNumber,
    /// Identifies what the counter counts, such as one agent or one session. See
    /// [`LimitSubject::key_for`].
    pub key: KeyedId,
    /// The agent, if the limit's key includes the agent or the session. Otherwise `KeyedId::NONE`.
    pub agent: KeyedId,
    /// The limit's burst or cap, minus the reserve for critical actions.
    pub cap: u64,
    /// Units charged, which can exceed the cap.
    pub used: u64,
    /// The part of `used` that is set aside by live reservations in this partition.
    pub reserved: u64,
    /// The units that must be left for a budget not to be exhausted. See [`super::budget_state`].
    pub headroom: u64,
    /// Nanoseconds until the full amount is available again, or [`u64::MAX`] if the limit never
    /// resets.
    pub reset_ns: u64,
    /// The lease key, if the limit is shared. To get the total usage, query this lease on all
    /// partitions. If this field is set, the other fields reflect only what this partition knows.
    pub lease: Option<LeaseKey>,
}

/// The total usage of a shared limit across all partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TotalUsageV1 {
    /// Units charged, which can exceed the cap.
    pub used: u64,
    /// Units leased to partitions that did not report. It is unknown whether they were spent.
    pub unknown: u64,
    /// The units that must be left for a budget not to be exhausted. See [`super::budget_state`].
    pub headroom: u64,
    /// Nanoseconds until the full amount is available again, or [`u64::MAX`] if the limit never
    /// resets.
    pub reset_ns: u64,
}

impl LeaseShare {
    /// Returns `true` if the leader should request the total usage from the parent, even if the
    /// lease needs no more units.
    ///
    /// Returns `false` while a refusal is in effect, because the response to a usage request would
    /// clear the refusal even though it grants no units.
    pub fn is_usage_stale(&self, now_ns: u64) -> bool {
        let is_refused = self.is_refused(true, now_ns)
            || self.is_parent_exhausted(false, now_ns)
            || self.is_parent_exhausted(true, now_ns);
        !is_refused && now_ns.saturating_sub(self.parent_usage.at_ns) >= USAGE_STALE_AFTER_NS
    }

    /// Returns the total usage of all partitions, in the meter's scale. This is the parent's latest
    /// report plus this partition's spending since then.
    pub fn total_used(&self, meter: Meter, now_ns: u64) -> u128 {
        let ParentUsage { used, spent: reported, at_ns, .. } = self.parent_usage;
        let counters = self.counters;
        let spent_at_ns = counters.spent_at_ns.max(at_ns);
        match meter {
            Meter::Rate { period_ns, .. } => {
                // Let the reported level leak until the last spending, add that spending, and let
                // the sum leak until now.
                let reported_bucket = Bucket::Rate { at_ns, level: meter.scaled(used), period_ns };
                let spent_since_report = meter.scaled(counters.spent.saturating_sub(reported));
                let level = meter.used(Some(&reported_bucket), spent_at_ns).saturating_add(spent_since_report);
                meter.used(Some(&Bucket::Rate { at_ns: spent_at_ns, level, period_ns }), now_ns)
            }
            Meter::Rolling { window_ns, .. } if now_ns.saturating_sub(spent_at_ns) >= window_ns => 0,
            _ => u128::from(used.saturating_add(counters.spent).saturating_sub(reported)),
        }
    }
}

impl Meter {
    /// Converts an amount in this meter's scale to whole units, rounded up.
    pub fn units(&self, scaled: u128) -> u64 {
        let units = match *self {
            Self::Rate { period_ns, .. } => scaled.div_ceil(u128::from(period_ns)),
            _ => scaled,
        };
        u64::try_from(units).unwrap_or(u64::MAX)
    }
}

impl Quota {
    /// Returns the total usage that the children have reported to this parent, in the meter's
    /// scale.
    pub(super) fn reported_usage(&self, meter: Meter, lease: &LeaseKey, now_ns: u64) -> u128 {
        let accounts = || self.leases.accounts_of(lease, meter.is_refilling()).map(|(_, account)| account);
        if !meter.is_refilling() {
            let closed = self.closed_spending(lease, now_ns).unwrap_or(0);
            return u128::from(closed) + accounts().map(|account| u128::from(account.used)).sum::<u128>();
        }

        // Leased units count as used only if the child is known to spend them.
        let outstanding =
            accounts().fold(0u64, |outstanding, account| outstanding.saturating_add(account.outstanding()));
        let idle = accounts().fold(0u64, |idle, account| idle.saturating_add(account.idle()));
        used_or_leased(meter, self.buckets.get(&counter_of(lease)), outstanding, now_ns)
            .saturating_sub(meter.scaled(idle))
    }

    /// Computes the total usage of a shared limit on its parent partition, without changing any
    /// state. `reported` contains the current counters of the children.
    ///
    /// Returns `None` if this partition does not have this version of the limit.
    pub fn total_usage(&self, lease: &LeaseKey, reported: &[(u32, CountersV1)], now_ns: u64) -> Option<TotalUsageV1> {
        let limit = self.limits.get_version(lease.limit, lease.created_rev).filter(|limit| limit.is_leased)?;
        let meter = limit.meter(now_ns);

        let (used, unknown) = if meter.is_refilling() {
            self.refilling_usage(meter, lease, reported, now_ns)
        } else {
            self.non_refilling_usage(lease, reported, now_ns)
        };
        Some(TotalUsageV1 {
            used: meter.units(used),
            unknown,
            headroom: self.lease_headroom(lease, now_ns),
            reset_ns: meter.time_until_unused_ns(used, now_ns),
        })
    }

    /// Returns the usage of a non-refilling limit, and the idle units of the children that did not report.
    fn non_refilling_usage(&self, lease: &LeaseKey, reported: &[(u32, CountersV1)], now_ns: u64) -> (u128, u64) {
        let mut used = i128::from(self.closed_spending(lease, now_ns).unwrap_or(0));
        for (child, counters) in reported {
            used += self.leases.unmerged_spending(lease, *child, counters);
        }

        let mut unknown = 0u64;
        for (child, account) in self.leases.accounts_of(lease, false) {
            if reported.iter().all(|(reporter, _)| *reporter != child) {
                used += i128::from(account.used);
                unknown = unknown.saturating_add(account.idle());
            }
        }
        (u128::try_from(used).unwrap_or(0), unknown)
    }

    /// Like [`Quota::non_refilling_usage`], but for a refilling limit. The usage is in the meter's scale.
    fn refilling_usage(
        &self,
        meter: Meter,
        lease: &LeaseKey,
        reported: &[(u32, CountersV1)],
        now_ns: u64,
    ) -> (u128, u64) {
        // The reports are applied to a copy of the lease's accounts and counter.
        let mut scratch = Self::default();
        let last_key = LeaseKey { window_ns: u64::MAX, ..*lease };
        let accounts = self.leases.accounts.range((*lease, 0)..=(last_key, u32::MAX));
        scratch.leases.accounts = accounts.map(|(account_key, account)| (*account_key, *account)).collect();
        let counter = counter_of(lease);
        if let Some(bucket) = self.buckets.get(&counter) {
            scratch.buckets.insert(counter, bucket.clone());
        }
        // The debt of a lifetime that has no account cannot be recorded.
        let mut unrecorded = 0u64;
        for (child, counters) in reported {
            scratch.advance_parent_counter(meter, lease, Some((*child, *counters)), now_ns);
            let lifetime_key = LeaseKey { window_ns: counters.lifetime_start_ns, ..*lease };
            if !scratch.leases.accounts.contains_key(&(lifetime_key, *child)) {
                unrecorded = unrecorded.saturating_add(counters.debt());
            }
        }

        let mut unknown = 0u64;
        for (child, account) in scratch.leases.accounts_of(lease, true) {
            if reported.iter().all(|(reporter, _)| *reporter != child) {
                unknown = unknown.saturating_add(account.idle());
            }
        }
        (scratch.reported_usage(meter, lease, now_ns).saturating_add(meter.scaled(unrecorded)), unknown)
    }

    /// Returns the usage of every limit that can apply to the actions described by `subject`,
    /// without changing any state. A limit may count by an attribute that `subject` omits. For
    /// example, if `subject` has no session, a per-session limit shows the counter for actions
    /// without a session.
    pub fn usage(&self, subject: &LimitSubject<'_>, now_ns: u64) -> Vec<LimitUsageV1> {
        let covers_agent =
            |limit: &&Limit| limit.definition.agent.is_none() || limit.definition.agent == subject.actor.agent;
        let limits = self.limits.applicable_to(subject.actor.tenant).filter(covers_agent);
        limits.map(|limit| self.usage_for_subject(limit, subject, now_ns)).collect()
    }

    fn usage_for_subject(&self, limit: &Limit, subject: &LimitSubject<'_>, now_ns: u64) -> LimitUsageV1 {
        // If the limit applies to only one cohort, show that cohort's counter, even if `subject`
        // has a different cohort.
        let cohort = if limit.definition.cohort.is_none() { subject.cohort } else { limit.definition.cohort };
        self.usage_of_counter(
            limit,
            LimitSubject { cohort, ..*subject }.counter_key(limit),
            subject.is_critical,
            now_ns,
        )
    }

    /// Returns the usage of one counter, as far as this partition knows it. The caller fills in
    /// `reserved`.
    fn usage_of_counter(&self, limit: &Limit, key: BucketKey, is_critical: bool, now_ns: u64) -> LimitUsageV1 {
        let meter = limit.meter(now_ns);
        let lease = limit.lease_at(key, now_ns);
        let used = match lease {
            Some(lease) => self.leases.share(&lease).total_used(meter, now_ns),
            None => meter.used(self.buckets.get(&key), now_ns),
        };
        let reset_ns = match lease {
            Some(_) => meter.time_until_unused_ns(used, now_ns),
            None => meter.reset_ns(self.buckets.get(&key), now_ns),
        };
        let cap = limit.usable_meter(is_critical, now_ns).cap();
        let headroom = self.headroom(limit, key, now_ns);
        let BucketKey { limit, key, agent, .. } = key;
        LimitUsageV1 { limit, key, agent, cap, used: meter.units(used), reserved: 0, headroom, reset_ns, lease }
    }
}

/// The counters of some limits in one partition at one point in time.
#[derive(Debug)]
pub struct CounterSnapshot {
    /// Contains only the selected limits, so that the counters of all other limits are skipped.
    quota: Quota,
    reserved: ReservedByCounter,
    now_ns: u64,
}

impl CounterSnapshot {
    pub(crate) fn new(
        source: &Quota,
        is_selected: impl Fn(&Limit) -> bool,
        reserved: ReservedByCounter,
        now_ns: u64,
    ) -> Self {
        let mut quota = Quota {
            buckets: source.buckets.clone(),
            leases: source.leases.clone(),
            denials: source.denials.clone(),
            ..Quota::default()
        };
        for limit in source.limits.iter().filter(|limit| is_selected(limit)) {
            let placement = if limit.is_leased { Placement::Spread } else { Placement::Single };
            quota.limits.restore(limit.definition.clone(), limit.created_rev, limit.changed_rev, placement);
        }
        Self { quota, reserved, now_ns }
    }

    /// Iterates over the selected counters that have nonzero usage, in no particular order. A shared
    /// counter appears twice if this partition is both its parent and a child.
    pub fn iter(&self, is_selected: impl Fn(&Limit, &BucketKey) -> bool) -> impl Iterator<Item = LimitUsageV1> {
        self.select(move |limit, key, _| is_selected(limit, key))
    }

    /// Like [`CounterSnapshot::iter`], but quickly skips most counters that are less than half used.
    pub fn iter_half_used(&self) -> impl Iterator<Item = LimitUsageV1> {
        self.select(|limit, _, bucket| match bucket {
            Some(Bucket::Budget { spent, .. } | Bucket::Lifetime { spent }) => {
                *spent >= limit.meter_without_window().minus_reserve(limit.critical_reserve(false)).cap() / 2
            }
            _ => true,
        })
    }

    /// Calls `is_selected` for each counter with its bucket, and for each lease without one.
    fn select(
        &self,
        is_selected: impl Fn(&Limit, &BucketKey, Option<&Bucket>) -> bool,
    ) -> impl Iterator<Item = LimitUsageV1> {
        let Self { quota, reserved, now_ns } = self;
        let counters = quota.buckets.iter().map(|(key, bucket)| (*key, Some(bucket)));
        let leases = quota.leases.shares.keys().map(|lease| (counter_of(lease), None));
        counters.chain(leases).filter_map(move |(key, bucket)| {
            let limit = quota.limits.get_version(key.limit, key.created_rev)?;
            if !is_selected(limit, &key, bucket) {
                return None;
            }
            let mut usage = quota.usage_of_counter(limit, key, false, *now_ns);
            if bucket.is_some()
                && let Some(lease) = &usage.lease
            {
                let meter = limit.meter(*now_ns);
                usage.used = usage.used.max(meter.units(quota.reported_usage(meter, lease, *now_ns)));
            }
            usage.reserved = reserved.get(&(usage.limit, usage.key, usage.agent)).copied().unwrap_or(0);
            (usage.used > 0).then_some(usage)
        })
    }
}

#[cfg(test)]
#[path = "total_usage_tests.rs"]
mod tests;
