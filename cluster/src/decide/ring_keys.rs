//! Key-encryption keys on this node. A key is durable before it is used, and gone from the disk
//! before its destruction is reported (ARCHITECTURE 4).
//!
//! The file has two slots ([`crate::runtime::key_file`]), so that no copy survives a destruction.
//! Other modules decide which keys to destroy.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use nethical_audit::keys::ring_keys::{self, KEKS_MAX, KekSet, KeyEncryptionKey};
use nethical_audit::keys::subject::kek_id;
use nethical_audit::keys::{Keyring, TenantKeys};
use nethical_env::{Disk, Scope};
use nethical_protocol::ids::{GroupId, NodeId};

use crate::runtime::key_file::Slots;

/// Directory and file names of the slots.
const DIR: &str = "keys";
const SLOTS: [&str; 2] = ["rings-0", "rings-1"];
/// Purpose string for deriving the key that encrypts the file.
const AT_REST: &[u8] = b"nethical rings at rest 1";

/// Key-encryption keys of all groups on this node.
pub struct KekStore {
    slots: Slots,
    held: RwLock<KeyFileState>,
    /// Groups that have moved away. A key may still be on its way to this node.
    closed: Mutex<BTreeSet<u32>>,
    /// Sequence number of the last write. Locked during a write.
    writing: tokio::sync::Mutex<u64>,
}

/// Content of the file.
#[derive(Clone, Default)]
struct KeyFileState {
    /// Keys with their numbers.
    keys: Vec<(u64, KeyEncryptionKey)>,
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
    }
}

impl KekStore {
    /// Opens the file with the newest valid slot. Starts empty if there is none; peers still have
    /// the keys.
    ///
    /// # Errors
    /// Fails if the disk fails or if the keyring has no key for encrypting the file.
    pub async fn open(disk: Arc<dyn Disk>, scope: Scope, keyring: &Keyring, node: NodeId) -> io::Result<Self> {
        let at_rest = at_rest(keyring, node)?;
        disk.create_dir(DIR).await?;
        let slots = Slots { disk, scope, kind: ring_keys::KIND, at_rest, dir: DIR, names: SLOTS };
        let whole = read(slots.whole().await?);
        let (rings, sequence) = whole.into_iter().max_by_key(|(_, sequence)| *sequence).unwrap_or_default();
        let held = RwLock::new(KeyFileState::of(rings));
        let writing = tokio::sync::Mutex::new(sequence);
        let keys = Self { slots, held, closed: Mutex::default(), writing };
        // After a crash between the two writes, one slot may still contain destroyed keys. Writes
        // both again.
        keys.change(|_| true).await?;
        Ok(keys)
    }

    /// Key-encryption key with this number.
    pub fn get(&self, group: GroupId, ring: u64) -> Option<[u8; 32]> {
        self.find(group, ring).map(|held| held.key)
    }

    /// Key-encryption key with this number, together with its order.
    pub fn find(&self, group: GroupId, ring: u64) -> Option<KeyEncryptionKey> {
        let held = self.held.read();
        held.keys.iter().find(|(number, held)| held.group == group.0 && *number == ring).map(|(_, held)| *held)
    }

    /// A group's key with this order. A leader may have created it without using it yet.
    pub fn of_order(&self, group: GroupId, order: u64) -> Option<KeyEncryptionKey> {
        let held = self.held.read();
        held.keys.iter().map(|(_, held)| *held).find(|held| (held.group, held.order) == (group.0, order))
    }

    /// Stores a key durably.
    ///
    /// # Errors
    /// Fails if the disk fails, if there are too many keys, or if a promise forbids this key. The
    /// key is then not stored.
    pub async fn put(&self, key: KeyEncryptionKey) -> io::Result<()> {
        let number = kek_id(&key.key);
        let mut refused = None;
        self.change(|held| {
            if self.closed.lock().contains(&key.group) {
                refused = Some("the key's partition has moved to other nodes");
                return false;
            }
            let is_new = !held.keys.contains(&(number, key));
            refused = match held.forbids(&key) {
                true => Some("this node has promised not to hold a key-encryption key as old as this one"),
                false => {
                    (is_new && held.keys.len() >= KEKS_MAX).then_some("this node holds too many key-encryption keys")
                }
            };
            let adds = is_new && refused.is_none();
            held.keys.extend(adds.then_some((number, key)));
            adds
        })
        .await?;
        refused.map_or(Ok(()), |why| Err(io::Error::other(why)))
    }

    /// Destroys keys of a group by their numbers. Returns true if there were any.
    ///
    /// # Errors
    /// Fails if the disk fails. The keys may then still be on disk and stay in use.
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

    /// Accepts keys of a group again, because it has a replica here.
    pub fn reopen(&self, group: GroupId) {
        self.closed.lock().remove(&group.0);
    }

    /// Destroys all keys of a group that has moved to other nodes, and accepts none any more.
    ///
    /// # Errors
    /// Fails if the disk fails. The keys may then still be on disk.
    pub async fn forget(&self, group: GroupId) -> io::Result<()> {
        self.closed.lock().insert(group.0);
        self.change(|held| {
            let before = held.keys.len();
            held.keys.retain(|(_, key)| key.group != group.0);
            held.keys.len() < before
        })
        .await
    }

    /// Lists which of a group's past keys are still stored. If none is, promises to accept no key
    /// with an order below `least`, and destroys unused keys below it. Durable on return.
    ///
    /// # Errors
    /// Fails if the disk fails. Nothing is then promised.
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

    /// Groups and numbers of all keys in any slot on a disk. Used to check that destroyed keys are
    /// gone.
    ///
    /// # Errors
    /// Fails if the disk fails or if the keyring has no key for this file.
    pub async fn remembered(disk: &dyn Disk, keyring: &Keyring, node: NodeId) -> io::Result<Vec<(GroupId, u64)>> {
        let whole = Slots::read(disk, ring_keys::KIND, &at_rest(keyring, node)?, DIR, SLOTS).await?;
        let keys = read(whole).into_iter().flat_map(|(rings, _)| rings.keys);
        Ok(keys.map(|held| (GroupId(held.group), kek_id(&held.key))).collect())
    }

    /// Changes the stored keys. The change takes effect after both slots are written.
    async fn change(&self, change: impl FnOnce(&mut KeyFileState) -> bool) -> io::Result<()> {
        let mut sequence = self.writing.lock().await;
        let mut next = self.held.read().clone();
        if !change(&mut next) {
            return Ok(());
        }
        *sequence += 1;
        self.slots.write(*sequence, &next.rings().encode()).await?;
        *self.held.write() = next;
        Ok(())
    }
}

/// Key that encrypts a node's file.
fn at_rest(keyring: &Keyring, node: NodeId) -> io::Result<[u8; 32]> {
    let ring_key = keyring.ring_keys.last_key_value().map(|(_, key)| key);
    let ring_key = ring_key.ok_or_else(|| io::Error::other("the keyring has no key-encryption key"))?;
    Ok(TenantKeys::new(ring_key).derive(AT_REST, &node.0.to_le_bytes()))
}

/// Decodes the valid slots, with their sequence numbers.
fn read(slots: Vec<(Vec<u8>, u64)>) -> Vec<(KekSet, u64)> {
    slots.into_iter().filter_map(|(contents, sequence)| Some((KekSet::decode(&contents)?, sequence))).collect()
}

#[cfg(test)]
#[path = "ring_keys_tests.rs"]
mod tests;
