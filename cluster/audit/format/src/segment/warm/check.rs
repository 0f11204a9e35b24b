//! Checks the integrity of a warm segment file. The leaves and bodies are verified against the
//! segment's seal. The search index and footer are compared with the bytes that a writer would
//! produce.
//!
//! The expected hashes come from the seal, not from the file. Replacing a body with a placeholder
//! changes none of these hashes, so they cannot reveal an unauthorised drop. The check passes each
//! placeholder to the caller, which must decide whether the drop was allowed. The check performs no
//! I/O and repairs nothing.

use nethical_protocol::sha256::Sha256;

use super::footer::{FooterBuilder, WarmFooter, WarmSpan, WarmStats};
use super::frame::{WarmFrame, WarmLeaves};
use super::{WARM_HEADER_BYTES, WarmHeader, dictionary};
use crate::leaf::stored_leaf_hash;
use crate::segment::bodies::BodyRoots;
use crate::segment::check::{CheckResults, clamped_slice};
use crate::segment::{Corruption, DefectKind, FrameSpan, SegmentDefect, SegmentSeal};
use crate::tree::{Hash, TILE_LEAVES};

/// An incremental integrity check of a warm segment file, which is fed one frame at a time.
pub struct WarmCheck<'a> {
    footer: &'a WarmFooter,
    dictionary: Hash,
    footer_builder: FooterBuilder,
    bodies: BodyRoots,
    results: CheckResults<'a>,
}

impl<'a> WarmCheck<'a> {
    /// Starts the check with the file's header and footer.
    pub fn new(seal: &'a SegmentSeal, footer: &'a WarmFooter, header: &[u8]) -> Self {
        let mut results = CheckResults::new(seal);
        let dictionary = match WarmHeader::decode(header) {
            Ok(decoded) if (decoded.meta, decoded.hot_digest) == (seal.meta, seal.content_digest) => decoded.dictionary,
            _ => {
                results.record_defect(seal.whole_segment_defect(DefectKind::Header));
                // Continue with the most likely dictionary, so that the frames are still checked.
                dictionary::NEWEST_DIGEST
            }
        };
        let footer_builder =
            FooterBuilder { content_hasher: Sha256::new_with_prefix(header), ..FooterBuilder::default() };
        Self { footer, dictionary, footer_builder, bodies: BodyRoots::default(), results }
    }

    /// Checks the next frame. `next_index` is the index of the first leaf after the frame. `bytes`
    /// may be incomplete if the file could not be read. Calls `on_record` with the index, leaf and
    /// stored body of every readable record.
    pub fn check_frame(
        &mut self,
        span: &FrameSpan,
        next_index: u64,
        bytes: &[u8],
        mut on_record: impl FnMut(u64, &[u8], &[u8]),
    ) {
        self.footer_builder.content_hasher.update(bytes);
        let mut next_unread = span.first_index;
        if let Some(frame) = self.decode_frame(span, bytes) {
            self.footer_builder.stats.compressed_bytes += (bytes.len() - frame.payloads.len()) as u64;
            while let Some((leaf, stored)) = frame.record(next_unread).filter(|_| next_unread < next_index) {
                self.results.leaf_hashes.push(Some(stored_leaf_hash(leaf)));
                self.footer_builder.push(leaf, &stored);
                self.bodies.push(&stored);
                on_record(next_unread, leaf, &stored);
                next_unread += 1;
            }
        }
        if next_unread < next_index {
            self.results.record_unreadable(next_unread, next_index, span, bytes);
        }
    }

    /// Checks the bytes after the last frame and returns the segment's statistics.
    ///
    /// # Errors
    /// Returns the kind of the first defect and the range of affected leaves.
    pub fn finish(self, index_and_footer: &[u8]) -> Result<WarmStats, SegmentDefect> {
        let Self { footer, footer_builder, bodies, mut results, .. } = self;
        let seal = results.seal;
        let footer_defect = seal.whole_segment_defect(DefectKind::Corrupt(Corruption::Footer));
        if results.leaf_hashes.len() != seal.tile_hashes.len() * TILE_LEAVES as usize {
            results.record_defect(footer_defect);
        }
        results.check_tiles(|tile| bodies.roots().get(tile) == seal.body_roots.get(tile));
        if let Some(defect) = results.defect {
            return Err(defect);
        }
        let (expected_bytes, expected_footer) =
            footer_builder.build_index_and_footer(seal.clone(), footer.frames.clone(), footer.index.offset);
        if expected_bytes == index_and_footer { Ok(expected_footer.stats) } else { Err(footer_defect) }
    }

    /// Returns `None` if the footer does not list the frame, or its compressed part is corrupt.
    fn decode_frame<'b>(&self, span: &FrameSpan, bytes: &'b [u8]) -> Option<WarmFrame<&'b [u8]>> {
        let frame_span: &WarmSpan = self.footer.frames.iter().find(|frame_span| frame_span.offset == span.offset)?;
        let (compressed, payloads) = bytes.split_at_checked(frame_span.compressed_bytes as usize)?;
        let leaves = WarmLeaves::decompress(compressed, frame_span, &self.dictionary).ok()?;
        Some(WarmFrame { leaves, payloads_offset: 0, payloads })
    }
}

/// Checks a complete, in-memory warm segment file against its seal. Calls `on_record` with the
/// index, leaf and stored body of every readable record.
///
/// # Errors
/// Returns the same errors as [`WarmCheck::finish`]. If the footer is unreadable, the defect covers
/// the whole segment.
pub fn check_warm_file(
    seal: &SegmentSeal,
    bytes: &[u8],
    mut on_record: impl FnMut(u64, &[u8], &[u8]),
) -> Result<WarmStats, SegmentDefect> {
    let footer = WarmFooter::decode_from_end(bytes)
        .map_err(|_| seal.whole_segment_defect(DefectKind::Corrupt(Corruption::Footer)))?;
    let index = footer.frame_index(seal.meta.first_index);
    let mut check = WarmCheck::new(seal, &footer, clamped_slice(bytes, 0, WARM_HEADER_BYTES as u64));
    for (span, next) in index.spans() {
        check.check_frame(&span, next, clamped_slice(bytes, span.offset, span.length), &mut on_record);
    }
    check.finish(clamped_slice(bytes, index.frames_end(), u64::MAX))
}
