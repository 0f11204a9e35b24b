//! Counts closed bodies that are erased according to the log. The log records an erasure after the
//! bodies that it covers. Until then, bodies are counted by key.

use std::collections::BTreeMap;

use nethical_protocol::ids::KeyedId;

use crate::body::{self, BodyKeyIds, Reason};
use crate::leaf::{ErasedLeaf, LeafEvent, LeafV1};

/// (tenant, agent or person, generation of the key).
type Key = (KeyedId, KeyedId, u32);

/// Closed bodies, by the keys that open them. About 100 B for each subject key.
#[derive(Debug, Default)]
pub struct Erased {
    /// Number of closed bodies by their two keys. A body with one key has it twice.
    closed: BTreeMap<(Key, Key), u64>,
    /// First leaf of each kind whose body was dropped as erased, but without a recorded erasure so
    /// far.
    dropped: BTreeMap<(Key, Key), u64>,
    count: u64,
}

impl Erased {
    /// Adds the next entry with its stored body. A plain body is not counted.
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

    /// Handles a recorded erasure. A body is erased if any of its keys is gone.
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

    /// A leaf whose body was dropped as erased without a recorded erasure. Normal in a copy that
    /// ends before that record.
    pub fn unexplained(&self) -> Option<u64> {
        self.dropped.values().min().copied()
    }

    /// Number of erased bodies according to the log.
    pub fn count(&self) -> u64 {
        self.count
    }
}
