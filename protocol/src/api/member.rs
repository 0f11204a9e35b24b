//! Administration API for cluster membership, for moving partitions between nodes, and for
//! background tasks.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::ids::{GroupId, NodeId};
use crate::topology::Member;
use crate::version::ClusterVersion;

operations! {
    "administration";

    /// List the cluster's members and the partitions that are moving between them.
    ListMembers: GET "/v1/members" -> MemberList, Read in cluster, served in Recovery;

    /// Drain a member, so that it leads no partitions and can be stopped.
    ///
    /// The member keeps its data. The request is refused if any partition would be unable to make
    /// decisions without the member.
    DrainMember: POST "/v1/members/{node}/drain" (node: NodeId) body: OptionalJson DryRun, -> MemberList,
        Operate in cluster;

    /// Allow a drained member to lead partitions again.
    ///
    /// If the member is in the process of leaving the cluster, this also cancels its removal.
    UndrainMember: POST "/v1/members/{node}/undrain" (node: NodeId) body: OptionalJson DryRun, -> MemberList,
        Operate in cluster;

    /// Move all replicas off a member, then remove it from the cluster permanently.
    ///
    /// The request is refused if the remaining members cannot host all replicas. A node that is
    /// still joining is removed immediately.
    RemoveMember: POST "/v1/members/{node}/leave" (node: NodeId) body: OptionalJson DryRun, -> MemberList,
        Operate in cluster;

    /// Remove a dead member whose disk has been destroyed.
    ///
    /// Its replicas are rebuilt on other members. The cluster does not wait for the node to delete
    /// its data, and rejects the node if it comes back. A partition that can never have a quorum again
    /// is lost. A dry run returns the affected partitions in `losses`. The request is refused if one of
    /// them has not been confirmed, or if the node is reachable and is not leaving.
    ForgetMember: POST "/v1/members/{node}/forget" (node: NodeId) body: OptionalJson ForgetRequest, -> MemberList,
        Operate in cluster;

    /// Remove a member and move its replicas to a specific replacement node.
    ///
    /// The replacement must already have joined the cluster. The request is refused if any
    /// partition would span fewer regions as a result.
    ReplaceMember: POST "/v1/members/{node}/replace" (node: NodeId) body: Json ReplaceRequest, -> MemberList,
        Operate in cluster;

    /// List the background tasks of all nodes.
    ///
    /// The request can be sent to any node.
    ListTasks: GET "/v1/tasks" -> TaskList, Read in cluster, served in Recovery;

    /// Restart a background task on a member.
    ///
    /// Tasks that write files cannot be restarted.
    RestartTask: POST "/v1/members/{node}/restart-task" (node: NodeId) body: Json RestartTaskRequest, -> TaskView,
        Operate in cluster, served in Outage;
}

/// A request body that selects whether a change is applied or only validated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DryRun {
    /// If true, validate the change and show its result without applying it.
    pub dry_run: bool,
}

/// A request to forget a member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ForgetRequest {
    /// If true, validate the change and show its result without applying it.
    pub dry_run: bool,
    /// The partitions whose loss the caller accepts. It must include each partition for which a dry run
    /// returns `needs_confirmation`.
    pub confirm: Vec<GroupId>,
}

/// A partition that has no quorum without a member that is being forgotten.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionLoss {
    /// The partition's id.
    #[serde(rename = "partition")]
    pub group: GroupId,
    /// True if the partition is lost. Otherwise, it recovers once its other nodes do.
    pub lost: bool,
    /// False if no tenant has used the partition's home.
    pub needs_confirmation: bool,
    /// Names the partition's home and tenants, and states whether the backup covers them.
    pub description: String,
}

/// A request to replace a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplaceRequest {
    /// The node that takes over the member's replicas.
    pub with: NodeId,
    /// If true, validate the change and show its result without applying it.
    #[serde(default)]
    pub dry_run: bool,
}

/// A request to restart a background task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RestartTaskRequest {
    /// Name of the task.
    pub task: String,
}

/// A member with its reachability and replica count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberView {
    /// The member.
    #[serde(flatten)]
    pub member: Member,
    /// True if the responding node can reach the member.
    pub reachable: bool,
    /// Number of partitions that should have a replica on the member.
    pub replicas: usize,
    /// Partitions whose data the member has yet to delete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_deletions: Vec<GroupId>,
}

string_enum! {
    /// The steps of moving a partition to other nodes, in the order in which they occur.
    pub enum MoveStep {
        /// The move has not started. Dry runs report this step.
        Planned = "planned",
        /// The new nodes are copying the partition's Raft log, audit log and keys.
        Copy = "copy",
        /// The partition's leader is changing which replicas are Raft voters.
        Vote = "vote",
        /// A quorum of the new voters is confirming the change.
        Confirm = "confirm",
        /// The nodes that the partition has left are deleting their copies of its data.
        Delete = "delete",
        /// A new partition is being bootstrapped and is loading the cluster's configuration.
        Open = "open",
        /// The partition is taking over hash slots from another partition, together with the state
        /// of the agents in those slots.
        Handoff = "handoff",
    }
}

/// A partition's move to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveView {
    /// The partition's id.
    #[serde(rename = "partition")]
    pub group: GroupId,
    /// The nodes that the partition is leaving.
    pub from: Vec<NodeId>,
    /// The nodes that should host the partition after the move.
    pub to: Vec<NodeId>,
    /// The current step of the move. A dry run reports `planned`.
    pub step: MoveStep,
    /// The reason why the current step has not completed yet.
    pub waiting_for: String,
}

/// The cluster's members and all unfinished partition moves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberList {
    /// The cluster's id, as 64 hex digits. It is generated at bootstrap, and is empty until the
    /// responding node has learned it.
    pub cluster_id: String,
    /// Id of the keyring created by `nethical init`, as 64 hex digits. The id is not secret.
    pub keyring_id: String,
    /// Number of topology changes since bootstrap.
    pub epoch: u64,
    /// The cluster version, which selects the formats and rules that all nodes use.
    #[serde(default)]
    pub version: ClusterVersion,
    /// The members, ordered by id.
    pub members: Vec<MemberView>,
    /// Moves that are in progress or planned, or the moves that a dry run predicts. Empty if the
    /// cluster is balanced.
    pub moves: Vec<MoveView>,
    /// In the response to forgetting a member, the partitions that have no quorum without it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<PartitionLoss>,
    /// True in the response to a change if the node was already in the requested state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
}

/// An administrative operation on a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberOperation {
    /// Transfers leadership of all partitions to other nodes, so that the node can be stopped. The
    /// node keeps its data.
    Drain,
    /// Returns the node to normal service.
    Undrain,
    /// Moves all replicas to other nodes, then removes the node from the cluster permanently.
    Leave,
    /// Like `Leave`, but moves the replicas to a specific member.
    Replace {
        /// The member that takes over the replicas.
        with: NodeId,
    },
}

/// A background task of a node.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskView {
    /// The node that runs the task.
    pub node: NodeId,
    /// The task's name, such as `rebalance`.
    pub name: String,
    /// Number of times that the task has been restarted since the node started.
    pub restarts: u64,
    /// Reason for the last restart.
    pub reason: Option<String>,
}

/// The background tasks of the nodes that responded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskList {
    /// The tasks, ordered by node and name.
    pub tasks: Vec<TaskView>,
    /// One error message for each member whose tasks could not be listed.
    pub errors: Vec<String>,
}
