//! Converts a record between bytes and columns.
//!
//! A leaf or body is split into columns only if joining restores the same bytes. Otherwise it is
//! stored as bytes in its own column. This module therefore does not need to know which encodings
//! are canonical.

use super::row::Row;
use super::schema::{BODIES, Column};
use super::{Body, ColdError, Record, body, damaged, head, leaf};

const NONE: u64 = 0;
const STORED: u64 = 1;
const CLEAR: u64 = 2;
const _: () = assert!(BODIES.len() == 3);

impl<'a> Row<'a> {
    /// Converts a record at this index of its log.
    pub fn of(leaf_index: u64, record: &'a Record) -> Result<Self, ColdError> {
        let mut row = Self::default();
        let is_cut = leaf::split(&record.leaf, &mut row).is_some() && row.int(Column::LeafIndex) == Some(leaf_index);
        if !is_cut || row.leaf().as_deref() != Some(&record.leaf) {
            row = Self::default();
            row.put_bytes(Column::LeafBytes, &record.leaf);
        }
        row.put_int(Column::LeafIndex, leaf_index);
        match &record.body {
            Body::Stored(stored) if stored.is_empty() => row.put_int(Column::BodyState, NONE),
            Body::Stored(stored) => {
                row.put_int(Column::BodyState, STORED);
                row.put_bytes(Column::StoredBody, stored);
            }
            Body::Clear { head, plaintext } => {
                row.put_int(Column::BodyState, CLEAR);
                head::split(head, &mut row).ok_or(ColdError::Head)?;
                body::split(plaintext, &mut row);
            }
        }
        Ok(row)
    }

    /// Restores the bytes of the leaf.
    pub fn leaf(&self) -> Option<Vec<u8>> {
        match self.bytes(Column::LeafBytes) {
            Some(bytes) => Some(bytes.to_vec()),
            None => leaf::join(self),
        }
    }

    /// Restores the record.
    pub fn record(&self) -> Result<Record, ColdError> {
        let leaf = self.leaf().ok_or_else(|| damaged("a leaf lacks a column"))?;
        let body = match self.int(Column::BodyState) {
            Some(NONE) => Body::Stored(Vec::new()),
            Some(STORED) => {
                let stored = self.bytes(Column::StoredBody).filter(|stored| !stored.is_empty());
                Body::Stored(stored.ok_or_else(|| damaged("a stored body is not there"))?.to_vec())
            }
            Some(CLEAR) => Body::Clear {
                head: head::join(self).ok_or_else(|| damaged("a body's head lacks a column"))?,
                plaintext: body::join(self).ok_or_else(|| damaged("a body lacks a column"))?,
            },
            _ => return Err(damaged("a body is in no known state")),
        };
        Ok(Record { leaf, body })
    }
}
