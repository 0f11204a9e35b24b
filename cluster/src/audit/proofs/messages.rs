//! Messages about the published parts of logs.

use nethical_protocol::error::Problem;
use nethical_protocol::ids::DecisionId;

use crate::runtime::message::message;

message! {
    /// Exchanges the witnesses that have agreed, and passes a refusal on.
    struct WitnessesRequestV1 {
        /// The reason why no node may decide or sign, if there is one.
        pub refusal: Option<String>,
        /// Names of the witnesses that have signed since all nodes were down.
        pub agreed: Vec<String>,
    }

    /// The witnesses that have signed since all nodes were down.
    struct WitnessesResponseV1 {
        /// Their names.
        pub agreed: Vec<String>,
    }

    /// Asks for a published part of a log.
    enum PublishedRequestV1 {
        /// A resource, such as a tile.
        Resource {
            /// Group.
            group: u32,
            /// Path below the log's prefix (c2sp.org/tlog-tiles).
            path: String,
        },
        /// Proof that a leaf is included in a published checkpoint.
        Receipt {
            /// The leaf.
            id: DecisionId,
            /// Checkpoint to use, as a note of the same log. `None` uses the newest.
            against: Option<String>,
        },
        /// A checkpoint of everything that the replica has applied.
        Newest {
            /// Group.
            group: u32,
        },
    }

    /// Answer of a replica.
    enum PublishedResponseV1 {
        /// Bytes of the resource.
        Found(Vec<u8>),
        /// A leaf and its proof.
        Receipt {
            /// Canonical bytes of the leaf.
            leaf: Vec<u8>,
            /// Proof as text (c2sp.org/tlog-proof).
            proof: String,
        },
        /// The part is not available now.
        Problem(Problem),
        /// The log is not that long here, or this node has no replica.
        Absent,
    }

    /// Asks for the entry of the cluster log that covers a leaf of a partition's log.
    struct CoverRequestV1 {
        /// Group.
        pub group: u32,
        /// Era of the log.
        pub era: u32,
        /// The leaf.
        pub leaf_index: u64,
    }

    /// Entry of the cluster log that covers a leaf of a partition's log.
    struct CoverV1 {
        /// Checkpoint of the partition with its cosignatures.
        pub note: String,
        /// The same checkpoint, exactly as in the cluster log.
        pub leaf: String,
        /// Proof that the entry is in a checkpoint of the cluster log (c2sp.org/tlog-proof).
        pub proof: String,
    }

    /// Asks a replica to vouch for a checkpoint if it holds all its leaves durably.
    struct CosignRequestV1 {
        /// Group.
        pub group: u32,
        /// Era of the log.
        pub era: u32,
        /// Number of leaves.
        pub size: u64,
        /// Root of the leaves.
        pub root: [u8; 32],
    }

    /// Answer of a replica that was asked to vouch.
    enum CosignResponseV1 {
        /// Signature line for the checkpoint's note.
        Vouched(String),
        /// The replica does not vouch. Contains the reason.
        Refused(String),
    }
}
