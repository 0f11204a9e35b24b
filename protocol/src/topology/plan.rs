//! Chooses where partitions are placed: at bootstrap, and one change at a time afterwards.
//!
//! Pure functions, so that every node, the simulator and `--dry-run` get the same result. The ring
//! gives the first table and breaks ties. Later, as few replicas move as possible: from the fullest
//! node to the emptiest one, only while they differ by two or more. So a new node gets its share,
//! nothing moves between the others, and a balanced cluster stays as it is. Regions come before
//! shares: a partition with two replicas in one region gives one of them to a region that has none.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Addresses, Change, MOVES_MAX, Member, MemberState, Placement, Topology};
use crate::ids::{GroupId, NodeId};
use crate::ring::{RingNode, place_groups};

/// Maximum number of partitions that move at the same time.
pub const MOVING_MAX: usize = 2;

impl Topology {
    /// Topology of a new cluster. Its partitions are settled, because the initial members are
    /// exactly these.
    pub fn bootstrapped(nodes: &[RingNode], groups: impl IntoIterator<Item = GroupId>, replicas: usize) -> Self {
        let member = |node: &RingNode| Member {
            node: node.node,
            region: node.region.clone(),
            state: MemberState::Up,
            addresses: Addresses::default(),
        };
        let placement = |(group, wanted): (GroupId, Vec<NodeId>)| Placement {
            group,
            wanted,
            is_settled: true,
            former: Vec::new(),
            moves: 0,
            is_pinned: false,
        };
        let groups =
            place_groups(groups, nodes, voters_max(nodes.len(), replicas)).into_iter().map(placement).collect();
        let mut members: Vec<Member> = nodes.iter().map(member).collect();
        members.sort_by_key(|member| member.node);
        let mut bootstrapped = Self { replicas: replicas as u32, members, groups, ..Self::default() };
        let all = bootstrapped.hosts().collect();
        while let Some(Change::Placed { group, wanted }) = bootstrapped.balance(&all) {
            bootstrapped.with_placement(group, |placement| placement.wanted.clone_from(&wanted));
        }
        bootstrapped
    }

    /// Returns the next change towards the wanted state. Replicas move only to nodes that are
    /// `present` and whose disks are not `full`. `None` if everything is in place, or if
    /// [`MOVING_MAX`] partitions are moving already.
    pub fn next(&self, present: &BTreeSet<NodeId>, full: &BTreeSet<NodeId>) -> Option<Change> {
        let takers = &self.hosts().filter(|node| present.contains(node) && !full.contains(node)).collect();
        let is_lost = |node: &NodeId| match self.state(*node) {
            Some(MemberState::Leaving) => !present.contains(node),
            state => state == Some(MemberState::Lost),
        };
        let mut stuck =
            self.groups.iter().filter(|placement| !placement.is_settled && placement.wanted.iter().any(is_lost));
        // A move to a dead node never ends. It goes elsewhere, however many partitions are moving.
        if let Some(elsewhere) = stuck.find_map(|placement| self.repaired(placement, takers)) {
            return Some(elsewhere);
        }
        if self.unsettled_count() >= MOVING_MAX {
            return None;
        }
        // A partition without a quorum would keep its place among the moving ones from all others.
        let reachable = |placement: &&Placement| {
            let there = placement.wanted.iter().filter(|node| present.contains(node)).count();
            placement.is_settled && placement.moves < MOVES_MAX && there * 2 > placement.wanted.len()
        };
        let repaired =
            self.groups.iter().rev().filter(reachable).find_map(|placement| self.repaired(placement, takers));
        repaired.or_else(|| self.emptied()).or_else(|| {
            let is_calm =
                self.groups.iter().all(|placement| placement.wanted.iter().all(|node| present.contains(node)));
            // Single copies gain nothing from moving: more nodes will come.
            let awaits_nodes = self.groups.iter().any(|one| one.wanted.len() < 3 && self.replicas >= 3);
            if is_calm && !awaits_nodes { self.spread(takers).or_else(|| self.balance(takers)) } else { None }
        })
    }

    /// Placement of a partition after nodes that leave are replaced and missing replicas are added.
    /// `None` if nothing can be repaired.
    fn repaired(&self, placement: &Placement, takers: &BTreeSet<NodeId>) -> Option<Change> {
        let stays = |node: &NodeId| self.state(*node).is_some_and(|state| !state.is_departing());
        let mut wanted: Vec<NodeId> = placement.wanted.iter().copied().filter(stays).collect();
        let mut free: Vec<NodeId> = takers.iter().copied().filter(|node| !wanted.contains(node)).collect();
        let goal = voters_max(wanted.len() + free.len(), self.replicas as usize).max(placement.wanted.len());
        let is_heir =
            |node| self.heirs.iter().any(|(replaced, with)| *with == node && placement.wanted.contains(replaced));
        while wanted.len() < goal {
            let rank = |node: &NodeId| (self.repeats(&wanted, *node), !is_heir(*node), self.load(*node), *node);
            let best = free.iter().copied().min_by_key(rank)?;
            free.retain(|node| *node != best);
            wanted.push(best);
        }
        (wanted != placement.wanted).then_some(Change::Placed { group: placement.group, wanted })
    }

    /// Ends the membership of a node that leaves and holds nothing any more.
    fn emptied(&self) -> Option<Change> {
        let empty = self.members.iter().find(|member| member.state.is_departing() && !self.holds_data(member.node))?;
        Some(Change::Became { node: empty.node, state: MemberState::Left })
    }

    /// A move that brings a partition into one more region, from its fullest node to the emptiest
    /// one.
    fn spread(&self, takers: &BTreeSet<NodeId>) -> Option<Change> {
        self.groups.iter().find_map(|placement| {
            let crowded = placement.wanted.iter().filter(|node| self.repeats(&placement.wanted, **node) > 1);
            let from = *crowded.max_by_key(|node| self.load(**node))?;
            let elsewhere = takers.iter().filter(|node| self.repeats(&placement.wanted, **node) == 0);
            let to = *elsewhere.min_by_key(|node| self.load(**node))?;
            self.may_swap(placement, from, to).then(|| placement.swapped(from, to))
        })
    }

    /// The one move that balances the cluster best, first of replicas and then of preferred
    /// leaders.
    fn balance(&self, takers: &BTreeSet<NodeId>) -> Option<Change> {
        let loads: BTreeMap<NodeId, usize> = self.hosts().map(|node| (node, self.load(node))).collect();
        let move_replica = |(from, to)| {
            let placement = self.groups.iter().find(|placement| self.may_swap(placement, from, to))?;
            Some(placement.swapped(from, to))
        };
        uneven(&loads).filter(|(_, to)| takers.contains(to)).find_map(move_replica).or_else(|| self.balance_leaders())
    }

    /// Passes one leadership on towards a node that leads at least two partitions fewer. If the two
    /// nodes share no partition, it takes the shortest way over others, one change at a time.
    fn balance_leaders(&self) -> Option<Change> {
        let leads: BTreeMap<NodeId, usize> = self.hosts().map(|node| (node, self.led_by(node).count())).collect();
        let hand_over = |(from, to)| {
            let placement = self.led_by(from).find(|placement| placement.wanted.contains(&to))?;
            let mut wanted = placement.wanted.clone();
            wanted.swap(0, placement.wanted.iter().position(|node| *node == to)?);
            Some(Change::Placed { group: placement.group, wanted })
        };
        uneven(&leads).find_map(hand_over).or_else(|| {
            let busy: BTreeSet<NodeId> = uneven(&leads).map(|(from, _)| from).collect();
            let ((_, next), from) = busy.into_iter().filter_map(|from| Some((self.way(from, &leads)?, from))).min()?;
            hand_over((from, next))
        })
    }

    /// Length and first node of the shortest chain of hand-overs that ends at a node with at least
    /// two leaderships fewer than `from`.
    fn way(&self, from: NodeId, leads: &BTreeMap<NodeId, usize>) -> Option<(usize, NodeId)> {
        let (mut seen, mut queue) = (BTreeSet::from([from]), VecDeque::from([(from, 0, None)]));
        while let Some((node, length, first)) = queue.pop_front() {
            if leads[&node] + 2 <= leads[&from] {
                return Some((length, first?));
            }
            let followers = self.led_by(node).flat_map(|placement| placement.wanted.iter().copied());
            let new = followers.filter(|next| leads.contains_key(next) && seen.insert(*next));
            queue.extend(new.map(|next| (next, length + 1, first.or(Some(next)))));
        }
        None
    }

    /// Partitions whose preferred leader is this node.
    fn led_by(&self, node: NodeId) -> impl Iterator<Item = &Placement> {
        self.groups.iter().filter(move |placement| placement.wanted.first() == Some(&node))
    }

    /// True if a replica can move without bringing more replicas of its partition into one region.
    fn may_swap(&self, placement: &Placement, from: NodeId, to: NodeId) -> bool {
        let others: Vec<NodeId> = placement.wanted.iter().copied().filter(|node| *node != from).collect();
        placement.is_settled
            && !placement.is_pinned
            && placement.moves < MOVES_MAX
            && others.len() < placement.wanted.len()
            && !others.contains(&to)
            && self.repeats(&others, to) <= self.repeats(&others, from)
    }

    /// Number of these nodes in the same region as another one.
    fn repeats(&self, nodes: &[NodeId], other: NodeId) -> usize {
        nodes.iter().filter(|node| self.region(**node) == self.region(other)).count()
    }

    /// Members that may get new replicas.
    pub(super) fn hosts(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|member| member.state == MemberState::Up).map(|member| member.node)
    }

    /// Number of partitions wanted on a node.
    pub fn load(&self, node: NodeId) -> usize {
        self.groups.iter().filter(|placement| placement.wanted.contains(&node)).count()
    }
}

impl Placement {
    /// The change that moves one replica.
    fn swapped(&self, from: NodeId, to: NodeId) -> Change {
        Change::Placed { group: self.group, wanted: with_swapped(&self.wanted, from, to) }
    }
}

/// Returns the nodes with one of them replaced.
pub(super) fn with_swapped(nodes: &[NodeId], from: NodeId, to: NodeId) -> Vec<NodeId> {
    nodes.iter().map(|node| if *node == from { to } else { *node }).collect()
}

/// Number of voters that a partition can have on this number of nodes: an odd number, because an
/// even one survives no more failures than the odd one below it.
fn voters_max(nodes: usize, replicas: usize) -> usize {
    let most = nodes.min(replicas).max(1);
    if most < replicas && most.is_multiple_of(2) { most - 1 } else { most }
}

/// Pairs of nodes whose numbers differ by two or more, the widest difference first.
fn uneven(numbers: &BTreeMap<NodeId, usize>) -> impl Iterator<Item = (NodeId, NodeId)> {
    let mut pairs = Vec::new();
    for (from, most) in numbers {
        let lower = numbers.iter().filter(|(_, least)| *least + 2 <= *most);
        pairs.extend(lower.map(|(to, least)| (Reverse(most - least), *from, *to)));
    }
    pairs.sort_unstable();
    pairs.into_iter().map(|(_, from, to)| (from, to))
}
