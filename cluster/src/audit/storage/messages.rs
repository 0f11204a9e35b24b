//! Messages about storage tiers and damaged segments.

use crate::runtime::message::{leader_responses, message};

message! {
    /// Asks for the state of a node's segments.
    struct FsckRequestV1 {
        /// True to start reading all segments again.
        pub begin: bool,
    }

    /// State of a node's segments.
    struct FsckResponseV1 {
        /// Number of full checks begun since the start.
        pub begun: u64,
        /// Number of full checks completed.
        pub done: u64,
        /// Number of the check that must complete to answer the latest request.
        pub wanted: u64,
        /// Number of closed segments in all logs of the node.
        pub segments: u64,
        /// Segments already read by the current check. If none is running, all segments.
        pub read: u64,
        /// Number of leaves restored since the start.
        pub repaired: u64,
        /// Current damage. At most a thousand entries.
        pub damage: Vec<DamageV1>,
        /// Number of further damaged segments.
        pub more: u64,
        /// Missing leaves that are being fetched.
        pub gaps: Vec<GapV1>,
    }

    /// A damaged segment.
    struct DamageV1 {
        /// Group.
        pub group: u32,
        /// Era of the log.
        pub era: u32,
        /// File of the segment.
        pub segment: String,
        /// First damaged leaf.
        pub first: u64,
        /// Last damaged leaf.
        pub last: u64,
        /// Description of the damage.
        pub why: String,
        /// Reason why the last repair failed. Empty before the first attempt.
        pub tried: String,
    }

    /// Missing leaves of a replica.
    struct GapV1 {
        /// Group.
        pub group: u32,
        /// First missing leaf.
        pub first: u64,
        /// Last missing leaf.
        pub last: u64,
    }

    /// Asks for a group's files in the cold tier, ordered by leaf.
    struct ColdFilesRequestV1 {
        /// The group.
        pub group: u32,
        /// Leaf index to start from. The first file ends after it.
        pub from: u64,
        /// Maximum number of files.
        pub limit: u32,
        /// True to get only the file that begins with that leaf, together with its key.
        pub with_key: bool,
    }

    /// A file of the cold tier.
    struct ColdFileV1 {
        /// Name in the object store.
        pub name: String,
        /// Index of the first leaf.
        pub first: u64,
        /// Number of leaves.
        pub leaves: u32,
        /// Number of bodies in the file.
        pub bodies: u32,
        /// Size in bytes.
        pub bytes: u64,
        /// Problem found when the leader last read the file. Empty if there is none.
        pub flaw: String,
        /// Key of the file, if requested. Empty otherwise.
        pub key: Vec<u8>,
    }

    /// Asks for the state of a node's storage tiers.
    struct TiersRequestV1 {}

    /// State of a node's storage tiers, over all its logs.
    struct TiersResponseV1 {
        /// Segments in their original form.
        pub hot: TierV1,
        /// Segments in the warm tier.
        pub warm: TierV1,
        /// Segments with bodies in the object store.
        pub cold: TierV1,
        /// Bytes of the objects with these bodies. All replicas share them.
        pub object_bytes: u64,
        /// Bytes of cold-file parts cached on the node's disk.
        pub promoted_bytes: u64,
        /// Number of segments being moved.
        pub under_way: u64,
        /// Failed moves. At most a hundred.
        pub failed: Vec<FailedMoveV1>,
    }

    /// Totals of one tier.
    struct TierV1 {
        /// Number of closed segments.
        pub segments: u64,
        /// Number of leaves.
        pub leaves: u64,
        /// Bytes of the files.
        pub file_bytes: u64,
        /// Uncompressed bytes of leaves and bodies, including dropped ones.
        pub raw_bytes: u64,
        /// Uncompressed bytes of compressed leaves.
        pub leaf_bytes: u64,
        /// Compressed bytes of these leaves.
        pub packed_bytes: u64,
        /// Number of bodies dropped as erased.
        pub erased: u64,
        /// Number of bodies dropped as expired.
        pub expired: u64,
        /// Bytes freed by both.
        pub freed_bytes: u64,
    }

    /// A failed move.
    struct FailedMoveV1 {
        /// The group.
        pub group: u32,
        /// First leaf of the segment.
        pub first: u64,
        /// Reason.
        pub why: String,
    }
}

leader_responses! {
    /// Files, and true if more follow.
    ColdFilesResponseV1 = (Vec<ColdFileV1>, bool);
}
