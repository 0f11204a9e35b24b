//! The context in which a leader writes its Raft group's backup during one term.

use std::time::Duration;

use nethical_env::timeout;
use nethical_raft::group::Group;

use crate::backup::Backups;
use crate::backup::repository::{BackupError, BackupResult, Repository};
use crate::backup::source::Source;

/// Timeout for a quorum to confirm that this node is still the leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The handles that a leader uses for its backup work during one Raft term.
pub(super) struct Term<'a> {
    pub backups: &'a Backups,
    pub repository: &'a Repository,
    pub group: &'a Group,
    pub source: &'a Source,
    pub number: u64,
}

impl Term<'_> {
    /// Confirms with a quorum that this node is still the leader in this term. On success, all
    /// previously committed entries have been applied.
    pub async fn confirm(&self) -> BackupResult<()> {
        let confirmed = timeout(&*self.backups.env.clock, CONFIRM_TIMEOUT, self.group.confirm()).await;
        match confirmed.is_some_and(|confirmed| confirmed.is_ok()) && self.group.progress().term == self.number {
            true => Ok(()),
            false => Err(BackupError::Other(
                "this node could not confirm with a quorum that it is still the \
                leader"
                    .to_owned(),
            )),
        }
    }
}
