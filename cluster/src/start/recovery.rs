//! Detects lost and corrupt data, and performs the disk operations that repair or replace a replica.
//!
//! If the write-ahead log is corrupt, the intact records of each Raft group are copied to a *salvage
//! file*. A replica does not run while its salvage file exists.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use nethical_env::Env;
use nethical_protocol::ids::{GroupId, ReplicaId};
use nethical_protocol::sometimes;
use nethical_raft::codec::VoteV1;
use nethical_raft::log_store::is_blank;
use nethical_raft::repair::Salvage;
use nethical_raft::wal::{OnFatal, RecoveredGroup, Wal, WalError, WalOptions};

use crate::replicas::lifecycle::{DataCondition, EffectOutcome};
use crate::runtime::identity::Identity;
use crate::start::{ReplicaManager, sync_directories};

/// Interval between checks for new checksums.
const CHECKSUM_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the write-ahead log.
///
/// A corrupt write-ahead log is reset. Before that, each replica's intact records are saved to a
/// salvage file. If they cannot be salvaged, the replica is marked as lost, so that it rejoins
/// under a new id.
pub(super) async fn open_wal(env: &Env, identity: &mut Identity, on_fatal: OnFatal) -> Result<Wal, WalError> {
    let options = WalOptions::new(on_fatal, env.clock.clone());
    let (mut wal, recovered) = Wal::open(env.disk.clone(), env.scope.clone(), options.clone()).await?;
    if recovered.has_lost_data() {
        let mut salvaged = Salvage::from_corrupt_log(&*env.disk).await?;
        // Do not overwrite existing salvage files. A replica does not run while its salvage file
        // exists, so the write-ahead log has no newer records for that replica.
        let already_salvaged = Salvage::list_groups(&*env.disk).await?;
        for group in identity.live_groups().into_iter().filter(|group| !already_salvaged.contains(group)) {
            match &mut salvaged {
                Some(salvaged) => salvaged.remove(&group).unwrap_or_default().save(&*env.disk, group).await?,
                None => identity.mark_lost(group),
            }
        }
        let consequence = if salvaged.is_some() {
            "will be repaired"
        } else {
            "will rejoin under new ids and copy their data \
            from other nodes"
        };
        tracing::error!(
            corruption = ?recovered.corruption,
            "the write-ahead log is corrupt; this node's replicas {consequence}"
        );
        identity.save(&env.disk).await?;
        (wal, _) = Wal::open(env.disk.clone(), env.scope.clone(), WalOptions { reset: true, ..options }).await?;
    }
    Ok(wal)
}

impl ReplicaManager {
    /// Compares checksums, and stops the replicas that differ from a majority. They stay stopped after a
    /// restart. Runs until the node stops.
    pub(super) async fn stop_diverged_replicas(self: Arc<Self>) {
        let env = &self.handles.env;
        loop {
            env.clock.tick(CHECKSUM_POLL_INTERVAL).await;
            for group in self.handles.checksums.run_round().await {
                let id = group.id();
                let mut identity = self.identity.lock().await;
                // The replica may have been replaced during the comparison.
                if identity.replica(id) != Some(group.replica()) || identity.is_lost(id) {
                    continue;
                }
                tracing::error!(partition = %id, "the replica's state differs from the majority; stopping the replica");
                sometimes!(true, "a diverged replica was stopped");
                identity.mark_diverged(id);
                if let Err(error) = identity.save(&env.disk).await {
                    tracing::error!(partition = %id, %error, "cannot record the divergence; do not restart this node");
                }
                drop(identity);
                group.stop().await;
            }
        }
    }

    /// Returns a group's log, unless it is missing or contains only the initial vote.
    pub(super) fn non_blank_log(&self, group: GroupId) -> Option<RecoveredGroup> {
        self.handles.replicas.wal.groups().remove(&group).filter(|log| !is_blank(log))
    }

    /// Returns the id of the group's current incarnation on this node.
    pub(super) async fn replica_id(&self, group: GroupId) -> io::Result<ReplicaId> {
        let replica = self.identity.lock().await.replica(group);
        replica.ok_or_else(|| io::Error::other("the identity file does not list the replica"))
    }

    /// Makes everything durable that an earlier Raft core or a failed effect may have left unsynced.
    pub(super) async fn sync_disk(&self) -> io::Result<()> {
        self.handles.replicas.wal.flush().await?;
        sync_directories(&self.handles.env).await?;
        Ok(())
    }

    /// Determines the condition of a replica's data. Modifies nothing.
    pub(super) async fn inspect(&self, group: GroupId) -> io::Result<EffectOutcome> {
        // Until the node has the bootstrap record, it does not know which cluster it belongs to.
        self.handles.topology.wait_for_bootstrap_record().await;

        let (is_known, is_lost, has_diverged) = {
            let identity = self.identity.lock().await;
            (identity.replica(group).is_some(), identity.is_lost(group), identity.has_diverged(group))
        };
        let disk = &*self.handles.env.disk;
        let has_salvage = Salvage::list_groups(disk).await?.contains(&group);
        let condition = if !is_known {
            DataCondition::Unknown
        } else if is_lost {
            DataCondition::Lost
        } else if has_diverged {
            DataCondition::Diverged
        } else if has_salvage {
            match Salvage::load(disk, group).await {
                Ok(_) => DataCondition::Salvaged,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => DataCondition::Lost,
                Err(error) => return Err(error),
            }
        } else {
            self.inspect_log(group).await?
        };
        Ok(EffectOutcome::Inspected { condition, has_data: has_salvage || self.non_blank_log(group).is_some() })
    }

    /// Determines whether a replica's log and snapshot are intact and fit together.
    async fn inspect_log(&self, group: GroupId) -> io::Result<DataCondition> {
        let has_vote = self.handles.replicas.wal.groups().get(&group).is_some_and(|log| log.vote.is_some());
        let log = self.non_blank_log(group);
        let snapshots = self.handles.repair.snapshot_store(group);
        let snapshot_index = match snapshots.load().await {
            Ok(snapshot) => snapshot.and_then(|snapshot| snapshot.meta.last_log_id).map(|id| id.index),
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            Err(error) if log.is_some() => {
                tracing::error!(%error, "a snapshot is corrupt; repairing the replica from peers");
                return Ok(DataCondition::SnapshotCorrupt);
            }
            Err(_) => None,
        };

        let purged_index = log.as_ref().and_then(|log| log.purged.as_ref()).map(|(index, _)| *index);
        // `None` is less than any index, so this also detects a purged log without any snapshot.
        if snapshot_index < purged_index {
            tracing::error!(partition = %group, ?snapshot_index, ?purged_index, "the replica's snapshot is missing");
            return Ok(DataCondition::SnapshotMissing);
        }
        if !has_vote {
            return Ok(DataCondition::LogMissing);
        }

        let last_index = snapshots.last_index(log.as_ref()).await?;
        let intact =
            |last_index| DataCondition::Intact { last_index, is_empty: last_index == 0 && snapshot_index.is_none() };
        Ok(last_index.map_or(DataCondition::Lost, intact))
    }

    /// Copies a replica's intact log to its salvage file.
    pub(super) async fn salvage(&self, group: GroupId) -> io::Result<()> {
        let log = self.non_blank_log(group).unwrap_or_default();
        let salvage = Salvage::from_intact_log(&self.handles.replicas.wal, group, &log).await?;
        salvage.save(&*self.handles.env.disk, group).await
    }

    /// Makes one attempt to repair a replica. Returns the reason if the attempt failed.
    pub(super) async fn repair(&self, group: GroupId) -> io::Result<Option<String>> {
        let repair = &self.handles.repair;
        let replica = self.replica_id(group).await?;
        let is_loaded = repair.salvages.lock().contains_key(&group);
        if !is_loaded {
            let salvage = Salvage::load(&*self.handles.env.disk, group).await?;
            let salvage = salvage.ok_or_else(|| io::Error::other("the salvage file has disappeared"))?;
            repair.salvages.lock().insert(group, (replica, Arc::new(salvage)));
        }

        let repaired = match repair.try_repair(group).await {
            Ok(repaired) => repaired,
            Err(reason) => return Ok(Some(reason.to_string())),
        };
        // No voter has cast a vote yet. Without the initial vote, the log would count as missing.
        if repaired.vote.is_none() {
            self.save_initial_vote(group, replica).await?;
        }
        Ok(None)
    }

    pub(super) async fn remove_salvage(&self, group: GroupId) -> io::Result<()> {
        Salvage::remove(&*self.handles.env.disk, group).await
    }

    /// Durably ends the replica's incarnation. `is_replaced` is `false` if the group has moved away.
    pub(super) async fn mark_lost(&self, group: GroupId, is_replaced: bool) -> io::Result<()> {
        let mut identity = self.identity.lock().await;
        sometimes!(is_replaced, "a replica had lost acknowledged entries");
        // If the group moved away and is now moving back, its data was deleted on purpose.
        if is_replaced && (!identity.is_lost(group) || self.handles.topology.is_stable_on_node(group)) {
            tracing::error!(partition = %group, "the replica has lost data; it will rejoin under a new id and copy \
                its data from other nodes");
        }

        // The mark stays in memory if saving fails, so that the incarnation cannot run again.
        identity.mark_lost(group);
        identity.save(&self.handles.env.disk).await
    }

    /// Deletes a group's log, snapshot and salvage file, and begins the next incarnation's log.
    pub(super) async fn reset_log(&self, group: GroupId, incarnation_floor: u16) -> io::Result<()> {
        let replica = self.identity.lock().await.next_replica_id(group, incarnation_floor);
        self.handles.replicas.wal.remove_group(group);
        self.save_initial_vote(group, replica).await?;
        self.handles.repair.snapshot_store(group).remove_all_files().await
    }

    async fn save_initial_vote(&self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        let vote = VoteV1 { term: 0, voted_for: replica.0, committed: false };
        self.handles.replicas.wal.save_vote(group, vote.to_bytes()).await
    }

    /// Durably begins the next incarnation, whose number is higher than `incarnation_floor`.
    pub(super) async fn save_incarnation(&self, group: GroupId, incarnation_floor: u16) -> io::Result<()> {
        let mut identity = self.identity.lock().await;
        identity.cluster_id = self.handles.membership.cluster_id.get().copied();
        identity
            .update(&self.handles.env.disk, |identity| identity.begin_incarnation(group, incarnation_floor))
            .await
            .map(drop)
    }
}
