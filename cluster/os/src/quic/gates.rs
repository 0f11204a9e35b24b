//! Preserves the order of a peer's calls across reconnects. Calls travel on *lanes*, which are
//! ordered streams for each class of traffic. Once a newer connection has opened a lane, calls that
//! still arrive on that lane of the older connection are ignored.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use nethical_env::Lane;
use nethical_protocol::ids::NodeId;

/// The sequence number of the connection that currently serves a lane. Connections are numbered in
/// the order in which they were accepted.
type Holder = Arc<Mutex<u64>>;

/// Tracks which connection serves each lane of each peer.
#[derive(Clone, Default)]
pub(super) struct Gates(Arc<Mutex<BTreeMap<(NodeId, Lane), Holder>>>);

impl Gates {
    /// Assigns a lane to the connection with sequence number `order`. Returns `None` if that
    /// connection or a newer one has already taken the lane.
    pub(super) fn enter(&self, from: NodeId, lane: Lane, order: u64) -> Option<Gate> {
        let holder = self.0.lock().entry((from, lane)).or_default().clone();
        let newer = {
            let mut holder = holder.lock();
            let newer = order > *holder;
            *holder = order.max(*holder);
            newer
        };
        newer.then_some(Gate { holder, order })
    }
}

/// A connection's right to serve one lane. It is revoked when a newer connection takes over the
/// lane.
pub(super) struct Gate {
    holder: Holder,
    order: u64,
}

impl Gate {
    /// Runs `work` while holding a lock that prevents a newer connection from taking over the lane.
    /// Returns `None` if the lane has already been taken over.
    pub(super) fn pass<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let holder = self.holder.lock();
        (*holder == self.order).then(work)
    }
}
