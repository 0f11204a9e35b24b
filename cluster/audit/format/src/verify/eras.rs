//! Follows the eras of a log while its leaves are verified.
//!
//! A restore continues a tree under a new origin. The first leaf of the new era names the size and
//! root of what was kept. Checkpoints of an earlier era beyond that size cover leaves that are lost.

use crate::leaf::{LeafEvent, LeafV1};
use crate::tree::Frontier;

/// The eras that were opened so far, each with its first leaf.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Eras(Vec<(u32, u64)>);

impl Eras {
    /// Era of the last leaf. 1 before the first one.
    pub fn current(&self) -> u32 {
        self.0.last().map_or(1, |(era, _)| *era)
    }

    /// Number of leaves that the log kept of an era. `None` while the era has not ended.
    pub fn end_of(&self, era: u32) -> Option<u64> {
        self.0.iter().find(|(later, _)| *later > era).map(|(_, first)| *first)
    }

    /// Checks the leaf that follows those in `tree`.
    ///
    /// # Errors
    /// Explains to a person why the leaf cannot stand there.
    pub fn admit(&mut self, leaf: &LeafV1, tree: &Frontier) -> Result<(), String> {
        let era = leaf.era;
        let current = self.current();
        let size = tree.size();
        let LeafEvent::EraOpened { old_size, old_root } = &leaf.event else {
            return match era == current {
                true => Ok(()),
                false => Err(format!("the leaf says that it is of era {era}, but the log is in era {current}")),
            };
        };
        if era < current + u32::from(size > 0) {
            return Err(format!("the leaf opens era {era}, but the log is in era {current}"));
        }
        if *old_size != size || (size > 0 && *old_root != tree.root()) {
            return Err(format!("era {era} continues another log than the {size} leaves before it"));
        }
        self.0.push((era, size));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::leaf_hash;

    fn leaf(era: u32, event: LeafEvent) -> LeafV1 {
        LeafV1 { group: 2, era, leaf_index: 0, now_ns: 0, term: 0, body_commitment: [0; 32], event }
    }

    #[test]
    fn an_era_begins_only_with_a_leaf_that_names_the_tree_before_it() {
        let mut eras = Eras::default();
        let mut tree = Frontier::default();
        let opened = |era, old_size, old_root| leaf(era, LeafEvent::EraOpened { old_size, old_root });
        eras.admit(&opened(1, 0, [0; 32]), &tree).expect("the first leaf");
        tree.append(leaf_hash(b"first"));
        let erased = |era| leaf(era, LeafEvent::SubjectsErased(Vec::new()));
        for bad in [erased(2), opened(1, 1, tree.root()), opened(2, 0, tree.root()), opened(2, 1, [7; 32])] {
            assert!(eras.admit(&bad, &tree).is_err(), "{bad:?}");
        }
        eras.admit(&opened(2, 1, tree.root()), &tree).expect("a restore");
        assert!(eras.admit(&erased(2), &tree).is_ok() && eras.admit(&erased(1), &tree).is_err());
        assert_eq!((eras.current(), eras.end_of(1), eras.end_of(2)), (2, Some(1), None));
    }
}
