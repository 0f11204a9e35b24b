//! Messages that copy state from one partition's leader to another's.

use nethical_protocol::ids::GroupId;

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// Asks for a page of a partition's rules.
    struct RulesCopyRequestV1 {
        /// The partition that is asked.
        pub group: GroupId,
        /// The new partition that asks.
        pub reader: GroupId,
        /// Position of the page in bytes. 0 makes a new copy.
        pub offset: u64,
    }

    /// A part of a copy.
    struct PageV1 {
        /// Bytes of the whole copy.
        pub total: u64,
        /// The part.
        pub bytes: Vec<u8>,
    }
}

leader_responses! {
    /// The page that was asked for.
    PageResponseV1 = PageV1;
}
