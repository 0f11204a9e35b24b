//! Seals: the hashes of a closed segment, stored outside its file. They are enough to rebuild the
//! log's tree without the file, and to verify the file. A log's manifest is a journal of seals and
//! of later changes to segments (FORMATS.md, section 4). The last record for a segment counts.
//!
//! This module handles bytes only. A seal describes the segment at the time of closing. It does not
//! say if the file is still intact.

use super::{HEADER_BYTES, SegmentFooter, SegmentMeta};
use crate::field::{Field, layout, put};
use crate::reader::Reader;
use crate::tree::{Hash, TILE_LEAVES};
use nethical_protocol::limits::SEGMENT_LEAVES_MAX;

/// First bytes of a seal.
const MAGIC: [u8; 4] = *b"SEA2";
/// First bytes of the record for a segment that moved to the warm tier.
const WARM_MAGIC: [u8; 4] = *b"WAR2";
/// Bytes of a seal without its tiles: magic, count of leaves, header, digest, checksum.
const FIXED_BYTES: usize = 4 + 4 + HEADER_BYTES + 32 + 4;
/// Bytes for each tile: root of its leaves, root of its bodies.
const TILE_BYTES: usize = 64;
/// Magic, first leaf, digest, counts of dropped bodies, checksum.
const WARM_BYTES: usize = 4 + 8 + 32 + 4 + 4 + 4;

/// Hashes of a closed segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentSeal {
    /// Contents of its header.
    pub meta: SegmentMeta,
    /// SHA-256 over all bytes before the footer of the closed segment.
    pub content_digest: Hash,
    /// Root of each 256 leaves, in order. They cover all leaves of the segment.
    pub tile_hashes: Vec<Hash>,
    /// Body root of each 256 leaves, in order.
    pub body_hashes: Vec<Hash>,
    /// Hashes of its warm file, if it moved to the warm tier.
    pub warm: Option<WarmSeal>,
}

/// Hashes of a warm segment's file. Replicas may have dropped different bodies. Their files then
/// differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WarmSeal {
    /// SHA-256 over all bytes before its footer.
    pub digest: Hash,
    /// Bodies dropped because of an erasure.
    pub erased: u32,
    /// Bodies dropped because they expired.
    pub expired: u32,
}

layout!(WarmSeal: digest, erased, expired);

impl WarmSeal {
    /// Number of bodies that the file lacks, for either reason.
    pub fn dropped(&self) -> u64 {
        u64::from(self.erased) + u64::from(self.expired)
    }

    /// Encodes the record for the manifest. It follows the seal of the segment that starts at
    /// `first_index`.
    pub fn encode(&self, first_index: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(WARM_BYTES);
        put!(&mut out, WARM_MAGIC, first_index, self, crc32c::crc32c(&out));
        out
    }

    fn decode(bytes: &[u8]) -> Option<(u64, Self)> {
        Reader::new(checked(bytes)?.get(4..)?).field()
    }
}

impl SegmentSeal {
    /// Builds a seal from a footer and the matching body roots. `None` if the leaves do not fill
    /// whole tiles: a closed segment always has whole tiles.
    pub fn of(meta: SegmentMeta, footer: &SegmentFooter, body_hashes: Vec<Hash>) -> Option<Self> {
        let leaves = footer.leaf_hashes.len() as u64;
        let is_full = leaves > 0 && leaves == footer.tile_hashes.len() as u64 * TILE_LEAVES;
        let content_digest = footer.content_digest;
        let tile_hashes = footer.tile_hashes.clone();
        let is_full = is_full && body_hashes.len() == tile_hashes.len();
        is_full.then_some(Self { meta, content_digest, tile_hashes, body_hashes, warm: None })
    }

    /// Index after the segment's last leaf.
    pub fn next_index(&self) -> u64 {
        self.meta.first_index.saturating_add(self.tile_hashes.len() as u64 * TILE_LEAVES)
    }

    /// Encodes the seal for the manifest, followed by the record of its move.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        put!(&mut out, (self.tile_hashes.len() as u64 * TILE_LEAVES) as u32, self.meta.encode(), self.content_digest);
        self.tile_hashes.iter().chain(&self.body_hashes).for_each(|hash| out.extend_from_slice(hash));
        put!(&mut out, crc32c::crc32c(&out));
        out.extend(self.warm.iter().flat_map(|warm| warm.encode(self.meta.first_index)));
        out
    }

    /// Decodes all valid seals of a manifest, each with the last record of its move. Skips invalid
    /// seals and a torn end: the files' own footers contain the same hashes.
    pub fn decode_all(mut bytes: &[u8]) -> Vec<Self> {
        let mut found: Vec<Self> = Vec::new();
        while let Some(length) = length_of(bytes).filter(|length| *length <= bytes.len()) {
            let (seal, rest) = bytes.split_at(length);
            found.extend(Self::decode(seal));
            if let Some((first_index, warm)) = WarmSeal::decode(seal).filter(|_| seal.starts_with(&WARM_MAGIC))
                && let Some(seal) = found.iter_mut().rev().find(|seal| seal.meta.first_index == first_index)
            {
                seal.warm = Some(warm);
            }
            bytes = rest;
        }
        found
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(checked(bytes).filter(|_| bytes.starts_with(&MAGIC))?.get(8..)?);
        let meta = SegmentMeta::decode(reader.take(HEADER_BYTES)?).ok()?;
        let content_digest = reader.array()?;
        let tiles = (bytes.len() - FIXED_BYTES) / TILE_BYTES;
        let tile_hashes = reader.list(tiles)?;
        let body_hashes = reader.list(tiles)?;
        Some(Self { meta, content_digest, tile_hashes, body_hashes, warm: None })
    }
}

/// Returns the bytes before the checksum at the end, if the checksum matches.
pub(super) fn checked(bytes: &[u8]) -> Option<&[u8]> {
    let (covered, checksum) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    (crc32c::crc32c(covered).to_le_bytes() == checksum).then_some(covered)
}

/// Returns the length of the record that starts here. `None` if it is not a valid record.
fn length_of(bytes: &[u8]) -> Option<usize> {
    let mut reader = Reader::new(bytes);
    let magic: [u8; 4] = reader.array()?;
    if magic == WARM_MAGIC {
        return Some(WARM_BYTES);
    }
    let leaves = u64::from(reader.u32()?);
    let fits = leaves > 0 && leaves <= SEGMENT_LEAVES_MAX && leaves.is_multiple_of(TILE_LEAVES);
    (magic == MAGIC && fits).then_some(FIXED_BYTES + (leaves / TILE_LEAVES) as usize * TILE_BYTES)
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::{GroupId, LogId};

    use super::*;

    fn seal(first_index: u64, tiles: u8) -> SegmentSeal {
        let meta = SegmentMeta::new("test", LogId { group: GroupId(3), era: 1 }, first_index);
        let hashes = |more: u8| (0..tiles).map(|tile| [tile + more; 32]).collect();
        SegmentSeal {
            meta,
            content_digest: [9; 32],
            tile_hashes: hashes(0),
            body_hashes: hashes(100),
            warm: (first_index == 512).then_some(WarmSeal { digest: [4; 32], erased: 3, expired: 1 }),
        }
    }

    #[test]
    fn a_changed_seal_is_left_out_and_the_others_are_read() {
        let seals = [seal(0, 2), seal(512, 1), seal(768, 3)];
        let whole: Vec<u8> = seals.iter().flat_map(SegmentSeal::encode).collect();
        assert_eq!(SegmentSeal::decode_all(&whole), seals);
        assert_eq!(seals[2].next_index(), 1_536);
        let ends: Vec<usize> = seals.iter().map(|seal| seal.encode().len()).collect();
        for at in 0..whole.len() {
            let mut bad = whole.clone();
            bad[at] ^= 0x10;
            let read = SegmentSeal::decode_all(&bad);
            let is_word = (ends[0] + ends[1] - WARM_BYTES..ends[0] + ends[1]).contains(&at);
            if is_word {
                let unmoved = |seal: &SegmentSeal| SegmentSeal { warm: None, ..seal.clone() };
                assert!(read.get(1).is_none_or(|seal| *seal == unmoved(&seals[1])), "byte {at}");
                continue;
            }
            assert!(read.len() < 3 && read.iter().all(|seal| seals.contains(seal)), "byte {at}");
            let is_behind_count = |start: usize| at >= start + 8;
            if is_behind_count(ends[0]) && at < ends[0] + ends[1] {
                assert_eq!(read, [seals[0].clone(), seals[2].clone()], "byte {at}");
            }
        }
        for cut in 0..whole.len() {
            let read = SegmentSeal::decode_all(&whole[..cut]);
            let is_in_word = (ends[0] + ends[1] - WARM_BYTES..ends[0] + ends[1]).contains(&cut);
            assert!(is_in_word || read == seals[..read.len()], "cut at {cut}");
        }
    }
}
