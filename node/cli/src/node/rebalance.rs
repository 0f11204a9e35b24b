//! `nethical status --wait`: waits until the cluster is healthy and its replicas and leaders are
//! balanced across the nodes.

use itertools::Itertools;

use nethical_protocol::api::{ListMembers, ListPartitions, MoveStep, PartitionList, PartitionQuery, PartitionView};
use nethical_protocol::status::Level;

use super::*;

/// Waits until all replicas and leaders have finished moving, and then until the cluster is
/// healthy.
///
/// # Errors
/// After `deadline`, fails with exit code 10 and reports what it was still waiting for.
pub async fn until_settled(admin: &AdminClient, deadline: Instant) -> anyhow::Result<()> {
    // These members only provide other nodes to poll, so a stale list needs no warning.
    let members: MemberList = admin.prepare(&ListMembers {}).probe().json().await?;

    let servers = ServerPool::new(admin.clone(), &members);
    let members = wait::poll_until(servers, ListMembers {}, deadline, pending_move).await?;

    let servers = ServerPool::new(admin.clone(), &members);
    let list_partitions = ListPartitions { query: PartitionQuery::default() };
    wait::poll_until(servers, list_partitions, deadline, |partitions| pending_leader(partitions, &members)).await?;

    let servers = ServerPool::new(admin.clone(), &members);
    wait::poll_until(servers, GetStatus {}, deadline, health_problem).await?;
    Ok(())
}

/// Returns the status summary if the cluster is not ready for agents. Of the external services, only
/// the detector counts, because it affects verdicts. A backup outage must not block a deployment.
pub(crate) fn health_problem(status: &ClusterStatus) -> Option<String> {
    let detectors = || status.nodes.iter().map(|node| node.detector.as_ref());
    let is_detector_healthy =
        detectors().flatten().all(|detector| detector.failure.is_none()) && detectors().all_equal();
    let is_ready = matches!(status.diagnosis.level, Level::L0 | Level::L1) && is_detector_healthy;
    (!is_ready).then(|| status.diagnosis.summary.clone())
}

/// Returns the reason why replica placement is not final yet, if there is one. A move counts as
/// finished if its only remaining step is to delete old replicas on unreachable nodes.
fn pending_move(member_list: &MemberList) -> Option<String> {
    if let Some(view) = member_list.members.iter().find(|view| view.member.state == MemberState::Joining) {
        return Some(format!("node {0} has not joined; run `nethical node leave {0}` to remove it", view.member.node));
    }
    let is_reachable =
        |node: &NodeId| member_list.members.iter().any(|view| view.member.node == *node && view.reachable);
    let is_unfinished = |partition_move: &&MoveView| {
        partition_move.step != MoveStep::Delete || partition_move.from.iter().any(is_reachable)
    };
    let unfinished: Vec<&MoveView> = member_list.moves.iter().filter(is_unfinished).collect();
    unfinished.first().map(|first| {
        format!(
            "{} partition moves are unfinished; partition {}: \
        {}",
            unfinished.len(),
            first.group,
            first.waiting_for
        )
    })
}

/// Finds the first partition that is not yet led by the node that should lead it, and returns a
/// message about that partition.
fn pending_leader(partitions: &PartitionList, member_list: &MemberList) -> Option<String> {
    let is_up = |node: &&NodeId| {
        member_list.members.iter().any(|view| view.member.node == **node && view.member.state == MemberState::Up)
    };
    partitions.groups.iter().find_map(|PartitionView { group, desired_nodes, leader, .. }| {
        let preferred = desired_nodes.iter().find(is_up).filter(|preferred| *leader != Some(**preferred))?;
        Some(format!("leadership of partition {group} has not moved to its preferred node {preferred} yet"))
    })
}
