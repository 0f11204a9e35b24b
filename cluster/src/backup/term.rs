//! What a leader needs for its work on the backup during one term.

use std::time::Duration;

use nethical_env::timeout;
use nethical_raft::group::Group;

use crate::backup::Backups;
use crate::backup::repository::{BackupError, BackupResult, Repository};
use crate::backup::source::Source;

/// Time limit for a quorum to confirm the leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// One term of a leader.
pub(super) struct Term<'a> {
    pub backups: &'a Backups,
    pub repository: &'a Repository,
    pub group: &'a Group,
    pub source: &'a Source,
    pub number: u64,
}

impl Term<'_> {
    /// Fails unless a quorum confirms this term. All that was committed before is applied then.
    pub async fn confirm(&self) -> BackupResult<()> {
        let confirmed = timeout(&*self.backups.env.clock, CONFIRM_TIMEOUT, self.group.confirm()).await;
        match confirmed.is_some_and(|confirmed| confirmed.is_ok()) && self.group.progress().term == self.number {
            true => Ok(()),
            false => Err(BackupError::Other("no quorum confirms this leader".to_owned())),
        }
    }
}
