//! The growing end of a log: the Merkle frontier over all leaves, and the tail from which the
//! segment writer writes them.
//!
//! Partitions and the cluster log both use it. The content of a leaf does not matter here.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nethical_audit::tree::{Frontier, Hash};
use nethical_env::Fault;

use crate::AuditStore;
use crate::tail::Record;

/// The growing end of a log.
pub struct LogAppender {
    frontier: Frontier,
    store: Arc<AuditStore>,
    /// Size and root of the stored segments. The replayed tree must have the same root at that
    /// size.
    stored: Option<(u64, Hash)>,
}

impl LogAppender {
    /// A log without leaves. Its replay must match the segments already in `store`.
    pub fn new(store: Arc<AuditStore>) -> Self {
        let stored = Some(store.stored()).filter(|(size, _)| *size > 0);
        Self { frontier: Frontier::default(), store, stored }
    }

    /// Store of the leaves.
    pub fn store(&self) -> &Arc<AuditStore> {
        &self.store
    }

    /// Merkle frontier over all leaves.
    pub fn frontier(&self) -> &Frontier {
        &self.frontier
    }

    /// Number of leaves.
    pub fn size(&self) -> u64 {
        self.frontier.size()
    }

    /// Adds the next leaf.
    pub fn keep(&mut self, record: &Arc<Record>) {
        self.frontier.append(record.hash);
        self.store.trail.push(record.clone());
    }

    /// Continues from a snapshot with this number of leaves. `None` if the hashes do not fit that
    /// number.
    pub fn restore(&mut self, leaves: u64, hashes: Vec<Hash>) -> Option<()> {
        self.frontier = Frontier::from_hashes(leaves, hashes)?;
        if self.store.trail.end() < leaves {
            // This replica never applied the leaves in between. The segment writer fetches them and
            // checks them against this root.
            self.store.trail.reset(leaves);
            self.store.expect(leaves, self.frontier.root());
        }
        // No replay brings these leaves back, also not those that this replica has applied itself.
        self.store.fetched.fetch_max(leaves, Ordering::SeqCst);
        self.store.demand.notify_one();
        Some(())
    }

    /// True after the replayed tree has reached and matched the stored segments, or if there were
    /// none.
    pub fn has_passed_stored(&self) -> bool {
        self.stored.is_none()
    }

    /// Compares the replayed tree with the stored segments when it reaches their size.
    ///
    /// # Errors
    /// Fails if the roots differ.
    pub fn check_stored(&mut self) -> Result<(), Fault> {
        match self.stored.take_if(|(size, _)| *size == self.frontier.size()) {
            Some((size, root)) if root != self.frontier.root() => {
                let group = self.store.log().group;
                Err(Fault(format!("segments of partition {group} differ from the log at {size} leaves")))
            }
            _ => Ok(()),
        }
    }
}
