//! Entries of the control group's log: changes that administrators request, and checkpoints.

use bytes::Bytes;
use rkyv::rancor::Error;

use nethical_protocol::error::Problem;
use nethical_protocol::ids::ControlRevision;

use super::ControlCommandV1;

/// One entry of the control group's log. Frozen per version.
#[allow(clippy::large_enum_variant, reason = "administrators ask seldom")]
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ControlEntryV1 {
    /// A change of the cluster's rules.
    Change(ChangeV1),
    /// Checkpoints of partitions' logs for the cluster log, as notes with only their own log's
    /// signature.
    Checkpoints(Vec<String>),
    /// Drops superseded events from the history.
    Compact {
        /// A revision that every partition has applied.
        through: ControlRevision,
        /// Number of revisions before it whose removals and summaries stay.
        retained: u64,
    },
}

impl ControlEntryV1 {
    /// Encodes the entry.
    pub fn to_bytes(&self) -> Bytes {
        Bytes::from(rkyv::to_bytes::<Error>(self).expect("encoding into memory cannot fail").into_vec())
    }
}

/// A change requested by an administrator, completed by the leader with time and new keys.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ChangeV1 {
    /// Wall clock of the leader in nanoseconds since 1970.
    pub now_ns: u64,
    /// Id of the credential that asks. Empty for the cluster itself.
    pub by: String,
    /// The requested change.
    pub change: ControlCommandV1,
}

/// Result of a change. Equal on every replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeResult {
    /// The change was made with this revision.
    Revision(ControlRevision),
    /// Nothing had to change. This is the current revision.
    Unchanged(ControlRevision),
    /// The change is invalid.
    Refused(Problem),
}
