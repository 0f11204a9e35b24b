//! Maintains the cluster log: the control group's leader collects the published checkpoints of all
//! partitions and proposes them as entries.
//!
//! The collected data exists only in this leader's memory; a new leader collects it again within
//! one round. No other task waits for this. Apply decides which checkpoints become leaves
//! ([`crate::rules::cluster_log`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;

use nethical_audit::checkpoint::{Checkpoint, CheckpointError};
use nethical_audit::cluster::{ClusterLeaf, ClusterLeafError};
use nethical_audit::note::NoteError;
use nethical_audit::publish::Resource;
use nethical_audit_store::AuditStore;
use nethical_env::timeout;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, LogId};
use nethical_protocol::{probe, sometimes};

use crate::audit::proofs::cover::{has_quorum_cosigned, newest};
use crate::audit::proofs::{Proofs, publish};
use crate::audit::signing;
use crate::replicas::SystemReplica;
use crate::replicas::leaders::local_control_replica;
use crate::rules::{ControlEntryV1, ControlMachine};

/// Interval between two rounds, in milliseconds.
const EVERY_MS: u64 = 10_000;
/// Interval between two checks for a due round.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Growth in leaves since its last recorded checkpoint at which a log does not wait for the next
/// round.
const GROWN_LEAVES: u64 = 4_096;
/// Number of logs asked at once.
const ASKED_AT_ONCE: usize = 8;
/// Time limit for a quorum to confirm the leader, and for the group to apply a proposal.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Collects checkpoints while this node leads the control group. Runs until the node stops.
pub async fn gather(proofs: Arc<Proofs>) {
    let clock = proofs.env.clock.clone();
    let mut last: Option<Duration> = None;
    loop {
        clock.tick(POLL_INTERVAL.min(every())).await;
        let Some(control) =
            local_control_replica(&proofs.replicas).filter(|control| control.group.leadership().borrow().here)
        else {
            proofs.gathered.clear();
            last = None;
            continue;
        };
        let is_void = proofs.gathered.is_void.swap(false, Ordering::SeqCst);
        let is_due = is_void || last.is_none_or(|last| clock.now().saturating_sub(last) >= every());
        if is_due || has_grown(&proofs, &control) {
            last = Some(clock.now());
            if let Err(problem) = round(&proofs, &control).await {
                tracing::debug!(why = problem.detail, "no checkpoints are gathered this time");
            }
        }
    }
}

fn every() -> Duration {
    Duration::from_millis(probe::knob("cluster-log.every-ms", EVERY_MS))
}

/// True if a log with a copy on this node has grown a lot. Growth of other logs is only noticed in
/// a round.
fn has_grown(proofs: &Proofs, control: &SystemReplica<ControlMachine>) -> bool {
    let grown = |store: Arc<AuditStore>| {
        let known = newest(control, store.log()).map_or(0, |newest| newest.size);
        store.trail.end() >= known.saturating_add(GROWN_LEAVES)
    };
    proofs.replicas.audits().into_iter().filter(|store| store.log().group.is_partition()).any(grown)
}

/// One round: asks all logs that may have news, and proposes checkpoints that cover more than the
/// cluster log.
async fn round(proofs: &Arc<Proofs>, control: &SystemReplica<ControlMachine>) -> Result<(), Problem> {
    let late = || Problem::new(Code::NoQuorum, "the control group did not answer in time");
    let clock = &*proofs.env.clock;
    timeout(clock, TIMEOUT, control.group.confirm()).await.and_then(Result::ok).ok_or_else(late)?;
    let asked: Vec<GroupId> =
        proofs.topology.partitions().filter(|group| may_have_grown(proofs, control, *group)).collect();
    let asks = futures::stream::iter(asked.into_iter().map(|group| fetch(proofs.clone(), group)));
    let mut found: Vec<(ClusterLeaf, String, String)> =
        asks.buffer_unordered(ASKED_AT_ONCE).filter_map(|found| async move { found }).collect().await;
    found.sort_by_key(|(leaf, ..)| leaf.log);
    let mut news = Vec::new();
    for (leaf, text, note) in found {
        let size = leaf.checkpoint.size;
        proofs.gathered.keep(leaf.log, size, note);
        if newest(control, leaf.log).is_none_or(|newest| newest.size < size) {
            news.push(text);
        }
    }
    if news.is_empty() {
        return Ok(());
    }
    let reply = control.group.propose(ControlEntryV1::Checkpoints(news).to_bytes()).await.map_err(|_| late())?;
    timeout(clock, TIMEOUT, reply).await.and_then(Result::ok).ok_or_else(late)?;
    sometimes!(true, "checkpoints were added to the cluster log");
    Ok(())
}

/// False if this node's own copy shows that the log has not grown since the last round.
fn may_have_grown(proofs: &Proofs, control: &SystemReplica<ControlMachine>, group: GroupId) -> bool {
    let Some(store) = proofs.replicas.audit(group) else { return true };
    let size = store.trail.end();
    let is_known = newest(control, store.log()).is_some_and(|newest| newest.size == size);
    !is_known || proofs.gathered.note(store.log(), size).is_none_or(|note| !has_quorum_cosigned(proofs, group, &note))
}

/// Published checkpoint of a log: parsed, as a leaf, and in its original form. `None` if there is
/// none with a valid signature of the log's key.
async fn fetch(proofs: Arc<Proofs>, group: GroupId) -> Option<(ClusterLeaf, String, String)> {
    let note = publish::published(proofs.clone(), group, Resource::Checkpoint).await.ok()?;
    let note = String::from_utf8(note.to_vec()).ok()?;
    let cluster = &proofs.options.cluster;
    let origin = Checkpoint::parse_unverified(&note).ok()?.origin;
    let log = LogId::of_origin(cluster, &origin).filter(|log| log.group == group)?;
    let keys = signing::keys_of(&proofs.signer, &log.origin(cluster));
    match ClusterLeaf::of_note(cluster, &note, &keys) {
        Ok((leaf, text)) => Some((leaf, text, note)),
        // A replica that has not received the latest key rotation still signs with an older key.
        Err(ClusterLeafError::Checkpoint(CheckpointError::Note(NoteError::NoKnownKey))) => {
            tracing::debug!(partition = %group, "a published checkpoint is signed by no key in force");
            None
        }
        Err(error) => {
            tracing::error!(partition = %group, %error, "a published checkpoint is not to be believed");
            None
        }
    }
}
