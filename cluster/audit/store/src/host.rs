//! Traits for the services that a store needs from its node: fetching records and segments from
//! other replicas, and signing checkpoints.
//!
//! The store has no direct access to Raft groups or the network. It verifies every record that it
//! receives from another replica.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use nethical_audit::tree::Hash;
use nethical_env::Clock;
use nethical_protocol::ids::{LogId, NodeId};

use super::AuditStore;
use crate::tail::Record;

/// A leaf and its stored body, as bytes.
pub type RawRecord = (Vec<u8>, Vec<u8>);

/// Describes a closed segment that another replica can provide. Nodes send this type to each other,
/// so its fields must not change.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SegmentOffer {
    /// The segment's seal (its hashes), in the same encoding as in the manifest file.
    pub seal: Vec<u8>,
    /// Merkle consistency proof that the segment belongs to the log. It shows that the tree ending
    /// with this segment is a prefix of the tree whose size the requester specified.
    pub proof: Vec<Hash>,
    /// Length of the segment file in bytes.
    pub file_bytes: u64,
    /// The segment's stub (its metadata), if the segment's file exists only in the backup. In that
    /// case the replica cannot provide the file.
    pub stub: Option<Vec<u8>>,
}

/// Fetches records from the other replicas of a log.
pub trait PeerReplicas: Send + Sync {
    /// Lists the other nodes that have a replica of `log`.
    fn nodes(&self, log: LogId) -> Vec<NodeId>;
    /// Fetches up to `count` records, starting at index `from`. Returns an empty list if the node
    /// does not have them or the request times out.
    fn fetch_records(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<RawRecord>>;
    /// Works like [`PeerReplicas::fetch_records`], but the remote node reads only its local
    /// segments and does not request missing records from other nodes.
    fn fetch_local_records(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<RawRecord>>;
}

/// The services that a node provides to a log's segment writer.
pub trait Host: PeerReplicas {
    /// Returns the node's clock.
    fn clock(&self) -> &dyn Clock;
    /// Returns `true` if no other replica of `log` is a voter. Unlike [`PeerReplicas::nodes`], this
    /// ignores new replicas, which still have to copy the log.
    fn is_only_replica(&self, log: LogId) -> bool;
    /// Fetches the hashes of the closed segment that starts at leaf `first` from another replica.
    /// The response includes a proof that the segment is part of the Merkle tree of the first
    /// `size` leaves.
    fn fetch_offer(&self, node: NodeId, log: LogId, first: u64, size: u64) -> BoxFuture<'_, Option<SegmentOffer>>;
    /// Fetches a chunk of a segment file, starting at byte offset `offset`. Returns `None` if the
    /// node has no file with this digest or does not respond.
    fn fetch_part(
        &self,
        node: NodeId,
        log: LogId,
        first: u64,
        digest: Hash,
        offset: u64,
    ) -> BoxFuture<'_, Option<Bytes>>;
    /// Sleeps long enough to keep a transfer of this size within the rate limit for segment copies.
    fn throttle(&self, bytes: usize) -> BoxFuture<'_, ()>;
    /// Shuts down the node after a disk failure.
    fn stop_node(&self, error: &io::Error);
    /// Called with each batch of records after it has been written to a segment.
    fn on_written(&self, log: LogId, records: &[Arc<Record>]);
    /// Signs a checkpoint of a log. Returns `None` while the node has no current signing key.
    fn sign_checkpoint(&self, store: &AuditStore, size: u64, root: Hash) -> Option<String>;
}

/// The replicas from which records can be requested.
#[derive(Clone)]
pub(super) struct Peers<'a> {
    pub(super) replicas: &'a dyn PeerReplicas,
    /// The nodes that have a replica of this log.
    pub(super) nodes: Vec<NodeId>,
}
