//! The segment writer: a background task, one per Raft group, that writes each applied record to
//! the segments exactly once, in leaf order.
//!
//! Responses to clients never wait for the segment writer.
//!
//! A Raft snapshot from the leader can cover leaves that this replica never applied. The writer
//! then first fetches those leaves from other replicas and verifies them against the snapshot's
//! Merkle root. Closed segments are copied as files ([`copy`]), and the remaining leaves are
//! fetched as individual records. A log without other replicas recovers them as [`super::only_replica`]
//! describes.
//!
//! Leaves that a snapshot covers cannot be recovered by replaying the Raft log. A replica may
//! therefore restart from a snapshot only if the segment writer has synced all of these leaves.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use nethical_audit::segment::{NewRecord, SegmentWriter, has_valid_record_lengths};
use nethical_audit::tree::TILE_LEAVES;
use nethical_env;
use nethical_env::{Clock, timeout};
use nethical_protocol::{always, buggify, probe, sometimes};

use super::damage::MissingRecords;
use super::host::{Host, RawRecord};
use super::recovery::MANIFEST;
use super::{AuditStore, ClosedSegment, create_segment, log_dir};

pub(crate) mod copy;

/// Maximum number of bytes taken from the in-memory tail in one batch.
const BATCH_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Interval between writes, unless a batch is full or a caller waits for it. All writers of a node wake
/// together. Readers are not delayed, because they also search the in-memory tail.
const LINGER: Duration = Duration::from_millis(200);
/// Maximum time until new records are synced and covered by a signed checkpoint.
const SYNC_INTERVAL_MS: u64 = 5_000;
/// Maximum number of leaves fetched from a replica in one request.
const FETCH_LEAVES_MAX: u64 = 1_024;

/// The next write to a segment file: the encoded records and their offset. If these records fill
/// the segment, `full_writer` contains the writer that is needed to close it.
struct Chunk {
    offset: u64,
    records: Vec<u8>,
    full_writer: Option<SegmentWriter>,
    next: u64,
}

impl AuditStore {
    /// Writes applied records to segments until the node stops. A disk error shuts down the node,
    /// because the Raft log must not keep growing while the audit trail cannot be written.
    pub async fn run_segment_writer(self: Arc<Self>, host: Arc<dyn Host>) {
        let clock = host.clock();
        let mut synced_at = clock.now();
        while !self.is_stopped.load(Ordering::SeqCst) {
            if let Err(error) = self.write_round(&*host, &mut synced_at).await {
                tracing::error!(partition = %self.log.group, %error, "cannot write audit segments; stopping the node");
                host.stop_node(&error);
                return;
            }
            let until_sync = sync_interval().saturating_sub(clock.now().saturating_sub(synced_at));
            let wait = if self.is_dirty() { until_sync.max(LINGER) } else { sync_interval() };
            tokio::select! {
                biased;
                () = self.flush_requested.notified() => (),
                () = self.wait_for_batch(clock, wait) => (),
            }
        }
    }

    /// Waits up to `wait` for a new record, and then lets more records accumulate.
    async fn wait_for_batch(&self, clock: &dyn Clock, wait: Duration) {
        if timeout(clock, wait, self.tail.record_added.notified()).await.is_some() && !self.is_flush_requested() {
            timeout(clock, clock.until_tick(LINGER), self.tail.wait_for_full_batch()).await;
        }
    }

    /// Returns `true` if a disk operation of the segment writer has been pending for several
    /// seconds. `now` is the monotonic time.
    pub fn is_stalled(&self, now: Duration) -> bool {
        self.watchdog.is_stalled(now)
    }

    /// Runs one iteration of the writer's loop: fetches missing leaves, writes the tail, and syncs
    /// if that was requested or is due. `synced_at` is the monotonic time of the last sync.
    async fn write_round(&self, host: &dyn Host, synced_at: &mut Duration) -> io::Result<()> {
        let clock = host.clock();
        self.fill_gap(host).await?;
        let Some(_guard) = self.lock_write_round().await else { return Ok(()) };
        // Records that arrive during a write wait for the next batch.
        let end = self.tail.end();
        while self.next_index() < end {
            let next = self.next_index();
            let records = self.tail.records_from(next, if buggify!("seal.one-record") { 1 } else { BATCH_BYTES_MAX });
            // A snapshot may have reset the tail in the meantime. The next round then fills the
            // gap.
            if records.is_empty() || records[0].index != next {
                break;
            }
            let new_records: Vec<_> = records.iter().map(|record| record.as_new_record()).collect();
            self.write_records(&new_records, clock).await?;
            host.on_written(self.log, &records);
        }

        let is_sync_due = || self.is_dirty() && clock.now().saturating_sub(*synced_at) >= sync_interval();
        if self.is_flush_requested() || is_sync_due() {
            self.sync(host).await?;
            *synced_at = clock.now();
        }
        Ok(())
    }

    /// Acquires the lock for one iteration of the writer's loop. [`AuditStore::delete`] waits for
    /// this lock. Returns `None` if the store has been stopped with [`AuditStore::stop`], because
    /// its files may already be deleted.
    pub(super) async fn lock_write_round(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let round = self.write_round_lock.lock().await;
        if self.is_stopped.load(Ordering::SeqCst) {
            sometimes!(true, "a segment writer was stopped before its next write");
            return None;
        }
        Some(round)
    }

    fn next_index(&self) -> u64 {
        let inner = self.inner.lock();
        inner.open.as_ref().map_or(0, |open| open.writer.next_index())
    }

    fn is_dirty(&self) -> bool {
        let progress = *self.progress.borrow();
        progress.durable < progress.written
    }

    /// Returns `true` if a caller of [`AuditStore::flush`] or a snapshot needs leaves that are not
    /// durable yet.
    fn is_flush_requested(&self) -> bool {
        (*self.flush_target.lock()).max(self.snapshot_leaves.load(Ordering::SeqCst)) > self.progress.borrow().durable
    }

    /// Appends `(leaf, body)` pairs that came from a peer or a backup instead of being applied
    /// locally. If any leaf or body has an invalid size, nothing is written and an error is
    /// returned.
    pub(super) async fn write_raw_records(&self, pairs: &[(&[u8], &[u8])], clock: &dyn Clock) -> io::Result<()> {
        if let Some((leaf, body)) = pairs.iter().find(|(leaf, body)| !has_valid_record_lengths(leaf, body)) {
            let message = format!(
                "an audit record has an invalid size: its metadata has {} bytes and its content has {} bytes",
                leaf.len(),
                body.len()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }

        let records: Vec<_> = pairs.iter().map(|(leaf, body)| NewRecord::new(leaf, body)).collect();
        self.write_records(&records, clock).await
    }

    /// Appends records to the open segment. When the segment is full, closes it and starts the next
    /// one.
    async fn write_records(&self, mut records: &[NewRecord<'_>], clock: &dyn Clock) -> io::Result<()> {
        while !records.is_empty() {
            let (chunk, consumed) = self.encode_chunk(records);
            records = &records[consumed..];
            let file = self.inner.lock().open.as_ref().expect("there is always an open segment").file.clone();
            let trailer_offset = chunk.offset + chunk.records.len() as u64;
            self.watchdog.time(clock, file.write_at(chunk.offset, Bytes::from(chunk.records))).await?;
            if let Some(writer) = chunk.full_writer {
                // Closing a full segment is slow, so it is done without holding the `inner` lock.
                let (closed, trailer) = ClosedSegment::close(writer);
                nethical_env::fault_point(clock, "seal.ending").await;
                self.watchdog.time(clock, file.write_at(trailer_offset, Bytes::from(trailer))).await?;
                nethical_env::fault_point(clock, "seal.before").await;
                self.watchdog.time(clock, file.sync()).await?;
                nethical_env::fault_point(clock, "seal.after").await;
                sometimes!(true, "an audit segment was closed");

                // Recovery treats the seal and the next segment as evidence that this file was
                // synced.
                let seal = self.inner.lock().seal_of(&closed).encode();
                self.watchdog.time(clock, self.append_to_manifest(seal)).await?;
                let open =
                    self.watchdog.time(clock, create_segment(&*self.disk, &self.cluster, self.log, chunk.next)).await?;
                {
                    let mut inner = self.inner.lock();
                    inner.closed.push(Arc::new(closed));
                    inner.open = Some(open);
                }
                self.progress.send_modify(|progress| progress.durable = chunk.next);
            }
            self.progress.send_modify(|progress| progress.written = chunk.next);
            self.tail.truncate_before(chunk.next);
        }
        Ok(())
    }

    /// Appends to the manifest durably. If a write fails partway, the next write overwrites the
    /// partial data.
    pub(super) async fn append_to_manifest(&self, bytes: Vec<u8>) -> io::Result<()> {
        let _guard = self.manifest_lock.lock().await;
        let offset = self.inner.lock().manifest_bytes;
        let end = offset + bytes.len() as u64;
        let file = self.disk.open(&self.path(MANIFEST), false).await?;
        file.write_and_sync(offset, Bytes::from(bytes)).await?;
        self.inner.lock().manifest_bytes = end;
        Ok(())
    }

    /// Encodes as many records as fit in the open segment. Returns the bytes to append and the
    /// number of records consumed. A power failure can leave a full segment without a footer. In
    /// that case no records are consumed, and the caller closes the segment.
    fn encode_chunk(&self, records: &[NewRecord<'_>]) -> (Chunk, usize) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let writer = &mut inner.open.as_mut().expect("there is always an open segment").writer;
        let offset = writer.bytes_written();
        let before = writer.leaf_hashes().len();
        let (consumed, bytes) = writer.push_all(records);
        sometimes!(consumed == 0, "a full segment's footer was written after a crash");
        writer.leaf_hashes()[before..].iter().for_each(|hash| inner.tree.append(*hash));
        let next = writer.next_index();
        let full_writer = writer.is_full().then(|| writer.clone());
        (Chunk { offset, records: bytes, full_writer, next }, consumed)
    }

    /// Makes all written records durable and signs a checkpoint over them.
    async fn sync(&self, host: &dyn Host) -> io::Result<()> {
        let (file, size, root) = {
            let inner = self.inner.lock();
            let file = inner.open.as_ref().expect("there is always an open segment").file.clone();
            (file, inner.tree.size(), inner.tree.root())
        };
        let clock = host.clock();
        nethical_env::fault_point(clock, "seal.before").await;
        self.watchdog.time(clock, file.sync()).await?;
        nethical_env::fault_point(clock, "seal.after").await;
        if host.is_only_replica(self.log) {
            self.watchdog.time(clock, self.save_leaf_hashes()).await?;
        }
        self.progress.send_modify(|progress| progress.durable = progress.durable.max(size));
        let progress = *self.progress.borrow();
        always!(progress.durable <= progress.written, "sealed-durable-is-written", "{progress:?}");
        let Some(note) = host.sign_checkpoint(self, size, root) else { return Ok(()) };
        let dir = log_dir(self.log);
        self.watchdog
            .time(clock, nethical_env::replace_atomically(&*self.disk, &dir, "checkpoint", Bytes::from(note)))
            .await
    }

    /// Makes all applied records durable and signs a checkpoint over them. This is called during a
    /// graceful shutdown.
    pub async fn flush_all(&self) -> io::Result<()> {
        self.flush(self.tail.end()).await?;
        // Leaves become durable shortly before their checkpoint is signed, so wait for the writer's
        // current iteration to finish.
        drop(self.write_round_lock.lock().await);
        Ok(())
    }

    /// Fetches from other replicas the leaves that are missing between the end of the stored
    /// segments and the first record in memory.
    async fn fill_gap(&self, host: &dyn Host) -> io::Result<()> {
        let has_gap = self.gap().is_some();
        while self.next_index() < self.tail.first() && !self.is_stopped.load(Ordering::SeqCst) {
            nethical_env::fault_point(host.clock(), "copy.leaves").await;
            self.snapshot_leaves.fetch_max(self.tail.first(), Ordering::SeqCst);
            let recovered = self.inner.lock().recovered.take();
            // Records for an earlier position are obsolete, because another source has provided them since.
            if let Some(recovered) = recovered
                && recovered.first == self.next_index()
            {
                let Some(_guard) = self.lock_write_round().await else { return Ok(()) };
                let pairs: Vec<_> = recovered.records.iter().map(|(leaf, body)| (&leaf[..], &body[..])).collect();
                self.write_raw_records(&pairs, host.clock()).await?;
                continue;
            }
            if self.copy_segment(host).await? {
                continue;
            }

            // The next segment cannot be copied as a file, so fetch individual records.
            let from = self.next_index();
            let until = self.tail.first();
            self.snapshot_leaves.fetch_max(until, Ordering::SeqCst);
            let count = (until - from).min(if buggify!("seal.fetch-one") { 1 } else { FETCH_LEAVES_MAX });
            let Some(fetched) = self.fetch_from_peers(host, from, count).await else {
                let group = self.log.group;
                let is_only_replica = host.is_only_replica(self.log);
                self.record_failed_fetch(MissingRecords { group, first: from, last: until - 1, is_only_replica });
                host.clock().sleep(Duration::from_millis(500)).await;
                continue;
            };
            let Some(_guard) = self.lock_write_round().await else { return Ok(()) };
            sometimes!(true, "the segment writer fetched leaves that were never applied here");
            self.write_fetched(&fetched, host.clock()).await?;
        }

        if has_gap && !self.is_stopped.load(Ordering::SeqCst) {
            self.remove_partial_copies(None).await?;
        }
        self.check_expected_root()
    }

    /// Appends fetched records until the open segment is full, and discards the remaining records.
    /// Stopping there allows the next segment to be copied as a whole file.
    async fn write_fetched(&self, fetched: &[RawRecord], clock: &dyn Clock) -> io::Result<()> {
        let pairs: Vec<(&[u8], &[u8])> = fetched.iter().map(|(leaf, body)| (&leaf[..], &body[..])).collect();
        let open_segment_start = || self.inner.lock().open.as_ref().map(|open| open.writer.meta().first_index);
        let segment = open_segment_start();
        let mut rest = &pairs[..];
        while !rest.is_empty() && open_segment_start() == segment {
            // A segment can end only at a multiple of 256 leaves (one tile), so write one tile at a
            // time.
            let tile_room = (TILE_LEAVES - self.next_index() % TILE_LEAVES) as usize;
            let (tile, after_tile) = rest.split_at(tile_room.min(rest.len()));
            self.write_raw_records(tile, clock).await?;
            rest = after_tile;
        }
        Ok(())
    }

    /// Fetches up to `count` records from the first replica that returns any. Returns `None` if
    /// none does.
    async fn fetch_from_peers(&self, host: &dyn Host, from: u64, count: u64) -> Option<Vec<RawRecord>> {
        for node in host.nodes(self.log) {
            let mut fetched = host.fetch_records(node, self.log, from, count).await;
            if !fetched.is_empty() {
                fetched.truncate(count as usize);
                return Some(fetched);
            }
        }
        None
    }

    /// Verifies the tree against the root from [`AuditStore::expect_root`], once it has that size.
    fn check_expected_root(&self) -> io::Result<()> {
        let mut expected_root = self.expected_root.lock();
        let (size, root) = self.size_and_root();
        let reached = expected_root.take_if(|(expected_size, _)| *expected_size == size);
        if reached.is_some_and(|(_, expected)| expected != root) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the audit records fetched from another replica do not match the root hash in the Raft snapshot",
            ));
        }
        Ok(())
    }
}

fn sync_interval() -> Duration {
    Duration::from_millis(probe::knob("seal.sync-ms", SYNC_INTERVAL_MS))
}

#[cfg(test)]
mod tests {
    use nethical_env::clock::RealClock;
    use nethical_fakes::MemoryDisk;
    use nethical_protocol::ids::{GroupId, LogId};

    use super::*;
    use crate::tail::Record;

    #[tokio::test(start_paused = true)]
    async fn records_wait_for_the_next_tick_unless_they_fill_a_batch() {
        for (body_bytes, written_at_ms) in [(1_000, 200), (600_000, 50)] {
            let log = LogId { group: GroupId(7), era: 1 };
            let store = AuditStore::open(Arc::new(MemoryDisk::new()), "test", log).await.expect("it opens");
            let clock = RealClock::new();
            let apply = async {
                store.tail.push(Arc::new(Record::new(0, Bytes::new(), Bytes::new(), None)));
                clock.sleep(Duration::from_millis(50)).await;
                store.tail.push(Arc::new(Record::new(1, Bytes::new(), vec![0u8; body_bytes].into(), None)));
            };

            tokio::join!(store.wait_for_batch(&clock, sync_interval()), apply);

            assert_eq!(clock.now().as_millis(), written_at_ms);
        }
    }
}
