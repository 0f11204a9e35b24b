//! The encryption keys of data subjects, and their erasure by crypto-shredding.
//!
//! The body of an action's audit record is encrypted with the keys of its subjects. The ledger
//! stores these keys only *wrapped*, which means encrypted with the partition's key-encryption key
//! (KEK). A subject's first key needs no storage, because it is derived from a node of the
//! partition's key tree (see `key_tree`). Tree nodes are also wrapped with the KEK and are never
//! stored in plaintext.
//!
//! An erasure revokes the subject's key at one log position. From then on, no node decrypts the
//! bodies that were encrypted with that key. The partition then *punctures* its key tree: it
//! replaces the subject's tree node with tree nodes from which only the other subjects' keys can be
//! derived. Next, it rotates to a new KEK and rewraps the remaining keys. The erasure is complete
//! when every replica has destroyed the old KEK, because the copies of the erased key in old logs
//! and snapshots can then never be unwrapped. If an erased subject acts again, it gets a new,
//! individually stored key.
//!
//! This module only keeps track of keys. It cannot unwrap or create them.

use std::collections::BTreeMap;

use imbl::OrdMap;

use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::{KEY_TREE_DEPTH, RETIRED_KEKS_MAX};

mod key_tree;

pub use key_tree::{KeyTreeNode, UsageBitmap, WrappedSecret};

/// Size of a wrapped key in bytes.
pub const WRAPPED_BYTES: usize = 60;
/// Maximum number of erased subjects that one audit record lists.
pub const ERASED_PER_LEAF: usize = 16;

/// Id of a data subject, which is an agent or a person whom actions concern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SubjectId {
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent or person.
    pub subject: KeyedId,
}

/// Id of a wrapped key in the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum KeyId {
    /// The individually stored key of a subject whose earlier key was erased.
    Subject(SubjectId),
    /// A tree node from which subject keys are derived.
    TreeNode(KeyTreeNode),
}

/// A key that is encrypted with a key-encryption key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct WrappedKeyV1 {
    /// Id of the key-encryption key that wraps this key.
    pub kek_id: u64,
    /// The nonce, the encrypted key and the authentication tag.
    pub bytes: [u8; WRAPPED_BYTES],
}

/// Identifies the subject key with which the node that proposed a command encrypted the body of the
/// audit record.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct KeyUseV1 {
    /// Generation of the key. It starts at 0 and increases each time the subject's key is erased.
    pub generation: u32,
    /// A newly generated key, if the subject has no stored key and none can be derived from a tree
    /// node.
    pub new_key: Option<Box<WrappedKeyV1>>,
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
    pub kek_id: u64,
    /// The root of the partition's key tree, wrapped with the new key-encryption key. It is `None`
    /// if the partition already has a key tree.
    pub root: Option<WrappedKeyV1>,
}

/// Command to puncture the key tree for an erased subject. It replaces the subject's tree node with
/// tree nodes from which only the other subjects' keys can be derived.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct PunctureV1 {
    /// The erased subject.
    pub subject: SubjectId,
    /// The tree node from which the subject's key is derived.
    pub tree_node: KeyTreeNode,
    /// The replacement tree nodes, which are the [siblings](KeyTreeNode::siblings_on_path) of the
    /// nodes on the path to the subject's leaf in the key tree. They are wrapped with the current
    /// key-encryption key.
    pub siblings: Vec<WrappedKeyV1>,
}

/// Command to store the keys that remain after an erasure, rewrapped with the new key-encryption
/// key.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RewrapV1 {
    /// The id and generation of each key, and the key wrapped with the new key-encryption key. Keys
    /// that have been erased since the command was built are ignored.
    pub keys: Vec<(KeyId, u32, WrappedKeyV1)>,
}

/// Records that a subject's key was erased.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ErasedV1 {
    /// The erased subject.
    pub subject: SubjectId,
    /// Generation of the subject's next key. All lower generations have been erased.
    pub next_generation: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct KeyEntry {
    pub(crate) generation: u32,
    pub(crate) key: Option<WrappedKeyV1>,
}

/// The ids of the partition's key-encryption keys, and the progress of their rotation.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct KekState {
    /// Id of the key-encryption key that is currently used for wrapping.
    pub(crate) current: Option<u64>,
    /// Ids of the retired key-encryption keys whose destruction has not been confirmed yet.
    pub(crate) retired: Vec<u64>,
    /// The control revision at the last rotation of the key-encryption key. All erasures up to this
    /// revision happened before that rotation.
    pub(crate) rotated_rev: ControlRevision,
    /// Erasures up to this revision are complete.
    pub(crate) completed_rev: ControlRevision,
    /// Revision of the last erasure that removed a key from this partition.
    pub(crate) erased_rev: ControlRevision,
}

/// Progress of the erasures in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ErasureState {
    /// Latest control revision that the partition has applied. Each erasure is requested at such a
    /// revision.
    pub control_rev: ControlRevision,
    /// Revision of the last erasure that removed a key from this partition.
    pub erased_rev: ControlRevision,
    /// Erasures up to this revision are complete.
    pub completed_rev: ControlRevision,
}

impl ErasureState {
    /// Returns `true` if the data erased at `revision` can no longer be decrypted from any copy of
    /// this partition.
    ///
    /// An erasure may find no key to remove because an earlier erasure has already removed it. Such
    /// an erasure is complete only when all earlier erasures are complete.
    pub fn is_complete(&self, revision: ControlRevision) -> bool {
        self.control_rev >= revision && self.completed_rev >= self.erased_rev.min(revision)
    }
}

/// The wrapped keys and tree nodes of one partition. Each key or tree node takes about 110 bytes,
/// and only erasures increase their number.
#[derive(Debug, Clone, Default)]
pub struct SubjectKeys {
    pub(crate) entries: OrdMap<KeyId, KeyEntry>,
    /// The parts of the key tree from which a subject key has been used.
    pub(crate) used_subtrees: UsageBitmap,
    pub(crate) keks: KekState,
    /// Erased keys whose destruction has not been recorded in the audit log yet, in order of
    /// erasure.
    pub(crate) pending_erasures: Vec<(ControlRevision, ErasedV1)>,
    /// Number of keys that are still wrapped with a retired key-encryption key. It is derived from
    /// `entries`.
    pub(crate) unrotated_count: usize,
}

impl SubjectKeys {
    /// Returns the current generation of a subject's key and the secret from which the key is
    /// derived. The secret is `None` if the subject needs a new key.
    pub fn key(&self, id: &SubjectId) -> (u32, Option<WrappedSecret>) {
        match self.entries.get(&KeyId::Subject(*id)) {
            Some(entry) => (entry.generation, entry.key.map(WrappedSecret::from_subject_key)),
            None => (0, self.covering_node(id).map(|(_, secret)| secret)),
        }
    }

    /// Returns the stored tree node from which a subject's first key is derived, and its secret.
    /// Returns `None` if the subject's leaf has been punctured, or if there is no key tree yet.
    fn covering_node(&self, id: &SubjectId) -> Option<(KeyTreeNode, WrappedSecret)> {
        let leaf = key_tree::leaf_of(id.subject);
        // Each tree node covers its own range of leaves in the key tree, and the ranges do not
        // overlap. Only the last tree node that starts at or before this leaf can therefore cover
        // it.
        let range = KeyId::TreeNode(KeyTreeNode::ROOT)..=KeyId::TreeNode(KeyTreeNode {
            first_leaf: leaf,
            depth: KEY_TREE_DEPTH,
        });
        let (KeyId::TreeNode(tree_node), entry) = self.entries.range::<_, KeyId>(range).next_back()? else {
            return None;
        };
        let wrapped = entry.key.filter(|_| tree_node.covers(leaf))?;
        Some((*tree_node, WrappedSecret { wrapped, leaf, depth: tree_node.depth }))
    }

    /// Returns an erased subject whose key can still be derived from a tree node, together with
    /// that tree node. The tree node must be replaced (see [`PunctureV1`]) before the
    /// key-encryption key is rotated.
    pub fn next_puncture(&self) -> Option<(SubjectId, KeyTreeNode, WrappedSecret)> {
        // Only a subject's first key is derived from the tree.
        let first_erasures = self.pending_erasures.iter().filter(|(_, erased)| erased.next_generation == 1);
        let mut candidates = first_erasures.filter_map(|(_, ErasedV1 { subject, .. })| {
            let (tree_node, secret) = self.covering_node(subject)?;
            Some((*subject, tree_node, secret))
        });
        candidates.next()
    }

    /// Returns the number of erased subjects, including those whose erasure is in progress. The ledger
    /// applies every committed erasure, so the caller must check this number before it commits another one.
    pub fn erased_count(&self) -> usize {
        // Subjects sort before tree nodes, and only an erased subject has an entry.
        self.entries.keys().take_while(|id| matches!(id, KeyId::Subject(_))).count()
    }

    /// Returns the id of the current key-encryption key.
    pub fn current_kek_id(&self) -> Option<u64> {
        self.keks.current
    }

    /// Returns the ids of the retired key-encryption keys that must be destroyed.
    pub fn retired_kek_ids(&self) -> &[u64] {
        &self.keks.retired
    }

    /// Returns `true` if the partition needs a new key-encryption key. It needs one if it has none
    /// yet, or if a subject key has been erased since the last rotation. In the second case, the
    /// key tree must be punctured first, so that the erased key can no longer be derived.
    pub fn needs_rotation(&self) -> bool {
        let is_due = self.keks.current.is_none() || self.keks.erased_rev > self.keks.rotated_rev;
        is_due && self.keks.retired.len() < RETIRED_KEKS_MAX && self.next_puncture().is_none()
    }

    /// Returns `true` if there are retired key-encryption keys and they can be destroyed, because
    /// no subject key is wrapped with them any more.
    pub fn may_complete_erasures(&self) -> bool {
        self.unrotated_count == 0 && !self.keks.retired.is_empty()
    }

    /// Returns up to `count` keys that are still wrapped with a retired key-encryption key,
    /// starting after `after`.
    pub fn unrotated_keys(&self, after: Option<KeyId>, count: usize) -> Vec<(KeyId, u32, WrappedKeyV1)> {
        if self.unrotated_count == 0 {
            return Vec::new();
        }
        let remaining = self.entries.range::<_, KeyId>((
            after.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded),
            std::ops::Bound::Unbounded,
        ));
        let keys = remaining.filter_map(|(id, entry)| entry.key.map(|key| (*id, entry.generation, key)));
        keys.filter(|(_, _, key)| Some(key.kek_id) != self.keks.current).take(count).collect()
    }

    /// Returns the subjects whose keys have been destroyed, each with a generation number. All of
    /// the subject's keys with a lower generation are destroyed. No replica can decrypt the audit
    /// records that were encrypted with those keys.
    pub fn destroyed_generations(&self) -> BTreeMap<SubjectId, u32> {
        let erased = self.entries.iter().filter(|(_, entry)| entry.generation > 0);
        let mut destroyed: BTreeMap<SubjectId, u32> = erased
            .filter_map(|(id, entry)| if let KeyId::Subject(id) = id { Some((*id, entry.generation)) } else { None })
            .collect();
        for (_, pending) in &self.pending_erasures {
            // Exclude the key whose erasure is still in progress, which is generation
            // `pending.next_generation - 1`. If an earlier generation is still being erased too, it
            // has its own entry in `pending_erasures`.
            if let Some(next_generation) = destroyed.get_mut(&pending.subject) {
                *next_generation = (*next_generation).min(pending.next_generation.saturating_sub(1));
            }
        }
        destroyed.retain(|_, next_generation| *next_generation > 0);
        destroyed
    }

    pub(crate) fn erasure_state(&self, control_rev: ControlRevision) -> ErasureState {
        ErasureState { control_rev, erased_rev: self.keks.erased_rev, completed_rev: self.keks.completed_rev }
    }

    /// Returns `true` if `key_use` is the subject's current key, or a valid new key that the
    /// command will store. An audit record that is encrypted with any other key could not be
    /// decrypted later.
    pub(crate) fn is_current_key(&self, id: &SubjectId, key_use: &KeyUseV1) -> bool {
        let (generation, secret) = self.key(id);
        if key_use.generation != generation {
            return false;
        }
        match (secret, &key_use.new_key) {
            (Some(_), None) => true,
            // An earlier command has already stored the same new key.
            (Some(secret), Some(new_key)) => secret.is_subject_key() && secret.wrapped == **new_key,
            (None, None) => false,
            (None, Some(new_key)) => Some(new_key.kek_id) == self.keks.current,
        }
    }

    /// Records that a subject's key was used, and stores the key if it is new. The caller must
    /// first validate `key_use` with [`SubjectKeys::is_current_key`].
    pub(crate) fn record_key_use(&mut self, id: SubjectId, key_use: &KeyUseV1) {
        match key_use.new_key.as_deref() {
            Some(new_key) => {
                let new = KeyEntry { generation: key_use.generation, key: None };
                self.entries.entry(KeyId::Subject(id)).or_insert(new).key.get_or_insert(*new_key);
            }
            // Generation 0 is derived from the tree, and any later generation is already stored.
            None if key_use.generation == 0 => self.record_derived_key_use(&id),
            None => {}
        }
    }

    /// Records that data may have been encrypted with the subject's derived key.
    pub(crate) fn record_derived_key_use(&mut self, id: &SubjectId) {
        self.used_subtrees.insert(key_tree::leaf_of(id.subject));
    }

    /// Revokes the subject's key. Returns `false` if the subject never used a key, or if it has not
    /// acted since its last erasure.
    pub(crate) fn erase(&mut self, subject: SubjectId, revision: ControlRevision) -> bool {
        let next_generation = match self.entries.get_mut(&KeyId::Subject(subject)) {
            Some(entry) => {
                let Some(key) = entry.key.take() else { return false };
                self.unrotated_count -= usize::from(Some(key.kek_id) != self.keks.current);
                entry.generation = entry.generation.saturating_add(1);
                entry.generation
            }
            // A subject without an entry can only have used its derived key.
            None if !self.used_subtrees.may_contain(key_tree::leaf_of(subject.subject)) => return false,
            None => {
                self.entries.insert(KeyId::Subject(subject), KeyEntry { generation: 1, key: None });
                1
            }
        };
        self.pending_erasures.push((revision, ErasedV1 { subject, next_generation }));
        self.keks.erased_rev = revision;
        true
    }

    /// Punctures the key tree, so that an erased subject's key can no longer be derived. Returns
    /// `false` if that has already happened, or if the subject is now covered by a different tree
    /// node than the command expects.
    pub(crate) fn puncture(&mut self, puncture: &PunctureV1) -> bool {
        let PunctureV1 { subject, tree_node, siblings } = puncture;
        let covering = self.covering_node(subject).filter(|(covering, _)| covering == tree_node);
        let is_erased = self.entries.get(&KeyId::Subject(*subject)).is_some_and(|entry| entry.generation > 0);
        let has_all_siblings = siblings.len() == usize::from(KEY_TREE_DEPTH - tree_node.depth.min(KEY_TREE_DEPTH));
        let uses_current_kek = siblings.iter().all(|wrapped| Some(wrapped.kek_id) == self.keks.current);
        let Some((_, secret)) = covering.filter(|_| is_erased && has_all_siblings && uses_current_kek) else {
            return false;
        };

        self.entries.remove(&KeyId::TreeNode(*tree_node));
        self.unrotated_count -= usize::from(Some(secret.wrapped.kek_id) != self.keks.current);
        for (tree_node, wrapped) in tree_node.siblings_on_path(secret.leaf).zip(siblings) {
            self.entries.insert(KeyId::TreeNode(tree_node), KeyEntry { generation: 0, key: Some(*wrapped) });
        }
        true
    }

    /// Switches to a new key-encryption key. The first rotation also stores the root of the
    /// partition's key tree. Returns `false` if no rotation is due, if the key's id is current or
    /// retired, or if the first rotation has no valid root.
    pub(crate) fn rotate(&mut self, rotation: &RotationV1, control_rev: ControlRevision) -> bool {
        let RotationV1 { kek_id, root } = *rotation;
        if self.keks.current == Some(kek_id) || self.keks.retired.contains(&kek_id) || !self.needs_rotation() {
            return false;
        }
        if self.keks.current.is_none() {
            let Some(root) = root.filter(|root| root.kek_id == kek_id) else { return false };
            self.entries.insert(KeyId::TreeNode(KeyTreeNode::ROOT), KeyEntry { generation: 0, key: Some(root) });
        }
        self.keks.retired.extend(self.keks.current);
        self.keks.current = Some(kek_id);
        self.keks.rotated_rev = control_rev;
        self.count_unrotated();
        true
    }

    /// Stores keys that have been rewrapped with the current key-encryption key. Each replaces the
    /// copy that was wrapped with a retired key-encryption key. Returns `true` if any key changed.
    pub(crate) fn rewrap(&mut self, rewrap: &RewrapV1) -> bool {
        let current = self.keks.current;
        let mut changed = false;
        for (id, generation, wrapped) in rewrap.keys.iter().filter(|(_, _, wrapped)| Some(wrapped.kek_id) == current) {
            let Some(entry) = self.entries.get_mut(id).filter(|entry| entry.generation == *generation) else {
                continue;
            };
            let Some(key) = entry.key.as_mut().filter(|key| Some(key.kek_id) != current) else { continue };
            *key = *wrapped;
            self.unrotated_count -= 1;
            changed = true;
        }
        changed
    }

    /// Completes up to [`ERASED_PER_LEAF`] erasures after all retired key-encryption keys have been
    /// destroyed. Returns `None` if `retired_kek_ids` does not match the retired keys, or if no
    /// erasure is ready to complete.
    pub(crate) fn complete_erasures(&mut self, retired_kek_ids: &[u64]) -> Option<Vec<ErasedV1>> {
        if !self.may_complete_erasures() || retired_kek_ids != self.keks.retired {
            return None;
        }
        let rotated_rev = self.keks.rotated_rev;
        let ready_count = self.pending_erasures.iter().take_while(|(revision, _)| *revision <= rotated_rev).count();
        let completed: Vec<ErasedV1> =
            self.pending_erasures.drain(..ready_count.min(ERASED_PER_LEAF)).map(|(_, erased)| erased).collect();
        if completed.len() == ready_count {
            self.keks.completed_rev = rotated_rev;
            self.keks.retired.clear();
        }
        Some(completed)
    }

    /// Replaces these keys with `newest`, the same partition's keys at a later time. `control_rev`
    /// is this ledger's control revision. Returns the subjects that were erased in between.
    ///
    /// The revisions in `newest` belong to a history that is being discarded, and may be higher
    /// than `control_rev`. They are lowered, or a future erasure would count as already rotated.
    /// Unfinished erasures start over with another rotation.
    pub(crate) fn adopt(&mut self, newest: &Self, control_rev: ControlRevision) -> Vec<SubjectId> {
        let erased = newest.entries.iter().filter_map(|(id, entry)| match id {
            KeyId::Subject(id) if entry.generation > self.key(id).0 => Some(*id),
            _ => None,
        });
        let erased = erased.collect();
        let completed_before = self.keks.completed_rev.min(ControlRevision(control_rev.0.saturating_sub(1)));

        *self = newest.clone();
        let keks = &mut self.keks;
        if self.pending_erasures.is_empty() {
            keks.erased_rev = keks.erased_rev.min(control_rev);
            keks.rotated_rev = keks.rotated_rev.min(control_rev);
            keks.completed_rev = keks.completed_rev.min(control_rev);
        } else {
            self.pending_erasures.iter_mut().for_each(|(revision, _)| *revision = control_rev);
            keks.erased_rev = control_rev;
            keks.rotated_rev = completed_before;
            keks.completed_rev = completed_before;
        }
        erased
    }

    /// Recomputes `unrotated_count` after a rotation or a snapshot restore.
    pub(crate) fn count_unrotated(&mut self) {
        let current = self.keks.current;
        let keys = self.entries.values().filter_map(|entry| entry.key);
        self.unrotated_count = keys.filter(|key| Some(key.kek_id) != current).count();
    }
}

#[cfg(test)]
mod tests;
