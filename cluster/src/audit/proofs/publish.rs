//! Publishes a group's log from every node: checkpoint, tiles and entry bundles
//! (c2sp.org/tlog-tiles).
//!
//! A published checkpoint covers only leaves that this replica holds durably. It includes a
//! signature of every other replica that confirmed the same in time. This module only reads and
//! delays no other work. Data that is not available in time is left out or refused.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::proof::Proof;
use nethical_audit::publish::Resource;
use nethical_audit_store::AuditStore;
use nethical_env::timeout;
use nethical_protocol::always;
use nethical_protocol::api::{ClusterProofView, ReceiptView};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};

use crate::audit::proofs::checkpoint::{announced, broken, shown};
use crate::audit::proofs::messages::{PublishedRequestV1, PublishedResponseV1};
use crate::audit::proofs::{Proofs, cover};
use crate::audit::reader::entry::internal;
use crate::audit::signing;
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::control_leader;

/// Maximum wait of a proof or checkpoint for the segment writer.
const SEAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for another node to return a resource.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for the control group's leader to return a checkpoint with witness signatures. After
/// it, one without is shown.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// Published resource of a group's log, from this node or another replica.
///
/// # Errors
/// `not-found` if there is no such log or if it is not that long. `no-quorum` if no replica
/// answered.
pub async fn published(proofs: Arc<Proofs>, group: GroupId, resource: Resource) -> Result<Bytes, Problem> {
    let ask = PublishedRequestV1::Resource { group: group.0, path: resource.path() };
    if group == GroupId::CONTROL
        && resource == Resource::Checkpoint
        && let Some(note) = witnessed(&proofs, &ask).await
    {
        return Ok(note);
    }
    match anywhere(&proofs, group, ask).await? {
        PublishedResponseV1::Found(bytes) => Ok(Bytes::from(bytes)),
        PublishedResponseV1::Problem(problem) => Err(problem),
        _ => Err(Problem::new(Code::NotFound, format!("the log of partition {group} has no {}", resource.path()))),
    }
}

/// Checkpoint of everything that a replica of a partition has applied, on this node or another one.
///
/// # Errors
/// Fails like [`published`].
pub async fn newest(proofs: Arc<Proofs>, group: GroupId) -> Result<String, Problem> {
    match anywhere(&proofs, group, PublishedRequestV1::Newest { group: group.0 }).await? {
        PublishedResponseV1::Found(note) => Ok(String::from_utf8_lossy(&note).into_owned()),
        PublishedResponseV1::Problem(problem) => Err(problem),
        _ if group.is_partition() => Err(Problem::new(Code::NotReady, format!("partition {group} is starting"))),
        _ => Err(Problem::new(Code::NotFound, format!("there is no partition {group}"))),
    }
}

/// Checkpoint of the cluster log from the control group's leader, which has the witness signatures.
/// `None` if there are no witnesses, if this node is the leader, or if the leader does not answer.
/// Any replica has a checkpoint without them.
async fn witnessed(proofs: &Proofs, ask: &PublishedRequestV1) -> Option<Bytes> {
    let leader = control_leader(&proofs.replicas).filter(|leader| *leader != proofs.options.node)?;
    if proofs.options.witnesses.is_empty() {
        return None;
    }
    match proofs.rpc.call(leader, ask, LEADER_TIMEOUT).await {
        Ok(Some(PublishedResponseV1::Found(bytes))) => Some(Bytes::from(bytes)),
        _ => None,
    }
}

/// Proof that a decision is in a published checkpoint, with the signatures of all replicas that
/// hold it. If the cluster log already covers the decision, uses the checkpoint recorded there and
/// adds a proof of that entry.
///
/// # Errors
/// Fails like [`published`].
pub async fn receipt(proofs: Arc<Proofs>, id: DecisionId) -> Result<ReceiptView, Problem> {
    if !id.log.group.is_partition() {
        return Err(Problem::new(Code::NotFound, format!("there is no decision {id}")));
    }
    let cover = cover::cover(&proofs, id).await;
    let against = cover.as_ref().map(|cover| cover.note.clone());
    match anywhere(&proofs, id.log.group, PublishedRequestV1::Receipt { id, against }).await? {
        PublishedResponseV1::Receipt { leaf, proof } => {
            let cluster = cover.map(|cover| ClusterProofView { leaf: cover.leaf, proof: cover.proof });
            Ok(ReceiptView { decision_id: id, leaf: STANDARD.encode(leaf), receipt: proof, cluster })
        }
        PublishedResponseV1::Problem(problem) => Err(problem),
        _ => Err(Problem::new(Code::NotFound, format!("there is no decision {id}"))),
    }
}

/// Asks this node, then the other replicas, until one has the data. Replicas answer only from their
/// own data, so no two ask each other in a loop.
async fn anywhere(
    proofs: &Arc<Proofs>,
    group: GroupId,
    ask: PublishedRequestV1,
) -> Result<PublishedResponseV1, Problem> {
    if !proofs.topology.has_audit(group) {
        return Err(Problem::new(Code::NotFound, format!("there is no log of partition {group}")));
    }
    let mut last = here(proofs, &ask).await;
    let is_had =
        |found: &PublishedResponseV1| !matches!(found, PublishedResponseV1::Absent | PublishedResponseV1::Problem(_));
    let own = proofs.options.node;
    for node in proofs.topology.holders(group).into_iter().filter(|node| *node != own) {
        if is_had(&last) {
            break;
        }
        match proofs.rpc.call(node, &ask, ASK_TIMEOUT).await {
            Ok(Some(found)) if is_had(&found) => return Ok(found),
            Err(error) if last == PublishedResponseV1::Absent => {
                last =
                    PublishedResponseV1::Problem(Problem::new(Code::NoQuorum, error.to_string()).retry_after_ms(500));
            }
            _ => {}
        }
    }
    Ok(last)
}

impl PublishedRequestV1 {
    pub(crate) async fn handle(self, proofs: Arc<Proofs>, _: NodeId) -> PublishedResponseV1 {
        here(&proofs, &self).await
    }
}

async fn here(proofs: &Arc<Proofs>, ask: &PublishedRequestV1) -> PublishedResponseV1 {
    let found = match ask {
        PublishedRequestV1::Resource { group, path } => {
            match (proofs.replicas.audit(GroupId(*group)), Resource::parse(path)) {
                (Some(store), Some(resource)) => resource_here(proofs, &store, resource).await,
                _ => Ok(PublishedResponseV1::Absent),
            }
        }
        PublishedRequestV1::Newest { group } => {
            let has_started = !proofs.replicas.starting.lock().contains_key(&GroupId(*group));
            match proofs.replicas.partition(GroupId(*group)).filter(|_| has_started) {
                Some(replica) => {
                    signed_checkpoint(proofs, &replica).await.map(|note| PublishedResponseV1::Found(note.into()))
                }
                None => Ok(PublishedResponseV1::Absent),
            }
        }
        PublishedRequestV1::Receipt { id, against } => match proofs.replicas.partition(id.log.group) {
            Some(replica) => receipt_here(proofs, &replica.store, *id, against.as_deref()).await,
            None => Ok(PublishedResponseV1::Absent),
        },
    };
    found.unwrap_or_else(PublishedResponseV1::Problem)
}

async fn resource_here(
    proofs: &Arc<Proofs>,
    store: &Arc<AuditStore>,
    resource: Resource,
) -> Result<PublishedResponseV1, Problem> {
    if resource == Resource::Checkpoint && store.trail.end() == 0 {
        return Ok(PublishedResponseV1::Absent);
    }
    if resource == Resource::Checkpoint {
        let announced = shown(proofs, store, 0).await?;
        return Ok(PublishedResponseV1::Found(announced.note.into_bytes()));
    }
    let found = store.resource(resource).await.map_err(broken)?;
    Ok(found.map_or(PublishedResponseV1::Absent, PublishedResponseV1::Found))
}

async fn receipt_here(
    proofs: &Arc<Proofs>,
    store: &Arc<AuditStore>,
    id: DecisionId,
    against: Option<&str>,
) -> Result<PublishedResponseV1, Problem> {
    if store.log() != id.log || store.trail.end() <= id.leaf_index {
        return Ok(PublishedResponseV1::Absent);
    }
    let (size, note) = match against {
        Some(note) => match fitting(proofs, store, note).await? {
            Some(size) => (size, note.to_owned()),
            None => return Ok(PublishedResponseV1::Absent),
        },
        None => announced(proofs, store, id.leaf_index + 1).await.map(|announced| (announced.size, announced.note))?,
    };
    let leaf = store.read(id.leaf_index, 1).await.map_err(broken)?.into_iter().next();
    let hashes = store.prove_at(id.leaf_index, size).await.map_err(broken)?;
    let (Some((leaf, _)), Some(hashes)) = (leaf, hashes) else { return Ok(PublishedResponseV1::Absent) };
    let proof = Proof { extra: None, index: id.leaf_index, hashes, checkpoint: note }.encode();
    Ok(PublishedResponseV1::Receipt { leaf, proof })
}

/// Size of a checkpoint recorded in the cluster log, after comparing it with this copy of the log.
/// `None` if this copy is not that long.
async fn fitting(proofs: &Proofs, store: &AuditStore, note: &str) -> Result<Option<u64>, Problem> {
    let claimed = Checkpoint::parse_unverified(note).ok();
    let claimed = claimed.filter(|claimed| claimed.origin == store.log().origin(&proofs.options.cluster));
    let malformed = || Problem::new(Code::Internal, "the cluster log's checkpoint is of another log");
    let Checkpoint { size, root, .. } = claimed.ok_or_else(malformed)?;
    let Some(own) = store.root_at(size).await.map_err(broken)? else { return Ok(None) };
    always!(own == root, "cluster-log-holds-this-tree", "{} at {size} leaves", store.log().group);
    if own != root {
        tracing::error!(partition = %store.log().group, size, "the cluster log holds another root of this log");
        return Err(Problem::new(Code::Internal, format!("the cluster log holds another root of {size} leaves")));
    }
    Ok(Some(size))
}

/// Waits until segments contain this many leaves. Gives up after a time limit, because the segment
/// writer may have stopped.
async fn sealed(proofs: &Proofs, replica: &PartitionReplica, leaves: u64) -> Result<(), Problem> {
    let late = || Problem::new(Code::Overloaded, "the audit segment writer is behind").retry_after_ms(1_000);
    let barrier = timeout(&*proofs.world.clock, SEAL_TIMEOUT, replica.store.barrier(leaves)).await;
    barrier.ok_or_else(late)?.map_err(internal)
}

/// Signed checkpoint over everything that this replica has applied. Waits until it is in segments.
async fn signed_checkpoint(proofs: &Proofs, replica: &PartitionReplica) -> Result<String, Problem> {
    let applied = replica.machine.lock().tree().0;
    sealed(proofs, replica, applied).await?;
    let (size, root) = replica.store.stored();
    let signers = signing::signers(&proofs.signer, &replica.store)?;
    signing::sign_with(&proofs.signer, &replica.store, &signers, size, root)
        .ok_or_else(|| Problem::new(Code::NotReady, "this node has no signing key"))
}
