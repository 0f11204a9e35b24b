//! Appends leaves to an audit log. Each leaf updates the Merkle frontier, and is then added to the
//! in-memory tail, from which the segment writer writes records to disk.
//!
//! Partition logs and the cluster log both use this module, which treats leaves as opaque.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nethical_audit::tree::{Frontier, Hash};
use nethical_env::Fault;

use crate::AuditStore;
use crate::tail::Record;

/// Appends leaves to a log and maintains its Merkle frontier.
pub struct LogAppender {
    frontier: Frontier,
    store: Arc<AuditStore>,
    /// Number of leaves and Merkle root of the segments already on disk. Replaying the Raft log
    /// appends these leaves again, and must produce the same root when it reaches this number of
    /// leaves.
    stored_root: Option<(u64, Hash)>,
}

impl LogAppender {
    /// Creates an appender with an empty tree. The leaves that are appended while the Raft log is
    /// replayed must match the segments already in `store`.
    pub fn new(store: Arc<AuditStore>) -> Self {
        let stored_root = Some(store.size_and_root()).filter(|(size, _)| *size > 0);
        Self { frontier: Frontier::default(), store, stored_root }
    }

    /// Returns the store that the leaves are written to.
    pub fn store(&self) -> &Arc<AuditStore> {
        &self.store
    }

    /// Returns the Merkle frontier over all leaves.
    pub fn frontier(&self) -> &Frontier {
        &self.frontier
    }

    /// Returns the number of leaves.
    pub fn size(&self) -> u64 {
        self.frontier.size()
    }

    /// Appends the next leaf to the tree and queues its record for writing.
    pub fn append(&mut self, record: &Arc<Record>) {
        self.frontier.append(record.hash);
        self.store.tail.push(record.clone());
    }

    /// Resumes from a snapshot of a log whose size is `leaves`. Returns `None` if `hashes` is not a
    /// valid frontier for a tree of that size.
    pub fn restore(&mut self, leaves: u64, hashes: Vec<Hash>) -> Option<()> {
        self.frontier = Frontier::from_hashes(leaves, hashes)?;
        if self.store.tail.end() < leaves {
            // The snapshot covers leaves that this replica never applied. The segment writer
            // fetches these leaves from other replicas and verifies them against the snapshot's
            // root.
            self.store.tail.reset(leaves);
            self.store.expect_root(leaves, self.frontier.root());
        }
        // Leaves covered by the snapshot can no longer be recovered by replaying the Raft log, even
        // if this replica applied them itself. Tell the segment writer to make them durable.
        self.store.snapshot_leaves.fetch_max(leaves, Ordering::SeqCst);
        self.store.flush_requested.notify_one();
        Some(())
    }

    /// Compares the root of the tree built by replaying the Raft log with the root of the stored
    /// segments. Does nothing unless both contain the same number of leaves.
    ///
    /// # Errors
    /// Fails if the roots differ.
    pub fn check_stored_root(&mut self) -> Result<(), Fault> {
        match self.stored_root.take_if(|(size, _)| *size == self.frontier.size()) {
            Some((size, root)) if root != self.frontier.root() => {
                let group = self.store.log().group;
                Err(Fault(format!(
                    "the stored audit segments of partition {group} do not match the root hash that this replica \
                     computed for the first {size} records"
                )))
            }
            _ => Ok(()),
        }
    }
}
