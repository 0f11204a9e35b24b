//! The scrubber, which re-reads closed segments to detect corruption. It verifies each file against
//! the Merkle tree and digest in memory and records the result ([`super::damage`]). It never
//! modifies a file.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use nethical_audit::body::dropped;
use nethical_audit::leaf::LeafV1;
use nethical_audit::segment::warm::{WARM_HEADER_BYTES, WarmCheck};
use nethical_audit::segment::{Damage as BanReason, DefectKind, FrameSpan, HEADER_BYTES, SegmentCheck, SegmentDefect};
use nethical_env::Clock;
use nethical_env::rate_limit::cost_of;
use nethical_protocol::{probe, sometimes};

use super::*;
use crate::drop_rule::Rule;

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
    pub async fn spend(&self, bytes: usize) {
        self.clock.sleep(cost_of(bytes as u64, self.bytes_per_s)).await;
    }
}

/// A closed segment together with the seal that its file must match.
pub(super) struct Target {
    pub(super) seal: SegmentSeal,
    pub(super) path: String,
    pub(super) segment: Arc<Closed>,
}

/// Verifies an entire file against its seal. Returns the number of bytes read and any defect that
/// was found.
pub(super) async fn check_file(
    file: &dyn File,
    seal: &SegmentSeal,
    layout: &SegmentLayout,
    rule: &Rule,
    rate_limit: &RateLimit<'_>,
) -> (u64, Result<(), SegmentDefect>) {
    let Some(warm) = &layout.warm else {
        let header = file.read_at(0, HEADER_BYTES).await.unwrap_or_default();
        let mut check = SegmentCheck::begin(seal, &header);
        let (bytes, behind) =
            read_frames(file, layout, rate_limit, |span, next, frame| check.frame(span, next, frame)).await;
        return (header.len() as u64 + bytes, check.finish(&behind));
    };
    let header = file.read_at(0, WARM_HEADER_BYTES).await.unwrap_or_default();
    let mut check = WarmCheck::begin(seal, &warm.footer, &header);
    let mut unexplained = None;
    let read = read_frames(file, layout, rate_limit, |span, next, frame| {
        check.frame(span, next, frame, |index, leaf, stored| {
            if rule.is_current() && !may_be_stored(rule, leaf, stored) {
                unexplained.get_or_insert(SegmentDefect { first: index, last: index, flaw: DefectKind::Dropped });
            }
        });
    });
    let (bytes, behind) = read.await;
    (header.len() as u64 + bytes, check.finish(&behind).and(unexplained.map_or(Ok(()), Err)))
}

/// Calls `each` with every frame and the index one past the frame's last leaf. Returns the number
/// of bytes read and the bytes that follow the last frame. A failed read is treated as if it had
/// returned no bytes.
async fn read_frames(
    file: &dyn File,
    layout: &SegmentLayout,
    rate_limit: &RateLimit<'_>,
    mut each: impl FnMut(&FrameSpan, u64, &[u8]),
) -> (u64, Bytes) {
    let mut bytes = 0;
    for (span, next) in layout.index.spans() {
        let frame = file.read_at(span.offset, span.length as usize).await.unwrap_or_default();
        each(&span, next, &frame);
        bytes += frame.len() as u64;
        rate_limit.spend(frame.len()).await;
    }
    let frames_end = layout.index.frames_end();
    let rest = file.len().await.unwrap_or_default().saturating_sub(frames_end);
    let behind = file.read_at(frames_end, rest.min(FOOTER_READ_MAX) as usize).await.unwrap_or_default();
    rate_limit.spend(behind.len()).await;
    (bytes + behind.len() as u64, behind)
}

impl AuditStore {
    /// Returns the first leaf index of each durable closed segment, in order.
    pub fn closed_segments(&self) -> Vec<u64> {
        let durable = self.sealed.borrow().durable;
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

    /// Verifies one closed segment and records any damage. `rule` determines which bodies may
    /// legitimately be missing.
    ///
    /// Returns the number of bytes read and whether the segment is intact. Returns `None` if the
    /// segment does not exist, is permanently lost, has yet to be restored from a backup, or was
    /// moved or deleted during the check.
    pub async fn scrub(&self, first: u64, rule: &Rule, rate_limit: &RateLimit<'_>) -> Option<(u64, bool)> {
        if self.lost_with(first).is_some() {
            return None;
        }
        let target = self.target(first).filter(|_| !self.inner.lock().awaited.contains(&first))?;
        if target.segment.offloaded.is_some() {
            return self.scrub_stub(&target).await;
        }
        let explained = |defect: SegmentDefect| (defect, defect.flaw.to_string());
        // Any read error is treated as damage, because the local data is no longer available.
        let (bytes, found) = match (self.open_closed(&target.segment).await.transpose()?, &target.segment.layout) {
            (Err(error), _) => {
                (0, Err((target.seal.defect(DefectKind::Header), format!("cannot open the file: {error}"))))
            }
            (Ok(_), None) => (0, Err(explained(target.seal.defect(DefectKind::Bytes(BanReason::Footer))))),
            (Ok(file), Some(layout)) => {
                let (bytes, found) = check_file(&*file, &target.seal, layout, rule, rate_limit).await;
                (bytes, found.map_err(explained))
            }
        };
        let is_retired = self.retired.load(Ordering::SeqCst) && !probe::planted("repair-after-deletion");
        if !self.inner.lock().is_current(&target.segment) || is_retired {
            return None;
        }
        metrics::counter!(damage::SCRUBBED_BYTES_TOTAL).increment(bytes);
        match &found {
            Ok(()) => self.clear_damage(first),
            Err((fault, why)) => {
                sometimes!(true, "the scrubber found a damaged audit segment");
                self.record_defect(first, fault, why);
            }
        }
        Some((bytes, found.is_ok()))
    }

    /// Works like [`AuditStore::scrub`] for an offloaded segment, of which only a stub with its
    /// metadata is stored locally. If the stub is corrupt, the segment is repaired as if its file
    /// were missing.
    async fn scrub_stub(&self, target: &Target) -> Option<(u64, bool)> {
        let _turn = self.begin_rewrite().await.ok()?;
        if let Some(bytes) = self.read_stub(target).await {
            return Some((bytes.len() as u64, true));
        }
        let mut inner = self.inner.lock();
        let first = target.segment.first();
        if !inner.is_current(&target.segment) {
            return None;
        }
        inner.replace(Closed { offloaded: None, ..Closed::clone(&target.segment) });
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
    pub(super) fn target(&self, first: u64) -> Option<Target> {
        let durable = self.sealed.borrow().durable;
        let inner = self.inner.lock();
        let segment = inner.closed_at(first).filter(|segment| segment.next <= durable)?;
        let path = self.path(&segment.file_name());
        Some(Target { seal: inner.seal_of(segment), path, segment: segment.clone() })
    }
}

/// Returns `true` if the body is present, or if it was dropped for a reason that `rule` permits.
pub(super) fn may_be_stored(rule: &Rule, leaf: &[u8], stored: &[u8]) -> bool {
    let Some(gone) = dropped(stored) else { return true };
    LeafV1::decode(leaf).is_ok_and(|leaf| rule.permits(&leaf, gone.sealed_for(), gone.reason))
}

/// Progress of the node's scrubber.
#[derive(Debug, Default)]
pub struct Fsck {
    pub begun: AtomicU64,
    pub done: AtomicU64,
    pub wanted: AtomicU64,
    pub read: AtomicU64,
    pub repaired: AtomicU64,
    pub demand: Notify,
}

impl Fsck {
    /// Requests a new scrub pass over all segments.
    pub fn begin(&self) {
        let next = self.begun.load(Ordering::SeqCst) + 1;
        self.wanted.fetch_max(next, Ordering::SeqCst);
        self.demand.notify_one();
    }
}
