//! Decrypts Parquet Modular Encryption with AES-256-GCM under the footer's key.
//!
//! The Parquet library can encrypt, but decrypts only together with a second library. It also
//! trusts the unauthenticated lengths in front of modules. Modules are therefore decrypted here,
//! and only data encrypted under our key reaches the library.

use std::sync::Arc;

use bytes::{Bytes, buf};
use parquet::errors::Result as ParquetResult;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::reader::{ChunkReader, Length};
use parquet::file::serialized_reader::SerializedPageReader;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::{ColdError, GROUP_LEAVES, PAGE_BYTES_MAX, damaged, too_large};

const LENGTH_BYTES: usize = 4;
const TAG_BYTES: usize = 16;
/// Bytes that encryption adds to a module.
const OVERHEAD_BYTES: usize = LENGTH_BYTES + NONCE_LEN + TAG_BYTES;
/// Length of the file's own number. Every module's associated data begins with it.
const FILE_NUMBER_BYTES: usize = 8;
/// Bytes before the footer in one of our files: algorithm AES-GCM, no prefix, and the file's own
/// number, in Thrift's compact protocol.
const ALGORITHM: [u8; 4] = [0x1c, 0x1c, 0x28, FILE_NUMBER_BYTES as u8];
const ALGORITHM_END: [u8; 3] = [0; 3];

/// Type numbers of modules.
const FOOTER: u8 = 0;
const DATA_PAGE: u8 = 2;
const DICTIONARY_PAGE: u8 = 3;
const DATA_PAGE_HEADER: u8 = 4;
const DICTIONARY_PAGE_HEADER: u8 = 5;

/// Key and number of one file.
#[derive(Debug, Clone)]
pub(super) struct ModuleDecryptor {
    key: LessSafeKey,
    file_number: [u8; FILE_NUMBER_BYTES],
}

impl ModuleDecryptor {
    /// Decrypts the footer. Returns the opener for the rest of the file, and the file's metadata.
    pub fn footer(key: &[u8; 32], sealed: &[u8]) -> Result<(Self, Vec<u8>), ColdError> {
        let unreadable = || damaged("its encryption is not as this release writes it");
        let sealed = sealed.strip_prefix(&ALGORITHM).ok_or_else(unreadable)?;
        let (file_number, sealed) = sealed.split_first_chunk().ok_or_else(unreadable)?;
        let sealed = sealed.strip_prefix(&ALGORITHM_END).ok_or_else(unreadable)?;
        let key = UnboundKey::new(&AES_256_GCM, key).expect("32 bytes are a key of AES-256");
        let opener = Self { key: LessSafeKey::new(key), file_number: *file_number };
        let (module, rest) = cut(sealed)?;
        if !rest.is_empty() {
            return Err(damaged("bytes follow the footer"));
        }
        let metadata = opener.open(module, &[FOOTER]).ok_or(ColdError::Key)?;
        Ok((opener, metadata))
    }

    /// Decrypts the pages of one column in a row group.
    pub fn pages(&self, sealed: &[u8], group: usize, column: usize, has_dictionary: bool) -> Result<Pages, ColdError> {
        let mut plain = Vec::with_capacity(sealed.len());
        let (mut rest, mut page, mut is_dictionary) = (sealed, 0i16, has_dictionary);
        while !rest.is_empty() {
            let kinds =
                if is_dictionary { (DICTIONARY_PAGE_HEADER, DICTIONARY_PAGE) } else { (DATA_PAGE_HEADER, DATA_PAGE) };
            let aad_suffix = |kind: u8| module_aad(kind, group as i16, column as i16, (!is_dictionary).then_some(page));
            let (header, after) = cut(rest)?;
            let header =
                self.open(header, &aad_suffix(kinds.0)).ok_or_else(|| damaged("a page's header does not open"))?;
            let (sealed_page, after) = cut(after)?;
            check_header(&header, sealed_page.len() + LENGTH_BYTES)?;
            let opened = self.open(sealed_page, &aad_suffix(kinds.1)).ok_or_else(|| damaged("a page does not open"))?;
            plain.extend_from_slice(&header);
            plain.extend_from_slice(&opened);
            // The header's size includes these bytes. `Pages` removes them again.
            plain.extend_from_slice(&[0; OVERHEAD_BYTES]);
            page = if is_dictionary { page } else { page.checked_add(1).ok_or_else(|| damaged("too many pages"))? };
            (rest, is_dictionary) = (after, false);
        }
        Ok(Pages(plain.into()))
    }

    /// Decrypts a module without its length. `None` if authentication fails.
    fn open(&self, module: &[u8], aad_suffix: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = module.split_first_chunk::<NONCE_LEN>()?;
        let associated = [&self.file_number, aad_suffix].concat();
        let mut bytes = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = self.key.open_in_place(nonce, Aad::from(associated), &mut bytes).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }
}

/// Returns a module's associated data after the file's number: its type and position. A dictionary
/// has no page number.
fn module_aad(kind: u8, group: i16, column: i16, page: Option<i16>) -> Vec<u8> {
    let mut aad_suffix = vec![kind];
    aad_suffix.extend_from_slice(&group.to_le_bytes());
    aad_suffix.extend_from_slice(&column.to_le_bytes());
    if let Some(page) = page {
        aad_suffix.extend_from_slice(&page.to_le_bytes());
    }
    aad_suffix
}

/// Splits off the next module. Returns it without its length, and the remaining bytes.
fn cut(bytes: &[u8]) -> Result<(&[u8], &[u8]), ColdError> {
    let cut_short = || damaged("a module is cut short");
    let (length, rest) = bytes.split_first_chunk().ok_or_else(cut_short)?;
    let length = u32::from_le_bytes(*length) as usize;
    rest.split_at_checked(length).filter(|_| length >= NONCE_LEN + TAG_BYTES).ok_or_else(cut_short)
}

/// Checks the numbers in a page's header against their bounds before anything is allocated.
fn check_header(header: &[u8], page_bytes: usize) -> Result<(), ColdError> {
    let (plain, sealed, values) =
        page_sizes(header).ok_or_else(|| damaged("a page's header is not as this release writes it"))?;
    if sealed as usize != page_bytes {
        return Err(damaged("a page has another size than its header says"));
    }
    too_large("bytes of a page", plain.into(), PAGE_BYTES_MAX)?;
    too_large("values of a page", values.into(), GROUP_LEAVES as u64)
}

/// Reads a page's plain bytes, encrypted bytes and values from its header in Thrift's compact
/// protocol: three numbers, and the first number of the next structure.
fn page_sizes(header: &[u8]) -> Option<(u32, u32, u32)> {
    const NUMBER: u8 = 0x15;
    let (_kind, rest) = number(header.strip_prefix(&[NUMBER])?)?;
    let (plain, rest) = number(rest.strip_prefix(&[NUMBER])?)?;
    let (sealed, rest) = number(rest.strip_prefix(&[NUMBER])?)?;
    // Field of a version 1 data page, a dictionary page or a version 2 data page.
    let rest = rest.split_first().and_then(|(field, rest)| [0x2c, 0x4c, 0x5c].contains(field).then_some(rest))?;
    let (values, _) = number(rest.strip_prefix(&[NUMBER])?)?;
    Some((plain, sealed, values))
}

/// Reads a non-negative number. Also returns the remaining bytes.
fn number(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let length = bytes.iter().take(5).position(|byte| byte & 0x80 == 0)? + 1;
    let (number, rest) = bytes.split_at_checked(length)?;
    let zigzag = number.iter().rev().fold(0u64, |sum, byte| sum << 7 | u64::from(byte & 0x7f));
    let value = u32::try_from(zigzag / 2).ok()?;
    (zigzag % 2 == 0 && value <= i32::MAX as u32).then_some((value, rest))
}

/// Decrypted pages of a column, in the form of an unencrypted file.
pub(super) struct Pages(Bytes);

impl Pages {
    /// Reads the pages with the library.
    pub fn reader(self, chunk: &ColumnChunkMetaData, rows: usize) -> ParquetResult<SerializedPageReader<Self>> {
        let builder = chunk.clone().into_builder();
        let starts_with_dictionary = chunk.dictionary_page_offset().map(|_| 0);
        let builder = builder.set_dictionary_page_offset(starts_with_dictionary).set_data_page_offset(0);
        let chunk = builder.set_total_compressed_size(self.0.len() as i64).build()?;
        SerializedPageReader::new(Arc::new(self), &chunk, rows, None)
    }
}

impl Length for Pages {
    fn len(&self) -> u64 {
        self.0.len() as u64
    }
}

impl ChunkReader for Pages {
    type T = buf::Reader<Bytes>;

    fn get_read(&self, start: u64) -> ParquetResult<Self::T> {
        self.0.get_read(start)
    }

    fn get_bytes(&self, start: u64, length: usize) -> ParquetResult<Bytes> {
        self.0.get_bytes(start, length.saturating_sub(OVERHEAD_BYTES))
    }
}
