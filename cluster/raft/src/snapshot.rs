//! Stores a Raft group's snapshot on disk, as one checksummed file that is replaced atomically.
//!
//! After a restart, the entries that a snapshot covers are not replayed, so their audit records
//! must already be durable. `save` therefore first waits until those records have been written to
//! the audit log's segment files.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use nethical_protocol::sha256::Sha256;

use nethical_env;
use nethical_env::{BlockingPool, Clock, Disk, run_blocking};
use nethical_protocol::ids::GroupId;
use nethical_protocol::limits::SNAPSHOT_BYTES_MAX;
use nethical_protocol::{frame, sometimes};

use super::codec::{SnapshotMetaV1, VoteV1};
use super::types::{LogId, Snapshot, SnapshotData, SnapshotMeta, term_of};
use super::wal::RecoveredGroup;

const KIND_META: u16 = 40;
/// Size in bytes of the parts in which another replica reads the snapshot file during a repair.
const PART_BYTES: usize = 1024 * 1024;

/// Waits until the given number of audit records is durable in the segment files of the group's
/// audit log.
pub type AuditFlushBarrier = Arc<dyn Fn(u64) -> BoxFuture<'static, io::Result<()>> + Send + Sync>;

/// Reads and writes one group's snapshot file. Cheap to clone; clones share the file.
#[derive(Clone)]
pub struct SnapshotStore {
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    pool: Arc<dyn BlockingPool>,
    group: GroupId,
    barrier: AuditFlushBarrier,
    /// Locked while the file is written.
    writer: Arc<tokio::sync::Mutex<WriterState>>,
    /// Size in bytes of the snapshot file that was last read or written.
    bytes: Arc<AtomicU64>,
}

#[derive(Default)]
struct WriterState {
    /// Last position covered by the newest snapshot written.
    newest: Option<LogId>,
    is_closed: bool,
}

impl SnapshotStore {
    /// Creates a snapshot store for a group. Before it saves a locally built snapshot, the store
    /// calls `barrier` to wait until the snapshot's audit records are durable.
    pub fn new(
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        pool: Arc<dyn BlockingPool>,
        group: GroupId,
        barrier: AuditFlushBarrier,
    ) -> Self {
        Self { disk, clock, pool, group, barrier, writer: Arc::default(), bytes: Arc::default() }
    }

    /// Returns the node's clock.
    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Returns the size of the newest snapshot in bytes, or 0 if there is no snapshot.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Runs work that processes a whole snapshot, such as encoding, on the blocking pool.
    pub(crate) async fn run_in_pool<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        run_blocking(&*self.pool, work).await.ok_or_else(|| io::Error::other("encoding a snapshot panicked"))
    }

    fn file_name(&self) -> String {
        format!("{}.snap", self.group)
    }

    /// Saves a locally built snapshot, after waiting until the first `leaf_count` audit records are
    /// durable.
    pub async fn save(&self, snapshot: &Snapshot, leaf_count: u64) -> io::Result<()> {
        let meta = snapshot.meta.clone();
        let body = snapshot.snapshot.clone();
        let file = self.run_in_pool(move || encode(&meta, body)).await?;
        (self.barrier)(leaf_count).await?;
        self.write(snapshot.meta.last_log_id, file).await?;
        sometimes!(true, "a snapshot was written");
        Ok(())
    }

    /// Waits until the first `leaf_count` audit records are durable, so that [`Self::save`] will
    /// not have to wait. Returns `TimedOut` after `limit`.
    pub(crate) async fn wait_for_audit_flush(&self, leaf_count: u64, limit: Duration) -> io::Result<()> {
        let timed_out = || {
            io::Error::new(
                io::ErrorKind::TimedOut,
                format!("timed out waiting for the first {leaf_count} audit records to be synced to disk"),
            )
        };
        nethical_env::timeout(&*self.clock, limit, (self.barrier)(leaf_count)).await.ok_or_else(timed_out)?
    }

    /// Saves a snapshot received from the leader. The audit records that it covers are copied
    /// separately, and the replica's audit log is incomplete until that finishes.
    pub async fn save_received(&self, meta: &SnapshotMeta, body: SnapshotData) -> io::Result<()> {
        nethical_env::fault_point(&*self.clock, "snapshot.install").await;
        self.write(meta.last_log_id, encode(meta, body)).await
    }

    /// Writes a snapshot unless a newer one has already been written.
    ///
    /// A newer snapshot can arrive from the leader while a local snapshot is waiting for its audit
    /// records to become durable. The newer snapshot must not be overwritten, because the log
    /// entries that it covers have been deleted.
    async fn write(&self, last: Option<LogId>, file: [Bytes; 2]) -> io::Result<()> {
        let mut writer = self.writer.lock().await;
        if writer.is_closed {
            return Err(io::Error::other("the replica has stopped"));
        }
        if writer.newest > last {
            sometimes!(true, "a snapshot was superseded by a newer one");
            return Ok(());
        }
        nethical_env::fault_point(&*self.clock, "snapshot.write").await;
        let bytes = file.iter().map(Bytes::len).sum::<usize>() as u64;
        self.disk.create_dir("snap").await?;
        nethical_env::write_temporary(&*self.disk, "snap", &self.file_name(), &file).await?;
        nethical_env::fault_point(&*self.clock, "snapshot.rename").await;
        nethical_env::rename_temporary(&*self.disk, "snap", &self.file_name()).await?;
        writer.newest = last;
        self.bytes.store(bytes, Ordering::Relaxed);
        nethical_env::fault_point(&*self.clock, "snapshot.written").await;
        Ok(())
    }

    /// Waits for any write in progress and rejects later writes. This is needed because openraft
    /// does not cancel its snapshot task when the Raft core stops, and the task could overwrite a
    /// file that a new core is using.
    pub(crate) async fn close(&self) {
        self.writer.lock().await.is_closed = true;
    }

    /// Returns the last index that a restarted replica still has, in either its `log` or its
    /// snapshot. The snapshot's index can be the higher one, because a replica acknowledges a
    /// snapshot from the leader before it updates its log.
    ///
    /// Returns `None` if the snapshot is corrupt. The replica has then lost data, because the
    /// entries that the snapshot covered have been purged from the log.
    pub async fn last_index(&self, log: Option<&RecoveredGroup>) -> io::Result<Option<u64>> {
        let snapshot_last = match self.load().await {
            Ok(snapshot) => snapshot.and_then(|snapshot| snapshot.meta.last_log_id),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(None),
            Err(error) => return Err(error),
        };

        let Some(log) = log else { return Ok(Some(0)) };
        // A replica always makes its vote for a term durable before it stores a snapshot from that
        // term. If the stored vote is from an earlier term than the snapshot, the log has lost a
        // vote, and the snapshot is ignored.
        let vote_term = log.vote.as_deref().map(VoteV1::from_bytes).transpose()?.map(|vote| vote.term);
        let snapshot_last = snapshot_last.filter(|id| vote_term >= Some(term_of(id))).map(|id| id.index);

        let log_last_index = log.last_index.or(log.purged.as_ref().map(|(index, _)| *index));
        sometimes!(snapshot_last > log_last_index, "a replica's snapshot was ahead of its log");
        sometimes!(
            snapshot_last.is_some() && snapshot_last == log_last_index,
            "a snapshot covered a replica's entire log"
        );
        Ok(Some(log_last_index.max(snapshot_last).unwrap_or(0)))
    }

    /// Loads the newest snapshot, if there is one. Returns `InvalidData` if the file is corrupt, so
    /// that the caller knows that the replica has lost data and does not mistake it for an empty
    /// replica.
    pub async fn load(&self) -> io::Result<Option<Snapshot>> {
        if !self.disk.list("snap").await?.contains(&self.file_name()) {
            return Ok(None);
        }
        let bytes = nethical_env::read_all(&*self.disk, &format!("snap/{}", self.file_name())).await?;
        self.bytes.store(bytes.len() as u64, Ordering::Relaxed);
        decode(&bytes).map(Some).map_err(|reason| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("snapshot of partition {} is corrupt: {reason}", self.group),
            )
        })
    }

    /// Reads part of the snapshot file for another replica that is repairing its snapshot. Returns
    /// no bytes at the end of the file.
    pub async fn read_part(&self, offset: u64) -> io::Result<Bytes> {
        self.disk.open(&format!("snap/{}", self.file_name()), false).await?.read_at(offset, PART_BYTES).await
    }

    /// Deletes the group's snapshot, any temporary file left by an interrupted write, and the
    /// group's salvage file. If the replica is started again, it uses a new id.
    pub async fn remove_all_files(&self) -> io::Result<()> {
        self.remove_with_prefix(&format!("{}.", self.group)).await
    }

    /// Deletes the snapshot but keeps the salvage file.
    pub(crate) async fn remove_snapshot(&self) -> io::Result<()> {
        self.remove_with_prefix(&self.file_name()).await
    }

    async fn remove_with_prefix(&self, prefix: &str) -> io::Result<()> {
        let mut names = self.disk.list("snap").await?;
        names.retain(|name| name.starts_with(prefix));
        for name in &names {
            self.disk.remove(&format!("snap/{name}")).await?;
        }
        if names.is_empty() { Ok(()) } else { self.disk.sync_dir("snap").await }
    }
}

/// Lets [`Bytes`] refer to a snapshot's body without copying it.
struct SharedBody(SnapshotData);

impl AsRef<[u8]> for SharedBody {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Encodes the contents of a snapshot file, as a header followed by the body.
fn encode(meta: &SnapshotMeta, body: SnapshotData) -> [Bytes; 2] {
    let meta = SnapshotMetaV1::from(meta).to_bytes();
    let mut bytes = Vec::with_capacity(meta.len() + 128);
    frame::encode_into(&mut bytes, KIND_META, 0, &meta);
    bytes.extend_from_slice(&(body.len() as u64).to_le_bytes());
    bytes.extend_from_slice(&Sha256::digest(&*body));
    [Bytes::from(bytes), Bytes::from_owner(SharedBody(body))]
}

/// Validates and decodes the contents of a snapshot file. The error describes what is invalid.
pub fn decode(bytes: &[u8]) -> Result<Snapshot, String> {
    let (header, meta, end) = frame::decode(bytes).map_err(|error| error.to_string())?;
    if header.kind != KIND_META {
        return Err(format!("unexpected frame kind {}", header.kind));
    }
    let meta = SnapshotMetaV1::from_bytes(meta).map_err(|error| error.to_string())?;
    let rest = &bytes[end..];
    let (length, rest) = rest.split_first_chunk::<8>().ok_or("the file is truncated")?;
    let (digest, body) = rest.split_first_chunk::<32>().ok_or("the file is truncated")?;
    if u64::from_le_bytes(*length) != body.len() as u64 || body.len() > SNAPSHOT_BYTES_MAX {
        return Err("invalid length".to_owned());
    }
    if Sha256::digest(body).as_slice() != digest {
        return Err("checksum mismatch".to_owned());
    }
    let meta = SnapshotMeta::try_from(&meta).map_err(|error| error.to_string())?;
    Ok(Snapshot { meta, snapshot: Arc::new(body.to_vec()) })
}

#[cfg(test)]
mod tests {
    use nethical_env::InlinePool;
    use nethical_fakes::MemoryDisk;

    use super::*;
    use crate::types::{StoredMembership, log_id};

    struct NoClock;

    impl Clock for NoClock {
        fn now(&self) -> Duration {
            Duration::ZERO
        }

        fn wall_ns(&self) -> u64 {
            0
        }

        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    fn of(index: u64) -> Snapshot {
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, index)), last_membership: StoredMembership::default() };
        Snapshot { meta, snapshot: Arc::new(index.to_le_bytes().to_vec()) }
    }

    #[tokio::test]
    async fn a_snapshot_extends_the_last_index_only_if_the_vote_is_at_least_as_recent() {
        let barrier: AuditFlushBarrier = Arc::new(|_| Box::pin(async { Ok(()) }));
        let snapshot_store = SnapshotStore::new(
            Arc::new(MemoryDisk::new()),
            Arc::new(NoClock),
            Arc::new(InlinePool),
            GroupId(3),
            barrier,
        );
        snapshot_store.save_received(&of(20).meta, of(20).snapshot).await.expect("it is written");
        for (term, log_last_index, last) in [(1, 15, 20), (2, 15, 20), (1, 25, 25), (0, 15, 15)] {
            let vote = Some(VoteV1 { term, voted_for: 7, committed: true }.to_bytes());
            let log = RecoveredGroup { vote, last_index: Some(log_last_index), ..RecoveredGroup::default() };
            assert_eq!(snapshot_store.last_index(Some(&log)).await.expect("it reads"), Some(last));
        }
        assert_eq!(snapshot_store.last_index(None).await.expect("it reads"), Some(0));
    }

    #[tokio::test]
    async fn a_stopped_core_does_not_replace_the_snapshot_of_the_next_one() {
        let disk = Arc::new(MemoryDisk::new());
        let barrier: AuditFlushBarrier = Arc::new(|_| Box::pin(async { Ok(()) }));
        let [stopped, next] = [(); 2].map(|()| {
            SnapshotStore::new(disk.clone(), Arc::new(NoClock), Arc::new(InlinePool), GroupId(3), barrier.clone())
        });
        stopped.close().await;
        next.save(&of(89), 0).await.expect("it is written");
        stopped.save(&of(86), 0).await.expect_err("its core has stopped");
        let found = next.load().await.expect("it reads").expect("it is there");
        assert_eq!(found.meta.last_log_id, of(89).meta.last_log_id);
    }

    #[tokio::test]
    async fn forget_also_deletes_a_partly_written_snapshot() {
        let disk = Arc::new(MemoryDisk::new());
        let barrier: AuditFlushBarrier = Arc::new(|_| Box::pin(async { Ok(()) }));
        let snapshot_store =
            SnapshotStore::new(disk.clone(), Arc::new(NoClock), Arc::new(InlinePool), GroupId(4), barrier);
        disk.create_dir("snap").await.expect("a directory");
        for name in ["4.snap", "14.snap"] {
            nethical_env::write_temporary(&*disk, "snap", name, &[Bytes::from_static(b"half")]).await.expect("it fits");
        }
        snapshot_store.remove_all_files().await.expect("it is gone");
        assert_eq!(disk.list("snap").await.expect("the directory"), ["14.snap.tmp"]);
    }

    #[tokio::test]
    async fn a_snapshot_that_waited_for_the_segment_writer_never_replaces_a_newer_one() {
        let flushed = Arc::new(tokio::sync::Notify::new());
        let notify = flushed.clone();
        let barrier: AuditFlushBarrier = Arc::new(move |_| {
            let notify = notify.clone();
            Box::pin(async move {
                notify.notified().await;
                Ok(())
            })
        });
        let snapshot_store = SnapshotStore::new(
            Arc::new(MemoryDisk::new()),
            Arc::new(NoClock),
            Arc::new(InlinePool),
            GroupId(3),
            barrier,
        );
        let timed_out = snapshot_store.clone();
        let saving = nethical_env::Scope::new([1; 32]).spawn(async move { timed_out.save(&of(86), 80).await });
        let installed = of(89);
        snapshot_store.save_received(&installed.meta, installed.snapshot).await.expect("it is written");
        flushed.notify_one();
        saving.await.expect("no panic").expect("coming late is not a fault of the disk");
        let found = snapshot_store.load().await.expect("it reads").expect("it is there");
        assert_eq!(found.meta.last_log_id, of(89).meta.last_log_id);
    }
}
