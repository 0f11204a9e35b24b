//! openraft's log storage for one Raft group. It combines the node's write-ahead log with an
//! in-memory cache of recent entries.
//!
//! `append` makes entries readable immediately, and the write-ahead log reports later when they are
//! durable. `save_vote` returns only when the vote is durable. Votes and appends reach the disk in
//! the order in which they were issued. Replication reads from the cache, and reads from disk only
//! if a follower is far behind.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::watch;

use nethical_env;
use nethical_protocol::ids::{GroupId, ReplicaId};
use nethical_protocol::limits::{ENTRY_BYTES_MAX, FRAME_BYTES_MAX};
use nethical_protocol::{always, buggify, probe, sometimes};

use super::codec::{LogIdV1, VoteV1, decode_payload, encode_payload};
use super::types::{Entry, EntryPayload, LogId, Types, Vote, log_id, term_of};
use crate::wal::{RecoveredGroup, Wal, WalEntry};

/// Maximum size of one group's entry cache, in bytes. Older entries are read from disk.
const CACHE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Maximum total size in bytes of the entries in one message to a follower. A single larger entry
/// is sent by itself.
pub(crate) const APPEND_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// Maximum number of WAL segments (1 GiB in total) that a group retains so that a replica can catch up.
pub const PINNED_SEGMENTS_MAX: u64 = 64;
/// Number of entries read at a time for a follower. Large entries that do not fit into the message
/// are read again for the next message.
const ENTRIES_PER_READ: usize = 8;
const _: () = assert!(ENTRY_BYTES_MAX + APPEND_BYTES_MAX < FRAME_BYTES_MAX);

/// Term, index and payload of an entry for the state machine.
pub type Command = (u64, u64, Bytes);

/// One Raft group's log. Clones refer to the same log.
#[derive(Clone)]
pub struct LogStore {
    wal: Wal,
    group: GroupId,
    inner: Arc<Mutex<Inner>>,
    /// Index of the last entry that is durable on this node. Later entries are never evicted from
    /// the cache.
    durable_index: Arc<AtomicU64>,
    /// Index up to which openraft has been asked to purge the log. openraft may delay the purge,
    /// but it immediately treats those entries as gone. A follower that needs them is sent a
    /// snapshot instead.
    pub(super) requested_purge_index: Arc<AtomicU64>,
    /// The term of the latest vote, which is published before the vote is synced.
    pub(super) voted_term: watch::Sender<u64>,
}

#[derive(Default)]
struct Inner {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    cache: BTreeMap<u64, Entry>,
    cache_bytes: usize,
    /// Number of times that the log has been truncated. This is used to detect a truncation during
    /// a flush, in which case the flush is not reported to the simulator.
    truncation_count: u64,
}

/// Returns `true` if a log contains only the initial vote that every replica starts with.
pub fn is_blank(log: &RecoveredGroup) -> bool {
    if log.last_index.is_some() || log.purged.is_some() {
        return false;
    }
    let Some(vote) = log.vote.as_deref() else { return false };
    VoteV1::from_bytes(vote).is_ok_and(|vote| vote.term == 0)
}

impl LogStore {
    /// Creates a group's log from its recovered state. Pass `None` to create an empty log for a new
    /// group.
    pub fn new(wal: Wal, group: GroupId, recovered: Option<&RecoveredGroup>) -> io::Result<Self> {
        let mut inner = Inner::default();
        if let Some(recovered) = recovered {
            inner.vote = recovered.vote.as_deref().map(VoteV1::from_bytes).transpose()?.map(Vote::from);
            inner.committed = recovered.committed.as_deref().map(LogIdV1::from_bytes).transpose()?.map(LogId::from);
            inner.purged =
                recovered.purged.as_ref().map(|(_, bytes)| LogIdV1::from_bytes(bytes)).transpose()?.map(LogId::from);
            let last = recovered.last_term.zip(recovered.last_index).map(|(term, index)| log_id(term, index));
            inner.last = last.or(inner.purged);
        }
        let durable_index = Arc::new(AtomicU64::new(inner.last.map_or(0, |id| id.index)));
        Ok(Self {
            wal,
            group,
            inner: Arc::new(Mutex::new(inner)),
            durable_index,
            requested_purge_index: Arc::default(),
            voted_term: watch::Sender::new(0),
        })
    }

    /// Reports the replica's initial state to a simulator.
    pub fn observe_start(&self, replica: ReplicaId) {
        let group = u64::from(self.group.0);
        let inner = self.inner.lock();
        let (term, voted_for) = inner.vote.map_or((0, 0), |vote| (vote.leader_id.term, vote.leader_id.voted_for));
        let (last_term, last) = inner.last.map_or((0, 0), |id| (term_of(&id), id.index));
        let purged = inner.purged.map_or(0, |id| id.index);
        // Values reported to the simulator: group, local replica, term, replica voted for.
        probe::observe("vote.loaded", &[group, replica.0, term, voted_for]);
        // Values reported to the simulator: group, last index, last term, purged index, local
        // replica.
        probe::observe("log.loaded", &[group, last, last_term, purged, replica.0]);
    }

    /// Returns the index of the last entry, even if it is not yet durable.
    pub fn last_index(&self) -> u64 {
        self.inner.lock().last.map_or(0, |id| id.index)
    }

    /// Returns the index of the last entry that has been purged or is about to be. A replica that
    /// is missing this entry must be sent a snapshot.
    pub fn purged_index(&self) -> u64 {
        let pending = self.requested_purge_index.load(Ordering::Acquire);
        self.inner.lock().purged.map_or(0, |id| id.index).max(pending)
    }

    /// Returns `true` if a follower that has the entries up to `matched` delays a requested purge, and the
    /// log has reached [`PINNED_SEGMENTS_MAX`].
    pub(crate) fn is_too_far_behind(&self, matched: u64) -> bool {
        matched < self.requested_purge_index.load(Ordering::Acquire) && self.pinned_segments() >= PINNED_SEGMENTS_MAX
    }

    /// Returns the vote and the committed position, even if they are not yet durable.
    pub(crate) fn hard_state(&self) -> (Option<VoteV1>, Option<LogIdV1>) {
        let inner = self.inner.lock();
        (inner.vote.map(Into::into), inner.committed.map(Into::into))
    }

    /// Returns the index of the last durable entry.
    pub fn durable_index(&self) -> u64 {
        self.durable_index.load(Ordering::Acquire)
    }

    /// Returns the total size in bytes of this group's entries after `index`, excluding purged
    /// entries.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.wal.log_bytes(self.group, Some(index))
    }

    /// Returns the number of write-ahead log segments that this group's entries prevent from being
    /// recycled.
    pub fn pinned_segments(&self) -> u64 {
        self.wal.pinned_segments(self.group)
    }

    /// Returns the commands in a range of log indexes, skipping blank entries and membership
    /// changes.
    ///
    /// # Errors
    /// Fails if a disk read fails, or if this replica is missing an entry in the range.
    pub async fn read_commands(&self, range: Range<u64>) -> io::Result<Vec<Command>> {
        let entries = self.read(range.start, range.end).await?;
        if !entries.iter().map(|entry| entry.log_id.index).eq(range.clone()) {
            return Err(io::Error::other(format!(
                "the Raft log of partition {} is missing entries in {range:?}",
                self.group
            )));
        }
        let to_command = |Entry { log_id, payload }| match payload {
            EntryPayload::Normal(payload) if payload.0 != crate::checksum::MARKER => {
                Some((term_of(&log_id), log_id.index, payload.0))
            }
            EntryPayload::Normal(_) | EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        Ok(entries.into_iter().filter_map(to_command).collect())
    }

    /// Adds appended entries to the cache, and evicts the oldest durable entries while it is too
    /// large.
    fn cache_entries(&self, entries: &[Entry]) {
        let durable = self.durable_index();
        let mut inner = self.inner.lock();
        for entry in entries {
            inner.last = Some(entry.log_id);
            inner.cache_bytes += entry_bytes(entry);
            inner.cache.insert(entry.log_id.index, entry.clone());
        }
        while inner.cache_bytes > CACHE_BYTES_MAX
            && let Some(oldest) = inner.cache.first_entry()
            && *oldest.key() <= durable
        {
            let entry = oldest.remove();
            inner.cache_bytes -= entry_bytes(&entry);
        }
    }

    /// Returns the entries in `start..end`, or `None` unless all of them are cached. The part of
    /// the range that is past the end of the log is ignored.
    fn cached_entries(&self, start: u64, end: u64) -> Option<Vec<Entry>> {
        let inner = self.inner.lock();
        let end = end.min(inner.last.map_or(0, |id| id.index + 1));
        if start >= end {
            return Some(Vec::new());
        }
        let cached: Vec<Entry> = inner.cache.range(start..end).map(|(_, entry)| entry.clone()).collect();
        let is_complete = cached.len() as u64 == end - start;
        if is_complete { Some(cached) } else { None }
    }

    /// Returns `true` if the write-ahead log has received all entries below the index `end`.
    fn is_in_wal(&self, end: u64) -> bool {
        self.wal.last_entry(self.group).is_some_and(|(last, _)| end <= last + 1)
    }

    /// Returns the existing entries in `start..end`, from the cache if possible.
    async fn read(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        // The simulator may force a read to bypass the cache, but only if the write-ahead log has
        // all the requested entries. An entry that is waiting for space in the write queue exists
        // only in the cache.
        let should_bypass_cache = buggify!("log.read-disk") && self.is_in_wal(end.min(self.last_index() + 1));
        if !should_bypass_cache && let Some(cached) = self.cached_entries(start, end) {
            return Ok(cached);
        }

        let end = end.min(self.last_index() + 1);
        let stored = self.wal.read(self.group, start..end).await?;
        observe_entries("entry.read", self.group, &stored);
        stored.into_iter().map(from_wal_entry).collect()
    }
}

/// Reports entries to the simulator, both when they are written and when they are read from disk.
fn observe_entries(event: &'static str, group: GroupId, entries: &[WalEntry]) {
    if probe::ENABLED {
        for WalEntry { term, index, payload } in entries {
            // Values reported to the simulator: group, term, index, CRC-32C of the kind and
            // payload.
            probe::observe(event, &[u64::from(group.0), *term, *index, u64::from(crc32c::crc32c(payload))]);
        }
    }
}

/// Returns the size of an entry in an append message: its encoded payload plus space for its id,
/// kind and length.
fn entry_bytes(entry: &Entry) -> usize {
    64 + encode_payload(&entry.payload).1.len()
}

/// Encodes an entry for the write-ahead log. The first byte of the payload is the entry's kind.
fn to_wal_entry(entry: &Entry) -> WalEntry {
    let (kind, data) = encode_payload(&entry.payload);
    let mut payload = BytesMut::with_capacity(1 + data.len());
    payload.put_u8(kind);
    payload.put_slice(&data);
    WalEntry { term: term_of(&entry.log_id), index: entry.log_id.index, payload: payload.freeze() }
}

/// Reverses [`to_wal_entry`].
pub(crate) fn from_wal_entry(stored: WalEntry) -> io::Result<Entry> {
    let Some(kind) = stored.payload.first().copied() else {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the stored Raft log entry is empty"));
    };
    let payload = decode_payload(kind, stored.payload.slice(1..))?;
    Ok(Entry { log_id: log_id(stored.term, stored.index), payload })
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start, end).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.inner.lock().vote)
    }

    /// Returns as many entries as fit into one network frame, and at least one.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for from in (start..end).step_by(ENTRIES_PER_READ) {
            let batch = self.read(from, end.min(from + ENTRIES_PER_READ as u64)).await?;
            let is_last_batch = batch.len() < ENTRIES_PER_READ;
            for entry in batch {
                bytes += entry_bytes(&entry);
                if bytes > APPEND_BYTES_MAX && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(entry);
            }
            if is_last_batch {
                break;
            }
        }
        Ok(entries)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let inner = self.inner.lock();
        Ok(LogState { last_purged_log_id: inner.purged, last_log_id: inner.last })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.voted_term.send_replace(vote.leader_id.term);
        nethical_env::fault_point(self.wal.clock(), "vote.before").await;
        let saved = self.wal.save_vote(self.group, VoteV1::from(*vote).to_bytes());
        if !probe::planted("vote-not-synced") {
            saved.await?;
        }
        let term = vote.leader_id.term;
        let previous = self.inner.lock().vote.replace(*vote);
        let is_monotonic = previous.is_none_or(|previous| previous.leader_id.term <= term);
        always!(
            is_monotonic,
            "vote-monotonic",
            "partition {}: the Raft term decreased: vote {vote} was saved after {previous:?}",
            self.group
        );
        // Values reported to the simulator: group, term, replica voted for.
        probe::observe("vote.saved", &[u64::from(self.group.0), term, vote.leader_id.voted_for]);
        nethical_env::fault_point(self.wal.clock(), "vote.after").await;
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(committed) = committed else { return Ok(()) };
        self.inner.lock().committed = Some(committed);
        self.wal.save_committed(self.group, LogIdV1::from(committed).to_bytes());
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let inner = self.inner.lock();
        // Cap the committed position at the last entry. The position may have been saved before the
        // entries that it covers were durable.
        Ok(inner.committed.min(inner.last))
    }

    /// Makes the entries readable, and queues them for writing. `callback` runs once they are
    /// durable.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.cache_entries(&entries);

        let last = entries.last().map_or(0, |entry| entry.log_id.index);
        let last_term = entries.last().map_or(0, |entry| term_of(&entry.log_id));
        let durable = self.durable_index.clone();
        let inner = self.inner.clone();
        let group = u64::from(self.group.0);
        let truncation_count = if probe::ENABLED { self.inner.lock().truncation_count } else { 0 };
        let on_durable = Box::new(move |result: io::Result<()>| {
            if result.is_ok() {
                durable.fetch_max(last, Ordering::AcqRel);
            }
            // After a truncation, the flushed entries may no longer be in the log.
            if probe::ENABLED && result.is_ok() && inner.lock().truncation_count == truncation_count {
                // Values reported to the simulator: group, last index, last term.
                probe::observe("log.flushed", &[group, last, last_term]);
            }
            callback.io_completed(result);
        });

        let entries: Vec<WalEntry> = entries.iter().map(to_wal_entry).collect();
        observe_entries("entry.appended", self.group, &entries);
        self.wal.append(self.group, entries, on_durable).await;
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let last_retained = last.map(|id| id.index);
        // Values reported to the simulator: group, last index kept.
        probe::observe("log.truncated", &[u64::from(self.group.0), last_retained.unwrap_or(0)]);
        sometimes!(true, "conflicting Raft log entries were truncated");
        {
            let mut inner = self.inner.lock();
            inner.truncation_count += 1;
            let removed = inner.cache.split_off(&last_retained.map_or(0, |index| index + 1));
            inner.cache_bytes -= removed.values().map(entry_bytes).sum::<usize>();
            inner.last = last;
        }
        self.durable_index.fetch_min(last_retained.unwrap_or(0), Ordering::AcqRel);
        self.wal.truncate_after(self.group, last_retained).await
    }

    async fn purge(&mut self, up_to: LogId) -> Result<(), io::Error> {
        // Simulate openraft delaying a requested purge. The next purge removes these entries too.
        if buggify!("log.delay-purge") && up_to.index <= self.requested_purge_index.load(Ordering::Acquire) {
            return Ok(());
        }
        {
            let mut inner = self.inner.lock();
            let retained = inner.cache.split_off(&(up_to.index + 1));
            let removed = std::mem::replace(&mut inner.cache, retained);
            inner.cache_bytes -= removed.values().map(entry_bytes).sum::<usize>();
            inner.purged = inner.purged.max(Some(up_to));
            // A snapshot from the leader can cover entries that this log never had.
            inner.last = inner.last.max(Some(up_to));
        }
        self.wal.purge(self.group, up_to.index, LogIdV1::from(up_to).to_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nethical_env::Scope;
    use nethical_env::clock::RealClock;
    use nethical_fakes::MemoryDisk;

    use super::*;
    use crate::types::Payload;
    use crate::wal::WalOptions;

    #[tokio::test]
    async fn a_follower_is_too_far_behind_if_it_delays_a_purge_of_many_segments() {
        let options = WalOptions::new(Arc::new(|error| panic!("{error}")), Arc::new(RealClock::new()));
        let options = WalOptions { segment_bytes: 64 * 1024, batch_bytes_max: 32 * 1024, ..options };
        let wal = Wal::open(Arc::new(MemoryDisk::new()), Scope::new([1; 32]), options).await;
        let (wal, _) = wal.expect("an empty log");
        let store = LogStore::new(wal.clone(), GroupId(2), None).expect("a new partition");
        store.requested_purge_index.store(10, Ordering::Release);

        for index in (1..).take_while(|_| store.pinned_segments() < PINNED_SEGMENTS_MAX) {
            assert!(!store.is_too_far_behind(9), "before entry {index}");
            let entry = WalEntry { term: 1, index, payload: vec![7; 24 * 1024].into() };
            wal.append(GroupId(2), vec![entry], Box::new(drop)).await;
            wal.flush().await.expect("it is written");
        }
        assert!(store.is_too_far_behind(9) && !store.is_too_far_behind(10));
    }

    #[tokio::test]
    async fn a_follower_that_is_behind_is_sent_no_more_than_fits_a_frame() {
        let options = WalOptions::new(Arc::new(|error| panic!("{error}")), Arc::new(RealClock::new()));
        let wal = Wal::open(Arc::new(MemoryDisk::new()), Scope::new([1; 32]), options).await;
        let (wal, _) = wal.expect("an empty log");
        let mut store = LogStore::new(wal, GroupId(2), None).expect("a new partition");
        let entry = |index: u64| {
            let bytes = if index == 5 { ENTRY_BYTES_MAX } else { APPEND_BYTES_MAX / 4 };
            Entry { log_id: log_id(1, index), payload: openraft::EntryPayload::Normal(Payload(vec![7; bytes].into())) }
        };
        store.cache_entries(&(1..=20).map(entry).collect::<Vec<_>>());
        let mut next = 1;
        let mut sizes = Vec::new();
        while next < 21 {
            let sent = store.limited_get_log_entries(next, 21).await.expect("they are in memory");
            assert_eq!(sent[0].log_id.index, next);
            let bytes: usize = sent.iter().map(entry_bytes).sum();
            assert!(bytes + ENTRY_BYTES_MAX / 2 < FRAME_BYTES_MAX, "{bytes}");
            next += sent.len() as u64;
            sizes.push(sent.len());
        }
        assert_eq!(sizes.iter().sum::<usize>(), 20, "{sizes:?}");
        assert!(sizes.len() <= 9, "{sizes:?}");
    }
}
