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
use super::mark::Wanted;
use super::queue::{Change, Op, Placed, SegmentFile, Shared, Space, Taken};
use super::record::{BatchMark, FLAG_ALL, FLAG_HEAD, Header, Kind, Seed, SegmentHead, encode, record_bytes};
use super::recover::{End, Heads};
use super::segment::Pool;

/// The segment that is currently being written.
pub(super) struct Current {
    pub(super) epoch: u64,
    pub(super) seed: Seed,
    pub(super) file: Arc<dyn File>,
    /// Byte offset at which the next batch will be written.
    pub(super) end: u64,
}

/// The writer task's private state.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) pool: Pool,
    pub(super) current: Option<Current>,
    /// Where the last batch ended. The sequence number is 0 until the first batch is written.
    pub(super) end: End,
    pub(super) highest_epoch: u64,
    /// Epoch of the oldest segment that is still needed after the last batch. Older segments are
    /// recycled only after the next batch has recorded this epoch on disk. Recovery starts from the
    /// recorded epoch, so it never looks for a recycled segment.
    pub(super) floor: u64,
    /// The last batch that was passed to the high-water mark task.
    pub(super) marked: End,
    pub(super) mark: Arc<Wanted>,
    pub(super) rng: ChaCha12Rng,
    pub(super) scope: Scope,
    pub(super) options: WalOptions,
}

/// An encoded batch.
struct Encoded {
    bytes: Bytes,
    /// Byte offset of the batch in the segment.
    at: u64,
    placed: Vec<Placed>,
}

impl Writer {
    /// Writes batches until the node's scope is killed or the disk fails.
    pub(super) async fn run(mut self) {
        loop {
            let Some(taken) = self.shared.take(&self.space()) else {
                self.shared.wake.notified().await;
                continue;
            };
            let Taken { ops, lazy_commits, floor, fresh } = taken;
            self.shared.watchdog.lock().begin(self.options.clock.now());
            let (ops, result) = self.commit(ops, lazy_commits, fresh).await;
            if self.scope.is_dead() {
                return;
            }
            let needs_batch = self.shared.watchdog.lock().end(self.options.clock.now());
            if needs_batch {
                // An idle or stalled node may get nothing else to write.
                self.shared.push(Op { group: GroupId::default(), change: Change::Flush, done: None, headroom: None });
            }
            match result {
                Ok(placed) => {
                    nethical_env::pass(&*self.options.clock, "append.acknowledge").await;
                    self.finish(ops, &placed, floor);
                    nethical_env::pass(&*self.options.clock, "append.acknowledged").await;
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

    fn space(&self) -> Space {
        let segment_bytes = self.options.segment_bytes;
        let heads_bytes: usize = self.shared.heads.lock().values().map(heads_bytes).sum();
        let fresh_bytes = segment_bytes as usize - SegmentHead::BYTES - BatchMark::BYTES;
        let current = self.current.as_ref();
        let current_bytes = current.map(|current| segment_bytes.saturating_sub(current.end) as usize);
        let batch_bytes_max = self.options.batch_bytes_max;
        // A segment with no room for a batch header is treated as full, even for an empty batch.
        let current_bytes = current_bytes.and_then(|bytes| bytes.checked_sub(BatchMark::BYTES));
        Space {
            current_bytes: current_bytes.map(|bytes| bytes.min(batch_bytes_max)),
            fresh_bytes: fresh_bytes.saturating_sub(heads_bytes).min(batch_bytes_max),
            epoch: current.map_or(self.highest_epoch, |current| current.epoch),
        }
    }

    /// Writes one batch durably. Returns its changes and the locations of its entries.
    async fn commit(
        &mut self,
        ops: Vec<Op>,
        lazy_commits: Vec<(GroupId, Bytes)>,
        fresh: bool,
    ) -> (Vec<Op>, io::Result<Vec<Placed>>) {
        let mut head = None;
        if fresh {
            match self.begin_segment().await {
                Ok(begun) => head = Some(begun),
                Err(error) => return (ops, Err(error)),
            }
        }
        let result = match self.encode(head, &ops, lazy_commits) {
            Ok(encoded) => self.write(encoded).await,
            Err(error) => Err(error),
        };
        (ops, result)
    }

    async fn write(&mut self, encoded: Encoded) -> io::Result<Vec<Placed>> {
        let current = self
            .current
            .as_mut()
            .ok_or_else(|| io::Error::other("cannot write to the write-ahead log: no segment file is open"))?;
        let bytes = encoded.bytes.len() as u64;
        nethical_env::pass(&*self.options.clock, "wal.sync.before").await;
        match probe::planted("acknowledge-before-sync") {
            true => current.file.write_at(encoded.at, encoded.bytes).await?,
            false => current.file.write_and_sync(encoded.at, encoded.bytes).await?,
        }
        nethical_env::pass(&*self.options.clock, "wal.sync.after").await;
        current.end = encoded.at + bytes;
        let sequence = self.end.sequence + 1;
        let epoch = current.epoch;
        let position = current.end;
        self.end = End { sequence, epoch, position, oldest_epoch: self.floor };
        self.shared.state.lock().stats.written_bytes += bytes;
        Ok(encoded.placed)
    }

    /// Starts a new segment in a free file.
    async fn begin_segment(&mut self) -> io::Result<SegmentHead> {
        let epoch = self.highest_epoch + 1;
        let file = self.pool.take(epoch).await?;
        let head = SegmentHead {
            epoch,
            salt: self.rng.next_u64(),
            previous_epoch: self.end.epoch,
            base_sequence: self.end.sequence + 1,
        };
        if self.end.epoch == 0 {
            self.floor = epoch;
        }
        self.highest_epoch = epoch;
        let reader = SegmentFile { file: file.clone(), seed: head.seed() };
        self.shared.state.lock().files.insert(epoch, reader);
        self.current = Some(Current { epoch, seed: head.seed(), file, end: 0 });
        Ok(head)
    }

    fn encode(
        &mut self,
        head: Option<SegmentHead>,
        ops: &[Op],
        lazy_commits: Vec<(GroupId, Bytes)>,
    ) -> io::Result<Encoded> {
        let current = self
            .current
            .as_ref()
            .ok_or_else(|| io::Error::other("cannot write to the write-ahead log: no segment file is open"))?;
        let at = current.end;
        let epoch = current.epoch;
        let seed = current.seed;
        let size: usize = ops.iter().map(|op| op.change.bytes()).sum();
        let mut out = BytesMut::with_capacity(size + 4096);
        if let Some(head) = head {
            head.encode(&mut out);
        }
        let mark_at = out.len();
        out.resize(mark_at + BatchMark::BYTES, 0);
        let mut body = Body { out, at, epoch, seed, placed: Vec::new() };
        let mut all_heads = self.shared.heads.lock();
        if head.is_some() {
            all_heads.iter().for_each(|(group, heads)| body.put_heads(*group, heads));
        }
        for op in ops {
            body.put_op(op);
            note(&mut all_heads, op);
        }
        for (group, committed) in lazy_commits {
            body.put(Header { group: group.0, ..Header::of(Kind::Committed) }, &committed);
            all_heads.entry(group).or_default().committed = Some(committed);
        }
        drop(all_heads);
        let mut out = body.out;
        let placed = body.placed;
        if at + out.len() as u64 > self.options.segment_bytes {
            let message = "the Raft votes and log positions of this node's partitions do not fit into a \
                 write-ahead log segment";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        let content = &out[mark_at + BatchMark::BYTES..];
        let mark = BatchMark {
            sequence: self.end.sequence + 1,
            previous_epoch: self.end.epoch,
            previous_end: self.end.position,
            oldest_epoch: self.floor,
            bytes: content.len() as u32,
            checksum: crc32c::crc32c(content),
        };
        let mut mark_bytes = BytesMut::with_capacity(BatchMark::BYTES);
        mark.encode(&mut mark_bytes, seed);
        out[mark_at..mark_at + BatchMark::BYTES].copy_from_slice(&mark_bytes);
        Ok(Encoded { bytes: out.freeze(), at, placed })
    }

    /// Runs the callbacks of a durable batch, frees unneeded segments and advances the high-water
    /// mark when it is due.
    fn finish(&mut self, ops: Vec<Op>, placed: &[Placed], floor: Option<u64>) {
        {
            let mut state = self.shared.state.lock();
            state.settle(placed);
            let stats = &mut state.stats;
            stats.sequence = self.end.sequence;
            stats.batches += 1;
        }
        for Op { done, headroom, .. } in ops {
            drop(headroom);
            if let Some(done) = done {
                done(Ok(()));
            }
        }
        self.floor = self.floor.max(floor.unwrap_or(0));
        self.reclaim();
        if self.end.epoch > self.marked.epoch || self.end.sequence - self.marked.sequence >= self.options.mark_every {
            self.marked = self.end;
            self.mark.set(self.end.sequence);
        }
    }

    /// Frees the segments that the last batch recorded as unneeded. Once the current segment is
    /// half full, this method also makes sure that a file will be ready for the next segment.
    fn reclaim(&mut self) {
        let freed = self.pool.reclaim(self.end.oldest_epoch);
        if self.end.position > self.options.segment_bytes / 2 {
            self.pool.prepare_ahead();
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

fn heads_bytes(heads: &Heads) -> usize {
    let values = [&heads.vote, &heads.committed].into_iter().flatten();
    let purged = heads.purged.as_ref().map_or(0, |(_, payload)| record_bytes(payload.len()));
    values.map(|value| record_bytes(value.len())).sum::<usize>() + purged
}

/// Applies a change to the per-group state that is repeated at the start of each segment.
fn note(all: &mut BTreeMap<GroupId, Heads>, op: &Op) {
    match &op.change {
        Change::Vote(vote) => all.entry(op.group).or_default().vote = Some(vote.clone()),
        Change::Purge(up_to, payload) => {
            all.entry(op.group).or_default().purged = Some((*up_to, payload.clone()));
        }
        Change::Forget => {
            all.remove(&op.group);
        }
        Change::Append { .. } | Change::Truncate(_) | Change::Flush => {}
    }
}

/// Records of a batch that is being encoded.
struct Body {
    out: BytesMut,
    /// Byte offset of `out` in the segment.
    at: u64,
    epoch: u64,
    seed: Seed,
    placed: Vec<Placed>,
}

impl Body {
    fn put(&mut self, header: Header, payload: &[u8]) {
        encode(&mut self.out, self.seed, header, payload);
    }

    fn put_heads(&mut self, group: GroupId, heads: &Heads) {
        let header = |kind| Header { flags: FLAG_HEAD, group: group.0, ..Header::of(kind) };
        if let Some((up_to, payload)) = &heads.purged {
            self.put(Header { index: *up_to, ..header(Kind::Purge) }, payload);
        }
        for (kind, value) in [(Kind::Vote, &heads.vote), (Kind::Committed, &heads.committed)] {
            if let Some(value) =
                value.as_ref().filter(|_| kind != Kind::Vote || !probe::planted("vote-lost-on-recycling"))
            {
                self.put(header(kind), value);
            }
        }
    }

    fn put_op(&mut self, op: &Op) {
        let header = |kind| Header { group: op.group.0, ..Header::of(kind) };
        match &op.change {
            Change::Append { entries, ticket } => {
                for (ticket, entry) in (*ticket..).zip(entries) {
                    let offset = (self.at + self.out.len() as u64) as u32;
                    let bytes = record_bytes(entry.payload.len()) as u32;
                    let location = Location { epoch: self.epoch, offset, bytes };
                    self.placed.push(Placed { group: op.group, index: entry.index, ticket, location });
                    self.put(Header { term: entry.term, index: entry.index, ..header(Kind::Entry) }, &entry.payload);
                }
            }
            Change::Vote(vote) => self.put(header(Kind::Vote), vote),
            Change::Truncate(Some(after)) => self.put(Header { index: *after, ..header(Kind::Truncate) }, &[]),
            Change::Truncate(None) => self.put(Header { flags: FLAG_ALL, ..header(Kind::Truncate) }, &[]),
            Change::Purge(up_to, payload) => self.put(Header { index: *up_to, ..header(Kind::Purge) }, payload),
            Change::Forget => self.put(header(Kind::Forget), &[]),
            Change::Flush => {}
        }
    }
}
