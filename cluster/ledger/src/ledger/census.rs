//! Lists the agents of a tenant that have state in this partition. These agents must stay in their
//! current home, because their state would not move with them.
//!
//! The ledger deletes idle agents, but their counters, reservations, approvals, targets, sessions and
//! request ids may outlive them. Two kinds of state identify only a hash slot, not an agent: request
//! ids, and counters that several agents share. Such state is attributed to the known agents in the
//! same hash slot, if there are any.

use std::collections::BTreeSet;

use nethical_protocol::ids::{KeyedId, Slot};

use super::Ledger;
use crate::agent::AgentKey;

impl Ledger {
    /// Returns the agents of a tenant that have state in this partition. If a hash slot has state
    /// that belongs to no known agent, the slot is listed with the agent id [`KeyedId::NONE`].
    ///
    /// This scans most of the ledger, so it must not be called while deciding an action.
    pub fn tenant_agents(&self, tenant: KeyedId) -> BTreeSet<AgentKey> {
        let with_reservations = self.reservations.iter().map(|(_, reservation)| reservation.agent);
        let with_approvals = self.approvals.iter().map(|(_, approval)| approval.agent);
        let tables = [&self.targets.approved, &self.targets.proposed].into_iter();
        let with_targets =
            tables.flat_map(|table| table.iter_after(KeyedId::NONE, self.now_ns)).map(|(_, entry)| entry.agent);
        let with_sessions = self.sessions.iter().map(|(key, _)| key.agent);
        let with_sessions = with_sessions.chain(self.sessions.tombstones.iter().map(|(agent, _)| *agent));
        let with_counters =
            self.quota.buckets.iter().filter(|(key, _)| key.tenant == tenant).filter_map(|(key, bucket)| {
                let limit =
                    self.quota.limits.get_version(key.limit, key.created_rev).filter(|limit| !limit.is_leased)?;
                let is_used = limit.meter(self.now_ns).used(Some(bucket), self.now_ns) != 0;
                let agent = if key.agent.is_none() { limit.definition.agent } else { key.agent };
                if is_used { Some(AgentKey { slot: key.slot, tenant, agent }) } else { None }
            });
        let with_requests =
            self.dedup.slots_of_tenant(tenant).map(|slot| AgentKey { slot, tenant, agent: KeyedId::NONE });

        let all = self
            .agents
            .keys()
            .copied()
            .chain(with_reservations)
            .chain(with_approvals)
            .chain(with_counters)
            .chain(with_requests);
        let all = all.chain(with_targets).chain(with_sessions);
        let mut agents: BTreeSet<AgentKey> = all.filter(|key| key.tenant == tenant).collect();

        // State without an agent is attributed to the known agents in its slot, if there are any.
        let slots_with_agents: BTreeSet<Slot> =
            agents.iter().filter(|key| !key.agent.is_none()).map(|key| key.slot).collect();
        agents.retain(|key| !key.agent.is_none() || !slots_with_agents.contains(&key.slot));
        agents
    }
}
