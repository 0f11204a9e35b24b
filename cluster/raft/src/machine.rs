//! The state machine interface of a Raft group, and the adapter that connects it to openraft.
//!
//! A [`Machine`] receives committed entries in log order and returns a reply for each. Applying an
//! entry must never fail for a reason that is specific to one node. On a [`Fault`], such as a
//! checksum mismatch or an impossible state, the replica stops instead of continuing with a state
//! that may be wrong.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::RaftSnapshotBuilder;
use parking_lot::Mutex;
use tokio::sync::watch;

use nethical_env;
use nethical_env::Fault;
use nethical_protocol::{always, sometimes};

use super::checksum::{self, Checksum};
use super::snapshot::SnapshotStore;
use super::types::{
    EntryPayload, LogId, Reply, Snapshot, SnapshotData, SnapshotMeta, StoredMembership, Types, term_of,
};

/// Maximum time to wait for audit records to become durable before a missing or corrupt snapshot is
/// rewritten. No entries are applied during the wait, so it must be short. Without a limit, a
/// replica could stall until it had copied its whole audit log from a peer.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Encodes a copy of a group's state as checksummed bytes. It runs on the blocking pool while the
/// state machine continues to apply entries.
pub type SnapshotEncoder = Box<dyn FnOnce() -> Result<Vec<u8>, Fault> + Send + Sync>;

/// The replicated state machine of a Raft group. It receives committed entries in log order. It
/// receives each entry only once, unless the process restarts.
pub trait Machine: Send + 'static {
    /// Applies one entry. `needs_reply` is `true` if a caller on this node is waiting for it.
    fn apply(&mut self, term: u64, index: u64, payload: &Bytes, needs_reply: bool) -> Result<Reply, Fault>;
    /// Copies the whole state and returns an encoder for it. Replicas at the same log position must
    /// produce identical bytes.
    fn snapshot(&mut self) -> SnapshotEncoder;
    /// Replaces the state with a snapshot. Returns a [`Fault`] if the bytes are invalid.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), Fault>;
    /// Returns the number of audit records that the current state covers. A snapshot of this state
    /// may be used for a restart only after those records are on disk.
    fn leaf_count(&self) -> u64 {
        0
    }
    /// Notifies the state machine that the log has advanced to this position without a command, for
    /// example through a membership change or a blank entry.
    fn advance_to(&mut self, term: u64, index: u64);
}

/// Connects a [`Machine`] to openraft, and tracks its applied position, membership and snapshots.
pub struct Adapter {
    /// The group's state machine. Readers hold the lock only briefly.
    machine: Arc<Mutex<dyn Machine>>,
    snapshot_store: SnapshotStore,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The snapshot that was restored at startup. It is available only while the replica is
    /// starting.
    restored: Weak<Snapshot>,
    /// The checksum at the latest marker entry.
    pub(crate) checksum: watch::Sender<Option<Checksum>>,
}

impl Adapter {
    /// Restores `machine` from the newest local snapshot, if there is one, and returns that
    /// snapshot along with the adapter.
    ///
    /// openraft requests the snapshot twice during startup. The adapter serves these requests from
    /// memory for as long as the caller holds the returned `Arc`. The caller must drop the `Arc`
    /// before the group can build or receive another snapshot.
    pub async fn open(
        machine: Arc<Mutex<dyn Machine>>,
        snapshot_store: SnapshotStore,
    ) -> Result<(Self, Option<Arc<Snapshot>>), Fault> {
        let loaded = snapshot_store.load().await.map_err(|error| Fault(error.to_string()))?.map(Arc::new);
        let membership = StoredMembership::default();
        let restored = Weak::new();
        let checksum = watch::Sender::new(None);
        let mut adapter = Self { machine, snapshot_store, applied: None, membership, restored, checksum };
        if let Some(loaded) = &loaded {
            restore_machine(&mut *adapter.machine.lock(), &loaded.meta, &loaded.snapshot)?;
            adapter.applied = loaded.meta.last_log_id;
            adapter.membership = loaded.meta.last_membership.clone();
            adapter.restored = Arc::downgrade(loaded);
        }
        Ok((adapter, loaded))
    }

    /// Applies one committed entry. Only commands reach [`Machine::apply`]. Other entries just
    /// advance the state machine's position, and a checksum marker replies with its own index.
    fn apply_one(&mut self, id: LogId, payload: &EntryPayload, needs_reply: bool) -> Result<Reply, Fault> {
        let term = term_of(&id);
        let index = id.index;
        let is_in_order = self.applied.is_none_or(|applied| applied.index + 1 == index && term_of(&applied) <= term);
        always!(
            is_in_order,
            "entries-apply-in-order",
            "Raft entry {id} was applied out of order, after {:?}",
            self.applied
        );
        let mut machine = self.machine.lock();
        let reply = match payload {
            EntryPayload::Normal(payload) if payload.0 == checksum::MARKER => {
                machine.advance_to(term, index);
                self.checksum.send_replace(Some(Checksum::new(index, machine.snapshot(), self.snapshot_store.clone())));
                Reply::new(index)
            }
            EntryPayload::Normal(payload) => machine.apply(term, index, &payload.0, needs_reply)?,
            EntryPayload::Blank => {
                machine.advance_to(term, index);
                Reply::default()
            }
            EntryPayload::Membership(membership) => {
                machine.advance_to(term, index);
                self.membership = StoredMembership::new(Some(id), membership.clone());
                Reply::default()
            }
        };
        self.applied = Some(id);
        Ok(reply)
    }
}

/// Restores a state machine from a snapshot. It also notifies the state machine of its new log
/// position immediately, because the next entry may not arrive for a long time.
fn restore_machine(machine: &mut dyn Machine, meta: &SnapshotMeta, body: &[u8]) -> Result<(), Fault> {
    machine.restore(body)?;
    if let Some(last) = &meta.last_log_id {
        machine.advance_to(term_of(last), last.index);
    }
    Ok(())
}

fn log_fatal_fault(fault: Fault) -> io::Error {
    tracing::error!(%fault, "stopping the partition after an internal error in its state machine");
    io::Error::other(fault)
}

impl openraft::storage::RaftStateMachine<Types> for Adapter {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = LocalSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<openraft::storage::EntryResponder<Types>, io::Error>> + Unpin + Send,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let reply = self.apply_one(entry.log_id, &entry.payload, responder.is_some()).map_err(log_fatal_fault)?;
            if let Some(responder) = responder {
                nethical_env::fault_point(self.snapshot_store.clock(), "apply.reply").await;
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let mut machine = self.machine.lock();
        LocalSnapshotBuilder {
            leaf_count: machine.leaf_count(),
            encoder: Some(machine.snapshot()),
            snapshot_store: self.snapshot_store.clone(),
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> Result<(), io::Error> {
        restore_machine(&mut *self.machine.lock(), meta, &data).map_err(log_fatal_fault)?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        sometimes!(true, "a leader's snapshot was installed");
        self.snapshot_store.save_received(meta, data).await
    }

    /// Loads the newest snapshot. If its file has been lost or corrupted, builds a new one instead.
    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        if let Some(restored) = self.restored.upgrade() {
            return Ok(Some(Snapshot { meta: restored.meta.clone(), snapshot: restored.snapshot.clone() }));
        }
        let had_snapshot = self.snapshot_store.bytes() > 0;
        let reason = match self.snapshot_store.load().await {
            Ok(None) if had_snapshot => "its file is missing".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => error.to_string(),
            other => return other,
        };
        // Returning an error would stop the Raft core and lose the in-memory state, which is the
        // only intact copy on this node.
        tracing::error!(%reason, "snapshot is missing or corrupt; rewriting it from the in-memory state");
        let mut builder = self.get_snapshot_builder().await;
        self.snapshot_store.wait_for_audit_flush(builder.leaf_count, REWRITE_TIMEOUT).await?;
        builder.build_snapshot().await.map(Some)
    }
}

/// Writes a captured copy of the state as the group's snapshot.
pub struct LocalSnapshotBuilder {
    leaf_count: u64,
    encoder: Option<SnapshotEncoder>,
    snapshot_store: SnapshotStore,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<Types> for LocalSnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let encoder = self.encoder.take().ok_or_else(|| io::Error::other("a snapshot is built only once"))?;
        let body = Arc::new(self.snapshot_store.run_in_pool(encoder).await?.map_err(log_fatal_fault)?);
        let snapshot = Snapshot { meta: self.meta.clone(), snapshot: body };
        self.snapshot_store.save(&snapshot, self.leaf_count).await?;
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use nethical_env::InlinePool;
    use nethical_env::clock::RealClock;
    use nethical_fakes::MemoryDisk;
    use nethical_protocol::ids::GroupId;
    use openraft::storage::RaftStateMachine;

    use super::*;
    use crate::snapshot::AuditFlushBarrier;
    use crate::types::log_id;

    /// A state machine whose state is the concatenation of all payloads.
    struct Concatenation(Vec<u8>);

    impl Machine for Concatenation {
        fn apply(&mut self, _: u64, _: u64, payload: &Bytes, _: bool) -> Result<Reply, Fault> {
            self.0.extend_from_slice(payload);
            Ok(Reply::default())
        }

        fn snapshot(&mut self) -> SnapshotEncoder {
            let state = self.0.clone();
            Box::new(|| Ok(state))
        }

        fn restore(&mut self, bytes: &[u8]) -> Result<(), Fault> {
            self.0 = bytes.to_vec();
            Ok(())
        }

        fn advance_to(&mut self, _: u64, _: u64) {}
    }

    #[tokio::test]
    async fn a_snapshot_that_is_lost_while_the_replica_runs_is_written_again() {
        const FILE: &str = "snap/3.snap";
        let disk = MemoryDisk::new();
        let barrier: AuditFlushBarrier = Arc::new(|_| Box::pin(async { Ok(()) }));
        let clock = Arc::new(RealClock::new());
        let store = SnapshotStore::new(Arc::new(disk.clone()), clock, Arc::new(InlinePool), GroupId(3), barrier);
        let machine = Arc::new(Mutex::new(Concatenation(Vec::new())));
        let (mut adapter, _) = Adapter::open(machine, store.clone()).await.expect("a new replica");
        assert!(adapter.get_current_snapshot().await.expect("it reads").is_none(), "there never was one");

        let meta = SnapshotMeta { last_log_id: Some(log_id(1, 7)), last_membership: StoredMembership::default() };
        adapter.install_snapshot(&meta, Arc::new(b"state".to_vec())).await.expect("it is written");
        let losses: [fn(&MemoryDisk) -> bool; 2] = [|disk| disk.lose_file(FILE), |disk| disk.flip_bits(FILE, 30, 1)];
        for lose in losses {
            assert!(lose(&disk) && !matches!(store.load().await, Ok(Some(_))));
            for found in [adapter.get_current_snapshot().await, store.load().await] {
                let found = found.expect("it reads").expect("it is there");
                assert_eq!((found.meta.last_log_id, &found.snapshot[..]), (meta.last_log_id, &b"state"[..]));
            }
        }
    }
}
