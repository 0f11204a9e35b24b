//! Charges without a reservation. A charge adds signed amounts to the current window of every
//! budget that would match a model call with the same attributes. There are two kinds:
//!
//! - *Usage* reports a call that has already happened. It is never refused, and can push a budget
//!   beyond its cap.
//! - An *adjustment* is an operator's correction. It is refused unless it changes a budget. It is
//!   also refused if one of its units is counted by budgets, but none of them can be changed.
//!   A backdated adjustment may correct only the statistics, because its window may have ended.
//!
//! Both kinds are deduplicated by request id, like decisions. [`crate::quota::charge`] determines
//! the effect on each budget.

use std::collections::BTreeMap;

use nethical_protocol::charge::ChargeEffect;
use nethical_protocol::control::LimitOwner;
use nethical_protocol::ids::LimitNumber;

use super::Ledger;
use crate::command::{ChargeV1, LeaseDemandV1};
use crate::outcome::{ChargedLimitV1, OutcomeV1, Stale};
use crate::sessions::IdleTimes;

impl Ledger {
    /// Applies reported usage or an adjustment to the matching budgets.
    pub(super) fn charge(&mut self, charge: &ChargeV1) -> OutcomeV1 {
        if !self.owns(charge.actor.slot) {
            return OutcomeV1::SlotElsewhere;
        }
        if let Some(dedup_outcome) = self.dedup.check(charge.actor.tenant, &charge.request, self.now_ms()) {
            return dedup_outcome;
        }
        if !self.tenants.contains_key(&charge.actor.tenant) {
            return OutcomeV1::UnknownTenant;
        }
        if charge.patterns_rev < self.patterns_rev {
            return OutcomeV1::Stale(Stale::Patterns);
        }

        // Only a credit needs the reserved amounts, which take a scan of all reservations.
        let has_credit = charge.amounts.iter().any(|(_, amount)| *amount < 0);
        let reserved = if has_credit { self.reserved() } else { BTreeMap::new() };
        let mut limits = self.quota.plan_charge(charge, &reserved, self.now_ns);
        if charge.is_adjustment && !is_effective(charge, &limits) {
            return OutcomeV1::ChargeRefused(limits);
        }

        if let Err(stale) = self.use_keys(&charge.actor, charge.encryption.as_ref()) {
            return OutcomeV1::Stale(stale);
        }
        self.quota.apply_charge(&mut limits, self.now_ns);
        if let Some(session) = limits.iter().find_map(|limit| limit.key.session_key()) {
            self.sessions.touch(session, charge.user, self.now_ns, IdleTimes(&self.tenants));
        }
        // The sweep visits more counters than were just created, so unused ones cannot accumulate.
        self.sweep_counters(2 * limits.len());
        OutcomeV1::Charged(limits)
    }

    /// Returns the start of the longest current window among the budgets that match a charge, in
    /// nanoseconds of log time. Returns `None` if no budget matches.
    pub fn charge_window_start_ns(&self, charge: &ChargeV1, now_ns: u64) -> Option<u64> {
        let now_ns = now_ns.max(self.now_ns);
        self.quota.budgets_of(charge).map(|(limit, ..)| limit.window_start_ns(now_ns)).min()
    }

    /// Returns the first budget that matches a charge and that the cluster owns.
    pub fn cluster_budget_of(&self, charge: &ChargeV1) -> Option<LimitNumber> {
        let (limit, ..) =
            self.quota.budgets_of(charge).find(|(limit, ..)| limit.definition.owner == LimitOwner::Cluster)?;
        Some(limit.definition.number)
    }

    /// Builds a usage request for each shared budget that a charge credits by more than this partition
    /// has spent under its open lease. The responses show how much was spent under closed leases.
    pub fn credit_requests(&self, charge: &ChargeV1, now_ns: u64) -> Vec<LeaseDemandV1> {
        let mut requests = Vec::new();
        for (limit, key, amount) in self.quota.budgets_of(charge) {
            let Some(lease) = limit.lease_at(key, now_ns.max(self.now_ns)) else { continue };
            if amount >= 0 || limit.meter_without_window().is_refilling() {
                continue;
            }
            let reserved = self.reserved().get(&(key.limit, key.key, key.agent)).copied().unwrap_or(0);
            if amount.unsigned_abs() > self.lease_share(&lease).counters.spent.saturating_sub(reserved) {
                requests.push(self.report_request(lease, false));
            }
        }
        requests
    }

    /// Builds a lease request for each shared budget that matches a charge and whose lease is overdrawn,
    /// or has a credit to report. Until the parent has granted the overdrawn units, it can lease them to
    /// other partitions.
    /// The requests accept a grant of any size, so a debt beyond the cap takes all that is left.
    pub fn debt_requests(&self, charge: &ChargeV1, now_ns: u64) -> Vec<LeaseDemandV1> {
        let now_ns = now_ns.max(self.now_ns);
        let leases = self.quota.budgets_of(charge).filter_map(|(limit, key, _)| limit.lease_at(key, now_ns));
        let requests = leases.map(|lease| {
            let debt = self.lease_share(&lease).debt(now_ns);
            LeaseDemandV1 {
                needed_units: debt.min(1),
                waiting_units: debt,
                desired_units: debt,
                ..self.report_request(lease, false)
            }
        });
        requests.filter(|request| request.waiting_units > 0 || request.counters.credited > 0).collect()
    }
}

/// Returns `true` if an adjustment has something to correct, and each unit that budgets count either
/// changes one of them or belongs to an earlier window.
fn is_effective(charge: &ChargeV1, limits: &[ChargedLimitV1]) -> bool {
    if limits.is_empty() {
        // Without a budget, only a backdated adjustment has an effect: it corrects the statistics.
        return charge.effective_ns.is_some() && !charge.amounts.is_empty();
    }
    limits.iter().all(|limit| limits.iter().any(|other| other.unit == limit.unit && has_valid_effect(other)))
}

fn has_valid_effect(limit: &ChargedLimitV1) -> bool {
    matches!(limit.effect, ChargeEffect::Applied | ChargeEffect::EarlierWindow)
}
