//! Maintains the full-text indexes of the audit trail. It indexes closed segments for tenants that
//! have enabled text search, and removes the words of erased and expired record bodies.
//!
//! An erasure is complete on a node only when no index file contains words from the erased
//! subject's records ([`is_purged`]). Until then, the node does not destroy its old key-encryption
//! keys.
//!
//! The words of expired bodies are removed lazily, like the bodies themselves. A search never waits
//! for an index: if there is none, the search decrypts the bodies one by one.
//!
//! Segments in the hot, warm and cold storage tiers have an index. The index is removed when the
//! segment enters the archive tier.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use roaring::RoaringBitmap;

use nethical_audit::body::{self, BodyKeyIds, key_ids};
use nethical_audit::leaf::LeafV1;
use nethical_audit::reader::Reader;
use nethical_audit_store::body::BodyV1;
use nethical_audit_store::drop_criteria::DropCriteria;
use nethical_audit_store::scrub::RateLimit;
use nethical_audit_store::text::file::{FileKey, IndexCoverage, IndexingState, TextIndexes};
use nethical_audit_store::text::index::{Builder, Document, TextIndex};
use nethical_audit_store::text::words::distinct_words;
use nethical_env::run_blocking;
use nethical_ledger::subject::SubjectId;
use nethical_protocol::ids::{KeyedId, LogId};
use nethical_protocol::{probe, sometimes};

use crate::audit::BoxError;
use crate::audit::reader::subject_keys::keys_for;
use crate::audit::storage::segment_ages::ObjectStoreAges;
use crate::audit::storage::{AuditStorage, READ_LEAVES, read_batch};
use crate::decide::replica::PartitionReplica;

/// Metric: the number of bodies indexed since the node started.
pub const INDEXED_TOTAL: &str = "nethical_audit_text_indexed_total";
/// Metric: the number of failed indexing attempts since the node started.
pub const FAILED_TOTAL: &str = "nethical_audit_text_failed_total";
/// Metric: the total size of the text indexes on this node, in bytes.
pub const BYTES: &str = "nethical_audit_text_bytes";

/// Interval between indexing rounds, in milliseconds.
const INTERVAL_MS: u64 = 30 * 1_000;
/// Number of rounds for which a replica is skipped after an indexing failure.
const BACKOFF_ROUNDS: u32 = 10;
/// Maximum rate at which segments are read, in bytes per second.
const BYTES_PER_S: u64 = 8 * 1024 * 1024;
/// How often to check whether an index contains words of erased data subjects.
const PURGE_INTERVAL: Duration = Duration::from_millis(500);

/// A body to be indexed: its position in the segment, its leaf, the ids of its keys and its
/// plaintext.
type PlaintextRecord = (u32, LeafV1, BodyKeyIds, Vec<u8>);

struct Indexer<'a> {
    storage: &'a AuditStorage,
    replica: &'a PartitionReplica,
    text_indexes: &'a TextIndexes,
    state: Arc<IndexingState>,
}

/// Builds and prunes the text indexes of this node's partitions. Runs until the node stops.
pub async fn run(storage: Arc<AuditStorage>) {
    let clock = storage.env.clock.clone();
    let period = Duration::from_millis(probe::knob("text.every-ms", INTERVAL_MS));
    let mut backoff_rounds = BTreeMap::new();
    loop {
        clock.sleep(period).await;
        for replica in storage.replicas.partitions() {
            let rounds_left: &mut u32 = backoff_rounds.entry(replica.store.log()).or_default();
            if *rounds_left > 0 {
                *rounds_left -= 1;
                continue;
            }
            if let Err(reason) = Indexer::new(&storage, &replica).reconcile().await {
                metrics::counter!(FAILED_TOTAL).increment(1);
                tracing::warn!(partition = %replica.group.id(), %reason, "failed to build a text index for searching \
                    audit records; will retry");
                *rounds_left = BACKOFF_ROUNDS;
            }
        }

        // Remove the indexes of logs that have left this node. A replica that is still starting is
        // not listed yet, and would be mistaken for such a log.
        let text_indexes = &storage.reader.text_indexes;
        let local_logs: BTreeSet<_> = storage.replicas.partitions().iter().map(|replica| replica.store.log()).collect();
        let has_left = |log: &LogId| !local_logs.contains(log) && storage.replicas.starting_replicas().is_empty();
        for log in text_indexes.logs().into_iter().filter(has_left) {
            for first in text_indexes.indexed_segments(log) {
                let _ = text_indexes.remove((log, first)).await;
            }
        }
        metrics::gauge!(BYTES).set(text_indexes.file_count_and_bytes().1 as f64);
    }
}

/// Continuously removes the words of erased data subjects from a replica's index files. Runs until
/// the replica is stopped on this node.
pub async fn run_purge(storage: Arc<AuditStorage>, replica: Arc<PartitionReplica>) {
    while !replica.has_retired() {
        if let Err(reason) = purge(&storage, &replica).await {
            tracing::warn!(
                partition = %replica.group.id(), %reason,
                "failed to remove erased data from text indexes; will retry"
            );
        }
        storage.env.clock.tick(PURGE_INTERVAL).await;
    }
}

/// Removes erased data subjects from all indexes of a replica. On success, no readable file
/// contains their words.
///
/// # Errors
/// Fails on a disk error. Some files may then still contain erased words.
async fn purge(storage: &AuditStorage, replica: &PartitionReplica) -> Result<(), BoxError> {
    if is_purged(storage, replica) {
        return Ok(());
    }
    let indexer = Indexer::new(storage, replica);
    let _guard = indexer.state.write_lock.lock().await;
    let erased_rev = replica.machine.lock().ledger.erasure_state().erased_rev;
    let log = replica.store.log();
    indexer.text_indexes.remove_leftovers(log).await?;
    for first in indexer.text_indexes.indexed_segments(log) {
        indexer.remove_erased(first).await?;
    }
    let mut erased_through = indexer.state.erased_through.lock();
    *erased_through = (*erased_through).max(Some(erased_rev));
    Ok(())
}

/// Returns `true` if, for every erasure that the replica has applied, the erased words have been
/// removed from its index files.
pub fn is_purged(storage: &AuditStorage, replica: &PartitionReplica) -> bool {
    let erased_rev = replica.machine.lock().ledger.erasure_state().erased_rev;
    *storage.reader.text_indexes.state(replica.store.log()).erased_through.lock() >= Some(erased_rev)
}

impl<'a> Indexer<'a> {
    fn new(storage: &'a AuditStorage, replica: &'a PartitionReplica) -> Self {
        let text_indexes = &storage.reader.text_indexes;
        Self { storage, replica, text_indexes, state: text_indexes.state(replica.store.log()) }
    }

    fn file_key(&self, first: u64) -> FileKey {
        (self.replica.store.log(), first)
    }

    fn rate_limit(&self) -> RateLimit<'_> {
        RateLimit { clock: &*self.storage.env.clock, bytes_per_s: BYTES_PER_S }
    }

    /// Brings the replica's indexes up to date by pruning existing indexes and then building
    /// missing ones. A failure in one segment does not stop the work on the other segments.
    async fn reconcile(&self) -> Result<(), BoxError> {
        let log = self.replica.store.log();
        let mut result = Ok(());
        let segments = self.indexable_segments();
        for first in self.text_indexes.indexed_segments(log) {
            let next = segments.iter().find(|(start, _)| *start == first).map(|(_, next)| *next);
            result = result.and(self.prune(first, next).await);
        }
        for (first, next) in segments {
            result = result.and(self.build_if_needed(first, next).await);
        }
        result
    }

    /// Returns the leaf index range of each hot, warm and cold segment. The end of a range is
    /// exclusive.
    fn indexable_segments(&self) -> Vec<(u64, u64)> {
        let store = &self.replica.store;
        let now_ns = self.replica.machine.lock().ledger.now_ns();
        let tiers = self.storage.topology.latest().tiers_of(store.log().group);
        let archive_before_ns = ObjectStoreAges::of(tiers).archive_before_ns(now_ns);

        // Local segments come first, so that an unreachable object store does not delay their
        // indexing.
        let mut segments = store.intact_segments();
        let cold = store.offloaded_segments().into_iter().filter(|segment| segment.last_ns >= archive_before_ns);
        segments.extend(cold.map(|segment| (segment.first, segment.next)));
        segments
    }

    /// Returns the tenants that have enabled text search.
    ///
    /// Returns `None` if this replica cannot tell which data subjects are erased. That is the case
    /// if the replica has been retired, or if its state machine has not yet caught up with the
    /// records in its segment files.
    fn enabled_tenants(&self) -> Option<BTreeSet<KeyedId>> {
        let view = self.storage.control_cache.view();
        let is_current = self.replica.machine.lock().tree_size_and_root().0 >= self.replica.store.size_and_root().0;
        (view.revision().0 > 0 && is_current && !self.replica.has_retired()).then(|| view.tenants_with_text_search())
    }

    /// Deletes a segment's index if no tenant needs it or if its leaf range no longer matches the
    /// segment. Otherwise removes outdated words from the index. `next` is the end of the segment's
    /// leaf range, or `None` if the segment should have no index.
    async fn prune(&self, first: u64, next: Option<u64>) -> Result<(), BoxError> {
        let _guard = self.state.write_lock.lock().await;
        let Some(enabled) = self.enabled_tenants() else { return Ok(()) };
        match self.text_indexes.coverage(self.file_key(first)) {
            None => Ok(()),
            Some(coverage) if Some(coverage.next) == next && !enabled.is_empty() => {
                self.sweep(first, coverage, &enabled).await
            }
            Some(_) => Ok(self.text_indexes.remove(self.file_key(first)).await?),
        }
    }

    /// Builds the index of the segment with the leaves `first..next`, unless it already covers
    /// these leaves for all tenants that have enabled text search.
    async fn build_if_needed(&self, first: u64, next: u64) -> Result<(), BoxError> {
        let _guard = self.state.write_lock.lock().await;
        let Some(enabled) = self.enabled_tenants().filter(|enabled| !enabled.is_empty()) else { return Ok(()) };
        let coverage = self.text_indexes.coverage(self.file_key(first));
        let is_covered = coverage.is_some_and(|coverage| coverage.next == next && enabled.is_subset(&coverage.tenants));
        if is_covered { Ok(()) } else { self.build(first, next, enabled).await }
    }

    /// Builds a segment's index from the bodies that belong to `tenants`.
    async fn build(&self, first: u64, next: u64, tenants: BTreeSet<KeyedId>) -> Result<(), BoxError> {
        let drop_criteria = self.storage.replicas.drop_criteria(&self.replica.store);
        sometimes!(self.replica.store.is_offloaded(first), "a cold segment was read for its text index");
        let rate_limit = self.rate_limit();
        let mut from = first;
        let mut builder = Builder::default();
        while from < next {
            let records = read_batch(&self.replica.store, from, next).await?;
            let mut decrypted = Vec::new();
            for (position, (leaf, stored)) in ((from - first) as u32..).zip(&records) {
                if let Some((leaf, key_ids, plaintext)) = self.decrypt(&drop_criteria, &tenants, leaf, stored)? {
                    decrypted.push((position, leaf, key_ids, plaintext));
                }
            }
            let added = run_blocking(&*self.storage.env.blocking_pool, move || {
                builder.add(to_documents(decrypted)?)?;
                Ok::<_, BoxError>(builder)
            });
            builder = added.await.ok_or("the task that indexes the content of audit records did not complete")??;
            from += records.len() as u64;
            rate_limit.throttle(records.iter().map(|(leaf, stored)| leaf.len() + stored.len()).sum()).await;
        }

        let built = run_blocking(&*self.storage.env.blocking_pool, move || builder.finish()).await;
        let index = built.ok_or("the task that builds the text index did not complete")??;
        let indexed = index.len() as u64;
        self.put(first, IndexCoverage { next, tenants }, index).await?;
        self.state.expiry_checks.mark_checked(first, &drop_criteria);
        // A data subject may have been erased while the index was being built.
        self.remove_erased(first).await?;
        metrics::counter!(INDEXED_TOTAL).increment(indexed);
        sometimes!(indexed > 0, "bodies of a segment were indexed");
        Ok(())
    }

    /// Decrypts a body for indexing. Returns `None` if there is no encrypted body, if it is erased
    /// or expired, or if its tenant is not in `tenants`.
    fn decrypt(
        &self,
        drop_criteria: &DropCriteria,
        tenants: &BTreeSet<KeyedId>,
        leaf: &[u8],
        stored: &[u8],
    ) -> Result<Option<(LeafV1, BodyKeyIds, Vec<u8>)>, BoxError> {
        let Some(key_ids) = key_ids(stored) else { return Ok(None) };
        let leaf = LeafV1::decode(leaf)?;
        let is_enabled = leaf.event.slot_tenant_agent().is_some_and(|(_, tenant, _)| tenants.contains(&tenant));
        if !is_enabled || drop_criteria.drop_reason(&leaf, Some(key_ids)).is_some() {
            return Ok(None);
        }
        let keys = keys_for(&self.storage.reader, self.replica, &leaf, key_ids).map_err(|problem| problem.detail)?;
        let Some(keys) = keys else {
            if self.is_erased(&leaf, key_ids) {
                return Ok(None);
            }
            return Err(format!(
                "this node does not have the keys to decrypt audit record {} \
                yet",
                leaf.leaf_index
            )
            .into());
        };
        let decrypted = body::decrypt(&keys, stored);
        let (plaintext, _) = decrypted.map_err(|error| format!("audit record {}: {error}", leaf.leaf_index))?;
        Ok(Some((leaf, key_ids, plaintext)))
    }

    /// Removes two kinds of bodies from an index: bodies of tenants that have disabled text search,
    /// and bodies that have expired since the last sweep. An erasure does not trigger a sweep,
    /// because [`purge`] removes erased words without reading the segment.
    async fn sweep(&self, first: u64, coverage: IndexCoverage, enabled: &BTreeSet<KeyedId>) -> Result<(), BoxError> {
        let drop_criteria = self.storage.replicas.drop_criteria(&self.replica.store);
        let is_swept = self.state.expiry_checks.is_checked(first, &drop_criteria);
        if is_swept && coverage.tenants.is_subset(enabled) {
            return Ok(());
        }
        let Some(index) = self.text_indexes.load(self.file_key(first)).await? else { return Ok(()) };

        let mut removed = RoaringBitmap::new();
        let retained: BTreeSet<KeyedId> = coverage.tenants.intersection(enabled).copied().collect();
        for tenant in coverage.tenants.difference(enabled) {
            removed |= index.positions_of_tenant(*tenant)?;
        }
        // Reading a cold segment requires a download. Skip the download if the segment's locally
        // stored metadata shows that no body has expired.
        if !is_swept && !self.replica.store.is_offloaded_and_retained(first, &drop_criteria) {
            removed |= self.expired_positions(first, coverage.next, &drop_criteria, &index).await?;
        }
        if !removed.is_empty() || coverage.tenants != retained {
            self.put_without(first, IndexCoverage { tenants: retained, ..coverage }, index, removed).await?;
            sometimes!(true, "expired or excluded words were removed from a text index");
        }
        self.state.expiry_checks.mark_checked(first, &drop_criteria);
        Ok(())
    }

    /// Returns the positions of the indexed bodies that have expired or been erased.
    async fn expired_positions(
        &self,
        first: u64,
        next: u64,
        drop_criteria: &DropCriteria,
        index: &TextIndex,
    ) -> Result<RoaringBitmap, BoxError> {
        let rate_limit = self.rate_limit();
        let mut removed = RoaringBitmap::new();
        let mut from = first;
        let mut positions = index.positions().iter().peekable();
        while from < next && positions.peek().is_some() {
            let records = read_batch(&self.replica.store, from, next).await?;
            for (leaf_index, (leaf, stored)) in (from..).zip(&records) {
                let Some(position) = positions.next_if(|position| first + u64::from(*position) == leaf_index) else {
                    continue;
                };
                if !self.may_retain(drop_criteria, leaf, stored)? {
                    removed.insert(position);
                }
            }
            from += records.len() as u64;
            rate_limit.throttle((READ_LEAVES * 128) as usize).await;
        }
        Ok(removed)
    }

    /// Returns `true` if a body's words may stay in the index, because the body is still stored and
    /// is neither expired nor erased.
    fn may_retain(&self, drop_criteria: &DropCriteria, leaf: &[u8], stored: &[u8]) -> Result<bool, BoxError> {
        let Some(key_ids) = key_ids(stored) else { return Ok(false) };
        let leaf = LeafV1::decode(leaf)?;
        Ok(drop_criteria.drop_reason(&leaf, Some(key_ids)).is_none() && !self.is_erased(&leaf, key_ids))
    }

    /// Returns `true` if one of the body's keys has been destroyed. A key that is merely absent
    /// from the ledger is not treated as destroyed, because a Raft entry that is not applied yet
    /// may add it.
    fn is_erased(&self, leaf: &LeafV1, key_ids: BodyKeyIds) -> bool {
        let machine = self.replica.machine.lock();
        let is_destroyed = |(id, generation): (SubjectId, u32)| generation < machine.ledger.subjects().key(&id).0;
        subjects_of(leaf, key_ids).into_iter().any(is_destroyed)
    }

    /// Removes the bodies of erased data subjects from a segment's index. If that fails, the whole
    /// index is deleted, since it can be rebuilt.
    async fn remove_erased(&self, first: u64) -> Result<(), BoxError> {
        let Err(reason) = self.try_remove_erased(first).await else { return Ok(()) };
        tracing::warn!(
            partition = %self.replica.group.id(), first, %reason,
            "failed to remove erased data from a text index; deleting the index"
        );
        Ok(self.text_indexes.remove(self.file_key(first)).await?)
    }

    /// Rewrites a segment's index without the bodies whose keys were destroyed. A key id that
    /// cannot be decoded counts as destroyed.
    async fn try_remove_erased(&self, first: u64) -> Result<(), BoxError> {
        let Some(coverage) = self.text_indexes.coverage(self.file_key(first)) else { return Ok(()) };
        let Some(index) = self.text_indexes.load(self.file_key(first)).await? else { return Ok(()) };
        let erased_subjects: Vec<Vec<u8>> = {
            let machine = self.replica.machine.lock();
            let is_destroyed = |subject: &Vec<u8>| {
                decode_subject(subject).is_none_or(|(id, generation)| generation < machine.ledger.subjects().key(&id).0)
            };
            index.subjects().into_iter().filter(is_destroyed).collect()
        };
        if erased_subjects.is_empty() {
            return Ok(());
        }
        let removed = index.positions_of_subjects(&erased_subjects)?;
        self.put_without(first, coverage, index, removed).await?;
        sometimes!(true, "erased words were removed from a text index");
        Ok(())
    }

    /// Stores a copy of `index` without the bodies at the `removed` positions.
    async fn put_without(
        &self,
        first: u64,
        coverage: IndexCoverage,
        index: Arc<TextIndex>,
        removed: RoaringBitmap,
    ) -> Result<(), BoxError> {
        let pruned = run_blocking(&*self.storage.env.blocking_pool, move || index.without(&removed)).await;
        let pruned = pruned.ok_or("the task that rebuilds the text index did not complete")??;
        self.put(first, coverage, pruned).await
    }

    async fn put(&self, first: u64, coverage: IndexCoverage, index: TextIndex) -> Result<(), BoxError> {
        Ok(self.text_indexes.put(&*self.storage.env.clock, self.file_key(first), coverage, Arc::new(index)).await?)
    }
}

/// Decodes the bodies and splits them into words. Records that concern no agent are omitted.
fn to_documents(decrypted: Vec<PlaintextRecord>) -> Result<Vec<Document>, BoxError> {
    let to_document = |(position, leaf, key_ids, plaintext): PlaintextRecord| {
        let body = BodyV1::from_bytes(&plaintext).map_err(|error| {
            format!(
                "audit record {}: \
            {error}",
                leaf.leaf_index
            )
        })?;
        let Some((_, tenant, _)) = leaf.event.slot_tenant_agent() else { return Ok(None) };
        let subjects =
            subjects_of(&leaf, key_ids).iter().map(|(id, generation)| encode_subject(id, *generation)).collect();
        Ok(Some(Document { position, tenant, subjects, words: distinct_words(&body) }))
    };
    decrypted.into_iter().filter_map(|record| to_document(record).transpose()).collect()
}

/// Encodes the identity of a data subject's key for the index: 16 bytes of tenant id, 16 bytes of
/// subject id and 4 bytes of key generation.
fn encode_subject(id: &SubjectId, generation: u32) -> Vec<u8> {
    [&id.tenant.0[..], &id.subject.0, &generation.to_le_bytes()].concat()
}

/// Returns the data subject and key generation of each key that a body needs: the agent's key, and
/// the person's key if the body concerns a person.
fn subjects_of(leaf: &LeafV1, key_ids: BodyKeyIds) -> Vec<(SubjectId, u32)> {
    let Some((_, tenant, agent)) = leaf.event.slot_tenant_agent() else { return Vec::new() };
    let id = |subject: KeyedId| SubjectId { tenant, subject };
    let person = key_ids.person.map(|(person, generation)| (id(person), generation));
    [(id(agent), key_ids.generation)].into_iter().chain(person).collect()
}

/// Decodes the output of `encode_subject`. Returns `None` if the bytes are invalid.
pub fn decode_subject(bytes: &[u8]) -> Option<(SubjectId, u32)> {
    let mut reader = Reader::new(bytes);
    let tenant = KeyedId(reader.array()?);
    let subject = KeyedId(reader.array()?);
    let generation = reader.u32()?;
    reader.is_empty().then_some((SubjectId { tenant, subject }, generation))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoded_subject_round_trips() {
        let tenant = KeyedId([1; 16]);
        let agent = KeyedId([2; 16]);
        let id = SubjectId { tenant, subject: agent };
        let bytes = encode_subject(&id, 70_000);
        assert_eq!(decode_subject(&bytes), Some((id, 70_000)));
        assert_eq!(decode_subject(&bytes[1..]), None);
    }
}
