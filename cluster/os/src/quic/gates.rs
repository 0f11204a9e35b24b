//! Keeps the order of a peer's calls across reconnects. Once a newer connection has opened a lane,
//! calls that still arrive on the older one are ignored.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use nethical_env::Lane;
use nethical_protocol::ids::NodeId;

/// Order number of the connection that currently serves a lane.
type Holder = Arc<Mutex<u64>>;

/// The connection that serves each lane of each peer.
#[derive(Clone, Default)]
pub(super) struct Gates(Arc<Mutex<BTreeMap<(NodeId, Lane), Holder>>>);

impl Gates {
    /// Gate of a lane for a connection, if no newer connection has the lane.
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

/// Permission of one connection to serve one lane. It ends when a newer connection takes the lane.
pub(super) struct Gate {
    holder: Holder,
    order: u64,
}

impl Gate {
    /// Runs `work` while no newer connection can take the lane. Returns `None` if one already has.
    pub(super) fn pass<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let holder = self.holder.lock();
        (*holder == self.order).then(work)
    }
}
