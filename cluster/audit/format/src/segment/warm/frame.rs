//! One frame (a batch of consecutive records) of a warm segment.
//!
//! Each stored body is split into its *head*, which identifies the body's encryption keys, and its
//! *rest*, which is all the bytes after the head. A frame starts with the leaves and body heads,
//! which are compressed together. The rest of each body follows uncompressed.
//!
//! Reading leaves requires only the compressed part. The uncompressed bytes of a single body can be
//! read without reading the other bodies. The checksum of those bytes is stored in the compressed
//! part, and the checksum of the compressed part is stored in the segment's footer.
//!
//! The compressed part is stored by column. It contains, in order:
//!
//! - the number of records (`u32`)
//! - the length of each leaf (`u16`)
//! - the length of each body's head (`u8`)
//! - the length of the rest of each body (`u32`)
//! - the CRC-32C of the rest of each body (`u32`)
//! - all body heads
//! - all leaves

use std::ops::Range;

use zstd::bulk::Compressor;

use nethical_protocol::limits::{LEAF_BYTES_MAX, SEGMENT_LEAVES_MAX};

use super::{FRAME_LEAF_BYTES, WarmError, WarmSpan, dictionary};
use crate::body::dropped::split;
use crate::field::{Field, put};
use crate::reader::Reader;
use crate::segment::record_fits;
use crate::tree::Hash;
use crate::unpack;

/// Number of bytes that one record occupies in the length and checksum columns.
const ROW_BYTES: usize = 2 + 1 + 4 + 4;
/// Maximum size in bytes of a frame's compressed part after decompression. It allows for a full
/// frame of leaves, plus the lengths, checksum and body header that are stored for each leaf.
const UNPACKED_BYTES_MAX: usize =
    4 + FRAME_LEAF_BYTES + LEAF_BYTES_MAX + SEGMENT_LEAVES_MAX as usize * (ROW_BYTES + u8::MAX as usize);

/// Builds a frame by collecting its records in encoded columns.
#[derive(Debug, Clone, Default)]
pub(super) struct FrameBuilder {
    leaf_lengths: Vec<u8>,
    head_lengths: Vec<u8>,
    rest_lengths: Vec<u8>,
    checksums: Vec<u8>,
    leaves: Vec<u8>,
    heads: Vec<u8>,
    rests: Vec<u8>,
}

impl FrameBuilder {
    pub(super) fn push(&mut self, leaf: &[u8], stored: &[u8]) {
        assert!(record_fits(leaf, stored), "the caller must validate the lengths of the leaf and the body");
        let (head, rest) = split(stored);
        put!(&mut self.leaf_lengths, leaf.len() as u16);
        self.head_lengths.push(u8::try_from(head.len()).expect("a head has at most 87 bytes"));
        put!(&mut self.rest_lengths, rest.len() as u32);
        put!(&mut self.checksums, crc32c::crc32c(rest));
        self.leaves.extend_from_slice(leaf);
        self.heads.extend_from_slice(head);
        self.rests.extend_from_slice(rest);
    }

    pub(super) fn is_full(&self) -> bool {
        self.leaves.len() >= FRAME_LEAF_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.leaves.is_empty()
    }

    /// Finishes the frame and resets the builder. Returns the compressed part, and the concatenated
    /// remaining bytes of the bodies.
    pub(super) fn finish(&mut self) -> (Vec<u8>, Vec<u8>) {
        let Self { leaf_lengths, head_lengths, rest_lengths, checksums, leaves, heads, rests } = std::mem::take(self);
        let count = (head_lengths.len() as u32).to_le_bytes().to_vec();
        let raw = [count, leaf_lengths, head_lengths, rest_lengths, checksums, heads, leaves].concat();
        let packer = Compressor::with_prepared_dictionary(dictionary::encoder());
        let packed = packer.and_then(|mut packer| packer.compress(&raw));
        (packed.expect("in-memory compression fails only when out of memory"), rests)
    }
}

/// The decompressed leaves of a frame, with the header of each leaf's body.
#[derive(Debug, Clone)]
pub struct WarmLeaves {
    raw: Vec<u8>,
    first_index: u64,
    records: Vec<RecordOffsets>,
}

/// The byte ranges of one record's parts. `leaf` and `head` refer to the decompressed data, and
/// `rest` is relative to the end of the frame's compressed part.
#[derive(Debug, Clone)]
struct RecordOffsets {
    leaf: Range<usize>,
    head: Range<usize>,
    rest: Range<u64>,
    checksum: u32,
}

impl WarmLeaves {
    /// Verifies and decompresses the compressed part of a frame. `span` provides its expected
    /// length and checksum.
    ///
    /// # Errors
    /// Returns an error if the bytes are corrupt or the dictionary is unknown.
    pub fn unpack(packed: &[u8], span: &WarmSpan, dictionary: &Hash) -> Result<Self, WarmError> {
        if packed.len() != span.packed_bytes as usize || crc32c::crc32c(packed) != span.checksum {
            return Err(WarmError::Frame);
        }
        let dictionary = dictionary::named(dictionary)?.as_ddict();
        let raw = unpack::unpack(packed, dictionary, UNPACKED_BYTES_MAX).ok_or(WarmError::Frame)?;
        let records = read_rows(&raw).ok_or(WarmError::Frame)?;
        Ok(Self { raw, first_index: span.first_index, records })
    }

    /// Returns the index that follows the frame's last leaf.
    pub fn next_index(&self) -> u64 {
        self.first_index.saturating_add(self.records.len() as u64)
    }

    /// Returns the leaf with this index, the header of its body, and the length in bytes of the
    /// remainder of its body.
    pub fn get(&self, leaf_index: u64) -> Option<(&[u8], &[u8], u64)> {
        let record = self.records.get(self.place(leaf_index)?)?;
        let rest_bytes = record.rest.end - record.rest.start;
        Some((self.raw.get(record.leaf.clone())?, self.raw.get(record.head.clone())?, rest_bytes))
    }

    /// Returns the byte range that contains the bodies of `leaves`, excluding their headers. The
    /// range is relative to the end of the frame's compressed part.
    pub fn rests(&self, leaves: Range<u64>) -> Range<u64> {
        let at = |index: u64| self.records.get(index.saturating_sub(self.first_index) as usize).map(|it| it.rest.start);
        let end = self.records.last().map_or(0, |last| last.rest.end);
        at(leaves.start).unwrap_or(end)..at(leaves.end).unwrap_or(end)
    }

    /// Returns a leaf's body without its header, or `None` if the checksum does not match. `from`
    /// is the byte offset of `rests`, relative to the end of the frame's compressed part.
    fn rest<'a>(&self, leaf_index: u64, from: u64, rests: &'a [u8]) -> Option<&'a [u8]> {
        let record = self.records.get(self.place(leaf_index)?)?;
        let at = |position: u64| position.checked_sub(from).map(|position| position as usize);
        let rest = rests.get(at(record.rest.start)?..at(record.rest.end)?)?;
        (crc32c::crc32c(rest) == record.checksum).then_some(rest)
    }

    fn place(&self, leaf_index: u64) -> Option<usize> {
        Some(leaf_index.checked_sub(self.first_index)? as usize)
    }
}

fn read_rows(raw: &[u8]) -> Option<Vec<RecordOffsets>> {
    let mut reader = Reader::new(raw);
    let count = reader.u32()? as usize;
    let leaves = reader.list::<u16>(count)?;
    let heads = reader.take(count)?;
    let rests = reader.list::<u32>(count)?;
    let checksums = reader.list::<u32>(count)?;
    let heads_at = raw.len() - reader.remaining();
    let mut head_at = heads_at;
    let mut leaf_at = heads_at + heads.iter().map(|head| usize::from(*head)).sum::<usize>();
    let mut rest_at = 0u64;
    let mut records = Vec::with_capacity(count);
    for (row, checksum) in checksums.into_iter().enumerate() {
        let leaf = usize::from(leaves[row]);
        let head = usize::from(heads[row]);
        let rest = u64::from(rests[row]);
        records.push(RecordOffsets {
            leaf: leaf_at..leaf_at + leaf,
            head: head_at..head_at + head,
            rest: rest_at..rest_at + rest,
            checksum,
        });
        leaf_at += leaf;
        head_at += head;
        rest_at += rest;
    }
    (leaf_at == raw.len() && count > 0).then_some(records)
}

/// A frame that has been read completely or in part. It contains all of the frame's leaves, but
/// possibly only some of its bodies.
#[derive(Debug, Clone)]
pub struct WarmFrame<B> {
    /// All leaves of the frame.
    pub leaves: WarmLeaves,
    /// Byte offset of `rests`, relative to the end of the frame's compressed part.
    pub from: u64,
    /// The body data that was read, excluding the header of each body.
    pub rests: B,
}

impl<B: AsRef<[u8]>> WarmFrame<B> {
    /// Returns a leaf and its stored body. Returns `None` if the body was not read or its checksum
    /// does not match.
    pub fn record(&self, leaf_index: u64) -> Option<(&[u8], Vec<u8>)> {
        let (leaf, head, _) = self.leaves.get(leaf_index)?;
        let rest = self.leaves.rest(leaf_index, self.from, self.rests.as_ref())?;
        let stored = [head, rest].concat();
        record_fits(leaf, &stored).then_some((leaf, stored))
    }
}
