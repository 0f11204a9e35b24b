//! Repairs corrupt Raft logs and snapshots of this node's replicas, and serves the data that other
//! nodes need for their repairs.
//!
//! The algorithm is in [`nethical_raft::repair`]. This module implements both sides of the RPCs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use parking_lot::Mutex;

use nethical_env::Env;
use nethical_protocol::ids::{GroupId, NodeId, ReplicaId};
use nethical_protocol::limits::SNAPSHOT_BYTES_MAX;
use nethical_protocol::sometimes;
use nethical_raft::codec::LogIdV1;
use nethical_raft::repair::{Inventory, RepairedLog, Run, Salvage, plan, run_payloads};
use nethical_raft::snapshot::{self, AuditFlushBarrier, SnapshotStore};
use nethical_raft::types::Snapshot;
use nethical_raft::wal::{RecoveredGroup, WalEntry};

use crate::replicas::LocalReplicas;
use crate::runtime::message::{encoded, message};
use crate::runtime::options::Options;
use crate::runtime::rpc::{REQUEST_TIMEOUT, Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;

/// Maximum number of entries read from the write-ahead log for one request.
const ENTRIES_MAX: u64 = 64;

/// Repairs corrupt Raft logs and snapshots with data from other replicas.
pub struct LogRepair {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    pub replicas: Arc<LocalReplicas>,
    /// The loaded salvage files, from which this node serves its own and its peers' repairs.
    pub salvages: Mutex<BTreeMap<GroupId, (ReplicaId, Arc<Salvage>)>>,
}

message! {
    rkyv;

    /// Asks a replica which of its log entries and snapshots are intact.
    struct InventoryRequestV1 {
        /// The Raft group being repaired.
        pub group: GroupId,
    }

    /// Requests the first entries of a run, which is a range of consecutive log entries from one
    /// term.
    struct EntriesRequestV1 {
        /// The Raft group being repaired.
        pub group: GroupId,
        /// The range of entries to read.
        pub run: Run,
    }

    /// Requests one part of a snapshot file.
    struct SnapshotPartRequestV1 {
        /// The Raft group being repaired.
        pub group: GroupId,
        /// Offset of the part within the file, in bytes.
        pub offset: u64,
    }

    /// A response that contains either the payloads of log entries or one part of a snapshot file.
    struct PartsV1 {
        /// The payloads in log order, or the single file part.
        pub parts: Vec<Bytes>,
    }
}

encoded!(rkyv; Inventory);

rpcs! {
    LogRepair;
    200: InventoryRequestV1 => Option<Inventory>;
    201 on Bulk: EntriesRequestV1 => Option<PartsV1>, data_scope |request| Partition(request.group);
    202 on Bulk: SnapshotPartRequestV1 => Option<PartsV1>, data_scope |request| Partition(request.group);
}

impl InventoryRequestV1 {
    async fn handle(self, repair: Arc<LogRepair>, _: NodeId) -> Option<Inventory> {
        let group = self.group;
        let wal = &repair.replicas.wal;
        let inventory = match repair.loaded_salvage(group) {
            Some((replica, salvage)) => salvage.inventory(replica),
            None => repair
                .replicas
                .replica(group)
                .map(|replica_group| Inventory::from_log(replica_group.replica(), wal, group, replica_group.log()))?,
        };
        // Read the snapshot after the log. Entries are purged from the log only once a snapshot
        // covers them. With this order, a concurrent purge cannot leave a gap between the snapshot
        // and the start of the log.
        let snapshot = repair.snapshot_store(group).load().await.ok().flatten();
        Some(Inventory { snapshot: snapshot.as_ref().and_then(snapshot_log_id), ..inventory })
    }
}

impl EntriesRequestV1 {
    async fn handle(self, repair: Arc<LogRepair>, _: NodeId) -> Option<PartsV1> {
        let Self { group, run } = self;
        let range = run.first..run.first.saturating_add(ENTRIES_MAX);
        let parts = match repair.loaded_salvage(group) {
            Some((_, salvage)) => run_payloads(run, salvage.entries(run.first)),
            None => run_payloads(run, repair.replicas.wal.read(group, range).await.ok()?),
        };
        Some(PartsV1 { parts })
    }
}

impl SnapshotPartRequestV1 {
    async fn handle(self, repair: Arc<LogRepair>, _: NodeId) -> Option<PartsV1> {
        let offset = Some(self.offset).filter(|offset| *offset <= 2 * SNAPSHOT_BYTES_MAX as u64)?;
        Some(PartsV1 { parts: vec![repair.snapshot_store(self.group).read_part(offset).await.ok()?] })
    }
}

/// Returns the id of the last log entry that a snapshot covers.
fn snapshot_log_id(snapshot: &Snapshot) -> Option<LogIdV1> {
    snapshot.meta.last_log_id.map(LogIdV1::from)
}

fn not_responding_error(node: NodeId) -> io::Error {
    io::Error::other(format!("the replica on node {node} is not responding"))
}

impl LogRepair {
    fn loaded_salvage(&self, group: GroupId) -> Option<(ReplicaId, Arc<Salvage>)> {
        self.salvages.lock().get(&group).cloned()
    }

    /// Returns a group's snapshot store, for use outside its Raft core. Unlike the core's store, it
    /// does not wait for audit records to become durable.
    pub(crate) fn snapshot_store(&self, group: GroupId) -> SnapshotStore {
        let env = &self.env;
        let no_barrier: AuditFlushBarrier = Arc::new(|_| async { Ok(()) }.boxed());
        SnapshotStore::new(env.disk.clone(), env.clock.clone(), env.blocking_pool.clone(), group, no_barrier)
    }

    /// Makes one attempt to repair a replica listed in [`LogRepair::salvages`]. Returns the state of
    /// the repaired log.
    ///
    /// # Errors
    /// Fails if a voter does not respond, or if no replica has an intact copy of a required entry.
    /// The error describes what is missing.
    pub async fn try_repair(&self, group: GroupId) -> io::Result<RecoveredGroup> {
        let (nodes, inventories) = self.fetch_inventories(group).await?;
        let plan = plan(&inventories).map_err(io::Error::other)?;

        let mut repaired =
            RepairedLog { vote: plan.vote, committed: plan.committed, snapshot: None, entries: Vec::new() };
        if let Some((holder, log_id)) = plan.snapshot {
            repaired.snapshot = Some(self.fetch_snapshot(nodes[holder], group, log_id).await?);
        }
        for (holder, run) in &plan.runs {
            repaired.entries.extend(self.fetch_entries(nodes[*holder], group, *run).await?);
        }

        // Compare voters by replica id, not by node. A replica that replaced a lost one has a new
        // id and does not have the lost replica's state.
        let responders: BTreeSet<u64> = inventories.iter().map(|inventory| inventory.replica).collect();
        if let Some(voter) = repaired.voters()?.difference(&responders).next() {
            return Err(io::Error::other(format!(
                "cannot repair the replica: voting replica {} is not \
                responding",
                ReplicaId(*voter)
            )));
        }
        let recovered = repaired.install(group, &self.replicas.wal, &self.snapshot_store(group)).await?;

        // A holder is an index into `nodes`, and index 0 is this node.
        let fetched_runs = plan.runs.iter().filter(|(holder, _)| *holder > 0);
        let fetched_entries: u64 = fetched_runs.map(|(_, run)| run.last + 1 - run.first).sum();
        let fetched_snapshot = plan.snapshot.is_some_and(|(holder, _)| holder > 0);
        sometimes!(fetched_entries > 0, "a damaged log was repaired with entries from another replica");
        sometimes!(fetched_snapshot, "a damaged replica was repaired with a peer's snapshot");
        tracing::warn!(
            partition = %group,
            fetched_entries = fetched_entries,
            fetched_snapshot = fetched_snapshot,
            "replica repair completed"
        );
        Ok(recovered)
    }

    /// Asks the group's replicas for their inventories, which list their intact log entries and
    /// snapshots. Returns the nodes that responded and their inventories in matching order, with
    /// this node first.
    async fn fetch_inventories(&self, group: GroupId) -> io::Result<(Vec<NodeId>, Vec<Inventory>)> {
        let local_node = self.options.node;
        let request = InventoryRequestV1 { group };
        let mut nodes = self.topology.holders(group);
        nodes.retain(|node| *node != local_node);
        if nodes.is_empty() {
            return Err(io::Error::other("there is no other replica to recover the corrupt data from"));
        }
        nodes.insert(0, local_node);
        let responses = join_all(nodes.iter().map(|node| self.rpc.call_any(*node, &request, REQUEST_TIMEOUT))).await;
        let desired_nodes = self.topology.desired_nodes(group);
        let mut inventories = Vec::new();
        for (node, response) in nodes.into_iter().zip(responses) {
            match response.flatten() {
                Some(inventory) => inventories.push((node, inventory)),
                None if node == local_node || desired_nodes.contains(&node) => return Err(not_responding_error(node)),
                None => {}
            }
        }
        Ok(inventories.into_iter().unzip())
    }

    /// Fetches all entries of `run` from `node`, in as many requests as necessary.
    async fn fetch_entries(&self, node: NodeId, group: GroupId, mut run: Run) -> io::Result<Vec<WalEntry>> {
        let mut entries = Vec::new();
        while run.first <= run.last {
            let response = self.rpc.call_any(node, &EntriesRequestV1 { group, run }, REQUEST_TIMEOUT).await;
            let response = response
                .flatten()
                .filter(|response| !response.parts.is_empty())
                .ok_or_else(|| not_responding_error(node))?;
            for (payload, index) in response.parts.into_iter().zip(run.first..=run.last) {
                entries.push(WalEntry { term: run.term, index, payload });
                run.first = index + 1;
            }
        }
        Ok(entries)
    }

    /// Fetches a snapshot file from `node` part by part, until a part is empty. Fails unless the
    /// result is an intact snapshot that ends at `log_id`.
    async fn fetch_snapshot(&self, node: NodeId, group: GroupId, log_id: LogIdV1) -> io::Result<Snapshot> {
        let mut file = Vec::new();
        loop {
            let request = SnapshotPartRequestV1 { group, offset: file.len() as u64 };
            let response = self.rpc.call_any(node, &request, REQUEST_TIMEOUT).await;
            let part = response.flatten().and_then(|mut response| response.parts.pop());
            let part = part.ok_or_else(|| not_responding_error(node))?;
            if part.is_empty() {
                break;
            }
            file.extend_from_slice(&part);
        }
        let snapshot = snapshot::decode(&file).ok().filter(|snapshot| snapshot_log_id(snapshot) == Some(log_id));
        snapshot.ok_or_else(|| io::Error::other(format!("the snapshot on node {node} changed during the transfer")))
    }
}
