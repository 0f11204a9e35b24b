//! The result of checking an action against all matching limits, before anything is charged.

use nethical_protocol::decision::LimitMode;
use nethical_protocol::ids::{ControlRevision, KeyedId};

use crate::command::LeaseKey;
use crate::outcome::{QuotaV1, ReasonV1};
use crate::quota::BucketKey;
use crate::quota::bucket::{CapacityCheck, Meter};
use crate::sessions::SessionKey;

/// The result of checking an action against one matching limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct LimitCheck {
    pub(super) key: BucketKey,
    pub(super) meter: Meter,
    pub(super) mode: LimitMode,
    pub(super) used: u128,
    pub(super) reset_ns: u64,
    pub(super) cost: u64,
    pub(super) capacity_check: CapacityCheck,
    /// The lease, if the limit is shared.
    pub(super) lease: Option<LeaseKey>,
    pub(super) unit: KeyedId,
    pub(super) changed_rev: ControlRevision,
    /// Whether the charge is part of the action's reservation.
    pub(super) is_reserved: bool,
    /// Whether the cost only has to be available, and is not charged. See [`super::charge`].
    pub(super) is_gate: bool,
    /// Whether an enforced budget is charged beyond its cap, because observe mode lets the action run.
    pub(super) is_overrun: bool,
    /// Units that this action may not use because they are set aside for critical actions.
    pub(super) critical_reserve: u64,
}

/// The result of checking an action against all matching limits at one point in time. Nothing has
/// been charged yet.
#[derive(Debug)]
pub struct QuotaCheck {
    pub(super) now_ns: u64,
    pub(super) limit_checks: Vec<LimitCheck>,
}

/// Returns the state of the limit after the decision.
pub(super) fn limit_state_of(limit_check: &LimitCheck) -> QuotaV1 {
    QuotaV1 {
        limit: limit_check.key.limit,
        cap: limit_check.meter.cap(),
        remaining: limit_check.meter.remaining(limit_check.used).saturating_sub(limit_check.critical_reserve),
        reset_ns: limit_check.reset_ns,
        violated: !matches!(
            limit_check.capacity_check,
            CapacityCheck::Available | CapacityCheck::Overdraft | CapacityCheck::LeaseShort
        ),
        mode: limit_check.mode,
    }
}

/// The units that a reservation has set aside in the counter of one limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ReservedUnits {
    /// The key of the counter.
    pub key: BucketKey,
    /// The limit's unit.
    pub unit: KeyedId,
    /// Control revision that last changed the limit's cap, rate or window.
    pub changed_rev: ControlRevision,
    /// The number of units set aside. Always 1 for a concurrency limit.
    pub amount: u64,
}

impl LimitCheck {
    pub(super) fn enforces(&self) -> bool {
        self.mode == LimitMode::Enforce
    }

    /// Returns `true` if the limit is charged when the action is allowed.
    pub(super) fn is_charged(&self) -> bool {
        let has_capacity = matches!(self.capacity_check, CapacityCheck::Available | CapacityCheck::Overdraft);
        let may_exceed = self.mode == LimitMode::Soft || self.is_overrun;
        let is_counted = has_capacity || (may_exceed && self.capacity_check != CapacityCheck::NoCounter);
        is_counted && self.cost > 0 && self.consumes_quota()
    }

    /// Returns `true` if the charge consumes quota. Only reservations consume the quota of a
    /// concurrency limit.
    pub(super) fn consumes_quota(&self) -> bool {
        !self.is_gate && (self.is_reserved || !self.meter.counts_reservations())
    }
}

impl QuotaCheck {
    /// Returns the action's session, if a counter that expires with it was checked.
    pub(crate) fn counted_session(&self) -> Option<SessionKey> {
        self.limit_checks.iter().find_map(|limit_check| limit_check.key.session_key())
    }

    /// For each shared limit whose local lease is too small, checks the action against the total
    /// usage that the parent partition last reported. This is for dry runs, which do not contact
    /// the parent.
    pub fn resolve_from_last_report(mut self) -> Self {
        for limit_check in
            self.limit_checks.iter_mut().filter(|limit_check| limit_check.capacity_check == CapacityCheck::LeaseShort)
        {
            limit_check.capacity_check = if limit_state_of(limit_check).remaining < limit_check.cost {
                CapacityCheck::Exhausted
            } else {
                CapacityCheck::Available
            };
        }
        self
    }

    /// Returns a reason for each limit that denies the action, ordered by limit number.
    pub fn refusals(&self) -> impl Iterator<Item = ReasonV1> {
        let enforced = self.limit_checks.iter().filter(|limit_check| limit_check.enforces());
        enforced.filter_map(|limit_check| match limit_check.capacity_check {
            CapacityCheck::Available | CapacityCheck::Overdraft | CapacityCheck::LeaseShort => None,
            CapacityCheck::AvailableAfter(_) | CapacityCheck::Exhausted => {
                Some(ReasonV1::QuotaExceeded(limit_check.key.limit))
            }
            CapacityCheck::NoCounter => Some(ReasonV1::CountersFull(limit_check.key.limit)),
            CapacityCheck::ExceedsCap => Some(ReasonV1::CostAboveCap(limit_check.key.limit)),
        })
    }

    /// Returns the units that the action's reservation would set aside, ordered by limit number.
    /// A reserved amount of zero is included, so that the settlement can charge the actual usage.
    pub fn reserved_units(&self) -> Vec<ReservedUnits> {
        let is_zero = |limit_check: &LimitCheck| limit_check.cost == 0 && !limit_check.meter.counts_reservations();
        let reserved = self
            .limit_checks
            .iter()
            .filter(|limit_check| limit_check.is_reserved && (limit_check.is_charged() || is_zero(limit_check)));
        reserved
            .map(|limit_check| ReservedUnits {
                key: limit_check.key,
                unit: limit_check.unit,
                changed_rev: limit_check.changed_rev,
                amount: limit_check.cost,
            })
            .collect()
    }

    /// Returns the nanoseconds until every limit that denies the action has enough quota again.
    /// Returns 0 if no limit denies the action, or if there is no known time at which one of those
    /// limits would allow it.
    pub fn retry_after_ns(&self) -> u64 {
        let mut latest_ns = 0;
        for limit_check in self.limit_checks.iter().filter(|limit_check| limit_check.enforces()) {
            match limit_check.capacity_check {
                CapacityCheck::Available | CapacityCheck::Overdraft | CapacityCheck::LeaseShort => {}
                CapacityCheck::AvailableAfter(wait_ns) => latest_ns = latest_ns.max(wait_ns),
                CapacityCheck::ExceedsCap | CapacityCheck::Exhausted | CapacityCheck::NoCounter => return 0,
            }
        }
        latest_ns
    }

    /// Returns the leases that are too small for the action, ordered by limit number. Each item
    /// contains the lease, the units needed, and whether the action would consume those units.
    pub fn shortfalls(&self) -> impl Iterator<Item = (LeaseKey, u64, bool)> {
        let shortfalls =
            self.limit_checks.iter().filter(|limit_check| limit_check.capacity_check == CapacityCheck::LeaseShort);
        shortfalls.filter_map(|limit_check| Some((limit_check.lease?, limit_check.cost, limit_check.consumes_quota())))
    }

    /// Returns the leases to pin while the action waits, each with the units that the action needs.
    /// It visits the leases in order of limit number, and stops at the first one that is too small.
    pub fn covered_before_shortfall(&self) -> impl Iterator<Item = (LeaseKey, u64)> {
        let before =
            self.limit_checks.iter().take_while(|limit_check| limit_check.capacity_check != CapacityCheck::LeaseShort);
        before
            .filter(|limit_check| limit_check.enforces() && limit_check.cost > 0)
            .filter_map(|limit_check| Some((limit_check.lease?, limit_check.cost)))
    }
}
