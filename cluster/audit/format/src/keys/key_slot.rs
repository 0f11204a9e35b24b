//! Encoding of the slots in which key files are stored. A *slot* is one encrypted copy of a key
//! file's contents, with a sequence number and a checksum. A partially written slot is detected as
//! invalid.
//!
//! The caller maintains two slots and writes each change to both, so that a destroyed key does not
//! survive in either slot.

use super::{KEY_BYTES, NonceBytes, open_copy, seal_file};
use crate::field::{Field, put};
use crate::reader::Reader;

const HEAD_BYTES: usize = 34;

/// Identifies the type and version of a key file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    /// Magic bytes at the start of each slot.
    pub magic: [u8; 8],
    /// Version of the encrypted part's layout.
    pub version: u16,
}

/// Encodes a slot, encrypting `contents` with the key `at_rest`.
pub fn seal(kind: Kind, sequence: u64, at_rest: &[u8; KEY_BYTES], nonce: NonceBytes, contents: &[u8]) -> Vec<u8> {
    let mut head = kind.magic.to_vec();
    put!(&mut head, kind.version, sequence);
    seal_file(head, at_rest, nonce, contents)
}

/// Decrypts a slot and returns its contents and sequence number.
///
/// Returns `None` if the slot was only partially written, is of a different type or version than
/// `kind`, or was encrypted with another node's key. Trailing bytes are ignored, because they may
/// be left over from a longer slot that this one overwrote.
pub fn open(kind: Kind, bytes: &[u8], at_rest: &[u8; KEY_BYTES]) -> Option<(Vec<u8>, u64)> {
    let (head, rest) = bytes.split_at_checked(HEAD_BYTES)?;
    let mut reader = Reader::new(head);
    let known = reader.array() == Some(kind.magic) && reader.u16() == Some(kind.version);
    let sequence = reader.u64()?;
    let nonce = reader.array()?;
    let length = reader.u32()? as usize;
    let (sealed, behind) = rest.split_at_checked(length)?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(head), sealed);
    if !known || behind.first_chunk() != Some(&checksum.to_le_bytes()) {
        return None;
    }
    open_copy(at_rest, nonce, head, sealed).map(|contents| (contents, sequence))
}
