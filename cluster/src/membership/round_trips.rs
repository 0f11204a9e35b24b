//! Measures the round trips from this node's region to the others. Homes place their voters by them.
//!
//! The estimate for a peer is the minimum of its recent clock probes, because queues only ever add
//! to a round trip. For the same reason a shorter round trip is recorded at once, and a longer one
//! only after it has lasted.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::Topology;

/// Number of recent probes that are kept for each peer: about a minute.
const SAMPLES_MAX: usize = 60;
/// Number of probes that an estimate needs. The first one may have waited for a handshake.
pub(super) const SAMPLES_MIN: usize = 2;
/// Least difference in milliseconds for which a recorded round trip is corrected. A longer one must
/// also differ by half, so that noise moves no replica.
const CORRECTED_MS_MIN: u32 = 20;

/// Recent round trips to each peer.
#[derive(Default)]
pub struct RoundTripMonitor(Mutex<BTreeMap<NodeId, VecDeque<Duration>>>);

impl RoundTripMonitor {
    /// Records the round trip of a probe.
    pub(super) fn record(&self, peer: NodeId, round_trip: Duration) {
        let mut all = self.0.lock();
        let samples = all.entry(peer).or_default();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(round_trip);
    }

    /// Milliseconds to the nearest member of each other region that was measured.
    pub(super) fn by_region(&self, topology: &Topology, own: NodeId) -> BTreeMap<String, u32> {
        let all = self.0.lock();
        let mut found = BTreeMap::new();
        for member in topology.active().filter(|member| member.region != topology.region(own)) {
            let samples = all.get(&member.node).filter(|samples| samples.len() >= SAMPLES_MIN);
            if let Some(ms) = samples.into_iter().flatten().min().map(|least| least.as_millis() as u32) {
                found.entry(member.region.clone()).and_modify(|known: &mut u32| *known = ms.min(*known)).or_insert(ms);
            }
        }
        found
    }

    /// Those of [`Self::by_region`] that the topology lacks or has wrong.
    pub(super) fn corrections(&self, topology: &Topology, own: NodeId) -> BTreeMap<String, u32> {
        let mut measured = self.by_region(topology, own);
        let all = self.0.lock();
        let has_lasted = |region: &str| {
            let mut members = topology.active().filter(|member| member.region == region);
            members.any(|member| all.get(&member.node).is_some_and(|samples| samples.len() == SAMPLES_MAX))
        };
        measured.retain(|region, ms| match topology.round_trip_ms(topology.region(own), region) {
            None => true,
            Some(recorded) if *ms < recorded => recorded - *ms > CORRECTED_MS_MIN,
            Some(recorded) => *ms - recorded > CORRECTED_MS_MIN.max(recorded / 2) && has_lasted(region),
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
        let own = NodeId(1);
        let far = NodeId(2);
        let monitor = RoundTripMonitor::default();
        let mut topology = Topology::initial(&[RingNode::in_region(own, "a"), RingNode::in_region(far, "b")], 3);
        let mut after = |samples: &[u64]| {
            samples.iter().for_each(|ms| monitor.record(far, Duration::from_millis(*ms)));
            let round_trips_ms = monitor.corrections(&topology, own);
            topology.fold(&Change::Measured { node: own, round_trips_ms: round_trips_ms.clone() });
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
