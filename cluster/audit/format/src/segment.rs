//! The file format of audit segments. A segment stores consecutive records of one audit log. Each
//! record consists of a leaf and its stored body.
//!
//! A segment is an append-only byte stream. It consists of a header, the records, a search index
//! and a footer. Records are grouped into *frames*, and each frame is followed by an end marker. A
//! segment is *closed* once it is full and its footer has been written.
//!
//! The header and the records determine all other bytes, so a closed segment is an identical file
//! on all replicas. The contents do not depend on when the writer flushes, and only a repair
//! overwrites bytes. Each record has its own checksum, so a torn write at the end of the file does not
//! affect earlier records.
//!
//! This module performs no I/O:
//!
//! - [`SegmentWriter`] produces the bytes that the caller appends and syncs.
//! - [`SegmentScan`] reads a segment, and resumes a writer after a crash.
//! - [`SegmentIndex`] locates a record, so that it can be fetched with a single read.
//! - [`search`] finds the records that match a filter.
//!
//! FORMATS.md specifies the byte layout.

use nethical_protocol::sha256::Sha256;

use nethical_protocol::ids::LogId;
use nethical_protocol::limits::{ENTRY_BYTES_MAX, LEAF_BYTES_MAX, SEGMENT_LEAVES_MAX, SEGMENT_RAW_BYTES_MAX};
use nethical_protocol::probe;

use crate::field::{Field, put};
use crate::leaf::{LeafV1, stored_leaf_hash};
use crate::reader::Reader;
use crate::tree::{Hash, TILE_LEAVES};

mod bodies;
mod check;
pub mod footer;
mod index;
mod scan;
mod seal;
pub mod search;
mod state;
pub mod stub;
pub mod warm;
mod writer;

pub use bodies::{BodyRoots, has_body_root};
pub use check::{DefectKind, SegmentCheck, SegmentDefect, check_file};
pub use footer::{SegmentFooter, footer_bytes};
pub use index::{FrameSpan, SegmentIndex};
pub use scan::{ScanEnd, SegmentScan};
pub use seal::{SegmentSeal, WarmSeal};
pub use warm::{WarmFooter, WarmHeader, WarmWriter};
pub use writer::SegmentWriter;

/// Magic bytes at the start of a segment.
pub const MAGIC: [u8; 8] = *b"NTHLSEG1";
/// The format version that this release reads and writes.
pub const VERSION: u16 = 2;
/// Length of the segment header in bytes.
pub const HEADER_BYTES: usize = 80;
/// Length in bytes of the header of each record, which contains two lengths and a checksum.
pub const RECORD_HEADER_BYTES: usize = 12;
/// Length in bytes of a frame's end marker.
pub const END_MARKER_BYTES: usize = 24;
/// Maximum size of a stored body in bytes. This is the same as the maximum size of the Raft entry
/// that contains the body.
pub const BODY_BYTES_MAX: usize = ENTRY_BYTES_MAX;
/// Maximum frame size in bytes that a header may specify. This prevents overflows when reading
/// untrusted files.
const FRAME_RAW_BYTES_MAX: u32 = 16 * 1024 * 1024;
/// Maximum index of a segment's first leaf. No real log gets this large, so a higher value
/// indicates corruption.
const FIRST_INDEX_MAX: u64 = 1 << 62;

/// The size thresholds at which frames and segments end. They are stored in each segment's header,
/// so readers need no configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentThresholds {
    /// A frame ends once its records total at least this many bytes.
    pub frame_raw_bytes: u32,
    /// A segment ends whenever the total number of leaves in the log reaches a multiple of this
    /// value.
    pub segment_leaves: u32,
    /// Size at which a segment ends early. Once its records total at least this many bytes, the
    /// segment ends at the next multiple of 256 leaves.
    pub segment_raw_bytes: u64,
}

impl SegmentThresholds {
    /// The production thresholds: 64 KiB per frame, and 65,536 leaves or 64 MiB per segment.
    pub const PRODUCTION: Self = Self {
        frame_raw_bytes: 64 * 1024,
        segment_leaves: SEGMENT_LEAVES_MAX as u32,
        segment_raw_bytes: SEGMENT_RAW_BYTES_MAX,
    };

    /// Returns the production thresholds, [`SegmentThresholds::PRODUCTION`]. In simulation tests,
    /// the number of leaves per segment may be configured to be lower.
    fn configured() -> Self {
        let default_leaves = u64::from(Self::PRODUCTION.segment_leaves);
        Self { segment_leaves: probe::knob("seal.leaves", default_leaves) as u32, ..Self::PRODUCTION }
    }

    fn is_valid(&self) -> bool {
        let leaves = u64::from(self.segment_leaves);
        let is_leaf_count_valid = leaves > 0 && leaves.is_multiple_of(TILE_LEAVES) && leaves <= SEGMENT_LEAVES_MAX;
        is_leaf_count_valid && (1..=FRAME_RAW_BYTES_MAX).contains(&self.frame_raw_bytes)
    }
}

/// The contents of a segment's header, which identify the segment by cluster, log and first leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentMeta {
    /// SHA-256 of the cluster's name.
    pub cluster_hash: Hash,
    /// The log that the segment belongs to.
    pub log: LogId,
    /// Index of the segment's first leaf. It is a multiple of 256.
    pub first_index: u64,
    /// The size thresholds at which frames and segments end.
    pub thresholds: SegmentThresholds,
}

/// One leaf with its stored body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Index of the leaf in the log.
    pub leaf_index: u64,
    /// The canonical encoding of the leaf.
    pub leaf: &'a [u8],
    /// The stored body (see `body.rs`). It is empty if the record has no body.
    pub body: &'a [u8],
}

/// A record to append to a segment. It includes the leaf's hash and decoded form, so that the
/// writer does not have to compute them again.
#[derive(Debug, Clone, Copy)]
pub struct NewRecord<'a> {
    /// The canonical encoding of the leaf.
    pub leaf: &'a [u8],
    /// The stored body. It is empty if the record has no body.
    pub body: &'a [u8],
    /// RFC 6962 hash of `leaf`.
    pub hash: Hash,
    /// The decoded form of `leaf`. If this is `None`, the writer decodes the bytes itself.
    pub decoded: Option<&'a LeafV1>,
}

impl<'a> NewRecord<'a> {
    /// Creates a record from the encoded leaf and body, and computes the leaf's hash.
    pub fn new(leaf: &'a [u8], body: &'a [u8]) -> Self {
        Self { leaf, body, hash: stored_leaf_hash(leaf), decoded: None }
    }

    /// Returns the maximum number of bytes that appending this record adds to a segment, including
    /// a possible end-of-frame marker.
    pub fn bytes_max(&self) -> usize {
        RECORD_HEADER_BYTES + self.leaf.len() + self.body.len() + END_MARKER_BYTES
    }
}

/// An error from decoding a segment's header or footer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SegmentError {
    /// The header is too short, lacks the magic bytes, or has invalid fields.
    #[error("the file does not start with a valid audit segment header")]
    Header,
    /// This release does not support the format version.
    #[error("unsupported audit segment version {0}; this release reads version {VERSION}")]
    Version(u16),
    /// The header's checksum does not match.
    #[error("the audit segment header is corrupt: checksum mismatch")]
    HeaderChecksum,
    /// The segment does not end in a footer.
    #[error("the audit segment does not end in a footer, so the file is incomplete")]
    NoFooter,
    /// The footer's checksum does not match.
    #[error("the audit segment footer is corrupt: checksum mismatch")]
    FooterChecksum,
    /// The counts in the footer are inconsistent.
    #[error("the audit segment footer is corrupt: its fields are inconsistent")]
    Footer,
}

/// A kind of corruption in a segment's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    /// The data ends in the middle of a record, an end marker, the search index or the footer.
    #[error("the audit segment is truncated")]
    Truncated,
    /// A record's leaf length or body length is out of range.
    #[error("the audit record is corrupt: the length of its metadata or content is out of range")]
    Length,
    /// A record's checksum does not match.
    #[error("the record is corrupt: checksum mismatch")]
    Checksum,
    /// A frame's end marker does not match its records.
    #[error("a block of audit records is corrupt: its end marker does not match its records")]
    EndMarker,
    /// The search index does not match the records. The records themselves are intact.
    #[error("the audit segment's search index does not match the records in the file")]
    Index,
    /// The footer does not match the records.
    #[error("the audit segment's footer does not match the records in the file")]
    Footer,
}

impl SegmentMeta {
    /// Returns the metadata for the segment of `log` that starts at `first_index`, with the default
    /// size thresholds.
    ///
    /// Each restore from a backup starts a new era of the log, and one segment may contain leaves
    /// of several eras. No single era describes such a segment, so every header uses the log's id
    /// from its first era.
    pub fn new(cluster: &str, log: LogId, first_index: u64) -> Self {
        let log = log.first_era();
        Self { cluster_hash: Sha256::digest(cluster), log, first_index, thresholds: SegmentThresholds::configured() }
    }

    /// Returns the segment's file name. The index of the first leaf is zero-padded, so that file
    /// names sort in log order.
    pub fn file_name(&self) -> String {
        format!("{:020}.seg", self.first_index)
    }

    /// Returns `true` if both segments have the same cluster, log and first leaf. The size
    /// thresholds are ignored.
    pub fn is_same_segment(&self, other: &Self) -> bool {
        *self == Self { thresholds: self.thresholds, ..*other }
    }

    /// Encodes the segment header.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        put!(&mut out, MAGIC, VERSION, 0u16);
        put!(&mut out, self.log.group.0, self.log.era, self.thresholds.frame_raw_bytes, self.first_index);
        put!(&mut out, self.thresholds.segment_raw_bytes, self.thresholds.segment_leaves, self.cluster_hash);
        put!(&mut out, crc32c::crc32c(&out));
        out.try_into().expect("the fields above take 80 bytes")
    }

    /// Decodes the segment header at the start of `bytes`.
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
        // Comparing with a new encoding also rejects a header whose reserved field is not zero.
        let meta = Self::read_fields(&mut reader).ok_or(SegmentError::Header)?;
        let is_first_index_valid = meta.first_index.is_multiple_of(TILE_LEAVES) && meta.first_index <= FIRST_INDEX_MAX;
        let is_valid = meta.thresholds.is_valid() && is_first_index_valid;
        if is_valid && meta.encode() == *header { Ok(meta) } else { Err(SegmentError::Header) }
    }

    fn read_fields(reader: &mut Reader<'_>) -> Option<Self> {
        let _reserved = reader.u16()?;
        let log = LogId { group: nethical_protocol::ids::GroupId(reader.u32()?), era: reader.u32()? };
        let frame_raw_bytes = reader.u32()?;
        let first_index = reader.u64()?;
        let segment_raw_bytes = reader.u64()?;
        let segment_leaves = reader.u32()?;
        let thresholds = SegmentThresholds { frame_raw_bytes, segment_leaves, segment_raw_bytes };
        Some(Self { log, thresholds, first_index, cluster_hash: reader.array()? })
    }
}

/// Appends a record to `out`. The record consists of the leaf's length, the body's length, a
/// CRC-32C checksum, the leaf and the body. The checksum covers the other four fields.
fn put_record(out: &mut Vec<u8>, leaf: &[u8], body: &[u8]) {
    assert!(has_valid_record_lengths(leaf, body), "a leaf's encoding is bounded by its lists, and a body by its entry");
    let start = out.len();
    put!(out, leaf.len() as u32, body.len() as u32);
    let checksum = record_checksum(&out[start..], leaf, body);
    put!(out, checksum);
    out.extend_from_slice(leaf);
    out.extend_from_slice(body);
}

/// Decodes the record at the start of `bytes`. Returns the leaf, the body and the record's total
/// length in bytes.
fn read_record(bytes: &[u8]) -> Result<(&[u8], &[u8], usize), Corruption> {
    let mut reader = Reader::new(bytes);
    let truncated = Corruption::Truncated;
    let leaf_bytes = reader.u32().ok_or(truncated)? as usize;
    let body_bytes = reader.u32().ok_or(truncated)? as usize;
    if !(1..=LEAF_BYTES_MAX).contains(&leaf_bytes) || body_bytes > BODY_BYTES_MAX {
        return Err(Corruption::Length);
    }
    let checksum = reader.u32().ok_or(truncated)?;
    let leaf = reader.take(leaf_bytes).ok_or(truncated)?;
    let body = reader.take(body_bytes).ok_or(truncated)?;
    if record_checksum(&bytes[..8], leaf, body) != checksum {
        return Err(Corruption::Checksum);
    }
    Ok((leaf, body, RECORD_HEADER_BYTES + leaf_bytes + body_bytes))
}

/// Returns the leaf and the body of every record with a valid checksum in a damaged segment file. After
/// invalid bytes, the search continues at each following offset.
pub fn find_intact_records(mut bytes: &[u8]) -> Vec<(&[u8], &[u8])> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        match read_record(bytes) {
            Ok((leaf, body, length)) => {
                records.push((leaf, body));
                bytes = &bytes[length..];
            }
            Err(_) => bytes = &bytes[1..],
        }
    }
    records
}

fn record_checksum(lengths: &[u8], leaf: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(lengths), leaf), body)
}

/// Returns `true` if the lengths of the leaf and the stored body are valid for a record.
pub fn has_valid_record_lengths(leaf: &[u8], stored: &[u8]) -> bool {
    (1..=LEAF_BYTES_MAX).contains(&leaf.len()) && stored.len() <= BODY_BYTES_MAX
}

#[cfg(test)]
#[path = "segment/segment_tests.rs"]
mod tests;
