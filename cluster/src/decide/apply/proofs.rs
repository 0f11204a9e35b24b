//! Proofs that are returned with an answer: they show that the entry's leaves are in a checkpoint
//! of the tree that ends with them.
//!
//! Computed from data that apply already has, only on request, and signed once per entry. Applied
//! entries are committed, so two such checkpoints can never contradict each other.

use std::sync::OnceLock;

use nethical_audit::proof::Proof;
use nethical_audit::tree::{Batch, Frontier, Hash};

/// Inputs for the proofs of one entry's leaves.
#[derive(Debug)]
pub struct Proofs {
    before: Frontier,
    leaves: Vec<Hash>,
    made: OnceLock<Option<(Batch, String)>>,
}

impl Proofs {
    /// Takes the tree before the entry, and the hashes of the entry's leaves.
    pub fn new(before: Frontier, leaves: Vec<Hash>) -> Self {
        Self { before, leaves, made: OnceLock::new() }
    }

    /// Proof for a leaf of this entry as text (c2sp.org/tlog-proof). `sign` creates the
    /// checkpoint's note from size and root. It returns `None` if this node may not sign.
    pub fn of(&self, leaf_index: u64, sign: impl FnOnce(u64, Hash) -> Option<String>) -> Option<String> {
        let made = self.made.get_or_init(|| {
            let batch = Batch::new(self.before.clone(), self.leaves.clone());
            let note = sign(batch.size(), batch.root())?;
            Some((batch, note))
        });
        let (batch, checkpoint) = made.as_ref()?;
        let hashes = batch.path(leaf_index)?;
        Some(Proof { extra: None, index: leaf_index, hashes, checkpoint: checkpoint.clone() }.encode())
    }
}
