//! Supports the sealers of this node's logs: fetches records and segments from other replicas,
//! signs checkpoints and evaluates the written records. Gives segments to other nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use nethical_audit::tree::Hash;
use nethical_protocol::ids::{GroupId, LogId, NodeId};
use nethical_protocol::{always, buggify};
use nethical_trail::AuditStore;
use nethical_trail::host::{Host, Offer, Pair, Replicas};
use nethical_trail::tail::Record;
use nethical_world::{Clock, Lane};

use crate::counts::overshoot::OVERSHOOT_TOTAL;
use crate::groups::Core;
use crate::groups::ask::Question;
use crate::message::{AskLeavesV1, AskPartV1, AskRecordsV1, AskSegmentV1, LeavesV1, PartV1, SegmentV1};
use crate::records::sign::sign;

/// Time limit for another replica to return records.
const PATIENCE: Duration = Duration::from_secs(5);
/// Time limit for a part of a segment's file. Several are on their way at once.
const PART_PATIENCE: Duration = Duration::from_secs(30);

impl Replicas for Core {
    fn nodes(&self, log: LogId) -> Vec<NodeId> {
        let own = self.shared.options.node;
        self.holders(log.group).into_iter().filter(|node| *node != own).collect()
    }

    fn leaves(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<Pair>> {
        let ask = AskLeavesV1 { group: log.group.0, from, count };
        fetch(self, node, ask).boxed()
    }

    fn records(&self, node: NodeId, log: LogId, from: u64, count: u64) -> BoxFuture<'_, Vec<Pair>> {
        let ask = AskRecordsV1 { group: log.group.0, era: log.era, from, count };
        fetch(self, node, ask).boxed()
    }
}

async fn fetch<Q: Question<Answer = Option<LeavesV1>>>(core: &Core, node: NodeId, ask: Q) -> Vec<Pair> {
    let answer = core.call(node, &ask, PATIENCE).await.ok().flatten().flatten();
    answer.map(|found| found.records).unwrap_or_default()
}

impl Host for Core {
    fn clock(&self) -> &dyn Clock {
        &*self.shared.world.clock
    }

    fn segment(&self, node: NodeId, log: LogId, first: u64, size: u64) -> BoxFuture<'_, Option<Offer>> {
        let ask = AskSegmentV1 { group: log.group.0, era: log.era, first, size };
        let offer = |SegmentV1 { seal, proof, file_bytes }| Offer { seal, proof, file_bytes };
        async move { self.call(node, &ask, PATIENCE).await.ok().flatten().flatten().map(offer) }.boxed()
    }

    fn part(&self, node: NodeId, log: LogId, first: u64, digest: Hash, at: u64) -> BoxFuture<'_, Option<Bytes>> {
        let ask = AskPartV1 { group: log.group.0, era: log.era, first, digest, at };
        let bytes = |part: PartV1| Bytes::from(part.bytes);
        async move { self.call(node, &ask, PART_PATIENCE).await.ok().flatten().flatten().map(bytes) }.boxed()
    }

    fn throttle(&self, bytes: usize) -> BoxFuture<'_, ()> {
        self.copies.spend(self.clock(), bytes).boxed()
    }

    fn end(&self, error: &io::Error) {
        (self.shared.on_fatal)(error);
    }

    fn wrote(&self, log: LogId, records: &[Arc<Record>]) {
        add_up(self, log.group, records);
        let leaves = records.iter().filter_map(|record| record.leaf.as_deref());
        self.shared.correlation.lock().note(log.group, leaves);
    }

    fn sign(&self, store: &AuditStore, size: u64, root: Hash) -> Option<String> {
        sign(self, store, size, root)
    }
}

/// This node's copy of a log.
fn store(core: &Core, group: u32, era: u32) -> Option<Arc<AuditStore>> {
    core.audit(GroupId(group)).filter(|store| store.log().era == era)
}

impl Question for AskSegmentV1 {
    const KIND: u16 = 112;
    const LANE: Lane = Lane::Bulk;
    type Answer = Option<SegmentV1>;

    async fn answer(self, core: Arc<Core>, _: NodeId) -> Option<SegmentV1> {
        let offer = store(&core, self.group, self.era)?.offer(self.first, self.size).await.ok().flatten();
        offer.map(|Offer { seal, proof, file_bytes }| SegmentV1 { seal, proof, file_bytes })
    }
}

impl Question for AskPartV1 {
    const KIND: u16 = 113;
    const LANE: Lane = Lane::Bulk;
    type Answer = Option<PartV1>;

    async fn answer(self, core: Arc<Core>, _: NodeId) -> Option<PartV1> {
        let part = store(&core, self.group, self.era)?.part(self.first, self.digest, self.at).await;
        let mut bytes = part.ok().flatten()?.to_vec();
        if buggify!("copy.other-bytes") && !bytes.is_empty() {
            // Simulates a faulty node. The receiver must notice this.
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
        }
        Some(PartV1 { bytes })
    }
}

/// Adds up the amounts allowed by limits. Any excess is a defect.
fn add_up(core: &Core, group: GroupId, records: &[Arc<Record>]) {
    let Some(replica) = core.partition(group) else { return };
    let mut overshoot = core.shared.overshoot.lock();
    let limit_of = |number| replica.machine.lock().ledger.limit(number).cloned();
    let beyond: u64 =
        records.iter().filter_map(|record| Some(overshoot.note(group, record.leaf.as_ref()?, limit_of))).sum();
    always!(beyond == 0, "no-overshoot", "group {group} let through {beyond} units more than its limits allow");
    if beyond > 0 {
        metrics::counter!(OVERSHOOT_TOTAL).increment(beyond);
        tracing::error!(%group, beyond, "more was let through than limits allow: a defect, please report it");
    }
}
