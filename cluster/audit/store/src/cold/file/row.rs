//! One record as column values.

use std::borrow::Cow;

use super::schema::{COLUMNS, Column};

/// A value. Words are stored as numbers, and hashes as raw bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Cell<'a> {
    Int(u64),
    Bytes(Cow<'a, [u8]>),
}

/// Column values of a record.
pub(super) struct Row<'a> {
    cells: [Option<Cell<'a>>; COLUMNS.len()],
}

impl Default for Row<'_> {
    fn default() -> Self {
        Self { cells: [const { None }; COLUMNS.len()] }
    }
}

impl<'a> Row<'a> {
    /// Value of a number or word column.
    pub fn int(&self, column: Column) -> Option<u64> {
        match &self.cells[column as usize] {
            Some(Cell::Int(value)) => Some(*value),
            _ => None,
        }
    }

    /// Value of a bytes column.
    pub fn bytes(&self, column: Column) -> Option<&[u8]> {
        match &self.cells[column as usize] {
            Some(Cell::Bytes(value)) => Some(value),
            _ => None,
        }
    }

    /// Sets a number.
    pub fn put_int(&mut self, column: Column, value: u64) {
        self.cells[column as usize] = Some(Cell::Int(value));
    }

    /// Sets bytes.
    pub fn put_bytes(&mut self, column: Column, value: impl Into<Cow<'a, [u8]>>) {
        self.cells[column as usize] = Some(Cell::Bytes(value.into()));
    }

    /// Sets or removes a value.
    pub fn put(&mut self, column: Column, cell: Option<Cell<'a>>) {
        self.cells[column as usize] = cell;
    }

    /// Removes the values of all columns from `first` on.
    pub fn clear_from(&mut self, first: usize) {
        self.cells[first..].iter_mut().for_each(|cell| *cell = None);
    }

    /// All values in column order.
    pub fn into_cells(self) -> [Option<Cell<'a>>; COLUMNS.len()] {
        self.cells
    }
}
