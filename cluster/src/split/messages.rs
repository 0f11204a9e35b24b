//! RPC messages that transfer state between the leaders of two partitions.

use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::topology::home::Handoff;

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// Requests a page of the control state that a partition's ledger has applied.
    struct RulesCopyRequestV1 {
        /// The partition to copy from.
        pub group: GroupId,
        /// The new partition that requests the copy.
        pub reader: GroupId,
        /// Byte offset of the page. An offset of 0 makes the source create a new copy.
        pub offset: u64,
    }

    /// Asks the source of a handoff to release its slots, unless it has already done so.
    struct ReleaseRequestV1 {
        /// The handoff whose slots should be released.
        pub handoff: Handoff,
        /// The control revision since which the receiver has been recording erasures.
        pub since: ControlRevision,
        /// Whether to release even if none of the slots can be moved, which ends the handoff.
        pub gives_up: bool,
    }

    /// A committed release of slots.
    struct ReleasedV1 {
        /// Log time of the release, in nanoseconds since the Unix epoch.
        pub at_ns: u64,
        /// The source's control revision at the time of the release.
        pub control_rev: ControlRevision,
        /// First page of the frozen state.
        pub first: PageV1,
    }

    /// Requests a page of the frozen state of released slots.
    struct ReleasedPageRequestV1 {
        /// The source of the handoff.
        pub group: GroupId,
        /// Id of the handoff.
        pub id: u64,
        /// Byte offset of the page.
        pub offset: u64,
    }

    /// One page of the encoded state that is being transferred.
    struct PageV1 {
        /// Total size of the encoded state, in bytes.
        pub total: u64,
        /// The contents of this page.
        pub bytes: Vec<u8>,
    }

    /// Asks a partition's leader to back up everything that it has applied.
    struct BackedUpRequestV1 {
        /// The partition to back up.
        pub group: GroupId,
    }

    /// The state of a partition's backup.
    struct BackedUpV1 {
        /// Whether the backup contains everything that the leader had applied.
        pub is_current: bool,
    }
}

leader_responses! {
    /// Whether the partition's backup has caught up.
    BackedUpResponseV1 = BackedUpV1;
    /// The requested page.
    PageResponseV1 = PageV1;
    /// The committed release, or `None` if none of the slots can be moved yet.
    ReleaseResponseV1 = Option<ReleasedV1>;
}
