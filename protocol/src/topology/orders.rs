//! Validates administrative operations on the topology before any data moves, and reports which
//! partition an operation would harm.
//!
//! All checks are pure functions. A node runs them for `--dry-run`, and before it forwards an
//! operation to the control group (the Raft group that stores the topology). The control group runs
//! the checks again, so that concurrent operations are validated against each other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::plan::MOVING_MAX;
use super::plan::with_swapped;
use super::{Change, MemberState, Placement, Topology};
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
        let others: Vec<NodeId> = match probe::planted("safety-check-ignores-other-drains") {
            true => self.active().map(|member| member.node).filter(|other| *other != node).collect(),
            false => self.hosts().filter(|other| *other != node).collect(),
        };
        for Placement { group, home, wanted, .. } in &self.groups {
            // Require at most `replicas` nodes. The control group may have more voters
            // than that, but they are allowed to shrink.
            let needed = wanted.len().min(self.replicas as usize);
            let left = others.iter().filter(|other| self.may_hold(home, **other)).count();
            if left < needed && self.may_hold(home, node) {
                let residency = self.spec_of(home).map(|spec| spec.residency.join(" or ")).unwrap_or_default();
                let place = if residency.is_empty() { residency } else { format!(" in {residency}") };
                return Err(format!(
                    "without node {node}, partition {group} would have {left} of {needed} replicas: add a \
                     node{place} first"
                ));
            }
        }
        let mut met = self.homes.iter().filter(|home| self.check_survival_goal(&home.spec, None).is_ok());
        let kept = met.try_for_each(|home| self.check_survival_goal(&home.spec, Some(node)));
        kept.map_err(|why| format!("without node {node}, {why}; add a node first"))
    }

    /// Checks that a node can be drained. Every partition must keep a majority of its replicas
    /// without the node.
    ///
    /// # Errors
    /// Returns a message that names the first partition that would lose its quorum while the node
    /// is down.
    pub fn check_drain(&self, node: NodeId, present: &BTreeSet<NodeId>) -> Result<(), String> {
        let mut held = self.groups.iter().filter(|placement| placement.wanted.contains(&node));
        held.try_for_each(|placement| self.check_without(placement, node, present))
    }

    /// Checks that a partition keeps a majority of its replicas without `node`. Only replicas on
    /// nodes that are reachable and not draining are counted.
    fn check_without(&self, placement: &Placement, node: NodeId, present: &BTreeSet<NodeId>) -> Result<(), String> {
        let is_absent = |other: &&NodeId| {
            let draining = self.state(**other) == Some(MemberState::Draining);
            **other == node
                || (draining && !probe::planted("safety-check-ignores-other-drains"))
                || !present.contains(other)
        };
        let Placement { group, wanted, .. } = placement;
        if wanted.iter().filter(is_absent).count() * 2 < wanted.len() {
            return Ok(());
        }
        let why = match wanted.len() {
            ..3 => "it has fewer than 3 replicas; add nodes first".to_owned(),
            _ => format!("some of its other nodes are unavailable (it is on nodes {})", listed(wanted)),
        };
        Err(format!("without node {node}, partition {group} would have no quorum: {why}"))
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
    pub fn moved(
        &self,
        group: GroupId,
        from: Option<NodeId>,
        to: NodeId,
        present: &BTreeSet<NodeId>,
    ) -> Result<Vec<NodeId>, String> {
        let placement = self.expect_placement(group)?;
        let wanted = &placement.wanted;
        from.map(|from| self.expect_member(from)).transpose()?;
        if wanted.contains(&to) && from.is_none_or(|from| !wanted.contains(&from)) {
            return Ok(wanted.clone());
        }
        if wanted.contains(&to) {
            return Err(format!("partition {group} already has a replica on node {to}"));
        }
        if let Some(from) = from.filter(|from| !wanted.contains(from)) {
            return Err(format!("partition {group} is not on node {from}, but on nodes {}", listed(wanted)));
        }
        let after = |from: NodeId| with_swapped(wanted, from, to);
        let rank = |from: &NodeId| {
            let penalty = self.penalty(&placement.home, &after(*from));
            (!present.contains(from), Reverse(penalty), self.load(*from), Reverse(*from))
        };
        let from = from.or_else(|| wanted.iter().copied().max_by_key(rank)).unwrap_or(to);
        self.check_pinned(placement, &after(from))?;
        if !present.contains(&to) {
            return Err(format!("node {to} cannot be reached"));
        }
        self.check_without(placement, from, present)?;
        Ok(after(from))
    }

    /// Checks that a partition can be pinned to the given nodes. Returns `Ok(false)` if it is
    /// already pinned to them.
    pub(super) fn check_pinned(&self, placement: &Placement, wanted: &[NodeId]) -> Result<bool, String> {
        let group = placement.group;
        if placement.has_exactly(wanted) {
            return Ok(!placement.is_pinned);
        }
        for node in wanted.iter().filter(|node| !placement.wanted.contains(node)) {
            self.check_host(*node)?;
        }
        // Apply the limits on moves only if some target node has no running replica of the
        // partition. Otherwise, no new move starts, because the target nodes already have the data.
        if wanted.iter().any(|node| !placement.runs_on(*node)) {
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
            if let Some(harm) = self.harm(placement, wanted) {
                return Err(format!("if it moved to nodes {}, partition {group} would {harm}", listed(wanted)));
            }
        }
        if wanted.len() < placement.wanted.len() {
            return Err(format!(
                "too few nodes were given: partition {group} needs {} replicas",
                placement.wanted.len()
            ));
        }
        self.check_placed(placement, wanted)
    }

    /// Checks that the member `with` can replace `node`. Returns `Ok(false)` if this replacement is
    /// already recorded.
    pub(super) fn check_replaced(&self, node: NodeId, with: NodeId) -> Result<bool, String> {
        // A client retries the request if the response was lost. The retry must succeed even if the
        // topology has changed since, because a refusal would wrongly suggest that the replacement
        // is not in effect.
        if self.heirs.contains(&(node, with)) && !probe::planted("replacement-not-idempotent") {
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
        let moves = |one: &&Placement| one.wanted.contains(&node) && !one.wanted.contains(&with);
        for placement in self.groups.iter().filter(moves) {
            if let Some(harm) = self.harm(placement, &with_swapped(&placement.wanted, node, with)) {
                let group = placement.group;
                let region = self.region(node);
                return Err(format!(
                    "if node {with} replaced node {node}, partition {group} would {harm}: add a node in {region}"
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

    /// Describes how moving a partition to the nodes `wanted` would make its placement worse, or
    /// returns `None` if it would not. Round-trip times between regions are ignored.
    fn harm(&self, placement: &Placement, wanted: &[NodeId]) -> Option<String> {
        let home = &placement.home;
        if !wanted.iter().all(|node| self.may_hold(home, *node)) {
            return Some(format!("violate the data residency of home {home}"));
        }
        let is_worse = self.penalty(home, wanted).is_less_diverse_than(self.penalty(home, &placement.wanted));
        is_worse.then(|| "span fewer regions or zones, or leave its leader's region".to_owned())
    }

    /// Returns the partitions that `change` would cause to move, each with its final nodes. The
    /// prediction assumes that there are no failures and no other administrative operations.
    pub fn predict_moves(
        &self,
        change: &Change,
        present: &BTreeSet<NodeId>,
        full: &BTreeSet<NodeId>,
    ) -> BTreeMap<GroupId, Vec<NodeId>> {
        let mut later = self.clone();
        later.fold(change);
        let has_moved =
            |after: &Placement| self.placement(after.group).is_some_and(|one| !one.has_exactly(&after.wanted));
        let moved = later.at_rest(present, full).groups.into_iter().filter(has_moved);
        moved.map(|after| (after.group, after.wanted)).collect()
    }

    /// Returns the converged topology, after applying every change that [`Topology::next`] would
    /// choose.
    pub fn at_rest(mut self, present: &BTreeSet<NodeId>, full: &BTreeSet<NodeId>) -> Self {
        for _ in 0..(self.groups.len() + self.members.len() + self.homes.len()) * PLANNED_CHANGES_MAX {
            match self.next(present, full) {
                Some(next) => self.fold(&next),
                None if self.is_changing() => self.complete(),
                None => break,
            }
        }
        self
    }

    /// Returns `true` while any partition is moving or being set up, or a handoff is in progress.
    pub fn is_changing(&self) -> bool {
        self.groups.iter().any(Placement::is_moving) || self.handoffs().next().is_some()
    }

    /// Returns the number of moves, partition setups and handoffs in progress.
    pub fn changes_in_progress(&self) -> usize {
        self.groups.iter().filter(|placement| placement.is_moving()).count() + self.handoffs().count()
    }

    /// Marks all moves, partition setups and handoffs as complete, in order to predict the outcome
    /// of a plan.
    fn complete(&mut self) {
        for handoff in self.handoffs().cloned().collect::<Vec<_>>() {
            self.end_handoff(handoff.id, &handoff.slots);
        }
        for at in 0..self.groups.len() {
            self.groups[at].settle();
            self.groups[at].former.clear();
            if !self.groups[at].is_open {
                self.open_partition(self.groups[at].group);
            }
        }
    }

    /// Checks that every replica that `change` would move has a destination node. That node must be
    /// reachable (`present`), and its disk must not be `full`.
    ///
    /// # Errors
    /// Returns a message that names the unavailable nodes and the first partition that would wait
    /// for them.
    pub fn check_space(
        &self,
        change: &Change,
        present: &BTreeSet<NodeId>,
        full: &BTreeSet<NodeId>,
    ) -> Result<(), String> {
        let needs = |placement: &Placement| -> Vec<NodeId> {
            let is_new = |node: &NodeId| !placement.runs_on(*node);
            match change {
                Change::Pinned { group, wanted } if *group == placement.group => {
                    wanted.iter().copied().filter(is_new).collect()
                }
                Change::Replaced { node, with } if placement.wanted.contains(node) && is_new(with) => vec![*with],
                Change::Became { node, state: MemberState::Leaving } if placement.wanted.contains(node) => {
                    let is_free =
                        |host: &NodeId| !placement.wanted.contains(host) && self.may_hold(&placement.home, *host);
                    self.hosts().filter(is_free).collect()
                }
                _ => Vec::new(),
            }
        };
        let mut choices = self.groups.iter().map(|placement| (placement.group, needs(placement)));
        let is_unfit = |node: &NodeId| full.contains(node) || !present.contains(node);
        match choices.find(|(_, nodes)| !nodes.is_empty() && nodes.iter().all(is_unfit)) {
            Some((group, nodes)) if nodes.iter().all(|node| !present.contains(node)) => {
                Err(format!("partition {group} has nowhere to move: node {} cannot be reached", listed(&nodes)))
            }
            Some((group, nodes)) => Err(format!(
                "partition {group} would move to a nearly full disk: free up space on node {}",
                listed(&nodes)
            )),
            None => Ok(()),
        }
    }
}

fn listed(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}
