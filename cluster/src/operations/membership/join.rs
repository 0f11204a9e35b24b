//! Handles the RPCs with which a replica finds and joins its Raft group.
//!
//! A starting node first asks its peers what they know about its replica. A new replica then asks
//! the leader to add it. It receives the log as a learner, and reports when it is ready to become a
//! voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::timeout;
use nethical_protocol::ids::{GroupId, NodeId, ReplicaId};
use nethical_protocol::sometimes;
use nethical_raft::group::Progress;
use nethical_raft::repair::Salvage;

use crate::operations::membership::Membership;
use crate::operations::membership::messages::{
    BootstrappedRequestV1, BootstrappedResponseV1, JoinRequestV2, JoinResponseV2, PeerPollRequestV1, PeerPollResponseV1,
};
use crate::replicas::leaders::local_control_replica;

/// Timeout for adding a learner. If it expires, the replica repeats its request.
const ADD_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a quorum to confirm the control group's leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Learners that have reported to this node, their leader, that they are ready to become voters.
/// Each report stores the term and index of the last entry that the learner had applied.
#[derive(Default)]
pub struct ReadyLearners(Mutex<BTreeMap<GroupId, BTreeMap<u64, TermAndIndex>>>);

type TermAndIndex = (u64, u64);

impl ReadyLearners {
    /// Returns the replicas of `group` whose readiness reports are still valid. `leader` is this
    /// leader's replication status, and `purged` is the last index that it has removed from its
    /// Raft log.
    ///
    /// A replica that installs a snapshot is no longer ready, because it must fetch the audit trail
    /// up to that snapshot. A report is valid only if no snapshot can have arrived after it. Two
    /// conditions ensure this:
    /// - The replica has applied an entry of the current term, so no earlier leader has a newer
    ///   snapshot to send.
    /// - The replica has received every entry that this leader has purged, so this leader has no
    ///   reason to send a snapshot.
    pub fn valid_reports(&self, group: GroupId, leader: &Progress, purged: u64) -> BTreeSet<u64> {
        let is_matched = |replica: &u64| leader.matched.get(replica).is_some_and(|index| *index >= purged);
        let by_group = self.0.lock();
        let reports = by_group.get(&group).into_iter().flatten();
        sometimes!(reports.clone().any(|(_, (_, applied))| *applied < purged), "a purge outdated a learner's report");
        let current = reports.filter(|(_, (term, applied))| *term == leader.term && *applied >= purged);
        current.map(|(replica, _)| *replica).filter(is_matched).collect()
    }

    fn record(&self, request: &JoinRequestV2) {
        let mut by_group = self.0.lock();
        let ready = by_group.entry(request.group).or_default();
        if request.is_ready {
            ready.insert(request.replica, (request.applied_term, request.applied));
        } else {
            ready.remove(&request.replica);
        }
    }

    /// Discards the readiness reports of a group. Called once all desired replicas are voters.
    pub fn clear(&self, group: GroupId) {
        self.0.lock().remove(&group);
    }
}

impl PeerPollRequestV1 {
    /// Returns what this node knows about the group and about the sender's replica in it.
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> PeerPollResponseV1 {
        let group = self.group;
        let is_bootstrap_ready = membership.replicas.is_bootstrap_ready(group);
        // A replica that is still starting has not loaded its Raft membership yet, so check the
        // write-ahead log (WAL) for the group's entries instead.
        let has_log = membership.replicas.wal.last_entry(group).is_some()
            || membership.replicas.wal.purged_index(group).is_some();
        // While a replica waits for repair, its log is kept in a separate salvage file instead of
        // the WAL.
        let has_log = has_log
            || Salvage::list_groups(&*membership.env.disk).await.is_ok_and(|salvaged| salvaged.contains(&group));
        // A placement is settled once a quorum of the group has confirmed its members. For a
        // partition that was added after cluster creation, this proves that the group has been
        // bootstrapped. The proof works even if this node has lost its own replica.
        let is_settled = membership.topology.latest().placement(group).is_some_and(|placement| placement.is_settled);
        let has_history = has_log || (is_settled && membership.topology.was_added(group));
        let Some(progress) = membership.replicas.replica(group).map(|replica| replica.progress()) else {
            // A group that has moved to other nodes must have been bootstrapped. Report it as
            // bootstrapped. Otherwise, a node that lost its disk would treat the group as new and
            // reuse its original replica id.
            let has_moved = membership.topology.latest().placement(group).is_some_and(|placement| placement.moves > 0);
            sometimes!(has_history, "a node was polled before its replica had started");
            return PeerPollResponseV1 {
                is_bootstrap_ready,
                is_bootstrapped: has_history || has_moved,
                ..PeerPollResponseV1::default()
            };
        };
        let is_confirmed_leader = membership.replicas.confirm_leadership(group).await;
        // The membership may have changed during the confirmation.
        let progress = membership.replicas.replica(group).map_or(progress, |replica| replica.progress());
        let mut incarnations =
            progress.replicas.iter().filter(|(_, node)| **node == self.node).map(|(replica, _)| *replica);
        // A node's newest replica has the highest id.
        let replica = incarnations.next_back();
        let acknowledged =
            replica.and_then(|replica| membership.replicas.highest_acknowledged(group, replica, &progress));
        let is_bootstrapped = has_history || !progress.replicas.is_empty();
        PeerPollResponseV1 { is_bootstrap_ready, is_bootstrapped, replica, acknowledged, is_confirmed_leader }
    }
}

impl BootstrappedRequestV1 {
    /// Returns whether the control group has recorded the partition's bootstrap. Returns `None`
    /// unless a quorum confirms in time that this node leads the control group.
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> Option<BootstrappedResponseV1> {
        let control = local_control_replica(&membership.replicas)?;
        timeout(&*membership.env.clock, CONFIRM_TIMEOUT, control.group.confirm_leadership()).await?.ok()?;
        let machine = control.machine.lock();
        let epoch = machine.state.topology().map_or(0, |topology| topology.epoch);
        let is_bootstrapped = machine.bootstrapped.contains(&self.group);
        Some(BootstrappedResponseV1 { is_bootstrapped, epoch })
    }
}

impl JoinRequestV2 {
    /// Adds the sender's replica as a learner and records whether it is ready to vote. This node
    /// must lead the Raft group, and the topology must assign a replica of the group to the sender.
    pub(crate) async fn handle(self, membership: Arc<Membership>, from: NodeId) -> JoinResponseV2 {
        let id = self.group;
        let Some(group) = membership.replicas.replica(id) else { return JoinResponseV2::NotLeader(None) };
        let leadership = *group.leadership().borrow();
        if !leadership.is_leader {
            return JoinResponseV2::NotLeader(leadership.leader.map(|node| node.0));
        }
        if !membership.topology.desired_nodes(id).contains(&from) {
            return JoinResponseV2::Failed(format!(
                "cannot add the replica: partition {id} is not assigned to node \
                {from}"
            ));
        }
        if !group.progress().replicas.contains_key(&self.replica) {
            tracing::info!(partition = %id, node = %from, replica = self.replica, "adding a new replica as a learner");
            let added = timeout(&*membership.env.clock, ADD_TIMEOUT, group.add_learner(ReplicaId(self.replica), from));
            match added.await {
                Some(Ok(())) => {}
                Some(Err(fault)) => return JoinResponseV2::Failed(fault.0),
                None => {
                    return JoinResponseV2::Failed(
                        "timed out waiting for a quorum of the partition's \
                    replicas"
                            .to_owned(),
                    );
                }
            }
        }
        membership.ready_learners.record(&self);
        JoinResponseV2::Accepted
    }
}

impl Membership {
    /// Describes what the local replica of `group` must still fetch before it can become a voter:
    /// the audit trail or the key-encryption key. Returns `None` if it has both.
    pub fn missing_for_promotion(&self, group: GroupId) -> Option<String> {
        let gap = self.replicas.audit_store(group).and_then(|store| store.durable_gap());
        if let Some((stored, expected)) = gap {
            return Some(format!("has fetched {stored} of {expected} audit records"));
        }
        let kek_id = self
            .replicas
            .partition(group)
            .and_then(|replica| replica.machine.lock().ledger.subjects().current_kek_id())?;
        let has_key = self.keys.kek_store.get(group, kek_id).is_some();
        (!has_key).then(|| "is missing the partition's key-encryption key".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(2);

    fn leader(term: u64, matched: u64) -> Progress {
        Progress { term, matched: BTreeMap::from([(41, matched)]), ..Progress::default() }
    }

    #[test]
    fn a_readiness_report_is_valid_only_if_no_snapshot_can_have_followed_it() {
        let ready = ReadyLearners::default();
        let report = JoinRequestV2 { group: GROUP, replica: 41, is_ready: true, applied: 37, applied_term: 3 };
        ready.record(&report);
        assert_eq!(ready.valid_reports(GROUP, &leader(3, 40), 37), BTreeSet::from([41]));
        assert!(ready.valid_reports(GROUP, &leader(3, 40), 38).is_empty(), "it may have got this leader's snapshot");
        assert!(ready.valid_reports(GROUP, &leader(3, 20), 37).is_empty(), "this leader may be sending a snapshot");
        assert!(ready.valid_reports(GROUP, &leader(5, 63), 37).is_empty(), "the leader of term 4 may have sent one");
        ready.record(&JoinRequestV2 { is_ready: false, ..report });
        assert!(ready.valid_reports(GROUP, &leader(3, 40), 37).is_empty(), "it has withdrawn its report");
    }
}
