//! Writes a cold file, one row group at a time.
//!
//! Two files of the same records differ in their bytes: the library draws the file's number and
//! nonces at random. Only the decoded content is equal.

use std::sync::Arc;

use parquet::basic::{Compression, Encoding, ZstdLevel};
use parquet::encryption::encrypt::FileEncryptionProperties;
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterVersion};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::ColumnPath;

use nethical_protocol::limits::LEAF_BYTES_MAX;

use super::column::Chunk;
use super::row::Row;
use super::schema::{COLUMNS, Coding, Kind, schema};
use super::{
    Body, ColdError, FIRST_INDEX_KEY, GROUP_LEAVES, LAYOUT, LAYOUT_KEY, LEAVES_MAX, RAW_BYTES_MAX, RECORD_BYTES_MAX,
    Record, too_large,
};

/// A file is written once and kept for years. In a benchmark, a record takes 302 B and 155 µs at
/// level 12. It takes 309 B and 96 µs at level 9, and 294 B and 700 µs at level 15.
const ZSTD_LEVEL: i32 = 12;
/// Target size of a page before compression. Most columns then have one page per row group.
const PAGE_BYTES: usize = 8 * 1024 * 1024;
/// Maximum bytes of the smallest and largest values in the footer. Longer ones are cut.
const BOUND_BYTES_MAX: usize = 64;

/// Encodes a whole file. The records are consecutive leaves from `first_index` on, at most as many
/// as in a segment.
///
/// Takes about 150 µs per record of 1.5 KB, mostly for zstd. Needs memory for the columns of one
/// row group, in addition to the records and the file. Restores all leaves and bodies exactly.
/// Nonces are random, so two calls with the same records give different bytes.
pub fn encode(first_index: u64, records: &[Record], key: &[u8; 32]) -> Result<Vec<u8>, ColdError> {
    check_bounds(first_index, records)?;
    let mut file = SerializedFileWriter::new(Vec::new(), schema(), Arc::new(properties(key)?)).map_err(unwritten)?;
    let mut leaf_index = first_index;
    for group in records.chunks(GROUP_LEAVES) {
        let mut chunks = COLUMNS.map(Chunk::new);
        for record in group {
            let row = Row::of(leaf_index, record)?;
            chunks.iter_mut().zip(row.into_cells()).try_for_each(|(chunk, cell)| chunk.push(cell))?;
            leaf_index += 1;
        }
        write_group(&mut file, &chunks).map_err(unwritten)?;
    }
    file.append_key_value_metadata(KeyValue::new(LAYOUT_KEY.to_owned(), LAYOUT.to_owned()));
    file.append_key_value_metadata(KeyValue::new(FIRST_INDEX_KEY.to_owned(), first_index.to_string()));
    file.into_inner().map_err(unwritten)
}

fn write_group(file: &mut SerializedFileWriter<Vec<u8>>, chunks: &[Chunk]) -> parquet::errors::Result<()> {
    let mut group = file.next_row_group()?;
    for chunk in chunks {
        let mut writer = group.next_column()?.ok_or(ParquetError::General("the schema ended".to_owned()))?;
        chunk.write(&mut writer)?;
        writer.close()?;
    }
    group.close().map(|_| ())
}

fn unwritten(error: ParquetError) -> ColdError {
    ColdError::Unwritten(error.to_string())
}

/// Refuses records that no segment can hold or that need too much memory.
fn check_bounds(first_index: u64, records: &[Record]) -> Result<(), ColdError> {
    let leaves = records.len() as u64;
    too_large("leaves", leaves, LEAVES_MAX)?;
    if first_index.checked_add(leaves).is_none() {
        return Err(ColdError::TooLarge { what: "leaf index", found: first_index, most: u64::MAX - leaves });
    }
    let mut raw = 0;
    for Record { leaf, body } in records {
        let body_bytes = match body {
            Body::Stored(stored) => stored.len(),
            Body::Clear { head, plaintext } => head.len() + plaintext.len(),
        };
        too_large("bytes of a leaf", leaf.len() as u64, LEAF_BYTES_MAX as u64)?;
        too_large("bytes of a body", body_bytes as u64, RECORD_BYTES_MAX)?;
        raw += (leaf.len() + body_bytes) as u64;
    }
    too_large("bytes of leaves and bodies", raw, RAW_BYTES_MAX)
}

fn properties(key: &[u8; 32]) -> Result<WriterProperties, ColdError> {
    let encryption = FileEncryptionProperties::builder(key.to_vec()).build().map_err(unwritten)?;
    let zstd = Compression::ZSTD(ZstdLevel::try_new(ZSTD_LEVEL).map_err(unwritten)?);
    let mut builder = WriterProperties::builder()
        .set_writer_version(WriterVersion::PARQUET_1_0)
        .set_compression(zstd)
        .set_data_page_size_limit(PAGE_BYTES)
        .set_data_page_row_count_limit(GROUP_LEAVES)
        .set_statistics_truncate_length(Some(BOUND_BYTES_MAX))
        .set_statistics_enabled(EnabledStatistics::None)
        .set_offset_index_disabled(true)
        .with_file_encryption_properties(encryption);
    for column in COLUMNS {
        let path = ColumnPath::from(column.spec().name);
        builder = builder.set_column_dictionary_enabled(path.clone(), column.spec().coding == Coding::Dictionary);
        if column.spec().coding == Coding::Delta {
            let encoding = match column.spec().kind {
                Kind::U8 | Kind::U16 | Kind::U32 | Kind::U64 | Kind::Nanos | Kind::Millis => {
                    Encoding::DELTA_BINARY_PACKED
                }
                _ => Encoding::DELTA_LENGTH_BYTE_ARRAY,
            };
            builder = builder.set_column_encoding(path.clone(), encoding);
        }
        if column.spec().is_bounded {
            builder = builder.set_column_statistics_enabled(path, EnabledStatistics::Chunk);
        }
    }
    Ok(builder.build())
}
