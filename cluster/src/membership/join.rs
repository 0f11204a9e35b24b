//! Helps replicas to find and join their groups: answers peers that ask about their replica, and
//! lets a leader add new replicas. They first receive the log without a vote, and report when they
//! are ready for one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::timeout;
use nethical_protocol::ids::{GroupId, NodeId, ReplicaId};
use nethical_raft::group::Progress;
use nethical_raft::repair::Salvage;

use crate::membership::Membership;
use crate::membership::messages::{HelloRequestV1, HelloResponseV1, JoinRequestV2, JoinResponseV2};
use crate::replicas::leaders::local_control_replica;

/// Time limit for adding a replica. After it, the replica asks again.
const ADD_TIMEOUT: Duration = Duration::from_secs(5);

/// Replicas that are ready for a vote, as reported to this node as their leader, with the term and
/// index of the last entry that each had applied then.
#[derive(Default)]
pub struct Ready(Mutex<BTreeMap<GroupId, BTreeMap<u64, TermAndIndex>>>);

type TermAndIndex = (u64, u64);

impl Ready {
    /// Replicas of a group whose reports still hold, given this leader's status and the last index
    /// that it has purged.
    ///
    /// A snapshot voids a report, because the replica must then fetch the audit trail before it.
    /// Earlier leaders have no newer snapshot for a replica that has applied an entry of this term.
    /// This leader sends none to a replica that it knows to have all purged entries.
    pub fn of(&self, group: GroupId, leader: &Progress, purged: u64) -> BTreeSet<u64> {
        let is_matched = |replica: &u64| leader.matched.get(replica).is_some_and(|index| *index >= purged);
        let all = self.0.lock();
        let reports = all.get(&group).into_iter().flatten();
        let current = reports.filter(|(_, (term, applied))| *term == leader.term && *applied >= purged);
        current.map(|(replica, _)| *replica).filter(is_matched).collect()
    }

    fn note(&self, request: &JoinRequestV2) {
        let mut all = self.0.lock();
        let ready = all.entry(request.group).or_default();
        if request.is_ready {
            ready.insert(request.replica, (request.applied_term, request.applied));
        } else {
            ready.remove(&request.replica);
        }
    }

    /// Forgets the replicas of a group, because all wanted ones vote.
    pub fn clear(&self, group: GroupId) {
        self.0.lock().remove(&group);
    }
}

impl HelloRequestV1 {
    /// Answers a peer with this node's knowledge of the peer's replica.
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> HelloResponseV1 {
        let group = self.group;
        let bootstrap_ready = membership.replicas.is_bootstrap_ready(group);
        // A replica that is still starting knows no members yet, but its log has them.
        let has_log = membership.replicas.wal.last(group).is_some() || membership.replicas.wal.purged(group).is_some();
        // The log of a replica that waits for its repair is in a salvage.
        let has_log = has_log || Salvage::groups(&*membership.env.disk).await.is_ok_and(|all| all.contains(&group));
        // An added partition that has settled was bootstrapped, even if this node has lost it.
        let is_settled = membership.topology.now().placement(group).is_some_and(|placement| placement.is_settled);
        // The cluster log remembers a partition whose only copy is lost.
        let newest = local_control_replica(&membership.replicas)
            .and_then(|control| control.machine.lock().log.newest(membership.topology.now().log(group)));
        let has_checkpoint = newest.is_some_and(|newest| newest.size > 0);
        let has_history = has_log || has_checkpoint || (is_settled && membership.topology.was_added(group));
        let Some(progress) = membership.replicas.replica(group).map(|replica| replica.progress()) else {
            // A group that has moved away was bootstrapped. Without this word, a node that lost its
            // disk would begin its first incarnation again.
            let has_moved = membership.topology.now().placement(group).is_some_and(|placement| placement.moves > 0);
            return HelloResponseV1 {
                bootstrap_ready,
                bootstrapped: has_history || has_moved,
                ..HelloResponseV1::default()
            };
        };
        let confirmed = membership.replicas.confirms(group).await;
        let progress = membership.replicas.replica(group).map_or(progress, |replica| replica.progress());
        let mut incarnations =
            progress.replicas.iter().filter(|(_, node)| **node == self.node).map(|(replica, _)| *replica);
        let replica = incarnations.next_back();
        let voter = progress.voting.iter().filter(|(_, node)| **node == self.node).map(|(replica, _)| *replica).max();
        let acknowledged = replica.and_then(|replica| membership.replicas.acknowledged(group, replica, &progress));
        let bootstrapped = has_history || !progress.replicas.is_empty();
        HelloResponseV1 { bootstrap_ready, bootstrapped, replica, acknowledged, voter, confirmed }
    }
}

impl JoinRequestV2 {
    /// Adds the asking node's replica, if this node leads the group and the topology wants it
    /// there.
    pub(crate) async fn handle(self, membership: Arc<Membership>, from: NodeId) -> JoinResponseV2 {
        let id = self.group;
        let Some(group) = membership.replicas.replica(id) else { return JoinResponseV2::NotLeader(None) };
        let leadership = *group.leadership().borrow();
        if !leadership.here {
            return JoinResponseV2::NotLeader(leadership.leader.map(|node| node.0));
        }
        if !membership.topology.placed(id).contains(&from) {
            return JoinResponseV2::Failed(format!("partition {id} is not wanted on node {from}"));
        }
        if !group.progress().replicas.contains_key(&self.replica) {
            tracing::info!(partition = %id, node = %from, replica = self.replica, "a new replica gets the log");
            let added = timeout(&*membership.env.clock, ADD_TIMEOUT, group.add_learner(ReplicaId(self.replica), from));
            match added.await {
                Some(Ok(())) => {}
                Some(Err(fault)) => return JoinResponseV2::Failed(fault.0),
                None => return JoinResponseV2::Failed("no quorum answers".to_owned()),
            }
        }
        membership.ready.note(&self);
        JoinResponseV2::Noted
    }
}

impl Membership {
    /// Describes what this node's replica of a group must still fetch before it can vote: the audit
    /// trail or the key-encryption key. `None` if it has both.
    pub fn lacks(&self, group: GroupId) -> Option<String> {
        if let Some((stored, wanted)) = self.replicas.audit(group).and_then(|store| store.durable_gap()) {
            return Some(format!("has {stored} of {wanted} entries of the audit trail"));
        }
        let ring =
            self.replicas.partition(group).and_then(|replica| replica.machine.lock().ledger.subjects().ring())?;
        let has_key = self.keys.ring_keys.get(group, ring).is_some();
        (!has_key).then(|| "lacks the partition's key-encryption key".to_owned())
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
    fn a_report_counts_only_while_no_snapshot_can_have_overtaken_it() {
        let ready = Ready::default();
        let report = JoinRequestV2 { group: GROUP, replica: 41, is_ready: true, applied: 37, applied_term: 3 };
        ready.note(&report);
        assert_eq!(ready.of(GROUP, &leader(3, 40), 37), BTreeSet::from([41]));
        assert!(ready.of(GROUP, &leader(3, 40), 38).is_empty(), "it may have got this leader's snapshot");
        assert!(ready.of(GROUP, &leader(3, 20), 37).is_empty(), "this leader may be sending a snapshot");
        assert!(ready.of(GROUP, &leader(5, 63), 37).is_empty(), "the leader of term 4 may have sent one");
        ready.note(&JoinRequestV2 { is_ready: false, ..report });
        assert!(ready.of(GROUP, &leader(3, 40), 37).is_empty(), "it has withdrawn its report");
    }
}
