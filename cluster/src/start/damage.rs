//! Deals with damage that a start finds: salvages the log, and repairs each replica before it runs.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nethical_env::Env;
use nethical_protocol::ids::{GroupId, ReplicaId};
use nethical_protocol::sometimes;
use nethical_raft::repair::Salvage;
use nethical_raft::wal::{OnFatal, RecoveredGroup, Wal, WalError, WalOptions};

use crate::runtime::identity::Identity;
use crate::start::{Starter, no_barrier};

/// Interval between two attempts at a repair.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a replica gives up its repair, if its group has a quorum without it.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// State of a replica whose log is missing.
const LOG_MISSING: &str = "has no log, and waits for a quorum of other replicas. If there is none, see \
                           docs/operations/disaster-recovery.md";

/// Opens the write-ahead log. A damaged one starts over: each replica then has a salvage, or is
/// lost. Returns all groups of which the node has a log or a salvage.
pub(super) async fn open_log(
    env: &Env,
    identity: &mut Identity,
    on_fatal: OnFatal,
) -> Result<(Wal, BTreeMap<GroupId, RecoveredGroup>), WalError> {
    let options = WalOptions::new(on_fatal, env.clock.clone());
    let (mut wal, mut recovered) = Wal::open(env.disk.clone(), env.scope.clone(), options.clone()).await?;
    if recovered.has_lost() {
        let mut salvaged = Salvage::from_damaged_log(&*env.disk).await?;
        // A replica that has a salvage has not run since, so this log has nothing newer.
        let earlier = Salvage::groups(&*env.disk).await?;
        for group in identity.live_groups().into_iter().filter(|group| !earlier.contains(group)) {
            match &mut salvaged {
                Some(salvaged) => salvaged.remove(&group).unwrap_or_default().save(&*env.disk, group).await?,
                None => identity.lose(group),
            }
        }
        let next = if salvaged.is_some() { "are repaired" } else { "return under new ids" };
        tracing::error!(rot = ?recovered.rot, "the log is damaged: its replicas {next}");
        identity.save(&env.disk).await?;
        (wal, recovered) =
            Wal::open(env.disk.clone(), env.scope.clone(), WalOptions { reset: true, ..options }).await?;
    }
    for group in Salvage::groups(&*env.disk).await? {
        recovered.groups.insert(group, RecoveredGroup::default());
    }
    Ok((wal, recovered.groups))
}

impl Starter {
    /// Repairs a replica whose log or snapshot is damaged, or records that it is lost. Waits for as
    /// long as neither a repair is possible nor the group has a quorum without this replica.
    pub(super) async fn repair(&self, group: GroupId) -> io::Result<()> {
        let handles = &self.handles;
        let identity = self.identity.lock().await;
        let Some(replica) = identity.replica(group).filter(|_| !identity.is_lost(group)) else { return Ok(()) };
        drop(identity);
        let repaired = match self.salvage(group).await {
            Ok(None) if self.without_log.lock().contains(&group) => {
                self.await_quorum_of_others(group).await;
                None
            }
            Ok(None) => return Ok(()),
            Ok(Some(salvage)) => self.attempt_repairs(group, replica, salvage).await,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
            Err(error) => return Err(error),
        };
        handles.repair.damaged.lock().remove(&group);
        if let Some(recovered) = repaired {
            sometimes!(true, "a damaged replica was repaired");
            self.recovered.lock().insert(group, recovered);
            self.without_log.lock().remove(&group);
            return Salvage::remove(&*handles.env.disk, group).await;
        }
        let mut identity = self.identity.lock().await;
        identity.lose(group);
        self.without_log.lock().remove(&group);
        identity.save(&handles.env.disk).await
    }

    /// Waits until a group can do without a replica whose log is missing. Nothing is deleted before
    /// that, because the log may only be on a volume that is not mounted.
    async fn await_quorum_of_others(&self, group: GroupId) {
        sometimes!(true, "a replica's log was missing");
        tracing::error!(partition = %group, "the replica's log is missing");
        while !self.handles.topology.was_dropped(group)
            && !self.survey_peers(group, |_, _| true, None).await.is_confirmed
        {
            self.handles.replicas.starting.lock().insert(group, LOG_MISSING.to_owned());
            self.handles.env.clock.sleep(RETRY_INTERVAL).await;
        }
        tracing::warn!(partition = %group, "the replica returns under a new id");
    }

    /// The salvage of a replica. A snapshot that is damaged, or missing behind a purged log, makes
    /// one too.
    async fn salvage(&self, group: GroupId) -> io::Result<Option<Salvage>> {
        let disk = &*self.handles.env.disk;
        if let Some(salvage) = Salvage::load(disk, group).await? {
            return Ok(Some(salvage));
        }
        let Some(recovered) = self.recovered.lock().get(&group).cloned() else { return Ok(None) };
        match self.snapshot_store(group, no_barrier()).load().await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::error!(%error, "a replica is repaired")
            }
            Err(error) => return Err(error),
            Ok(snapshot) => {
                let covered = snapshot.and_then(|snapshot| snapshot.meta.last_log_id).map(|id| id.index);
                let purged = recovered.purged.as_ref().map(|(index, _)| *index);
                if covered >= purged {
                    return Ok(None);
                }
                // A salvage could never be repaired, and would hide a file that is put back.
                let topology = &self.handles.topology;
                if topology.other_replica_nodes(group).is_empty() && !topology.was_dropped(group) {
                    let next = format!("put snap/{group}.snap back, or restore from a backup");
                    return Err(io::Error::other(format!("its snapshot is missing, and has no other copy: {next}")));
                }
                tracing::error!(partition = %group, ?covered, ?purged, "a snapshot is missing; the replica is repaired");
            }
        }
        let salvage = Salvage::from_intact_log(&self.handles.replicas.wal, group, &recovered).await?;
        salvage.save(disk, group).await.map(|()| Some(salvage))
    }

    /// Returns the state of the repaired log, or `None` if the replica is to be replaced.
    async fn attempt_repairs(&self, group: GroupId, replica: ReplicaId, salvage: Salvage) -> Option<RecoveredGroup> {
        let handles = &self.handles;
        let begun = self.handles.env.clock.now();
        handles.repair.damaged.lock().insert(group, (replica, Arc::new(salvage)));
        while !handles.topology.was_dropped(group) {
            let why = match handles.repair.attempt(group).await {
                Ok(recovered) => return Some(recovered),
                Err(why) => why,
            };
            let state =
                format!("is damaged, and waits for its repair: {why}. If this lasts, save all nodes and restore");
            handles.replicas.starting.lock().insert(group, state);
            let is_late = handles.env.clock.now().saturating_sub(begun) >= REPAIR_TIMEOUT;
            if is_late && self.survey_peers(group, |_, _| true, None).await.is_confirmed {
                tracing::warn!(partition = %group, %why, "the replica is not repaired, and returns under a new id");
                break;
            }
            handles.env.clock.sleep(RETRY_INTERVAL).await;
        }
        None
    }
}
