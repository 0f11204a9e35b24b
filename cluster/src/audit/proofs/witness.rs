//! Witnesses outside the cluster. The control group's leader sends them each new checkpoint of the
//! cluster log. They sign it if it extends everything they have seen before
//! (c2sp.org/tlog-witness), and the leader keeps their signatures.
//!
//! Nothing waits for a witness. Only signatures with its configured key are accepted. They are kept
//! in the leader's memory; a new leader asks again.
//!
//! A witness that reports a conflicting history raises an alarm. If it has signed nothing since all
//! nodes were down, all disks may be from the past, and the cluster stops deciding and signing. A
//! report proves nothing, so it cannot stop a cluster that has kept running since the witness agreed.
//! Leaders tell all nodes which witnesses have, and so this outlasts a rolling restart.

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
use crate::replicas::SystemReplica;
use crate::replicas::leaders::local_control_replica;
use crate::rules::ControlMachine;
use crate::runtime::options::Witness;

/// Number of accepted witness signatures.
pub const COSIGNED_TOTAL: &str = "nethical_witness_cosignatures_total";
/// Number of reports of a conflicting history.
pub const CONFLICTS_TOTAL: &str = "nethical_witness_conflicts_total";

/// Interval between checks for a new checkpoint.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for a witness, which syncs its disk before it answers.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a quorum to confirm the leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum pause after failures, and the pause after a conflict.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Result of one round with a witness.
enum Outcome {
    /// The witness has signed the newest checkpoint, or there is none.
    Current,
    /// The witness reported its last size. Submit again at once.
    Taught,
    /// The witness has seen a conflicting history.
    Conflict,
}

/// Sends new checkpoints to one witness while this node leads the control group. Runs until the
/// node stops. At most one submission is under way.
pub async fn run(proofs: Arc<Proofs>, witness: Witness) {
    futures::future::join(spread_agreement(&proofs), submit_all(proofs.clone(), witness)).await;
}

async fn submit_all(proofs: Arc<Proofs>, witness: Witness) {
    let clock = proofs.env.clock.clone();
    let mut old = 0;
    let mut pause = POLL_INTERVAL;
    loop {
        clock.sleep(pause).await;
        if let Some(why) = proofs.replicas.backup.witness_refusal.get() {
            // A node that restarts must hear it again.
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
                sometimes!(true, "a witness did not answer");
                tracing::warn!(witness = witness.key.name(), %why, "a witness has not signed");
                pause.saturating_mul(2).min(PAUSE_MAX)
            }
            Ok(Outcome::Conflict) => {
                always!(false, "no-other-history-was-witnessed", "{} refuses the cluster log", witness.key.name());
                metrics::counter!(CONFLICTS_TOTAL).increment(1);
                // Starts again from the beginning, because the witness may have been set up again.
                old = 0;
                tracing::error!(witness = witness.key.name(), "a witness has seen another history of the cluster log");
                if refuse_stale_disks(&proofs, witness.key.name()).await { POLL_INTERVAL } else { PAUSE_MAX }
            }
        };
    }
}

/// Exchanges the witnesses that have agreed with all nodes, and passes a refusal on.
async fn tell_all(proofs: &Proofs, refusal: Option<String>) {
    let request = WitnessesRequestV1 { refusal, agreed: proofs.agreed.lock().iter().cloned().collect() };
    let (answers, _) = proofs.rpc.gather(&request, CONFIRM_TIMEOUT).await;
    proofs.agreed.lock().extend(answers.into_values().flat_map(|answer| answer.agreed));
}

/// Keeps all nodes informed of the witnesses that have agreed, while this node leads the control
/// group. Runs until the node stops.
async fn spread_agreement(proofs: &Proofs) {
    loop {
        proofs.env.clock.sleep(POLL_INTERVAL).await;
        if local_control_replica(&proofs.replicas).is_some_and(|control| control.group.leadership().borrow().here) {
            tell_all(proofs, None).await;
        }
    }
}

/// Stops deciding and signing, unless the witness has agreed since all nodes were down. Returns
/// true if it has stopped.
async fn refuse_stale_disks(proofs: &Proofs, witness: &str) -> bool {
    tell_all(proofs, None).await;
    if proofs.agreed.lock().contains(witness) {
        return false;
    }
    let why = format!(
        "the disks are from the past: the witness {witness} has signed another history. Stop all nodes, and restore \
         the cluster (docs/operations/disaster-recovery.md). If the witness is wrong, start them without it"
    );
    tell_all(proofs, Some(why)).await;
    true
}

impl WitnessesRequestV1 {
    pub(crate) async fn handle(self, proofs: Arc<Proofs>, _: NodeId) -> WitnessesResponseV1 {
        if let Some(why) = self.refusal
            && proofs.replicas.backup.witness_refusal.set(why.clone()).is_ok()
        {
            tracing::error!(why, "nothing is decided or signed");
        }
        let mut agreed = proofs.agreed.lock();
        agreed.extend(self.agreed);
        WitnessesResponseV1 { agreed: agreed.iter().cloned().collect() }
    }
}

/// Makes one submission, if there is a checkpoint that the witness has not signed for this leader.
async fn submit(
    proofs: &Arc<Proofs>,
    control: &SystemReplica<ControlMachine>,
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
    // A replaced leader may be behind the checkpoints that its successor has sent.
    if !matches!(timeout(&**clock, CONFIRM_TIMEOUT, control.group.confirm()).await, Some(Ok(()))) {
        return Err("no quorum confirms this leader".into());
    }
    let note = checkpoint::announced(proofs, &store, 1).await.map_err(|problem| problem.detail)?;
    if proofs.witnessed.has(note.size, witness.key.name(), &note.signed_by) {
        return Ok(Outcome::Current);
    }
    if *old > note.size {
        // A confirmed leader has everything that any leader ever sent.
        let is_ours = *old <= store.trail.end();
        return if is_ours { Err("what it signed is not durable here yet".into()) } else { Ok(Outcome::Conflict) };
    }
    let proof = store.prove_extension(*old, note.size).await?;
    let proof = proof.ok_or("the stored log is shorter than what was announced")?;
    let submission = Submission { old: *old, proof, checkpoint: checkpoint_to_submit(proofs, &store, &note) };
    let url = format!("{}/{ADD_CHECKPOINT}", witness.url);
    let body = Bytes::from(submission.encode());
    let posted = proofs.env.http.post(&url, body, TIMEOUT).await?;
    match (posted.status, witness::size_of(&posted.body)) {
        (200, _) => {
            let line = witness::lines_of(&posted.body, &note.note, &witness.key);
            let line = line.ok_or("its answer is not a line of its own for this checkpoint")?;
            *old = note.size;
            proofs.agreed.lock().insert(witness.key.name().to_owned());
            proofs.witnessed.add(&note, witness.key.name(), line, clock.now());
            metrics::counter!(COSIGNED_TOTAL).increment(1);
            sometimes!(true, "a witness signed the cluster log's checkpoint");
            Ok(Outcome::Current)
        }
        (409, Some(size)) if size != *old => {
            sometimes!(true, "a witness told the size that it had signed");
            *old = size;
            Ok(Outcome::Taught)
        }
        // The witness signed another root for the same size, or a valid proof does not match its
        // history.
        (409 | 422, _) => Ok(Outcome::Conflict),
        (403, _) => {
            Err("it knows no key that signs the cluster log: start it with the new one as another --log".into())
        }
        (status, _) => Err(format!("it answers with status {status}").into()),
    }
}

/// Checkpoint to send to a witness. With the planted bug, it is one of a tree that nobody else
/// sees.
pub(crate) fn checkpoint_to_submit(proofs: &Proofs, store: &AuditStore, note: &PublishedCheckpoint) -> String {
    if !probe::planted("witness-shown-another-tree") {
        return note.note.clone();
    }
    let other = leaf_hash(&note.size.to_be_bytes());
    signing::sign(&proofs.signer, store, note.size, other).unwrap_or_default()
}
