//! The effect of a charge without a reservation on budgets, and the *budget gate*, which stops an
//! agent whose model calls are charged only after they have happened.
//!
//! A *budget* here is any limit of the tenant other than a rate or concurrency limit. A charge
//! changes a budget by its whole amount or not at all. A credit never touches reserved units,
//! because their settlement refunds them.
//!
//! For a shared budget, a charge changes this partition's lease. A positive amount can overdraw the
//! lease. A credit adds to its balance, which the parent can recall for other partitions.

use std::collections::BTreeMap;

use nethical_protocol::charge::ChargeEffect;
use nethical_protocol::control::LimitKind;
use nethical_protocol::ids::{KeyedId, LimitNumber};

use super::bucket::{Bucket, Meter};
use super::judgement::{LimitCheck, QuotaCheck, report};
use super::table::Limit;
use super::{BucketKey, Claim, Quota, Subject};
use crate::command::{BudgetGateV1, ChargeV1};
use crate::outcome::{ChargedLimitV1, QuotaV1};

impl Limit {
    pub(super) fn is_budget(&self) -> bool {
        !matches!(self.fact.kind, LimitKind::Rate { .. } | LimitKind::Concurrency { .. })
    }

    /// Returns the log time at which the budget's current window began, or 0 for a lifetime cap.
    pub(crate) fn window_start_ns(&self, now_ns: u64) -> u64 {
        match self.meter(now_ns) {
            Meter::Rolling { window_ns, .. } => now_ns.saturating_sub(window_ns),
            meter => meter.lease_window(now_ns),
        }
    }
}

impl Quota {
    /// Returns the budgets that match a charge, each with its counter and the amount in its unit.
    pub(crate) fn budgets_of<'a>(
        &'a self,
        charge: &'a ChargeV1,
    ) -> impl Iterator<Item = (&'a Limit, BucketKey, i64)> + 'a {
        let subject = Subject {
            session: charge.session,
            cohort: charge.cohort,
            tool: charge.tool,
            also: &charge.also,
            region: charge.region,
            user: charge.user,
            ..Subject::of(charge.actor)
        };
        self.limits.of(charge.actor.tenant).iter().filter_map(move |limit| {
            let (_, amount) = charge.amounts.iter().find(|(unit, _)| *unit == limit.fact.unit)?;
            let is_matched = *amount != 0 && limit.is_budget() && subject.is_subject_to(limit);
            is_matched.then(|| (limit, subject.counter(limit), *amount))
        })
    }

    /// Determines the effect of a charge on each matching budget, without changing any state.
    /// `reserved` contains the units that open reservations have set aside in each counter.
    pub(crate) fn plan_charge(
        &self,
        charge: &ChargeV1,
        reserved: &BTreeMap<(LimitNumber, KeyedId), u64>,
        now_ns: u64,
    ) -> Vec<ChargedLimitV1> {
        let planned = self.budgets_of(charge).map(|(limit, key, amount)| {
            let meter = limit.meter(now_ns);
            let lease = limit.lease_at(key, now_ns);
            let bucket = self.buckets.get(&key);
            let (used, is_full) = match &lease {
                Some(lease) => (self.leases.share(lease).counters.spent, self.leases.has_no_share(lease)),
                None => (meter.units(meter.used(bucket, now_ns)), bucket.is_none() && !self.admits(key.tenant)),
            };
            let spent = used.saturating_sub(reserved.get(&(key.limit, key.key)).copied().unwrap_or(0));
            let is_earlier = charge.effective_ns.is_some_and(|at_ns| at_ns < limit.window_start_ns(now_ns))
                || charge.corrects.is_some_and(|corrected| corrected.control_rev < limit.born);
            let effect = if is_earlier {
                ChargeEffect::EarlierWindow
            } else if amount < 0 && lease.is_some() && meter.is_flow() {
                ChargeEffect::SharedRolling
            } else if amount < 0 && amount.unsigned_abs() > spent {
                ChargeEffect::ExceedsSpent
            } else if is_full {
                ChargeEffect::CountersFull
            } else {
                ChargeEffect::Applied
            };
            let quota = self.state_of(limit, key, now_ns);
            ChargedLimitV1 { key, unit: limit.fact.unit, amount, spent, effect, quota }
        });
        planned.collect()
    }

    /// Applies the result of [`Quota::plan_charge`], and updates the state of each limit in it.
    pub(crate) fn apply_charge(&mut self, planned: &mut [ChargedLimitV1], now_ns: u64) {
        for item in planned.iter_mut().filter(|item| item.effect == ChargeEffect::Applied) {
            let Some(limit) = self.limits.version(item.key.limit, item.key.born).cloned() else { continue };
            let meter = limit.meter(now_ns);
            let units = item.amount.unsigned_abs();
            match limit.lease_at(item.key, now_ns) {
                Some(lease) if item.amount < 0 => self.leases.refund_unused(&lease, units),
                Some(lease) => self.leases.overdraw(lease, meter, units, now_ns),
                None => {
                    let changed = match (meter, self.buckets.get(&item.key)) {
                        (_, bucket) if item.amount > 0 => Some(meter.charged(bucket, units, now_ns)),
                        (Meter::Rolling { window_ns, .. }, Some(Bucket::Rolling(cells))) => {
                            Some(Bucket::Rolling(cells.credited(units, window_ns, now_ns)))
                        }
                        (_, bucket) => bucket.and_then(|bucket| meter.refunded(bucket, units, now_ns, now_ns)),
                    };
                    if let Some(bucket) = changed {
                        self.buckets.insert(item.key, bucket);
                    }
                }
            }
            item.quota = self.state_of(&limit, item.key, now_ns);
        }
        // The sweep visits more counters than were just created, so unused ones cannot accumulate.
        self.sweep(now_ns, 2 * planned.len());
    }

    fn state_of(&self, limit: &Limit, key: BucketKey, now_ns: u64) -> QuotaV1 {
        report(&self.check_limit_capacity(limit, key, Claim::settling(0), now_ns))
    }

    /// Extends the check of an action by the enforced money and token budgets that cover its
    /// agent's model calls. Each must have its headroom left (see [`super::state`]), which is not charged.
    pub(crate) fn check_gate(&self, check: &mut QuotaCheck, subject: &Subject<'_>, gate: &BudgetGateV1) {
        let call = Subject { tool: gate.model, also: &gate.also, ..*subject };
        for limit in self.limits.of(subject.actor.tenant) {
            let number = limit.fact.number;
            let counts_spend = limit.fact.is_money || gate.token_units.contains(&limit.fact.unit);
            let is_gated = counts_spend && limit.is_budget() && limit.fact.mode.is_enforce();
            let is_checked = || check.items.iter().any(|item| item.key.limit == number && item.cost > 0);
            if !is_gated || !call.is_subject_to(limit) || is_checked() {
                continue;
            }
            let key = call.counter(limit);
            let claim = call.claim(self.headroom(limit, key, check.now_ns));
            let item = self.check_limit_capacity(limit, key, claim, check.now_ns);
            // A reservation of zero must remain, so that its settlement is charged to the budget.
            check.items.retain(|item| item.key.limit != number || item.is_held);
            check.items.push(LimitCheck { is_gate: true, ..item });
        }
        check.items.sort_by_key(|item| item.key.limit);
    }
}
