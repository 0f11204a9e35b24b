//! The key derivation tree, from which the first key of every data subject is derived.
//!
//! A partition sees too many subjects to store a key for each, because they include agents that
//! exist for a single session and every person those agents deal with. A subject's first key is
//! therefore derived from a node of the tree, and needs no storage until the subject is erased.
//!
//! The key tree is a binary tree with [`KEY_TREE_DEPTH`] levels. The leading bits of a subject's keyed
//! id select its leaf. The secret of a node yields the secrets of its two children through a
//! one-way function (`nethical_audit::keys::subject::derive_descendant`). A new partition stores
//! only the root.
//!
//! An erasure *punctures* the tree at one leaf. It follows the path from the covering node down to
//! that leaf. The sibling of each node on the path is stored, and the covering node is deleted.
//! Every other leaf can still be derived from the stored nodes, but the punctured leaf cannot. This
//! is a puncturable pseudorandom function based on the GGM construction (Goldreich, Goldwasser and
//! Micali, "How to construct random functions", 1986).
//!
//! Most siblings near the bottom of the tree cover no leaf that was ever used, so they are not stored.
//! The subtree at depth [`CELL_DEPTH`] that contains the leaf is called its *cell*. The cell gets a new
//! random secret, from which its leaves are derived unless a deeper stored node covers them. A used leaf
//! thus keeps its key, while an unused leaf gets another one. The tree never has more stored nodes than
//! cells and used leaves together, however many subjects are erased, as long as no cell is saturated
//! (see [`UsedLeaves`]).
//!
//! Two subjects share a leaf with a probability of one in 2^48. Erasing one of them then erases
//! both keys.

use imbl::OrdMap;

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::KEY_TREE_DEPTH;

use super::WrappedKeyV1;

/// Depth of the subtrees that get a new secret when one of their leaves is punctured.
pub const CELL_DEPTH: u8 = 16;
/// Maximum number of used leaves that are listed for one cell. This bounds [`UsedLeaves`] to 64 MiB, which
/// is reached at about 16 million subjects.
const LEAVES_PER_CELL_MAX: usize = 256;
// The position of a leaf within its cell is stored as a `u32`.
const _: () = assert!(KEY_TREE_DEPTH - CELL_DEPTH == 32);

/// Returns the number of the cell that contains a leaf.
pub(super) fn cell_of(leaf: u64) -> u16 {
    (leaf >> (KEY_TREE_DEPTH - CELL_DEPTH)) as u16
}

/// Returns the number of a subject's leaf in the key tree. It consists of the leading bits of the
/// subject's keyed id, which is a pseudorandom hash of its name.
pub(super) fn leaf_of(subject: KeyedId) -> u64 {
    let prefix = u64::from_be_bytes(*subject.0.first_chunk().expect("a keyed id has 16 bytes"));
    prefix >> (64 - KEY_TREE_DEPTH)
}

/// The position of a node in the key tree, given by the first leaf that it covers and by its depth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct KeyTreeNode {
    /// Number of the first leaf that the node covers.
    pub first_leaf: u64,
    /// Number of edges between the root and the node.
    pub depth: u8,
}

impl KeyTreeNode {
    /// The root of the tree, which is the only stored node of a new partition.
    pub const ROOT: KeyTreeNode = KeyTreeNode { first_leaf: 0, depth: 0 };

    /// Returns the root of the cell that contains `leaf`.
    pub(super) fn cell(leaf: u64) -> Self {
        Self { first_leaf: u64::from(cell_of(leaf)) << (KEY_TREE_DEPTH - CELL_DEPTH), depth: CELL_DEPTH }
    }

    /// Returns `true` if this position is a node of the tree. Invalid positions can only come from
    /// corrupt data.
    pub(crate) fn is_valid(self) -> bool {
        self.depth <= KEY_TREE_DEPTH
            && self.first_leaf >> KEY_TREE_DEPTH == 0
            && self.first_leaf == self.ancestor_first_leaf(self.first_leaf)
    }

    /// Returns `true` if `leaf` is in the subtree of this node.
    pub(super) fn covers(self, leaf: u64) -> bool {
        self.ancestor_first_leaf(leaf) == self.first_leaf
    }

    /// Returns the two nodes below this one, which must not be a leaf.
    pub(super) fn children(self) -> [Self; 2] {
        let depth = self.depth + 1;
        [0, 1].map(|bit| Self { first_leaf: self.first_leaf | bit << (KEY_TREE_DEPTH - depth), depth })
    }

    /// Returns the sibling of each node on the path from this node down to `leaf`, from top to
    /// bottom.
    pub fn siblings_on_path(self, leaf: u64) -> impl Iterator<Item = KeyTreeNode> {
        (self.depth + 1..=KEY_TREE_DEPTH).map(move |depth| {
            let height = KEY_TREE_DEPTH - depth;
            KeyTreeNode { first_leaf: (leaf >> height ^ 1) << height, depth }
        })
    }

    /// Finds the ancestor of `leaf` at this node's depth, and returns that ancestor's first leaf.
    fn ancestor_first_leaf(self, leaf: u64) -> u64 {
        let height = KEY_TREE_DEPTH - self.depth;
        leaf >> height << height
    }
}

/// A wrapped secret, together with the derivation path from that secret to a subject's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrappedSecret {
    /// The wrapped secret, which is either a tree node or the subject's individually stored key.
    pub wrapped: WrappedKeyV1,
    /// The bucket key that wraps the secret, or `None` if a key-encryption key wraps it directly.
    pub bucket_key: Option<WrappedKeyV1>,
    pub(super) leaf: u64,
    pub(super) depth: u8,
}

impl WrappedSecret {
    /// Returns `true` if the secret is the subject's key itself.
    pub(super) fn is_subject_key(&self) -> bool {
        self.depth == KEY_TREE_DEPTH
    }

    /// Returns the derivation path from the secret to the subject's key, where `false` selects the
    /// first child. The path is empty if the secret is the key itself.
    pub fn path_bits(&self) -> impl Iterator<Item = bool> + use<> {
        let leaf = self.leaf;
        (self.depth..KEY_TREE_DEPTH).map(move |depth| leaf >> (KEY_TREE_DEPTH - 1 - depth) & 1 == 1)
    }
}

/// What is known about the use of one cell's leaves.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct Cell {
    /// The positions of the used leaves within the cell, in ascending order. Empty if the cell is saturated.
    leaves: Vec<u32>,
    /// Whether there were too many leaves to list, so that all of them count as used.
    is_saturated: bool,
}

/// The leaves of the key tree from which a key has been used, at 4 bytes each.
///
/// Erasing a subject whose leaf is not listed needs no work. In a *saturated* cell, every erasure stores
/// all the siblings on its path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UsedLeaves(pub(crate) OrdMap<u16, Cell>);

impl UsedLeaves {
    /// Adds a leaf. Returns `false` if it is known to have been used before.
    pub(super) fn insert(&mut self, leaf: u64) -> bool {
        // Almost every decision uses a known leaf, and must not copy a node that a snapshot shares.
        let index = match self.0.get(&cell_of(leaf)) {
            Some(cell) if cell.is_saturated => return true,
            Some(cell) => match cell.leaves.binary_search(&(leaf as u32)) {
                Ok(_) => return false,
                Err(index) => index,
            },
            None => 0,
        };
        let cell = self.0.entry(cell_of(leaf)).or_default();
        if cell.leaves.len() < LEAVES_PER_CELL_MAX {
            cell.leaves.insert(index, leaf as u32);
        } else {
            *cell = Cell { leaves: Vec::new(), is_saturated: true };
        }
        true
    }

    pub(super) fn remove(&mut self, leaf: u64) {
        if let Some(cell) = self.0.get_mut(&cell_of(leaf)) {
            cell.leaves.retain(|used| *used != leaf as u32);
        }
    }

    /// Returns `true` if a leaf below `node` may have been used. The node must be within one cell.
    pub(super) fn may_contain(&self, node: KeyTreeNode) -> bool {
        let Some(cell) = self.0.get(&cell_of(node.first_leaf)) else { return false };
        let first_leaf = KeyTreeNode::cell(node.first_leaf).first_leaf;
        cell.is_saturated || cell.leaves.iter().any(|position| node.covers(first_leaf | u64::from(*position)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LEAVES: u64 = 1 << KEY_TREE_DEPTH;

    proptest! {
        /// After any sequence of punctures, every leaf that was not punctured is covered by exactly
        /// one node.
        #[test]
        fn the_sibling_seeds_of_a_path_cover_every_leaf_except_the_punctured_one(
            gone in prop::collection::btree_set(prop_oneof![0..40u64, 0..LEAVES], 1..12),
            others in prop::collection::vec(prop_oneof![0..40u64, 0..LEAVES], 40),
        ) {
            let mut seeds = vec![KeyTreeNode::ROOT];
            for leaf in &gone {
                let place = seeds.iter().position(|tree_node| tree_node.covers(*leaf)).expect("not taken out yet");
                let tree_node = seeds.swap_remove(place);
                seeds.extend(tree_node.siblings_on_path(*leaf));
            }
            prop_assert!(seeds.iter().all(|tree_node| tree_node.is_valid()));
            for leaf in others.iter().chain(&gone) {
                let above = seeds.iter().filter(|tree_node| tree_node.covers(*leaf)).count();
                prop_assert_eq!(above, usize::from(!gone.contains(leaf)), "leaf {}", leaf);
            }
        }
    }

    #[test]
    fn the_path_bits_lead_to_the_leaf() {
        let leaf = 0b101 << (KEY_TREE_DEPTH - 3) | 1;
        let wrapped = WrappedKeyV1 { kek_id: 0, bytes: [0; 60] };
        let held = WrappedSecret { wrapped, bucket_key: None, leaf, depth: 0 };
        let path_bits: Vec<bool> = held.path_bits().collect();
        assert_eq!((path_bits.len(), &path_bits[..4]), (usize::from(KEY_TREE_DEPTH), &[true, false, true, false][..]));
        assert_eq!(path_bits.last(), Some(&true));
        let height = WrappedSecret { depth: 2, ..held };
        assert_eq!(height.path_bits().collect::<Vec<_>>(), path_bits[2..]);
        assert_eq!(WrappedSecret { depth: KEY_TREE_DEPTH, ..held }.path_bits().count(), 0);
    }
}
