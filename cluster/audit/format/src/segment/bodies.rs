//! Hashes of a segment's stored bodies, one per 256 leaves. They must stay the same when a tier
//! rewrites the segment.
//!
//! The *body root* of 256 leaves is SHA-256 over the stored hashes of their bodies. Dropping a body
//! keeps its hash ([`mod@crate::body::dropped`]), so all replicas have the same body roots.

use sha2::{Digest, Sha256};

use crate::body::stored_hash;
use crate::tree::{Hash, TILE_LEAVES};

/// Body roots of the bodies read so far.
#[derive(Debug, Clone, Default)]
pub struct BodyRoots {
    open: Sha256,
    count: u64,
    roots: Vec<Hash>,
}

impl BodyRoots {
    /// Adds the next stored body.
    pub fn push(&mut self, stored: &[u8]) {
        self.open.update(stored_hash(stored));
        self.count += 1;
        if self.count.is_multiple_of(TILE_LEAVES) {
            self.roots.push(self.open.finalize_reset().into());
        }
    }

    /// Body roots of the complete tiles, in order.
    pub fn roots(&self) -> &[Hash] {
        &self.roots
    }
}

/// True if these are exactly the bodies of one tile and have this root.
pub fn has_body_root<'a>(bodies: impl IntoIterator<Item = &'a [u8]>, root: &Hash) -> bool {
    let mut roots = BodyRoots::default();
    bodies.into_iter().for_each(|stored| roots.push(stored));
    roots.count == TILE_LEAVES && roots.roots.first() == Some(root)
}
