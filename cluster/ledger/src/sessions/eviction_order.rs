//! Chooses the agent that loses an entry when a table is full, by hierarchical max-min fairness.
//!
//! Entries are taken from the largest tenant, and within it from the largest agent. Sizes are compared
//! in steps of 1/64 of the capacity, and a tie goes to the oldest entry. Small tenants and agents
//! therefore share one least-recently-used order. Every operation takes logarithmic time.

use std::cmp::Reverse;

use imbl::{OrdMap, OrdSet};

use nethical_protocol::ids::{KeyedId, Slot};

use crate::agent::AgentKey;

/// The entries that one agent or tenant has in the table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Holding {
    /// Their total size.
    pub bytes: usize,
    /// Log time at which the entry that would be evicted next was last used, in seconds.
    pub next_used_s: u32,
}

/// A position in the order of eviction, which starts with the lowest rank.
type Rank = (Reverse<usize>, u32);

/// The order in which the agents of one table lose entries. It is derived from the table's contents.
#[derive(Debug, Clone)]
pub(super) struct EvictionOrder {
    capacity_bytes: usize,
    bytes: usize,
    agents: OrdMap<AgentKey, Holding>,
    tenants: OrdMap<KeyedId, Holding>,
    /// The agents, by tenant and rank.
    agent_ranks: OrdSet<(KeyedId, Rank, AgentKey)>,
    tenant_ranks: OrdSet<(Rank, KeyedId)>,
}

impl EvictionOrder {
    pub fn new(capacity_bytes: usize) -> Self {
        Self {
            capacity_bytes,
            bytes: 0,
            agents: OrdMap::new(),
            tenants: OrdMap::new(),
            agent_ranks: OrdSet::new(),
            tenant_ranks: OrdSet::new(),
        }
    }

    pub fn capacity_bytes(&self) -> usize {
        self.capacity_bytes
    }

    /// Returns the size of all entries.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of an agent's entries.
    pub fn bytes_of(&self, agent: &AgentKey) -> usize {
        self.agents.get(agent).map_or(0, |holding| holding.bytes)
    }

    /// Returns the agent that loses the next entry, or `None` if the table is empty.
    pub fn next_agent(&self) -> Option<AgentKey> {
        let (_, tenant) = self.tenant_ranks.get_min()?;
        self.first_of(*tenant).map(|(_, agent)| agent)
    }

    /// Records what an agent now has in the table. A size of 0 removes the agent.
    pub fn set(&mut self, agent: AgentKey, new: Holding) {
        let tenant = agent.tenant;
        let old = if new.bytes == 0 { self.agents.remove(&agent) } else { self.agents.insert(agent, new) };
        let old = old.unwrap_or_default();
        self.bytes = self.bytes - old.bytes + new.bytes;
        let ranks = [old, new].map(|holding| self.rank_of(holding).map(|rank| (tenant, rank, agent)));
        replace(&mut self.agent_ranks, ranks);

        let old_of_tenant = self.tenants.get(&tenant).copied().unwrap_or_default();
        let mut new_of_tenant = Holding::default();
        if let Some(((_, next_used_s), _)) = self.first_of(tenant) {
            new_of_tenant = Holding { bytes: old_of_tenant.bytes - old.bytes + new.bytes, next_used_s };
            self.tenants.insert(tenant, new_of_tenant);
        } else {
            self.tenants.remove(&tenant);
        }
        let ranks = [old_of_tenant, new_of_tenant].map(|holding| self.rank_of(holding).map(|rank| (rank, tenant)));
        replace(&mut self.tenant_ranks, ranks);
    }

    /// Returns `None` for an owner without entries.
    fn rank_of(&self, holding: Holding) -> Option<Rank> {
        let step_bytes = (self.capacity_bytes / 64).max(1);
        (holding.bytes > 0).then_some((Reverse(holding.bytes / step_bytes), holding.next_used_s))
    }

    /// Returns the tenant's agent with the lowest rank.
    fn first_of(&self, tenant: KeyedId) -> Option<(Rank, AgentKey)> {
        let lowest_agent = AgentKey { slot: Slot(0), tenant, agent: KeyedId::NONE };
        let (owner, rank, agent) = self.agent_ranks.get_next(&(tenant, (Reverse(usize::MAX), 0), lowest_agent))?;
        (*owner == tenant).then_some((*rank, *agent))
    }
}

/// Replaces the first item with the second.
fn replace<T: Ord + Copy>(set: &mut OrdSet<T>, [old, new]: [Option<T>; 2]) {
    if old == new {
        return;
    }
    if let Some(old) = old {
        set.remove(&old);
    }
    if let Some(new) = new {
        set.insert(new);
    }
}
