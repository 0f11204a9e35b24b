//! Checks the integrity of a closed segment file. The file's contents are compared with the bytes
//! that a writer would produce, with the log's Merkle tree, and with the digest in the segment's
//! *seal*. The seal contains the hashes that were recorded outside the file when the segment was
//! closed. The check needs memory for one frame of records and for the segment's leaf hashes.
//!
//! The expected hashes come from the Merkle tree and the seal, not from the file. The check thus
//! detects a modification even if an attacker recomputed the file's checksums. It reports defects
//! and their positions, but performs no I/O and repairs nothing.

use super::{Damage, FrameSpan, HEADER_BYTES, SegmentFooter, SegmentIndex, SegmentSeal, SegmentWriter};
use crate::tree::{Hash, TILE_LEAVES, leaf_hash, root_of};

/// A kind of defect in a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DefectKind {
    /// The file does not start with the expected segment header.
    #[error("the file does not start with the expected segment header")]
    Header,
    /// A record, an end marker or the footer is corrupt.
    #[error("{0}")]
    Bytes(Damage),
    /// All checksums match, but the leaves do not match the log's tree.
    #[error("the records do not match the audit log's Merkle tree, although their checksums are valid")]
    Leaves,
    /// All checksums and leaves match, but the file's digest differs from the digest that was
    /// recorded when the segment was closed. This means that a body was modified.
    #[error("a record's content has changed since the audit segment was completed, although all checksums are valid")]
    Content,
    /// A body was replaced by a placeholder, but no known erasure or expiry explains the
    /// replacement.
    #[error("a record's content was dropped, but this replica knows of no erasure or expiry that explains it")]
    Dropped,
}

/// A defect and the leaves that it affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentDefect {
    /// Index of the first affected leaf.
    pub first: u64,
    /// Index of the last affected leaf (inclusive).
    pub last: u64,
    /// The kind of the first defect that was found.
    pub flaw: DefectKind,
}

/// The leaf hashes and defects that a check has collected so far. It is used for segment files in
/// both the hot and the warm storage tier.
pub(super) struct Findings<'a> {
    pub(super) seal: &'a SegmentSeal,
    /// The hash of each leaf, or `None` for a leaf that could not be read.
    pub(super) hashes: Vec<Option<Hash>>,
    pub(super) fault: Option<SegmentDefect>,
}

impl<'a> Findings<'a> {
    pub(super) fn new(seal: &'a SegmentSeal) -> Self {
        Self { seal, hashes: Vec::new(), fault: None }
    }

    /// Records a defect. All defects are merged into one, which has the kind of the first defect
    /// and a range of leaves that covers all of them.
    pub(super) fn note(&mut self, defect: SegmentDefect) {
        let held = self.fault.get_or_insert(defect);
        held.first = held.first.min(defect.first);
        held.last = held.last.max(defect.last);
    }

    /// Records that the leaves `first..next_index` of a frame could not be read.
    pub(super) fn record_unread(&mut self, first: u64, next_index: u64, span: &FrameSpan, bytes: &[u8]) {
        let leaves = next_index.min(self.seal.next_index()).saturating_sub(self.seal.meta.first_index);
        self.hashes.resize(leaves as usize, None);
        let damage = if (bytes.len() as u64) < span.length { Damage::Truncated } else { Damage::Checksum };
        self.note(SegmentDefect { first, last: next_index - 1, flaw: DefectKind::Bytes(damage) });
    }

    /// Checks each tile (256 leaves) that was read completely. The root that is computed from the
    /// tile's leaf hashes must equal the root in the seal, and `bodies_fit` must return `true` for
    /// the tile's index.
    pub(super) fn check_tiles(&mut self, bodies_fit: impl Fn(usize) -> bool) {
        let seal = self.seal;
        for (tile, root) in seal.tile_hashes.iter().enumerate() {
            let from = tile * TILE_LEAVES as usize;
            let hashes = self.hashes.get(from..from + TILE_LEAVES as usize).unwrap_or_default();
            let Some(read) = hashes.iter().copied().collect::<Option<Vec<Hash>>>() else { continue };
            let flaw = if root_of(&read) != *root {
                DefectKind::Leaves
            } else if self.fault.is_none() && !bodies_fit(tile) {
                // Bodies are checked only if there is no other defect. An unreadable record would
                // shift all later bodies, so that they would be compared with the wrong tile's
                // hash.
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
    /// Returns a defect of this kind that affects all leaves of the segment.
    pub fn defect(&self, flaw: DefectKind) -> SegmentDefect {
        SegmentDefect { first: self.meta.first_index, last: self.next_index() - 1, flaw }
    }
}

/// An incremental integrity check of a segment file, which is fed one frame at a time.
pub struct SegmentCheck<'a> {
    /// Produces the expected bytes. It is set to `None` after an unreadable record.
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

    /// Checks the bytes after the last frame (the search index and the footer) and returns the
    /// overall result.
    ///
    /// # Errors
    /// Returns the kind of the first defect and the range of affected leaves.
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
        // Any other defect could also explain a different digest. Report modified content only if
        // no other defect was found.
        if wanted.content_digest != seal.content_digest && findings.fault.is_none() {
            findings.note(seal.defect(DefectKind::Content));
        }
        findings.fault.map_or(Ok(()), Err)
    }
}

/// Checks a complete, in-memory segment file against its seal.
///
/// # Errors
/// Returns the same errors as [`SegmentCheck::finish`]. If the footer is unreadable, the defect
/// covers the whole segment.
pub fn check_file(seal: &SegmentSeal, bytes: &[u8]) -> Result<(), SegmentDefect> {
    let footer = SegmentFooter::decode_end(bytes).map_err(|_| seal.defect(DefectKind::Bytes(Damage::Footer)))?;
    let index = SegmentIndex::from_footer(&footer, seal.meta.first_index);
    let mut check = SegmentCheck::begin(seal, part(bytes, 0, HEADER_BYTES as u64));
    for (span, next) in index.spans() {
        check.frame(&span, next, part(bytes, span.offset, span.length));
    }
    check.finish(part(bytes, index.frames_end(), u64::MAX))
}

/// Returns up to `length` bytes, starting at the offset `from`.
pub(super) fn part(bytes: &[u8], from: u64, length: u64) -> &[u8] {
    let rest = bytes.get(from as usize..).unwrap_or_default();
    rest.get(..length as usize).unwrap_or(rest)
}

#[cfg(test)]
#[path = "check_tests.rs"]
mod tests;
