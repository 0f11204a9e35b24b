//! Administration API for the backup status, and for the safety confirmations that an operator
//! gives after a restart.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::GroupId;

operations! {
    "administration";

    /// Show how much of each partition has been backed up.
    ///
    /// With `wait`, a response with `ok: true` confirms that the backup contains all decisions and
    /// administrative operations that were acknowledged before the call.
    GetBackup: GET "/v1/backup" query: BackupQuery, -> BackupStatus, Read in cluster, served in Recovery;

    /// Allow restarted partitions to resume decisions when the backup is unreachable.
    ///
    /// After a restart, partitions make no decisions until they have compared their data with the
    /// backup. The comparison detects a data directory that was replaced with an older copy. With
    /// this request, you confirm that no data directory was replaced, and the comparison is
    /// skipped. The request is refused if an older copy has already been detected. A restarted
    /// cluster accepts only the admin token, and only for recovery, until it resumes decisions.
    ConfirmDisks: POST "/v1/cluster/confirm/disks" -> Confirmed, Operate in cluster, served in Recovery;

    /// Allow partitions to resume decisions after a large forward clock jump.
    ///
    /// The caller confirms that the nodes' clocks are correct, although they are far ahead of the
    /// latest timestamp in the Raft log (log time). Log time then advances to match the clocks, and
    /// cannot be moved back afterwards.
    ConfirmClock: POST "/v1/cluster/confirm/clock" -> Confirmed, Operate in cluster, served in Recovery;
}

/// Query parameters for the backup status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BackupQuery {
    /// If true, back up all committed data before responding. The request waits for up to six
    /// seconds.
    pub wait: bool,
}

/// Status of the backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupStatus {
    /// True if every partition is being backed up continuously. With `wait`, the backup of every
    /// partition must also be current.
    pub ok: bool,
    /// URL of the main backup store. Null if no backup is configured on the responding node.
    pub url: Option<String>,
    /// The cluster's era, a number that starts at 1 and increases with each restore from backup.
    pub era: u32,
    /// Time of the last successful `nethical backup verify`, in nanoseconds since 1970.
    pub verified_ns: Option<u64>,
    /// The backup status of each partition, and of the control group, which stores the cluster's
    /// configuration.
    pub partitions: Vec<PartitionBackup>,
    /// The partitions that were lost with their nodes. The other fields do not cover them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_partitions: Vec<u32>,
}

/// The backup status of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionBackup {
    /// The partition's id.
    pub partition: u32,
    /// The node that leads the partition and writes its backup.
    pub leader: Option<u64>,
    /// Number of the partition's audit entries in the backup.
    pub entries: u64,
    /// The revision (sequence number) of the cluster's configuration that the backup contains.
    pub revision: u64,
    /// Time up to which the backup is complete, in nanoseconds since 1970. Null if there is no
    /// backup.
    pub until_ns: Option<u64>,
    /// True if the backup contains everything that the leader had applied at the time of the
    /// request.
    pub current: bool,
    /// True if the partition is not backed up because of data residency: every backup store is
    /// outside the partition's allowed regions.
    pub excluded: bool,
    /// The reason why the backup is not being kept up to date.
    pub problem: Option<String>,
}

/// Result of an operator's confirmation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Confirmed {
    /// The partitions that were waiting for the confirmation.
    pub partitions: Vec<GroupId>,
    /// The nodes that did not respond. They may still be waiting for the confirmation.
    pub missing_nodes: Vec<u64>,
}
