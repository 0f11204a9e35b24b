//! Tracks the corrupt and missing segments of a log on this node. Startup recovery, reads and the
//! scrubber record damage, and a successful repair clears it.
//!
//! Each segment has at most one entry. An entry describes only this node's copy of the segment and
//! does not affect the replicated log.
//!
//! A segment that an operator has given up in a restore is *lost*, not damaged. Only its seal
//! remains, and it is never repaired.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::Ordering;

use nethical_audit::segment::{DefectKind, SegmentDefect};
use nethical_protocol::ids::{GroupId, LogId};
use nethical_protocol::sometimes;

use super::{AuditStore, Inner};

/// Metric: number of audit records that are corrupt or missing on this node.
pub const DAMAGED_LEAVES: &str = "nethical_audit_damaged_leaves";
/// Metric: number of records restored in damaged segments since the node started.
pub const REPAIRED_LEAVES_TOTAL: &str = "nethical_audit_repaired_leaves_total";
/// Metric: bytes of segments that the scrubber has read since the node started.
pub const SCRUBBED_BYTES_TOTAL: &str = "nethical_audit_scrubbed_bytes_total";

/// The phrase by which the status recognizes a warning about records that no other replica has.
pub const ONLY_REPLICA: &str = "the only replica of partition";

/// The procedure that such a warning refers to.
pub const RECOVERY_GUIDE: &str = "docs/operations/disaster-recovery.md#a-single-node-has-lost-audit-records";

/// The procedure for corrupt closed segments.
pub const REPAIR_GUIDE: &str = "docs/operations/audit-storage.md#repair-corrupt-segments";

/// Damage entries, keyed by the first leaf index of their segment.
pub(super) type DamagedSegments = BTreeMap<u64, Damage>;

/// Describes the damage in one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// Name of the segment file.
    pub segment: String,
    /// Index of the first damaged leaf.
    pub first: u64,
    /// Index of the last damaged leaf.
    pub last: u64,
    /// Description of the first problem that was detected.
    pub reason: String,
    /// `true` if the file's records have valid checksums but the wrong content. A repair must not
    /// reuse these records.
    pub has_wrong_content: bool,
    /// The reason why the last repair failed. It is empty before the first attempt.
    pub last_repair_error: String,
}

/// A range of audit records that a Raft snapshot covers, but that this node neither has nor could fetch
/// from another replica. The segment writer cannot write any later record without them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingRecords {
    /// The Raft group that owns the log.
    pub group: GroupId,
    /// Index of the first missing leaf.
    pub first: u64,
    /// Index of the last missing leaf.
    pub last: u64,
    /// `true` if the log has no other voter, so that waiting cannot help.
    pub is_only_replica: bool,
}

impl fmt::Display for MissingRecords {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, first, last, .. } = self;
        if self.is_only_replica {
            write!(
                formatter,
                "{ONLY_REPLICA} {group} has lost audit records {first} to {last}, because a segment file is corrupt \
                 or missing; see {RECOVERY_GUIDE}"
            )
        } else {
            write!(
                formatter,
                "the replica of partition {group} needs audit records {first} to {last}, but no other replica has \
                 provided them; start any nodes that are down"
            )
        }
    }
}

/// Returns the error for a read of a record in the lost segment with these `leaves`.
pub(super) fn lost_error(leaves: &Range<u64>) -> io::Error {
    let reason = format!(
        "audit records {} to {} are permanently lost; the loss was accepted in a restore with \
         --without-missing-records",
        leaves.start,
        leaves.end - 1
    );
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

impl AuditStore {
    /// Marks the segment with these `leaves` as permanently lost. Searches, statistics and repairs
    /// skip it, so callers must report the range together with their results.
    ///
    /// The mark is not stored on disk. Call this right after the store is opened, even if this
    /// replica does not have the segment's seal yet.
    pub fn accept_loss(&self, leaves: Range<u64>) {
        self.clear_damage(leaves.start);
        self.inner.lock().lost.push(leaves);
    }

    /// Returns the leaf range of the lost segment that contains leaf `index`, if there is one.
    pub(super) fn lost_range_containing(&self, index: u64) -> Option<Range<u64>> {
        self.inner.lock().lost.iter().find(|leaves| leaves.contains(&index)).cloned()
    }

    /// Lists the damage that has not been repaired yet, sorted by leaf index.
    pub fn damages(&self) -> Vec<Damage> {
        self.inner.lock().damages.values().cloned().collect()
    }

    /// Returns the half-open range of leaves that an installed Raft snapshot covers but that are
    /// not yet stored on this node. The segment writer is fetching these leaves from other
    /// replicas.
    pub fn gap(&self) -> Option<(u64, u64)> {
        let stored = self.size_and_root().0;
        let expected = self.tail.first();
        (stored < expected).then_some((stored, expected))
    }

    /// Returns the leaves of the [gap](AuditStore::gap) if the last attempt to fetch them has failed.
    pub fn missing_records(&self) -> Option<MissingRecords> {
        let failed_fetch = (*self.failed_fetch.lock())?;
        (failed_fetch.first == self.progress.borrow().written).then_some(failed_fetch)
    }

    /// Records that no replica has provided the `missing` records, and logs each change.
    pub(super) fn record_failed_fetch(&self, missing: MissingRecords) {
        let previous = self.failed_fetch.lock().replace(missing);
        if previous == Some(missing) {
            return;
        }
        if missing.is_only_replica {
            tracing::error!("{missing}");
        } else {
            tracing::warn!("{missing}");
        }
    }

    /// Works like [`AuditStore::gap`], but treats fetched leaves as missing until they are synced
    /// to disk.
    pub fn durable_gap(&self) -> Option<(u64, u64)> {
        self.gap().or_else(|| {
            let durable = self.progress.borrow().durable;
            let fetched = self.snapshot_leaves.load(Ordering::SeqCst);
            sometimes!(durable < fetched, "fetched audit records were not yet durable");
            (durable < fetched).then_some((durable, fetched))
        })
    }

    /// Returns `true` if none of the first `size` leaves is known to be damaged.
    pub fn is_intact(&self, size: u64) -> bool {
        self.inner.lock().damages.values().all(|damage| size <= damage.first)
    }

    /// Records a defect found while verifying a segment, replacing any earlier entry for
    /// that segment.
    pub(super) fn record_defect(&self, segment_first: u64, defect: &SegmentDefect, reason: &str) {
        let mut inner = self.inner.lock();
        let last_repair_error =
            inner.damages.remove(&segment_first).map(|old| old.last_repair_error).unwrap_or_default();
        let has_wrong_content = defect.kind == DefectKind::ContentMismatch;
        let damage =
            inner.record_damage(self.log, segment_first, defect.first..=defect.last, has_wrong_content, reason);
        damage.last_repair_error = last_repair_error;
    }

    /// Records that a leaf that should be on disk could not be read. A failed read of data that is
    /// not durable yet is ignored, because the segment writer may still be writing it.
    pub(super) fn record_unreadable(&self, index: u64, reason: &str) {
        let durable = self.progress.borrow().durable;
        let segment_first = {
            let inner = self.inner.lock();
            match inner.closed_containing(index) {
                // This segment is stored only in the backup. Evict its cached copy, so that the
                // next reader fetches it again.
                Some(closed) if closed.offloaded.is_some() => return self.downloads.evict(closed.first()),
                Some(closed) => (closed.next <= durable).then_some(closed.first()),
                None => inner.writer_of(index).filter(|_| index < durable).map(|writer| writer.meta().first_index),
            }
        };
        if let Some(segment_first) = segment_first {
            self.inner.lock().record_damage(self.log, segment_first, index..=index, false, reason);
        }
    }

    /// Removes the damage entry of a segment.
    pub(super) fn clear_damage(&self, segment_first: u64) {
        let mut inner = self.inner.lock();
        inner.damages.remove(&segment_first);
        inner.awaiting_restore.remove(&segment_first);
    }

    /// Records why a segment could not be repaired.
    pub(super) fn record_failed_repair(&self, segment_first: u64, reason: &str) {
        if let Some(damage) = self.inner.lock().damages.get_mut(&segment_first) {
            reason.clone_into(&mut damage.last_repair_error);
        }
    }
}

impl Inner {
    /// Records a range of damaged leaves in a segment and returns the segment's entry. If an entry
    /// already exists, its range is extended to include `leaves`.
    pub(super) fn record_damage(
        &mut self,
        log: LogId,
        segment_first: u64,
        leaves: RangeInclusive<u64>,
        has_wrong_content: bool,
        reason: &str,
    ) -> &mut Damage {
        let (first, last) = leaves.into_inner();
        let closed = self.closed_at(segment_first);
        let segment = closed.map_or_else(|| format!("{segment_first:020}.seg"), |segment| segment.file_name());
        let is_awaiting_restore = self.awaiting_restore.contains(&segment_first);
        let reason = if is_awaiting_restore { "the file is being restored from the backup" } else { reason };
        let damage = self.damages.entry(segment_first).or_insert_with(|| {
            if !is_awaiting_restore {
                tracing::error!(partition = %log.group, segment, first, last, reason, "local audit segment is damaged");
            }
            Damage {
                segment,
                first,
                last,
                reason: reason.to_owned(),
                has_wrong_content: false,
                last_repair_error: String::new(),
            }
        });
        damage.first = damage.first.min(first);
        damage.last = damage.last.max(last);
        damage.has_wrong_content |= has_wrong_content;
        damage
    }
}
