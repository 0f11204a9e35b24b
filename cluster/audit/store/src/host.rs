//! Services that a store needs from its node: records and segments of other replicas, and
//! signatures for its log.
//!
//! A store knows neither groups nor the network. It checks every record from another replica.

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
pub type Pair = (Vec<u8>, Vec<u8>);

/// Hashes of a closed segment, from a replica that has it. Its fields are frozen, like those of
/// every message.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SegmentOffer {
    /// Seal of the segment, as in a manifest.
    pub seal: Vec<u8>,
    /// Consistency proof from the segment's end to the requested tree.
    pub proof: Vec<Hash>,
    /// Bytes of the file.
    pub file_bytes: u64,
    /// Stub of the segment, if it is offloaded. The replica has no file to give then.
    pub stub: Option<Vec<u8>>,
}

/// Asks the other replicas of a log for records.
pub trait Replicas: Send + Sync {
    /// Lists the other nodes that keep a log.
    fn nodes(&self, log: LogId) -> Vec<NodeId>;
    /// Gets up to `count` records from index `from` on. Returns none if the node has none or does
    /// not answer in time.
    fn leaves(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<Pair>>;
    /// Like [`Replicas::leaves`], but only from the node's own segments. The node does not ask
    /// others for missing records.
    fn records(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<Pair>>;
}

/// Node services for a log's segment writer.
pub trait Host: Replicas {
    /// The node's clock.
    fn clock(&self) -> &dyn Clock;
    /// Gets the hashes of another replica's closed segment that begins with leaf `first`, and a
    /// proof for the tree of the first `size` leaves.
    fn segment(&self, node: NodeId, log: LogId, first: u64, size: u64) -> BoxFuture<'_, Option<SegmentOffer>>;
    /// Gets a part of this segment's file from an offset on. `None` if the node has no file with
    /// this digest, or does not answer.
    fn part(&self, node: NodeId, log: LogId, first: u64, digest: Hash, at: u64) -> BoxFuture<'_, Option<Bytes>>;
    /// Waits for the time that copying these bytes may take.
    fn throttle(&self, bytes: usize) -> BoxFuture<'_, ()>;
    /// Ends the node, because its disk has failed.
    fn end(&self, error: &io::Error);
    /// Receives records after they are written to segments.
    fn wrote(&self, log: LogId, records: &[Arc<Record>]);
    /// Signs a checkpoint of a log. `None` while the node has no current key.
    fn sign(&self, store: &AuditStore, size: u64, root: Hash) -> Option<String>;
}

/// Replicas that may be asked for records.
#[derive(Clone)]
pub(super) struct Peers<'a> {
    pub(super) replicas: &'a dyn Replicas,
    /// The nodes that have a replica of this log.
    pub(super) nodes: Vec<NodeId>,
}
