//! Seeds of the keys with which this node signs and vouches. A seed is durable before it is used,
//! and gone from the disk before its destruction is reported.
//!
//! All seeds are made by running nodes, so two clusters from one directory of `nethical init` share
//! none. They are in two slots ([`crate::runtime::key_file`]). Only the first seed of the node's
//! own key is in the keyring, where it outlives the loss of the data directory. The control group
//! decides which seeds sign ([`crate::rules::signing_keys`]).

use std::io;
use std::sync::Arc;

use parking_lot::RwLock;

use nethical_audit::keys::seeds::{ClusterSeed, CosignerSeed, DIR, KIND, SEEDS_MAX, SLOTS, Seeds, at_rest};
use nethical_audit::keys::{KEY_BYTES, Keyring};
use nethical_audit::note::Signer;
use nethical_audit::signing_keys::Generations;
use nethical_audit_store::checkpoint::Public;
use nethical_env::{Disk, KeyringFile, Scope};

use crate::runtime::key_file::Slots;

/// Generation of the seed in the keyring.
const FIRST: u32 = 1;

/// All seeds of this node.
pub struct SigningSeeds {
    slots: Slots,
    file: Arc<dyn KeyringFile>,
    held: RwLock<SeedFileState>,
    /// Sequence number of the last write. Locked during a write.
    writing: tokio::sync::Mutex<u64>,
}

#[derive(Clone, Default)]
struct SeedFileState {
    /// The seed from the keyring, with its public key.
    first_own: Option<(Public, CosignerSeed)>,
    cluster: Vec<(Public, ClusterSeed)>,
    own: Vec<(Public, CosignerSeed)>,
    published: Generations,
    /// [`Seeds::least`].
    least: u32,
}

impl SeedFileState {
    fn contents(&self) -> Vec<u8> {
        let cluster = self.cluster.iter().map(|(_, seed)| *seed);
        let own = self.own.iter().map(|(_, seed)| *seed);
        let cluster = cluster.collect();
        let own = own.collect();
        let published = self.published.clone();
        Seeds { cluster, own, published, least: self.least }.encode()
    }

    fn take(&mut self, seeds: Seeds) {
        self.cluster = seeds.cluster.into_iter().map(|held| (public_of(&held.seed), held)).collect();
        self.own = seeds.own.into_iter().map(|held| (public_of(&held.seed), held)).collect();
        self.published = seeds.published;
        self.least = seeds.least;
    }

    fn cluster(&self) -> impl Iterator<Item = &(Public, ClusterSeed)> {
        self.cluster.iter()
    }

    fn own(&self) -> impl Iterator<Item = &(Public, CosignerSeed)> {
        self.first_own.iter().chain(&self.own)
    }
}

/// The public key of a seed.
pub fn public_of(seed: &[u8; KEY_BYTES]) -> Public {
    let signer = Signer::from_seed("any", seed).expect("a name without spaces is good, and every seed is");
    *signer.verifier_key().public()
}

impl SigningSeeds {
    /// Opens the file with the newest valid slot, if there is one. Takes the node's first seed out
    /// of the keyring. A node without any seed of its own makes one.
    ///
    /// # Errors
    /// Fails if the disk fails, if the keyring has no key for encrypting the file, or if it cannot
    /// be rewritten with a new seed.
    pub async fn open(
        disk: Arc<dyn Disk>,
        scope: Scope,
        keyring: &mut Keyring,
        file: Arc<dyn KeyringFile>,
    ) -> io::Result<Self> {
        let at_rest = at_rest(keyring).ok_or_else(|| io::Error::other("the keyring has no key-encryption key"))?;
        disk.create_dir(DIR).await?;
        let slots = Slots { disk, scope, kind: KIND, at_rest, dir: DIR, names: SLOTS };
        let whole = slots.whole().await?;
        let sequences: Vec<u64> = whole.iter().map(|(_, sequence)| *sequence).collect();
        let (contents, sequence) = whole.into_iter().max_by_key(|(_, sequence)| *sequence).unwrap_or_default();
        let mut held = SeedFileState::default();
        held.take(Seeds::decode(&contents).unwrap_or_default());
        if keyring.cosigning_seed.is_none() && held.own.is_empty() {
            let mut seed = [0; KEY_BYTES];
            slots.scope.fill(&mut seed);
            let unwritable =
                |error| io::Error::other(format!("this node must be able to rewrite its keyring: {error}"));
            file.set_cosigning_seed(Some(seed)).await.map_err(unwritable)?;
            keyring.cosigning_seed = Some(seed);
        }
        held.first_own =
            keyring.cosigning_seed.take().map(|seed| (public_of(&seed), CosignerSeed { generation: FIRST, seed }));
        let seeds = Self { slots, file, held: RwLock::new(held), writing: tokio::sync::Mutex::new(sequence) };
        // After a crash between the two writes, one slot may still contain destroyed seeds. Writes
        // both again.
        if sequences.len() == 1 || sequences.first() != sequences.last() {
            seeds.change(|_| Ok(true)).await?;
        }
        Ok(seeds)
    }

    /// True once this node has recorded a generation of the cluster's key ([`Self::publish`]).
    pub fn has_published(&self) -> bool {
        !self.held.read().published.0.is_empty()
    }

    /// Public key of this node's own first seed, if it is still stored.
    pub fn first_own(&self) -> Option<Public> {
        self.held.read().first_own.map(|(public, _)| public)
    }

    /// Seed of the cluster with this public key.
    pub fn cluster(&self, public: &Public) -> Option<ClusterSeed> {
        self.held.read().cluster().find(|(known, _)| known == public).map(|(_, held)| *held)
    }

    /// This node's own seed with this public key.
    pub fn own(&self, public: &Public) -> Option<CosignerSeed> {
        self.held.read().own().find(|(known, _)| known == public).map(|(_, held)| *held)
    }

    /// Seed created for a generation in this term. A leader may have created it without using it
    /// yet.
    pub fn created_in(&self, generation: u32, term: u64) -> Option<ClusterSeed> {
        let held = self.held.read();
        held.cluster().map(|(_, held)| *held).find(|held| (held.generation, held.term) == (generation, term))
    }

    /// This node's own seed for a generation.
    pub fn cosigner_seed(&self, generation: u32) -> Option<(Public, CosignerSeed)> {
        self.held.read().own().find(|(_, held)| held.generation == generation).copied()
    }

    /// Stores a seed of the cluster durably. Replaces one of the same generation from an earlier
    /// leader, which will never be used.
    ///
    /// # Errors
    /// Fails if the disk fails, if there are too many seeds, if a later leader's seed is already
    /// stored, or if a promise forbids this seed. The seed is then not stored.
    pub async fn put(&self, seed: ClusterSeed) -> io::Result<()> {
        let public = public_of(&seed.seed);
        self.change(|held| {
            if seed.generation < held.least {
                return Err(io::Error::other("this node has promised not to hold this generation's seed any more"));
            }
            if held.cluster().any(|(known, _)| *known == public) {
                return Ok(false);
            }
            if held.cluster.iter().any(|(_, other)| other.generation == seed.generation && other.term > seed.term) {
                return Err(io::Error::other("a later leader has made this generation's seed"));
            }
            held.cluster.retain(|(_, other)| other.generation != seed.generation);
            if held.cluster.len() >= SEEDS_MAX {
                return Err(io::Error::other("this node holds too many signing seeds"));
            }
            held.cluster.push((public, seed));
            Ok(true)
        })
        .await
    }

    /// Stores a seed of this node's own key durably.
    ///
    /// # Errors
    /// Fails if the disk fails or if there are too many seeds.
    pub async fn put_own(&self, seed: CosignerSeed) -> io::Result<()> {
        let public = public_of(&seed.seed);
        self.change(|held| {
            held.own.retain(|(_, other)| other.generation != seed.generation);
            if held.own.len() >= SEEDS_MAX {
                return Err(io::Error::other("this node holds too many seeds of its own"));
            }
            held.own.push((public, seed));
            Ok(true)
        })
        .await
    }

    /// Records the cluster's key generations for offline verification of this node's files.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub async fn publish(&self, published: &Generations) -> io::Result<()> {
        if self.held.read().published == *published {
            return Ok(());
        }
        self.change(|held| {
            held.published = published.clone();
            Ok(true)
        })
        .await
    }

    /// Destroys the selected seeds of the cluster and of this node. The functions select by
    /// generation and public key. Returns true if there were any.
    ///
    /// # Errors
    /// Fails if the disk fails or if the keyring file cannot be written. The seeds may then still
    /// be on disk and stay in use.
    pub async fn destroy(
        &self,
        cluster_goes: impl Fn(u32, &Public) -> bool,
        own_goes: impl Fn(u32, &Public) -> bool,
    ) -> io::Result<bool> {
        let cluster_goes = |(public, held): &(Public, ClusterSeed)| cluster_goes(held.generation, public);
        let own_goes = |(public, held): &(Public, CosignerSeed)| own_goes(held.generation, public);
        let (first_own, others) = {
            let held = self.held.read();
            let others = held.cluster.iter().any(cluster_goes) || held.own.iter().any(own_goes);
            (held.first_own.as_ref().is_some_and(own_goes), others)
        };
        if others {
            self.change(|held| {
                held.cluster.retain(|held| !cluster_goes(held));
                held.own.retain(|held| !own_goes(held));
                Ok(true)
            })
            .await?;
        }
        if first_own {
            self.file.set_cosigning_seed(None).await?;
            self.held.write().first_own = None;
        }
        Ok(first_own || others)
    }

    /// Lists which of these cluster seeds are still stored. If none is, promises to accept no
    /// generation below `least`, because a seed may still be on its way. Durable on return.
    ///
    /// # Errors
    /// Fails if the disk fails. Nothing is then promised.
    pub async fn promise(&self, past: &[Public], least: u32) -> io::Result<Vec<Public>> {
        let mut left = Vec::new();
        self.change(|held| {
            left = held.cluster().map(|(public, _)| *public).filter(|public| past.contains(public)).collect();
            let promises = left.is_empty() && held.least < least;
            held.least = if promises { least } else { held.least };
            Ok(promises)
        })
        .await?;
        Ok(left)
    }

    /// Public keys of all cluster seeds in any slot on a disk. Used to check that destroyed seeds
    /// are gone.
    ///
    /// # Errors
    /// Fails if the disk fails or if the keyring has no key for this file.
    pub async fn remembered(disk: &dyn Disk, keyring: &Keyring) -> io::Result<Vec<Public>> {
        let at_rest = at_rest(keyring).ok_or_else(|| io::Error::other("the keyring has no key-encryption key"))?;
        let whole = Slots::read(disk, KIND, &at_rest, DIR, SLOTS).await?;
        let seeds = whole.into_iter().filter_map(|(contents, _)| Seeds::decode(&contents));
        Ok(seeds.flat_map(|seeds| seeds.cluster).map(|held| public_of(&held.seed)).collect())
    }

    /// Changes the stored seeds. The change takes effect after both slots are written.
    async fn change(&self, change: impl FnOnce(&mut SeedFileState) -> io::Result<bool>) -> io::Result<()> {
        let mut sequence = self.writing.lock().await;
        let mut next = self.held.read().clone();
        if !change(&mut next)? {
            return Ok(());
        }
        *sequence += 1;
        self.slots.write(*sequence, &next.contents()).await?;
        let mut held = self.held.write();
        // The seed from the keyring is changed separately.
        next.first_own = held.first_own;
        *held = next;
        Ok(())
    }
}

#[cfg(test)]
#[path = "signing_seeds_tests.rs"]
mod tests;
