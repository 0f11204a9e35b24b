//! Messages for searching the audit trail.

use nethical_audit::filter::Filter;

message! {
    /// Searches a replica's log.
    struct SearchAskV1 {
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
    enum SearchedV1 {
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
