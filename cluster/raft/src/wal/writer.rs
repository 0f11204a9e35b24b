//! The single task that writes to the log. It takes the queued changes as one batch, writes and
//! syncs the batch, and runs the callbacks.
//!
//! The next batch accumulates while the current one is written, so batches grow with load and no
//! timer is needed. A failed write or fsync is fatal and is not retried, because the kernel may
//! have dropped the dirty pages.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rand::Rng;
use rand_chacha::ChaCha12Rng;

use nethical_env;
use nethical_env::{File, Scope};
use nethical_protocol::ids::GroupId;
use nethical_protocol::probe;

use super::WalOptions;
use super::index::Location;
use super::mark::MarkTarget;
use super::queue::{BatchSpace, Change, NextBatch, Op, SegmentFile, Shared, WrittenLocation};
use super::record::{
    BatchHeader, CrcInit, FLAG_HARD_STATE, FLAG_TRUNCATE_ALL, Header, Kind, SegmentHeader, encode, record_bytes,
};
use super::recover::{HardState, LogEnd};
use super::segment::SegmentPool;

/// The segment that is currently being written.
pub(super) struct CurrentSegment {
    pub(super) epoch: u64,
    pub(super) crc_init: CrcInit,
    pub(super) file: Arc<dyn File>,
    /// Byte offset at which the next batch will be written.
    pub(super) end: u64,
}

/// The writer task's private state.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) pool: SegmentPool,
    pub(super) current: Option<CurrentSegment>,
    /// Where the last batch ended. The sequence number is 0 until the first batch is written.
    pub(super) end: LogEnd,
    pub(super) highest_epoch: u64,
    /// Epoch of the oldest segment that is still needed after the last batch. Older segments are
    /// recycled only after the next batch has recorded this epoch on disk. Recovery starts from the
    /// recorded epoch, so it never looks for a recycled segment.
    pub(super) oldest_needed_epoch: u64,
    /// The last batch that was passed to the high-water mark task.
    pub(super) last_marked: LogEnd,
    pub(super) mark_target: Arc<MarkTarget>,
    pub(super) rng: ChaCha12Rng,
    pub(super) scope: Scope,
    pub(super) options: WalOptions,
}

/// An encoded batch.
struct EncodedBatch {
    bytes: Bytes,
    /// Byte offset of the batch in the segment.
    offset: u64,
    locations: Vec<WrittenLocation>,
}

impl Writer {
    /// Writes batches until the node's scope is killed or the disk fails.
    pub(super) async fn run(mut self) {
        loop {
            let Some(batch) = self.shared.take_batch(&self.batch_space()) else {
                self.shared.write_requested.notified().await;
                continue;
            };
            let NextBatch { ops, lazy_commits, oldest_needed_epoch, needs_new_segment } = batch;

            self.shared.watchdog.lock().begin_batch(self.options.clock.now());
            let (ops, result) = self.write_batch(ops, lazy_commits, needs_new_segment).await;
            if self.scope.is_killed() {
                return;
            }

            let needs_probe_batch = self.shared.watchdog.lock().end_batch(self.options.clock.now());
            if needs_probe_batch {
                // An idle or stalled node may get nothing else to write.
                self.shared.push(Op {
                    group: GroupId::default(),
                    change: Change::Flush,
                    on_durable: None,
                    queue_permit: None,
                });
            }

            match result {
                Ok(locations) => {
                    nethical_env::fault_point(&*self.options.clock, "append.acknowledge").await;
                    self.complete_batch(ops, &locations, oldest_needed_epoch);
                    nethical_env::fault_point(&*self.options.clock, "append.acknowledged").await;
                    if let Some(current) = self.current.as_ref().filter(|_| probe::planted("acknowledge-before-sync")) {
                        let _ = current.file.sync().await;
                    }
                }
                Err(error) => {
                    (self.options.on_fatal)(&error);
                    self.shared.fail(&error, ops);
                    return;
                }
            }
        }
    }

    /// Returns how many bytes of records the next batch may have, both if it continues the current
    /// segment and if it starts a new one.
    fn batch_space(&self) -> BatchSpace {
        let segment_bytes = self.options.segment_bytes;
        let batch_bytes_max = self.options.batch_bytes_max;
        let hard_states_bytes: usize = self.shared.hard_states.lock().values().map(hard_state_bytes).sum();
        let bytes_after_headers = segment_bytes as usize - SegmentHeader::BYTES - BatchHeader::BYTES;

        let current = self.current.as_ref();
        let unused_bytes = current.map(|current| segment_bytes.saturating_sub(current.end) as usize);
        // A segment with no room for a batch header is treated as full, even for an empty batch.
        let free_bytes = unused_bytes.and_then(|bytes| bytes.checked_sub(BatchHeader::BYTES));
        BatchSpace {
            current_segment_free_bytes: free_bytes.map(|bytes| bytes.min(batch_bytes_max)),
            new_segment_free_bytes: bytes_after_headers.saturating_sub(hard_states_bytes).min(batch_bytes_max),
            epoch: current.map_or(self.highest_epoch, |current| current.epoch),
        }
    }

    /// Writes one batch durably. Returns its changes and the locations of its entries.
    async fn write_batch(
        &mut self,
        ops: Vec<Op>,
        lazy_commits: Vec<(GroupId, Bytes)>,
        needs_new_segment: bool,
    ) -> (Vec<Op>, io::Result<Vec<WrittenLocation>>) {
        let mut segment_header = None;
        if needs_new_segment {
            match self.begin_segment().await {
                Ok(new_header) => segment_header = Some(new_header),
                Err(error) => return (ops, Err(error)),
            }
        }
        let result = match self.encode_batch(segment_header, &ops, lazy_commits) {
            Ok(encoded) => self.write_encoded(encoded).await,
            Err(error) => Err(error),
        };
        (ops, result)
    }

    /// Writes and syncs a batch, and advances the end of the log. Returns the locations of its
    /// entries.
    async fn write_encoded(&mut self, encoded: EncodedBatch) -> io::Result<Vec<WrittenLocation>> {
        let current = self
            .current
            .as_mut()
            .ok_or_else(|| io::Error::other("cannot write to the write-ahead log: no segment file is open"))?;
        let bytes = encoded.bytes.len() as u64;
        nethical_env::fault_point(&*self.options.clock, "wal.sync.before").await;
        if probe::planted("acknowledge-before-sync") {
            current.file.write_at(encoded.offset, encoded.bytes).await?
        } else {
            current.file.write_and_sync(encoded.offset, encoded.bytes).await?
        }
        nethical_env::fault_point(&*self.options.clock, "wal.sync.after").await;

        current.end = encoded.offset + bytes;
        let sequence = self.end.sequence + 1;
        let epoch = current.epoch;
        let position = current.end;
        self.end = LogEnd { sequence, epoch, position, oldest_epoch: self.oldest_needed_epoch };
        self.shared.state.lock().stats.written_bytes += bytes;
        Ok(encoded.locations)
    }

    /// Starts a new segment in a free file.
    async fn begin_segment(&mut self) -> io::Result<SegmentHeader> {
        let epoch = self.highest_epoch + 1;
        let file = self.pool.take(epoch).await?;
        let segment_header = SegmentHeader {
            epoch,
            salt: self.rng.next_u64(),
            previous_epoch: self.end.epoch,
            base_sequence: self.end.sequence + 1,
        };
        if self.end.epoch == 0 {
            // This is the first segment of a new or reset log, so no older segment is needed.
            self.oldest_needed_epoch = epoch;
        }
        self.highest_epoch = epoch;
        let segment_file = SegmentFile { file: file.clone(), crc_init: segment_header.crc_init() };
        self.shared.state.lock().files.insert(epoch, segment_file);
        self.current = Some(CurrentSegment { epoch, crc_init: segment_header.crc_init(), file, end: 0 });
        Ok(segment_header)
    }

    /// Encodes the changes and committed positions as one batch, and applies them to the hard
    /// states. `segment_header` is given if the batch starts a new segment. The batch then also
    /// repeats the hard state of every group.
    fn encode_batch(
        &mut self,
        segment_header: Option<SegmentHeader>,
        ops: &[Op],
        lazy_commits: Vec<(GroupId, Bytes)>,
    ) -> io::Result<EncodedBatch> {
        let current = self
            .current
            .as_ref()
            .ok_or_else(|| io::Error::other("cannot write to the write-ahead log: no segment file is open"))?;
        let offset = current.end;
        let epoch = current.epoch;
        let crc_init = current.crc_init;

        // The extra capacity is for the headers and hard states, and is only an estimate.
        let changes_bytes: usize = ops.iter().map(|op| op.change.bytes()).sum();
        let mut out = BytesMut::with_capacity(changes_bytes + 4096);
        if let Some(segment_header) = segment_header {
            segment_header.encode(&mut out);
        }
        // Leave room for the batch header. It contains the checksum of the records, so it is filled
        // in last.
        let header_offset = out.len();
        out.resize(header_offset + BatchHeader::BYTES, 0);

        let mut builder = BatchBuilder { out, offset, epoch, crc_init, locations: Vec::new() };
        let mut hard_states = self.shared.hard_states.lock();
        if segment_header.is_some() {
            hard_states.iter().for_each(|(group, hard_state)| builder.put_hard_state(*group, hard_state));
        }
        for op in ops {
            builder.put_op(op);
            update_hard_state(&mut hard_states, op);
        }
        for (group, committed) in lazy_commits {
            builder.put(Header { group: group.0, ..Header::with_kind(Kind::Committed) }, &committed);
            hard_states.entry(group).or_default().committed = Some(committed);
        }
        drop(hard_states);

        let mut out = builder.out;
        let locations = builder.locations;
        if offset + out.len() as u64 > self.options.segment_bytes {
            let message = "the Raft votes and log positions of this node's partitions do not fit into a \
                 write-ahead log segment";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }

        let content = &out[header_offset + BatchHeader::BYTES..];
        let batch_header = BatchHeader {
            sequence: self.end.sequence + 1,
            previous_epoch: self.end.epoch,
            previous_end: self.end.position,
            oldest_epoch: self.oldest_needed_epoch,
            bytes: content.len() as u32,
            checksum: crc32c::crc32c(content),
        };
        let mut header_bytes = BytesMut::with_capacity(BatchHeader::BYTES);
        batch_header.encode(&mut header_bytes, crc_init);
        out[header_offset..header_offset + BatchHeader::BYTES].copy_from_slice(&header_bytes);
        Ok(EncodedBatch { bytes: out.freeze(), offset, locations })
    }

    /// Runs the callbacks of a durable batch, frees unneeded segments and advances the high-water
    /// mark when it is due.
    fn complete_batch(&mut self, ops: Vec<Op>, locations: &[WrittenLocation], oldest_needed_epoch: Option<u64>) {
        {
            let mut state = self.shared.state.lock();
            state.mark_written(locations);
            let stats = &mut state.stats;
            stats.sequence = self.end.sequence;
            stats.batches += 1;
        }

        for Op { on_durable, queue_permit, .. } in ops {
            drop(queue_permit);
            if let Some(on_durable) = on_durable {
                on_durable(Ok(()));
            }
        }

        self.oldest_needed_epoch = self.oldest_needed_epoch.max(oldest_needed_epoch.unwrap_or(0));
        self.reclaim();

        let is_new_segment = self.end.epoch > self.last_marked.epoch;
        if is_new_segment || self.end.sequence - self.last_marked.sequence >= self.options.mark_interval_batches {
            self.last_marked = self.end;
            self.mark_target.set(self.end.sequence);
        }
    }

    /// Frees the segments that the last batch recorded as unneeded. Once the current segment is
    /// half full, this method also makes sure that a file will be ready for the next segment.
    fn reclaim(&mut self) {
        let freed = self.pool.reclaim(self.end.oldest_epoch);
        if self.end.position > self.options.segment_bytes / 2 {
            self.pool.preallocate_in_background();
        }
        let (live, free) = self.pool.counts();
        let mut state = self.shared.state.lock();
        for epoch in freed {
            state.files.remove(&epoch);
        }
        let stats = &mut state.stats;
        stats.live_segments = live;
        stats.free_segments = free;
        stats.prepared_bytes = self.pool.prepared_bytes;
    }
}

fn hard_state_bytes(hard_state: &HardState) -> usize {
    let values = [&hard_state.vote, &hard_state.committed].into_iter().flatten();
    let purged = hard_state.purged.as_ref().map_or(0, |(_, payload)| record_bytes(payload.len()));
    values.map(|value| record_bytes(value.len())).sum::<usize>() + purged
}

/// Applies a change to the hard state that is repeated at the start of each segment.
fn update_hard_state(hard_states: &mut BTreeMap<GroupId, HardState>, op: &Op) {
    match &op.change {
        Change::Vote(vote) => hard_states.entry(op.group).or_default().vote = Some(vote.clone()),
        Change::Purge(up_to, payload) => {
            hard_states.entry(op.group).or_default().purged = Some((*up_to, payload.clone()));
        }
        Change::RemoveGroup => {
            hard_states.remove(&op.group);
        }
        Change::Append { .. } | Change::Truncate(_) | Change::Flush => {}
    }
}

/// Records of a batch that is being encoded.
struct BatchBuilder {
    out: BytesMut,
    /// Byte offset of `out` in the segment.
    offset: u64,
    epoch: u64,
    crc_init: CrcInit,
    locations: Vec<WrittenLocation>,
}

impl BatchBuilder {
    fn put(&mut self, header: Header, payload: &[u8]) {
        encode(&mut self.out, self.crc_init, header, payload);
    }

    /// Repeats a group's purged position, vote and committed position at the start of a segment.
    fn put_hard_state(&mut self, group: GroupId, hard_state: &HardState) {
        let header = |kind| Header { flags: FLAG_HARD_STATE, group: group.0, ..Header::with_kind(kind) };
        if let Some((up_to, payload)) = &hard_state.purged {
            self.put(Header { index: *up_to, ..header(Kind::Purge) }, payload);
        }
        for (kind, value) in [(Kind::Vote, &hard_state.vote), (Kind::Committed, &hard_state.committed)] {
            if let Some(value) = value {
                self.put(header(kind), value);
            }
        }
    }

    fn put_op(&mut self, op: &Op) {
        let header = |kind| Header { group: op.group.0, ..Header::with_kind(kind) };
        match &op.change {
            Change::Append { entries, ticket } => {
                for (ticket, entry) in (*ticket..).zip(entries) {
                    let offset = (self.offset + self.out.len() as u64) as u32;
                    let bytes = record_bytes(entry.payload.len()) as u32;
                    let location = Location { epoch: self.epoch, offset, bytes };
                    self.locations.push(WrittenLocation { group: op.group, index: entry.index, ticket, location });
                    self.put(Header { term: entry.term, index: entry.index, ..header(Kind::Entry) }, &entry.payload);
                }
            }
            Change::Vote(vote) => self.put(header(Kind::Vote), vote),
            Change::Truncate(Some(after)) => self.put(Header { index: *after, ..header(Kind::Truncate) }, &[]),
            Change::Truncate(None) => self.put(Header { flags: FLAG_TRUNCATE_ALL, ..header(Kind::Truncate) }, &[]),
            Change::Purge(up_to, payload) => self.put(Header { index: *up_to, ..header(Kind::Purge) }, payload),
            Change::RemoveGroup => self.put(header(Kind::RemoveGroup), &[]),
            Change::Flush => {}
        }
    }
}
