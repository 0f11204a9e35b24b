//! Counts this node's responses to each tenant in sliding windows, to measure availability and
//! latency.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::api::Answered;
use nethical_protocol::limits::{SLA_PAGE_MAX, SLA_TENANTS_MAX};

use crate::runtime::message::{encoded, message};
use crate::stats::sla_counts::judge::WindowTotals;
use crate::stats::sla_counts::ring::{Counts, Ring};

pub mod judge;
pub mod ring;

/// Number of windows per tenant.
pub const WINDOWS: usize = 3;

/// For each window (5 minutes, 1 hour and 30 days), the number of time slots and the length of one
/// time slot in seconds.
pub(crate) const SLOTS: [(usize, u64); WINDOWS] = [(10, 30), (12, 300), (30, 86_400)];

/// Length of each window in seconds.
pub const WINDOWS_S: [u64; WINDOWS] = [300, 3_600, 2_592_000];

/// A tenant that received a response within this period is never evicted from the monitor.
const IDLE: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) struct Tenant {
    since: Duration,
    last: Duration,
    rings: [Ring; WINDOWS],
}

impl Tenant {
    pub(crate) fn new(now: Duration) -> Self {
        Self { since: now, last: now, rings: SLOTS.map(|(slots, width_s)| Ring::new(slots, width_s)) }
    }

    pub(crate) fn counted(&self, now: Duration) -> WindowTotals {
        let windows = self.rings.each_ref().map(|ring| ring.counts(now));
        WindowTotals { windows, since_s: now.saturating_sub(self.since).as_secs() }
    }
}

/// This node's per-tenant response counters.
#[derive(Debug, Default)]
pub struct Monitor(pub(crate) Mutex<BTreeMap<String, Tenant>>);

impl Monitor {
    /// Counts responses at the monotonic time `now`. Returns `false` if there is no room to track
    /// the tenant.
    ///
    /// `known` specifies whether the tenant exists in the cluster. If the monitor is full, it makes
    /// room only for such a tenant, by evicting the tenant that has been idle the longest.
    pub fn note(&self, now: Duration, answered: &Answered, known: bool) -> bool {
        let Answered { tenant, decided, failed, took } = answered;
        let mut tenants = self.0.lock();
        if !tenants.contains_key(tenant) && !make_space(&mut tenants, now, known) {
            return false;
        }
        // Look up the name by reference first, so that it is cloned only once per tenant.
        if !tenants.contains_key(tenant) {
            tenants.insert(tenant.clone(), Tenant::new(now));
        }
        if let Some(held) = tenants.get_mut(tenant) {
            held.last = held.last.max(now);
            let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            held.rings.iter_mut().for_each(|ring| ring.note(now, *decided, *failed, us));
        }
        true
    }

    /// Returns the counts of the requested tenant, or one page of tenants whose names sort after
    /// `request.after`.
    pub(crate) fn page(&self, now: Duration, request: &SlaRequestV1) -> Vec<SlaCountsV1> {
        if let Some(name) = &request.tenant {
            let counted = self.0.lock().get(name).map(|tenant| tenant.counted(now));
            return counted.map(|counted| SlaCountsV1::new(name.clone(), &counted)).into_iter().collect();
        }
        let mut page: Vec<SlaCountsV1> = Vec::new();
        while page.len() < SLA_PAGE_MAX {
            let after = page.last().map_or(request.after.as_str(), |counts| counts.tenant.as_str());
            let Some((name, counted)) = self.next(now, after) else { break };
            page.push(SlaCountsV1::new(name, &counted));
        }
        page
    }

    /// Returns the first tenant whose name sorts after `after`, with its counts. Reading one tenant
    /// at a time holds the lock only briefly, so that request handlers are not delayed.
    pub(crate) fn next(&self, now: Duration, after: &str) -> Option<(String, WindowTotals)> {
        let tenants = self.0.lock();
        let mut behind = tenants.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        behind.next().map(|(name, tenant)| (name.clone(), tenant.counted(now)))
    }
}

fn make_space(tenants: &mut BTreeMap<String, Tenant>, now: Duration, known: bool) -> bool {
    if tenants.len() < SLA_TENANTS_MAX || !known {
        return tenants.len() < SLA_TENANTS_MAX;
    }
    let longest = tenants.iter().min_by_key(|(_, tenant)| tenant.last);
    let idle = longest.filter(|(_, tenant)| now.saturating_sub(tenant.last) >= IDLE).map(|(name, _)| name.clone());
    idle.is_some_and(|name| tenants.remove(&name).is_some())
}

message! {
    /// Requests a node's service level counts.
    struct SlaRequestV1 {
        /// The tenant to report on, or `None` for all tenants.
        pub tenant: Option<String>,
        /// Pagination cursor: only tenants whose names sort after this name are returned.
        pub after: String,
    }

    /// A node's service level counts for one tenant.
    struct SlaCountsV1 {
        /// Name of the tenant.
        pub tenant: String,
        /// Seconds since counting began.
        pub since_s: u64,
        /// Windows of 5 minutes, 1 hour and 30 days.
        pub windows: Vec<SlaWindowV1>,
    }

    /// A node's counts in one window.
    struct SlaWindowV1 {
        /// Total number of responses: decisions plus failures.
        pub answered: u64,
        /// Number of failures.
        pub failed: u64,
        /// The non-empty histogram bins, as pairs of the bin's highest latency in microseconds and
        /// its count.
        pub bins: Vec<(u64, u64)>,
    }
}

encoded!(Vec<SlaCountsV1>);

impl SlaCountsV1 {
    pub(crate) fn new(tenant: String, counted: &WindowTotals) -> Self {
        let wire = |counts: &Counts| SlaWindowV1 {
            answered: counts.answered,
            failed: counts.failed,
            bins: counts.bins().collect(),
        };
        Self { tenant, since_s: counted.since_s, windows: counted.windows.iter().map(wire).collect() }
    }

    pub(crate) fn add_to(&self, sum: &mut WindowTotals) {
        sum.since_s = sum.since_s.max(self.since_s);
        for (held, window) in sum.windows.iter_mut().zip(&self.windows) {
            held.add(window.answered, window.failed, window.bins.iter().copied());
        }
    }
}
