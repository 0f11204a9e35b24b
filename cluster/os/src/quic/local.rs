//! This node's end of the transport: what its dialers, lanes and served streams share.

use std::sync::Arc;

use parking_lot::RwLock;
use quinn::{ClientConfig, Endpoint};
use tokio::sync::watch;

use nethical_env::{Clock, Scope};
use nethical_protocol::ids::NodeId;

use super::addresses::Resolve;
use super::counters::TransportCounters;
use super::members::Members;

/// This node's end of the transport.
pub(super) struct Local {
    pub(super) node: NodeId,
    pub(super) cluster_id: [u8; 32],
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
}
