//! Write-ahead log of a node. All groups share it, so one sync makes the changes of all of them
//! durable.
//!
//! # Writing
//! Changes (entries, votes, truncations, purges) are queued in call order. [`Wal::read`] sees them
//! at once. One task takes the queue as a *batch*, writes it with one `write_and_sync` and runs the
//! callbacks. Meanwhile the next batch gathers. There is no timer: an idle log syncs a single vote
//! at once.
//!
//! Batches are appended to *segments*: files of fixed size that are filled with zeros once and then
//! recycled. A sync therefore never changes a file's length or blocks. Each segment begins with a
//! head (epoch, salt, previous segment) and every group's vote, committed position and purged
//! position. Older segments are therefore needed only for their entries. A segment is recycled
//! after every group has purged its entries *and* a durable batch has recorded this.
//!
//! # Recovery
//! Every batch carries its sequence number, the end of the previous batch and a checksum
//! (`record`). A start can therefore tell apart:
//! - a torn tail that was never reported as durable; it is cut ([`Recovered::torn_bytes`]);
//! - rot: a gap before a later batch ([`Recovered::rot`]);
//! - a log that ends before the high-water mark ([`Recovered::lost_tail`]).
//!
//! In the last two cases the log has lost acknowledged changes, possibly votes. It then answers
//! reads but refuses every change. The caller salvages the whole records ([`crate::repair`]) or
//! records that the replicas are lost. Then it opens the log again with [`WalOptions::reset`], which
//! drops everything. Until then every start reports the same loss.
//!
//! # Limits
//! The log keeps no audit copy, does not know Raft's rules and never repairs. Payloads are opaque.
//! The high-water mark is written lazily. If fewer than [`WalOptions::mark_every`] of the latest
//! batches are lost and nothing follows them, this looks like a torn tail. The node finds such a
//! loss by asking its peers (ARCHITECTURE 5).

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use queue::{Change, Closed, Op, Shared};
use record::record_bytes;
use tokio::sync::oneshot;

use nethical_env::{Clock, Disk, Scope};
use nethical_protocol::ids::GroupId;
use nethical_protocol::limits::WAL_SEGMENT_BYTES;
use nethical_protocol::probe;

#[cfg(test)]
mod crash_tests;
mod index;
mod mark;
#[cfg(test)]
mod model;
mod open;
mod queue;
mod read;
mod record;
mod recover;
pub(crate) mod salvage;
mod segment;
#[cfg(test)]
mod tests;
mod writer;

/// Maximum bytes of a vote or position. Each is repeated at the start of every segment.
pub const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Called exactly once, when a change is durable or has failed. Never called after the node's scope
/// was killed.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Called with the error that ended the log. In production it ends the process.
pub type OnFatal = Arc<dyn Fn(&io::Error) + Send + Sync>;

/// A log entry. The payload is opaque.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalEntry {
    /// Raft term.
    pub term: u64,
    /// Raft index.
    pub index: u64,
    /// The entry's bytes.
    pub payload: Bytes,
}

/// Options of a log.
#[derive(Clone)]
pub struct WalOptions {
    /// Segment size in bytes. May change between starts.
    pub segment_bytes: u64,
    /// Maximum bytes of a batch, and so of an entry. Each batch being written takes this much
    /// memory.
    pub batch_bytes_max: usize,
    /// Maximum bytes of queued entries, held in memory. [`Wal::append`] waits while the queue is
    /// full.
    pub queue_bytes_max: usize,
    /// Number of batches between two writes of the high-water mark. Each write costs one extra
    /// sync.
    pub mark_every: u64,
    /// Called when the disk has failed and the log has ended.
    pub on_fatal: OnFatal,
    /// Clock for delays that a simulator adds. Unused in production.
    pub clock: Arc<dyn Clock>,
    /// Drops everything. For a log with rot or a lost tail, after the caller has salvaged it or
    /// recorded that its replicas are lost.
    pub reset: bool,
}

impl WalOptions {
    /// Options for production.
    pub fn new(on_fatal: OnFatal, clock: Arc<dyn Clock>) -> Self {
        let segment_bytes = probe::knob("wal.segment-bytes", WAL_SEGMENT_BYTES);
        Self {
            segment_bytes,
            batch_bytes_max: (4 * 1024 * 1024).min(segment_bytes as usize / 2),
            queue_bytes_max: 64 * 1024 * 1024,
            mark_every: probe::knob("wal.mark-every", 64),
            on_fatal,
            clock,
            reset: false,
        }
    }

    fn check(&self) -> Result<(), WalError> {
        let segment = self.segment_bytes;
        let batch = self.batch_bytes_max as u64;
        let refuse = |why: &str| Err(WalError::Options(why.to_owned()));
        if !(2_048..=1 << 30).contains(&segment) {
            return refuse("a segment has 2 KiB to 1 GiB");
        }
        if batch > segment / 2 {
            return refuse("a batch has at most half a segment");
        }
        if self.queue_bytes_max < self.batch_bytes_max || self.queue_bytes_max > 1 << 30 {
            return refuse("the queue must hold at least one batch, and at most 1 GiB");
        }
        if self.mark_every == 0 {
            return refuse("the mark is written every 1 or more batches");
        }
        Ok(())
    }
}

/// Reasons why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The disk returned an error.
    #[error("the log's directory cannot be read or written: {0}")]
    Io(#[from] io::Error),
    /// The options contradict each other.
    #[error("log options: {0}")]
    Options(String),
    /// A newer release wrote the log.
    #[error("{path} was written by a newer release (log version {version})")]
    Newer {
        /// The segment.
        path: String,
        /// Version of the segment.
        version: u8,
    },
}

/// Recovered state of one group's log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The last vote.
    pub vote: Option<Bytes>,
    /// Last committed position that was written.
    pub committed: Option<Bytes>,
    /// Position up to which the group was purged, and the payload given with that purge.
    pub purged: Option<(u64, Bytes)>,
    /// Index of the first entry.
    pub first_index: Option<u64>,
    /// Index of the last entry.
    pub last_index: Option<u64>,
    /// Term of the last entry.
    pub last_term: Option<u64>,
}

/// Result of a recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovered {
    /// All groups in the log that were not forgotten. After rot: their state before the damage.
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// True if the log ends before its high-water mark: acknowledged changes are lost.
    pub lost_tail: bool,
    /// Bytes of a torn batch that was cut, as far as they can be told from older bytes.
    pub torn_bytes: u64,
    /// Description of damage in the middle of the log.
    pub rot: Option<String>,
}

impl Recovered {
    /// True if acknowledged changes are lost.
    pub fn has_lost(&self) -> bool {
        self.lost_tail || self.rot.is_some()
    }
}

/// Statistics since the start. The segment counts are current values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Sequence number of the last durable batch, counted over all starts.
    pub sequence: u64,
    /// Batches made durable; one sync each.
    pub batches: u64,
    /// Bytes written to segments, without the initial zeros.
    pub written_bytes: u64,
    /// Zero bytes written to new segments.
    pub prepared_bytes: u64,
    /// Segments in use.
    pub live_segments: u64,
    /// Segments ready to be recycled.
    pub free_segments: u64,
}

/// A handle to the node's log. Clones share the log.
#[derive(Clone)]
pub struct Wal {
    shared: Arc<Shared>,
    batch_bytes_max: usize,
    clock: Arc<dyn Clock>,
    on_fatal: OnFatal,
}

impl Wal {
    /// Clock from [`WalOptions::clock`].
    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Recovers the log, creates missing files and starts the writer in `scope`.
    pub async fn open(disk: Arc<dyn Disk>, scope: Scope, options: WalOptions) -> Result<(Wal, Recovered), WalError> {
        options.check()?;
        open::open(disk, scope, options).await
    }

    /// Queues entries and calls `done` when they are durable. They can be read at once. Waits while
    /// the queue is full; if this future is dropped during the wait, nothing is queued and `done`
    /// is not called. The entries must directly follow the group's last one.
    pub async fn append(&self, group: GroupId, entries: Vec<WalEntry>, done: Done) {
        if let Some(index) = self.too_large(&entries) {
            let message = format!("partition {group}: entry {index} is larger than {} bytes", self.batch_bytes_max);
            return done(Err(io::Error::new(io::ErrorKind::InvalidInput, message)));
        }
        let bytes: usize = entries.iter().map(|entry| record_bytes(entry.payload.len())).sum();
        let permits = bytes.min(self.shared.capacity_bytes) as u32;
        let Ok(headroom) = self.shared.headroom.clone().acquire_many_owned(permits).await else {
            let closed = self.shared.state.lock().closed.clone();
            if let Some(closed @ Closed::Failed(..)) = closed {
                done(Err(closed.error()));
            }
            return;
        };
        self.shared.push_append(group, entries, self.batch_bytes_max, done, headroom);
    }

    /// Saves a vote. The call itself queues the vote; it is durable when the future completes.
    pub fn save_vote(&self, group: GroupId, vote: Bytes) -> BoxFuture<'static, io::Result<()>> {
        if let Err(error) = check_head(group, &vote) {
            return Box::pin(async { Err(error) });
        }
        self.awaited(group, Change::Vote(vote))
    }

    /// Saves the committed position with the next batch, without forcing one. The position is never
    /// durable before the entries that were queued earlier.
    pub fn save_committed(&self, group: GroupId, committed: Bytes) {
        match check_head(group, &committed) {
            Ok(()) => self.shared.set_lazy_commit(group, committed),
            Err(error) => tracing::error!(%error, "a position was not written"),
        }
    }

    /// Removes the entries after `index`, or all. The call itself queues the removal, so later
    /// appends are never durable without it.
    pub fn truncate_after(&self, group: GroupId, index: Option<u64>) -> BoxFuture<'static, io::Result<()>> {
        self.awaited(group, Change::Truncate(index))
    }

    /// Removes the entries up to and including `up_to`. Saves `payload`, the position as Raft
    /// encodes it. Both are written with the next batch; unneeded segments are recycled after the
    /// batch that follows.
    pub fn purge(&self, group: GroupId, up_to: u64, payload: Bytes) {
        match check_head(group, &payload) {
            Ok(()) => self.shared.push(Op { group, change: Change::Purge(up_to, payload), done: None, headroom: None }),
            Err(error) => tracing::error!(%error, "a purge was not written"),
        }
    }

    /// Removes everything of a group. For a replica that was lost or has left.
    pub fn forget_group(&self, group: GroupId) {
        self.shared.push(Op { group, change: Change::Forget, done: None, headroom: None });
    }

    /// Completes when everything requested before is durable, including committed positions.
    pub fn flush(&self) -> BoxFuture<'static, io::Result<()>> {
        self.awaited(GroupId::default(), Change::Flush)
    }

    /// Existing entries of `range` in order, durable or not. Entries damaged on disk give an
    /// `InvalidData` error and end the log; the next start finds the rot and repairs
    /// it. Entries purged meanwhile give `NotFound`.
    pub fn read(&self, group: GroupId, range: Range<u64>) -> BoxFuture<'static, io::Result<Vec<WalEntry>>> {
        let reading = read::read(self.shared.clone(), group, range);
        let on_fatal = self.on_fatal.clone();
        Box::pin(async move {
            let found = reading.await;
            if let Err(error) = &found
                && error.kind() == io::ErrorKind::InvalidData
            {
                on_fatal(error);
            }
            found
        })
    }

    /// Number of segments that cannot be recycled because of a group's oldest entry, including the
    /// current one.
    pub fn pinned_segments(&self, group: GroupId) -> u64 {
        let state = self.shared.state.lock();
        state.index.oldest_epoch_of(group).map_or(0, |epoch| state.files.range(epoch..).count() as u64)
    }

    /// Bytes of a group's entries in the log. With `after`, only of those with a higher index.
    pub fn log_bytes(&self, group: GroupId, after: Option<u64>) -> u64 {
        let state = self.shared.state.lock();
        state.index.bytes(group) - after.map_or(0, |last| state.index.bytes_through(group, last))
    }

    /// Index and term of a group's last entry, durable or not. `None` if it has no entries.
    pub fn last(&self, group: GroupId) -> Option<(u64, u64)> {
        let state = self.shared.state.lock();
        state.index.bounds(group).map(|bounds| (bounds.last, bounds.last_term))
    }

    /// Term and index of each entry of a group, durable or not.
    pub fn ids(&self, group: GroupId) -> Vec<(u64, u64)> {
        self.shared.state.lock().index.find(group, 0..u64::MAX).iter().map(|entry| (entry.term, entry.index)).collect()
    }

    /// Index up to which a group was purged.
    pub fn purged(&self, group: GroupId) -> Option<u64> {
        self.shared.state.lock().index.purged(group)
    }

    /// Current statistics.
    pub fn stats(&self) -> WalStats {
        self.shared.state.lock().stats
    }

    fn awaited(&self, group: GroupId, change: Change) -> BoxFuture<'static, io::Result<()>> {
        let (sender, receiver) = oneshot::channel();
        let done: Done = Box::new(move |result| {
            // The caller may have stopped waiting. The change remains valid.
            let _ = sender.send(result);
        });
        self.shared.push(Op { group, change, done: Some(done), headroom: None });
        Box::pin(async move { receiver.await.unwrap_or_else(|_| Err(Closed::Killed.error())) })
    }

    fn too_large(&self, entries: &[WalEntry]) -> Option<u64> {
        let large = |entry: &&WalEntry| record_bytes(entry.payload.len()) > self.batch_bytes_max;
        entries.iter().find(large).map(|entry| entry.index)
    }
}

fn check_head(group: GroupId, value: &Bytes) -> io::Result<()> {
    if value.len() <= HEAD_BYTES_MAX {
        return Ok(());
    }
    let message = format!("partition {group}: a head of {} bytes; {HEAD_BYTES_MAX} are allowed", value.len());
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}
