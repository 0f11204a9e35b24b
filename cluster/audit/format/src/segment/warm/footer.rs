//! Footer of a warm segment: statistics, positions of frames and search index, and the roots of
//! leaves and bodies. The bytes before the footer determine it. Readers must not trust it
//! unchecked.

use sha2::{Digest, Sha256};

use super::{WarmError, WarmHeader};
use crate::body::{DICTIONARY, Reason, dropped};
use crate::field::{Field, layout, put};
use crate::reader::Reader;
use crate::segment::footer::{END_BYTES, FrameStart, IndexLocation, is_intact, last_bytes, length_in, put_end};
use crate::segment::search::{self, Rows};
use crate::segment::{SegmentIndex, SegmentSeal, WarmSeal};
use crate::tree::{Hash, TILE_LEAVES};

const MAGIC: [u8; 4] = *b"WFO2";
const END_MAGIC: [u8; 8] = *b"NTHLWEND";
/// Magic, three counts, sums, digest, position of the search index.
const HEAD_BYTES: usize = 16 + 40 + 32 + 16;
const FIXED_BYTES: usize = HEAD_BYTES + END_BYTES;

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
    /// Bytes freed by these bodies.
    pub freed_bytes: u64,
    /// Bytes of the frames' compressed parts.
    pub packed_bytes: u64,
}

/// What the records of a warm segment determine of its ending. Writer and check both collect it.
#[derive(Default)]
pub(super) struct Summary {
    /// Digest of the file's bytes so far.
    pub(super) content: Sha256,
    pub(super) rows: Rows,
    pub(super) sums: WarmSums,
}

impl Summary {
    /// Adds a leaf with its stored body or placeholder.
    pub(super) fn push(&mut self, leaf: &[u8], stored: &[u8]) {
        self.rows.push(leaf);
        let sums = &mut self.sums;
        let dropped = dropped(stored);
        sums.leaf_bytes += leaf.len() as u64;
        sums.body_bytes += dropped.map_or(stored.len() as u64, |dropped| u64::from(dropped.bytes));
        if let Some(dropped) = dropped {
            sums.freed_bytes += dropped.freed();
            match dropped.reason {
                Reason::Erased => sums.erased += 1,
                Reason::Expired => sums.expired += 1,
            }
        }
    }

    /// Returns search index and footer as bytes, and the footer's contents. The frames end at
    /// `offset`.
    pub(super) fn ending(self, seal: SegmentSeal, frames: Vec<WarmSpan>, offset: u64) -> (Vec<u8>, WarmFooter) {
        let mut out = search::encode(&self.rows, seal.meta.first_index, &starts(&frames));
        let footer = WarmFooter {
            leaves: self.rows.len() as u32,
            sums: self.sums,
            content_digest: self.content.chain_update(&out).finalize().into(),
            index: IndexLocation { offset, length: out.len() as u32, dictionary: DICTIONARY },
            frames,
            tile_hashes: seal.tile_hashes,
            body_hashes: seal.body_hashes,
        };
        out.extend(footer.encode());
        (out, footer)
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

layout!(WarmSums: leaf_bytes, body_bytes, freed_bytes, packed_bytes, erased, expired);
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
    pub index: IndexLocation,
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

fn starts(frames: &[WarmSpan]) -> Vec<FrameStart> {
    frames.iter().map(|span| FrameStart { offset: span.offset, first_index: span.first_index }).collect()
}

impl WarmFooter {
    /// Positions of the frames, as an index that finds a leaf's frame.
    pub fn frame_index(&self, first_index: u64) -> SegmentIndex {
        let next = first_index.saturating_add(u64::from(self.leaves));
        SegmentIndex::of(starts(&self.frames), self.index.offset, next)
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
        let footer = last_bytes(bytes, warm_footer_bytes).filter(|footer| is_intact(footer));
        footer.and_then(Self::read_fields).ok_or(WarmError::Footer)
    }

    fn read_fields(footer: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(footer.strip_prefix(&MAGIC)?);
        let leaves = reader.u32()?;
        let frames = reader.u32()? as usize;
        let tiles = reader.u32()? as usize;
        let read = Self {
            leaves,
            sums: reader.field()?,
            content_digest: reader.field()?,
            index: reader.field()?,
            frames: reader.list(frames)?,
            tile_hashes: reader.list(tiles)?,
            body_hashes: reader.list(tiles)?,
        };
        let is_whole = frames > 0 && tiles as u64 * TILE_LEAVES == u64::from(leaves);
        (is_whole && reader.remaining() == END_BYTES).then_some(read)
    }
}

impl WarmSeal {
    /// Takes the hashes from a warm file's footer.
    pub fn of(footer: &WarmFooter) -> Self {
        let WarmSums { erased, expired, .. } = footer.sums;
        Self { digest: footer.content_digest, erased, expired }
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
