//! Changes the voters of the Raft groups that this node leads to match the topology. The topology
//! lists the desired nodes of each group.
//!
//! The leader waits until every desired node has a replica that is a voter or is ready to become
//! one. It then changes all voters in a single membership change, so a group never gets stuck
//! halfway with an even number of voters. The change uses joint consensus, unless every old quorum
//! intersects every new quorum. If leadership changes in the meantime, the next leader completes
//! the change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::{Fault, timeout};
use nethical_protocol::ids::{GroupId, NodeId, ReplicaId};
use nethical_protocol::topology::{Change, ReplicaPlacement};
use nethical_protocol::{buggify, probe, sometimes};
use nethical_raft::group::{Group, Progress};

use crate::operations::membership::Membership;
use crate::operations::membership::placements::reachable_nodes;
use crate::replicas::control_sync::change::submit_change;
use crate::replicas::control_sync::messages::ControlChangeV1;

/// Timeout for one Raft membership change. If it expires, the leader tries again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of log entries by which a learner may lag when it is promoted to a voter.
const LAG_ENTRIES_MAX: u64 = 256;

/// The groups that have a membership change in progress.
pub type ReconfiguringGroups = Arc<Mutex<BTreeSet<GroupId>>>;

/// Spawns a task that takes the next step towards the desired membership of a group that this node
/// leads. Does nothing if such a task is already running for the group.
pub fn spawn_reconcile(membership: &Arc<Membership>, group: &Group, reconfiguring: &ReconfiguringGroups) {
    if !reconfiguring.lock().insert(group.id()) {
        return;
    }
    let membership = membership.clone();
    let group = group.clone();
    let reconfiguring = reconfiguring.clone();
    membership.env.scope.clone().spawn(async move {
        let result = timeout(&*membership.env.clock, CHANGE_TIMEOUT, reconcile(&membership, &group)).await;
        if let Some(Err(fault)) = result {
            tracing::debug!(partition = %group.id(), %fault, "failed to change the partition's set of replicas; \
                retrying");
        }
        reconfiguring.lock().remove(&group.id());
    });
}

/// Takes at most one step towards the group's desired placement: changes the voters, or else removes
/// surplus learners, or else reports that the placement has settled. Returns `Ok` without a change
/// if the step has to wait, for example for a learner to catch up.
async fn reconcile(membership: &Arc<Membership>, group: &Group) -> Result<(), Fault> {
    let id = group.id();
    let topology = membership.topology.latest();
    let Some(placement) = topology.placement(id) else { return Ok(()) };
    let progress = group.progress();
    if !progress.is_membership_committed {
        return Ok(());
    }

    let desired_voters = |progress: &Progress| {
        let ready = membership.ready_learners.valid_reports(id, progress, group.log().purged_index());
        target_voters(placement, progress, &ready, group.log().last_index())
    };
    let Some(voters) = desired_voters(&progress) else {
        sometimes!(true, "a change of voters waited for a new replica");
        return Ok(());
    };
    let current_voters: BTreeSet<u64> = progress.voters_by_replica.keys().copied().collect();
    if voters != current_voters || progress.is_joint {
        if !progress.is_joint && !has_majority(&voters, &progress, &reachable_nodes(membership)) {
            return Ok(());
        }
        if let Some(successor) = choose_successor(group.replica().0, &voters, &progress) {
            sometimes!(true, "a leader transferred leadership before leaving its partition");
            group.transfer_leadership(ReplicaId(successor)).await;
            return Ok(());
        }

        // Simulate a leader that stalls between choosing the voters and confirming its choice.
        while buggify!("members.stall") {
            membership.env.clock.sleep(Duration::from_millis(50)).await;
        }
        // A learner that reported itself ready to vote is no longer ready if it then installs a
        // snapshot. A newer leader could have sent it a snapshot without this node's knowledge. To
        // rule that out, confirm with a quorum that this node is still the leader (Raft's
        // ReadIndex). Then check the learners' reports again.
        if !voters.is_subset(&current_voters) {
            // Do not add a timeout that is shorter than `CHANGE_TIMEOUT`. The confirmation can be
            // queued behind a heartbeat, and then takes two round trips.
            let is_leader = group.confirm_leadership().await.is_ok();
            sometimes!(!is_leader, "a deposed leader did not promote a learner");
            if !is_leader || desired_voters(&group.progress()).as_ref() != Some(&voters) {
                return Ok(());
            }
        }

        sometimes!(true, "the voters of a partition were changed");
        tracing::info!(partition = %id, ?voters, former = ?current_voters, "changing the partition's voting replicas");
        observe_new_voters(group, &voters, &progress);
        nethical_env::fault_point(&*membership.env.clock, "members.change").await;
        let replaces_lost_voter = |replica: &u64| {
            let node = progress.replicas.get(replica);
            !current_voters.contains(replica)
                && progress.voters_by_replica.values().any(|voter_node| Some(voter_node) == node)
        };
        let is_replacement = voters.iter().any(replaces_lost_voter);
        group.set_voters(voters).await?;
        sometimes!(is_replacement, "a lost replica was replaced under a new id");
        return Ok(());
    }

    let surplus = surplus_replicas(placement, &progress, &voters);
    if !surplus.is_empty() {
        return group.remove_learners(surplus).await;
    }
    membership.ready_learners.clear(id);
    if !placement.is_settled {
        report_settled(membership, group, placement).await?;
    }
    Ok(())
}

/// Reports to the simulator each node that is about to gain a voting replica of the group.
fn observe_new_voters(group: &Group, voters: &BTreeSet<u64>, progress: &Progress) {
    let had_vote = |node: &NodeId| progress.voters_by_replica.values().any(|voter_node| voter_node == node);
    let new = voters.iter().filter_map(|replica| Some((replica, progress.replicas.get(replica)?)));
    for (replica, node) in new.filter(|(_, node)| !had_vote(node)) {
        // The values are the group, the new replica, its node and this leader's last log index.
        probe::observe("members.voter", &[u64::from(group.id().0), *replica, node.0, group.log().last_index()]);
    }
}

/// Reports to the control group that `group` now runs on exactly its desired nodes. The report
/// allows the group's previous nodes to delete their data, so a quorum of the new voters must first
/// confirm that this node is still the leader.
async fn report_settled(
    membership: &Arc<Membership>,
    group: &Group,
    placement: &ReplicaPlacement,
) -> Result<(), Fault> {
    group.confirm_leadership().await.map_err(|error| Fault(error.to_string()))?;
    nethical_env::fault_point(&*membership.env.clock, "members.confirmed").await;
    let settled = Change::Settled { group: group.id(), nodes: placement.desired.clone() };
    submit_change(&membership.control, ControlChangeV1::Topology(settled))
        .await
        .map(drop)
        .map_err(|problem| Fault(problem.detail))
}

/// Returns the desired set of voters: for each desired node, its newest replica that is a voter or
/// is ready to become one. Returns `None` if any desired node has no such replica.
fn target_voters(
    placement: &ReplicaPlacement,
    progress: &Progress,
    ready: &BTreeSet<u64>,
    last_index: u64,
) -> Option<BTreeSet<u64>> {
    let is_caught_up =
        |replica: &u64| progress.matched.get(replica).is_some_and(|index| index + LAG_ENTRIES_MAX >= last_index);
    let may_vote = |replica: &u64| {
        let is_promotable = ready.contains(replica) && is_caught_up(replica);
        progress.voters_by_replica.contains_key(replica) || is_promotable
    };
    let on_node = |node: &NodeId| {
        let incarnations =
            progress.replicas.iter().filter(|(_, on_node)| *on_node == node).map(|(replica, _)| *replica);
        incarnations.filter(|replica| may_vote(replica)).max()
    };
    placement.desired.iter().map(on_node).collect()
}

/// Returns `true` if a majority of the proposed `voters` is on reachable nodes. Joint consensus
/// needs a majority of both the current and the proposed voters, so starting it without that
/// majority would stall a working group.
fn has_majority(voters: &BTreeSet<u64>, progress: &Progress, reachable: &BTreeSet<NodeId>) -> bool {
    let nodes = voters.iter().filter_map(|replica| progress.replicas.get(replica));
    nodes.filter(|node| reachable.contains(*node)).count() * 2 > voters.len()
}

/// Returns the replicas to remove from the group. Only `voters` and the learners that await
/// promotion are kept.
fn surplus_replicas(placement: &ReplicaPlacement, progress: &Progress, voters: &BTreeSet<u64>) -> BTreeSet<u64> {
    let awaits_promotion = |replica: u64, node: &NodeId| {
        placement.desired.contains(node)
            && progress.voters_by_replica.iter().all(|(voter, voter_node)| voter_node != node || *voter < replica)
    };
    let others = progress.replicas.iter().filter(|(replica, _)| !voters.contains(replica));
    others.filter(|(replica, node)| !awaits_promotion(**replica, node)).map(|(replica, _)| *replica).collect()
}

/// Chooses the replica that takes over leadership if the leader is about to be removed from the
/// voters. This is the remaining voter with the longest log. Returns `None` if the leader remains a
/// voter or no replica can take over.
fn choose_successor(local_replica: u64, voters: &BTreeSet<u64>, progress: &Progress) -> Option<u64> {
    if voters.contains(&local_replica) || progress.is_joint {
        return None;
    }
    let remaining = progress.voters_by_replica.keys().copied().filter(|replica| voters.contains(replica));
    remaining.max_by_key(|replica| progress.matched.get(replica))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn placement(desired: &[u64]) -> ReplicaPlacement {
        let desired = desired.iter().copied().map(NodeId).collect();
        ReplicaPlacement::new(GroupId(2), "a", desired)
    }

    /// Builds a leader's progress from `(replica id, node)` pairs and the ids of the voters. All
    /// replicas have the complete log.
    fn progress(replicas: &[(u64, u64)], voters_by_replica: &[u64]) -> Progress {
        let replicas: BTreeMap<u64, NodeId> = replicas.iter().map(|(id, node)| (*id, NodeId(*node))).collect();
        let matched = replicas.keys().map(|replica| (*replica, 1_000)).collect();
        let voters_by_replica =
            replicas.iter().filter(|(id, _)| voters_by_replica.contains(id)).map(|(id, node)| (*id, *node)).collect();
        Progress { replicas, voters_by_replica, matched, ..Progress::default() }
    }

    #[test]
    fn voters_change_only_when_every_wanted_node_has_a_replica_that_can_vote() {
        let now = progress(&[(11, 1), (21, 2), (31, 3), (41, 4)], &[11, 21, 31]);
        let desired = placement(&[1, 2, 4]);
        assert_eq!(target_voters(&desired, &now, &BTreeSet::new(), 1_000), None, "node 4 is not ready");
        assert_eq!(target_voters(&desired, &now, &[41].into(), 2_000), None, "node 4 is far behind");
        assert_eq!(target_voters(&desired, &now, &[41].into(), 1_001), Some([11, 21, 41].into()));
        assert_eq!(surplus_replicas(&desired, &now, &[11, 21, 41].into()), [31].into());
        assert_eq!(choose_successor(31, &[11, 21, 41].into(), &now), Some(21));
        assert_eq!(choose_successor(11, &[11, 21, 41].into(), &now), None, "the leader stays");
    }

    #[test]
    fn five_voters_shrink_to_three_only_if_two_of_the_three_are_reachable() {
        let now = progress(&[(11, 1), (21, 2), (31, 3), (41, 4), (51, 5)], &[11, 21, 31, 41, 51]);
        let reachable: BTreeSet<NodeId> = [1, 4, 5].map(NodeId).into();
        assert!(!has_majority(&[11, 21, 31].into(), &now, &reachable));
        assert!(has_majority(&[11, 21, 41].into(), &now, &reachable));
    }

    #[test]
    fn a_lost_replica_remains_a_voter_until_its_replacement_is_ready() {
        let now = progress(&[(11, 1), (21, 2), (31, 3), (32, 3)], &[11, 21, 31]);
        let desired = placement(&[1, 2, 3]);
        assert_eq!(target_voters(&desired, &now, &BTreeSet::new(), 1_000), Some([11, 21, 31].into()));
        assert!(surplus_replicas(&desired, &now, &[11, 21, 31].into()).is_empty(), "32 is on its way");
        assert_eq!(target_voters(&desired, &now, &[32].into(), 1_000), Some([11, 21, 32].into()));
        let later = progress(&[(11, 1), (21, 2), (31, 3), (32, 3)], &[11, 21, 32]);
        assert_eq!(surplus_replicas(&desired, &later, &[11, 21, 32].into()), [31].into());
    }
}
