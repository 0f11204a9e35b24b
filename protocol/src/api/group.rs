//! Partitions with their replicas, and orders to move them, in the administration API.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::DryRun;
use super::MoveView;
use crate::ids::{GroupId, NodeId};

operations! {
    "administration";

    /// List the partitions with their replicas and moves.
    ///
    /// With `tenant` and `agent`, only the partition of this agent.
    ListPartitions: GET "/v1/partitions" query: PartitionQuery, -> PartitionList, Read in cluster;

    /// Move a replica of a partition to another member.
    ///
    /// Balancing then leaves the partition there, until one of its nodes leaves. Refused if the
    /// partition could not decide meanwhile, would be in fewer regions, or is moving already.
    MovePartition: POST "/v1/partitions/{partition}/move" (partition: GroupId) body: Json MoveRequest, -> PartitionView,
        Operate in cluster;

    /// End a move that is not complete.
    ///
    /// The partition stays on the nodes whose replicas vote now, and balancing leaves it there.
    /// Refused once the voters have changed.
    CancelMove: POST "/v1/partitions/{partition}/cancel" (partition: GroupId) body: OptionalJson DryRun, -> PartitionView,
        Operate in cluster;

    /// Return a partition that was moved by hand to automatic balancing.
    ///
    /// The replicas may then move to other members.
    ReleasePartition: POST "/v1/partitions/{partition}/release" (partition: GroupId) body: OptionalJson DryRun, -> PartitionView,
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

/// A partition with its replicas.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionView {
    /// The partition.
    #[serde(rename = "partition")]
    pub group: GroupId,
    /// Name of its home. Empty for the meta and control groups.
    pub home: String,
    /// Nodes that should have a replica, the preferred leader first.
    pub desired_nodes: Vec<NodeId>,
    /// Nodes whose replicas vote now. Empty if no replica answers.
    pub voters: Vec<NodeId>,
    /// Node of the leader. Given only if it answered and a quorum has just confirmed it.
    pub leader: Option<NodeId>,
    /// Replicas that lack more than 64 entries of the leader's log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<ReplicaLag>,
    /// True if an administrator has chosen the nodes. Balancing then moves no replica.
    pub pinned: bool,
    /// The partition's move to other nodes, if it is not complete.
    #[serde(rename = "move")]
    pub moving: Option<MoveView>,
}

/// A replica that lacks entries of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaLag {
    /// Its node.
    pub node: NodeId,
    /// Number of entries that it lacks.
    pub entries: u64,
}

/// Partitions, ordered by number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionList {
    /// Number of changes of the topology since bootstrap.
    pub epoch: u64,
    /// The partitions.
    #[serde(rename = "partitions")]
    pub groups: Vec<PartitionView>,
}

/// Selection of partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionQuery {
    /// The tenant of `agent`.
    pub tenant: Option<String>,
    /// Only the partition of this agent.
    pub agent: Option<String>,
}

/// An order to a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupOperation {
    /// Move one replica to another node. Balancing leaves the partition there.
    Move {
        /// The other node.
        to: NodeId,
        /// The node that the replica leaves. Chosen by the cluster if `None`.
        from: Option<NodeId>,
    },
    /// End a move. The partition stays on the nodes whose replicas vote now.
    Cancel,
    /// Let balancing move the partition again.
    Release,
}
