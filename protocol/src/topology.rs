//! The cluster topology: its members, its [`home`]s, and the nodes that host each partition's
//! replicas.
//!
//! The control group replicates a log of topology [`Change`]s. Every node applies these changes in
//! order and arrives at the same topology. The [`plan`] module chooses the next change.
//!
//! Each partition's [`ReplicaPlacement`] lists the desired nodes, which should host its replicas,
//! and the former nodes, which may still store its data. The topology does not say which replicas
//! currently vote. The partition's own Raft membership determines that.
//!
//! Moving a partition takes three kinds of change:
//!
//! ```text
//! Placed:  the desired nodes change; new nodes copy the partition's Raft log, audit log and keys
//! Settled: a quorum of the desired nodes has confirmed that they are the only Raft members
//! Wiped:   a former node has deleted its log, segments and keys
//! ```
//!
//! Administrators can also request changes. The [`admin_checks`] module validates these requests.
//! The [`removal`] module handles lost partitions and deleted homes.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{GroupId, NodeId, Slot};
use crate::ring::RingNode;
use crate::version::{ClusterVersion, Release};
use home::{Handoff, HandoffDecision, Home, HomeSpec, check_topology_name};
use removal::{FormerHome, RemovedPartition};
use restore::{ReplacedRecords, Restore};

mod admin_checks;
mod diversity;
pub mod home;
mod plan;
pub mod presets;
pub mod removal;
pub mod restore;
pub mod survival;

/// How many incarnation numbers a node may use for one placement of a partition.
///
/// An incarnation is one lifetime of a replica. Each time a node loses its disk, its replica starts
/// a new incarnation with a higher number. Each placement has its own range of numbers. A node that
/// leaves a partition and later rejoins it thus never reuses a number.
pub const INCARNATIONS_PER_PLACEMENT: u16 = 16;
/// Maximum number of times that a partition can move. Each move reserves a new range of incarnation
/// numbers, and more moves would exhaust these numbers.
pub const MOVES_MAX: u16 = u16::MAX / INCARNATIONS_PER_PLACEMENT - 1;

string_enum! {
    /// The lifecycle state of a cluster member.
    pub enum MemberState {
        /// The node is allowed to join, but has not announced itself yet.
        Joining = "joining",
        /// The node is in normal service.
        Up = "up",
        /// The node keeps its data but leads no partitions, in preparation for a restart.
        Draining = "draining",
        /// The node's replicas are moving to other nodes.
        Leaving = "leaving",
        /// Like [`MemberState::Leaving`], but an operator has confirmed that the node's disk is
        /// destroyed. The cluster does not wait for the node and does not accept messages from it.
        Lost = "lost",
        /// The node has left the cluster and no longer stores any data. Its id is never reused.
        Left = "left",
    }
}

impl MemberState {
    /// Returns the state to show to people, which is `down` for a member that should be up but is
    /// unreachable.
    pub fn display_name(self, is_reachable: bool) -> &'static str {
        if self == Self::Up && !is_reachable { "down" } else { self.as_str() }
    }

    /// Returns `true` if the member is leaving permanently and its replicas are moving to other
    /// nodes.
    fn is_departing(self) -> bool {
        matches!(self, Self::Leaving | Self::Lost)
    }
}

/// The addresses at which a member can be reached, each as `host:port`. An unknown address is
/// empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Addresses {
    /// The address for connections from other nodes.
    pub peer: String,
    /// The address of the HTTP listener.
    pub http: String,
    /// The address of the QUIC listener.
    pub quic: String,
}

/// A node that belongs to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// The node's id.
    pub node: NodeId,
    /// The node's region.
    pub region: String,
    /// The node's availability zone. Empty if unknown.
    pub zone: String,
    /// The node's state. A `draining` node leads no partitions, and a `leaving` node is
    /// transferring its replicas to other nodes.
    pub state: MemberState,
    /// True if the node has been unreachable for so long that its replicas are reassigned to other
    /// nodes.
    pub presumed_dead: bool,
    /// The node's network addresses.
    pub addresses: Addresses,
    /// SHA-256 of the node's public key, in hex. Other nodes accept only this key for the node's id.
    /// Empty until the key is known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key_fingerprint: String,
    /// The binary that the node ran when it last reported to the cluster. Absent until it has done so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
    /// Seconds by which the node's revocation bound exceeds the default. The node may keep deciding
    /// for that much longer after it has lost contact with the control group.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub revocation_extension_s: u64,
}

impl Member {
    /// Creates a member whose addresses are not known yet.
    pub fn new(node: &RingNode, state: MemberState) -> Self {
        let RingNode { node, region, zone } = node.clone();
        Self {
            node,
            region,
            zone,
            state,
            presumed_dead: false,
            addresses: Addresses::default(),
            key_fingerprint: String::new(),
            release: None,
            revocation_extension_s: 0,
        }
    }
}

/// Round-trip times in milliseconds between regions, keyed by source and then by destination. Each
/// time is measured by nodes in the source region.
pub type RoundTrips = BTreeMap<String, BTreeMap<String, u32>>;

/// The assignment of one partition's replicas to nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPlacement {
    /// The partition's id.
    pub group: GroupId,
    /// The name of the partition's home. Empty for the control group, which has no home.
    pub home: String,
    /// True once the partition is open, which means ready for use. A partition that is added to a
    /// running cluster must be set up first. Until it is open, it has no agents and cannot move.
    pub is_open: bool,
    /// The desired nodes, which should each host a replica. The preferred leader comes first.
    pub desired: Vec<NodeId>,
    /// True once a quorum has confirmed that the Raft membership consists of exactly the desired
    /// nodes.
    pub is_settled: bool,
    /// Nodes that should no longer host a replica, but may still store the partition's data or
    /// encryption keys.
    pub former: Vec<NodeId>,
    /// The earlier sets of desired nodes, starting with the one that was last settled. Any of them may
    /// still be the Raft voters. Empty while the placement is settled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_desired: Vec<Vec<NodeId>>,
    /// Number of placement changes that added new nodes. See [`INCARNATIONS_PER_PLACEMENT`].
    pub moves: u16,
    /// True if an administrator chose these nodes. Automatic balancing does not move the replicas
    /// of a pinned partition.
    pub is_pinned: bool,
}

impl ReplicaPlacement {
    /// Creates the placement of a Raft group that has not been bootstrapped yet.
    pub fn new(group: GroupId, home: &str, desired: Vec<NodeId>) -> Self {
        let home = home.to_owned();
        let former = Vec::new();
        let earlier_desired = Vec::new();
        Self {
            group,
            home,
            is_open: false,
            desired,
            is_settled: false,
            former,
            earlier_desired,
            moves: 0,
            is_pinned: false,
        }
    }

    /// Returns all nodes that may store the partition's data or keys, starting with the desired
    /// nodes.
    pub fn storing_nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.desired.iter().chain(&self.former).copied()
    }

    /// Returns the nodes that a quorum has last confirmed as the voters. During a move, they differ from
    /// the desired nodes, which may never become voters.
    pub fn confirmed_voters(&self) -> &[NodeId] {
        self.earlier_desired.first().unwrap_or(&self.desired)
    }

    /// Returns every set of nodes that may be the current voters. There are several only during a move.
    pub fn possible_voter_sets(&self) -> impl Iterator<Item = &[NodeId]> {
        self.earlier_desired.iter().chain([&self.desired]).map(Vec::as_slice)
    }

    /// Returns `true` if the nodes that `is_available` accepts may form a quorum. The result is certain
    /// if it is `false` or the placement is settled.
    pub fn may_have_quorum(&self, is_available: impl Fn(NodeId) -> bool) -> bool {
        self.possible_voter_sets().any(|voters| {
            let available = voters.iter().filter(|node| is_available(**node)).count();
            available * 2 > voters.len()
        })
    }

    /// Returns `true` if `node` should be running a replica of the partition. Former nodes may
    /// still be voters, so they are included until a quorum has confirmed the new Raft membership
    /// (`is_settled`).
    pub fn runs_on(&self, node: NodeId) -> bool {
        self.desired.contains(&node) || (self.former.contains(&node) && !self.is_settled)
    }

    /// Returns `true` if the partition is still being set up or moved. A move is complete when the
    /// partition runs on exactly the desired nodes and all former nodes have deleted its data.
    pub fn is_moving(&self) -> bool {
        !self.is_open || !self.is_settled || !self.former.is_empty()
    }

    /// Returns the highest incarnation number that a node may have used before this placement.
    pub fn incarnations_before(&self) -> u16 {
        self.moves.min(MOVES_MAX) * INCARNATIONS_PER_PLACEMENT
    }

    fn desires_exactly(&self, nodes: &[NodeId]) -> bool {
        self.desired.len() == nodes.len() && nodes.iter().all(|node| self.desired.contains(node))
    }
}

/// The members, homes and replica placements of a cluster, as of one version of the topology (its
/// `epoch`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// Number of changes applied since bootstrap.
    pub epoch: u64,
    /// Number of voters that each partition should have, unless its home sets another.
    pub replicas: u32,
    /// All current and former members, ordered by id.
    pub members: Vec<Member>,
    /// The placements of all partitions, ordered by partition id.
    pub groups: Vec<ReplicaPlacement>,
    /// Node replacements, each as a pair of the departing node and the node that takes over its
    /// replicas.
    pub replacements: Vec<(NodeId, NodeId)>,
    /// The homes, in order of their creation or latest reset.
    pub homes: Vec<Home>,
    /// The homes that have been reset or deleted, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_homes: BTreeMap<String, FormerHome>,
    /// The partitions that are lost, and the deleted partitions of which a copy may remain.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<RemovedPartition>,
    /// The id for the next new partition. Ids are never reused.
    pub next_group: GroupId,
    /// The measured round-trip times between regions.
    pub round_trips: RoundTrips,
    /// The cluster's history of restores from backup, oldest first. Each restore started a new era,
    /// whose number is part of every later decision id.
    pub restores: Vec<Restore>,
    /// The audit records that have been replaced with placeholders, in the order of their detection.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_records: Vec<ReplacedRecords>,
    /// The cluster version. It never decreases.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub version: ClusterVersion,
}

/// A change to the topology.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Allows a new node to join. The node's id must be [`Topology::next_node`].
    Admitted(Member),
    /// Records a node's addresses. For a joining node, this completes the join.
    Announced {
        /// The node's id.
        node: NodeId,
        /// The node's addresses.
        addresses: Addresses,
    },
    /// Records the key of a member that has none yet, as is the case after a restore.
    KeyPinned {
        /// The node's id.
        node: NodeId,
        /// See [`Member::key_fingerprint`].
        key_fingerprint: String,
    },
    /// Changes the state of a member.
    MemberStateChanged {
        /// The member's id.
        node: NodeId,
        /// The new state.
        state: MemberState,
    },
    /// Sets the desired nodes of a partition.
    Placed {
        /// The partition's id.
        group: GroupId,
        /// The desired nodes, with the preferred leader first.
        desired: Vec<NodeId>,
    },
    /// Records that a quorum has confirmed that the partition's Raft membership consists of exactly
    /// these nodes.
    Settled {
        /// The partition's id.
        group: GroupId,
        /// The confirmed Raft members.
        nodes: Vec<NodeId>,
    },
    /// Records that a former node, or a node of a removed partition, has deleted all of its data for
    /// the partition.
    Wiped {
        /// The partition's id.
        group: GroupId,
        /// The node that deleted the data.
        node: NodeId,
    },
    /// Records that audit records are replaced with placeholders.
    RecordsReplaced(Vec<ReplacedRecords>),
    /// Pins a partition to nodes chosen by an administrator. The partition stays on these nodes
    /// until one of them leaves the cluster.
    Pinned {
        /// The partition's id.
        group: GroupId,
        /// The desired nodes, with the preferred leader first.
        desired: Vec<NodeId>,
    },
    /// Unpins a partition, so that balancing can move it again.
    Unpinned {
        /// The partition's id.
        group: GroupId,
    },
    /// Starts removing a member, and designates another member to take over its replicas.
    Replaced {
        /// The departing member.
        node: NodeId,
        /// The member that takes over the replicas.
        with: NodeId,
    },
    /// Records that a member has been unreachable for a long time, or that it is reachable again.
    PresumedDead {
        /// The member's id.
        node: NodeId,
        /// False if the member is reachable again.
        presumed_dead: bool,
    },
    /// Records the round-trip times that a node measured from its own region to other regions.
    RoundTripsMeasured {
        /// The node that made the measurements.
        node: NodeId,
        /// Round-trip times in milliseconds, keyed by destination region.
        round_trips_ms: BTreeMap<String, u32>,
    },
    /// Creates a home, initially without partitions.
    HomeCreated(HomeSpec),
    /// Changes the settings of a home. This is the only way to add regions to a home's data
    /// residency.
    HomeChanged {
        /// The settings that the change is based on. As in a compare-and-swap, the change is
        /// refused if these are no longer the current settings.
        before: Box<HomeSpec>,
        /// The new settings.
        spec: HomeSpec,
    },
    /// Adds a partition to a home. The partition's id must be [`Topology::next_group`].
    PartitionAdded {
        /// The new partition's id.
        group: GroupId,
        /// Name of the home.
        home: String,
        /// The nodes that bootstrap the partition, with the preferred leader first.
        desired: Vec<NodeId>,
    },
    /// Opens a new partition for use. This happens once a quorum has confirmed the partition's Raft
    /// membership and the partition has loaded the cluster's configuration, such as tenants,
    /// policies and limits.
    PartitionOpened {
        /// The partition's id.
        group: GroupId,
    },
    /// Abandons a new partition before it opens, because one of its nodes is unavailable.
    PartitionDropped {
        /// The partition's id.
        group: GroupId,
    },
    /// Starts a handoff, which migrates hash slots and their agents' state from one partition to
    /// another.
    HandoffBegun(Handoff),
    /// Commits or aborts a handoff. The first decision is final, and a conflicting one is refused.
    HandoffDecided {
        /// Id of the handoff.
        id: u64,
        /// The decision.
        decision: HandoffDecision,
    },
    /// Completes a handoff whose decision has been carried out. The receiving partition has
    /// installed the state of the moved hash slots, and owns these slots from now on.
    HandoffFinished {
        /// Id of the handoff.
        id: u64,
        /// The hash slots that were actually moved. These may be fewer than the handoff offered.
        /// An aborted handoff moves none.
        moved: Vec<Slot>,
    },
    /// Records that the cluster was restored from backup onto other nodes. Only the restore
    /// procedure writes this change, while no node is running.
    Restored(Box<Topology>),
    /// Records that a member runs a different binary.
    ReleaseAnnounced {
        /// The member's id.
        node: NodeId,
        /// The binary that it runs now.
        release: Release,
    },
    /// Records that a member has been restarted with a different revocation bound, or that the extended
    /// bound of a forgotten node has expired.
    RevocationBoundAnnounced {
        /// The member's id.
        node: NodeId,
        /// See [`Member::revocation_extension_s`].
        extension_s: u64,
    },
    /// Raises the cluster version by one. Every member must support the new version.
    Finalized(ClusterVersion),
    /// Removes a partition that has no quorum without a node that is about to be forgotten.
    PartitionLost {
        /// The partition's id.
        group: GroupId,
        /// The node that is being forgotten.
        node: NodeId,
    },
    /// Replaces all partitions of a home that has a lost partition and no tenants.
    HomeReset {
        /// Name of the home.
        name: String,
    },
    /// Removes a home that has no tenants, together with its partitions.
    HomeDeleted {
        /// Name of the home.
        name: String,
    },
    /// Records that the backup has no objects of a removed partition.
    BackupDeleted {
        /// The partition's id.
        group: GroupId,
    },
}

impl Topology {
    /// Returns the member with the given id.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        let index = self.members.binary_search_by_key(&node, |member| member.node);
        index.ok().map(|index| &self.members[index])
    }

    fn is_presumed_dead(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.presumed_dead)
    }

    /// Returns the active members that are not leaving the cluster.
    fn staying_members(&self) -> impl Iterator<Item = &Member> {
        self.active_members().filter(|member| !member.state.is_departing())
    }

    /// Returns the measured round-trip time from one region to another, in milliseconds.
    pub fn round_trip_ms(&self, from: &str, to: &str) -> Option<u32> {
        self.round_trips.get(from)?.get(to).copied()
    }

    /// Returns the state of a member, or `None` if the node is unknown.
    fn state(&self, node: NodeId) -> Option<MemberState> {
        self.member(node).map(|member| member.state)
    }

    /// Returns `true` if the node may store data or keys of any partition.
    fn stores_data(&self, node: NodeId) -> bool {
        self.groups.iter().flat_map(ReplicaPlacement::storing_nodes).any(|holder| holder == node)
            || self.removed.iter().any(|removed| removed.storing_nodes.contains(&node))
    }

    /// Returns the number of partitions whose new voters have not been confirmed yet.
    ///
    /// Partitions that may have lost their quorum are excluded, because they are not copying any
    /// data. If they counted towards the limit on concurrent moves, they would block the repair of
    /// all other partitions.
    fn moving_count(&self) -> usize {
        let is_dead = |node: &NodeId| self.is_presumed_dead(*node) || self.state(*node) == Some(MemberState::Lost);
        // During a move, the former nodes may still be voters, so they are counted too.
        let has_quorum = |candidate: &&ReplicaPlacement| {
            candidate.storing_nodes().filter(is_dead).count() * 2 < candidate.desired.len()
        };
        self.groups.iter().filter(|placement| !placement.is_settled).filter(has_quorum).count()
    }

    /// Returns `true` if the node is a former member, that is, in the state `Lost` or `Left`.
    pub fn has_left(&self, node: NodeId) -> bool {
        matches!(self.state(node), Some(MemberState::Lost | MemberState::Left))
    }

    /// Returns the members that may communicate with the cluster, which excludes those in the state
    /// `Lost` or `Left`.
    pub fn current_members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !self.has_left(member.node))
    }

    /// Returns the members that have joined the cluster and have not left it.
    pub fn active_members(&self) -> impl Iterator<Item = &Member> {
        self.current_members().filter(|member| member.state != MemberState::Joining)
    }

    /// Returns the placement of a partition.
    pub fn placement(&self, group: GroupId) -> Option<&ReplicaPlacement> {
        let index = self.groups.binary_search_by_key(&group, |placement| placement.group);
        index.ok().map(|index| &self.groups[index])
    }

    /// Returns the region of a member, or an empty string if the node is unknown.
    pub fn region(&self, node: NodeId) -> &str {
        self.member(node).map_or("", |member| member.region.as_str())
    }

    /// Returns the longest time by which the revocation bound of any of `nodes` exceeds the default.
    pub fn revocation_extension(&self, nodes: impl IntoIterator<Item = NodeId>) -> Duration {
        let members = nodes.into_iter().filter_map(|node| self.member(node));
        Duration::from_secs(members.map(|member| member.revocation_extension_s).max().unwrap_or(0))
    }

    /// Returns the forgotten nodes whose extended revocation bound is not known to have expired. Such a
    /// node may only be cut off, and then still makes decisions.
    pub fn forgotten_with_extension(&self) -> impl Iterator<Item = NodeId> + '_ {
        let extended = self.members.iter().filter(|member| member.revocation_extension_s > 0);
        extended.map(|member| member.node).filter(|node| self.has_left(*node))
    }

    /// Returns the id for the next new member.
    pub fn next_node(&self) -> NodeId {
        NodeId(self.members.iter().map(|member| member.node.0).max().unwrap_or(0) + 1)
    }

    /// Returns the id, region and zone of each active member.
    pub fn ring_nodes(&self) -> Vec<RingNode> {
        let to_ring_node =
            |member: &Member| RingNode { node: member.node, region: member.region.clone(), zone: member.zone.clone() };
        self.active_members().map(to_ring_node).collect()
    }

    /// Validates a change against this topology. Returns `Ok(false)` if the change would have no
    /// effect.
    ///
    /// # Errors
    /// Returns a message that explains why the change conflicts with the topology, for example
    /// because a concurrent change was applied first.
    pub fn check(&self, change: &Change) -> Result<bool, String> {
        match change {
            Change::Admitted(member) if member.node != self.next_node() || member.state != MemberState::Joining => {
                Err(format!("the id of the next new member must be {}, not {}", self.next_node(), member.node))
            }
            Change::Admitted(Member { region, zone, key_fingerprint, release, .. }) => {
                release.iter().try_for_each(|release| release.versions.check(self.version))?;
                let is_key_in_use = !key_fingerprint.is_empty()
                    && self.members.iter().any(|other| other.key_fingerprint == *key_fingerprint);
                if is_key_in_use {
                    return Err("the key of the new node already belongs to another node".to_owned());
                }
                check_topology_name("region", region)?;
                if zone.is_empty() { Ok(true) } else { check_topology_name("zone", zone).map(|()| true) }
            }
            Change::Announced { node, addresses } => match self.expect_member(*node)? {
                Member { state: MemberState::Left, .. } => Err(format!("node {node} has left the cluster")),
                member => Ok(member.state == MemberState::Joining || member.addresses != *addresses),
            },
            Change::KeyPinned { node, key_fingerprint } => match &self.expect_member(*node)?.key_fingerprint {
                pinned if pinned == key_fingerprint => Ok(false),
                pinned if pinned.is_empty() => Ok(true),
                _ => Err(format!("node {node} already has a different key")),
            },
            Change::MemberStateChanged { node, state } => self.check_state_change(*node, *state),
            Change::Placed { group, desired } => self.check_placed(self.expect_placement(*group)?, desired),
            Change::Settled { group, nodes } => match self.expect_placement(*group)? {
                placement if placement.desires_exactly(nodes) => Ok(!placement.is_settled),
                placement => Err(format!(
                    "the placement changed concurrently: partition {group} is now assigned to nodes {:?}",
                    placement.desired
                )),
            },
            Change::Wiped { group, node } => match self.removed_partition(*group) {
                Some(removed) => Ok(removed.storing_nodes.contains(node)),
                None => Ok(self.expect_placement(*group)?.former.contains(node)),
            },
            Change::RecordsReplaced(ranges) => Ok(ranges.iter().any(|range| !self.was_replaced(&range.records))),
            Change::Pinned { group, desired } => self.check_pinned(self.expect_placement(*group)?, desired),
            Change::Unpinned { group } => Ok(self.expect_placement(*group)?.is_pinned),
            Change::Replaced { node, with } => self.check_replaced(*node, *with),
            Change::PresumedDead { node, presumed_dead } => {
                Ok(self.expect_member(*node)?.presumed_dead != *presumed_dead)
            }
            Change::RoundTripsMeasured { node, round_trips_ms } => {
                let from = &self.expect_member(*node)?.region;
                Ok(round_trips_ms.iter().any(|(to, ms)| self.round_trip_ms(from, to) != Some(*ms)))
            }
            Change::HomeCreated(spec) => self.check_home_created(spec),
            Change::HomeChanged { before, spec } => self.check_home_changed(before, spec),
            Change::PartitionAdded { group, .. } if *group != self.next_group => {
                Err(format!("the id of the next new partition must be {}, not {group}", self.next_group))
            }
            Change::PartitionAdded { group, home, desired } => {
                self.expect_home(home)?;
                // Check the nodes as if an open partition without any replicas moved to them.
                let unplaced = ReplicaPlacement { is_open: true, ..ReplicaPlacement::new(*group, home, Vec::new()) };
                self.check_placed(&unplaced, desired)
            }
            Change::PartitionOpened { group } => match self.expect_placement(*group)? {
                ReplicaPlacement { is_open: false, is_settled: false, .. } => {
                    Err(format!("partition {group} cannot start serving: its replicas are still being set up"))
                }
                placement => Ok(!placement.is_open),
            },
            Change::PartitionDropped { group } => match self.placement(*group) {
                Some(placement) if placement.is_open => {
                    Err(format!("partition {group} cannot be removed, because it is already serving requests"))
                }
                placement => Ok(placement.is_some()),
            },
            Change::HandoffBegun(handoff) => self.check_handoff_begun(handoff),
            Change::HandoffDecided { id, decision } => self.check_handoff_decided(*id, *decision),
            Change::HandoffFinished { id, moved } => self.check_handoff_finished(*id, moved),
            Change::Restored(_) => Err("a running cluster cannot be restored from a backup".to_owned()),
            Change::ReleaseAnnounced { node, release } => {
                Ok(self.expect_member(*node)?.release.as_ref() != Some(release))
            }
            Change::RevocationBoundAnnounced { node, extension_s } => {
                Ok(self.expect_member(*node)?.revocation_extension_s != *extension_s)
            }
            Change::Finalized(version) => self.check_finalized(*version),
            Change::PartitionLost { group, node } => self.check_partition_lost(*group, *node),
            Change::HomeReset { name } => Ok(!self.lost_in(name).is_empty()),
            Change::HomeDeleted { name } => self.check_home_deleted(name),
            Change::BackupDeleted { group } => {
                Ok(self.removed_partition(*group).is_some_and(|removed| removed.in_backup))
            }
        }
    }

    /// Checks that the cluster version can be raised to `version`. Returns `Ok(false)` if it is
    /// already that high.
    fn check_finalized(&self, version: ClusterVersion) -> Result<bool, String> {
        if version <= self.version {
            return Ok(false);
        }
        if version != self.version.next() {
            return Err(format!("the next cluster version is {}, not {version}", self.version.next()));
        }

        for Member { node, release, .. } in self.current_members() {
            let release = release.as_ref().ok_or_else(|| format!("node {node} has not reported its release yet"))?;
            if !release.versions.contains(version) {
                return Err(format!(
                    "node {node} runs release {}, which does not support cluster version {version}; upgrade or remove it",
                    release.number
                ));
            }
        }
        Ok(true)
    }

    /// Checks that a partition can be assigned to the nodes `desired`. Returns `Ok(false)` if it
    /// already has these nodes in the same order.
    fn check_placed(&self, placement: &ReplicaPlacement, desired: &[NodeId]) -> Result<bool, String> {
        let group = placement.group;
        let has_duplicates = (1..desired.len()).any(|index| desired[..index].contains(&desired[index]));
        // Every newly added node must be `Up`. The control group's leader may have planned this
        // change before it learned that one of the nodes is leaving.
        let is_eligible =
            |node: &NodeId| placement.desired.contains(node) || self.state(*node) == Some(MemberState::Up);
        if desired.is_empty() || has_duplicates || !desired.iter().all(is_eligible) {
            return Err(format!("partition {group} cannot be placed on nodes {desired:?}"));
        }
        if let Some(node) = desired.iter().find(|node| !self.may_store(&placement.home, **node)) {
            let home = &placement.home;
            let region = self.region(*node);
            return Err(format!(
                "node {node} cannot store partition {group}: the data residency of home {home} does not allow region \
                 {region}"
            ));
        }
        if !placement.is_open {
            return Err(format!("partition {group} is being set up, and cannot move yet"));
        }
        if placement.moves >= MOVES_MAX && !placement.desires_exactly(desired) {
            return Err(format!(
                "partition {group} has moved {MOVES_MAX} times, which is the maximum, and cannot move again"
            ));
        }
        Ok(placement.desired != desired)
    }

    /// Checks that a member can change to `state`. Returns `Ok(false)` if there is nothing to do.
    fn check_state_change(&self, node: NodeId, state: MemberState) -> Result<bool, String> {
        use MemberState::{Draining, Joining, Leaving, Left, Lost, Up};
        let current = self.expect_member(node)?.state;
        match (current, state) {
            _ if current == state => Ok(false),
            (Up, Draining) => {
                // This check must be deterministic, so it treats every active member as reachable.
                let reachable = self.active_members().map(|member| member.node).collect();
                self.check_drain(node, &reachable).map(|()| true)
            }
            (Up | Draining, Leaving) => self.check_leave(node).map(|()| true),
            (Up | Draining | Leaving, Lost) => self.check_forget(node).map(|()| true),
            // Ignore a request to drain a leaving node. The node is already transferring its
            // partitions, and changing its state to `Draining` would cancel its removal.
            (Leaving, Draining) => Ok(false),
            // The node's removal is already past the requested state, so there is nothing to do.
            // The request may be a retry after a lost response.
            (Lost | Left, Leaving) | (Left, Lost) => Ok(false),
            (Leaving | Lost, Left) if self.stores_data(node) => {
                Err(format!("node {node} cannot leave the cluster yet, because it still holds data"))
            }
            (Draining | Leaving, Up) | (Joining | Leaving | Lost, Left) => Ok(true),
            _ => Err(format!(
                "the state of node {node} is `{}`, and cannot become `{}`",
                current.as_str(),
                state.as_str()
            )),
        }
    }

    fn expect_member(&self, node: NodeId) -> Result<&Member, String> {
        self.member(node).ok_or_else(|| format!("node {node} is not a member of this cluster"))
    }

    fn expect_placement(&self, group: GroupId) -> Result<&ReplicaPlacement, String> {
        self.placement(group).ok_or_else(|| format!("there is no partition {group}"))
    }

    /// Applies a change. The change must have been accepted by [`Topology::check`].
    pub fn apply(&mut self, change: &Change) {
        self.epoch += 1;
        match change {
            Change::Admitted(member) => self.members.push(member.clone()),
            Change::Announced { node, addresses } => self.announce(*node, addresses),
            Change::KeyPinned { node, key_fingerprint } => {
                self.update_member(*node, |member| member.key_fingerprint.clone_from(key_fingerprint));
            }
            Change::MemberStateChanged { node, state } => {
                self.update_member(*node, |member| {
                    // A node that leaves in an orderly way has deleted its replicas, so it cannot decide.
                    if *state == MemberState::Left && member.state != MemberState::Lost {
                        member.revocation_extension_s = 0;
                    }
                    member.state = *state;
                });
                if matches!(state, MemberState::Up | MemberState::Draining) {
                    self.replacements.retain(|(replaced, _)| replaced != node);
                }
                self.prune_lost();
            }
            Change::Placed { group, desired } => {
                self.remember_regions(*group);
                self.update_placement(*group, |placement| placement.set_desired(desired));
                self.prune_lost();
            }
            Change::Settled { group, .. } => self.update_placement(*group, ReplicaPlacement::settle),
            Change::Wiped { group, node } => {
                self.update_placement(*group, |placement| placement.former.retain(|former| former != node));
                self.update_removed(*group, |removed| removed.storing_nodes.retain(|holder| holder != node));
            }
            Change::RecordsReplaced(ranges) => {
                for range in ranges {
                    if !self.was_replaced(&range.records) {
                        self.replaced_records.push(*range);
                    }
                }
            }
            Change::Pinned { group, desired } => {
                self.remember_regions(*group);
                self.update_placement(*group, |placement| {
                    placement.set_desired(desired);
                    placement.is_pinned = true;
                });
                self.prune_lost();
            }
            Change::Unpinned { group } => self.update_placement(*group, |placement| placement.is_pinned = false),
            Change::Replaced { node, with } => {
                self.replacements.retain(|(replaced, _)| replaced != node);
                self.replacements.push((*node, *with));
                self.update_member(*node, |member| {
                    if member.state != MemberState::Lost {
                        member.state = MemberState::Leaving;
                    }
                });
            }
            Change::PresumedDead { node, presumed_dead } => {
                self.update_member(*node, |member| member.presumed_dead = *presumed_dead)
            }
            Change::RoundTripsMeasured { node, round_trips_ms } => {
                self.round_trips.entry(self.region(*node).to_owned()).or_default().extend(round_trips_ms.clone());
            }
            Change::HomeCreated(spec) => self.homes.push(Home::new(spec.clone())),
            Change::HomeChanged { spec, .. } => {
                self.homes
                    .iter_mut()
                    .filter(|home| home.spec.name == spec.name)
                    .for_each(|home| home.spec = spec.clone());
            }
            Change::PartitionAdded { group, home, desired } => {
                self.groups.push(ReplicaPlacement::new(*group, home, desired.clone()));
                self.next_group = GroupId(group.0 + 1);
            }
            Change::PartitionOpened { group } => self.open_partition(*group),
            Change::PartitionDropped { group } => self.groups.retain(|placement| placement.group != *group),
            Change::HandoffBegun(handoff) => self.begin_handoff(handoff),
            Change::HandoffDecided { id, decision } => self.decide_handoff(*id, *decision),
            Change::HandoffFinished { id, moved } => self.finish_handoff(*id, moved),
            Change::Restored(restored) => self.clone_from(restored),
            Change::ReleaseAnnounced { node, release } => {
                self.update_member(*node, |member| member.release = Some(release.clone()));
            }
            Change::RevocationBoundAnnounced { node, extension_s } => {
                self.update_member(*node, |member| member.revocation_extension_s = *extension_s);
            }
            Change::Finalized(version) => self.version = *version,
            Change::PartitionLost { group, .. } => self.lose_partition(*group),
            Change::HomeReset { name } => self.reset_home(name),
            Change::HomeDeleted { name } => drop(self.delete_home(name)),
            Change::BackupDeleted { group } => self.update_removed(*group, |removed| removed.in_backup = false),
        }
        self.removed.retain(|removed| removed.is_lost || removed.has_copies());
    }

    /// Records a member's addresses. If the node was joining, this completes its join and allows
    /// all homes to add partitions.
    fn announce(&mut self, node: NodeId, addresses: &Addresses) {
        self.update_member(node, |member| member.addresses = addresses.clone());
        if self.state(node) == Some(MemberState::Joining) {
            self.update_member(node, |member| member.state = MemberState::Up);
            self.homes.iter_mut().for_each(|home| home.may_grow = true);
        }
    }

    /// Removes nodes whose disks are destroyed from the nodes that have yet to delete a replica.
    fn prune_lost(&mut self) {
        let is_lost = |member: &&Member| member.state == MemberState::Lost;
        let lost: Vec<NodeId> = self.members.iter().filter(is_lost).map(|member| member.node).collect();
        for placement in &mut self.groups {
            placement.former.retain(|node| !lost.contains(node));
        }
        for removed in &mut self.removed {
            removed.storing_nodes.retain(|node| !lost.contains(node));
        }
    }

    fn update_member(&mut self, node: NodeId, update: impl FnMut(&mut Member)) {
        self.members.iter_mut().find(|member| member.node == node).into_iter().for_each(update);
    }

    fn update_placement(&mut self, group: GroupId, update: impl FnMut(&mut ReplicaPlacement)) {
        self.groups.iter_mut().find(|placement| placement.group == group).into_iter().for_each(update);
    }
}

impl ReplicaPlacement {
    fn settle(&mut self) {
        self.is_settled = true;
        self.earlier_desired.clear();
    }

    /// Assigns the partition to `desired`. The nodes that it no longer has become former nodes. A
    /// different set of nodes starts a move, whereas a different order only changes the preferred
    /// leader.
    fn set_desired(&mut self, desired: &[NodeId]) {
        if !self.desires_exactly(desired) {
            if !self.earlier_desired.contains(&self.desired) {
                self.earlier_desired.push(self.desired.clone());
            }
            self.is_settled = false;
            self.is_pinned = false;
            let has_new_node = desired.iter().any(|node| !self.desired.contains(node));
            self.moves = self.moves.saturating_add(u16::from(has_new_node));
        }

        self.former.extend(self.desired.iter().copied());
        self.former.retain(|node| !desired.contains(node));
        self.former.sort_unstable();
        self.former.dedup();
        self.desired = desired.to_vec();
    }
}

#[cfg(test)]
mod tests;
