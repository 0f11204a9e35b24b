//! Computes the metrics for approvals, holds, nearly exhausted budgets and the fill level of tables in
//! the partitions that this node leads.
//!
//! Computing a metric scans a whole table of a partition's ledger while holding the ledger's lock.
//! To limit contention, the scans run infrequently and pause after each table. A Prometheus scrape
//! never triggers a scan. Otherwise, any client could keep the lock busy by requesting `/metrics`
//! repeatedly.
#![allow(clippy::disallowed_methods, reason = "the outermost layer looks at things from time to time")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::gauge;

use nethical_cluster::decide::replica::PartitionReplica;
use nethical_cluster::reporting::stats::Stats;
use nethical_env::block_in_place;
use nethical_ledger::ledger::Ledger;
use nethical_ledger::quota::budget_state::budget_state;
use nethical_protocol::api::BudgetState;
use nethical_protocol::control::LimitKind;
use nethical_protocol::decision::ApprovalState;
use nethical_protocol::tables::{ControlTable, Table};

use crate::telemetry::metrics::{
    APPROVALS_OLDEST_SECONDS, APPROVALS_WAITING, BUDGETS, HOLDS, QUARANTINED_AGENTS, SESSION_HISTORY_SECONDS,
    TABLE_FILL_RATIO,
};

/// Interval between metric updates.
const INTERVAL: Duration = Duration::from_secs(30);
/// Interval between updates of the tables' fill levels, which need no scan.
const TABLES_INTERVAL: Duration = Duration::from_secs(2);
/// Ratio of the pause after a scan to the time that the scan held the ledger lock. For example, a
/// scan of 1 ms is followed by a pause of 200 ms.
const PAUSE_FACTOR: u32 = 200;

/// Updates the metrics periodically until the node stops.
pub async fn update(stats: Arc<Stats>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let led_replicas = led_replicas(&stats);
        count_approvals_and_holds(&stats, &led_replicas).await;
        count_budgets(&stats, &led_replicas).await;
        block_in_place(|| measure_control_tables(&stats));
    }
}

fn measure_control_tables(stats: &Stats) {
    let view = stats.control_cache.view();
    for table in ControlTable::ALL {
        let usage = view.table_usage(table, stats.env.clock.wall_ns());
        gauge!(TABLE_FILL_RATIO, "table" => table.as_str()).set(usage.percent().min(100) as f64 / 100.0);
    }
}

/// Updates the fill levels of the tables periodically until the node stops.
pub async fn update_tables(stats: Arc<Stats>) {
    loop {
        tokio::time::sleep(TABLES_INTERVAL).await;
        let led_replicas = led_replicas(&stats);
        let mut histories_s = Vec::new();
        for table in Table::ALL {
            let mut highest_ratio: f64 = 0.0;
            for replica in &led_replicas {
                let usage = scan_ledger(replica, |ledger| ledger.table_usage(table, |_| None)).await;
                highest_ratio = highest_ratio.max(usage.percent().min(100) as f64 / 100.0);
                histories_s.extend(usage.history_s);
            }
            gauge!(TABLE_FILL_RATIO, "table" => table.as_str()).set(highest_ratio);
        }
        gauge!(SESSION_HISTORY_SECONDS)
            .set(histories_s.into_iter().min().map_or(0, |history_s| history_s.max(1)) as f64);
    }
}

fn led_replicas(stats: &Stats) -> Vec<Arc<PartitionReplica>> {
    stats.replicas.partitions().into_iter().filter(|replica| replica.leader_state().is_some()).collect()
}

/// Runs `scan` while holding the ledger's lock, and then pauses in proportion to that time.
async fn scan_ledger<T>(replica: &PartitionReplica, scan: impl FnOnce(&Ledger) -> T) -> T {
    let (result, lock_time) = {
        let machine = replica.machine.lock();
        let started = Instant::now();
        (scan(&machine.ledger), started.elapsed())
    };
    // After a very short scan, the pause is not worth the cost of a timer.
    if lock_time > Duration::from_micros(50) {
        tokio::time::sleep(lock_time * PAUSE_FACTOR).await;
    }
    result
}

/// Updates the gauges of pending approvals, held agents and holds. An `until_ns` of 0 marks a hold
/// that does not expire.
async fn count_approvals_and_holds(stats: &Stats, led_replicas: &[Arc<PartitionReplica>]) {
    let now_ns = stats.env.clock.wall_ns();
    let mut opened_ns = Vec::<u64>::new();
    let mut held_agent_count = 0;
    for replica in led_replicas {
        let pending = scan_ledger(replica, |ledger| {
            let pending = ledger
                .approvals()
                .filter(|(_, approval)| approval.state == ApprovalState::Pending && approval.until_ns > now_ns);
            pending.map(|(_, approval)| approval.at_ns).collect::<Vec<_>>()
        });
        opened_ns.extend(pending.await);
        let active_holds = scan_ledger(replica, |ledger| {
            ledger.held_agents().filter(|(_, hold, _)| hold.until_ns == 0 || hold.until_ns > now_ns).count()
        });
        held_agent_count += active_holds.await;
    }

    let oldest_ns = opened_ns.iter().min().map_or(0, |at_ns| now_ns.saturating_sub(*at_ns));
    gauge!(APPROVALS_WAITING).set(opened_ns.len() as f64);
    gauge!(APPROVALS_OLDEST_SECONDS).set(Duration::from_nanos(oldest_ns).as_secs_f64());
    gauge!(QUARANTINED_AGENTS).set(held_agent_count as f64);
    gauge!(HOLDS).set(stats.control_cache.view().active_holds(now_ns).count() as f64);
}

/// Counts the budget counters that are in the state `warning` or `exhausted`.
async fn count_budgets(stats: &Stats, led_replicas: &[Arc<PartitionReplica>]) {
    let view = stats.control_cache.view();
    let budgets: BTreeSet<_> = view
        .limits()
        .filter(|(_, spec)| !matches!(spec.kind, LimitKind::Rate { .. } | LimitKind::Concurrency { .. }))
        .filter(|(_, spec)| view.tenant(&spec.tenant).is_some())
        .map(|(number, _)| number)
        .collect();

    // A counter can exist in several partitions. Count it once, with its worst state.
    let mut states = BTreeMap::new();
    let scanned = if budgets.is_empty() { &[] } else { led_replicas };
    for replica in scanned {
        let now_ns = stats.env.clock.wall_ns();
        let counters =
            replica.machine.lock().ledger.counters(|limit| budgets.contains(&limit.definition.number), now_ns);
        let started = Instant::now();
        block_in_place(|| {
            for counter in counters.iter_half_used() {
                let state = budget_state(counter.used.saturating_sub(counter.reserved), counter.cap, counter.headroom);
                if state != BudgetState::Ok {
                    let worst_state = states.entry((counter.limit, counter.key, counter.agent)).or_insert(state);
                    *worst_state = state.max(*worst_state);
                }
            }
        });
        drop(counters);
        tokio::time::sleep(started.elapsed() * PAUSE_FACTOR).await;
    }

    let exhausted = states.values().filter(|state| **state == BudgetState::Exhausted).count();
    gauge!(BUDGETS, "state" => "warning").set((states.len() - exhausted) as f64);
    gauge!(BUDGETS, "state" => "exhausted").set(exhausted as f64);
}
