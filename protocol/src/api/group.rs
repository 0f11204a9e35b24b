//! Groups with their replicas, and orders to move them, in the administration API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::DryRun;
use super::MoveView;
use crate::ids::{GroupId, NodeId};

operations! {
    "administration";

    /// List the groups with their replicas and moves.
    ///
    /// With `tenant` and `agent`, only the group of this agent.
    ListGroups: GET "/v1/groups" query: GroupQuery, -> GroupList, Read in cluster;

    /// Move a replica of a group to another member.
    ///
    /// Balancing then leaves the group there, until one of its nodes leaves. Refused if the group
    /// could not decide meanwhile, would be in fewer regions, or is moving already.
    MoveGroup: POST "/v1/groups/{group}/move" (group: GroupId) body: Json MoveRequest, -> GroupView,
        Operate in cluster;

    /// End a move that is not complete.
    ///
    /// The group stays on the nodes whose replicas vote now, and balancing leaves it there. Refused
    /// once the voters have changed.
    CancelMove: POST "/v1/groups/{group}/cancel" (group: GroupId) body: OptionalJson DryRun, -> GroupView,
        Operate in cluster;

    /// Let balancing move a group again that was moved by hand.
    ///
    /// The replicas may then move to other members.
    ReleaseGroup: POST "/v1/groups/{group}/release" (group: GroupId) body: OptionalJson DryRun, -> GroupView,
        Operate in cluster;
}

/// A request to move a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveRequest {
    /// The node that gets a replica.
    pub to: NodeId,
    /// The node that gives its replica up. Default: the cluster chooses.
    pub from: Option<NodeId>,
    /// True to check the change and show its result without making it.
    #[serde(default)]
    pub dry_run: bool,
}

/// A group with its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupView {
    /// The group.
    pub group: GroupId,
    /// Nodes that should have a replica, the preferred leader first.
    pub wanted: Vec<NodeId>,
    /// Nodes whose replicas vote now. Empty if no replica answers.
    pub voters: Vec<NodeId>,
    /// Node of the leader. Given only if it answered and a quorum has just confirmed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<NodeId>,
    /// Replicas that lack more than 64 entries of the leader's log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<BehindView>,
    /// True if an administrator has chosen the nodes. Balancing then moves no replica.
    pub pinned: bool,
    /// The group's move to other nodes, if it is not complete.
    #[serde(rename = "move", default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<MoveView>,
}

/// A replica that lacks entries of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BehindView {
    /// Its node.
    pub node: NodeId,
    /// Number of entries that it lacks.
    pub entries: u64,
}

/// Groups, ordered by number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupList {
    /// Number of changes of the topology since bootstrap.
    pub epoch: u64,
    /// The groups.
    pub groups: Vec<GroupView>,
}

/// Selection of groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupQuery {
    /// The tenant of `agent`.
    pub tenant: Option<String>,
    /// Only the group of this agent.
    pub agent: Option<String>,
}

/// An order to a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupOrder {
    /// Move one replica to another node. Balancing leaves the group there.
    Move {
        /// The other node.
        to: NodeId,
        /// The node that the replica leaves. Chosen by the cluster if `None`.
        from: Option<NodeId>,
    },
    /// End a move. The group stays on the nodes whose replicas vote now.
    Cancel,
    /// Let balancing move the group again.
    Release,
}

/// A request to move a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupSpec {
    /// The order.
    pub order: GroupOrder,
    /// True to only check if the order would be accepted.
    pub dry_run: bool,
}
