//! Lists, drains, removes and replaces cluster members.
//!
//! An operation that would leave a Raft group with too few replicas is refused before any replica
//! is moved. The control group repeats the check, which catches concurrent operations that are safe
//! individually but not together.

use std::sync::Arc;

use nethical_protocol::api::{MemberList, MemberOperation, MemberView, MoveView};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::{Change, Member, MemberState, Topology};

use crate::control::change::submit_change_as;
use crate::control::messages::ChangeRulesV1;
use crate::membership::Membership;
use crate::membership::placements::{self, current, present};
use crate::rules::invalid;

/// Lists all members with their replica counts, and all replica moves that are in progress or still
/// needed to balance the cluster.
pub async fn list(membership: Arc<Membership>) -> MemberList {
    // Read the queued moves first, so that a move that starts between the two reads is listed twice
    // instead of being missed.
    let queued = placements::queued(&membership);
    listed(&membership, [placements::moves(&membership).await, queued].concat())
}

fn listed(membership: &Membership, moves: Vec<MoveView>) -> MemberList {
    let topology = membership.topology.now();
    let present = present(membership);
    let view = |member: &Member| MemberView {
        member: member.clone(),
        reachable: present.contains(&member.node),
        replicas: topology.load(member.node),
        pending_deletions: topology
            .groups
            .iter()
            .filter(|one| one.former.contains(&member.node))
            .map(|one| one.group)
            .collect(),
    };
    let cluster_id = membership.cluster_id.get().map(hex::encode).unwrap_or_default();
    let keyring_id = hex::encode(membership.keyring.now().id);
    MemberList {
        cluster_id,
        keyring_id,
        epoch: topology.epoch,
        version: topology.version,
        members: topology.members.iter().map(view).collect(),
        moves,
        unchanged: false,
    }
}

fn is_joining(topology: &Topology, node: NodeId) -> bool {
    topology.member(node).is_some_and(|member| member.state == MemberState::Joining)
}

/// Validates an operation on a member and executes it. A dry run changes nothing and returns the
/// moves that the operation would cause.
pub async fn order(
    membership: Arc<Membership>,
    by: Arc<Caller>,
    node: NodeId,
    order: MemberOperation,
    dry_run: bool,
) -> Result<MemberList, Problem> {
    let topology = current(&membership).await?;
    let present = present(&membership);
    let became = |state| Change::Became { node, state };
    let ordered = match order {
        MemberOperation::Drain => became(MemberState::Draining),
        MemberOperation::Undrain => became(MemberState::Up),
        // A node that never joined has no data, so it can be removed immediately.
        MemberOperation::Leave if is_joining(&topology, node) => became(MemberState::Left),
        MemberOperation::Leave => became(MemberState::Leaving),
        MemberOperation::Forget => became(MemberState::Lost),
        MemberOperation::Replace { with } => Change::Replaced { node, with },
    };
    let is_new = topology.check(&ordered).map_err(invalid)?;
    if is_new {
        topology.check_space(&ordered, &present, &membership.machine.short()).map_err(invalid)?;
    }
    let is_leaving = topology.member(node).is_some_and(|member| member.state == MemberState::Leaving);
    match order {
        // A repeated drain is checked again, because the caller stops the node if it succeeds.
        MemberOperation::Drain if !is_leaving => {
            topology.check_drain(node, &present).map_err(invalid)?;
            placements::check_quorum_without(&membership, node).await?;
        }
        // A compromised node may stay reachable without ever handing over its replicas.
        MemberOperation::Forget if is_new && present.contains(&node) && !is_leaving => {
            return Err(invalid(format!("node {node} is still reachable; use `nethical node leave` instead")));
        }
        MemberOperation::Forget if is_new => placements::check_quorum_without(&membership, node).await?,
        MemberOperation::Replace { with } if is_new && !present.contains(&with) => {
            return Err(invalid(format!("node {with} cannot be reached")));
        }
        _ => {}
    }
    if dry_run {
        let moves = if is_new { placements::planned(&membership, &topology, &ordered) } else { Vec::new() };
        return Ok(listed(&membership, moves));
    }
    if is_new {
        submit_change_as(&membership.control, &by.author(), ChangeRulesV1::Topology(ordered)).await?;
        current(&membership).await?;
    }
    Ok(MemberList { unchanged: !is_new, ..list(membership).await })
}
