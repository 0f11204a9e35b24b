//! Checks the integrity of a warm segment file. The leaves and bodies are verified against the
//! segment's *seal*, which contains the hashes that were recorded when the segment was closed. The
//! search index and footer are compared with the bytes that a writer would produce.
//!
//! The expected hashes come from the seal, not from the file. Replacing a body with a placeholder
//! (*dropping* it) changes none of these hashes, so they cannot reveal an unauthorised drop. The
//! check passes each placeholder to the caller, which must decide whether the drop was allowed. The
//! check performs no I/O and repairs nothing.

use nethical_protocol::sha256::Sha256;

use super::footer::{Summary, WarmFooter, WarmSpan, WarmSums};
use super::frame::{WarmFrame, WarmLeaves};
use super::{WARM_HEADER_BYTES, WarmHeader, dictionary};
use crate::segment::bodies::BodyRoots;
use crate::segment::check::{Findings, part};
use crate::segment::{Damage, DefectKind, FrameSpan, SegmentDefect, SegmentSeal};
use crate::tree::{Hash, TILE_LEAVES, leaf_hash};

/// An incremental integrity check of a warm segment file, which is fed one frame at a time.
pub struct WarmCheck<'a> {
    footer: &'a WarmFooter,
    dictionary: Hash,
    summary: Summary,
    bodies: BodyRoots,
    findings: Findings<'a>,
}

impl<'a> WarmCheck<'a> {
    /// Starts the check with the file's header and footer.
    pub fn begin(seal: &'a SegmentSeal, footer: &'a WarmFooter, header: &[u8]) -> Self {
        let mut findings = Findings::new(seal);
        let dictionary = match WarmHeader::decode(header) {
            Ok(read) if (read.meta, read.hot_digest) == (seal.meta, seal.content_digest) => read.dictionary,
            _ => {
                findings.note(seal.defect(DefectKind::Header));
                dictionary::NEWEST
            }
        };
        let summary = Summary { content: Sha256::new_with_prefix(header), ..Summary::default() };
        Self { footer, dictionary, summary, bodies: BodyRoots::default(), findings }
    }

    /// Checks the next frame. `next_index` is the index of the first leaf after the frame. `bytes`
    /// may be incomplete if the file could not be read. Calls `each` with the index, leaf and
    /// stored body of every readable record.
    pub fn frame(&mut self, span: &FrameSpan, next_index: u64, bytes: &[u8], mut each: impl FnMut(u64, &[u8], &[u8])) {
        self.summary.content.update(bytes);
        let mut reached = span.first_index;
        if let Some(frame) = self.read(span, bytes) {
            self.summary.sums.packed_bytes += (bytes.len() - frame.rests.len()) as u64;
            while let Some((leaf, stored)) = frame.record(reached).filter(|_| reached < next_index) {
                self.findings.hashes.push(Some(leaf_hash(leaf)));
                self.summary.push(leaf, &stored);
                self.bodies.push(&stored);
                each(reached, leaf, &stored);
                reached += 1;
            }
        }
        if reached < next_index {
            self.findings.record_unread(reached, next_index, span, bytes);
        }
    }

    /// Checks the bytes after the last frame and returns the segment's statistics.
    ///
    /// # Errors
    /// Returns the kind of the first defect and the range of affected leaves.
    pub fn finish(self, behind: &[u8]) -> Result<WarmSums, SegmentDefect> {
        let Self { footer, summary, bodies, mut findings, .. } = self;
        let seal = findings.seal;
        let in_footer = seal.defect(DefectKind::Bytes(Damage::Footer));
        if findings.hashes.len() != seal.tile_hashes.len() * TILE_LEAVES as usize {
            findings.note(in_footer);
        }
        findings.check_tiles(|tile| bodies.roots().get(tile) == seal.body_hashes.get(tile));
        if let Some(fault) = findings.fault {
            return Err(fault);
        }
        let (ending, wanted) = summary.ending(seal.clone(), footer.frames.clone(), footer.index.offset);
        if ending == behind { Ok(wanted.sums) } else { Err(in_footer) }
    }

    fn read<'b>(&self, span: &FrameSpan, bytes: &'b [u8]) -> Option<WarmFrame<&'b [u8]>> {
        let frame_span: &WarmSpan = self.footer.frames.iter().find(|frame_span| frame_span.offset == span.offset)?;
        let (packed, rests) = bytes.split_at_checked(frame_span.packed_bytes as usize)?;
        let leaves = WarmLeaves::unpack(packed, frame_span, &self.dictionary).ok()?;
        Some(WarmFrame { leaves, from: 0, rests })
    }
}

/// Checks a complete, in-memory warm segment file against its seal. Calls `each` with the index,
/// leaf and stored body of every readable record.
///
/// # Errors
/// Returns the same errors as [`WarmCheck::finish`]. If the footer is unreadable, the defect covers
/// the whole segment.
pub fn check_warm(
    seal: &SegmentSeal,
    bytes: &[u8],
    mut each: impl FnMut(u64, &[u8], &[u8]),
) -> Result<WarmSums, SegmentDefect> {
    let footer = WarmFooter::decode_end(bytes).map_err(|_| seal.defect(DefectKind::Bytes(Damage::Footer)))?;
    let index = footer.frame_index(seal.meta.first_index);
    let mut check = WarmCheck::begin(seal, &footer, part(bytes, 0, WARM_HEADER_BYTES as u64));
    for (span, next) in index.spans() {
        check.frame(&span, next, part(bytes, span.offset, span.length), &mut each);
    }
    check.finish(part(bytes, index.frames_end(), u64::MAX))
}
