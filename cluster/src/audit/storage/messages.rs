//! Messages about storage tiers and damaged segments.

use nethical_protocol::api::{FsckNode, TierList};

use crate::runtime::message::{encoded, message};

message! {
    /// Asks for the state of a node's segments.
    struct FsckRequestV1 {
        /// True to start reading all segments again.
        pub begin: bool,
    }

    /// Asks for the state of a node's storage tiers.
    struct TiersRequestV1 {}
}

encoded!(FsckNode);
encoded!(TierList);
