//! The external hosts and recipients that each agent has used in allowed actions. Policies read
//! this state through the effect `new_destination`.
//!
//! The ledger stores only keyed hashes, which the agent's actor computes. Evicting a hash makes its
//! destination new again, so flooding the table can cause approval requests but cannot avoid one.
//!
//! This state is not part of an agent's version. If an action is evaluated before an earlier one
//! has been applied, their common destination is reported as new twice, which is safe.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_protocol::ids::KeyedId;

use crate::agent::AgentKey;

/// Maximum number of hashes per agent, which take 8 KiB. The least recently used hash is evicted
/// first.
pub const DESTINATIONS_MAX: usize = 1_024;
/// Maximum number of agents per tenant whose destinations a partition stores.
const AGENTS_MAX: usize = 1_024;

/// A keyed hash of a destination together with one way of using it, such as sending data to it.
pub type DestinationHash = u64;

/// The known destinations of one agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct KnownDestinations {
    /// Log time of the latest use, in nanoseconds.
    at_ns: u64,
    /// The hashes, least recently used first.
    hashes: Vec<DestinationHash>,
}

impl KnownDestinations {
    /// Returns `true` if the agent has used all of these destinations.
    pub fn contains_all(&self, hashes: &[DestinationHash]) -> bool {
        hashes.iter().all(|hash| self.hashes.contains(hash))
    }

    /// Records that an allowed action used these destinations at log time `now_ns`.
    pub fn learn(&mut self, now_ns: u64, hashes: &[DestinationHash]) {
        self.at_ns = now_ns;
        self.hashes.retain(|known| !hashes.contains(known));
        self.hashes.extend(hashes);
        self.hashes.drain(..self.hashes.len().saturating_sub(DESTINATIONS_MAX));
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.hashes.len() <= DESTINATIONS_MAX
    }
}

/// The known destinations of all agents in a partition, by tenant. Each entry is copy-on-write, so
/// that an actor can read it without holding the ledger's lock.
#[derive(Debug, Clone, Default)]
pub(crate) struct DestinationTable(BTreeMap<KeyedId, BTreeMap<AgentKey, Arc<KnownDestinations>>>);

impl DestinationTable {
    pub(crate) fn get(&self, agent: &AgentKey) -> Option<&Arc<KnownDestinations>> {
        self.0.get(&agent.tenant)?.get(agent)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&AgentKey, &KnownDestinations)> {
        self.0.values().flatten().map(|(agent, known)| (agent, &**known))
    }

    /// Records that an allowed action of `agent` used these destinations.
    pub(crate) fn learn(&mut self, now_ns: u64, agent: AgentKey, hashes: &[DestinationHash]) {
        let known = self.0.get_mut(&agent.tenant).and_then(|agents| agents.remove(&agent));
        let mut known = Arc::unwrap_or_clone(known.unwrap_or_default());
        known.learn(now_ns, hashes);
        self.insert(agent, known);
    }

    /// Stores an agent's destinations. If the tenant then has too many entries, evicts the least
    /// recently used one.
    pub(crate) fn insert(&mut self, agent: AgentKey, known: KnownDestinations) {
        let agents = self.0.entry(agent.tenant).or_default();
        agents.insert(agent, Arc::new(known));
        if agents.len() > AGENTS_MAX
            && let Some((_, oldest)) = agents.iter().map(|(agent, known)| (known.at_ns, *agent)).min()
        {
            agents.remove(&oldest);
        }
    }

    /// Deletes the destinations of an agent that is being erased.
    pub(crate) fn forget(&mut self, tenant: KeyedId, agent: KeyedId) {
        if let Some(agents) = self.0.get_mut(&tenant) {
            agents.retain(|key, _| key.agent != agent);
        }
    }

    /// Deletes the destinations of all agents of a tenant.
    pub(crate) fn forget_tenant(&mut self, tenant: KeyedId) {
        self.0.remove(&tenant);
    }

    /// Removes and returns the entries of the agents for which `is_moved` returns `true`.
    pub(crate) fn split_off(&mut self, is_moved: impl Fn(&AgentKey) -> bool) -> Self {
        let mut part = Self::default();
        for (tenant, agents) in &mut self.0 {
            let (moved, kept) = std::mem::take(agents).into_iter().partition(|(agent, _)| is_moved(agent));
            *agents = kept;
            part.0.insert(*tenant, moved);
        }
        part
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::Slot;

    use super::*;

    fn key(tenant: u8, agent: u128) -> AgentKey {
        AgentKey { slot: Slot(1), tenant: KeyedId([tenant; 16]), agent: KeyedId(agent.to_le_bytes()) }
    }

    #[test]
    fn the_least_recently_used_destination_is_evicted() {
        let mut known = KnownDestinations::default();
        let all: Vec<DestinationHash> = (0..DESTINATIONS_MAX as u64).collect();
        known.learn(1, &all);
        known.learn(2, &[0, u64::MAX]);
        assert!(known.is_valid() && known.contains_all(&[0, 2, u64::MAX]) && !known.contains_all(&[1]));
    }

    #[test]
    fn a_flood_of_agents_evicts_only_entries_of_the_same_tenant() {
        let mut table = DestinationTable::default();
        table.learn(0, key(1, 0), &[7]);
        for agent in 0..=AGENTS_MAX as u64 {
            table.learn(1 + agent, key(2, agent.into()), &[7]);
        }
        assert_eq!(table.iter().count(), 1 + AGENTS_MAX);
        assert!(table.get(&key(1, 0)).is_some() && table.get(&key(2, 0)).is_none());
    }
}
