//! The client-side state for one peer: its address, two persistent connections and a send queue for
//! each lane (class of traffic).
//!
//! Dropping a [`Peer`] stops its tasks. It closes the channel that carries the peer's address,
//! which ends the tasks that maintain the connections. The tasks that send calls then exit too.

use std::sync::Arc;

use tokio::sync::watch;

use nethical_env::Lane;

use super::dial::{Dialer, Link};
use super::lane::LaneTask;
use super::queue::{LaneQueue, QueueBounds};

/// Number of consecutive failed connection attempts that opens the circuit breaker. Calls are then
/// rejected without being queued.
const BREAKER_FAILURES: u32 = 2;

/// Another node that this node can call.
pub(super) struct Peer {
    /// The peer's address as `host:port`. It is resolved again before each connection attempt.
    name: watch::Sender<Arc<str>>,
    /// The connection for [`Lane::Pulse`], followed by the connection for all other lanes.
    links: [watch::Receiver<Link>; 2],
    /// The send queues, indexed by lane number.
    lanes: [LaneQueue; Lane::ALL.len()],
}

impl Peer {
    /// Starts the dialer task for each connection and the task for each lane.
    pub(super) fn start(dialer: Dialer, name: &str, bounds: QueueBounds) -> Self {
        let (sender, receiver) = watch::channel(name.into());
        let links = [dialer.start(receiver.clone()), dialer.start(receiver)];
        let lanes = Lane::ALL.map(|lane| {
            let (queue, calls) = LaneQueue::new(bounds);
            let task = LaneTask::new(&dialer, lane, calls, links[link_of(lane)].clone());
            dialer.local.scope.spawn(task.run());
            queue
        });
        Self { name: sender, links, lanes }
    }

    /// Returns the send queue of a lane.
    pub(super) fn lane(&self, lane: Lane) -> &LaneQueue {
        &self.lanes[lane as usize]
    }

    /// Returns the last connection error if the circuit breaker is open, in which case calls should
    /// be rejected without being queued.
    pub(super) fn refuses(&self, lane: Lane) -> Option<String> {
        match &*self.links[link_of(lane)].borrow() {
            Link::Down { failed_in_a_row, why, .. } if *failed_in_a_row >= BREAKER_FAILURES => Some(why.to_string()),
            _ => None,
        }
    }

    /// Changes the peer's address.
    pub(super) fn move_to(&self, name: &str) {
        self.name.send_if_modified(|now| *std::mem::replace(now, name.into()) != *name);
    }
}

/// Returns the index of the connection that carries a lane. [`Lane::Pulse`] has its own connection,
/// so that heartbeats never share a congestion window or a packet with other traffic.
fn link_of(lane: Lane) -> usize {
    usize::from(lane != Lane::Pulse)
}
