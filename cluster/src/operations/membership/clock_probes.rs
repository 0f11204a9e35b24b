//! Probes every peer once per second to read its wall clock and its health, to measure the
//! round-trip time, and to detect broken links ([`crate::runtime::peers`]).
//!
//! If the clocks jump far ahead of the last timestamp in the log, an operator must confirm that the
//! time is correct. This module also broadcasts that confirmation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_protocol::api::Confirmed;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::time::rfc3339;
use nethical_protocol::{probe, sometimes};

use crate::operations::membership::Membership;
use crate::operations::membership::messages::{
    ConfirmClockRequestV1, ConfirmClockResponseV1, ProbeRequestV1, ProbeResponseV1,
};
use crate::runtime::peers::NodeHealthV1;

/// Interval between two probes of a peer.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two probes of a peer that does not respond.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of responsive peers in an additional round, like `k` in SWIM (Das et al., 2002).
const INDIRECT_PROBES_MAX: usize = 3;
/// Timeout for a probe. The error in this node's estimate of a peer's clock is at most half of this
/// value.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Size of a probe's padding. A padded probe nearly fills the 1,200 bytes that every path must carry
/// (RFC 9000, section 14), so it fails on a link that passes only small packets.
const PADDING_BYTES: usize = 1_100;
/// Interval between padded probes of a healthy peer, in seconds. All probes of a suspect are padded.
const PAD_EVERY_S: u64 = 3;
/// Time without contact with the control group after which a node is unhealthy. It leaves time to
/// transfer leadership before the node stops deciding at the revocation bound.
const CONTROL_CONTACT_TIMEOUT: Duration = Duration::from_secs(4);

/// Probes all peers once per [`PROBE_INTERVAL`]. While a peer does not respond, there are additional
/// rounds with [some of the peers](retry_targets). Runs until the node stops.
pub async fn run(membership: Arc<Membership>) {
    let mut was_blocked = false;
    let mut silent_peers = Vec::new();
    let mut last_full_round = Duration::ZERO;
    for round in 0_usize.. {
        membership.clock_monitor.record_local_clock(&*membership.env.clock);
        let now = membership.env.clock.now();
        let mut peers = membership.topology.peers();
        if silent_peers.is_empty() || now + RETRY_INTERVAL > last_full_round + PROBE_INTERVAL {
            last_full_round = now;
        } else {
            peers = retry_targets(peers, &silent_peers, round);
        }
        silent_peers = probe_peers(&membership, &peers).await;

        // A node is not probed while it is joining.
        if !membership.topology.latest().active_members().any(|member| member.node == membership.options.node) {
            membership.rpc.peers.lock().reset_inbound_timer();
        }
        let inbound = membership.check_inbound();
        if !was_blocked && let Err(reason) = &inbound {
            tracing::warn!("{reason}");
        }
        was_blocked = inbound.is_err();

        membership.env.clock.tick(if silent_peers.is_empty() { PROBE_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

/// Selects the peers for an additional round: those that did not respond, and a few others, which may be
/// able to reach them. The others take turns. Probing all of them would multiply the traffic of a large
/// cluster by ten whenever one node is down.
fn retry_targets(peers: Vec<NodeId>, silent_peers: &[NodeId], round: usize) -> Vec<NodeId> {
    let (mut targets, mut others): (Vec<NodeId>, Vec<NodeId>) =
        peers.into_iter().partition(|peer| silent_peers.contains(peer));
    if others.len() > INDIRECT_PROBES_MAX {
        let first = round * INDIRECT_PROBES_MAX % others.len();
        others.rotate_left(first);
        others.truncate(INDIRECT_PROBES_MAX);
    }
    targets.extend(others);
    targets.sort_unstable();
    targets
}

/// Probes all peers once.
pub(super) async fn probe_all(membership: &Membership) {
    probe_peers(membership, &membership.topology.peers()).await;
}

/// Probes `peers` concurrently, and returns those that did not respond.
async fn probe_peers(membership: &Membership, peers: &[NodeId]) -> Vec<NodeId> {
    let mut suspects = membership.topology.peers();
    suspects.retain(|peer| membership.rpc.peers.lock().is_suspected(*peer));
    let results = join_all(peers.iter().map(|peer| probe(membership, *peer, &suspects))).await;

    let mut silent_peers = Vec::new();
    for (peer, has_responded) in peers.iter().zip(results) {
        if !has_responded {
            silent_peers.push(*peer);
        }
    }
    silent_peers
}

/// Probes one peer. Returns `false` if it did not respond.
pub(super) async fn probe(membership: &Membership, peer: NodeId, suspects: &[NodeId]) -> bool {
    let clock = &membership.env.clock;
    let sent_at = clock.now();
    let is_padded = suspects.contains(&peer) || sent_at.as_secs().is_multiple_of(PAD_EVERY_S);
    let padding_bytes = if is_padded && !probe::planted("probes-are-not-padded") { PADDING_BYTES } else { 0 };
    let request = ProbeRequestV1 { suspects: suspects.to_vec(), padding: " ".repeat(padding_bytes) };

    let response = membership.rpc.call(peer, &request, PROBE_TIMEOUT).await;
    let now = clock.now();
    let Ok(Some(ProbeResponseV1 { wall_ns, health, contacts, .. })) = response else {
        membership.rpc.peers.lock().record_failure(peer, now);
        return false;
    };

    membership.host_status.record_low_disk(peer, health.is_disk_full);
    membership.clock_monitor.record_probe(peer, wall_ns, sent_at, now);
    membership.round_trips.record(peer, now.saturating_sub(sent_at));
    membership.env.presence.record_contact(peer, now);
    membership.rpc.peers.lock().record_response(peer, health, now);

    // A suspect that the peer can reach is running, so it must not be presumed dead.
    for (suspect, age_ms) in contacts {
        let contact_at = now.checked_sub(Duration::from_millis(age_ms));
        let Some(contact_at) = contact_at.filter(|_| suspects.contains(&suspect)) else { continue };
        membership.env.presence.record_contact(suspect, contact_at);
        membership.rpc.peers.lock().record_indirect_contact(suspect, peer, contact_at);
    }
    true
}

impl ProbeRequestV1 {
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> ProbeResponseV1 {
        let clock = &membership.env.clock;
        membership.rpc.peers.lock().reset_inbound_timer();
        let contacts = membership.rpc.peers.lock().contact_ages_ms(&self.suspects, clock.now());
        ProbeResponseV1 { wall_ns: clock.wall_ns(), health: membership.local_health(), contacts, padding: self.padding }
    }
}

impl Membership {
    /// Fails if this node reaches its peers, but they cannot connect to it.
    pub(super) fn check_inbound(&self) -> Result<String, String> {
        let is_blocked = self.rpc.peers.lock().is_inbound_blocked(self.env.clock.now());
        if !is_blocked {
            return Ok("no problem detected".to_owned());
        }
        sometimes!(true, "a node detected that its peers cannot connect to it");
        let address = &self.options.addresses.peer;
        Err(format!(
            "this node reaches other nodes, but they cannot connect to it at {address}: check that this is its \
             address, and that firewalls allow incoming UDP traffic"
        ))
    }

    /// Assesses the health of this node, without accessing the disk or the network.
    pub(super) fn local_health(&self) -> NodeHealthV1 {
        let now = self.env.clock.now();
        let broken_links = self.rpc.peers.lock().broken_links(now);
        let flapping_links = self.rpc.peers.lock().flapping_links();
        let since_control_contact = self.control_cache.contact.time_since_contact(now);
        NodeHealthV1 {
            is_disk_full: self.host_status.is_low_on_disk(self.options.node),
            is_disk_stalled: self.replicas.is_disk_stalled(),
            is_disk_slow: self.replicas.wal.is_slow(),
            is_clock_skewed: self.context.check_clock().is_err(),
            is_missing_control_contact: since_control_contact.is_none_or(|elapsed| elapsed >= CONTROL_CONTACT_TIMEOUT),
            is_stopping: self.is_stopping(),
            broken_links,
            flapping_links,
        }
    }
}

/// Notifies all nodes that an operator has confirmed this node's clock.
pub(super) async fn confirm_clock(membership: &Membership) -> Confirmed {
    let request = ConfirmClockRequestV1 { wall_ns: membership.env.clock.wall_ns() };
    let (responses, missing_nodes) = membership.rpc.gather(&request, PROBE_INTERVAL).await;
    let partitions: BTreeSet<GroupId> = responses.into_values().flat_map(|response| response.partitions).collect();
    Confirmed { partitions: partitions.into_iter().collect(), missing_nodes }
}

impl ConfirmClockRequestV1 {
    /// Accepts the confirmed time if this node is waiting for a confirmation, and returns the
    /// partitions that it hosts. Otherwise changes nothing, and returns no partitions.
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> ConfirmClockResponseV1 {
        if membership.clock_monitor.check_forward_jump(&*membership.env.clock).is_ok() {
            return ConfirmClockResponseV1 { partitions: Vec::new() };
        }
        tracing::warn!(time = rfc3339(self.wall_ns), "an operator has confirmed that the clock is correct");
        membership.clock_monitor.record_past_time(self.wall_ns);
        let partitions = membership.replicas.partitions();
        ConfirmClockResponseV1 { partitions: partitions.iter().map(|replica| replica.group.id()).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additional_rounds_probe_the_silent_peers_and_a_bounded_number_of_others_in_turn() {
        let peers: Vec<NodeId> = (2..=100).map(NodeId).collect();
        let silent_peers = [NodeId(7), NodeId(50)];
        let mut probed = BTreeSet::new();
        for round in 0..peers.len().div_ceil(INDIRECT_PROBES_MAX) {
            let targets = retry_targets(peers.clone(), &silent_peers, round);
            assert_eq!(targets.len(), silent_peers.len() + INDIRECT_PROBES_MAX);
            assert!(silent_peers.iter().all(|peer| targets.contains(peer)));
            probed.extend(targets);
        }
        assert_eq!(probed.len(), peers.len());
    }
}
