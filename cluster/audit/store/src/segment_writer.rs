//! The segment writer: a background task per group that writes each applied record once to
//! segments, in leaf order.
//!
//! It never delays an acknowledgement. After a snapshot from a leader, it first fetches the leaves
//! that this replica never applied and checks them against the snapshot's root: whole segments as
//! files ([`copy`]), and the rest as records. A snapshot may be used for a restart only up to the
//! leaves that the segment writer has synced.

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

/// Maximum bytes taken from the tail at once.
const TAKE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Pause after each round, so that one write contains many records.
const LINGER: Duration = Duration::from_millis(40);
/// Maximum time until new records are synced and covered by a signed checkpoint.
const SYNC_EVERY_MS: u64 = 5_000;
/// Number of leaves requested from a replica at once.
const FETCH_LEAVES: u64 = 1_024;

/// Next write to a file: records and their position. For a segment's last records, also the writer
/// that can close it.
struct Chunk {
    at: u64,
    records: Vec<u8>,
    full: Option<SegmentWriter>,
    next: u64,
}

impl AuditStore {
    /// Writes applied records to segments until the node stops. A disk error ends the node, because
    /// its log must not grow without its audit trail.
    pub async fn seal(self: Arc<Self>, host: Arc<dyn Host>) {
        let clock = host.clock();
        let mut synced_at = clock.now();
        while !self.retired.load(Ordering::SeqCst) {
            if let Err(error) = self.seal_round(&*host, &mut synced_at).await {
                tracing::error!(partition = %self.log.group, %error, "audit segments cannot be written");
                host.end(&error);
                return;
            }
            let due = sync_every().saturating_sub(clock.now().saturating_sub(synced_at));
            let wait = if self.is_dirty() { due.max(LINGER) } else { sync_every() };
            let news = async {
                tokio::select! { biased; () = self.demand.notified() => (), () = self.trail.grown.notified() => () }
            };
            if timeout(clock, wait, news).await.is_some() && !self.is_wanted() {
                clock.sleep(LINGER).await;
            }
        }
    }

    async fn seal_round(&self, host: &dyn Host, synced_at: &mut Duration) -> io::Result<()> {
        let clock = host.clock();
        self.fill_gap(host).await?;
        let Some(_held) = self.begin_round().await else { return Ok(()) };
        loop {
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

    /// Keeps a deletion waiting. `None` if the store is retired: its files may be gone.
    async fn begin_round(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        Some(self.round.lock().await).filter(|_| !self.retired.load(Ordering::SeqCst))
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

    /// Appends pairs of leaf and body that were not applied here, but came from a peer or a backup.
    /// Writes none if one of them has a size that no record can have.
    pub(super) async fn write_pairs(&self, pairs: &[(&[u8], &[u8])], clock: &dyn Clock) -> io::Result<()> {
        if let Some((leaf, body)) = pairs.iter().find(|(leaf, body)| !record_fits(leaf, body)) {
            let message = format!("invalid audit record: a leaf of {} bytes with a body of {}", leaf.len(), body.len());
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }

        let records: Vec<_> = pairs.iter().map(|(leaf, body)| NewRecord::of(leaf, body)).collect();
        self.write_records(&records, clock).await
    }

    /// Appends records to the open segment. Closes it when it is full, and starts the next one.
    async fn write_records(&self, mut records: &[NewRecord<'_>], clock: &dyn Clock) -> io::Result<()> {
        while !records.is_empty() {
            let (chunk, taken) = self.take(records);
            records = &records[taken..];
            let file = self.inner.lock().open.as_ref().expect("there is always an open segment").file.clone();
            let ending_at = chunk.at + chunk.records.len() as u64;
            file.write_at(chunk.at, Bytes::from(chunk.records)).await?;
            if let Some(writer) = chunk.full {
                // This takes a while for a full segment, so it runs without a lock.
                let (closed, ending) = Closed::close(writer);
                nethical_env::pass(clock, "seal.ending").await;
                file.write_at(ending_at, Bytes::from(ending)).await?;
                nethical_env::pass(clock, "seal.before").await;
                file.sync().await?;
                nethical_env::pass(clock, "seal.after").await;
                sometimes!(true, "an audit segment was closed");
                let seal = self.inner.lock().seal_of(&closed).encode();
                self.append_to_manifest(seal).await?;
                let open = create(&*self.disk, &self.cluster, self.log, chunk.next).await?;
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

    /// Appends to the manifest durably. The next write replaces the remainder of a failed one.
    pub(super) async fn append_to_manifest(&self, bytes: Vec<u8>) -> io::Result<()> {
        let _held = self.manifest.lock().await;
        let at = self.inner.lock().manifest_bytes;
        let end = at + bytes.len() as u64;
        let file = self.disk.open(&self.path(MANIFEST), false).await?;
        file.write_and_sync(at, Bytes::from(bytes)).await?;
        self.inner.lock().manifest_bytes = end;
        Ok(())
    }

    /// Takes as many records as fit into the segment. Returns the bytes to append. A full segment
    /// without a footer, left by a power failure, takes none and is closed.
    fn take(&self, records: &[NewRecord<'_>]) -> (Chunk, usize) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let writer = &mut inner.open.as_mut().expect("there is always an open segment").writer;
        let at = writer.bytes_written();
        let before = writer.leaf_hashes().len();
        let (taken, bytes) = writer.push_all(records);
        sometimes!(taken == 0, "a full segment got its footer after a crash");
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
        file.sync().await?;
        nethical_env::pass(clock, "seal.after").await;
        self.sealed.send_modify(|sealed| sealed.durable = sealed.durable.max(size));
        let sealed = *self.sealed.borrow();
        always!(sealed.durable <= sealed.written, "sealed-durable-is-written", "{sealed:?}");
        let Some(note) = host.sign(self, size, root) else { return Ok(()) };
        nethical_env::replace(&*self.disk, &dir_of(self.log), "checkpoint", Bytes::from(note)).await
    }

    /// Seals everything applied so far and signs its checkpoint. Used for an orderly stop.
    pub async fn finish(&self) -> io::Result<()> {
        self.barrier(self.trail.end()).await?;
        // Leaves become durable shortly before their checkpoint is signed.
        drop(self.round.lock().await);
        Ok(())
    }

    /// Fetches the leaves between the stored segments and the tail from other replicas.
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

    /// Appends fetched records up to the end of the open segment. The next one may come as a file.
    async fn write_fetched(&self, found: &[Pair], clock: &dyn Clock) -> io::Result<()> {
        let pairs: Vec<(&[u8], &[u8])> = found.iter().map(|(leaf, body)| (&leaf[..], &body[..])).collect();
        let first = || self.inner.lock().open.as_ref().map(|open| open.writer.meta().first_index);
        let segment = first();
        let mut rest = &pairs[..];
        while !rest.is_empty() && first() == segment {
            // Segments end only with a tile.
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
            return Err(io::Error::new(io::ErrorKind::InvalidData, "fetched leaves do not have the snapshot's root"));
        }
        Ok(())
    }
}

fn sync_every() -> Duration {
    Duration::from_millis(probe::knob("seal.sync-ms", SYNC_EVERY_MS))
}
