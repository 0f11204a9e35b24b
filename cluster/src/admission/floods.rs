//! Detects tenants that overload the cluster (noisy neighbours) and throttles them while other
//! tenants are active.
//!
//! Queues give each tenant a fair share, but CPUs and disks do not, so one tenant can still slow
//! down the others. A tenant is *flooding* if it keeps many actions in flight while a node is
//! saturated, unless its latency is known to be normal. A *neighbour* is any other tenant that sends
//! requests at the same time, to any listener. A flooding tenant that has no neighbours is not throttled.
//!
//! Load is measured in *weight*, where one small action has a weight of 1 (see [`weight`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use load::{ClusterLoad, Load};
use parking_lot::Mutex;

use nethical_protocol::action::Action;

use crate::runtime::message::message;

mod load;

/// Length of a round. Tenant load is measured and throttling is re-evaluated once per round.
pub const ROUND: Duration = Duration::from_millis(125);
/// How long this node keeps collecting load reports from other nodes after a call to
/// [`Floods::has_neighbours`].
const REPORTS_KEPT: Duration = Duration::from_secs(2);
/// Maximum number of tenants whose load a node tracks. Idle tenants are evicted.
const WATCHED_MAX: usize = 16_384;
/// Maximum number of tenants in each list of a load report.
const NAMES_MAX: usize = 64;
/// Number of bytes of arguments and context that cost about as much to process as one small action.
const BYTES_OF_AN_ACTION: usize = 2_048;

/// Estimates the processing cost of an action: 1, plus 1 for every 2 KiB of arguments and context.
pub fn weight(action: &Action) -> u64 {
    1 + ((action.args_json.len() + action.context_json.len()) / BYTES_OF_AN_ACTION) as u64
}

message! {
    /// A node's report on the load that tenants put on its listeners.
    #[derive(Default)]
    struct LoadReportV1 {
        /// Whether the node's threads were busy for a large part of the last round.
        pub is_saturated: bool,
        /// How long a timer task waited for a thread at the end of the last round, in microseconds.
        #[serde(default)]
        pub scheduling_delay_us: u64,
        /// The load of the heaviest tenant in the last round, measured as the mean total weight of
        /// its actions in flight. Actions that wait for a throttled tenant's turn are excluded.
        pub heaviest: u64,
        /// The tenants that are flooding the node.
        pub floods: Vec<FloodV1>,
        /// The tenants that have sent requests recently and are not flooding.
        pub modest: Vec<String>,
    }

    /// A tenant that is flooding a node. The other nodes throttle the tenant too, so it gains
    /// nothing by switching nodes.
    struct FloodV1 {
        /// Name of the tenant.
        pub tenant: String,
        /// The throughput that the tenant reached before it was throttled, in weight per second.
        pub rate: u32,
    }
}

/// Tracks the load that each tenant puts on one node's listeners. All times are monotonic.
#[derive(Debug, Default)]
pub struct Floods(Mutex<FloodsState>);

#[derive(Debug, Default)]
struct FloodsState {
    loads: BTreeMap<Arc<str>, Load>,
    is_saturated: bool,
    scheduling_delay: Duration,
    /// The names of up to two active, non-flooding tenants, taken from the latest load reports of
    /// all nodes. They are used to check whether any tenant other than a given one is active. Two
    /// names are enough, because at most one of them can be the given tenant.
    neighbours: Vec<String>,
    /// Time until which this node keeps collecting load reports from other nodes.
    reports_until: Duration,
}

impl Floods {
    /// Records the arrival of actions with a total weight of `weight`. Returns `false`, and records
    /// nothing, if the tenant is new and the maximum number of tenants is already tracked.
    pub fn open(&self, tenant: &Arc<str>, weight: u64, now: Duration) -> bool {
        let loads = &mut self.0.lock().loads;
        let has_capacity = loads.len() < WATCHED_MAX || loads.contains_key(tenant);
        has_capacity.then(|| loads.entry(tenant.clone()).or_default().open(weight, now)).is_some()
    }

    /// Records that actions passed to [`Floods::open`] have been answered. `weight` is their total
    /// weight.
    pub fn close(&self, tenant: &str, weight: u64, now: Duration) {
        if let Some(load) = self.0.lock().loads.get_mut(tenant) {
            load.close(weight, now);
        }
    }

    /// Records that actions with a total weight of `weight` were decided, `latency` after they left the
    /// tenant's queue. Leave out refused actions, because refusing one takes little work.
    pub fn record_decided(&self, tenant: &str, weight: u64, latency: Duration) {
        if let Some(load) = self.0.lock().loads.get_mut(tenant) {
            load.record_decided(weight, latency);
        }
    }

    /// Marks a tracked tenant as active, so that it counts as a neighbour for the next few seconds.
    pub fn stay(&self, tenant: &str, now: Duration) {
        if let Some(load) = self.0.lock().loads.get_mut(tenant) {
            load.stay(now);
        }
    }

    /// Returns the rate to which a tenant is throttled, in weight per second, or `None` if it is
    /// not throttled.
    pub fn rate(&self, tenant: &str) -> Option<u64> {
        self.0.lock().loads.get(tenant)?.limit()
    }

    /// Returns `true` if another tenant has recently sent requests to any node. Calling this also
    /// makes the node collect load reports from other nodes for the next 2 seconds.
    pub fn has_neighbours(&self, tenant: &str, now: Duration) -> bool {
        let mut watched = self.0.lock();
        watched.reports_until = now + REPORTS_KEPT;
        let local = watched.loads.iter().filter(|(_, load)| load.is_modest(now)).map(|(name, _)| &**name);
        watched.neighbours.iter().map(String::as_str).chain(local).any(|name| name != tenant)
    }

    /// Finishes the round that began at `since`. Returns `true` if load reports should be
    /// collected, because a tenant may be flooding or [`Floods::has_neighbours`] was called
    /// recently.
    pub fn measure(&self, since: Duration, now: Duration, is_saturated: bool, scheduling_delay: Duration) -> bool {
        let mut watched = self.0.lock();
        watched.is_saturated = is_saturated;
        watched.scheduling_delay = scheduling_delay;
        watched.loads.retain(|_, load| !load.is_forgotten(now));
        watched.loads.values_mut().for_each(|load| load.measure(since, now));
        now < watched.reports_until || watched.loads.values().any(Load::is_suspect)
    }

    /// Returns this node's load report.
    pub fn load_report(&self, now: Duration) -> LoadReportV1 {
        let watched = self.0.lock();
        let floods = watched.loads.iter().filter_map(|(name, load)| load.flood(name)).take(NAMES_MAX).collect();
        let modest = watched.loads.iter().filter(|(_, load)| load.is_modest(now));
        let modest = modest.take(NAMES_MAX).map(|(name, _)| name.to_string()).collect();
        let heaviest = watched.loads.values().map(Load::pressure).max().unwrap_or(0);
        let scheduling_delay_us = watched.scheduling_delay.as_micros() as u64;
        LoadReportV1 { is_saturated: watched.is_saturated, scheduling_delay_us, heaviest, floods, modest }
    }

    /// Decides which tenants to throttle, based on the load reports of all nodes for the last
    /// round. A flooding tenant keeps at least `percent` percent of its previous throughput.
    /// Returns the throttled tenants with their rates, in weight per second.
    pub fn judge(&self, load_reports: &[LoadReportV1], percent: u64) -> BTreeMap<Arc<str>, u64> {
        let floods = || load_reports.iter().flat_map(|load_report| &load_report.floods);
        let flood = |tenant: &str| floods().filter(|flood| flood.tenant == tenant).max_by_key(|flood| flood.rate);
        let modest = load_reports.iter().flat_map(|load_report| &load_report.modest);
        let neighbours: Vec<&String> = modest.filter(|name| flood(name).is_none()).collect();
        let is_saturated = load_reports.iter().any(|load_report| load_report.is_saturated);
        let heaviest = load_reports.iter().map(|load_report| load_report.heaviest).max().unwrap_or(0);
        let delays_us = load_reports.iter().map(|load_report| load_report.scheduling_delay_us);
        let scheduling_delay = Duration::from_micros(delays_us.max().unwrap_or(0));
        let judged = |(tenant, load): (&Arc<str>, &mut Load)| {
            let has_neighbours = neighbours.iter().any(|name| ***name != **tenant);
            let flood = flood(tenant);
            load.judge(ClusterLoad { is_saturated, scheduling_delay, flood, has_neighbours, heaviest }, percent);
            Some((tenant.clone(), load.limit()?))
        };
        let mut watched = self.0.lock();
        let distinct: BTreeSet<&String> = neighbours.iter().copied().collect();
        watched.neighbours = distinct.into_iter().take(2).cloned().collect();
        watched.loads.iter_mut().filter_map(judged).collect()
    }
}
#[cfg(test)]
mod tests;
