//! The state of a budget, which usage reports, notifications, metrics and the budget gate share.
//!
//! An enforced budget rarely reaches its cap, because it denies the call that would exceed it. A
//! counter therefore remembers the *headroom* that a denied call needed, and is exhausted while it
//! has less. The headroom is at most 5% of the cap plus one unit, so an oversized call cannot exhaust
//! a budget that has more left. The denial is forgotten when that much is free again, for example
//! after a credit or a higher cap, and when the window ends.
//!
//! For a shared budget, the parent partition remembers the lease request that it could not serve,
//! and reports the headroom to the children in every response.

use nethical_protocol::api::BudgetState;
use nethical_protocol::tables::Table;

use super::bucket::{CapacityCheck, Meter};
use super::check::QuotaCheck;
use super::refill::counter_of;
use super::table::Limit;
use super::{BucketKey, Quota};
use crate::command::{LeaseDemandV1, LeaseKey};

/// A counter's record of the calls that it denied for lack of room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Denial {
    /// The units that must be left for the budget not to be exhausted.
    pub headroom: u64,
    /// Log time at which the record expires.
    pub until_ns: u64,
}

/// Returns the state of a counter. `spent` excludes reserved units, and `headroom` is 0 if the
/// counter has denied no call.
pub fn budget_state(spent: u64, cap: u64, headroom: u64) -> BudgetState {
    if cap.saturating_sub(spent) < clamp_headroom(headroom, cap) {
        BudgetState::Exhausted
    } else if u128::from(spent) * 5 >= u128::from(cap) * 4 {
        BudgetState::Warning
    } else {
        BudgetState::Ok
    }
}

/// Limits a headroom to the range from 1 unit to 5% of the cap plus 1 unit.
fn clamp_headroom(headroom: u64, cap: u64) -> u64 {
    headroom.clamp(1, cap / 20 + 1)
}

impl Quota {
    /// Returns the units that a counter must have left not to be exhausted, which is at least 1.
    pub(super) fn headroom(&self, limit: &Limit, key: BucketKey, now_ns: u64) -> u64 {
        let headroom = match limit.lease_at(key, now_ns) {
            Some(lease) => self.leases.share(&lease).headroom,
            None => self.recorded_headroom(&key, now_ns),
        };
        clamp_headroom(headroom, limit.usable_meter(false, now_ns).cap())
    }

    /// Returns the headroom that this parent partition has recorded for a lease, or 0.
    pub(crate) fn lease_headroom(&self, lease: &LeaseKey, now_ns: u64) -> u64 {
        self.recorded_headroom(&counter_of(lease), now_ns.max(lease.window_ns))
    }

    fn recorded_headroom(&self, key: &BucketKey, now_ns: u64) -> u64 {
        self.denials.get(key).filter(|denial| now_ns < denial.until_ns).map_or(0, |denial| denial.headroom)
    }

    /// Updates the denials of the unshared budgets that an action was checked against.
    pub(crate) fn track_denials(&mut self, check: &QuotaCheck) {
        for limit_check in check.limit_checks.iter().filter(|limit_check| limit_check.lease.is_none()) {
            let is_out_of_room =
                matches!(limit_check.capacity_check, CapacityCheck::AvailableAfter(_) | CapacityCheck::Exhausted);
            let is_denied = is_out_of_room && limit_check.enforces() && !limit_check.is_gate;
            if is_denied || self.denials.contains_key(&limit_check.key) {
                self.update_denial(
                    limit_check.key,
                    limit_check.used,
                    is_denied.then_some(limit_check.cost),
                    check.now_ns,
                );
            }
        }
    }

    /// Updates the denial of a shared budget after this parent partition has handled a request.
    pub(crate) fn track_demand(&mut self, meter: Meter, demand: &LeaseDemandV1, is_granted: bool, now_ns: u64) {
        let lease = &demand.lease;
        // The denial describes only ordinary actions in the current window.
        if demand.is_critical || lease.window_ns != meter.lease_window_ns(now_ns) {
            return;
        }

        let key = counter_of(lease);
        // The child has subtracted its balance from the request, unless the limit refills.
        let balance = if meter.is_refilling() { 0 } else { demand.counters.balance() };
        let cost = demand.needed_units.saturating_add(balance);
        if is_granted && cost >= self.recorded_headroom(&key, now_ns) {
            self.denials.remove(&key);
            return;
        }

        // Units that children hold may have been spent. If a recall returns them, this runs again.
        let leased_idle: u128 =
            self.leases.accounts_of(lease, meter.is_refilling()).map(|(_, account)| u128::from(account.idle())).sum();
        let used = self.reported_usage(meter, lease, now_ns).saturating_add(leased_idle);
        // Only a request with a call waiting to spend the units counts as a denial.
        let is_call_denied = !is_granted && demand.immediate_units > 0;
        self.update_denial(key, used, is_call_denied.then_some(cost), now_ns);
    }

    /// Stores, raises or removes the denial of a budget's counter, whose usage is `used`.
    /// `denied_cost` is the cost of the call that was just denied, or `None` if no call was.
    fn update_denial(&mut self, key: BucketKey, used: u128, denied_cost: Option<u64>, now_ns: u64) {
        let Some(limit) = self.limits.get_version(key.limit, key.created_rev).filter(|limit| limit.is_budget()) else {
            return;
        };
        let meter = limit.usable_meter(false, now_ns);
        let headroom = clamp_headroom(self.recorded_headroom(&key, now_ns).max(denied_cost.unwrap_or(0)), meter.cap());
        let can_store =
            self.denials.contains_key(&key) || self.denials.tenants().admits(key.tenant, Table::Counters.capacity());
        // A headroom of 1 is the default, which needs no record.
        if headroom == 1 || meter.remaining(used) >= headroom {
            self.denials.remove(&key);
        } else if denied_cost.is_some() && can_store {
            let until_ns = now_ns.saturating_add(meter.time_until_unused_ns(used, now_ns));
            self.denials.insert(key, Denial { headroom, until_ns });
        }
    }

    /// Visits the next `count` denials, and removes those that have expired or lost their limit.
    pub(super) fn sweep_denials(&mut self, now_ns: u64, count: usize) {
        let limits = &self.limits;
        self.denials_swept_to = self.denials.sweep(self.denials_swept_to, count, |key, denial, _| {
            denial.until_ns <= now_ns || limits.get_version(key.limit, key.created_rev).is_none()
        });
    }
}
