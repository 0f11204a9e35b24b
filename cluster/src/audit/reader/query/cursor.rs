//! The pagination cursor, which records the position that a query has reached in the audit log of
//! each Raft group. It is opaque to clients, and is validated when a client sends it back.
//!
//! The text form is the base64url encoding of these fields:
//!
//! 1. The version, which is 3.
//! 2. The sort order: 0 for newest first, 1 for oldest first.
//! 3. The `u32` checksum of the query.
//! 4. The cluster, the era, and the earliest log time to return.
//! 5. The number of groups.
//! 6. The id and position of each group, in ascending order of id.
//! 7. The provisional positions, in the same form as 5 and 6.
//! 8. The CRC-32C of all preceding bytes.
//!
//! All numbers except the two checksums are encoded as LEB128.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use nethical_protocol::api::LostRecords;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_protocol::topology::Topology;

use super::CLOCK_SKEW_MARGIN;

const VERSION: u8 = 3;
/// Maximum number of groups in a cursor. In the worst case, their positions take 20 KB.
const GROUPS_MAX: u64 = 1_024;
/// Maximum length of an encoded cursor, in bytes.
const TEXT_BYTES_MAX: usize = 48 * 1024;

/// Identifies the audit logs to which positions refer. Other clusters and eras use the same leaf indexes
/// for other records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The first bytes of the id that the cluster had before any restore.
    cluster: u64,
    era: u32,
}

impl History {
    /// Returns the history of the cluster that now has this topology and id.
    pub(super) fn of(topology: &Topology, cluster_id: &[u8; 32]) -> Self {
        let first_id = topology.restores.first().map_or(cluster_id, |restore| &restore.former_cluster_id);
        let cluster = u64::from_le_bytes(*first_id.first_chunk().expect("an id has 32 bytes"));
        Self { cluster, era: topology.era() }
    }
}

/// The position of a query in each Raft group's audit log. A position is the leaf index at which
/// the search continues, as defined by `Search::from`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) history: History,
    /// `true` if the query returns the oldest entries first.
    pub(super) ascending: bool,
    /// CRC-32C of the query.
    pub(super) query_hash: u32,
    /// The earliest log time to return, applied in addition to the query's time range. 0 means no
    /// restriction.
    pub(super) since_ns: u64,
    /// The position in each group. A group that is absent is searched from the start.
    pub(super) positions: BTreeMap<u32, u64>,
    /// For each missing group, the position after the provisional entries that have been returned.
    pub(super) provisional: BTreeMap<u32, u64>,
}

impl Cursor {
    /// Encodes the cursor for clients.
    pub(super) fn to_text(&self) -> String {
        let mut bytes = vec![VERSION, u8::from(self.ascending)];
        bytes.extend_from_slice(&self.query_hash.to_le_bytes());
        for number in [self.history.cluster, u64::from(self.history.era), self.since_ns] {
            write_varint(&mut bytes, number);
        }
        for positions in [&self.positions, &self.provisional] {
            write_varint(&mut bytes, positions.len() as u64);
            for (group, position) in positions {
                write_varint(&mut bytes, u64::from(*group));
                write_varint(&mut bytes, *position);
            }
        }
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes a cursor sent by a client. Returns `None` if it is invalid.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (covered, checksum) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
        if crc32c::crc32c(covered).to_le_bytes() != checksum {
            return None;
        }
        let ([version, ascending, query_hash @ ..], mut rest) = covered.split_first_chunk::<6>()?;
        if *version != VERSION {
            return None;
        }
        let cluster = read_varint(&mut rest)?;
        let history = History { cluster, era: u32::try_from(read_varint(&mut rest)?).ok()? };
        let since_ns = read_varint(&mut rest)?;
        let positions = read_positions(&mut rest)?;
        let provisional = read_positions(&mut rest)?;
        let query_hash = u32::from_le_bytes(*query_hash);
        let cursor = Self { history, ascending: *ascending == 1, query_hash, since_ns, positions, provisional };
        (*ascending <= 1 && rest.is_empty()).then_some(cursor)
    }

    /// Moves a cursor from before a restore back to the last records that survived, so that it skips none of
    /// the new records that reuse the later indexes. `current` is the history of `topology`.
    ///
    /// Returns the records that an oldest-first query had passed and that the restores discarded.
    ///
    /// # Errors
    /// Returns `malformed-request` if the cursor's history is not an ancestor of the current one. A newest-first
    /// cursor cannot pass a restore either, because it does not record where its query began.
    pub(super) fn move_to(&mut self, current: History, topology: &Topology) -> Result<Vec<LostRecords>, Problem> {
        let refusal = |cause: &str| {
            let detail = format!("the cursor {cause}, so it would skip records here; start again without a cursor");
            Problem::new(Code::MalformedRequest, detail)
        };
        if self.history.cluster != current.cluster {
            return Err(refusal("belongs to another cluster"));
        }
        // The first era has no restore, so the era at this index was ended by the restore at the same index.
        let Some(era_index) = topology.eras().position(|era| era == self.history.era) else {
            return Err(refusal("belongs to another restore of this cluster's backup"));
        };

        if !self.ascending && self.history != current {
            let detail = "the cluster was restored after the previous page, so earlier pages may contain discarded \
                records; start again without a cursor";
            return Err(Problem::new(Code::MalformedRequest, detail));
        }

        let passed = self.positions.clone();
        for restore in &topology.restores[era_index..] {
            for (group, position) in &mut self.positions {
                *position = restore.recovered_leaves(GroupId(*group)).min(*position);
            }
            self.provisional.clear();
            // A restore can set log time back.
            self.since_ns = self.since_ns.min(restore.at_ns.saturating_sub(CLOCK_SKEW_MARGIN.as_nanos() as u64));
        }
        self.history = current;

        let mut discarded = Vec::new();
        for (partition, end) in passed {
            let first = self.positions[&partition];
            if first < end {
                discarded.push(LostRecords { partition, first, last: end - 1 });
            }
        }
        Ok(discarded)
    }

    /// Checks that the cursor has passed only records that exist. `size_of` returns the number of records
    /// that a group had committed after the cursor was received, if that is known.
    ///
    /// # Errors
    /// Returns `malformed-request` if a log has become shorter, as it does if its nodes start from old disks.
    pub(super) fn check_within(&self, size_of: impl Fn(GroupId) -> Option<u64>) -> Result<(), Problem> {
        for (group, position) in &self.positions {
            if let Some(size) = size_of(GroupId(*group))
                && *position > size
            {
                let detail = format!(
                    "the cursor has passed {position} records of partition {group}, which now has only {size}. Its \
                     nodes may have been started from old copies of their disks; start again without a cursor"
                );
                return Err(Problem::new(Code::MalformedRequest, detail));
            }
        }
        Ok(())
    }

    /// Returns one cursor per entry, each pointing just past that entry. `entries` yields pairs of
    /// Raft group and leaf index, oldest first. Each entry advances only the position of its own
    /// group, so that no entry of another group is skipped.
    pub(super) fn cursors_after_each(&self, entries: impl Iterator<Item = (u32, u64)>) -> Vec<String> {
        let mut current = self.clone();
        let mut step = |(group, leaf_index): (u32, u64)| {
            current.positions.insert(group, leaf_index.saturating_add(1));
            current.to_text()
        };
        entries.map(&mut step).collect()
    }
}

/// Reads a count and that many pairs of group and position. Returns `None` unless the groups are in
/// strictly ascending order.
fn read_positions(rest: &mut &[u8]) -> Option<BTreeMap<u32, u64>> {
    let count = read_varint(rest).filter(|count| *count <= GROUPS_MAX)?;
    let mut positions = BTreeMap::new();
    for _ in 0..count {
        let group = u32::try_from(read_varint(rest)?).ok()?;
        let is_ascending = positions.last_key_value().is_none_or(|(last, _)| *last < group);
        let position = read_varint(rest).filter(|_| is_ascending)?;
        positions.insert(group, position);
    }
    Some(positions)
}

fn write_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads a LEB128 number and advances `rest`. Returns `None` if it is truncated or exceeds 64 bits.
fn read_varint(rest: &mut &[u8]) -> Option<u64> {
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

    use nethical_protocol::topology::restore::Restore;

    use super::*;

    const FIRST_ID: [u8; 32] = [1; 32];

    /// Returns the topology after restores that each recovered this many leaves of partition 2.
    fn restored(recovered: &[u64], nonce: u32) -> Topology {
        let restore = |leaves: &u64| Restore {
            nonce,
            former_cluster_id: FIRST_ID,
            recovered_leaves: vec![(GroupId(2), *leaves)],
            ..Restore::default()
        };
        Topology { restores: recovered.iter().map(restore).collect(), ..Topology::default() }
    }

    fn cursor_at(topology: &Topology, position: u64) -> Cursor {
        let history = History::of(topology, &FIRST_ID);
        Cursor { history, ascending: true, positions: BTreeMap::from([(2, position)]), ..Cursor::default() }
    }

    #[test]
    fn a_cursor_of_another_cluster_or_of_another_restore_is_refused() {
        let original = Topology::default();
        let error = cursor_at(&original, 5).move_to(History::of(&original, &[2; 32]), &original).expect_err("refused");
        assert!(error.detail.contains("another cluster"), "{error:?}");

        let drill = restored(&[3], 1);
        for topology in [original, restored(&[3], 2)] {
            let error =
                cursor_at(&drill, 5).move_to(History::of(&topology, &FIRST_ID), &topology).expect_err("refused");
            assert!(error.detail.contains("another restore"), "{error:?}");
        }
    }

    #[test]
    fn a_newest_first_cursor_does_not_pass_a_restore() {
        let mut cursor = Cursor { ascending: false, ..cursor_at(&Topology::default(), 2) };
        let after = restored(&[3], 1);
        let error = cursor.move_to(History::of(&after, &FIRST_ID), &after).expect_err("refused");
        assert!(error.detail.contains("discarded"), "{error:?}");
    }

    #[test]
    fn a_cursor_beyond_the_end_of_a_log_is_refused() {
        let cursor = cursor_at(&Topology::default(), 5);
        let results = [None, Some(4), Some(5)].map(|size| cursor.check_within(|_| size).is_ok());
        assert_eq!(results, [true, false, true]);
    }

    proptest! {
        /// The model is the id of each leaf, which changes if a restore discards the leaf.
        #[test]
        fn a_cursor_resumes_at_the_first_record_that_it_has_not_passed(
            recovered in prop::collection::vec(0u64..20, 0..4), earlier_restores in 0usize..4, position in 0u64..20,
        ) {
            let before = restored(&recovered[..earlier_restores.min(recovered.len())], 7);
            let after = restored(&recovered, 7);
            let has_survived = |leaf: &u64| before.decision_id(GroupId(2), *leaf) == after.decision_id(GroupId(2), *leaf);
            let first = (0..position).take_while(has_survived).count() as u64;

            let mut cursor = cursor_at(&before, position);
            let discarded = cursor.move_to(History::of(&after, &FIRST_ID), &after).expect("an ancestor");
            prop_assert_eq!(cursor, cursor_at(&after, first));
            let expected = (first < position).then(|| LostRecords { partition: 2, first, last: position - 1 });
            prop_assert_eq!(discarded, Vec::from_iter(expected));
        }

        #[test]
        fn a_cursor_round_trips_and_a_modified_cursor_is_rejected(
            cluster: u64, era: u32, ascending: bool, query_hash: u32, since_ns: u64, positions in prop::collection::btree_map(any::<u32>(), any::<u64>(), 0..40),
            provisional in prop::collection::btree_map(any::<u32>(), any::<u64>(), 0..4), at in any::<prop::sample::Index>(),
        ) {
            let cursor = Cursor { history: History { cluster, era }, ascending, query_hash, since_ns, positions, provisional };
            let text = cursor.to_text();
            prop_assert_eq!(Cursor::parse(&text), Some(cursor));
            let mut changed = text.into_bytes();
            let at = at.index(changed.len());
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            prop_assert_eq!(Cursor::parse(&String::from_utf8(changed).expect("ASCII")), None);
        }

        #[test]
        fn the_cursor_after_an_entry_advances_only_past_the_returned_entries(
            given in prop::collection::vec((2u32..6, 0u64..9), 1..20), before in prop::collection::btree_map(2u32..8, 0u64..9, 0..5),
        ) {
            let begun = Cursor { ascending: true, query_hash: 7, since_ns: 5, positions: before.clone(), ..Cursor::default() };
            let cursors = begun.cursors_after_each(given.iter().copied());
            let mut expected = before;
            for ((group, leaf_index), cursor) in given.iter().zip(&cursors) {
                expected.insert(*group, leaf_index + 1);
                let positions = expected.clone();
                prop_assert_eq!(Cursor::parse(cursor), Some(Cursor { positions, ..begun.clone() }));
            }
            prop_assert_eq!(cursors.len(), given.len());
        }

        #[test]
        fn parsing_arbitrary_text_never_panics(text in ".{0,200}") {
            let _ = Cursor::parse(&text);
        }
    }
}
