//! Hashes of a segment's stored bodies, one per 256 leaves. They must stay the same when a tier
//! rewrites the segment.
//!
//! The *body root* of 256 leaves is SHA-256 over the stored hashes of their bodies. Dropping a body
//! keeps its hash ([`mod@crate::body::dropped`]), so all replicas have the same body roots. A body in
//! the cold tier has no hash here. Only its leaf's commitment can verify it, and a replica that has
//! copied its placeholder records [`NO_BODY_ROOT`].

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use crate::body::{has_no_hash, stored_hash};
use crate::tree::{Hash, TILE_LEAVES};

/// Stands for the body root of a tile in which some body has no hash.
pub const NO_BODY_ROOT: Hash = [0xff; 32];

/// Body roots of the bodies read so far.
#[derive(Debug, Clone, Default)]
pub struct BodyRoots {
    open: Sha256,
    count: u64,
    roots: Vec<Hash>,
    /// Numbers of the tiles with a body that has no hash.
    unhashed: BTreeSet<u64>,
}

impl BodyRoots {
    /// Adds the next stored body.
    pub fn push(&mut self, stored: &[u8]) {
        self.open.update(stored_hash(stored));
        if has_no_hash(stored) {
            self.unhashed.insert(self.count / TILE_LEAVES);
        }
        self.count += 1;
        if self.count.is_multiple_of(TILE_LEAVES) {
            let (root, tile) = (self.open.finalize_reset().into(), self.roots.len() as u64);
            self.roots.push(if self.unhashed.contains(&tile) { NO_BODY_ROOT } else { root });
        }
    }

    /// True if the bodies of a tile can have this root. Always true for a tile with a body in the
    /// cold tier, which has no hash, and for [`NO_BODY_ROOT`].
    pub fn may_be(&self, tile: usize, root: Option<&Hash>) -> bool {
        self.unhashed.contains(&(tile as u64)) || root == Some(&NO_BODY_ROOT) || self.roots.get(tile) == root
    }

    /// Body roots of the complete tiles, in order.
    pub fn roots(&self) -> &[Hash] {
        &self.roots
    }
}

/// True if these are exactly the bodies of one tile and can have this root.
pub fn may_be_bodies<'a>(bodies: impl IntoIterator<Item = &'a [u8]>, root: &Hash) -> bool {
    let mut roots = BodyRoots::default();
    bodies.into_iter().for_each(|stored| roots.push(stored));
    roots.count == TILE_LEAVES && roots.may_be(0, Some(root))
}
