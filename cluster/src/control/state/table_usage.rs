//! Reports how full the tables of the control state are, for `nethical status` and the metrics.

use std::collections::BTreeMap;

use nethical_protocol::tables::{ControlTable, ControlTableUsage};

use super::config::Config;

impl Config {
    /// Returns how full a table is at the log time `now_ns`. If each tenant has its own capacity, the
    /// result is that of the largest tenant.
    pub fn table_usage(&self, table: ControlTable, now_ns: u64) -> ControlTableUsage {
        let mut capacity = table.capacity();
        let (tenant, used) = match table {
            ControlTable::Tenants => (None, self.tenant_count()),
            ControlTable::Configuration => (None, self.bytes() as usize),
            ControlTable::OpenErasures => (None, self.open_erasures().len()),
            ControlTable::LegalHolds => (None, self.legal_holds().values().filter(|(_, lift)| lift.is_none()).count()),
            ControlTable::Limits => largest(self.limits().map(|(_, limit)| Some(limit.tenant.as_str()))),
            ControlTable::Credentials => return self.credentials().usage_of_fullest_tenant(now_ns),
            ControlTable::Channels => (None, self.channels().all().count()),
            ControlTable::Holds => {
                let (tenant, used) = largest(self.active_holds(now_ns).map(|(_, hold)| hold.spec.scope.tenant()));
                let total = self.active_holds(now_ns).count();
                let share = capacity.saturating_sub(total - used).div_ceil(2);
                // The share of many similar tenants fills only at the end.
                if total * share > used * capacity {
                    (None, total)
                } else {
                    capacity = share;
                    (tenant, used)
                }
            }
        };
        ControlTableUsage { table, used: used as u64, capacity: capacity as u64, tenant: tenant.map(str::to_owned) }
    }
}

/// Returns the owner that occurs most often, and how often it occurs.
fn largest<'a>(owners: impl Iterator<Item = Option<&'a str>>) -> (Option<&'a str>, usize) {
    let mut counts = BTreeMap::new();
    for owner in owners {
        *counts.entry(owner).or_insert(0) += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).unwrap_or((None, 0))
}

#[cfg(test)]
#[path = "table_usage_tests.rs"]
mod tests;
