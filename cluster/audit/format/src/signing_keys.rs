//! Generations of the cluster's signing key. Each is one Ed25519 key that signs for all logs, and
//! is valid for a range of leaves in the cluster log.
//!
//! A checkpoint contains no time, but the cluster log has an order. The control group activates and
//! retires keys between two of its leaves. This determines the exact leaves for which a generation
//! was in force. Public keys only.

use nethical_protocol::api::{ClusterKeyView, VerifierKeys};

use crate::note::{KeyKind, NoteError, VerifierKey};

/// Generations that a cluster may have.
pub const GENERATIONS_MAX: usize = 256;

/// One generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Generation {
    /// From 1.
    pub number: u32,
    /// The public key of all logs.
    pub public: [u8; 32],
    /// Size of the cluster log when the key came into force.
    pub since_leaf: u64,
    /// Size of the cluster log when the key retired. None while it is in force.
    pub until_leaf: Option<u64>,
}

impl Generation {
    /// The verifier key for one log.
    ///
    /// # Errors
    /// If the origin is not permitted as a key's name.
    pub fn key(&self, origin: &str) -> Result<VerifierKey, NoteError> {
        VerifierKey::new(origin, KeyKind::Log, self.public)
    }

    /// True while this key signs checkpoints.
    pub fn is_currently_active(&self) -> bool {
        self.until_leaf.is_none()
    }

    /// True if the key was in force when the cluster log got this leaf.
    pub fn covers(&self, leaf: u64) -> bool {
        self.since_leaf <= leaf && self.until_leaf.is_none_or(|until| leaf < until)
    }
}

/// All generations so far, oldest first. An empty list means unknown; signatures are then not
/// checked against generations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Generations(pub Vec<Generation>);

impl Generations {
    /// Verifier keys of a log from all generations, newest first.
    pub fn keys(&self, origin: &str) -> Vec<VerifierKey> {
        self.0.iter().rev().filter_map(|generation| generation.key(origin).ok()).collect()
    }

    /// Verifier keys that sign the log's checkpoints now, newest first.
    pub fn active_keys(&self, origin: &str) -> Vec<VerifierKey> {
        let in_force = self.0.iter().rev().filter(|generation| generation.is_currently_active());
        in_force.filter_map(|generation| generation.key(origin).ok()).collect()
    }

    /// The generation whose key for that log has this id.
    pub fn of_key(&self, origin: &str, key_id: u32) -> Option<&Generation> {
        self.0.iter().find(|generation| generation.key(origin).is_ok_and(|key| key.id() == key_id))
    }

    /// Checks that the key with this id was in force at that leaf of the cluster log. Accepts any
    /// key if no generation is known.
    ///
    /// Explanation for a person.
    pub fn may_have_signed(&self, origin: &str, key_id: u32, leaf: u64) -> Result<(), String> {
        if self.0.is_empty() {
            return Ok(());
        }
        match self.of_key(origin, key_id) {
            Some(generation) if generation.covers(leaf) => Ok(()),
            Some(Generation { number, .. }) => {
                Err(format!("it is signed by generation {number} of the cluster's key, which was not in force then"))
            }
            None => Err(format!("the cluster never had the key {key_id:08x}")),
        }
    }
}

/// Reads all generations of the cluster's key from a node's answer. Empty if the node reports none.
pub fn generations_of(keys: &VerifierKeys) -> Generations {
    Generations(keys.signing.iter().filter_map(generation_of).collect())
}

/// Reads one generation of the cluster's key. `None` while it is `distributing`.
pub fn generation_of(view: &ClusterKeyView) -> Option<Generation> {
    let public = hex::decode(&view.public).ok()?.try_into().ok()?;
    let ClusterKeyView { generation: number, since_leaf, until_leaf, .. } = *view;
    Some(Generation { number, public, since_leaf, until_leaf })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::note::Signer;

    const ORIGIN: &str = "demo/p/3/1";

    fn generation(number: u32, since_leaf: u64, until_leaf: Option<u64>) -> (Generation, u32) {
        let key = Signer::from_seed(ORIGIN, &[number as u8; 32]).expect("a good name").verifier_key();
        (Generation { number, public: *key.public(), since_leaf, until_leaf }, key.id())
    }

    #[test]
    fn a_generation_signs_between_its_turn_and_its_end_and_two_do_while_they_overlap() {
        let (one, old) = generation(1, 0, Some(9));
        let (two, new) = generation(2, 5, None);
        let known = Generations(vec![one, two]);
        for (key, leaf, may) in [(old, 4, true), (old, 8, true), (old, 9, false), (new, 4, false), (new, 900, true)] {
            assert_eq!(known.may_have_signed(ORIGIN, key, leaf).is_ok(), may, "{key:08x} at {leaf}");
        }
        assert!(known.may_have_signed(ORIGIN, 7, 6).is_err(), "a stranger");
        assert!(known.may_have_signed("demo/p/4/1", old, 4).is_err(), "an id is of one name");
        assert!(Generations::default().may_have_signed(ORIGIN, 7, 6).is_ok());
        let ids = |keys: Vec<VerifierKey>| keys.iter().map(VerifierKey::id).collect::<Vec<_>>();
        assert_eq!((ids(known.keys(ORIGIN)), ids(known.active_keys(ORIGIN))), (vec![new, old], vec![new]));
    }
}
