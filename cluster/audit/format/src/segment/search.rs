//! The search index of a closed audit segment. It finds the audit leaves that may match a filter,
//! without reading the leaves.
//!
//! A *dimension* is a searchable property of leaves, such as the agent or the verdict. Its
//! *postings* map each value to the leaves that have that value. A *zone map* stores the range of
//! log times and risk scores in one frame (a batch of consecutive records).
//!
//! The index is determined by the segment's leaves, so segment files remain identical on all
//! replicas. The index header, the zone maps and the postings of each dimension have separate
//! checksums, so each part can be read on its own. A corrupt index can be rebuilt from the leaves,
//! and is not treated as a corrupt segment.
//!
//! The index only yields candidates, which the caller must check with [`Filter::matches`].
//! FORMATS.md specifies the byte layout.

use roaring::RoaringBitmap;

use nethical_protocol::ids::KeyedId;

use super::footer::FrameStart;
use crate::field::{Field, put};
use crate::filter::Filter;
use crate::reader::Reader;

mod bloom;
pub mod posting;
pub mod ranges;
pub mod row;

use bloom::SegmentBloomFilter;
pub use posting::{Dimension, Postings};
pub use ranges::ZoneMap;
pub use row::{Rows, key_of};
use row::{TAG_ESTIMATED, bucket_of, wanted_rule};

const MAGIC: [u8; 4] = *b"SIDX";
/// Length in bytes of the fixed-size fields in the index header: magic bytes, leaf count, frame
/// count, Bloom filter size, the zone map of the whole segment, and the length and checksum of each
/// of the eleven parts.
const FIXED_BYTES: usize = 16 + ranges::ZONE_BYTES + PARTS * 8;
const PARTS: usize = 1 + Dimension::ALL.len();
/// Maximum length of the index header in bytes.
pub const HEAD_BYTES_MAX: usize = FIXED_BYTES + bloom::BYTES_MAX + 4;

/// Identifies a part of the search index that can be read on its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IndexSection {
    /// The zone maps, one for each frame.
    Zones,
    /// The posting lists of one dimension.
    Postings(Dimension),
}

impl IndexSection {
    fn number(self) -> usize {
        match self {
            Self::Zones => 0,
            Self::Postings(dimension) => 1 + dimension as usize,
        }
    }
}

/// The location and checksum of one part of the search index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartSpan {
    /// Byte offset of the part from the start of the index.
    pub offset: u64,
    /// Length of the part in bytes.
    pub length: u32,
    checksum: u32,
}

/// The header of a search index. Nodes keep the header of each segment in memory, where it takes
/// about 0.3 to 2.3 KiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchHead {
    /// Number of leaves in the segment.
    pub leaves: u32,
    /// Number of frames in the segment.
    pub frames: u32,
    /// The range of log times and risk scores across the whole segment.
    pub zone: ZoneMap,
    presence: SegmentBloomFilter,
    parts: [PartSpan; PARTS],
}

/// The error for a corrupt search index. The index can be rebuilt from the segment's leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the audit segment's search index is corrupt")]
pub struct DamagedIndex;

/// Encodes the index of a segment's leaves. `frames` are the positions of the segment's frames.
pub fn encode(rows: &Rows, first_index: u64, frames: &[FrameStart]) -> Vec<u8> {
    let mut bodies = vec![encode_zones(rows, first_index, frames)];
    let mut keys = Vec::new();
    for dimension in Dimension::ALL {
        let pairs = rows.pairs(dimension);
        keys.extend(pairs.chunk_by(|left, right| left.0 == right.0).map(|of_key| (dimension, of_key[0].0)));
        bodies.push(posting::encode(&pairs));
    }
    let presence = SegmentBloomFilter::of(&keys);
    let mut out = Vec::with_capacity(HEAD_BYTES_MAX + bodies.iter().map(Vec::len).sum::<usize>());
    put!(&mut out, MAGIC, rows.len() as u32, frames.len() as u32, presence.bytes().len() as u32);
    rows.zone(0..rows.len()).write_to(&mut out);
    for body in &bodies {
        put!(&mut out, body.len() as u32, crc32c::crc32c(body));
    }
    out.extend_from_slice(presence.bytes());
    put!(&mut out, crc32c::crc32c(&out));
    bodies.iter().for_each(|body| out.extend_from_slice(body));
    out
}

fn encode_zones(rows: &Rows, first_index: u64, frames: &[FrameStart]) -> Vec<u8> {
    let starts: Vec<usize> =
        frames.iter().map(|frame| frame.first_index.saturating_sub(first_index) as usize).collect();
    let mut out = Vec::with_capacity(frames.len() * ranges::ZONE_BYTES);
    for (number, start) in starts.iter().enumerate() {
        let end = starts.get(number + 1).copied().unwrap_or(rows.len());
        rows.zone(*start..end).write_to(&mut out);
    }
    out
}

impl SearchHead {
    /// Decodes the header at the start of `bytes`, which may be the whole index or only its first
    /// [`HEAD_BYTES_MAX`] bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, DamagedIndex> {
        Self::read(bytes).ok_or(DamagedIndex)
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes.strip_prefix(&MAGIC)?);
        let leaves = reader.u32()?;
        let frames = reader.u32()?;
        let presence_bytes = reader.u32()? as usize;
        if presence_bytes > bloom::BYTES_MAX {
            return None;
        }
        let covered = FIXED_BYTES + presence_bytes;
        if crc32c::crc32c(bytes.get(..covered)?).to_le_bytes() != *bytes.get(covered..covered + 4)? {
            return None;
        }
        let zone = reader.field()?;
        let mut offset = covered as u64 + 4;
        let mut parts = [PartSpan { offset, length: 0, checksum: 0 }; PARTS];
        for part in &mut parts {
            *part = PartSpan { offset, length: reader.u32()?, checksum: reader.u32()? };
            offset += u64::from(part.length);
        }
        let presence = SegmentBloomFilter::read(reader.take(presence_bytes)?)?;
        Some(Self { leaves, frames, zone, presence, parts })
    }

    /// Returns the location of a part within the index.
    pub fn span(&self, part: IndexSection) -> PartSpan {
        self.parts[part.number()]
    }

    /// Returns the length of the whole index in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.parts.last().map_or(0, |part| part.offset + u64::from(part.length))
    }

    /// Returns `false` if no leaf in the segment can match the filter. A result of `true` may be a
    /// false positive.
    pub fn admits(&self, filter: &Filter) -> bool {
        let held =
            |(dimension, keys): &(Dimension, Vec<u64>)| keys.iter().any(|key| self.presence.may_hold(*dimension, *key));
        self.zone.admits(filter) && wanted(filter).iter().all(held)
    }
}

impl PartSpan {
    /// Verifies this part's length and checksum, and decodes it as zone maps.
    pub fn zones(&self, bytes: &[u8]) -> Result<Vec<ZoneMap>, DamagedIndex> {
        self.check(bytes)?;
        let mut reader = Reader::new(bytes);
        reader.list(bytes.len() / ranges::ZONE_BYTES).filter(|_| reader.is_empty()).ok_or(DamagedIndex)
    }

    /// Verifies this part's length and checksum, and decodes it as posting lists.
    pub fn postings(&self, bytes: Vec<u8>) -> Result<Postings, DamagedIndex> {
        self.check(&bytes)?;
        Postings::decode(bytes).ok_or(DamagedIndex)
    }

    fn check(&self, bytes: &[u8]) -> Result<(), DamagedIndex> {
        let fits = bytes.len() as u64 == u64::from(self.length) && crc32c::crc32c(bytes) == self.checksum;
        fits.then_some(()).ok_or(DamagedIndex)
    }
}

/// Returns the index keys to look up for a filter, grouped by dimension. A matching leaf must have
/// at least one of the listed keys in every returned dimension. The most selective dimensions come
/// first.
pub fn wanted(filter: &Filter) -> Vec<(Dimension, Vec<u64>)> {
    let mut all = Vec::new();
    let id = |dimension, id: Option<_>| id.map(|id| (dimension, vec![key_of(id)]));
    all.extend(id(Dimension::Session, filter.session));
    all.extend(id(Dimension::User, filter.user));
    all.extend(id(Dimension::Agent, filter.agent));
    all.extend(wanted_rule(filter).map(|rule| (Dimension::Rule, vec![rule])));
    all.extend(id(Dimension::Tool, filter.tool));
    if filter.observed {
        let verdicts = (0..TAG_ESTIMATED).filter(|verdict| filter.verdict.is_none_or(|wanted| wanted == *verdict));
        all.push((Dimension::Tag, verdicts.map(u64::from).collect()));
    } else {
        all.extend(filter.verdict.map(|verdict| (Dimension::Verdict, vec![u64::from(verdict)])));
    }
    if filter.estimated {
        all.push((Dimension::Tag, vec![u64::from(TAG_ESTIMATED)]));
    }
    if filter.filters_risk() {
        let (least, most) = filter.risks();
        all.push((Dimension::Risk, (bucket_of(least)..=bucket_of(most)).map(u64::from).collect()));
    }
    // An agent's index key already implies its tenant, so the tenant is looked up only if the
    // filter does not specify an agent.
    all.extend(id(Dimension::Tenant, filter.tenant.filter(|_| filter.agent.is_none())));
    all.extend(filter.kind.map(|kind| (Dimension::Kind, vec![u64::from(kind)])));
    all
}

/// Returns the index keys of all tenants that have leaves in a segment, in ascending order.
/// `postings` must be the posting lists of [`Dimension::Tenant`]. Returns `None` if the postings
/// use the hashed encoding, which does not store full keys.
pub fn tenants(postings: &Postings) -> Option<Vec<u64>> {
    Some(postings.keys()?.into_iter().filter(|key| *key != key_of(KeyedId::NONE)).collect())
}

/// Returns the positions within the segment of the leaves that may have any of `keys`.
pub fn positions_of(postings: &Postings, keys: &[u64]) -> Result<RoaringBitmap, DamagedIndex> {
    let mut positions = RoaringBitmap::new();
    for key in keys {
        positions |= postings.find(*key).ok_or(DamagedIndex)?;
    }
    Ok(positions)
}

#[cfg(test)]
#[path = "search/search_tests.rs"]
mod tests;
