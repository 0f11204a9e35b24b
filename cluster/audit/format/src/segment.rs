//! Audit segments as bytes: the leaves of one log in order, each with its stored body (ARCHITECTURE
//! 5).
//!
//! A segment is an append-only byte stream: header, records, an end mark after every frame, a
//! search index, a footer. Header and records determine all other bytes, so a closed segment is the
//! same file on all replicas. Flushing early does not change the bytes, and no byte is written
//! twice. Every record has its own checksum, so a torn tail damages no earlier record.
//!
//! This module does no file access. [`SegmentWriter`] produces bytes to append and sync.
//! [`SegmentScan`] reads them and resumes a writer after a crash. [`SegmentIndex`] finds one record
//! with one read, [`search`] finds the records that match a filter. FORMATS.md has the byte tables.

use sha2::{Digest, Sha256};

use nethical_protocol::ids::LogId;
use nethical_protocol::limits::{ENTRY_BYTES_MAX, LEAF_BYTES_MAX, SEGMENT_LEAVES_MAX, SEGMENT_RAW_BYTES_MAX};
use nethical_protocol::probe;

use crate::field::{Field, put};
use crate::leaf::LeafV1;
use crate::reader::Reader;
use crate::tree::{Hash, TILE_LEAVES, leaf_hash};

pub mod bodies;
pub mod check;
pub mod footer;
pub mod index;
pub mod scan;
pub mod seal;
pub mod search;
mod state;
pub mod stub;
pub mod warm;
pub mod writer;

pub use bodies::{BodyRoots, has_body_root};
pub use check::{DefectKind, SegmentCheck, SegmentDefect, check_file};
pub use footer::{SegmentFooter, footer_bytes};
pub use index::{FrameSpan, SegmentIndex};
pub use scan::{ScanEnd, SegmentScan};
pub use seal::{SegmentSeal, WarmSeal};
pub use warm::{WarmFooter, WarmHeader, WarmWriter};
pub use writer::SegmentWriter;

/// First bytes of a segment.
pub const MAGIC: [u8; 8] = *b"NTHLSEG1";
/// The layout written here.
pub const VERSION: u16 = 2;
/// Bytes of the header.
pub const HEADER_BYTES: usize = 80;
/// Bytes in front of each record's leaf: two lengths and a checksum.
pub const RECORD_HEAD_BYTES: usize = 12;
/// Bytes of a frame's end mark.
pub const END_MARK_BYTES: usize = 24;
/// Bytes of a stored body. The Raft entry that contains it has the same bound.
pub const BODY_BYTES_MAX: usize = ENTRY_BYTES_MAX;
/// Largest frame size that a header may specify. Protects readers of untrusted bytes from overflow.
const FRAME_RAW_BYTES_MAX: u32 = 16 * 1024 * 1024;
/// Largest first index of a segment. No real log reaches it; only damaged bytes do.
const FIRST_INDEX_MAX: u64 = 1 << 62;

/// Sizes at which frames and segments end. Each header contains them, so that a reader needs no
/// configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentRules {
    /// A frame ends with the record that reaches this many bytes.
    pub frame_raw_bytes: u32,
    /// A segment ends at every multiple of this many leaves.
    pub segment_leaves: u32,
    /// A segment also ends at the first multiple of 256 leaves after this many bytes of records.
    pub segment_raw_bytes: u64,
}

impl SegmentRules {
    /// Sizes used in production: 64 KiB, 65,536 leaves, 64 MiB.
    pub const RELEASED: Self = Self {
        frame_raw_bytes: 64 * 1024,
        segment_leaves: SEGMENT_LEAVES_MAX as u32,
        segment_raw_bytes: SEGMENT_RAW_BYTES_MAX,
    };

    /// [`SegmentRules::RELEASED`], except that the simulator may set fewer leaves per segment.
    fn in_force() -> Self {
        let released = u64::from(Self::RELEASED.segment_leaves);
        Self { segment_leaves: probe::knob("seal.leaves", released) as u32, ..Self::RELEASED }
    }

    fn are_valid(&self) -> bool {
        let leaves = u64::from(self.segment_leaves);
        let leaves_fit = leaves > 0 && leaves.is_multiple_of(TILE_LEAVES) && leaves <= SEGMENT_LEAVES_MAX;
        leaves_fit && (1..=FRAME_RAW_BYTES_MAX).contains(&self.frame_raw_bytes)
    }
}

/// Position of a segment: cluster, log and first leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentMeta {
    /// SHA-256 of the cluster's name.
    pub cluster_hash: Hash,
    /// The log.
    pub log: LogId,
    /// Index of the first leaf; a multiple of 256.
    pub first_index: u64,
    /// Sizes at which frames and segments end.
    pub rules: SegmentRules,
}

/// One leaf with its stored body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Position in the log.
    pub leaf_index: u64,
    /// Canonical bytes of the leaf.
    pub leaf: &'a [u8],
    /// The stored body (`body.rs`); empty if there is none.
    pub body: &'a [u8],
}

/// A record to append, with what its producer already knows about the leaf.
#[derive(Debug, Clone, Copy)]
pub struct NewRecord<'a> {
    /// Canonical bytes of the leaf.
    pub leaf: &'a [u8],
    /// The stored body; empty if there is none.
    pub body: &'a [u8],
    /// RFC 6962 hash of `leaf`.
    pub hash: Hash,
    /// What `leaf` decodes to. Without it, the bytes are decoded.
    pub decoded: Option<&'a LeafV1>,
}

impl<'a> NewRecord<'a> {
    /// A record of which only the bytes are known.
    pub fn of(leaf: &'a [u8], body: &'a [u8]) -> Self {
        Self { leaf, body, hash: leaf_hash(leaf), decoded: None }
    }

    /// Most bytes that the record adds to a segment: itself, and the end mark of a frame.
    pub fn bytes_max(&self) -> usize {
        RECORD_HEAD_BYTES + self.leaf.len() + self.body.len() + END_MARK_BYTES
    }
}

/// Reason why bytes are not a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SegmentError {
    /// Too short, or without the magic bytes.
    #[error("the bytes do not start with a segment header")]
    Header,
    /// This release does not know the layout.
    #[error("segment version {0} is not known here; this release reads {VERSION}")]
    Version(u16),
    /// The header's bytes changed.
    #[error("the segment header's checksum does not match its bytes")]
    HeaderChecksum,
    /// There is no footer at the end.
    #[error("the segment does not end in a footer")]
    NoFooter,
    /// The footer's bytes changed.
    #[error("the segment footer's checksum does not match its bytes")]
    FooterChecksum,
    /// The footer's numbers contradict each other.
    #[error("the segment footer contradicts itself")]
    Footer,
}

/// Defect of a segment's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The bytes end inside a record, an end mark, the index or the footer.
    #[error("the bytes are cut short")]
    Truncated,
    /// A record's lengths are out of bounds.
    #[error("the record's lengths are out of bounds")]
    Length,
    /// A record's bytes changed.
    #[error("the record's checksum does not match its bytes")]
    Checksum,
    /// A frame's end mark does not match its records.
    #[error("the frame's end mark does not match its records")]
    Mark,
    /// The search index does not match the records. The records themselves are intact.
    #[error("the search index does not match the records")]
    Index,
    /// The footer does not match the records.
    #[error("the footer does not match the records")]
    Footer,
}

impl SegmentMeta {
    /// The segment of `log` that starts at `first_index`, under the released rules. A segment may
    /// have leaves of several eras, so it always names the first one.
    pub fn new(cluster: &str, log: LogId, first_index: u64) -> Self {
        let log = log.first_era();
        Self { cluster_hash: Sha256::digest(cluster).into(), log, first_index, rules: SegmentRules::in_force() }
    }

    /// File name. Sorts segments by their first leaf.
    pub fn file_name(&self) -> String {
        format!("{:020}.seg", self.first_index)
    }

    /// True if both have the same cluster, log and first leaf, whatever their rules.
    pub fn is_same_segment(&self, other: &Self) -> bool {
        *self == Self { rules: self.rules, ..*other }
    }

    /// The header's bytes.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        put!(&mut out, MAGIC, VERSION, 0u16);
        put!(&mut out, self.log.group.0, self.log.era, self.rules.frame_raw_bytes, self.first_index);
        put!(&mut out, self.rules.segment_raw_bytes, self.rules.segment_leaves, self.cluster_hash);
        put!(&mut out, crc32c::crc32c(&out));
        out.try_into().expect("the fields above take 80 bytes")
    }

    /// Reads the header at the start of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, SegmentError> {
        let header: &[u8; HEADER_BYTES] = bytes.first_chunk().ok_or(SegmentError::Header)?;
        let mut reader = Reader::new(header);
        if reader.array() != Some(MAGIC) {
            return Err(SegmentError::Header);
        }
        let version = reader.u16().ok_or(SegmentError::Header)?;
        if version != VERSION {
            return Err(SegmentError::Version(version));
        }
        let (covered, checksum) = header.split_at(HEADER_BYTES - 4);
        if crc32c::crc32c(covered).to_le_bytes() != checksum {
            return Err(SegmentError::HeaderChecksum);
        }
        let meta = Self::read_fields(&mut reader).ok_or(SegmentError::Header)?;
        let place_fits = meta.first_index.is_multiple_of(TILE_LEAVES) && meta.first_index <= FIRST_INDEX_MAX;
        let sound = meta.rules.are_valid() && place_fits;
        if sound && meta.encode() == *header { Ok(meta) } else { Err(SegmentError::Header) }
    }

    fn read_fields(reader: &mut Reader<'_>) -> Option<Self> {
        reader.u16()?;
        let log = LogId { group: nethical_protocol::ids::GroupId(reader.u32()?), era: reader.u32()? };
        let frame_raw_bytes = reader.u32()?;
        let first_index = reader.u64()?;
        let segment_raw_bytes = reader.u64()?;
        let segment_leaves = reader.u32()?;
        let rules = SegmentRules { frame_raw_bytes, segment_leaves, segment_raw_bytes };
        Some(Self { log, rules, first_index, cluster_hash: reader.array()? })
    }
}

/// Appends a record: leaf length, body length, crc32c over both lengths, leaf and body; then leaf
/// and body.
fn put_record(out: &mut Vec<u8>, leaf: &[u8], body: &[u8]) {
    assert!(record_fits(leaf, body), "a leaf's encoding is bounded by its lists, and a body by its entry");
    let start = out.len();
    put!(out, leaf.len() as u32, body.len() as u32);
    let checksum = record_checksum(&out[start..], leaf, body);
    put!(out, checksum);
    out.extend_from_slice(leaf);
    out.extend_from_slice(body);
}

/// Reads a record: leaf, body, and the record's length in bytes.
fn read_record(bytes: &[u8]) -> Result<(&[u8], &[u8], usize), Damage> {
    let mut reader = Reader::new(bytes);
    let fault = Damage::Truncated;
    let leaf_bytes = reader.u32().ok_or(fault)? as usize;
    let body_bytes = reader.u32().ok_or(fault)? as usize;
    if !(1..=LEAF_BYTES_MAX).contains(&leaf_bytes) || body_bytes > BODY_BYTES_MAX {
        return Err(Damage::Length);
    }
    let checksum = reader.u32().ok_or(fault)?;
    let leaf = reader.take(leaf_bytes).ok_or(fault)?;
    let body = reader.take(body_bytes).ok_or(fault)?;
    if record_checksum(&bytes[..8], leaf, body) != checksum {
        return Err(Damage::Checksum);
    }
    Ok((leaf, body, RECORD_HEAD_BYTES + leaf_bytes + body_bytes))
}

fn record_checksum(lengths: &[u8], leaf: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(lengths), leaf), body)
}

/// True if leaf and stored body are within the bounds of a record.
pub fn record_fits(leaf: &[u8], stored: &[u8]) -> bool {
    (1..=LEAF_BYTES_MAX).contains(&leaf.len()) && stored.len() <= BODY_BYTES_MAX
}

#[cfg(test)]
#[path = "segment/segment_tests.rs"]
mod tests;
