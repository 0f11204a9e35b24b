//! Handles corruption that is found at startup. The records of each Raft group that are still
//! intact are copied from the write-ahead log to a *salvage file*. Each affected replica is then
//! repaired before it runs.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nethical_env::Env;
use nethical_protocol::ids::{GroupId, ReplicaId};
use nethical_protocol::{probe, sometimes};
use nethical_raft::repair::Salvage;
use nethical_raft::wal::{OnFatal, RecoveredGroup, Wal, WalError, WalOptions};

use crate::runtime::identity::Identity;
use crate::start::{Starter, no_barrier};

/// Interval between repair attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a repair is abandoned, provided that the Raft group has a quorum without the
/// corrupt replica.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// Status message for a replica whose log is missing.
const LOG_MISSING: &str = "has no log on this node and is waiting for a quorum of other replicas. If a quorum cannot \
    be restored, see docs/operations/disaster-recovery.md";

/// Opens the write-ahead log. Returns it together with all Raft groups for which this node has a
/// log or a salvage file.
///
/// A corrupt write-ahead log is reset. Before that, each replica's intact records are saved to a
/// salvage file. If they cannot be salvaged, the replica is marked as lost, so that it rejoins
/// under a new id.
pub(super) async fn open_log(
    env: &Env,
    identity: &mut Identity,
    on_fatal: OnFatal,
) -> Result<(Wal, BTreeMap<GroupId, RecoveredGroup>), WalError> {
    let options = WalOptions::new(on_fatal, env.clock.clone());
    let (mut wal, mut recovered) = Wal::open(env.disk.clone(), env.scope.clone(), options.clone()).await?;
    if recovered.has_lost() {
        let mut salvaged = Salvage::from_damaged_log(&*env.disk).await?;
        // Do not overwrite existing salvage files. A replica does not run while its salvage file
        // exists, so the write-ahead log has no newer records for that replica.
        let earlier = Salvage::groups(&*env.disk).await?;
        for group in identity.live_groups().into_iter().filter(|group| !earlier.contains(group)) {
            match &mut salvaged {
                Some(salvaged) => salvaged.remove(&group).unwrap_or_default().save(&*env.disk, group).await?,
                None => identity.lose(group),
            }
        }
        let next = if salvaged.is_some() {
            "will be repaired"
        } else {
            "will rejoin under new ids and copy their data \
            from other nodes"
        };
        tracing::error!(rot = ?recovered.rot, "the write-ahead log is corrupt; this node's replicas {next}");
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
    /// Repairs a replica whose log or snapshot is corrupt, or marks it as lost. Waits until either
    /// the repair succeeds or the group has a quorum without this replica.
    pub(super) async fn repair(&self, group: GroupId) -> io::Result<()> {
        let handles = &self.handles;
        let identity = self.identity.lock().await;
        let Some(replica) = identity.replica(group).filter(|_| !identity.is_lost(group)) else { return Ok(()) };
        drop(identity);
        let repaired = match self.salvage(group).await {
            Ok(None) if self.without_log.lock().contains(&group) && !probe::planted("missing-log-ignored") => {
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

    /// Waits until the group has a quorum without the local replica, whose log is missing. Nothing
    /// is deleted before then, because the log may just be on a volume that is not mounted.
    async fn await_quorum_of_others(&self, group: GroupId) {
        sometimes!(true, "a replica's log was missing");
        tracing::error!(partition = %group, "the replica's log is missing");
        while !self.handles.topology.was_dropped(group)
            && !self.survey_peers(group, |_, _| true, None).await.is_confirmed
        {
            self.handles.replicas.starting.lock().insert(group, LOG_MISSING.to_owned());
            self.handles.env.clock.sleep(RETRY_INTERVAL).await;
        }
        tracing::warn!(partition = %group, "the replica will rejoin under a new id and copy its data from other nodes");
    }

    /// Returns the salvaged records of a replica that needs repair, or `None` if it needs no
    /// repair. A replica needs repair if it already has a salvage file, if its snapshot is corrupt,
    /// or if entries are missing between its snapshot and its log. In the last two cases, this
    /// function creates the salvage file.
    async fn salvage(&self, group: GroupId) -> io::Result<Option<Salvage>> {
        let disk = &*self.handles.env.disk;
        if let Some(salvage) = Salvage::load(disk, group).await? {
            return Ok(Some(salvage));
        }
        let Some(recovered) = self.recovered.lock().get(&group).cloned() else { return Ok(None) };
        match self.snapshot_store(group, no_barrier()).load().await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::error!(%error, "a snapshot is corrupt; repairing the replica from peers")
            }
            Err(error) => return Err(error),
            Ok(snapshot) => {
                let covered = snapshot.and_then(|snapshot| snapshot.meta.last_log_id).map(|id| id.index);
                let purged = recovered.purged.as_ref().map(|(index, _)| *index);
                if covered >= purged {
                    return Ok(None);
                }
                // A repair needs another replica, so fail if there is none. Do not create a salvage
                // file in that case. The operator may put the snapshot back, and the node ignores
                // the snapshot while a salvage file exists.
                let topology = &self.handles.topology;
                if topology.other_replica_nodes(group).is_empty() && !topology.was_dropped(group) {
                    let next = format!("put snap/{group}.snap back or restore from a backup");
                    return Err(io::Error::other(format!("the only replica's snapshot is missing: {next}")));
                }
                tracing::error!(partition = %group, ?covered, ?purged, "snapshot is missing; repairing from peers");
            }
        }
        let salvage = Salvage::from_intact_log(&self.handles.replicas.wal, group, &recovered).await?;
        salvage.save(disk, group).await.map(|()| Some(salvage))
    }

    /// Retries the repair until it succeeds or is abandoned. Returns the state of the repaired log,
    /// or `None` if the replica must be replaced.
    async fn attempt_repairs(&self, group: GroupId, replica: ReplicaId, salvage: Salvage) -> Option<RecoveredGroup> {
        let handles = &self.handles;
        let begun = self.handles.env.clock.now();
        handles.repair.damaged.lock().insert(group, (replica, Arc::new(salvage)));
        while !handles.topology.was_dropped(group) {
            let why = match handles.repair.attempt(group).await {
                Ok(recovered) => return Some(recovered),
                Err(why) => why,
            };
            let state = format!(
                "is corrupt and awaiting repair: {why}. If this persists, back up all nodes and restore the \
                     cluster"
            );
            handles.replicas.starting.lock().insert(group, state);
            let is_late = handles.env.clock.now().saturating_sub(begun) >= REPAIR_TIMEOUT;
            if is_late && self.survey_peers(group, |_, _| true, None).await.is_confirmed {
                tracing::warn!(partition = %group, %why, "repair failed; the replica will rejoin under a new id and \
                    copy its data from other nodes");
                break;
            }
            handles.env.clock.sleep(RETRY_INTERVAL).await;
        }
        None
    }
}
