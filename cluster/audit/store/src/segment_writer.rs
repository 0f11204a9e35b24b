//! The segment writer: a background task, one per Raft group, that writes each applied record to
//! the segments exactly once, in leaf order.
//!
//! Responses to clients never wait for the segment writer.
//!
//! A Raft snapshot from the leader can cover leaves that this replica never applied. The writer
//! then first fetches those leaves from other replicas and verifies them against the snapshot's
//! Merkle root. Closed segments are copied as files ([`copy`]), and the remaining leaves are
//! fetched as individual records.
//!
//! Leaves that a snapshot covers cannot be recovered by replaying the Raft log. A replica may
//! therefore restart from a snapshot only if the segment writer has synced all of these leaves.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use nethical_audit::segment::{NewRecord, SegmentWriter, record_fits};
use nethical_audit::tree::TILE_LEAVES;
use nethical_env;
use nethical_env::{Clock, timeout};
use nethical_protocol::{always, buggify, probe, sometimes};

use super::host::{Host, Pair};
use super::open::MANIFEST;
use super::{AuditStore, Closed, create, dir_of};

pub mod copy;

/// Maximum number of bytes taken from the in-memory tail in one batch.
const TAKE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Interval between writes, unless a batch is full or a caller waits for it. All writers of a node wake
/// together. Readers are not delayed, because they also search the in-memory tail.
const LINGER: Duration = Duration::from_millis(200);
/// Maximum time until new records are synced and covered by a signed checkpoint.
const SYNC_EVERY_MS: u64 = 5_000;
/// Maximum number of leaves fetched from a replica in one request.
const FETCH_LEAVES: u64 = 1_024;

/// The next write to a segment file: the encoded records and their offset. If these records fill
/// the segment, `full` contains the writer that is needed to close it.
struct Chunk {
    at: u64,
    records: Vec<u8>,
    full: Option<SegmentWriter>,
    next: u64,
}

impl AuditStore {
    /// Writes applied records to segments until the node stops. A disk error shuts down the node,
    /// because the Raft log must not keep growing while the audit trail cannot be written.
    pub async fn seal(self: Arc<Self>, host: Arc<dyn Host>) {
        let clock = host.clock();
        let mut synced_at = clock.now();
        while !self.retired.load(Ordering::SeqCst) {
            if let Err(error) = self.seal_round(&*host, &mut synced_at).await {
                tracing::error!(partition = %self.log.group, %error, "cannot write audit segments; stopping the node");
                if !probe::planted("segment-write-error-not-fatal") {
                    host.end(&error);
                }
                return;
            }
            let due = sync_every().saturating_sub(clock.now().saturating_sub(synced_at));
            let wait = if self.is_dirty() { due.max(LINGER) } else { sync_every() };
            tokio::select! {
                biased;
                () = self.demand.notified() => (),
                () = self.next_batch(clock, wait) => (),
            }
        }
    }

    /// Waits up to `wait` for a new record, and then lets more records accumulate.
    async fn next_batch(&self, clock: &dyn Clock, wait: Duration) {
        if timeout(clock, wait, self.trail.grown.notified()).await.is_some() && !self.is_wanted() {
            timeout(clock, clock.until_tick(LINGER), self.trail.full_batch()).await;
        }
    }

    /// Returns `true` if a disk operation of the segment writer has been pending for several
    /// seconds. `now` is the monotonic time.
    pub fn is_stalled(&self, now: Duration) -> bool {
        self.watchdog.is_stalled(now)
    }

    async fn seal_round(&self, host: &dyn Host, synced_at: &mut Duration) -> io::Result<()> {
        let clock = host.clock();
        self.fill_gap(host).await?;
        let Some(_held) = self.begin_round().await else { return Ok(()) };
        // Records that arrive during a write wait for the next batch.
        let end = self.trail.end();
        while self.next_index() < end {
            let next = self.next_index();
            let records = self.trail.from(next, if buggify!("seal.one-record") { 1 } else { TAKE_BYTES_MAX });
            if records.is_empty() || records[0].index != next {
                break;
            }
            let new: Vec<_> = records.iter().map(|record| record.as_new()).collect();
            self.write_records(&new, clock).await?;
            host.wrote(self.log, &records);
        }
        if self.is_wanted() || (self.is_dirty() && clock.now().saturating_sub(*synced_at) >= sync_every()) {
            self.sync(host).await?;
            *synced_at = clock.now();
        }
        Ok(())
    }

    /// Acquires the lock for one iteration of the writer's loop. [`AuditStore::delete`] waits for
    /// this lock. Returns `None` if the store has been stopped with [`AuditStore::retire`], because
    /// its files may already be deleted.
    async fn begin_round(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let round = self.round.lock().await;
        (!self.retired.load(Ordering::SeqCst) || probe::planted("checkpoint-after-deletion")).then_some(round)
    }

    fn next_index(&self) -> u64 {
        let inner = self.inner.lock();
        inner.open.as_ref().map_or(0, |open| open.writer.next_index())
    }

    fn is_dirty(&self) -> bool {
        let sealed = *self.sealed.borrow();
        sealed.durable < sealed.written
    }

    fn is_wanted(&self) -> bool {
        (*self.wanted.lock()).max(self.fetched.load(Ordering::SeqCst)) > self.sealed.borrow().durable
    }

    /// Appends `(leaf, body)` pairs that came from a peer or a backup instead of being applied
    /// locally. If any leaf or body has an invalid size, nothing is written and an error is
    /// returned.
    pub(super) async fn write_pairs(&self, pairs: &[(&[u8], &[u8])], clock: &dyn Clock) -> io::Result<()> {
        if let Some((leaf, body)) = pairs.iter().find(|(leaf, body)| !record_fits(leaf, body)) {
            let message = format!(
                "an audit record has an invalid size: its metadata has {} bytes and its content has {} bytes",
                leaf.len(),
                body.len()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }

        let records: Vec<_> = pairs.iter().map(|(leaf, body)| NewRecord::of(leaf, body)).collect();
        self.write_records(&records, clock).await
    }

    /// Appends records to the open segment. When the segment is full, closes it and starts the next
    /// one.
    async fn write_records(&self, mut records: &[NewRecord<'_>], clock: &dyn Clock) -> io::Result<()> {
        while !records.is_empty() {
            let (chunk, taken) = self.take(records);
            records = &records[taken..];
            let file = self.inner.lock().open.as_ref().expect("there is always an open segment").file.clone();
            let ending_at = chunk.at + chunk.records.len() as u64;
            self.watchdog.watch(clock, file.write_at(chunk.at, Bytes::from(chunk.records))).await?;
            if let Some(writer) = chunk.full {
                // Closing a full segment is slow, so it is done without holding the `inner` lock.
                let (closed, ending) = Closed::close(writer);
                nethical_env::pass(clock, "seal.ending").await;
                self.watchdog.watch(clock, file.write_at(ending_at, Bytes::from(ending))).await?;
                nethical_env::pass(clock, "seal.before").await;
                self.watchdog.watch(clock, file.sync()).await?;
                nethical_env::pass(clock, "seal.after").await;
                sometimes!(true, "an audit segment was closed");
                let seal = self.inner.lock().seal_of(&closed).encode();
                self.watchdog.watch(clock, self.append_to_manifest(seal)).await?;
                let open = self.watchdog.watch(clock, create(&*self.disk, &self.cluster, self.log, chunk.next)).await?;
                {
                    let mut inner = self.inner.lock();
                    inner.closed.push(Arc::new(closed));
                    inner.open = Some(open);
                }
                self.sealed.send_modify(|sealed| sealed.durable = chunk.next);
            }
            self.sealed.send_modify(|sealed| sealed.written = chunk.next);
            self.trail.release(chunk.next);
        }
        Ok(())
    }

    /// Appends to the manifest durably. If a write fails partway, the next write overwrites the
    /// partial data.
    pub(super) async fn append_to_manifest(&self, bytes: Vec<u8>) -> io::Result<()> {
        let _held = self.manifest.lock().await;
        let at = self.inner.lock().manifest_bytes;
        let end = at + bytes.len() as u64;
        let file = self.disk.open(&self.path(MANIFEST), false).await?;
        file.write_and_sync(at, Bytes::from(bytes)).await?;
        self.inner.lock().manifest_bytes = end;
        Ok(())
    }

    /// Encodes as many records as fit in the open segment. Returns the bytes to append and the
    /// number of records consumed. A power failure can leave a full segment without a footer. In
    /// that case no records are consumed, and the caller closes the segment.
    fn take(&self, records: &[NewRecord<'_>]) -> (Chunk, usize) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let writer = &mut inner.open.as_mut().expect("there is always an open segment").writer;
        let at = writer.bytes_written();
        let before = writer.leaf_hashes().len();
        let (taken, bytes) = writer.push_all(records);
        sometimes!(taken == 0, "a full segment's footer was written after a crash");
        writer.leaf_hashes()[before..].iter().for_each(|hash| inner.tree.append(*hash));
        let next = writer.next_index();
        let full = writer.is_full().then(|| writer.clone());
        (Chunk { at, records: bytes, full, next }, taken)
    }

    /// Makes all written records durable and signs a checkpoint over them.
    async fn sync(&self, host: &dyn Host) -> io::Result<()> {
        let (file, size, root) = {
            let inner = self.inner.lock();
            let file = inner.open.as_ref().expect("there is always an open segment").file.clone();
            (file, inner.tree.size(), inner.tree.root())
        };
        let clock = host.clock();
        nethical_env::pass(clock, "seal.before").await;
        self.watchdog.watch(clock, file.sync()).await?;
        nethical_env::pass(clock, "seal.after").await;
        self.sealed.send_modify(|sealed| sealed.durable = sealed.durable.max(size));
        let sealed = *self.sealed.borrow();
        always!(sealed.durable <= sealed.written, "sealed-durable-is-written", "{sealed:?}");
        let Some(note) = host.sign(self, size, root) else { return Ok(()) };
        let dir = dir_of(self.log);
        self.watchdog.watch(clock, nethical_env::replace(&*self.disk, &dir, "checkpoint", Bytes::from(note))).await
    }

    /// Makes all applied records durable and signs a checkpoint over them. This is called during a
    /// graceful shutdown.
    pub async fn finish(&self) -> io::Result<()> {
        self.barrier(self.trail.end()).await?;
        // Leaves become durable shortly before their checkpoint is signed, so wait for the writer's
        // current iteration to finish.
        drop(self.round.lock().await);
        Ok(())
    }

    /// Fetches from other replicas the leaves that are missing between the end of the stored
    /// segments and the first record in memory.
    async fn fill_gap(&self, host: &dyn Host) -> io::Result<()> {
        let has_gap = self.gap().is_some();
        while self.next_index() < self.trail.first() && !self.retired.load(Ordering::SeqCst) {
            nethical_env::pass(host.clock(), "copy.leaves").await;
            self.fetched.fetch_max(self.trail.first(), Ordering::SeqCst);
            if self.copy_segment(host).await? {
                continue;
            }
            let from = self.next_index();
            let until = self.trail.first();
            self.fetched.fetch_max(until, Ordering::SeqCst);
            let count = (until - from).min(if buggify!("seal.fetch-one") { 1 } else { FETCH_LEAVES });
            let Some(found) = self.ask_replicas(host, from, count).await else {
                host.clock().sleep(Duration::from_millis(500)).await;
                continue;
            };
            let Some(_held) = self.begin_round().await else { return Ok(()) };
            sometimes!(true, "the segment writer fetched leaves that were never applied here");
            self.write_fetched(&found, host.clock()).await?;
        }
        if has_gap && !self.retired.load(Ordering::SeqCst) {
            self.drop_parts(None).await?;
        }
        self.check_expected()
    }

    /// Appends fetched records until the open segment is full, and discards the remaining records.
    /// Stopping there allows the next segment to be copied as a whole file.
    async fn write_fetched(&self, found: &[Pair], clock: &dyn Clock) -> io::Result<()> {
        let pairs: Vec<(&[u8], &[u8])> = found.iter().map(|(leaf, body)| (&leaf[..], &body[..])).collect();
        let first = || self.inner.lock().open.as_ref().map(|open| open.writer.meta().first_index);
        let segment = first();
        let mut rest = &pairs[..];
        while !rest.is_empty() && first() == segment {
            // A segment can end only at a multiple of 256 leaves (one tile), so write one tile at a
            // time.
            let left = (TILE_LEAVES - self.next_index() % TILE_LEAVES) as usize;
            let (tile, later) = rest.split_at(left.min(rest.len()));
            self.write_pairs(tile, clock).await?;
            rest = later;
        }
        Ok(())
    }

    async fn ask_replicas(&self, host: &dyn Host, from: u64, count: u64) -> Option<Vec<Pair>> {
        for node in host.nodes(self.log) {
            let mut found = host.leaves(node, self.log, from, count).await;
            if !found.is_empty() {
                found.truncate(count as usize);
                return Some(found);
            }
        }
        None
    }

    fn check_expected(&self) -> io::Result<()> {
        let mut expected = self.expected.lock();
        let (size, root) = self.stored();
        if expected.take_if(|(wanted, _)| *wanted == size).is_some_and(|(_, wanted)| wanted != root) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the audit records fetched from another replica do not match the root hash in the Raft snapshot",
            ));
        }
        Ok(())
    }
}

fn sync_every() -> Duration {
    Duration::from_millis(probe::knob("seal.sync-ms", SYNC_EVERY_MS))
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
                store.trail.push(Arc::new(Record::new(0, Bytes::new(), Bytes::new(), None)));
                clock.sleep(Duration::from_millis(50)).await;
                store.trail.push(Arc::new(Record::new(1, Bytes::new(), vec![0u8; body_bytes].into(), None)));
            };

            tokio::join!(store.next_batch(&clock, sync_every()), apply);

            assert_eq!(clock.now().as_millis(), written_at_ms);
        }
    }
}
