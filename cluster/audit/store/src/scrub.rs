//! Reads closed segments again to find damage. Compares each file with the tree and digest in
//! memory, and records the result ([`super::damage`]). Changes no file.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use nethical_audit::body::dropped;
use nethical_audit::leaf::LeafV1;
use nethical_audit::segment::warm::{WARM_HEADER_BYTES, WarmCheck};
use nethical_audit::segment::{Damage as BanReason, DefectKind, FrameSpan, HEADER_BYTES, SegmentCheck, SegmentDefect};
use nethical_env::Clock;
use nethical_env::rate_limit::cost_of;
use nethical_protocol::sometimes;

use super::*;
use crate::drop_rule::Rule;

/// Maximum bytes read after the last frame. Longer than any footer, so that surplus bytes are
/// noticed.
const FOOTER_READ_MAX: u64 = 16 * 1024 * 1024;

/// Limits the reading rate, so that decisions are not delayed.
pub struct RateLimit<'a> {
    /// Clock for the pauses.
    pub clock: &'a dyn Clock,
    /// Maximum bytes per second.
    pub bytes_per_s: u64,
}

impl RateLimit<'_> {
    /// Waits for the time that these bytes may take.
    pub async fn spend(&self, bytes: usize) {
        self.clock.sleep(cost_of(bytes as u64, self.bytes_per_s)).await;
    }
}

/// Expected state of a closed segment.
pub(super) struct Target {
    pub(super) seal: SegmentSeal,
    pub(super) path: String,
    pub(super) segment: Arc<Closed>,
}

/// Compares a whole file with its seal. Returns the bytes read, and the damage if there is any.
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

/// Passes each frame to `each`, with the index of the leaf after it. Returns the number of bytes
/// read, and the bytes after the last frame. Unreadable bytes are left out.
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
    /// First leaves of the closed segments, in order.
    pub fn closed_segments(&self) -> Vec<u64> {
        let durable = self.sealed.borrow().durable;
        let inner = self.inner.lock();
        inner.closed.iter().filter(|segment| segment.next <= durable).map(|segment| segment.first()).collect()
    }

    /// File of a closed segment, relative to the data directory, and the index after its last leaf.
    pub fn closed_segment(&self, first: u64) -> Option<(String, u64)> {
        let inner = self.inner.lock();
        let segment = inner.closed_at(first)?;
        Some((self.path(&segment.file_name()), segment.next))
    }

    /// Reads one closed segment and records any damage. Returns the bytes read, and true if the
    /// segment is intact. `None` if there is no such segment, if it is still to come from a backup, or if
    /// it was moved or deleted meanwhile. `rule` decides whether missing bodies are permitted.
    pub async fn scrub(&self, first: u64, rule: &Rule, rate_limit: &RateLimit<'_>) -> Option<(u64, bool)> {
        let target = self.target(first).filter(|_| !self.inner.lock().awaited.contains(&first))?;
        if target.segment.offloaded.is_some() {
            return self.scrub_stub(&target).await;
        }
        let explained = |defect: SegmentDefect| (defect, defect.flaw.to_string());
        // Any read error counts as damage, because the data is lost.
        let (bytes, found) = match (self.open_closed(&target.segment).await.transpose()?, &target.segment.layout) {
            (Err(error), _) => {
                (0, Err((target.seal.defect(DefectKind::Header), format!("the file does not open: {error}"))))
            }
            (Ok(_), None) => (0, Err(explained(target.seal.defect(DefectKind::Bytes(BanReason::Footer))))),
            (Ok(file), Some(layout)) => {
                let (bytes, found) = check_file(&*file, &target.seal, layout, rule, rate_limit).await;
                (bytes, found.map_err(explained))
            }
        };
        if !self.inner.lock().is_current(&target.segment) || self.retired.load(Ordering::SeqCst) {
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

    /// Like [`AuditStore::scrub`], for an offloaded segment. One with a damaged stub is repaired
    /// like a missing file.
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
        inner.record_damage(self.log, first, first..=target.segment.next - 1, false, "its stub is damaged");
        Some((0, false))
    }

    /// Expected state of a segment. `None` until its last bytes are durable.
    pub(super) fn target(&self, first: u64) -> Option<Target> {
        let durable = self.sealed.borrow().durable;
        let inner = self.inner.lock();
        let segment = inner.closed_at(first).filter(|segment| segment.next <= durable)?;
        let path = self.path(&segment.file_name());
        Some(Target { seal: inner.seal_of(segment), path, segment: segment.clone() })
    }
}

/// False for a dropped body that should still exist, according to the applied state.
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
    /// Requests a new pass.
    pub fn begin(&self) {
        let next = self.begun.load(Ordering::SeqCst) + 1;
        self.wanted.fetch_max(next, Ordering::SeqCst);
        self.demand.notify_one();
    }
}
