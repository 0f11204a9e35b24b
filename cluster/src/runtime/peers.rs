//! The results of this node's probes: the health of each peer, and which links work.
//!
//! A probe lists the peers that its sender has failed to reach, and the response states when the
//! receiver last reached them. This distinguishes a broken link from a failed node, like the
//! indirect probes of SWIM (Das, Gupta and Motivala, 2002), but without additional messages.
//!
//! A probe is a round trip, so a link that fails in one direction is broken for both of its ends.
//! However, each node calls its peers on its own connections. A node behind a firewall, or with a wrong
//! advertised address, therefore gets responses but no probes.
//!
//! A lossy or intermittent link passes some probes, so one response does not prove that it works. As
//! in route flap damping (RFC 2439), a link that fails repeatedly is avoided until it has been stable
//! for [`STABLE_AFTER`]. This applies only if there is a stable path through another node.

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
/// Number of outages after which a link is flapping. A restart or a partition causes only one.
const FLAPPING_OUTAGES: u8 = 2;
/// Time without a failed probe after which a link's outages no longer count. A link that loses half
/// of the probes passes ten in a row in about one of 1,000 attempts.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// How long peers may respond without sending a probe before this node counts as unreachable. A peer
/// needs up to three seconds to reconnect, and probes once per second.
const UNPROBED_MAX: Duration = Duration::from_secs(6);

message! {
    /// A node's assessment of its own health.
    #[derive(Default)]
    struct NodeHealthV1 {
        /// Whether the disk is nearly full.
        pub is_disk_full: bool,
        /// Whether writes to the write-ahead log or an audit log hang or take seconds.
        pub is_disk_stalled: bool,
        /// Whether writes to the write-ahead log have recently taken half a second or more.
        pub is_disk_slow: bool,
        /// Whether the wall clock disagrees with the clocks of the other nodes.
        pub is_clock_skewed: bool,
        /// Whether the node has not reached the control group for several seconds.
        pub is_missing_control_contact: bool,
        /// Whether the node has been asked to stop, and is transferring its leadership.
        pub is_stopping: bool,
        /// The running peers that the node cannot reach directly.
        pub broken_links: Vec<NodeId>,
        /// The peers whose probes have failed repeatedly. The cause may be the link or either node.
        pub flapping_links: Vec<NodeId>,
    }
}

impl NodeHealthV1 {
    /// Returns the most severe fault of the node's host, if it has any.
    pub fn fault(&self) -> Option<NodeFault> {
        let faults = [
            (self.is_clock_skewed, NodeFault::ClockSkew),
            (self.is_disk_stalled, NodeFault::DiskStalled),
            (self.is_disk_full, NodeFault::DiskFull),
            (self.is_disk_slow, NodeFault::DiskSlow),
        ];
        faults.into_iter().find_map(|(applies, fault)| applies.then_some(fault))
    }

    /// Returns `true` if the node's disk is neither slow nor stalled.
    pub fn is_disk_fast(&self) -> bool {
        !self.is_disk_slow && !self.is_disk_stalled
    }
}

/// The probe results for each peer. Times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct PeerTable {
    peers: BTreeMap<NodeId, Peer>,
    /// When a peer last responded.
    responded_at: Duration,
    /// Since when peers have been responding continuously, although no probe has arrived.
    unprobed_since: Option<Duration>,
}

#[derive(Debug, Default)]
struct Peer {
    /// When the peer last responded to a probe.
    responded_at: Option<Duration>,
    /// The health in that response.
    health: NodeHealthV1,
    /// Whether the latest probe failed.
    is_failing: bool,
    /// When a probe last failed.
    failed_at: Duration,
    /// How often a failed probe has followed a response since the link was last stable.
    outages: u8,
    /// When each other node last reached the peer. Collected only while the peer is suspected.
    reached_by: BTreeMap<NodeId, Duration>,
    /// Since when there has been a relay at every failed probe.
    relayed_since: Option<Duration>,
}

impl Peer {
    fn is_directly_reachable(&self, now: Duration) -> bool {
        self.responded_at.is_some_and(|at| now.saturating_sub(at) < UNREACHABLE_AFTER)
    }

    fn is_flapping(&self) -> bool {
        self.outages >= FLAPPING_OUTAGES
    }

    fn is_suspected(&self) -> bool {
        self.is_failing || self.is_flapping()
    }
}

impl PeerTable {
    /// Records a peer's response to a probe.
    pub(crate) fn record_response(&mut self, peer: NodeId, health: NodeHealthV1, now: Duration) {
        let is_continuous = self.reaches_any_peer(now);
        self.unprobed_since = self.unprobed_since.filter(|_| is_continuous).or(Some(now));
        self.responded_at = now;

        let peer = self.peers.entry(peer).or_default();
        peer.responded_at = Some(now);
        peer.health = health;
        peer.is_failing = false;

        if now.saturating_sub(peer.failed_at) >= STABLE_AFTER {
            peer.outages = 0;
        }
        if !peer.is_flapping() {
            peer.relayed_since = None;
        }
    }

    /// Restarts the wait for a peer's probe, because one has arrived or none is expected.
    pub(crate) fn reset_inbound_timer(&mut self) {
        self.unprobed_since = None;
    }

    /// Returns `true` if this node reaches other nodes, but none of them can connect to it.
    pub(crate) fn is_inbound_blocked(&self, now: Duration) -> bool {
        let is_overdue = |since: Duration| self.responded_at.saturating_sub(since) >= UNPROBED_MAX;
        self.reaches_any_peer(now) && self.unprobed_since.is_some_and(is_overdue)
    }

    fn reaches_any_peer(&self, now: Duration) -> bool {
        now.saturating_sub(self.responded_at) < UNREACHABLE_AFTER
    }

    /// Records that a peer did not respond to a probe.
    pub(crate) fn record_failure(&mut self, node: NodeId, now: Duration) {
        let peer = self.peers.entry(node).or_default();
        if !peer.is_failing {
            peer.outages = peer.outages.saturating_add(1);
        }
        peer.is_failing = true;
        peer.failed_at = now;

        let has_relay = self.relays(node, now).next().is_some();
        let peer = self.peers.entry(node).or_default();
        peer.relayed_since = has_relay.then_some(peer.relayed_since.unwrap_or(now));

        // If no node reaches the peer, it is down or partitioned, and the link is not the cause.
        let is_unreachable = peer.responded_at.is_none_or(|at| now.saturating_sub(at) >= RELAY_CONTACT_AGE_MAX);
        if is_unreachable && !has_relay {
            peer.outages = 0;
        }
    }

    /// Records that `relay` reached the suspected `peer` at time `at`.
    pub(crate) fn record_indirect_contact(&mut self, peer: NodeId, relay: NodeId, at: Duration) {
        if let Some(peer) = self.peers.get_mut(&peer).filter(|peer| peer.is_suspected()) {
            peer.reached_by.insert(relay, at);
        }
    }

    /// Returns `true` if the latest probe of `peer` failed, or if the link to it is flapping.
    pub(crate) fn is_suspected(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(Peer::is_suspected)
    }

    /// Returns the milliseconds since each of `nodes` last responded to this node. Nodes that have
    /// never responded are omitted.
    pub(crate) fn contact_ages_ms(&self, nodes: &[NodeId], now: Duration) -> Vec<(NodeId, u64)> {
        let requested = self.peers.iter().filter(|(node, _)| nodes.contains(*node));
        let ages = requested.filter_map(|(node, peer)| Some((*node, now.saturating_sub(peer.responded_at?))));
        ages.map(|(node, age)| (node, age.as_millis() as u64)).collect()
    }

    /// Returns the health of a peer, or `None` if it has not responded to a recent probe.
    pub(crate) fn health(&self, peer: NodeId, now: Duration) -> Option<&NodeHealthV1> {
        self.peers.get(&peer).filter(|peer| peer.is_directly_reachable(now)).map(|peer| &peer.health)
    }

    /// Returns the node through which to call `to`. Returns `None` if the direct link works,
    /// or if no permitted node connects the two.
    ///
    /// The lowest id is chosen, so that consecutive calls take the same path and stay in order.
    pub(crate) fn relay_to(&self, to: NodeId, now: Duration, is_permitted: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        self.relays(to, now).find(|relay| self.health(*relay, now).is_some() && is_permitted(*relay))
    }

    /// Returns `true` if `node` is running, but the link to it has been failing for several seconds.
    pub(crate) fn is_link_broken(&self, node: NodeId, now: Duration) -> bool {
        let Some(peer) = self.peers.get(&node) else { return false };

        // The time in which a flapping link recovers does not count, so two lost probes do not break it.
        let failing_until = if peer.is_directly_reachable(now) { peer.failed_at } else { now };
        let is_lasting = peer.relayed_since.is_some_and(|since| failing_until.saturating_sub(since) >= BROKEN_AFTER);
        is_lasting && self.relays(node, now).next().is_some()
    }

    /// Returns all peers for which [`Self::is_link_broken`] is true.
    pub(crate) fn broken_links(&self, now: Duration) -> Vec<NodeId> {
        self.peers.keys().copied().filter(|node| self.is_link_broken(*node, now)).collect()
    }

    /// Returns the peers whose probes have failed repeatedly.
    pub(crate) fn flapping_links(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.is_flapping()).map(|(node, _)| *node).collect()
    }

    /// Returns the nodes that offer a better path to `to` than the direct link. Any path is better
    /// than a silent link, but only a stable path is better than a flapping link.
    fn relays(&self, to: NodeId, now: Duration) -> impl Iterator<Item = NodeId> + '_ {
        self.peers.get(&to).into_iter().flat_map(move |peer| {
            peer.reached_by.iter().filter_map(move |(relay, at)| {
                let is_recent = now.saturating_sub(*at) < RELAY_CONTACT_AGE_MAX;
                let is_better =
                    !peer.is_directly_reachable(now) || (peer.is_flapping() && self.is_stable_path(*relay, to));
                (is_recent && is_better).then_some(*relay)
            })
        })
    }

    /// Returns `true` if neither hop of the path through `relay` to `to` is flapping.
    fn is_stable_path(&self, relay: NodeId, to: NodeId) -> bool {
        self.peers.get(&relay).is_some_and(|relay| !relay.is_flapping() && !relay.health.flapping_links.contains(&to))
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
    fn inbound_calls_are_blocked_after_six_seconds_of_responses_without_a_probe() {
        assert!(!probed(5, 0).is_inbound_blocked(at(5)));
        let mut table = probed(6, 0);
        assert!(table.is_inbound_blocked(at(6)));
        assert!(!table.is_inbound_blocked(at(8)), "the peers have stopped responding");

        table.reset_inbound_timer();
        assert!(!table.is_inbound_blocked(at(6)));
    }

    #[test]
    fn the_time_in_which_no_peer_responds_does_not_count_as_blocked() {
        let mut table = probed(5, 0);
        table.record_response(RELAY, NodeHealthV1::default(), at(60));
        assert!(!table.is_inbound_blocked(at(60)));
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

    /// Returns one character for the state after each round of probes: `d` for direct calls, `r` for
    /// relayed calls and `B` for a broken link. The patterns have one character per second.
    ///
    /// In `direct`, `+` is a response from `FAR`. In `relayed`, `+` means that `RELAY` reaches `FAR`,
    /// and `~` that it does so over a flapping link. The last character of `relayed` repeats.
    fn states(direct: &str, relayed: &str) -> String {
        let mut table = PeerTable::default();
        let mut states = String::new();
        for (second, probe) in direct.chars().enumerate() {
            let now = at(second as u64);
            if probe == '+' {
                table.record_response(FAR, NodeHealthV1::default(), now);
            } else {
                table.record_failure(FAR, now);
            }

            let second_hop = relayed.chars().take(second + 1).last();
            let flapping_links = if second_hop == Some('~') { vec![FAR] } else { Vec::new() };
            table.record_response(RELAY, NodeHealthV1 { flapping_links, ..NodeHealthV1::default() }, now);
            if second_hop != Some('-') {
                table.record_indirect_contact(FAR, RELAY, now);
            }

            let path = if table.relay_to(FAR, now, |_| true).is_some() { 'r' } else { 'd' };
            states.push(if table.is_link_broken(FAR, now) { 'B' } else { path });
        }
        states
    }

    #[test]
    fn a_lossy_or_flapping_link_is_relayed_and_then_broken() {
        assert_eq!(states("+-+-+-+-+-+", "+"), "dddrrrrBBBB");
        assert_eq!(states("+---+---+---+", "+"), "ddrrdrrrrBBBB");
    }

    #[test]
    fn a_flapping_link_is_used_again_after_ten_seconds_without_a_failure() {
        assert_eq!(states("+-+-+-+-++++++++++-+", "+"), "dddrrrrBBBBBBBBBBddd");
    }

    #[test]
    fn two_lost_probes_do_not_break_a_link() {
        assert_eq!(states("+-+-++++++++++", "+"), "dddrrrrrrrrrrd");
    }

    #[test]
    fn a_flapping_link_is_used_if_there_is_no_stable_path() {
        assert_eq!(states("+-+-+-+-+-+", "-"), "ddddddddddd");
        assert_eq!(states("+-+-+-+-+-+", "~"), "ddddddddddd");
        assert_eq!(states("+---", "~"), "ddrr", "any path is better than a silent link");
    }

    #[test]
    fn a_peer_that_was_down_is_called_directly_after_its_first_response() {
        assert_eq!(states("+-+--------+-+", "+++------+"), "dddrrddddrrddd");
    }

    #[test]
    fn one_response_restores_the_direct_path_after_a_single_outage() {
        let mut table = probed(9, u64::MAX);
        table.record_response(FAR, NodeHealthV1::default(), at(9));
        assert_eq!(table.relay_to(FAR, at(9), |_| true), None);
        assert!(!table.is_link_broken(FAR, at(9)));
    }
}
