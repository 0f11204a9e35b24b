//! Messages about clearances and the progress of backups.

use nethical_protocol::api::PartitionBackup;
use nethical_protocol::ids::GroupId;

use crate::runtime::message::message;

message! {
    /// Asks which replicas of a node may decide and sign.
    struct BackupChecksRequestV1 {
        /// True if an operator clears those that cannot reach the backup.
        pub clears: bool,
        /// Time since the sender has started, in milliseconds.
        pub uptime_ms: u64,
    }

    /// The clearances of a node's replicas.
    #[derive(Default)]
    struct BackupChecksResponseV1 {
        /// The groups that were cleared before.
        pub cleared: Vec<GroupId>,
        /// Groups whose backups know no more than they do, and that wait for the other groups.
        pub compared: Vec<GroupId>,
        /// Those that this request has cleared.
        pub confirmed: Vec<GroupId>,
        /// Those that are refused, with the reason.
        pub refused: Vec<(GroupId, String)>,
    }

    /// Asks for the backups of the groups that the receiver leads.
    struct ProgressRequestV1 {
        /// True to wait until they have all that is committed.
        pub waits: bool,
    }

    /// The backups of the groups that a node leads.
    struct ProgressResponseV1 {
        /// Each group's progress, with the leader's term.
        pub groups: Vec<(u64, PartitionBackup)>,
        /// Time of the last verification in nanoseconds since 1970, if the node has read it.
        pub verified_ns: Option<u64>,
    }
}
