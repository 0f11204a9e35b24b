//! Records on which nodes the data of each home and each partition was observed. The `residency`
//! check uses this to verify that a home's data stays in the permitted regions.
//!
//! The observer wraps each node's transport, so it does not depend on anything that the cluster
//! reports. Simulated clients put a marker for their agent's home into each request id, and the
//! observer searches messages for these markers. It identifies the partition of a Raft message by
//! the Raft group id. Transports are not wrapped if no home is restricted to certain regions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use parking_lot::Mutex;

use nethical_env::{DiscoveryOutcome, Env, Lane, Service, Transport, TransportError};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_raft::codec::group_of;

use crate::engine::clock::SimClock;
use crate::plan::homes::Homes;

/// The home or Raft group to which observed data belongs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataOwner {
    /// A home, identified by its name.
    Home(String),
    /// A Raft group.
    Group(GroupId),
}

/// The first observation of an [`DataOwner`]'s data on a node. No workload removes a region from a
/// home's residency, so if the first observation is allowed, all later ones are allowed too.
#[derive(Debug, Clone)]
pub struct ResidencyObservation {
    /// Time of the observation, on the simulator's clock without skew.
    pub at: Duration,
    /// Human-readable description of the observed data.
    pub description: String,
}

/// All residency observations of a run. Clones share the same state.
#[derive(Clone)]
pub struct ResidencyObservations {
    clock: SimClock,
    homes: Arc<Homes>,
    first: Arc<Mutex<BTreeMap<(DataOwner, NodeId), ResidencyObservation>>>,
}

impl ResidencyObservations {
    /// Creates an empty set of observations.
    pub fn new(clock: SimClock, homes: Arc<Homes>) -> Self {
        Self { clock, homes, first: Arc::default() }
    }

    /// Returns the first observation so far for each owner and node.
    pub fn all(&self) -> BTreeMap<(DataOwner, NodeId), ResidencyObservation> {
        self.first.lock().clone()
    }

    /// Records that data of `owner` is on `node` now. `describe` is called only for the first such
    /// observation.
    pub fn record(&self, owner: DataOwner, node: NodeId, describe: impl FnOnce() -> String) {
        self.first
            .lock()
            .entry((owner, node))
            .or_insert_with(|| ResidencyObservation { at: self.clock.true_time(), description: describe() });
    }

    /// Records a file on a node's disk, if the file belongs to a Raft group.
    pub fn record_file(&self, node: NodeId, path: &str) {
        if let Some(group) = group_of_file(path) {
            self.record(DataOwner::Group(group), node, || format!("the file {path}"));
        }
    }

    /// Records the data in a request or response as observed on both the sender and the receiver.
    fn record_message(&self, from: NodeId, to: NodeId, kind: u16, body: &[u8], group: Option<u32>) {
        let homes = self.homes.homes_marked_in(body).map(|home| DataOwner::Home(home.to_owned()));
        for owner in homes.chain(group.map(|group| DataOwner::Group(GroupId(group)))) {
            for node in [from, to] {
                self.record(owner.clone(), node, || format!("a message of kind {kind} from node {from} to node {to}"));
            }
        }
    }

    /// Wraps the transport in `env` so that its messages are observed. Returns `env` unchanged if
    /// no home has a residency.
    pub fn wrap_transport(&self, node: NodeId, env: Env) -> Env {
        if !self.homes.have_residency() {
            return env;
        }
        let transport = Arc::new(ObservedTransport { inner: env.transport.clone(), observations: self.clone(), node });
        Env { transport, ..env }
    }
}

/// Returns the Raft group that owns a snapshot file (`snap/7.snap`) or an audit segment
/// (`audit/00007-1/…`).
fn group_of_file(path: &str) -> Option<GroupId> {
    let group_id = match path.split('/').collect::<Vec<_>>()[..] {
        ["snap", name] => name.split_once('.')?.0,
        [.., log, _] => log.split_once('-')?.0,
        _ => return None,
    };
    group_id.parse().ok().map(GroupId)
}

/// A wrapper around a node's transport that observes its calls and their responses.
struct ObservedTransport {
    inner: Arc<dyn Transport>,
    observations: ResidencyObservations,
    node: NodeId,
}

impl Transport for ObservedTransport {
    /// Records the request when it is sent, even if it never arrives.
    fn call(
        &self,
        to: NodeId,
        lane: Lane,
        kind: u16,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let observations = self.observations.clone();
        let from = self.node;
        if to == from {
            return self.inner.call(to, lane, kind, body, deadline);
        }
        observations.record_message(from, to, kind, &body, group_of(kind, &body));
        let response = self.inner.call(to, lane, kind, body, deadline);
        response.inspect_ok(move |response| observations.record_message(to, from, kind, response, None)).boxed()
    }

    fn discover(&self, address: &str, body: Bytes) -> BoxFuture<'static, Vec<DiscoveryOutcome>> {
        self.inner.discover(address, body)
    }

    fn serve(&self, service: Arc<dyn Service>) {
        self.inner.serve(service);
    }

    fn set_members(&self, members: &BTreeMap<NodeId, String>) {
        self.inner.set_members(members);
    }

    fn set_cluster_id(&self, cluster_id: [u8; 32]) {
        self.inner.set_cluster_id(cluster_id);
    }
}

#[cfg(test)]
mod tests {
    use nethical_audit_store::log_dir;
    use nethical_protocol::ids::LogId;

    use super::*;

    #[test]
    fn the_group_of_a_file_is_parsed_from_its_path() {
        let log = LogId { group: GroupId(7), era: 1 };
        for path in [format!("{}/0.seg", log_dir(log)), "snap/7.snap".to_owned()] {
            assert_eq!(group_of_file(&path), Some(log.group), "{path}");
        }
        assert_eq!(["wal/00007-1", "topology"].map(group_of_file), [None; 2]);
    }
}
