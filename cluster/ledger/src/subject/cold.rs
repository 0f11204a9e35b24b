//! Files of the cold tier: their leaves, objects and keys. This state is authoritative; an object
//! store only keeps bytes.
//!
//! A file holds bodies in the clear under its own key. That key is stored among the subjects' keys,
//! so it is wrapped again whenever the group changes its key-encryption key. To erase a subject's
//! bodies, the file is written again without them, under another key. [`ColdFile::control_rev`]
//! gives the erasures that a file already includes. Pure; this module opens no files.

use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::COLD_FILES_PER_GROUP_MAX;

use super::{Entry, ErasedV1, KeyId, Subjects, WrappedV1};

/// Command to record that an object contains a closed segment.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ColdPutV1 {
    /// Index of the first leaf.
    pub first: u64,
    /// Number of leaves.
    pub leaves: u32,
    /// SHA-256 of the object. Part of its name.
    pub object: [u8; 32],
    /// Length in bytes.
    pub bytes: u64,
    /// Number of bodies.
    pub bodies: u32,
    /// Key of the file, wrapped.
    pub key: WrappedV1,
    /// Control revision whose erasures the bodies include; possibly also later ones.
    pub control_rev: ControlRevision,
    /// Object that this one replaces. None if the segment was not in the cold tier before.
    pub replaces: Option<[u8; 32]>,
}

/// A file of the cold tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ColdFile {
    /// Index of the first leaf.
    pub first: u64,
    /// Number of leaves.
    pub leaves: u32,
    /// SHA-256 of the object.
    pub object: [u8; 32],
    /// Length in bytes.
    pub bytes: u64,
    /// Number of bodies.
    pub bodies: u32,
    /// The file contains nothing that was erased up to this control revision.
    pub control_rev: ControlRevision,
}

impl ColdFile {
    /// Index after its last leaf.
    pub fn next(&self) -> u64 {
        self.first.saturating_add(u64::from(self.leaves))
    }
}

impl Subjects {
    /// The cold file that contains a leaf.
    pub fn cold_with(&self, leaf_index: u64) -> Option<ColdFile> {
        let (_, file) = self.cold.range(..=leaf_index).next_back()?;
        (leaf_index < file.next()).then_some(*file)
    }

    /// The cold file that starts at a leaf, with its key.
    pub fn cold_at(&self, first: u64) -> Option<(ColdFile, WrappedV1)> {
        let file = *self.cold.get(&first)?;
        let key = self.entries.get(&KeyId::Cold(file.object))?.key?;
        Some((file, key))
    }

    /// All cold files, by first leaf.
    pub fn cold_files(&self) -> impl ExactSizeIterator<Item = &ColdFile> {
        self.cold.values()
    }

    /// Pending erasures that a cold file does not include yet: each subject, with the generation
    /// below which its keys are gone.
    pub fn erased_since(&self, file: &ColdFile) -> impl Iterator<Item = ErasedV1> + use<'_> {
        let heard = file.control_rev;
        self.erasing.iter().filter(move |(at, _)| *at > heard).map(|(_, erased)| *erased)
    }

    /// Adds a file, or replaces one and removes its key. False in three cases: it may contain a
    /// subject erased since, its key is under another key-encryption key, or another file has its
    /// place.
    pub(crate) fn put_cold(&mut self, put: &ColdPutV1, next_leaf: u64) -> bool {
        let ColdPutV1 { first, leaves, object, bytes, bodies, key, control_rev, replaces } = *put;
        let file = ColdFile { first, leaves, object, bytes, bodies, control_rev };
        let held = self.cold.get(&first).map(|file| (file.object, file.leaves));
        let is_next_to = |other: &ColdFile| other.first == first || other.next() <= first || file.next() <= other.first;
        let has_place = match replaces {
            Some(replaced) => held == Some((replaced, leaves)),
            None => held.is_none() && self.cold.len() < COLD_FILES_PER_GROUP_MAX,
        };
        let neighbours = [self.cold.range(..first).next_back(), self.cold.range(first..).next()];
        let fits = has_place
            && leaves > 0
            && file.next() <= next_leaf
            && neighbours.into_iter().flatten().all(|(_, other)| is_next_to(other))
            && !self.entries.contains_key(&KeyId::Cold(object))
            && Some(key.ring) == self.ring.current
            && self.ring.erased_rev <= control_rev;
        if !fits {
            return false;
        }
        let gone = replaces.and_then(|replaced| self.entries.remove(&KeyId::Cold(replaced)));
        let was_unturned = gone.and_then(|entry| entry.key).is_some_and(|key| Some(key.ring) != self.ring.current);
        self.unrotated -= usize::from(was_unturned);
        self.entries.insert(KeyId::Cold(object), Entry { generation: 0, key: Some(key) });
        self.cold.insert(first, file);
        true
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::KeyedId;

    use super::*;
    use crate::subject::{KeyUseV1, PunctureV1, RewrapV1, RotationV1, SubjectId, WRAPPED_BYTES};

    fn wrapped(ring: u64) -> WrappedV1 {
        WrappedV1 { ring, bytes: [ring as u8; WRAPPED_BYTES] }
    }

    fn put(first: u64, object: u8) -> ColdPutV1 {
        ColdPutV1 {
            first,
            leaves: 256,
            object: [object; 32],
            bytes: 9,
            bodies: 3,
            key: wrapped(7),
            control_rev: ControlRevision(4),
            replaces: None,
        }
    }

    fn subjects() -> Subjects {
        let mut subjects = Subjects::default();
        assert!(subjects.rotate(&RotationV1 { ring: 7, root: Some(wrapped(7)) }, ControlRevision(1)));
        subjects
    }

    #[test]
    fn a_file_takes_a_free_place_or_that_of_the_one_it_replaces() {
        let mut subjects = subjects();
        assert!(subjects.put_cold(&put(256, 1), 1_000));
        for refused in [
            put(256, 2),
            put(300, 2),
            put(100, 2),
            put(768, 2),
            ColdPutV1 { leaves: 0, ..put(512, 2) },
            ColdPutV1 { replaces: Some([9; 32]), ..put(256, 2) },
            ColdPutV1 { replaces: Some([1; 32]), leaves: 128, ..put(256, 2) },
            ColdPutV1 { replaces: Some([1; 32]), ..put(512, 2) },
            ColdPutV1 { key: wrapped(6), ..put(512, 2) },
            put(512, 1),
        ] {
            assert!(!subjects.put_cold(&refused, 1_000), "{refused:?}");
        }
        assert!(subjects.put_cold(&put(512, 2), 1_000) && subjects.put_cold(&put(0, 3), 1_000));
        assert!(subjects.put_cold(&ColdPutV1 { replaces: Some([1; 32]), ..put(256, 4) }, 1_000));
        let objects: Vec<u8> = subjects.cold_files().map(|file| file.object[0]).collect();
        assert_eq!(objects, [3, 4, 2]);
        assert_eq!(subjects.cold_with(511).map(|file| file.first), Some(256));
        assert_eq!((subjects.cold_with(768), subjects.cold_at(300)), (None, None));
        assert_eq!(subjects.entries.len(), 4, "the replaced one's key is gone");
    }

    #[test]
    fn what_was_made_before_an_erasure_is_not_taken_and_keys_are_wrapped_again_like_all_others() {
        let mut subjects = subjects();
        assert!(subjects.put_cold(&put(0, 1), 1_000));
        let id = SubjectId { tenant: KeyedId([1; 16]), subject: KeyedId([2; 16]) };
        subjects.take(id, &KeyUseV1 { generation: 0, fresh: None });
        assert!(subjects.erase(id, ControlRevision(5)));
        assert!(!subjects.put_cold(&put(256, 2), 1_000), "it may hold what was erased");
        let file = subjects.cold_with(0).expect("it is cold");
        assert_eq!(subjects.erased_since(&file).map(|erased| erased.subject).collect::<Vec<_>>(), [id]);
        let renewed = ColdPutV1 { control_rev: ControlRevision(5), replaces: Some([1; 32]), ..put(0, 3) };
        assert!(subjects.put_cold(&renewed, 1_000));
        let file = subjects.cold_with(0).expect("it is cold");
        assert_eq!(subjects.erased_since(&file).count(), 0);
        let (subject, seed, held) = subjects.to_puncture().expect("a seed is above it");
        let beside = held.path_bits().map(|_| wrapped(7)).collect();
        assert!(subjects.puncture(&PunctureV1 { subject, seed, beside }));
        assert!(subjects.rotate(&RotationV1 { ring: 8, root: None }, ControlRevision(5)));
        let old = subjects.unrotated(None, 100);
        assert_eq!(old.len(), 1 + held.path_bits().count());
        let keys = old.into_iter().map(|(id, generation, _)| (id, generation, wrapped(8))).collect();
        assert!(subjects.rewrap(&RewrapV1 { keys }));
        assert_eq!(subjects.cold_at(0).map(|(_, key)| key), Some(wrapped(8)));
        assert!(subjects.may_settle());
    }
}
