//! Reports service levels (availability and latency). Each node counts its responses to each tenant
//! in sliding windows, and a query can sum the counts of all nodes.
//!
//! The counters reset when the process restarts; the audit trail is the permanent record. Memory
//! use is bounded, because the numbers of tenants, time slots and histogram bins are all limited.
//! The windows use monotonic time, so adjusting the wall clock does not shift them. Tenant names
//! are sent only to other nodes and to administrators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::error::Problem;
use nethical_protocol::ids::NodeId;
use nethical_protocol::limits::SLA_PAGE_MAX;
use nethical_protocol::settings::sla::{SlaList, SlaQuery, SlaScope, SlaStatus, SlaTargets, SlaView};

use crate::stats::Stats;
use crate::stats::sla_counts::{SlaCountsV1, SlaRequestV1, judge};

pub use crate::stats::sla_counts::judge::WindowTotals;

/// Timeout for each node's response.
const TIMEOUT: Duration = Duration::from_secs(1);

impl SlaRequestV1 {
    pub(crate) async fn handle(self, stats: Arc<Stats>, _: NodeId) -> Vec<SlaCountsV1> {
        stats.sla.page(stats.env.clock.now(), &self)
    }
}

/// Returns one page of service levels, either for this node or summed over all nodes that respond.
///
/// # Errors
/// Returns `unknown-tenant` if the requested tenant does not exist and has no counters.
pub async fn list(stats: Arc<Stats>, query: SlaQuery) -> Result<SlaList, Problem> {
    let request = SlaRequestV1 { tenant: query.tenant.clone(), after: query.cursor.unwrap_or_default() };
    let own = stats.options.node;
    let (answers, missing_nodes) = match query.scope {
        SlaScope::All => stats.rpc.gather(&request, TIMEOUT).await,
        _ => (BTreeMap::from([(own.0, request.handle(stats.clone(), own).await)]), Vec::new()),
    };
    let (nodes, pages): (Vec<u64>, Vec<_>) = answers.into_iter().unzip();
    let (mut sums, more) = merge(&pages);
    let cursor = sums.keys().next_back().filter(|_| more).cloned();
    sums.retain(|name, _| stats.rules.view().ended().get(name).is_none());
    if let Some(name) = query.tenant.filter(|name| !sums.contains_key(name)) {
        stats.rules.tenant(&name)?;
        sums.insert(name, WindowTotals::default());
    }
    let tenants = sums.into_iter().map(|(name, counted)| view(&stats, name, &counted)).collect();
    Ok(SlaList { tenants, nodes, missing_nodes, cursor })
}

/// Sums the pages from all nodes. Returns the first page of tenants in name order, and whether
/// there are more.
///
/// The totals are complete even though each node sends only one page. Every node sorts by name, so
/// a tenant that is among the first `SLA_PAGE_MAX` overall is also among the first `SLA_PAGE_MAX`
/// on each node that has counts for it.
fn merge(pages: &[Vec<SlaCountsV1>]) -> (BTreeMap<String, WindowTotals>, bool) {
    let mut sums: BTreeMap<String, WindowTotals> = BTreeMap::new();
    for counts in pages.iter().flatten() {
        counts.add_to(sums.entry(counts.tenant.clone()).or_default());
    }
    let more = sums.len() > SLA_PAGE_MAX || pages.iter().any(|page| page.len() >= SLA_PAGE_MAX);
    while sums.len() > SLA_PAGE_MAX {
        sums.pop_last();
    }
    (sums, more)
}

fn view(stats: &Stats, name: String, counted: &WindowTotals) -> SlaView {
    let targets = stats.rules.view().tenant(&name).map_or_else(SlaTargets::default, |tenant| tenant.sla());
    judge::judge(name, counted, targets)
}

/// Updates the metrics gauges from this node's counts: the highest error budget usage of any
/// tenant, and the number of tenants with each status.
pub fn publish(stats: &Stats) {
    let mut used = 0;
    let mut by_status = [0u32; SlaStatus::ALL.len()];
    let mut after = String::new();
    let now = stats.env.clock.now();
    while let Some((name, counted)) = stats.sla.next(now, &after) {
        let view = view(stats, name.clone(), &counted);
        used = used.max(view.budget.used_permille);
        by_status[view.status as usize] += 1;
        after = name;
    }
    metrics::gauge!("nethical_sla_budget_used_permille").set(used as f64);
    for (status, count) in SlaStatus::ALL.into_iter().zip(by_status) {
        metrics::gauge!("nethical_sla_status", "status" => status.as_str()).set(f64::from(count));
    }
}

#[cfg(test)]
mod tests;
