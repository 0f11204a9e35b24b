//! Changes the voters of the Raft groups that this node leads to match the topology. The topology
//! lists the *desired nodes* of each group, which are the nodes that should host its replicas.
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
use nethical_protocol::topology::{Change, Placement};
use nethical_protocol::{buggify, probe, sometimes};
use nethical_raft::group::{Group, Progress};

use crate::control::change::change;
use crate::control::messages::ChangeRulesV1;
use crate::membership::Membership;
use crate::membership::placements::present;

/// Timeout for one Raft membership change. If it expires, the leader tries again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of log entries by which a learner may lag when it is promoted to a voter.
const BEHIND_MAX: u64 = 256;

/// The groups that have a membership change in progress.
pub type ReconfiguringGroups = Arc<Mutex<BTreeSet<GroupId>>>;

/// Spawns a task that takes the next step towards the desired membership of a group that this node
/// leads. Does nothing if such a task is already running for the group.
pub fn settle(membership: &Arc<Membership>, group: &Group, changing: &ReconfiguringGroups) {
    if !changing.lock().insert(group.id()) {
        return;
    }
    let membership = membership.clone();
    let group = group.clone();
    let changing = changing.clone();
    membership.env.scope.clone().spawn(async move {
        let stepped = timeout(&*membership.env.clock, CHANGE_TIMEOUT, step(&membership, &group)).await;
        if let Some(Err(fault)) = stepped {
            tracing::debug!(partition = %group.id(), %fault, "failed to change the partition's set of replicas; \
                retrying");
        }
        changing.lock().remove(&group.id());
    });
}

async fn step(membership: &Arc<Membership>, group: &Group) -> Result<(), Fault> {
    let id = group.id();
    let topology = membership.topology.now();
    let Some(placement) = topology.placement(id) else { return Ok(()) };
    let progress = group.progress();
    if !progress.is_membership_committed {
        return Ok(());
    }
    let wanted_voters = |progress: &Progress| {
        let ready = membership.ready.of(id, progress, group.log().purged_index());
        voters(placement, progress, &ready, group.log().last_index())
    };
    let Some(voters) = wanted_voters(&progress) else { return Ok(()) };
    let votes_now: BTreeSet<u64> = progress.voting.keys().copied().collect();
    if voters != votes_now || progress.is_joint {
        if !progress.is_joint && !has_majority(&voters, &progress, &present(membership)) {
            return Ok(());
        }
        if let Some(successor) = successor(group.replica().0, &voters, &progress) {
            sometimes!(true, "a leader transferred leadership before leaving its partition");
            group.transfer(ReplicaId(successor)).await;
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
        let is_unchecked =
            probe::planted("promotion-without-raft-log") || probe::planted("promotion-without-read-index");
        if !voters.is_subset(&votes_now) && !is_unchecked {
            // Do not add a timeout that is shorter than `CHANGE_TIMEOUT`. The confirmation can be
            // queued behind a heartbeat, and then takes two round trips.
            let is_leader = if probe::planted("promotion-timeout-too-short") {
                membership.replicas.confirms(id).await
            } else {
                group.confirm().await.is_ok()
            };
            if !is_leader || wanted_voters(&group.progress()).as_ref() != Some(&voters) {
                return Ok(());
            }
        }
        sometimes!(true, "the voters of a partition were changed");
        tracing::info!(partition = %id, ?voters, former = ?votes_now, "changing the partition's voting replicas");
        report(group, &voters, &progress);
        nethical_env::pass(&*membership.env.clock, "members.change").await;
        let has_lost = |replica: &u64| {
            let node = progress.replicas.get(replica);
            !votes_now.contains(replica) && progress.voting.values().any(|of| Some(of) == node)
        };
        let replaces = voters.iter().any(has_lost);
        group.set_voters(voters).await?;
        sometimes!(replaces, "a lost replica was replaced under a new id");
        return Ok(());
    }
    let unwanted = unwanted(placement, &progress, &voters);
    if !unwanted.is_empty() {
        return group.forget(unwanted).await;
    }
    membership.ready.clear(id);
    if !placement.is_settled {
        confirm(membership, group, placement).await?;
    }
    Ok(())
}

/// Reports to the simulator each node that is about to gain a voting replica of the group.
fn report(group: &Group, voters: &BTreeSet<u64>, progress: &Progress) {
    let had_vote = |node: &NodeId| progress.voting.values().any(|of| of == node);
    let new = voters.iter().filter_map(|replica| Some((replica, progress.replicas.get(replica)?)));
    for (replica, node) in new.filter(|(_, node)| !had_vote(node)) {
        // The values are the group, the new replica, its node and this leader's last log index.
        probe::observe("members.voter", &[u64::from(group.id().0), *replica, node.0, group.log().last_index()]);
    }
}

/// Reports to the control group that `group` now runs on exactly its desired nodes. The report
/// allows the group's previous nodes to delete their data, so a quorum of the new voters must first
/// confirm that this node is still the leader.
async fn confirm(membership: &Arc<Membership>, group: &Group, placement: &Placement) -> Result<(), Fault> {
    group.confirm().await.map_err(|error| Fault(error.to_string()))?;
    nethical_env::pass(&*membership.env.clock, "members.confirmed").await;
    let settled = Change::Settled { group: group.id(), nodes: placement.wanted.clone() };
    change(&membership.control, ChangeRulesV1::Topology(settled))
        .await
        .map(drop)
        .map_err(|problem| Fault(problem.detail))
}

/// Returns the desired set of voters: for each desired node, its newest replica that is a voter or
/// is ready to become one. Returns `None` if any desired node has no such replica.
fn voters(placement: &Placement, progress: &Progress, ready: &BTreeSet<u64>, last: u64) -> Option<BTreeSet<u64>> {
    let is_close = |replica: &u64| progress.matched.get(replica).is_some_and(|index| index + BEHIND_MAX >= last);
    let may_vote = |replica: &u64| {
        let has_all = ready.contains(replica) && is_close(replica);
        progress.voting.contains_key(replica) || has_all || probe::planted("promotion-without-raft-log")
    };
    let of = |node: &NodeId| {
        let incarnations = progress.replicas.iter().filter(|(_, of)| *of == node).map(|(replica, _)| *replica);
        incarnations.filter(|replica| may_vote(replica)).max()
    };
    placement.wanted.iter().map(of).collect()
}

/// Returns `true` if a majority of the proposed `voters` is on reachable nodes. Joint consensus
/// needs a majority of both the current and the proposed voters, so starting it without that
/// majority would stall a working group.
fn has_majority(voters: &BTreeSet<u64>, progress: &Progress, present: &BTreeSet<NodeId>) -> bool {
    let nodes = voters.iter().filter_map(|replica| progress.replicas.get(replica));
    nodes.filter(|node| present.contains(*node)).count() * 2 > voters.len()
}

/// Returns the replicas to remove from the group. Only `voters` and the learners that await
/// promotion are kept.
fn unwanted(placement: &Placement, progress: &Progress, voters: &BTreeSet<u64>) -> BTreeSet<u64> {
    let is_newer = |replica: u64, node: &NodeId| {
        placement.wanted.contains(node) && progress.voting.iter().all(|(voter, of)| of != node || *voter < replica)
    };
    let others = progress.replicas.iter().filter(|(replica, _)| !voters.contains(replica));
    others.filter(|(replica, node)| !is_newer(**replica, node)).map(|(replica, _)| *replica).collect()
}

/// Chooses the replica that takes over leadership if the leader is about to be removed from the
/// voters. This is the remaining voter with the longest log. Returns `None` if the leader remains a
/// voter or no replica can take over.
fn successor(own: u64, voters: &BTreeSet<u64>, progress: &Progress) -> Option<u64> {
    if voters.contains(&own) || progress.is_joint {
        return None;
    }
    let stay = progress.voting.keys().copied().filter(|replica| voters.contains(replica));
    stay.max_by_key(|replica| progress.matched.get(replica))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn placement(wanted: &[u64]) -> Placement {
        let wanted = wanted.iter().copied().map(NodeId).collect();
        Placement::new(GroupId(2), "a", wanted)
    }

    /// Builds a leader's progress from `(replica id, node)` pairs and the ids of the voters. All
    /// replicas have the complete log.
    fn progress(replicas: &[(u64, u64)], voting: &[u64]) -> Progress {
        let replicas: BTreeMap<u64, NodeId> = replicas.iter().map(|(id, node)| (*id, NodeId(*node))).collect();
        let matched = replicas.keys().map(|replica| (*replica, 1_000)).collect();
        let voting = replicas.iter().filter(|(id, _)| voting.contains(id)).map(|(id, node)| (*id, *node)).collect();
        Progress { replicas, voting, matched, ..Progress::default() }
    }

    #[test]
    fn voters_change_only_when_every_wanted_node_has_a_replica_that_can_vote() {
        let now = progress(&[(11, 1), (21, 2), (31, 3), (41, 4)], &[11, 21, 31]);
        let wanted = placement(&[1, 2, 4]);
        assert_eq!(voters(&wanted, &now, &BTreeSet::new(), 1_000), None, "node 4 is not ready");
        assert_eq!(voters(&wanted, &now, &[41].into(), 2_000), None, "node 4 is far behind");
        assert_eq!(voters(&wanted, &now, &[41].into(), 1_001), Some([11, 21, 41].into()));
        assert_eq!(unwanted(&wanted, &now, &[11, 21, 41].into()), [31].into());
        assert_eq!(successor(31, &[11, 21, 41].into(), &now), Some(21));
        assert_eq!(successor(11, &[11, 21, 41].into(), &now), None, "the leader stays");
    }

    #[test]
    fn five_voters_shrink_to_three_only_if_two_of_the_three_are_reachable() {
        let now = progress(&[(11, 1), (21, 2), (31, 3), (41, 4), (51, 5)], &[11, 21, 31, 41, 51]);
        let present: BTreeSet<NodeId> = [1, 4, 5].map(NodeId).into();
        assert!(!has_majority(&[11, 21, 31].into(), &now, &present));
        assert!(has_majority(&[11, 21, 41].into(), &now, &present));
    }

    #[test]
    fn a_lost_replica_remains_a_voter_until_its_replacement_is_ready() {
        let now = progress(&[(11, 1), (21, 2), (31, 3), (32, 3)], &[11, 21, 31]);
        let wanted = placement(&[1, 2, 3]);
        assert_eq!(voters(&wanted, &now, &BTreeSet::new(), 1_000), Some([11, 21, 31].into()));
        assert!(unwanted(&wanted, &now, &[11, 21, 31].into()).is_empty(), "32 is on its way");
        assert_eq!(voters(&wanted, &now, &[32].into(), 1_000), Some([11, 21, 32].into()));
        let later = progress(&[(11, 1), (21, 2), (31, 3), (32, 3)], &[11, 21, 32]);
        assert_eq!(unwanted(&wanted, &later, &[11, 21, 32].into()), [31].into());
    }
}
