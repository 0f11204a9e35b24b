//! Durable storage for this node's key-encryption keys (KEKs). A key is written to disk before it
//! is used, and removed from disk before it is reported as destroyed.
//!
//! The key file is stored as two copies, called *slots* ([`crate::runtime::key_file`]). Every
//! update overwrites both, so that a destroyed key remains in neither. Other modules decide which
//! keys to destroy.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use nethical_audit::keys::Keyring;
use nethical_audit::keys::ring_keys::{self, KEKS_MAX, KekSet, KeyEncryptionKey};
use nethical_audit::keys::subject::kek_id;
use nethical_env::{Disk, Scope};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::probe;

use crate::runtime::key_file::Slots;

/// Directory of the key file, and the names of the file's two copies.
const DIR: &str = "keys";
const SLOTS: [&str; 2] = ["rings-0", "rings-1"];
/// Key derivation label for the key that encrypts the key file.
const AT_REST: &[u8] = b"nethical rings at rest 1";

/// Stores the key-encryption keys of all partitions on this node.
pub struct KekStore {
    slots: Slots,
    held: RwLock<KeyFileState>,
    /// Partitions that have moved to other nodes. A key for such a partition may still arrive late,
    /// and must be rejected.
    closed: Mutex<BTreeSet<u32>>,
    /// Sequence number of the last write to the key file. The lock is held for the duration of a
    /// write.
    writing: tokio::sync::Mutex<u64>,
}

/// In-memory copy of the key file's contents.
#[derive(Clone, Default)]
struct KeyFileState {
    /// The stored keys, each with its KEK id.
    keys: Vec<(u64, KeyEncryptionKey)>,
    /// For each partition, the lowest key sequence number that this node still accepts. See
    /// [`KekSet::promised`].
    promised: BTreeMap<u32, u64>,
}

impl KeyFileState {
    fn of(KekSet { keys, promised }: KekSet) -> Self {
        Self { keys: keys.into_iter().map(|key| (kek_id(&key.key), key)).collect(), promised }
    }

    fn rings(&self) -> KekSet {
        KekSet { keys: self.keys.iter().map(|(_, key)| *key).collect(), promised: self.promised.clone() }
    }

    fn forbids(&self, key: &KeyEncryptionKey) -> bool {
        self.promised.get(&key.group).is_some_and(|least| key.order < *least)
            && !probe::planted("destroyed-kek-accepted")
    }
}

impl KekStore {
    /// Loads the keys from the newest valid copy of the key file. If neither copy is valid, the
    /// store starts empty, and the keys can be fetched again from peers.
    ///
    /// # Errors
    /// Fails on a disk error, or if the keyring has no key for encrypting the key file.
    pub async fn open(disk: Arc<dyn Disk>, scope: Scope, keyring: &Keyring, node: NodeId) -> io::Result<Self> {
        let at_rest = at_rest(keyring, node);
        disk.create_dir(DIR).await?;
        let slots = Slots { disk, scope, kind: ring_keys::KIND, at_rest, dir: DIR, names: SLOTS };
        let whole = read(slots.whole().await?);
        let (rings, sequence) = whole.into_iter().max_by_key(|(_, sequence)| *sequence).unwrap_or_default();
        let held = RwLock::new(KeyFileState::of(rings));
        let writing = tokio::sync::Mutex::new(sequence);
        let keys = Self { slots, held, closed: Mutex::default(), writing };
        // Rewrite both copies of the key file. After a crash between the two writes of an update,
        // one copy may still contain destroyed keys.
        keys.change(|_| true).await?;
        Ok(keys)
    }

    /// Returns the key material of the partition's key-encryption key whose id is `ring`.
    pub fn get(&self, group: GroupId, ring: u64) -> Option<[u8; 32]> {
        self.find(group, ring).map(|held| held.key)
    }

    /// Returns the partition's key-encryption key whose id is `ring`, including its sequence
    /// number.
    pub fn find(&self, group: GroupId, ring: u64) -> Option<KeyEncryptionKey> {
        let held = self.held.read();
        held.keys.iter().find(|(number, held)| held.group == group.0 && *number == ring).map(|(_, held)| *held)
    }

    /// Returns the partition's key with the sequence number `order`. A leader may have created this
    /// key without having activated it yet.
    pub fn of_order(&self, group: GroupId, order: u64) -> Option<KeyEncryptionKey> {
        let held = self.held.read();
        held.keys.iter().map(|(_, held)| *held).find(|held| (held.group, held.order) == (group.0, order))
    }

    /// Stores a key durably.
    ///
    /// # Errors
    /// Fails without storing the key on a disk error, if the store is full, or if the partition has
    /// moved to other nodes. Also fails if the key's sequence number is below the minimum set by
    /// [`KekStore::promise`].
    pub async fn put(&self, key: KeyEncryptionKey) -> io::Result<()> {
        let number = kek_id(&key.key);
        let mut refused = None;
        self.change(|held| {
            if self.closed.lock().contains(&key.group) {
                refused = Some("cannot store the key-encryption key: its partition has moved to other nodes");
                return false;
            }
            let is_new = !held.keys.contains(&(number, key));
            refused = match held.forbids(&key) {
                true => {
                    Some("cannot store the key-encryption key: it is outdated, and this node accepts only newer keys")
                }
                false => (is_new && held.keys.len() >= KEKS_MAX).then_some(
                    "cannot store another key-encryption key: this \
                        node already stores the maximum number",
                ),
            };
            let adds = is_new && refused.is_none();
            held.keys.extend(adds.then_some((number, key)));
            adds
        })
        .await?;
        refused.map_or(Ok(()), |why| Err(io::Error::other(why)))
    }

    /// Destroys the partition's keys whose ids are in `past`. Returns `true` if any such key was
    /// stored.
    ///
    /// # Errors
    /// Fails on a disk error. The keys may then still be on disk, and they remain usable.
    pub async fn destroy(&self, group: GroupId, past: &[u64]) -> io::Result<bool> {
        let goes = |(number, held): &(u64, KeyEncryptionKey)| held.group == group.0 && past.contains(number);
        if !self.held.read().keys.iter().any(goes) {
            return Ok(false);
        }
        self.change(|held| {
            held.keys.retain(|held| !goes(held));
            true
        })
        .await?;
        Ok(true)
    }

    /// Accepts keys for a partition again, because this node hosts a replica of it again.
    pub fn reopen(&self, group: GroupId) {
        self.closed.lock().remove(&group.0);
    }

    /// Destroys all keys of a partition that has moved to other nodes, and rejects further keys for
    /// it.
    ///
    /// # Errors
    /// Fails on a disk error. The keys may then still be on disk.
    pub async fn forget(&self, group: GroupId) -> io::Result<()> {
        self.closed.lock().insert(group.0);
        self.change(|held| {
            held.keys.retain(|(_, key)| key.group != group.0);
            // Always rewrite the file, because a failed write may have left a key there that is not in memory.
            true
        })
        .await
    }

    /// Returns the ids in `past` whose keys this node still stores for the partition.
    ///
    /// If there are none, the node promises to reject every key with a sequence number below
    /// `least` from now on. It also destroys any other stored keys below that number. The promise
    /// is on disk when this function returns.
    ///
    /// # Errors
    /// Fails on a disk error, in which case no promise is made.
    pub async fn promise(&self, group: GroupId, past: &[u64], least: u64) -> io::Result<Vec<u64>> {
        let mut left = Vec::new();
        self.change(|held| {
            let own = held.keys.iter().filter(|(_, key)| key.group == group.0).map(|(number, _)| *number);
            left = own.filter(|number| past.contains(number)).collect();
            let is_new = held.promised.get(&group.0).is_none_or(|promised| *promised < least);
            if !is_new || !left.is_empty() {
                return false;
            }
            held.keys.retain(|(_, key)| key.group != group.0 || key.order >= least);
            held.promised.insert(group.0, least);
            true
        })
        .await?;
        Ok(left)
    }

    /// Returns the partition and id of every key in either copy of the key file on `disk`. This is
    /// used to verify that destroyed keys have been removed.
    ///
    /// # Errors
    /// Fails on a disk error, or if the keyring has no key for decrypting the key file.
    pub async fn remembered(disk: &dyn Disk, keyring: &Keyring, node: NodeId) -> io::Result<Vec<(GroupId, u64)>> {
        let whole = Slots::read(disk, ring_keys::KIND, &at_rest(keyring, node), DIR, SLOTS).await?;
        let keys = read(whole).into_iter().flat_map(|(rings, _)| rings.keys);
        Ok(keys.map(|held| (GroupId(held.group), kek_id(&held.key))).collect())
    }

    /// Applies `change` to a clone of the stored keys, and persists the result if `change` returns
    /// `true`. The result becomes visible only after both copies of the key file have been written.
    async fn change(&self, change: impl FnOnce(&mut KeyFileState) -> bool) -> io::Result<()> {
        let mut sequence = self.writing.lock().await;
        let mut next = self.held.read().clone();
        if !change(&mut next) {
            return Ok(());
        }
        self.slots.write(&mut sequence, &next.rings().encode()).await?;
        *self.held.write() = next;
        Ok(())
    }
}

/// Derives the key that encrypts a node's key file at rest.
fn at_rest(keyring: &Keyring, node: NodeId) -> [u8; 32] {
    keyring.local_key(&[AT_REST, &node.0.to_le_bytes()].concat())
}

/// Decodes the copies of the key file, skips invalid ones, and returns each key set with its
/// sequence number.
fn read(slots: Vec<(Vec<u8>, u64)>) -> Vec<(KekSet, u64)> {
    slots.into_iter().filter_map(|(contents, sequence)| Some((KekSet::decode(&contents)?, sequence))).collect()
}

#[cfg(test)]
#[path = "ring_keys_tests.rs"]
mod tests;
