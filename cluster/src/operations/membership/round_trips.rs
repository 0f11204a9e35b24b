//! Measures round-trip times from this node's region to the other regions. These times determine on
//! which nodes the voting replicas of partitions are placed.
//!
//! Nodes regularly probe each other to compare their clocks. The estimate for a peer is the
//! shortest round trip among the recent probes, because queueing delays can only lengthen a round
//! trip. A longer round trip may be such a temporary delay, so an increase is recorded in the
//! topology only after it has persisted. A decrease is recorded immediately.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;
use nethical_protocol::topology::Topology;

/// Number of recent samples that are kept per peer. They cover about one minute.
const SAMPLES_MAX: usize = 60;
/// Minimum number of samples for an estimate. One is not enough, because the first probe may have
/// waited for a handshake.
pub(super) const SAMPLES_MIN: usize = 2;
/// A round-trip time in the topology is updated only if the measurement differs by more than this
/// many milliseconds. An increase must also exceed 50% of the recorded time, so that noise does not
/// cause replicas to move.
const CORRECTION_MS_MIN: u32 = 20;

/// Recent round-trip times to each peer.
#[derive(Default)]
pub struct RoundTripMonitor(Mutex<BTreeMap<NodeId, VecDeque<Duration>>>);

impl RoundTripMonitor {
    /// Records the round-trip time of a probe.
    pub(super) fn record(&self, peer: NodeId, round_trip: Duration) {
        let mut by_peer = self.0.lock();
        let samples = by_peer.entry(peer).or_default();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(round_trip);
    }

    /// Returns the round-trip time in milliseconds to the nearest member of each other region.
    /// Regions without enough samples are omitted.
    pub(super) fn by_region(&self, topology: &Topology, local_node: NodeId) -> BTreeMap<String, u32> {
        let by_peer = self.0.lock();
        let mut by_region = BTreeMap::new();
        for member in topology.active_members().filter(|member| member.region != topology.region(local_node)) {
            let samples = by_peer.get(&member.node).filter(|samples| samples.len() >= SAMPLES_MIN);
            if let Some(ms) = samples.into_iter().flatten().min().map(|shortest| shortest.as_millis() as u32) {
                by_region
                    .entry(member.region.clone())
                    .and_modify(|nearest: &mut u32| *nearest = ms.min(*nearest))
                    .or_insert(ms);
            }
        }
        by_region
    }

    /// Returns the measurements from [`Self::by_region`] that are missing from the topology or
    /// differ significantly from it.
    pub(super) fn corrections(&self, topology: &Topology, local_node: NodeId) -> BTreeMap<String, u32> {
        let mut measured = self.by_region(topology, local_node);
        let by_peer = self.0.lock();
        let has_persisted = |region: &str| {
            let mut members = topology.active_members().filter(|member| member.region == region);
            let has_persisted =
                members.any(|member| by_peer.get(&member.node).is_some_and(|samples| samples.len() == SAMPLES_MAX));
            sometimes!(!has_persisted, "a longer round trip was ignored until it persists");
            has_persisted
        };
        measured.retain(|region, ms| match topology.round_trip_ms(topology.region(local_node), region) {
            None => true,
            Some(recorded) if *ms < recorded => recorded - *ms > CORRECTION_MS_MIN,
            Some(recorded) => *ms - recorded > CORRECTION_MS_MIN.max(recorded / 2) && has_persisted(region),
        });
        measured
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::topology::Change;

    use super::*;

    #[test]
    fn only_a_lasting_and_large_difference_is_recorded() {
        let local_node = NodeId(1);
        let far = NodeId(2);
        let monitor = RoundTripMonitor::default();
        let mut topology = Topology::initial(&[RingNode::in_region(local_node, "a"), RingNode::in_region(far, "b")], 3);
        let mut after = |samples: &[u64]| {
            samples.iter().for_each(|ms| monitor.record(far, Duration::from_millis(*ms)));
            let round_trips_ms = monitor.corrections(&topology, local_node);
            topology.apply(&Change::RoundTripsMeasured { node: local_node, round_trips_ms: round_trips_ms.clone() });
            round_trips_ms.get("b").copied()
        };
        assert_eq!(after(&[300]), None, "it may have waited for a handshake");
        assert_eq!(after(&[100]), Some(100));
        assert_eq!(after(&[130; SAMPLES_MAX]), None);
        assert_eq!(after(&[400; SAMPLES_MAX - 1]), None);
        assert_eq!(after(&[400]), Some(400));
        assert_eq!(after(&[370]), Some(370));
        monitor.0.lock().clear();
        assert_eq!(after(&[900; SAMPLES_MAX - 1]), None, "the node has restarted during a congestion");
    }
}
