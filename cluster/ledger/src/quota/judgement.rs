//! The result of checking an action against all matching limits, before anything is charged.

use nethical_protocol::decision::LimitMode;
use nethical_protocol::ids::{ControlRevision, KeyedId};

use crate::command::LeaseKey;
use crate::outcome::{QuotaV1, ReasonV1};
use crate::quota::BucketKey;
use crate::quota::bucket::{CapacityCheck, Meter};

/// The result of checking an action against one matching limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct LimitCheck {
    pub(super) key: BucketKey,
    pub(super) meter: Meter,
    pub(super) mode: LimitMode,
    pub(super) used: u128,
    pub(super) reset_ns: u64,
    pub(super) cost: u64,
    pub(super) fit: CapacityCheck,
    /// The lease, if the limit is shared.
    pub(super) lease: Option<LeaseKey>,
    pub(super) unit: KeyedId,
    pub(super) changed: ControlRevision,
    /// Whether the charge is part of the action's reservation.
    pub(super) is_held: bool,
    /// Whether the cost only has to be available, and is not charged. See [`super::charge`].
    pub(super) is_gate: bool,
    /// Whether an enforced budget is charged beyond its cap, because observe mode lets the action run.
    pub(super) is_overrun: bool,
    /// Units that this action may not use because they are set aside for critical actions.
    pub(super) kept: u64,
}

/// The result of checking an action against all matching limits at one point in time. Nothing has
/// been charged yet.
#[derive(Debug)]
pub struct QuotaCheck {
    pub(super) now_ns: u64,
    pub(super) items: Vec<LimitCheck>,
}

/// Returns the state of the limit after the decision.
pub(super) fn report(item: &LimitCheck) -> QuotaV1 {
    QuotaV1 {
        limit: item.key.limit,
        cap: item.meter.cap(),
        remaining: item.meter.remaining(item.used).saturating_sub(item.kept),
        reset_ns: item.reset_ns,
        violated: !matches!(item.fit, CapacityCheck::Available | CapacityCheck::Ahead | CapacityCheck::Short),
        mode: item.mode,
    }
}

/// The units that a reservation has set aside in the counter of one limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Hold {
    /// The key of the counter.
    pub key: BucketKey,
    /// The limit's unit.
    pub unit: KeyedId,
    /// Control revision that last changed the limit's cap, rate or window.
    pub changed: ControlRevision,
    /// The number of units set aside. Always 1 for a concurrency limit.
    pub amount: u64,
}

impl LimitCheck {
    pub(super) fn enforces(&self) -> bool {
        self.mode == LimitMode::Enforce
    }

    /// Returns `true` if the limit is charged when the action is allowed.
    pub(super) fn is_charged(&self) -> bool {
        let has_capacity = matches!(self.fit, CapacityCheck::Available | CapacityCheck::Ahead);
        let may_exceed = self.mode == LimitMode::Soft || self.is_overrun;
        let counts = has_capacity || (may_exceed && self.fit != CapacityCheck::NoCounter);
        counts && self.cost > 0 && self.takes_space()
    }

    /// Returns `true` if the charge consumes quota. Only reservations consume the quota of a
    /// concurrency limit.
    pub(super) fn takes_space(&self) -> bool {
        !self.is_gate && (self.is_held || !self.meter.counts_reservations())
    }
}

impl QuotaCheck {
    /// For each shared limit whose local lease is too small, checks the action against the total
    /// usage that the parent partition last reported. This is for dry runs, which do not contact
    /// the parent.
    pub fn resolve_from_last_report(mut self) -> Self {
        for item in self.items.iter_mut().filter(|item| item.fit == CapacityCheck::Short) {
            item.fit =
                if report(item).remaining < item.cost { CapacityCheck::Exhausted } else { CapacityCheck::Available };
        }
        self
    }

    /// Returns a reason for each limit that denies the action, ordered by limit number.
    pub fn refusals(&self) -> impl Iterator<Item = ReasonV1> {
        self.items.iter().filter(|item| item.enforces()).filter_map(|item| match item.fit {
            CapacityCheck::Available | CapacityCheck::Ahead | CapacityCheck::Short => None,
            CapacityCheck::After(_) | CapacityCheck::Exhausted => Some(ReasonV1::QuotaExceeded(item.key.limit)),
            CapacityCheck::NoCounter => Some(ReasonV1::CountersFull(item.key.limit)),
            CapacityCheck::Never => Some(ReasonV1::CostAboveCap(item.key.limit)),
        })
    }

    /// Returns the units that the action's reservation would set aside, ordered by limit number.
    /// A reserved amount of zero is included, so that the settlement can charge the actual usage.
    pub fn holds(&self) -> Vec<Hold> {
        let is_zero = |item: &LimitCheck| item.cost == 0 && !item.meter.counts_reservations();
        let held = self.items.iter().filter(|item| item.is_held && (item.is_charged() || is_zero(item)));
        held.map(|item| Hold { key: item.key, unit: item.unit, changed: item.changed, amount: item.cost }).collect()
    }

    /// Returns the nanoseconds until every limit that denies the action has enough quota again.
    /// Returns 0 if no limit denies the action, or if there is no known time at which one of those
    /// limits would allow it.
    pub fn retry_after_ns(&self) -> u64 {
        let mut latest_ns = 0;
        for item in self.items.iter().filter(|item| item.enforces()) {
            match item.fit {
                CapacityCheck::Available | CapacityCheck::Ahead | CapacityCheck::Short => {}
                CapacityCheck::After(wait_ns) => latest_ns = latest_ns.max(wait_ns),
                CapacityCheck::Never | CapacityCheck::Exhausted | CapacityCheck::NoCounter => return 0,
            }
        }
        latest_ns
    }

    /// Returns the leases that are too small for the action, ordered by limit number. Each item
    /// contains the lease, the units needed, and whether the action would consume those units.
    pub fn shortfalls(&self) -> impl Iterator<Item = (LeaseKey, u64, bool)> {
        let shortfalls = self.items.iter().filter(|item| item.fit == CapacityCheck::Short);
        shortfalls.filter_map(|item| Some((item.lease?, item.cost, item.takes_space())))
    }

    /// Returns the leases to pin while the action waits, each with the units that the action needs.
    /// It visits the leases in order of limit number, and stops at the first one that is too small.
    pub fn covered_before_shortfall(&self) -> impl Iterator<Item = (LeaseKey, u64)> {
        let before = self.items.iter().take_while(|item| item.fit != CapacityCheck::Short);
        before.filter(|item| item.enforces() && item.cost > 0).filter_map(|item| Some((item.lease?, item.cost)))
    }
}
