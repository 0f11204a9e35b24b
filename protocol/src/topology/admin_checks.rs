//! Validates administrative operations on the topology before any data moves, and reports which
//! partition an operation would harm.
//!
//! All checks are pure functions. A node runs them for `--dry-run`, and before it forwards an
//! operation to the control group. The control group runs the checks again, so that concurrent
//! operations are validated against each other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::plan::MOVING_MAX;
use super::plan::replace_node;
use super::{Change, MemberState, ReplicaPlacement, Topology};
use crate::ids::{GroupId, NodeId};
use crate::probe;

/// Maximum number of changes per partition when the outcome of a plan is predicted. This is only a
/// safety limit, because the planner finishes after far fewer changes.
const PLANNED_CHANGES_MAX: usize = 32;

impl Topology {
    /// Checks that a node can leave the cluster. The remaining nodes must be able to host all of
    /// its replicas.
    ///
    /// # Errors
    /// Returns a message that names the first partition that would be short of replicas, or the
    /// home that would miss its survival goal, and suggests a remedy.
    pub fn check_leave(&self, node: NodeId) -> Result<(), String> {
        let others: Vec<NodeId> = if probe::planted("safety-check-ignores-other-drains") {
            self.active_members().map(|member| member.node).filter(|other| *other != node).collect()
        } else {
            self.hosts().filter(|other| *other != node).collect()
        };
        for ReplicaPlacement { group, home, desired, .. } in &self.groups {
            // Require at most `replicas` nodes. The control group may have more voters
            // than that, but they are allowed to shrink.
            let needed = desired.len().min(self.replicas_of(home));
            let remaining = others.iter().filter(|other| self.may_store(home, **other)).count();
            if remaining < needed && self.may_store(home, node) {
                let residency = self.home_spec(home).map(|spec| spec.residency.join(" or ")).unwrap_or_default();
                let residency_suffix = if residency.is_empty() { residency } else { format!(" in {residency}") };
                return Err(format!(
                    "without node {node}, partition {group} would have {remaining} of {needed} replicas: add a \
                     node{residency_suffix} first"
                ));
            }
        }

        // A survival goal that is already unmet must not prevent the node from leaving.
        let mut satisfied_homes = self.homes.iter().filter(|home| self.check_survival_goal(&home.spec, None).is_ok());
        let result = satisfied_homes.try_for_each(|home| self.check_survival_goal(&home.spec, Some(node)));
        result.map_err(|reason| format!("without node {node}, {reason}; add a node first"))
    }

    /// Checks that a node can be drained. Every partition must keep a majority of its replicas
    /// without the node.
    ///
    /// # Errors
    /// Returns a message that names the first partition that would lose its quorum while the node
    /// is down.
    pub fn check_drain(&self, node: NodeId, reachable: &BTreeSet<NodeId>) -> Result<(), String> {
        let mut hosted = self.groups.iter().filter(|placement| placement.desired.contains(&node));
        hosted.try_for_each(|placement| self.check_quorum_without(placement, node, reachable))
    }

    /// Checks that a partition keeps a majority of its replicas without `node`. Only replicas on
    /// nodes that are reachable and not draining are counted.
    fn check_quorum_without(
        &self,
        placement: &ReplicaPlacement,
        node: NodeId,
        reachable: &BTreeSet<NodeId>,
    ) -> Result<(), String> {
        let is_absent = |other: &&NodeId| {
            let draining = self.state(**other) == Some(MemberState::Draining);
            **other == node
                || (draining && !probe::planted("safety-check-ignores-other-drains"))
                || !reachable.contains(other)
        };
        let ReplicaPlacement { group, desired, .. } = placement;
        let absent_count = desired.iter().filter(is_absent).count();
        if absent_count * 2 < desired.len() {
            return Ok(());
        }
        let reason = match desired.len() {
            ..3 => "it has fewer than 3 replicas; add nodes first".to_owned(),
            _ => format!("some of its other nodes are unavailable (it is on nodes {})", format_nodes(desired)),
        };
        Err(format!("without node {node}, partition {group} would have no quorum: {reason}"))
    }

    /// Returns a partition's desired nodes after an administrator moves one of its replicas to
    /// `to`.
    ///
    /// If `from` is `None`, this function chooses the replica to move. It prefers a replica on an
    /// unreachable node. Next, it prefers the move that gives the best placement score. Remaining
    /// ties go to the replica on the most loaded node.
    ///
    /// # Errors
    /// Returns a message that explains why the replica cannot move.
    pub fn desired_after_move(
        &self,
        group: GroupId,
        from: Option<NodeId>,
        to: NodeId,
        reachable: &BTreeSet<NodeId>,
    ) -> Result<Vec<NodeId>, String> {
        let placement = self.expect_placement(group)?;
        let desired = &placement.desired;
        from.map(|from| self.expect_member(from)).transpose()?;

        // The request may be a retry after a lost response.
        let is_already_moved = desired.contains(&to) && from.is_none_or(|from| !desired.contains(&from));
        if is_already_moved {
            return Ok(desired.clone());
        }
        if desired.contains(&to) {
            return Err(format!("partition {group} already has a replica on node {to}"));
        }
        if let Some(from) = from.filter(|from| !desired.contains(from)) {
            return Err(format!("partition {group} is not on node {from}, but on nodes {}", format_nodes(desired)));
        }

        let nodes_after = |from: NodeId| replace_node(desired, from, to);
        let rank = |from: &NodeId| {
            let penalty = self.penalty(&placement.home, &nodes_after(*from));
            (!reachable.contains(from), Reverse(penalty), self.group_load(*from), Reverse(*from))
        };
        let from = from.or_else(|| desired.iter().copied().max_by_key(rank)).unwrap_or(to);

        self.check_pinned(placement, &nodes_after(from))?;
        if !reachable.contains(&to) {
            return Err(format!("node {to} cannot be reached"));
        }
        self.check_quorum_without(placement, from, reachable)?;
        Ok(nodes_after(from))
    }

    /// Checks that a partition can be pinned to the given nodes. Returns `Ok(false)` if it is
    /// already pinned to them.
    pub(super) fn check_pinned(&self, placement: &ReplicaPlacement, desired: &[NodeId]) -> Result<bool, String> {
        let group = placement.group;
        if placement.desires_exactly(desired) {
            return Ok(!placement.is_pinned);
        }
        for node in desired.iter().filter(|node| !placement.desired.contains(node)) {
            self.check_host(*node)?;
        }
        // Apply the limits on moves only if some target node has no running replica of the
        // partition. Otherwise, no new move starts, because the target nodes already have the data.
        if desired.iter().any(|node| !placement.runs_on(*node)) {
            let moving = self.moving_count();
            if !placement.is_settled {
                return Err(format!(
                    "partition {group} is already moving: cancel with `nethical cluster partition cancel {group}`"
                ));
            }
            if moving >= MOVING_MAX {
                return Err(format!(
                    "{moving} partitions are already moving, which is the limit: wait for a move to finish"
                ));
            }
            if let Some(regression) = self.describe_regression(placement, desired) {
                return Err(format!(
                    "if it moved to nodes {}, partition {group} would {regression}",
                    format_nodes(desired)
                ));
            }
        }
        if desired.len() < placement.desired.len() {
            return Err(format!(
                "too few nodes were given: partition {group} needs {} replicas",
                placement.desired.len()
            ));
        }
        self.check_placed(placement, desired)
    }

    /// Checks that the member `with` can replace `node`. Returns `Ok(false)` if this replacement is
    /// already recorded.
    pub(super) fn check_replaced(&self, node: NodeId, with: NodeId) -> Result<bool, String> {
        // A client retries the request if the response was lost. The retry must succeed even if the
        // topology has changed since, because a refusal would wrongly suggest that the replacement
        // is not in effect.
        if self.replacements.contains(&(node, with)) {
            return Ok(false);
        }
        let state = self.expect_member(node)?.state;
        if matches!(state, MemberState::Joining | MemberState::Left) {
            return Err(format!("node {node} has no replicas because its state is `{}`", state.as_str()));
        }
        if node == with {
            return Err(format!("node {node} cannot replace itself"));
        }
        self.check_host(with)?;
        self.check_leave(node)?;
        let would_move =
            |candidate: &&ReplicaPlacement| candidate.desired.contains(&node) && !candidate.desired.contains(&with);
        for placement in self.groups.iter().filter(would_move) {
            if let Some(regression) = self.describe_regression(placement, &replace_node(&placement.desired, node, with))
            {
                let group = placement.group;
                let region = self.region(node);
                return Err(format!(
                    "if node {with} replaced node {node}, partition {group} would {regression}: add a node in {region}"
                ));
            }
        }
        Ok(true)
    }

    fn check_host(&self, node: NodeId) -> Result<(), String> {
        match self.expect_member(node)?.state {
            MemberState::Up => Ok(()),
            MemberState::Left => Err(format!("node {node} has left the cluster and cannot receive replicas")),
            state => Err(format!("node {node} is {} and cannot receive replicas", state.as_str())),
        }
    }

    /// Describes how moving a partition to the nodes `desired` would make its placement worse, or
    /// returns `None` if it would not. Round-trip times between regions are ignored.
    fn describe_regression(&self, placement: &ReplicaPlacement, desired: &[NodeId]) -> Option<String> {
        let home = &placement.home;
        if !desired.iter().all(|node| self.may_store(home, *node)) {
            return Some(format!("violate the data residency of home {home}"));
        }
        let is_worse = self.penalty(home, desired).is_less_diverse_than(self.penalty(home, &placement.desired));
        is_worse.then(|| "span fewer regions or zones, or leave its leader's region".to_owned())
    }

    /// Returns the partitions that `change` would cause to move, each with its final nodes. The
    /// prediction assumes that there are no failures and no other administrative operations.
    pub fn predict_moves(
        &self,
        change: &Change,
        reachable: &BTreeSet<NodeId>,
        full_disks: &BTreeSet<NodeId>,
    ) -> BTreeMap<GroupId, Vec<NodeId>> {
        let mut predicted = self.clone();
        predicted.apply(change);
        let has_moved = |after: &ReplicaPlacement| {
            self.placement(after.group).is_some_and(|before| !before.desires_exactly(&after.desired))
        };
        let moved = predicted.converge(reachable, full_disks).groups.into_iter().filter(has_moved);
        moved.map(|after| (after.group, after.desired)).collect()
    }

    /// Returns the converged topology, after applying every change that [`Topology::next_change`]
    /// would choose.
    pub fn converge(mut self, reachable: &BTreeSet<NodeId>, full_disks: &BTreeSet<NodeId>) -> Self {
        for _ in 0..(self.groups.len() + self.members.len() + self.homes.len()) * PLANNED_CHANGES_MAX {
            match self.next_change(reachable, full_disks) {
                Some(next) => self.apply(&next),
                // The planner is waiting for the changes in progress, so assume that they succeed.
                None if self.is_changing() => self.complete_changes(),
                None => break,
            }
        }
        self
    }

    /// Returns `true` while any partition is moving or being set up, or a handoff is in progress.
    pub fn is_changing(&self) -> bool {
        self.groups.iter().any(ReplicaPlacement::is_moving) || self.handoffs().next().is_some()
    }

    /// Returns the number of moves, partition setups and handoffs in progress.
    pub fn changes_in_progress(&self) -> usize {
        self.groups.iter().filter(|placement| placement.is_moving()).count() + self.handoffs().count()
    }

    /// Marks all moves, partition setups and handoffs as complete, in order to predict the outcome
    /// of a plan.
    fn complete_changes(&mut self) {
        for handoff in self.handoffs().cloned().collect::<Vec<_>>() {
            self.finish_handoff(handoff.id, &handoff.slots);
        }
        for index in 0..self.groups.len() {
            self.groups[index].settle();
            self.groups[index].former.clear();
            if !self.groups[index].is_open {
                self.open_partition(self.groups[index].group);
            }
        }
    }

    /// Checks that every replica that `change` would move has a destination node. That node must be
    /// in `reachable`, and not in `full_disks`.
    ///
    /// # Errors
    /// Returns a message that names the unavailable nodes and the first partition that would wait
    /// for them.
    pub fn check_destinations(
        &self,
        change: &Change,
        reachable: &BTreeSet<NodeId>,
        full_disks: &BTreeSet<NodeId>,
    ) -> Result<(), String> {
        // These are the nodes to which the change could move one of the group's replicas. The list
        // is empty if the group does not move.
        let destinations_for = |placement: &ReplicaPlacement| -> Vec<NodeId> {
            let is_new = |node: &NodeId| !placement.runs_on(*node);
            match change {
                Change::Pinned { group, desired } if *group == placement.group => {
                    desired.iter().copied().filter(is_new).collect()
                }
                Change::Replaced { node, with } if placement.desired.contains(node) && is_new(with) => vec![*with],
                Change::MemberStateChanged { node, state: MemberState::Leaving }
                    if placement.desired.contains(node) =>
                {
                    let is_candidate =
                        |host: &NodeId| !placement.desired.contains(host) && self.may_store(&placement.home, *host);
                    self.hosts().filter(is_candidate).collect()
                }
                _ => Vec::new(),
            }
        };

        let mut choices = self.groups.iter().map(|placement| (placement.group, destinations_for(placement)));
        let is_unavailable = |node: &NodeId| full_disks.contains(node) || !reachable.contains(node);
        let first_blocked = choices.find(|(_, nodes)| !nodes.is_empty() && nodes.iter().all(is_unavailable));
        match first_blocked {
            Some((group, nodes)) if nodes.iter().all(|node| !reachable.contains(node)) => {
                Err(format!("partition {group} has nowhere to move: node {} cannot be reached", format_nodes(&nodes)))
            }
            Some((group, nodes)) => Err(format!(
                "partition {group} would move to a nearly full disk: free up space on node {}",
                format_nodes(&nodes)
            )),
            None => Ok(()),
        }
    }
}

fn format_nodes(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}
