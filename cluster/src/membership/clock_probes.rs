//! Probes every peer once per second to read its wall clock, check whether its disk is nearly full
//! and measure the round-trip time.
//!
//! If the clocks jump far ahead of the last timestamp in the log, an operator must confirm that the
//! time is correct. This module also broadcasts that confirmation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use nethical_env::Lane;
use nethical_protocol::api::Confirmed;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::time::rfc3339;

use crate::membership::Membership;
use crate::membership::messages::{ConfirmClockRequestV1, ConfirmClockResponseV1, KIND_PROBE};

/// Interval between two probes of a peer.
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// Timeout for a probe. The error in this node's estimate of a peer's clock is at most half of this
/// value.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Periodically probes all peers concurrently. The interval is shortened while any peer does not
/// respond. Runs until the node stops.
pub async fn run(membership: Arc<Membership>) {
    loop {
        membership.clock_monitor.record_own_clock(&*membership.env.clock);
        let all = probe_all(&membership).await;
        membership.env.clock.tick(if all { PROBE_EVERY } else { PROBE_EVERY / 10 }).await;
    }
}

/// Probes all peers once. Returns `false` if any peer did not respond.
pub(super) async fn probe_all(membership: &Membership) -> bool {
    let peers = membership.topology.peers();
    join_all(peers.iter().map(|peer| probe_clock(membership, *peer))).await.into_iter().all(|answered| answered)
}

/// Probes one peer. Returns `false` if it did not respond.
async fn probe_clock(membership: &Membership, peer: NodeId) -> bool {
    let clock = &membership.env.clock;
    let sent = membership.env.clock.now();
    let call = membership.env.transport.call(peer, Lane::Pulse, KIND_PROBE, Bytes::new(), PROBE_TIMEOUT);
    let answer = call.await.unwrap_or_default();
    let Some(wall) = answer.first_chunk::<8>() else { return false };
    membership.machine.record_low_disk(peer, answer.get(8).is_some_and(|is_short| *is_short != 0));
    membership.clock_monitor.probed(peer, u64::from_le_bytes(*wall), sent, clock.now());
    membership.round_trips.record(peer, clock.now().saturating_sub(sent));
    membership.env.directory.record_contact(peer, clock.now());
    true
}

/// Notifies all nodes that an operator has confirmed this node's clock.
pub(super) async fn confirm(membership: &Membership) -> Confirmed {
    let request = ConfirmClockRequestV1 { wall_ns: membership.env.clock.wall_ns() };
    let (answers, _) = membership.rpc.gather(&request, PROBE_EVERY).await;
    let partitions: BTreeSet<GroupId> = answers.into_values().flat_map(|answer| answer.partitions).collect();
    Confirmed { partitions: partitions.into_iter().collect() }
}

impl ConfirmClockRequestV1 {
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> ConfirmClockResponseV1 {
        if membership.clock_monitor.check_gap(&*membership.env.clock, membership.topology.size()).is_ok() {
            return ConfirmClockResponseV1 { partitions: Vec::new() };
        }
        tracing::warn!(time = rfc3339(self.wall_ns), "an operator has confirmed that the clock is correct");
        membership.clock_monitor.record_past_time(self.wall_ns);
        let partitions = membership.replicas.partitions();
        ConfirmClockResponseV1 { partitions: partitions.iter().map(|replica| replica.group.id()).collect() }
    }
}
