//! Stubs: what a replica keeps of an offloaded segment, whose file only the backup has (FORMATS.md,
//! section 4). A stub is enough to rebuild the log's tree, to check the file when it is fetched,
//! and to tell when it need not be fetched.

use nethical_protocol::ids::KeyedId;
use nethical_protocol::settings::retention::RetentionClass;

use super::SegmentSeal;
use crate::field::{Field, put};
use crate::reader::Reader;

/// Ending of a stub's file name, after the index of its first leaf.
pub const STUB_ENDING: &str = ".stub";
/// First bytes of a stub.
const MAGIC: [u8; 4] = *b"STB1";

/// The stub of an offloaded segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentStub {
    /// Hashes of the segment.
    pub seal: SegmentSeal,
    /// Head of its search index.
    pub search_head: Vec<u8>,
    /// The oldest record of each kind.
    pub oldest: Vec<OldestRecord>,
}

/// The oldest record of one tenant and retention class in a segment, with a body or without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OldestRecord {
    /// The tenant.
    pub tenant: KeyedId,
    /// The class.
    pub class: RetentionClass,
    /// True if the segment's file has the body.
    pub has_body: bool,
    /// Log time of the record, in nanoseconds since 1970.
    pub at_ns: u64,
}

impl Field for OldestRecord {
    fn write_to(&self, out: &mut Vec<u8>) {
        put!(out, self.tenant, self.class as u8, u8::from(self.has_body), self.at_ns);
    }

    fn read_from(reader: &mut Reader<'_>) -> Option<Self> {
        let tenant = reader.field()?;
        let class = *RetentionClass::ALL.get(usize::from(reader.u8()?))?;
        Some(Self { tenant, class, has_body: reader.u8()? != 0, at_ns: reader.u64()? })
    }
}

impl SegmentStub {
    /// File name of the stub of the segment that begins with a leaf.
    pub fn file_name(first_index: u64) -> String {
        format!("{first_index:020}{STUB_ENDING}")
    }

    /// Encodes the stub.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        let seal = self.seal.encode();
        put!(&mut out, seal.len() as u32, self.search_head.len() as u32, self.oldest.len() as u32);
        out.extend(seal.iter().chain(&self.search_head));
        self.oldest.iter().for_each(|oldest| oldest.write_to(&mut out));
        put!(&mut out, crc32c::crc32c(&out));
        out
    }

    /// Decodes a stub. `None` if it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(super::seal::checked(bytes)?.strip_prefix(&MAGIC)?);
        let seal_bytes = reader.u32()?;
        let head_bytes = reader.u32()?;
        let count = reader.u32()?;
        let seal = SegmentSeal::decode_all(reader.take(seal_bytes as usize)?).pop()?;
        let search_head = reader.take(head_bytes as usize)?.to_vec();
        let oldest = reader.list(count as usize)?;
        (reader.is_empty() && seal.warm.is_some()).then_some(Self { seal, search_head, oldest })
    }
}
