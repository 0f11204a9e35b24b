//! Footer of a warm segment: statistics, positions of frames and search index, and the roots of
//! leaves and bodies. The bytes before the footer determine it. Readers must not trust it
//! unchecked.

use super::{WarmError, WarmHeader};
use crate::body::{DICTIONARY, Dropped, Reason};
use crate::field::{Field, layout, put};
use crate::reader::Reader;
use crate::segment::footer::{END_BYTES, FrameStart, IndexPlace, is_intact, length_in, put_end};
use crate::segment::{SegmentIndex, SegmentSeal, WarmSeal};
use crate::tree::{Hash, TILE_LEAVES};

const MAGIC: [u8; 4] = *b"WFO2";
const END_MAGIC: [u8; 8] = *b"NTHLWEND";
/// Magic, three counts, sums, digest, position of the search index.
const HEAD_BYTES: usize = 16 + 44 + 32 + 16;
const FIXED_BYTES: usize = HEAD_BYTES + END_BYTES;
const FRAME_BYTES: usize = 24;
const HASH_BYTES: usize = 32;

/// Statistics of a warm segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WarmSums {
    /// Bytes of its leaves before compression.
    pub leaf_bytes: u64,
    /// Bytes of its stored bodies, including dropped ones.
    pub body_bytes: u64,
    /// Bodies dropped because of an erasure.
    pub erased: u32,
    /// Bodies dropped because they expired.
    pub expired: u32,
    /// Bodies that are in the cold tier.
    pub away: u32,
    /// Bytes freed by these bodies.
    pub freed_bytes: u64,
    /// Bytes of the frames' compressed parts.
    pub packed_bytes: u64,
}

impl WarmSums {
    pub(super) fn add(&mut self, leaf: &[u8], stored: &[u8], dropped: Option<&Dropped<'_>>) {
        self.leaf_bytes += leaf.len() as u64;
        self.body_bytes += dropped.map_or(stored.len() as u64, |dropped| u64::from(dropped.bytes));
        if let Some(dropped) = dropped {
            self.freed_bytes += dropped.freed();
            match dropped.reason {
                Reason::Erased => self.erased += 1,
                Reason::Expired => self.expired += 1,
                Reason::Away => self.away += 1,
            }
        }
    }
}

/// Position of a frame and the length of its compressed part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WarmSpan {
    /// Offset from the start of the file.
    pub offset: u64,
    /// Index of the frame's first leaf.
    pub first_index: u64,
    /// Bytes of the compressed part. The rests of the bodies follow it.
    pub packed_bytes: u32,
    /// CRC-32C of the compressed part.
    pub checksum: u32,
}

layout!(WarmSums: leaf_bytes, body_bytes, freed_bytes, packed_bytes, erased, expired, away);
layout!(WarmSpan: offset, first_index, packed_bytes, checksum);

/// A footer's contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WarmFooter {
    /// Number of leaves.
    pub leaves: u32,
    /// Statistics.
    pub sums: WarmSums,
    /// SHA-256 over all bytes before the footer.
    pub content_digest: Hash,
    /// The search index.
    pub index: IndexPlace,
    /// Frames in order.
    pub frames: Vec<WarmSpan>,
    /// Root of each 256 leaves, in order.
    pub tile_hashes: Vec<Hash>,
    /// Body root of each 256 leaves, in order.
    pub body_hashes: Vec<Hash>,
}

/// Returns the footer's length, from the last [`END_BYTES`] bytes of a file.
pub fn warm_footer_bytes(end: &[u8; END_BYTES]) -> Option<usize> {
    length_in(end, END_MAGIC).filter(|length| *length >= FIXED_BYTES)
}

impl WarmFooter {
    /// Positions of the frames, as an index that finds a leaf's frame.
    pub fn frame_index(&self, first_index: u64) -> SegmentIndex {
        let start = |span: &WarmSpan| FrameStart { offset: span.offset, first_index: span.first_index };
        let next = first_index.saturating_add(u64::from(self.leaves));
        SegmentIndex::of(self.frames.iter().map(start).collect(), self.index.offset, next)
    }

    /// Encodes the footer.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        put!(&mut out, self.leaves, self.frames.len() as u32, self.tile_hashes.len() as u32);
        put!(&mut out, self.sums, self.content_digest, self.index);
        self.frames.iter().for_each(|frame| frame.write_to(&mut out));
        out.extend_from_slice(self.tile_hashes.as_flattened());
        out.extend_from_slice(self.body_hashes.as_flattened());
        put_end(&mut out, END_MAGIC);
        out
    }

    /// Reads the footer at the end of `bytes`: a footer alone or a whole warm segment.
    pub fn decode_end(bytes: &[u8]) -> Result<Self, WarmError> {
        let length = bytes.last_chunk::<END_BYTES>().and_then(warm_footer_bytes).ok_or(WarmError::Footer)?;
        let start = bytes.len().checked_sub(length).ok_or(WarmError::Footer)?;
        let footer = &bytes[start..];
        if !is_intact(footer) {
            return Err(WarmError::Footer);
        }
        Self::read_fields(footer).ok_or(WarmError::Footer)
    }

    fn read_fields(footer: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(footer);
        if reader.array() != Some(MAGIC) {
            return None;
        }
        let (leaves, frames, tiles) = (reader.u32()?, reader.u32()? as usize, reader.u32()? as usize);
        // Check this before allocating memory: the counts must match the number of bytes exactly.
        let hashes = tiles.checked_mul(2 * HASH_BYTES)?;
        let wanted = frames.checked_mul(FRAME_BYTES)?.checked_add(hashes)?.checked_add(FIXED_BYTES)?;
        if wanted != footer.len() || frames == 0 || tiles as u64 * TILE_LEAVES != u64::from(leaves) {
            return None;
        }
        Some(Self {
            leaves,
            sums: reader.field()?,
            content_digest: reader.field()?,
            index: reader.field()?,
            frames: reader.list(frames)?,
            tile_hashes: reader.list(tiles)?,
            body_hashes: reader.list(tiles)?,
        })
    }
}

/// Position of a warm segment's search index.
pub(super) fn index_place(offset: u64, length: usize) -> IndexPlace {
    IndexPlace { offset, length: length as u32, dictionary: DICTIONARY }
}

impl WarmSeal {
    /// Takes the hashes from a warm file's footer.
    pub fn of(footer: &WarmFooter) -> Self {
        let WarmSums { erased, expired, away, .. } = footer.sums;
        Self { digest: footer.content_digest, erased, expired, away }
    }
}

impl SegmentSeal {
    /// Builds the seal that a warm file claims. A caller with another seal of the segment must
    /// compare the two.
    pub fn of_warm(header: &WarmHeader, footer: &WarmFooter) -> Self {
        Self {
            meta: header.meta,
            content_digest: header.hot_digest,
            tile_hashes: footer.tile_hashes.clone(),
            body_hashes: footer.body_hashes.clone(),
            warm: Some(WarmSeal::of(footer)),
        }
    }
}
