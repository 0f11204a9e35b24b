//! Messages about storage tiers and damaged segments.

use nethical_protocol::api::{ColdFileView, FsckNode, TierList};

use crate::runtime::message::{encoded, message};
use crate::runtime::rpc::leader_responses;

message! {
    /// Asks for the state of a node's segments.
    struct FsckRequestV1 {
        /// True to start reading all segments again.
        pub begin: bool,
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
        /// The file, as the API shows it.
        pub view: ColdFileView,
        /// Key of the file, if requested. Empty otherwise.
        pub key: Vec<u8>,
    }

    /// Asks for the state of a node's storage tiers.
    struct TiersRequestV1 {}
}

encoded!(FsckNode);
encoded!(TierList);

leader_responses! {
    /// Files, and true if more follow.
    ColdFilesResponseV1 = (Vec<ColdFileV1>, bool);
}
