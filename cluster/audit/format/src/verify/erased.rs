//! Counts the encrypted bodies that have been erased according to the log. A body is erased by
//! destroying one of its encryption keys. The record of an erasure comes later in the log than the
//! bodies that it affects. This module therefore counts the bodies of each key, and treats them as
//! erased when it reaches the record of that key's erasure.

use std::collections::BTreeMap;

use nethical_protocol::ids::KeyedId;

use crate::body::{self, BodyKeyIds, Reason};
use crate::leaf::{ErasedLeaf, LeafEvent, LeafV1};

/// Identifies the encryption key of a data subject (an agent or a person) as
/// `(tenant, subject, key generation)`.
type Key = (KeyedId, KeyedId, u32);

/// Tracks encrypted bodies by the keys that are needed to decrypt them. It takes about 100 bytes
/// per subject key.
#[derive(Debug, Default)]
pub struct Erased {
    /// Number of encrypted bodies that are not yet erased, by agent key and person key. For a body
    /// that does not concern a person, both keys are the agent's key.
    closed: BTreeMap<(Key, Key), u64>,
    /// Tracks bodies that were removed from their segment and marked as erased, although no
    /// matching erasure has appeared in the log yet. Maps each pair of keys to the leaf index of
    /// the first such body.
    dropped: BTreeMap<(Key, Key), u64>,
    count: u64,
}

impl Erased {
    /// Processes the next leaf and its stored body. Plaintext bodies are not counted.
    pub fn take(&mut self, leaf: &LeafV1, stored: &[u8]) {
        if let LeafEvent::SubjectsErased(gone) = &leaf.event {
            self.tell(gone);
        }
        let Some((_, tenant, agent)) = leaf.event.agent() else { return };
        if let Some(sealed_for) = body::sealed_for(stored) {
            self.see(tenant, agent, sealed_for);
        } else if let Some(gone) = body::dropped(stored).filter(|gone| gone.reason != Reason::Expired) {
            let Some(sealed_for) = gone.sealed_for() else { return };
            let keys = self.see(tenant, agent, sealed_for);
            if gone.reason == Reason::Erased {
                self.dropped.entry(keys).or_insert(leaf.leaf_index);
            }
        }
    }

    fn see(&mut self, tenant: KeyedId, agent: KeyedId, sealed_for: BodyKeyIds) -> (Key, Key) {
        let own = (tenant, agent, sealed_for.generation);
        let other = sealed_for.person.map_or(own, |(person, generation)| (tenant, person, generation));
        *self.closed.entry((own, other)).or_default() += 1;
        (own, other)
    }

    /// Processes a recorded erasure. A body is erased if any one of its keys was destroyed.
    fn tell(&mut self, gone: &[ErasedLeaf]) {
        let is_gone =
            |key: &Key| gone.iter().any(|one| one.tenant == key.0 && one.subject == key.1 && key.2 < one.below);
        self.dropped.retain(|(own, other), _| !is_gone(own) && !is_gone(other));
        let count = &mut self.count;
        self.closed.retain(|(own, other), bodies| {
            let is_erased = is_gone(own) || is_gone(other);
            *count += if is_erased { *bodies } else { 0 };
            !is_erased
        });
    }

    /// Returns the index of the first leaf whose body was removed and marked as erased, although
    /// the log records no matching erasure. This does not always indicate tampering, because a
    /// partial copy of the log may end before the erasure record.
    pub fn unexplained(&self) -> Option<u64> {
        self.dropped.values().min().copied()
    }

    /// Returns the number of bodies that have been erased according to the log.
    pub fn count(&self) -> u64 {
        self.count
    }
}
