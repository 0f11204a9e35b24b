//! Warm segments as bytes: the form of old closed segments. Leaves are compressed together. Bodies
//! stay sealed. Placeholders replace dropped bodies.
//!
//! ```text
//! header     cluster, log and first leaf; digests of the original segment and of the dictionary
//! frames     each: compressed leaves with the heads of their bodies ‖ the rests of these bodies
//! index      the search index for these frames
//! footer     statistics, digest, positions of frames, roots of each 256 leaves and their bodies
//! ```
//! A frame ends with the leaf that brings its leaves to 32 KiB. Leaf hashes are not stored. Readers
//! recompute them and compare them with the tile's root. This module does no file access:
//! [`WarmWriter`] produces bytes to append, [`WarmFooter`] gives positions, [`WarmCheck`] compares
//! a file with its seal. FORMATS.md has the byte tables.

use super::{HEADER_BYTES, SegmentMeta};
use crate::field::{Field, put};
use crate::reader::Reader;
use crate::tree::Hash;

pub mod check;
pub mod dictionary;
pub mod footer;
pub mod frame;
pub mod writer;

pub use check::{WarmCheck, check_warm};
pub use footer::{WarmFooter, WarmSpan, WarmSums, warm_footer_bytes};
pub use frame::{WarmFrame, WarmLeaves};
pub use writer::WarmWriter;

/// First bytes of a warm segment.
const MAGIC: [u8; 8] = *b"NTHLWRM2";
/// The layout written here.
const VERSION: u16 = 2;
/// Bytes of the header.
pub const WARM_HEADER_BYTES: usize = 8 + 4 + HEADER_BYTES + 32 + 32 + 4;
/// A frame ends with the leaf that brings its leaves to this many bytes. Reading one leaf
/// decompresses the whole frame, about 50 leaves. Frames of four times the size would save 10 of
/// 120 bytes per leaf, but searches in old segments would take 50 % longer. Files with larger
/// frames can also be read.
const FRAME_LEAF_BYTES: usize = 32 * 1024;

/// Reason why bytes are not a warm segment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WarmError {
    /// Too short, without the magic bytes, or with a changed header.
    #[error("the bytes do not start with the header of a warm segment")]
    Header,
    /// This release does not know the layout.
    #[error("warm segment version {0} is not known here; this release reads {VERSION}")]
    Version(u16),
    /// This release does not have the dictionary of the leaves.
    #[error("the leaves are packed with dictionary {0}, which this release does not know; a later one does")]
    Dictionary(String),
    /// The footer is missing, changed or inconsistent.
    #[error("the warm segment's footer does not read")]
    Footer,
    /// A frame cannot be decompressed.
    #[error("a frame of the warm segment does not read")]
    Frame,
}

/// Header of a warm segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WarmHeader {
    /// Cluster, log and first leaf of the original segment.
    pub meta: SegmentMeta,
    /// SHA-256 over the original segment's bytes before its footer.
    pub hot_digest: Hash,
    /// SHA-256 of the dictionary that compresses the leaves.
    pub dictionary: Hash,
}

impl WarmHeader {
    /// Header for a segment, with the newest dictionary.
    pub fn new(meta: SegmentMeta, hot_digest: Hash) -> Self {
        Self { meta, hot_digest, dictionary: dictionary::NEWEST }
    }

    /// The header's bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        put!(&mut out, VERSION, 0u16, self.meta.encode(), self.hot_digest, self.dictionary);
        put!(&mut out, crc32c::crc32c(&out));
        out
    }

    /// True if the bytes start a warm segment of any version.
    pub fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC)
    }

    /// Reads the header at the start of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, WarmError> {
        let header = bytes.get(..WARM_HEADER_BYTES).ok_or(WarmError::Header)?;
        let mut reader = Reader::new(header);
        if reader.array() != Some(MAGIC) {
            return Err(WarmError::Header);
        }
        let version = reader.u16().ok_or(WarmError::Header)?;
        if version != VERSION {
            return Err(WarmError::Version(version));
        }
        let read = Self::read_fields(&mut reader).filter(|read| read.encode() == header).ok_or(WarmError::Header)?;
        dictionary::named(&read.dictionary)?;
        Ok(read)
    }

    fn read_fields(reader: &mut Reader<'_>) -> Option<Self> {
        reader.u16()?;
        let meta = SegmentMeta::decode(reader.take(HEADER_BYTES)?).ok()?;
        Some(Self { meta, hot_digest: reader.array()?, dictionary: reader.array()? })
    }
}

impl SegmentMeta {
    /// File name of the warm segment.
    pub fn warm_file_name(&self) -> String {
        format!("{:020}.warm", self.first_index)
    }
}

#[cfg(test)]
#[path = "warm/warm_tests.rs"]
mod tests;
