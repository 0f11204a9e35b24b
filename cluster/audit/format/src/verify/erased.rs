//! Counts the encrypted bodies that have been erased according to the log. A body is erased by
//! destroying one of its encryption keys. The record of an erasure comes later in the log than the
//! bodies that it affects. This module therefore counts the bodies of each key, and compares them
//! with the recorded erasures at the end.

use std::collections::BTreeMap;

use nethical_protocol::ids::KeyedId;

use crate::body::{self, BodyKeyIds, DropReason};
use crate::leaf::{LeafEvent, LeafV1};

/// Identifies the encryption key of a data subject (an agent or a person) as
/// `(tenant, subject, key generation)`.
type SubjectKeyId = (KeyedId, KeyedId, u32);

/// Tracks encrypted bodies by the keys that are needed to decrypt them. It takes about 100 bytes
/// per subject key.
#[derive(Debug, Default)]
pub struct ErasureTracker {
    /// Number of encrypted bodies, by agent key and person key. For a body
    /// that does not concern a person, both keys are the agent's key.
    encrypted_counts: BTreeMap<(SubjectKeyId, SubjectKeyId), u64>,
    /// The leaf index of the first body that was removed from its segment and marked as erased, for
    /// each pair of keys.
    first_drops: BTreeMap<(SubjectKeyId, SubjectKeyId), u64>,
    /// The lowest key generation that has not been destroyed, by tenant and erased subject.
    live_generations: BTreeMap<(KeyedId, KeyedId), u32>,
}

impl ErasureTracker {
    /// Processes the next leaf and its stored body. Plaintext bodies are not counted.
    pub fn process_record(&mut self, leaf: &LeafV1, stored: &[u8]) {
        if let LeafEvent::SubjectsErased(subjects) = &leaf.event {
            for erased in subjects {
                let live_generation = self.live_generations.entry((erased.tenant, erased.subject)).or_default();
                *live_generation = erased.below_generation.max(*live_generation);
            }
        }
        let Some((_, tenant, agent)) = leaf.event.slot_tenant_agent() else { return };
        if let Some(key_ids) = body::key_ids(stored) {
            self.count_body(tenant, agent, key_ids);
        } else if let Some(placeholder) = body::decode_placeholder(stored)
            && placeholder.reason == DropReason::Erased
            && let Some(key_ids) = placeholder.key_ids()
        {
            // The body is already gone, so a later leaf must record the erasure of one of its keys.
            let keys = self.count_body(tenant, agent, key_ids);
            self.first_drops.entry(keys).or_insert(leaf.leaf_index);
        }
    }

    /// Counts a body under its agent key and person key, and returns that pair.
    fn count_body(&mut self, tenant: KeyedId, agent: KeyedId, key_ids: BodyKeyIds) -> (SubjectKeyId, SubjectKeyId) {
        let agent_key = (tenant, agent, key_ids.generation);
        let person_key = key_ids.person.map_or(agent_key, |(person, generation)| (tenant, person, generation));
        *self.encrypted_counts.entry((agent_key, person_key)).or_default() += 1;
        (agent_key, person_key)
    }

    /// Returns `true` if the log records that the agent's, the person's or the tenant's key was destroyed.
    fn is_erased(&self, (agent_key, person_key): &(SubjectKeyId, SubjectKeyId)) -> bool {
        let tenant = agent_key.0;
        [*agent_key, *person_key, (tenant, tenant, 0)].into_iter().any(|(tenant, subject, generation)| {
            self.live_generations.get(&(tenant, subject)).is_some_and(|live_generation| generation < *live_generation)
        })
    }

    /// Returns the index of the first leaf whose body was removed and marked as erased, although
    /// the log records no matching erasure. This does not always indicate tampering, because a
    /// partial copy of the log may end before the erasure record.
    pub fn first_unexplained_drop(&self) -> Option<u64> {
        self.first_drops.iter().filter(|(keys, _)| !self.is_erased(keys)).map(|(_, leaf_index)| *leaf_index).min()
    }

    /// Returns the number of bodies that have been erased according to the log.
    pub fn erased_count(&self) -> u64 {
        self.encrypted_counts.iter().filter(|(keys, _)| self.is_erased(keys)).map(|(_, bodies)| bodies).sum()
    }
}
