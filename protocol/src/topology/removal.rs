//! Removes partitions and homes from the topology.
//!
//! A partition is *lost* once a majority of its voters has been forgotten (`nethical node forget`).
//! It can never have a quorum again, so it leaves [`Topology::groups`], as does each partition of a
//! deleted home. Operations that wait for all partitions therefore need no rule of their own for it.
//! A [`RemovedPartition`] remains for as long as something refers to the partition:
//!
//! ```text
//! PartitionLost: its hash slots stay assigned to it, so its agents get no decisions
//! Wiped:         a node has deleted its surviving replica
//! HomeReset:     a home without tenants gives up all of its partitions, and gets new ones
//! HomeDeleted:   a home without tenants is removed with all of its partitions
//! BackupDeleted: the backup has no objects of the partition
//! ```
//!
//! The topology does not know the tenants. The control state checks that a home has none before it
//! accepts `HomeReset` or `HomeDeleted`.

use serde::{Deserialize, Serialize};

use super::home::Home;
use super::{HandoffDecision, ReplicaPlacement, Topology};
use crate::error::{Code, Problem};
use crate::ids::{GroupId, NodeId};

/// A partition that was lost, or whose home was reset or deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedPartition {
    /// The partition's id.
    pub group: GroupId,
    /// Name of the partition's home.
    pub home: String,
    /// True while the home still assigns hash slots to the partition.
    pub is_lost: bool,
    /// The nodes that have yet to delete their replica.
    pub storing_nodes: Vec<NodeId>,
    /// True until the backup is known to have no objects of the partition.
    pub in_backup: bool,
}

impl RemovedPartition {
    /// Returns `true` if a node or the backup may still have the partition's records and keys.
    pub fn has_copies(&self) -> bool {
        self.in_backup || !self.storing_nodes.is_empty()
    }
}

/// The history of a home name that has been reset or deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerHome {
    /// The home's region at the latest reset or deletion.
    pub region: String,
    /// Number of resets and deletions.
    pub generation: u32,
}

impl Topology {
    /// Returns the record of a removed partition, unless nothing refers to the partition any more.
    pub fn removed_partition(&self, group: GroupId) -> Option<&RemovedPartition> {
        self.removed.iter().find(|removed| removed.group == group)
    }

    /// Returns the lost partitions of all homes.
    pub fn lost_partitions(&self) -> impl Iterator<Item = &RemovedPartition> {
        self.removed.iter().filter(|removed| removed.is_lost)
    }

    /// Returns the ids of a home's lost partitions.
    pub fn lost_in(&self, home: &str) -> Vec<GroupId> {
        self.lost_partitions().filter(|lost| lost.home == home).map(|lost| lost.group).collect()
    }

    /// Returns `true` if the partition was abandoned during its setup, lost or deleted.
    pub fn was_dropped(&self, group: GroupId) -> bool {
        group.is_partition() && group < self.next_group && self.placement(group).is_none()
    }

    /// Returns `true` if the partition is lost.
    pub fn is_lost(&self, group: GroupId) -> bool {
        self.lost_partitions().any(|lost| lost.group == group)
    }

    /// Checks that a request can be sent to a partition.
    ///
    /// # Errors
    /// Returns `partition-lost` if the partition is lost.
    pub fn check_not_lost(&self, group: GroupId) -> Result<(), Problem> {
        let Some(lost) = self.lost_partitions().find(|lost| lost.group == group) else { return Ok(()) };
        let home = &lost.home;
        let detail = format!("partition {group} of home {home} was lost with its nodes; run `nethical status`");
        Err(Problem::new(Code::PartitionLost, detail))
    }

    /// Like [`Self::check_not_lost`], but for a request that needs all partitions of `homes`.
    pub fn check_none_lost<'a>(&self, homes: impl IntoIterator<Item = &'a str>) -> Result<(), Problem> {
        homes.into_iter().flat_map(|home| self.lost_in(home)).try_for_each(|group| self.check_not_lost(group))
    }

    /// Returns `true` if a home with this name was deleted and has not been created again.
    pub fn was_home_deleted(&self, name: &str) -> bool {
        self.former_homes.contains_key(name) && self.home(name).is_none()
    }

    /// Returns `true` if a home has or had this name or this region. Otherwise, the region's first
    /// node creates one.
    pub fn has_had_home(&self, name: &str, region: &str) -> bool {
        self.homes.iter().any(|home| home.spec.name == name || home.spec.region == region)
            || self.former_homes.iter().any(|(former_name, former)| former_name == name || former.region == region)
    }

    /// Returns the name under which a home's backup keys are recorded, such as `eu` or `eu#1`.
    ///
    /// It changes when the home is reset or deleted. A new key can only be added to the earlier keys
    /// of the same name, and those may have been lost with the home's nodes.
    pub fn backup_key_name(&self, home: &str) -> String {
        match self.former_homes.get(home) {
            Some(former) => format!("{home}#{}", former.generation),
            None => home.to_owned(),
        }
    }

    /// Returns `true` if forgetting `node` may leave an open Raft group without a quorum forever.
    ///
    /// The result is certain for a settled placement. During a move, the topology does not know which
    /// of the move's sets of nodes are the voters, so it returns `true` if any of them lacks a quorum.
    pub fn may_lose_quorum(&self, placement: &ReplicaPlacement, node: NodeId) -> bool {
        let is_missing_quorum = |voters: &[NodeId]| {
            voters.iter().filter(|voter| **voter == node || self.has_left(**voter)).count() * 2 >= voters.len()
        };
        placement.is_open && placement.possible_voter_sets().any(is_missing_quorum)
    }

    /// Checks that a node can be forgotten. Unlike a request to leave, this states a fact, so capacity,
    /// residency and survival goals do not matter. The partitions that lose their quorum must have
    /// been declared lost, so that no partition is lost without the operator's confirmation.
    pub(super) fn check_forget(&self, node: NodeId) -> Result<(), String> {
        let is_settled_voter =
            |placement: &&ReplicaPlacement| placement.is_settled && placement.desired.contains(&node);
        let mut hosted = self.groups.iter().filter(is_settled_voter);
        let first_without_quorum = hosted.find(|placement| self.may_lose_quorum(placement, node));
        match first_without_quorum.map(|placement| placement.group) {
            None => Ok(()),
            Some(GroupId::CONTROL) => Err(format!(
                "without node {node}, the control group would never have a quorum again: add a node first, or restore \
                 the cluster from its backup"
            )),
            Some(group) => Err(format!(
                "without node {node}, partition {group} would be lost, which has not been confirmed: repeat the request"
            )),
        }
    }

    /// Checks that a partition can be declared lost. Returns `Ok(false)` if it is already removed.
    pub(super) fn check_partition_lost(&self, group: GroupId, node: NodeId) -> Result<bool, String> {
        match self.placement(group) {
            None => Ok(false),
            Some(placement) if group.is_partition() && self.may_lose_quorum(placement, node) => Ok(true),
            Some(_) => Err(format!("partition {group} is not lost without node {node}")),
        }
    }

    /// Checks that a home can be deleted. Returns `Ok(false)` if it has already been deleted.
    pub(super) fn check_home_deleted(&self, name: &str) -> Result<bool, String> {
        if self.was_home_deleted(name) {
            return Ok(false);
        }
        self.expect_home(name)?;
        if self.homes.len() == 1 {
            return Err(format!(
                "home {name} is the cluster's only home; create another one first with `nethical cluster home create`"
            ));
        }
        Ok(true)
    }

    /// Removes a lost partition, and resolves the handoff that it was part of.
    pub(super) fn lose_partition(&mut self, group: GroupId) {
        let Some(home) = self.home_of(group) else { return };
        let name = home.spec.name.clone();
        if let Some(handoff) = home.handoff.clone() {
            // A receiver has stored the state of a committed handoff, so it does not need the source.
            let is_committed = handoff.decision == Some(HandoffDecision::Commit);
            if handoff.to == group && is_committed {
                // The slots already belong to the lost receiver, and are lost with it.
                self.finish_handoff(handoff.id, &handoff.slots);
            } else if handoff.to == group {
                // The source must take its slots back.
                self.decide_handoff(handoff.id, HandoffDecision::Abort);
            } else if handoff.from == group && !is_committed {
                // The slots stay with the lost source.
                self.finish_handoff(handoff.id, &[]);
            }
        }
        // A home with a lost partition does not grow, so abandon any partition that is being set
        // up.
        self.groups.retain(|placement| placement.is_open || placement.home != name);
        self.remove_partition(group);
    }

    /// Removes a home with all of its partitions, and returns it.
    pub(super) fn delete_home(&mut self, name: &str) -> Option<Home> {
        let index = self.homes.iter().position(|home| home.spec.name == name)?;
        let home = self.homes.remove(index);

        self.groups.retain(|placement| placement.is_open || placement.home != name);
        let partitions: Vec<GroupId> = self.partitions_of(name).collect();
        for group in partitions {
            self.remove_partition(group);
        }
        for removed in self.removed.iter_mut().filter(|removed| removed.home == name) {
            // The home's slot table is gone, so no slot refers to the partition any more.
            removed.is_lost = false;
        }

        let former = self.former_homes.entry(name.to_owned()).or_default();
        former.region.clone_from(&home.spec.region);
        former.generation += 1;
        Some(home)
    }

    /// Deletes a home and creates it again with the same settings. It becomes the last home, because
    /// the first home stores the counters that span all tenants, and this one may have no node.
    pub(super) fn reset_home(&mut self, name: &str) {
        if let Some(home) = self.delete_home(name) {
            self.homes.push(Home::new(home.spec));
        }
    }

    /// Replaces a partition's placement with a [`RemovedPartition`], which tracks its remaining
    /// copies.
    fn remove_partition(&mut self, group: GroupId) {
        self.remember_regions(group);
        let Some(placement) = self.placement(group) else { return };
        let storing_nodes = placement.storing_nodes().filter(|node| !self.has_left(*node)).collect();
        let removed =
            RemovedPartition { group, home: placement.home.clone(), is_lost: true, storing_nodes, in_backup: true };
        self.removed.push(removed);
        self.groups.retain(|placement| placement.group != group);

        // The next partition builds the control state anew. That state must not be mixed with a copy
        // that a new partition has already taken.
        if self.partitions().next().is_none() {
            self.groups.retain(|placement| placement.is_open);
        }
    }

    pub(super) fn update_removed(&mut self, group: GroupId, update: impl FnMut(&mut RemovedPartition)) {
        self.removed.iter_mut().find(|removed| removed.group == group).into_iter().for_each(update);
    }
}
