//! A partition's recent use of a leased limit, and the size of the share that it needs for it.
//!
//! The use is an exponentially weighted moving sum over `HORIZON_NS`, in integers. The *target*
//! of a share has two parts:
//!
//! - The use of one horizon. A share is renewed at half of its target, and the other half lasts
//!   longer than a request between the farthest regions takes.
//! - A margin for random arrivals and for a parent that is away. It is a small part of the cap, so
//!   that the margins of many partitions do not exhaust the limit.
//!
//! A key that was used only once has no target. Limits by user or session have many such keys, and
//! these must neither hold units nor cause further requests.

use super::bucket::Meter;

/// Time constant of the moving sum.
const HORIZON_NS: u64 = 2_000_000_000;
/// Time without use after which a lease is idle.
const IDLE_NS: u64 = 30_000_000_000;
/// Time for which a first use is remembered at least.
const FIRST_USE_NS: u64 = 10_000_000_000;
/// Fixed-point scale of the moving sum, so that many small steps lose nothing to rounding.
const SCALE: u64 = 4_096;
/// The margin has the use of this many horizons.
const MARGIN_HORIZONS: u64 = 4;
/// The margin also has the cost of this many actions.
const MARGIN_ACTIONS: u64 = 16;
/// The margin is at most the cap divided by this.
const MARGINS_PER_CAP: u64 = 64;

/// Units that a partition's actions have lately asked of one lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RecentUse {
    /// Log time of the last use; 0 before the first one.
    pub at_ns: u64,
    /// Moving sum at that time, in units times [`SCALE`].
    sum: u64,
    /// Largest cost of one action. It falls by an eighth with each smaller one.
    cost: u64,
    /// True if the lease was not idle at its last use.
    is_repeated: bool,
}

impl RecentUse {
    /// Adds one action's cost.
    pub(super) fn with(self, cost: u64, now_ns: u64) -> Self {
        let is_repeated = self.at_ns > 0 && now_ns.saturating_sub(self.at_ns) < IDLE_NS;
        let former_cost = if is_repeated { self.cost - self.cost / 8 } else { 0 };
        let sum = self.sum_at(now_ns).saturating_add(cost.saturating_mul(SCALE));
        Self { at_ns: now_ns, sum, cost: cost.max(former_cost), is_repeated }
    }

    /// True if the lease was used more than once and is not idle. Only then is its share renewed.
    pub fn is_active(&self, now_ns: u64) -> bool {
        self.is_repeated && now_ns < self.needed_until_ns()
    }

    /// Log time from which this may be forgotten.
    pub(super) fn needed_until_ns(&self) -> u64 {
        self.at_ns.saturating_add(if self.is_repeated { IDLE_NS } else { FIRST_USE_NS })
    }

    /// Units that the share should have after a grant. At most half of the cap.
    pub fn target(&self, meter: Meter, now_ns: u64) -> u64 {
        if !self.is_active(now_ns) {
            return 0;
        }
        let used = self.sum_at(now_ns) / SCALE;
        let margin = (used * MARGIN_HORIZONS).saturating_add(self.cost.saturating_mul(MARGIN_ACTIONS));
        // A reservation gives its place back to the share when it ends.
        let consumed = if meter.counts_reservations() { 0 } else { used };
        (consumed + margin.min(meter.cap() / MARGINS_PER_CAP)).min(meter.cap() / 2)
    }

    /// The moving sum, decayed by one step of Euler's method. With a steady use, it is exactly the
    /// use of one horizon.
    fn sum_at(&self, now_ns: u64) -> u64 {
        let left_ns = HORIZON_NS.saturating_sub(now_ns.saturating_sub(self.at_ns));
        (u128::from(self.sum) * u128::from(left_ns) / u128::from(HORIZON_NS)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_NS: u64 = 1_000_000_000_000;

    #[test]
    fn the_target_is_the_use_of_two_seconds_and_a_margin() {
        let gap_ns = 1_000_000;
        let recent = (0..30_000).fold(RecentUse::default(), |recent, turn| recent.with(1, START_NS + turn * gap_ns));
        let target = |cap| recent.target(Meter::Lifetime { cap }, recent.at_ns);
        assert!((9_990..=10_016).contains(&target(u64::MAX)), "ten seconds if the cap is far away");
        assert!((2_090..=2_100).contains(&target(6_400)));
        assert_eq!((target(100), target(1)), (50, 0));
        assert_eq!(recent.target(Meter::Concurrency { cap: 6_400 }, recent.at_ns), 100);
    }

    #[test]
    fn a_first_use_and_an_idle_lease_have_no_target() {
        let meter = Meter::Lifetime { cap: 1_000_000 };
        let once = RecentUse::default().with(3, START_NS);
        assert_eq!(once.target(meter, START_NS), 0);
        let twice = once.with(1, START_NS + HORIZON_NS);
        let idle_ns = twice.at_ns + IDLE_NS;
        assert_eq!((twice.target(meter, idle_ns - 1), twice.target(meter, idle_ns)), (3 * MARGIN_ACTIONS, 0));
        assert_eq!(twice.with(1, idle_ns).target(meter, idle_ns), 0);
    }
}
