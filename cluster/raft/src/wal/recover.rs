//! Recovers the write-ahead log at startup. Recovery finds the valid batches and detects torn
//! writes and data loss.
//!
//! Each batch records where the previous batch ended, so the batches form a single *chain* across
//! all segments. The chain can end abnormally in three ways:
//!
//! - A *torn tail* is an invalid batch with no later batch after it. It was never reported as
//!   durable, so it is discarded.
//! - *Corruption* (`rot` in the code) is an invalid batch followed by a later batch. A crash cannot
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
use super::record::{self, BatchMark, FLAG_ALL, Kind, Record, Seed, SegmentHead, newer_version};
use super::segment::{DIRECTORY, FreeFile, number_of, path_of};

/// A group's latest vote, committed position and purged position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Heads {
    pub(super) vote: Option<Bytes>,
    pub(super) committed: Option<Bytes>,
    pub(super) purged: Option<(u64, Bytes)>,
}

/// A segment file with a valid header.
pub(super) struct Segment {
    pub(super) head: SegmentHead,
    number: u64,
    pub(super) file: Arc<dyn File>,
    bytes: u64,
    /// Whether the file has the full segment size (see [`FreeFile::is_whole`]).
    is_whole: bool,
}

impl Segment {
    /// Converts the segment into a file for the segment pool.
    pub(super) fn into_file(self) -> FreeFile {
        FreeFile { number: self.number, file: self.file, is_whole: self.is_whole }
    }
}

/// End of the chain of batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct End {
    pub(super) sequence: u64,
    pub(super) epoch: u64,
    pub(super) position: u64,
    pub(super) oldest_epoch: u64,
}

/// Result of reading the log.
#[derive(Default)]
pub(super) struct RecoveredLog {
    pub(super) heads: BTreeMap<GroupId, Heads>,
    pub(super) index: Index,
    /// The segments that are still needed, oldest first. The last one is the current segment.
    pub(super) chain: Vec<Segment>,
    pub(super) free: Vec<FreeFile>,
    pub(super) end: Option<End>,
    pub(super) highest_epoch: u64,
    /// Segment epochs that appear in the header of more than one file.
    duplicates: BTreeSet<u64>,
    pub(super) next_number: u64,
    pub(super) mark: MarkState,
    pub(super) lost_tail: bool,
    pub(super) torn_bytes: u64,
    pub(super) rot: Option<String>,
}

/// Reads the whole log without modifying it. The files are also synced, so that all recovered data
/// is durable.
pub(super) async fn recover(disk: &dyn Disk, segment_bytes: u64) -> Result<RecoveredLog, WalError> {
    let names = disk.list(DIRECTORY).await?;
    let mark = mark::read(disk, &names).await?;
    let next_number = names.iter().filter_map(|name| number_of(name)).max().map_or(0, |number| number + 1);
    let mut found = RecoveredLog { next_number, mark, ..RecoveredLog::default() };
    let mut segments = found.open_all(disk, &names, segment_bytes).await?;
    if let Some((last, scan)) = found.find_last(&mut segments).await? {
        found.link(last, &scan, segments);
        found.replay_all().await?;
        if found.rot.is_none() && found.end != scan.end {
            found.rot = Some(format!(
                "the write-ahead log is corrupt: replay ended at {:?}, but the last segment ends at {:?}",
                found.end, scan.end
            ));
        }
        found.rot = scan.rot.or(found.rot.take());
        found.torn_bytes = scan.torn_bytes;
    }
    found.judge();
    disk.sync_dir(DIRECTORY).await?;
    Ok(found)
}

impl RecoveredLog {
    /// Opens all segment files, and returns the segments that have a valid header, keyed by epoch.
    async fn open_all(
        &mut self,
        disk: &dyn Disk,
        names: &[String],
        segment_bytes: u64,
    ) -> Result<BTreeMap<u64, Segment>, WalError> {
        let mut segments = BTreeMap::new();
        for number in names.iter().filter_map(|name| number_of(name)) {
            let file = disk.open_log(&path_of(number), false).await?;
            // Sync the file. After a killed process or a failed sync, the page cache may hold data
            // that is not on the disk.
            if !probe::planted("wal-not-synced-at-startup") {
                file.settle().await?;
            }
            let bytes = file.len().await?;
            let is_whole = bytes >= segment_bytes;
            let start = file.read_at(0, SegmentHead::BYTES).await?;
            if let Some(version) = newer_version(&start) {
                return Err(WalError::Newer { path: path_of(number), version });
            }
            let Some(head) = SegmentHead::decode(&start) else {
                self.free.push(FreeFile { number, file, is_whole });
                continue;
            };
            self.highest_epoch = self.highest_epoch.max(head.epoch);
            if segments.insert(head.epoch, Segment { head, number, file, bytes, is_whole }).is_some() {
                self.duplicates.insert(head.epoch);
            }
        }
        Ok(segments)
    }

    /// Returns the newest segment that contains a batch. There can be a newer, empty segment if a
    /// crash lost the first batch written to it. Such empty segments are freed.
    async fn find_last(&mut self, segments: &mut BTreeMap<u64, Segment>) -> io::Result<Option<(Segment, Scan)>> {
        while let Some((_, segment)) = segments.pop_last() {
            let bytes = segment.file.read_at(0, segment.bytes as usize).await?;
            let scan = scan(&bytes, &segment.head);
            if scan.end.is_some() || scan.rot.is_some() {
                return Ok(Some((segment, scan)));
            }
            self.free.push(segment.into_file());
        }
        Ok(None)
    }

    /// Follows the chain from its last segment back to the oldest segment that is still needed, and
    /// frees all other segments.
    fn link(&mut self, last: Segment, scan: &Scan, mut segments: BTreeMap<u64, Segment>) {
        let oldest = scan.end.map_or(last.head.epoch, |end| end.oldest_epoch);
        let mut epoch = last.head.epoch;
        let mut previous = last.head.previous_epoch;
        self.chain.push(last);
        while epoch > oldest {
            let Some(segment) = segments.remove(&previous).filter(|segment| segment.head.epoch < epoch) else {
                self.rot = Some(format!("write-ahead log segment {previous} is missing before segment {epoch}"));
                break;
            };
            epoch = segment.head.epoch;
            previous = segment.head.previous_epoch;
            self.chain.push(segment);
        }
        self.chain.reverse();
        if let Some(segment) = self.chain.iter().find(|segment| self.duplicates.contains(&segment.head.epoch)) {
            self.rot = Some(format!("more than one file contains write-ahead log segment {}", segment.head.epoch));
        }
        self.free.extend(segments.into_values().map(Segment::into_file));
    }

    /// Applies the chain's batches in order, stopping at the first corruption.
    async fn replay_all(&mut self) -> io::Result<()> {
        for number in 0..self.chain.len() {
            let segment = &self.chain[number];
            let ended = self.end.map_or(0, |end| end.sequence);
            if number > 0 && ended + 1 != segment.head.base_sequence {
                let epoch = segment.head.epoch;
                let base = segment.head.base_sequence;
                self.rot.get_or_insert(format!(
                    "write-ahead log segment {epoch} begins with batch {base}, but the previous segment ends \
                     with batch {ended}"
                ));
                return Ok(());
            }
            let bytes = segment.file.read_at(0, segment.bytes as usize).await?;
            let head = segment.head;
            let mut at = SegmentHead::BYTES;
            while let Some(batch) = Batch::at(&bytes, &head, at, self.end) {
                if let Err(why) = self.replay(&batch, head.epoch) {
                    let sequence = batch.mark.sequence;
                    self.rot
                        .get_or_insert(format!("batch {sequence} in write-ahead log segment {}: {why}", head.epoch));
                    return Ok(());
                }
                at = batch.end;
                self.end = Some(batch.end_of(head.epoch));
            }
        }
        Ok(())
    }

    fn replay(&mut self, batch: &Batch, epoch: u64) -> Result<(), String> {
        let mut at = batch.start;
        for record in &batch.records {
            let bytes = record::record_bytes(record.payload.len());
            let location = Location { epoch, offset: at as u32, bytes: bytes as u32 };
            self.apply(record, location)?;
            at += bytes;
        }
        Ok(())
    }

    fn apply(&mut self, record: &Record, location: Location) -> Result<(), String> {
        let header = &record.header;
        let group = GroupId(header.group);
        // Copy the payload, because a slice would keep the whole segment in memory for a single
        // vote.
        let payload = || Bytes::copy_from_slice(&record.payload);
        match header.kind {
            Kind::Entry => {
                let pushed = self.index.restore(group, header.index, header.term, PayloadSource::Written(location));
                pushed.map_err(|expected| {
                    format!(
                        "the write-ahead log of partition {group} has entry {} instead of entry {expected}",
                        header.index
                    )
                })?;
            }
            Kind::Vote => self.heads.entry(group).or_default().vote = Some(payload()),
            Kind::Committed => self.heads.entry(group).or_default().committed = Some(payload()),
            Kind::Truncate => {
                let after = (header.flags & FLAG_ALL == 0).then_some(header.index);
                self.index.truncate(group, after);
            }
            Kind::Purge => {
                self.heads.entry(group).or_default().purged = Some((header.index, payload()));
                self.index.purge(group, header.index);
            }
            Kind::Forget => {
                self.heads.remove(&group);
                self.index.forget(group);
            }
            Kind::SegmentHead | Kind::BatchMark | Kind::Mark => {
                return Err(format!("unexpected record {:?} inside a batch of writes", header.kind));
            }
        }
        Ok(())
    }

    /// Checks the recovered state for missing entries and lost batches.
    fn judge(&mut self) {
        for group in self.index.groups().collect::<BTreeSet<_>>() {
            let bounds = self.index.bounds(group);
            let purged = self.index.purged(group);
            if let (Some(bounds), Some(purged)) = (bounds, purged)
                && bounds.first > purged + 1
            {
                let why = format!(
                    "partition {group} has a gap in its log: entries up to {purged} were purged, but the first \
                     stored entry is {}",
                    bounds.first
                );
                self.rot.get_or_insert(why);
            }
        }
        let last = self.end.map_or(0, |end| end.sequence);
        match self.mark {
            MarkState::At { sequence, .. } => self.lost_tail = sequence > last,
            MarkState::Absent | MarkState::Unreadable if last > 0 => {
                self.rot.get_or_insert(
                    "cannot check that the write-ahead log is complete: its high-water mark is missing or unreadable"
                        .to_owned(),
                );
            }
            MarkState::Absent | MarkState::Unreadable => {}
        }
    }
}

/// The result of scanning one segment: where its batches end, and whether it is torn or corrupt.
struct Scan {
    end: Option<End>,
    torn_bytes: u64,
    rot: Option<String>,
}

/// Reads a segment's consecutive valid batches, then searches the rest of the segment for later
/// batches, which would indicate corruption.
fn scan(bytes: &Bytes, head: &SegmentHead) -> Scan {
    let mut end = None;
    let mut at = SegmentHead::BYTES;
    while let Some(batch) = Batch::at(bytes, head, at, end) {
        at = batch.end;
        end = Some(batch.end_of(head.epoch));
    }
    let expected = end.map_or(head.base_sequence, |end: End| end.sequence + 1);
    let mut scan = Scan { end, torn_bytes: 0, rot: None };
    for position in marks_from(at, bytes) {
        let Some(mark) = BatchMark::decode(&bytes.slice(position..), head.seed()) else { continue };
        if position == at && mark.sequence == expected {
            scan.torn_bytes = BatchMark::BYTES as u64 + u64::from(mark.bytes);
        } else {
            let epoch = head.epoch;
            let why = format!(
                "write-ahead log segment {epoch}: expected batch {expected} at byte {at}, but found batch {} at byte \
                 {position}",
                mark.sequence
            );
            scan.rot = Some(why);
            break;
        }
    }
    scan
}

/// Returns the offsets from `at` onwards at which a batch header could start. Runs of zeros, which
/// make up nearly all of the space after the last batch, are skipped quickly.
fn marks_from(at: usize, bytes: &Bytes) -> impl Iterator<Item = usize> {
    const PIECE: usize = 1_024;
    let end = bytes.len().saturating_sub(BatchMark::BYTES - 1);
    let pieces = (at..end).step_by(PIECE).map(move |from| from..end.min(from + PIECE));
    let written = pieces.filter(|piece| bytes[piece.clone()] != [0; PIECE][..piece.len()]);
    written.flatten().filter(|position| BatchMark::may_begin(&bytes[*position..]))
}

/// A valid batch.
struct Batch {
    mark: BatchMark,
    /// Byte offset of the first record after the batch header.
    start: usize,
    /// Byte offset just past the batch's last record.
    end: usize,
    records: Vec<Record>,
}

impl Batch {
    /// Reads the batch at offset `at`. Returns `None` if it is invalid or does not follow
    /// `previous`.
    fn at(bytes: &Bytes, head: &SegmentHead, at: usize, previous: Option<End>) -> Option<Batch> {
        if at > bytes.len() {
            return None;
        }
        let seed = head.seed();
        let mark = BatchMark::decode(&bytes.slice(at..), seed)?;
        let start = at + BatchMark::BYTES;
        let end = start.checked_add(mark.bytes as usize)?;
        let body = bytes.get(start..end)?;
        let follows = match previous {
            Some(end) => {
                (mark.sequence, mark.previous_epoch, mark.previous_end) == (end.sequence + 1, end.epoch, end.position)
            }
            None => mark.sequence == head.base_sequence,
        };
        let is_whole = crc32c::crc32c(body) == mark.checksum || probe::planted("torn-tail-accepted");
        if !follows || !is_whole {
            return None;
        }
        let records = records(bytes.slice(start..end), seed)?;
        Some(Batch { mark, start, end, records })
    }

    fn end_of(&self, epoch: u64) -> End {
        let mark = &self.mark;
        End { sequence: mark.sequence, epoch, position: self.end as u64, oldest_epoch: mark.oldest_epoch }
    }
}

/// Decodes all records of a batch. Returns `None` unless `body` consists entirely of valid records.
fn records(mut body: Bytes, seed: Seed) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while !body.is_empty() {
        let record = record::decode_in_batch(&body, seed)?;
        body = body.slice(record::record_bytes(record.payload.len())..);
        records.push(record);
    }
    Some(records)
}
