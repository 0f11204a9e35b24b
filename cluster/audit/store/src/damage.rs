//! Damage in a log's segments on this node. Starts, reads and the scrubber report it; repairs clear
//! it.
//!
//! There is at most one entry per segment. An entry concerns only this node's copy; the replicated
//! log is unaffected.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use nethical_audit::segment::{DefectKind, SegmentDefect};
use nethical_protocol::ids::LogId;

use super::{AuditStore, Inner};

/// Number of audit entries that are damaged on this node.
pub const DAMAGED_LEAVES: &str = "nethical_audit_damaged_leaves";
/// Number of entries restored in damaged segments since the start.
pub const REPAIRED_LEAVES_TOTAL: &str = "nethical_audit_repaired_leaves_total";
/// Bytes of closed segments read again since the start.
pub const SCRUBBED_BYTES_TOTAL: &str = "nethical_audit_scrubbed_bytes_total";

/// Damage, by the first leaf of its segment.
pub(super) type DamagedSegments = BTreeMap<u64, Damage>;

/// A damaged segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// File of the segment.
    pub segment: String,
    /// First damaged leaf.
    pub first: u64,
    /// Last damaged leaf.
    pub last: u64,
    /// Description of the first finding.
    pub why: String,
    /// True if the file's own records must not be used for a repair, although their checksums
    /// match.
    pub is_forged: bool,
    /// Reason why the last repair failed. Empty before the first attempt.
    pub tried: String,
}

impl AuditStore {
    /// Current damage, sorted by leaf.
    pub fn damages(&self) -> Vec<Damage> {
        self.inner.lock().damages.values().cloned().collect()
    }

    /// Leaves covered by a snapshot but not stored here yet, as start and end. They are being
    /// fetched.
    pub fn gap(&self) -> Option<(u64, u64)> {
        let stored = self.stored().0;
        let expected = self.trail.first();
        (stored < expected).then_some((stored, expected))
    }

    /// Like [`AuditStore::gap`], but fetched leaves count only once they are synced.
    pub fn durable_gap(&self) -> Option<(u64, u64)> {
        self.gap().or_else(|| {
            let durable = self.sealed.borrow().durable;
            let fetched = self.fetched.load(Ordering::SeqCst);
            (durable < fetched).then_some((durable, fetched))
        })
    }

    /// True if none of the first `size` leaves is known to be damaged.
    pub fn is_whole(&self, size: u64) -> bool {
        self.inner.lock().damages.values().all(|damage| size <= damage.first)
    }

    /// Records the result of checking a closed segment. Replaces its earlier entry.
    pub(super) fn record_defect(&self, segment_first: u64, fault: &SegmentDefect, why: &str) {
        let mut inner = self.inner.lock();
        let tried = inner.damages.remove(&segment_first).map(|old| old.tried).unwrap_or_default();
        let is_forged = fault.flaw == DefectKind::Content;
        inner.record_damage(self.log, segment_first, fault.first..=fault.last, is_forged, why).tried = tried;
    }

    /// Records that a leaf could not be read although it should be on disk.
    pub(super) fn record_unreadable(&self, index: u64, why: &str) {
        let durable = self.sealed.borrow().durable;
        let segment = {
            let inner = self.inner.lock();
            match inner.closed_with(index) {
                // The next reader fetches it again.
                Some(closed) if closed.offloaded.is_some() => return self.fetches.forget(closed.first()),
                Some(closed) => (closed.next <= durable).then_some(closed.first()),
                None => inner.writer_of(index).filter(|_| index < durable).map(|writer| writer.meta().first_index),
            }
        };
        if let Some(segment) = segment {
            self.inner.lock().record_damage(self.log, segment, index..=index, false, why);
        }
    }

    /// Clears the damage of a segment.
    pub(super) fn clear_damage(&self, segment_first: u64) {
        let mut inner = self.inner.lock();
        inner.damages.remove(&segment_first);
        inner.awaited.remove(&segment_first);
    }

    /// Records why a segment could not be repaired.
    pub(super) fn record_failed_repair(&self, segment_first: u64, why: &str) {
        if let Some(damage) = self.inner.lock().damages.get_mut(&segment_first) {
            why.clone_into(&mut damage.tried);
        }
    }
}

impl Inner {
    /// Records damaged leaves of a segment, or widens its entry by them. Returns the entry.
    pub(super) fn record_damage(
        &mut self,
        log: LogId,
        segment_first: u64,
        leaves: RangeInclusive<u64>,
        is_forged: bool,
        why: &str,
    ) -> &mut Damage {
        let (first, last) = leaves.into_inner();
        let closed = self.closed_at(segment_first);
        let segment = closed.map_or_else(|| format!("{segment_first:020}.seg"), |segment| segment.file_name());
        let is_awaited = self.awaited.contains(&segment_first);
        let why = if is_awaited { "the file is on its way from the backup" } else { why };
        let held = self.damages.entry(segment_first).or_insert_with(|| {
            if !is_awaited {
                tracing::error!(partition = %log.group, segment, first, last, why, "the audit trail's copy on this node is damaged");
            }
            Damage { segment, first, last, why: why.to_owned(), is_forged: false, tried: String::new() }
        });
        held.first = held.first.min(first);
        held.last = held.last.max(last);
        held.is_forged |= is_forged;
        held
    }
}
