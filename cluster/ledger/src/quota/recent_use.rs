//! Tracks a partition's recent usage of a shared limit, which determines how large its lease should
//! be.
//!
//! Usage is measured as an exponentially weighted moving sum, in integer arithmetic. The sum's time
//! constant, `HORIZON_NS`, is called the *horizon*. The *target* size of a lease is the sum of two
//! parts:
//!
//! - The units that the partition uses within one horizon. A lease is renewed when it falls to half
//!   of its target. The remaining half lasts until the renewal arrives, even from the most distant
//!   region.
//! - A margin for random variation in traffic and for times when the parent partition is
//!   unavailable. The margin is a small fraction of the cap, so that the margins of many partitions
//!   do not exhaust the limit.
//!
//! The target is 0 for a counter that was used only once, so its lease is not renewed. If the limit has
//! many counters, such as one for each user, the first grant instead covers a short conversation.

use super::bucket::Meter;

/// Time constant of the moving sum.
const HORIZON_NS: u64 = 2_000_000_000;
/// A lease is considered idle after it has been unused for this long.
const IDLE_NS: u64 = 30_000_000_000;
/// Minimum time for which the first use of a lease is remembered. Only leases that are used
/// repeatedly are renewed, so a second use must find the record of the first.
const FIRST_USE_NS: u64 = 10_000_000_000;
/// Fixed-point scale of the moving sum. It prevents rounding errors from accumulating over many
/// small decay steps.
const SCALE: u64 = 4_096;
/// A lease's safety margin includes the usage expected in this many periods of `HORIZON_NS`.
const MARGIN_HORIZONS: u64 = 4;
/// A lease's safety margin also includes the cost of this many actions.
const MARGIN_ACTIONS: u64 = 16;
/// A lease's safety margin is at most the limit's cap divided by this value.
const MARGINS_PER_CAP: u64 = 64;
/// The first grant for one of many counters covers this many actions like the first.
const FIRST_GRANT_ACTIONS: u64 = 32;
/// The first grant for one of many counters exceeds the need by at most the cap divided by this value.
const FIRST_GRANTS_PER_CAP: u64 = 16;

/// Returns the units to request in advance for one of a limit's many counters, whose action needs `cost`.
pub(crate) fn first_grant_size(meter: Meter, cost: u64) -> u64 {
    // The unspent units of a refilling limit would expire before the user's next action.
    if meter.is_refilling() {
        return 0;
    }
    cost.saturating_mul(FIRST_GRANT_ACTIONS).min(meter.cap() / FIRST_GRANTS_PER_CAP)
}

/// The units that a partition's actions have recently requested from one lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RecentUse {
    /// Log time of the last use, or 0 if the lease has never been used.
    pub at_ns: u64,
    /// The moving sum at `at_ns`, in units multiplied by [`SCALE`].
    sum: u64,
    /// The largest recent cost of a single action. It decays by an eighth with each cheaper action.
    peak_cost: u64,
    /// Whether the last use came within `IDLE_NS` of the use before it.
    is_repeated: bool,
}

impl RecentUse {
    /// Returns the recent usage after adding the cost of one action.
    pub(super) fn with_use(self, cost: u64, now_ns: u64) -> Self {
        let is_repeated = self.at_ns > 0 && now_ns.saturating_sub(self.at_ns) < IDLE_NS;
        let former_cost = if is_repeated { self.peak_cost - self.peak_cost / 8 } else { 0 };
        let sum = self.sum_at(now_ns).saturating_add(cost.saturating_mul(SCALE));
        Self { at_ns: now_ns, sum, peak_cost: cost.max(former_cost), is_repeated }
    }

    /// Returns `true` if the lease was used more than once and is not idle. Only active leases are
    /// renewed.
    pub fn is_active(&self, now_ns: u64) -> bool {
        self.is_repeated && now_ns < self.needed_until_ns()
    }

    /// Returns the log time from which this usage record can be discarded.
    pub(super) fn needed_until_ns(&self) -> u64 {
        self.at_ns.saturating_add(if self.is_repeated { IDLE_NS } else { FIRST_USE_NS })
    }

    /// Returns the number of units that the lease should contain after a grant. The result is at
    /// most half of the cap.
    pub fn target_size(&self, meter: Meter, now_ns: u64) -> u64 {
        if !self.is_active(now_ns) {
            return 0;
        }
        let used = self.sum_at(now_ns) / SCALE;
        let margin = (used * MARGIN_HORIZONS).saturating_add(self.peak_cost.saturating_mul(MARGIN_ACTIONS));
        // A concurrency limit does not consume its lease, because each reservation returns its unit
        // when it ends.
        let consumed = if meter.counts_reservations() { 0 } else { used };
        (consumed + margin.min(meter.cap() / MARGINS_PER_CAP)).min(meter.cap() / 2)
    }

    /// Returns the moving sum at `now_ns`. The exponential decay since the last use is approximated
    /// linearly (one step of Euler's method). Under a steady load, the sum equals the units used
    /// within `HORIZON_NS`.
    fn sum_at(&self, now_ns: u64) -> u64 {
        let remaining_ns = HORIZON_NS.saturating_sub(now_ns.saturating_sub(self.at_ns));
        (u128::from(self.sum) * u128::from(remaining_ns) / u128::from(HORIZON_NS)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_NS: u64 = 1_000_000_000_000;

    #[test]
    fn the_target_is_two_seconds_of_usage_plus_a_margin() {
        let gap_ns = 1_000_000;
        let recent =
            (0..30_000).fold(RecentUse::default(), |recent, turn| recent.with_use(1, START_NS + turn * gap_ns));
        let target = |cap| recent.target_size(Meter::Lifetime { cap }, recent.at_ns);
        assert!((9_990..=10_016).contains(&target(u64::MAX)), "ten seconds if the cap is far away");
        assert!((2_090..=2_100).contains(&target(6_400)));
        assert_eq!((target(100), target(1)), (50, 0));
        assert_eq!(recent.target_size(Meter::Concurrency { cap: 6_400 }, recent.at_ns), 100);
    }

    #[test]
    fn a_first_use_and_an_idle_lease_have_no_target() {
        let meter = Meter::Lifetime { cap: 1_000_000 };
        let once = RecentUse::default().with_use(3, START_NS);
        assert_eq!(once.target_size(meter, START_NS), 0);
        let twice = once.with_use(1, START_NS + HORIZON_NS);
        let idle_ns = twice.at_ns + IDLE_NS;
        assert_eq!((twice.target_size(meter, idle_ns - 1), twice.target_size(meter, idle_ns)), (3 * MARGIN_ACTIONS, 0));
        assert_eq!(twice.with_use(1, idle_ns).target_size(meter, idle_ns), 0);
    }
}
