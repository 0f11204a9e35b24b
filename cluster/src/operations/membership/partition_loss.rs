//! Describes what is lost when a node is forgotten, and leads a home with a lost partition back to
//! health. See docs/design/partitions.md.

use std::collections::BTreeSet;
use std::sync::Arc;

use itertools::Itertools;

use nethical_protocol::api::PartitionLoss;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::status::{ClusterStatus, Condition, Level};
use nethical_protocol::topology::{Change, ReplicaPlacement, Topology};

use crate::control::state::home_dependents::HomeDependents;
use crate::control::state::invalid;
use crate::operations::local_settings;
use crate::operations::membership::Membership;
use crate::operations::membership::placements::{QuorumLoss, quorum_losses, reachable_nodes};
use crate::replicas::leaders::local_control_leader;

/// Maximum number of partitions that a refusal describes.
const DESCRIBED_MAX: usize = 8;

/// Returns the partitions that have no quorum without `node`.
///
/// # Errors
/// Fails if the node is reachable and the control group needs it, because no later change could be
/// committed. If the node is unreachable, the caller's read of the topology has already shown that the
/// control group has a quorum without it.
pub(super) async fn assess_losses(
    membership: &Arc<Membership>,
    topology: &Topology,
    node: NodeId,
) -> Result<Vec<PartitionLoss>, Problem> {
    let without_quorum = quorum_losses(membership, topology, node).await;
    let is_reachable = reachable_nodes(membership).contains(&node);
    let view = membership.control_cache.view();

    let mut losses = Vec::new();
    for (placement, quorum_loss) in without_quorum {
        let ReplicaPlacement { group, home, .. } = &placement;
        let dependents = HomeDependents::find(&view, topology, home);
        let (lost, description) = match quorum_loss {
            QuorumLoss::Permanent => (true, describe_loss(membership, topology, &placement, &dependents, node)),
            // The node was forgotten earlier, so repeating that adds no risk.
            QuorumLoss::Temporary(_) if topology.has_left(node) => continue,
            QuorumLoss::Temporary(reason) if *group == GroupId::CONTROL && is_reachable => return Err(invalid(reason)),
            QuorumLoss::Temporary(_) if *group == GroupId::CONTROL => continue,
            QuorumLoss::Temporary(reason) => {
                let risk = "unless those nodes recover, the forgotten disk may be the only way to recover";
                let owners =
                    if dependents.is_empty() { String::new() } else { format!(", which is used by {dependents}") };
                (false, format!("{reason}; {risk} this part of home {home}{owners}"))
            }
        };
        losses.push(PartitionLoss { group: *group, lost, needs_confirmation: dependents.was_used(), description });
    }
    Ok(losses)
}

/// Describes for the operator what is lost with a partition, and how any of it can be recovered.
fn describe_loss(
    membership: &Membership,
    topology: &Topology,
    placement: &ReplicaPlacement,
    dependents: &HomeDependents,
    node: NodeId,
) -> String {
    let ReplicaPlacement { group, home, .. } = placement;
    let lost = format!("without node {node}, partition {group} of home {home} is lost");
    if !dependents.was_used() {
        return format!("{lost}; no tenant has used the home, so it gets new partitions");
    }

    let mut parts = Vec::new();
    if dependents.is_empty() {
        parts.push(format!("{lost} with the audit records of deleted tenants, which the backup does not keep either"));
    } else {
        parts.push(format!("{lost} with its audit records, holds and limit counters, and its agents get no decisions"));
        parts.push(format!("the home is used by {dependents}"));
        let backup = if is_backed_up(membership, topology, home) {
            "the backup covers the home, so a restore recovers the records that were uploaded"
        } else {
            "no backup has these records"
        };
        parts.push(backup.to_owned());
    }

    let survivors = placement.storing_nodes().filter(|other| *other != node && !topology.has_left(*other)).join(", ");
    if !survivors.is_empty() {
        parts.push(format!(
            "the remaining replicas (on node {survivors}) are deleted; to keep their data, first stop that node and \
             run `nethical backup save` there"
        ));
    }
    parts.join("; ")
}

/// Returns `true` if the backup has a store in which the home's data may be kept.
fn is_backed_up(membership: &Membership, topology: &Topology, name: &str) -> bool {
    let (Some(location), Some(home)) = (&membership.options.backup, topology.home(name)) else { return false };
    location.covers(&home.spec)
}

/// Fails with `invalid-change` if a loss needs a confirmation and is not among the `confirmed` ones.
pub(super) fn check_confirmed(losses: &[PartitionLoss], confirmed: &[GroupId]) -> Result<(), Problem> {
    let unconfirmed = || losses.iter().filter(|loss| loss.needs_confirmation && !confirmed.contains(&loss.group));
    if unconfirmed().next().is_none() {
        return Ok(());
    }
    let groups = unconfirmed().map(|loss| loss.group).join(", ");
    let descriptions = unconfirmed().take(DESCRIBED_MAX).map(|loss| loss.description.as_str()).join("\n");
    Err(invalid(format!(
        "nothing has changed; confirm the loss of partitions {groups} with --yes (`confirm` in the \
         API):\n{descriptions}"
    )))
}

/// Returns the names of the homes that have a lost partition.
fn damaged_homes(topology: &Topology) -> BTreeSet<&str> {
    topology.lost_partitions().map(|lost| lost.home.as_str()).collect()
}

/// Returns `true` if a damaged home is reset without an operator's command. That must not delete intact
/// partitions with the audit records of former tenants.
fn resets_automatically(topology: &Topology, home: &str, dependents: &HomeDependents) -> bool {
    dependents.is_empty() && (!dependents.had_tenants || topology.partitions_of(home).next().is_none())
}

/// Returns the changes that are due after a node has been forgotten, or a partition has been lost or deleted.
pub(super) async fn cleanup_changes(membership: &Membership) -> Vec<Change> {
    let view = membership.control_cache.view();
    let Some(topology) = view.topology() else { return Vec::new() };
    let mut changes = Vec::new();
    // Withdraw a node's extension of the revocation bound once it has expired.
    if let Some(control) = local_control_leader(&membership.replicas) {
        let term = control.group.leadership().borrow().term;
        let expired = membership.control.partition_progress.node_with_expired_extension(
            term,
            topology,
            membership.env.clock.now(),
        );
        changes.extend(expired.map(|node| Change::RevocationBoundAnnounced { node, extension_s: 0 }));
    }
    // If there is a backup, its own task makes this change.
    if !membership.replicas.backup.is_configured()
        && topology.removed.iter().any(|removed| removed.in_backup)
        && local_settings::agree_on_backup(&membership.env, &membership.rpc, topology).await
    {
        let in_backup = topology.removed.iter().filter(|removed| removed.in_backup);
        changes.extend(in_backup.map(|removed| Change::BackupDeleted { group: removed.group }));
    }
    for home in damaged_homes(topology) {
        if resets_automatically(topology, home, &HomeDependents::find(&view, topology, home)) {
            changes.push(Change::HomeReset { name: home.to_owned() });
        }
    }
    changes
}

/// Adds the homes that need an operator's decision to the diagnosis, with the way back to health.
pub(super) fn diagnose(membership: &Membership, status: &mut ClusterStatus) {
    let view = membership.control_cache.view();
    let Some(topology) = view.topology() else { return };
    let are_all_reachable = status.nodes.iter().all(|node| node.has_responded());
    let diagnosis = &mut status.diagnosis;

    for home in damaged_homes(topology) {
        let dependents = HomeDependents::find(&view, topology, home);
        if resets_automatically(topology, home, &dependents) {
            continue;
        }
        let (advice, command) = remedy(topology, home, &dependents);
        let lost = topology.lost_in(home).into_iter().join(", ");
        diagnosis.details.insert(0, format!("home {home} has lost partition {lost}: {advice}"));
        if are_all_reachable {
            diagnosis.next_command = Some(command);
        }

        if matches!(diagnosis.condition, Condition::Healthy | Condition::Degraded) {
            let (condition, summary) = if dependents.is_empty() {
                (Condition::Degraded, "An unused home has lost a partition and must be deleted")
            } else {
                (Condition::PartlyUnavailable, "A partition is lost, so its agents get no decisions")
            };
            diagnosis.condition = condition;
            diagnosis.level = Level::L2;
            diagnosis.summary = summary.to_owned();
        }
    }
}

/// Returns the advice for a damaged home, and the next command.
fn remedy(topology: &Topology, home: &str, dependents: &HomeDependents) -> (String, String) {
    if let Some(command) = dependents.removal_command() {
        let deletion = format!(
            "permanently delete {dependents}. Deleting a tenant erases all of its audit records, also in the backup, \
             and its name cannot be reused"
        );
        if topology.lost_partitions().any(|lost| lost.home == home && lost.in_backup) {
            let advice = format!("verify and restore the backup (docs/operations/disaster-recovery.md), or {deletion}");
            return (advice, "nethical backup verify --config FILE".to_owned());
        }
        return (format!("no backup has it, so {deletion}"), command);
    }
    if topology.homes.len() > 1 {
        let advice = "it has no tenants, so delete it, which also deletes the audit records of its former tenants";
        return (advice.to_owned(), format!("nethical cluster home delete {home}"));
    }
    let region = topology.active_members().next().map_or("REGION", |member| member.region.as_str());
    let advice = "it has no tenants, so create another home and then delete this one";
    (advice.to_owned(), format!("nethical cluster home create {home}-2 --region {region}"))
}
