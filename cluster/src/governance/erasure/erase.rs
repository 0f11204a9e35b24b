//! Completes erasures by crypto-shredding, which makes the records of a data subject unreadable by
//! destroying the subject's key.
//!
//! Subject keys are derived from the nodes of a key tree. The tree nodes and stored keys are wrapped with
//! bucket keys, and those with the partition's key-encryption key (KEK). The partition's leader takes four
//! steps:
//!
//! 1. It changes the key tree so that the erased subjects' keys can no longer be derived
//!    (puncturing).
//! 2. It replaces the KEK with a new one.
//! 3. It wraps the bucket keys with the new KEK, and the erased subjects' buckets with new bucket keys.
//! 4. It waits until no replica stores the old KEK.
//!
//! The Raft log records which KEKs must be destroyed. This task may stop after any step, because
//! the next leader resumes from the replicated state. A new KEK is used only after a quorum of the
//! partition's nodes has stored it durably. Each node destroys an old KEK once its own replica has
//! applied the entry that retires the KEK and no key is wrapped with it any more. After a node has
//! reported the old KEKs as destroyed, it never accepts them again, even from a delayed message.
//! Decisions do not wait for this process, except that a partition cannot decide until it has its
//! first KEK.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use itertools::Itertools;

use nethical_audit::keys::kek_file::KeyEncryptionKey;
use nethical_audit::keys::subject::{derive_descendant, kek_id};
use nethical_env;
use nethical_ledger::command::HeaderV1;
use nethical_ledger::outcome::OutcomeV1;
use nethical_ledger::subject::{BucketKeyV1, ERASED_PER_LEAF, PunctureV1, RewrapV1, RotationV1, WrappedKeyV1};
use nethical_protocol::api::{ErasureState, ErasureView, PendingErasureStep};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, NodeId};
use nethical_protocol::tables::{Table, TableSpec};
use nethical_protocol::topology::removal::RemovedPartition;
use nethical_protocol::{probe, sometimes};

use crate::audit::BoxError;
use crate::audit::storage::text_index;
use crate::control::state::ErasureV1;
use crate::control::state::deleted_tenants::DeletedTenant;
use crate::decide::actor::encryption;
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::governance::agents::names;
use crate::governance::erasure::Erasure;
use crate::governance::erasure::messages::{
    ErasuresRequestV1, ErasuresResponseV1, GroupErasureV1, KekRequestV1, KekResponseV1,
};
use crate::runtime::tasks::ReconcileResult;

/// Polling interval for a partition that has no pending work.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Polling interval for a partition that is missing its key-encryption key or has unfinished
/// erasures.
const REQUEUE_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for a call to another node or for a proposal.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of secrets, and of existing bucket keys, that one command rewraps.
const REWRAPPED_MAX: usize = 256;

/// Status text for an erasure whose data is no longer readable, while old key-encryption keys still
/// exist.
const STEP_DESTROY_KEKS: &str = "key-encryption keys to be destroyed";
/// Status text for an erasure while the backup may still contain old key-encryption keys.
const STEP_REMOVE_BACKUP_KEKS: &str = "key-encryption keys to be removed from the backup";
/// Status text for an erasure while nodes still have replicas of a lost or deleted partition.
const STEP_DELETE_REPLICAS: &str = "the remaining replicas of the removed partition to be deleted";
/// Status text for an erasure while the backup may have the keys of a lost or deleted partition.
const STEP_DELETE_BACKUP: &str =
    "the removed partition to be deleted from the backup, which happens once its home has no tenants";
/// Maximum number of erasures in one response.
const VIEWS_MAX: usize = 1_000;

/// Keeps a replica supplied with its partition's key-encryption key, and completes erasures while
/// the replica is the leader. Runs until the replica is retired.
pub async fn run(erasure: Arc<Erasure>, replica: Arc<PartitionReplica>) {
    let group = replica.group.id();
    while !replica.has_retired() {
        let result = reconcile(&erasure, &replica).await;
        if let Err(problem) = &result {
            tracing::debug!(partition = %group, %problem, "failed to distribute, rotate or destroy a partition's \
                key-encryption keys; will retry");
        }
        let needs_first_kek = current_kek_id(&replica).is_none();
        let wait =
            if needs_first_kek || result == Ok(ReconcileResult::Requeue) { REQUEUE_INTERVAL } else { POLL_INTERVAL };
        erasure.env.clock.sleep(wait).await;
    }
}

/// Returns the id of the partition's current key-encryption key, according to this replica's
/// applied state.
fn current_kek_id(replica: &PartitionReplica) -> Option<u64> {
    replica.machine.lock().ledger.subjects().current_kek_id()
}

/// Takes the next step in the module documentation's list. A follower only fetches and destroys its
/// own copies of keys. Returns `Requeue` if more work may remain.
async fn reconcile(erasure: &Arc<Erasure>, replica: &Arc<PartitionReplica>) -> Result<ReconcileResult, Problem> {
    let fetch_result = fetch_missing_keys(erasure, replica).await?;
    destroy_retired_keks(erasure, replica).await?;

    let Some(leader_state) = replica.leader_state() else { return Ok(fetch_result) };
    while puncture(erasure, replica, &leader_state).await? {}
    let (needs_rotation, retired) = {
        let machine = replica.machine.lock();
        let subjects = machine.ledger.subjects();
        (subjects.needs_rotation(), subjects.retired_kek_ids().to_vec())
    };
    if needs_rotation {
        rotate_key(erasure, replica, &leader_state).await?;
        return Ok(ReconcileResult::Requeue);
    }

    while rewrap(erasure, replica, &leader_state).await? {}
    if !retired.is_empty() {
        // This node can confirm only once its own copies are gone.
        destroy_retired_keks(erasure, replica).await?;
        confirm_destruction(erasure, replica, &leader_state, retired).await?;
    } else {
        replica.nodes_with_retired_keks.lock().clear();
        return Ok(fetch_result);
    }
    Ok(ReconcileResult::Requeue)
}

/// Fetches the key-encryption keys that this node needs and lacks from other nodes, and stores them durably.
async fn fetch_missing_keys(erasure: &Erasure, replica: &PartitionReplica) -> Result<ReconcileResult, Problem> {
    let group = replica.group.id();
    let is_missing = |id: &u64| erasure.keys.kek_store.get(group, *id).is_none();
    if let Some(current_kek) = current_kek_id(replica).filter(is_missing) {
        if !fetch_key(erasure, group, current_kek).await? {
            return Err(Problem::new(Code::NotReady, "no reachable node has the partition's key-encryption key"));
        }
        return Ok(ReconcileResult::Requeue);
    }

    // A new leader must rewrap the secrets that are wrapped with a retired key, which it may have missed as a
    // follower. Only the leader fetches one. A follower's state can be so old that the key is already due to be
    // destroyed, and its destruction confirmed.
    let needed_keks = {
        let machine = replica.machine.lock();
        let subjects = machine.ledger.subjects();
        if subjects.may_complete_erasures() { Vec::new() } else { subjects.retired_kek_ids().to_vec() }
    };
    if replica.leader_state().is_some() {
        for retired_kek in needed_keks.into_iter().filter(is_missing) {
            // An earlier erasure may have destroyed one of these keys, and this node then refuses it. Nothing is
            // wrapped with that key any more. If a key is needed, rewrapping reports that it is missing.
            let fetched = fetch_key(erasure, group, retired_kek).await;
            sometimes!(fetched.is_err(), "a leader could not store a retired key-encryption key");
        }
    }
    Ok(ReconcileResult::Idle)
}

/// Fetches and stores one key-encryption key. Returns `false` if no reachable node has it.
async fn fetch_key(erasure: &Erasure, group: GroupId, id: u64) -> Result<bool, Problem> {
    for node in erasure.topology.other_replica_nodes(group) {
        let response = call(erasure, node, &KekRequestV1::Get { group: group.0, kek_id: id }).await;
        if let Some(KekResponseV1::Key { sequence, key }) = response
            && kek_id(&key) == id
        {
            sometimes!(true, "a replica fetched a key-encryption key that it lacked");
            let key = KeyEncryptionKey { group: group.0, sequence, key };
            erasure.keys.kek_store.put(key).await.map_err(key_store_error)?;
            nethical_env::fault_point(&*erasure.env.clock, "ring.fetched").await;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Destroys the old key-encryption keys that this replica's applied state lists.
async fn destroy_retired_keks(erasure: &Erasure, replica: &PartitionReplica) -> Result<(), Problem> {
    let group = replica.group.id();
    let (retired, may_complete_erasures) = {
        let machine = replica.machine.lock();
        let subjects = machine.ledger.subjects();
        (subjects.retired_kek_ids().to_vec(), subjects.may_complete_erasures())
    };
    // The old keys are needed until the remaining subjects' keys have been rewrapped, and this node
    // may be the one that has to rewrap them.
    if !may_complete_erasures {
        return Ok(());
    }
    if !text_index::is_purged(&erasure.storage, replica) {
        // The text search indexes may still contain erased text. Keep the old key until they are
        // purged. As long as this node has the key, the leader does not report the erasure as
        // complete.
        return Ok(());
    }
    if retired.iter().any(|id| erasure.keys.kek_store.get(group, *id).is_some()) {
        names::prune(&erasure.agents, replica);
    }
    if erasure.keys.kek_store.destroy(group, &retired).await.map_err(key_store_error)? {
        sometimes!(true, "a key-encryption key was destroyed");
        tracing::info!(partition = %group, "a key-encryption key was destroyed");
    }
    Ok(())
}

/// Takes one erased subject, and replaces the key tree node from which its key is derived so that
/// the key can no longer be computed. Returns `false` if nothing changed.
async fn puncture(erasure: &Erasure, replica: &PartitionReplica, leader_state: &LeaderState) -> Result<bool, Problem> {
    let group = replica.group.id();
    let (next_puncture, current_kek) = {
        let machine = replica.machine.lock();
        (machine.ledger.subjects().next_puncture(), machine.ledger.subjects().current_kek_id())
    };
    let (Some((subject, node_id, tree_node)), Some(current_kek)) = (next_puncture, current_kek) else {
        return Ok(false);
    };

    // Walk from the tree node down to the subject's key, and keep the sibling at each level. All other
    // keys below the node can be derived from those siblings.
    let mut secret =
        encryption::unwrap_secret(&erasure.keys, group, &tree_node.wrapped, tree_node.bucket_key.as_ref())?;
    let mut siblings = Vec::new();
    for bit in tree_node.path_bits() {
        siblings.push(encryption::wrap_secret(
            &erasure.keys,
            group,
            current_kek,
            &derive_descendant(secret, [!bit].into_iter()),
        )?);
        secret = derive_descendant(secret, [bit].into_iter());
    }
    let cell_secret = encryption::wrap_secret(&erasure.keys, group, current_kek, &random_secret(erasure))?;
    let puncture = PunctureV1 { subject, tree_node: node_id, siblings, cell_secret };
    let (entry, position) = replica.propose(leader_state, HeaderV1::Puncture(puncture), Vec::new(), TIMEOUT).await?;
    Ok(entry.results[position].outcome == OutcomeV1::KeysChanged)
}

/// Generates a new key-encryption key, stores it on a quorum of nodes, and proposes it as the
/// partition's current key.
async fn rotate_key(erasure: &Erasure, replica: &PartitionReplica, leader_state: &LeaderState) -> Result<(), Problem> {
    let group = replica.group.id();
    let sequence = current_kek_sequence(erasure, replica)? + 1;
    // Reuse the key from an earlier attempt that reached too few nodes. Otherwise a leader without
    // a quorum would keep generating new keys.
    let key = match erasure.keys.kek_store.find_by_sequence(group, sequence) {
        Some(existing) => existing.key,
        None => {
            let key = random_secret(erasure);
            erasure
                .keys
                .kek_store
                .put(KeyEncryptionKey { group: group.0, sequence, key })
                .await
                .map_err(key_store_error)?;
            key
        }
    };
    nethical_env::fault_point(&*erasure.env.clock, "ring.made").await;
    let own_node = erasure.options.node;
    let voters = erasure.replicas.voters(group);
    let desired_nodes = erasure.topology.desired_nodes(group);
    let request = KekRequestV1::Put { group: group.0, sequence, key };
    let others: Vec<NodeId> =
        desired_nodes.iter().chain(&voters).copied().unique().filter(|node| *node != own_node).collect();
    let responses = join_all(others.iter().map(|node| call(erasure, *node, &request))).await;
    let mut holders = vec![own_node];
    for (node, response) in others.into_iter().zip(responses) {
        if response == Some(KekResponseV1::Stored) {
            holders.push(node);
        }
    }

    // During a move, both the current and the future voters must be able to survive the loss of a node.
    let is_on_majority =
        |nodes: &[NodeId]| nodes.iter().filter(|node| holders.contains(node)).count() * 2 > nodes.len();
    if !is_on_majority(&voters) || !is_on_majority(&desired_nodes) {
        return Err(Problem::new(Code::NoQuorum, "cannot store the new key-encryption key on a quorum of nodes"));
    }
    nethical_env::fault_point(&*erasure.env.clock, "ring.held").await;
    let rotation = RotationV1 { kek_id: kek_id(&key), root: new_key_tree_root(erasure, replica, kek_id(&key))? };
    replica.propose(leader_state, HeaderV1::RotateKek(rotation), Vec::new(), TIMEOUT).await?;
    Ok(())
}

/// Generates the key tree root from which a new partition derives its subject keys, and wraps it
/// with the partition's first key-encryption key. Returns `None` if the partition already has a
/// key-encryption key.
fn new_key_tree_root(erasure: &Erasure, replica: &PartitionReplica, id: u64) -> Result<Option<WrappedKeyV1>, Problem> {
    if current_kek_id(replica).is_some() {
        return Ok(None);
    }
    encryption::wrap_secret(&erasure.keys, replica.group.id(), id, &random_secret(erasure)).map(Some)
}

fn random_secret(erasure: &Erasure) -> [u8; 32] {
    let mut secret = [0; 32];
    erasure.env.scope.fill_random(&mut secret);
    secret
}

/// Returns the sequence number of the current key-encryption key, or 0 if the partition has none
/// yet.
fn current_kek_sequence(erasure: &Erasure, replica: &PartitionReplica) -> Result<u64, Problem> {
    let Some(current_kek) = current_kek_id(replica) else { return Ok(0) };
    let kek = erasure.keys.kek_store.find(replica.group.id(), current_kek);
    kek.map(|kek| kek.sequence).ok_or_else(|| {
        Problem::new(
            Code::NotReady,
            "this node does not have the partition's current key-encryption \
            key",
        )
    })
}

/// Rewraps one batch of bucket keys with the current key-encryption key, and one batch of secrets with the
/// keys of their buckets. Returns `false` if nothing changed.
async fn rewrap(erasure: &Erasure, replica: &PartitionReplica, leader_state: &LeaderState) -> Result<bool, Problem> {
    let group = replica.group.id();
    let keys = &erasure.keys;
    let (current_kek, stale_bucket_keys, misplaced) = {
        let machine = replica.machine.lock();
        let subjects = machine.ledger.subjects();
        (subjects.current_kek_id(), subjects.stale_bucket_keys(), subjects.misplaced_secrets(REWRAPPED_MAX))
    };
    let Some(current_kek) = current_kek else { return Ok(false) };
    if stale_bucket_keys.is_empty() && misplaced.is_empty() {
        return Ok(false);
    }

    let mut command = RewrapV1::default();
    for (bucket, old) in stale_bucket_keys.into_iter().take(REWRAPPED_MAX) {
        let key = encryption::unwrap_secret(keys, group, &old.wrapped, None)?;
        let wrapped = encryption::wrap_secret(keys, group, current_kek, &key)?;
        command.bucket_keys.push((bucket, BucketKeyV1 { wrapped, ..old }));
    }

    let mut bucket_keys: BTreeMap<u16, [u8; 32]> = BTreeMap::new();
    for secret in misplaced {
        let bucket = secret.id.bucket();
        let bucket_key = match (bucket_keys.get(&bucket), secret.bucket_key) {
            (Some(key), _) => *key,
            (None, Some(stored)) => encryption::unwrap_secret(keys, group, &stored.wrapped, None)?,
            (None, None) => {
                let key = random_secret(erasure);
                let wrapped = encryption::wrap_secret(keys, group, current_kek, &key)?;
                command.bucket_keys.push((bucket, BucketKeyV1 { id: kek_id(&key), wrapped }));
                key
            }
        };
        bucket_keys.insert(bucket, bucket_key);
        let plaintext = encryption::unwrap_secret(keys, group, &secret.wrapped, secret.retired_bucket_key.as_ref())?;
        command.secrets.push((secret.id, secret.wrapped.nonce(), encryption::wrap_with(keys, &bucket_key, &plaintext)));
    }

    let (entry, position) = replica.propose(leader_state, HeaderV1::Rewrap(command), Vec::new(), TIMEOUT).await?;
    nethical_env::fault_point(&*erasure.env.clock, "ring.rewrapped").await;
    Ok(entry.results[position].outcome == OutcomeV1::KeysChanged)
}

/// Asks every node that may have the partition's keys whether it still stores an old key-encryption
/// key. Once the old keys are gone from all nodes and from the backup, this function records in the
/// log that the erasures are complete.
async fn confirm_destruction(
    erasure: &Erasure,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    retired: Vec<u64>,
) -> Result<(), Problem> {
    let group = replica.group.id();
    let own_node = erasure.options.node;
    let sequence_min = current_kek_sequence(erasure, replica)?;
    let holders = key_holders(erasure, group);
    let queried_nodes: Vec<u64> = holders.iter().map(|node| node.0).collect();
    let leader_has_backup = erasure.replicas.backup.is_configured();
    let request = KekRequestV1::ConfirmDestroyed {
        group: group.0,
        retired: retired.clone(),
        sequence_min,
        queried_nodes: queried_nodes.clone(),
        leader_has_backup,
    };
    let others: Vec<NodeId> = holders.into_iter().filter(|node| *node != own_node).collect();
    let responses = join_all(others.iter().map(|node| call(erasure, *node, &request))).await;
    let all_destroyed = Some(KekResponseV1::StillStored(Vec::new()));
    let mut awaiting: Vec<NodeId> = others
        .into_iter()
        .zip(responses)
        .filter(|(_, response)| *response != all_destroyed)
        .map(|(node, _)| node)
        .collect();
    let still_stored =
        erasure.keys.kek_store.promise_min_sequence(group, &retired, sequence_min).await.map_err(key_store_error)?;
    // This node must meet the same conditions that `respond` checks on the other nodes.
    let is_self_pending = !still_stored.is_empty()
        || !text_index::is_purged(&erasure.storage, replica)
        || !has_queried_all_holders(erasure, group, &queried_nodes);
    if is_self_pending {
        awaiting.push(own_node);
    }
    sometimes!(
        awaiting.iter().any(|node| !erasure.topology.desired_nodes(group).contains(node)),
        "an erasure waited for a former replica"
    );

    let is_gone_from_backup = erasure.replicas.backup.has_deleted_keks(group, &retired);
    let is_complete = (awaiting.is_empty() && is_gone_from_backup) || probe::planted("erasure-completes-early");
    *replica.nodes_with_retired_keks.lock() = awaiting;
    if !is_complete {
        sometimes!(true, "an erasure waited for a replica");
        erasure.env.clock.tick(POLL_INTERVAL).await;
        return Ok(());
    }
    nethical_env::fault_point(&*erasure.env.clock, "ring.destroyed").await;
    // One command completes only as many erasures as one audit record can list.
    loop {
        let command = HeaderV1::CompleteErasures(retired.clone());
        let (entry, position) = replica.propose(leader_state, command, Vec::new(), TIMEOUT).await?;
        if !matches!(&entry.results[position].outcome, OutcomeV1::Erased(keys) if keys.len() == ERASED_PER_LEAF) {
            return Ok(());
        }
    }
}

/// Returns `true` if the leader is querying every node that may have received one of the
/// partition's keys from this node. `queried_nodes` lists the queried nodes. A leader with an outdated
/// topology could miss a node that has just received a key.
fn has_queried_all_holders(erasure: &Erasure, group: GroupId, queried_nodes: &[u64]) -> bool {
    let is_queried = |node: &NodeId| queried_nodes.contains(&node.0);
    let is_complete = erasure.topology.is_current() && key_holders(erasure, group).iter().all(is_queried);
    sometimes!(!is_complete, "an erasure waited for the leader's topology");
    is_complete
}

/// Returns the nodes that may have keys of the partition. A forgotten node stays in the placement
/// until another node can replace it, but its disk has been destroyed.
fn key_holders(erasure: &Erasure, group: GroupId) -> Vec<NodeId> {
    let topology = erasure.topology.latest();
    let mut holders = erasure.topology.holders(group);
    holders.retain(|node| !topology.has_left(*node));
    holders
}

async fn call(erasure: &Erasure, node: NodeId, request: &KekRequestV1) -> Option<KekResponseV1> {
    erasure.rpc.call(node, request, TIMEOUT).await.ok()?
}

impl KekRequestV1 {
    /// Returns the partition whose keys the request is about.
    pub(crate) fn group(&self) -> GroupId {
        let (Self::Put { group, .. } | Self::Get { group, .. } | Self::ConfirmDestroyed { group, .. }) = self;
        GroupId(*group)
    }

    /// Handles a request about key-encryption keys. Requests from nodes without a replica of the
    /// partition are refused.
    pub(crate) async fn handle(self, erasure: Arc<Erasure>, from: NodeId) -> KekResponseV1 {
        let group = self.group();
        respond(&erasure, group, from, self).await.unwrap_or_else(|reason| KekResponseV1::Refused(reason.to_string()))
    }
}

/// Executes a request from node `from`. An error becomes [`KekResponseV1::Refused`].
async fn respond(
    erasure: &Erasure,
    group: GroupId,
    from: NodeId,
    request: KekRequestV1,
) -> Result<KekResponseV1, BoxError> {
    let keys = &erasure.keys.kek_store;
    let holders = erasure.topology.holders(group);
    if !holders.contains(&from) {
        return Err(format!("node {from} has no replica of partition {group}").into());
    }
    match request {
        KekRequestV1::Put { .. } if !holders.contains(&erasure.options.node) => {
            Err("cannot store the key-encryption key: its partition is not assigned to this node".into())
        }
        KekRequestV1::Put { sequence, key, .. } => {
            nethical_env::fault_point(&*erasure.env.clock, "ring.received").await;
            keys.put(KeyEncryptionKey { group: group.0, sequence, key }).await?;
            Ok(KekResponseV1::Stored)
        }
        KekRequestV1::Get { kek_id: id, .. } => {
            let KeyEncryptionKey { sequence, key, .. } = keys.find(group, id).ok_or(
                "the requested key-encryption key \
                is not on this node",
            )?;
            Ok(KekResponseV1::Key { sequence, key })
        }
        KekRequestV1::ConfirmDestroyed { retired, sequence_min, queried_nodes, leader_has_backup, .. } => {
            if erasure.replicas.backup.is_configured() && !leader_has_backup {
                return Err(
                    "the erasure cannot finish: the partition's leader has no backup configured, so it cannot remove \
                     old encryption keys from the backup; set the same backup.url on all nodes"
                        .into(),
                );
            }
            // Destroy the old keys now instead of waiting for the replica's next poll. A node
            // without a replica of the partition destroys nothing.
            if let Some(replica) = erasure.replicas.partition(group) {
                destroy_retired_keks(erasure, &replica).await.map_err(|problem| problem.detail)?;
            }
            if may_index_erased_text(erasure, group, &retired) {
                return Err(
                    "the erasure cannot finish yet: this node's text indexes may still contain text about the \
                    erased agent or person"
                        .into(),
                );
            }
            let still_stored = keys.promise_min_sequence(group, &retired, sequence_min).await?;
            if !has_queried_all_holders(erasure, group, &queried_nodes) {
                return Err(
                    "the erasure cannot finish yet: the leader may not have checked every node that stores the \
                    partition's old key-encryption keys"
                        .into(),
                );
            }
            Ok(KekResponseV1::StillStored(still_stored))
        }
    }
}

/// Returns `true` if this node's text search indexes for the partition may still contain erased
/// text. An index counts as clean only if the local replica has applied the erasure and has purged
/// the index.
fn may_index_erased_text(erasure: &Erasure, group: GroupId, retired: &[u64]) -> bool {
    let Some(replica) = erasure.replicas.partition(group) else { return erasure.reader.text_indexes.has_any(group) };
    let has_applied = {
        let machine = replica.machine.lock();
        let applied_retired = machine.ledger.subjects().retired_kek_ids();
        retired.iter().all(|id| applied_retired.contains(id))
    };
    !text_index::is_purged(&erasure.storage, &replica) || (!has_applied && erasure.reader.text_indexes.has_any(group))
}

impl ErasuresRequestV1 {
    /// Reports the erasure progress of each partition that this node leads.
    pub(crate) async fn handle(self, erasure: Arc<Erasure>, _: NodeId) -> ErasuresResponseV1 {
        let led = erasure.replicas.partitions().into_iter().filter(|replica| replica.leader_state().is_some());
        let report_of = |replica: Arc<PartitionReplica>| {
            let machine = replica.machine.lock();
            let state = machine.ledger.erasure_state();
            let retired = machine.ledger.subjects().retired_kek_ids().to_vec();
            let key_bytes = machine.ledger.subjects().bytes() as u64;
            drop(machine);
            GroupErasureV1 {
                group: replica.group.id().0,
                state,
                awaiting: replica.nodes_with_retired_keks.lock().iter().map(|node| node.0).collect(),
                in_backup: !retired.is_empty()
                    && !erasure.replicas.backup.has_deleted_keks(replica.group.id(), &retired),
                key_bytes,
            }
        };
        ErasuresResponseV1 { groups: led.map(report_of).collect() }
    }
}

/// Erasure progress in each of a tenant's partitions.
#[derive(Default)]
pub struct PartitionReports {
    /// The report of each open partition, or `None` if its leader did not respond.
    pub(super) open: BTreeMap<u32, Option<GroupErasureV1>>,
    /// The lost and deleted partitions. They apply no erasures, so all their copies must be deleted.
    removed: Vec<RemovedPartition>,
}

impl PartitionReports {
    /// Returns `true` if every open partition has applied the control revision.
    pub(crate) fn have_applied(&self, revision: ControlRevision) -> bool {
        self.open.values().all(|report| report.as_ref().is_some_and(|report| report.state.control_rev >= revision))
    }

    /// Checks that the partitions have room for another erasure. Each erasure permanently enlarges
    /// their snapshots, and a partition stops if its snapshot is too large.
    ///
    /// A partition that did not respond is assumed to have room, so that it does not delay erasure in
    /// the others.
    ///
    /// # Errors
    /// Returns `invalid-change` if a partition is full.
    pub(crate) fn check_capacity(&self) -> Result<(), Problem> {
        let table = Table::SubjectKeys;
        let is_full = |report: &&GroupErasureV1| report.key_bytes >= table.capacity() as u64;
        let Some(GroupErasureV1 { group, .. }) = self.open.values().flatten().find(is_full) else { return Ok(()) };
        let TableSpec { effect, .. } = table.spec();
        let detail =
            format!("partition {group}: the table `{}` is full, so {effect}; {}", table.as_str(), table.remedy());
        Err(Problem::new(Code::InvalidChange, detail))
    }
}

/// Queries the erasure progress of all partition leaders. Returns a function that maps a tenant's
/// name to the reports of that tenant's partitions.
pub async fn query_reports(erasure: &Erasure) -> impl Fn(&str) -> PartitionReports + use<> {
    let view = erasure.control_cache.view();
    // First update this node's topology from `view`. An older topology may lack a new partition
    // that already accepts actions, and that partition must report its progress too.
    view.topology().into_iter().for_each(|topology| erasure.topology.adopt_if_newer(topology));
    let responses = erasure.rpc.call_all(&ErasuresRequestV1 {}, TIMEOUT).await;
    let reports = responses.into_iter().filter_map(|(_, reports)| reports).flat_map(|reports| reports.groups);
    let reports: BTreeMap<u32, GroupErasureV1> = reports.map(|report| (report.group, report)).collect();
    let topology = erasure.topology.latest();
    move |tenant| {
        let partitions = view.partitions_with_records(&topology, tenant).into_iter();
        let open = partitions.map(|group| (group.0, reports.get(&group.0).cloned())).collect();
        PartitionReports { open, removed: view.removed_partitions_with_records(&topology, tenant) }
    }
}

/// Returns the cluster's latest erasures, newest first, or just the erasure with the id `only_id`.
/// Each includes the progress that the partition leaders report.
pub async fn erasure_views(erasure: Arc<Erasure>, only_id: Option<u64>) -> Vec<ErasureView> {
    let view = erasure.control_cache.view();
    let reports_of = query_reports(&erasure).await;
    let is_selected = |revision: ControlRevision| only_id.is_none_or(|only_id| revision.0 == only_id);

    let open = view.open_erasures().iter().rev().filter(|(revision, _)| is_selected(**revision)).take(VIEWS_MAX);
    let open = open.map(|(revision, request)| erasure_view(*revision, request, &reports_of(&request.tenant)));
    // A closed erasure is complete, so it needs no reports.
    let closed = view.closed_erasures(only_id, VIEWS_MAX);
    let closed =
        closed.iter().map(|(revision, request)| erasure_view(*revision, request, &PartitionReports::default()));
    let deletions = view.deleted_tenants().all().filter(|deletion| is_selected(deletion.revision));
    let deletions = deletions.map(|deletion| tenant_deletion_view(deletion, &reports_of(&deletion.event.tenant)));

    let mut views: Vec<ErasureView> = open.chain(closed).chain(deletions).collect();
    views.sort_by_key(|view| std::cmp::Reverse(view.id));
    views.truncate(VIEWS_MAX);
    views
}

/// Returns the progress of a tenant's deletion. The tenant's records are unreadable once every
/// partition has applied the deletion.
fn tenant_deletion_view(deletion: &DeletedTenant, reports: &PartitionReports) -> ErasureView {
    let DeletedTenant { revision, event, erased_revision } = deletion;
    let mut awaiting = pending_steps(*revision, reports);
    let state = if awaiting.iter().any(may_be_readable) {
        ErasureState::Pending
    } else {
        match erased_revision {
            Some(erased_revision) => awaiting = pending_steps(*erased_revision, reports),
            None => {
                let step = "the key of the tenant's pseudonyms to be removed".to_owned();
                awaiting.push(PendingErasureStep { group: GroupId::CONTROL.0, step, nodes: Vec::new() });
            }
        }
        if awaiting.is_empty() { ErasureState::Erased } else { ErasureState::Erasing }
    };
    ErasureView {
        id: revision.0,
        tenant: event.tenant.clone(),
        kind: "tenant".to_owned(),
        subject: event.id.to_string(),
        reason: event.reason.clone(),
        at_ns: event.at_ns,
        state,
        awaiting,
        ..ErasureView::default()
    }
}

/// Returns the progress of an agent's or a person's erasure. It is `pending` while the data may
/// still be readable, and `erasing` while only old keys or copies remain to be destroyed.
fn erasure_view(revision: ControlRevision, erasure: &ErasureV1, reports: &PartitionReports) -> ErasureView {
    let awaiting = pending_steps(revision, reports);
    let state = if awaiting.is_empty() {
        ErasureState::Erased
    } else if awaiting.iter().any(may_be_readable) {
        ErasureState::Pending
    } else {
        ErasureState::Erasing
    };
    ErasureView {
        id: revision.0,
        tenant: erasure.tenant.clone(),
        kind: if erasure.is_person { "person" } else { "agent" }.to_owned(),
        subject: erasure.subject.to_string(),
        reason: erasure.reason.clone(),
        at_ns: erasure.at_ns,
        state,
        awaiting,
        ..ErasureView::default()
    }
}

/// Returns the pending step of an erasure for each partition that has not completed it.
pub(super) fn pending_steps(revision: ControlRevision, reports: &PartitionReports) -> Vec<PendingErasureStep> {
    let step_of = |(group, report): (&u32, &Option<GroupErasureV1>)| {
        let step = match report {
            None => "a progress report from the leader",
            Some(report) if report.state.is_complete(revision) => return None,
            Some(report) if report.state.control_rev < revision => "the erasure to be applied",
            Some(report) if report.in_backup => STEP_REMOVE_BACKUP_KEKS,
            Some(_) => STEP_DESTROY_KEKS,
        };
        let nodes = report.as_ref().map(|report| report.awaiting.clone()).unwrap_or_default();
        Some(PendingErasureStep { group: *group, step: step.to_owned(), nodes })
    };
    reports.open.iter().filter_map(step_of).chain(reports.removed.iter().filter_map(remaining_copy_step)).collect()
}

/// Describes a copy of a lost or deleted partition that could still decrypt erased records.
fn remaining_copy_step(removed: &RemovedPartition) -> Option<PendingErasureStep> {
    let step = if removed.storing_nodes.is_empty() { STEP_DELETE_BACKUP } else { STEP_DELETE_REPLICAS };
    let nodes = removed.storing_nodes.iter().map(|node| node.0).collect();
    removed.has_copies().then(|| PendingErasureStep { group: removed.group.0, step: step.to_owned(), nodes })
}

/// Returns `true` if the partition may not have applied the erasure yet, in which case the data may
/// still be readable.
fn may_be_readable(pending: &PendingErasureStep) -> bool {
    ![STEP_DESTROY_KEKS, STEP_REMOVE_BACKUP_KEKS, STEP_DELETE_REPLICAS, STEP_DELETE_BACKUP]
        .contains(&pending.step.as_str())
}

fn key_store_error(error: std::io::Error) -> Problem {
    Problem::new(Code::Internal, format!("cannot update the key-encryption key store: {error}"))
}

#[cfg(test)]
mod tests {
    use nethical_ledger::subject;

    use super::*;

    #[test]
    fn an_erasure_is_complete_without_a_lost_partition_only_once_it_has_no_copies() {
        let state = |holders: &[NodeId], in_backup| {
            let home = "eu".to_owned();
            let lost =
                RemovedPartition { group: GroupId(3), home, is_lost: true, storing_nodes: holders.to_vec(), in_backup };
            let (tenant, subject, unrelated_holds, reason, at_ns) = Default::default();
            let sequence = ErasureV1 { tenant, subject, is_person: false, unrelated_holds, reason, at_ns };
            erasure_view(
                ControlRevision(7),
                &sequence,
                &PartitionReports { open: BTreeMap::new(), removed: vec![lost] },
            )
            .state
        };
        assert_eq!(state(&[NodeId(1)], false), ErasureState::Erasing);
        assert_eq!(state(&[], true), ErasureState::Erasing);
        assert_eq!(state(&[], false), ErasureState::Erased);
    }

    /// Returns the reports of a home whose only partition, number 3, has applied revision 7.
    fn reports_with(key_bytes: usize) -> PartitionReports {
        let revision = ControlRevision(7);
        let report = GroupErasureV1 {
            group: 3,
            state: subject::ErasureState { control_rev: revision, erased_rev: revision, completed_rev: revision },
            awaiting: Vec::new(),
            in_backup: false,
            key_bytes: key_bytes as u64,
        };
        PartitionReports { open: [(3, Some(report))].into(), removed: Vec::new() }
    }

    #[test]
    fn only_a_full_partition_refuses_individual_erasures() {
        assert!(reports_with(Table::SubjectKeys.capacity() - 1).check_capacity().is_ok());
        let result = reports_with(Table::SubjectKeys.capacity()).check_capacity();
        assert!(result.is_err_and(|problem| problem.detail.contains("partition 3")));
    }
}
