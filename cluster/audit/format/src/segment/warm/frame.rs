//! One frame of a warm segment: leaves and body heads, compressed together, then the uncompressed
//! rests of the bodies.
//!
//! Reading leaves needs only the compressed part. The rest of one body can be read alone. Its
//! checksum is in the compressed part, whose own checksum is in the footer.
//!
//! Compressed part: count u32; for each leaf its length u16; for each body the length of its head
//! u8, the length of its rest u32 and the rest's CRC-32C u32, column by column; then all heads;
//! then all leaves.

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

/// Bytes of a record in the columns.
const ROW_BYTES: usize = 2 + 1 + 4 + 4;
/// Largest size of a decompressed part: the leaves up to a frame's end, and a row and a head for
/// each.
const UNPACKED_BYTES_MAX: usize =
    4 + FRAME_LEAF_BYTES + LEAF_BYTES_MAX + SEGMENT_LEAVES_MAX as usize * (ROW_BYTES + u8::MAX as usize);

/// A frame under construction, as encoded columns.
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
        assert!(record_fits(leaf, stored), "whoever reads records off a segment has checked their bounds");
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

    /// Returns the compressed part and the rests.
    pub(super) fn finish(&mut self) -> (Vec<u8>, Vec<u8>) {
        let Self { leaf_lengths, head_lengths, rest_lengths, checksums, leaves, heads, rests } = std::mem::take(self);
        let count = (head_lengths.len() as u32).to_le_bytes().to_vec();
        let raw = [count, leaf_lengths, head_lengths, rest_lengths, checksums, heads, leaves].concat();
        let packer = Compressor::with_prepared_dictionary(dictionary::encoder());
        let packed = packer.and_then(|mut packer| packer.compress(&raw));
        (packed.expect("packing in memory fails only where there is none"), rests)
    }
}

/// The leaves of a frame, with the heads of their bodies.
#[derive(Debug, Clone)]
pub struct WarmLeaves {
    raw: Vec<u8>,
    first_index: u64,
    records: Vec<RecordOffsets>,
}

/// Positions of a record's parts: leaf and head in the decompressed bytes, the rest after the
/// compressed part.
#[derive(Debug, Clone)]
struct RecordOffsets {
    leaf: Range<usize>,
    head: Range<usize>,
    rest: Range<u64>,
    checksum: u32,
}

impl WarmLeaves {
    /// Decompresses the first part of a frame. Its length is in `span`.
    ///
    /// # Errors
    /// If the bytes are damaged or the dictionary is unknown.
    pub fn unpack(packed: &[u8], span: &WarmSpan, dictionary: &Hash) -> Result<Self, WarmError> {
        if packed.len() != span.packed_bytes as usize || crc32c::crc32c(packed) != span.checksum {
            return Err(WarmError::Frame);
        }
        let dictionary = dictionary::named(dictionary)?.as_ddict();
        let raw = unpack::unpack(packed, dictionary, UNPACKED_BYTES_MAX).ok_or(WarmError::Frame)?;
        let records = read_rows(&raw).ok_or(WarmError::Frame)?;
        Ok(Self { raw, first_index: span.first_index, records })
    }

    /// Index after the last leaf.
    pub fn next_index(&self) -> u64 {
        self.first_index.saturating_add(self.records.len() as u64)
    }

    /// Returns a leaf, the head of its body, and the length of the body's rest in bytes.
    pub fn get(&self, leaf_index: u64) -> Option<(&[u8], &[u8], u64)> {
        let record = self.records.get(self.place(leaf_index)?)?;
        let rest_bytes = record.rest.end - record.rest.start;
        Some((self.raw.get(record.leaf.clone())?, self.raw.get(record.head.clone())?, rest_bytes))
    }

    /// Range of the rests of some leaves' bodies, counted from the end of the compressed part.
    pub fn rests(&self, leaves: Range<u64>) -> Range<u64> {
        let at = |index: u64| self.records.get(index.saturating_sub(self.first_index) as usize).map(|it| it.rest.start);
        let end = self.records.last().map_or(0, |last| last.rest.end);
        at(leaves.start).unwrap_or(end)..at(leaves.end).unwrap_or(end)
    }

    /// Returns the rest of a body if its checksum matches. `rests` starts `from` bytes after the
    /// compressed part.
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

/// A frame or a part of it: all leaves, and the rests of some bodies.
#[derive(Debug, Clone)]
pub struct WarmFrame<B> {
    /// All of its leaves.
    pub leaves: WarmLeaves,
    /// Offset of `rests` from the end of the compressed part.
    pub from: u64,
    /// The rests that were read.
    pub rests: B,
}

impl<B: AsRef<[u8]>> WarmFrame<B> {
    /// Returns a leaf with its stored body. `None` if it was not read or its checksum is wrong.
    pub fn record(&self, leaf_index: u64) -> Option<(&[u8], Vec<u8>)> {
        let (leaf, head, _) = self.leaves.get(leaf_index)?;
        let rest = self.leaves.rest(leaf_index, self.from, self.rests.as_ref())?;
        let stored = [head, rest].concat();
        record_fits(leaf, &stored).then_some((leaf, stored))
    }
}
