//! Messages about replicas: their state, and copies of their audit segments.

message! {
    /// Asks for the state of all replicas of a node.
    struct AskReplicasV1 {}

    /// State of all replicas of a node.
    struct ReplicasV1 {
        /// The replicas, also those that are just starting.
        pub replicas: Vec<ReplicaV1>,
    }

    /// State of a replica.
    struct ReplicaV1 {
        /// The group.
        pub group: u32,
        /// True if this replica is the leader, and a quorum has answered it lately.
        pub leads: bool,
        /// Current term.
        pub term: u64,
        /// Nodes of the voters.
        pub voters: Vec<u64>,
        /// True while two sets of voters must agree.
        pub is_joint: bool,
        /// Nodes whose newest replica lacks many entries of the leader's log, with their number.
        /// Only the leader knows them.
        pub behind: Vec<(u64, u64)>,
        /// Reason why the replica has no vote yet. Empty if it has one.
        pub waits: String,
    }

    /// Asks if the sender is still a member.
    struct AskStandingV1 {}

    /// Asks for the hashes of a closed audit segment.
    struct AskSegmentV1 {
        /// The group.
        pub group: u32,
        /// Era of the log.
        pub era: u32,
        /// First leaf of the segment.
        pub first: u64,
        /// Number of leaves of the tree that the sender trusts.
        pub size: u64,
    }

    /// Hashes of a closed audit segment.
    struct SegmentV1 {
        /// Seal of the segment, as in a manifest.
        pub seal: Vec<u8>,
        /// Consistency proof from the segment's end to the tree that the sender trusts.
        pub proof: Vec<[u8; 32]>,
        /// Bytes of the file.
        pub file_bytes: u64,
    }

    /// Asks for a part of a segment's file.
    struct AskPartV1 {
        /// The group.
        pub group: u32,
        /// Era of the log.
        pub era: u32,
        /// First leaf of the segment.
        pub first: u64,
        /// Digest of the file, from its seal.
        pub digest: [u8; 32],
        /// Offset of the part.
        pub at: u64,
    }

    /// A part of a segment's file.
    struct PartV1 {
        /// The bytes. Fewer than others only at the end of the file.
        pub bytes: Vec<u8>,
    }
}

super::encoded!(nethical_protocol::topology::Topology);
