//! The results of this node's probes: the health of each peer, and which links work.
//!
//! A probe lists the peers that its sender has failed to reach, and the response states when the
//! receiver last reached them. This distinguishes a broken link from a failed node, like the
//! indirect probes of SWIM (Das, Gupta and Motivala, 2002), but without additional messages.
//!
//! A probe is a round trip, so a link that fails in one direction is broken for both of its ends.

use std::collections::BTreeMap;
use std::time::Duration;

use nethical_protocol::ids::NodeId;
use nethical_protocol::status::NodeFault;

use crate::runtime::leader_searches::UNREACHABLE_AFTER;
use crate::runtime::message::message;

/// Maximum age of a relay's last contact with the destination. The age includes the probe intervals
/// of both hops.
const RELAY_CONTACT_AGE_MAX: Duration = Duration::from_secs(4);
/// How long a peer must be reachable only through relays before its link counts as broken. The
/// nodes reconnect to a restarted peer up to three seconds apart, which must not count.
const BROKEN_AFTER: Duration = Duration::from_secs(4);

message! {
    /// A node's assessment of its own health.
    #[derive(Default)]
    struct NodeHealthV1 {
        /// Whether the disk is nearly full.
        pub is_disk_full: bool,
        /// Whether writes to the write-ahead log hang or take seconds.
        pub is_disk_stalled: bool,
        /// Whether the wall clock disagrees with the clocks of the other nodes.
        pub is_clock_skewed: bool,
        /// Whether the node has not reached the control group for several seconds.
        pub lacks_control_contact: bool,
        /// The running peers that the node cannot reach directly.
        pub broken_links: Vec<NodeId>,
    }
}

impl NodeHealthV1 {
    /// Returns the most severe fault of the node's host, if it has any.
    pub fn fault(&self) -> Option<NodeFault> {
        let faults = [
            (self.is_clock_skewed, NodeFault::ClockSkew),
            (self.is_disk_stalled, NodeFault::DiskStalled),
            (self.is_disk_full, NodeFault::DiskFull),
        ];
        faults.into_iter().find_map(|(applies, fault)| applies.then_some(fault))
    }
}

/// The probe results for each peer. Times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct PeerTable(BTreeMap<NodeId, Peer>);

#[derive(Debug, Default)]
struct Peer {
    /// When the peer last responded to a probe.
    answered_at: Option<Duration>,
    /// The health in that response.
    health: NodeHealthV1,
    /// Whether the latest probe failed.
    is_suspected: bool,
    /// When each other node last reached the peer. Collected only while the peer is suspected.
    reached_by: BTreeMap<NodeId, Duration>,
    /// Since when only other nodes have been able to reach the peer.
    relayed_since: Option<Duration>,
}

impl Peer {
    fn is_direct(&self, now: Duration) -> bool {
        self.answered_at.is_some_and(|at| now.saturating_sub(at) < UNREACHABLE_AFTER)
    }

    /// Returns the nodes that reach the peer. Returns none if this node reaches it directly.
    fn relays(&self, now: Duration) -> impl Iterator<Item = NodeId> + '_ {
        let is_usable = move |at: Duration| !self.is_direct(now) && now.saturating_sub(at) < RELAY_CONTACT_AGE_MAX;
        self.reached_by.iter().filter_map(move |(relay, at)| is_usable(*at).then_some(*relay))
    }

    fn is_link_broken(&self, now: Duration) -> bool {
        let is_lasting = self.relayed_since.is_some_and(|since| now.saturating_sub(since) >= BROKEN_AFTER);
        is_lasting && self.relays(now).next().is_some()
    }
}

impl PeerTable {
    /// Records a peer's response to a probe.
    pub(crate) fn record_response(&mut self, peer: NodeId, health: NodeHealthV1, now: Duration) {
        self.0.insert(peer, Peer { answered_at: Some(now), health, ..Peer::default() });
    }

    /// Records that a peer did not respond to a probe.
    pub(crate) fn record_failure(&mut self, peer: NodeId, now: Duration) {
        let peer = self.0.entry(peer).or_default();
        let has_relay = peer.relays(now).next().is_some();
        peer.is_suspected = true;
        peer.relayed_since = has_relay.then_some(peer.relayed_since.unwrap_or(now));
    }

    /// Records that `relay` reached the suspected `peer` at time `at`.
    pub(crate) fn record_indirect_contact(&mut self, peer: NodeId, relay: NodeId, at: Duration) {
        if let Some(peer) = self.0.get_mut(&peer).filter(|peer| peer.is_suspected) {
            peer.reached_by.insert(relay, at);
        }
    }

    /// Returns `true` if the latest probe of `peer` failed.
    pub(crate) fn is_suspected(&self, peer: NodeId) -> bool {
        self.0.get(&peer).is_some_and(|peer| peer.is_suspected)
    }

    /// Returns the milliseconds since each of `nodes` last responded to this node. Nodes that have
    /// never responded are omitted.
    pub(crate) fn contact_ages_ms(&self, nodes: &[NodeId], now: Duration) -> Vec<(NodeId, u64)> {
        let listed = self.0.iter().filter(|(node, _)| nodes.contains(*node));
        let ages = listed.filter_map(|(node, peer)| Some((*node, now.saturating_sub(peer.answered_at?))));
        ages.map(|(node, age)| (node, age.as_millis() as u64)).collect()
    }

    /// Returns the health of a peer, or `None` if it has not responded to a recent probe.
    pub(crate) fn health(&self, peer: NodeId, now: Duration) -> Option<&NodeHealthV1> {
        self.0.get(&peer).filter(|peer| peer.is_direct(now)).map(|peer| &peer.health)
    }

    /// Returns the node through which to call `to`. Returns `None` if `to` is directly reachable,
    /// or if no permitted node connects the two.
    ///
    /// The lowest id is chosen, so that consecutive calls take the same path and stay in order.
    pub(crate) fn relay_to(&self, to: NodeId, now: Duration, is_permitted: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        self.0.get(&to)?.relays(now).find(|relay| self.health(*relay, now).is_some() && is_permitted(*relay))
    }

    /// Returns `true` if `peer` is running, but the link to it has been down for several seconds.
    pub(crate) fn is_link_broken(&self, peer: NodeId, now: Duration) -> bool {
        self.0.get(&peer).is_some_and(|peer| peer.is_link_broken(now))
    }

    /// Returns all peers for which [`Self::is_link_broken`] is true.
    pub(crate) fn broken_links(&self, now: Duration) -> Vec<NodeId> {
        self.0.iter().filter(|(_, peer)| peer.is_link_broken(now)).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELAY: NodeId = NodeId(2);
    const FAR: NodeId = NodeId(3);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Returns the table after one round of probes per second until `end_s`. `FAR` responds only to
    /// the first round, at time 0. `RELAY` reaches it until `relayed_until_s`.
    fn probed(end_s: u64, relayed_until_s: u64) -> PeerTable {
        let mut table = PeerTable::default();
        table.record_response(FAR, NodeHealthV1::default(), at(0));
        for second in 1..=end_s {
            table.record_failure(FAR, at(second));
            table.record_response(RELAY, NodeHealthV1::default(), at(second));
            table.record_indirect_contact(FAR, RELAY, at(second.min(relayed_until_s)));
        }
        table
    }

    #[test]
    fn calls_are_relayed_after_two_seconds_and_the_link_is_broken_after_six() {
        let state = |second| {
            let table = probed(second, u64::MAX);
            (table.relay_to(FAR, at(second), |_| true), table.broken_links(at(second)))
        };
        assert_eq!(state(1), (None, vec![]), "one lost probe changes nothing");
        assert_eq!(state(2), (Some(RELAY), vec![]));
        assert_eq!(state(5), (Some(RELAY), vec![]));
        assert_eq!(state(6), (Some(RELAY), vec![FAR]));
    }

    #[test]
    fn a_failed_node_is_never_mistaken_for_a_broken_link() {
        for second in 1..20 {
            assert!(!probed(second, 1).is_link_broken(FAR, at(second)), "after {second} s");
        }
        assert_eq!(probed(5, 1).relay_to(FAR, at(5), |_| true), None);
    }

    #[test]
    fn a_relay_must_be_permitted_and_reachable() {
        let table = probed(9, u64::MAX);
        assert_eq!(table.relay_to(FAR, at(9), |relay| relay != RELAY), None);
        assert_eq!(table.relay_to(FAR, at(11), |_| true), None, "the relay has been silent for two seconds");
    }

    #[test]
    fn one_response_restores_the_direct_path() {
        let mut table = probed(9, u64::MAX);
        table.record_response(FAR, NodeHealthV1::default(), at(9));
        assert_eq!(table.relay_to(FAR, at(9), |_| true), None);
        assert!(!table.is_link_broken(FAR, at(9)));
    }
}
