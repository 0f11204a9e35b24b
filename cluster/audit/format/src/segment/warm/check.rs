//! Integrity check of a warm segment's file. Compares each frame with the roots of its leaves and
//! bodies, and the rest with the bytes that a writer would write.
//!
//! The check trusts the seal, not the file. Dropped bodies do not change the roots, so the check
//! also reports them. The caller must know if they may be missing. The check reads no files and
//! repairs nothing.

use sha2::{Digest, Sha256};

use super::footer::{Summary, WarmFooter, WarmSpan, WarmSums};
use super::frame::{WarmFrame, WarmLeaves};
use super::{WARM_HEADER_BYTES, WarmHeader, dictionary};
use crate::segment::bodies::BodyRoots;
use crate::segment::check::{Findings, part};
use crate::segment::{Damage, DefectKind, FrameSpan, SegmentDefect, SegmentSeal};
use crate::tree::{Hash, TILE_LEAVES, leaf_hash};

/// Progress of a check.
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

    /// Checks the next frame. `next_index` is the index of the leaf after the frame. `bytes` may be
    /// incomplete if the file could not be read. Passes each readable record to `each`: index,
    /// leaf, stored body.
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

    /// Checks the bytes after the last frame and returns the overall result.
    ///
    /// # Errors
    /// The affected leaves and the first defect.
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

/// Checks a whole file in memory against its seal. Passes each readable record to `each`.
///
/// # Errors
/// As [`WarmCheck::finish`]. Covers the whole segment if the footer is unreadable.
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
