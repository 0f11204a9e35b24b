//! Publishes a log's checkpoints with the signatures of replicas that vouch for them.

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
use nethical_protocol::{always, sometimes};

use crate::audit::proofs::Proofs;
use crate::audit::proofs::messages::{CosignRequestV1, CosignResponseV1};
use crate::audit::reader::entry::internal;
use crate::audit::{Failure, signing};

/// Minimum time between two new notes, however many callers ask.
const RENEW: Duration = Duration::from_secs(1);

/// Time limit for another replica to vouch. Later signatures are not in the note.
const COSIGN_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Part of that time in which a replica may wait for its own disk.
const SYNC_TIMEOUT: Duration = Duration::from_millis(1_000);

/// Maximum wait for another caller that is already creating the note.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

const NANOS: u64 = 1_000_000_000;

/// Checkpoint of at least `size` leaves. For the cluster log, prefers one with witness signatures
/// if this node has any.
///
/// # Errors
/// `control-group-unreachable` if this node may not have heard that its keys are retired. Otherwise fails like
/// [`announced`].
pub async fn at_least(
    proofs: &Arc<Proofs>,
    store: &Arc<AuditStore>,
    size: u64,
) -> Result<PublishedCheckpoint, Problem> {
    proofs.signer.rules.check_caught_up()?;
    let is_witnessed = store.log().group == GroupId::CONTROL;
    let now = proofs.env.clock.now();
    let end = store.trail.end();
    let by = signing::in_force(&proofs.signer);
    let best = if is_witnessed { proofs.witnessed.best(size, end, now, &by) } else { None };
    match best {
        Some(best) => Ok(best),
        None => announced(proofs, store, size).await,
    }
}

/// This replica's published checkpoint of at least `size` leaves. Creates a new one if the last is
/// too old or too short.
///
/// # Errors
/// `not-ready` if the node may not sign. `overloaded` if its disk is too slow.
pub async fn announced(
    proofs: &Arc<Proofs>,
    store: &Arc<AuditStore>,
    size: u64,
) -> Result<PublishedCheckpoint, Problem> {
    let turn = timeout(&*proofs.env.clock, LOCK_TIMEOUT, store.announced.lock()).await;
    let mut last = turn.ok_or_else(late)?;
    let now = proofs.env.clock.now();
    let applied = store.trail.end();
    let by = signing::in_force(&proofs.signer);
    let usable = last.clone().filter(|last| last.size >= size && last.signed_by == by);
    if let Some(last) = &usable {
        let is_current = last.size == applied && last.is_whole;
        if is_current || now.saturating_sub(last.at) < RENEW {
            return Ok(last.clone());
        }
    }
    // A slow disk makes the note cover less, but does not delay it. An empty tree must not be
    // published, and every log has at least one leaf.
    let synced = timeout(&*proofs.env.clock, SYNC_TIMEOUT, store.barrier(applied)).await;
    synced.transpose().map_err(internal)?;
    if store.sealed().borrow().durable < size.max(1) {
        return Err(late());
    }
    match announce(proofs, store, now).await {
        Ok(announced) => Ok(last.insert(announced).clone()),
        // A node without contact signs nothing new. Its earlier notes remain valid.
        Err(problem) => usable.ok_or(problem),
    }
}

async fn announce(proofs: &Arc<Proofs>, store: &Arc<AuditStore>, at: Duration) -> Result<PublishedCheckpoint, Problem> {
    let (size, root) = store.durable().await.map_err(internal)?;
    let signers = signing::signers(&proofs.signer, store)?;
    let mut note = signing::sign_with(&proofs.signer, store, &signers, size, root)?;
    let log = store.log();
    let own = proofs.options.node;
    let others: Vec<_> = proofs.topology.placed(log.group).into_iter().filter(|node| *node != own).collect();
    let request = CosignRequestV1 { group: log.group.0, era: log.era, size, root };
    let asked = others.iter().map(|node| proofs.rpc.call(*node, &request, COSIGN_TIMEOUT));
    let answers = join_all(asked).await.into_iter().flatten().flatten();
    let line = |answer| match answer {
        CosignResponseV1::Vouched(line) => Some(line),
        CosignResponseV1::Refused(why) => {
            tracing::debug!(partition = %log.group, size, why, "a replica does not vouch for a checkpoint");
            None
        }
    };
    let lines: Vec<String> = answers.filter_map(line).collect();
    note.extend(cosign(proofs, store, size, root));
    let is_whole = lines.len() == others.len();
    sometimes!(is_whole && !lines.is_empty(), "a checkpoint was vouched for by every replica");
    note.extend(lines);
    Ok(PublishedCheckpoint { size, note, at, is_whole, signed_by: signers.by.clone() })
}

impl CosignRequestV1 {
    /// Vouches for another replica's checkpoint. Waits briefly for the disk.
    pub(crate) async fn handle(self, proofs: Arc<Proofs>, _: NodeId) -> CosignResponseV1 {
        handle_cosign(&proofs, &self)
            .await
            .map_or_else(|why| CosignResponseV1::Refused(why.to_string()), CosignResponseV1::Vouched)
    }
}

async fn handle_cosign(proofs: &Proofs, request: &CosignRequestV1) -> Result<String, Failure> {
    let store = proofs.replicas.audit(GroupId(request.group)).ok_or("no replica here")?;
    if store.log().era != request.era {
        return Err("another era".into());
    }
    // Waits until the leaves are applied before asking the segment writer. Otherwise the segment
    // writer would hurry for a size that may never be reached.
    let held = async {
        store.trail.reach(request.size).await;
        store.barrier(request.size).await
    };
    let held = timeout(&*proofs.env.clock, SYNC_TIMEOUT, held).await;
    held.ok_or("not durable here yet")??;
    let root = store.root_at(request.size).await?;
    let is_ours = root == Some(request.root);
    always!(is_ours, "checkpoints-of-replicas-agree", "partition {} at {} leaves", request.group, request.size);
    if !is_ours {
        tracing::error!(
            partition = request.group,
            size = request.size,
            "another replica's checkpoint does not fit this log"
        );
        return Err("another root".into());
    }
    Ok(cosign(proofs, &store, request.size, request.root).ok_or("not whole here, or a greater tree is vouched for")?)
}

/// Signature of this replica, confirming that it holds these leaves durably and never vouched for
/// more. The caller has checked that they are durable. This function checks that none is damaged
/// and that the size has not decreased.
fn cosign(proofs: &Proofs, store: &AuditStore, size: u64, root: Hash) -> Option<String> {
    let cosigner = signing::cosigner(&proofs.signer)?;
    if !store.is_whole(size) {
        sometimes!(true, "a node with damaged leaves did not vouch for them");
        return None;
    }
    let mut vouched = store.vouched.lock();
    if size < *vouched {
        return None;
    }
    *vouched = size;
    let origin = store.log().origin(&proofs.options.cluster);
    let at_s = proofs.env.clock.wall_ns() / NANOS;
    Some(cosigner.cosign(&Checkpoint { origin, size, root }.text(), at_s))
}

/// Returns a leaf and the text of its proof (c2sp.org/tlog-proof) in a checkpoint of `size` leaves.
/// `None` if there is no such leaf.
pub(crate) async fn prove(
    store: &AuditStore,
    index: u64,
    size: u64,
    checkpoint: String,
) -> io::Result<Option<(Vec<u8>, String)>> {
    let found = store.read(index, 1).await?.pop().zip(store.prove_at(index, size).await?);
    Ok(found.map(|((leaf, _), hashes)| (leaf, Proof { extra: None, index, hashes, checkpoint }.encode())))
}

/// The segment writer did not make leaves durable in time.
pub(crate) fn late() -> Problem {
    Problem::new(Code::Overloaded, "the audit segment writer is behind").retry_after_ms(1_000)
}
