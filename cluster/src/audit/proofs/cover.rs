//! Finds the cluster log entry that covers a given leaf of a partition's audit log. Each entry is a
//! checkpoint of one partition's log, and it *covers* all leaves that were in the log at that
//! checkpoint.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::ids::{DecisionId, GroupId, LogId, NodeId};

use crate::audit::proofs::messages::{CoverRequestV1, CoveringCheckpointV1};
use crate::audit::proofs::{Proofs, checkpoint};
use crate::control::state::cluster_log::LatestCheckpoint;
use crate::replicas::ControlReplica;
use crate::replicas::control_sync::volatile_state::cosignature_count;
use crate::replicas::leaders::{control_leader, local_control_replica};

/// Timeout for the request to the control group's leader.
const COVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns `true` if the checkpoint `note` has cosignatures from a majority of the group's
/// voters.
pub(crate) fn has_quorum_cosigned(proofs: &Proofs, group: GroupId, note: &str) -> bool {
    cosignature_count(note) > proofs.topology.confirmed_voters(group).len() / 2
}

/// Returns the size of the newest checkpoint of `log` in the cluster log, and the index of its
/// entry there.
pub(crate) fn latest_logged(control: &ControlReplica, log: LogId) -> Option<LatestCheckpoint> {
    control.machine.lock().cluster_log.newest(log)
}

/// Asks the control group's leader for a cluster log entry that covers a decision and whose
/// checkpoint was cosigned by a quorum. Returns `None` if there is no such entry yet, or if the
/// leader cannot provide it.
pub async fn fetch_cover(proofs: &Arc<Proofs>, id: DecisionId) -> Option<CoveringCheckpointV1> {
    let request =
        CoverRequestV1 { group: id.log.group.0, era: proofs.topology.latest().era(), leaf_index: id.leaf_index };
    let leader = control_leader(&proofs.replicas)?;
    proofs.rpc.while_reachable(leader, proofs.rpc.call_any(leader, &request, COVER_TIMEOUT)).await??
}

impl CoverRequestV1 {
    /// Returns the partition's newest checkpoint in the cluster log, with a proof that the cluster
    /// log contains it, if that checkpoint covers the requested leaf.
    ///
    /// Returns `None` if there is no such checkpoint yet, and on any failure. The reason does not
    /// matter to the requester, which then issues a receipt without this proof.
    pub(crate) async fn handle(self, proofs: Arc<Proofs>, _: NodeId) -> Option<CoveringCheckpointV1> {
        let log = LogId { group: GroupId(self.group), era: self.era };
        let control = local_control_replica(&proofs.replicas)?;
        let cluster_log = proofs.replicas.audit_store(GroupId::CONTROL)?;
        let LatestCheckpoint { size: partition_size, index: entry_index } = latest_logged(&control, log)?;
        if partition_size <= self.leaf_index {
            return None;
        }

        // A receipt needs a checkpoint that a quorum of replicas has cosigned. These cosignatures
        // are kept only in memory, so a new leader of the control group has none until it has
        // collected the checkpoints once.
        let note = proofs.partition_checkpoints.note(log, partition_size)?;
        if !has_quorum_cosigned(&proofs, log.group, &note) {
            return None;
        }

        // The cluster log's own checkpoint must be large enough to include the entry.
        let size_min = entry_index + 1;
        let published = checkpoint::best_checkpoint(&proofs, &cluster_log, size_min).await.ok()?;
        let inclusion = checkpoint::prove_inclusion(&cluster_log, entry_index, published.size, published.note).await;
        let Ok(Some((leaf, proof))) = inclusion else { return None };
        Some(CoveringCheckpointV1 { note, leaf: String::from_utf8(leaf).ok()?, proof })
    }
}
