//! Compares the object store with the log: removes objects that the log does not name, and reports
//! missing or unreadable files. Never trusts the store and never changes the log.

use std::collections::BTreeMap;

use nethical_audit::body::{keys_needed, offloaded_of};
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::cold::file::Body;
use nethical_env::ObjectError;
use nethical_ledger::command::HeaderV1;
use nethical_ledger::subject::ColdFile;
use nethical_protocol::sometimes;

use crate::audit::Failure;
use crate::audit::reader::cold_body::directory;
use crate::audit::storage::AuditStorage;
use crate::audit::storage::cold_tier::{ColdAttempt, TIMEOUT, Tier, files_of};
use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;

impl Tier<'_> {
    /// Removes objects of this log that the log does not name: failed uploads and replaced files.
    /// Lists the objects first, then proposes an entry. After this entry is applied, no listed
    /// object can still be recorded: a record of this term would come before the entry, and one of
    /// an earlier term before this whole term. Reports files that are missing from the list.
    pub(super) async fn collect_garbage(&self, leader_state: &LeaderState) {
        let dir = directory(&self.storage.options.cluster, self.replica.store.log());
        let Ok(listed) = self.objects.list(&dir).await else { return };
        if self.replica.propose(leader_state, HeaderV1::Tick, Vec::new(), TIMEOUT).await.is_err() {
            return;
        }
        let files = files_of(self.replica).into_iter();
        let mut named: BTreeMap<_, _> = files.map(|file| (self.name(file.first, &file.object), file)).collect();
        if listed.iter().any(|found| !named.contains_key(&found.name)) && !self.is_backed_up().await {
            return;
        }
        for found in listed {
            match named.remove(&found.name) {
                Some(file) if file.bytes != found.bytes => self.report_lost(&file, "has another length"),
                Some(_) => {}
                None => {
                    tracing::info!(object = found.name, "an object that no log names is removed");
                    sometimes!(true, "an object that no log names was removed");
                    let _ = self.objects.remove(&found.name).await;
                }
            }
        }
        // A file recorded after the listing is among these, but exists.
        for (name, file) in named {
            if self.objects.get(&name, 0..1).await == Err(ObjectError::Missing) {
                self.report_lost(&file, "is missing");
            }
        }
    }

    fn report_lost(&self, file: &ColdFile, what: &str) {
        let (first, last) = (file.first, file.next() - 1);
        let why = format!("the object with the bodies of entries {first} to {last} {what}");
        self.note(ColdAttempt { first, is_led: true }, &Err(why.into()));
    }
}

/// Reads all cold files of a replica's log and reports every inconsistency: unreadable files,
/// bodies that nobody may read any more, and missing bodies.
pub async fn examine(storage: &AuditStorage, replica: &PartitionReplica) -> Vec<String> {
    let Ok(tier) = Tier::of(storage, replica) else { return Vec::new() };
    let mut found = Vec::new();
    for file in files_of(replica) {
        if let Err(why) = tier.examine(&file).await {
            found.push(format!("entries {} to {}: {why}", file.first, file.next() - 1));
        }
    }
    found
}

impl Tier<'_> {
    pub(super) async fn examine(&self, file: &ColdFile) -> Result<(), Failure> {
        let (_, records) = self.fetch(file.first).await?;
        let rule = self.rule();
        let own = self.replica.store.read(file.first, u64::from(file.leaves)).await?;
        for (record, (leaf, stored)) in records.iter().zip(&own) {
            let of = keys_needed(stored);
            let (Some(of), Ok(leaf)) = (of, LeafV1::decode(leaf)) else { continue };
            let (index, may_read) = (leaf.leaf_index, self.may_read(&rule, &leaf, of));
            match &record.body {
                Body::Clear { .. } if !may_read => return Err(format!("the body of leaf {index} is to be gone").into()),
                Body::Stored(_) if may_read && offloaded_of(stored).is_some() => {
                    return Err(format!("the body of leaf {index} is nowhere").into());
                }
                _ => {}
            }
        }
        Ok(())
    }
}
