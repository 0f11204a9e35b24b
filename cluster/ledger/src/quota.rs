//! Limits. All limits that match an action are judged together at one log position. Either all are
//! charged or none.
//!
//! - A denied action charges nothing, whatever the reason.
//! - An enforced limit without enough quota refuses the action. The answer names each such limit.
//! - A shadow limit never refuses. It counts only actions that it would admit and that go ahead.
//! - A soft limit never refuses. It counts every action that goes ahead, even beyond its cap.
//! - Tenants share the group's capacity for counters ([`crate::share`]). If a tenant's share has no
//!   capacity for another one, an enforced limit refuses, and other limits do not count. Counters
//!   of lifetime caps go only with their limit, all others once they are not in use.
//! - Reserved units are charged like any cost. When the outcome is known, the used units replace
//!   them ([`Quota::settle_reserved_units`]).
//! - A concurrency limit counts reservations. An action without a reservation needs one free
//!   place but does not take it.
//! - A limit may reserve a part of its cap for critical actions.
//! - A limit matches only actions with a cost in its unit. A limit for all tenants counts 1 each.
//! - If limits of money bind a model call, one of them must count it ([`Quota::unpriced_limit`]).
//!
//! Keys of counters start with the slot, and counters hold absolute log times. Unused ones are
//! removed a few at a time. A limit over agents of several slots is exact for tenants with
//! placement `single`. For others it is *leased*, see [`lease`], and [`overdraft`] if it never
//! refuses.

use sha2::{Digest, Sha256};

use nethical_protocol::control::{KeyPart, LimitFact, Overrun};
use nethical_protocol::decision::LimitMode;
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber, Slot};
use nethical_protocol::limits::{COUNTERS_PER_GROUP_MAX, LIMITS_MATCHING_MAX};

use crate::command::{ActorKeys, CostV1};
use crate::outcome::{QuotaV1, SettledQuotaV1};
use crate::quota::judgement::{Hold, LimitCheck, QuotaCheck, report};
use crate::share::{FairMap, TenantOwned};

pub mod band;
pub mod bucket;
mod calendar;
#[cfg(test)]
mod flow_tests;
pub mod judgement;
pub mod lease;
pub mod overdraft;
pub mod recent;
pub mod refill;
pub mod renewal;
pub mod reservation;
pub mod rolling;
pub mod table;
pub mod whole;

use bucket::{Bucket, CapacityCheck};
use lease::{Leases, slot_of_lease};
use table::{Limit, LimitTable};

/// Counters visited per decision by the sweep. A small constant cost.
const SWEPT_PER_DECISION: usize = 2;

/// The parts of an action that limits match and count by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subject<'a> {
    /// The agent.
    pub actor: ActorKeys,
    /// The session; none if absent.
    pub session: KeyedId,
    /// The cohort; none if absent.
    pub cohort: KeyedId,
    /// The tool's canonical name.
    pub tool: KeyedId,
    /// Its other names, see [`DecideV1::also`](crate::command::DecideV1::also).
    pub also: &'a [KeyedId],
    /// The region.
    pub region: KeyedId,
    /// The person behind the agent; none if absent.
    pub user: KeyedId,
    /// True if the action may use the reserved part of limits.
    pub is_critical: bool,
    /// True if the action has waited for shares of leased limits. It may then use the units held
    /// back, and its parents' refusals apply to it.
    pub has_asked: bool,
}

/// Cost of an action for one limit.
#[derive(Debug, Clone, Copy)]
pub struct Claim {
    /// Number of units.
    pub cost: u64,
    /// See [`Subject::is_critical`].
    pub is_critical: bool,
    /// See [`Subject::has_asked`].
    pub has_asked: bool,
}

impl Claim {
    /// Claim for a settlement. It is charged whatever is left.
    fn settling(cost: u64) -> Self {
        Self { cost, is_critical: false, has_asked: true }
    }
}

/// Key of a counter. The slot comes first, so that a slot is one contiguous range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct BucketKey {
    /// Slot of the agents that it counts.
    pub slot: Slot,
    /// The limit.
    pub limit: LimitNumber,
    /// Control revision that created the limit. Distinguishes counters of a removed limit with the
    /// same number.
    pub born: ControlRevision,
    /// Id of the limit's key parts, see [`Subject::counter`].
    pub key: KeyedId,
    /// Tenant whose capacity the counter takes; none if it counts several tenants.
    pub tenant: KeyedId,
    /// The agent among the key parts, if there is one.
    pub agent: KeyedId,
}

impl<V> TenantOwned<V> for BucketKey {
    fn tenant(&self, _: &V) -> KeyedId {
        self.tenant
    }
}

impl Subject<'_> {
    /// An agent's action that names nothing else.
    pub fn of(actor: ActorKeys) -> Self {
        let (session, cohort, tool, region, user) = Default::default();
        Self { actor, session, cohort, tool, also: &[], region, user, is_critical: false, has_asked: false }
    }

    /// Returns the id of the action's values for the parts of a limit's key. The tenant is left out
    /// if the limit belongs to one tenant. A single remaining part is used as it is. Several are
    /// hashed (SHA-256, 16 bytes) in the limit's order.
    pub fn key_for(&self, limit: &LimitFact) -> KeyedId {
        let part = |part: &KeyPart| match part {
            KeyPart::Tenant => limit.tenant.is_none().then_some(self.actor.tenant),
            KeyPart::Cohort => Some(self.cohort),
            KeyPart::Agent => Some(self.actor.agent),
            KeyPart::Session => Some(self.session),
            KeyPart::Tool => Some(limit.only_tool().unwrap_or(self.tool)),
            KeyPart::Region => Some(self.region),
            KeyPart::User => Some(self.user),
        };
        let mut parts = limit.key.iter().filter_map(part);
        match (parts.next(), parts.next()) {
            (None, _) => KeyedId::NONE,
            (Some(only), None) => only,
            (Some(first), Some(second)) => hash_of([first, second].into_iter().chain(parts)),
        }
    }

    /// Returns the key of the action's counter for a limit.
    pub fn counter(&self, limit: &Limit) -> BucketKey {
        // The ids of all parts are the tenant's own, so only a counter without parts has several.
        let tenant = if limit.fact.key.is_empty() { limit.fact.tenant } else { self.actor.tenant };
        let key = self.key_for(&limit.fact);
        let number = limit.fact.number;
        let slot = if limit.is_leased { slot_of_lease(number, key) } else { self.actor.slot };
        let agent = if limit.fact.key.contains(&KeyPart::Agent) { self.actor.agent } else { KeyedId::NONE };
        BucketKey { slot, limit: number, born: limit.born, key, tenant, agent }
    }

    fn claim(&self, cost: u64) -> Claim {
        Claim { cost, is_critical: self.is_critical, has_asked: self.has_asked }
    }

    fn is_subject_to(&self, limit: &Limit) -> bool {
        let fits = |wanted: KeyedId, given: KeyedId| wanted.is_none() || wanted == given;
        let tools = &limit.fact.tools.ids;
        let is_named = |tool: &KeyedId| *tool == self.tool || self.also.contains(tool);
        fits(limit.fact.agent, self.actor.agent)
            && (tools.is_empty() || tools.iter().any(is_named))
            && fits(limit.fact.cohort, self.cohort)
            && !limit.fact.except.contains(&self.actor.agent)
    }
}

fn hash_of(parts: impl Iterator<Item = KeyedId>) -> KeyedId {
    let mut hash = Sha256::new_with_prefix(b"nethical limit key 1");
    for part in parts {
        hash.update(part.0);
    }
    let digest = hash.finalize();
    let mut key = KeyedId::NONE;
    key.0.copy_from_slice(&digest[..16]);
    key
}

/// Limits of this group's tenants, and their counters.
#[derive(Debug, Clone, Default)]
pub struct Quota {
    pub(crate) limits: LimitTable,
    pub(crate) buckets: FairMap<BucketKey, Bucket>,
    /// Shares of limits that span partitions, as parent and as child.
    pub(crate) leases: Leases,
    /// Last counter visited by the sweep. Part of the state, because it determines the remaining
    /// counters.
    pub(crate) swept_to: Option<BucketKey>,
}

impl Quota {
    /// Judges an action by every matching limit. Changes nothing.
    pub fn judge(&self, subject: &Subject<'_>, costs: &[CostV1], now_ns: u64) -> QuotaCheck {
        let mut items = Vec::with_capacity(4);
        for limit in self.limits.binding(subject.actor.tenant) {
            let Some(cost) = cost_of(costs, limit) else { continue };
            if !subject.is_subject_to(limit) {
                continue;
            }
            let key = subject.counter(limit);
            let mut item = self.check_limit_capacity(limit, key, subject.claim(cost), now_ns);
            let counts_any = item.meter.counts_reservations();
            item.is_held = costs.iter().any(|cost| cost.is_reserved && (counts_any || cost.unit == limit.fact.unit));
            items.push(item);
        }
        items.sort_by_key(|item| item.key.limit);
        QuotaCheck { now_ns, items }
    }

    /// The first enforced limit of money that binds a model call, if none of those that bind it counts
    /// it. Such a call would be free.
    pub fn unpriced_limit(&self, subject: &Subject<'_>, costs: &[CostV1]) -> Option<LimitNumber> {
        let of_tenant = self.limits.of(subject.actor.tenant).iter();
        let mut binding = of_tenant.filter(|limit| limit.fact.is_money && subject.is_subject_to(limit));
        if binding.clone().any(|limit| cost_of(costs, limit).is_some()) {
            return None;
        }
        binding.find(|limit| limit.fact.mode == LimitMode::Enforce).map(|limit| limit.fact.number)
    }

    /// True if a reservation holds units of a limit that is in force, and not a place in flight.
    pub fn reserves_units(&self, hold: &Hold, now_ns: u64) -> bool {
        let limit = self.limits.version(hold.key.limit, hold.key.born);
        limit.is_some_and(|limit| !limit.meter(now_ns).counts_reservations())
    }

    fn check_limit_capacity(&self, limit: &Limit, key: BucketKey, mut claim: Claim, now_ns: u64) -> LimitCheck {
        let meter = limit.meter(now_ns);
        let lease = limit.lease_at(key, now_ns);
        if meter.counts_reservations() {
            claim.cost = claim.cost.min(1);
        }
        let LimitFact { mode, unit, .. } = limit.fact;
        let cost = claim.cost;
        let kept = limit.critical_reserve(claim.is_critical);
        let open = meter.keeping(kept);
        let (fit, used, reset_ns) = if let Some(lease) = &lease {
            let share = self.leases.share(lease);
            let fit = match mode {
                LimitMode::Enforce => open.check_share(&share, claim, now_ns),
                LimitMode::Shadow | LimitMode::Soft if cost > 0 && self.leases.has_no_share(lease) => {
                    CapacityCheck::NoCounter
                }
                LimitMode::Shadow | LimitMode::Soft => open.check_with_overdraft(&share, claim, now_ns),
            };
            // Units that this group holds are certainly available, even if the parent's information
            // is old.
            let most = meter.scaled(meter.cap().saturating_sub(share.balance(now_ns)));
            let used = share.total_used(meter, now_ns).min(most);
            (fit, used, meter.time_until_unused_ns(used, now_ns))
        } else {
            let bucket = self.buckets.get(&key);
            let fit = match open.fit(bucket, cost, now_ns) {
                CapacityCheck::Available if cost > 0 && bucket.is_none() && !self.admits(key.tenant) => {
                    CapacityCheck::NoCounter
                }
                fit => fit,
            };
            (fit, meter.used(bucket, now_ns), meter.reset_ns(bucket, now_ns))
        };
        LimitCheck {
            key,
            meter,
            mode,
            used,
            reset_ns,
            cost,
            fit,
            unit,
            changed: limit.changed,
            is_held: false,
            lease,
            kept,
        }
    }

    /// True if there is capacity for another counter of the tenant.
    fn admits(&self, tenant: KeyedId) -> bool {
        self.buckets.tenants().admits(tenant, COUNTERS_PER_GROUP_MAX)
    }

    /// Charges the judged limits if the action goes ahead. Returns the state of the limits, by
    /// number. Then sweeps a few other counters, see [`Quota::sweep`]. If more than
    /// `LIMITS_MATCHING_MAX` limits match, all are judged and charged, and the result prefers the
    /// violated ones.
    pub fn settle(&mut self, mut judgement: QuotaCheck, goes_ahead: bool) -> Vec<QuotaV1> {
        let now_ns = judgement.now_ns;
        let mut made = 0;
        if goes_ahead {
            for item in &mut judgement.items {
                if item.is_charged() {
                    made += usize::from(self.charge(item, now_ns));
                } else if let Some(lease) = item.lease {
                    self.leases.unpin(&lease, item.cost);
                }
            }
        }
        // Visits more counters than it creates, so that unused ones do not accumulate.
        self.sweep(now_ns, SWEPT_PER_DECISION + 2 * made);
        reports(judgement.items)
    }

    /// State of the limits as [`Quota::settle`] would return it. Charges nothing.
    pub fn preview(&self, mut judgement: QuotaCheck, goes_ahead: bool) -> Vec<QuotaV1> {
        let now_ns = judgement.now_ns;
        for item in judgement.items.iter_mut().filter(|item| goes_ahead && item.is_charged()) {
            self.charged(item, now_ns);
        }
        reports(judgement.items)
    }

    /// Charges one counter and updates its judgement. True if the counter is new.
    fn charge(&mut self, item: &mut LimitCheck, now_ns: u64) -> bool {
        let charged = self.charged(item, now_ns);
        if let Some(lease) = item.lease {
            match item.mode {
                LimitMode::Enforce => self.leases.spend(lease, item.cost, now_ns),
                LimitMode::Shadow | LimitMode::Soft => self.leases.overdraw(lease, item.meter, item.cost, now_ns),
            }
        }
        let Some(charged) = charged else { return false };
        self.buckets.insert(item.key, charged).is_none()
    }

    /// Updates a judgement as if the limit had been charged. Returns the new counter, or `None` for
    /// a leased limit.
    fn charged(&self, item: &mut LimitCheck, now_ns: u64) -> Option<Bucket> {
        if item.lease.is_some() {
            item.used = item.used.saturating_add(item.meter.scaled(item.cost));
            item.reset_ns = item.meter.time_until_unused_ns(item.used, now_ns);
            return None;
        }
        let charged = item.meter.charged(self.buckets.get(&item.key), item.cost, now_ns);
        item.used = item.meter.used(Some(&charged), now_ns);
        item.reset_ns = item.meter.reset_ns(Some(&charged), now_ns);
        Some(charged)
    }

    /// Replaces the held units of a reservation by the used ones and returns the state of the
    /// limit. `None` if the limit no longer exists. If the limit's amounts have changed since, the
    /// held units stay charged, because it is unknown how many have leaked or expired. This does
    /// not apply to lifetime and concurrency limits. Units spent from a share of a flow also stay
    /// spent, because the parent may have refilled them.
    pub fn settle_reserved_units(
        &mut self,
        hold: &Hold,
        used: u64,
        held_ns: u64,
        now_ns: u64,
    ) -> Option<SettledQuotaV1> {
        let limit = self.limits.version(hold.key.limit, hold.key.born)?.clone();
        let meter = limit.meter(now_ns);
        let used = if meter.counts_reservations() { 0 } else { used };
        let over = used.saturating_sub(hold.amount);
        let unused = hold.amount.saturating_sub(used);
        let is_known = limit.changed == hold.changed || meter.never_resets() || meter.counts_reservations();
        if let Some(lease) = limit.lease_at(hold.key, held_ns).filter(|_| is_known && !meter.is_flow()) {
            self.leases.refund_unused(&lease, unused);
        }
        let bucket = self.buckets.get(&hold.key).filter(|_| is_known && unused > 0);
        if let Some(bucket) = bucket.and_then(|bucket| meter.refunded(bucket, unused, held_ns, now_ns)) {
            self.buckets.insert(hold.key, bucket);
        }
        let charged = if limit.fact.overrun == Overrun::Debt { over } else { 0 };
        let mut item = self.check_limit_capacity(&limit, hold.key, Claim::settling(charged), now_ns);
        if charged > 0 {
            self.charge(&mut item, now_ns);
            item.fit = CapacityCheck::Available;
        }
        Some(SettledQuotaV1 { quota: report(&item), uncharged: over - charged })
    }

    /// Visits the next `count` counters in turn. Removes unused ones, and those of removed limits.
    /// This changes no verdict under the limits in force.
    pub fn sweep(&mut self, now_ns: u64, count: usize) {
        let limits = &self.limits;
        self.swept_to = self.buckets.sweep(self.swept_to, count, |key, bucket, _| {
            let limit = limits.version(key.limit, key.born);
            limit.is_none_or(|limit| limit.meter(now_ns).used(Some(bucket), now_ns) == 0)
        });
    }
}

/// State of the judged limits, by number. If there are too many, prefers the violated ones.
fn reports(mut items: Vec<LimitCheck>) -> Vec<QuotaV1> {
    if items.len() > LIMITS_MATCHING_MAX {
        items.sort_by_key(|item| (item.fit == CapacityCheck::Available, item.key.limit));
        items.truncate(LIMITS_MATCHING_MAX);
        items.sort_by_key(|item| item.key.limit);
    }
    items.iter().map(report).collect()
}

/// Cost of the action in the limit's unit. `None` if the action has none.
fn cost_of(costs: &[CostV1], limit: &Limit) -> Option<u64> {
    let unit = limit.fact.unit;
    if limit.fact.tenant.is_none() {
        return Some(1);
    }
    costs.iter().filter(|cost| cost.unit == unit).map(|cost| cost.amount).reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::{LimitKind, Placement};

    use super::*;
    use crate::outcome::ReasonV1;

    fn lifetime(number: u32, mode: LimitMode) -> LimitFact {
        let tenant = KeyedId([1; 16]);
        let none = KeyedId::NONE;
        let fact = LimitFact::new(LimitNumber(number), tenant, none, LimitKind::Lifetime { cap: 5 });
        LimitFact { key: vec![KeyPart::Agent], mode, ..fact }
    }

    fn subject(agent: u8) -> Subject<'static> {
        Subject::of(ActorKeys { slot: Slot(0), tenant: KeyedId([1; 16]), agent: KeyedId([agent; 16]) })
    }

    #[test]
    fn a_counter_over_the_tenants_share_refuses_and_is_not_made() {
        let costs = [CostV1 { unit: KeyedId::NONE, amount: 1, is_reserved: false }];
        let mut quota = Quota::default();
        quota.limits.set(lifetime(1, LimitMode::Enforce), ControlRevision(1), Placement::Single);
        quota.limits.set(lifetime(2, LimitMode::Soft), ControlRevision(2), Placement::Single);
        let judgement = quota.judge(&subject(1), &costs, 7);
        quota.settle(judgement, true);
        assert_eq!(quota.buckets.len(), 2);
        let key = *quota.buckets.keys().next().expect("two counters");
        let others =
            (0..COUNTERS_PER_GROUP_MAX as u64 / 2).map(|born| BucketKey { born: ControlRevision(9 + born), ..key });
        others.for_each(|key| drop(quota.buckets.insert(key, Bucket::Lifetime { spent: 1 })));
        let judgement = quota.judge(&subject(2), &costs, 8);
        assert_eq!(judgement.refusals().collect::<Vec<_>>(), [ReasonV1::CountersFull(LimitNumber(1))]);
        assert_eq!(judgement.retry_after_ns(), 0);
        assert!(quota.settle(judgement, true).iter().all(|report| report.violated));
        assert!(quota.buckets.keys().all(|key| key.key != KeyedId([2; 16])), "neither limit has another counter");
        assert_eq!(quota.judge(&subject(1), &costs, 9).refusals().count(), 0, "the counters that exist go on");
    }

    #[test]
    fn of_more_limits_than_a_report_holds_the_violated_ones_are_in_it() {
        let costs = [CostV1 { unit: KeyedId::NONE, amount: 6, is_reserved: false }];
        let mut quota = Quota::default();
        let last = LIMITS_MATCHING_MAX as u32 + 3;
        for number in 1..=last {
            let cap = if number == last { 5 } else { 500 };
            let fact = LimitFact { kind: LimitKind::Lifetime { cap }, ..lifetime(number, LimitMode::Shadow) };
            quota.limits.set(fact, ControlRevision(1), Placement::Single);
        }
        let judgement = quota.judge(&subject(1), &costs, 7);
        let report = quota.settle(judgement, true);
        assert_eq!(report.len(), LIMITS_MATCHING_MAX);
        let violated: Vec<_> = report.iter().filter(|limit| limit.violated).map(|limit| limit.limit).collect();
        assert_eq!(violated, [LimitNumber(last)]);
        assert!(report.windows(2).all(|pair| pair[0].limit < pair[1].limit), "by number");
    }
}
