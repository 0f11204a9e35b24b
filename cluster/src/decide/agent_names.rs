//! A directory that maps the keyed ids of agents to their names. It is needed because the ledger
//! and the audit leaves store only keyed ids.
//!
//! The directory is local to the node and can be deleted at any time, because it is rebuilt from
//! the audit trail. Like an audit body, each name is encrypted with its agent's own key. Erasing
//! the agent destroys that key and makes every copy of the name unreadable, including old copies
//! that the `sled` database has not overwritten yet. A name expires together with the audit record
//! that it came from. [`crate::governance::agents::names`] encrypts, decrypts and removes names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_audit::leaf::LeafV1;
use nethical_audit::reader::Reader;
use nethical_audit::retention::retention_class;
use nethical_env::Kv;
use nethical_ledger::agent::AgentKey;
use nethical_ledger::retention::BodyMetadata;
use nethical_protocol::ids::{GroupId, KeyedId, Slot};
use nethical_protocol::settings::retention::RetentionClass;

/// Name of the metric that counts names dropped because the write queue was full.
pub const DROPPED_TOTAL: &str = "nethical_agent_names_dropped_total";

/// Maximum number of names in the write queue. Each takes about 300 bytes.
const QUEUED_MAX: usize = 4_096;
/// Prefix of every key in the key-value store.
const PREFIX: &[u8] = b"agent";
/// Number of entries that a scan reads per batch.
const SCAN_BATCH_ENTRIES: usize = 1_024;

/// An agent's name, together with the audit record in which it appeared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameSighting {
    /// The agent's partition.
    pub group: GroupId,
    /// The agent's hash slot and keyed ids.
    pub key: AgentKey,
    /// The audit record in which the name appeared.
    pub origin: NameOrigin,
    /// The agent's name in plaintext.
    pub name: String,
}

/// Retention data of the audit record in which a name appeared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameOrigin {
    /// Retention class of the record.
    pub class: RetentionClass,
    /// Log time of the record, in nanoseconds since the Unix epoch.
    pub at_ns: u64,
}

impl NameSighting {
    /// Associates `name` with the agent of an audit leaf. Returns `None` for kinds of leaves whose
    /// body contains no agent name.
    pub fn from_leaf(leaf: &LeafV1, name: String) -> Option<Self> {
        let (slot, tenant, agent) = leaf.event.slot_tenant_agent()?;
        let origin = NameOrigin { class: retention_class(&leaf.event)?, at_ns: leaf.now_ns };
        Some(Self { group: GroupId(leaf.group), key: AgentKey { slot: Slot(slot), tenant, agent }, origin, name })
    }
}

impl NameOrigin {
    /// Returns the retention attributes that determine whether the name may still be read.
    pub fn metadata(self, key: &AgentKey) -> BodyMetadata {
        let AgentKey { tenant, agent, .. } = *key;
        BodyMetadata { tenant, agent, person: None, user: KeyedId::NONE, class: self.class, at_ns: self.at_ns }
    }
}

/// An agent's name as it is stored in the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptedName {
    /// The audit record in which the name appeared.
    pub origin: NameOrigin,
    /// The name, encrypted in the same way as an audit body.
    pub ciphertext: Vec<u8>,
}

impl EncryptedName {
    fn encode(&self) -> Vec<u8> {
        [&[self.origin.class as u8][..], &self.origin.at_ns.to_le_bytes(), &self.ciphertext].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (header, ciphertext) = bytes.split_at_checked(9)?;
        let mut reader = Reader::new(header);
        let class = *RetentionClass::ALL.get(usize::from(reader.u8()?))?;
        Some(Self { origin: NameOrigin { class, at_ns: reader.u64()? }, ciphertext: ciphertext.to_vec() })
    }
}

/// This node's directory of agent names.
pub struct AgentNames {
    kv: Arc<dyn Kv>,
    queue: Mutex<Vec<NameSighting>>,
    name_queued: Notify,
    /// Partitions for which a lookup failed to find some names.
    with_missing_names: Mutex<BTreeSet<GroupId>>,
    /// Number of names stored per partition since the last call to `retain` for that partition.
    stored_counts: Mutex<BTreeMap<GroupId, usize>>,
}

impl AgentNames {
    /// Opens the directory on top of a key-value store.
    pub fn new(kv: Arc<dyn Kv>) -> Self {
        let (queue, with_missing_names, stored_counts) = Default::default();
        Self { kv, queue, name_queued: Notify::new(), with_missing_names, stored_counts }
    }

    /// Queues a name to be written. Never blocks: if the queue is full, the name is dropped.
    pub fn enqueue(&self, sighting: NameSighting) {
        let mut queue = self.queue.lock();
        if queue.len() >= QUEUED_MAX {
            return metrics::counter!(DROPPED_TOTAL).increment(1);
        }
        queue.push(sighting);
        self.name_queued.notify_one();
    }

    /// Waits until names have been queued, then removes them from the queue and returns them.
    pub async fn take_queued(&self) -> Vec<NameSighting> {
        self.name_queued.notified().await;
        std::mem::take(&mut *self.queue.lock())
    }

    /// Records that a lookup failed to find the names of some agents in a partition.
    pub fn mark_missing(&self, group: GroupId) {
        self.with_missing_names.lock().insert(group);
    }

    /// Returns `true` if a lookup has failed to find names for this partition since the previous
    /// call.
    pub fn take_missing_flag(&self, group: GroupId) -> bool {
        self.with_missing_names.lock().remove(&group)
    }

    /// Returns the encrypted name of an agent, or `None` if it is missing or corrupt.
    pub fn get(&self, group: GroupId, key: &AgentKey) -> Option<EncryptedName> {
        EncryptedName::decode(&self.kv.get(&encode_key(group, key))?)
    }

    /// Stores the encrypted name of an agent.
    pub fn put(&self, group: GroupId, key: &AgentKey, name: &EncryptedName) {
        self.kv.put(&encode_key(group, key), &name.encode());
        *self.stored_counts.lock().entry(group).or_default() += 1;
    }

    /// Returns the number of names stored for a partition since the last call to
    /// [`AgentNames::retain`].
    pub fn stored_count(&self, group: GroupId) -> usize {
        self.stored_counts.lock().get(&group).copied().unwrap_or(0)
    }

    /// Removes a partition's names for which `keep` returns `false`, as well as any corrupt
    /// entries.
    pub fn retain(&self, group: GroupId, keep: impl Fn(&AgentKey, &EncryptedName) -> bool) {
        self.stored_counts.lock().remove(&group);
        let prefix = [PREFIX, &group.0.to_be_bytes()].concat();
        let mut after = Vec::new();
        loop {
            let entries = self.kv.scan(&prefix, &after, SCAN_BATCH_ENTRIES);
            let Some((last, _)) = entries.last() else { return };
            after.clone_from(last);
            for (bytes, value) in &entries {
                let entry = decode_key(&bytes[prefix.len()..]).zip(EncryptedName::decode(value));
                if !entry.is_some_and(|(key, name)| keep(&key, &name)) {
                    self.kv.remove(bytes);
                }
            }
        }
    }
}

/// Encodes a key for the key-value store: the prefix, then the partition (4 bytes), hash slot (2
/// bytes), tenant (16 bytes) and agent (16 bytes).
fn encode_key(group: GroupId, key: &AgentKey) -> Vec<u8> {
    [PREFIX, &group.0.to_be_bytes(), &key.slot.0.to_be_bytes(), &key.tenant.0, &key.agent.0].concat()
}

/// Decodes the part of a key that follows the partition id.
fn decode_key(bytes: &[u8]) -> Option<AgentKey> {
    let mut reader = Reader::new(bytes);
    let slot = Slot(u16::from_be_bytes(reader.array()?));
    let tenant = KeyedId(reader.array()?);
    let agent = KeyedId(reader.array()?);
    if !reader.is_empty() {
        return None;
    }
    Some(AgentKey { slot, tenant, agent })
}

#[cfg(test)]
mod tests {
    use nethical_fakes::MemoryKv;

    use super::*;

    const GROUP: GroupId = GroupId(2);

    fn key(agent: u8) -> AgentKey {
        AgentKey { slot: Slot(513), tenant: KeyedId([1; 16]), agent: KeyedId([agent; 16]) }
    }

    fn encrypted_name(at_ns: u64) -> EncryptedName {
        EncryptedName { origin: NameOrigin { class: RetentionClass::Notable, at_ns }, ciphertext: vec![7; 40] }
    }

    #[tokio::test]
    async fn a_full_queue_drops_names_and_never_waits() {
        let names = AgentNames::new(Arc::new(MemoryKv::new()));
        let sighting =
            NameSighting { group: GROUP, key: key(1), origin: encrypted_name(1).origin, name: "a".to_owned() };
        (0..QUEUED_MAX + 9).for_each(|_| names.enqueue(sighting.clone()));
        assert_eq!(names.take_queued().await.len(), QUEUED_MAX);
        names.enqueue(sighting);
        assert_eq!(names.take_queued().await.len(), 1, "there is capacity again");
    }

    #[test]
    fn names_are_stored_per_partition_and_removed_individually() {
        let kv = Arc::new(MemoryKv::new());
        let names = AgentNames::new(kv.clone());
        (0..3).for_each(|agent| names.put(GROUP, &key(agent), &encrypted_name(u64::from(agent))));
        names.put(GroupId(3), &key(1), &encrypted_name(9));
        names.retain(GROUP, |of, name| *of != key(1) && name.origin.at_ns != 2);
        let entries: Vec<Option<EncryptedName>> = (0..3).map(|agent| names.get(GROUP, &key(agent))).collect();
        assert_eq!(entries, [Some(encrypted_name(0)), None, None]);
        assert_eq!(names.get(GroupId(3), &key(1)), Some(encrypted_name(9)));
    }

    #[test]
    fn a_corrupt_entry_is_ignored_and_removed() {
        let kv = Arc::new(MemoryKv::new());
        let names = AgentNames::new(kv.clone());
        for damaged in [&[][..], &[9; 40], &[0; 8]] {
            kv.put(&encode_key(GROUP, &key(1)), damaged);
            assert_eq!(names.get(GROUP, &key(1)), None);
        }
        names.retain(GROUP, |_, _| true);
        assert_eq!(kv.get(&encode_key(GROUP, &key(1))), None);
    }
}
