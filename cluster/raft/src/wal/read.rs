//! Reads log entries. Queued entries come from memory and written entries come from the segment
//! files. Nearby entries are fetched with a single disk read.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use nethical_protocol::ids::GroupId;

use super::WalEntry;
use super::index::{IndexedEntry, Location, PayloadSource};
use super::queue::{SegmentFile, Shared};
use super::record::{self, Kind};

/// Maximum gap in bytes between two entries that are fetched with a single disk read.
const GAP_BYTES_MAX: u32 = 4096;
/// Maximum size of a single disk read, in bytes.
const RUN_BYTES_MAX: u32 = 4 * 1024 * 1024;

/// A contiguous byte range of one segment, fetched with a single disk read.
struct Run {
    segment: SegmentFile,
    epoch: u64,
    start: u32,
    end: u32,
    /// The entries in this range, each with its position in the result and its location on disk.
    wanted: Vec<(usize, Location)>,
}

impl Run {
    fn takes(&self, location: Location) -> bool {
        self.epoch == location.epoch
            && location.offset >= self.end
            && location.offset - self.end <= GAP_BYTES_MAX
            && location.offset + location.bytes - self.start <= RUN_BYTES_MAX
    }
}

pub(super) fn read(
    shared: Arc<Shared>,
    group: GroupId,
    range: Range<u64>,
) -> BoxFuture<'static, io::Result<Vec<WalEntry>>> {
    let planned = plan(&shared, group, range);
    Box::pin(async move {
        let (mut entries, runs) = planned?;
        for run in runs {
            let bytes = run.segment.file.read_at(u64::from(run.start), (run.end - run.start) as usize).await?;
            for (position, location) in run.wanted {
                let entry = &mut entries[position];
                let at = (location.offset - run.start) as usize;
                let found = bytes.get(at..).and_then(|_| record::decode_in_batch(&bytes.slice(at..), run.segment.seed));
                let found = found.filter(|record| {
                    let header = record.header;
                    (header.kind, header.group, header.term, header.index)
                        == (Kind::Entry, group.0, entry.term, entry.index)
                });
                entry.payload =
                    found.map(|record| record.payload).ok_or_else(|| missing(&shared, group, entry.index))?;
            }
        }
        Ok(entries)
    })
}

/// Plans the disk reads while holding the lock. Entries that are on disk are returned with empty
/// payloads, which the caller fills in.
fn plan(shared: &Shared, group: GroupId, range: Range<u64>) -> io::Result<(Vec<WalEntry>, Vec<Run>)> {
    let state = shared.state.lock();
    let mut entries = Vec::new();
    let mut runs: Vec<Run> = Vec::new();
    for IndexedEntry { index, term, place } in state.index.find(group, range) {
        let payload = match place {
            PayloadSource::Queued { payload, .. } => payload,
            PayloadSource::Written(location) => {
                let position = entries.len();
                match runs.last_mut() {
                    Some(run) if run.takes(location) => {
                        run.end = location.offset + location.bytes;
                        run.wanted.push((position, location));
                    }
                    _ => {
                        let segment = state.files.get(&location.epoch).cloned();
                        let segment = segment.ok_or_else(|| {
                            io::Error::other(format!(
                                "partition {group}: cannot read Raft entry {index}, because its write-ahead log \
                                 file is not open"
                            ))
                        })?;
                        runs.push(Run {
                            segment,
                            epoch: location.epoch,
                            start: location.offset,
                            end: location.offset + location.bytes,
                            wanted: vec![(position, location)],
                        });
                    }
                }
                Bytes::new()
            }
        };
        entries.push(WalEntry { term, index, payload });
    }
    Ok((entries, runs))
}

/// Returns the error for a record that failed validation. If the group still has the entry, the
/// record is corrupt. Otherwise the entry was purged, and its segment was recycled during the read.
fn missing(shared: &Shared, group: GroupId, index: u64) -> io::Error {
    if shared.state.lock().index.contains(group, index) {
        let message = format!("partition {group}: Raft entry {index} is corrupt on disk");
        io::Error::new(io::ErrorKind::InvalidData, message)
    } else {
        io::Error::new(
            io::ErrorKind::NotFound,
            format!("partition {group}: Raft entry {index} was purged from the write-ahead log"),
        )
    }
}
