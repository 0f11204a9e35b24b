//! Search index of a closed segment. It finds candidates for a filter without reading the leaves.
//!
//! The segment's leaves determine the index, so the files of all replicas stay equal. Head, zone
//! maps and each dimension have separate checksums. Each part can be read alone, and a damaged
//! index does not count as a damaged segment. [`Filter::matches`] makes the final decision on the
//! leaf. FORMATS.md has the byte tables.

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
use row::{bucket_of, rule_key};

const MAGIC: [u8; 4] = *b"SIDX";
/// Magic, leaves, frames, zone of all leaves, size of the presence filter, length and checksum of
/// nine parts.
const FIXED_BYTES: usize = 16 + ranges::ZONE_BYTES + PARTS * 8;
const PARTS: usize = 1 + Dimension::ALL.len();
/// Largest head of an index.
pub const HEAD_BYTES_MAX: usize = FIXED_BYTES + bloom::BYTES_MAX + 4;

/// One part of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IndexSection {
    /// Zone maps of the frames.
    Zones,
    /// Postings of a dimension.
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

/// Position of a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartSpan {
    /// Offset from the start of the index.
    pub offset: u64,
    /// Length in bytes.
    pub length: u32,
    checksum: u32,
}

/// Head of an index. Nodes keep it in memory for each segment: about 0.3 to 2.3 KiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchHead {
    /// Number of leaves in the segment.
    pub leaves: u32,
    /// Number of frames.
    pub frames: u32,
    /// Zone of all leaves.
    pub zone: ZoneMap,
    presence: SegmentBloomFilter,
    parts: [PartSpan; PARTS],
}

/// The index is damaged. Build it again from the leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the segment's search index is damaged")]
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
    /// Decodes the head at the start of `bytes`: a whole index or its first [`HEAD_BYTES_MAX`].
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

    /// Position of a part.
    pub fn span(&self, part: IndexSection) -> PartSpan {
        self.parts[part.number()]
    }

    /// Length of the whole index in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.parts.last().map_or(0, |part| part.offset + u64::from(part.length))
    }

    /// False if no leaf of the segment can match.
    pub fn admits(&self, filter: &Filter) -> bool {
        let held =
            |(dimension, keys): &(Dimension, Vec<u64>)| keys.iter().any(|key| self.presence.may_hold(*dimension, *key));
        self.zone.admits(filter) && wanted(filter).iter().all(held)
    }
}

impl PartSpan {
    /// Decodes the zone maps.
    pub fn zones(&self, bytes: &[u8]) -> Result<Vec<ZoneMap>, DamagedIndex> {
        self.check(bytes)?;
        let mut reader = Reader::new(bytes);
        reader.list(bytes.len() / ranges::ZONE_BYTES).filter(|_| reader.is_empty()).ok_or(DamagedIndex)
    }

    /// Decodes the postings.
    pub fn postings(&self, bytes: Vec<u8>) -> Result<Postings, DamagedIndex> {
        self.check(&bytes)?;
        Postings::decode(bytes).ok_or(DamagedIndex)
    }

    fn check(&self, bytes: &[u8]) -> Result<(), DamagedIndex> {
        let fits = bytes.len() as u64 == u64::from(self.length) && crc32c::crc32c(bytes) == self.checksum;
        fits.then_some(()).ok_or(DamagedIndex)
    }
}

/// Returns the keys that a filter requires, by dimension. A leaf must have one key of each. The
/// most selective dimensions come first.
pub fn wanted(filter: &Filter) -> Vec<(Dimension, Vec<u64>)> {
    let mut all = Vec::new();
    let id = |dimension, id: Option<_>| id.map(|id| (dimension, vec![key_of(id)]));
    all.extend(id(Dimension::Session, filter.session));
    all.extend(id(Dimension::Agent, filter.agent));
    all.extend(filter.rule.map(|rule| (Dimension::Rule, vec![rule_key(rule)])));
    all.extend(id(Dimension::Tool, filter.tool));
    all.extend(filter.verdict.map(|verdict| (Dimension::Verdict, vec![u64::from(verdict)])));
    if filter.filters_risk() {
        let (least, most) = filter.risks();
        all.push((Dimension::Risk, (bucket_of(least)..=bucket_of(most)).map(u64::from).collect()));
    }
    // An agent's key already implies its tenant.
    all.extend(id(Dimension::Tenant, filter.tenant.filter(|_| filter.agent.is_none())));
    all.extend(filter.kind.map(|kind| (Dimension::Kind, vec![u64::from(kind)])));
    all
}

/// Keys of the tenants with leaves in a segment, ascending, from the postings by tenant. `None` if
/// the postings do not list them.
pub fn tenants(postings: &Postings) -> Option<Vec<u64>> {
    Some(postings.keys()?.into_iter().filter(|key| *key != key_of(KeyedId::NONE)).collect())
}

/// Positions of the leaves that may have one of these keys.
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
