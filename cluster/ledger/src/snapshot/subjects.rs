//! Snapshot encoding of the data subjects' wrapped encryption keys, and of the ids of the
//! key-encryption keys that wrap them.

use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::RETIRED_KEKS_MAX;

use super::{SnapshotError, contents, pairs};
use crate::subject::{Entry, ErasedV1, KekState, KeyId, Subjects, UsageBitmap};

#[derive(Debug, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct SubjectsV1 {
    keys: Vec<(KeyId, Entry)>,
    /// The [`UsageBitmap`], stored as 64-bit words with their indexes. It records the parts of the
    /// seed tree from which a key has been used.
    seen: Vec<(u32, u64)>,
    ring: KekState,
    erasing: Vec<(ControlRevision, ErasedV1)>,
}

pub(super) fn record(subjects: &Subjects) -> SubjectsV1 {
    let Subjects { entries, seen, ring, erasing, .. } = subjects;
    SubjectsV1 { keys: pairs(entries.iter()), seen: pairs(seen.0.iter()), ring: ring.clone(), erasing: erasing.clone() }
}

pub(super) fn read(record: SubjectsV1) -> Result<Subjects, SnapshotError> {
    let SubjectsV1 { keys, seen, ring, erasing } = record;
    let are_valid = keys.iter().all(|(id, ..)| if let KeyId::Seed(seed) = id { seed.is_valid() } else { true });
    let is_bounded = ring.past.len() <= RETIRED_KEKS_MAX;
    if !are_valid || !is_bounded {
        return Err(contents(
            "a seed for deriving encryption keys is invalid, or there are too many retired key-encryption keys",
        ));
    }
    if !keys.windows(2).all(|pair| pair[0].0 < pair[1].0) || !erasing.windows(2).all(|pair| pair[0].0 <= pair[1].0) {
        return Err(contents("the list of encryption keys or the list of pending erasures is not sorted"));
    }
    let mut subjects = Subjects { entries: keys.into_iter().collect(), ring, erasing, ..Subjects::default() };
    subjects.seen = UsageBitmap(seen.into_iter().collect());
    subjects.count_unrotated();
    Ok(subjects)
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::KeyedId;

    use super::*;
    use crate::subject::SubjectId;

    /// Deleting a tenant erases all of its agents at once, so 100,000 erasures can be in progress
    /// at the same time.
    #[test]
    fn a_snapshot_with_a_hundred_thousand_unfinished_erasures_can_be_read() {
        let mut subjects = Subjects::default();
        for number in 1..=100_000u64 {
            let id = SubjectId { tenant: KeyedId::NONE, subject: KeyedId(u128::from(number).to_le_bytes()) };
            subjects.record_use(&id);
            assert!(subjects.erase(id, ControlRevision(number)));
        }
        assert!(read(record(&subjects)).expect("it is valid").erasing == subjects.erasing);
    }
}
