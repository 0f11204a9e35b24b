//! Footer of a closed segment: positions of frames and search index, all leaf hashes, roots of all
//! tiles, and a digest.
//!
//! The bytes before the footer determine it. Readers can recompute it and must not trust it
//! unchecked.

use super::SegmentError;
use crate::field::{Field, layout, put};
use crate::reader::Reader;
use crate::tree::{Hash, TILE_LEAVES};

/// First bytes of a footer.
const MAGIC: [u8; 4] = *b"FOOT";
/// Last bytes of a closed segment.
const END_MAGIC: [u8; 8] = *b"NTHLSEND";
/// Bytes of length, checksum and magic at the end.
pub const END_BYTES: usize = 16;
/// Bytes of magic, three counts, digest and position of the search index.
const HEAD_BYTES: usize = 64;
const FIXED_BYTES: usize = HEAD_BYTES + END_BYTES;
const FRAME_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

/// Position of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameStart {
    /// Offset from the start of the file.
    pub offset: u64,
    /// Index of the frame's first leaf.
    pub first_index: u64,
}

/// Position of the search index, and the newest dictionary for bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexLocation {
    /// Offset from the start of the file.
    pub offset: u64,
    /// Length in bytes.
    pub length: u32,
    /// Newest dictionary that compressed bodies in this segment may use.
    pub dictionary: u32,
}

layout!(FrameStart: offset, first_index);
layout!(IndexLocation: offset, length, dictionary);

/// A footer's contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentFooter {
    /// SHA-256 over all bytes before the footer. Equal digests mean equal segments.
    pub content_digest: Hash,
    /// The search index.
    pub index: IndexLocation,
    /// Frames in order.
    pub frames: Vec<FrameStart>,
    /// Hash of each leaf, in order.
    pub leaf_hashes: Vec<Hash>,
    /// Root of each 256 leaves, in order (level 8 of the tree).
    pub tile_hashes: Vec<Hash>,
}

/// Returns the footer's length, from the last [`END_BYTES`] bytes of a file. The caller then reads
/// that many bytes from the end.
pub fn footer_bytes(end: &[u8; END_BYTES]) -> Option<usize> {
    length_in(end, END_MAGIC).filter(|length| *length >= FIXED_BYTES)
}

/// Returns the length in the last bytes of a footer, if they end with `magic`.
pub(super) fn length_in(end: &[u8; END_BYTES], magic: [u8; 8]) -> Option<usize> {
    Reader::new(end).u32().filter(|_| end.ends_with(&magic)).map(|length| length as usize)
}

/// Returns the footer at the end of `bytes`, whose length `length_of` reads from the last bytes.
pub(super) fn last_bytes(bytes: &[u8], length_of: fn(&[u8; END_BYTES]) -> Option<usize>) -> Option<&[u8]> {
    bytes.get(bytes.len().checked_sub(length_of(bytes.last_chunk()?)?)?..)
}

/// Appends the last bytes of a footer: its length, its checksum and `magic`.
pub(super) fn put_end(out: &mut Vec<u8>, magic: [u8; 8]) {
    put!(out, (out.len() + END_BYTES) as u32, crc32c::crc32c(out), magic);
}

/// True if the checksum in the last bytes of a footer matches the bytes before it.
pub(super) fn is_intact(footer: &[u8]) -> bool {
    footer.split_last_chunk::<12>().is_some_and(|(covered, end)| crc32c::crc32c(covered).to_le_bytes() == end[..4])
}

/// Returns the offset of a tile's leaf hashes in the file. `tile` counts from the segment's start.
/// This allows reading one tile without the rest of the footer. The reader must compare it with the
/// tile's root.
pub fn tile_offset(footer_offset: u64, frames: usize, tile: u64) -> u64 {
    let hashes = footer_offset.saturating_add((HEAD_BYTES + frames * FRAME_BYTES) as u64);
    hashes.saturating_add(tile.saturating_mul(TILE_LEAVES * HASH_BYTES as u64))
}

impl SegmentFooter {
    /// Encodes the footer.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        put!(&mut out, self.leaf_hashes.len() as u32, self.frames.len() as u32, self.tile_hashes.len() as u32);
        put!(&mut out, self.content_digest, self.index);
        self.frames.iter().for_each(|frame| frame.write_to(&mut out));
        out.extend_from_slice(self.leaf_hashes.as_flattened());
        out.extend_from_slice(self.tile_hashes.as_flattened());
        put_end(&mut out, END_MAGIC);
        out
    }

    /// Reads the footer at the end of `bytes`: a footer alone or a whole segment.
    pub fn decode_end(bytes: &[u8]) -> Result<Self, SegmentError> {
        let footer = last_bytes(bytes, footer_bytes).ok_or(SegmentError::NoFooter)?;
        if !is_intact(footer) {
            return Err(SegmentError::FooterChecksum);
        }
        Self::read_fields(footer).ok_or(SegmentError::Footer)
    }

    fn read_fields(footer: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(footer.strip_prefix(&MAGIC)?);
        let leaves = reader.u32()? as usize;
        let frames = reader.u32()? as usize;
        let tiles = reader.u32()? as usize;
        let read = Self {
            content_digest: reader.field()?,
            index: reader.field()?,
            frames: reader.list(frames)?,
            leaf_hashes: reader.list(leaves)?,
            tile_hashes: reader.list(tiles)?,
        };
        (reader.remaining() == END_BYTES && tiles == leaves / TILE_LEAVES as usize).then_some(read)
    }
}
