//! The segment state that both the writer and the scanner maintain. It determines which end marker,
//! search index or footer must follow the bytes processed so far.
//!
//! The writer and the scanner process the same bytes in the same order, so the scanner expects
//! exactly what the writer produces.

use nethical_protocol::sha256::Sha256;

use super::bodies::BodyRoots;
use super::footer::{FrameStart, IndexLocation, SegmentFooter};
use super::search::{self, Rows};
use super::{END_MARK_BYTES, HEADER_BYTES, NewRecord, SegmentMeta};
use crate::body::{DICTIONARY, dropped};
use crate::field::{Field, put};
use crate::tree::{Hash, TILE_LEAVES, root_of};

/// Magic bytes at the start of a frame's end marker. A record starts with its leaf length, and
/// these bytes are not a valid length, so a marker cannot be mistaken for a record.
const END_MARK_MAGIC: [u8; 4] = *b"FREN";

/// The state of a segment after the bytes processed so far. It takes 32 bytes per leaf, which is at
/// most 2 MiB for an open segment, plus the search data in [`Rows`].
#[derive(Debug, Clone)]
pub(super) struct State {
    pub(super) meta: SegmentMeta,
    /// Number of bytes processed, including the header.
    pub(super) bytes: u64,
    pub(super) leaf_hashes: Vec<Hash>,
    pub(super) frames: Vec<FrameStart>,
    pub(super) rows: Rows,
    pub(super) bodies: BodyRoots,
    content: Sha256,
    raw_bytes: u64,
    frame: OpenFrame,
}

/// The current frame, which has no end marker yet.
#[derive(Debug, Clone, Copy, Default)]
struct OpenFrame {
    count: u32,
    raw_bytes: u32,
    checksum: u32,
}

impl State {
    pub(super) fn new(meta: SegmentMeta) -> Self {
        Self {
            meta,
            bytes: HEADER_BYTES as u64,
            leaf_hashes: Vec::new(),
            frames: Vec::new(),
            rows: Rows::default(),
            bodies: BodyRoots::default(),
            content: Sha256::new_with_prefix(meta.encode()),
            raw_bytes: 0,
            frame: OpenFrame::default(),
        }
    }

    /// Returns the index of the next leaf to be added.
    pub(super) fn next_index(&self) -> u64 {
        self.meta.first_index + self.leaf_hashes.len() as u64
    }

    /// Adds the record `new`, whose encoded bytes are `record`.
    pub(super) fn take_record(&mut self, record: &[u8], new: &NewRecord<'_>) {
        if self.frame.count == 0 {
            self.frames.push(FrameStart { offset: self.bytes, first_index: self.next_index() });
        }
        self.frame.count += 1;
        self.frame.raw_bytes += record.len() as u32;
        self.frame.checksum = crc32c::crc32c_append(self.frame.checksum, record);
        // A dropped body is stored as a small placeholder, and replicas may have dropped different
        // bodies. Count the size of the original body, so that all replicas end the segment at the
        // same leaf.
        let body_bytes = dropped(new.body).map_or(new.body.len() as u64, |gone| u64::from(gone.bytes));
        self.raw_bytes += (record.len() - new.body.len()) as u64 + body_bytes;
        self.leaf_hashes.push(new.hash);
        match new.decoded {
            Some(leaf) => self.rows.push_decoded(Some(leaf)),
            None => self.rows.push(new.leaf),
        }
        self.bodies.push(new.body);
        self.take_bytes(record);
    }

    /// Returns `true` if the segment has reached a size threshold, so that no further record may be
    /// added.
    pub(super) fn is_full(&self) -> bool {
        let next = self.next_index();
        let rules = &self.meta.rules;
        let at_leaves = next.is_multiple_of(u64::from(rules.segment_leaves));
        let at_bytes = next.is_multiple_of(TILE_LEAVES) && self.raw_bytes >= rules.segment_raw_bytes;
        !self.leaf_hashes.is_empty() && (at_leaves || at_bytes)
    }

    /// Returns the end marker of the current frame if the frame is complete.
    pub(super) fn end_mark_due(&self) -> Option<[u8; END_MARK_BYTES]> {
        let frame = &self.frame;
        let due = frame.count > 0 && (frame.raw_bytes >= self.meta.rules.frame_raw_bytes || self.is_full());
        due.then(|| self.mark())
    }

    /// Adds the end marker of the current frame, and starts a new frame.
    pub(super) fn add_end_mark(&mut self, mark: &[u8; END_MARK_BYTES]) {
        self.frame = OpenFrame::default();
        self.take_bytes(mark);
    }

    /// Builds the search index and footer that follow the last frame of a full segment.
    pub(super) fn ending(&self) -> (Vec<u8>, SegmentFooter) {
        let index = search::encode(&self.rows, self.meta.first_index, &self.frames);
        let footer = SegmentFooter {
            content_digest: self.content.clone().chain_update(&index).finalize(),
            index: IndexLocation { offset: self.bytes, length: index.len() as u32, dictionary: DICTIONARY },
            frames: self.frames.clone(),
            leaf_hashes: self.leaf_hashes.clone(),
            tile_hashes: self.leaf_hashes.chunks_exact(TILE_LEAVES as usize).map(root_of).collect(),
        };
        (index, footer)
    }

    fn mark(&self) -> [u8; END_MARK_BYTES] {
        let first_index = self.frames.last().map_or(self.meta.first_index, |frame| frame.first_index);
        let mut out = Vec::with_capacity(END_MARK_BYTES);
        put!(&mut out, END_MARK_MAGIC, self.frame.count, first_index, self.frame.raw_bytes);
        let checksum = crc32c::crc32c_append(self.frame.checksum, &out);
        put!(&mut out, checksum);
        out.try_into().expect("the fields above take 24 bytes")
    }

    fn take_bytes(&mut self, bytes: &[u8]) {
        self.content.update(bytes);
        self.bytes += bytes.len() as u64;
    }
}
