//! A directory that maps the keyed ids (HMAC pseudonyms) of agents to their names. It is needed
//! because the ledger and the audit leaves store only keyed ids.
//!
//! The directory is local to the node and can be deleted at any time, because it is rebuilt from
//! the audit trail. Like an audit body, each name is encrypted with its agent's own key. Erasing
//! the agent destroys that key and makes every copy of the name unreadable, including old copies
//! that the `sled` database has not overwritten yet. A name expires together with the audit record
//! that it came from. [`crate::agents::names`] encrypts, decrypts and removes names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_audit::leaf::LeafV1;
use nethical_audit::reader::Reader;
use nethical_audit::retention::class_of;
use nethical_env::Kv;
use nethical_ledger::agent::AgentKey;
use nethical_ledger::retention::BodyFacts;
use nethical_protocol::ids::{GroupId, KeyedId, Slot};
use nethical_protocol::settings::retention::RetentionClass;

/// Name of the metric that counts names dropped because the write queue was full.
pub const DROPPED_TOTAL: &str = "nethical_agent_names_dropped_total";

/// Maximum number of names in the write queue. Each takes about 300 bytes.
const NOTED_MAX: usize = 4_096;
/// Prefix of every key in the key-value store.
const PREFIX: &[u8] = b"agent";
/// Number of entries that a scan reads per batch.
const SCANNED: usize = 1_024;

/// An agent's name, together with the audit record in which it appeared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameSighting {
    /// The agent's partition.
    pub group: GroupId,
    /// The agent's hash slot and keyed ids.
    pub key: AgentKey,
    /// The audit record in which the name appeared.
    pub seen: NameOrigin,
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
    pub fn of(leaf: &LeafV1, name: String) -> Option<Self> {
        let (slot, tenant, agent) = leaf.event.agent()?;
        let seen = NameOrigin { class: class_of(&leaf.event)?, at_ns: leaf.now_ns };
        Some(Self { group: GroupId(leaf.group), key: AgentKey { slot: Slot(slot), tenant, agent }, seen, name })
    }
}

impl NameOrigin {
    /// Returns the retention attributes that determine whether the name may still be read.
    pub fn facts(self, key: &AgentKey) -> BodyFacts {
        let AgentKey { tenant, agent, .. } = *key;
        BodyFacts { tenant, agent, person: None, user: KeyedId::NONE, class: self.class, at_ns: self.at_ns }
    }
}

/// An agent's name as it is stored in the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptedName {
    /// The audit record in which the name appeared.
    pub seen: NameOrigin,
    /// The name, encrypted in the same way as an audit body.
    pub sealed: Vec<u8>,
}

impl EncryptedName {
    fn encode(&self) -> Vec<u8> {
        [&[self.seen.class as u8][..], &self.seen.at_ns.to_le_bytes(), &self.sealed].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (head, sealed) = bytes.split_at_checked(9)?;
        let mut reader = Reader::new(head);
        let class = *RetentionClass::ALL.get(usize::from(reader.u8()?))?;
        Some(Self { seen: NameOrigin { class, at_ns: reader.u64()? }, sealed: sealed.to_vec() })
    }
}

/// This node's directory of agent names.
pub struct AgentNames {
    kv: Arc<dyn Kv>,
    noted: Mutex<Vec<NameSighting>>,
    is_noted: Notify,
    /// Partitions for which a lookup failed to find some names.
    lacking: Mutex<BTreeSet<GroupId>>,
    /// Number of names stored per partition since the last call to `retain` for that partition.
    stored: Mutex<BTreeMap<GroupId, usize>>,
}

impl AgentNames {
    /// Opens the directory on top of a key-value store.
    pub fn new(kv: Arc<dyn Kv>) -> Self {
        let (noted, lacking, stored) = Default::default();
        Self { kv, noted, is_noted: Notify::new(), lacking, stored }
    }

    /// Queues a name to be written. Never blocks: if the queue is full, the name is dropped.
    pub fn note(&self, named: NameSighting) {
        let mut noted = self.noted.lock();
        if noted.len() >= NOTED_MAX {
            return metrics::counter!(DROPPED_TOTAL).increment(1);
        }
        noted.push(named);
        self.is_noted.notify_one();
    }

    /// Waits until names have been queued, then removes them from the queue and returns them.
    pub async fn noted(&self) -> Vec<NameSighting> {
        self.is_noted.notified().await;
        std::mem::take(&mut *self.noted.lock())
    }

    /// Records that a lookup failed to find the names of some agents in a partition.
    pub fn lack(&self, group: GroupId) {
        self.lacking.lock().insert(group);
    }

    /// Returns `true` if a lookup has failed to find names for this partition since the previous
    /// call.
    pub fn take_missing_flag(&self, group: GroupId) -> bool {
        self.lacking.lock().remove(&group)
    }

    /// Returns the encrypted name of an agent, or `None` if it is missing or corrupt.
    pub fn get(&self, group: GroupId, key: &AgentKey) -> Option<EncryptedName> {
        EncryptedName::decode(&self.kv.get(&bytes_of(group, key))?)
    }

    /// Stores the encrypted name of an agent.
    pub fn put(&self, group: GroupId, key: &AgentKey, kept: &EncryptedName) {
        self.kv.put(&bytes_of(group, key), &kept.encode());
        *self.stored.lock().entry(group).or_default() += 1;
    }

    /// Returns the number of names stored for a partition since the last call to
    /// [`AgentNames::retain`].
    pub fn stored(&self, group: GroupId) -> usize {
        self.stored.lock().get(&group).copied().unwrap_or(0)
    }

    /// Removes a partition's names for which `keep` returns `false`, as well as any corrupt
    /// entries.
    pub fn retain(&self, group: GroupId, keep: impl Fn(&AgentKey, &EncryptedName) -> bool) {
        self.stored.lock().remove(&group);
        let prefix = [PREFIX, &group.0.to_be_bytes()].concat();
        let mut after = Vec::new();
        loop {
            let found = self.kv.scan(&prefix, &after, SCANNED);
            let Some((last, _)) = found.last() else { return };
            after.clone_from(last);
            for (bytes, value) in &found {
                let entry = key_in(&bytes[prefix.len()..]).zip(EncryptedName::decode(value));
                if !entry.is_some_and(|(key, kept)| keep(&key, &kept)) {
                    self.kv.remove(bytes);
                }
            }
        }
    }
}

/// Encodes a key for the key-value store: the prefix, then the partition (4 bytes), hash slot (2
/// bytes), tenant (16 bytes) and agent (16 bytes).
fn bytes_of(group: GroupId, key: &AgentKey) -> Vec<u8> {
    [PREFIX, &group.0.to_be_bytes(), &key.slot.0.to_be_bytes(), &key.tenant.0, &key.agent.0].concat()
}

/// Decodes the part of a key that follows the partition id.
fn key_in(bytes: &[u8]) -> Option<AgentKey> {
    let mut reader = Reader::new(bytes);
    let slot = Slot(u16::from_be_bytes(reader.array()?));
    let tenant = KeyedId(reader.array()?);
    let agent = KeyedId(reader.array()?);
    reader.is_empty().then_some(AgentKey { slot, tenant, agent })
}

#[cfg(test)]
mod tests {
    use nethical_fakes::MemoryKv;

    use super::*;

    const GROUP: GroupId = GroupId(2);

    fn key(agent: u8) -> AgentKey {
        AgentKey { slot: Slot(513), tenant: KeyedId([1; 16]), agent: KeyedId([agent; 16]) }
    }

    fn kept(at_ns: u64) -> EncryptedName {
        EncryptedName { seen: NameOrigin { class: RetentionClass::Notable, at_ns }, sealed: vec![7; 40] }
    }

    #[tokio::test]
    async fn a_full_queue_drops_names_and_never_waits() {
        let names = AgentNames::new(Arc::new(MemoryKv::new()));
        let named = NameSighting { group: GROUP, key: key(1), seen: kept(1).seen, name: "a".to_owned() };
        (0..NOTED_MAX + 9).for_each(|_| names.note(named.clone()));
        assert_eq!(names.noted().await.len(), NOTED_MAX);
        names.note(named);
        assert_eq!(names.noted().await.len(), 1, "there is capacity again");
    }

    #[test]
    fn names_are_stored_per_partition_and_removed_individually() {
        let kv = Arc::new(MemoryKv::new());
        let names = AgentNames::new(kv.clone());
        (0..3).for_each(|agent| names.put(GROUP, &key(agent), &kept(u64::from(agent))));
        names.put(GroupId(3), &key(1), &kept(9));
        names.retain(GROUP, |of, kept| *of != key(1) && kept.seen.at_ns != 2);
        let found: Vec<Option<EncryptedName>> = (0..3).map(|agent| names.get(GROUP, &key(agent))).collect();
        assert_eq!(found, [Some(kept(0)), None, None]);
        assert_eq!(names.get(GroupId(3), &key(1)), Some(kept(9)));
    }

    #[test]
    fn a_corrupt_entry_is_ignored_and_removed() {
        let kv = Arc::new(MemoryKv::new());
        let names = AgentNames::new(kv.clone());
        for damaged in [&[][..], &[9; 40], &[0; 8]] {
            kv.put(&bytes_of(GROUP, &key(1)), damaged);
            assert_eq!(names.get(GROUP, &key(1)), None);
        }
        names.retain(GROUP, |_, _| true);
        assert_eq!(kv.get(&bytes_of(GROUP, &key(1))), None);
    }
}
