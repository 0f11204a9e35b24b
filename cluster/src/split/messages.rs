//! Messages that copy state from one partition's leader to another's.

use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::topology::home::Handoff;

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

    /// Asks the source of a handoff to release its slots, unless it has.
    struct ReleaseRequestV1 {
        /// The handoff.
        pub handoff: Handoff,
        /// Control revision from which the receiver has noted erasures.
        pub since: ControlRevision,
        /// True to release even if none of the slots can move, which ends the handoff.
        pub gives_up: bool,
    }

    /// A release that is committed.
    struct ReleasedV1 {
        /// Its log time, nanoseconds since 1970.
        pub at_ns: u64,
        /// Control revision of the source at that time.
        pub control_rev: ControlRevision,
        /// First page of the frozen state.
        pub first: PageV1,
    }

    /// Asks for a page of the frozen state of released slots.
    struct ReleasedPageRequestV1 {
        /// The source of the handoff.
        pub group: GroupId,
        /// Id of the handoff.
        pub id: u64,
        /// Position of the page in bytes.
        pub offset: u64,
    }

    /// A part of a copy.
    struct PageV1 {
        /// Bytes of the whole copy.
        pub total: u64,
        /// The part.
        pub bytes: Vec<u8>,
    }

    /// Asks a partition's leader to back up all that it has applied.
    struct BackedUpRequestV1 {
        /// The partition.
        pub group: GroupId,
    }

    /// The state of a partition's backup.
    struct BackedUpV1 {
        /// True if it has all that the leader had applied.
        pub is_current: bool,
    }
}

leader_responses! {
    /// Says if the backup has it.
    BackedUpResponseV1 = BackedUpV1;
    /// The page that was asked for.
    PageResponseV1 = PageV1;
    /// The release. `None` while none of the slots can move.
    ReleaseResponseV1 = Option<ReleasedV1>;
}
