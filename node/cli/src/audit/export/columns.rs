//! The Parquet schema of exported entries, and the encoder for it.
//!
//! Other programs depend on this schema. Add new columns at the end, and never rename a column or
//! change its type. The files are not encrypted, so the user who exports them must protect them.

use std::sync::{Arc, LazyLock};

use parquet::basic::{Compression, ZstdLevel};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, ByteArrayType};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::SchemaDescriptor;

use nethical_protocol::api::{BodyState, EntryView};
use nethical_protocol::decision::Decision;

/// The Parquet schema of an exported entry.
pub const SCHEMA: &str = "message nethical_entries {
  required binary decision_id (STRING);
  required int32 log_group (INTEGER(32,false));
  required int32 era (INTEGER(32,false));
  required int64 leaf_index (INTEGER(64,false));
  required binary kind (STRING);
  required int64 log_time (TIMESTAMP(NANOS,true));
  optional binary tenant (STRING);
  optional binary agent (STRING);
  optional binary session (STRING);
  optional binary request_id (STRING);
  optional binary action_kind (STRING);
  optional binary name (STRING);
  optional binary resource_type (STRING);
  optional binary resource_id (STRING);
  optional binary verdict (STRING);
  optional boolean allowed;
  optional int32 risk (INTEGER(16,false));
  optional binary risk_tier (STRING);
  optional binary agent_state (STRING);
  optional int64 policy_revision (INTEGER(64,false));
  optional group reasons (LIST) { repeated group list { required binary element (STRING); } }
  optional binary body_state (STRING);
  required binary leaf_hash (STRING);
  optional binary decision (JSON);
  optional binary body (JSON);
  required binary details (JSON);
}";
/// The zstd compression level. It is above zstd's default, because a file is written once and read
/// often.
const ZSTD_LEVEL: i32 = 5;
/// Maximum length in bytes of the minimum and maximum values in the footer's column statistics.
/// Longer values are truncated.
const STATISTIC_BYTES_MAX: usize = 64;
/// Approximate memory overhead per value in bytes, for the value's length and its Parquet
/// definition and repetition levels.
const CELL_OVERHEAD_BYTES: usize = 8;

static DESCRIPTOR: LazyLock<SchemaDescriptor> = LazyLock::new(|| {
    SchemaDescriptor::new(Arc::new(
        parse_message_type(SCHEMA).expect("a test reads this schema, and it does not change"),
    ))
});

/// One value of a row.
enum Cell {
    None,
    Flag(bool),
    Int(u32),
    Long(i64),
    Text(String),
    Texts(Vec<String>),
}

/// The buffered data of one column: its Parquet definition and repetition levels, and its non-null
/// values. Only the vector that matches the column's type is used.
#[derive(Clone, Default)]
struct Column {
    definition: Vec<i16>,
    repetition: Vec<i16>,
    flags: Vec<bool>,
    ints: Vec<i32>,
    longs: Vec<i64>,
    texts: Vec<ByteArray>,
}

/// A buffer of rows that have not been written yet, stored by column.
pub struct Columns {
    columns: Vec<Column>,
    /// Number of buffered rows.
    pub rows: u64,
    /// Approximate memory used by the buffered values, in bytes.
    pub raw_bytes: usize,
}

impl Default for Columns {
    fn default() -> Self {
        Self { columns: vec![Column::default(); DESCRIPTOR.num_columns()], rows: 0, raw_bytes: 0 }
    }
}

impl Columns {
    /// Adds an entry as a row.
    ///
    /// # Errors
    /// Fails if the entry cannot be serialized as JSON.
    pub fn push(&mut self, entry: &EntryView) -> anyhow::Result<()> {
        for (index, (column, cell)) in self.columns.iter_mut().zip(entry_cells(entry)?).enumerate() {
            self.raw_bytes += CELL_OVERHEAD_BYTES + cell.text_bytes();
            column.push(cell, DESCRIPTOR.column(index).max_def_level());
        }
        self.rows += 1;
        Ok(())
    }

    /// Encodes all rows as a Parquet file with one row group.
    ///
    /// # Errors
    /// Fails if a value does not match its column's type, which would be a bug in this file.
    pub fn encode(&self) -> parquet::errors::Result<Vec<u8>> {
        let schema = DESCRIPTOR.root_schema_ptr();
        let mut file = SerializedFileWriter::new(Vec::new(), schema, Arc::new(writer_properties()?))?;
        let mut group = file.next_row_group()?;
        for column in &self.columns {
            let mut writer = group.next_column()?.ok_or(ParquetError::General("the schema ended".to_owned()))?;
            column.write(&mut writer)?;
            writer.close()?;
        }
        group.close()?;
        file.into_inner()
    }
}

fn writer_properties() -> parquet::errors::Result<WriterProperties> {
    let mut properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(ZSTD_LEVEL)?))
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_statistics_truncate_length(Some(STATISTIC_BYTES_MAX));
    // These columns contain large, mostly unique JSON, for which statistics and dictionaries are
    // useless.
    for column_name in ["decision", "body", "details"] {
        properties = properties
            .set_column_statistics_enabled(column_name.into(), EnabledStatistics::None)
            .set_column_dictionary_enabled(column_name.into(), false);
    }
    Ok(properties.build())
}

impl Cell {
    fn text(text: &str) -> Self {
        if text.is_empty() { Self::None } else { Self::Text(text.to_owned()) }
    }

    fn text_bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Texts(texts) => texts.iter().map(|text| text.len() + CELL_OVERHEAD_BYTES).sum(),
            Self::None | Self::Flag(_) | Self::Int(_) | Self::Long(_) => 0,
        }
    }
}

impl Column {
    /// Appends one row's value. `max_definition_level` is the Parquet definition level that marks a
    /// value in this column as non-null.
    fn push(&mut self, cell: Cell, max_definition_level: i16) {
        match cell {
            Cell::None => return self.push_levels(0, 0),
            Cell::Flag(flag) => self.flags.push(flag),
            Cell::Int(int) => self.ints.push(int.cast_signed()),
            Cell::Long(long) => self.longs.push(long),
            Cell::Text(text) => self.texts.push(text.into_bytes().into()),
            // One level below the maximum means that the list exists but has no element.
            Cell::Texts(texts) if texts.is_empty() => return self.push_levels(max_definition_level - 1, 0),
            Cell::Texts(texts) => {
                // Repetition level 0 starts a row, and 1 continues its list.
                for (position, text) in texts.into_iter().enumerate() {
                    self.texts.push(text.into_bytes().into());
                    self.push_levels(max_definition_level, i16::from(position > 0));
                }
                return;
            }
        }
        self.push_levels(max_definition_level, 0);
    }

    fn push_levels(&mut self, definition: i16, repetition: i16) {
        self.definition.push(definition);
        self.repetition.push(repetition);
    }

    fn write(&self, writer: &mut SerializedColumnWriter<'_>) -> parquet::errors::Result<usize> {
        let definition = Some(self.definition.as_slice());
        let repetition = Some(self.repetition.as_slice());
        match writer.untyped() {
            ColumnWriter::BoolColumnWriter(writer) => writer.write_batch(&self.flags, definition, repetition),
            ColumnWriter::Int32ColumnWriter(writer) => writer.write_batch(&self.ints, definition, repetition),
            ColumnWriter::Int64ColumnWriter(writer) => writer.write_batch(&self.longs, definition, repetition),
            _ => writer.typed::<ByteArrayType>().write_batch(&self.texts, definition, repetition),
        }
    }
}

/// Returns an entry's values in the column order of the schema.
fn entry_cells(entry: &EntryView) -> anyhow::Result<Vec<Cell>> {
    let id = entry.decision_id;
    let decision = entry.decision.as_ref();
    let details = &entry.details;
    let body_cell = |pointer: &str| {
        let text = entry.body.as_deref().and_then(|body| body.pointer(pointer)?.as_str());
        Cell::text(text.unwrap_or_default())
    };
    let decision_cell = |cell: fn(&Decision) -> Cell| decision.map_or(Cell::None, cell);
    Ok(vec![
        Cell::Text(id.to_string()),
        Cell::Int(id.log.group.0),
        Cell::Int(id.log.era),
        Cell::Long(id.leaf_index.cast_signed()),
        Cell::Text(entry.kind.clone()),
        // A nanosecond timestamp after the year 2262 does not fit in a signed 64-bit integer.
        Cell::Long(i64::try_from(entry.at_ns).unwrap_or(i64::MAX)),
        details.tenant.as_deref().map_or_else(|| body_cell("/tenant"), Cell::text),
        details.agent.as_deref().map_or_else(|| body_cell("/agent"), Cell::text),
        body_cell("/session"),
        body_cell("/request_id"),
        decision.map_or(Cell::None, |_| body_cell("/kind")),
        details.name.as_deref().map_or_else(|| body_cell("/name"), Cell::text),
        body_cell("/resource/type"),
        body_cell("/resource/id"),
        decision_cell(|decision| Cell::text(decision.verdict.as_str())),
        decision_cell(|decision| Cell::Flag(decision.allowed)),
        decision_cell(|decision| Cell::Int(decision.risk.score.into())),
        decision_cell(|decision| Cell::text(&decision.risk.tier)),
        decision_cell(|decision| Cell::text(decision.agent.state.as_str())),
        decision_cell(|decision| Cell::Long(decision.revision.policy.0.cast_signed())),
        decision_cell(|decision| {
            Cell::Texts(decision.reasons.iter().map(|reason| format!("{}: {}", reason.code, reason.detail)).collect())
        }),
        entry.body_state.map(BodyState::as_str).map_or(Cell::None, Cell::text),
        Cell::Text(entry.leaf_hash.clone()),
        decision.map(serde_json::to_string).transpose()?.map_or(Cell::None, Cell::Text),
        entry.body.as_ref().map(serde_json::to_string).transpose()?.map_or(Cell::None, Cell::Text),
        Cell::Text(serde_json::to_string(details)?),
    ])
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use parquet::file::reader::{FileReader, SerializedFileReader};
    use parquet::record::{Field, Row};

    use super::super::entries;
    use super::*;

    /// Reconstructs an entry from a Parquet row.
    fn entry(row: &Row) -> EntryView {
        let fields: std::collections::BTreeMap<_, _> =
            row.get_column_iter().map(|(name, value)| (name.as_str(), value)).collect();
        let text = |name: &str| match fields[name] {
            Field::Str(text) => Some(text.clone()),
            Field::Null => None,
            other => panic!("{name} is {other}"),
        };
        let Field::Long(at_ns) = fields["log_time"] else { panic!("a time: {}", fields["log_time"]) };
        EntryView {
            details: serde_json::from_str(&text("details").expect("details")).expect("JSON"),
            decision_id: text("decision_id").expect("an id").parse().expect("an id"),
            kind: text("kind").expect("a kind"),
            at_ns: at_ns.cast_unsigned(),
            leaf_hash: text("leaf_hash").expect("a hash"),
            decision: text("decision").map(|decision| serde_json::from_str(&decision).expect("a decision")),
            body: text("body").map(|body| serde_json::from_str(&body).expect("JSON")),
            body_state: text("body_state").map(|word| BodyState::from_word(&word).expect("a state")),
        }
    }

    #[test]
    fn rows_round_trip_including_lists_and_nulls() {
        let written = entries::all();
        let mut columns = Columns::default();
        written.iter().for_each(|entry| columns.push(entry).expect("a row"));
        assert_eq!(columns.rows, written.len() as u64);
        assert!(columns.raw_bytes > 1_000, "{}", columns.raw_bytes);
        let file = Bytes::from(columns.encode().expect("a file"));
        let reader = SerializedFileReader::new(file).expect("it reads");
        let rows: Vec<Row> = reader.get_row_iter(None).expect("rows").map(|row| row.expect("a row")).collect();
        assert_eq!(rows.iter().map(entry).collect::<Vec<_>>(), written);
        let reasons: Vec<usize> = rows
            .iter()
            .filter_map(|row| row.get_column_iter().find(|(name, _)| name.as_str() == "reasons"))
            .map(|(_, value)| match value {
                Field::ListInternal(list) => list.elements().len(),
                _ => usize::MAX,
            })
            .collect();
        let wanted = written.iter().map(|entry| entry.decision.as_ref().map_or(usize::MAX, |of| of.reasons.len()));
        assert_eq!(reasons, wanted.collect::<Vec<_>>());
    }

    #[test]
    fn a_file_without_rows_is_readable() {
        let file = Bytes::from(Columns::default().encode().expect("a file"));
        assert_eq!(SerializedFileReader::new(file).expect("it reads").metadata().file_metadata().num_rows(), 0);
    }
}
