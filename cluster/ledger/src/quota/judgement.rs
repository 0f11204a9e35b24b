//! Judgement of an action by all limits that match it, before anything is charged.

use nethical_protocol::decision::LimitMode;
use nethical_protocol::ids::{ControlRevision, KeyedId};

use crate::command::LeaseKey;
use crate::outcome::{QuotaV1, ReasonV1};
use crate::quota::BucketKey;
use crate::quota::bucket::{CapacityCheck, Meter};

/// One matching limit with its judgement.
#[derive(Debug, Clone, Copy)]
pub(super) struct LimitCheck {
    pub(super) key: BucketKey,
    pub(super) meter: Meter,
    pub(super) mode: LimitMode,
    pub(super) used: u128,
    pub(super) reset_ns: u64,
    pub(super) cost: u64,
    pub(super) fit: CapacityCheck,
    /// The lease, if the limit is leased.
    pub(super) lease: Option<LeaseKey>,
    pub(super) unit: KeyedId,
    pub(super) changed: ControlRevision,
    /// True if the charge belongs to the action's reservation.
    pub(super) is_held: bool,
    /// Units held back for other actions.
    pub(super) kept: u64,
}

/// Judgement of all matching limits at one time. Nothing is charged yet.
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

/// Units that a reservation holds in one limit's counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Hold {
    /// The counter.
    pub key: BucketKey,
    /// Unit of the limit.
    pub unit: KeyedId,
    /// Control revision that last changed the limit's amounts.
    pub changed: ControlRevision,
    /// Number of units; 1 for a limit on live reservations.
    pub amount: u64,
}

impl LimitCheck {
    pub(super) fn enforces(&self) -> bool {
        self.mode == LimitMode::Enforce
    }

    /// True if the limit is charged when the action goes ahead.
    pub(super) fn is_charged(&self) -> bool {
        let has_capacity = matches!(self.fit, CapacityCheck::Available | CapacityCheck::Ahead);
        let counts = has_capacity || (self.mode == LimitMode::Soft && self.fit != CapacityCheck::NoCounter);
        counts && self.cost > 0 && self.takes_space()
    }

    /// True if the charge takes quota. For a concurrency limit, only a live reservation does.
    pub(super) fn takes_space(&self) -> bool {
        self.is_held || !self.meter.counts_reservations()
    }
}

impl QuotaCheck {
    /// Decides leased limits whose share here is too small by what their parents last said about
    /// the whole limit. For questions, which ask no parent.
    pub fn resolve_from_last_report(mut self) -> Self {
        for item in self.items.iter_mut().filter(|item| item.fit == CapacityCheck::Short) {
            item.fit =
                if report(item).remaining < item.cost { CapacityCheck::Exhausted } else { CapacityCheck::Available };
        }
        self
    }

    /// The limits that refuse the action, by number.
    pub fn refusals(&self) -> impl Iterator<Item = ReasonV1> {
        self.items.iter().filter(|item| item.enforces()).filter_map(|item| match item.fit {
            CapacityCheck::Available | CapacityCheck::Ahead | CapacityCheck::Short => None,
            CapacityCheck::After(_) | CapacityCheck::Exhausted => Some(ReasonV1::QuotaExceeded(item.key.limit)),
            CapacityCheck::NoCounter => Some(ReasonV1::CountersFull(item.key.limit)),
            CapacityCheck::Never => Some(ReasonV1::CostAboveCap(item.key.limit)),
        })
    }

    /// Units that the action's reservation would hold, by limit number.
    pub fn holds(&self) -> Vec<Hold> {
        let held = self.items.iter().filter(|item| item.is_held && item.is_charged());
        held.map(|item| Hold { key: item.key, unit: item.unit, changed: item.changed, amount: item.cost }).collect()
    }

    /// Nanoseconds until every refusing limit has enough quota. 0 if none refuses, or if waiting
    /// does not help one of them.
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

    /// Leased limits with too small a share in this group, by number. Also returns the units
    /// needed, and true if the action spends them.
    pub fn shortfalls(&self) -> impl Iterator<Item = (LeaseKey, u64, bool)> {
        let shortfalls = self.items.iter().filter(|item| item.fit == CapacityCheck::Short);
        shortfalls.filter_map(|item| Some((item.lease?, item.cost, item.takes_space())))
    }

    /// Leased limits with a large enough share, up to the first one that is too small, with the
    /// units needed. The action can hold them back while it waits for the others.
    pub fn covered_before_shortfall(&self) -> impl Iterator<Item = (LeaseKey, u64)> {
        let before = self.items.iter().take_while(|item| item.fit != CapacityCheck::Short);
        before.filter(|item| item.enforces() && item.cost > 0).filter_map(|item| Some((item.lease?, item.cost)))
    }
}
