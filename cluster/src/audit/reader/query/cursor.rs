//! Cursor of a page: the position reached in each group. Opaque to clients and validated when it
//! comes back.
//!
//! Format: version 1 or 2; 0 for newest first or 1 for oldest first; u32 checksum of the query; in
//! version 2 the earliest wanted log time, not 0; a count; number and position of each group,
//! ascending; CRC-32C of everything before. Numbers are LEB128, except the two checksums. The text
//! form is base64url.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

const VERSION: u8 = 1;
const VERSION_SINCE: u8 = 2;
/// Maximum number of groups in a cursor. With the largest numbers, it then has 20 KB.
const GROUPS_MAX: u64 = 1_024;
/// Maximum length of the text form.
const TEXT_MAX: usize = 32 * 1024;

/// Positions by group, each like `Search::from`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cursor {
    /// True for oldest first.
    pub(super) ascending: bool,
    /// CRC-32C of the query.
    pub(super) query_hash: u32,
    /// Earliest wanted log time, in addition to the query's own limits. 0 means none.
    pub(super) since_ns: u64,
    /// Position of each group that has one.
    pub(super) positions: BTreeMap<u32, u64>,
}

impl Cursor {
    /// Encodes the cursor for clients.
    pub(super) fn to_text(&self) -> String {
        let version = if self.since_ns == 0 { VERSION } else { VERSION_SINCE };
        let mut bytes = vec![version, u8::from(self.ascending)];
        bytes.extend_from_slice(&self.query_hash.to_le_bytes());
        if version == VERSION_SINCE {
            put(&mut bytes, self.since_ns);
        }
        put(&mut bytes, self.positions.len() as u64);
        for (group, position) in &self.positions {
            put(&mut bytes, u64::from(*group));
            put(&mut bytes, *position);
        }
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes a client's cursor. `None` if it is invalid.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if text.len() > TEXT_MAX {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (covered, checksum) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
        if crc32c::crc32c(covered).to_le_bytes() != checksum {
            return None;
        }
        let ([version, ascending, query_hash @ ..], mut rest) = covered.split_first_chunk::<6>()?;
        let since_ns = match *version {
            VERSION => 0,
            VERSION_SINCE => take(&mut rest).filter(|since_ns| *since_ns > 0)?,
            _ => return None,
        };
        let count = take(&mut rest)?;
        if *ascending > 1 || count > GROUPS_MAX {
            return None;
        }
        let mut positions = BTreeMap::new();
        for _ in 0..count {
            let group = u32::try_from(take(&mut rest)?).ok()?;
            let is_next = positions.last_key_value().is_none_or(|(last, _)| *last < group);
            positions.insert(group, take(&mut rest).filter(|_| is_next)?);
        }
        let query_hash = u32::from_le_bytes(*query_hash);
        rest.is_empty().then_some(Self { ascending: *ascending == 1, query_hash, since_ns, positions })
    }

    /// Cursors after each of the given entries, which are (group, leaf index) with the oldest
    /// first. A group without an entry so far keeps its position, so that none of its entries is
    /// skipped.
    pub(super) fn after_each(&self, entries: impl Iterator<Item = (u32, u64)>) -> Vec<String> {
        let mut at = self.clone();
        let mut step = |(group, leaf_index): (u32, u64)| {
            at.positions.insert(group, leaf_index.saturating_add(1));
            at.to_text()
        };
        entries.map(&mut step).collect()
    }
}

fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn take(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0u64;
    for shift in (0..64).step_by(7) {
        let (byte, after) = rest.split_first()?;
        *rest = after;
        let part = u64::from(byte & 0x7f);
        if (part << shift) >> shift != part {
            return None;
        }
        number |= part << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_cursor_reads_back_as_given_and_a_changed_one_is_refused(
            ascending: bool, query_hash: u32, since_ns: u64, positions in prop::collection::btree_map(any::<u32>(), any::<u64>(), 0..40),
            at in any::<prop::sample::Index>(),
        ) {
            let cursor = Cursor { ascending, query_hash, since_ns, positions };
            let text = cursor.to_text();
            prop_assert_eq!(Cursor::parse(&text), Some(cursor));
            let mut changed = text.into_bytes();
            let at = at.index(changed.len());
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            prop_assert_eq!(Cursor::parse(&String::from_utf8(changed).expect("ASCII")), None);
        }

        #[test]
        fn the_cursor_behind_an_entry_is_where_it_was_asked_from_but_for_what_was_given(
            given in prop::collection::vec((2u32..6, 0u64..9), 1..20), before in prop::collection::btree_map(2u32..8, 0u64..9, 0..5),
        ) {
            let begun = Cursor { ascending: true, query_hash: 7, since_ns: 5, positions: before.clone() };
            let cursors = begun.after_each(given.iter().copied());
            let mut expected = before;
            for ((group, leaf_index), cursor) in given.iter().zip(&cursors) {
                expected.insert(*group, leaf_index + 1);
                let positions = expected.clone();
                prop_assert_eq!(Cursor::parse(cursor), Some(Cursor { positions, ..begun.clone() }));
            }
            prop_assert_eq!(cursors.len(), given.len());
        }

        #[test]
        fn no_text_makes_it_panic(text in ".{0,200}") {
            let _ = Cursor::parse(&text);
        }
    }
}
