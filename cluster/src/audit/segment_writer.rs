//! Supports the segment writers of this node's logs: fetches records and segments from other
//! replicas, signs checkpoints and evaluates the written records. Gives segments to other nodes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use nethical_audit::tree::Hash;
use nethical_audit_store::AuditStore;
use nethical_audit_store::host::{Host, Pair, Replicas, SegmentOffer};
use nethical_audit_store::tail::Record;
use nethical_env::rate_limit::{RateLimiter, cost_of};
use nethical_env::{Clock, Env};
use nethical_protocol::ids::{GroupId, LogId, NodeId};
use nethical_protocol::{always, buggify};
use nethical_raft::wal::OnFatal;

use crate::audit::reader::messages::{LeavesRequestV1, LeavesV1, RecordsRequestV1};
use crate::audit::segment_writer::correlation::Correlation;
use crate::audit::segment_writer::overshoot::{OVERSHOOT_TOTAL, Overshoot};
use crate::audit::signing::{CheckpointSigner, sign};
use crate::replicas::LocalReplicas;
use crate::runtime::message::{encoded, message};
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, RpcRequest, rpcs};
use crate::runtime::topology::TopologyWatch;

pub mod correlation;
pub mod overshoot;

/// Time limit for another replica to return records.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a part of a segment's file. Several are on their way at once.
const PART_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves the segment writers of this node's logs, and checks what they write.
pub struct SegmentWriterHost {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    pub replicas: Arc<LocalReplicas>,
    pub signer: Arc<CheckpointSigner>,
    /// Limits the combined rate at which this node copies audit segments from other nodes.
    pub copy_limiter: RateLimiter<()>,
    /// Called when the disk fails. In production it ends the process, because nothing is retried on
    /// a failed disk.
    pub on_fatal: OnFatal,
    /// Independent check of limits.
    pub overshoot: Mutex<Overshoot>,
    /// Correlation of many agents' behaviour.
    pub correlation: Mutex<Correlation>,
}

message! {
    /// Asks for the hashes of a closed audit segment.
    struct SegmentRequestV1 {
        /// The group.
        pub group: u32,
        /// Era of the log.
        pub era: u32,
        /// First leaf of the segment.
        pub first: u64,
        /// Number of leaves of the tree that the sender trusts.
        pub size: u64,
    }

    /// Asks for a part of a segment's file.
    struct SegmentPartRequestV1 {
        /// The group.
        pub group: u32,
        /// Era of the log.
        pub era: u32,
        /// First leaf of the segment.
        pub first: u64,
        /// Digest of the file, from its seal.
        pub digest: [u8; 32],
        /// Offset of the part.
        pub at: u64,
    }

    /// A part of a segment's file.
    struct SegmentPartResponseV1 {
        /// The bytes. Fewer than others only at the end of the file.
        pub bytes: Vec<u8>,
    }
}

encoded!(SegmentOffer);

impl Replicas for SegmentWriterHost {
    fn nodes(&self, log: LogId) -> Vec<NodeId> {
        self.topology.other_replica_nodes(log.group)
    }

    fn leaves(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<Pair>> {
        let request = LeavesRequestV1 { group: log.group.0, from, count };
        fetch(self, node, request).boxed()
    }

    fn records(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<Pair>> {
        let request = RecordsRequestV1 { group: log.group.0, era: log.era, from, count };
        fetch(self, node, request).boxed()
    }
}

async fn fetch<Q: RpcRequest<Response = Option<LeavesV1>>>(
    host: &SegmentWriterHost,
    node: NodeId,
    request: Q,
) -> Vec<Pair> {
    let answer = host.rpc.call(node, &request, TIMEOUT).await.ok().flatten().flatten();
    answer.map(|found| found.records).unwrap_or_default()
}

impl Host for SegmentWriterHost {
    fn clock(&self) -> &dyn Clock {
        &*self.env.clock
    }

    fn segment(&self, node: NodeId, log: LogId, first: u64, size: u64) -> BoxFuture<'_, Option<SegmentOffer>> {
        let request = SegmentRequestV1 { group: log.group.0, era: log.era, first, size };
        async move { self.rpc.call(node, &request, TIMEOUT).await.ok().flatten().flatten() }.boxed()
    }

    fn part(&self, node: NodeId, log: LogId, first: u64, digest: Hash, at: u64) -> BoxFuture<'_, Option<Bytes>> {
        let request = SegmentPartRequestV1 { group: log.group.0, era: log.era, first, digest, at };
        let bytes = |part: SegmentPartResponseV1| Bytes::from(part.bytes);
        async move { self.rpc.call(node, &request, PART_TIMEOUT).await.ok().flatten().flatten().map(bytes) }.boxed()
    }

    fn throttle(&self, bytes: usize) -> BoxFuture<'_, ()> {
        let cost = cost_of(bytes as u64, self.options.copy_bytes_per_s);
        self.copy_limiter.throttle((), cost, self.clock()).boxed()
    }

    fn end(&self, error: &io::Error) {
        (self.on_fatal)(error);
    }

    fn wrote(&self, log: LogId, records: &[Arc<Record>]) {
        track_overshoot(self, log.group, records);
        let leaves = records.iter().filter_map(|record| record.leaf.as_deref());
        self.correlation.lock().note(log.group, leaves);
    }

    fn sign(&self, store: &AuditStore, size: u64, root: Hash) -> Option<String> {
        sign(&self.signer, store, size, root)
    }
}

/// This node's copy of a log.
fn store(host: &SegmentWriterHost, group: u32, era: u32) -> Option<Arc<AuditStore>> {
    host.replicas.audit(GroupId(group)).filter(|store| store.log().era == era)
}

impl SegmentRequestV1 {
    pub(crate) async fn handle(self, host: Arc<SegmentWriterHost>, _: NodeId) -> Option<SegmentOffer> {
        store(&host, self.group, self.era)?.offer(self.first, self.size).await.ok()?
    }
}

impl SegmentPartRequestV1 {
    pub(crate) async fn handle(self, host: Arc<SegmentWriterHost>, _: NodeId) -> Option<SegmentPartResponseV1> {
        let part = store(&host, self.group, self.era)?.part(self.first, self.digest, self.at).await;
        let mut bytes = part.ok().flatten()?.to_vec();
        if buggify!("copy.other-bytes") && !bytes.is_empty() {
            // Simulates a faulty node. The receiver must notice this.
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
        }
        Some(SegmentPartResponseV1 { bytes })
    }
}

/// Adds up the amounts allowed by limits. Any excess is a defect.
fn track_overshoot(host: &SegmentWriterHost, group: GroupId, records: &[Arc<Record>]) {
    let Some(replica) = host.replicas.partition(group) else { return };
    let mut overshoot = host.overshoot.lock();
    // A round's records name few limits many times, so each is copied from the ledger once.
    let limits = RefCell::new(BTreeMap::new());
    let limit_of = |number| {
        let from_ledger = || replica.machine.lock().ledger.limit(number).cloned().map(Rc::new);
        limits.borrow_mut().entry(number).or_insert_with(from_ledger).clone()
    };
    let beyond: u64 =
        records.iter().filter_map(|record| Some(overshoot.note(group, record.leaf.as_ref()?, limit_of))).sum();
    always!(beyond == 0, "no-overshoot", "partition {group} let through {beyond} units more than its limits allow");
    if beyond > 0 {
        metrics::counter!(OVERSHOOT_TOTAL).increment(beyond);
        tracing::error!(partition = %group, beyond, "more was let through than limits allow: a defect, please report it");
    }
}

rpcs! {
    SegmentWriterHost;
    112 on Bulk: SegmentRequestV1 => Option<SegmentOffer>, carries |request| Partition(GroupId(request.group));
    113 on Bulk: SegmentPartRequestV1 => Option<SegmentPartResponseV1>, carries |request| Partition(GroupId(request.group));
}
