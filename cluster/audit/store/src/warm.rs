//! Moves closed segments from the hot tier to the warm tier. A *hot* segment is still in the format
//! in which it was written, and a *warm* segment has been rewritten in a more compact format. This
//! module also rewrites warm segments to remove record bodies that have been erased or have
//! expired. Segments are processed one at a time, at a limited rate.
//!
//! After a crash, either the old file or the new file is intact. The new file is written under a
//! temporary name, synced and read back. It is verified against the segment's seal. The file is
//! then renamed, and the move is recorded in the manifest. Only after that is the old file removed.
//! If startup recovery finds both files, it completes the move if the new file is intact and rolls
//! the move back otherwise.
//!
//! [`crate::drop_criteria::DropCriteria`] decides which bodies may be dropped. No data is lost if
//! the disk is full or fails during a move. Readers do not wait for a move, because a reader that
//! has opened the old file can keep reading it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nethical_audit::body::dropped::split_header;
use nethical_audit::body::{DropReason, drop_body, key_ids};
use nethical_audit::leaf::LeafV1;
use nethical_audit::segment::warm::{WARM_HEADER_BYTES, WarmCheck};
use nethical_audit::segment::{SegmentDefect, WarmHeader, WarmWriter};
use nethical_env;
use nethical_env::Clock;
use nethical_protocol::api::TierView;
use nethical_protocol::ids::GroupId;
use nethical_protocol::sometimes;

use super::host::Peers;
use super::recovery::{UNKNOWN_BODY_HASH, scan_to_end};
use super::scrub::{RateLimit, SealedSegment};
use super::*;
use crate::drop_criteria::DropCriteria;

/// Metric: number of segments moved to the warm tier or rewritten in it since the node started.
pub const MOVES_TOTAL: &str = "nethical_audit_warm_moves_total";
/// Metric: number of failed moves to the warm tier since the node started.
pub const MOVES_FAILED_TOTAL: &str = "nethical_audit_warm_moves_failed_total";
/// Metric: number of bodies dropped from this node's segments since the node started.
pub const DROPPED_TOTAL: &str = "nethical_audit_bodies_dropped_total";

/// Maximum time that a segment move waits for the log's newest records to be synced to disk. If the
/// wait times out, the move is postponed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// Tracks the moves of segments between tiers. Its size is bounded by the number of segments.
#[derive(Debug, Default)]
pub(super) struct TierMoves {
    /// First leaf index of the segment that is being moved.
    in_progress: Option<u64>,
    /// Segments whose last move failed, with the reason.
    pub(super) failed: BTreeMap<u64, String>,
    /// Segments whose last attempt to be offloaded or recalled failed, with the reason.
    pub(super) failed_offloads: BTreeMap<u64, String>,
    /// Segments whose new file is already in use, but whose move still has to be recorded in the
    /// manifest or whose old file still has to be removed.
    pub(super) unfinished: BTreeSet<u64>,
    /// For each warm segment, the value of [`DropCriteria::fingerprint`] when the segment was last
    /// checked for bodies that may be dropped. The segment is checked again when that value
    /// changes.
    pub(super) swept_fingerprints: BTreeMap<u64, u64>,
}

/// Options for rewriting a segment's file.
#[derive(Clone, Copy)]
pub(super) struct RewriteOptions<'a> {
    /// Decides which bodies are permanently dropped.
    pub(super) drop_criteria: &'a DropCriteria,
    /// Throttles the disk I/O of the rewrite.
    pub(super) rate_limit: &'a RateLimit<'a>,
    /// Replicas from which unreadable records can be fetched.
    pub(super) peers: Option<&'a Peers<'a>>,
}

/// Result of moving or rewriting a segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RewriteStats {
    /// Number of records fetched from other replicas.
    pub fetched: u64,
    /// Number of dropped bodies.
    pub dropped: u64,
}

/// Storage statistics for each tier, summed over several audit logs. The caller adds any
/// information that applies to the node as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TierStats {
    /// Segments that are still in the format in which they were written.
    pub hot: TierView,
    /// Segments in the warm tier.
    pub warm: TierView,
    /// Segments in the object store that are not yet old enough for the archive tier.
    pub cold: TierView,
    /// Segments in the object store that are old enough for the archive tier.
    pub archive: TierView,
    /// Number of segments being moved.
    pub in_progress: u64,
    /// The Raft group, first leaf index and failure reason of each segment whose last move failed,
    /// or that is offloaded and unreadable.
    pub failed: Vec<(GroupId, u64, String)>,
}

impl TierStats {
    /// Aggregates the current statistics of `stores`. All segments in the object store are counted
    /// as cold.
    pub fn of(stores: &[Arc<AuditStore>]) -> Self {
        let mut tiers = Self::default();
        stores.iter().for_each(|store| store.add_tier_stats(&mut tiers, 0));
        tiers
    }
}

impl AuditStore {
    /// Lists the hot segments whose newest leaf is older than `before_ns`. A corrupt segment is
    /// left out until the background scrubber has repaired it.
    pub fn hot_before(&self, before_ns: u64) -> Vec<SegmentAge> {
        let inner = self.inner.lock();
        let hot = self.undamaged(&inner).filter(|segment| segment.warm.is_none());
        hot.filter_map(|segment| segment.age()).filter(|segment| segment.last_ns < before_ns).collect()
    }

    /// Lists the segments that need maintenance, by first leaf index. These are the warm segments
    /// that have not been checked against `drop_criteria`, and the segments whose move is
    /// unfinished.
    pub fn segments_to_sweep(&self, drop_criteria: &DropCriteria) -> Vec<u64> {
        let fingerprint = drop_criteria.fingerprint();
        let inner = self.inner.lock();
        let moves = self.tier_moves.lock();
        let is_unswept = |segment: &&Arc<ClosedSegment>| {
            segment.warm.is_some() && moves.swept_fingerprints.get(&segment.first()) != Some(&fingerprint)
        };
        let unswept = self.undamaged(&inner).filter(is_unswept).map(|segment| segment.first());
        unswept.chain(moves.unfinished.iter().copied()).collect()
    }

    /// Returns the closed segments whose files are on this disk, durable, and not known to be
    /// damaged.
    pub(super) fn undamaged<'a>(&self, inner: &'a Inner) -> impl Iterator<Item = &'a Arc<ClosedSegment>> {
        let durable = self.progress.borrow().durable;
        let is_intact = move |segment: &&Arc<ClosedSegment>| {
            segment.layout.is_some() && segment.next <= durable && !inner.damages.contains_key(&segment.first())
        };
        inner.closed.iter().filter(is_intact)
    }

    /// Moves a hot segment to the warm tier, or rewrites a warm segment if it contains droppable
    /// bodies. Returns `None` if the segment was not rewritten.
    ///
    /// # Errors
    /// Returns a description of the failure. The segment is then unchanged.
    pub async fn maintain(
        &self,
        first: u64,
        drop_criteria: &DropCriteria,
        rate_limit: &RateLimit<'_>,
    ) -> Result<Option<RewriteStats>, String> {
        let to_message = |error: io::Error| error.to_string();
        if self.tier_moves.lock().unfinished.contains(&first) {
            self.finish_move(first, rate_limit.clock).await.map_err(to_message)?;
        }

        let Some(target) = self.sealed_segment(first) else { return Ok(None) };
        if target.seal.warm.is_some()
            && !self.has_droppable(&target, drop_criteria, rate_limit).await.map_err(to_message)?
        {
            self.tier_moves.lock().swept_fingerprints.insert(first, drop_criteria.fingerprint());
            return Ok(None);
        }
        // The new file is verified against the body roots, so the move waits for the next call.
        if target.seal.body_roots.contains(&UNKNOWN_BODY_HASH) {
            self.compute_body_roots(&target).await.map_err(to_message)?;
            return Ok(None);
        }

        // The rewrite may drop a body because the log contains an erasure record. Sync the log
        // first, so that a crash cannot lose the erasure record after the body is gone.
        let durable = nethical_env::timeout(rate_limit.clock, FLUSH_TIMEOUT, self.flush(self.tail.end())).await;
        durable.ok_or("timed out waiting for the newest audit records to be synced to disk")?.map_err(to_message)?;

        self.tier_moves.lock().in_progress = Some(first);
        let moved =
            self.rewrite(&target, RewriteOptions { drop_criteria, rate_limit, peers: None }).await.map_err(to_message);
        let mut moves = self.tier_moves.lock();
        moves.in_progress = None;
        match &moved {
            Ok(_) => {
                moves.failed.remove(&first);
                moves.swept_fingerprints.insert(first, drop_criteria.fingerprint());
            }
            Err(reason) => {
                moves.failed.insert(first, reason.clone());
            }
        }
        moved.map(Some)
    }

    /// Returns `true` if a warm segment contains a body that may be dropped. Only the leaves and
    /// body headers are read.
    async fn has_droppable(
        &self,
        target: &SealedSegment,
        drop_criteria: &DropCriteria,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<bool> {
        let (Some(layout), Some(file)) = (&target.segment.layout, self.open_closed(&target.segment).await?) else {
            return Ok(false);
        };
        for location in layout.frames_overlapping(target.seal.meta.first_index..target.seal.next_index()) {
            let leaves = location.read_leaves(&*file).await?;
            // Only the compressed part was read, which is estimated at a quarter of the frame.
            rate_limit.throttle(location.bytes() / 4).await;
            let mut records = (location.first_index()..leaves.next_index()).filter_map(|index| leaves.get(index));
            if records.any(|(leaf, header, payload_bytes)| {
                body_drop_reason(drop_criteria, leaf, header, payload_bytes > 0).is_some()
            }) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Rewrites a segment in the warm format, omitting the bodies that may be dropped. Unreadable
    /// local records are fetched from the replicas in `options.peers`, if it is set.
    ///
    /// # Errors
    /// Fails on a disk I/O error or if records are missing. The old file is then unchanged and
    /// remains in use.
    pub(super) async fn rewrite(
        &self,
        target: &SealedSegment,
        options: RewriteOptions<'_>,
    ) -> io::Result<RewriteStats> {
        // Repairs and moves use the same temporary file name, so they must not run concurrently.
        let _guard = self.lock_for_rewrite().await?;
        let (closed, moved) = match self.write_temp(target, options).await {
            Ok(written) => written,
            Err(error) => {
                // This cleanup is best effort. If it fails, the next attempt or the next startup
                // removes the file.
                let _ = self.disk.remove(&format!("{}.tmp", self.warm_path(target))).await;
                return Err(error);
            }
        };
        // A repair may turn a hot segment into a warm one only if dropped bodies explain why the
        // original file cannot be reproduced.
        let is_repair_of_hot = target.seal.warm.is_none() && options.peers.is_some();
        if is_repair_of_hot && !has_dropped(&closed) {
            return Err(io::Error::other(
                "no replica has an intact copy of the audit segment: none matches the segment's digest",
            ));
        }
        self.swap_in(target, closed, options.rate_limit).await?;
        metrics::counter!(MOVES_TOTAL).increment(1);
        metrics::counter!(DROPPED_TOTAL).increment(moved.dropped);
        sometimes!(true, "an audit segment was moved to the warm tier");
        sometimes!(target.seal.warm.is_some(), "a warm audit segment was rebuilt");
        sometimes!(moved.dropped > 0, "a deleted body was removed from its segment");
        Ok(moved)
    }

    /// Writes the warm segment durably to a temporary file, reads it back and verifies it against
    /// the hashes in the segment's seal.
    async fn write_temp(
        &self,
        target: &SealedSegment,
        options: RewriteOptions<'_>,
    ) -> io::Result<(ClosedSegment, RewriteStats)> {
        let rate_limit = options.rate_limit;
        let path = format!("{}.tmp", self.warm_path(target));
        let file = self.disk.open(&path, true).await?;
        file.set_len(0).await?;
        let (mut writer, header) = WarmWriter::create(&target.seal);
        file.write_at(0, Bytes::from(header)).await?;

        let mut moved = RewriteStats::default();
        for tile in 0..target.seal.tile_hashes.len() {
            let (records, fetched) =
                self.collect_tile_for_warm(target, options.drop_criteria, options.peers, tile).await?;
            moved.fetched += fetched;
            let offset = writer.bytes_written();
            let mut bytes = Vec::new();
            for (leaf, stored) in records.values() {
                let placeholder = options.drop_placeholder(leaf, stored);
                moved.dropped += u64::from(placeholder.is_some());
                bytes.extend(writer.push(leaf, placeholder.as_deref().unwrap_or(stored)).unwrap_or_default());
            }
            rate_limit.throttle(records.values().map(|(leaf, stored)| leaf.len() + stored.len()).sum()).await;
            file.write_at(offset, Bytes::from(bytes)).await?;
        }

        let offset = writer.bytes_written();
        let (trailer, footer) = writer.close();
        let file_bytes = offset + trailer.len() as u64;
        file.write_at(offset, Bytes::from(trailer)).await?;
        nethical_env::fault_point(rate_limit.clock, "warm.written").await;
        file.sync().await?;
        self.verify_temp(target, &*file, &footer, rate_limit).await?;
        nethical_env::fault_point(rate_limit.clock, "warm.verified").await;

        let search = IndexSummary::read(&*self.disk, &path, footer.index).await?;
        let header = WarmHeader::new(target.seal.meta, target.seal.content_digest);
        let warm = Some(WarmSeal::from_footer(&footer));
        let layout = Some(Arc::new(SegmentLayout::warm(&header, footer, file_bytes, search)));
        Ok((ClosedSegment { warm, layout, ..ClosedSegment::clone(&target.segment) }, moved))
    }

    /// Reads the new file back from disk, and checks that its leaves and bodies match the hashes in
    /// the segment's seal.
    async fn verify_temp(
        &self,
        target: &SealedSegment,
        file: &dyn File,
        footer: &WarmFooter,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<()> {
        file.sync_and_evict().await?;
        let header = file.read_at(0, WARM_HEADER_BYTES).await?;
        let mut check = WarmCheck::new(&target.seal, footer, &header);
        let index = footer.frame_index(target.seal.meta.first_index);
        for (span, next) in index.spans() {
            let frame = file.read_at(span.offset, span.length as usize).await?;
            check.check_frame(&span, next, &frame, |_, _, _| {});
            rate_limit.throttle(frame.len()).await;
        }
        let trailer_bytes = file.len().await?.saturating_sub(index.frames_end());
        let trailer = file.read_at(index.frames_end(), trailer_bytes as usize).await?;
        let to_error = |defect: SegmentDefect| {
            io::Error::other(format!("the rewritten audit segment failed verification: {}", defect.kind))
        };
        check.finish(&trailer).map(drop).map_err(to_error)
    }

    /// Replaces the old segment file with the new file.
    async fn swap_in(
        &self,
        target: &SealedSegment,
        closed: ClosedSegment,
        rate_limit: &RateLimit<'_>,
    ) -> io::Result<()> {
        let clock = rate_limit.clock;
        let first = closed.first();
        let path = self.warm_path(target);
        {
            // Without this lock, a reader could open the new file and then use the offsets of the
            // old file.
            let _guard = self.files_lock.write().await;
            if !self.inner.lock().is_current(&target.segment) || self.is_stopped.load(Ordering::SeqCst) {
                return Err(io::Error::other(
                    "the audit segment file was replaced while it was being moved to another storage tier",
                ));
            }
            self.disk.rename(&format!("{path}.tmp"), &path).await?;
            let mut inner = self.inner.lock();
            inner.replace_closed(closed);
            self.tier_moves.lock().unfinished.insert(first);
        }
        nethical_env::fault_point(clock, "warm.renamed").await;
        self.finish_move(first, clock).await?;
        nethical_env::fault_point(clock, "warm.finished").await;
        Ok(())
    }

    /// Completes a move by making the rename durable, recording the move in the manifest and
    /// removing the old file. If a step fails, the next maintenance of the segment calls this
    /// function again.
    pub(super) async fn finish_move(&self, first: u64, clock: &dyn Clock) -> io::Result<()> {
        if self.is_stopped.load(Ordering::SeqCst) {
            return Err(io::Error::other("this audit store was replaced by another instance"));
        }
        let dir = log_dir(self.log);
        self.disk.sync_dir(&dir).await?;
        let warm =
            self.inner.lock().closed_at(first).and_then(|segment| Some((segment.warm?, segment.meta.file_name())));
        let Some((warm, hot_name)) = warm else { return Ok(()) };
        self.append_to_manifest(warm.encode(first)).await?;
        nethical_env::fault_point(clock, "warm.noted").await;
        // A reader holds the read lock from looking up a file until it has opened the file. Waiting
        // for the write lock therefore ensures that no reader is about to open the old file.
        drop(self.files_lock.write().await);
        if self.disk.list(&dir).await?.contains(&hot_name) {
            self.disk.remove(&format!("{dir}/{hot_name}")).await?;
            self.disk.sync_dir(&dir).await?;
        }
        self.tier_moves.lock().unfinished.remove(&first);
        Ok(())
    }

    /// Recomputes the hashes of the record bodies in a hot segment, and adds them to the segment's
    /// seal. A seal lacks these hashes if it was lost from the manifest and rebuilt from the
    /// segment's footer, which does not store them.
    async fn compute_body_roots(&self, target: &SealedSegment) -> io::Result<()> {
        let Some(file) = self.open_closed(&target.segment).await? else { return Ok(()) };
        let bytes = file.read_at(0, file.len().await? as usize).await?;
        let footer = SegmentFooter::decode_from_end(&bytes).ok();
        let matches_seal = footer.is_some_and(|footer| footer.content_digest == target.seal.content_digest);
        let scan = scan_to_end(&bytes).filter(|_| matches_seal);
        let Some(scan) = scan.filter(|scan| scan.body_roots().len() == target.seal.tile_hashes.len()) else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the audit segment needs repair: its content hashes cannot be recomputed from the file",
            ));
        };
        let seal = SegmentSeal { body_roots: scan.body_roots().to_vec(), ..target.seal.clone() };
        self.append_to_manifest(seal.encode()).await?;
        let mut inner = self.inner.lock();
        if inner.is_current(&target.segment) {
            inner.replace_closed(ClosedSegment {
                body_hashes: seal.body_roots.into(),
                ..ClosedSegment::clone(&target.segment)
            });
        }
        Ok(())
    }

    fn warm_path(&self, target: &SealedSegment) -> String {
        self.path(&target.seal.meta.warm_file_name())
    }

    /// Adds this log's statistics to `tiers`. A segment in the object store belongs to the archive
    /// tier if its newest leaf is older than `archive_before_ns`, and to the cold tier otherwise.
    pub fn add_tier_stats(&self, tiers: &mut TierStats, archive_before_ns: u64) {
        tiers
            .failed
            .extend(self.unreadable_offloaded().into_iter().map(|(first, reason)| (self.log.group, first, reason)));
        let inner = self.inner.lock();
        let moves = self.tier_moves.lock();
        tiers.in_progress += u64::from(moves.in_progress.is_some());
        let failed = moves.failed.iter().chain(&moves.failed_offloads);
        tiers.failed.extend(failed.map(|(first, reason)| (self.log.group, *first, reason.clone())));
        for segment in &inner.closed {
            let tier = match (&segment.offloaded, segment.warm) {
                (Some(summary), _) if summary.search_header.zone.last_ns < archive_before_ns => &mut tiers.archive,
                (Some(_), _) => &mut tiers.cold,
                (None, Some(_)) => &mut tiers.warm,
                (None, None) => &mut tiers.hot,
            };
            tier.segments += 1;
            tier.leaves += segment.next - segment.first();
            tier.file_bytes += segment.offloaded.as_ref().map_or(0, |summary| summary.file_bytes);
            let Some(layout) = &segment.layout else { continue };
            tier.file_bytes += layout.file_bytes;
            let Some(warm) = &layout.warm else {
                tier.raw_bytes += layout.hot_raw_bytes(segment.next - segment.first());
                continue;
            };
            let stats = &warm.footer.stats;
            tier.raw_bytes += stats.leaf_bytes + stats.body_bytes;
            tier.leaf_bytes += stats.leaf_bytes;
            tier.packed_bytes += stats.compressed_bytes;
            tier.erased += u64::from(stats.erased);
            tier.expired += u64::from(stats.expired);
            tier.freed_bytes += stats.freed_bytes;
        }
    }
}

impl RewriteOptions<'_> {
    /// Returns the placeholder to store instead of a dropped body, or `None` if the body is
    /// retained.
    fn drop_placeholder(&self, leaf: &[u8], stored: &[u8]) -> Option<Vec<u8>> {
        let (header, payload) = split_header(stored);
        drop_body(stored, body_drop_reason(self.drop_criteria, leaf, header, !payload.is_empty())?)
    }
}

/// Returns `true` if the segment is warm and at least one of its bodies has been dropped.
fn has_dropped(closed: &ClosedSegment) -> bool {
    closed.warm.is_some_and(|warm| warm.dropped_count() > 0)
}

/// Returns the reason why a body may be dropped, given its leaf and body header. Returns `None` if
/// the body must be retained or does not exist.
fn body_drop_reason(drop_criteria: &DropCriteria, leaf: &[u8], header: &[u8], has_payload: bool) -> Option<DropReason> {
    if !has_payload {
        return None;
    }
    drop_criteria.drop_reason(&LeafV1::decode(leaf).ok()?, key_ids(header))
}

#[cfg(test)]
#[path = "warm/tests.rs"]
pub(crate) mod tests;
