//! Messages for reading, decrypting and searching records.

use nethical_audit::filter::Filter;

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// Asks for leaves and bodies of a group.
    struct LeavesRequestV1 {
        /// The group.
        pub group: u32,
        /// First index.
        pub from: u64,
        /// Maximum number.
        pub count: u64,
    }

    /// Stored leaves and bodies.
    struct LeavesV1 {
        /// Total number of leaves applied by the replica.
        pub size: u64,
        /// (canonical leaf, encrypted body), in order from the requested index.
        pub records: Vec<(Vec<u8>, Vec<u8>)>,
    }

    /// Asks to decrypt the bodies of these leaves.
    struct OpenBodiesRequestV1 {
        /// The group.
        pub group: u32,
        /// Leaf indexes, ascending.
        pub indexes: Vec<u64>,
    }

    /// Asks for records of a log. Returns as many as fit into one answer ([`LeavesV1`]).
    struct RecordsRequestV1 {
        /// The group.
        pub group: u32,
        /// Era of the log.
        pub era: u32,
        /// First index.
        pub from: u64,
        /// Maximum number.
        pub count: u64,
    }

    /// Searches a replica's log.
    struct SearchRequestV1 {
        /// The group.
        pub group: u32,
        /// Conditions for entries.
        pub filter: Filter,
        /// True for oldest first, false for newest first.
        pub ascending: bool,
        /// Start of the search, like `Search::from`.
        pub from: Option<u64>,
        /// Maximum number of entries.
        pub limit: u32,
        /// Maximum bytes of leaves and bodies. A single entry may be larger.
        pub bytes_max: u32,
        /// Words that bodies must contain. The replica may leave out entries that lack them
        /// according to its index.
        pub words: Option<String>,
    }

    /// Answer of a replica.
    enum SearchResponseV1 {
        /// Result of the search.
        Found {
            /// Entries in the requested order.
            hits: Vec<HitV1>,
            /// Position to continue from.
            reached: u64,
            /// Log time at that position.
            reached_ns: u64,
            /// True if the search reached the end of the log.
            is_end: bool,
        },
        /// This node has no replica, or its replica is incomplete. Another node must be asked.
        Absent,
    }

    /// A matching entry.
    struct HitV1 {
        /// Index in the log.
        pub leaf_index: u64,
        /// Log time of the entry.
        pub at_ns: u64,
        /// Canonical bytes of the leaf.
        pub leaf: Vec<u8>,
        /// Stored body.
        pub body: Vec<u8>,
    }
}

leader_responses! {
    /// Bodies of the first requested leaves, in order. May be fewer than requested.
    OpenBodiesResponseV1 = Vec<OpenedBodyV1>;
}

/// Result for one body.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum OpenedBodyV1 {
    /// Decrypted body.
    Body(Vec<u8>),
    /// The subject was erased.
    Erased,
    /// The retention period is over.
    Expired,
    /// The body cannot be decrypted now. Contains the reason.
    Unavailable(String),
}
