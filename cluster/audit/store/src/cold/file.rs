//! File format of the cold tier: the leaves and decrypted bodies of one closed segment in an
//! encrypted Parquet file.
//!
//! Works on bytes only, without disk or clock, and never panics on untrusted bytes. Leaves and
//! bodies are restored exactly. Analysts can read the same file with SQL if they have its key
//! (FORMATS.md section 4b). Everything is encrypted under the file's own key; access to that key is
//! decided elsewhere.
//!
//! Uses uniform Parquet Modular Encryption with an encrypted footer and AES-256-GCM, so nobody can
//! forge data without the key. All data is decrypted before use, and every size is checked against
//! a bound before allocation. Panics of the Parquet library on malformed data are therefore not
//! caught: only data encrypted by this code reaches the library.

use thiserror::Error;

mod body;
mod column;
mod footer;
mod head;
mod leaf;
mod modules;
mod read;
mod record;
mod row;
mod schema;
mod write;

pub use footer::{Footer, Tail, footer, footer_bytes};
pub use read::decode;
pub use write::encode;

/// Rows per row group. The last group of a file may have fewer.
pub const GROUP_LEAVES: usize = 8_192;
/// Bytes from the end of a file that nearly always include the footer.
pub const TAIL_BYTES: u64 = 64 * 1024;
/// Maximum leaves per file, as in a segment.
pub const LEAVES_MAX: u64 = nethical_protocol::limits::SEGMENT_LEAVES_MAX;
/// Maximum bytes of all leaves and decrypted bodies in a file. A segment with highly compressible
/// bodies can exceed it; the writer then leaves the remaining bodies sealed. Writing or reading
/// needs at most about twice this memory.
pub const RAW_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Maximum bytes of one body with its head, decrypted or as stored.
pub const RECORD_BYTES_MAX: u64 = nethical_audit::body::pack::UNPACKED_BYTES_MAX as u64 + 1024;
/// Maximum bytes of a decompressed page: the target size plus one batch of the longest values.
const PAGE_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Maximum bytes of a footer. A file with eight row groups has about 50 KB.
const FOOTER_BYTES_MAX: u64 = 1024 * 1024;
/// Layout version of this release, and its key in the file's metadata.
const LAYOUT: &str = "1";
const LAYOUT_KEY: &str = "nethical.cold";
/// Metadata key for the index of the first leaf.
const FIRST_INDEX_KEY: &str = "nethical.first_index";

/// One record in a cold file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Bytes of the leaf.
    pub leaf: Vec<u8>,
    /// Body of the record.
    pub body: Body,
}

/// A record's body in a cold file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// Bytes stored in the segment: absent (empty), plain, the remainder of a dropped body, or
    /// still sealed.
    Stored(Vec<u8>),
    /// Decrypted.
    Clear {
        /// Head of the encrypted body: form, generation, command id and person; 29 or 49 bytes.
        head: Vec<u8>,
        /// The decrypted body.
        plaintext: Vec<u8>,
    },
}

/// Reasons why a file cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ColdError {
    /// The key is wrong, or the footer was changed.
    #[error("the cold file's footer does not open under this key")]
    Key,
    /// Another release wrote the file.
    #[error("the cold file's layout {0:?} is not known here")]
    Layout(String),
    /// The data is damaged.
    #[error("the cold file is damaged: {0}")]
    Damaged(String),
    /// A bound is exceeded.
    #[error("the cold file has too much: {found} {what}, at most {most} may be")]
    TooLarge {
        /// Name of the measured quantity.
        what: &'static str,
        /// Actual value.
        found: u64,
        /// Maximum value.
        most: u64,
    },
    /// A decrypted body has an invalid head.
    #[error("what should stand in front of an encrypted body does not")]
    Head,
    /// The Parquet library failed to write the file.
    #[error("the cold file cannot be written: {0}")]
    Unwritten(String),
}

fn damaged(why: impl ToString) -> ColdError {
    ColdError::Damaged(why.to_string())
}

fn too_large(what: &'static str, found: u64, most: u64) -> Result<(), ColdError> {
    if found > most { Err(ColdError::TooLarge { what, found, most }) } else { Ok(()) }
}
