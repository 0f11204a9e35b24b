//! Connects this node's segment writers to the cluster.
//!
//! On behalf of the writers, this module fetches records and segments from other replicas and signs
//! checkpoints. It passes the written records to the correlator, which looks for suspicious patterns
//! across agents. It also serves segments to other nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use nethical_audit::tree::Hash;
use nethical_audit_store::AuditStore;
use nethical_audit_store::host::{Host, PeerReplicas, RawRecord, SegmentOffer};
use nethical_audit_store::tail::Record;
use nethical_env::rate_limit::{RateLimiter, cost_of};
use nethical_env::{Clock, Env};
use nethical_protocol::buggify;
use nethical_protocol::ids::{GroupId, LogId, NodeId};
use nethical_raft::wal::OnFatal;

use crate::audit::reader::messages::{LeavesRequestV1, LeavesV1, RecordsRequestV1};
use crate::audit::segment_writer::correlation::Correlation;
use crate::audit::signing::{CheckpointSigner, sign};
use crate::replicas::LocalReplicas;
use crate::runtime::message::{encoded, message};
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, RpcRequest, rpcs};
use crate::runtime::topology::TopologyWatch;

pub mod correlation;

/// Timeout for fetching records from another replica.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for fetching one part of a segment file. Several parts are in flight concurrently.
const PART_TIMEOUT: Duration = Duration::from_secs(30);

/// Provides cluster services to the segment writers on this node, and inspects the records that
/// they write.
pub struct SegmentWriterHost {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    pub replicas: Arc<LocalReplicas>,
    pub signer: Arc<CheckpointSigner>,
    /// Limits the combined rate at which this node copies audit segments from other nodes.
    pub copy_limiter: RateLimiter<()>,
    /// Called on a disk error. In production it exits the process, because operations on a failed
    /// disk are never retried.
    pub on_fatal: OnFatal,
    /// Detects suspicious patterns across the actions of many agents.
    pub correlation: Mutex<Correlation>,
}

message! {
    rkyv;

    /// Requests the hashes of a closed audit segment.
    struct SegmentRequestV1 {
        /// The Raft group that owns the log.
        pub group: u32,
        /// The era of the log.
        pub era: u32,
        /// Index of the segment's first leaf.
        pub first: u64,
        /// Number of leaves in the Merkle tree that the requester will verify the hashes against.
        /// The requester already trusts the root of that tree.
        pub size: u64,
    }

    /// Requests one part of a segment file.
    struct SegmentPartRequestV1 {
        /// The Raft group that owns the log.
        pub group: u32,
        /// The era of the log.
        pub era: u32,
        /// Index of the segment's first leaf.
        pub first: u64,
        /// Digest of the file, as recorded in the segment's seal.
        pub digest: [u8; 32],
        /// Byte offset of the part within the file.
        pub offset: u64,
    }

    /// One part of a segment file.
    struct SegmentPartResponseV1 {
        /// The content of the part. Only the last part of a file can be shorter than the others.
        pub bytes: Vec<u8>,
    }
}

encoded!(rkyv; SegmentOffer);

impl PeerReplicas for SegmentWriterHost {
    fn nodes(&self, log: LogId) -> Vec<NodeId> {
        self.topology.other_replica_nodes(log.group)
    }

    fn fetch_records(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<RawRecord>> {
        let request = LeavesRequestV1 { group: log.group.0, from, count };
        request_records(self, node, request).boxed()
    }

    fn fetch_local_records(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<RawRecord>> {
        let request = RecordsRequestV1 { group: log.group.0, era: log.era, from, count };
        request_records(self, node, request).boxed()
    }
}

async fn request_records<Q: RpcRequest<Response = Option<LeavesV1>>>(
    host: &SegmentWriterHost,
    node: NodeId,
    request: Q,
) -> Vec<RawRecord> {
    let response = host.rpc.call(node, &request, TIMEOUT).await.ok().flatten().flatten();
    response.map(|leaves| leaves.records).unwrap_or_default()
}

impl Host for SegmentWriterHost {
    fn clock(&self) -> &dyn Clock {
        &*self.env.clock
    }

    fn is_only_replica(&self, log: LogId) -> bool {
        self.replicas.is_only_replica(log.group)
    }

    fn fetch_offer(&self, node: NodeId, log: LogId, first: u64, size: u64) -> BoxFuture<'_, Option<SegmentOffer>> {
        let request = SegmentRequestV1 { group: log.group.0, era: log.era, first, size };
        async move { self.rpc.call(node, &request, TIMEOUT).await.ok().flatten().flatten() }.boxed()
    }

    fn fetch_part(
        &self,
        node: NodeId,
        log: LogId,
        first: u64,
        digest: Hash,
        offset: u64,
    ) -> BoxFuture<'_, Option<Bytes>> {
        let request = SegmentPartRequestV1 { group: log.group.0, era: log.era, first, digest, offset };
        let bytes = |part: SegmentPartResponseV1| Bytes::from(part.bytes);
        async move { self.rpc.call(node, &request, PART_TIMEOUT).await.ok().flatten().flatten().map(bytes) }.boxed()
    }

    fn throttle(&self, bytes: usize) -> BoxFuture<'_, ()> {
        let cost = cost_of(bytes as u64, self.options.copy_bytes_per_s);
        self.copy_limiter.throttle((), cost, self.clock()).boxed()
    }

    fn stop_node(&self, error: &io::Error) {
        (self.on_fatal)(error);
    }

    fn on_written(&self, log: LogId, records: &[Arc<Record>]) {
        let leaves = records.iter().filter_map(|record| record.leaf.as_deref());
        self.correlation.lock().observe(log.group, leaves);
    }

    fn sign_checkpoint(&self, store: &AuditStore, size: u64, root: Hash) -> Option<String> {
        sign(&self.signer, store, size, root)
    }
}

/// Returns the local store of a Raft group's audit log, if that log is in the given era.
fn local_store(host: &SegmentWriterHost, group: u32, era: u32) -> Option<Arc<AuditStore>> {
    host.replicas.audit_store(GroupId(group)).filter(|store| store.log().era == era)
}

impl SegmentRequestV1 {
    pub(crate) async fn handle(self, host: Arc<SegmentWriterHost>, _: NodeId) -> Option<SegmentOffer> {
        local_store(&host, self.group, self.era)?.offer(self.first, self.size).await.ok()?
    }
}

impl SegmentPartRequestV1 {
    pub(crate) async fn handle(self, host: Arc<SegmentWriterHost>, _: NodeId) -> Option<SegmentPartResponseV1> {
        let part = local_store(&host, self.group, self.era)?.read_part(self.first, self.digest, self.offset).await;
        let mut bytes = part.ok().flatten()?.to_vec();
        if buggify!("copy.other-bytes") && !bytes.is_empty() {
            // Simulate a faulty node by flipping a bit. The receiver must detect the corruption.
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
        }
        Some(SegmentPartResponseV1 { bytes })
    }
}

rpcs! {
    SegmentWriterHost;
    112 on Bulk: SegmentRequestV1 => Option<SegmentOffer>, data_scope |request| Partition(GroupId(request.group));
    113 on Bulk: SegmentPartRequestV1 => Option<SegmentPartResponseV1>, data_scope |request| Partition(GroupId(request.group));
}
