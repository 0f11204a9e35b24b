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
use nethical_protocol::always;
use nethical_protocol::api::{ClusterProofView, ReceiptView};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};
use nethical_trail::AuditStore;
use nethical_world::Lane;

use crate::groups::ask::Question;
use crate::groups::{Core, control_leader};
use crate::message::{AskPublishedV1, PublishedV1};
use crate::records::checkpoint::{announced, broken, shown};
use crate::records::cover;
use crate::records::entry;

/// Time limit for another node to return a resource.
const ASK_PATIENCE: Duration = Duration::from_secs(5);
/// Time limit for the control group's leader to return a checkpoint with witness signatures. After
/// it, one without is shown.
const LEADER_PATIENCE: Duration = Duration::from_secs(2);

/// Published resource of a group's log, from this node or another replica.
///
/// # Errors
/// `not-found` if there is no such log or if it is not that long. `no-quorum` if no replica
/// answered.
pub async fn published(core: Arc<Core>, group: GroupId, resource: Resource) -> Result<Bytes, Problem> {
    let ask = AskPublishedV1::Resource { group: group.0, path: resource.path() };
    if group == GroupId::CONTROL
        && resource == Resource::Checkpoint
        && let Some(note) = witnessed(&core, &ask).await
    {
        return Ok(note);
    }
    match anywhere(&core, group, ask).await? {
        PublishedV1::Found(bytes) => Ok(Bytes::from(bytes)),
        PublishedV1::Problem(problem) => Err(problem),
        _ => Err(Problem::new(Code::NotFound, format!("the log of group {group} has no {}", resource.path()))),
    }
}

/// Checkpoint of everything that a replica of a partition has applied, on this node or another one.
///
/// # Errors
/// Fails like [`published`].
pub async fn newest(core: Arc<Core>, group: GroupId) -> Result<String, Problem> {
    match anywhere(&core, group, AskPublishedV1::Newest { group: group.0 }).await? {
        PublishedV1::Found(note) => Ok(String::from_utf8_lossy(&note).into_owned()),
        PublishedV1::Problem(problem) => Err(problem),
        _ if group.is_partition() => Err(Problem::new(Code::NotReady, format!("group {group} is starting"))),
        _ => Err(Problem::new(Code::NotFound, format!("group {group} is no partition"))),
    }
}

/// Checkpoint of the cluster log from the control group's leader, which has the witness signatures.
/// `None` if there are no witnesses, if this node is the leader, or if the leader does not answer.
/// Any replica has a checkpoint without them.
async fn witnessed(core: &Core, ask: &AskPublishedV1) -> Option<Bytes> {
    let leader = control_leader(core).filter(|leader| *leader != core.shared.options.node)?;
    if core.shared.options.witnesses.is_empty() {
        return None;
    }
    match core.call(leader, ask, LEADER_PATIENCE).await {
        Ok(Some(PublishedV1::Found(bytes))) => Some(Bytes::from(bytes)),
        _ => None,
    }
}

/// Proof that a decision is in a published checkpoint, with the signatures of all replicas that
/// hold it. If the cluster log already covers the decision, uses the checkpoint recorded there and
/// adds a proof of that entry.
///
/// # Errors
/// Fails like [`published`].
pub async fn receipt(core: Arc<Core>, id: DecisionId) -> Result<ReceiptView, Problem> {
    if !id.log.group.is_partition() {
        return Err(Problem::new(Code::NotFound, format!("there is no decision {id}")));
    }
    let cover = cover::cover(&core, id).await;
    let against = cover.as_ref().map(|cover| cover.note.clone());
    match anywhere(&core, id.log.group, AskPublishedV1::Receipt { id, against }).await? {
        PublishedV1::Receipt { leaf, proof } => {
            let cluster = cover.map(|cover| ClusterProofView { leaf: cover.leaf, proof: cover.proof });
            Ok(ReceiptView { decision_id: id, leaf: STANDARD.encode(leaf), receipt: proof, cluster })
        }
        PublishedV1::Problem(problem) => Err(problem),
        _ => Err(Problem::new(Code::NotFound, format!("there is no decision {id}"))),
    }
}

/// Asks this node, then the other replicas, until one has the data. Replicas answer only from their
/// own data, so no two ask each other in a loop.
async fn anywhere(core: &Arc<Core>, group: GroupId, ask: AskPublishedV1) -> Result<PublishedV1, Problem> {
    if !core.has_audit(group) {
        return Err(Problem::new(Code::NotFound, format!("there is no log of group {group}")));
    }
    let mut last = here(core, &ask).await;
    let is_had = |found: &PublishedV1| !matches!(found, PublishedV1::Absent | PublishedV1::Problem(_));
    let own = core.shared.options.node;
    for node in core.holders(group).into_iter().filter(|node| *node != own) {
        if is_had(&last) {
            break;
        }
        match core.call(node, &ask, ASK_PATIENCE).await {
            Ok(Some(found)) if is_had(&found) => return Ok(found),
            Err(error) if last == PublishedV1::Absent => {
                last = PublishedV1::Problem(Problem::new(Code::NoQuorum, error.to_string()).retry_after_ms(500));
            }
            _ => {}
        }
    }
    Ok(last)
}

impl Question for AskPublishedV1 {
    const KIND: u16 = 75;
    const LANE: Lane = Lane::Bulk;
    type Answer = PublishedV1;

    async fn answer(self, core: Arc<Core>, _: NodeId) -> PublishedV1 {
        here(&core, &self).await
    }
}

async fn here(core: &Arc<Core>, ask: &AskPublishedV1) -> PublishedV1 {
    let found = match ask {
        AskPublishedV1::Resource { group, path } => match (core.audit(GroupId(*group)), Resource::parse(path)) {
            (Some(store), Some(resource)) => resource_here(core, &store, resource).await,
            _ => Ok(PublishedV1::Absent),
        },
        AskPublishedV1::Newest { group } => {
            let has_started = !core.starting.lock().contains_key(&GroupId(*group));
            match core.partition(GroupId(*group)).filter(|_| has_started) {
                Some(replica) => entry::checkpoint(core, &replica).await.map(|note| PublishedV1::Found(note.into())),
                None => Ok(PublishedV1::Absent),
            }
        }
        AskPublishedV1::Receipt { id, against } => match core.partition(id.log.group) {
            Some(replica) => receipt_here(core, &replica.store, *id, against.as_deref()).await,
            None => Ok(PublishedV1::Absent),
        },
    };
    found.unwrap_or_else(PublishedV1::Problem)
}

async fn resource_here(core: &Arc<Core>, store: &Arc<AuditStore>, resource: Resource) -> Result<PublishedV1, Problem> {
    if resource == Resource::Checkpoint && store.trail.end() == 0 {
        return Ok(PublishedV1::Absent);
    }
    if resource == Resource::Checkpoint {
        let announced = shown(core, store, 0).await?;
        return Ok(PublishedV1::Found(announced.note.into_bytes()));
    }
    let found = store.resource(resource).await.map_err(broken)?;
    Ok(found.map_or(PublishedV1::Absent, PublishedV1::Found))
}

async fn receipt_here(
    core: &Arc<Core>,
    store: &Arc<AuditStore>,
    id: DecisionId,
    against: Option<&str>,
) -> Result<PublishedV1, Problem> {
    if store.log() != id.log || store.trail.end() <= id.leaf_index {
        return Ok(PublishedV1::Absent);
    }
    let (size, note) = match against {
        Some(note) => match fitting(core, store, note).await? {
            Some(size) => (size, note.to_owned()),
            None => return Ok(PublishedV1::Absent),
        },
        None => announced(core, store, id.leaf_index + 1).await.map(|announced| (announced.size, announced.note))?,
    };
    let leaf = store.read(id.leaf_index, 1).await.map_err(broken)?.into_iter().next();
    let hashes = store.prove_at(id.leaf_index, size).await.map_err(broken)?;
    let (Some((leaf, _)), Some(hashes)) = (leaf, hashes) else { return Ok(PublishedV1::Absent) };
    let proof = Proof { extra: None, index: id.leaf_index, hashes, checkpoint: note }.encode();
    Ok(PublishedV1::Receipt { leaf, proof })
}

/// Size of a checkpoint recorded in the cluster log, after comparing it with this copy of the log.
/// `None` if this copy is not that long.
async fn fitting(core: &Core, store: &AuditStore, note: &str) -> Result<Option<u64>, Problem> {
    let claimed = Checkpoint::parse_unverified(note).ok();
    let claimed = claimed.filter(|claimed| claimed.origin == store.log().origin(&core.shared.options.cluster));
    let malformed = || Problem::new(Code::Internal, "the cluster log's checkpoint is of another log");
    let Checkpoint { size, root, .. } = claimed.ok_or_else(malformed)?;
    let Some(own) = store.root_at(size).await.map_err(broken)? else { return Ok(None) };
    always!(own == root, "cluster-log-holds-this-tree", "{} at {size} leaves", store.log().group);
    if own != root {
        tracing::error!(group = %store.log().group, size, "the cluster log holds another root of this log");
        return Err(Problem::new(Code::Internal, format!("the cluster log holds another root of {size} leaves")));
    }
    Ok(Some(size))
}
