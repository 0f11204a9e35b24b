//! The arithmetic of a single counter. It uses exact integers, so counters do not drift, and it
//! always rounds towards admitting less.
//!
//! - *Rate limits* use a leaky bucket. The bucket's *level* rises by the cost of each action and
//!   *leaks* (falls) at `amount` per period. The level is stored in steps of 1/`period_ns` of a
//!   unit, so that exactly `amount` steps leak per nanosecond and no fraction is lost. In any
//!   interval t, the admitted cost is at most `amount/period · t + burst`. This is the generic cell
//!   rate algorithm (GCRA) of ITU-T I.371, in its "continuous-state leaky bucket" form. The
//!   standard also defines an equivalent "virtual scheduling" form, whose theoretical arrival time
//!   (TAT) is `at_ns + level / amount`.
//! - *Budgets* count usage within consecutive windows; see `quota::calendar`.
//! - *Rolling windows* count usage within the last `window`; see [`super::rolling`].
//! - *Lifetime caps* never reset.
//! - *Concurrency limits* count live reservations.
//!
//! When a limit is changed, its counters keep their level in units (rounded up) and the time of
//! their last charge. If a limit is lowered below a counter's level, it admits nothing until enough
//! units have leaked or expired. If a window is made longer, units that had already expired under
//! the shorter window are not counted again.

use nethical_protocol::control::LimitKind;
use nethical_protocol::limits::CLOCK_ERROR_MS_MAX;
use nethical_protocol::sometimes;

use super::calendar::Window;
use super::rolling::Cells;

const SECOND_NS: u64 = 1_000_000_000;

/// The kind and parameters of a limit, with times in nanoseconds. Its methods implement the counter
/// arithmetic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meter {
    /// A rate limit that allows bursts.
    Rate {
        /// Number of units that leak from the bucket per period.
        amount: u64,
        /// Length of the period in nanoseconds, at least 1 s.
        period_ns: u64,
        /// Capacity of the bucket, in units. It is 0 if `amount` is 0, because a bucket that never
        /// leaks must admit nothing.
        burst: u64,
    },
    /// A cap that resets at the start of each window.
    Budget {
        /// Maximum number of units per window.
        cap: u64,
        /// The length and alignment of the windows.
        window: Window,
    },
    /// A cap that never resets.
    Lifetime {
        /// Maximum number of units in total.
        cap: u64,
    },
    /// A cap that applies to every interval of a given length, regardless of when the interval
    /// starts.
    Rolling {
        /// Maximum number of units per window.
        cap: u64,
        /// Length of the window in nanoseconds, at least 1 s.
        window_ns: u64,
    },
    /// A cap on the number of live reservations.
    Concurrency {
        /// Maximum number of live reservations.
        cap: u64,
    },
}

/// The stored state of a counter. A counter that is not stored has zero usage.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Bucket {
    /// The counter of a rate limit.
    Rate {
        /// Log time of the last charge, in nanoseconds.
        at_ns: u64,
        /// The bucket's level at `at_ns`, in steps of 1/`period_ns` of a unit.
        level: u128,
        /// The limit's period at `at_ns`, in nanoseconds.
        period_ns: u64,
    },
    /// The counter of a budget.
    Budget {
        /// Log time of the last charge, in nanoseconds.
        at_ns: u64,
        /// Units charged in the window that contains `at_ns`.
        spent: u64,
    },
    /// The counter of a lifetime cap.
    Lifetime {
        /// Total units charged.
        spent: u64,
    },
    /// The counter of a rolling window. It needs up to 528 bytes more memory than the other
    /// variants.
    Rolling(Cells),
    /// The counter of a concurrency limit.
    Concurrency {
        /// Number of live reservations.
        live: u64,
    },
}

/// Result of checking a cost against a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CapacityCheck {
    /// The cost is within the limit.
    Available,
    /// The cost will be within the limit after exactly this many nanoseconds, provided that nothing
    /// else is charged.
    AvailableAfter(u64),
    /// The cost exceeds the limit's cap, so waiting does not help.
    ExceedsCap,
    /// The cost exceeds this partition's lease of a shared limit. The parent partition may have
    /// more units to grant.
    LeaseShort,
    /// The cost exceeds this partition's lease of a shared limit in shadow or soft mode. The lease
    /// is overdrawn: the cost is counted before the parent partition grants more units.
    Overdraft,
    /// Too little quota is left, and it is unknown when more will be available.
    Exhausted,
    /// The charge needs a new counter, but the tenant already has its maximum number of counters.
    NoCounter,
}

impl Meter {
    /// Creates the meter for a kind of limit. A period or window of 0 is treated as 1 s.
    ///
    /// A calendar budget gets a window that never ends, because its real window depends on the
    /// current time. Use [`Limit::meter`](super::table::Limit::meter) to get the real window.
    pub fn from_kind(kind: &LimitKind) -> Self {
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

    /// Returns the limit's cap, in units. For a rate limit, this is the burst.
    pub fn cap(&self) -> u64 {
        match *self {
            Self::Rate { burst, .. } => burst,
            Self::Budget { cap, .. }
            | Self::Lifetime { cap }
            | Self::Rolling { cap, .. }
            | Self::Concurrency { cap } => cap,
        }
    }

    /// Returns a copy of this meter with its cap reduced by `reserve`, the units that are set aside
    /// for critical actions. All other actions are checked against this copy.
    pub fn minus_reserve(&self, reserve: u64) -> Self {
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

    /// Returns `true` for a lifetime cap, whose counter never resets to zero.
    pub fn never_resets(&self) -> bool {
        matches!(self, Self::Lifetime { .. })
    }

    /// Returns `true` for a concurrency limit, which counts each reservation as 1 regardless of its
    /// cost.
    pub fn counts_reservations(&self) -> bool {
        matches!(self, Self::Concurrency { .. })
    }

    /// Returns the usage at `now_ns`, in this meter's scale. A rate limit counts in fractions of a
    /// unit, each 1/`period_ns`. All other limits count in whole units.
    pub fn used(&self, bucket: Option<&Bucket>, now_ns: u64) -> u128 {
        match (*self, bucket) {
            (Self::Rate { amount, period_ns, .. }, Some(&Bucket::Rate { at_ns, level, period_ns: old_period_ns })) => {
                let leaked = u128::from(now_ns.saturating_sub(at_ns)) * u128::from(amount);
                rescale(level, old_period_ns, period_ns).saturating_sub(leaked)
            }
            (Self::Budget { window, .. }, Some(&Bucket::Budget { at_ns, spent }))
                if at_ns >= window.start_ns(now_ns) =>
            {
                u128::from(spent)
            }
            (Self::Lifetime { .. }, Some(&Bucket::Lifetime { spent })) => u128::from(spent),
            (Self::Rolling { window_ns, .. }, Some(Bucket::Rolling(cells))) => cells.used(window_ns, now_ns),
            (Self::Concurrency { .. }, Some(&Bucket::Concurrency { live })) => u128::from(live),
            // The counter does not exist, is from an earlier window, or belongs to another kind of
            // limit.
            _ => 0,
        }
    }

    /// Checks whether `cost` can be added to the current usage without exceeding the limit.
    pub fn check_capacity(&self, bucket: Option<&Bucket>, cost: u64, now_ns: u64) -> CapacityCheck {
        if cost == 0 {
            return CapacityCheck::Available;
        }
        if cost > self.cap() {
            return CapacityCheck::ExceedsCap;
        }
        // This is the highest usage that leaves room for the cost.
        let used_max = self.scaled(self.cap() - cost);
        if self.used(bucket, now_ns) <= used_max {
            return CapacityCheck::Available;
        }
        sometimes!(matches!(self, Self::Rate { .. }), "a rate limit denied an action");
        sometimes!(matches!(self, Self::Budget { .. }), "a budget ran out");
        match self.time_to_drain_ns(bucket, used_max, now_ns) {
            u64::MAX if self.never_resets() || self.counts_reservations() => CapacityCheck::Exhausted,
            wait_ns => CapacityCheck::AvailableAfter(wait_ns),
        }
    }

    /// Like [`Meter::from_kind`], but for a limit that several partitions share.
    ///
    /// The partitions' clocks can differ, so a child can spend units of a refilling limit earlier
    /// or later than the parent assumes. To compensate, a rate limit gets a smaller burst and a
    /// rolling window gets longer.
    pub fn for_shared_limit(kind: &LimitKind) -> Self {
        match Self::from_kind(kind) {
            Self::Rate { amount, period_ns, burst } => {
                let skew_units = (u128::from(amount) * u128::from(INTERVAL_ERROR_NS)).div_ceil(u128::from(period_ns));
                let burst = burst.saturating_sub(u64::try_from(skew_units).unwrap_or(u64::MAX));
                Self::Rate { amount, period_ns, burst }
            }
            Self::Rolling { cap, window_ns } => {
                Self::Rolling { cap, window_ns: window_ns.saturating_add(INTERVAL_ERROR_NS) }
            }
            non_refilling => non_refilling,
        }
    }

    /// Returns `true` for a refilling limit, which is a rate limit or a rolling window. If such a
    /// limit is shared, only its parent partition refills it.
    pub fn is_refilling(&self) -> bool {
        matches!(self, Self::Rate { .. } | Self::Rolling { .. })
    }

    /// Returns the window that a lease belongs to at `now_ns`: the start of the current window for
    /// a budget, and 0 for all other limits.
    pub fn lease_window_ns(&self, now_ns: u64) -> u64 {
        match *self {
            Self::Budget { window, .. } => window.start_ns(now_ns),
            _ => 0,
        }
    }

    /// Returns `true` if the budget window that started at `window_start_ns` ended at least one
    /// window length ago. Lease commands for such a window are no longer accepted.
    pub fn is_past(&self, window_start_ns: u64, now_ns: u64) -> bool {
        match *self {
            Self::Budget { window, .. } => window.is_past(window_start_ns, now_ns),
            _ => false,
        }
    }

    /// Returns the nanoseconds until the usage of a shared limit falls from `used` to zero,
    /// assuming that nothing more is spent.
    pub fn time_until_unused_ns(&self, used: u128, now_ns: u64) -> u64 {
        match *self {
            _ if used == 0 => 0,
            Self::Rate { amount, .. } => nanoseconds_to_leak(used, amount),
            Self::Budget { window, .. } => window.remaining_ns(now_ns),
            Self::Rolling { window_ns, .. } => window_ns,
            Self::Lifetime { .. } | Self::Concurrency { .. } => u64::MAX,
        }
    }

    /// Returns the nanoseconds until the usage is at most `capacity`, or 0 if it already is.
    /// `capacity` is in this meter's scale.
    pub fn time_until_at_most_ns(&self, bucket: Option<&Bucket>, capacity: u128, now_ns: u64) -> u64 {
        if self.used(bucket, now_ns) <= capacity { 0 } else { self.time_to_drain_ns(bucket, capacity, now_ns) }
    }

    /// Returns the counter after `cost` is charged. The cost is charged even if it exceeds the
    /// limit.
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

    /// Returns the counter after refunding `units` that were charged at `reserved_at_ns`, or `None`
    /// if nothing changes. A rate limit or rolling window must not have changed since that charge.
    ///
    /// The counter never falls below the value that it would have had without the charge:
    ///
    /// - A budget or rolling window refunds only units that are still within its window.
    /// - A rate limit refunds only the part of the charge that cannot have leaked yet. For example,
    ///   if 10 units were charged 3 s ago and the bucket leaks 2 units per second, it refunds 4
    ///   units.
    pub fn refunded(&self, bucket: &Bucket, units: u64, reserved_at_ns: u64, now_ns: u64) -> Option<Bucket> {
        match (*self, bucket) {
            (Self::Rate { amount, period_ns, .. }, Bucket::Rate { .. }) => {
                let leaked = u128::from(now_ns.saturating_sub(reserved_at_ns)) * u128::from(amount);
                let level = self.used(Some(bucket), now_ns).saturating_sub(self.scaled(units).saturating_sub(leaked));
                Some(Bucket::Rate { at_ns: now_ns, level, period_ns })
            }
            (Self::Budget { window, .. }, &Bucket::Budget { at_ns, spent }) => {
                let is_in_window = reserved_at_ns >= window.start_ns(now_ns);
                is_in_window.then_some(Bucket::Budget { at_ns, spent: spent.saturating_sub(units) })
            }
            (Self::Rolling { window_ns, .. }, Bucket::Rolling(cells)) => {
                Some(Bucket::Rolling(cells.refunded(units, reserved_at_ns, window_ns, now_ns)))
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

    /// Returns the number of whole units that remain, given a usage in this meter's scale.
    pub fn remaining(&self, used: u128) -> u64 {
        let left = self.scaled(self.cap()).saturating_sub(used);
        let units = match *self {
            Self::Rate { period_ns, .. } => left / u128::from(period_ns),
            _ => left,
        };
        u64::try_from(units).unwrap_or(u64::MAX)
    }

    /// Returns the nanoseconds until the usage is zero: 0 if it already is, and `u64::MAX` if time
    /// alone does not reset it.
    pub fn reset_ns(&self, bucket: Option<&Bucket>, now_ns: u64) -> u64 {
        self.time_until_at_most_ns(bucket, 0, now_ns)
    }

    /// Returns the nanoseconds until the usage, which is currently above `capacity`, falls to
    /// `capacity`.
    fn time_to_drain_ns(&self, bucket: Option<&Bucket>, capacity: u128, now_ns: u64) -> u64 {
        match (*self, bucket) {
            (Self::Rate { amount, .. }, _) => {
                nanoseconds_to_leak(self.used(bucket, now_ns).saturating_sub(capacity), amount)
            }
            (Self::Budget { window, .. }, _) => window.remaining_ns(now_ns),
            (Self::Rolling { window_ns, .. }, Some(Bucket::Rolling(cells))) => {
                cells.wait_ns(capacity, window_ns, now_ns)
            }
            (Self::Lifetime { .. } | Self::Rolling { .. } | Self::Concurrency { .. }, _) => u64::MAX,
        }
    }

    /// Converts units to this meter's scale. This cannot overflow, because the product of two `u64`
    /// values fits in a `u128`.
    pub(super) fn scaled(&self, units: u64) -> u128 {
        match *self {
            Self::Rate { period_ns, .. } => u128::from(units) * u128::from(period_ns),
            _ => u128::from(units),
        }
    }
}

/// Converts a bucket's level from the scale of one period to the scale of another, rounding up. The
/// quotient and the remainder are converted separately to avoid overflow.
fn rescale(level: u128, old_period_ns: u64, period_ns: u64) -> u128 {
    if old_period_ns == period_ns {
        return level;
    }
    let old_period = u128::from(old_period_ns.max(1));
    let new_period = u128::from(period_ns);
    (level / old_period)
        .saturating_mul(new_period)
        .saturating_add((level % old_period * new_period).div_ceil(old_period))
}

fn nanoseconds_to_leak(level: u128, amount: u64) -> u64 {
    if amount == 0 {
        return u64::MAX;
    }
    u64::try_from(level.div_ceil(u128::from(amount))).unwrap_or(u64::MAX)
}

/// Maximum difference between the log times that two partitions assign at the same instant. Each
/// partition's clock may be off by half of this value.
pub const CLOCK_SKEW_NS: u64 = 2 * CLOCK_ERROR_MS_MAX * 1_000_000;

/// Maximum difference between two partitions' measurements of the same interval. Their clocks can
/// differ by `CLOCK_SKEW_NS` at each end of the interval.
pub const INTERVAL_ERROR_NS: u64 = 2 * CLOCK_SKEW_NS;

#[cfg(test)]
#[path = "bucket_tests.rs"]
mod tests;
