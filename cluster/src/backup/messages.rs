//! RPC messages for the startup check against the backup and for backup progress.

use nethical_protocol::api::PartitionBackup;
use nethical_protocol::ids::GroupId;

use crate::runtime::message::message;

message! {
    /// Asks a node which of its replicas have passed the startup check against the backup, and may
    /// therefore make decisions and sign.
    struct BackupChecksRequestV1 {
        /// `true` if an operator has confirmed that the disks are current. Replicas whose check is
        /// pending because the backup is unreachable then pass the check.
        pub clears: bool,
        /// The sender's uptime, in milliseconds.
        pub uptime_ms: u64,
    }

    /// The results of the startup check for a node's replicas.
    #[derive(Default)]
    struct BackupChecksResponseV1 {
        /// Groups that had already passed the check.
        pub cleared: Vec<GroupId>,
        /// Groups that are at least as recent as their backup, but are waiting for the results of
        /// the other groups.
        pub compared: Vec<GroupId>,
        /// Groups that passed the check because of the operator's confirmation in this request.
        pub confirmed: Vec<GroupId>,
        /// Groups that failed the check, each with the reason.
        pub refused: Vec<(GroupId, String)>,
    }

    /// Requests the backup progress of the groups that the receiver leads.
    struct ProgressRequestV1 {
        /// If `true`, the receiver first waits until the backups contain all committed entries.
        pub waits: bool,
    }

    /// The backup progress of the groups that a node leads.
    struct ProgressResponseV1 {
        /// Each group's progress, with the leader's term.
        pub groups: Vec<(u64, PartitionBackup)>,
        /// When the backup was last verified, in nanoseconds since the Unix epoch, if the node has
        /// read that time from the store.
        pub verified_ns: Option<u64>,
    }
}
