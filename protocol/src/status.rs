//! Status reports of nodes, homes and partitions, for `nethical status`, `/readyz` and the console.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::control::Redaction;
use crate::ids::GroupId;
use crate::settings::privacy::PrivacyMode;
use crate::topology::home::{Home, HomeSpec, SurvivalGoal};
use crate::topology::{MemberState, Topology};

/// Status of one node.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    /// The node's id.
    pub id: u64,
    /// Its region.
    pub region: String,
    /// Its availability zone. Empty if unknown.
    pub zone: String,
    /// True if it has not answered for so long that other nodes take its replicas.
    pub presumed_dead: bool,
    /// Its state as a member. All of them take part: none is invited, lost or left.
    pub state: MemberState,
    /// Address of its HTTP API.
    pub http: String,
    /// Address of its QUIC API.
    pub quic: String,
    /// Its process id, if it answered.
    pub pid: Option<u32>,
    /// Start of its process in milliseconds since 1970, by its own clock, if it answered.
    pub started_ms: Option<u64>,
    /// Time in milliseconds since 1970 since when no other node has heard from it, if it did not
    /// answer. Nobody knows more than since its own start.
    pub unreachable_since_ms: Option<u64>,
    /// True if it can take a decision now.
    pub ready: bool,
    /// The partitions that it leads, as a quorum of each has confirmed.
    pub leader_of: Vec<u32>,
}

impl NodeStatus {
    /// True if the node answered.
    pub fn answers(&self) -> bool {
        self.pid.is_some()
    }
}

/// A home with its partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HomeStatus {
    /// Its name.
    pub name: String,
    /// Region of its leaders.
    pub region: String,
    /// The failure that it must survive. Null for a region, or the best that its nodes can give.
    pub survive: Option<SurvivalGoal>,
    /// Regions that its records never leave. Empty for any.
    pub residency: Vec<String>,
    /// Least redaction of the actions that are stored here.
    pub storage_redaction: Redaction,
    /// Privacy mode of the tenants that are created here without one.
    pub privacy_mode: PrivacyMode,
    /// Its open partitions. Empty while it is being set up.
    pub partitions: Vec<GroupId>,
    /// The failures that its agents survive now, in words.
    pub survival: String,
}

impl HomeStatus {
    /// Status of one of a topology's homes.
    pub fn of(topology: &Topology, home: &Home) -> Self {
        let HomeSpec { name, region, survive, residency, storage_redaction, privacy_mode } = home.spec.clone();
        let partitions: Vec<GroupId> = topology.partitions_of(&name).collect();
        let survival = match partitions.is_empty() {
            true => "has no partition yet".to_owned(),
            false => topology.survival(Some(&name)).to_string(),
        };
        Self { name, region, survive, residency, storage_redaction, privacy_mode, partitions, survival }
    }

    /// Status of all homes of a topology, in the order of their creation.
    pub fn all(topology: &Topology) -> Vec<Self> {
        topology.homes.iter().map(|home| Self::of(topology, home)).collect()
    }
}

/// Status of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionStatus {
    /// The partition's number.
    pub id: u32,
    /// Name of its home. Empty for the meta and control groups.
    pub home: String,
    /// Number of replicas that it should have.
    pub replication_factor: u32,
    /// Node of the leader. Given only if it answered and a quorum has just confirmed it.
    pub leader: Option<u64>,
    /// Reason why the leader decides nothing now. Absent if it decides, and without a leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable_reason: Option<String>,
    /// Raft's term.
    pub term: u64,
    /// Last Raft index applied by the replica that reports.
    pub applied: u64,
    /// Leaves in that replica's audit log.
    pub leaves: u64,
    /// Nodes of the partition's voters.
    pub replicas: Vec<u64>,
    /// Those of them whose replica answered.
    pub reachable_replicas: Vec<u64>,
}

impl PartitionStatus {
    /// True if the partition has a leader that decides now.
    pub fn decides(&self) -> bool {
        self.leader.is_some() && self.unavailable_reason.is_none()
    }
}

word_enum! {
    /// How well a cluster works.
    #[derive(Default)]
    pub enum Condition {
        /// All nodes are ready, and all partitions decide.
        Healthy = "healthy",
        /// All partitions decide, but a node is missing or not ready.
        Degraded = "degraded",
        /// Some partitions decide nothing, and their agents wait.
        PartlyUnavailable = "partly_unavailable",
        /// Nothing is decided, or will be within ten seconds.
        #[default]
        Unavailable = "unavailable",
    }
}

word_enum! {
    /// Degradation level. It describes what callers get, and no level allows more than L0 would.
    #[derive(Default)]
    pub enum Level {
        /// All is well.
        L0 = "L0",
        /// A backup's store, a witness or an issuer fails. All agents get verdicts.
        L1 = "L1",
        /// A node is missing or not ready, or some partitions decide nothing.
        L2 = "L2",
        /// Nothing is decided. Records and proofs that the node has can be read.
        L3 = "L3",
        /// The node that was asked has no data to serve.
        #[default]
        L4 = "L4",
    }
}

/// What a cluster's state means for people.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Diagnosis {
    /// The state in one word.
    pub condition: Condition,
    /// The degradation level.
    pub level: Level,
    /// Says if agents are being governed.
    pub summary: String,
    /// Everything that is not as it should be, the most urgent first.
    pub details: Vec<String>,
    /// The next command, after the name of the machine if it matters. Null if all is well.
    pub next_command: Option<String>,
}

/// Status of the cluster, as printed by `nethical status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterStatus {
    /// What all of it means.
    #[serde(flatten)]
    pub diagnosis: Diagnosis,
    /// The node that asked the others. What it cannot reach is missing here.
    pub reported_by: u64,
    /// Number of replicas that a partition should have, if its residency allows enough nodes.
    pub replication_factor: u32,
    /// Number of partitions that are on their way to other nodes.
    pub moves: u32,
    /// The failures that all agents survive now, in words. Empty before the bootstrap.
    pub survival: String,
    /// What needs attention, in words: a bootstrap or a replica that waits, survival goals that are not
    /// met, nodes whose settings differ from those of their home, and regions without a home.
    pub warnings: Vec<String>,
    /// The services outside the cluster that fail, in words.
    pub outages: Vec<String>,
    /// Status of every home.
    pub homes: Vec<HomeStatus>,
    /// Status of every member, asked now.
    pub nodes: Vec<NodeStatus>,
    /// Status of every partition, from its leader if it has one.
    #[serde(rename = "partitions")]
    pub groups: Vec<PartitionStatus>,
}

/// One named check of `/readyz?verbose`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReadyCheck {
    /// The check's name.
    pub name: String,
    /// True if the check passes.
    pub ok: bool,
    /// Explanation for a person.
    pub detail: String,
}
