//! Arithmetic of one counter: exact integers, no drift. Every rounding favours the limit.
//!
//! *Rates* use the generic cell rate algorithm (ITU-T I.371, "continuous-state leaky bucket", equal
//! to virtual scheduling with TAT = at + level/amount). The level rises by an action's cost and
//! leaks at `amount` per period. It is stored in units/period_ns, so that a nanosecond leaks
//! exactly `amount` and no fraction is lost. In any interval t, the admitted cost is at most
//! `amount/period · t + burst`. *Budgets* count within windows, see `quota::calendar`, *rolling*
//! limits within the last `window`, see [`super::rolling`]. *Lifetime* caps never reset.
//! *Concurrency* limits count live reservations.
//!
//! Changing a limit keeps its level in units (rounded up) and the time of the last charge. A limit
//! lowered below its level admits nothing until enough has leaked or expired. Units that a shorter
//! window has dropped do not return with a longer one.

use nethical_protocol::control::LimitKind;
use nethical_protocol::limits::CLOCK_ERROR_MS_MAX;
use nethical_protocol::{probe, sometimes};

use super::calendar::Window;
use super::rolling::Cells;

const SECOND_NS: u64 = 1_000_000_000;

/// Kind of a limit, with times in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meter {
    /// A rate with a burst.
    Rate {
        /// Units that leak per period.
        amount: u64,
        /// Length in nanoseconds, at least 1 s.
        period_ns: u64,
        /// Capacity in units. 0 if `amount` is 0, because a bucket that never leaks must admit
        /// nothing.
        burst: u64,
    },
    /// A cap per window.
    Budget {
        /// Units per window.
        cap: u64,
        /// The windows.
        window: Window,
    },
    /// A cap that never resets.
    Lifetime {
        /// Units over the whole lifetime.
        cap: u64,
    },
    /// A cap for every window of this length, wherever it begins.
    Rolling {
        /// Units per window.
        cap: u64,
        /// Length in nanoseconds, at least 1 s.
        window_ns: u64,
    },
    /// A cap on live reservations.
    Concurrency {
        /// Number of reservations.
        cap: u64,
    },
}

/// A stored counter. A missing counter means no use.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Bucket {
    /// Counter of a rate.
    Rate {
        /// Log time of the last charge, nanoseconds.
        at_ns: u64,
        /// Level at that time, in units/`period_ns`.
        level: u128,
        /// Period of the limit at that time.
        period_ns: u64,
    },
    /// Counter of a budget.
    Budget {
        /// Log time of the last charge, nanoseconds.
        at_ns: u64,
        /// Units charged in the window of that time.
        spent: u64,
    },
    /// Counter of a lifetime cap.
    Lifetime {
        /// Total units charged.
        spent: u64,
    },
    /// Counter of a rolling window. Takes up to 528 B more than the others.
    Rolling(Cells),
    /// Counter of live reservations.
    Concurrency {
        /// Number of live reservations.
        live: u64,
    },
}

/// Result of checking a cost against a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CapacityCheck {
    /// The cost fits.
    Available,
    /// It fits after this many nanoseconds and not earlier, if nothing else is charged.
    After(u64),
    /// It exceeds the limit's cap.
    Never,
    /// It exceeds this group's share of a leased limit. The parent may have more.
    Short,
    /// It exceeds this group's share of a limit that never refuses. It is counted before the parent
    /// grants more.
    Ahead,
    /// No quota is left, and it is unknown when there will be more.
    Exhausted,
    /// It needs a new counter, and the tenant has as many as it may.
    NoCounter,
}

impl Meter {
    /// Converts a limit's kind. A period or window of 0 counts as 1 s. Windows of people's calendar
    /// need the time too, see [`Limit::meter`](super::table::Limit::meter); here they never end.
    pub fn of(kind: &LimitKind) -> Self {
        let nanoseconds = |seconds: u64| seconds.max(1).saturating_mul(SECOND_NS);
        match *kind {
            LimitKind::Rate { amount, period_s, burst } => {
                let burst = if amount == 0 { 0 } else { burst };
                Self::Rate { amount, period_ns: nanoseconds(period_s), burst }
            }
            LimitKind::Budget { cap, window_s } => Self::Budget { cap, window: Window::fixed(nanoseconds(window_s)) },
            LimitKind::Calendar { cap, .. } => Self::Budget { cap, window: Window::fixed(u64::MAX) },
            LimitKind::Lifetime { cap } => Self::Lifetime { cap },
            LimitKind::Concurrency { cap } => Self::Concurrency { cap },
            LimitKind::Rolling { cap, window_s } => Self::Rolling { cap, window_ns: nanoseconds(window_s) },
        }
    }

    /// Burst of a rate, or cap.
    pub fn cap(&self) -> u64 {
        match *self {
            Self::Rate { burst, .. } => burst,
            Self::Budget { cap, .. }
            | Self::Lifetime { cap }
            | Self::Rolling { cap, .. }
            | Self::Concurrency { cap } => cap,
        }
    }

    /// The same meter with a capacity reduced by `reserve`, for actions that may not use it.
    pub fn keeping(&self, reserve: u64) -> Self {
        let mut meter = *self;
        match &mut meter {
            Self::Rate { burst: cap, .. }
            | Self::Budget { cap, .. }
            | Self::Lifetime { cap }
            | Self::Rolling { cap, .. }
            | Self::Concurrency { cap } => *cap = cap.saturating_sub(reserve),
        }
        meter
    }

    /// True if a charged counter never returns to zero.
    pub fn never_resets(&self) -> bool {
        matches!(self, Self::Lifetime { .. })
    }

    /// True if it counts reservations, not their units.
    pub fn counts_reservations(&self) -> bool {
        matches!(self, Self::Concurrency { .. })
    }

    /// Units used at `now_ns`, in this meter's scale (rates: units/period_ns; others: units).
    pub fn used(&self, bucket: Option<&Bucket>, now_ns: u64) -> u128 {
        match (*self, bucket) {
            (Self::Rate { amount, period_ns, .. }, Some(&Bucket::Rate { at_ns, level, period_ns: was_ns })) => {
                let leaked = u128::from(now_ns.saturating_sub(at_ns)) * u128::from(amount);
                rescale(level, was_ns, period_ns).saturating_sub(leaked)
            }
            (Self::Budget { window, .. }, Some(&Bucket::Budget { at_ns, spent }))
                if at_ns >= window.start_ns(now_ns) =>
            {
                u128::from(spent)
            }
            (Self::Lifetime { .. }, Some(&Bucket::Lifetime { spent })) => u128::from(spent),
            (Self::Rolling { window_ns, .. }, Some(Bucket::Rolling(cells))) => cells.used(window_ns, now_ns),
            (Self::Concurrency { .. }, Some(&Bucket::Concurrency { live })) => u128::from(live),
            // Nothing charged, an earlier window, or a counter of another kind.
            _ => 0,
        }
    }

    /// Checks if `cost` fits in addition to the units used.
    pub fn fit(&self, bucket: Option<&Bucket>, cost: u64, now_ns: u64) -> CapacityCheck {
        if cost == 0 {
            return CapacityCheck::Available;
        }
        if cost > self.cap() {
            return CapacityCheck::Never;
        }
        let over = u64::from(probe::planted("over-grant-by-one"));
        let capacity = self.scaled(self.cap() - cost) + self.scaled(over);
        if self.used(bucket, now_ns) <= capacity {
            return CapacityCheck::Available;
        }
        sometimes!(matches!(self, Self::Rate { .. }), "a rate limit refused something");
        sometimes!(matches!(self, Self::Budget { .. }), "a budget ran out");
        match self.wait_ns(bucket, capacity, now_ns) {
            u64::MAX if self.never_resets() || self.counts_reservations() => CapacityCheck::Exhausted,
            wait_ns => CapacityCheck::After(wait_ns),
        }
    }

    /// Like [`Meter::of`], for a limit shared by several groups. Their clocks may differ, so a flow
    /// may be spent earlier or later than its parent counts. To compensate, a rate has a smaller
    /// burst and a rolling window is longer.
    pub fn leased(kind: &LimitKind) -> Self {
        match Self::of(kind) {
            Self::Rate { amount, period_ns, burst } => {
                let apart = (u128::from(amount) * u128::from(CLOCKS_NS)).div_ceil(u128::from(period_ns));
                let burst = burst.saturating_sub(u64::try_from(apart).unwrap_or(u64::MAX));
                Self::Rate { amount, period_ns, burst }
            }
            Self::Rolling { cap, window_ns } => Self::Rolling { cap, window_ns: window_ns.saturating_add(CLOCKS_NS) },
            stock => stock,
        }
    }

    /// True if time refills the limit. Only the parent of its leases may then do so.
    pub fn is_flow(&self) -> bool {
        matches!(self, Self::Rate { .. } | Self::Rolling { .. })
    }

    /// Window of a lease at this time: the start of a budget's calendar window, 0 for all other
    /// limits.
    pub fn lease_window(&self, now_ns: u64) -> u64 {
        match *self {
            Self::Budget { window, .. } => window.start_ns(now_ns),
            _ => 0,
        }
    }

    /// True if a window is too old to be mentioned in any command.
    pub fn is_past(&self, window_at_ns: u64, now_ns: u64) -> bool {
        match *self {
            Self::Budget { window, .. } => window.is_past(window_at_ns, now_ns),
            _ => false,
        }
    }

    /// Nanoseconds until a leased limit with this use is unused again, if nobody spends more.
    pub fn time_until_unused_ns(&self, used: u128, now_ns: u64) -> u64 {
        match *self {
            _ if used == 0 => 0,
            Self::Rate { amount, .. } => nanoseconds_to_leak(used, amount),
            Self::Budget { window, .. } => window.left_ns(now_ns),
            Self::Rolling { window_ns, .. } => window_ns,
            Self::Lifetime { .. } | Self::Concurrency { .. } => u64::MAX,
        }
    }

    /// Nanoseconds until the counter is at most `capacity`, in this meter's scale; 0 if it is now.
    pub fn wait_for(&self, bucket: Option<&Bucket>, capacity: u128, now_ns: u64) -> u64 {
        if self.used(bucket, now_ns) <= capacity { 0 } else { self.wait_ns(bucket, capacity, now_ns) }
    }

    /// Returns the counter after a charge, even if the cost does not fit.
    pub fn charged(&self, bucket: Option<&Bucket>, cost: u64, now_ns: u64) -> Bucket {
        let level = self.used(bucket, now_ns).saturating_add(self.scaled(cost));
        let spent = u64::try_from(level).unwrap_or(u64::MAX);
        match (*self, bucket) {
            (Self::Rate { period_ns, .. }, _) => Bucket::Rate { at_ns: now_ns, level, period_ns },
            (Self::Budget { .. }, _) => Bucket::Budget { at_ns: now_ns, spent },
            (Self::Lifetime { .. }, _) => Bucket::Lifetime { spent },
            (Self::Concurrency { .. }, _) => Bucket::Concurrency { live: spent },
            (Self::Rolling { window_ns, .. }, Some(Bucket::Rolling(cells))) => {
                Bucket::Rolling(cells.charged(cost, window_ns, now_ns))
            }
            (Self::Rolling { window_ns, .. }, _) => Bucket::Rolling(Cells::default().charged(cost, window_ns, now_ns)),
        }
    }

    /// Returns the counter after a refund of `units` that were charged at `held_ns`, under the same
    /// amounts as now.
    ///
    /// It never falls below the value without that charge. A window refunds only units that it
    /// still counts. A rate refunds only units that cannot have leaked since. Without `units` in
    /// the bucket, the rest would have leaked at most `amount` per period less. The two levels
    /// therefore differ by at least `units` minus the most that can leak in that time, so this
    /// amount is safe to refund. `None` if nothing changes.
    pub fn refunded(&self, bucket: &Bucket, units: u64, held_ns: u64, now_ns: u64) -> Option<Bucket> {
        match (*self, bucket) {
            (Self::Rate { amount, period_ns, .. }, Bucket::Rate { .. }) => {
                let leaked = u128::from(now_ns.saturating_sub(held_ns)) * u128::from(amount);
                let level = self.used(Some(bucket), now_ns).saturating_sub(self.scaled(units).saturating_sub(leaked));
                Some(Bucket::Rate { at_ns: now_ns, level, period_ns })
            }
            (Self::Budget { window, .. }, &Bucket::Budget { at_ns, spent }) => {
                let counts = held_ns >= window.start_ns(now_ns);
                counts.then_some(Bucket::Budget { at_ns, spent: spent.saturating_sub(units) })
            }
            (Self::Rolling { window_ns, .. }, Bucket::Rolling(cells)) => {
                Some(Bucket::Rolling(cells.refunded(units, held_ns, window_ns, now_ns)))
            }
            (Self::Lifetime { .. }, &Bucket::Lifetime { spent }) => {
                Some(Bucket::Lifetime { spent: spent.saturating_sub(units) })
            }
            (Self::Concurrency { .. }, &Bucket::Concurrency { live }) => {
                Some(Bucket::Concurrency { live: live.saturating_sub(units) })
            }
            _ => None,
        }
    }

    /// Whole units left.
    pub fn remaining(&self, used: u128) -> u64 {
        let left = self.scaled(self.cap()).saturating_sub(used);
        let units = match *self {
            Self::Rate { period_ns, .. } => left / u128::from(period_ns),
            _ => left,
        };
        u64::try_from(units).unwrap_or(u64::MAX)
    }

    /// Nanoseconds until the counter is unused again; 0 if it is now, `u64::MAX` for never.
    pub fn reset_ns(&self, bucket: Option<&Bucket>, now_ns: u64) -> u64 {
        self.wait_for(bucket, 0, now_ns)
    }

    /// Nanoseconds until the counter, now above `capacity`, has fallen to it.
    fn wait_ns(&self, bucket: Option<&Bucket>, capacity: u128, now_ns: u64) -> u64 {
        match (*self, bucket) {
            (Self::Rate { amount, .. }, _) => {
                nanoseconds_to_leak(self.used(bucket, now_ns).saturating_sub(capacity), amount)
            }
            (Self::Budget { window, .. }, _) => window.left_ns(now_ns),
            (Self::Rolling { window_ns, .. }, Some(Bucket::Rolling(cells))) => {
                cells.wait_ns(capacity, window_ns, now_ns)
            }
            (Self::Lifetime { .. } | Self::Rolling { .. } | Self::Concurrency { .. }, _) => u64::MAX,
        }
    }

    /// Converts units to this meter's scale. The product of two u64 always fits into u128.
    pub(super) fn scaled(&self, units: u64) -> u128 {
        match *self {
            Self::Rate { period_ns, .. } => u128::from(units) * u128::from(period_ns),
            _ => u128::from(units),
        }
    }
}

/// Converts a level from one period to another, rounded up. Computed in two parts to avoid an
/// overflow.
fn rescale(level: u128, was_ns: u64, period_ns: u64) -> u128 {
    if was_ns == period_ns {
        return level;
    }
    let was = u128::from(was_ns.max(1));
    let is = u128::from(period_ns);
    (level / was).saturating_mul(is).saturating_add((level % was * is).div_ceil(was))
}

fn nanoseconds_to_leak(level: u128, amount: u64) -> u64 {
    if amount == 0 {
        return u64::MAX;
    }
    u64::try_from(level.div_ceil(u128::from(amount))).unwrap_or(u64::MAX)
}

/// Largest difference between log times that two groups assign at the same moment. Each may be off
/// by half of it.
pub const GROUPS_APART_NS: u64 = 2 * CLOCK_ERROR_MS_MAX * 1_000_000;

/// Largest difference between two groups' log times over one interval: the possible difference at
/// both ends.
pub const CLOCKS_NS: u64 = 2 * GROUPS_APART_NS;

#[cfg(test)]
#[path = "bucket_tests.rs"]
mod tests;
