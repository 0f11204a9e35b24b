//! Tests that a cold file restores all records exactly, and that reading a part gives the same as
//! reading the whole file.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use sha2::{Digest, Sha256};

use nethical_audit_store::cold::file::{
    self, Body, ColdError, GROUP_LEAVES, RAW_BYTES_MAX, RECORD_BYTES_MAX, Record, Tail,
};

use super::records::{any_record, renumbered};
use super::{KEY, decoded, encoded, footer_of, part};
use crate::samples::{many, traffic};

fn numbered(first_index: u64, records: &[Record]) -> Vec<(u64, Record)> {
    (first_index..).zip(records.iter().cloned()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn records_come_back(records in vec(any_record(), 1..40), first_index in prop_oneof![Just(0), any::<u32>().prop_map(u64::from)]) {
        let records = renumbered(first_index, records);
        let file = encoded(first_index, &records);
        prop_assert_eq!(decoded(&file).expect("own file"), numbered(first_index, &records));
        let footer = footer_of(&file);
        prop_assert_eq!((footer.first_index(), footer.leaves(), footer.groups()), (first_index, records.len() as u64, 1));
    }

    #[test]
    fn a_head_that_is_none_is_refused(head in vec(any::<u8>(), 0..60)) {
        let is_one = matches!((head.first(), head.len()), (Some(1), 29) | (Some(2), 49));
        let records = [Record { leaf: vec![1], body: Body::Clear { head, plaintext: vec![] } }];
        let encoded = file::encode(0, &records, &KEY);
        prop_assert_eq!(encoded.err(), (!is_one).then_some(ColdError::Head));
    }
}

#[test]
fn row_groups_end_where_they_should() {
    for count in [GROUP_LEAVES - 1, GROUP_LEAVES, GROUP_LEAVES + 1] {
        let records = many(count);
        let file = encoded(0, &records);
        let footer = footer_of(&file);
        assert_eq!((footer.leaves(), footer.groups()), (count as u64, count.div_ceil(GROUP_LEAVES)));
        let mut at = 4;
        for group in 0..footer.groups() {
            let whole = footer.whole_range(group);
            assert!(whole.start == at && at < whole.end, "one behind the other");
            at = whole.end;
            let of_group = &records[group * GROUP_LEAVES..count.min((group + 1) * GROUP_LEAVES)];
            assert_eq!(footer.read_whole(group, &part(&file, whole)).expect("own records"), of_group);
        }
        assert_eq!(footer.whole_range(footer.groups()), 0..0);
        assert!(footer.read_whole(footer.groups(), &file).is_err());
    }
}

#[test]
fn the_end_of_a_file_is_enough_to_find_its_groups() {
    let records = traffic(300);
    let file = encoded(512, &records);
    let bytes = file.len() as u64;
    let tail = |have: u64| file::footer(&file[(bytes - have) as usize..], bytes, &KEY);
    let Ok(Tail::More(first)) = tail(0) else { panic!("nothing is not enough") };
    assert_eq!(first, bytes.min(file::TAIL_BYTES));
    let Ok(Tail::More(needed)) = tail(8) else { panic!("the length alone is not enough") };
    assert!(matches!(tail(needed - 1), Ok(Tail::More(again)) if again == needed));
    let Ok(Tail::Read(footer)) = tail(needed) else { panic!("that much is") };
    assert_eq!((footer.first_index(), footer.leaves()), (512, 300));
    assert_eq!(footer.whole_range(0), 4..bytes - needed);
    assert_eq!((file::footer_bytes(&file) as u64, file::footer_bytes(&file[file.len() - 8..])), (needed, 8));
    assert_eq!((file::footer_bytes(&[7; 7]), file::footer_bytes(&[0xff; 20])), (7, 20), "what says nothing");
}

#[test]
fn a_whole_segments_footer_fits_the_tail() {
    let file = encoded(0, &many(65_536));
    assert!(matches!(
        file::footer(&file[file.len() - file::TAIL_BYTES as usize..], file.len() as u64, &KEY),
        Ok(Tail::Read(_))
    ));
}

#[test]
fn no_records_are_a_file_as_well() {
    let file = encoded(7, &[]);
    let footer = footer_of(&file);
    assert_eq!((footer.first_index(), footer.leaves(), footer.groups()), (7, 0, 0));
    assert_eq!(decoded(&file), Ok(Vec::new()));
}

#[test]
fn two_files_of_the_same_records_differ_and_hold_the_same() {
    let records = traffic(300);
    let (first, second) = (encoded(0, &records), encoded(0, &records));
    assert_ne!(first, second, "nonces are drawn");
    assert_eq!(decoded(&first), decoded(&second));
}

#[test]
fn the_longest_bodies_come_back_and_longer_ones_are_refused() {
    let head = [&[1][..], &[0; 28]].concat();
    let clear = |bytes: usize, fill: u8| Record {
        leaf: vec![9; 1_024],
        body: Body::Clear { head: head.clone(), plaintext: vec![fill; bytes] },
    };
    let longest = RECORD_BYTES_MAX as usize - head.len();
    let records: Vec<Record> = (0..20).map(|number| clear(longest, number)).collect();
    assert_eq!(decoded(&encoded(0, &records)), Ok(numbered(0, &records)));
    let refused = |records: &[Record]| matches!(file::encode(0, records, &KEY), Err(ColdError::TooLarge { .. }));
    assert!(refused(&[clear(longest + 1, 0)]));
    assert!(refused(&[Record { leaf: vec![0; 1_025], body: Body::Stored(Vec::new()) }]));
    assert!(refused(&vec![clear(longest, 0); (RAW_BYTES_MAX / RECORD_BYTES_MAX) as usize + 1]));
    assert!(refused(&vec![Record { leaf: vec![0], body: Body::Stored(Vec::new()) }; 65_537]));
    assert!(matches!(file::encode(u64::MAX, &[clear(1, 0)], &KEY), Err(ColdError::TooLarge { .. })));
}

/// Reads a file written when this layout was new, with all kinds of leaves and forms of bodies.
/// Later releases must still read it. The example `storage_files` writes the next layout's file.
#[test]
fn a_file_of_this_layout_stays_readable() {
    let file = Bytes::from_static(include_bytes!("layout-1.parquet"));
    let (mut digest, mut kinds) = (Sha256::new(), BTreeSet::new());
    for (index, record) in decoded(&file).expect("it is read") {
        kinds.extend(record.leaf.get(1).copied());
        let parts = match record.body {
            Body::Stored(stored) => [record.leaf, stored, Vec::new()],
            Body::Clear { head, plaintext } => [record.leaf, head, plaintext],
        };
        digest.update(index.to_le_bytes());
        for part in parts {
            digest.update((part.len() as u64).to_le_bytes());
            digest.update(part);
        }
    }
    assert!((1..=9).all(|kind| kinds.contains(&kind)), "{kinds:?}");
    let pinned = "280d2f540030f68840161adf568947906609557a45abf6b9f9cac524ab0348ef";
    assert_eq!(hex::encode(digest.finalize()), pinned);
}
