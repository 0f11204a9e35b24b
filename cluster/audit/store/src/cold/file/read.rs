//! Reads row groups of a cold file.

use bytes::Bytes;

use super::column::{Cells, Chunk};
use super::footer::{Footer, Tail, footer};
use super::row::Row;
use super::schema::{COLUMNS, Column};
use super::{ColdError, Record, damaged};

impl Footer {
    /// Decodes the records of a row group from the bytes of [`Footer::whole_range`].
    pub fn read_whole(&self, group: usize, bytes: &Bytes) -> Result<Vec<Record>, ColdError> {
        if group >= self.groups() {
            return Err(damaged("there is no such row group"));
        }
        let (first, rows) = self.rows(group);
        let chunks = COLUMNS.iter().map(|column| self.chunk(group, *column, bytes, rows));
        let chunks = chunks.collect::<Result<Vec<_>, _>>()?;
        let mut cells: Vec<Cells<'_>> = chunks.iter().map(Chunk::cells).collect();
        let mut out = Vec::with_capacity(rows);
        for leaf_index in first..first + rows as u64 {
            let mut row = Row::default();
            for (column, cells) in COLUMNS.into_iter().zip(&mut cells) {
                row.put(column, cells.next_cell()?);
            }
            if row.int(Column::LeafIndex) != Some(leaf_index) {
                return Err(damaged("a leaf is not in its place"));
            }
            out.push(row.record()?);
        }
        Ok(out)
    }

    /// Decodes one column from the bytes of its row group.
    fn chunk(&self, group: usize, column: Column, bytes: &[u8], rows: usize) -> Result<Chunk, ColdError> {
        let sealed = bytes.get(self.column_range(group, column as usize));
        let sealed = sealed.ok_or_else(|| damaged("bytes of the row group are missing"))?;
        let metadata = self.metadata.row_group(group).column(column as usize);
        let has_dictionary = metadata.dictionary_page_offset().is_some();
        let pages = self.opener.pages(sealed, group, column as usize, has_dictionary)?;
        Chunk::read(column, Box::new(pages.reader(metadata, rows).map_err(damaged)?), rows)
    }
}

/// Decodes a whole file in memory, one row group at a time. Calls `each` with every leaf's index
/// and record.
pub fn decode(bytes: &Bytes, key: &[u8; 32], mut each: impl FnMut(u64, Record)) -> Result<(), ColdError> {
    let Tail::Read(footer) = footer(bytes, bytes.len() as u64, key)? else {
        return Err(damaged("its footer is longer than the file"));
    };
    for group in 0..footer.groups() {
        let range = footer.whole_range(group);
        let records = footer.read_whole(group, &bytes.slice(range.start as usize..range.end as usize))?;
        (footer.rows(group).0..).zip(records).for_each(|(leaf_index, record)| each(leaf_index, record));
    }
    Ok(())
}
