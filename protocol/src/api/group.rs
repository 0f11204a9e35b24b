//! Administration API for listing partitions and moving their replicas.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::DryRun;
use super::MoveView;
use crate::ids::{GroupId, NodeId};

operations! {
    "administration";

    /// List the partitions with their replicas and any moves in progress.
    ///
    /// If `tenant` and `agent` are given, only that agent's partition is returned.
    ListPartitions: GET "/v1/partitions" query: PartitionQuery, -> PartitionList, Read in cluster;

    /// Move a replica of a partition to another member.
    ///
    /// The partition is then pinned: automatic balancing does not move it until one of its nodes
    /// leaves the cluster. The request is refused if the partition would be unable to make
    /// decisions during the move, would span fewer regions, or is already moving.
    MovePartition: POST "/v1/partitions/{partition}/move" (partition: GroupId) body: Json MoveRequest, -> PartitionView,
        Operate in cluster;

    /// Cancel a replica move that is in progress.
    ///
    /// The partition stays on the nodes that are currently its Raft voters. It is also pinned, so
    /// automatic balancing does not move it. The request is refused if the move has already changed
    /// the voters.
    CancelMove: POST "/v1/partitions/{partition}/cancel" (partition: GroupId) body: OptionalJson DryRun, -> PartitionView,
        Operate in cluster;

    /// Unpin a manually moved partition, returning it to automatic balancing.
    ///
    /// Its replicas may then move to other members.
    ReleasePartition: POST "/v1/partitions/{partition}/release" (partition: GroupId) body: OptionalJson DryRun, -> PartitionView,
        Operate in cluster;
}

/// A request to move a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveRequest {
    /// The node that receives the replica.
    pub to: NodeId,
    /// The node that the replica is removed from. By default, the cluster chooses the node.
    pub from: Option<NodeId>,
    /// If true, validate the change and show its result without applying it.
    #[serde(default)]
    pub dry_run: bool,
}

/// A partition with its replicas.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionView {
    /// The partition's id.
    #[serde(rename = "partition")]
    pub group: GroupId,
    /// The name of the home (set of partitions) that the partition belongs to. Empty for the
    /// control group.
    pub home: String,
    /// The nodes that should have a replica, with the preferred leader first.
    pub desired_nodes: Vec<NodeId>,
    /// The nodes whose replicas are currently Raft voters. Empty if no replica responds.
    pub voters: Vec<NodeId>,
    /// The leader's node. Present only if the leader responded and a quorum has just confirmed its
    /// leadership.
    pub leader: Option<NodeId>,
    /// Replicas that are more than 64 entries behind the leader's log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<ReplicaLag>,
    /// True if an administrator chose the partition's nodes. Automatic balancing does not move the
    /// replicas of a pinned partition.
    pub pinned: bool,
    /// The partition's move to other nodes, if a move is in progress.
    #[serde(rename = "move")]
    pub moving: Option<MoveView>,
    /// True in the response to a change if the partition was already in the requested state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
}

/// A replica that lags behind the leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaLag {
    /// The replica's node.
    pub node: NodeId,
    /// Number of log entries that the replica is missing.
    pub entries: u64,
}

/// A list of partitions, ordered by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionList {
    /// Number of topology changes since bootstrap.
    pub epoch: u64,
    /// The partitions.
    #[serde(rename = "partitions")]
    pub groups: Vec<PartitionView>,
}

/// Query parameters for listing partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionQuery {
    /// The tenant that `agent` belongs to.
    pub tenant: Option<String>,
    /// Return only this agent's partition.
    pub agent: Option<String>,
}

/// An administrative operation on a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupOperation {
    /// Moves one replica to another node and pins the partition, so that balancing does not move
    /// it.
    Move {
        /// The node that receives the replica.
        to: NodeId,
        /// The node that the replica is removed from. If `None`, the cluster chooses the node.
        from: Option<NodeId>,
    },
    /// Cancels a replica move. The partition stays on the nodes of its current Raft voters.
    Cancel,
    /// Unpins the partition, so that balancing can move it again.
    Release,
}
