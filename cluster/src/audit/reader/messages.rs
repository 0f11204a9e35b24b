//! Messages for reading, decrypting and searching records.

use nethical_audit::filter::Filter;
use nethical_audit_store::search::SearchResult;
use nethical_protocol::ids::DecisionId;

use crate::runtime::message::{encoded, message};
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

    /// Asks to record that a person sees an entry without masks.
    struct RevealRequestV1 {
        /// The entry.
        pub id: DecisionId,
        /// The person's name.
        pub by: String,
        /// Id of the person's credential.
        pub credential: String,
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
}

encoded!(SearchResult);

leader_responses! {
    /// Bodies of the first requested leaves, in order. May be fewer than requested.
    OpenBodiesResponseV1 = Vec<OpenedBodyV1>;
    /// The reveal is on record.
    RevealResponseV1 = ();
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
