//! Subject keys in the ledger, and their erasure. They encrypt the bodies of agents' actions. State
//! contains them only wrapped.
//!
//! A subject is an agent, or a person whom actions concern. Its first key follows from a seed of
//! the group (`seed`) and takes no space. Seeds are wrapped under the group's key-encryption key
//! and never stored in the clear. An erasure forbids the subject's key at one log position. From
//! then on, nobody opens the bodies encrypted under it. The group then takes the subject out of its
//! seeds, changes to a new key-encryption key and wraps the remaining keys again. The erasure is
//! complete when no replica has the old key-encryption key any more: copies in old logs and
//! snapshots can then never be opened (ARCHITECTURE 4). An erased subject that acts again gets a
//! key of its own.
//!
//! Pure. This module can neither unwrap nor create a key.

use std::collections::BTreeMap;

use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::{RETIRED_KEKS_MAX, SEED_DEPTH};

mod seed;

pub use seed::{Seed, UsageBitmap, WrappedSecret};

/// Bytes of a wrapped key.
pub const WRAPPED_BYTES: usize = 60;
/// Most subjects in one leaf about erasures.
pub const ERASED_PER_LEAF: usize = 16;

/// Id of a subject: an agent, or a person whom actions concern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SubjectId {
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent or the person.
    pub subject: KeyedId,
}

/// Id of a wrapped key in the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum KeyId {
    /// Key of a subject that was erased before.
    Subject(SubjectId),
    /// A seed.
    Seed(Seed),
}

/// A wrapped key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct WrappedV1 {
    /// Number of the key-encryption key.
    pub ring: u64,
    /// Nonce, key and tag.
    pub bytes: [u8; WRAPPED_BYTES],
}

/// The key that sealed a body, as the proposer knew it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct KeyUseV1 {
    /// Generation of the key: the number of earlier keys that were erased.
    pub generation: u32,
    /// The new key, if the subject has none and no seed gives it one.
    pub fresh: Option<Box<WrappedV1>>,
}

/// The keys that sealed a decision's body.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct BodyEncryptionV1 {
    /// Key of the agent.
    pub agent: KeyUseV1,
    /// Key of the person whom the action concerns, if it names one.
    pub person: Option<Box<(KeyedId, KeyUseV1)>>,
}

/// A new key-encryption key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RotationV1 {
    /// Number of the key-encryption key.
    pub ring: u64,
    /// The group's first seed under this key-encryption key. None if the group has seeds.
    pub root: Option<WrappedV1>,
}

/// The seeds that take the place of the one above an erased subject.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct PunctureV1 {
    /// The erased subject.
    pub subject: SubjectId,
    /// The seed above it.
    pub seed: Seed,
    /// The seeds [beside](Seed::beside) the path, wrapped under the current key-encryption key.
    pub beside: Vec<WrappedV1>,
}

/// Remaining keys after an erasure, wrapped under the new key-encryption key.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RewrapV1 {
    /// Keys with their generations. Keys that were erased in the meantime are ignored.
    pub keys: Vec<(KeyId, u32, WrappedV1)>,
}

/// An erased key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ErasedV1 {
    /// The subject.
    pub subject: SubjectId,
    /// All generations below this one are erased. The next key has this generation.
    pub below: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct Entry {
    pub(crate) generation: u32,
    pub(crate) key: Option<WrappedV1>,
}

/// Key-encryption keys of the group, by number.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct KekState {
    /// Key-encryption key for wrapping.
    pub(crate) current: Option<u64>,
    /// Earlier key-encryption keys that must be destroyed and are not confirmed yet.
    pub(crate) past: Vec<u64>,
    /// Erasures up to this revision were made before the last change of the key-encryption key.
    pub(crate) rotated_rev: ControlRevision,
    /// Erasures up to this revision are complete.
    pub(crate) done_rev: ControlRevision,
    /// Revision of the last erasure that removed a key here.
    pub(crate) erased_rev: ControlRevision,
}

/// Progress of a group's erasures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ErasureState {
    /// Latest control revision applied.
    pub control_rev: ControlRevision,
    /// Revision of the last erasure that removed a key here.
    pub erased_rev: ControlRevision,
    /// Erasures up to this revision are complete.
    pub done_rev: ControlRevision,
}

impl ErasureState {
    /// True if nobody can open the data of this erasure from any copy of the group. An erasure that
    /// found no key waits for earlier ones, which may have removed the same key.
    pub fn is_complete(&self, revision: ControlRevision) -> bool {
        self.control_rev >= revision && self.done_rev >= self.erased_rev.min(revision)
    }
}

/// Keys of one group: about 110 B each. Their number grows with erasures alone.
#[derive(Debug, Clone, Default)]
pub struct Subjects {
    pub(crate) entries: BTreeMap<KeyId, Entry>,
    /// Places in the tree of seeds that have subjects.
    pub(crate) seen: UsageBitmap,
    pub(crate) ring: KekState,
    /// Erased keys that no leaf has recorded yet, in order of erasure.
    pub(crate) erasing: Vec<(ControlRevision, ErasedV1)>,
    /// Number of keys under another key-encryption key than the current one. Computed from
    /// `entries`.
    pub(crate) unrotated: usize,
}

impl Subjects {
    /// Current generation of a subject's key, and the secret that gives it. None if it needs a new
    /// key.
    pub fn key(&self, id: &SubjectId) -> (u32, Option<WrappedSecret>) {
        match self.entries.get(&KeyId::Subject(*id)) {
            Some(entry) => (entry.generation, entry.key.map(WrappedSecret::own)),
            None => (0, self.seed_above(id).map(|(_, held)| held)),
        }
    }

    fn seed_above(&self, id: &SubjectId) -> Option<(Seed, WrappedSecret)> {
        let leaf = seed::leaf_of(id.subject);
        // No two seeds have a leaf in common, so it can only be the last one that begins before it.
        let before = KeyId::Seed(Seed::ROOT)..=KeyId::Seed(Seed { first: leaf, depth: SEED_DEPTH });
        let (KeyId::Seed(seed), entry) = self.entries.range(before).next_back()? else { return None };
        let wrapped = entry.key.filter(|_| seed.covers(leaf))?;
        Some((*seed, WrappedSecret { wrapped, leaf, depth: seed.depth }))
    }

    /// An erased subject whose key still follows from a seed, with that seed. It must be taken out
    /// before the key-encryption key changes.
    pub fn to_puncture(&self) -> Option<(SubjectId, Seed, WrappedSecret)> {
        let first = self.erasing.iter().filter(|(_, erased)| erased.below == 1);
        let mut due = first.filter_map(|(_, ErasedV1 { subject, .. })| {
            let (seed, held) = self.seed_above(subject)?;
            Some((*subject, seed, held))
        });
        due.next()
    }

    /// Key-encryption key for wrapping.
    pub fn ring(&self) -> Option<u64> {
        self.ring.current
    }

    /// Key-encryption keys that must be destroyed.
    pub fn past(&self) -> &[u64] {
        &self.ring.past
    }

    /// True if the group needs a new key-encryption key: it has none, or a key was erased under the
    /// current one, and no seed gives it any more.
    pub fn needs_rotation(&self) -> bool {
        let is_due = self.ring.current.is_none() || self.ring.erased_rev > self.ring.rotated_rev;
        is_due && self.ring.past.len() < RETIRED_KEKS_MAX && self.to_puncture().is_none()
    }

    /// True if key-encryption keys must be destroyed and no subject key is wrapped under them any
    /// more.
    pub fn may_settle(&self) -> bool {
        self.unrotated == 0 && !self.ring.past.is_empty()
    }

    /// Up to `count` keys under earlier key-encryption keys, after this one.
    pub fn unrotated(&self, from: Option<KeyId>, count: usize) -> Vec<(KeyId, u32, WrappedV1)> {
        if self.unrotated == 0 {
            return Vec::new();
        }
        let behind = self
            .entries
            .range((from.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded), std::ops::Bound::Unbounded));
        let keys = behind.filter_map(|(id, entry)| entry.key.map(|key| (*id, entry.generation, key)));
        keys.filter(|(_, _, key)| Some(key.ring) != self.ring.current).take(count).collect()
    }

    /// Subjects with destroyed keys, each with the generation below which they are destroyed. No
    /// replica can open bodies encrypted under them.
    pub fn gone(&self) -> BTreeMap<SubjectId, u32> {
        let erased = self.entries.iter().filter(|(_, entry)| entry.generation > 0);
        let mut gone: BTreeMap<SubjectId, u32> = erased
            .filter_map(|(id, entry)| if let KeyId::Subject(id) = id { Some((*id, entry.generation)) } else { None })
            .collect();
        for (_, pending) in &self.erasing {
            // An erasure removes one generation. Earlier ones were recorded before, or are also in
            // `erasing`.
            if let Some(below) = gone.get_mut(&pending.subject) {
                *below = (*below).min(pending.below.saturating_sub(1));
            }
        }
        gone.retain(|_, below| *below > 0);
        gone
    }

    pub(crate) fn state(&self, control_rev: ControlRevision) -> ErasureState {
        ErasureState { control_rev, erased_rev: self.ring.erased_rev, done_rev: self.ring.done_rev }
    }

    /// True if the key in state, after this command, can open a body sealed this way.
    pub(crate) fn fits(&self, id: &SubjectId, used: &KeyUseV1) -> bool {
        let (generation, held) = self.key(id);
        if used.generation != generation {
            return false;
        }
        match (held, &used.fresh) {
            (Some(_), None) => true,
            (Some(held), Some(fresh)) => held.is_own() && held.wrapped == **fresh,
            (None, None) => false,
            (None, Some(fresh)) => Some(fresh.ring) == self.ring.current,
        }
    }

    /// Notes the use of a subject's key, and stores a new one. The caller must have checked it with
    /// [`Subjects::fits`].
    pub(crate) fn take(&mut self, id: SubjectId, used: &KeyUseV1) {
        match used.fresh.as_deref() {
            Some(fresh) => {
                let new = Entry { generation: used.generation, key: None };
                self.entries.entry(KeyId::Subject(id)).or_insert(new).key.get_or_insert(*fresh);
            }
            None if used.generation == 0 => self.record_use(&id),
            None => {}
        }
    }

    /// Notes that something may be encrypted under the key that the seeds give a subject.
    pub(crate) fn record_use(&mut self, id: &SubjectId) {
        self.seen.note(seed::leaf_of(id.subject));
    }

    /// Forbids the subject's key. False if it has none, or was erased and has not acted since.
    pub(crate) fn erase(&mut self, subject: SubjectId, at: ControlRevision) -> bool {
        let below = match self.entries.get_mut(&KeyId::Subject(subject)) {
            Some(entry) => {
                let Some(key) = entry.key.take() else { return false };
                self.unrotated -= usize::from(Some(key.ring) != self.ring.current);
                entry.generation = entry.generation.saturating_add(1);
                entry.generation
            }
            None if !self.seen.may_contain(seed::leaf_of(subject.subject)) => return false,
            None => {
                self.entries.insert(KeyId::Subject(subject), Entry { generation: 1, key: None });
                1
            }
        };
        self.erasing.push((at, ErasedV1 { subject, below }));
        self.ring.erased_rev = at;
        true
    }

    /// Takes an erased subject out of the seeds. False if it is out, or if another seed is above it
    /// now.
    pub(crate) fn puncture(&mut self, puncture: &PunctureV1) -> bool {
        let PunctureV1 { subject, seed, beside } = puncture;
        let above = self.seed_above(subject).filter(|(above, _)| above == seed);
        let is_erased = self.entries.get(&KeyId::Subject(*subject)).is_some_and(|entry| entry.generation > 0);
        let is_whole = beside.len() == usize::from(SEED_DEPTH - seed.depth.min(SEED_DEPTH));
        let is_current = beside.iter().all(|wrapped| Some(wrapped.ring) == self.ring.current);
        let Some((_, held)) = above.filter(|_| is_erased && is_whole && is_current) else { return false };
        self.entries.remove(&KeyId::Seed(*seed));
        self.unrotated -= usize::from(Some(held.wrapped.ring) != self.ring.current);
        for (seed, wrapped) in seed.beside(held.leaf).zip(beside) {
            self.entries.insert(KeyId::Seed(seed), Entry { generation: 0, key: Some(*wrapped) });
        }
        true
    }

    /// Changes to a new key-encryption key. The first one brings the group's first seed.
    pub(crate) fn rotate(&mut self, rotation: &RotationV1, control_rev: ControlRevision) -> bool {
        let RotationV1 { ring, root } = *rotation;
        if self.ring.current == Some(ring) || self.ring.past.contains(&ring) || !self.needs_rotation() {
            return false;
        }
        if self.ring.current.is_none() {
            let Some(root) = root.filter(|root| root.ring == ring) else { return false };
            self.entries.insert(KeyId::Seed(Seed::ROOT), Entry { generation: 0, key: Some(root) });
        }
        self.ring.past.extend(self.ring.current);
        self.ring.current = Some(ring);
        self.ring.rotated_rev = control_rev;
        self.count_unrotated();
        true
    }

    /// Replaces keys under earlier key-encryption keys by the same keys under the current one.
    pub(crate) fn rewrap(&mut self, rewrap: &RewrapV1) -> bool {
        let current = self.ring.current;
        let mut changed = false;
        for (id, generation, wrapped) in rewrap.keys.iter().filter(|(_, _, wrapped)| Some(wrapped.ring) == current) {
            let Some(entry) = self.entries.get_mut(id).filter(|entry| entry.generation == *generation) else {
                continue;
            };
            let Some(key) = entry.key.as_mut().filter(|key| Some(key.ring) != current) else { continue };
            *key = *wrapped;
            self.unrotated -= 1;
            changed = true;
        }
        changed
    }

    /// Completes erasures after all past key-encryption keys were destroyed, up to
    /// [`ERASED_PER_LEAF`] at a time. `None` if `past` does not match or nothing is due.
    pub(crate) fn settle(&mut self, past: &[u64]) -> Option<Vec<ErasedV1>> {
        if !self.may_settle() || past != self.ring.past {
            return None;
        }
        let rotated = self.ring.rotated_rev;
        let due = self.erasing.iter().take_while(|(at, _)| *at <= rotated).count();
        let reported: Vec<ErasedV1> =
            self.erasing.drain(..due.min(ERASED_PER_LEAF)).map(|(_, erased)| erased).collect();
        if reported.len() == due {
            self.ring.done_rev = rotated;
            self.ring.past.clear();
        }
        Some(reported)
    }

    /// Recounts after a restore.
    pub(crate) fn count_unrotated(&mut self) {
        let current = self.ring.current;
        let keys = self.entries.values().filter_map(|entry| entry.key);
        self.unrotated = keys.filter(|key| Some(key.ring) != current).count();
    }
}

#[cfg(test)]
mod tests;
