//! Judges floods round by round. A node asks the others only while one of its tenants is heavy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::ids::NodeId;

use crate::admission::AdmissionState;
use crate::admission::floods::{LoadReportV1, ROUND};
use crate::runtime::message::message;

/// Time limit for a node's report. The farthest regions are 300 ms apart.
const TIMEOUT: Duration = Duration::from_millis(400);
/// Percentage of a round for which the threads of a saturated node work or wait for a processor.
/// It is below half, because one agent's flood keeps only one of a small node's two threads busy.
const SATURATED_PERCENT: u32 = 40;

message! {
    /// Asks which tenants are at a node's listeners.
    struct LoadReportRequestV1 {}
}

impl LoadReportRequestV1 {
    pub(crate) async fn handle(self, admission: Arc<AdmissionState>, _: NodeId) -> LoadReportV1 {
        admission.floods.load_report(admission.env.clock.now())
    }
}

/// Runs until the node stops. A flood keeps `percent` of its rate. `busy` tells the mean time for
/// which the node's threads have had work since their start.
pub async fn judge(admission: Arc<AdmissionState>, percent: u64, busy: impl Fn() -> Duration) {
    let clock = &admission.env.clock;
    let floods = &admission.floods;
    let mut since = clock.now();
    let mut worked = busy();
    let mut slowed = BTreeMap::new();
    loop {
        clock.sleep((since + ROUND).saturating_sub(clock.now())).await;
        let now = clock.now();
        let before = std::mem::replace(&mut worked, busy());
        let is_saturated = worked.saturating_sub(before) * 100 >= (now - since) * SATURATED_PERCENT;
        let load_reports =
            if floods.measure(since, now, is_saturated) { load_reports(&admission).await } else { Vec::new() };
        let judged = floods.judge(&load_reports, percent, clock.now());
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
            "a flood is slowed for the sake of other tenants (listener.overload_throttle_percent)"
        );
    }
    for caller in before.keys().filter(|caller| !now.contains_key(*caller)) {
        tracing::info!(?caller, "a caller is not slowed any more");
    }
    metrics::gauge!("nethical_listener_throttled_tenants").set(now.len() as f64);
}
