//! Creates the checkpoints that an audit log publishes, and collects cosignatures for them from the
//! log's replicas. With a cosignature, a replica confirms that it stores the same leaves.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::proof::Proof;
use nethical_audit::tree::Hash;
use nethical_audit_store::AuditStore;
use nethical_audit_store::checkpoint::PublishedCheckpoint;
use nethical_env::timeout;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{always, probe, sometimes};

use crate::audit::proofs::Proofs;
use crate::audit::proofs::messages::{CosignRequestV1, CosignResponseV1};
use crate::audit::reader::entry::internal_error;
use crate::audit::{BoxError, signing};

/// A published checkpoint is reused for at least this long, unless a caller needs a checkpoint that
/// covers more leaves or the signing keys change.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for another replica to cosign. Cosignatures that arrive later are omitted from the
/// checkpoint.
const COSIGN_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a replica waits for its leaves to become durable. When the replica is asked to cosign,
/// this wait counts towards the requester's [`COSIGN_TIMEOUT`].
const SYNC_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Maximum time to wait while another caller is creating the checkpoint.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Returns a checkpoint that covers at least `size` leaves. For the cluster log, a checkpoint with
/// witness cosignatures is preferred if this node has one.
///
/// # Errors
/// Returns `control-group-unreachable` if this node has lost contact with the control group and
/// cannot tell whether its signing keys are still active. Otherwise returns the same errors as
/// [`replica_checkpoint`].
pub async fn best_checkpoint(
    proofs: &Arc<Proofs>,
    store: &Arc<AuditStore>,
    size: u64,
) -> Result<PublishedCheckpoint, Problem> {
    if !probe::planted("isolated-node-serves-checkpoints") {
        proofs.signer.control_cache.check_caught_up()?;
    }
    let is_cluster_log = store.log().group == GroupId::CONTROL;
    let now = proofs.env.clock.now();
    let end = store.tail.end();
    let active_keys = signing::active_keys(&proofs.signer);
    let best =
        if is_cluster_log { proofs.witness_signatures.most_cosigned(size, end, now, &active_keys) } else { None };
    match best {
        Some(best) => Ok(best),
        None => replica_checkpoint(proofs, store, size).await,
    }
}

/// Returns this replica's published checkpoint, which covers at least `size` leaves. A new
/// checkpoint is created if the previous one is outdated or too small.
///
/// # Errors
/// Returns `not-ready` if the node cannot sign at the moment, and `overloaded` if its disk is too
/// slow.
pub async fn replica_checkpoint(
    proofs: &Arc<Proofs>,
    store: &Arc<AuditStore>,
    size: u64,
) -> Result<PublishedCheckpoint, Problem> {
    let guard = timeout(&*proofs.env.clock, LOCK_TIMEOUT, store.published_checkpoint.lock()).await;
    let mut last = guard.ok_or_else(flush_timeout_error)?;
    let now = proofs.env.clock.now();
    let applied = store.tail.end();
    let active_keys = signing::active_keys(&proofs.signer);
    let usable = last.clone().filter(|last| last.size >= size && last.signed_by == active_keys);
    if let Some(last) = &usable {
        let is_current = last.size == applied && last.is_fully_cosigned;
        if is_current || now.saturating_sub(last.published_at) < RENEW_INTERVAL {
            return Ok(last.clone());
        }
    }

    // If the disk is slow, stop waiting and publish a checkpoint of the leaves that are already
    // durable. Fail if no leaf is durable yet: every log has at least one leaf, so a checkpoint of
    // an empty tree would be wrong.
    let synced = timeout(&*proofs.env.clock, SYNC_TIMEOUT, store.flush(applied)).await;
    synced.transpose().map_err(internal_error)?;
    if store.writer_progress().borrow().durable < size.max(1) {
        return Err(flush_timeout_error());
    }
    match create_checkpoint(proofs, store, now).await {
        Ok(created) => Ok(last.insert(created).clone()),
        // A node that has lost contact with the control group signs nothing new, but its previous
        // checkpoint is still valid.
        Err(problem) => usable.ok_or(problem),
    }
}

/// Signs a checkpoint of the durable leaves, and adds the cosignatures of this replica and of the
/// other replicas that respond in time. `now` is the monotonic time of publication.
async fn create_checkpoint(
    proofs: &Arc<Proofs>,
    store: &Arc<AuditStore>,
    now: Duration,
) -> Result<PublishedCheckpoint, Problem> {
    let (size, root) = store.durable_size_and_root().await.map_err(internal_error)?;
    let signers = signing::signers(&proofs.signer, store)?;
    let mut note = signing::sign_with(&proofs.signer, store, &signers, size, root)?;

    let log = store.log();
    let own_node = proofs.options.node;
    let peers: Vec<_> =
        proofs.topology.confirmed_voters(log.group).into_iter().filter(|node| *node != own_node).collect();
    let request = CosignRequestV1 { group: log.group.0, era: log.era, size, root };
    let requests = peers.iter().map(|node| proofs.rpc.call_while_reachable(*node, &request, COSIGN_TIMEOUT));
    let responses = join_all(requests).await.into_iter().flatten().flatten();
    let cosignature = |response| match response {
        CosignResponseV1::Cosigned(cosignature) => Some(cosignature),
        CosignResponseV1::Refused(reason) => {
            tracing::debug!(partition = %log.group, size, reason, "a replica refused to cosign a checkpoint");
            None
        }
    };
    let cosignatures: Vec<String> = responses.filter_map(cosignature).collect();

    note.extend(cosign(proofs, store, size, root));
    let is_fully_cosigned = cosignatures.len() == peers.len();
    sometimes!(is_fully_cosigned && !cosignatures.is_empty(), "a checkpoint was cosigned by every replica");
    note.extend(cosignatures);
    Ok(PublishedCheckpoint { size, note, published_at: now, is_fully_cosigned, signed_by: signers.public_keys.clone() })
}

impl CosignRequestV1 {
    /// Cosigns another replica's checkpoint, after waiting briefly for the leaves to become durable
    /// on this node.
    pub(crate) async fn handle(self, proofs: Arc<Proofs>, _: NodeId) -> CosignResponseV1 {
        handle_cosign(&proofs, &self)
            .await
            .map_or_else(|reason| CosignResponseV1::Refused(reason.to_string()), CosignResponseV1::Cosigned)
    }
}

/// Returns this replica's cosignature line if it durably stores the same leaves as the requester.
/// The error is the reason for refusing.
async fn handle_cosign(proofs: &Proofs, request: &CosignRequestV1) -> Result<String, BoxError> {
    let store = proofs.replicas.audit_store(GroupId(request.group)).ok_or(
        "this node has no replica of the audit log that it \
        was asked to cosign",
    )?;
    if store.log().era != request.era {
        return Err(
            "the audit checkpoint and this node's audit log belong to different eras; each restore from backup starts \
             an era"
                .into(),
        );
    }
    // Wait until this replica has applied the leaves before asking the segment writer to flush
    // them. The requested size may be one that the log never reaches. A flush request for that size
    // would stay pending and make the segment writer keep flushing early.
    let flushed = async {
        store.tail.wait_for_size(request.size).await;
        store.flush(request.size).await
    };
    let flushed = timeout(&*proofs.env.clock, SYNC_TIMEOUT, flushed).await;
    flushed.ok_or("this node has not written the checkpoint's audit records to disk yet")??;

    let root = store.root_at(request.size).await?;
    let is_same_root = root == Some(request.root);
    always!(is_same_root, "checkpoints-of-replicas-agree", "partition {} at {} leaves", request.group, request.size);
    if !is_same_root {
        tracing::error!(
            partition = request.group,
            size = request.size,
            "another replica's signed checkpoint does not match this node's copy of the audit log"
        );
        return Err("the checkpoint's root hash differs from the local audit log".into());
    }
    Ok(cosign(proofs, &store, request.size, request.root).ok_or(
        "this node cannot cosign: it has no cosigning key, its audit records are corrupt, or it has already cosigned a \
         checkpoint with more records",
    )?)
}

/// Returns this replica's cosignature, which states that it stores these leaves durably and has
/// never cosigned a larger tree.
///
/// The caller must have checked that the leaves are durable. Returns `None` if a leaf is corrupt,
/// if a larger tree was already cosigned, or if no cosigning key is available.
fn cosign(proofs: &Proofs, store: &AuditStore, size: u64, root: Hash) -> Option<String> {
    let cosigner = signing::cosigner(&proofs.signer)?;
    if !store.is_intact(size) {
        sometimes!(true, "a node with damaged leaves refused to cosign");
        return None;
    }
    let mut cosigned_size = store.cosigned_size.lock();
    if size < *cosigned_size {
        return None;
    }
    *cosigned_size = size;
    let origin = store.log().origin(&proofs.options.cluster);
    let at_s = proofs.env.clock.wall_ns() / NANOS_PER_SECOND;
    Some(cosigner.cosign(&Checkpoint { origin, size, root }.text(), at_s))
}

/// Returns the leaf at `index` and its inclusion proof for a checkpoint of `size` leaves, in text
/// form (c2sp.org/tlog-proof). Returns `None` if there is no such leaf.
pub(crate) async fn prove_inclusion(
    store: &AuditStore,
    index: u64,
    size: u64,
    checkpoint: String,
) -> io::Result<Option<(Vec<u8>, String)>> {
    let leaf_and_proof = store.read(index, 1).await?.pop().zip(store.inclusion_proof(index, size).await?);
    Ok(leaf_and_proof.map(|((leaf, _), hashes)| (leaf, Proof { extra: None, index, hashes, checkpoint }.encode())))
}

/// Returns the error for a segment writer that did not make the leaves durable in time.
pub(crate) fn flush_timeout_error() -> Problem {
    Problem::new(Code::Overloaded, "timed out while writing audit records to disk").retry_after_ms(1_000)
}
