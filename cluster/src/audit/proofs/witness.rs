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
//! The leader reports to all nodes which witnesses have cosigned, so that this information survives
//! a rolling restart.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use nethical_audit::witness::{self, ADD_CHECKPOINT, Submission};
use nethical_env::timeout;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{always, sometimes};

use crate::audit::proofs::messages::{WitnessesRequestV1, WitnessesResponseV1};
use crate::audit::proofs::{Proofs, checkpoint};
use crate::audit::{BoxError, signing};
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
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The result of one submission to a witness.
enum Outcome {
    /// The witness has cosigned the newest checkpoint, or there is no checkpoint to submit.
    UpToDate,
    /// The witness responded with the size of the last checkpoint that it cosigned. The submission
    /// should be repeated immediately with a consistency proof from that size.
    SizeCorrected,
    /// The witness has cosigned a history that conflicts with this log.
    Conflict,
}

/// Submits new checkpoints to one witness whenever this node leads the control group. At most one
/// submission is in flight at a time. Runs until the node stops.
pub async fn run(proofs: Arc<Proofs>, witness: Witness) {
    futures::future::join(run_broadcaster(&proofs), run_submitter(proofs.clone(), witness)).await;
}

/// Submits checkpoints to `witness` in a loop, with exponential backoff after a failure. Returns
/// only if the cluster is a restore drill.
async fn run_submitter(proofs: Arc<Proofs>, witness: Witness) {
    let clock = proofs.env.clock.clone();
    let mut witnessed_size = 0;
    let mut delay = POLL_INTERVAL;
    loop {
        clock.sleep(delay).await;
        // The witnesses of a drill are those of the original cluster.
        if proofs.topology.latest().is_drill() {
            return;
        }
        if let Some(reason) = proofs.replicas.backup.detected_rollback.get() {
            // Keep instructing all nodes to stop making decisions and signing, so that a node that
            // restarts stops again.
            broadcast_witness_state(&proofs, Some(reason.clone())).await;
            continue;
        }
        let Some(control) =
            local_control_replica(&proofs.replicas).filter(|control| control.group.leadership().borrow().is_leader)
        else {
            proofs.witness_signatures.clear();
            delay = POLL_INTERVAL;
            continue;
        };

        let mut outcome = submit(&proofs, &control, &witness, &mut witnessed_size).await;
        if let Ok(Outcome::SizeCorrected) = outcome {
            outcome = submit(&proofs, &control, &witness, &mut witnessed_size).await;
        }
        let failure = outcome.as_ref().err().map(ToString::to_string);
        proofs.host_status.record_service_result(
            format!("the witness {}", witness.key.name()),
            failure,
            proofs.env.clock.now(),
        );

        delay = match outcome {
            Ok(Outcome::UpToDate) => POLL_INTERVAL,
            Ok(Outcome::SizeCorrected) => delay.saturating_mul(2).min(BACKOFF_MAX),
            Err(reason) => {
                sometimes!(true, "a witness did not respond");
                tracing::warn!(
                    witness = witness.key.name(),
                    %reason,
                    "failed to get a cosignature from an audit witness"
                );
                delay.saturating_mul(2).min(BACKOFF_MAX)
            }
            Ok(Outcome::Conflict) => {
                always!(false, "no-witnessed-fork", "{} refuses the cluster log", witness.key.name());
                metrics::counter!(CONFLICTS_TOTAL).increment(1);
                // Start the next submission from size 0, because the witness may have been reset by
                // then.
                witnessed_size = 0;
                tracing::error!(
                    witness = witness.key.name(),
                    "a witness reports a conflicting cluster log history: it \
                    has cosigned an audit checkpoint that does not match this cluster's log"
                );
                if halt_if_rolled_back(&proofs, witness.key.name()).await { POLL_INTERVAL } else { BACKOFF_MAX }
            }
        };
    }
}

/// Reports to all nodes which witnesses have cosigned, and adds the witnesses that they report in
/// return. If `refusal` is set, also instructs the nodes to stop making decisions and signing.
async fn broadcast_witness_state(proofs: &Proofs, refusal: Option<String>) {
    let request = WitnessesRequestV1 {
        refusal,
        cosigning_witnesses: proofs.cosigning_witnesses.lock().iter().cloned().collect(),
    };
    let (responses, _) = proofs.rpc.gather(&request, CONFIRM_TIMEOUT).await;
    proofs.cosigning_witnesses.lock().extend(responses.into_values().flat_map(|response| response.cosigning_witnesses));
}

/// Periodically reports to all nodes which witnesses have cosigned, whenever this node leads the
/// control group. Runs until the node stops.
async fn run_broadcaster(proofs: &Proofs) {
    loop {
        proofs.env.clock.sleep(POLL_INTERVAL).await;
        if local_control_replica(&proofs.replicas).is_some_and(|control| control.group.leadership().borrow().is_leader)
        {
            broadcast_witness_state(proofs, None).await;
        }
    }
}

/// Stops all nodes from making decisions and signing, unless `witness` has cosigned a checkpoint
/// since the last full cluster restart. Returns `true` if the nodes were instructed to stop.
async fn halt_if_rolled_back(proofs: &Proofs, witness: &str) -> bool {
    broadcast_witness_state(proofs, None).await;
    if proofs.cosigning_witnesses.lock().contains(witness) {
        return false;
    }
    let reason = format!(
        "the data directory may have been rolled back: witness {witness} has cosigned a conflicting history. Stop \
         all nodes and restore the cluster (docs/operations/disaster-recovery.md). If the witness is wrong, restart \
         the nodes without that witness"
    );
    broadcast_witness_state(proofs, Some(reason)).await;
    true
}

impl WitnessesRequestV1 {
    pub(crate) async fn handle(self, proofs: Arc<Proofs>, _: NodeId) -> WitnessesResponseV1 {
        if let Some(reason) = self.refusal
            && proofs.replicas.backup.detected_rollback.set(reason.clone()).is_ok()
        {
            tracing::error!(reason, "this node has stopped making decisions and signing checkpoints");
        }
        let mut witnesses = proofs.cosigning_witnesses.lock();
        witnesses.extend(self.cosigning_witnesses);
        WitnessesResponseV1 { cosigning_witnesses: witnesses.iter().cloned().collect() }
    }
}

/// Submits the newest checkpoint to a witness, unless this leader already has the witness's
/// cosignature for it. `witnessed_size` is the size of the last checkpoint that the witness is
/// known to have cosigned.
async fn submit(
    proofs: &Arc<Proofs>,
    control: &ControlReplica,
    witness: &Witness,
    witnessed_size: &mut u64,
) -> Result<Outcome, BoxError> {
    let clock = &proofs.env.clock;
    let Some(store) = proofs.replicas.audit_store(GroupId::CONTROL) else { return Ok(Outcome::UpToDate) };
    let active_keys = signing::active_keys(&proofs.signer);
    if store.tail.end() == 0
        || proofs.witness_signatures.has_cosigned(store.tail.end(), witness.key.name(), &active_keys)
    {
        return Ok(Outcome::UpToDate);
    }

    // Confirm leadership first, because a deposed leader's log may be shorter than the checkpoints
    // that its successor has submitted.
    if !matches!(timeout(&**clock, CONFIRM_TIMEOUT, control.group.confirm_leadership()).await, Some(Ok(()))) {
        return Err("this node could not confirm with a quorum that it is still the leader".into());
    }
    let published = checkpoint::replica_checkpoint(proofs, &store, 1).await.map_err(|problem| problem.detail)?;
    if proofs.witness_signatures.has_cosigned(published.size, witness.key.name(), &published.signed_by) {
        return Ok(Outcome::UpToDate);
    }
    if *witnessed_size > published.size {
        // This node's leadership is confirmed, so its log contains every leaf that was ever
        // submitted to a witness. A witness that has cosigned a larger tree must have seen a
        // different history.
        let is_within_log = *witnessed_size <= store.tail.end();
        return if is_within_log {
            Err("this node has not yet written the cluster log to disk up to the size that the witness cosigned".into())
        } else {
            Ok(Outcome::Conflict)
        };
    }

    let proof = store.consistency_proof(*witnessed_size, published.size).await?;
    let proof = proof.ok_or("this node's copy of the cluster log is shorter than the published checkpoint")?;
    let submission = Submission { old_size: *witnessed_size, proof, checkpoint: published.note.clone() };
    let url = format!("{}/{ADD_CHECKPOINT}", witness.url);
    let body = Bytes::from(submission.encode());
    let response = proofs.env.http.post(&url, body, TIMEOUT).await?;

    match (response.status, witness::parse_conflict_size(&response.body)) {
        (200, _) => {
            let cosignature = witness::find_cosignature(&response.body, &published.note, &witness.key);
            let cosignature =
                cosignature.ok_or("the witness's response has no valid cosignature for this checkpoint")?;
            *witnessed_size = published.size;
            proofs.cosigning_witnesses.lock().insert(witness.key.name().to_owned());
            proofs.witness_signatures.add(&published, witness.key.name(), cosignature, clock.now());
            metrics::counter!(COSIGNED_TOTAL).increment(1);
            sometimes!(true, "a witness signed the cluster log's checkpoint");
            Ok(Outcome::UpToDate)
        }
        (409, Some(size)) if size != *witnessed_size => {
            sometimes!(true, "a witness returned its last cosigned tree size");
            *witnessed_size = size;
            Ok(Outcome::SizeCorrected)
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
