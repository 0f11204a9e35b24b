//! The backup in the administration API, and an operator's confirmations after a restart.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::GroupId;

operations! {
    "administration";

    /// Show how much of each partition the backup has.
    ///
    /// With `wait`, an answer with `ok` confirms that all decisions and orders that were
    /// acknowledged before the call are in the backup.
    GetBackup: GET "/v1/backup" query: BackupQuery, -> BackupStatus, Read in cluster;

    /// Let partitions decide that have restarted and cannot reach the backup.
    ///
    /// The caller vouches that no disk was put back from a copy. Refused if the backup has shown
    /// the opposite. A restarted cluster knows no credential but the admin token.
    ConfirmDisks: POST "/v1/cluster/confirm/disks" -> Confirmed, Operate in cluster;

    /// Let partitions decide whose nodes' clocks are far ahead of the last log time.
    ///
    /// The caller vouches that the clocks are right. Log time never goes back afterwards.
    ConfirmClock: POST "/v1/cluster/confirm/clock" -> Confirmed, Operate in cluster;
}

/// Options of the backup's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BackupQuery {
    /// Back up all that is committed first. Waits for up to six seconds.
    pub wait: bool,
}

/// Status of the backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupStatus {
    /// True if every partition has a backup that is kept up to date, and is current after a wait.
    pub ok: bool,
    /// The main store. Null if the node that was asked has no backup in its settings.
    pub url: Option<String>,
    /// The cluster's era: 1, and one more for each restore.
    pub era: u32,
    /// Time of the last `nethical backup verify` without a fault, in nanoseconds since 1970.
    pub verified_ns: Option<u64>,
    /// The control group and the partitions.
    pub partitions: Vec<PartitionBackup>,
}

/// The backup of one partition.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    ToSchema,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct PartitionBackup {
    /// The partition.
    pub partition: u32,
    /// The node that leads it and writes its backup.
    pub leader: Option<u64>,
    /// Number of its audit entries that the backup has.
    pub entries: u64,
    /// Revision of the rules that the backup has.
    pub revision: u64,
    /// Time up to which the backup has everything, in nanoseconds since 1970. Null without a backup.
    pub until_ns: Option<u64>,
    /// True if the backup has all that the leader had applied when it was asked.
    pub current: bool,
    /// True if no store is within the residency of its home.
    pub excluded: bool,
    /// Reason why the backup is not kept up to date.
    pub problem: Option<String>,
}

/// Result of an operator's confirmation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Confirmed {
    /// The partitions that had waited for it.
    pub partitions: Vec<GroupId>,
}
