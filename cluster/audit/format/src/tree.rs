//! The RFC 6962 Merkle tree with SHA-256: hashes, proofs and their verification. No storage.
//!
//! [`frontier::Frontier`] computes only roots. Apply keeps one per group, and snapshots contain it.
//! [`tiles::TileTree`] also builds proofs. Verification follows RFC 9162, sections 2.1.3.2 and
//! 2.1.4.2.

use sha2::{Digest, Sha256};

pub mod batch;
pub mod frontier;
pub mod tiles;

pub use batch::Batch;
pub use frontier::Frontier;
use tiles::split_at;
pub use tiles::{TILE_LEAVES, TileTree, TreeError};

/// A SHA-256 value.
pub type Hash = [u8; 32];

/// SHA-256(0x00 ‖ leaf).
pub fn leaf_hash(leaf: &[u8]) -> Hash {
    Sha256::new_with_prefix([0]).chain_update(leaf).finalize().into()
}

/// SHA-256(0x01 ‖ left ‖ right).
pub fn node_hash(left: &Hash, right: &Hash) -> Hash {
    let mut bytes = [1; 65];
    bytes[1..33].copy_from_slice(left);
    bytes[33..].copy_from_slice(right);
    Sha256::digest(bytes).into()
}

/// Root of the empty tree: SHA-256 of no bytes.
pub fn empty_root() -> Hash {
    Sha256::digest([]).into()
}

/// Root of the tree over these leaf hashes. Costs one hash per leaf. Use it for tests, tiles and
/// short lists.
pub fn root_of(leaves: &[Hash]) -> Hash {
    let mut frontier = Frontier::default();
    leaves.iter().for_each(|leaf| frontier.append(*leaf));
    frontier.root()
}

/// True if `proof` shows that the leaf with `leaf_hash` has position `index` in the tree of `size`
/// leaves with `root` (RFC 9162, 2.1.3.2).
pub fn verify_inclusion(leaf_hash: &Hash, index: u64, size: u64, proof: &[Hash], root: &Hash) -> bool {
    if index >= size {
        return false;
    }
    let mut hash = *leaf_hash;
    let is_whole = fold_path(index, size - 1, proof, |sibling, is_left| {
        hash = if is_left { node_hash(sibling, &hash) } else { node_hash(&hash, sibling) };
    });
    is_whole && hash == *root
}

/// True if `proof` shows that the new tree only appends leaves to the old one (RFC 9162, 2.1.4.2).
/// Every tree extends the empty one; that proof is empty.
pub fn verify_consistency(old_size: u64, new_size: u64, proof: &[Hash], old_root: &Hash, new_root: &Hash) -> bool {
    if old_size == new_size {
        return proof.is_empty() && old_root == new_root;
    }
    if old_size == 0 {
        return proof.is_empty() && *old_root == empty_root();
    }
    if old_size > new_size {
        return false;
    }
    // If the old tree is one complete subtree, the proof omits its root.
    let (first, rest) = match (old_size.is_power_of_two(), proof.split_first()) {
        (true, _) => (*old_root, proof),
        (false, Some((first, rest))) => (*first, rest),
        (false, None) => return false,
    };
    // The path starts at the largest complete subtree that ends with the old tree.
    let level = old_size.trailing_zeros();
    let mut old_hash = first;
    let mut new_hash = first;
    let is_whole = fold_path((old_size - 1) >> level, (new_size - 1) >> level, rest, |sibling, is_left| {
        if is_left {
            old_hash = node_hash(sibling, &old_hash);
            new_hash = node_hash(sibling, &new_hash);
        } else {
            new_hash = node_hash(&new_hash, sibling);
        }
    });
    is_whole && old_hash == *old_root && new_hash == *new_root
}

/// The loop of both verifications in RFC 9162. Follows a path up from `node`, in a level that ends
/// with `last`, and tells `each` sibling and if it is on the left. True if the path ends at the
/// root.
fn fold_path(mut node: u64, mut last: u64, path: &[Hash], mut each: impl FnMut(&Hash, bool)) -> bool {
    for sibling in path {
        if last == 0 {
            return false;
        }
        let is_left = node & 1 == 1 || node == last;
        each(sibling, is_left);
        while is_left && node & 1 == 0 && node != 0 {
            node >>= 1;
            last >>= 1;
        }
        node >>= 1;
        last >>= 1;
    }
    last == 0
}

#[cfg(test)]
#[path = "tree/tree_tests.rs"]
mod tests;
