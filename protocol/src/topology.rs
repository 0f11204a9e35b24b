//! Topology of a cluster: its members, its [`home`]s, and the nodes that hold the replicas of each
//! partition.
//!
//! The control group replicates [`Change`]s, and every node folds them into the same topology. It
//! says which nodes are *wanted* for a partition, and which may still hold its data. The
//! partition's own Raft membership says who votes. [`plan`] chooses the next change.
//!
//! ```text
//! Placed:  the partition is wanted on other nodes; new ones fetch its log, audit trail and keys
//! Settled: a quorum of exactly the wanted nodes has confirmed that only they are members
//! Wiped:   a former node has deleted its log, segments and keys
//! ```
//!
//! Administrators order changes too. [`orders`] says why some of them are refused.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{GroupId, NodeId, Slot};
use crate::probe;
use crate::ring::RingNode;
use home::{Handoff, Home, HomeSpec, check_place_name};
use restore::Restore;

mod diversity;
pub mod home;
pub mod orders;
pub mod plan;
pub mod presets;
pub mod restore;
pub mod survival;

/// Replica numbers that one placement of a partition may use on a node: one for each lost disk. A
/// node that returns to a partition continues above all numbers that it used there before.
pub const INCARNATIONS_PER_PLACEMENT: u16 = 16;
/// Maximum number of times that a partition moves: then its replica numbers are used up.
pub const MOVES_MAX: u16 = u16::MAX / INCARNATIONS_PER_PLACEMENT - 1;

word_enum! {
    /// State of a member.
    pub enum MemberState {
        /// It may join, but has not reported yet.
        Invited = "invited",
        /// It takes part.
        Up = "up",
        /// It keeps its data, but leads no partition: it is about to be restarted.
        Draining = "draining",
        /// Its replicas move to other nodes.
        Leaving = "leaving",
        /// Like [`MemberState::Leaving`], but an operator has confirmed that its disk is destroyed.
        /// Nobody waits for it or listens to it.
        Lost = "lost",
        /// It holds nothing any more. Its id is never used again.
        Left = "left",
    }
}

impl MemberState {
    /// True while the member's replicas move to other nodes for good.
    fn is_departing(self) -> bool {
        matches!(self, Self::Leaving | Self::Lost)
    }
}

/// Addresses of a member as others reach it, each as `host:port`. Empty if unknown.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
pub struct Addresses {
    /// Endpoint for other nodes.
    pub peer: String,
    /// HTTP listener.
    pub http: String,
    /// QUIC listener.
    pub quic: String,
}

/// A node of the cluster.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// Its region.
    pub region: String,
    /// Its availability zone. Empty if unknown.
    pub zone: String,
    /// Its state: `draining` leads no partition, `leaving` hands its replicas over.
    pub state: MemberState,
    /// True if it has not answered for so long that other nodes take its replicas.
    pub presumed_dead: bool,
    /// Its addresses.
    pub addresses: Addresses,
}

impl Member {
    /// A member whose addresses are not known yet.
    pub fn new(node: &RingNode, state: MemberState) -> Self {
        let RingNode { node, region, zone } = node.clone();
        Self { node, region, zone, state, presumed_dead: false, addresses: Addresses::default() }
    }
}

/// Round trips in milliseconds from each region to the others, as its own nodes have measured them.
pub type RoundTrips = BTreeMap<String, BTreeMap<String, u32>>;

/// Nodes of one partition.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Placement {
    /// The partition.
    pub group: GroupId,
    /// Name of its home. Empty for the meta and control groups.
    pub home: String,
    /// False while a partition that was added to a running cluster is being set up. It has no
    /// agents then, and does not move.
    pub is_open: bool,
    /// Nodes that should hold a replica, the preferred leader first.
    pub wanted: Vec<NodeId>,
    /// True after a quorum has confirmed that exactly the wanted nodes are members.
    pub is_settled: bool,
    /// Nodes that are not wanted any more, but may still hold data or keys.
    pub former: Vec<NodeId>,
    /// Number of changes that brought new nodes. See [`INCARNATIONS_PER_PLACEMENT`].
    pub moves: u16,
    /// True if an administrator has chosen these nodes. Balancing then moves no replica of the
    /// partition.
    pub is_pinned: bool,
}

impl Placement {
    /// Placement of a group that its nodes have yet to bootstrap.
    pub fn new(group: GroupId, home: &str, wanted: Vec<NodeId>) -> Self {
        let home = home.to_owned();
        let former = Vec::new();
        Self { group, home, is_open: false, wanted, is_settled: false, former, moves: 0, is_pinned: false }
    }

    /// All nodes that may hold data or keys of the partition, the wanted ones first.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.wanted.iter().chain(&self.former).copied()
    }

    /// True if the partition's replica on this node takes part. A former node may still have a vote
    /// until the partition has settled.
    pub fn runs_on(&self, node: NodeId) -> bool {
        self.wanted.contains(&node) || (self.former.contains(&node) && !self.is_settled)
    }

    /// True until the partition is on exactly the wanted nodes, and all others have deleted its
    /// data.
    pub fn is_moving(&self) -> bool {
        !self.is_open || !self.is_settled || !self.former.is_empty()
    }

    /// Highest replica number that a node may have used before this placement.
    pub fn incarnations_before(&self) -> u16 {
        self.moves.min(MOVES_MAX) * INCARNATIONS_PER_PLACEMENT
    }

    fn has_exactly(&self, nodes: &[NodeId]) -> bool {
        self.wanted.len() == nodes.len() && nodes.iter().all(|node| self.wanted.contains(node))
    }
}

/// Members and placements of a cluster after a number of changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Topology {
    /// Number of changes since bootstrap.
    pub epoch: u64,
    /// Number of voters that each partition should have.
    pub replicas: u32,
    /// All members that the cluster ever had, ordered by id.
    pub members: Vec<Member>,
    /// Placements of all partitions, ordered by partition.
    pub groups: Vec<Placement>,
    /// Nodes that are being replaced, each with the one that gets its replicas.
    pub heirs: Vec<(NodeId, NodeId)>,
    /// Homes in the order of their creation. None is ever removed.
    pub homes: Vec<Home>,
    /// Id for the next new partition. Ids are never used twice.
    pub next_group: GroupId,
    /// Distances between regions.
    pub round_trips: RoundTrips,
    /// The restores that the cluster comes from, oldest first. Each began a new era.
    pub restores: Vec<Restore>,
}

/// A change of the topology.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Change {
    /// A new node may join. Its id must be [`Topology::next_node`].
    Invited(Member),
    /// A node reports where it can be reached. An invited one has joined with this.
    Announced {
        /// The node.
        node: NodeId,
        /// Its addresses.
        addresses: Addresses,
    },
    /// A member has another state.
    Became {
        /// The node.
        node: NodeId,
        /// The new state.
        state: MemberState,
    },
    /// A partition is wanted on these nodes.
    Placed {
        /// The partition.
        group: GroupId,
        /// The nodes, with the preferred leader first.
        wanted: Vec<NodeId>,
    },
    /// A quorum has confirmed that exactly these nodes are members of the partition.
    Settled {
        /// The partition.
        group: GroupId,
        /// The nodes.
        nodes: Vec<NodeId>,
    },
    /// A former node of a partition has deleted everything that it had of it.
    Wiped {
        /// The partition.
        group: GroupId,
        /// The node.
        node: NodeId,
    },
    /// An administrator wants a partition on these nodes. It stays there until one of them leaves.
    Pinned {
        /// The partition.
        group: GroupId,
        /// The nodes, with the preferred leader first.
        wanted: Vec<NodeId>,
    },
    /// Balancing may move a partition again.
    Unpinned {
        /// The partition.
        group: GroupId,
    },
    /// A member leaves, and another one gets its replicas.
    Replaced {
        /// The member that leaves.
        node: NodeId,
        /// The one that replaces it.
        with: NodeId,
    },
    /// A member has not answered for long, or answers again.
    PresumedDead {
        /// The node.
        node: NodeId,
        /// False if it answers again.
        presumed_dead: bool,
    },
    /// A node has measured the round trips from its region to others.
    Measured {
        /// The node.
        node: NodeId,
        /// Milliseconds by region.
        round_trips_ms: BTreeMap<String, u32>,
    },
    /// There is a new home, which has no partition yet.
    HomeCreated(HomeSpec),
    /// A home has other settings. This is the only way to widen a residency.
    HomeChanged {
        /// The settings from which the new ones were derived. Refused if they are not in force.
        before: Box<HomeSpec>,
        /// The new settings.
        spec: HomeSpec,
    },
    /// A home gets a partition. Its id must be [`Topology::next_group`].
    PartitionAdded {
        /// The partition.
        group: GroupId,
        /// Name of the home.
        home: String,
        /// The nodes that bootstrap it, with the preferred leader first.
        wanted: Vec<NodeId>,
    },
    /// A new partition is settled and has loaded the cluster's rules.
    PartitionOpened {
        /// The partition.
        group: GroupId,
    },
    /// A new partition is given up before it opens, because one of its nodes is gone.
    PartitionDropped {
        /// The partition.
        group: GroupId,
    },
    /// A partition should hand slots to another one.
    HandoffBegun(Handoff),
    /// The receiver of a handoff has the state of these slots, and owns them from now on.
    HandoffEnded {
        /// Id of the handoff.
        id: u64,
        /// The offered slots that have moved.
        moved: Vec<Slot>,
    },
    /// The cluster was restored onto other nodes. Only a restore writes this change, while no node
    /// runs.
    Restored(Box<Topology>),
}

impl Topology {
    /// A member by id.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        let at = self.members.binary_search_by_key(&node, |member| member.node);
        at.ok().map(|at| &self.members[at])
    }

    fn is_presumed_dead(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.presumed_dead)
    }

    /// Members that take part and are not leaving.
    fn staying(&self) -> impl Iterator<Item = &Member> {
        self.active().filter(|member| !member.state.is_departing())
    }

    /// Round trip in milliseconds as measured from one region to another.
    pub fn round_trip_ms(&self, from: &str, to: &str) -> Option<u32> {
        self.round_trips.get(from)?.get(to).copied()
    }

    /// State of a member. `None` if the node is unknown.
    fn state(&self, node: NodeId) -> Option<MemberState> {
        self.member(node).map(|member| member.state)
    }

    /// True if a partition has data or keys on this node.
    fn holds_data(&self, node: NodeId) -> bool {
        self.groups.iter().flat_map(Placement::holders).any(|holder| holder == node)
    }

    /// Number of partitions whose new voters are not confirmed yet. One that may have lost its
    /// quorum does not count: it copies nothing, and would keep all others from being repaired.
    fn moving_count(&self) -> usize {
        let is_dead = |node: &NodeId| self.is_presumed_dead(*node) || self.state(*node) == Some(MemberState::Lost);
        let has_quorum = |one: &&Placement| one.holders().filter(is_dead).count() * 2 < one.wanted.len();
        self.groups.iter().filter(|placement| !placement.is_settled).filter(has_quorum).count()
    }

    /// True if a node was a member and is none any more.
    pub fn has_left(&self, node: NodeId) -> bool {
        matches!(self.state(node), Some(MemberState::Lost | MemberState::Left))
    }

    /// Members that may talk to others, which all are that have neither left nor are lost.
    pub fn present(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !self.has_left(member.node))
    }

    /// Members that take part: they have joined and have not left.
    pub fn active(&self) -> impl Iterator<Item = &Member> {
        self.present().filter(|member| member.state != MemberState::Invited)
    }

    /// Placement of a partition.
    pub fn placement(&self, group: GroupId) -> Option<&Placement> {
        let at = self.groups.binary_search_by_key(&group, |placement| placement.group);
        at.ok().map(|at| &self.groups[at])
    }

    /// Region of a member. Empty if the node is unknown.
    pub fn region(&self, node: NodeId) -> &str {
        self.member(node).map_or("", |member| member.region.as_str())
    }

    /// Id for the next new member.
    pub fn next_node(&self) -> NodeId {
        NodeId(self.members.iter().map(|member| member.node.0).max().unwrap_or(0) + 1)
    }

    /// Nodes and regions of the active members.
    pub fn ring(&self) -> Vec<RingNode> {
        let node = |one: &Member| RingNode { node: one.node, region: one.region.clone(), zone: one.zone.clone() };
        self.active().map(node).collect()
    }

    /// Checks a change against this topology. Returns false if it would change nothing.
    ///
    /// # Errors
    /// Says why the change contradicts the topology, for example because another one was first.
    pub fn check(&self, change: &Change) -> Result<bool, String> {
        match change {
            Change::Invited(member) if member.node != self.next_node() || member.state != MemberState::Invited => {
                Err(format!("the next new member is node {}, not node {}", self.next_node(), member.node))
            }
            Change::Invited(Member { region, zone, .. }) => {
                check_place_name("region", region)?;
                if zone.is_empty() { Ok(true) } else { check_place_name("zone", zone).map(|()| true) }
            }
            Change::Announced { node, addresses } => match self.expect_member(*node)? {
                Member { state: MemberState::Left, .. } => Err(format!("node {node} has left the cluster")),
                member => Ok(member.state == MemberState::Invited || member.addresses != *addresses),
            },
            Change::Became { node, state } => self.check_state(*node, *state),
            Change::Placed { group, wanted } => self.check_placed(self.expect_placement(*group)?, wanted),
            Change::Settled { group, nodes } => match self.expect_placement(*group)? {
                placement if placement.has_exactly(nodes) => Ok(!placement.is_settled),
                placement => Err(format!("partition {group} is wanted on nodes {:?} by now", placement.wanted)),
            },
            Change::Wiped { group, node } => Ok(self.expect_placement(*group)?.former.contains(node)),
            Change::Pinned { group, wanted } => self.check_pinned(self.expect_placement(*group)?, wanted),
            Change::Unpinned { group } => Ok(self.expect_placement(*group)?.is_pinned),
            Change::Replaced { node, with } => self.check_replaced(*node, *with),
            Change::PresumedDead { node, presumed_dead } => {
                Ok(self.expect_member(*node)?.presumed_dead != *presumed_dead)
            }
            Change::Measured { node, round_trips_ms } => {
                let from = &self.expect_member(*node)?.region;
                Ok(round_trips_ms.iter().any(|(to, ms)| self.round_trip_ms(from, to) != Some(*ms)))
            }
            Change::HomeCreated(spec) => self.check_home_created(spec),
            Change::HomeChanged { before, spec } => self.check_home_changed(before, spec),
            Change::PartitionAdded { group, .. } if *group != self.next_group => {
                Err(format!("the next new partition is {}, not {group}", self.next_group))
            }
            Change::PartitionAdded { group, home, wanted } => {
                self.expect_home(home)?;
                self.check_placed(&Placement { is_open: true, ..Placement::new(*group, home, Vec::new()) }, wanted)
            }
            Change::PartitionOpened { group } => match self.expect_placement(*group)? {
                Placement { is_open: false, is_settled: false, .. } => Err(format!("partition {group} is not settled")),
                placement => Ok(!placement.is_open),
            },
            Change::PartitionDropped { group } => match self.placement(*group) {
                Some(placement) if placement.is_open => Err(format!("partition {group} is open")),
                placement => Ok(placement.is_some()),
            },
            Change::HandoffBegun(handoff) => self.check_handoff_begun(handoff),
            Change::HandoffEnded { id, moved } => self.check_handoff_ended(*id, moved),
            Change::Restored(_) => Err("a running cluster cannot be restored".to_owned()),
        }
    }

    fn check_placed(&self, placement: &Placement, wanted: &[NodeId]) -> Result<bool, String> {
        let group = placement.group;
        let twice = (1..wanted.len()).any(|at| wanted[..at].contains(&wanted[at]));
        // A leader may have planned before it heard that a node leaves.
        let may_hold = |node: &NodeId| placement.wanted.contains(node) || self.state(*node) == Some(MemberState::Up);
        if wanted.is_empty() || twice || !wanted.iter().all(may_hold) {
            return Err(format!("partition {group} cannot be on nodes {wanted:?}"));
        }
        if let Some(node) = wanted.iter().find(|node| !self.may_hold(&placement.home, **node)) {
            let home = &placement.home;
            let region = self.region(*node);
            return Err(format!(
                "node {node} is in {region}, outside the residency of home {home} with partition {group}"
            ));
        }
        if !placement.is_open {
            return Err(format!("partition {group} is being set up, and cannot move yet"));
        }
        if placement.moves >= MOVES_MAX && !placement.has_exactly(wanted) {
            return Err(format!("partition {group} has moved {MOVES_MAX} times, and cannot move again"));
        }
        Ok(placement.wanted != wanted)
    }

    fn check_state(&self, node: NodeId, state: MemberState) -> Result<bool, String> {
        use MemberState::{Draining, Invited, Leaving, Left, Lost, Up};
        let now = self.expect_member(node)?.state;
        match (now, state) {
            _ if now == state => Ok(false),
            (Up, Draining) => {
                let present = self.active().map(|member| member.node).collect();
                self.check_drain(node, &present).map(|()| true)
            }
            (Up | Draining, Leaving | Lost) => self.check_leave(node).map(|()| true),
            // It hands its partitions over already, and a drain would end its leave.
            (Leaving, Draining) => Ok(false),
            // The removal is past this state. The order may be a retry after a lost answer.
            (Lost | Left, Leaving) | (Left, Lost) => Ok(false),
            (Leaving | Lost, Left) if self.holds_data(node) => Err(format!("node {node} still holds data")),
            (Leaving, Lost) | (Draining | Leaving, Up) | (Invited | Leaving | Lost, Left) => Ok(true),
            _ => Err(format!("the state of node {node} is `{}`, and cannot become `{}`", now.as_str(), state.as_str())),
        }
    }

    fn expect_member(&self, node: NodeId) -> Result<&Member, String> {
        self.member(node).ok_or_else(|| format!("node {node} is not a member of this cluster"))
    }

    fn expect_placement(&self, group: GroupId) -> Result<&Placement, String> {
        self.placement(group).ok_or_else(|| format!("there is no partition {group}"))
    }

    /// Applies a change that [`Topology::check`] accepts.
    pub fn fold(&mut self, change: &Change) {
        self.epoch += 1;
        match change {
            Change::Invited(member) => self.members.push(member.clone()),
            Change::Announced { node, addresses } => self.announce(*node, addresses),
            Change::Became { node, state } => {
                self.with_member(*node, |member| member.state = *state);
                if matches!(state, MemberState::Up | MemberState::Draining) {
                    self.heirs.retain(|(replaced, _)| replaced != node);
                }
                self.prune_lost();
            }
            Change::Placed { group, wanted } => {
                self.with_placement(*group, |placement| placement.place(wanted));
                self.prune_lost();
            }
            Change::Settled { group, .. } => self.with_placement(*group, |placement| placement.is_settled = true),
            Change::Wiped { group, node } => {
                self.with_placement(*group, |placement| placement.former.retain(|former| former != node));
            }
            Change::Pinned { group, wanted } => {
                self.with_placement(*group, |placement| {
                    placement.place(wanted);
                    placement.is_pinned = true;
                });
                self.prune_lost();
            }
            Change::Unpinned { group } => self.with_placement(*group, |placement| placement.is_pinned = false),
            Change::Replaced { node, with } => {
                self.heirs.retain(|(replaced, _)| replaced != node);
                self.heirs.push((*node, *with));
                self.with_member(*node, |member| {
                    if member.state != MemberState::Lost {
                        member.state = MemberState::Leaving;
                    }
                });
            }
            Change::PresumedDead { node, presumed_dead } => {
                self.with_member(*node, |member| member.presumed_dead = *presumed_dead)
            }
            Change::Measured { node, round_trips_ms } => {
                self.round_trips.entry(self.region(*node).to_owned()).or_default().extend(round_trips_ms.clone());
            }
            Change::HomeCreated(spec) => {
                let spec = spec.clone();
                let slots = Vec::new();
                let first_partitions = Vec::new();
                self.homes.push(Home { spec, slots, first_partitions, grows: true, handoff: None });
            }
            Change::HomeChanged { spec, .. } => {
                self.homes
                    .iter_mut()
                    .filter(|home| home.spec.name == spec.name)
                    .for_each(|home| home.spec = spec.clone());
            }
            Change::PartitionAdded { group, home, wanted } => {
                self.groups.push(Placement::new(*group, home, wanted.clone()));
                self.next_group = GroupId(group.0 + 1);
            }
            Change::PartitionOpened { group } => self.open_partition(*group),
            Change::PartitionDropped { group } => self.groups.retain(|placement| placement.group != *group),
            Change::HandoffBegun(handoff) => self.begin_handoff(handoff),
            Change::HandoffEnded { id, moved } => self.end_handoff(*id, moved),
            Change::Restored(restored) => self.clone_from(restored),
        }
    }

    /// Notes a member's addresses. An invited node joins with this, and the homes may then grow.
    fn announce(&mut self, node: NodeId, addresses: &Addresses) {
        self.with_member(node, |member| member.addresses = addresses.clone());
        if self.state(node) == Some(MemberState::Invited) {
            self.with_member(node, |member| member.state = MemberState::Up);
            self.homes.iter_mut().for_each(|home| home.grows = true);
        }
    }

    /// Drops nodes whose disks are destroyed from the former nodes of all partitions.
    fn prune_lost(&mut self) {
        let is_lost = |member: &&Member| {
            member.state == MemberState::Lost || (member.presumed_dead && probe::planted("silent-node-forgotten"))
        };
        let lost: Vec<NodeId> = self.members.iter().filter(is_lost).map(|member| member.node).collect();
        for placement in &mut self.groups {
            placement.former.retain(|node| !lost.contains(node));
        }
    }

    fn with_member(&mut self, node: NodeId, change: impl FnMut(&mut Member)) {
        self.members.iter_mut().find(|member| member.node == node).into_iter().for_each(change);
    }

    fn with_placement(&mut self, group: GroupId, change: impl FnMut(&mut Placement)) {
        self.groups.iter_mut().find(|placement| placement.group == group).into_iter().for_each(change);
    }
}

impl Placement {
    fn place(&mut self, wanted: &[NodeId]) {
        if !self.has_exactly(wanted) {
            self.is_settled = false;
            self.is_pinned = false;
            self.moves = self.moves.saturating_add(u16::from(wanted.iter().any(|node| !self.wanted.contains(node))));
        }
        self.former.extend(self.wanted.iter().copied());
        self.former.retain(|node| !wanted.contains(node));
        self.former.sort_unstable();
        self.former.dedup();
        self.wanted = wanted.to_vec();
    }
}

#[cfg(test)]
mod tests;
