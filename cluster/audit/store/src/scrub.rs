//! The scrubber, which re-reads closed segments to detect corruption. It verifies each file against
//! the Merkle tree and digest in memory and records the result ([`super::damage`]). It never
//! modifies a file. The open segment has its own check ([`super::open_segment`]).

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use nethical_audit::body::decode_placeholder;
use nethical_audit::leaf::LeafV1;
use nethical_audit::segment::warm::{WARM_HEADER_BYTES, WarmCheck};
use nethical_audit::segment::{Corruption, DefectKind, FrameSpan, HEADER_BYTES, SegmentCheck, SegmentDefect};
use nethical_env::Clock;
use nethical_env::rate_limit::cost_of;
use nethical_protocol::sometimes;

use super::*;
use crate::drop_criteria::DropCriteria;

/// Maximum number of bytes to read after the last frame. The value is larger than any footer, so
/// the read also reveals any garbage after the footer.
const FOOTER_READ_MAX: u64 = 16 * 1024 * 1024;

/// Throttles background disk I/O so that it does not delay decisions.
pub struct RateLimit<'a> {
    /// The clock used for sleeping.
    pub clock: &'a dyn Clock,
    /// Maximum bytes per second.
    pub bytes_per_s: u64,
}

impl RateLimit<'_> {
    /// Sleeps long enough to keep a transfer of this size within the configured rate.
    pub async fn throttle(&self, bytes: usize) {
        self.clock.sleep(cost_of(bytes as u64, self.bytes_per_s)).await;
    }
}

/// A closed segment together with the seal that its file must match.
pub(super) struct SealedSegment {
    pub(super) seal: SegmentSeal,
    pub(super) path: String,
    pub(super) segment: Arc<ClosedSegment>,
}

/// Verifies an entire file against its seal. Returns the number of bytes read and any defect that
/// was found.
pub(super) async fn check_file(
    file: &dyn File,
    seal: &SegmentSeal,
    layout: &SegmentLayout,
    drop_criteria: &DropCriteria,
    rate_limit: &RateLimit<'_>,
) -> (u64, Result<(), SegmentDefect>) {
    let Some(warm) = &layout.warm else {
        let header = file.read_at(0, HEADER_BYTES).await.unwrap_or_default();
        let mut check = SegmentCheck::new(seal, &header);
        let (bytes, trailer) =
            read_frames(file, layout, rate_limit, |span, next, frame| check.check_frame(span, next, frame)).await;
        return (header.len() as u64 + bytes, check.finish(&trailer));
    };

    let header = file.read_at(0, WARM_HEADER_BYTES).await.unwrap_or_default();
    let mut check = WarmCheck::new(seal, &warm.footer, &header);
    // Dropping a body changes no hash, so each placeholder must be checked separately.
    let mut illegal_drop = None;
    let read = read_frames(file, layout, rate_limit, |span, next, frame| {
        check.check_frame(span, next, frame, |index, leaf, stored| {
            if drop_criteria.is_current() && !is_present_or_droppable(drop_criteria, leaf, stored) {
                illegal_drop.get_or_insert(SegmentDefect {
                    first: index,
                    last: index,
                    kind: DefectKind::UnexplainedDrop,
                });
            }
        });
    });
    let (bytes, trailer) = read.await;
    (header.len() as u64 + bytes, check.finish(&trailer).and(illegal_drop.map_or(Ok(()), Err)))
}

/// Calls `visit` with every frame and the index one past the frame's last leaf. Returns the number
/// of bytes read and the bytes that follow the last frame. A failed read is treated as if it had
/// returned no bytes.
async fn read_frames(
    file: &dyn File,
    layout: &SegmentLayout,
    rate_limit: &RateLimit<'_>,
    mut visit: impl FnMut(&FrameSpan, u64, &[u8]),
) -> (u64, Bytes) {
    let mut bytes = 0;
    for (span, next) in layout.index.spans() {
        let frame = file.read_at(span.offset, span.length as usize).await.unwrap_or_default();
        visit(&span, next, &frame);
        bytes += frame.len() as u64;
        rate_limit.throttle(frame.len()).await;
    }
    let frames_end = layout.index.frames_end();
    let trailer_bytes = file.len().await.unwrap_or_default().saturating_sub(frames_end);
    let trailer = file.read_at(frames_end, trailer_bytes.min(FOOTER_READ_MAX) as usize).await.unwrap_or_default();
    rate_limit.throttle(trailer.len()).await;
    (bytes + trailer.len() as u64, trailer)
}

impl AuditStore {
    /// Returns the first leaf index of each durable closed segment, in order.
    pub fn closed_segments(&self) -> Vec<u64> {
        let durable = self.progress.borrow().durable;
        let inner = self.inner.lock();
        inner.closed.iter().filter(|segment| segment.next <= durable).map(|segment| segment.first()).collect()
    }

    /// Returns the path of a closed segment's file, relative to the data directory, and the index
    /// one past its last leaf.
    pub fn closed_segment(&self, first: u64) -> Option<(String, u64)> {
        let inner = self.inner.lock();
        let segment = inner.closed_at(first)?;
        Some((self.path(&segment.file_name()), segment.next))
    }

    /// Verifies one closed segment and records any damage. `drop_criteria` determine which bodies
    /// may legitimately be missing.
    ///
    /// Returns the number of bytes read and whether the segment is intact. Returns `None` if the
    /// segment does not exist, is permanently lost, has yet to be restored from a backup, or was
    /// moved or deleted during the check.
    pub async fn scrub(
        &self,
        first: u64,
        drop_criteria: &DropCriteria,
        rate_limit: &RateLimit<'_>,
    ) -> Option<(u64, bool)> {
        if self.lost_range_containing(first).is_some() {
            return None;
        }
        let target = self.sealed_segment(first).filter(|_| !self.inner.lock().awaiting_restore.contains(&first))?;
        if target.segment.offloaded.is_some() {
            return self.scrub_stub(&target).await;
        }

        let with_message = |defect: SegmentDefect| (defect, defect.kind.to_string());
        // Any read error is treated as damage, because the local data is no longer available.
        let (bytes, result) = match (self.open_closed(&target.segment).await.transpose()?, &target.segment.layout) {
            (Err(error), _) => (
                0,
                Err((target.seal.whole_segment_defect(DefectKind::Header), format!("cannot open the file: {error}"))),
            ),
            (Ok(_), None) => {
                (0, Err(with_message(target.seal.whole_segment_defect(DefectKind::Corrupt(Corruption::Footer)))))
            }
            (Ok(file), Some(layout)) => {
                let (bytes, result) = check_file(&*file, &target.seal, layout, drop_criteria, rate_limit).await;
                (bytes, result.map_err(with_message))
            }
        };

        // The result does not apply if the file was replaced or deleted in the meantime.
        let is_stopped = self.is_stopped.load(Ordering::SeqCst);
        sometimes!(is_stopped, "a replica was stopped during a scrub");
        if !self.inner.lock().is_current(&target.segment) || is_stopped {
            return None;
        }
        metrics::counter!(damage::SCRUBBED_BYTES_TOTAL).increment(bytes);
        match &result {
            Ok(()) => self.clear_damage(first),
            Err((found_defect, reason)) => {
                sometimes!(true, "the scrubber found a damaged audit segment");
                self.record_defect(first, found_defect, reason);
            }
        }
        Some((bytes, result.is_ok()))
    }

    /// Works like [`AuditStore::scrub`] for an offloaded segment, of which only a stub with its
    /// metadata is stored locally. If the stub is corrupt, the segment is repaired as if its file
    /// were missing.
    async fn scrub_stub(&self, target: &SealedSegment) -> Option<(u64, bool)> {
        let _guard = self.lock_for_rewrite().await.ok()?;
        if let Some(bytes) = self.read_stub(target).await {
            return Some((bytes.len() as u64, true));
        }
        let mut inner = self.inner.lock();
        let first = target.segment.first();
        if !inner.is_current(&target.segment) {
            return None;
        }
        inner.replace_closed(ClosedSegment { offloaded: None, ..ClosedSegment::clone(&target.segment) });
        inner.record_damage(
            self.log,
            first,
            first..=target.segment.next - 1,
            false,
            "the audit segment was moved to the object store, and its local placeholder file is corrupt",
        );
        Some((0, false))
    }

    /// Returns the closed segment that starts at leaf `first`, with its seal and path. Returns
    /// `None` until the entire segment is durable.
    pub(super) fn sealed_segment(&self, first: u64) -> Option<SealedSegment> {
        let durable = self.progress.borrow().durable;
        let inner = self.inner.lock();
        let segment = inner.closed_at(first).filter(|segment| segment.next <= durable)?;
        let path = self.path(&segment.file_name());
        Some(SealedSegment { seal: inner.seal_of(segment), path, segment: segment.clone() })
    }
}

/// Returns `true` if the body is present, or if it was dropped for a reason that `drop_criteria`
/// permit.
pub(super) fn is_present_or_droppable(drop_criteria: &DropCriteria, leaf: &[u8], stored: &[u8]) -> bool {
    let Some(placeholder) = decode_placeholder(stored) else { return true };
    LeafV1::decode(leaf).is_ok_and(|leaf| drop_criteria.permits(&leaf, placeholder.key_ids(), placeholder.reason))
}

/// Progress of the node's scrubber.
#[derive(Debug, Default)]
pub struct ScrubProgress {
    pub passes_started: AtomicU64,
    pub passes_finished: AtomicU64,
    pub passes_requested: AtomicU64,
    pub segments_read: AtomicU64,
    pub leaves_repaired: AtomicU64,
    pub pass_requested: Notify,
}

impl ScrubProgress {
    /// Requests a new scrub pass over all segments.
    pub fn request_pass(&self) {
        let next = self.passes_started.load(Ordering::SeqCst) + 1;
        self.passes_requested.fetch_max(next, Ordering::SeqCst);
        self.pass_requested.notify_one();
    }
}
