//! The segment state that both the writer and the scanner maintain. It determines which end marker,
//! search index or footer must follow the bytes processed so far.
//!
//! The writer and the scanner process the same bytes in the same order, so the scanner expects
//! exactly what the writer produces.

use nethical_protocol::sha256::Sha256;

use super::bodies::BodyRoots;
use super::footer::{FrameStart, IndexLocation, SegmentFooter};
use super::search::{self, Rows};
use super::{END_MARKER_BYTES, HEADER_BYTES, NewRecord, SegmentMeta};
use crate::body::{NEWEST_DICTIONARY, decode_placeholder};
use crate::field::{Field, put};
use crate::tree::{Hash, TILE_LEAVES, root_of};

/// Magic bytes at the start of a frame's end marker. A record starts with its leaf length, and
/// these bytes are not a valid length, so a marker cannot be mistaken for a record.
const END_MARKER_MAGIC: [u8; 4] = *b"FREN";

/// The state of a segment after the bytes processed so far. It takes 32 bytes per leaf, which is at
/// most 2 MiB for an open segment, plus the search data in [`Rows`].
#[derive(Debug, Clone)]
pub(super) struct SegmentState {
    pub(super) meta: SegmentMeta,
    /// Number of bytes processed, including the header.
    pub(super) bytes: u64,
    pub(super) leaf_hashes: Vec<Hash>,
    pub(super) frames: Vec<FrameStart>,
    pub(super) rows: Rows,
    pub(super) bodies: BodyRoots,
    content_hasher: Sha256,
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

impl SegmentState {
    pub(super) fn new(meta: SegmentMeta) -> Self {
        Self {
            meta,
            bytes: HEADER_BYTES as u64,
            leaf_hashes: Vec::new(),
            frames: Vec::new(),
            rows: Rows::default(),
            bodies: BodyRoots::default(),
            content_hasher: Sha256::new_with_prefix(meta.encode()),
            raw_bytes: 0,
            frame: OpenFrame::default(),
        }
    }

    /// Returns the index of the next leaf to be added.
    pub(super) fn next_index(&self) -> u64 {
        self.meta.first_index + self.leaf_hashes.len() as u64
    }

    /// Adds the record `new_record`, whose encoded bytes are `record`.
    pub(super) fn add_record(&mut self, record: &[u8], new_record: &NewRecord<'_>) {
        if self.frame.count == 0 {
            self.frames.push(FrameStart { offset: self.bytes, first_index: self.next_index() });
        }
        self.frame.count += 1;
        self.frame.raw_bytes += record.len() as u32;
        self.frame.checksum = crc32c::crc32c_append(self.frame.checksum, record);
        // A dropped body is stored as a small placeholder, and replicas may have dropped different
        // bodies. Count the size of the original body, so that all replicas end the segment at the
        // same leaf.
        let body_bytes = decode_placeholder(new_record.body)
            .map_or(new_record.body.len() as u64, |placeholder| u64::from(placeholder.original_bytes));
        self.raw_bytes += (record.len() - new_record.body.len()) as u64 + body_bytes;
        self.leaf_hashes.push(new_record.hash);
        match new_record.decoded {
            Some(leaf) => self.rows.push_decoded(Some(leaf)),
            None => self.rows.push(new_record.leaf),
        }
        self.bodies.push(new_record.body);
        self.add_bytes(record);
    }

    /// Returns `true` if the segment has reached a size threshold, so that no further record may be
    /// added.
    pub(super) fn is_full(&self) -> bool {
        let next = self.next_index();
        let thresholds = &self.meta.thresholds;
        let is_at_leaf_limit = next.is_multiple_of(u64::from(thresholds.segment_leaves));
        let is_at_byte_limit = next.is_multiple_of(TILE_LEAVES) && self.raw_bytes >= thresholds.segment_raw_bytes;
        !self.leaf_hashes.is_empty() && (is_at_leaf_limit || is_at_byte_limit)
    }

    /// Returns the end marker of the current frame if the frame is complete.
    pub(super) fn pending_end_marker(&self) -> Option<[u8; END_MARKER_BYTES]> {
        let frame = &self.frame;
        let is_complete =
            frame.count > 0 && (frame.raw_bytes >= self.meta.thresholds.frame_raw_bytes || self.is_full());
        is_complete.then(|| self.encode_end_marker())
    }

    /// Adds the end marker of the current frame, and starts a new frame.
    pub(super) fn add_end_marker(&mut self, marker: &[u8; END_MARKER_BYTES]) {
        self.frame = OpenFrame::default();
        self.add_bytes(marker);
    }

    /// Returns the SHA-256 digest of the bytes processed so far.
    pub(super) fn digest(&self) -> Hash {
        self.content_hasher.clone().finalize()
    }

    /// Builds the search index and footer that follow the last frame of a full segment.
    pub(super) fn build_index_and_footer(&self) -> (Vec<u8>, SegmentFooter) {
        let index = search::encode(&self.rows, self.meta.first_index, &self.frames);
        let footer = SegmentFooter {
            content_digest: self.content_hasher.clone().chain_update(&index).finalize(),
            index: IndexLocation { offset: self.bytes, length: index.len() as u32, dictionary: NEWEST_DICTIONARY },
            frames: self.frames.clone(),
            leaf_hashes: self.leaf_hashes.clone(),
            tile_hashes: self.leaf_hashes.chunks_exact(TILE_LEAVES as usize).map(root_of).collect(),
        };
        (index, footer)
    }

    fn encode_end_marker(&self) -> [u8; END_MARKER_BYTES] {
        let first_index = self.frames.last().map_or(self.meta.first_index, |frame| frame.first_index);
        let mut out = Vec::with_capacity(END_MARKER_BYTES);
        put!(&mut out, END_MARKER_MAGIC, self.frame.count, first_index, self.frame.raw_bytes);
        let checksum = crc32c::crc32c_append(self.frame.checksum, &out);
        put!(&mut out, checksum);
        out.try_into().expect("the fields above take 24 bytes")
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        self.content_hasher.update(bytes);
        self.bytes += bytes.len() as u64;
    }
}
