//! Messages about replicas and members.

use std::collections::BTreeMap;

use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::topology::home::HomeSpec;

use crate::runtime::message::message;

/// Node → node: read the wall clock. Empty body. The answer has eight bytes, and a ninth one that
/// is 1 if the node's disk is nearly full.
pub const KIND_PROBE: u16 = 52;

message! {
    /// Says that an operator has confirmed the sender's wall clock.
    struct ConfirmClockRequestV1 {
        /// That clock, in nanoseconds since 1970.
        pub wall_ns: u64,
    }

    /// Answer to a confirmed clock.
    struct ConfirmClockResponseV1 {
        /// The receiver's partitions, if it was waiting for that.
        pub partitions: Vec<GroupId>,
    }

    /// Asks a peer for its knowledge of the sender's replica.
    struct HelloRequestV1 {
        /// The group.
        pub group: GroupId,
        /// The asking node.
        pub node: NodeId,
    }

    /// Knowledge of a peer about a replica.
    #[derive(Default)]
    struct HelloResponseV1 {
        /// True if the peer has a replica or is ready to bootstrap the group.
        pub bootstrap_ready: bool,
        /// True if the peer's replica has a membership.
        pub bootstrapped: bool,
        /// Latest replica of the asking node in that membership, including learners.
        pub replica: Option<u64>,
        /// Highest index that the asking node's replica acknowledged to this peer as leader.
        pub acknowledged: Option<u64>,
        /// Replica of the asking node among the voters.
        pub voter: Option<u64>,
        /// True if the peer leads the group, and a quorum has just confirmed it.
        pub confirmed: bool,
    }

    /// Asks to add a replica: a new one, or one in place of a lost one of the same node.
    struct JoinRequestV2 {
        /// The group.
        pub group: GroupId,
        /// Id of the replica.
        pub replica: u64,
        /// True if the replica has everything that a voter needs besides the group's log.
        pub is_ready: bool,
        /// Last index that the replica has applied.
        pub applied: u64,
        /// Term of the entry at that index.
        pub applied_term: u64,
    }

    /// Result of asking to add a replica.
    enum JoinResponseV2 {
        /// The leader knows the replica. It gets the log, and soon a vote.
        Noted,
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
        /// The attempt failed.
        Failed(String),
    }

    /// Asks for the state of all replicas of a node.
    struct ReplicasRequestV1 {}

    /// State of all replicas of a node.
    struct ReplicasResponseV1 {
        /// The replicas, also those that are just starting.
        pub replicas: Vec<ReplicaV1>,
    }

    /// State of a replica.
    #[derive(Default)]
    struct ReplicaV1 {
        /// The group.
        pub group: GroupId,
        /// True if this replica is the leader, and a quorum has answered it lately.
        pub leads: bool,
        /// Current term.
        pub term: u64,
        /// Nodes of the voters.
        pub voters: Vec<NodeId>,
        /// True while two sets of voters must agree.
        pub is_joint: bool,
        /// Nodes whose newest replica lacks many entries of the leader's log, with their number.
        /// Only the leader knows them.
        pub behind: Vec<(NodeId, u64)>,
        /// Reason why the replica has no vote yet. Empty if it has one.
        pub waits: String,
    }

    /// Asks for the bootstrap record.
    struct BootstrapRequestV1 {}

    /// Asks an initial member for what the bootstrap record needs of it.
    struct SettingsRequestV1 {}

    /// What an initial member contributes to the bootstrap record.
    struct SettingsResponseV1 {
        /// Settings of its region's home.
        pub home: HomeSpec,
        /// Milliseconds to the other regions.
        pub round_trips_ms: BTreeMap<String, u32>,
    }

    /// Asks if the sender is still a member.
    struct TopologyRequestV1 {}
}
