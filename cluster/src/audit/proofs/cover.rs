//! Finds the entry of the cluster log that covers a leaf of a partition's log.

use std::sync::Arc;
use std::time::Duration;

use nethical_audit::proof::Proof;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, LogId, NodeId};

use crate::audit::proofs::messages::{CoverRequestV1, CoverResponseV1};
use crate::audit::proofs::{Proofs, checkpoint};
use crate::control::leader_memory::lines;
use crate::replicas::Plain;
use crate::replicas::leaders::{control_here, control_leader};
use crate::rules::ControlMachine;
use crate::rules::cluster_log::Newest;

/// Time limit for a node's answer.
const COVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Entry of the cluster log that covers a leaf of a partition's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cover {
    /// Checkpoint of the partition with its cosignatures.
    pub note: String,
    /// The same checkpoint, exactly as in the cluster log.
    pub leaf: String,
    /// Proof that the entry is in a checkpoint of the cluster log (c2sp.org/tlog-proof).
    pub proof: String,
}

/// True if enough replicas have vouched for the note that a quorum holds its leaves.
pub(crate) fn is_vouched(proofs: &Proofs, group: GroupId, note: &str) -> bool {
    lines(note) > proofs.topology.placed(group).len() / 2
}

pub(crate) fn partitions(proofs: &Proofs) -> Vec<GroupId> {
    proofs.topology.partitions().collect()
}

pub(crate) fn newest(control: &Plain<ControlMachine>, log: LogId) -> Option<Newest> {
    control.machine.lock().log.newest(log)
}

/// Finds the entry of the cluster log that covers a decision with a checkpoint confirmed by a
/// quorum. Asks the control group's leader. `None` if there is no such entry yet or if the leader
/// cannot answer.
pub async fn cover(proofs: &Arc<Proofs>, id: DecisionId) -> Option<Cover> {
    let ask = CoverRequestV1 { group: id.log.group.0, era: id.log.era, leaf_index: id.leaf_index };
    match proofs.rpc.ask(control_leader(&proofs.replicas)?, &ask, COVER_TIMEOUT).await? {
        CoverResponseV1::Covered { note, leaf, proof } => Some(Cover { note, leaf, proof }),
        CoverResponseV1::Not => None,
    }
}

impl CoverRequestV1 {
    pub(crate) async fn handle(self, proofs: Arc<Proofs>, _: NodeId) -> CoverResponseV1 {
        let found = cover_here(&proofs, &self).await.ok().flatten();
        found.map_or(CoverResponseV1::Not, |Cover { note, leaf, proof }| CoverResponseV1::Covered { note, leaf, proof })
    }
}

async fn cover_here(proofs: &Arc<Proofs>, ask: &CoverRequestV1) -> Result<Option<Cover>, Problem> {
    let log = LogId { group: GroupId(ask.group), era: ask.era };
    let (Some(control), Some(store)) = (control_here(&proofs.replicas), proofs.replicas.audit(GroupId::CONTROL)) else {
        return Ok(None);
    };
    let Some(Newest { size, index }) = newest(&control, log).filter(|newest| newest.size > ask.leaf_index) else {
        return Ok(None);
    };
    // A receipt needs cosignatures of a quorum. A new leader has collected them after one round.
    let note = proofs.gathered.note(log, size).filter(|note| is_vouched(proofs, log.group, note));
    let Some(note) = note else { return Ok(None) };
    let broken = |error: std::io::Error| Problem::new(Code::Internal, error.to_string());
    let checkpoint = checkpoint::shown(proofs, &store, index + 1).await?;
    let leaf = store.read(index, 1).await.map_err(broken)?.into_iter().next();
    let hashes = store.prove_at(index, checkpoint.size).await.map_err(broken)?;
    let (Some((leaf, _)), Some(hashes)) = (leaf, hashes) else { return Ok(None) };
    let Ok(leaf) = String::from_utf8(leaf) else { return Ok(None) };
    let proof = Proof { extra: None, index, hashes, checkpoint: checkpoint.note }.encode();
    Ok(Some(Cover { note, leaf, proof }))
}
