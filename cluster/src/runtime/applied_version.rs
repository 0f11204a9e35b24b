//! Tracks the cluster version that a replica's state machine has reached.

use nethical_env::Fault;
use nethical_protocol::version::{ClusterVersion, VersionRange};

/// The highest cluster version among the entries that a state machine has applied.
#[derive(Debug, Clone, Copy)]
pub struct AppliedVersion {
    supported: VersionRange,
    version: ClusterVersion,
    since_index: u64,
}

impl AppliedVersion {
    /// Returns the version of an empty state machine in a binary that supports `supported`.
    pub fn new(supported: VersionRange) -> Self {
        Self { supported, version: supported.oldest, since_index: 0 }
    }

    /// Returns the version.
    pub fn get(&self) -> ClusterVersion {
        self.version
    }

    /// Returns the versions that this binary supports.
    pub fn supported(&self) -> VersionRange {
        self.supported
    }

    /// Returns `true` if a restart from the snapshot at `snapshot_index` would need the rules of an
    /// older version.
    pub fn is_newer_than_snapshot(&self, snapshot_index: u64) -> bool {
        snapshot_index < self.since_index
    }

    /// Records the version of the entry at `index`, before the entry is applied. For a snapshot,
    /// `index` is 0.
    ///
    /// # Errors
    /// Fails if this binary does not support the version. The replica must then stop instead of
    /// skipping the entry, because other replicas may be able to apply it.
    pub fn advance(&mut self, version: ClusterVersion, index: u64) -> Result<(), Fault> {
        self.supported.check(version).map_err(Fault)?;
        if version > self.version {
            self.version = version;
            self.since_index = index;
        }
        Ok(())
    }
}
