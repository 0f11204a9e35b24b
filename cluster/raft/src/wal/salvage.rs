//! Reads every whole record of a damaged log, also those behind the damage.
//!
//! Each record has a checksum of its own, so reading resumes at the next position at which one
//! matches. What the records mean across a gap is for [`crate::repair`] to decide.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use nethical_env::{Disk, read_all};
use nethical_protocol::ids::GroupId;

use super::WalEntry;
use super::mark::{self, MarkState};
use super::record::{self, BatchMark, FLAG_ALL, Kind, Record, SegmentHead};
use super::segment::{DIRECTORY, number_of, path_of};

/// One step of a damaged log, in the order of writing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Bytes that are no record. They may have held any changes of any groups.
    Gap,
    /// An entry was appended.
    Entry(GroupId, WalEntry),
    /// A vote was saved.
    Vote(GroupId, Bytes),
    /// A committed position was saved.
    Committed(GroupId, Bytes),
    /// The entries after this index were removed, or all.
    Truncate(GroupId, Option<u64>),
    /// The entries up to this index were removed.
    Purge(GroupId, u64),
    /// Everything of the group was removed.
    Forget(GroupId),
}

/// A whole record with its place: the segment's epoch, and the offsets of its start and end.
struct Found {
    epoch: u64,
    start: u64,
    end: u64,
    record: Record,
    /// The content of a batch's mark.
    mark: Option<BatchMark>,
    /// True for the mark of a batch without damage.
    is_whole_batch: bool,
}

/// Returns the steps of the log up to its last whole batch. `None` if the log has lost its end, or
/// if nothing shows where it ended.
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
            // What follows the last whole batch was torn by a crash, and never acknowledged.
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

/// All whole records of a segment.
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

/// Converts records to steps, with a gap wherever one does not follow the other.
///
/// A whole record may be in a wrong place: a torn batch can outlast the shorter one that replaced
/// it, and a misdirected write copies records. Each mark names the place where the batch before it
/// ended, which exposes both.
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
    // Copies the payload. A slice would keep the whole segment in memory.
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
