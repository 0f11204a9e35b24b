//! One peer of this node: a name, two permanent connections and a queue for each lane.
//!
//! Dropping a peer ends its tasks: the dialers stop when the name is gone, and the lanes stop when
//! the dialers are gone.

use std::sync::Arc;

use tokio::sync::watch;

use nethical_env::Lane;

use super::dial::{Dialer, Link};
use super::lane::LaneTask;
use super::queue::{LaneQueue, QueueBounds};

/// Number of consecutive failed dials after which calls are refused without queueing.
const BREAKER_FAILURES: u32 = 2;

/// A peer.
pub(super) struct Peer {
    /// `host:port`, looked up again before each dial.
    name: watch::Sender<Arc<str>>,
    /// Connection for pulses, then the one for all other lanes.
    links: [watch::Receiver<Link>; 2],
    /// Queues by position of the lane.
    lanes: [LaneQueue; Lane::ALL.len()],
}

impl Peer {
    /// Starts both dialers and all lanes.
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

    /// The queue of a lane.
    pub(super) fn lane(&self, lane: Lane) -> &LaneQueue {
        &self.lanes[lane as usize]
    }

    /// Reason for refusing calls without queueing. `None` unless the peer has failed repeatedly.
    pub(super) fn refuses(&self, lane: Lane) -> Option<String> {
        match &*self.links[link_of(lane)].borrow() {
            Link::Down { failed_in_a_row, why, .. } if *failed_in_a_row >= BREAKER_FAILURES => Some(why.to_string()),
            _ => None,
        }
    }

    /// Changes the peer's name.
    pub(super) fn move_to(&self, name: &str) {
        self.name.send_if_modified(|now| *std::mem::replace(now, name.into()) != *name);
    }
}

/// Pulses have their own connection, so they never share a congestion window or a packet with other
/// lanes.
fn link_of(lane: Lane) -> usize {
    usize::from(lane != Lane::Pulse)
}
