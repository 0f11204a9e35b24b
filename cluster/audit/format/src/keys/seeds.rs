//! The seeds file, which stores a node's Ed25519 seeds (private keys). It also stores the public
//! key of every generation (version) of the cluster's signing key.
//!
//! The file is stored as two copies, called slots ([`super::key_slot`]). Each change is written to
//! both, so that a destroyed seed does not survive in either slot.
//!
//! Each node also has its own key, with which it cosigns audit checkpoints. The first seed of that
//! key is stored in the keyring instead of this file.
//!
//! ```text
//! u8   count of cluster seeds    {generation u32, term u64, seed 32} each
//! u8   count of cosigning seeds  {generation u32, seed 32} each
//! u16  count of generations      {number u32, public 32, since leaf u64, until leaf u64} each;
//!                                until leaf is all ones while the generation is active
//! u32  lowest generation of the cluster's key that the node still accepts
//!      up to the end             {number u32, signature 64} for each endorsed generation
//! ```

use super::{KEY_BYTES, Keyring};
use crate::field::{Field, layout, put};
use crate::keys::key_slot::Kind;
use crate::reader::Reader;
use crate::signing_keys::{Endorsement, GENERATIONS_MAX, Generation, Generations};

/// Magic bytes and version of the file's slots.
pub const KIND: Kind = Kind { magic: *b"NTHLSEED", version: 1 };
/// Directory that contains the two copies (slots) of the seeds file, relative to the node's data
/// directory.
pub const DIR: &str = "keys";
/// File names of the two copies (slots) of the seeds file.
pub const SLOTS: [&str; 2] = ["seeds-0", "seeds-1"];
/// Maximum number of cluster seeds, and of cosigning seeds, in one file. This leaves room for two
/// active seeds, one new seed, and seeds that are being destroyed.
pub const SEEDS_MAX: usize = 8;
/// HKDF purpose string for deriving the key that encrypts the file.
const AT_REST: &[u8] = b"nethical seeds at rest 1";
const IN_FORCE: u64 = u64::MAX;

/// A seed of the cluster's signing key.
#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClusterSeed {
    /// The generation of the signing key that this seed belongs to.
    pub generation: u32,
    /// The control group's Raft term when the seed was generated.
    pub term: u64,
    /// The secret Ed25519 seed.
    #[serde(with = "nethical_protocol::binary::byte_string")]
    pub seed: [u8; KEY_BYTES],
}

/// A seed of a node's own cosigning key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct CosignerSeed {
    /// The generation of the cosigning key that this seed belongs to.
    pub generation: u32,
    /// The secret Ed25519 seed.
    pub seed: [u8; KEY_BYTES],
}

layout!(ClusterSeed: generation, term, seed);
layout!(CosignerSeed: generation, seed);

/// The decrypted contents of the seeds file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seeds {
    /// Seeds of the cluster's signing key.
    pub cluster: Vec<ClusterSeed>,
    /// Seeds of this node's cosigning key.
    pub own: Vec<CosignerSeed>,
    /// The generations of the cluster's signing key, as last reported to this node. The list is
    /// empty until the node learns of the first generation.
    pub published: Generations,
    /// The minimum generation of the cluster's signing key. The node guarantees that it will never
    /// store a seed of an earlier generation again.
    pub least: u32,
}

impl std::fmt::Debug for ClusterSeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ClusterSeed(generation {}, term {})", self.generation, self.term)
    }
}

impl std::fmt::Debug for CosignerSeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "OwnSeed(generation {})", self.generation)
    }
}

impl Seeds {
    /// Encodes the plaintext contents of a slot.
    pub fn encode(&self) -> Vec<u8> {
        let Self { cluster, own, published: Generations(published), least } = self;
        assert!(cluster.len() <= SEEDS_MAX && own.len() <= SEEDS_MAX, "the caller bounds the seeds that it takes");
        assert!(published.len() <= GENERATIONS_MAX, "the control group bounds generations");
        let mut out = Vec::new();
        put!(&mut out, cluster, own, published.len() as u16);
        for Generation { number, public, since_leaf, until_leaf, .. } in published {
            put!(&mut out, number, public, since_leaf, until_leaf.unwrap_or(IN_FORCE));
        }
        least.write_to(&mut out);
        for Generation { number, endorsement, .. } in published {
            if let Some(Endorsement(r, s)) = endorsement {
                put!(&mut out, number, r, s);
            }
        }
        out
    }

    /// Decodes the plaintext contents of a slot. Returns `None` if they are invalid.
    pub fn decode(contents: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(contents);
        let (cluster, own, count): (Vec<ClusterSeed>, Vec<CosignerSeed>, u16) = reader.field()?;
        if cluster.len() > SEEDS_MAX || own.len() > SEEDS_MAX || usize::from(count) > GENERATIONS_MAX {
            return None;
        }
        let published = (0..count).map(|_| {
            let number = reader.u32()?;
            let public = reader.array()?;
            let since_leaf = reader.u64()?;
            let until_leaf = Some(reader.u64()?).filter(|until| *until != IN_FORCE);
            Some(Generation { number, public, since_leaf, until_leaf, endorsement: None })
        });
        let mut published: Vec<Generation> = published.collect::<Option<_>>()?;
        let least = reader.u32()?;
        while !reader.is_empty() {
            let number = reader.u32()?;
            let endorsed = published.iter_mut().find(|generation| generation.number == number)?;
            endorsed.endorsement = Some(Endorsement(reader.array()?, reader.array()?));
        }
        Some(Self { cluster, own, published: Generations(published), least })
    }
}

/// Derives the key that encrypts the seeds file.
pub fn at_rest(keyring: &Keyring) -> [u8; KEY_BYTES] {
    keyring.local_key(AT_REST)
}

/// Returns the contents of the valid slot with the highest sequence number, or `None` if neither
/// slot is valid.
pub fn newest(slots: &[Vec<u8>], keyring: &Keyring) -> Option<Seeds> {
    let at_rest = at_rest(keyring);
    let whole = slots.iter().filter_map(|bytes| crate::keys::key_slot::open(KIND, bytes, &at_rest));
    let newest = whole.max_by_key(|(_, sequence)| *sequence);
    newest.and_then(|(contents, _)| Seeds::decode(&contents))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::key_slot;

    fn seeds() -> Seeds {
        let generation = |number: u32, until_leaf| Generation {
            number,
            public: [9; 32],
            since_leaf: 4,
            until_leaf,
            endorsement: None,
        };
        Seeds {
            cluster: vec![ClusterSeed { generation: 2, term: 7, seed: [3; 32] }],
            own: vec![CosignerSeed { generation: 2, seed: [4; 32] }, CosignerSeed { generation: 3, seed: [5; 32] }],
            published: Generations(vec![generation(1, Some(12)), generation(2, None)]),
            least: 2,
        }
    }

    #[test]
    fn contents_round_trip_and_are_rejected_if_truncated() {
        let mut endorsed = seeds();
        endorsed.published.0[1].endorsement = Some(Endorsement([6; 32], [7; 32]));
        for seeds in [seeds(), endorsed, Seeds::default()] {
            assert_eq!(Seeds::decode(&seeds.encode()), Some(seeds));
        }
        let bytes = seeds().encode();
        (0..bytes.len()).for_each(|at| assert_eq!(Seeds::decode(&bytes[..at]), None, "cut at {at}"));
        assert_eq!(Seeds::decode(&[bytes, vec![0]].concat()), None, "bytes behind the end");
        assert_eq!(format!("{:?}", seeds().cluster[0]), "ClusterSeed(generation 2, term 7)");
    }

    #[test]
    fn the_newer_intact_slot_is_used_and_a_torn_slot_is_ignored() {
        let keyring = Keyring { first_key: [8; 32], ..Keyring::default() };
        let at_rest = at_rest(&keyring);
        let old = Seeds::default();
        let new = seeds();
        let slots = [
            key_slot::seal(KIND, 6, &at_rest, [1; 12], &new.encode()),
            key_slot::seal(KIND, 5, &at_rest, [2; 12], &old.encode()),
        ];
        assert_eq!(newest(&slots, &keyring), Some(new));
        let torn = [slots[0][..50].to_vec(), slots[1].clone()];
        assert_eq!(newest(&torn, &keyring), Some(old));
        assert_eq!(newest(&[], &keyring), None);
    }
}
