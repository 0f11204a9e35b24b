//! The stored secrets of a partition, and the keys that wrap them.
//!
//! An erasure must destroy every key that has ever wrapped the erased secret, and rewrap all other
//! secrets that those keys protect. To bound that work, the secrets are divided by their position in the
//! key tree into [`BUCKETS`] *buckets*. Each bucket has its own key, and the key-encryption key (KEK)
//! wraps the bucket keys. An erasure rewraps the secrets of one bucket, and the keys of all buckets.
//!
//! A new secret is wrapped with the KEK itself, and moves into its bucket later. Commands that introduce
//! secrets therefore need no bucket key, and whatever a rejected command leaves in a log becomes
//! unreadable with the next KEK rotation.

use std::collections::{BTreeMap, BTreeSet};

use imbl::{OrdMap, OrdSet};

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::KEY_TREE_DEPTH;

use super::key_tree::leaf_of;
use super::{KeyId, KeyTreeNode, RewrapV1, SubjectId, WrappedKeyV1};

/// Number of buckets. With a full table, a bucket has about 2,000 secrets.
pub const BUCKETS: u16 = 1_024;
/// New secrets are moved into their buckets once there are this many, even without an erasure.
const UNBUCKETED_MAX: usize = 256;

/// The key of one bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct BucketKeyV1 {
    /// The key's id, which is computed like that of a KEK.
    pub id: u64,
    /// The key, wrapped with a KEK.
    pub wrapped: WrappedKeyV1,
}

/// A secret that must be rewrapped with its bucket's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MisplacedSecret {
    /// The id of the secret.
    pub id: KeyId,
    /// The secret as it is stored.
    pub wrapped: WrappedKeyV1,
    /// The retired bucket key that wraps it, or `None` if a KEK does.
    pub retired_bucket_key: Option<WrappedKeyV1>,
    /// The key of its bucket, or `None` if one must be generated.
    pub bucket_key: Option<BucketKeyV1>,
}

impl KeyId {
    /// Returns the number of the secret's bucket.
    pub fn bucket(&self) -> u16 {
        let leaf = match self {
            Self::Subject(id) => leaf_of(id.subject),
            Self::TreeNode(node) => node.first_leaf,
        };
        (leaf >> (u32::from(KEY_TREE_DEPTH) - BUCKETS.ilog2())) as u16
    }

    /// Returns the lowest id of each kind in a bucket.
    fn first_in_bucket(bucket: u16) -> [Self; 2] {
        let subject = KeyedId((u128::from(bucket) << (128 - BUCKETS.ilog2())).to_be_bytes());
        [
            Self::Subject(SubjectId { subject, tenant: KeyedId::NONE }),
            Self::TreeNode(KeyTreeNode { first_leaf: leaf_of(subject), depth: 0 }),
        ]
    }
}

/// The wrapped tree nodes and subject keys of a partition, at about 120 bytes each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KeyStore {
    pub(crate) secrets: OrdMap<KeyId, WrappedKeyV1>,
    /// The current key of each bucket that has one.
    pub(crate) bucket_keys: OrdMap<u16, BucketKeyV1>,
    /// The former bucket keys, by id. They are wrapped with retired KEKs, and are destroyed with them.
    pub(crate) retired_bucket_keys: BTreeMap<u64, WrappedKeyV1>,
    /// The buckets from which a secret has been removed since the last KEK rotation.
    pub(crate) dirty_buckets: BTreeSet<u16>,
    /// The secrets that the current KEK wraps directly. Derived from the other fields.
    unbucketed: OrdSet<KeyId>,
    /// The secrets that a retired KEK or a retired bucket key wraps. Derived from the other fields.
    stale: OrdSet<KeyId>,
}

impl KeyStore {
    /// Computes the derived fields after a snapshot has been read.
    pub(crate) fn rebuild_indexes(&mut self, kek_id: Option<u64>) {
        for (id, wrapped) in &self.secrets {
            if Some(wrapped.kek_id) == kek_id {
                self.unbucketed.insert(*id);
            } else if self.bucket_keys.get(&id.bucket()).is_none_or(|key| key.id != wrapped.kek_id) {
                self.stale.insert(*id);
            }
        }
    }

    /// Returns the bucket key that wraps a secret, or `None` if a KEK wraps it.
    pub(super) fn bucket_key_of(&self, id: &KeyId, wrapped: &WrappedKeyV1) -> Option<WrappedKeyV1> {
        match self.bucket_keys.get(&id.bucket()) {
            Some(key) if key.id == wrapped.kek_id => Some(key.wrapped),
            _ => self.retired_bucket_keys.get(&wrapped.kek_id).copied(),
        }
    }

    /// Stores a secret that is wrapped with the current KEK, unless there is one with that id.
    pub(super) fn insert(&mut self, id: KeyId, wrapped: WrappedKeyV1) {
        if !self.secrets.contains_key(&id) {
            self.secrets.insert(id, wrapped);
            self.unbucketed.insert(id);
        }
    }

    /// Removes a secret that no longer protects anything. Its copies in old logs stay readable.
    pub(super) fn discard(&mut self, id: &KeyId) -> bool {
        self.unbucketed.remove(id);
        self.stale.remove(id);
        self.secrets.remove(id).is_some()
    }

    /// Removes a secret, and makes the next KEK rotation retire every key that may have wrapped it.
    /// Returns `false` if there is no such secret.
    pub(super) fn destroy(&mut self, id: &KeyId) -> bool {
        let was_stored = self.discard(id);
        // Even if the KEK wraps the secret, a command that moves it into its bucket may be in a log.
        if was_stored {
            self.dirty_buckets.insert(id.bucket());
        }
        was_stored
    }

    /// Retires the keys of the dirty buckets, as part of a KEK rotation.
    pub(super) fn rotate(&mut self) {
        self.stale.extend(std::mem::take(&mut self.unbucketed));
        for bucket in std::mem::take(&mut self.dirty_buckets) {
            let Some(key) = self.bucket_keys.remove(&bucket) else { continue };
            self.retired_bucket_keys.insert(key.id, key.wrapped);
            for first in KeyId::first_in_bucket(bucket) {
                let is_same_kind = |id: &KeyId| std::mem::discriminant(id) == std::mem::discriminant(&first);
                let ids = self.secrets.range::<_, KeyId>(first..).map(|(id, _)| *id);
                self.stale.extend(ids.take_while(|id| is_same_kind(id) && id.bucket() == bucket));
            }
        }
    }

    /// Iterates over the bucket keys that a KEK other than `kek_id` wraps.
    pub(super) fn stale_bucket_keys(&self, kek_id: Option<u64>) -> impl Iterator<Item = (u16, BucketKeyV1)> {
        let keys = self.bucket_keys.iter().map(|(bucket, key)| (*bucket, *key));
        keys.filter(move |(_, key)| Some(key.wrapped.kek_id) != kek_id)
    }

    /// Returns `true` if any secret can be unwrapped only with a KEK other than `kek_id`.
    pub(super) fn needs_retired_keks(&self, kek_id: Option<u64>) -> bool {
        !self.stale.is_empty() || self.stale_bucket_keys(kek_id).next().is_some()
    }

    /// Iterates over the secrets that are due to be rewrapped, starting with those that delay an erasure.
    pub(super) fn misplaced(&self) -> impl Iterator<Item = MisplacedSecret> {
        let full_batch = (self.unbucketed.len() >= UNBUCKETED_MAX).then(|| self.unbucketed.iter().take(UNBUCKETED_MAX));
        self.stale.iter().chain(full_batch.into_iter().flatten()).filter_map(|id| {
            let wrapped = *self.secrets.get(id)?;
            let retired_bucket_key = self.retired_bucket_keys.get(&wrapped.kek_id).copied();
            let bucket_key = self.bucket_keys.get(&id.bucket()).copied();
            Some(MisplacedSecret { id: *id, wrapped, retired_bucket_key, bucket_key })
        })
    }

    /// Stores rewrapped bucket keys and secrets, and ignores those that have changed since the command was
    /// built. Returns `true` if anything was stored.
    pub(super) fn rewrap(&mut self, rewrap: &RewrapV1, kek_id: Option<u64>) -> bool {
        let mut is_changed = false;
        for (bucket, key) in &rewrap.bucket_keys {
            let is_due = self.bucket_keys.get(bucket).is_none_or(|old| old.id == key.id && old.wrapped != key.wrapped);
            if is_due && *bucket < BUCKETS && Some(key.wrapped.kek_id) == kek_id {
                self.bucket_keys.insert(*bucket, *key);
                is_changed = true;
            }
        }

        for (id, old_nonce, wrapped) in &rewrap.secrets {
            // Another secret may have replaced this one under the same id.
            let is_same_secret = self.secrets.get(id).is_some_and(|old| old.nonce() == *old_nonce);
            if is_same_secret && self.bucket_keys.get(&id.bucket()).is_some_and(|key| key.id == wrapped.kek_id) {
                self.discard(id);
                self.secrets.insert(*id, *wrapped);
                is_changed = true;
            }
        }
        is_changed
    }
}
