//! Recovers the open segment of a log that has no other replica.
//!
//! At startup, a corrupt open segment is truncated at its first invalid record, and the original file is
//! kept as `*.aside`. The records up to the Raft snapshot must then be written again before any new one.
//! Each of them comes from the first source that has it:
//!
//! 1. the backup,
//! 2. the intact records in the `*.aside` files,
//! 3. a placeholder ([`LeafEvent::Lost`]), which has only the hash of the lost leaf.
//!
//! The hashes come from a second file, to which the only replica appends the leaf hashes of its open
//! segment. They keep the Merkle tree complete, so proofs for all other records stay valid. Nothing is
//! written unless the result matches the root in the snapshot.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use nethical_audit::leaf::{LeafEvent, LeafV1, stored_leaf_hash};
use nethical_audit::segment::find_intact_records;
use nethical_audit::tree::Hash;
use nethical_protocol::api::LostRecords;
use nethical_protocol::ids::GroupId;
use nethical_protocol::sometimes;

use crate::host::RawRecord;
use crate::{AuditStore, log_dir};

/// Suffix of the file with the leaf hashes of a segment. The name starts with the segment's first leaf index.
const HASHES_SUFFIX: &str = ".hashes";

/// Records that are ready for the segment writer.
pub struct RecoveredRecords {
    /// Index of the first record.
    pub(super) first: u64,
    pub(super) records: Vec<RawRecord>,
    /// The records that are placeholders.
    pub lost: Vec<LostRecords>,
}

/// The records of a corrupt file that have valid checksums.
#[derive(Default)]
struct IntactRecords {
    by_hash: BTreeMap<Hash, RawRecord>,
    /// The hashes of the leaves that contain their own index, as those of partitions do.
    hash_by_index: BTreeMap<u64, Hash>,
}

impl IntactRecords {
    fn find(&self, index: u64, saved_hash: Option<Hash>) -> Option<&RawRecord> {
        let by_saved_hash = saved_hash.and_then(|hash| self.by_hash.get(&hash));
        by_saved_hash.or_else(|| self.by_hash.get(self.hash_by_index.get(&index)?))
    }
}

/// Returns the placeholders in a segment file whose records are all valid, and start with leaf `first`.
pub(super) fn find_placeholders(group: GroupId, first: u64, records: &[u8]) -> Vec<LostRecords> {
    let mut placeholders = Vec::new();
    for (index, (leaf, _)) in (first..).zip(find_intact_records(records)) {
        if LeafV1::lost_hash(leaf).is_some() {
            LostRecords::add(&mut placeholders, group.0, index);
        }
    }
    placeholders
}

fn hashes_file_name(first: u64) -> String {
    format!("{first:020}{HASHES_SUFFIX}")
}

impl AuditStore {
    /// Durably appends the open segment's new leaf hashes to their file. The first call for a segment
    /// removes the files of earlier segments, whose seals have replaced them.
    pub(super) async fn save_leaf_hashes(&self) -> io::Result<()> {
        let (first, saved, hashes) = {
            let inner = self.inner.lock();
            let Some(open) = &inner.open else { return Ok(()) };
            let first = open.writer.meta().first_index;
            let saved = inner.hashes_saved_until.saturating_sub(first);
            (first, saved, open.writer.leaf_hashes().get(saved as usize..).unwrap_or_default().concat())
        };
        if hashes.is_empty() {
            return Ok(());
        }

        let name = hashes_file_name(first);
        let until = first + saved + (hashes.len() / size_of::<Hash>()) as u64;
        let file = self.disk.open(&self.path(&name), true).await?;
        file.write_and_sync(saved * size_of::<Hash>() as u64, Bytes::from(hashes)).await?;
        if saved == 0 {
            let dir = log_dir(self.log);
            for other in self.disk.list(&dir).await? {
                if other.ends_with(HASHES_SUFFIX) && other < name {
                    self.disk.remove(&self.path(&other)).await?;
                }
            }
            self.disk.sync_dir(&dir).await?;
        }
        self.inner.lock().hashes_saved_until = until;
        Ok(())
    }

    /// Collects the records of the [gap](AuditStore::gap), and writes nothing. `from_backup` contains as many
    /// of them as the backup has, starting with record `first`.
    ///
    /// # Errors
    /// Fails if the gap does not start at `first`, if the hash of one of its records is unknown or wrong,
    /// or on a disk I/O error.
    pub async fn recover_gap(&self, first: u64, from_backup: Vec<RawRecord>) -> io::Result<RecoveredRecords> {
        let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason.to_owned());
        let Some((size, root)) = *self.expected_root.lock() else { return Err(invalid("no records are missing")) };
        let (mut tree, segment_first) = {
            let inner = self.inner.lock();
            (inner.tree.clone(), inner.open.as_ref().map_or(first, |open| open.writer.meta().first_index))
        };
        if tree.size() != first {
            return Err(invalid("other records have been written in the meantime"));
        }

        let saved = match nethical_env::read_all(&*self.disk, &self.path(&hashes_file_name(segment_first))).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Bytes::new(),
            result => result?,
        };
        let (saved_hashes, _) = saved.as_chunks::<{ size_of::<Hash>() }>();
        let intact = self.read_aside_records(segment_first).await?;
        let previous = if first > 0 { self.read(first - 1, 1).await.unwrap_or_default() } else { Vec::new() };
        let time_of = |(leaf, _): &RawRecord| LeafV1::decode(leaf).ok().map(|leaf| leaf.now_ns);
        let mut now_ns = previous.first().and_then(time_of);

        let mut from_backup = from_backup.into_iter();
        let mut records = Vec::new();
        let mut lost = Vec::new();
        for index in first..size {
            let backed_up = from_backup.next();
            let lost_in_backup = backed_up.as_ref().and_then(|(leaf, _)| LeafV1::lost_hash(leaf));
            let hash = lost_in_backup.or(saved_hashes.get((index - segment_first) as usize).copied());
            let record = if let Some(record) = backed_up
                && lost_in_backup.is_none()
            {
                record
            } else if let Some(record) = intact.find(index, hash) {
                record.clone()
            } else if let Some(hash) = hash {
                LostRecords::add(&mut lost, self.log.group.0, index);
                // A record without an earlier one gets the earliest possible time.
                self.placeholder(index, hash, now_ns.unwrap_or(0))
            } else {
                return Err(invalid(&format!("the hash of audit record {index} is not known")));
            };
            now_ns = time_of(&record).or(now_ns);
            tree.append(stored_leaf_hash(&record.0));
            records.push(record);
        }
        if tree.root() != root {
            return Err(invalid("the recovered audit records do not match the root hash in the Raft snapshot"));
        }
        Ok(RecoveredRecords { first, records, lost })
    }

    /// Passes recovered records to the segment writer.
    pub fn write_recovered(&self, recovered: RecoveredRecords) {
        sometimes!(recovered.lost.is_empty(), "an only replica recovered all of its audit records");
        self.inner.lock().recovered = Some(recovered);
    }

    /// Returns the placeholders that the open segment contained when this store was opened.
    pub fn initial_placeholders(&self) -> Vec<LostRecords> {
        self.inner.lock().initial_placeholders.clone()
    }

    /// Returns the intact records in the files that were set aside for a segment.
    async fn read_aside_records(&self, segment_first: u64) -> io::Result<IntactRecords> {
        let prefix = format!("{segment_first:020}");
        let mut records = IntactRecords::default();
        for name in self.disk.list(&log_dir(self.log)).await? {
            if !name.starts_with(&prefix) || !name.ends_with(".aside") {
                continue;
            }
            let bytes = nethical_env::read_all(&*self.disk, &self.path(&name)).await?;
            for (leaf, body) in find_intact_records(&bytes) {
                // Another file may have the record for which this one has a placeholder.
                if LeafV1::lost_hash(leaf).is_some() {
                    continue;
                }
                let hash = stored_leaf_hash(leaf);
                records.by_hash.insert(hash, (leaf.to_vec(), body.to_vec()));
                if let Ok(decoded) = LeafV1::decode(leaf) {
                    records.hash_by_index.insert(decoded.leaf_index, hash);
                }
            }
        }
        Ok(records)
    }

    /// Returns the record that stands for a lost one. It has the time of the record before it.
    fn placeholder(&self, leaf_index: u64, hash: Hash, now_ns: u64) -> RawRecord {
        let leaf = LeafV1 {
            group: self.log.group.0,
            era: self.log.era,
            leaf_index,
            now_ns,
            term: 0,
            body_commitment: [0; 32],
            event: LeafEvent::Lost { hash },
        };
        (leaf.encode(), Vec::new())
    }
}
