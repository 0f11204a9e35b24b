//! The encryption keys of data subjects, and their erasure by crypto-shredding.
//!
//! A *data subject* is an agent, or a person whom actions concern. The content of an action's audit
//! record (its *body*) is encrypted with the keys of its subjects. The ledger stores these keys
//! only *wrapped*, which means encrypted with the partition's key-encryption key (KEK). A subject's
//! first key needs no storage, because it is derived from a *seed*, a secret in the partition's key
//! derivation tree (see `seed`). Seeds are also wrapped with the KEK and are never stored in
//! plaintext.
//!
//! An erasure revokes the subject's key at one log position. From then on, no node decrypts the
//! bodies that were encrypted with that key. The partition then *punctures* its seed tree: it
//! replaces the subject's seed with seeds from which only the other subjects' keys can be derived.
//! Next, it rotates to a new KEK and rewraps the remaining keys. The erasure is complete when every
//! replica has destroyed the old KEK, because the copies of the erased key in old logs and
//! snapshots can then never be unwrapped. If an erased subject acts again, it gets a new,
//! individually stored key.
//!
//! This module only keeps track of keys. It cannot unwrap or create them.

use std::collections::BTreeMap;

use imbl::OrdMap;

use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::{RETIRED_KEKS_MAX, SEED_DEPTH};

mod seed;

pub use seed::{Seed, UsageBitmap, WrappedSecret};

/// Size of a wrapped key in bytes.
pub const WRAPPED_BYTES: usize = 60;
/// Maximum number of erased subjects that one audit record lists.
pub const ERASED_PER_LEAF: usize = 16;

/// Id of a data subject, which is an agent or a person whom actions concern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SubjectId {
    /// Keyed id (HMAC of the name) of the tenant.
    pub tenant: KeyedId,
    /// Keyed id (HMAC of the name) of the agent or person.
    pub subject: KeyedId,
}

/// Id of a wrapped key in the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum KeyId {
    /// The individually stored key of a subject whose earlier key was erased.
    Subject(SubjectId),
    /// A seed from which subject keys are derived.
    Seed(Seed),
}

/// A key that is encrypted with a key-encryption key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct WrappedV1 {
    /// Id of the key-encryption key that wraps this key.
    pub ring: u64,
    /// The nonce, the encrypted key and the authentication tag.
    pub bytes: [u8; WRAPPED_BYTES],
}

/// Identifies the subject key with which the node that proposed a command encrypted the body of the
/// audit record.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct KeyUseV1 {
    /// Generation of the key. It starts at 0 and increases each time the subject's key is erased.
    pub generation: u32,
    /// A newly generated key, if the subject has no stored key and none can be derived from a seed.
    pub fresh: Option<Box<WrappedV1>>,
}

/// The keys with which the body of a decision's audit record was encrypted.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct BodyEncryptionV1 {
    /// Key of the agent.
    pub agent: KeyUseV1,
    /// Keyed id and key of the person whom the action concerns, if the action names one.
    pub person: Option<Box<(KeyedId, KeyUseV1)>>,
}

/// Command to switch to a new key-encryption key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RotationV1 {
    /// Id of the new key-encryption key.
    pub ring: u64,
    /// The partition's root seed, wrapped with the new key-encryption key. It is `None` if the
    /// partition already has seeds.
    pub root: Option<WrappedV1>,
}

/// Command to puncture the seed tree for an erased subject. It replaces the subject's seed with
/// seeds from which only the other subjects' keys can be derived.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct PunctureV1 {
    /// The erased subject.
    pub subject: SubjectId,
    /// The seed from which the subject's key is derived.
    pub seed: Seed,
    /// The replacement seeds, which are the [siblings](Seed::beside) of the nodes on the path to
    /// the subject's leaf in the seed tree. They are wrapped with the current key-encryption key.
    pub beside: Vec<WrappedV1>,
}

/// Command to store the keys that remain after an erasure, rewrapped with the new key-encryption
/// key.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RewrapV1 {
    /// The id and generation of each key, and the key wrapped with the new key-encryption key. Keys
    /// that have been erased since the command was built are ignored.
    pub keys: Vec<(KeyId, u32, WrappedV1)>,
}

/// Records that a subject's key was erased.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ErasedV1 {
    /// The erased subject.
    pub subject: SubjectId,
    /// Generation of the subject's next key. All lower generations have been erased.
    pub below: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct Entry {
    pub(crate) generation: u32,
    pub(crate) key: Option<WrappedV1>,
}

/// The ids of the partition's key-encryption keys, and the progress of their rotation.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct KekState {
    /// Id of the key-encryption key that is currently used for wrapping.
    pub(crate) current: Option<u64>,
    /// Ids of the retired key-encryption keys whose destruction has not been confirmed yet.
    pub(crate) past: Vec<u64>,
    /// The control revision (sequence number of the cluster's configuration) at the last rotation
    /// of the key-encryption key. All erasures up to this revision happened before that rotation.
    pub(crate) rotated_rev: ControlRevision,
    /// Erasures up to this revision are complete.
    pub(crate) done_rev: ControlRevision,
    /// Revision of the last erasure that removed a key from this partition.
    pub(crate) erased_rev: ControlRevision,
}

/// Progress of the erasures in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ErasureState {
    /// Latest control revision (sequence number of the cluster's configuration) that the partition
    /// has applied. Each erasure is requested at such a revision.
    pub control_rev: ControlRevision,
    /// Revision of the last erasure that removed a key from this partition.
    pub erased_rev: ControlRevision,
    /// Erasures up to this revision are complete.
    pub done_rev: ControlRevision,
}

impl ErasureState {
    /// Returns `true` if the data erased at `revision` can no longer be decrypted from any copy of
    /// this partition.
    ///
    /// An erasure may find no key to remove because an earlier erasure has already removed it. Such
    /// an erasure is complete only when all earlier erasures are complete.
    pub fn is_complete(&self, revision: ControlRevision) -> bool {
        self.control_rev >= revision && self.done_rev >= self.erased_rev.min(revision)
    }
}

/// The wrapped keys and seeds of one partition. Each key or seed takes about 110 bytes, and only
/// erasures increase their number.
#[derive(Debug, Clone, Default)]
pub struct Subjects {
    pub(crate) entries: OrdMap<KeyId, Entry>,
    /// The parts of the seed tree from which a subject key has been used.
    pub(crate) seen: UsageBitmap,
    pub(crate) ring: KekState,
    /// Erased keys whose destruction has not been recorded in the audit log yet, in order of
    /// erasure.
    pub(crate) erasing: Vec<(ControlRevision, ErasedV1)>,
    /// Number of keys that are still wrapped with a retired key-encryption key. It is derived from
    /// `entries`.
    pub(crate) unrotated: usize,
}

impl Subjects {
    /// Returns the current generation of a subject's key and the secret from which the key is
    /// derived. The secret is `None` if the subject needs a new key.
    pub fn key(&self, id: &SubjectId) -> (u32, Option<WrappedSecret>) {
        match self.entries.get(&KeyId::Subject(*id)) {
            Some(entry) => (entry.generation, entry.key.map(WrappedSecret::own)),
            None => (0, self.seed_above(id).map(|(_, held)| held)),
        }
    }

    fn seed_above(&self, id: &SubjectId) -> Option<(Seed, WrappedSecret)> {
        let leaf = seed::leaf_of(id.subject);
        // Each seed covers its own range of leaves in the seed tree, and the ranges do not overlap.
        // Only the last seed that starts at or before this leaf can therefore cover it.
        let before = KeyId::Seed(Seed::ROOT)..=KeyId::Seed(Seed { first: leaf, depth: SEED_DEPTH });
        let (KeyId::Seed(seed), entry) = self.entries.range::<_, KeyId>(before).next_back()? else { return None };
        let wrapped = entry.key.filter(|_| seed.covers(leaf))?;
        Some((*seed, WrappedSecret { wrapped, leaf, depth: seed.depth }))
    }

    /// Returns an erased subject whose key can still be derived from a seed, together with that
    /// seed. The seed must be replaced (see [`PunctureV1`]) before the key-encryption key is
    /// rotated.
    pub fn to_puncture(&self) -> Option<(SubjectId, Seed, WrappedSecret)> {
        let first = self.erasing.iter().filter(|(_, erased)| erased.below == 1);
        let mut due = first.filter_map(|(_, ErasedV1 { subject, .. })| {
            let (seed, held) = self.seed_above(subject)?;
            Some((*subject, seed, held))
        });
        due.next()
    }

    /// Returns the id of the current key-encryption key.
    pub fn ring(&self) -> Option<u64> {
        self.ring.current
    }

    /// Returns the ids of the retired key-encryption keys that must be destroyed.
    pub fn past(&self) -> &[u64] {
        &self.ring.past
    }

    /// Returns `true` if the partition needs a new key-encryption key. It needs one if it has none
    /// yet, or if a subject key has been erased since the last rotation. In the second case, the
    /// seed tree must be punctured first, so that the erased key can no longer be derived.
    pub fn needs_rotation(&self) -> bool {
        let is_due = self.ring.current.is_none() || self.ring.erased_rev > self.ring.rotated_rev;
        is_due && self.ring.past.len() < RETIRED_KEKS_MAX && self.to_puncture().is_none()
    }

    /// Returns `true` if there are retired key-encryption keys and they can be destroyed, because
    /// no subject key is wrapped with them any more.
    pub fn may_settle(&self) -> bool {
        self.unrotated == 0 && !self.ring.past.is_empty()
    }

    /// Returns up to `count` keys that are still wrapped with a retired key-encryption key,
    /// starting after `from`.
    pub fn unrotated(&self, from: Option<KeyId>, count: usize) -> Vec<(KeyId, u32, WrappedV1)> {
        if self.unrotated == 0 {
            return Vec::new();
        }
        let behind = self.entries.range::<_, KeyId>((
            from.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded),
            std::ops::Bound::Unbounded,
        ));
        let keys = behind.filter_map(|(id, entry)| entry.key.map(|key| (*id, entry.generation, key)));
        keys.filter(|(_, _, key)| Some(key.ring) != self.ring.current).take(count).collect()
    }

    /// Returns the subjects whose keys have been destroyed, each with a generation number. All of
    /// the subject's keys with a lower generation are destroyed. No replica can decrypt the audit
    /// records that were encrypted with those keys.
    pub fn gone(&self) -> BTreeMap<SubjectId, u32> {
        let erased = self.entries.iter().filter(|(_, entry)| entry.generation > 0);
        let mut gone: BTreeMap<SubjectId, u32> = erased
            .filter_map(|(id, entry)| if let KeyId::Subject(id) = id { Some((*id, entry.generation)) } else { None })
            .collect();
        for (_, pending) in &self.erasing {
            // Exclude the key whose erasure is still in progress, which is generation
            // `pending.below - 1`. If an earlier generation is still being erased too, it has its
            // own entry in `erasing`.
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

    /// Returns `true` if `used` is the subject's current key, or a valid new key that the command
    /// will store. An audit record that is encrypted with any other key could not be decrypted
    /// later.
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

    /// Records that a subject's key was used, and stores the key if it is new. The caller must
    /// first validate `used` with [`Subjects::fits`].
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

    /// Records that data may have been encrypted with the subject's seed-derived key.
    pub(crate) fn record_use(&mut self, id: &SubjectId) {
        self.seen.note(seed::leaf_of(id.subject));
    }

    /// Revokes the subject's key. Returns `false` if the subject never used a key, or if it has not
    /// acted since its last erasure.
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

    /// Punctures the seed tree, so that an erased subject's key can no longer be derived. Returns
    /// `false` if that has already happened, or if the subject is now covered by a different seed
    /// than the command expects.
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

    /// Switches to a new key-encryption key. The first rotation also stores the partition's root
    /// seed.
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

    /// Stores keys that have been rewrapped with the current key-encryption key. Each replaces the
    /// copy that was wrapped with a retired key-encryption key.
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

    /// Completes up to [`ERASED_PER_LEAF`] erasures after all retired key-encryption keys have been
    /// destroyed. Returns `None` if `past` does not match the retired keys, or if no erasure is
    /// ready to complete.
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

    /// Replaces these keys with `newest`, the same partition's keys at a later time. `at` is this
    /// ledger's control revision. Returns the subjects that were erased in between.
    ///
    /// The revisions in `newest` belong to a history that is being discarded, and may be higher
    /// than `at`. They are lowered, or a future erasure would count as already rotated. Unfinished
    /// erasures start over with another rotation.
    pub(crate) fn adopt(&mut self, newest: &Self, at: ControlRevision) -> Vec<SubjectId> {
        let erased = newest.entries.iter().filter_map(|(id, entry)| match id {
            KeyId::Subject(id) if entry.generation > self.key(id).0 => Some(*id),
            _ => None,
        });
        let erased = erased.collect();
        let done_before = self.ring.done_rev.min(ControlRevision(at.0.saturating_sub(1)));

        *self = newest.clone();
        let ring = &mut self.ring;
        if self.erasing.is_empty() {
            ring.erased_rev = ring.erased_rev.min(at);
            ring.rotated_rev = ring.rotated_rev.min(at);
            ring.done_rev = ring.done_rev.min(at);
        } else {
            self.erasing.iter_mut().for_each(|(revision, _)| *revision = at);
            ring.erased_rev = at;
            ring.rotated_rev = done_before;
            ring.done_rev = done_before;
        }
        erased
    }

    /// Recomputes `unrotated` after a rotation or a snapshot restore.
    pub(crate) fn count_unrotated(&mut self) {
        let current = self.ring.current;
        let keys = self.entries.values().filter_map(|entry| entry.key);
        self.unrotated = keys.filter(|key| Some(key.ring) != current).count();
    }
}

#[cfg(test)]
mod tests;
