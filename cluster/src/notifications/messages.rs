//! Messages about cursors and notices.

use nethical_ledger::delivery::{CursorV1, NoticeV1};
use nethical_protocol::ids::{ControlRevision, GroupId, LogId};

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// Asks how far channels have been served.
    struct CursorsRequestV1 {
        /// The group.
        pub group: GroupId,
        /// Ids of the channels.
        pub channels: Vec<ControlRevision>,
    }

    /// Asks to record a notice.
    struct NoticeRequestV1 {
        /// The group.
        pub group: GroupId,
        /// The notice.
        pub notice: NoticeV1,
    }
}

leader_responses! {
    /// The log, and one cursor for each channel, without its pending leaves.
    CursorsResponseV1 = (LogId, Vec<CursorV1>);
    /// True if the notice is new.
    NoticeResponseV1 = bool;
}
