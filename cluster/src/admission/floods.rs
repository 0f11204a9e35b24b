//! Finds the tenants that flood a node's listeners, and sets their rates while others need the
//! cluster.
//!
//! Tenants have shares of every queue, but processors and disks serve whoever comes. A tenant
//! *floods* if it keeps many actions open while a node is saturated. A *neighbour* is any other
//! tenant that asks at that time, at any listener. A flood without neighbours runs at full speed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use load::Load;
use parking_lot::Mutex;

use nethical_protocol::action::Action;

use crate::runtime::message::message;

mod load;

/// Interval between two judgements.
pub const ROUND: Duration = Duration::from_millis(125);
/// Time for which a question about neighbours keeps the reports of other nodes coming.
const REPORTS_KEPT: Duration = Duration::from_secs(2);
/// Maximum number of tenants that a node watches. It forgets idle ones.
const WATCHED_MAX: usize = 16_384;
/// Maximum number of names in each list of a report.
const NAMES_MAX: usize = 64;
/// Bytes of arguments and context that cost about as much as one small action.
const BYTES_OF_AN_ACTION: usize = 2_048;

/// Cost of an action, in small actions.
pub fn weight(action: &Action) -> u64 {
    1 + ((action.args_json.len() + action.context_json.len()) / BYTES_OF_AN_ACTION) as u64
}

message! {
    /// The tenants at a node's listeners.
    #[derive(Default)]
    struct LoadReportV1 {
        /// True if the node's threads were busy for much of the last round.
        pub is_saturated: bool,
        /// Mean weight of the open actions of the heaviest tenant that is not slowed.
        pub heaviest: u64,
        /// Tenants that flood.
        pub floods: Vec<FloodV1>,
        /// Tenants that have asked lately, and keep few actions open.
        pub modest: Vec<String>,
    }

    /// A tenant that floods a node. The other nodes treat it alike, so it gains nothing by moving.
    struct FloodV1 {
        /// The tenant.
        pub tenant: String,
        /// Weight a second that it reached at full speed.
        pub rate: u32,
        /// Time for which it has been slowed, in milliseconds.
        pub slowed_ms: u32,
    }
}

/// The load of each tenant at the listeners of one node. All times are monotonic.
#[derive(Debug, Default)]
pub struct Floods(Mutex<FloodsState>);

#[derive(Debug, Default)]
struct FloodsState {
    loads: BTreeMap<Arc<str>, Load>,
    is_saturated: bool,
    /// Two of the modest tenants in the last reports of all nodes: one of them is not the asker.
    neighbours: Vec<String>,
    /// Time until which those reports are wanted.
    reports_until: Duration,
}

impl Floods {
    /// Counts actions that have come. Returns false if too many tenants are watched.
    pub fn open(&self, tenant: &Arc<str>, weight: u64, now: Duration) -> bool {
        let loads = &mut self.0.lock().loads;
        let has_capacity = loads.len() < WATCHED_MAX || loads.contains_key(tenant);
        has_capacity.then(|| loads.entry(tenant.clone()).or_default().open(weight, now)).is_some()
    }

    /// Counts the answers to actions that [`Floods::open`] has counted. Only the `decided` part of
    /// their weight tells the tenant's rate, because refusals are cheap.
    pub fn close(&self, tenant: &str, weight: u64, decided: u64, now: Duration) {
        if let Some(load) = self.0.lock().loads.get_mut(tenant) {
            load.close(weight, decided, now);
        }
    }

    /// Makes a watched tenant a neighbour for a while.
    pub fn stay(&self, tenant: &str, now: Duration) {
        if let Some(load) = self.0.lock().loads.get_mut(tenant) {
            load.stay(now);
        }
    }

    /// Weight a second that the listeners take of a tenant. `None` for no bound.
    pub fn rate(&self, tenant: &str) -> Option<u64> {
        self.0.lock().loads.get(tenant)?.rate()
    }

    /// True if another tenant has asked lately at any node. Reports of other nodes are collected for
    /// a while after this call.
    pub fn has_neighbours(&self, tenant: &str, now: Duration) -> bool {
        let mut watched = self.0.lock();
        watched.reports_until = now + REPORTS_KEPT;
        let local = watched.loads.iter().filter(|(_, load)| load.is_modest(now)).map(|(name, _)| &**name);
        watched.neighbours.iter().map(String::as_str).chain(local).any(|name| name != tenant)
    }

    /// Ends a round that began at `since`. Returns true if a tenant may be flooding.
    pub fn measure(&self, since: Duration, now: Duration, is_saturated: bool) -> bool {
        let mut watched = self.0.lock();
        watched.is_saturated = is_saturated;
        watched.loads.retain(|_, load| !load.is_forgotten(now));
        watched.loads.values_mut().for_each(|load| load.measure(since, now));
        now < watched.reports_until || watched.loads.values().any(Load::is_suspect)
    }

    /// This node's report.
    pub fn load_report(&self, now: Duration) -> LoadReportV1 {
        let watched = self.0.lock();
        let floods = watched.loads.iter().filter_map(|(name, load)| load.flood(name, now)).take(NAMES_MAX).collect();
        let modest = watched.loads.iter().filter(|(_, load)| load.is_modest(now));
        let modest = modest.take(NAMES_MAX).map(|(name, _)| name.to_string()).collect();
        let heaviest = watched.loads.values().map(Load::pressure).max().unwrap_or(0);
        LoadReportV1 { is_saturated: watched.is_saturated, heaviest, floods, modest }
    }

    /// Judges the last round by the reports of all nodes. A flood keeps `percent` of its rate.
    /// Returns the tenants that are slowed now, with their rates.
    pub fn judge(&self, load_reports: &[LoadReportV1], percent: u64, now: Duration) -> BTreeMap<Arc<str>, u64> {
        let floods = || load_reports.iter().flat_map(|load_report| &load_report.floods);
        let flood = |tenant: &str| floods().filter(|flood| flood.tenant == tenant).max_by_key(|flood| flood.slowed_ms);
        let modest = load_reports.iter().flat_map(|load_report| &load_report.modest);
        let neighbours: Vec<&String> = modest.filter(|name| flood(name).is_none()).collect();
        let is_saturated = load_reports.iter().any(|load_report| load_report.is_saturated);
        let heaviest = load_reports.iter().map(|load_report| load_report.heaviest).max().unwrap_or(0);
        let judged = |(tenant, load): (&Arc<str>, &mut Load)| {
            let has_neighbours = neighbours.iter().any(|name| ***name != **tenant);
            load.judge(
                load::ClusterLoad { is_saturated, flood: flood(tenant), has_neighbours, heaviest },
                percent,
                now,
            );
            Some((tenant.clone(), load.rate()?))
        };
        let mut watched = self.0.lock();
        let distinct: BTreeSet<&String> = neighbours.iter().copied().collect();
        watched.neighbours = distinct.into_iter().take(2).cloned().collect();
        watched.loads.iter_mut().filter_map(judged).collect()
    }
}
#[cfg(test)]
mod tests;
