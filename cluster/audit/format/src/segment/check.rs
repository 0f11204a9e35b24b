//! Checks the integrity of a closed segment file. The file's contents are compared with the bytes
//! that a writer would produce, with the log's Merkle tree, and with the digest in the segment's
//! seal. The check needs memory for one frame of records and for the segment's leaf hashes.
//!
//! The expected hashes come from the Merkle tree and the seal, not from the file. The check thus
//! detects a modification even if an attacker recomputed the file's checksums. It reports defects
//! and their positions, but performs no I/O and repairs nothing.

use super::{Corruption, FrameSpan, HEADER_BYTES, SegmentFooter, SegmentIndex, SegmentSeal, SegmentWriter};
use crate::leaf::stored_leaf_hash;
use crate::tree::{Hash, TILE_LEAVES, root_of};

/// A kind of defect in a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DefectKind {
    /// The file does not start with the expected segment header.
    #[error("the file does not start with the expected segment header")]
    Header,
    /// A record, an end marker or the footer is corrupt.
    #[error("{0}")]
    Corrupt(Corruption),
    /// All checksums match, but the leaves do not match the log's tree.
    #[error("the records do not match the audit log's Merkle tree, although their checksums are valid")]
    LeafMismatch,
    /// All checksums and leaves match, but the file's digest differs from the digest that was
    /// recorded when the segment was closed. This means that a body was modified.
    #[error("a record's content has changed since the audit segment was completed, although all checksums are valid")]
    ContentMismatch,
    /// A body was replaced by a placeholder, but no known erasure or expiry explains the
    /// replacement.
    #[error("a record's content was dropped, but this replica knows of no erasure or expiry that explains it")]
    UnexplainedDrop,
}

/// A defect and the leaves that it affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentDefect {
    /// Index of the first affected leaf.
    pub first: u64,
    /// Index of the last affected leaf (inclusive).
    pub last: u64,
    /// The kind of the first defect that was found.
    pub kind: DefectKind,
}

/// The leaf hashes and defects that a check has collected so far. It is used for segment files in
/// both the hot and the warm storage tier.
pub(super) struct CheckResults<'a> {
    pub(super) seal: &'a SegmentSeal,
    /// The hash of each leaf, or `None` for a leaf that could not be read.
    pub(super) leaf_hashes: Vec<Option<Hash>>,
    pub(super) defect: Option<SegmentDefect>,
}

impl<'a> CheckResults<'a> {
    pub(super) fn new(seal: &'a SegmentSeal) -> Self {
        Self { seal, leaf_hashes: Vec::new(), defect: None }
    }

    /// Records a defect. All defects are merged into one, which has the kind of the first defect
    /// and a range of leaves that covers all of them.
    pub(super) fn record_defect(&mut self, defect: SegmentDefect) {
        let merged = self.defect.get_or_insert(defect);
        merged.first = merged.first.min(defect.first);
        merged.last = merged.last.max(defect.last);
    }

    /// Records that the leaves `first..next_index` of a frame could not be read.
    pub(super) fn record_unreadable(&mut self, first: u64, next_index: u64, span: &FrameSpan, bytes: &[u8]) {
        let leaf_count = next_index.min(self.seal.next_index()).saturating_sub(self.seal.meta.first_index);
        self.leaf_hashes.resize(leaf_count as usize, None);
        let corruption = if (bytes.len() as u64) < span.length { Corruption::Truncated } else { Corruption::Checksum };
        self.record_defect(SegmentDefect { first, last: next_index - 1, kind: DefectKind::Corrupt(corruption) });
    }

    /// Checks each tile (256 leaves) that was read completely. The root that is computed from the
    /// tile's leaf hashes must equal the root in the seal, and `has_valid_bodies` must return
    /// `true` for the tile's index.
    pub(super) fn check_tiles(&mut self, has_valid_bodies: impl Fn(usize) -> bool) {
        let seal = self.seal;
        for (tile, root) in seal.tile_hashes.iter().enumerate() {
            let start = tile * TILE_LEAVES as usize;
            let hashes = self.leaf_hashes.get(start..start + TILE_LEAVES as usize).unwrap_or_default();
            let Some(tile_leaf_hashes) = hashes.iter().copied().collect::<Option<Vec<Hash>>>() else { continue };
            let kind = if root_of(&tile_leaf_hashes) != *root {
                DefectKind::LeafMismatch
            } else if self.defect.is_none() && !has_valid_bodies(tile) {
                // Bodies are checked only if there is no other defect. An unreadable record would
                // shift all later bodies, so that they would be compared with the wrong tile's
                // hash.
                DefectKind::ContentMismatch
            } else {
                continue;
            };
            let first = seal.meta.first_index + start as u64;
            self.record_defect(SegmentDefect { first, last: first + TILE_LEAVES - 1, kind });
        }
    }
}

impl SegmentSeal {
    /// Returns a defect of this kind that affects all leaves of the segment.
    pub fn whole_segment_defect(&self, kind: DefectKind) -> SegmentDefect {
        SegmentDefect { first: self.meta.first_index, last: self.next_index() - 1, kind }
    }
}

/// An incremental integrity check of a segment file, which is fed one frame at a time.
pub struct SegmentCheck<'a> {
    /// Produces the expected bytes. It is set to `None` after an unreadable record.
    writer: Option<SegmentWriter>,
    results: CheckResults<'a>,
}

impl<'a> SegmentCheck<'a> {
    /// Starts the check with the file's header.
    pub fn new(seal: &'a SegmentSeal, header: &[u8]) -> Self {
        let (writer, expected_header) = SegmentWriter::create(seal.meta);
        let mut results = CheckResults::new(seal);
        if header != expected_header {
            results.record_defect(seal.whole_segment_defect(DefectKind::Header));
        }
        Self { writer: Some(writer), results }
    }

    /// Checks the next frame. `next_index` is the index of the leaf after the frame. `bytes` may be
    /// incomplete if the file could not be read.
    pub fn check_frame(&mut self, span: &FrameSpan, next_index: u64, bytes: &[u8]) {
        let mut next_unread = span.first_index;
        let mut expected_bytes = Vec::new();
        for record in span.records(bytes, span.first_index).take_while(|record| record.leaf_index < next_index) {
            self.results.leaf_hashes.push(Some(stored_leaf_hash(record.leaf)));
            next_unread += 1;
            if let Some(writer) = self.writer.as_mut().filter(|writer| !writer.is_full()) {
                expected_bytes.extend(writer.push(record.leaf, record.body).unwrap_or_default());
            }
        }
        if next_unread < next_index {
            self.writer = None;
            self.results.record_unreadable(next_unread, next_index, span, bytes);
        } else if self.writer.is_some() && expected_bytes != bytes {
            // Every record has a valid checksum, so the difference is in the bytes after the
            // records.
            let kind = DefectKind::Corrupt(Corruption::EndMarker);
            self.results.record_defect(SegmentDefect { first: span.first_index, last: next_index - 1, kind });
        }
    }

    /// Checks the bytes after the last frame (the search index and the footer) and returns the
    /// overall result.
    ///
    /// # Errors
    /// Returns the kind of the first defect and the range of affected leaves.
    pub fn finish(self, index_and_footer: &[u8]) -> Result<(), SegmentDefect> {
        let Self { writer, mut results } = self;
        let seal = results.seal;
        let footer_defect = seal.whole_segment_defect(DefectKind::Corrupt(Corruption::Footer));
        // The content digest below covers the bodies, so their roots need no separate check.
        results.check_tiles(|_| true);
        // The expected index and footer can be built only from all records.
        let Some(writer) = writer.filter(SegmentWriter::is_full) else {
            return Err(results.defect.unwrap_or(footer_defect));
        };
        let (expected_bytes, expected_footer) = writer.close();
        if expected_bytes != index_and_footer {
            results.record_defect(footer_defect);
        }
        // Any other defect could also explain a different digest. Report modified content only if
        // no other defect was found.
        if expected_footer.content_digest != seal.content_digest && results.defect.is_none() {
            results.record_defect(seal.whole_segment_defect(DefectKind::ContentMismatch));
        }
        results.defect.map_or(Ok(()), Err)
    }
}

/// Checks a complete, in-memory segment file against its seal.
///
/// # Errors
/// Returns the same errors as [`SegmentCheck::finish`]. If the footer is unreadable, the defect
/// covers the whole segment.
pub fn check_file(seal: &SegmentSeal, bytes: &[u8]) -> Result<(), SegmentDefect> {
    let footer = SegmentFooter::decode_from_end(bytes)
        .map_err(|_| seal.whole_segment_defect(DefectKind::Corrupt(Corruption::Footer)))?;
    let index = SegmentIndex::from_footer(&footer, seal.meta.first_index);
    let mut check = SegmentCheck::new(seal, clamped_slice(bytes, 0, HEADER_BYTES as u64));
    for (span, next) in index.spans() {
        check.check_frame(&span, next, clamped_slice(bytes, span.offset, span.length));
    }
    check.finish(clamped_slice(bytes, index.frames_end(), u64::MAX))
}

/// Returns up to `length` bytes, starting at the offset `start`.
pub(super) fn clamped_slice(bytes: &[u8], start: u64, length: u64) -> &[u8] {
    let rest = bytes.get(start as usize..).unwrap_or_default();
    rest.get(..length as usize).unwrap_or(rest)
}

#[cfg(test)]
#[path = "check_tests.rs"]
mod tests;
