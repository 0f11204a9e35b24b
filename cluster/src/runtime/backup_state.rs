//! What this node knows of the backup, for the features that depend on it: which replicas are
//! cleared to decide and sign, and how far the backups of the groups that it leads have come.
//!
//! A disk that is put back from a copy looks healthy. If all replicas of a group start at once,
//! only the backup or a witness can tell that their log has lost its end (ARCHITECTURE 24).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use nethical_env::Clock;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId};

use crate::runtime::bootstrap::BootstrapRecordV1;

/// Wait that callers are told while a replica is not cleared.
const RETRY_MS: u64 = 1_000;
/// Maximum wait of a leader for its backup.
pub const WAIT_MAX: Duration = Duration::from_secs(6);
/// Interval between two looks meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// State of the backup on this node.
pub struct BackupState {
    is_configured: bool,
    clearances: RwLock<BTreeMap<GroupId, BackupCheck>>,
    progress: Mutex<BTreeMap<GroupId, Progress>>,
    hurried: Mutex<BTreeSet<GroupId>>,
    /// Control revision that the backups of all partitions have, as far as the control leader knows.
    pub revision_of_all: Mutex<ControlRevision>,
    /// Bootstrap record of a restored cluster, once it has been read from the backup.
    pub restored_record: OnceLock<BootstrapRecordV1>,
    /// Set once a witness has shown that the disks are from the past. No replica is cleared then.
    pub witness_refusal: OnceLock<String>,
}

/// Whether a replica may decide and sign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupCheck {
    /// The comparison with the backup has failed for this reason, and is tried again.
    Pending(String),
    /// The backup knows no more than the group. Its leader waits for the results of the other groups.
    Compared,
    /// The backup knows no more than the group, or a replica has been running since that was so.
    Cleared,
    /// The backup knows more. Only a restart ends this.
    Refused(String),
}

/// Progress of one group's backup, on its leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// Raft index up to which the backup has the log.
    pub index: u64,
    /// Number of leaves at that index.
    pub leaves: u64,
    /// Control revision at that index.
    pub control_revision: ControlRevision,
    /// Time up to which the backup has everything, in nanoseconds since 1970. 0 without a backup.
    pub at_ns: u64,
    /// Numbers of the key-encryption keys that the backup has. `None` if that is not known.
    pub rings: Option<Vec<u64>>,
    /// Reason why the last attempt has failed.
    pub problem: Option<String>,
    /// True if no store is within the residency of the group's home.
    pub is_excluded: bool,
    /// True if the next head must have a new base.
    pub wants_base: bool,
}

impl BackupState {
    /// Creates the state of a node that has just started.
    pub fn new(is_configured: bool) -> Self {
        let (clearances, progress, hurried, revision_of_all, restored_record, witness_refusal) = Default::default();
        Self { is_configured, clearances, progress, hurried, revision_of_all, restored_record, witness_refusal }
    }

    /// True if this node has a backup in its settings.
    pub fn is_configured(&self) -> bool {
        self.is_configured
    }

    /// Fails with `not-ready` unless this node's replica of a group may decide and sign.
    pub fn require_backup_checked(&self, group: GroupId) -> Result<(), Problem> {
        if let Some(why) = self.witness_refusal.get() {
            return Err(Problem::new(Code::NotReady, why.clone()).retry_after_ms(RETRY_MS));
        }
        if !self.is_configured {
            return Ok(());
        }
        let clearances = self.clearances.read();
        // A disk that is from the past for one group is so for all, even if their backups know no more.
        let refusal = clearances.values().find(|clearance| matches!(clearance, BackupCheck::Refused(_)));
        let why = match refusal.or(clearances.get(&group)) {
            Some(BackupCheck::Cleared) => return Ok(()),
            Some(BackupCheck::Pending(why) | BackupCheck::Refused(why)) => why.clone(),
            None | Some(BackupCheck::Compared) => "it is being compared with the backup".to_owned(),
        };
        Err(Problem::new(Code::NotReady, why).retry_after_ms(RETRY_MS))
    }

    /// The first reason for which one of some replicas waits or is refused.
    pub fn obstacle(&self, counts: impl Fn(GroupId) -> bool) -> Option<String> {
        let of_backup =
            self.clearances().iter().filter(|(group, _)| counts(**group)).find_map(|(_, clearance)| match clearance {
                BackupCheck::Pending(why) | BackupCheck::Refused(why) => Some(why.clone()),
                BackupCheck::Compared | BackupCheck::Cleared => None,
            });
        self.witness_refusal.get().cloned().or(of_backup)
    }

    /// Changes a replica's clearance. A refusal stays, and nothing but a refusal ends a clearance.
    /// Returns true if it has changed.
    pub fn set_backup_check(&self, group: GroupId, next: BackupCheck) -> bool {
        let mut clearances = self.clearances.write();
        match (clearances.get(&group), &next) {
            (Some(BackupCheck::Refused(_)), _)
            | (Some(BackupCheck::Cleared), BackupCheck::Pending(_) | BackupCheck::Compared) => false,
            _ => clearances.insert(group, next.clone()) != Some(next),
        }
    }

    /// Forgets the clearance of a replica that has left this node.
    pub fn remove_backup_check(&self, group: GroupId) {
        self.clearances.write().remove(&group);
    }

    /// The clearances of all replicas that have one.
    pub fn clearances(&self) -> BTreeMap<GroupId, BackupCheck> {
        self.clearances.read().clone()
    }

    /// Progress of a group that this node leads.
    pub fn progress(&self, group: GroupId) -> Option<Progress> {
        self.progress.lock().get(&group).cloned()
    }

    /// Changes the progress of a group that this node leads.
    pub fn update(&self, group: GroupId, change: impl FnOnce(&mut Progress)) {
        change(self.progress.lock().entry(group).or_default());
    }

    /// Forgets the progress of a group that this node no longer leads.
    pub fn forget(&self, group: GroupId) {
        self.progress.lock().remove(&group);
    }

    /// The first reason why the backup of a group that this node leads is failing.
    pub fn problem(&self) -> Option<String> {
        self.progress.lock().values().find_map(|progress| progress.problem.clone())
    }

    /// True if no backup has any of these key-encryption keys of a group that this node leads.
    pub fn has_deleted_keks(&self, group: GroupId, past: &[u64]) -> bool {
        let lacks_all = |rings: Vec<u64>| !rings.iter().any(|ring| past.contains(ring));
        !self.is_configured || self.progress(group).is_some_and(|of| of.is_excluded || of.rings.is_some_and(lacks_all))
    }

    /// Asks for a backup of a group without the usual pause, as after an administrator's order.
    pub fn request_immediate_backup(&self, group: GroupId) {
        if self.is_configured {
            self.hurried.lock().insert(group);
        }
    }

    /// Asks for a new base of a group that this node leads. Only a base stores closed segments.
    pub fn request_base(&self, group: GroupId) {
        if let Some(progress) = self.progress.lock().get_mut(&group) {
            progress.wants_base = true;
        }
        self.request_immediate_backup(group);
    }

    /// Waits until the backup has a log up to this Raft index, on the group's leader. Returns false
    /// after [`WAIT_MAX`], and true at once if the group has no backup to wait for.
    pub async fn catch_up(&self, group: GroupId, index: u64, clock: &dyn Clock) -> bool {
        let is_done =
            || !self.is_configured || self.progress(group).is_some_and(|of| of.is_excluded || of.index >= index);
        let until = clock.now() + WAIT_MAX;
        if !is_done() {
            self.request_immediate_backup(group);
        }
        while !is_done() && clock.now() < until {
            clock.sleep(POLL_INTERVAL).await;
        }
        is_done()
    }

    /// True if [`BackupState::request_immediate_backup`] was called for a group since the last call of this function.
    pub fn take_immediate_backup_request(&self, group: GroupId) -> bool {
        self.hurried.lock().remove(&group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(2);

    #[test]
    fn an_outage_of_the_store_does_not_end_a_clearance_and_nothing_ends_a_refusal() {
        assert!(BackupState::new(false).require_backup_checked(GROUP).is_ok());
        let state = BackupState::new(true);
        let after = |next| {
            state.set_backup_check(GROUP, next);
            state.require_backup_checked(GROUP).map_err(|problem| problem.detail)
        };
        assert_eq!(after(BackupCheck::Pending("away".into())), Err("away".into()));
        assert_eq!(after(BackupCheck::Cleared), Ok(()));
        assert_eq!(after(BackupCheck::Pending("away".into())), Ok(()));
        assert_eq!(after(BackupCheck::Refused("old".into())), Err("old".into()));
        assert_eq!(after(BackupCheck::Cleared), Err("old".into()));
        state.set_backup_check(GroupId(3), BackupCheck::Cleared);
        assert!(state.require_backup_checked(GroupId(3)).is_err(), "it is on the same disk");
    }

    #[test]
    fn a_key_is_forgotten_only_once_the_store_is_known_to_lack_it() {
        let state = BackupState::new(true);
        assert!(!state.has_deleted_keks(GROUP, &[7]));
        for (rings, is_forgotten) in [(None, false), (Some(vec![7, 8]), false), (Some(vec![8]), true)] {
            state.update(GROUP, |progress| progress.rings = rings);
            assert_eq!(state.has_deleted_keks(GROUP, &[7]), is_forgotten);
        }
    }
}
