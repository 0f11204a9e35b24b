//! Lists, drains, removes and replaces cluster members.
//!
//! An operation that would leave a Raft group with too few replicas is refused before any replica
//! is moved. The control group repeats the check, which catches concurrent operations that are safe
//! individually but not together. Forgetting a node is the exception, because it states a fact. It needs
//! a confirmation instead, if anything that a tenant has used is lost.

use std::sync::Arc;

use nethical_protocol::api::{ForgetMember, MemberList, MemberOperation, MemberView, MoveView};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::topology::{Change, Member, MemberState, Topology};

use crate::control::state::invalid;
use crate::operations::membership::placements::{self, reachable_nodes};
use crate::operations::membership::{Membership, partition_loss};
use crate::replicas::control_sync::change::commit_topology;

/// Lists all members with their replica counts, and all replica moves that are in progress or still
/// needed to balance the cluster.
pub async fn list(membership: Arc<Membership>) -> MemberList {
    // Read the queued moves first, so that a move that starts between the two reads is listed twice
    // instead of being missed.
    let queued = placements::queued_moves(&membership);
    member_list(&membership, [placements::moves_in_progress(&membership).await, queued].concat())
}

fn member_list(membership: &Membership, moves: Vec<MoveView>) -> MemberList {
    let topology = membership.topology.latest();
    let reachable = reachable_nodes(membership);
    let view = |member: &Member| MemberView {
        member: member.clone(),
        reachable: reachable.contains(&member.node),
        replicas: topology.group_load(member.node),
        pending_deletions: pending_deletions(&topology, member.node),
    };
    let cluster_id = membership.cluster_id.get().map(hex::encode).unwrap_or_default();
    let keyring_id = hex::encode(membership.keyring.latest().id);
    MemberList {
        cluster_id,
        keyring_id,
        epoch: topology.epoch,
        version: topology.version,
        members: topology.members.iter().map(view).collect(),
        moves,
        losses: Vec::new(),
        unchanged: false,
    }
}

/// Returns the groups whose data `node` has yet to delete, because they have moved or were removed.
fn pending_deletions(topology: &Topology, node: NodeId) -> Vec<GroupId> {
    let moved = topology.groups.iter().filter(|group| group.former.contains(&node)).map(|group| group.group);
    let removed = topology.removed.iter().filter(|group| group.storing_nodes.contains(&node)).map(|group| group.group);
    moved.chain(removed).collect()
}

fn is_joining(topology: &Topology, node: NodeId) -> bool {
    topology.member(node).is_some_and(|member| member.state == MemberState::Joining)
}

/// Validates an operation on a member and executes it. A dry run changes nothing and returns the
/// moves that the operation would cause.
pub async fn execute(
    membership: Arc<Membership>,
    caller: Arc<Caller>,
    node: NodeId,
    operation: MemberOperation,
    dry_run: bool,
) -> Result<MemberList, Problem> {
    let topology = membership.topology.latest();
    let reachable = reachable_nodes(&membership);
    let state_change = |state| Change::MemberStateChanged { node, state };
    let change = match operation {
        MemberOperation::Drain => state_change(MemberState::Draining),
        MemberOperation::Undrain => state_change(MemberState::Up),
        // A node that never joined has no data, so it can be removed immediately.
        MemberOperation::Leave if is_joining(&topology, node) => state_change(MemberState::Left),
        MemberOperation::Leave => state_change(MemberState::Leaving),
        MemberOperation::Replace { with } => Change::Replaced { node, with },
    };

    // `is_new` is `false` if the change is already in effect.
    let is_new = topology.check(&change).map_err(invalid)?;
    if is_new {
        topology.check_destinations(&change, &reachable, &membership.host_status.low_disk_nodes()).map_err(invalid)?;
    }
    let is_leaving = topology.member(node).is_some_and(|member| member.state == MemberState::Leaving);
    match operation {
        // A repeated drain is checked again, because the caller stops the node if it succeeds.
        MemberOperation::Drain if !is_leaving => {
            topology.check_drain(node, &reachable).map_err(invalid)?;
            placements::check_quorum_without(&membership, node).await?;
        }
        MemberOperation::Replace { with } if is_new && !reachable.contains(&with) => {
            return Err(invalid(format!("node {with} cannot be reached")));
        }
        _ => {}
    }

    if dry_run {
        let moves = if is_new { placements::predicted_moves(&membership, &topology, &change) } else { Vec::new() };
        return Ok(member_list(&membership, moves));
    }
    if is_new {
        commit_topology(&membership.control, &caller, change).await?;
    }
    Ok(MemberList { unchanged: !is_new, ..list(membership).await })
}

/// Removes a node whose disk has been destroyed, and the partitions that are lost with it. A repeated
/// request looks for lost partitions again.
///
/// # Errors
/// Returns `invalid-change` if the node is reachable and not leaving, if the control group needs it, or
/// if the request does not confirm a loss.
pub async fn forget(
    membership: Arc<Membership>,
    caller: Arc<Caller>,
    request: ForgetMember,
) -> Result<MemberList, Problem> {
    let ForgetMember { node, body } = request;
    let topology = membership.topology.latest();
    match topology.member(node).map(|member| member.state) {
        // `execute` removes a joining node immediately, and rejects an unknown one.
        None | Some(MemberState::Joining) => {
            return Box::pin(execute(membership, caller, node, MemberOperation::Leave, body.dry_run)).await;
        }
        // A leaving node may be reachable, because a compromised node may never hand over its replicas.
        Some(MemberState::Up | MemberState::Draining) if reachable_nodes(&membership).contains(&node) => {
            return Err(invalid(format!(
                "node {node} is still reachable; stop it, or use `nethical node leave` instead"
            )));
        }
        Some(_) => {}
    }

    // Validate all changes before the first one is committed, because none can be undone.
    let losses = partition_loss::assess_losses(&membership, &topology, node).await?;
    let lost = losses.iter().filter(|partition_loss| partition_loss.lost);
    let mut changes: Vec<Change> =
        lost.map(|partition_loss| Change::PartitionLost { group: partition_loss.group, node }).collect();
    let mut after_losses = Topology::clone(&topology);
    changes.iter().for_each(|change| after_losses.apply(change));
    let forget_change = Change::MemberStateChanged { node, state: MemberState::Lost };
    let is_new = after_losses.check(&forget_change).map_err(invalid)?;
    if body.dry_run {
        let moves =
            if is_new { placements::predicted_moves(&membership, &after_losses, &forget_change) } else { Vec::new() };
        return Ok(MemberList { losses, ..member_list(&membership, moves) });
    }
    partition_loss::check_confirmed(&losses, &body.confirm)?;

    changes.extend(is_new.then_some(forget_change));
    let unchanged = changes.is_empty();
    for (index, change) in changes.into_iter().enumerate() {
        if let Err(problem) = commit_topology(&membership.control, &caller, change).await {
            return Err(if index == 0 { problem } else { problem.after_effect() });
        }
    }

    // The rebalancer also makes these changes, so a failure only delays them.
    for change in partition_loss::cleanup_changes(&membership).await {
        let _ = commit_topology(&membership.control, &caller, change).await;
    }
    Ok(MemberList { losses, unchanged, ..list(membership).await })
}
