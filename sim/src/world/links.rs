//! Tracks the latency and the active faults of every directed link between nodes. Both simulated
//! transports look up the link's condition before they send a message.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::Clock;
use nethical_protocol::ids::NodeId;

use crate::engine::clock::SimClock;
use crate::plan::FleetSpec;

/// The condition of a directed link at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Link {
    /// Whether the link drops all messages.
    pub is_cut: bool,
    /// Whether calls fail, although responses pass.
    pub rejects_calls: bool,
    /// Fraction of messages that are dropped, in thousandths.
    pub loss_permille: u32,
    /// Fraction of messages that are duplicated, in thousandths.
    pub duplicate_permille: u32,
    /// Maximum random delay of a message, in milliseconds.
    pub jitter_ms: u64,
    /// One-way latency, in milliseconds.
    pub latency_ms: u64,
    /// Bandwidth in bytes per second, or `None` if it is unlimited.
    pub bytes_per_s: Option<u64>,
    /// Size in bytes above which messages are dropped, or `None` if there is no limit.
    pub bytes_max: Option<usize>,
}

impl Link {
    /// Returns `true` if the link drops every message of this size.
    pub fn is_too_large(&self, bytes: usize) -> bool {
        self.bytes_max.is_some_and(|bytes_max| bytes > bytes_max)
    }
}

/// The effect of a fault on links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Cuts the link. If a period is given, the link alternates between being cut for one period
    /// and working for one period.
    Cut(Option<Duration>),
    /// Rejects calls, but passes responses.
    Firewall,
    /// Drops this fraction of messages, in thousandths.
    Loss(u32),
    /// Duplicates this fraction of messages, in thousandths.
    Duplicate(u32),
    /// Adds a random delay of up to this many milliseconds.
    Jitter(u64),
    /// Adds a delay of this many milliseconds.
    Delay(u64),
    /// Drops messages that are larger than this many bytes.
    BlackHole(usize),
    /// Limits the bandwidth to this many bytes per second.
    Bandwidth(u64),
}

/// An active effect, with the links that it applies to and its start time.
struct Active {
    fault: u32,
    from: BTreeSet<NodeId>,
    to: BTreeSet<NodeId>,
    effect: Effect,
    since: Duration,
}

/// The links between all nodes. Clones share the same state.
#[derive(Clone)]
pub struct Links {
    clock: SimClock,
    latency_ms: Arc<BTreeMap<(NodeId, NodeId), u64>>,
    active: Arc<Mutex<Vec<Active>>>,
}

impl Links {
    /// Creates links with these one-way latencies in milliseconds, without faults.
    pub fn new(clock: SimClock, latency_ms: BTreeMap<(NodeId, NodeId), u64>) -> Self {
        Self { clock, latency_ms: Arc::new(latency_ms), active: Arc::default() }
    }

    /// Applies `effect` to the links from the nodes in `from` to the nodes in `to`. An empty list
    /// means all nodes. A fault may have several effects.
    pub fn begin(&self, fault: u32, from: &[u64], to: &[u64], effect: Effect) {
        let set = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
        let active = Active { fault, from: set(from), to: set(to), effect, since: self.clock.now() };
        self.active.lock().push(active);
    }

    /// Removes all effects of the fault with the id `fault`.
    pub fn end(&self, fault: u32) {
        self.active.lock().retain(|active| active.fault != fault);
    }

    /// Returns the current condition of a link. If several faults apply, their delays add up, and
    /// for each other effect the most severe value is used.
    pub fn condition(&self, from: NodeId, to: NodeId) -> Link {
        let latency_ms = self.latency_ms.get(&(from, to)).copied().unwrap_or(1);
        let mut link = Link { latency_ms, ..Link::default() };
        let active = self.active.lock();
        let touches = |set: &BTreeSet<NodeId>, node: NodeId| set.is_empty() || set.contains(&node);
        for fault in active.iter().filter(|fault| touches(&fault.from, from) && touches(&fault.to, to)) {
            match fault.effect {
                Effect::Cut(None) => link.is_cut = true,
                Effect::Cut(Some(period)) => {
                    let periods = self.clock.now().saturating_sub(fault.since).as_millis() / period.as_millis().max(1);
                    link.is_cut |= periods.is_multiple_of(2);
                }
                Effect::Firewall => link.rejects_calls = true,
                Effect::Loss(permille) => link.loss_permille = link.loss_permille.max(permille),
                Effect::Duplicate(permille) => link.duplicate_permille = link.duplicate_permille.max(permille),
                Effect::Jitter(jitter_ms) => link.jitter_ms = link.jitter_ms.max(jitter_ms),
                Effect::Delay(delay_ms) => link.latency_ms += delay_ms,
                Effect::BlackHole(bytes) => link.bytes_max = Some(link.bytes_max.unwrap_or(bytes).min(bytes)),
                Effect::Bandwidth(bytes) => {
                    link.bytes_per_s = Some(link.bytes_per_s.map_or(bytes, |so_far| so_far.min(bytes)));
                }
            }
        }
        link
    }
}

/// Returns the one-way latencies between all nodes of a fleet, in milliseconds.
pub fn latencies(spec: &FleetSpec) -> BTreeMap<(NodeId, NodeId), u64> {
    let node = |at: usize| NodeId(at as u64 + 1);
    let rows = spec.latency_ms.iter().enumerate();
    rows.flat_map(|(from, row)| row.iter().enumerate().map(move |(to, ms)| ((node(from), node(to)), *ms))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn overlapping_faults_combine_and_end_independently() {
        let clock = SimClock::begin();
        let one = NodeId(1);
        let two = NodeId(2);
        let links = Links::new(clock.clone(), BTreeMap::from([((one, two), 40)]));
        links.begin(1, &[1], &[2], Effect::Cut(None));
        links.begin(2, &[1], &[2], Effect::Cut(Some(Duration::from_millis(100))));
        links.begin(3, &[], &[], Effect::Delay(5));
        assert_eq!(links.condition(one, two), Link { is_cut: true, latency_ms: 45, ..Link::default() });
        assert_eq!(links.condition(two, one), Link { latency_ms: 6, ..Link::default() });
        links.end(1);
        assert!(links.condition(one, two).is_cut);
        clock.sleep(Duration::from_millis(150)).await;
        assert!(!links.condition(one, two).is_cut, "a flapping link works in its second period");
        links.end(3);
        assert_eq!(links.condition(one, two).latency_ms, 40);
    }

    #[tokio::test(start_paused = true)]
    async fn all_effects_of_a_fault_apply_and_end_together() {
        let links = Links::new(SimClock::begin(), BTreeMap::new());
        let cuts = || [(1, 2), (2, 1), (1, 3)].map(|(from, to)| links.condition(NodeId(from), NodeId(to)).is_cut);

        links.begin(1, &[1], &[2], Effect::Cut(None));
        links.begin(1, &[2], &[1], Effect::Cut(None));
        assert_eq!(cuts(), [true, true, false]);

        links.end(1);
        assert_eq!(cuts(), [false; 3]);
    }
}
