//! Submits checkpoints to external witnesses (c2sp.org/tlog-witness). The control group's leader
//! sends each new checkpoint of the cluster log to every witness. A witness cosigns the checkpoint
//! if it is consistent with all checkpoints that the witness has seen before.
//!
//! No other work waits for a witness. A cosignature is accepted only if it verifies with the
//! witness's configured key. Cosignatures are stored only in the leader's memory, so a new leader
//! requests them again.
//!
//! If a witness reports that the log conflicts with the history that it has seen, an alarm is
//! raised. What else happens depends on whether that witness has cosigned a checkpoint since the
//! last full cluster restart:
//!
//! - If the witness has not cosigned since then, all data directories may have been rolled back
//!   while the cluster was down. The cluster stops making decisions and signing checkpoints.
//! - If the witness has cosigned since then, it has already accepted the history that the cluster
//!   started with. The cluster keeps running, because the report alone does not prove a conflict.
//!
//! The leader tells all nodes which witnesses have cosigned, so that this information survives a
//! rolling restart.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use nethical_audit::tree::leaf_hash;
use nethical_audit::witness::{self, ADD_CHECKPOINT, Submission};
use nethical_audit_store::AuditStore;
use nethical_audit_store::checkpoint::PublishedCheckpoint;
use nethical_env::timeout;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{always, probe, sometimes};

use crate::audit::proofs::messages::{WitnessesRequestV1, WitnessesResponseV1};
use crate::audit::proofs::{Proofs, checkpoint};
use crate::audit::{Failure, signing};
use crate::replicas::ControlReplica;
use crate::replicas::leaders::local_control_replica;
use crate::runtime::options::Witness;

/// Metric: the number of accepted witness cosignatures.
pub const COSIGNED_TOTAL: &str = "nethical_witness_cosignatures_total";
/// Metric: the number of times that a witness reported a conflicting history.
pub const CONFLICTS_TOTAL: &str = "nethical_witness_conflicts_total";

/// Interval between checks for a new checkpoint.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a request to a witness. It allows for the witness to fsync before it responds.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a quorum to confirm that this node is still the leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum backoff after failed submissions. The leader also waits this long after a witness
/// reports a conflicting history.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The result of one submission to a witness.
enum Outcome {
    /// The witness has cosigned the newest checkpoint, or there is no checkpoint to submit.
    Current,
    /// The witness responded with the size of the last checkpoint that it cosigned. The submission
    /// should be repeated immediately with a consistency proof from that size.
    Taught,
    /// The witness has cosigned a history that conflicts with this log.
    Conflict,
}

/// Submits new checkpoints to one witness whenever this node leads the control group. At most one
/// submission is in flight at a time. Runs until the node stops.
pub async fn run(proofs: Arc<Proofs>, witness: Witness) {
    futures::future::join(spread_agreement(&proofs), submit_all(proofs.clone(), witness)).await;
}

async fn submit_all(proofs: Arc<Proofs>, witness: Witness) {
    let clock = proofs.env.clock.clone();
    let mut old = 0;
    let mut pause = POLL_INTERVAL;
    loop {
        clock.sleep(pause).await;
        // The witnesses of a drill are those of the original cluster.
        if proofs.topology.now().is_drill() {
            return;
        }
        if let Some(why) = proofs.replicas.backup.witness_refusal.get() {
            // Keep telling all nodes to stop making decisions and signing, so that a node that
            // restarts is told again.
            tell_all(&proofs, Some(why.clone())).await;
            continue;
        }
        let Some(control) =
            local_control_replica(&proofs.replicas).filter(|control| control.group.leadership().borrow().here)
        else {
            proofs.witnessed.clear();
            pause = POLL_INTERVAL;
            continue;
        };
        let mut outcome = submit(&proofs, &control, &witness, &mut old).await;
        if let Ok(Outcome::Taught) = outcome {
            outcome = submit(&proofs, &control, &witness, &mut old).await;
        }
        let failure = outcome.as_ref().err().map(ToString::to_string);
        proofs.machine.record_service_result(
            format!("the witness {}", witness.key.name()),
            failure,
            proofs.env.clock.now(),
        );
        pause = match outcome {
            Ok(Outcome::Current) => POLL_INTERVAL,
            Ok(Outcome::Taught) => pause.saturating_mul(2).min(PAUSE_MAX),
            Err(why) => {
                sometimes!(true, "a witness did not respond");
                tracing::warn!(witness = witness.key.name(), %why, "failed to get a cosignature from an audit witness");
                pause.saturating_mul(2).min(PAUSE_MAX)
            }
            Ok(Outcome::Conflict) => {
                always!(false, "no-witnessed-fork", "{} refuses the cluster log", witness.key.name());
                metrics::counter!(CONFLICTS_TOTAL).increment(1);
                // Start the next submission from size 0, because the witness may have been reset by
                // then.
                old = 0;
                tracing::error!(
                    witness = witness.key.name(),
                    "a witness reports a conflicting cluster log history: it \
                    has cosigned an audit checkpoint that does not match this cluster's log"
                );
                if refuse_stale_disks(&proofs, witness.key.name()).await { POLL_INTERVAL } else { PAUSE_MAX }
            }
        };
    }
}

/// Tells all nodes which witnesses have cosigned, and adds the witnesses that they report in
/// return. If `refusal` is set, also tells the nodes to stop making decisions and signing.
async fn tell_all(proofs: &Proofs, refusal: Option<String>) {
    let request = WitnessesRequestV1 { refusal, agreed: proofs.agreed.lock().iter().cloned().collect() };
    let (answers, _) = proofs.rpc.gather(&request, CONFIRM_TIMEOUT).await;
    proofs.agreed.lock().extend(answers.into_values().flat_map(|answer| answer.agreed));
}

/// Periodically tells all nodes which witnesses have cosigned, whenever this node leads the control
/// group. Runs until the node stops.
async fn spread_agreement(proofs: &Proofs) {
    loop {
        proofs.env.clock.sleep(POLL_INTERVAL).await;
        if local_control_replica(&proofs.replicas).is_some_and(|control| control.group.leadership().borrow().here) {
            tell_all(proofs, None).await;
        }
    }
}

/// Stops all nodes from making decisions and signing, unless `witness` has cosigned a checkpoint
/// since the last full cluster restart. Returns `true` if the nodes were told to stop.
async fn refuse_stale_disks(proofs: &Proofs, witness: &str) -> bool {
    tell_all(proofs, None).await;
    if proofs.agreed.lock().contains(witness) {
        return false;
    }
    let why = format!(
        "the data directory may have been rolled back: witness {witness} has cosigned a conflicting history. Stop \
         all nodes and restore the cluster (docs/operations/disaster-recovery.md). If the witness is wrong, restart \
         the nodes without that witness"
    );
    tell_all(proofs, Some(why)).await;
    true
}

impl WitnessesRequestV1 {
    pub(crate) async fn handle(self, proofs: Arc<Proofs>, _: NodeId) -> WitnessesResponseV1 {
        if let Some(why) = self.refusal
            && proofs.replicas.backup.witness_refusal.set(why.clone()).is_ok()
        {
            tracing::error!(why, "this node has stopped making decisions and signing checkpoints");
        }
        let mut agreed = proofs.agreed.lock();
        agreed.extend(self.agreed);
        WitnessesResponseV1 { agreed: agreed.iter().cloned().collect() }
    }
}

/// Submits the newest checkpoint to a witness, unless this leader already has the witness's
/// cosignature for it. `old` is the size of the last checkpoint that the witness is known to have
/// cosigned.
async fn submit(
    proofs: &Arc<Proofs>,
    control: &ControlReplica,
    witness: &Witness,
    old: &mut u64,
) -> Result<Outcome, Failure> {
    let (clock, Some(store)) = (&proofs.env.clock, proofs.replicas.audit(GroupId::CONTROL)) else {
        return Ok(Outcome::Current);
    };
    let by = signing::in_force(&proofs.signer);
    if store.trail.end() == 0 || proofs.witnessed.has(store.trail.end(), witness.key.name(), &by) {
        return Ok(Outcome::Current);
    }
    // Confirm leadership first, because a deposed leader's log may be shorter than the checkpoints
    // that its successor has submitted.
    if !matches!(timeout(&**clock, CONFIRM_TIMEOUT, control.group.confirm()).await, Some(Ok(()))) {
        return Err("this node could not confirm with a quorum that it is still the leader".into());
    }
    let note = checkpoint::announced(proofs, &store, 1).await.map_err(|problem| problem.detail)?;
    if proofs.witnessed.has(note.size, witness.key.name(), &note.signed_by) {
        return Ok(Outcome::Current);
    }
    if *old > note.size {
        // This node's leadership is confirmed, so its log contains every leaf that was ever
        // submitted to a witness. A witness that has cosigned a larger tree must have seen a
        // different history.
        let is_ours = *old <= store.trail.end();
        return if is_ours {
            Err("this node has not yet written the cluster log to disk up to the size that the witness cosigned".into())
        } else {
            Ok(Outcome::Conflict)
        };
    }
    let proof = store.prove_extension(*old, note.size).await?;
    let proof = proof.ok_or("this node's copy of the cluster log is shorter than the published checkpoint")?;
    let submission = Submission { old: *old, proof, checkpoint: checkpoint_to_submit(proofs, &store, &note) };
    let url = format!("{}/{ADD_CHECKPOINT}", witness.url);
    let body = Bytes::from(submission.encode());
    let posted = proofs.env.http.post(&url, body, TIMEOUT).await?;
    match (posted.status, witness::size_of(&posted.body)) {
        (200, _) => {
            let line = witness::lines_of(&posted.body, &note.note, &witness.key);
            let line = line.ok_or("the witness's response has no valid cosignature for this checkpoint")?;
            *old = note.size;
            proofs.agreed.lock().insert(witness.key.name().to_owned());
            proofs.witnessed.add(&note, witness.key.name(), line, clock.now());
            metrics::counter!(COSIGNED_TOTAL).increment(1);
            sometimes!(true, "a witness signed the cluster log's checkpoint");
            Ok(Outcome::Current)
        }
        (409, Some(size)) if size != *old => {
            sometimes!(true, "a witness returned its last cosigned tree size");
            *old = size;
            Ok(Outcome::Taught)
        }
        // Either the witness cosigned a different root for the same size, or it rejected a valid
        // consistency proof because its history differs.
        (409 | 422, _) => Ok(Outcome::Conflict),
        (403, _) => {
            Err("the witness does not know the cluster log's key; restart it with the new key as an extra --log".into())
        }
        (status, _) => Err(format!("the witness responded with HTTP status {status}").into()),
    }
}

/// Returns the checkpoint to submit to a witness. If a test has injected the bug
/// `forked-tree-sent-to-witness`, it returns a checkpoint of a forged tree that only the witness
/// sees.
pub(crate) fn checkpoint_to_submit(proofs: &Proofs, store: &AuditStore, note: &PublishedCheckpoint) -> String {
    if !probe::planted("forked-tree-sent-to-witness") {
        return note.note.clone();
    }
    let other = leaf_hash(&note.size.to_be_bytes());
    signing::sign(&proofs.signer, store, note.size, other).unwrap_or_default()
}
