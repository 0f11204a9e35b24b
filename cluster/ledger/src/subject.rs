//! The encryption keys of data subjects, and their erasure by crypto-shredding.
//!
//! The body of an action's audit record is encrypted with the keys of its subjects: its tenant, its agent,
//! and the person that it concerns. The ledger stores these keys only *wrapped*, which means encrypted
//! under the partition's key-encryption key (KEK; see `key_store`). A subject's first key needs no storage,
//! because it is derived from a node of the partition's key tree (see `key_tree`). Tree nodes are also
//! wrapped and are never stored in plaintext.
//!
//! An erasure revokes the subject's key at one log position. From then on, no node decrypts the bodies that
//! were encrypted with that key. The partition then *punctures* its key tree: it replaces the subject's
//! tree node with tree nodes from which only the other subjects' keys can be derived. Next, it rotates to a
//! new KEK and rewraps the keys that depend on the old one. The erasure is complete when every replica has
//! destroyed the old KEK, because the copies of the erased key in old logs and snapshots can then never be
//! unwrapped. If an erased subject acts again, it gets a new, individually stored key.
//!
//! This module only keeps track of keys. It cannot unwrap or create them.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;

use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::{KEY_TREE_DEPTH, RETIRED_KEKS_MAX};

mod key_store;
mod key_tree;

pub(crate) use key_store::KeyStore;
pub use key_store::{BucketKeyV1, MisplacedSecret};
pub use key_tree::{CELL_DEPTH, KeyTreeNode, WrappedSecret};
pub(crate) use key_tree::{Cell, UsedLeaves};
use key_tree::{cell_of, leaf_of};

/// Size of a wrapped key in bytes.
pub const WRAPPED_BYTES: usize = 60;
/// Maximum number of erased subjects that one audit record lists.
pub const ERASED_PER_LEAF: usize = 16;
/// The generation that [`SubjectKeys::key`] returns for every subject of a deleted tenant.
pub const DELETED_GENERATION: u32 = u32::MAX;
/// Approximate memory of one stored secret, in bytes.
const SECRET_BYTES: usize = 120;
/// Approximate memory of the record of one erased subject, in bytes.
const ERASED_BYTES: usize = 48;

/// Id of a data subject, which is an agent, a person whom actions concern, or a whole tenant. Ids are
/// ordered like their leaves in the key tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SubjectId {
    /// Keyed id of the agent, person or tenant.
    pub subject: KeyedId,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
}

impl SubjectId {
    /// Returns the id of a tenant's own key, which all bodies of the tenant need. It has only one generation.
    pub fn of_tenant(tenant: KeyedId) -> Self {
        Self { subject: tenant, tenant }
    }
}

/// Id of a wrapped key in the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum KeyId {
    /// The individually stored key of a subject whose earlier key was erased.
    Subject(SubjectId),
    /// A tree node from which subject keys are derived.
    TreeNode(KeyTreeNode),
}

/// A key that is encrypted with a key-encryption key or a bucket key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct WrappedKeyV1 {
    /// Id of the key-encryption key or bucket key that wraps this key.
    pub kek_id: u64,
    /// The nonce, the encrypted key and the authentication tag.
    pub bytes: [u8; WRAPPED_BYTES],
}

impl WrappedKeyV1 {
    /// Returns the random nonce, which identifies this wrapping of the key.
    pub fn nonce(&self) -> [u8; 12] {
        *self.bytes.first_chunk().expect("a wrapped key is longer than its nonce")
    }
}

/// Identifies the subject key with which the node that proposed a command encrypted the body of the
/// audit record.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct KeyUseV1 {
    /// Generation of the key. It starts at 0 and increases each time the subject's key is erased.
    pub generation: u32,
    /// The value of [`SubjectKeys::tree_version`] when the key was read.
    pub tree_version: u32,
    /// A newly generated key, if the subject's earlier key was erased and it has no stored key.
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
    /// A random secret for the subject's cell, wrapped like the siblings. It is used unless `tree_node`
    /// is below the cell's root.
    pub cell_secret: WrappedKeyV1,
}

/// Command to move secrets into their buckets, and to rewrap bucket keys with a new key-encryption key.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RewrapV1 {
    /// New or existing bucket keys, wrapped with the current key-encryption key, each with its bucket.
    pub bucket_keys: Vec<(u16, BucketKeyV1)>,
    /// The id of each secret, the nonce of its stored copy, and the secret wrapped with its bucket's key.
    pub secrets: Vec<(KeyId, [u8; 12], WrappedKeyV1)>,
}

/// Records that a subject's key was erased.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ErasedV1 {
    /// The erased subject.
    pub subject: SubjectId,
    /// Generation of the subject's next key. All lower generations have been erased.
    pub next_generation: u32,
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
    /// Number of keys whose erasure is complete.
    pub(crate) destroyed_count: u64,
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

/// The keys that have been destroyed in a partition. No replica can decrypt the audit records that were
/// encrypted with them.
#[derive(Debug, Clone, Default)]
pub struct DestroyedKeys {
    generations: OrdMap<SubjectId, u32>,
    /// The lowest generation whose erasure is still in progress, for each subject that has one.
    pending: BTreeMap<SubjectId, u32>,
    count: u64,
}

/// Collects subjects, each with the lowest generation of its key that has not been destroyed.
impl FromIterator<(SubjectId, u32)> for DestroyedKeys {
    fn from_iter<T: IntoIterator<Item = (SubjectId, u32)>>(subjects: T) -> Self {
        let generations: OrdMap<SubjectId, u32> = subjects.into_iter().collect();
        let count = generations.values().map(|generation| u64::from(*generation)).sum();
        Self { generations, pending: BTreeMap::new(), count }
    }
}

impl DestroyedKeys {
    /// Returns `true` if this generation of a subject's key, or its tenant's key, has been destroyed.
    pub fn contains(&self, id: &SubjectId, generation: u32) -> bool {
        let first_live = |id: &SubjectId| self.pending.get(id).or(self.generations.get(id)).copied().unwrap_or(0);
        generation < first_live(id) || first_live(&SubjectId::of_tenant(id.tenant)) > 0
    }

    /// Returns the number of destroyed keys, which never decreases.
    pub fn count(&self) -> u64 {
        self.count
    }
}

/// The wrapped keys and tree nodes of one partition. Only erasures increase their number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubjectKeys {
    pub(crate) store: KeyStore,
    /// The generation of each erased subject's next key. Every other subject is in generation 0.
    pub(crate) generations: OrdMap<SubjectId, u32>,
    pub(crate) used_leaves: UsedLeaves,
    /// The number of punctures in each cell that has had one.
    pub(crate) cell_versions: OrdMap<u16, u32>,
    /// The erased subjects whose first key can still be derived from the tree.
    pub(crate) unpunctured: BTreeSet<SubjectId>,
    pub(crate) keks: KekState,
    /// Erased keys whose destruction has not been recorded in the audit log yet, in order of
    /// erasure.
    pub(crate) pending_erasures: Vec<(ControlRevision, ErasedV1)>,
}

impl SubjectKeys {
    /// Returns the current generation of a subject's key and the secret from which the key is
    /// derived. The secret is `None` if the subject needs a new key, or if its tenant was deleted.
    pub fn key(&self, id: &SubjectId) -> (u32, Option<WrappedSecret>) {
        if self.generations.contains_key(&SubjectId::of_tenant(id.tenant)) {
            return (DELETED_GENERATION, None);
        }
        let Some(generation) = self.generations.get(id) else {
            return (0, self.covering_node(id).map(|(_, secret)| secret));
        };
        let key_id = KeyId::Subject(*id);
        let secret = self.store.secrets.get(&key_id).map(|wrapped| WrappedSecret {
            wrapped: *wrapped,
            bucket_key: self.store.bucket_key_of(&key_id, wrapped),
            leaf: 0,
            depth: KEY_TREE_DEPTH,
        });
        (*generation, secret)
    }

    /// Returns a number that changes with every puncture in the cell of a subject or of its tenant. Such a
    /// puncture changes their keys if they have not been used yet.
    pub fn tree_version(&self, id: &SubjectId) -> u32 {
        let version_of = |subject| self.cell_versions.get(&cell_of(leaf_of(subject))).copied().unwrap_or(0);
        version_of(id.subject).wrapping_add(version_of(id.tenant))
    }

    /// Returns the deepest stored tree node above a subject's leaf, and its secret. Returns `None` if
    /// there is no key tree yet.
    fn covering_node(&self, id: &SubjectId) -> Option<(KeyTreeNode, WrappedSecret)> {
        let leaf = leaf_of(id.subject);
        // A node sorts before its descendants. Stored nodes are nested only within a cell, whose root
        // ends the search.
        let last = KeyTreeNode { first_leaf: leaf, depth: KEY_TREE_DEPTH };
        let range = KeyId::TreeNode(KeyTreeNode::ROOT)..=KeyId::TreeNode(last);
        for (key_id, wrapped) in self.store.secrets.range::<_, KeyId>(range).rev() {
            if let KeyId::TreeNode(tree_node) = key_id
                && tree_node.covers(leaf)
            {
                let bucket_key = self.store.bucket_key_of(key_id, wrapped);
                let secret = WrappedSecret { wrapped: *wrapped, bucket_key, leaf, depth: tree_node.depth };
                return Some((*tree_node, secret));
            }
        }
        None
    }

    /// Returns an erased subject whose key can still be derived from a tree node, together with
    /// that tree node. The tree node must be replaced (see [`PunctureV1`]) before the
    /// key-encryption key is rotated.
    pub fn next_puncture(&self) -> Option<(SubjectId, KeyTreeNode, WrappedSecret)> {
        let subject = self.unpunctured.first()?;
        let (tree_node, secret) = self.covering_node(subject)?;
        Some((*subject, tree_node, secret))
    }

    /// Returns the approximate memory of the state that erasures have added. The ledger applies every
    /// committed erasure, so the caller must check this before it commits another one.
    pub fn bytes(&self) -> usize {
        // The root exists without any erasure.
        self.store.secrets.len().saturating_sub(1) * SECRET_BYTES + self.generations.len() * ERASED_BYTES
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
        !self.keks.retired.is_empty() && !self.store.needs_retired_keks(self.keks.current)
    }

    /// Returns the bucket keys that are still wrapped with a retired key-encryption key, each with its bucket.
    pub fn stale_bucket_keys(&self) -> Vec<(u16, BucketKeyV1)> {
        if self.keks.retired.is_empty() {
            return Vec::new();
        }
        self.store.stale_bucket_keys(self.keks.current).collect()
    }

    /// Returns up to `count` secrets that are due to be rewrapped with the keys of their buckets.
    pub fn misplaced_secrets(&self, count: usize) -> Vec<MisplacedSecret> {
        self.store.misplaced().take(count).collect()
    }

    /// Returns the keys whose erasure is complete.
    pub fn destroyed_keys(&self) -> DestroyedKeys {
        let mut pending = BTreeMap::new();
        // The first pending erasure of a subject is that of its lowest generation.
        for (_, erased) in &self.pending_erasures {
            pending.entry(erased.subject).or_insert(erased.next_generation.saturating_sub(1));
        }
        DestroyedKeys { generations: self.generations.clone(), pending, count: self.keks.destroyed_count }
    }

    pub(crate) fn erasure_state(&self, control_rev: ControlRevision) -> ErasureState {
        ErasureState { control_rev, erased_rev: self.keks.erased_rev, completed_rev: self.keks.completed_rev }
    }

    /// Returns `true` if `key_use` is the subject's current key, or a valid new key that the
    /// command will store. An audit record that is encrypted with any other key could not be
    /// decrypted later.
    pub(crate) fn is_current_key(&self, id: &SubjectId, key_use: &KeyUseV1) -> bool {
        let (generation, secret) = self.key(id);
        let is_same_tree = key_use.tree_version == self.tree_version(id);
        if key_use.generation != generation || generation == DELETED_GENERATION || !is_same_tree {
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
                self.store.insert(KeyId::Subject(id), *new_key);
                self.used_leaves.insert(leaf_of(id.tenant));
            }
            // Generation 0 is derived from the tree, and any later generation is already stored.
            None if key_use.generation == 0 => self.record_derived_key_use(&id),
            None => {}
        }
    }

    /// Records that data may have been encrypted with the derived keys of the subject and its tenant.
    pub(crate) fn record_derived_key_use(&mut self, id: &SubjectId) {
        if self.used_leaves.insert(leaf_of(id.subject)) {
            self.used_leaves.insert(leaf_of(id.tenant));
        }
    }

    /// Revokes the subject's key. Returns `false` if the subject never used a key, or if it has not
    /// acted since its last erasure.
    pub(crate) fn erase(&mut self, subject: SubjectId, revision: ControlRevision) -> bool {
        let (generation, Some(_)) = self.key(&subject) else { return false };
        let leaf = KeyTreeNode { first_leaf: leaf_of(subject.subject), depth: KEY_TREE_DEPTH };
        if generation > 0 {
            self.store.destroy(&KeyId::Subject(subject));
        } else if self.used_leaves.may_contain(leaf) {
            self.unpunctured.insert(subject);
        } else {
            return false;
        }

        let next_generation = generation + 1;
        self.generations.insert(subject, next_generation);
        self.pending_erasures.push((revision, ErasedV1 { subject, next_generation }));
        self.keks.erased_rev = revision;
        true
    }

    /// Punctures the key tree, so that an erased subject's key can no longer be derived. Returns
    /// `false` if that has already happened, or if the subject is now covered by a different tree
    /// node than the command expects.
    pub(crate) fn puncture(&mut self, puncture: &PunctureV1) -> bool {
        let PunctureV1 { subject, tree_node, siblings, cell_secret } = puncture;
        let is_covering = self.covering_node(subject).is_some_and(|(covering, _)| covering == *tree_node);
        let has_all_siblings = siblings.len() == usize::from(KEY_TREE_DEPTH - tree_node.depth.min(KEY_TREE_DEPTH));
        let uses_current_kek =
            siblings.iter().chain([cell_secret]).all(|wrapped| Some(wrapped.kek_id) == self.keks.current);
        if !is_covering || !has_all_siblings || !uses_current_kek || !self.unpunctured.remove(subject) {
            return false;
        }

        let leaf = leaf_of(subject.subject);
        self.store.destroy(&KeyId::TreeNode(*tree_node));
        self.used_leaves.remove(leaf);
        for (sibling, wrapped) in tree_node.siblings_on_path(leaf).zip(siblings) {
            if sibling.depth <= CELL_DEPTH || self.has_uncovered_use(sibling) {
                self.store.insert(KeyId::TreeNode(sibling), *wrapped);
            }
        }
        self.store.insert(KeyId::TreeNode(KeyTreeNode::cell(leaf)), *cell_secret);
        *self.cell_versions.entry(cell_of(leaf)).or_default() += 1;
        true
    }

    /// Returns `true` if a leaf below `node` may be in use, and no stored node at or below `node` covers it.
    fn has_uncovered_use(&self, node: KeyTreeNode) -> bool {
        if !self.used_leaves.may_contain(node) || self.store.secrets.contains_key(&KeyId::TreeNode(node)) {
            return false;
        }
        let next = self.store.secrets.range::<_, KeyId>(KeyId::TreeNode(node)..).next();
        let has_stored_descendant = matches!(next, Some((KeyId::TreeNode(next), _)) if node.covers(next.first_leaf));
        !has_stored_descendant || node.children().into_iter().any(|child| self.has_uncovered_use(child))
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
            self.store.insert(KeyId::TreeNode(KeyTreeNode::ROOT), root);
        } else {
            self.store.rotate();
        }
        self.keks.retired.extend(self.keks.current);
        self.keks.current = Some(kek_id);
        self.keks.rotated_rev = control_rev;
        true
    }

    /// Stores rewrapped bucket keys and secrets. Returns `true` if any of them changed.
    pub(crate) fn rewrap(&mut self, rewrap: &RewrapV1) -> bool {
        self.store.rewrap(rewrap, self.keks.current)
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
            self.store.retired_bucket_keys.clear();
        }
        self.keks.destroyed_count += completed.len() as u64;
        for erased in &completed {
            if erased.subject == SubjectId::of_tenant(erased.subject.tenant) {
                self.forget_subjects_of(erased.subject.tenant);
            }
        }
        Some(completed)
    }

    /// Removes the generations and stored keys of a tenant's subjects, once the tenant's key is destroyed.
    fn forget_subjects_of(&mut self, tenant: KeyedId) {
        let is_obsolete = |id: &&SubjectId| id.tenant == tenant && id.subject != tenant;
        let obsolete: Vec<SubjectId> = self.generations.keys().filter(is_obsolete).copied().collect();
        for id in obsolete {
            self.generations.remove(&id);
            self.store.discard(&KeyId::Subject(id));
        }
    }

    /// Replaces these keys with `newest`, the same partition's keys at a later time. `control_rev`
    /// is this ledger's control revision. Returns the subjects that were erased in between.
    ///
    /// The revisions in `newest` belong to a history that is being discarded, and may be higher
    /// than `control_rev`. They are lowered, or a future erasure would count as already rotated.
    /// Unfinished erasures start over with another rotation.
    pub(crate) fn adopt(&mut self, newest: &Self, control_rev: ControlRevision) -> Vec<SubjectId> {
        let is_newly_erased = |(id, generation): &(&SubjectId, &u32)| **generation > self.key(id).0;
        let erased = newest.generations.iter().filter(is_newly_erased).map(|(id, _)| *id).collect();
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
}

#[cfg(test)]
mod tests;
