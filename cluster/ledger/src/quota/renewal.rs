//! Renewal of shares of enforced limits in the background, so that actions do not wait for the
//! parent.
//!
//! A partition asks for more at half of its share's target (see [`super::recent`]), and at half of
//! the lifetime of a flow's share. Shortly before a budget's window ends, it also asks for a share
//! of the next one. A flow's share that is not renewed is returned before it ends, because the
//! parent must count void units as spent.
//!
//! A renewal is an ordinary grant, so it cannot exceed a limit. It must not keep a limit from being
//! used to its end either: it gets at most a quarter of what is left, recalls nothing and is never
//! refused. After a recall, a refusal or an empty answer, a partition asks for units again only
//! once an action has come after a pause.

use super::Quota;
use super::bucket::{CapacityCheck, Meter};
use super::judgement::QuotaCheck;
use super::lease::{Leases, Share};
use super::refill::LIFE_NS;
use crate::command::LeaseKey;
use crate::outcome::LeasePrefetchV1;

/// Interval at which a leader looks for renewals and returns that no action has triggered.
pub const SCAN_INTERVAL_NS: u64 = 1_000_000_000;
/// Time before the end of a window or a lifetime from which the leader prepares for it. Covers one
/// scan interval, one request, and the difference between clocks.
const LEAD_NS: u64 = 3 * SCAN_INTERVAL_NS;

impl Share {
    /// True if the share has units that will soon be void.
    pub fn is_ending(&self, now_ns: u64) -> bool {
        self.balance(now_ns) > 0 && self.until_ns.saturating_sub(now_ns) <= LEAD_NS
    }
}

impl Meter {
    /// The leases of a counter that should have a share now: that of the current window, and that
    /// of the next one if it begins soon.
    pub fn leases_in_use(self, lease: LeaseKey, now_ns: u64) -> impl Iterator<Item = LeaseKey> {
        let left_ns = if let Self::Budget { window, .. } = self { window.left_ns(now_ns) } else { u64::MAX };
        let next_ns = (left_ns <= LEAD_NS).then_some(now_ns.saturating_add(left_ns));
        std::iter::once(self.lease_window(now_ns)).chain(next_ns).map(move |window_ns| LeaseKey { window_ns, ..lease })
    }
}

impl Leases {
    /// Units to ask for if the share is due for renewal once `spending` is charged. They are 0 if
    /// only its lifetime must be extended. `None` if nothing is due.
    pub fn renewal(&self, lease: &LeaseKey, meter: Meter, spending: u64, now_ns: u64) -> Option<u64> {
        let share = self.share(lease);
        let recent = self.recent_use(lease);
        let is_useless = lease.window_ns < meter.lease_window(now_ns) || self.has_no_share(lease);
        // An answer would end a refusal.
        if is_useless || !recent.is_active(now_ns) || share.is_refused(true, now_ns) {
            return None;
        }
        let balance = share.balance(now_ns).saturating_sub(spending);
        let target = recent.target(meter, now_ns);
        let want = if recent.at_ns >= share.paused_until_ns { target.saturating_sub(balance) } else { 0 };
        let is_low = want > 0 && balance <= target / 2;
        let is_old = balance > 0 && share.until_ns.saturating_sub(now_ns) <= LIFE_NS / 2;
        (is_low || is_old).then_some(want)
    }
}

impl Quota {
    /// Counts an action's costs as recent use of its leased limits, whether it must wait or not.
    pub fn record_use(&mut self, judgement: &QuotaCheck) {
        for item in judgement.items.iter().filter(|item| item.cost > 0 && item.fit != CapacityCheck::Never) {
            let Some(lease) = item.lease.filter(|lease| !self.leases.has_no_share(lease)) else { continue };
            let recent = self.leases.recent_use(&lease).with(item.cost, judgement.now_ns);
            self.leases.shares.get_or_insert(lease, Share::default()).recent = recent;
        }
    }

    /// Shares that are due for renewal once an allowed action is charged. The part of a limit that
    /// is reserved for critical actions is never granted in advance.
    pub(super) fn renewals_for(&self, judgement: &QuotaCheck) -> Vec<LeasePrefetchV1> {
        let now_ns = judgement.now_ns;
        let mut due = Vec::new();
        for item in judgement.items.iter().filter(|item| item.enforces() && item.cost > 0) {
            let Some(charged) = item.lease else { continue };
            for lease in item.meter.leases_in_use(charged, now_ns) {
                let spending = if lease == charged && item.is_charged() { item.cost } else { 0 };
                if self.leases.renewal(&lease, item.meter, spending, now_ns).is_some() {
                    due.push(LeasePrefetchV1 { lease, is_critical: false });
                }
            }
        }
        due
    }
}
