//! Splits the head of an encrypted body into columns. The heads differ in their bytes, but most of
//! their fields are equal.

use super::leaf::ColumnMapping::{self, Field};
use super::leaf::{decode_columns, encode_columns};
use super::row::Row;
use super::schema::Column;

const OF_AGENT: u8 = 1;
const ABOUT_A_PERSON: u8 = 2;
const AGENT: &[ColumnMapping] =
    &[Field(Column::BodyGeneration), Field(Column::BodyNode), Field(Column::BodyProcess), Field(Column::BodyCounter)];
const PERSON: &[ColumnMapping] = &[Field(Column::BodyPerson), Field(Column::BodyPersonGeneration)];

/// Splits the head of an encrypted body into columns. `None` if the bytes are not exactly such a
/// head.
pub(super) fn split<'a>(head: &'a [u8], row: &mut Row<'a>) -> Option<()> {
    let rest = match head.split_first()? {
        (&OF_AGENT, rest) => decode_columns(AGENT, rest, row)?,
        (&ABOUT_A_PERSON, rest) => decode_columns(PERSON, decode_columns(AGENT, rest, row)?, row)?,
        _ => return None,
    };
    rest.is_empty().then_some(())
}

/// Joins a head. `None` if a column lacks a value.
pub(super) fn join(row: &Row<'_>) -> Option<Vec<u8>> {
    let has_person = row.bytes(Column::BodyPerson).is_some();
    let mut out = vec![if has_person { ABOUT_A_PERSON } else { OF_AGENT }];
    encode_columns(AGENT, row, &mut out)?;
    if has_person {
        encode_columns(PERSON, row, &mut out)?;
    }
    Some(out)
}
