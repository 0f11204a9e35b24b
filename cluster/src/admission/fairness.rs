//! The background task that decides which tenants to throttle. It repeats the decision at a fixed
//! interval, called a *round*. A node requests load reports from its peers only while it needs
//! them, such as when one of its tenants may be overloading the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::ids::NodeId;

use crate::admission::AdmissionState;
use crate::admission::floods::{LoadReportV1, ROUND};
use crate::runtime::message::message;

/// Timeout for a node's load report. It allows for the 300 ms round trip between the most distant
/// regions.
const TIMEOUT: Duration = Duration::from_millis(400);
/// A node is saturated if its threads are running or waiting for a CPU for at least this percentage
/// of a round. The threshold is below 50% because a small node has two threads, and an overload
/// from a single agent keeps only one of them busy.
const SATURATED_PERCENT: u32 = 40;

message! {
    /// Requests a node's load report.
    struct LoadReportRequestV1 {}
}

impl LoadReportRequestV1 {
    pub(crate) async fn handle(self, admission: Arc<AdmissionState>, _: NodeId) -> LoadReportV1 {
        admission.floods.load_report(admission.env.clock.now())
    }
}

/// Detects and throttles tenants that overload the cluster, until the node stops. A throttled
/// tenant keeps at least `percent` percent of its throughput. `busy` returns the cumulative busy
/// time of the node's threads, averaged over the threads. Once per round, `record_scheduling_delay`
/// receives the time that this task waited for a thread after its timer had expired.
pub async fn judge(
    admission: Arc<AdmissionState>,
    percent: u64,
    busy: impl Fn() -> Duration,
    record_scheduling_delay: impl Fn(Duration),
) {
    let clock = &admission.env.clock;
    let floods = &admission.floods;
    let mut since = clock.now();
    let mut worked = busy();
    let mut slowed = BTreeMap::new();
    loop {
        let due = (since + ROUND).max(clock.now());
        clock.sleep(due.saturating_sub(clock.now())).await;
        let now = clock.now();
        let scheduling_delay = now.saturating_sub(due);
        record_scheduling_delay(scheduling_delay);

        let before = std::mem::replace(&mut worked, busy());
        let is_saturated = worked.saturating_sub(before) * 100 >= (now - since) * SATURATED_PERCENT;
        let needs_reports = floods.measure(since, now, is_saturated, scheduling_delay);
        let load_reports = if needs_reports { load_reports(&admission).await } else { Vec::new() };
        let judged = floods.judge(&load_reports, percent);
        report(&slowed, &judged);
        since = now;
        slowed = judged;
    }
}

async fn load_reports(admission: &Arc<AdmissionState>) -> Vec<LoadReportV1> {
    admission
        .rpc
        .call_all(&LoadReportRequestV1 {}, TIMEOUT)
        .await
        .into_iter()
        .filter_map(|(_, load_report)| load_report)
        .collect()
}

fn report(before: &BTreeMap<Arc<str>, u64>, now: &BTreeMap<Arc<str>, u64>) {
    for (caller, per_second) in now.iter().filter(|(caller, _)| !before.contains_key(*caller)) {
        tracing::warn!(
            ?caller,
            per_second,
            "throttling a caller whose load slows down other tenants (see listener.overload_throttle_percent)"
        );
    }
    for caller in before.keys().filter(|caller| !now.contains_key(*caller)) {
        tracing::info!(?caller, "caller is no longer throttled");
    }
    metrics::gauge!("nethical_listener_throttled_tenants").set(now.len() as f64);
}
