//! Tests cold files: exact restoration of leaves and bodies, refusal of invalid files, and the size
//! of a file with generated traffic.

use bytes::Bytes;

use nethical_audit_store::cold::file::{self, ColdError, Footer, Record, Tail};

use crate::samples::KEY;

mod damage;
mod duckdb;
mod records;
mod roundtrip;
mod size;

/// Encodes a file with records from this leaf on.
fn encoded(first_index: u64, records: &[Record]) -> Bytes {
    file::encode(first_index, records, &KEY).expect("it is encoded").into()
}

/// Decodes the footer from the whole file.
fn footer_of(file: &Bytes) -> Footer {
    match file::footer(file, file.len() as u64, &KEY) {
        Ok(Tail::Read(footer)) => footer,
        other => panic!("no footer: {other:?}"),
    }
}

/// Decodes all records with their indexes.
fn decoded(file: &Bytes) -> Result<Vec<(u64, Record)>, ColdError> {
    let mut all = Vec::new();
    file::decode(file, &KEY, |leaf_index, record| all.push((leaf_index, record)))?;
    Ok(all)
}

/// Part of a file.
fn part(file: &Bytes, range: std::ops::Range<u64>) -> Bytes {
    file.slice(range.start as usize..range.end as usize)
}
