//! Notes on which nodes the records of homes and partitions were seen, for the check `residency`.
//!
//! It stands between each node and its transport, and so depends on nothing that
//! the cluster reports. A message shows a home by the mark in a request id, and a Raft message
//! shows its partition. Runs without a residency are not watched.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use parking_lot::Mutex;

use nethical_env::{Env, Lane, Service, Transport, TransportError};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_raft::codec::group_of;

use crate::engine::clock::SimClock;
use crate::plan::homes::Homes;

/// The owner of what was seen.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// A home, by name.
    Home(String),
    /// A group.
    Group(GroupId),
}

/// The first time that something of an owner was seen on a node. Residencies only ever widen, so
/// later times prove nothing more.
#[derive(Debug, Clone)]
pub struct ResidencyObservation {
    /// True time.
    pub at: Duration,
    /// What was seen, in words.
    pub what: String,
}

/// All sightings of a run. Clones share them.
#[derive(Clone)]
pub struct ResidencyObservations {
    clock: SimClock,
    homes: Arc<Homes>,
    first: Arc<Mutex<BTreeMap<(Owner, NodeId), ResidencyObservation>>>,
}

impl ResidencyObservations {
    /// Begins without sightings.
    pub fn new(clock: SimClock, homes: Arc<Homes>) -> Self {
        Self { clock, homes, first: Arc::default() }
    }

    /// Returns the sightings so far.
    pub fn all(&self) -> BTreeMap<(Owner, NodeId), ResidencyObservation> {
        self.first.lock().clone()
    }

    /// Notes that something is on a node now.
    pub fn note(&self, owner: Owner, node: NodeId, what: impl FnOnce() -> String) {
        self.first
            .lock()
            .entry((owner, node))
            .or_insert_with(|| ResidencyObservation { at: self.clock.real(), what: what() });
    }

    /// Notes a file on a node's disk.
    pub fn note_file(&self, node: NodeId, path: &str) {
        if let Some(group) = group_of_file(path) {
            self.note(Owner::Group(group), node, || format!("the file {path}"));
        }
    }

    /// Notes a call or its answer on both of its nodes.
    fn note_message(&self, (from, to): (NodeId, NodeId), kind: u16, body: &[u8], group: Option<u32>) {
        let homes = self.homes.marked(body).map(|home| Owner::Home(home.to_owned()));
        for owner in homes.chain(group.map(|group| Owner::Group(GroupId(group)))) {
            for node in [from, to] {
                self.note(owner.clone(), node, || format!("a message of kind {kind} from node {from} to node {to}"));
            }
        }
    }

    /// Returns a node's environment with a transport that is watched.
    pub fn watching(&self, node: NodeId, env: Env) -> Env {
        if !self.homes.have_residency() {
            return env;
        }
        let transport = Arc::new(Watched { inner: env.transport.clone(), sightings: self.clone(), node });
        Env { transport, ..env }
    }
}

/// Returns the group of a snapshot (`snap/7.snap`) or of an audit segment (`audit/00007-1/…`).
fn group_of_file(path: &str) -> Option<GroupId> {
    let number = match path.split('/').collect::<Vec<_>>()[..] {
        ["snap", name] => name.split_once('.')?.0,
        [.., log, _] => log.split_once('-')?.0,
        _ => return None,
    };
    number.parse().ok().map(GroupId)
}

/// A node's transport.
struct Watched {
    inner: Arc<dyn Transport>,
    sightings: ResidencyObservations,
    node: NodeId,
}

impl Transport for Watched {
    /// A call counts when it is made, whether it arrives or not.
    fn call(
        &self,
        to: NodeId,
        lane: Lane,
        kind: u16,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let sightings = self.sightings.clone();
        let own = self.node;
        if to == own {
            return self.inner.call(to, lane, kind, body, deadline);
        }
        sightings.note_message((own, to), kind, &body, group_of(kind, &body));
        let answer = self.inner.call(to, lane, kind, body, deadline);
        answer.inspect_ok(move |answer| sightings.note_message((to, own), kind, answer, None)).boxed()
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
    use nethical_audit_store::dir_of;
    use nethical_protocol::ids::LogId;

    use super::*;

    #[test]
    fn the_names_of_files_tell_their_group() {
        let log = LogId { group: GroupId(7), era: 1 };
        for path in [format!("{}/0.seg", dir_of(log)), "snap/7.snap".to_owned()] {
            assert_eq!(group_of_file(&path), Some(log.group), "{path}");
        }
        assert_eq!(["wal/00007-1", "topology"].map(group_of_file), [None; 2]);
    }
}
