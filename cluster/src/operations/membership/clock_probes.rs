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
use nethical_protocol::probe;
use nethical_protocol::time::rfc3339;

use crate::operations::membership::Membership;
use crate::operations::membership::messages::{
    ConfirmClockRequestV1, ConfirmClockResponseV1, ProbeRequestV1, ProbeResponseV1,
};
use crate::runtime::peers::NodeHealthV1;

/// Interval between two probes of a peer.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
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

/// Periodically probes all peers concurrently. The interval is shortened while any peer does not
/// respond. Runs until the node stops.
pub async fn run(membership: Arc<Membership>) {
    let mut was_blocked = false;
    loop {
        membership.clock_monitor.record_local_clock(&*membership.env.clock);
        let have_all_responded = probe_all(&membership).await;

        // A node is not probed while it is joining.
        if !membership.topology.latest().active_members().any(|member| member.node == membership.options.node) {
            membership.rpc.peers.lock().reset_inbound_timer();
        }
        let inbound = membership.check_inbound();
        if !was_blocked && let Err(reason) = &inbound {
            tracing::warn!("{reason}");
        }
        was_blocked = inbound.is_err();

        membership.env.clock.tick(if have_all_responded { PROBE_INTERVAL } else { PROBE_INTERVAL / 10 }).await;
    }
}

/// Probes all peers once. Returns `false` if any peer did not respond.
pub(super) async fn probe_all(membership: &Membership) -> bool {
    let peers = membership.topology.peers();
    let is_suspected = |peer: &NodeId| membership.rpc.peers.lock().is_suspected(*peer);
    let suspects: Vec<NodeId> = peers.iter().copied().filter(is_suspected).collect();
    join_all(peers.iter().map(|peer| probe(membership, *peer, &suspects)))
        .await
        .into_iter()
        .all(|has_responded| has_responded)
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
        if !is_blocked || probe::planted("blocked-inbound-not-detected") {
            return Ok("no problem detected".to_owned());
        }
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
    let (responses, _) = membership.rpc.gather(&request, PROBE_INTERVAL).await;
    let partitions: BTreeSet<GroupId> = responses.into_values().flat_map(|response| response.partitions).collect();
    Confirmed { partitions: partitions.into_iter().collect() }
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
