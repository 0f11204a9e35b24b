//! This node's end of the transport: what its dialers, lanes and served streams share.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use quinn::{ClientConfig, Endpoint};
use tokio::sync::watch;

use nethical_env::{Clock, Lane, Scope};
use nethical_protocol::ids::NodeId;

use super::addresses::Resolve;
use super::counters::TransportCounters;
use super::hello::Hello;
use super::members::Members;

/// This node's end of the transport.
pub(super) struct LocalEndpoint {
    pub(super) node: NodeId,
    pub(super) keyring_id: [u8; 32],
    /// Set once the node knows its cluster.
    pub(super) cluster_id: OnceLock<[u8; 32]>,
    pub(super) scope: Scope,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) endpoint: Endpoint,
    /// Configuration of the calling side, with the certificate and authorities as they are now.
    pub(super) client: RwLock<ClientConfig>,
    pub(super) resolve: Arc<Resolve>,
    /// The nodes that may call this one.
    pub(super) members: Members,
    pub(super) counters: TransportCounters,
    /// Receives the words of a peer that knows another process as this node.
    pub(super) duplicate: watch::Sender<Option<String>>,
    /// Peers that have just refused this node because they belong to another cluster.
    pub(super) foreign: watch::Sender<BTreeSet<NodeId>>,
}

impl LocalEndpoint {
    /// What this node says of itself on a lane.
    pub(super) fn hello(&self, lane: Lane) -> Hello {
        Hello { lane, keyring_id: self.keyring_id, cluster_id: self.cluster_id.get().copied() }
    }

    /// True if the sender of the hello is known to belong to another cluster.
    pub(super) fn is_foreign(&self, hello: &Hello) -> bool {
        let cluster_ids = self.cluster_id.get().zip(hello.cluster_id.as_ref());
        hello.keyring_id != self.keyring_id || cluster_ids.is_some_and(|(own, other)| own != other)
    }
}
