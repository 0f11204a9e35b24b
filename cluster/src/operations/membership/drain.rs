//! Transfers this node's leadership before it stops, so that agents do not wait for an election.
//!
//! A stopping node reports that in its health, and the [health check](super::leadership) of each group
//! makes the transfer. Unlike `nethical node drain`, this changes nothing in the topology. It therefore
//! works without the control group, and leaves nothing to undo at the next start.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nethical_env::timeout;

use crate::operations::membership::clock_probes::{PROBE_INTERVAL, probe_all};
use crate::operations::membership::{Membership, leadership};

/// How often a stopping node checks whether it still leads a group.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node keeps running after it has led its last group. In this time, it votes for its
/// successors, and its peers learn from their next probe that they must not return leadership to it.
const LINGER: Duration = PROBE_INTERVAL.saturating_add(Duration::from_millis(200));

impl Membership {
    /// Makes this node hand over its leadership, and waits at most `max_wait` for that. Returns early if no
    /// other node can take over, for example because the whole cluster is stopping.
    pub async fn drain(&self, max_wait: Duration) {
        if max_wait.is_zero() {
            return;
        }
        self.stop_requested.store(true, Ordering::Relaxed);
        if timeout(&*self.env.clock, max_wait, self.await_transfers()).await.is_none() {
            tracing::warn!(
                "stopping although this node still leads partitions; their agents must wait for an election"
            );
        }
    }

    /// Returns `true` once [`Membership::drain`] has been called.
    pub(super) fn is_stopping(&self) -> bool {
        self.stop_requested.load(Ordering::Relaxed)
    }

    async fn await_transfers(&self) {
        let clock = &self.env.clock;
        let mut last_led_at = clock.now();
        while self.has_staying_peer() && clock.now() < last_led_at + LINGER {
            clock.sleep(POLL_INTERVAL).await;
            // Peers that were asked to stop at the same time are no successors.
            probe_all(self).await;
            if self.replicas.replicas().iter().any(|group| leadership::can_hand_over(self, group)) {
                last_led_at = clock.now();
            }
        }
    }

    /// Returns `true` if another node is running and has not been asked to stop.
    fn has_staying_peer(&self) -> bool {
        let now = self.env.clock.now();
        let peers = self.topology.peers();
        let peer_table = self.rpc.peers.lock();
        peers.into_iter().any(|peer| peer_table.health(peer, now).is_some_and(|health| !health.is_stopping))
    }
}
