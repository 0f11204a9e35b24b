//! Paces new work while the node is short of CPU time, so that work in progress can finish.
//!
//! Tokio's run queue is FIFO and unbounded. If an overloaded node started every request on arrival,
//! each step of a decision and each Raft heartbeat would wait behind all of them. Decisions would
//! then miss their deadlines after most of their work was done (congestion collapse).
//!
//! The node is *congested* if a timer task recently waited long for a thread. This scheduling delay
//! does not depend on network latency, disks or elections. During congestion, actions and TLS
//! handshakes start one at a time, and the pacer yields to the scheduler after each [`QUANTUM`] of
//! work. The pace is thus self-clocking: it drops as the run queue grows, and never leaves the CPU
//! idle. The backlog stays in the tenants' queues, where it is cheap to shed. Other requests, such as
//! holds and health checks, are not paced.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;

/// A scheduling delay of at least this length indicates congestion.
const SCHEDULING_DELAY_MAX: Duration = Duration::from_millis(50);
/// Number of consecutive shorter delays after which congestion ends. This takes about one second.
const CALM_SAMPLES: u32 = 8;
/// The weight of the work that may start between two yields, where a small action weighs 1. A
/// smaller quantum would lead to small Raft entries, which cost more per action.
const QUANTUM: u64 = 16;
/// The weight of a TLS handshake.
const HANDSHAKE_WEIGHT: u64 = 4;

/// The pacer of one node. Both of its mutexes are fair, so they also serve as FIFO queues.
#[derive(Debug, Default)]
pub struct Pacer {
    /// Number of short scheduling delays that are needed to end the congestion, or 0 if there is none.
    calm_samples_needed: AtomicU32,
    /// The weight that has started since the last yield.
    started: Mutex<u64>,
    /// The queue of TLS handshakes, which together get the share of one tenant.
    handshakes: Mutex<()>,
}

impl Pacer {
    /// Records how long a periodic task waited for a thread after its timer had expired.
    pub fn record_scheduling_delay(&self, delay: Duration) {
        let needed = if delay >= SCHEDULING_DELAY_MAX {
            CALM_SAMPLES
        } else {
            self.calm_samples_needed.load(Ordering::Relaxed).saturating_sub(1)
        };
        self.calm_samples_needed.store(needed, Ordering::Relaxed);
    }

    /// Returns `true` if new work is being paced.
    pub fn is_congested(&self) -> bool {
        self.calm_samples_needed.load(Ordering::Relaxed) > 0
    }

    /// Waits until work of this weight may start. Each tenant must have at most one waiting call, so
    /// that the tenants are served round-robin.
    pub async fn admit(&self, weight: u64) {
        if !self.is_congested() {
            return;
        }

        let mut started = self.started.lock().await;
        if *started >= QUANTUM {
            tokio::task::yield_now().await;
            *started = 0;
        }
        *started += weight;
    }

    /// Waits until a TLS handshake may start.
    pub async fn admit_handshake(&self) {
        if self.is_congested() {
            let _first = self.handshakes.lock().await;
            self.admit(HANDSHAKE_WEIGHT).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn congestion_begins_with_one_long_delay_and_ends_after_several_short_ones() {
        let pacer = Pacer::default();
        pacer.record_scheduling_delay(SCHEDULING_DELAY_MAX / 2);
        assert!(!pacer.is_congested());

        pacer.record_scheduling_delay(SCHEDULING_DELAY_MAX);
        for _ in 0..CALM_SAMPLES {
            assert!(pacer.is_congested());
            pacer.record_scheduling_delay(Duration::ZERO);
        }
        assert!(!pacer.is_congested());
    }

    #[tokio::test]
    async fn only_a_congested_node_yields_after_each_quantum() {
        let pacer = Pacer::default();
        let admitted_at_once = || (0..100).take_while(|_| pacer.admit(1).now_or_never().is_some()).count() as u64;
        assert_eq!(admitted_at_once(), 100);

        pacer.record_scheduling_delay(SCHEDULING_DELAY_MAX);
        assert_eq!(admitted_at_once(), QUANTUM);
        pacer.admit(1).await;
        assert_eq!(admitted_at_once(), QUANTUM - 1);
    }
}
