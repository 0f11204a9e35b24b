//! Integrity check of a closed segment's file. Compares each frame with the bytes that a writer
//! would write, with the log's tree, and with the seal's digest. Uses memory for one frame and the
//! hashes of the segment's leaves.
//!
//! The check trusts the tree and the seal, not the file. It therefore also finds changes with
//! matching checksums. It reports defects and their position. It reads no files and repairs
//! nothing.

use super::{Damage, FrameSpan, HEADER_BYTES, SegmentFooter, SegmentIndex, SegmentSeal, SegmentWriter};
use crate::tree::{Hash, TILE_LEAVES, leaf_hash, root_of};

/// Defect of a segment's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DefectKind {
    /// The file does not start with the segment's header.
    #[error("the file does not begin with the segment's header")]
    Header,
    /// A record, an end mark or the footer is wrong.
    #[error("{0}")]
    Bytes(Damage),
    /// All checksums match, but the leaves do not match the log's tree.
    #[error("the leaves are not those of the log's tree, though their checksums fit")]
    Leaves,
    /// All checksums and leaves match, but the digest differs from the seal: a body was changed.
    #[error("a body is not the one that was sealed, though all checksums fit")]
    Content,
    /// A body was dropped without a known reason.
    #[error("a body was dropped, though nothing known here says that it may be gone")]
    Dropped,
}

/// A defect and the leaves that it affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentDefect {
    /// First affected leaf.
    pub first: u64,
    /// Last affected leaf.
    pub last: u64,
    /// First defect found.
    pub flaw: DefectKind,
}

/// Leaf hashes and defects found so far, in a hot or a warm file.
pub(super) struct Findings<'a> {
    pub(super) seal: &'a SegmentSeal,
    /// `None` for a leaf that could not be read.
    pub(super) hashes: Vec<Option<Hash>>,
    pub(super) fault: Option<SegmentDefect>,
}

impl<'a> Findings<'a> {
    pub(super) fn new(seal: &'a SegmentSeal) -> Self {
        Self { seal, hashes: Vec::new(), fault: None }
    }

    /// Records a defect. The first one keeps its flaw, and its range grows to cover all others.
    pub(super) fn note(&mut self, defect: SegmentDefect) {
        let held = self.fault.get_or_insert(defect);
        held.first = held.first.min(defect.first);
        held.last = held.last.max(defect.last);
    }

    /// Records that the leaves of a frame from `first` up to `next_index` could not be read.
    pub(super) fn record_unread(&mut self, first: u64, next_index: u64, span: &FrameSpan, bytes: &[u8]) {
        let leaves = next_index.min(self.seal.next_index()).saturating_sub(self.seal.meta.first_index);
        self.hashes.resize(leaves as usize, None);
        let damage = if (bytes.len() as u64) < span.length { Damage::Truncated } else { Damage::Checksum };
        self.note(SegmentDefect { first, last: next_index - 1, flaw: DefectKind::Bytes(damage) });
    }

    /// Compares each tile whose leaves were all read with its root, and asks if its bodies fit.
    pub(super) fn check_tiles(&mut self, bodies_fit: impl Fn(usize) -> bool) {
        let seal = self.seal;
        for (tile, root) in seal.tile_hashes.iter().enumerate() {
            let from = tile * TILE_LEAVES as usize;
            let hashes = self.hashes.get(from..from + TILE_LEAVES as usize).unwrap_or_default();
            let Some(read) = hashes.iter().copied().collect::<Option<Vec<Hash>>>() else { continue };
            let flaw = if root_of(&read) != *root {
                DefectKind::Leaves
            } else if self.fault.is_none() && !bodies_fit(tile) {
                // Asked only without another defect: after an unreadable record, bodies are not at
                // their positions.
                DefectKind::Content
            } else {
                continue;
            };
            let first = seal.meta.first_index + from as u64;
            self.note(SegmentDefect { first, last: first + TILE_LEAVES - 1, flaw });
        }
    }
}

impl SegmentSeal {
    /// A defect that affects all leaves of the segment.
    pub fn defect(&self, flaw: DefectKind) -> SegmentDefect {
        SegmentDefect { first: self.meta.first_index, last: self.next_index() - 1, flaw }
    }
}

/// Progress of a check.
pub struct SegmentCheck<'a> {
    /// Produces the expected bytes. `None` after an unreadable record.
    writer: Option<SegmentWriter>,
    findings: Findings<'a>,
}

impl<'a> SegmentCheck<'a> {
    /// Starts the check with the file's header.
    pub fn begin(seal: &'a SegmentSeal, header: &[u8]) -> Self {
        let (writer, wanted) = SegmentWriter::create(seal.meta);
        let mut findings = Findings::new(seal);
        if header != wanted {
            findings.note(seal.defect(DefectKind::Header));
        }
        Self { writer: Some(writer), findings }
    }

    /// Checks the next frame. `next_index` is the index of the leaf after the frame. `bytes` may be
    /// incomplete if the file could not be read.
    pub fn frame(&mut self, span: &FrameSpan, next_index: u64, bytes: &[u8]) {
        let mut reached = span.first_index;
        let mut wanted = Vec::new();
        for record in span.records(bytes, span.first_index).take_while(|record| record.leaf_index < next_index) {
            self.findings.hashes.push(Some(leaf_hash(record.leaf)));
            reached += 1;
            if let Some(writer) = self.writer.as_mut().filter(|writer| !writer.is_full()) {
                wanted.extend(writer.push(record.leaf, record.body).unwrap_or_default());
            }
        }
        if reached < next_index {
            self.writer = None;
            self.findings.record_unread(reached, next_index, span, bytes);
        } else if self.writer.is_some() && wanted != bytes {
            let flaw = DefectKind::Bytes(Damage::Mark);
            self.findings.note(SegmentDefect { first: span.first_index, last: next_index - 1, flaw });
        }
    }

    /// Checks the bytes after the last frame (search index and footer) and returns the overall
    /// result.
    ///
    /// The affected leaves and the first defect.
    pub fn finish(self, behind: &[u8]) -> Result<(), SegmentDefect> {
        let Self { writer, mut findings } = self;
        let seal = findings.seal;
        let in_footer = seal.defect(DefectKind::Bytes(Damage::Footer));
        findings.check_tiles(|_| true);
        let Some(writer) = writer.filter(SegmentWriter::is_full) else {
            return Err(findings.fault.unwrap_or(in_footer));
        };
        let (ending, wanted) = writer.close();
        if ending != behind {
            findings.note(in_footer);
        }
        // Report changed content only without another defect: every other defect has left the
        // records unchanged.
        if wanted.content_digest != seal.content_digest && findings.fault.is_none() {
            findings.note(seal.defect(DefectKind::Content));
        }
        findings.fault.map_or(Ok(()), Err)
    }
}

/// Checks a whole file in memory against its seal.
///
/// # Errors
/// As [`SegmentCheck::finish`]. Covers the whole segment if the footer is unreadable.
pub fn check_file(seal: &SegmentSeal, bytes: &[u8]) -> Result<(), SegmentDefect> {
    let footer = SegmentFooter::decode_end(bytes).map_err(|_| seal.defect(DefectKind::Bytes(Damage::Footer)))?;
    let index = SegmentIndex::from_footer(&footer, seal.meta.first_index);
    let mut check = SegmentCheck::begin(seal, part(bytes, 0, HEADER_BYTES as u64));
    for (span, next) in index.spans() {
        check.frame(&span, next, part(bytes, span.offset, span.length));
    }
    check.finish(part(bytes, index.frames_end(), u64::MAX))
}

/// Up to `length` bytes from an offset on.
pub(super) fn part(bytes: &[u8], from: u64, length: u64) -> &[u8] {
    let rest = bytes.get(from as usize..).unwrap_or_default();
    rest.get(..length as usize).unwrap_or(rest)
}

#[cfg(test)]
#[path = "check_tests.rs"]
mod tests;
