//! Recovers the write-ahead log at startup. Recovery finds the valid batches and detects torn
//! writes and data loss.
//!
//! Each batch records where the previous batch ended, so the batches form a single *chain* across
//! all segments. The chain can end abnormally in three ways:
//!
//! - A *torn tail* is an invalid batch with no later batch after it. It was never reported as
//!   durable, so it is discarded.
//! - *Corruption* is an invalid batch followed by a later batch. A crash cannot
//!   cause this, because each batch is written only after the previous one was synced.
//! - A *lost tail* is a chain that ends before the high-water mark, which is the separately stored
//!   number of a batch that is known to be durable.
//!
//! This module reports corruption and lost tails, but does not repair them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use nethical_env::{Disk, File};
use nethical_protocol::ids::GroupId;
use nethical_protocol::probe;

use super::WalError;
use super::index::{Index, Location, PayloadSource};
use super::mark::{self, MarkState};
use super::record::{self, BatchHeader, CrcInit, FLAG_TRUNCATE_ALL, Kind, Record, SegmentHeader, newer_version};
use super::segment::{DIRECTORY, PoolFile, parse_segment_number, segment_path};

/// A group's latest vote, committed position and purged position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HardState {
    pub(super) vote: Option<Bytes>,
    pub(super) committed: Option<Bytes>,
    pub(super) purged: Option<(u64, Bytes)>,
}

/// A segment file with a valid header.
pub(super) struct Segment {
    pub(super) header: SegmentHeader,
    number: u64,
    pub(super) file: Arc<dyn File>,
    bytes: u64,
    /// Whether the file has the full segment size (see [`PoolFile::is_full_size`]).
    is_full_size: bool,
}

impl Segment {
    /// Converts the segment into a file for the segment pool.
    pub(super) fn into_file(self) -> PoolFile {
        PoolFile { number: self.number, file: self.file, is_full_size: self.is_full_size }
    }
}

/// End of the chain of batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LogEnd {
    pub(super) sequence: u64,
    pub(super) epoch: u64,
    pub(super) position: u64,
    pub(super) oldest_epoch: u64,
}

/// Result of reading the log.
#[derive(Default)]
pub(super) struct RecoveredLog {
    pub(super) hard_states: BTreeMap<GroupId, HardState>,
    pub(super) index: Index,
    /// The segments that are still needed, oldest first. The last one is the current segment.
    pub(super) chain: Vec<Segment>,
    pub(super) free: Vec<PoolFile>,
    pub(super) end: Option<LogEnd>,
    pub(super) highest_epoch: u64,
    /// Segment epochs that appear in the header of more than one file.
    duplicate_epochs: BTreeSet<u64>,
    pub(super) next_number: u64,
    pub(super) mark: MarkState,
    pub(super) has_lost_tail: bool,
    pub(super) torn_bytes: u64,
    pub(super) corruption: Option<String>,
}

/// Reads the whole log without modifying it. The files are also synced, so that all recovered data
/// is durable.
pub(super) async fn recover(disk: &dyn Disk, segment_bytes: u64) -> Result<RecoveredLog, WalError> {
    let names = disk.list(DIRECTORY).await?;
    let mark = mark::read(disk, &names).await?;
    let next_number = names.iter().filter_map(|name| parse_segment_number(name)).max().map_or(0, |number| number + 1);
    let mut log = RecoveredLog { next_number, mark, ..RecoveredLog::default() };
    let mut segments = log.open_segments(disk, &names, segment_bytes).await?;

    // Only the last batch records which segments are still needed, so find that batch first, and
    // then replay from the oldest of those segments.
    if let Some((last, scan)) = log.find_last_segment(&mut segments).await? {
        log.build_chain(last, &scan, segments);
        log.replay_all().await?;
        if log.corruption.is_none() && log.end != scan.end {
            log.corruption = Some(format!(
                "the write-ahead log is corrupt: replay ended at {:?}, but the last segment ends at {:?}",
                log.end, scan.end
            ));
        }
        // If both found corruption, prefer the scan's description, which gives the byte offset.
        log.corruption = scan.corruption.or(log.corruption.take());
        log.torn_bytes = scan.torn_bytes;
    }

    log.check_completeness();
    disk.sync_dir(DIRECTORY).await?;
    Ok(log)
}

impl RecoveredLog {
    /// Opens all segment files, and returns the segments that have a valid header, keyed by epoch.
    async fn open_segments(
        &mut self,
        disk: &dyn Disk,
        names: &[String],
        segment_bytes: u64,
    ) -> Result<BTreeMap<u64, Segment>, WalError> {
        let mut segments = BTreeMap::new();
        for number in names.iter().filter_map(|name| parse_segment_number(name)) {
            let file = disk.open_log(&segment_path(number), false).await?;
            // Sync the file. After a killed process or a failed sync, the page cache may hold data
            // that is not on the disk.
            file.sync_and_evict().await?;
            let bytes = file.len().await?;
            let is_full_size = bytes >= segment_bytes;
            let header_bytes = file.read_at(0, SegmentHeader::BYTES).await?;
            if let Some(version) = newer_version(&header_bytes) {
                return Err(WalError::NewerVersion { path: segment_path(number), version });
            }

            let Some(segment_header) = SegmentHeader::decode(&header_bytes) else {
                // The file is unused, or its header is damaged. In the second case, later checks
                // report the missing segment.
                self.free.push(PoolFile { number, file, is_full_size });
                continue;
            };
            self.highest_epoch = self.highest_epoch.max(segment_header.epoch);
            let segment = Segment { header: segment_header, number, file, bytes, is_full_size };
            if segments.insert(segment_header.epoch, segment).is_some() {
                self.duplicate_epochs.insert(segment_header.epoch);
            }
        }
        Ok(segments)
    }

    /// Returns the newest segment that contains a batch. There can be a newer, empty segment if a
    /// crash lost the first batch written to it. Such empty segments are freed.
    async fn find_last_segment(
        &mut self,
        segments: &mut BTreeMap<u64, Segment>,
    ) -> io::Result<Option<(Segment, SegmentScan)>> {
        while let Some((_, segment)) = segments.pop_last() {
            let bytes = segment.file.read_at(0, segment.bytes as usize).await?;
            let scan = scan_segment(&bytes, &segment.header);
            if scan.end.is_some() || scan.corruption.is_some() {
                return Ok(Some((segment, scan)));
            }
            self.free.push(segment.into_file());
        }
        Ok(None)
    }

    /// Follows the chain from its last segment back to the oldest segment that is still needed, and
    /// frees all other segments.
    ///
    /// Records corruption if a needed segment is missing, or exists in more than one file.
    fn build_chain(&mut self, last: Segment, scan: &SegmentScan, mut segments: BTreeMap<u64, Segment>) {
        let oldest = scan.end.map_or(last.header.epoch, |end| end.oldest_epoch);
        let mut epoch = last.header.epoch;
        let mut previous = last.header.previous_epoch;
        self.chain.push(last);
        while epoch > oldest {
            let Some(segment) = segments.remove(&previous).filter(|segment| segment.header.epoch < epoch) else {
                self.corruption = Some(format!("write-ahead log segment {previous} is missing before segment {epoch}"));
                break;
            };
            epoch = segment.header.epoch;
            previous = segment.header.previous_epoch;
            self.chain.push(segment);
        }
        self.chain.reverse();
        if let Some(segment) = self.chain.iter().find(|segment| self.duplicate_epochs.contains(&segment.header.epoch)) {
            self.corruption =
                Some(format!("more than one file contains write-ahead log segment {}", segment.header.epoch));
        }
        self.free.extend(segments.into_values().map(Segment::into_file));
    }

    /// Applies the chain's batches in order, stopping at the first corruption.
    async fn replay_all(&mut self) -> io::Result<()> {
        for position in 0..self.chain.len() {
            let segment = &self.chain[position];
            let last_sequence = self.end.map_or(0, |end| end.sequence);
            // The first segment can start with any batch, because its predecessors were recycled.
            if position > 0 && last_sequence + 1 != segment.header.base_sequence {
                let epoch = segment.header.epoch;
                let base = segment.header.base_sequence;
                self.corruption.get_or_insert(format!(
                    "write-ahead log segment {epoch} begins with batch {base}, but the previous segment ends \
                     with batch {last_sequence}"
                ));
                return Ok(());
            }
            let bytes = segment.file.read_at(0, segment.bytes as usize).await?;
            let segment_header = segment.header;
            let mut offset = SegmentHeader::BYTES;
            while let Some(batch) = Batch::read_at(&bytes, &segment_header, offset, self.end) {
                if let Err(reason) = self.replay(&batch, segment_header.epoch) {
                    let sequence = batch.header.sequence;
                    self.corruption.get_or_insert(format!(
                        "batch {sequence} in write-ahead log segment {}: {reason}",
                        segment_header.epoch
                    ));
                    return Ok(());
                }
                offset = batch.end;
                self.end = Some(batch.log_end(segment_header.epoch));
            }
        }
        Ok(())
    }

    fn replay(&mut self, batch: &Batch, epoch: u64) -> Result<(), String> {
        let mut offset = batch.start;
        for record in &batch.records {
            let bytes = record::record_bytes(record.payload.len());
            let location = Location { epoch, offset: offset as u32, bytes: bytes as u32 };
            self.apply(record, location)?;
            offset += bytes;
        }
        Ok(())
    }

    /// Applies one record to the index and the hard states. The error describes why the record
    /// cannot be part of an intact log.
    fn apply(&mut self, record: &Record, location: Location) -> Result<(), String> {
        let header = &record.header;
        let group = GroupId(header.group);
        // Copy the payload, because a slice would keep the whole segment in memory for a single
        // vote.
        let payload = || Bytes::copy_from_slice(&record.payload);
        match header.kind {
            Kind::Entry => {
                let pushed =
                    self.index.push_recovered(group, header.index, header.term, PayloadSource::Written(location));
                pushed.map_err(|expected| {
                    format!(
                        "the write-ahead log of partition {group} has entry {} instead of entry {expected}",
                        header.index
                    )
                })?;
            }
            Kind::Vote => self.hard_states.entry(group).or_default().vote = Some(payload()),
            Kind::Committed => self.hard_states.entry(group).or_default().committed = Some(payload()),
            Kind::Truncate => {
                let after = (header.flags & FLAG_TRUNCATE_ALL == 0).then_some(header.index);
                self.index.truncate(group, after);
            }
            Kind::Purge => {
                self.hard_states.entry(group).or_default().purged = Some((header.index, payload()));
                self.index.purge(group, header.index);
            }
            Kind::RemoveGroup => {
                self.hard_states.remove(&group);
                self.index.remove_group(group);
            }
            Kind::SegmentHeader | Kind::BatchHeader | Kind::HighWaterMark => {
                return Err(format!("unexpected record {:?} inside a batch of writes", header.kind));
            }
        }
        Ok(())
    }

    /// Checks the recovered state for missing entries and lost batches.
    fn check_completeness(&mut self) {
        for group in self.index.groups().collect::<BTreeSet<_>>() {
            let bounds = self.index.bounds(group);
            let purged = self.index.purged(group);
            if let (Some(bounds), Some(purged)) = (bounds, purged)
                && bounds.first > purged + 1
            {
                let reason = format!(
                    "partition {group} has a gap in its log: entries up to {purged} were purged, but the first \
                     stored entry is {}",
                    bounds.first
                );
                self.corruption.get_or_insert(reason);
            }
        }

        let last = self.end.map_or(0, |end| end.sequence);
        match self.mark {
            MarkState::At { sequence, .. } => self.has_lost_tail = sequence > last,
            MarkState::Absent | MarkState::Unreadable if last > 0 => {
                self.corruption.get_or_insert(
                    "cannot check that the write-ahead log is complete: its high-water mark is missing or unreadable"
                        .to_owned(),
                );
            }
            // A log without any batch is new, so its mark may not have been written yet.
            MarkState::Absent | MarkState::Unreadable => {}
        }
    }
}

/// The result of scanning one segment: where its batches end, and whether it is torn or corrupt.
struct SegmentScan {
    end: Option<LogEnd>,
    torn_bytes: u64,
    corruption: Option<String>,
}

/// Reads a segment's consecutive valid batches, then searches the rest of the segment for later
/// batches, which would indicate corruption.
fn scan_segment(bytes: &Bytes, segment_header: &SegmentHeader) -> SegmentScan {
    let mut end = None;
    let mut offset = SegmentHeader::BYTES;
    while let Some(batch) = Batch::read_at(bytes, segment_header, offset, end) {
        offset = batch.end;
        end = Some(batch.log_end(segment_header.epoch));
    }

    let expected = end.map_or(segment_header.base_sequence, |end: LogEnd| end.sequence + 1);
    let mut scan = SegmentScan { end, torn_bytes: 0, corruption: None };
    for position in batch_header_candidates(offset, bytes) {
        let Some(batch_header) = BatchHeader::decode(&bytes.slice(position..), segment_header.crc_init()) else {
            continue;
        };
        // A crash can damage only the batch that directly follows the valid ones.
        let is_torn_tail = position == offset && batch_header.sequence == expected;
        if is_torn_tail {
            scan.torn_bytes = BatchHeader::BYTES as u64 + u64::from(batch_header.bytes);
        } else {
            let epoch = segment_header.epoch;
            let reason = format!(
                "write-ahead log segment {epoch}: expected batch {expected} at byte {offset}, but found batch {} at \
                 byte {position}",
                batch_header.sequence
            );
            scan.corruption = Some(reason);
            break;
        }
    }
    scan
}

/// Returns the offsets from `offset` onwards at which a batch header could start. Runs of zeros,
/// which make up nearly all of the space after the last batch, are skipped quickly.
fn batch_header_candidates(offset: usize, bytes: &Bytes) -> impl Iterator<Item = usize> {
    const CHUNK_BYTES: usize = 1_024;
    let end = bytes.len().saturating_sub(BatchHeader::BYTES - 1);
    let chunks = (offset..end).step_by(CHUNK_BYTES).map(move |from| from..end.min(from + CHUNK_BYTES));
    let nonzero_chunks = chunks.filter(|chunk| bytes[chunk.clone()] != [0; CHUNK_BYTES][..chunk.len()]);
    nonzero_chunks.flatten().filter(|position| BatchHeader::may_begin(&bytes[*position..]))
}

/// A valid batch.
struct Batch {
    header: BatchHeader,
    /// Byte offset of the first record after the batch header.
    start: usize,
    /// Byte offset just past the batch's last record.
    end: usize,
    records: Vec<Record>,
}

impl Batch {
    /// Reads the batch at offset `offset`. Returns `None` if it is invalid or does not follow
    /// `previous`.
    fn read_at(
        bytes: &Bytes,
        segment_header: &SegmentHeader,
        offset: usize,
        previous: Option<LogEnd>,
    ) -> Option<Batch> {
        if offset > bytes.len() {
            return None;
        }
        let crc_init = segment_header.crc_init();
        let batch_header = BatchHeader::decode(&bytes.slice(offset..), crc_init)?;
        let start = offset + BatchHeader::BYTES;
        let end = start.checked_add(batch_header.bytes as usize)?;
        let body = bytes.get(start..end)?;

        let is_successor = match previous {
            Some(previous) => {
                (batch_header.sequence, batch_header.previous_epoch, batch_header.previous_end)
                    == (previous.sequence + 1, previous.epoch, previous.position)
            }
            None => batch_header.sequence == segment_header.base_sequence,
        };
        let is_intact = crc32c::crc32c(body) == batch_header.checksum || probe::planted("torn-tail-accepted");
        if !is_successor || !is_intact {
            return None;
        }
        let records = decode_records(bytes.slice(start..end), crc_init)?;
        Some(Batch { header: batch_header, start, end, records })
    }

    fn log_end(&self, epoch: u64) -> LogEnd {
        let batch_header = &self.header;
        LogEnd {
            sequence: batch_header.sequence,
            epoch,
            position: self.end as u64,
            oldest_epoch: batch_header.oldest_epoch,
        }
    }
}

/// Decodes all records of a batch. Returns `None` unless `body` consists entirely of valid records.
fn decode_records(mut body: Bytes, crc_init: CrcInit) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while !body.is_empty() {
        let record = record::decode_in_batch(&body, crc_init)?;
        body = body.slice(record::record_bytes(record.payload.len())..);
        records.push(record);
    }
    Some(records)
}
