//! Members of the cluster and moves of partitions between them, in the administration API.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::ids::{GroupId, NodeId};
use crate::topology::Member;
use crate::topology::home::HomeSpec;

operations! {
    "administration";

    /// List the members of the cluster, and all moves of partitions between them.
    ListMembers: GET "/v1/members" -> MemberList, Read in cluster;

    /// Reserve an id for a new node, and let it join.
    ///
    /// The node also needs a certificate and a keyring: `nethical node invite` makes them.
    InviteMember: POST "/v1/members" body: Json InviteSpec, -> Invitation, Operate in cluster;

    /// Let a member lead no partition, so that it can be stopped.
    ///
    /// Its data stays. Refused if a partition could not decide without it.
    DrainMember: POST "/v1/members/{node}/drain" (node: NodeId) body: OptionalJson DryRun, -> MemberList,
        Operate in cluster;

    /// Let a member lead partitions again.
    ///
    /// This also ends a leave that is not complete.
    UndrainMember: POST "/v1/members/{node}/undrain" (node: NodeId) body: OptionalJson DryRun, -> MemberList,
        Operate in cluster;

    /// Move all replicas of a member to others, then end its membership for ever.
    ///
    /// Refused if the other members could not hold all replicas. An invitation that nobody used
    /// ends at once.
    RemoveMember: POST "/v1/members/{node}/leave" (node: NodeId) body: OptionalJson DryRun, -> MemberList,
        Operate in cluster;

    /// Remove a dead member whose disk is destroyed.
    ///
    /// Its replicas are rebuilt on other members. Nobody waits until it has deleted its data, and
    /// it is refused if it returns. Refused if it can be reached.
    ForgetMember: POST "/v1/members/{node}/forget" (node: NodeId) body: OptionalJson DryRun, -> MemberList,
        Operate in cluster;

    /// Let a member leave, and give its replicas to another one.
    ///
    /// The other one must have joined. Refused if a partition would then be in fewer regions.
    ReplaceMember: POST "/v1/members/{node}/replace" (node: NodeId) body: Json ReplaceRequest, -> MemberList,
        Operate in cluster;

    /// List the background tasks of nodes.
    ///
    /// Any node answers for all.
    ListTasks: GET "/v1/tasks" -> TaskList, Read in cluster;

    /// Start a background task of a member again.
    ///
    /// Refused if the task writes files.
    RestartTask: POST "/v1/members/{node}/restart-task" (node: NodeId) body: Json RestartTaskRequest, -> TaskView,
        Operate in cluster;
}

/// Says whether a change is made, or only checked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DryRun {
    /// True to check the change and show its result without making it.
    pub dry_run: bool,
}

/// A request to replace a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplaceRequest {
    /// The node that takes over its replicas.
    pub with: NodeId,
    /// True to check the change and show its result without making it.
    #[serde(default)]
    pub dry_run: bool,
}

/// A request to restart a background task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RestartTaskRequest {
    /// Name of the task.
    pub task: String,
}

/// A member with its share of the partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberView {
    /// The member.
    #[serde(flatten)]
    pub member: Member,
    /// True if the asked node can reach it.
    pub reachable: bool,
    /// Number of partitions that should have a replica here.
    pub replicas: usize,
    /// Partitions whose data is still to be deleted here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_deletions: Vec<GroupId>,
}

word_enum! {
    /// Step of a move, in their order.
    pub enum MoveStep {
        /// Nothing has moved: this is the result of a dry run.
        Planned = "planned",
        /// New nodes fetch the partition's log, audit trail and keys.
        Copy = "copy",
        /// The partition's leader changes the voters.
        Vote = "vote",
        /// A quorum of the new voters confirms the change.
        Confirm = "confirm",
        /// Former nodes delete their data.
        Delete = "delete",
        /// A new partition is bootstrapped, and loads the cluster's rules.
        Open = "open",
        /// The partition gets slots from another one, with the state of their agents.
        Handoff = "handoff",
    }
}

/// A partition on its way to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveView {
    /// The partition.
    #[serde(rename = "partition")]
    pub group: GroupId,
    /// Nodes that it leaves.
    pub from: Vec<NodeId>,
    /// Nodes that it should be on.
    pub to: Vec<NodeId>,
    /// Step that the move has reached. `planned` is the result of a dry run.
    pub step: MoveStep,
    /// Reason why this step is not complete yet.
    pub waiting_for: String,
}

/// Members of the cluster, and all unfinished moves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberList {
    /// Id of the cluster, as 64 hex digits. It is made at bootstrap. Empty until the node knows it.
    pub cluster_id: String,
    /// Id of the keys that `nethical init` has made, as 64 hex digits. It is no secret.
    pub keyring_id: String,
    /// Number of changes of the topology since bootstrap.
    pub epoch: u64,
    /// The members, ordered by id.
    pub members: Vec<MemberView>,
    /// Unfinished and planned moves, or those of a dry run. Empty if the cluster is balanced.
    pub moves: Vec<MoveView>,
}

/// A request to invite a new node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InviteSpec {
    /// Region of the new node.
    pub region: String,
    /// Its availability zone.
    #[serde(default)]
    pub zone: String,
}

/// Everything that a new node must know to join, except its keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Invitation {
    /// Name of the cluster.
    pub cluster: String,
    /// The new node. Its id is its own for ever.
    pub node: NodeId,
    /// Its region.
    pub region: String,
    /// Its availability zone. Empty if unknown.
    pub zone: String,
    /// Settings of its region's home. The node makes this home if it is not among `homes`.
    pub home: HomeSpec,
    /// Names of the homes whose residency allows replicas on the node.
    pub homes: Vec<String>,
    /// Members that can be reached.
    pub members: Vec<Member>,
}

/// An order to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberOperation {
    /// Hand all partitions over to other leaders, so that the node can be stopped. Its data stays.
    Drain,
    /// Take part again.
    Undrain,
    /// Move all replicas to other nodes, then leave the cluster for ever.
    Leave,
    /// Remove a dead node whose disk is destroyed. Nobody waits until it has deleted its data.
    Forget,
    /// Like `Leave`, but another member gets the replicas.
    Replace {
        /// The other member.
        with: NodeId,
    },
}

/// A background task of a node.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskView {
    /// The node that runs it.
    pub node: NodeId,
    /// Its name, such as `rebalance`.
    pub name: String,
    /// Number of restarts since the node's own start.
    pub restarts: u64,
    /// Reason for the last restart.
    pub reason: Option<String>,
}

/// Background tasks of the nodes that answered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskList {
    /// The tasks, ordered by node and name.
    pub tasks: Vec<TaskView>,
    /// One sentence for each member that is not listed, with the reason.
    pub errors: Vec<String>,
}
