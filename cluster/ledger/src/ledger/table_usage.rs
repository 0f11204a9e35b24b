//! Reports how full each of the [declared tables](nethical_protocol::tables) is.

use nethical_protocol::ids::KeyedId;
use nethical_protocol::tables::{Table, TableUsage};

use super::Ledger;
use crate::agent::AgentKey;
use crate::share::{Counts, TenantShares};

/// A table's fill level, as in [`TableUsage`], but with the tenant's keyed id.
#[derive(Debug, Clone, Copy)]
struct Fill {
    used: usize,
    capacity: usize,
    tenant: Option<KeyedId>,
}

impl Fill {
    /// Returns the fill level of a table that evicts entries.
    fn of_all_tenants(shares: &TenantShares, capacity: usize) -> Self {
        Self { used: shares.total(), capacity, tenant: shares.largest() }
    }

    /// Returns how much of its fair share the largest tenant uses (see [`TenantShares::admits`]), or the
    /// level of the whole table if that is higher. The share of many similar tenants fills only at the end.
    fn of_largest_tenant(shares: &TenantShares, capacity: usize) -> Self {
        let tenant = shares.largest();
        let used = tenant.map_or(0, |tenant| shares.permits_of(tenant));
        let used_by_others = shares.total() - used;
        let share = capacity.saturating_sub(used_by_others).div_ceil(2).max(used);
        Self { used, capacity: share, tenant }.fuller(Self::of_all_tenants(shares, capacity))
    }

    /// Returns the fill level of the agent that has the most entries.
    fn of_largest_agent(counts: &Counts<AgentKey>, capacity: usize) -> Self {
        match counts.largest() {
            Some((agent, used)) => Self { used, capacity, tenant: Some(agent.tenant) },
            None => Self { used: 0, capacity, tenant: None },
        }
    }

    fn fuller(self, other: Self) -> Self {
        if self.used * other.capacity >= other.used * self.capacity { self } else { other }
    }
}

impl Ledger {
    /// Returns how full a table is. `tenant_name` resolves the keyed id of its largest tenant.
    ///
    /// This visits at most the table's tenants or agents, but not its entries.
    pub fn table_usage(&self, table: Table, tenant_name: impl Fn(KeyedId) -> Option<String>) -> TableUsage {
        let capacity = table.capacity();
        let mut history_s = None;
        let fill = match table {
            Table::Sessions => Fill { used: self.sessions.bytes(), capacity, tenant: self.sessions.largest_tenant() },
            Table::EvictedSessions => {
                let tombstones = &self.sessions.tombstones;
                let mut tenant = tombstones.largest_tenant();
                if let Some((owner, history_ns)) = tombstones.shortest_history(self.now_ns, self.idle_times()) {
                    tenant = Some(owner);
                    history_s = Some(history_ns / 1_000_000_000);
                }
                Fill { used: tombstones.bytes(), capacity, tenant }
            }
            Table::RequestIds => Fill::of_all_tenants(self.dedup.shares(), self.dedup.bounds.entries_max),
            Table::HoldRequestIds => Fill::of_all_tenants(self.hold_dedup.shares(), self.hold_dedup.bounds.entries_max),
            Table::Agents => Fill::of_all_tenants(self.agents.tenants(), capacity),
            Table::Counters => Fill::of_largest_tenant(self.quota.buckets.tenants(), capacity),
            Table::Leases => {
                let received = Fill::of_largest_tenant(self.quota.leases.shares.tenants(), capacity);
                received.fuller(Fill::of_largest_tenant(self.quota.leases.accounts.tenants(), capacity))
            }
            Table::Reservations => Fill::of_largest_tenant(self.reservations.tenants(), capacity),
            Table::AgentReservations => Fill::of_largest_agent(self.reservations.by_agent(), capacity),
            Table::Approvals => Fill::of_largest_tenant(self.approvals.tenants(), capacity),
            Table::AgentApprovals => Fill::of_largest_agent(self.approvals.by_agent(), capacity),
            Table::ApprovedTargets => Fill::of_all_tenants(self.targets.approved.entries.tenants(), capacity),
            Table::ProposedTargets => Fill::of_all_tenants(self.targets.proposed.entries.tenants(), capacity),
            Table::Notices => Fill::of_all_tenants(self.deliveries.marker_shares(), capacity),
            Table::SubjectKeys => Fill { used: self.subjects.bytes(), capacity, tenant: None },
            Table::RiskProfiles => Fill::of_largest_tenant(self.offenders.entries.tenants(), capacity),
        };
        let tenant = fill.tenant.and_then(tenant_name);
        TableUsage { table, used: fill.used as u64, capacity: fill.capacity as u64, tenant, history_s }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_equal_tenants_reaches_the_warning_well_before_the_first_rejection() {
        for tenant_count in [1, 2, 10, 100, 250] {
            let mut shares = TenantShares::default();
            let mut warned_entries = 0;
            for tenant in (0..tenant_count).cycle().map(|number| KeyedId([number; 16])) {
                if !shares.admits(tenant, 10_000) {
                    break;
                }
                shares.add(tenant);
                let fill = Fill::of_largest_tenant(&shares, 10_000);
                warned_entries += usize::from(fill.used * 100 >= fill.capacity * 80);
            }
            let fill = Fill::of_largest_tenant(&shares, 10_000);
            assert_eq!(fill.used, fill.capacity, "{tenant_count} tenants");
            assert!(warned_entries > shares.total() / 10, "{tenant_count} tenants: {warned_entries}");
        }
    }
}
