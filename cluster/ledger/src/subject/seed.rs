//! Seeds: secrets from which the first keys of all subjects follow.
//!
//! A group sees more subjects than it could keep keys for: agents that live for one session, and
//! all the persons whom they deal with. So nobody stores a subject's first key. It follows from a
//! seed, and costs nothing until the subject is erased.
//!
//! The seeds belong to a binary tree with [`SEED_DEPTH`] levels. Each subject has a leaf in it, by
//! the first bits of its keyed id. A node's secret gives those of its two children, and none can be
//! computed back (`nethical_audit::keys::subject::descend`). A new group has one seed, the root's.
//! An erasure takes one leaf out: the seed above it is replaced by the seeds beside the path that
//! leads from there to the leaf. All other leaves still follow from the seeds, this one does not.
//! This is the puncturable function of Goldreich, Goldwasser and Micali (How to construct random
//! functions, 1986). It costs up to [`SEED_DEPTH`] seeds for each erased subject.
//!
//! Two subjects share a leaf with a chance of one in 2^48. Both keys are then erased together.

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::SEED_DEPTH;

use super::WrappedV1;

/// Bits of a leaf's number that [`UsageBitmap`] tells apart.
const SEEN_DEPTH: u8 = 23;

/// Leaf of a subject: the first bits of its keyed id, which looks random.
pub(super) fn leaf_of(subject: KeyedId) -> u64 {
    let first = u64::from_be_bytes(*subject.0.first_chunk().expect("a keyed id has 16 bytes"));
    first >> (64 - SEED_DEPTH)
}

/// Place of a seed in the tree: the first leaf below it, and its depth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Seed {
    /// Number of the first leaf below it.
    pub first: u64,
    /// Number of turns from the root to it.
    pub depth: u8,
}

impl Seed {
    /// The seed of a new group.
    pub const ROOT: Seed = Seed { first: 0, depth: 0 };

    /// True for a node of the tree. Others come from damaged bytes only.
    pub(crate) fn is_valid(self) -> bool {
        self.depth <= SEED_DEPTH && self.first >> SEED_DEPTH == 0 && self.first == self.above(self.first)
    }

    /// True if the leaf is below it.
    pub(super) fn covers(self, leaf: u64) -> bool {
        self.above(leaf) == self.first
    }

    /// The seeds beside the path to a leaf below, from the top.
    pub fn beside(self, leaf: u64) -> impl Iterator<Item = Seed> {
        (self.depth + 1..=SEED_DEPTH).map(move |depth| {
            let below = SEED_DEPTH - depth;
            Seed { first: (leaf >> below ^ 1) << below, depth }
        })
    }

    /// First leaf below the node of this depth above a leaf.
    fn above(self, leaf: u64) -> u64 {
        let below = SEED_DEPTH - self.depth;
        leaf >> below << below
    }
}

/// A wrapped secret, and the way from it to the subject's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrappedSecret {
    /// The secret: a seed, or the subject's own key.
    pub wrapped: WrappedV1,
    pub(super) leaf: u64,
    pub(super) depth: u8,
}

impl WrappedSecret {
    /// A subject's own key.
    pub(super) fn own(wrapped: WrappedV1) -> Self {
        Self { wrapped, leaf: 0, depth: SEED_DEPTH }
    }

    /// True if the secret is the subject's own key.
    pub(super) fn is_own(&self) -> bool {
        self.depth == SEED_DEPTH
    }

    /// The turns from the secret down to the subject's key, false for the first child. None for an
    /// own key.
    pub fn path_bits(&self) -> impl Iterator<Item = bool> + use<> {
        let leaf = self.leaf;
        (self.depth..SEED_DEPTH).map(move |depth| leaf >> (SEED_DEPTH - 1 - depth) & 1 == 1)
    }
}

/// Parts of the tree in which a key was ever used, as bits by the leaves' first `SEEN_DEPTH`
/// bits. At most 3 MB. An erasure of a subject without records in this group then costs nothing,
/// except for few that have a neighbour with records.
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
        /// Whatever leaves are taken out one after the other, every other leaf stays below exactly
        /// one seed.
        #[test]
        fn the_seeds_beside_a_path_cover_all_but_its_leaf(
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
    fn the_turns_lead_to_the_leaf() {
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
