//! Reads all cold files of the groups led by this node, reports lost or damaged ones, and rebuilds
//! them from bodies that are still on this node. If no replica has the bodies any more, the object
//! store had the only copy, and the loss can only be reported.

use nethical_audit_store::cold::state::ColdDefect;
use nethical_ledger::subject::ColdFile;
use nethical_protocol::api::FsckDamage;
use nethical_protocol::sometimes;

use crate::audit::Failure;
use crate::audit::reader::cold_body::{file_with, object_name};
use crate::audit::storage::AuditStorage;
use crate::audit::storage::cold_tier::{Tier, files_of};
use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;

/// Reads all cold files of the groups led by this node, and repairs them if possible. Runs only on
/// request, because it transfers the files completely.
pub async fn inspect(storage: &AuditStorage) {
    for replica in storage.replicas.partitions() {
        let (Ok(tier), Some(leader_state)) = (Tier::of(storage, &replica), replica.leader_state()) else { continue };
        for file in files_of(&replica) {
            let _alone = replica.cold.alone.lock().await;
            if leader_state.has_ended() {
                break;
            }
            // Without its leaves, a file cannot be judged. Their segment is reported instead.
            if replica.store.lacking_files().contains(&file.first) {
                continue;
            }
            // Bodies that expired since the last check are no error.
            let _ = tier.renew_where_due(&leader_state, &tier.rule(), &file).await;
            let Some((file, _)) = file_with(&replica, file.first) else { continue };
            let found = match tier.examine(&file).await.map_err(|why| why.to_string()) {
                Ok(()) => Ok(()),
                Err(why) => {
                    // The object's name is shown separately.
                    let named = format!("{}: ", tier.name(file.first, &file.object));
                    let why = why.strip_prefix(&named).unwrap_or(&why).to_owned();
                    tier.after_repair(&leader_state, &file).await.map_err(|tried| ColdDefect { why, tried })
                }
            };
            if found.is_ok() {
                // A file that is back needs no further pause.
                tier.record_leader_result(&leader_state, file.first, &Ok(()));
            }
            replica.cold.record_check(file.first, found);
        }
    }
}

/// Problems found by the last check of a replica's files, except files replaced since.
pub fn flaws(storage: &AuditStorage, replica: &PartitionReplica) -> Vec<FsckDamage> {
    let (log, cluster) = (replica.store.log(), &storage.options.cluster);
    let found = replica.cold.flaws();
    let machine = replica.machine.lock();
    let named = |(first, ColdDefect { why, tried }): (u64, ColdDefect)| {
        let (file, _) = machine.ledger.subjects().cold_at(first)?;
        let segment = object_name(cluster, log, first, &file.object);
        Some(FsckDamage { group: log.group.0, era: log.era, segment, first, last: file.next() - 1, why, tried })
    };
    found.into_iter().filter_map(named).collect()
}

impl Tier<'_> {
    /// Repairs a file. The error contains the reason and advice.
    async fn after_repair(&self, leader_state: &LeaderState, file: &ColdFile) -> Result<(), String> {
        match self.try_repair(leader_state, file).await.map_err(|why| format!("{why}; ask again"))? {
            true => Ok(()),
            false => Err("its bodies are nowhere else: put the object back from a copy of the store".to_owned()),
        }
    }

    /// Replaces a lost or damaged file by a new one from the bodies on this node. Returns false if
    /// they are no longer here.
    pub(super) async fn try_repair(&self, leader_state: &LeaderState, file: &ColdFile) -> Result<bool, Failure> {
        self.reach().await?;
        let is_it = |first, next, offloaded| (first, next, offloaded) == (file.first, file.next(), 0);
        if self.replica.store.warm_among(is_it).is_empty() {
            return Ok(false);
        }
        let control_rev = self.control_rev();
        let records = self.own_records(file.first, file.next()).await?;
        self.put(leader_state, file.first, records, control_rev, Some(file.object)).await?;
        sometimes!(true, "a cold file was rebuilt from bodies that were still here");
        Ok(true)
    }
}
