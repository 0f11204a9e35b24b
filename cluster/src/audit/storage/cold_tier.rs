//! The cold tier: moves bodies of old segments from the nodes' disks to the cluster's object store.
//! They are decrypted and encrypted again under a separate key for each file. Leaves stay on the
//! nodes, so proofs, searches and counts do not need the store.
//!
//! All replicas share one file per segment. The group's leader writes it from its own records,
//! reads it back and records it in the group's log. Each replica then reads the file itself and
//! checks every body against its leaf before it drops its own copy. When bodies in a file must be
//! erased or have expired, the file is replaced by a new one under another key. The old key is
//! destroyed with the next change of key-encryption key, so a store that keeps old objects cannot
//! reveal them. Decisions never wait for this, but erasures wait for the new files ([`clear`]).
//! [`crate::audit::reader::open_body`] decides who may read a body.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use roaring::RoaringBitmap;
use sha2::{Digest, Sha256};

use nethical_audit::body::dropped::split;
use nethical_audit::body::{commitment_to, keys_needed, sealed_for};
use nethical_audit::keys::subject::wrap_subject;
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::SegmentAge;
use nethical_audit_store::cold::file::{self, Body, Record};
use nethical_audit_store::cold::state::ColdAttempt;
use nethical_audit_store::drop_rule::Rule;
use nethical_audit_store::scrub::RateLimit;
use nethical_env::{self, Clock, Objects, run_blocking};
use nethical_ledger::command::HeaderV1;
use nethical_ledger::outcome::OutcomeV1;
use nethical_ledger::subject::{ColdFile, ColdPutV1, WrappedV1};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::{probe, sometimes};

use crate::audit::Failure;
use crate::audit::reader::cold_body::{file_with, object_name};
use crate::audit::reader::subject_keys::keys_for;
use crate::audit::storage::warm_tier::Ages;
use crate::audit::storage::{AuditStorage, READ_LEAVES, read_batch};
use crate::decide::actor::seal;
use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;

pub mod files;
pub mod owner;
mod records;
mod repair;
mod sweep;

pub use nethical_audit_store::cold::state::ColdState;
pub use repair::{flaws, inspect};
pub use sweep::examine;

/// Number of files stored since the start.
pub const PUTS_TOTAL: &str = "nethical_audit_cold_puts_total";

/// Interval between two rounds, in milliseconds.
const EVERY_MS: u64 = 60 * 1_000;
/// Number of rounds between two searches for objects that the log does not name.
const SWEEP_ROUNDS: u32 = 6 * 60;
/// Maximum bytes read from segments per second.
const BYTES_PER_S: u64 = 8 * 1024 * 1024;
/// Time limit for the group to record a file.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A replica with its object store.
#[derive(Clone, Copy)]
pub(super) struct Tier<'a> {
    storage: &'a AuditStorage,
    replica: &'a PartitionReplica,
    objects: &'a dyn Objects,
}

/// Maintains the cold tier of this node's replicas. Runs until the node stops.
pub async fn run(storage: Arc<AuditStorage>) {
    let clock = storage.env.clock.clone();
    let every = every();
    let Some(objects) = storage.env.objects.clone() else { return };
    let mut looks = 0u32;
    loop {
        clock.sleep(every).await;
        for replica in storage.replicas.partitions() {
            let _alone = replica.cold.alone.lock().await;
            let tier = Tier { storage: &storage, replica: &replica, objects: &*objects };
            tier.drop_stored().await;
            let Some(leader_state) = replica.leader_state() else {
                replica.cold.clear_leader_state();
                continue;
            };
            if storage.may_store(replica.group.id()) {
                tier.store_due(&leader_state).await;
            }
            tier.renew_due(&leader_state).await;
            if looks.is_multiple_of(SWEEP_ROUNDS) {
                tier.collect_garbage(&leader_state).await;
            }
        }
        evict_promoted(&storage).await;
        looks = looks.wrapping_add(1);
    }
}

/// Removes cached parts of files that no log on this node names any more.
async fn evict_promoted(storage: &AuditStorage) {
    // Does nothing if a replica's applied state is older than its stored segments.
    let objects_of = |replica: &Arc<PartitionReplica>| -> Option<Vec<[u8; 32]>> {
        let (machine, stored) = (replica.machine.lock(), replica.store.stored().0);
        let files = machine.ledger.subjects().cold_files().map(|file| file.object);
        (machine.tree().0 >= stored).then(|| files.collect())
    };
    let named: Option<Vec<_>> = storage.replicas.partitions().iter().map(objects_of).collect();
    if let Some(named) = named.filter(|_| storage.replicas.starting.lock().is_empty()) {
        storage.reader.promoted.maintain(&named.into_iter().flatten().collect()).await;
    }
}

fn every() -> Duration {
    Duration::from_millis(probe::knob("cold.every-ms", EVERY_MS))
}

/// Replaces files with bodies of subjects that are being erased. Returns true if none is left. Only
/// then may the group change its key-encryption key, because the change also encrypts the remaining
/// files' keys again.
pub async fn clear(storage: &AuditStorage, replica: &PartitionReplica, leader_state: &LeaderState) -> bool {
    let mut due = files_of(replica);
    due.retain(|file| replica.machine.lock().ledger.subjects().erased_since(file).next().is_some());
    if due.is_empty() || probe::planted("cold-file-kept") {
        return true;
    }
    let Ok(tier) = Tier::of(storage, replica) else { return false };
    let _alone = replica.cold.alone.lock().await;
    let (rule, mut is_clear) = (tier.rule(), true);
    for file in due {
        let came = tier.renew_where_due(leader_state, &rule, &file).await;
        is_clear &= came.is_ok();
        if !tier.record_leader_result(leader_state, file.first, &came) {
            return false;
        }
    }
    is_clear
}

/// True while files contain, or may contain, bodies of subjects that are being erased.
pub fn holds_erased(replica: &PartitionReplica) -> bool {
    let machine = replica.machine.lock();
    let subjects = machine.ledger.subjects();
    subjects.needs_rotation() && subjects.cold_files().any(|file| subjects.erased_since(file).next().is_some())
}

/// Files that the log names, according to the state applied here.
fn files_of(replica: &PartitionReplica) -> Vec<ColdFile> {
    replica.machine.lock().ledger.subjects().cold_files().copied().collect()
}

impl<'a> Tier<'a> {
    pub(super) fn of(storage: &'a AuditStorage, replica: &'a PartitionReplica) -> Result<Self, &'static str> {
        let objects = storage.env.objects.as_deref().ok_or("this node has no object store (audit.cold_url)")?;
        Ok(Self { storage, replica, objects })
    }

    fn rule(&self) -> Rule {
        self.storage.replicas.drop_rule(&self.replica.store)
    }

    fn control_rev(&self) -> ControlRevision {
        self.replica.machine.lock().ledger.control_revision()
    }

    fn clock(&self) -> &dyn Clock {
        &*self.storage.env.clock
    }

    fn rate_limit(&self) -> RateLimit<'_> {
        RateLimit { clock: self.clock(), bytes_per_s: probe::knob("cold.bytes-per-s", BYTES_PER_S) }
    }

    fn name(&self, first: u64, object: &[u8; 32]) -> String {
        object_name(&self.storage.options.cluster, self.replica.store.log(), first, object)
    }

    fn note(&self, tried: ColdAttempt, came: &Result<(), Failure>) {
        let came = came.as_ref().copied().map_err(ToString::to_string);
        self.replica.cold.note(self.replica.store.log(), tried, &came, self.clock().now(), every());
    }

    /// Records the result of work that only the leader does. Returns false if this replica is no
    /// longer the leader; that explains a failure.
    fn record_leader_result(&self, leader_state: &LeaderState, first: u64, came: &Result<(), Failure>) -> bool {
        if leader_state.has_ended() {
            self.replica.cold.clear_leader_state();
            return false;
        }
        self.note(ColdAttempt { first, is_led: true }, came);
        true
    }

    /// True while a segment pauses after a failed attempt.
    fn is_backing_off(&self, first: u64) -> bool {
        self.replica.cold.is_backing_off(first, self.clock().now())
    }

    /// True while a segment pauses, or if the last check with the current drop rule found no bodies
    /// to move.
    fn is_backing_off_or_idle(&self, first: u64) -> bool {
        self.replica.cold.idle.is_checked(first, &self.rule()) || self.is_backing_off(first)
    }

    /// Stores segments that are old enough and not in any file yet.
    async fn store_due(&self, leader_state: &LeaderState) {
        for SegmentAge { first, next, .. } in self.old().await {
            if file_with(self.replica, first).is_some() || self.is_backing_off_or_idle(first) {
                continue;
            }
            let came = self.store(leader_state, first, next).await;
            if !self.record_leader_result(leader_state, first, &came) || (came.is_err() && self.reach().await.is_err())
            {
                return;
            }
        }
    }

    /// Warm segments that are old enough to move. None if this node does not know the tenants'
    /// settings as well as the group does.
    async fn old(&self) -> Vec<SegmentAge> {
        let (storage, store) = (self.storage, &self.replica.store);
        let after_ms = probe::knob("cold.after-ms", storage.options.cold_after_s.saturating_mul(1_000));
        let (now_ns, heard) = {
            let machine = self.replica.machine.lock();
            (machine.ledger.now_ns(), machine.ledger.control_revision())
        };
        let view = storage.rules.view();
        if after_ms == 0 || view.revision() < heard {
            return Vec::new();
        }
        let ages = Ages::warm(&view, after_ms.saturating_mul(1_000_000));
        ages.due(storage, store, now_ns, store.warm_before(now_ns.saturating_sub(ages.least_ns()))).await
    }

    async fn store(&self, leader_state: &LeaderState, first: u64, next: u64) -> Result<(), Failure> {
        let control_rev = self.control_rev();
        self.reach().await?;
        let records = self.own_records(first, next).await?;
        // A file without bodies would save nothing.
        if records.iter().all(|record| matches!(record.body, Body::Stored(_))) {
            self.replica.cold.idle.note(first, &self.rule());
            return Ok(());
        }
        self.put(leader_state, first, records, control_rev, None).await
    }

    /// Checks that the store answers, before preparing a file that could not be stored.
    async fn reach(&self) -> Result<(), Failure> {
        match self.objects.get(&self.name(u64::MAX, &[0; 32]), 0..1).await {
            Ok(_) | Err(nethical_env::ObjectError::Missing) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Stores a file, reads it back and records it in the group's log.
    async fn put(
        &self,
        leader_state: &LeaderState,
        first: u64,
        records: Vec<Record>,
        control_rev: ControlRevision,
        replaces: Option<[u8; 32]>,
    ) -> Result<(), Failure> {
        if !self.storage.may_store(self.replica.group.id()) {
            return Err("audit.cold_region is not within the residency of the partition's home".into());
        }
        let (leaves, mut key) = (records.len() as u32, [0; 32]);
        self.storage.env.scope.fill(&mut key);
        let bodies = records.iter().filter(|record| matches!(record.body, Body::Clear { .. })).count() as u32;
        let encoded = run_blocking(&*self.storage.env.blocking_pool, move || file::encode(first, &records, &key)).await;
        let bytes = Bytes::from(encoded.ok_or("packing it did not end")??);
        let object: [u8; 32] = Sha256::digest(&bytes).into();
        let name = self.name(first, &object);
        nethical_env::pass(self.clock(), "cold.encoded").await;
        self.objects.put(&name, bytes.clone()).await?;
        nethical_env::pass(self.clock(), "cold.put").await;
        let length = bytes.len() as u64;
        let read = self.objects.get(&name, 0..length + 1).await?;
        if read != bytes {
            return Err("the object store gave back other bytes than it was given".into());
        }
        // A tenant may have extended its storage period meanwhile. The new period counts after the
        // group has applied it, which is after all earlier proposals of this leader.
        if replaces.is_none() && !self.old().await.iter().any(|segment| segment.first == first) {
            let _ = self.objects.remove(&name).await;
            return Err("a tenant wants its bodies to stay now".into());
        }
        let key = self.wrap(&key)?;
        let put = ColdPutV1 { first, leaves, object, bytes: length, bodies, key, control_rev, replaces };
        let noted = self.replica.propose(leader_state, HeaderV1::PutCold(Box::new(put)), Vec::new(), TIMEOUT).await;
        let (applied, at) = noted.map_err(|problem| problem.detail)?;
        if !matches!(applied.results.get(at).map(|result| &result.outcome), Some(OutcomeV1::KeysChanged)) {
            // No log names this object. If removing it fails, the garbage collection removes it
            // later.
            let _ = self.objects.remove(&name).await;
            return Err("what is erased, or the key-encryption key, changed meanwhile".into());
        }
        nethical_env::pass(self.clock(), "cold.noted").await;
        self.replica.cold.record_check(first, Ok(()));
        metrics::counter!(PUTS_TOTAL).increment(1);
        sometimes!(true, "a segment's bodies went to the object store");
        sometimes!(replaces.is_some(), "a cold file was rebuilt");
        tracing::info!(partition = %self.replica.store.log().group, first, bodies, "bodies of a segment are in the object store");
        if let Some(old) = replaces
            && self.is_backed_up().await
        {
            let _ = self.objects.remove(&self.name(first, &old)).await;
        }
        Ok(())
    }

    /// Waits until the backup names the same files as the ledger. Until then, a restore needs those
    /// that were replaced.
    async fn is_backed_up(&self) -> bool {
        let (group, index) = (self.replica.group.id(), self.replica.machine.lock().position().borrow().1);
        self.storage.replicas.backup.catch_up(group, index, self.clock()).await
    }

    fn wrap(&self, key: &[u8; 32]) -> Result<WrappedV1, Failure> {
        let ring =
            self.replica.machine.lock().ledger.subjects().ring().ok_or("the partition has no key-encryption key")?;
        let ring_key = self.storage.keys.ring_keys.get(self.replica.group.id(), ring);
        let ring_key = ring_key.ok_or("the partition's key-encryption key is on its way to this node")?;
        let mut nonce = [0; 12];
        self.storage.env.scope.fill(&mut nonce);
        Ok(WrappedV1 { ring, bytes: wrap_subject(&ring_key, nonce, key) })
    }

    /// Replaces files with bodies that nobody may read any more.
    async fn renew_due(&self, leader_state: &LeaderState) {
        let rule = self.rule();
        for file in files_of(self.replica) {
            if self.replica.cold.swept.is_checked(file.first, &rule) || self.is_backing_off(file.first) {
                continue;
            }
            let came = self.renew_where_due(leader_state, &rule, &file).await;
            if !self.record_leader_result(leader_state, file.first, &came)
                || (came.is_err() && self.reach().await.is_err())
            {
                return;
            }
            if came.is_ok() {
                self.replica.cold.swept.note(file.first, &rule);
            }
        }
    }

    /// Replaces a file if it has more bodies than may be read now. When it was written, all its
    /// bodies were readable.
    async fn renew_where_due(&self, leader_state: &LeaderState, rule: &Rule, file: &ColdFile) -> Result<(), Failure> {
        // The leaves of an archived segment would have to come from the backup.
        let has_erasures = self.replica.machine.lock().ledger.subjects().erased_since(file).next().is_some();
        if file.bodies == 0 || (!has_erasures && self.replica.store.is_archived_and_retained(file.first, rule)) {
            return Ok(());
        }
        // An erasure must not depend on the backup's copy of these leaves: the file has them too.
        let is_due = match self.has_unreadable(rule, file).await {
            Err(_) if has_erasures && self.replica.store.is_archived(file.first) => true,
            checked => checked?,
        };
        match is_due && !probe::planted("cold-file-kept") {
            true => self.renew(leader_state, file).await,
            false => Ok(()),
        }
    }

    /// True if a file contains bodies that nobody may read any more.
    async fn has_unreadable(&self, rule: &Rule, file: &ColdFile) -> Result<bool, Failure> {
        let (rate_limit, mut at, mut readable) = (self.rate_limit(), file.first, 0);
        while at < file.next() {
            let found = read_batch(&self.replica.store, at, file.next()).await?;
            for (leaf, stored) in &found {
                let Some(of) = keys_needed(stored) else { continue };
                readable += u32::from(self.may_read(rule, &LeafV1::decode(leaf)?, of));
            }
            at += found.len() as u64;
            rate_limit.spend((READ_LEAVES * 128) as usize).await;
        }
        Ok(readable < file.bodies)
    }

    /// Replaces a file by one without the bodies that nobody may read any more.
    async fn renew(&self, leader_state: &LeaderState, file: &ColdFile) -> Result<(), Failure> {
        let control_rev = self.control_rev();
        let (held, mut records) = self.fetch(file.first).await?;
        if held.object != file.object {
            return Err("the file was rebuilt meanwhile".into());
        }
        let rule = self.rule();
        for record in &mut records {
            let Body::Clear { head, .. } = &record.body else { continue };
            let leaf = LeafV1::decode(&record.leaf)?;
            let of = sealed_for(head).ok_or("a body in the file names no keys")?;
            if !self.may_read(&rule, &leaf, of) {
                record.body = Body::Stored(Vec::new());
            }
        }
        self.put(leader_state, file.first, records, control_rev, Some(file.object)).await
    }

    /// Reads a whole file that the log names.
    pub(super) async fn fetch(&self, first: u64) -> Result<(ColdFile, Vec<Record>), Failure> {
        let (file, wrapped) = file_with(self.replica, first).ok_or("the log names no such file")?;
        let key =
            seal::open(&self.storage.keys, self.replica.group.id(), &wrapped).map_err(|problem| problem.detail)?;
        let name = self.name(file.first, &file.object);
        let bytes = self.objects.get(&name, 0..file.bytes + 1).await.map_err(|error| format!("{name}: {error}"))?;
        let work = move || -> Result<Vec<Record>, Failure> {
            if <[u8; 32]>::from(Sha256::digest(&bytes)) != file.object {
                return Err("the object is not what was stored".into());
            }
            let mut records = Vec::with_capacity(file.leaves as usize);
            file::decode(&bytes, &key, |_, record| records.push(record))?;
            let is_whole = records.len() == file.leaves as usize;
            if is_whole { Ok(records) } else { Err("the object has other leaves than the log says".into()) }
        };
        let records = run_blocking(&*self.storage.env.blocking_pool, work).await.ok_or("reading it did not end")?;
        Ok((file, records.map_err(|why| format!("{name}: {why}"))?))
    }

    /// Drops bodies from this node's segments after finding them in a file and checking each
    /// against its leaf.
    async fn drop_stored(&self) {
        let files: BTreeMap<u64, ColdFile> =
            files_of(self.replica).into_iter().map(|file| (file.first, file)).collect();
        // A replica that has copied the end of a segment has placeholders for only some of them.
        let has_more = |first, next, offloaded| {
            files.get(&first).is_some_and(|file| file.next() == next && (offloaded == 0 || offloaded < file.bodies))
        };
        for (first, next) in self.replica.store.warm_among(has_more) {
            if self.is_backing_off_or_idle(first) {
                continue;
            }
            let mut came = self.drop_own(first, next).await;
            if let (Err(why), Some(leader_state), Some((file, _))) =
                (&came, self.replica.leader_state(), file_with(self.replica, first))
            {
                tracing::warn!(partition = %self.replica.store.log().group, first, why = why.to_string(), "a cold file is not what it has to be");
                if matches!(self.try_repair(&leader_state, &file).await, Ok(true)) {
                    came = Ok(());
                }
            }
            self.note(ColdAttempt { first, is_led: false }, &came);
            if came.is_err() && self.reach().await.is_err() {
                return;
            }
        }
    }

    async fn drop_own(&self, first: u64, next: u64) -> Result<(), Failure> {
        let (_, records) = self.fetch(first).await?;
        let (rate_limit, mut positions, mut at) = (self.rate_limit(), RoaringBitmap::new(), first);
        let rule = self.rule();
        while at < next {
            for (leaf, stored) in read_batch(&self.replica.store, at, next).await? {
                let position = (at - first) as u32;
                let record = records.get(position as usize).filter(|record| record.leaf == leaf);
                let record = record.ok_or_else(|| format!("the file has another leaf {at}"))?;
                if self.is_there(&rule, record, &stored)? {
                    positions.insert(position);
                }
                at += 1;
            }
            rate_limit.spend((READ_LEAVES * 1_024) as usize).await;
        }
        if positions.is_empty() {
            self.replica.cold.idle.note(first, &self.rule());
            return Ok(());
        }
        nethical_env::pass(self.clock(), "cold.checked").await;
        self.replica.store.offload(first, &positions, &rule, &rate_limit).await?;
        nethical_env::pass(self.clock(), "cold.dropped").await;
        sometimes!(true, "a replica dropped bodies that a cold file has");
        Ok(())
    }

    /// True if the file has the body stored here. Fails if the file should have it but does not.
    fn is_there(&self, rule: &Rule, record: &Record, stored: &[u8]) -> Result<bool, Failure> {
        let Some(of) = sealed_for(stored) else { return Ok(false) };
        let leaf = LeafV1::decode(&record.leaf)?;
        let index = leaf.leaf_index;
        let keys = keys_for(&self.storage.reader, self.replica, &leaf, of).map_err(|problem| problem.detail)?;
        let Some(keys) = keys.filter(|_| rule.may_drop(&leaf, Some(of)).is_none()) else {
            // This body will be dropped here for good anyway.
            return Ok(false);
        };
        let Body::Clear { head, plaintext } = &record.body else {
            return Err(format!("the file lacks the body of leaf {index}").into());
        };
        let commitment = commitment_to(&keys, head, plaintext).map_err(|error| format!("leaf {index}: {error}"))?;
        if head != split(stored).0 || commitment != leaf.body_commitment {
            return Err(format!("the file has another body of leaf {index}").into());
        }
        Ok(true)
    }
}
