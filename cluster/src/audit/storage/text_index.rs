//! Maintains text indexes: indexes closed segments for tenants that enabled text search, and
//! removes words that nobody may read any more.
//!
//! An erasure is complete on a node only after no index file contains words of the subject. Old
//! key-encryption keys are destroyed after that ([`is_clean`]). Words of expired bodies are removed
//! later, like the bodies. Searches never wait for an index; without one, bodies are decrypted one
//! by one.
//!
//! Hot, warm and cold segments have an index. It is removed when the segment enters the archive tier.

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

/// Number of bodies indexed since the start.
pub const INDEXED_TOTAL: &str = "nethical_audit_text_indexed_total";
/// Number of failed attempts to index a segment since the start.
pub const FAILED_TOTAL: &str = "nethical_audit_text_failed_total";
/// Bytes of all text indexes on this node.
pub const BYTES: &str = "nethical_audit_text_bytes";

/// Interval between two rounds, in milliseconds.
const EVERY_MS: u64 = 30 * 1_000;
/// Number of rounds for which a replica pauses after a failure.
const BACKOFF_ROUNDS: u32 = 10;
/// Maximum bytes read from segments per second.
const BYTES_PER_S: u64 = 8 * 1024 * 1024;
/// Interval between checks for erased words.
const CLEAN_EVERY: Duration = Duration::from_millis(500);

/// A body to be indexed: its place, its leaf, the keys that it needs and its plaintext.
type Opened = (u32, LeafV1, BodyKeyIds, Vec<u8>);

struct Indexer<'a> {
    storage: &'a AuditStorage,
    replica: &'a PartitionReplica,
    texts: &'a TextIndexes,
    state: Arc<TextState>,
}

/// Runs the maintenance until the node stops.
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
                tracing::warn!(partition = %replica.group.id(), %why, "a text index could not be made; it is tried again");
                *left = BACKOFF_ROUNDS;
            }
        }
        let texts = &storage.reader.texts;
        let here: BTreeSet<_> = storage.replicas.partitions().iter().map(|replica| replica.store.log()).collect();
        for log in
            texts.logs().into_iter().filter(|log| !here.contains(log) && storage.replicas.starting.lock().is_empty())
        {
            for first in texts.of_log(log) {
                let _ = texts.remove((log, first)).await;
            }
        }
        metrics::gauge!(BYTES).set(texts.sums().1 as f64);
    }
}

/// Keeps a replica's index files free of erased words until the replica is retired.
pub async fn run_purge(storage: Arc<AuditStorage>, replica: Arc<PartitionReplica>) {
    while !replica.has_retired() {
        if let Err(why) = purge(&storage, &replica).await {
            tracing::warn!(partition = %replica.group.id(), %why, "erased words are still in text indexes; it is tried again");
        }
        storage.env.clock.tick(CLEAN_EVERY).await;
    }
}

/// Removes erased subjects from all indexes of a replica. On return, no readable file contains
/// their words.
///
/// # Errors
/// Fails if the disk fails. Some files may then still contain such words.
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

/// True if no index file contains words of subjects that are erased in the replica's state.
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

    /// Does all due work for a replica's segments, first removals, then new indexes. A failure with
    /// one segment does not stop the others.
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

    /// The hot, warm and cold segments, each as its first leaf and the index after its last.
    fn indexable_segments(&self) -> Vec<(u64, u64)> {
        let store = &self.replica.store;
        let now_ns = self.replica.machine.lock().ledger.now_ns();
        let archive_before_ns = ObjectStoreAges::of(&self.storage.options).archive_before_ns(now_ns);

        // Segments on the disk come first, so that an unreachable object store does not delay them.
        let mut segments = store.whole_segments();
        let cold = store.offloaded_segments().into_iter().filter(|segment| segment.last_ns >= archive_before_ns);
        segments.extend(cold.map(|segment| (segment.first, segment.next)));
        segments
    }

    /// Tenants with text search. `None` if this replica cannot judge which subjects are erased: it
    /// is retired, or its applied state is older than its stored segments.
    fn wanted(&self) -> Option<BTreeSet<KeyedId>> {
        let view = self.storage.rules.view();
        let is_current = self.replica.machine.lock().tree().0 >= self.replica.store.stored().0;
        (view.revision().0 > 0 && is_current && !self.replica.has_retired()).then(|| view.text_tenants())
    }

    /// Removes an index that no tenant needs or that covers another range. Otherwise removes
    /// outdated words from it.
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

    /// Creates a segment's index from its bodies.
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
            builder = added.await.ok_or("reading bodies did not end")??;
            at += found.len() as u64;
            rate_limit.spend(found.iter().map(|(leaf, stored)| leaf.len() + stored.len()).sum()).await;
        }
        let made = run_blocking(&*self.storage.env.blocking_pool, move || builder.finish()).await;
        let index = made.ok_or("indexing it did not end")??;
        let indexed = index.len() as u64;
        self.put(first, IndexCoverage { next, tenants }, index).await?;
        self.state.swept.note(first, &rule);
        // A subject may have been erased meanwhile.
        self.remove_erased(first).await?;
        metrics::counter!(INDEXED_TOTAL).increment(indexed);
        sometimes!(indexed > 0, "bodies of a segment were indexed");
        Ok(())
    }

    /// Decrypts a body if it may be indexed.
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
            return Err(format!("the keys of leaf {} are not known here yet", leaf.leaf_index).into());
        };
        let opened = body::open(&keys, stored);
        let (opened_body, _) = opened.map_err(|error| format!("leaf {}: {error}", leaf.leaf_index))?;
        Ok(Some((leaf, of, opened_body)))
    }

    /// Removes tenants that disabled text search, and bodies that expired since the last check.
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
        // Reading a cold segment costs a download, which its stub can often show to be unnecessary.
        if !is_swept && !self.replica.store.is_offloaded_and_retained(first, &rule) {
            dead |= self.expired(first, covers.next, &rule, &index).await?;
        }
        if !dead.is_empty() || covers.tenants != kept {
            self.put_without(first, IndexCoverage { tenants: kept, ..covers }, index, dead).await?;
            sometimes!(true, "expired or unwanted words left a text index");
        }
        self.state.swept.note(first, &rule);
        Ok(())
    }

    /// Places of bodies that may be dropped according to their leaves.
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

    /// True if a key of the body is destroyed. A key that is missing from the state may still
    /// arrive and does not count.
    fn is_erased(&self, leaf: &LeafV1, of: BodyKeyIds) -> bool {
        let machine = self.replica.machine.lock();
        let is_gone = |(id, generation): (SubjectId, u32)| generation < machine.ledger.subjects().key(&id).0;
        subjects_of(leaf, of).into_iter().any(is_gone)
    }

    /// Removes bodies whose keys are destroyed. If this fails, removes the whole index, which can
    /// be rebuilt.
    async fn remove_erased(&self, first: u64) -> Result<(), Failure> {
        let Err(why) = self.try_remove_erased(first).await else { return Ok(()) };
        tracing::warn!(partition = %self.replica.group.id(), first, %why, "a text index is removed: erased words could not be taken out");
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
        sometimes!(true, "erased words left a text index");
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
        let left = left.ok_or("rebuilding it did not end")??;
        self.put(first, covers, left).await
    }

    async fn put(&self, first: u64, covers: IndexCoverage, index: TextIndex) -> Result<(), Failure> {
        Ok(self.texts.put(&*self.storage.env.clock, self.key(first), covers, Arc::new(index)).await?)
    }
}

fn docs_of(opened: Vec<Opened>) -> Result<Vec<Doc>, Failure> {
    let doc = |(place, leaf, of, plaintext): Opened| {
        let body = BodyV1::from_bytes(&plaintext).map_err(|error| format!("leaf {}: {error}", leaf.leaf_index))?;
        let Some((_, tenant, _)) = leaf.event.agent() else { return Ok(None) };
        let subjects = subjects_of(&leaf, of).iter().map(|(id, generation)| subject_bytes(id, *generation)).collect();
        Ok(Some(Doc { place, tenant, subjects, words: words_in(&body) }))
    };
    opened.into_iter().filter_map(|opened| doc(opened).transpose()).collect()
}

/// Encodes a subject's key for the index: tenant 16, subject 16, generation 4 bytes.
fn subject_bytes(id: &SubjectId, generation: u32) -> Vec<u8> {
    [&id.tenant.0[..], &id.subject.0, &generation.to_le_bytes()].concat()
}

/// Keys that a body needs: the agent's, and that of the person whom it concerns.
fn subjects_of(leaf: &LeafV1, of: BodyKeyIds) -> Vec<(SubjectId, u32)> {
    let Some((_, tenant, agent)) = leaf.event.agent() else { return Vec::new() };
    let id = |subject: KeyedId| SubjectId { tenant, subject };
    let person = of.person.map(|(person, generation)| (id(person), generation));
    [(id(agent), of.generation)].into_iter().chain(person).collect()
}

/// Reverses `subject_bytes`. `None` if the bytes are invalid.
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
    fn a_subject_reads_back() {
        let tenant = KeyedId([1; 16]);
        let agent = KeyedId([2; 16]);
        let id = SubjectId { tenant, subject: agent };
        let bytes = subject_bytes(&id, 70_000);
        assert_eq!(read_subject(&bytes), Some((id, 70_000)));
        assert_eq!(read_subject(&bytes[1..]), None);
    }
}
