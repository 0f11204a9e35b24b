//! Maintains the full-text indexes of the audit trail. It indexes closed segments for tenants that
//! have enabled text search, and removes the words of erased and expired record bodies.
//!
//! An *erasure* destroys the data of one *data subject*, which is an agent or a person. An erasure
//! is complete on a node only when no index file contains words from that subject's records
//! ([`is_clean`]). Until then, the node does not destroy its old key-encryption keys.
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

use nethical_audit::body::{self, BodyKeyIds, sealed_for};
use nethical_audit::leaf::LeafV1;
use nethical_audit::reader::Reader;
use nethical_audit_store::body::BodyV1;
use nethical_audit_store::drop_rule::Rule;
use nethical_audit_store::scrub::RateLimit;
use nethical_audit_store::text::file::{FileKey, IndexCoverage, TextIndexes, TextState};
use nethical_audit_store::text::index::{Builder, Doc, TextIndex};
use nethical_audit_store::text::words::words_in;
use nethical_env::run_blocking;
use nethical_ledger::subject::SubjectId;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::{probe, sometimes};

use crate::audit::Failure;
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
const EVERY_MS: u64 = 30 * 1_000;
/// Number of rounds for which a replica is skipped after an indexing failure.
const BACKOFF_ROUNDS: u32 = 10;
/// Maximum rate at which segments are read, in bytes per second.
const BYTES_PER_S: u64 = 8 * 1024 * 1024;
/// How often to check whether an index contains words of erased data subjects.
const CLEAN_EVERY: Duration = Duration::from_millis(500);

/// A body to be indexed: its position in the segment, its leaf, the ids of its keys and its
/// plaintext.
type Opened = (u32, LeafV1, BodyKeyIds, Vec<u8>);

struct Indexer<'a> {
    storage: &'a AuditStorage,
    replica: &'a PartitionReplica,
    texts: &'a TextIndexes,
    state: Arc<TextState>,
}

/// Builds and prunes the text indexes of this node's partitions. Runs until the node stops.
pub async fn run(storage: Arc<AuditStorage>) {
    let clock = storage.env.clock.clone();
    let every = Duration::from_millis(probe::knob("text.every-ms", EVERY_MS));
    let mut resting = BTreeMap::new();
    loop {
        clock.sleep(every).await;
        for replica in storage.replicas.partitions() {
            let left: &mut u32 = resting.entry(replica.store.log()).or_default();
            if *left > 0 {
                *left -= 1;
                continue;
            }
            if let Err(why) = Indexer::of(&storage, &replica).reconcile().await {
                metrics::counter!(FAILED_TOTAL).increment(1);
                tracing::warn!(partition = %replica.group.id(), %why, "failed to build a text index for searching \
                    audit records; will retry");
                *left = BACKOFF_ROUNDS;
            }
        }
        let texts = &storage.reader.texts;
        let here: BTreeSet<_> = storage.replicas.partitions().iter().map(|replica| replica.store.log()).collect();
        for log in texts.logs().into_iter().filter(|log| !here.contains(log) && storage.replicas.starting().is_empty())
        {
            for first in texts.of_log(log) {
                let _ = texts.remove((log, first)).await;
            }
        }
        metrics::gauge!(BYTES).set(texts.sums().1 as f64);
    }
}

/// Continuously removes the words of erased data subjects from a replica's index files. Runs until
/// the replica is retired (stopped on this node).
pub async fn run_purge(storage: Arc<AuditStorage>, replica: Arc<PartitionReplica>) {
    while !replica.has_retired() {
        if let Err(why) = purge(&storage, &replica).await {
            tracing::warn!(
                partition = %replica.group.id(), %why,
                "failed to remove erased data from text indexes; will retry"
            );
        }
        storage.env.clock.tick(CLEAN_EVERY).await;
    }
}

/// Removes erased data subjects from all indexes of a replica. On success, no readable file
/// contains their words.
///
/// # Errors
/// Fails on a disk error. Some files may then still contain erased words.
async fn purge(storage: &AuditStorage, replica: &PartitionReplica) -> Result<(), Failure> {
    if is_clean(storage, replica) {
        return Ok(());
    }
    let indexer = Indexer::of(storage, replica);
    let _alone = indexer.state.alone.lock().await;
    let erased = replica.machine.lock().ledger.erasure_state().erased_rev;
    let log = replica.store.log();
    indexer.texts.discard_unknown(log).await?;
    for first in indexer.texts.of_log(log) {
        indexer.remove_erased(first).await?;
    }
    let mut clean = indexer.state.clean.lock();
    *clean = (*clean).max(Some(erased));
    Ok(())
}

/// Returns `true` if, for every erasure that the replica has applied, the erased words have been
/// removed from its index files.
pub fn is_clean(storage: &AuditStorage, replica: &PartitionReplica) -> bool {
    let erased = replica.machine.lock().ledger.erasure_state().erased_rev;
    *storage.reader.texts.state(replica.store.log()).clean.lock() >= Some(erased)
}

impl<'a> Indexer<'a> {
    fn of(storage: &'a AuditStorage, replica: &'a PartitionReplica) -> Self {
        let texts = &storage.reader.texts;
        Self { storage, replica, texts, state: texts.state(replica.store.log()) }
    }

    fn key(&self, first: u64) -> FileKey {
        (self.replica.store.log(), first)
    }

    fn rate_limit(&self) -> RateLimit<'_> {
        RateLimit { clock: &*self.storage.env.clock, bytes_per_s: BYTES_PER_S }
    }

    /// Brings the replica's indexes up to date by pruning existing indexes and then building
    /// missing ones. A failure in one segment does not stop the work on the other segments.
    async fn reconcile(&self) -> Result<(), Failure> {
        let log = self.replica.store.log();
        let mut came = Ok(());
        let segments = self.indexable_segments();
        for first in self.texts.of_log(log) {
            let next = segments.iter().find(|(known, _)| *known == first).map(|(_, next)| *next);
            came = came.and(self.prune(first, next).await);
        }
        for (first, next) in segments {
            came = came.and(self.make_where_wanted(first, next).await);
        }
        came
    }

    /// Returns the leaf index range of each hot, warm and cold segment. The end of a range is
    /// exclusive.
    fn indexable_segments(&self) -> Vec<(u64, u64)> {
        let store = &self.replica.store;
        let now_ns = self.replica.machine.lock().ledger.now_ns();
        let tiers = self.storage.topology.now().tiers_of(store.log().group);
        let archive_before_ns = ObjectStoreAges::of(tiers).archive_before_ns(now_ns);

        // Local segments come first, so that an unreachable object store does not delay their
        // indexing.
        let mut segments = store.whole_segments();
        let cold = store.offloaded_segments().into_iter().filter(|segment| segment.last_ns >= archive_before_ns);
        segments.extend(cold.map(|segment| (segment.first, segment.next)));
        segments
    }

    /// Returns the tenants that have enabled text search.
    ///
    /// Returns `None` if this replica cannot tell which data subjects are erased. That is the case
    /// if the replica has been retired, or if its state machine has not yet caught up with the
    /// records in its segment files.
    fn wanted(&self) -> Option<BTreeSet<KeyedId>> {
        let view = self.storage.rules.view();
        let is_current = self.replica.machine.lock().tree().0 >= self.replica.store.stored().0;
        (view.revision().0 > 0 && is_current && !self.replica.has_retired()).then(|| view.text_tenants())
    }

    /// Deletes a segment's index if no tenant needs it or if its leaf range no longer matches the
    /// segment. Otherwise removes outdated words from the index.
    async fn prune(&self, first: u64, next: Option<u64>) -> Result<(), Failure> {
        let _alone = self.state.alone.lock().await;
        let Some(wanted) = self.wanted() else { return Ok(()) };
        match self.texts.covers(self.key(first)) {
            None => Ok(()),
            Some(covers) if Some(covers.next) == next && !wanted.is_empty() => self.sweep(first, covers, &wanted).await,
            Some(_) => Ok(self.texts.remove(self.key(first)).await?),
        }
    }

    async fn make_where_wanted(&self, first: u64, next: u64) -> Result<(), Failure> {
        let _alone = self.state.alone.lock().await;
        let Some(wanted) = self.wanted().filter(|wanted| !wanted.is_empty()) else { return Ok(()) };
        let covers = self.texts.covers(self.key(first));
        match covers.is_some_and(|covers| covers.next == next && wanted.is_subset(&covers.tenants)) {
            true => Ok(()),
            false => self.make(first, next, wanted).await,
        }
    }

    /// Builds a segment's index from the bodies that belong to `tenants`.
    async fn make(&self, first: u64, next: u64, tenants: BTreeSet<KeyedId>) -> Result<(), Failure> {
        let rule = self.storage.replicas.drop_rule(&self.replica.store);
        sometimes!(self.replica.store.is_offloaded(first), "a cold segment was read for its text index");
        let rate_limit = self.rate_limit();
        let mut at = first;
        let mut builder = Builder::default();
        while at < next {
            let found = read_batch(&self.replica.store, at, next).await?;
            let mut opened = Vec::new();
            for (position, (leaf, stored)) in ((at - first) as u32..).zip(&found) {
                opened.extend(
                    self.open(&rule, &tenants, leaf, stored)?
                        .map(|(leaf, of, plaintext)| (position, leaf, of, plaintext)),
                );
            }
            let added = run_blocking(&*self.storage.env.blocking_pool, move || {
                builder.add(docs_of(opened)?)?;
                Ok::<_, Failure>(builder)
            });
            builder = added.await.ok_or("the task that indexes the content of audit records did not complete")??;
            at += found.len() as u64;
            rate_limit.spend(found.iter().map(|(leaf, stored)| leaf.len() + stored.len()).sum()).await;
        }
        let made = run_blocking(&*self.storage.env.blocking_pool, move || builder.finish()).await;
        let index = made.ok_or("the task that builds the text index did not complete")??;
        let indexed = index.len() as u64;
        self.put(first, IndexCoverage { next, tenants }, index).await?;
        self.state.swept.note(first, &rule);
        // A data subject may have been erased while the index was being built.
        self.remove_erased(first).await?;
        metrics::counter!(INDEXED_TOTAL).increment(indexed);
        sometimes!(indexed > 0, "bodies of a segment were indexed");
        Ok(())
    }

    /// Decrypts a body for indexing. Returns `None` if there is no encrypted body, if it is erased
    /// or expired, or if its tenant is not in `tenants`.
    fn open(
        &self,
        rule: &Rule,
        tenants: &BTreeSet<KeyedId>,
        leaf: &[u8],
        stored: &[u8],
    ) -> Result<Option<(LeafV1, BodyKeyIds, Vec<u8>)>, Failure> {
        let Some(of) = sealed_for(stored) else { return Ok(None) };
        let leaf = LeafV1::decode(leaf)?;
        let is_wanted = leaf.event.agent().is_some_and(|(_, tenant, _)| tenants.contains(&tenant));
        if !is_wanted || rule.may_drop(&leaf, Some(of)).is_some() {
            return Ok(None);
        }
        let keys = keys_for(&self.storage.reader, self.replica, &leaf, of).map_err(|problem| problem.detail)?;
        let Some(keys) = keys else {
            if self.is_erased(&leaf, of) {
                return Ok(None);
            }
            return Err(format!(
                "this node does not have the keys to decrypt audit record {} \
                yet",
                leaf.leaf_index
            )
            .into());
        };
        let opened = body::open(&keys, stored);
        let (opened_body, _) = opened.map_err(|error| format!("audit record {}: {error}", leaf.leaf_index))?;
        Ok(Some((leaf, of, opened_body)))
    }

    /// Removes two kinds of bodies from an index: bodies of tenants that have disabled text search,
    /// and bodies that have expired since the last sweep. An erasure does not trigger a sweep,
    /// because [`purge`] removes erased words without reading the segment.
    async fn sweep(&self, first: u64, covers: IndexCoverage, wanted: &BTreeSet<KeyedId>) -> Result<(), Failure> {
        let rule = self.storage.replicas.drop_rule(&self.replica.store);
        let is_swept = self.state.swept.is_checked(first, &rule);
        if is_swept && covers.tenants.is_subset(wanted) {
            return Ok(());
        }
        let Some(index) = self.texts.load(self.key(first)).await? else { return Ok(()) };
        let mut dead = RoaringBitmap::new();
        let kept: BTreeSet<KeyedId> = covers.tenants.intersection(wanted).copied().collect();
        for tenant in covers.tenants.difference(wanted) {
            dead |= index.of_tenant(*tenant)?;
        }
        // Reading a cold segment requires a download. Skip the download if the segment's locally
        // stored metadata shows that no body has expired.
        if !is_swept && !self.replica.store.is_offloaded_and_retained(first, &rule) {
            dead |= self.expired(first, covers.next, &rule, &index).await?;
        }
        if !dead.is_empty() || covers.tenants != kept {
            self.put_without(first, IndexCoverage { tenants: kept, ..covers }, index, dead).await?;
            sometimes!(true, "expired or excluded words were removed from a text index");
        }
        self.state.swept.note(first, &rule);
        Ok(())
    }

    /// Returns the positions of the indexed bodies that have expired or been erased.
    async fn expired(&self, first: u64, next: u64, rule: &Rule, index: &TextIndex) -> Result<RoaringBitmap, Failure> {
        let rate_limit = self.rate_limit();
        let mut dead = RoaringBitmap::new();
        let mut at = first;
        let mut positions = index.places().iter().peekable();
        while at < next && positions.peek().is_some() {
            let found = read_batch(&self.replica.store, at, next).await?;
            for (index, (leaf, stored)) in (at..).zip(&found) {
                let Some(position) = positions.next_if(|position| first + u64::from(*position) == index) else {
                    continue;
                };
                if !self.may_retain(rule, leaf, stored)? {
                    dead.insert(position);
                }
            }
            at += found.len() as u64;
            rate_limit.spend((READ_LEAVES * 128) as usize).await;
        }
        Ok(dead)
    }

    fn may_retain(&self, rule: &Rule, leaf: &[u8], stored: &[u8]) -> Result<bool, Failure> {
        let Some(of) = sealed_for(stored) else { return Ok(false) };
        let leaf = LeafV1::decode(leaf)?;
        let is_kept = probe::planted("erased-words-kept");
        Ok(is_kept || (rule.may_drop(&leaf, Some(of)).is_none() && !self.is_erased(&leaf, of)))
    }

    /// Returns `true` if one of the body's keys has been destroyed. A key that is merely absent
    /// from the ledger is not treated as destroyed, because a Raft entry that is not applied yet
    /// may add it.
    fn is_erased(&self, leaf: &LeafV1, of: BodyKeyIds) -> bool {
        let machine = self.replica.machine.lock();
        let is_gone = |(id, generation): (SubjectId, u32)| generation < machine.ledger.subjects().key(&id).0;
        subjects_of(leaf, of).into_iter().any(is_gone)
    }

    /// Removes the bodies of erased data subjects from a segment's index. If that fails, the whole
    /// index is deleted, since it can be rebuilt.
    async fn remove_erased(&self, first: u64) -> Result<(), Failure> {
        let Err(why) = self.try_remove_erased(first).await else { return Ok(()) };
        tracing::warn!(
            partition = %self.replica.group.id(), first, %why,
            "failed to remove erased data from a text index; deleting the index"
        );
        Ok(self.texts.remove(self.key(first)).await?)
    }

    async fn try_remove_erased(&self, first: u64) -> Result<(), Failure> {
        let Some(covers) = self.texts.covers(self.key(first)) else { return Ok(()) };
        let Some(index) = self.texts.load(self.key(first)).await? else { return Ok(()) };
        let gone: Vec<Vec<u8>> = {
            let machine = self.replica.machine.lock();
            let is_gone = |subject: &Vec<u8>| {
                read_subject(subject).is_none_or(|(id, generation)| generation < machine.ledger.subjects().key(&id).0)
            };
            index.subjects().into_iter().filter(is_gone).collect()
        };
        if gone.is_empty() || probe::planted("erased-words-kept") {
            return Ok(());
        }
        let dead = index.of_subjects(&gone)?;
        self.put_without(first, covers, index, dead).await?;
        sometimes!(true, "erased words were removed from a text index");
        Ok(())
    }

    async fn put_without(
        &self,
        first: u64,
        covers: IndexCoverage,
        index: Arc<TextIndex>,
        dead: RoaringBitmap,
    ) -> Result<(), Failure> {
        let left = run_blocking(&*self.storage.env.blocking_pool, move || index.without(&dead)).await;
        let left = left.ok_or("the task that rebuilds the text index did not complete")??;
        self.put(first, covers, left).await
    }

    async fn put(&self, first: u64, covers: IndexCoverage, index: TextIndex) -> Result<(), Failure> {
        Ok(self.texts.put(&*self.storage.env.clock, self.key(first), covers, Arc::new(index)).await?)
    }
}

fn docs_of(opened: Vec<Opened>) -> Result<Vec<Doc>, Failure> {
    let doc = |(place, leaf, of, plaintext): Opened| {
        let body = BodyV1::from_bytes(&plaintext).map_err(|error| {
            format!(
                "audit record {}: \
            {error}",
                leaf.leaf_index
            )
        })?;
        let Some((_, tenant, _)) = leaf.event.agent() else { return Ok(None) };
        let subjects = subjects_of(&leaf, of).iter().map(|(id, generation)| subject_bytes(id, *generation)).collect();
        Ok(Some(Doc { place, tenant, subjects, words: words_in(&body) }))
    };
    opened.into_iter().filter_map(|opened| doc(opened).transpose()).collect()
}

/// Encodes the identity of a data subject's key for the index: 16 bytes of tenant id, 16 bytes of
/// subject id and 4 bytes of key generation.
fn subject_bytes(id: &SubjectId, generation: u32) -> Vec<u8> {
    [&id.tenant.0[..], &id.subject.0, &generation.to_le_bytes()].concat()
}

/// Returns the data subject and key generation of each key that a body needs: the agent's key, and
/// the person's key if the body concerns a person.
fn subjects_of(leaf: &LeafV1, of: BodyKeyIds) -> Vec<(SubjectId, u32)> {
    let Some((_, tenant, agent)) = leaf.event.agent() else { return Vec::new() };
    let id = |subject: KeyedId| SubjectId { tenant, subject };
    let person = of.person.map(|(person, generation)| (id(person), generation));
    [(id(agent), of.generation)].into_iter().chain(person).collect()
}

/// Decodes the output of `subject_bytes`. Returns `None` if the bytes are invalid.
pub fn read_subject(bytes: &[u8]) -> Option<(SubjectId, u32)> {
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
        let bytes = subject_bytes(&id, 70_000);
        assert_eq!(read_subject(&bytes), Some((id, 70_000)));
        assert_eq!(read_subject(&bytes[1..]), None);
    }
}
