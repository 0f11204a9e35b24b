//! Reads every intact record of a corrupt log, including the records after the corruption.
//!
//! Each record has its own checksum, so reading can resume at the next offset where a checksum
//! matches. The unreadable bytes that are skipped are called a *gap*. [`crate::repair`] decides how
//! to interpret the records on either side of a gap.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use nethical_env::{Disk, read_all};
use nethical_protocol::ids::GroupId;

use super::WalEntry;
use super::mark::{self, MarkState};
use super::record::{self, BatchMark, FLAG_ALL, Kind, Record, SegmentHead};
use super::segment::{DIRECTORY, number_of, path_of};

/// One change read from a corrupt log, or an unreadable range between changes. Steps are listed in
/// write order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// A range of bytes that is not a valid record. It may have contained any changes to any group.
    Gap,
    /// An entry was appended.
    Entry(GroupId, WalEntry),
    /// A vote was saved.
    Vote(GroupId, Bytes),
    /// A committed position was saved.
    Committed(GroupId, Bytes),
    /// The entries after this index were removed, or all entries if the index is `None`.
    Truncate(GroupId, Option<u64>),
    /// The entries up to this index were removed.
    Purge(GroupId, u64),
    /// All of the group's entries and state were removed.
    Forget(GroupId),
}

/// An intact record with its location: the segment's epoch and the record's start and end offsets.
struct Found {
    epoch: u64,
    start: u64,
    end: u64,
    record: Record,
    /// The decoded batch header, if the record is one.
    mark: Option<BatchMark>,
    /// Whether the record is the header of a completely intact batch.
    is_whole_batch: bool,
}

/// Returns the log's steps up to the end of its last intact batch. Returns `None` if acknowledged
/// batches are missing from the end of the log, or if the end cannot be determined.
pub(crate) async fn steps(disk: &dyn Disk) -> io::Result<Option<Vec<Step>>> {
    let names = disk.list(DIRECTORY).await?;
    let MarkState::At { sequence: marked, .. } = mark::read(disk, &names).await? else { return Ok(None) };
    let mut segments = BTreeMap::new();
    for path in names.iter().filter_map(|name| number_of(name)).map(path_of) {
        let start = disk.open(&path, false).await?.read_at(0, SegmentHead::BYTES).await?;
        if let Some(head) = SegmentHead::decode(&start)
            && segments.insert(head.epoch, (head, path)).is_some()
        {
            return Ok(None);
        }
    }
    let mut newest_first = Vec::new();
    let mut last = None::<BatchMark>;
    for (head, path) in segments.values().rev() {
        if last.is_some_and(|last| head.epoch < last.oldest_epoch) {
            break;
        }
        let mut found = records(&read_all(disk, path).await?, head);
        if last.is_none() {
            // Anything after the last intact batch was torn by a crash and never acknowledged.
            let Some(whole) = found.iter().rfind(|one| one.is_whole_batch) else { continue };
            let end = whole.end + whole.mark.map_or(0, |mark| u64::from(mark.bytes));
            last = whole.mark;
            found.retain(|one| one.end <= end);
        }
        newest_first.push(found);
    }
    let is_complete = last.is_some_and(|last| last.sequence >= marked);
    Ok(is_complete.then(|| in_order(newest_first.into_iter().rev().flatten())))
}

/// Returns all intact records of a segment.
fn records(bytes: &Bytes, head: &SegmentHead) -> Vec<Found> {
    let mut found = Vec::new();
    let mut at = SegmentHead::BYTES;
    while at < bytes.len() {
        let record = record::may_begin(&bytes[at..]).then(|| record::decode(&bytes.slice(at..), head.seed()));
        let Some(record) = record.flatten() else {
            at += 1;
            continue;
        };
        let end = at + record::record_bytes(record.payload.len());
        let mark = (record.header.kind == Kind::BatchMark).then(|| BatchMark::decode(&bytes.slice(at..), head.seed()));
        let mark = mark.flatten();
        let is_whole_batch = mark.is_some_and(|mark| {
            bytes.get(end..end + mark.bytes as usize).is_some_and(|body| crc32c::crc32c(body) == mark.checksum)
        });
        found.push(Found { epoch: head.epoch, start: at as u64, end: end as u64, record, mark, is_whole_batch });
        at = end;
    }
    found
}

/// Converts records to steps, inserting a [`Step::Gap`] wherever a record does not directly follow
/// the previous one.
///
/// A record can be intact but not belong at its location. For example, the end of a partly written
/// batch can survive when a shorter batch overwrites it. A disk that writes to the wrong location
/// can also duplicate records. Both cases are detected because each batch header stores where the
/// previous batch ended.
fn in_order(found: impl Iterator<Item = Found>) -> Vec<Step> {
    let mut kept: Vec<Found> = Vec::new();
    for one in found {
        if let Some(mark) = one.mark {
            let is_first = one.start == SegmentHead::BYTES as u64;
            if !is_first && (mark.previous_epoch, mark.previous_end) != (one.epoch, one.start) {
                continue;
            }
            while kept.pop_if(|last| (last.epoch, last.start) >= (mark.previous_epoch, mark.previous_end)).is_some() {}
        }
        kept.push(one);
    }
    let mut steps = Vec::new();
    let mut end = None;
    for one in kept {
        let follows = one.mark.map_or((one.epoch, one.start), |mark| (mark.previous_epoch, mark.previous_end));
        if end.is_some_and(|end| end != follows) {
            steps.push(Step::Gap);
        }
        end = Some((one.epoch, one.end));
        steps.extend(step_of(&one.record));
    }
    steps
}

fn step_of(Record { header, payload }: &Record) -> Option<Step> {
    // Copy the payload, because a slice would keep the whole segment in memory.
    let group = GroupId(header.group);
    let payload = Bytes::copy_from_slice(payload);
    Some(match header.kind {
        Kind::Entry => Step::Entry(group, WalEntry { term: header.term, index: header.index, payload }),
        Kind::Vote => Step::Vote(group, payload),
        Kind::Committed => Step::Committed(group, payload),
        Kind::Truncate => Step::Truncate(group, (header.flags & FLAG_ALL == 0).then_some(header.index)),
        Kind::Purge => Step::Purge(group, header.index),
        Kind::Forget => Step::Forget(group),
        Kind::SegmentHead | Kind::BatchMark | Kind::Mark => return None,
    })
}
