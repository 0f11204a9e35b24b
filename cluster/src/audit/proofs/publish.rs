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
use nethical_audit::publish::Resource;
use nethical_audit_store::AuditStore;
use nethical_env::timeout;
use nethical_protocol::always;
use nethical_protocol::api::{ClusterProofView, ReceiptView};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};

use crate::audit::proofs::checkpoint::{announced, at_least, late, prove};
use crate::audit::proofs::messages::{PublishedRequestV1, PublishedResponseV1};
use crate::audit::proofs::{Proofs, cover};
use crate::audit::reader::entry::{check_era, internal};
use crate::audit::reader::unreadable;
use crate::audit::signing;
use crate::replicas::leaders::control_leader;
use crate::runtime::problem::not_found;

/// Maximum wait of a proof or checkpoint for the segment writer.
const SEAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for another node to return a resource.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for the control group's leader to return a checkpoint with witness signatures. After
/// it, one without is shown.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// Published resource of a group's log, from this node or another replica.
///
/// # Errors
/// `not-found` if there is no such log or if it is not that long. `no-quorum` if no replica
/// answered.
pub async fn published(proofs: Arc<Proofs>, group: GroupId, resource: Resource) -> Result<Bytes, Problem> {
    let request = PublishedRequestV1::Resource { group: group.0, path: resource.path() };
    if group == GroupId::CONTROL
        && resource == Resource::Checkpoint
        && let Some(note) = witnessed(&proofs, &request).await
    {
        return Ok(note);
    }
    match from_any_replica(&proofs, group, request).await? {
        PublishedResponseV1::Found(bytes) => Ok(Bytes::from(bytes)),
        _ => Err(Problem::new(Code::NotFound, format!("the log of partition {group} has no {}", resource.path()))),
    }
}

/// Checkpoint of everything that a replica of a partition has applied, on this node or another one.
///
/// # Errors
/// Fails like [`published`].
pub async fn newest(proofs: Arc<Proofs>, group: GroupId) -> Result<String, Problem> {
    match from_any_replica(&proofs, group, PublishedRequestV1::Newest { group: group.0 }).await? {
        PublishedResponseV1::Found(note) => Ok(String::from_utf8_lossy(&note).into_owned()),
        _ if group.is_partition() => Err(Problem::new(Code::NotReady, format!("partition {group} is starting"))),
        _ => Err(not_found("partition", group)),
    }
}

/// Checkpoint of the cluster log from the control group's leader, which has the witness signatures.
/// `None` if there are no witnesses, if this node is the leader, or if the leader does not answer.
/// Any replica has a checkpoint without them.
async fn witnessed(proofs: &Proofs, request: &PublishedRequestV1) -> Option<Bytes> {
    let leader = control_leader(&proofs.replicas).filter(|leader| *leader != proofs.options.node)?;
    if proofs.options.witnesses.is_empty() {
        return None;
    }
    match proofs.rpc.call(leader, request, LEADER_TIMEOUT).await {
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
        return Err(not_found("decision", id));
    }
    check_era(&proofs.topology.now(), id)?;
    let cover = cover::cover(&proofs, id).await;
    let against = cover.as_ref().map(|cover| cover.note.clone());
    match from_any_replica(&proofs, id.log.group, PublishedRequestV1::Receipt { id, against }).await? {
        PublishedResponseV1::Receipt { leaf, proof } => {
            let cluster = cover.map(|cover| ClusterProofView { leaf: cover.leaf, proof: cover.proof });
            Ok(ReceiptView { decision_id: id, leaf: STANDARD.encode(leaf), receipt: proof, cluster })
        }
        _ => Err(not_found("decision", id)),
    }
}

/// Asks this node, then the other replicas, until one has the data. Replicas answer only from their
/// own data, so no two ask each other in a loop.
async fn from_any_replica(
    proofs: &Arc<Proofs>,
    group: GroupId,
    request: PublishedRequestV1,
) -> Result<PublishedResponseV1, Problem> {
    if !proofs.topology.has_audit(group) {
        return Err(not_found("log of partition", group));
    }
    request.partition().map_or(Ok(()), |group| proofs.replicas.residency().check_partition(group))?;
    let mut last = here(proofs, &request).await;
    let is_had =
        |found: &PublishedResponseV1| !matches!(found, PublishedResponseV1::Absent | PublishedResponseV1::Problem(_));
    for node in proofs.topology.other_replica_nodes(group) {
        if is_had(&last) {
            break;
        }
        match proofs.rpc.call(node, &request, RPC_TIMEOUT).await {
            Ok(Some(found)) if is_had(&found) => return Ok(found),
            Err(error) if last == PublishedResponseV1::Absent => {
                last =
                    PublishedResponseV1::Problem(Problem::new(Code::NoQuorum, error.to_string()).retry_after_ms(500));
            }
            _ => {}
        }
    }
    match last {
        PublishedResponseV1::Problem(problem) => Err(problem),
        found => Ok(found),
    }
}

impl PublishedRequestV1 {
    /// The group whose leaves it asks for. `None` for checkpoints and hashes.
    pub(crate) fn partition(&self) -> Option<GroupId> {
        match self {
            Self::Resource { group, path } => match Resource::parse(path)? {
                Resource::Checkpoint | Resource::Tile { .. } => None,
                Resource::Entries { .. } => Some(GroupId(*group)),
            },
            Self::Receipt { id, .. } => Some(id.log.group),
            Self::Newest { .. } => None,
        }
    }

    pub(crate) async fn handle(self, proofs: Arc<Proofs>, _: NodeId) -> PublishedResponseV1 {
        here(&proofs, &self).await
    }
}

async fn here(proofs: &Arc<Proofs>, request: &PublishedRequestV1) -> PublishedResponseV1 {
    let found = match request {
        PublishedRequestV1::Resource { group, path } => local_resource(proofs, GroupId(*group), path).await,
        PublishedRequestV1::Newest { group } => local_newest(proofs, GroupId(*group)).await,
        PublishedRequestV1::Receipt { id, against } => local_receipt(proofs, *id, against.as_deref()).await,
    };
    found.unwrap_or_else(PublishedResponseV1::Problem)
}

async fn local_resource(proofs: &Arc<Proofs>, group: GroupId, path: &str) -> Result<PublishedResponseV1, Problem> {
    let found = match proofs.replicas.audit(group).zip(Resource::parse(path)) {
        Some((store, Resource::Checkpoint)) if store.trail.end() > 0 => {
            Some(at_least(proofs, &store, 0).await?.note.into_bytes())
        }
        Some((_, Resource::Checkpoint)) | None => None,
        Some((store, resource)) => store.resource(resource).await.map_err(|error| unreadable(group, &error))?,
    };
    Ok(found.map_or(PublishedResponseV1::Absent, PublishedResponseV1::Found))
}

async fn local_receipt(
    proofs: &Arc<Proofs>,
    id: DecisionId,
    against: Option<&str>,
) -> Result<PublishedResponseV1, Problem> {
    let store = proofs.replicas.partition(id.log.group).map(|replica| replica.store.clone());
    let Some(store) = store.filter(|store| id.leaf_index < store.trail.end()) else {
        return Ok(PublishedResponseV1::Absent);
    };
    let (size, note) = match against {
        Some(note) => match verified_size(proofs, &store, note).await? {
            Some(size) => (size, note.to_owned()),
            None => return Ok(PublishedResponseV1::Absent),
        },
        None => announced(proofs, &store, id.leaf_index + 1).await.map(|announced| (announced.size, announced.note))?,
    };
    let found = prove(&store, id.leaf_index, size, note).await.map_err(|error| unreadable(id.log.group, &error))?;
    Ok(found.map_or(PublishedResponseV1::Absent, |(leaf, proof)| PublishedResponseV1::Receipt { leaf, proof }))
}

/// Size of a checkpoint recorded in the cluster log, after comparing it with this copy of the log.
/// `None` if this copy is not that long.
async fn verified_size(proofs: &Proofs, store: &AuditStore, note: &str) -> Result<Option<u64>, Problem> {
    let claimed = Checkpoint::parse_unverified(note).ok();
    let claimed = claimed.filter(|claimed| claimed.origin == store.log().origin(&proofs.options.cluster));
    let malformed = || Problem::new(Code::Internal, "the cluster log's checkpoint is of another log");
    let Checkpoint { size, root, .. } = claimed.ok_or_else(malformed)?;
    let Some(own) = store.root_at(size).await.map_err(|error| unreadable(store.log().group, &error))? else {
        return Ok(None);
    };
    always!(own == root, "cluster-log-holds-this-tree", "{} at {size} leaves", store.log().group);
    if own != root {
        tracing::error!(partition = %store.log().group, size, "the cluster log holds another root of this log");
        return Err(Problem::new(Code::Internal, format!("the cluster log holds another root of {size} leaves")));
    }
    Ok(Some(size))
}

/// Signed checkpoint over everything that this replica has applied. Waits until it is in segments.
async fn local_newest(proofs: &Proofs, group: GroupId) -> Result<PublishedResponseV1, Problem> {
    let has_started = !proofs.replicas.starting.lock().contains_key(&group);
    let Some(replica) = proofs.replicas.partition(group).filter(|_| has_started) else {
        return Ok(PublishedResponseV1::Absent);
    };
    let applied = replica.machine.lock().tree().0;
    // The segment writer may have stopped.
    let sealed = timeout(&*proofs.env.clock, SEAL_TIMEOUT, replica.store.barrier(applied)).await;
    sealed.ok_or_else(late)?.map_err(internal)?;
    let (size, root) = replica.store.stored();
    let signers = signing::signers(&proofs.signer, &replica.store)?;
    let note = signing::sign_with(&proofs.signer, &replica.store, &signers, size, root)?;
    Ok(PublishedResponseV1::Found(note.into()))
}
