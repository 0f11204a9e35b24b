//! The placement planner, which assigns partitions to nodes at bootstrap and then proposes one
//! change at a time.
//!
//! The planner consists of pure functions, so that every node, the simulator and `--dry-run`
//! compute the same result. A consistent hash ring chooses the nodes and the slots of every new
//! partition. The planner then performs a local search with the following goals, in order of priority:
//!
//! 1. Every Raft group has its target number of voters, on members that are reachable and not
//!    leaving.
//! 2. Each home has one partition per node in its region, and each partition has a fair share of
//!    the slots.
//! 3. Voters are spread across failure domains and are close to their home's region (see
//!    `diversity`).
//! 4. The nodes in a home's region lead equal numbers of its partitions.
//! 5. All nodes host equal numbers of replicas.
//!
//! The planner never improves one goal at the expense of a higher-priority goal. Changes cannot
//! undo each other, so the search terminates. A balanced cluster is left unchanged.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::diversity::voters_max;
use super::home::{Handoff, Home, HomeSpec};
use super::{Change, MOVES_MAX, Member, MemberState, ReplicaPlacement, RoundTrips, Topology};
use crate::ids::{GroupId, NodeId, Slot};
use crate::limits::{HOMES_MAX, PARTITIONS_MAX, SLOTS};
use crate::ring::{RingNode, assign_slots, preference_list};

/// Maximum number of partitions that can move concurrently.
pub const MOVING_MAX: usize = 2;
/// Maximum number of hash slots in one handoff, which migrates slots between partitions. Agents in
/// these slots must wait until the handoff finishes.
const HANDOFF_SLOTS_MAX: usize = 256;
/// A partition may lack this fraction of its share of the slots, which avoids tiny handoffs.
const SHORTFALL_DIVISOR: usize = 32;

impl Topology {
    /// Returns the topology of a new cluster before any homes are added. It contains the members
    /// and the control group. Every initial member computes the same topology from
    /// its configuration.
    pub fn initial(nodes: &[RingNode], replicas: usize) -> Self {
        let mut members: Vec<Member> = nodes.iter().map(|node| Member::new(node, MemberState::Up)).collect();
        members.sort_by_key(|member| member.node);
        let mut initial = Self { replicas: replicas as u32, members, next_group: GroupId::CONTROL, ..Self::default() };
        initial.bootstrap_groups("", 1);
        initial
    }

    /// Adds the first homes to an [initial](Self::initial) topology.
    ///
    /// The total number of `partitions` is divided among the homes in proportion to their node
    /// counts, with at least one partition per home. If `partitions` is `None`, there is one
    /// partition per node.
    ///
    /// # Errors
    /// Returns a message if there are too many homes, or if the members cannot satisfy a home's
    /// settings.
    pub fn with_homes(
        mut self,
        homes: &[HomeSpec],
        partitions: Option<u32>,
        round_trips: RoundTrips,
    ) -> Result<Self, String> {
        if homes.len() > HOMES_MAX {
            return Err(format!(
                "too many regions: {} regions would each get a home (a set of partitions), but a cluster has at \
                 most {HOMES_MAX} homes",
                homes.len()
            ));
        }
        homes.iter().try_for_each(|spec| self.check_home_settings(spec))?;
        self.round_trips = round_trips;
        let node_counts: Vec<usize> = homes.iter().map(|spec| self.leader_candidates(spec).len()).collect();
        let counts = match partitions {
            Some(total) => apportion(total as usize, &node_counts),
            None => homes.iter().map(|spec| self.desired_partition_count(spec)).collect(),
        };
        for (spec, count) in homes.iter().zip(counts) {
            let first_partitions: Vec<GroupId> = (self.next_group.0..).take(count).map(GroupId).collect();
            let slots = assign_slots(&[], &first_partitions, &BTreeSet::new());
            self.homes.push(Home { slots, first_partitions, may_grow: false, ..Home::new(spec.clone()) });
            self.bootstrap_groups(&spec.name, count);
        }
        self.balance_in_place();
        Ok(self)
    }

    /// Balances Raft groups that have not started yet by editing their placements directly, so that
    /// no data has to move later.
    pub(super) fn balance_in_place(&mut self) {
        let all = self.hosts().collect();
        while let Some(Change::Placed { group, desired }) = self.plan_rebalance(&all) {
            self.update_placement(group, |placement| placement.desired.clone_from(&desired));
        }
    }

    /// Adds `count` Raft groups to `home`. The initial members bootstrap these groups, so their
    /// Raft membership counts as confirmed (`is_settled`) from the start.
    pub(super) fn bootstrap_groups(&mut self, home: &str, count: usize) {
        let hosts = self.hosts().collect();
        for group in (self.next_group.0..).take(count).map(GroupId) {
            let desired = self.choose_initial_voters(home, &hosts, &[]);
            self.groups.push(ReplicaPlacement {
                is_settled: true,
                is_open: true,
                ..ReplicaPlacement::new(group, home, desired)
            });
            self.next_group = GroupId(group.0 + 1);
        }
    }

    /// Chooses the voters of the next new Raft group among `hosts`. They are the first nodes on the ring
    /// that satisfy the home's residency and are spread best. If any of `leaders` is a host, the first
    /// of them on the ring becomes the preferred leader.
    fn choose_initial_voters(&self, home: &str, hosts: &BTreeSet<NodeId>, leaders: &[NodeId]) -> Vec<NodeId> {
        let mut allowed = preference_list(self.next_group, hosts);
        allowed.retain(|node| self.may_store(home, *node));
        let mut voters = Vec::from_iter(allowed.iter().copied().find(|node| leaders.contains(node)));
        let count = voters_max(allowed.len(), self.desired_voter_count(home));
        if self.is_single_due_to_size(count) {
            // With fewer than three nodes, each Raft group has a single replica. Put all groups on
            // the same node. A two-node cluster then survives the failure of the node that hosts no
            // groups.
            allowed.sort_unstable();
            if self.staying_members().count() < 3 {
                allowed.truncate(1);
            }
            voters.clear();
        }
        self.add_voters(home, &mut voters, &allowed, count);
        voters
    }

    /// Returns `true` if a Raft group has a single voter only because there are too few nodes.
    /// Moving such a group has no benefit.
    fn is_single_due_to_size(&self, voters: usize) -> bool {
        voters == 1 && self.replicas >= 3
    }

    /// Returns the number of partitions that a home should have: one for each node that is eligible
    /// to lead its partitions.
    fn desired_partition_count(&self, spec: &HomeSpec) -> usize {
        let allowed = self.staying_members().filter(|member| spec.allows(&member.region)).count();
        let is_single =
            self.is_single_due_to_size(voters_max(allowed, spec.replicas.unwrap_or(self.replicas) as usize));
        if is_single { 1 } else { self.leader_candidates(spec).len() }
    }

    /// Returns the next change towards the desired state.
    ///
    /// Replicas move only to nodes that are in `reachable_nodes` and not in `full_disks`. Returns
    /// `None` if there is nothing to do, or if [`MOVING_MAX`] partitions are already moving. Moves
    /// that are waiting for dead nodes do not count towards this limit.
    pub fn next_change(&self, reachable_nodes: &BTreeSet<NodeId>, full_disks: &BTreeSet<NodeId>) -> Option<Change> {
        let eligible_hosts =
            &self.hosts().filter(|node| reachable_nodes.contains(node) && !full_disks.contains(node)).collect();
        // A move to a dead node would never finish, so redirect it regardless of how many
        // partitions are moving.
        let urgent = self.plan_unblock(reachable_nodes, eligible_hosts);
        if urgent.is_some() || self.moving_count() >= MOVING_MAX {
            return urgent;
        }

        // Skip partitions without a quorum. They cannot finish a move, and would use up the limit
        // on concurrent moves, which would block other partitions.
        let is_movable = |placement: &&ReplicaPlacement| {
            let reachable_count = placement.desired.iter().filter(|node| reachable_nodes.contains(node)).count();
            placement.may_move() && reachable_count * 2 > placement.desired.len()
        };
        let mut movable = self.groups.iter().rev().filter(is_movable);
        let repair = movable.find_map(|placement| self.plan_repair(placement, reachable_nodes, eligible_hosts));

        let rebalance_if_stable = || {
            // Postpone balancing while a node has only recently become unreachable, because it may
            // just be restarting.
            let is_recently_unreachable =
                |node: &NodeId| !reachable_nodes.contains(node) && !self.is_presumed_dead(*node);
            let is_stable = !self.groups.iter().any(|placement| placement.desired.iter().any(is_recently_unreachable));
            if is_stable { self.plan_rebalance(eligible_hosts) } else { None }
        };
        repair
            .or_else(|| self.plan_departure())
            .or_else(|| self.plan_growth(reachable_nodes, eligible_hosts))
            .or_else(rebalance_if_stable)
    }

    /// Returns a change that unblocks a Raft group whose move or setup is waiting for a dead or
    /// departed node.
    fn plan_unblock(&self, reachable: &BTreeSet<NodeId>, eligible_hosts: &BTreeSet<NodeId>) -> Option<Change> {
        let is_lost = |node: &NodeId| match self.state(*node) {
            Some(MemberState::Leaving) => !reachable.contains(node),
            state => state == Some(MemberState::Lost) || self.is_presumed_dead(*node),
        };
        let mut stuck =
            self.groups.iter().filter(|candidate| !candidate.may_move() && candidate.desired.iter().any(is_lost));
        stuck.find_map(|placement| {
            if !placement.is_open {
                // The partition has no agents yet, so it can be dropped and added again elsewhere.
                Some(Change::PartitionDropped { group: placement.group })
            } else if placement.is_settled {
                // The group is not moving. It has only reached its maximum number of moves.
                None
            } else {
                self.plan_repair(placement, reachable, eligible_hosts).or_else(|| self.plan_undo_growth(placement))
            }
        })
    }

    /// Returns a change that ends a move which only adds nodes, if all of these nodes are departing. That
    /// happens when an operator removes nodes that have failed to join.
    ///
    /// The added nodes must be a majority of the desired ones. If they were already voters, the group
    /// would have no quorum without them, so this change cannot shrink a working group.
    fn plan_undo_growth(&self, placement: &ReplicaPlacement) -> Option<Change> {
        let mut staying = placement.desired.clone();
        staying.retain(|node| self.state(*node).is_some_and(|state| !state.is_departing()));

        let voters = placement.confirmed_voters();
        let are_only_voters_staying = staying.len() == voters.len() && voters.iter().all(|node| staying.contains(node));
        if !are_only_voters_staying || staying.len() * 2 >= placement.desired.len() {
            return None;
        }
        Some(self.placement_change(placement, staying))
    }

    /// Returns a change that replaces a Raft group's departing or presumed-dead nodes and brings
    /// the group to its target number of voters. Returns `None` if no repair is needed or possible.
    fn plan_repair(
        &self,
        placement: &ReplicaPlacement,
        reachable: &BTreeSet<NodeId>,
        eligible_hosts: &BTreeSet<NodeId>,
    ) -> Option<Change> {
        let home = &placement.home;
        let stays = |node: &NodeId| self.state(*node).is_some_and(|state| !state.is_departing());
        let (presumed_dead, mut desired): (Vec<NodeId>, Vec<NodeId>) =
            placement.desired.iter().copied().filter(stays).partition(|node| self.is_presumed_dead(*node));
        let is_candidate = |node: &NodeId| !desired.contains(node) && self.may_store(home, *node);
        let mut candidates: Vec<NodeId> = eligible_hosts.iter().copied().filter(is_candidate).collect();
        let is_replacement = |node| {
            self.replacements.iter().any(|(replaced, with)| *with == node && placement.desired.contains(replaced))
        };

        let desired_count = self.desired_voter_count(home);
        let achievable_count = voters_max(desired.len() + candidates.len(), desired_count);
        // A shortage of nodes must not shrink the group. It shrinks only if it has too many voters.
        let target_count = achievable_count.max(placement.desired.len().min(desired_count));
        let is_healthy = desired.len() == target_count && target_count == placement.desired.len();
        if is_healthy {
            return None;
        }

        // Among equally good candidates, prefer a designated replacement, and then the least loaded
        // node.
        candidates.sort_by_cached_key(|node| (!is_replacement(*node), self.group_load(*node)));
        self.add_voters(home, &mut desired, &candidates, target_count);
        // A presumed-dead node keeps its replica if there is no node to replace it.
        self.add_voters(home, &mut desired, &presumed_dead, target_count);

        // Remove surplus voters: unreachable ones first, and then those whose removal scores best.
        while desired.len() > target_count {
            let rank = |node: &NodeId| (reachable.contains(node), self.penalty(home, &without_node(&desired, *node)));
            desired = without_node(&desired, desired.iter().copied().rev().min_by_key(rank)?);
        }

        let is_repaired = desired.len() == target_count && !placement.desires_exactly(&desired);
        is_repaired.then(|| self.placement_change(placement, desired))
    }

    /// Returns a change that completes the removal of a departing node once it no longer stores any
    /// data.
    fn plan_departure(&self) -> Option<Change> {
        let departed =
            self.members.iter().find(|member| member.state.is_departing() && !self.stores_data(member.node))?;
        Some(Change::MemberStateChanged { node: departed.node, state: MemberState::Left })
    }

    /// Returns the next step in growing a home. The step either adds a partition for a node that does
    /// not lead one yet, or migrates hash slots to a partition that has too few.
    ///
    /// Slots migrate only once all new partitions are open, so that each slot moves directly to its final
    /// partition. Filling one partition after another would take a quadratic number of handoffs.
    fn plan_growth(&self, reachable: &BTreeSet<NodeId>, eligible_hosts: &BTreeSet<NodeId>) -> Option<Change> {
        let mut growing = self.homes.iter().filter(|home| home.may_grow && self.lost_in(&home.spec.name).is_empty());
        growing.find_map(|home| {
            let is_new = |placement: &&ReplicaPlacement| placement.home == home.spec.name && !placement.is_open;
            match self.groups.iter().find(is_new) {
                None => {
                    self.plan_new_partition(&home.spec, eligible_hosts).or_else(|| self.plan_handoff(home, reachable))
                }
                // A node on which partitions keep failing to start must not block the others.
                Some(new) if self.follows_dropped_partition(new) => self.plan_handoff(home, reachable),
                Some(_) => None,
            }
        })
    }

    /// Returns `true` if a partition was dropped between the home's previous partition and `new`.
    fn follows_dropped_partition(&self, new: &ReplicaPlacement) -> bool {
        let previous = self.partitions_of(&new.home).max().map_or(GroupId::FIRST_PARTITION, |group| group.0);
        (previous..new.group.0).any(|id| self.was_dropped(GroupId(id)))
    }

    /// Plans a handoff that brings a home closer to the slot table that the ring assigns. The home's
    /// initial partitions are never chosen as the destination.
    fn plan_handoff(&self, home: &Home, reachable: &BTreeSet<NodeId>) -> Option<Change> {
        let counts = self.slot_counts(home);
        let share = usize::from(SLOTS).checked_div(counts.len())?;
        if home.handoff.is_some() {
            return None;
        }

        let is_fully_reachable = |group: &GroupId| {
            self.placement(*group)
                .is_some_and(|placement| placement.desired.iter().all(|node| reachable.contains(node)))
        };
        let is_receiver = |group: &GroupId| {
            counts[group] < share - share / SHORTFALL_DIVISOR
                && !home.first_partitions.contains(group)
                && is_fully_reachable(group)
        };
        let partitions: Vec<GroupId> = counts.keys().copied().collect();
        if !partitions.iter().any(is_receiver) {
            return None;
        }

        // A handoff has one source and one receiver, so choose the pair with the most slots to
        // move.
        let largest_move = |fixed: &BTreeSet<Slot>| {
            let target = assign_slots(&home.slots, &partitions, fixed);
            let mut moves: BTreeMap<(GroupId, GroupId), Vec<Slot>> = BTreeMap::new();
            for (slot, (from, to)) in (0..SLOTS).zip(home.slots.iter().zip(target)) {
                if *from != to && is_fully_reachable(from) && is_receiver(&to) {
                    moves.entry((*from, to)).or_default().push(Slot(slot));
                }
            }
            moves.into_iter().max_by_key(|(_, slots)| slots.len())
        };
        // Slots that could not move before are offered again only if there are no others.
        let ((from, to), mut slots) = largest_move(&home.retained_slots).or_else(|| largest_move(&BTreeSet::new()))?;
        slots.truncate(HANDOFF_SLOTS_MAX);
        Some(Change::HandoffBegun(Handoff { id: self.epoch, from, to, slots, decision: None }))
    }

    /// Returns a change that adds a partition to a home, if the home has fewer partitions than
    /// there are nodes in its region.
    fn plan_new_partition(&self, spec: &HomeSpec, eligible_hosts: &BTreeSet<NodeId>) -> Option<Change> {
        let home_groups: Vec<&ReplicaPlacement> =
            self.groups.iter().filter(|placement| placement.home == spec.name).collect();
        let has_capacity =
            self.groups.iter().filter(|placement| placement.group.is_partition()).count() < PARTITIONS_MAX;
        let has_enough_partitions = home_groups.len() >= self.desired_partition_count(spec);
        if has_enough_partitions || !has_capacity {
            return None;
        }

        // The new partition's leader must be a node that leads none of the home's partitions yet.
        let is_idle = |node: &NodeId| {
            eligible_hosts.contains(node) && home_groups.iter().all(|placement| placement.desired[0] != *node)
        };
        let idle: Vec<NodeId> = self.leader_candidates(spec).into_iter().filter(is_idle).collect();
        if idle.is_empty() {
            return None;
        }
        let desired = self.choose_initial_voters(&spec.name, eligible_hosts, &idle);
        // Wait for temporarily unreachable nodes, instead of starting the partition with fewer
        // replicas than it could have.
        let allowed =
            self.staying_members().filter(|member| spec.allows(&member.region) && !member.presumed_dead).count();
        // Agents will migrate to the new partition from the home's other partitions, so the new
        // partition must have at least as many replicas as those partitions.
        let sibling_voters = home_groups.iter().map(|placement| placement.desired.len()).max().unwrap_or(0);
        let voters_min = voters_max(allowed, spec.replicas.unwrap_or(self.replicas) as usize).max(sibling_voters);
        (desired.len() >= voters_min).then(|| Change::PartitionAdded {
            group: self.next_group,
            home: spec.name.clone(),
            desired,
        })
    }

    /// Returns one change that chooses better voters for a Raft group, or evens out the number of
    /// leaders or replicas per node.
    fn plan_rebalance(&self, eligible_hosts: &BTreeSet<NodeId>) -> Option<Change> {
        let loads: BTreeMap<NodeId, usize> = self.hosts().map(|node| (node, self.partition_load(node))).collect();
        let balancer = Balancer { topology: self, eligible_hosts, loads };
        let spread_change = self.groups.iter().find_map(|placement| balancer.improve_spread(placement));
        let leader_change = || self.homes.iter().find_map(|home| balancer.balance_leaders(&home.spec));
        spread_change.or_else(leader_change).or_else(|| balancer.balance_replicas())
    }

    /// Returns the change that places a Raft group on the nodes `desired`, with a node in the
    /// home's region as the preferred leader.
    fn placement_change(&self, placement: &ReplicaPlacement, mut desired: Vec<NodeId>) -> Change {
        let region = self.home_spec(&placement.home).map(|spec| spec.region.as_str());
        let leader = desired.iter().position(|node| Some(self.region(*node)) == region);
        desired.swap(0, leader.unwrap_or(0));
        Change::Placed { group: placement.group, desired }
    }

    /// Returns the members that are eligible to receive new replicas.
    pub(super) fn hosts(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_host = |member: &&Member| member.state == MemberState::Up && !member.presumed_dead;
        self.members.iter().filter(is_host).map(|member| member.node)
    }

    /// Returns the number of partitions assigned to a node. The control group is excluded,
    /// because its load is negligible.
    pub(super) fn partition_load(&self, node: NodeId) -> usize {
        self.groups
            .iter()
            .filter(|placement| placement.group.is_partition() && placement.desired.contains(&node))
            .count()
    }

    /// Returns the number of Raft groups assigned to a node, including the control group.
    pub fn group_load(&self, node: NodeId) -> usize {
        self.groups.iter().filter(|placement| placement.desired.contains(&node)).count()
    }
}

/// Searches for a change that improves the placement of Raft groups that already have all their
/// voters.
struct Balancer<'a> {
    topology: &'a Topology,
    /// Nodes that can currently receive replicas.
    eligible_hosts: &'a BTreeSet<NodeId>,
    /// Number of partitions on each node that is eligible for new replicas.
    loads: BTreeMap<NodeId, usize>,
}

impl Balancer<'_> {
    /// Returns the single replica move that most improves a Raft group's spread across regions and
    /// zones, and its round-trip times. The returned change may also move the group's leader into
    /// the home's region.
    fn improve_spread(&self, placement: &ReplicaPlacement) -> Option<Change> {
        let Self { topology, eligible_hosts, loads } = self;
        let current_penalty = topology.penalty(&placement.home, &placement.desired);
        let swaps = placement.desired.iter().flat_map(|from| eligible_hosts.iter().map(|to| (*from, *to)));
        let improvements = swaps.filter_map(|(from, to)| {
            let desired = self.try_swap(placement, from, to)?;
            let penalty = topology.penalty(&placement.home, &desired);
            // Among equal scores, prefer the least loaded destination and the most loaded source.
            let rank = || (penalty, loads.get(&to), Reverse(loads.get(&from)));
            (penalty < current_penalty).then(|| (rank(), desired))
        });

        // Even without a better set of nodes, the preferred leader may have to change.
        let desired = improvements.min().map_or_else(|| placement.desired.clone(), |(_, desired)| desired);
        let change = topology.placement_change(placement, desired);
        let has_effect = matches!(&change, Change::Placed { desired, .. } if *desired != placement.desired);
        (placement.is_open && has_effect).then_some(change)
    }

    /// Transfers the leadership of one partition between two nodes, if the first node leads at
    /// least two more of the home's partitions than the second. It prefers a partition that already
    /// has a replica on the second node. If there is no such partition, it also moves a replica to
    /// that node.
    fn balance_leaders(&self, spec: &HomeSpec) -> Option<Change> {
        let groups = &self.topology.groups;
        let led_by = |node: NodeId| {
            groups.iter().filter(move |candidate| candidate.home == spec.name && candidate.desired[0] == node)
        };
        let leaders = self.topology.leader_candidates(spec).into_iter().filter(|node| self.loads.contains_key(node));
        let leader_counts: BTreeMap<NodeId, usize> = leaders.map(|node| (node, led_by(node).count())).collect();

        imbalanced_pairs(&leader_counts).find_map(|(from, to)| {
            let already_hosted = led_by(from).find(|candidate| candidate.is_open && candidate.desired.contains(&to));
            let (placement, mut desired) = match already_hosted {
                Some(placement) => (placement, placement.desired.clone()),
                None => self.choose_replica_move(led_by(from), to)?,
            };
            // The first of the desired nodes is the preferred leader.
            let index = desired.iter().position(|node| *node == to)?;
            desired.swap(0, index);
            Some(Change::Placed { group: placement.group, desired })
        })
    }

    /// Chooses a replica of one of `placements` to move to node `to`, from the most loaded node
    /// possible. Returns that placement and its nodes after the move.
    fn choose_replica_move<'p>(
        &self,
        placements: impl Iterator<Item = &'p ReplicaPlacement>,
        to: NodeId,
    ) -> Option<(&'p ReplicaPlacement, Vec<NodeId>)> {
        let replicas = placements.flat_map(|placement| placement.desired.iter().map(move |from| (placement, *from)));
        let moves =
            replicas.filter_map(|(placement, from)| Some((placement, from, self.try_swap(placement, from, to)?)));
        let (placement, _, desired) = moves.max_by_key(|(_, from, _)| self.loads.get(from))?;
        Some((placement, desired))
    }

    /// Moves one follower replica from its node to a node that hosts at least two fewer replicas.
    fn balance_replicas(&self) -> Option<Change> {
        imbalanced_pairs(&self.loads).find_map(|(from, to)| {
            let mut follower_groups = self
                .topology
                .groups
                .iter()
                .filter(|placement| placement.group.is_partition() && placement.desired[1..].contains(&from));
            follower_groups.find_map(|placement| {
                Some(Change::Placed { group: placement.group, desired: self.try_swap(placement, from, to)? })
            })
        })
    }

    /// Returns a Raft group's nodes after moving its replica from node `from` to node `to`. Returns
    /// `None` if the move is not allowed or would worsen the group's score (`PlacementPenalty`).
    fn try_swap(&self, placement: &ReplicaPlacement, from: NodeId, to: NodeId) -> Option<Vec<NodeId>> {
        let topology = self.topology;
        let home = &placement.home;
        let may_move = placement.may_move()
            && !placement.is_pinned
            && !topology.is_single_due_to_size(placement.desired.len())
            && !placement.desired.iter().any(|node| topology.is_presumed_dead(*node));
        let may_take =
            self.eligible_hosts.contains(&to) && !placement.desired.contains(&to) && topology.may_store(home, to);
        let desired = (may_move && may_take).then(|| replace_node(&placement.desired, from, to))?;
        (topology.penalty(home, &desired) <= topology.penalty(home, &placement.desired)).then_some(desired)
    }
}

impl ReplicaPlacement {
    /// Returns `true` if the partition is ready to start a move.
    fn may_move(&self) -> bool {
        self.is_open && self.is_settled && self.moves < MOVES_MAX
    }
}

/// Returns a copy of `nodes` in which `from` is replaced by `to`.
pub(super) fn replace_node(nodes: &[NodeId], from: NodeId, to: NodeId) -> Vec<NodeId> {
    nodes.iter().map(|node| if *node == from { to } else { *node }).collect()
}

fn without_node(nodes: &[NodeId], node: NodeId) -> Vec<NodeId> {
    nodes.iter().copied().filter(|other| *other != node).collect()
}

/// Divides `total` in proportion to `weights`, giving each entry at least one (Adams's
/// apportionment method).
fn apportion(total: usize, weights: &[usize]) -> Vec<usize> {
    let mut counts = vec![1; weights.len()];
    for _ in weights.len()..total {
        // Compare the ratios `count / weight` by cross-multiplying, which needs no division.
        let by_need =
            |one: &usize, other: &usize| (counts[*one] * weights[*other]).cmp(&(counts[*other] * weights[*one]));
        let Some(neediest) = (0..weights.len()).min_by(by_need) else { break };
        counts[neediest] += 1;
    }
    counts
}

/// Returns the pairs of nodes whose counts differ by two or more, largest difference first. The
/// first node of each pair has the higher count.
fn imbalanced_pairs(counts: &BTreeMap<NodeId, usize>) -> impl Iterator<Item = (NodeId, NodeId)> + use<> {
    let mut pairs = Vec::new();
    for (from, high) in counts {
        let lower = counts.iter().filter(|(_, low)| *low + 2 <= *high);
        pairs.extend(lower.map(|(to, low)| (Reverse(high - low), *from, *to)));
    }
    pairs.sort_unstable();
    pairs.into_iter().map(|(_, from, to)| (from, to))
}
