//! Seeds, the secrets from which the first key of every data subject is derived.
//!
//! A partition sees too many subjects to store a key for each, because they include agents that
//! exist for a single session and every person those agents deal with. A subject's first key is
//! therefore derived from a seed, and needs no storage until the subject is erased.
//!
//! Seeds are nodes of a binary tree with [`SEED_DEPTH`] levels. The leading bits of a subject's
//! keyed id select its leaf. The secret of a node yields the secrets of its two children through a
//! one-way function (`nethical_audit::keys::subject::descend`). A new partition stores only the
//! root seed.
//!
//! An erasure *punctures* the tree at one leaf. It follows the path from the covering seed down to
//! that leaf. The sibling of each node on the path is stored as a new seed, and the covering seed
//! is deleted. Every other leaf can still be derived from the stored seeds, but the punctured leaf
//! cannot. This is a puncturable pseudorandom function based on the GGM construction (Goldreich,
//! Goldwasser and Micali, "How to construct random functions", 1986). Each erased subject adds up
//! to [`SEED_DEPTH`] seeds.
//!
//! Two subjects share a leaf with a probability of one in 2^48. Erasing one of them then erases
//! both keys.

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::SEED_DEPTH;

use super::WrappedV1;

/// Number of leading bits of a leaf number that select a bit in [`UsageBitmap`].
const SEEN_DEPTH: u8 = 23;

/// Returns the number of a subject's leaf in the seed tree. It consists of the leading bits of the
/// subject's keyed id, which is a pseudorandom hash of its name.
pub(super) fn leaf_of(subject: KeyedId) -> u64 {
    let first = u64::from_be_bytes(*subject.0.first_chunk().expect("a keyed id has 16 bytes"));
    first >> (64 - SEED_DEPTH)
}

/// The position of a seed in the tree, given by the first leaf that it covers and by its depth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Seed {
    /// Number of the first leaf that the seed covers.
    pub first: u64,
    /// Number of edges between the root and the seed.
    pub depth: u8,
}

impl Seed {
    /// The root of the tree, which is the only seed of a new partition.
    pub const ROOT: Seed = Seed { first: 0, depth: 0 };

    /// Returns `true` if this position is a node of the tree. Invalid positions can only come from
    /// corrupt data.
    pub(crate) fn is_valid(self) -> bool {
        self.depth <= SEED_DEPTH && self.first >> SEED_DEPTH == 0 && self.first == self.above(self.first)
    }

    /// Returns `true` if `leaf` is in the subtree of this seed.
    pub(super) fn covers(self, leaf: u64) -> bool {
        self.above(leaf) == self.first
    }

    /// Returns the sibling of each node on the path from this seed down to `leaf`, from top to
    /// bottom.
    pub fn beside(self, leaf: u64) -> impl Iterator<Item = Seed> {
        (self.depth + 1..=SEED_DEPTH).map(move |depth| {
            let below = SEED_DEPTH - depth;
            Seed { first: (leaf >> below ^ 1) << below, depth }
        })
    }

    /// Finds the ancestor of `leaf` at this seed's depth, and returns that ancestor's first leaf.
    fn above(self, leaf: u64) -> u64 {
        let below = SEED_DEPTH - self.depth;
        leaf >> below << below
    }
}

/// A wrapped secret, together with the derivation path from that secret to a subject's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrappedSecret {
    /// The wrapped secret, which is either a seed or the subject's individually stored key.
    pub wrapped: WrappedV1,
    pub(super) leaf: u64,
    pub(super) depth: u8,
}

impl WrappedSecret {
    /// Creates a secret for an individually stored subject key, which needs no derivation.
    pub(super) fn own(wrapped: WrappedV1) -> Self {
        Self { wrapped, leaf: 0, depth: SEED_DEPTH }
    }

    /// Returns `true` if the secret is the subject's key itself.
    pub(super) fn is_own(&self) -> bool {
        self.depth == SEED_DEPTH
    }

    /// Returns the derivation path from the secret to the subject's key, where `false` selects the
    /// first child. The path is empty if the secret is the key itself.
    pub fn path_bits(&self) -> impl Iterator<Item = bool> + use<> {
        let leaf = self.leaf;
        (self.depth..SEED_DEPTH).map(move |depth| leaf >> (SEED_DEPTH - 1 - depth) & 1 == 1)
    }
}

/// A bitmap with one bit per subtree of the seed tree. A bit is set once any key in its subtree has
/// been used. It is indexed by the first `SEEN_DEPTH` bits of the leaf number and takes at most 3
/// MB.
///
/// If a subject has no records in this partition, its bit is normally clear, so erasing the subject
/// needs no work. The exception is the rare case that another subject in the same subtree has
/// records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsageBitmap(pub(crate) std::collections::BTreeMap<u32, u64>);

impl UsageBitmap {
    fn place(leaf: u64) -> (u32, u64) {
        let part = leaf >> (SEED_DEPTH - SEEN_DEPTH);
        ((part / 64) as u32, 1 << (part % 64))
    }

    pub(super) fn note(&mut self, leaf: u64) {
        let (word, bit) = Self::place(leaf);
        *self.0.entry(word).or_default() |= bit;
    }

    pub(super) fn may_contain(&self, leaf: u64) -> bool {
        let (word, bit) = Self::place(leaf);
        self.0.get(&word).is_some_and(|bits| bits & bit != 0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LEAVES: u64 = 1 << SEED_DEPTH;

    proptest! {
        /// After any sequence of punctures, every leaf that was not punctured is covered by exactly
        /// one seed.
        #[test]
        fn the_sibling_seeds_of_a_path_cover_every_leaf_except_the_punctured_one(
            gone in prop::collection::btree_set(prop_oneof![0..40u64, 0..LEAVES], 1..12),
            others in prop::collection::vec(prop_oneof![0..40u64, 0..LEAVES], 40),
        ) {
            let mut seeds = vec![Seed::ROOT];
            for leaf in &gone {
                let place = seeds.iter().position(|seed| seed.covers(*leaf)).expect("not taken out yet");
                let seed = seeds.swap_remove(place);
                seeds.extend(seed.beside(*leaf));
            }
            prop_assert!(seeds.iter().all(|seed| seed.is_valid()));
            for leaf in others.iter().chain(&gone) {
                let above = seeds.iter().filter(|seed| seed.covers(*leaf)).count();
                prop_assert_eq!(above, usize::from(!gone.contains(leaf)), "leaf {}", leaf);
            }
        }
    }

    #[test]
    fn the_path_bits_lead_to_the_leaf() {
        let leaf = 0b101 << (SEED_DEPTH - 3) | 1;
        let held = WrappedSecret { wrapped: WrappedV1 { ring: 0, bytes: [0; 60] }, leaf, depth: 0 };
        let path_bits: Vec<bool> = held.path_bits().collect();
        assert_eq!((path_bits.len(), &path_bits[..4]), (usize::from(SEED_DEPTH), &[true, false, true, false][..]));
        assert_eq!(path_bits.last(), Some(&true));
        let below = WrappedSecret { depth: 2, ..held };
        assert_eq!(below.path_bits().collect::<Vec<_>>(), path_bits[2..]);
        assert_eq!(WrappedSecret::own(held.wrapped).path_bits().count(), 0);
    }
}
