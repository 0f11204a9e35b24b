//! Directory of agents' names. The ledger and the leaves have only keyed ids.
//!
//! The map is local and can be deleted at any time: it is filled again from the audit trail. Each
//! name is encrypted under its agent's own key, like a body, so an erasure makes every copy
//! unreadable, even one that sled has not yet overwritten. A name expires with the record in which
//! it was seen. [`crate::agents::names`] seals, opens and forgets names.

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

/// Number of names that were not written, because the writer was behind.
pub const DROPPED_TOTAL: &str = "nethical_agent_names_dropped_total";

/// Maximum number of names that wait to be written (about 300 B each).
const NOTED_MAX: usize = 4_096;
/// First bytes of every key.
const PREFIX: &[u8] = b"agent";
/// Entries read at once.
const SCANNED: usize = 1_024;

/// A name as seen in a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameSighting {
    /// Group of the agent.
    pub group: GroupId,
    /// Keyed ids of the agent.
    pub key: AgentKey,
    /// The record.
    pub seen: NameOrigin,
    /// The name.
    pub name: String,
}

/// The record in which a name was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameOrigin {
    /// Retention class.
    pub class: RetentionClass,
    /// Log time.
    pub at_ns: u64,
}

impl NameSighting {
    /// An agent's name, as seen in the record of this leaf. `None` if its body has no name.
    pub fn of(leaf: &LeafV1, name: String) -> Option<Self> {
        let (slot, tenant, agent) = leaf.event.agent()?;
        let seen = NameOrigin { class: class_of(&leaf.event)?, at_ns: leaf.now_ns };
        Some(Self { group: GroupId(leaf.group), key: AgentKey { slot: Slot(slot), tenant, agent }, seen, name })
    }
}

impl NameOrigin {
    /// Facts that decide if a name may still be read.
    pub fn facts(self, key: &AgentKey) -> BodyFacts {
        let AgentKey { tenant, agent, .. } = *key;
        BodyFacts { tenant, agent, person: None, class: self.class, at_ns: self.at_ns }
    }
}

/// A stored name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptedName {
    /// The record in which it was seen.
    pub seen: NameOrigin,
    /// The name, sealed like a body.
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

/// Names of agents on this node.
pub struct AgentNames {
    kv: Arc<dyn Kv>,
    noted: Mutex<Vec<NameSighting>>,
    is_noted: Notify,
    /// Groups for which a reader lacked names.
    lacking: Mutex<BTreeSet<GroupId>>,
    /// Number of names stored for each group since its last removal of names.
    stored: Mutex<BTreeMap<GroupId, usize>>,
}

impl AgentNames {
    /// Opens the directory in a map.
    pub fn new(kv: Arc<dyn Kv>) -> Self {
        let (noted, lacking, stored) = Default::default();
        Self { kv, noted, is_noted: Notify::new(), lacking, stored }
    }

    /// Queues a name for writing. Never waits: drops the name if the queue is full.
    pub fn note(&self, named: NameSighting) {
        let mut noted = self.noted.lock();
        if noted.len() >= NOTED_MAX {
            return metrics::counter!(DROPPED_TOTAL).increment(1);
        }
        noted.push(named);
        self.is_noted.notify_one();
    }

    /// Waits for queued names and takes them.
    pub async fn noted(&self) -> Vec<NameSighting> {
        self.is_noted.notified().await;
        std::mem::take(&mut *self.noted.lock())
    }

    /// Records that a reader lacked names of a group's agents.
    pub fn lack(&self, group: GroupId) {
        self.lacking.lock().insert(group);
    }

    /// True if a reader has lacked names of this group since the last call.
    pub fn take_missing_flag(&self, group: GroupId) -> bool {
        self.lacking.lock().remove(&group)
    }

    /// The stored name of an agent.
    pub fn get(&self, group: GroupId, key: &AgentKey) -> Option<EncryptedName> {
        EncryptedName::decode(&self.kv.get(&bytes_of(group, key))?)
    }

    /// Stores a name.
    pub fn put(&self, group: GroupId, key: &AgentKey, kept: &EncryptedName) {
        self.kv.put(&bytes_of(group, key), &kept.encode());
        *self.stored.lock().entry(group).or_default() += 1;
    }

    /// Number of names stored for a group since the last [`AgentNames::retain`].
    pub fn stored(&self, group: GroupId) -> usize {
        self.stored.lock().get(&group).copied().unwrap_or(0)
    }

    /// Removes the names of a group's agents for which `keep` is false, and damaged entries.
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

/// Key in the map: prefix, group 4, slot 2, tenant 16, agent 16 bytes.
fn bytes_of(group: GroupId, key: &AgentKey) -> Vec<u8> {
    [PREFIX, &group.0.to_be_bytes(), &key.slot.0.to_be_bytes(), &key.tenant.0, &key.agent.0].concat()
}

/// Reads the part of a key after the group.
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
    fn names_are_kept_by_group_and_forgotten_one_by_one() {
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
    fn a_damaged_entry_is_no_name_and_goes_away() {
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
