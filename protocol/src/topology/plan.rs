//! Chooses where partitions are placed: at bootstrap, and one change at a time afterwards.
//!
//! Pure functions, so that every node, the simulator and `--dry-run` get the same result. The ring
//! gives the first placement. From there on this is a local search with these aims, in this order:
//!
//! 1. Every group has its number of voters, on members that stay and answer.
//! 2. A home has a partition for each node of its region, and each has its share of the slots.
//! 3. Voters are diverse and near (`diversity`).
//! 4. The nodes of a home's region lead equally many of its partitions.
//! 5. Nodes hold equally many replicas of partitions.
//!
//! No change harms an earlier aim, so the search ends, and a balanced cluster stays as it is.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::diversity::voters_max;
use super::home::{Handoff, Home, HomeSpec};
use super::{Change, MOVES_MAX, Member, MemberState, Placement, RoundTrips, Topology};
use crate::ids::{GroupId, NodeId, Slot};
use crate::limits::{HOMES_MAX, PARTITIONS_MAX, SLOTS};
use crate::ring::{RingNode, fill_slots, preference_lists};

/// Maximum number of partitions that move at the same time.
pub const MOVING_MAX: usize = 2;
/// Maximum number of slots in one handoff. Their agents wait while it lasts.
const HANDOFF_SLOTS_MAX: usize = 256;

impl Topology {
    /// Topology of a new cluster before it has homes: its members, the meta group and the control
    /// group. Every initial member computes the same one from its configuration.
    pub fn initial(nodes: &[RingNode], replicas: usize) -> Self {
        let mut members: Vec<Member> = nodes.iter().map(|node| Member::new(node, MemberState::Up)).collect();
        members.sort_by_key(|member| member.node);
        let mut initial = Self { replicas: replicas as u32, members, ..Self::default() };
        initial.bootstrap_groups("", 2);
        initial
    }

    /// Adds the first homes to an [initial](Self::initial) topology. The homes share `partitions`
    /// in proportion to their nodes, and each gets at least one. `None` gives each node one.
    ///
    /// # Errors
    /// Names a home whose settings the members cannot meet.
    pub fn with_homes(
        mut self,
        homes: &[HomeSpec],
        partitions: Option<u32>,
        round_trips: RoundTrips,
    ) -> Result<Self, String> {
        if homes.len() > HOMES_MAX {
            return Err(format!("{} regions would each get a home; a cluster has at most {HOMES_MAX}", homes.len()));
        }
        homes.iter().try_for_each(|spec| self.check_home_settings(spec))?;
        self.round_trips = round_trips;
        let nodes: Vec<usize> = homes.iter().map(|spec| self.leaders_of(spec).len()).collect();
        let counts = match partitions {
            Some(total) => apportion(total as usize, &nodes),
            None => homes.iter().map(|spec| self.partitions_wanted(spec)).collect(),
        };
        for (spec, count) in homes.iter().zip(counts) {
            let first_partitions: Vec<GroupId> = (self.next_group.0..).take(count).map(GroupId).collect();
            let slots = fill_slots(&first_partitions);
            self.homes.push(Home { spec: spec.clone(), slots, first_partitions, grows: false, handoff: None });
            self.bootstrap_groups(&spec.name, count);
        }
        self.balance_at_once();
        Ok(self)
    }

    /// Balances groups that do not run yet, so that nothing has to move.
    pub(super) fn balance_at_once(&mut self) {
        let all = self.hosts().collect();
        while let Some(Change::Placed { group, wanted }) = self.balanced(&all) {
            self.with_placement(group, |placement| placement.wanted.clone_from(&wanted));
        }
    }

    /// Adds groups that are settled, because the initial members bootstrap them.
    pub(super) fn bootstrap_groups(&mut self, home: &str, count: usize) {
        let groups = (self.next_group.0..).take(count).map(GroupId);
        for (group, order) in preference_lists(groups, self.hosts()) {
            let wanted = self.first_voters(home, Vec::new(), &order);
            self.groups.push(Placement { is_settled: true, is_open: true, ..Placement::new(group, home, wanted) });
            self.next_group = GroupId(group.0 + 1);
        }
    }

    /// Voters of a new group: `voters`, and the best of the candidates.
    fn first_voters(&self, home: &str, mut voters: Vec<NodeId>, candidates: &[NodeId]) -> Vec<NodeId> {
        let mut allowed: Vec<NodeId> = candidates.iter().copied().filter(|node| self.may_hold(home, *node)).collect();
        let count = voters_max(allowed.len(), self.voters_wanted(home));
        if self.is_single_for_now(count) {
            // One node holds all votes, so that the death of the other one stops nothing.
            allowed.sort_unstable();
            allowed.truncate(if self.staying().count() < 3 { 1 } else { allowed.len() });
            voters.clear();
        }
        self.add_voters(home, &mut voters, &allowed, count);
        voters
    }

    /// True for a group that has a single voter only because nodes are missing. It gains nothing
    /// from moving.
    fn is_single_for_now(&self, voters: usize) -> bool {
        voters == 1 && self.replicas >= 3
    }

    /// Number of partitions that a home should have: one for each node that can lead one.
    fn partitions_wanted(&self, spec: &HomeSpec) -> usize {
        let allowed = self.staying().filter(|member| spec.allows(&member.region)).count();
        let is_single = self.is_single_for_now(voters_max(allowed, self.replicas as usize));
        if is_single { 1 } else { self.leaders_of(spec).len() }
    }

    /// Returns the next change towards the wanted state. Replicas move only to nodes that are
    /// `present` and whose disks are not `full`. `None` if everything is in place, or if
    /// [`MOVING_MAX`] partitions are moving already, not counting those that wait for dead nodes.
    pub fn next(&self, present: &BTreeSet<NodeId>, full: &BTreeSet<NodeId>) -> Option<Change> {
        let takers = &self.hosts().filter(|node| present.contains(node) && !full.contains(node)).collect();
        // A move to a dead node never ends. It goes elsewhere, however many partitions are moving.
        let urgent = self.unstuck(present, takers);
        if urgent.is_some() || self.moving_count() >= MOVING_MAX {
            return urgent;
        }
        // A partition without a quorum would keep its place among the moving ones from all others.
        let reachable = |placement: &&Placement| {
            let there = placement.wanted.iter().filter(|node| present.contains(node)).count();
            placement.may_move() && there * 2 > placement.wanted.len()
        };
        let mut movable = self.groups.iter().rev().filter(reachable);
        let repaired = movable.find_map(|placement| self.repaired(placement, present, takers));
        repaired.or_else(|| self.emptied()).or_else(|| self.grown(present, takers)).or_else(|| {
            // A node that was only just missed may be restarting.
            let is_missed = |node: &NodeId| !present.contains(node) && !self.is_presumed_dead(*node);
            let is_calm = !self.groups.iter().any(|placement| placement.wanted.iter().any(is_missed));
            if is_calm { self.balanced(takers) } else { None }
        })
    }

    /// A change for a group that waits for a node which will not come.
    fn unstuck(&self, present: &BTreeSet<NodeId>, takers: &BTreeSet<NodeId>) -> Option<Change> {
        let is_lost = |node: &NodeId| match self.state(*node) {
            Some(MemberState::Leaving) => !present.contains(node),
            state => state == Some(MemberState::Lost) || self.is_presumed_dead(*node),
        };
        let mut stuck = self.groups.iter().filter(|one| !one.may_move() && one.wanted.iter().any(is_lost));
        stuck.find_map(|placement| match placement.is_open {
            true if placement.is_settled => None,
            true => self.repaired(placement, present, takers),
            false => Some(Change::PartitionDropped { group: placement.group }),
        })
    }

    /// Placement of a group after nodes that leave or stay silent are replaced, and it has got its
    /// number of voters. `None` if nothing can be repaired.
    fn repaired(&self, placement: &Placement, present: &BTreeSet<NodeId>, takers: &BTreeSet<NodeId>) -> Option<Change> {
        let home = &placement.home;
        let stays = |node: &NodeId| self.state(*node).is_some_and(|state| !state.is_departing());
        let (silent, mut wanted): (Vec<NodeId>, Vec<NodeId>) =
            placement.wanted.iter().copied().filter(stays).partition(|node| self.is_presumed_dead(*node));
        let is_free = |node: &NodeId| !wanted.contains(node) && self.may_hold(home, *node);
        let mut free: Vec<NodeId> = takers.iter().copied().filter(is_free).collect();
        let is_heir =
            |node| self.heirs.iter().any(|(replaced, with)| *with == node && placement.wanted.contains(replaced));
        let most = self.voters_wanted(home);
        let goal = voters_max(wanted.len() + free.len(), most).max(placement.wanted.len().min(most));
        if wanted.len() == goal && goal == placement.wanted.len() {
            return None;
        }
        free.sort_by_cached_key(|node| (!is_heir(*node), self.load(*node)));
        self.add_voters(home, &mut wanted, &free, goal);
        // Without a replacement, a silent node keeps its replica.
        self.add_voters(home, &mut wanted, &silent, goal);
        while wanted.len() > goal {
            let rank = |node: &NodeId| (present.contains(node), self.penalty(home, &without(&wanted, *node)));
            wanted = without(&wanted, wanted.iter().copied().rev().min_by_key(rank)?);
        }
        let is_new = wanted.len() == goal && !placement.has_exactly(&wanted);
        is_new.then(|| self.placed(placement, wanted))
    }

    /// Ends the membership of a node that leaves and holds nothing any more.
    fn emptied(&self) -> Option<Change> {
        let empty = self.members.iter().find(|member| member.state.is_departing() && !self.holds_data(member.node))?;
        Some(Change::Became { node: empty.node, state: MemberState::Left })
    }

    /// The next step of a home's growth: slots for a partition that has too few, or a partition for
    /// a node that leads none.
    fn grown(&self, present: &BTreeSet<NodeId>, takers: &BTreeSet<NodeId>) -> Option<Change> {
        let mut growing = self.homes.iter().filter(|home| home.grows);
        growing.find_map(|home| self.handoff(home, present).or_else(|| self.added(&home.spec, takers)))
    }

    /// Offers slots of a home's largest partition to the smallest of those that were added.
    fn handoff(&self, home: &Home, present: &BTreeSet<NodeId>) -> Option<Change> {
        let mut counts = self.slot_counts(home);
        let share = usize::from(SLOTS).checked_div(counts.len()).filter(|_| home.handoff.is_none())?;
        let is_whole = |one: &Placement| one.wanted.iter().all(|node| present.contains(node));
        counts.retain(|group, _| self.placement(*group).is_some_and(is_whole));
        let (from, most) = counts.iter().max_by_key(|(_, count)| **count)?;
        let added = counts.iter().filter(|(group, _)| !home.first_partitions.contains(group));
        // A partition may stay a tenth below its share, which saves many small handoffs.
        let enough = share * 9 / 10;
        let (to, least) = added.min_by_key(|(_, count)| **count).filter(|(_, count)| **count < enough)?;
        let count = (share - least).min(most.saturating_sub(enough)).min(HANDOFF_SLOTS_MAX);
        // Each offer begins elsewhere, so that slots which cannot move are not offered for ever.
        let mut slots: Vec<Slot> = home.slots_of(*from).collect();
        slots.rotate_left((self.epoch as usize * HANDOFF_SLOTS_MAX).checked_rem(*most)?);
        slots.truncate(count);
        slots.sort_unstable();
        (count > 0).then_some(Change::HandoffBegun(Handoff { id: self.epoch, from: *from, to: *to, slots }))
    }

    /// Adds a partition to a home that has fewer than its region has nodes.
    fn added(&self, spec: &HomeSpec, takers: &BTreeSet<NodeId>) -> Option<Change> {
        let own: Vec<&Placement> = self.groups.iter().filter(|one| one.home == spec.name).collect();
        let has_capacity = self.groups.iter().filter(|one| one.group.is_partition()).count() < PARTITIONS_MAX;
        if own.len() >= self.partitions_wanted(spec) || own.iter().any(|one| !one.is_open) || !has_capacity {
            return None;
        }
        let is_idle = |node: &NodeId| takers.contains(node) && own.iter().all(|one| one.wanted[0] != *node);
        let leader = self.leaders_of(spec).into_iter().find(is_idle)?;
        let mut candidates: Vec<NodeId> = takers.iter().copied().collect();
        candidates.sort_by_cached_key(|node| self.load(*node));
        let wanted = self.first_voters(&spec.name, vec![leader], &candidates);
        // It waits for nodes that are away, rather than begin with fewer copies than it could have.
        let allowed = self.staying().filter(|member| spec.allows(&member.region) && !member.presumed_dead).count();
        // Agents will move here from the home's other partitions, and must not lose copies by that.
        let others = own.iter().map(|one| one.wanted.len()).max().unwrap_or(0);
        (wanted.len() >= voters_max(allowed, self.replicas as usize).max(others)).then(|| Change::PartitionAdded {
            group: self.next_group,
            home: spec.name.clone(),
            wanted,
        })
    }

    /// One change towards better voters, even leaders or even replicas.
    fn balanced(&self, takers: &BTreeSet<NodeId>) -> Option<Change> {
        let loads: BTreeMap<NodeId, usize> = self.hosts().map(|node| (node, self.partition_load(node))).collect();
        let balancer = Balancer { topology: self, takers, loads };
        let improved = self.groups.iter().find_map(|placement| balancer.improve(placement));
        let leaders = || self.homes.iter().find_map(|home| balancer.balance_leaders(&home.spec));
        improved.or_else(leaders).or_else(|| balancer.balance_replicas())
    }

    /// The change that places a group on these nodes, with one of its home's region first.
    fn placed(&self, placement: &Placement, mut wanted: Vec<NodeId>) -> Change {
        let region = self.spec_of(&placement.home).map(|spec| spec.region.as_str());
        let leader = wanted.iter().position(|node| Some(self.region(*node)) == region);
        wanted.swap(0, leader.unwrap_or(0));
        Change::Placed { group: placement.group, wanted }
    }

    /// Members that may get new replicas.
    pub(super) fn hosts(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_host = |member: &&Member| member.state == MemberState::Up && !member.presumed_dead;
        self.members.iter().filter(is_host).map(|member| member.node)
    }

    /// Number of partitions wanted on a node. The meta and control groups cost next to nothing.
    pub(super) fn partition_load(&self, node: NodeId) -> usize {
        self.groups.iter().filter(|one| one.group.is_partition() && one.wanted.contains(&node)).count()
    }

    /// Number of Raft groups wanted on a node.
    pub fn load(&self, node: NodeId) -> usize {
        self.groups.iter().filter(|placement| placement.wanted.contains(&node)).count()
    }
}

/// Looks for a change that makes a complete placement better.
struct Balancer<'a> {
    topology: &'a Topology,
    /// Nodes that can take replicas now.
    takers: &'a BTreeSet<NodeId>,
    /// Number of partitions on each node that may get new ones.
    loads: BTreeMap<NodeId, usize>,
}

impl Balancer<'_> {
    /// The change that makes a group's voters most diverse and near, or gives it a leader at home.
    fn improve(&self, placement: &Placement) -> Option<Change> {
        let Self { topology, takers, loads } = self;
        let now = topology.penalty(&placement.home, &placement.wanted);
        let swaps = placement.wanted.iter().flat_map(|from| takers.iter().map(|to| (*from, *to)));
        let rated = swaps.filter_map(|(from, to)| {
            let wanted = self.swapped(placement, from, to)?;
            let penalty = topology.penalty(&placement.home, &wanted);
            (penalty < now).then(|| ((penalty, loads.get(&to), Reverse(loads.get(&from))), wanted))
        });
        let wanted = rated.min().map_or_else(|| placement.wanted.clone(), |(_, wanted)| wanted);
        let change = topology.placed(placement, wanted);
        matches!(&change, Change::Placed { wanted, .. } if placement.is_open && *wanted != placement.wanted)
            .then_some(change)
    }

    /// Passes one leadership on to a node that leads at least two of the home's partitions fewer. A
    /// replica moves for that only if the two nodes share no partition.
    fn balance_leaders(&self, spec: &HomeSpec) -> Option<Change> {
        let groups = &self.topology.groups;
        let led_by = |node: NodeId| groups.iter().filter(move |one| one.home == spec.name && one.wanted[0] == node);
        let leaders = self.topology.leaders_of(spec).into_iter().filter(|node| self.loads.contains_key(node));
        let leads: BTreeMap<NodeId, usize> = leaders.map(|node| (node, led_by(node).count())).collect();
        uneven(&leads).find_map(|(from, to)| {
            let shared = led_by(from).find(|one| one.is_open && one.wanted.contains(&to));
            let (placement, mut wanted) = shared.map(|one| (one, one.wanted.clone())).or_else(|| {
                let swaps = led_by(from).flat_map(|one| one.wanted.iter().map(move |old| (one, *old)));
                let swaps = swaps.filter_map(|(one, old)| Some((one, old, self.swapped(one, old, to)?)));
                swaps.max_by_key(|(_, old, _)| self.loads.get(old)).map(|(one, _, wanted)| (one, wanted))
            })?;
            let at = wanted.iter().position(|node| *node == to)?;
            wanted.swap(0, at);
            Some(Change::Placed { group: placement.group, wanted })
        })
    }

    /// Moves a follower from a node to one that has at least two replicas fewer.
    fn balance_replicas(&self) -> Option<Change> {
        uneven(&self.loads).find_map(|(from, to)| {
            let mut followed =
                self.topology.groups.iter().filter(|one| one.group.is_partition() && one.wanted[1..].contains(&from));
            followed.find_map(|one| Some(Change::Placed { group: one.group, wanted: self.swapped(one, from, to)? }))
        })
    }

    /// Nodes of a group after a replica has moved. `None` if it may not, or if that makes the
    /// voters worse.
    fn swapped(&self, placement: &Placement, from: NodeId, to: NodeId) -> Option<Vec<NodeId>> {
        let topology = self.topology;
        let home = &placement.home;
        let may_move = placement.may_move()
            && !placement.is_pinned
            && !topology.is_single_for_now(placement.wanted.len())
            && !placement.wanted.iter().any(|node| topology.is_presumed_dead(*node));
        let may_take = self.takers.contains(&to) && !placement.wanted.contains(&to) && topology.may_hold(home, to);
        let wanted = (may_move && may_take).then(|| with_swapped(&placement.wanted, from, to))?;
        (topology.penalty(home, &wanted) <= topology.penalty(home, &placement.wanted)).then_some(wanted)
    }
}

impl Placement {
    /// True if a move of the partition may begin.
    fn may_move(&self) -> bool {
        self.is_open && self.is_settled && self.moves < MOVES_MAX
    }
}

/// Returns the nodes with one of them replaced.
pub(super) fn with_swapped(nodes: &[NodeId], from: NodeId, to: NodeId) -> Vec<NodeId> {
    nodes.iter().map(|node| if *node == from { to } else { *node }).collect()
}

fn without(nodes: &[NodeId], node: NodeId) -> Vec<NodeId> {
    nodes.iter().copied().filter(|other| *other != node).collect()
}

/// Shares out `total` in proportion to weights, and gives each at least one (Adams's method).
fn apportion(total: usize, weights: &[usize]) -> Vec<usize> {
    let mut counts = vec![1; weights.len()];
    for _ in weights.len()..total {
        let by_need =
            |one: &usize, other: &usize| (counts[*one] * weights[*other]).cmp(&(counts[*other] * weights[*one]));
        let Some(neediest) = (0..weights.len()).min_by(by_need) else { break };
        counts[neediest] += 1;
    }
    counts
}

/// Pairs of nodes whose numbers differ by two or more, the widest difference first.
fn uneven(numbers: &BTreeMap<NodeId, usize>) -> impl Iterator<Item = (NodeId, NodeId)> + use<> {
    let mut pairs = Vec::new();
    for (from, most) in numbers {
        let lower = numbers.iter().filter(|(_, least)| *least + 2 <= *most);
        pairs.extend(lower.map(|(to, least)| (Reverse(most - least), *from, *to)));
    }
    pairs.sort_unstable();
    pairs.into_iter().map(|(_, from, to)| (from, to))
}
