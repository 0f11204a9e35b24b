//! Measures how the cost of a cluster depends on its size: the messages that each node sends, and the time
//! that a hold needs to be acknowledged by every partition.
//!
//! The simulator charges no time for computation, so the times consist only of network and disk latency.

use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_env::Clock;
use nethical_protocol::api::PlaceHold;
use nethical_protocol::control::HoldScope;
use nethical_protocol::sometimes;

use super::Workload;
use super::admin_ops::{hold_spec, require_hold_acknowledged};
use super::limits::SHARED_BUDGET;
use crate::check::history::Measurement;
use crate::plan::tenants::SPREAD_TENANT;

/// How long messages are counted, in seconds.
const COUNT_S: u64 = 3;
/// How long the hold stays in effect, so that the `hold` check has actions to verify.
const HOLD_DURATION: Duration = Duration::from_millis(500);
/// Time after the hold within which the shared budget must be exhausted.
const EXHAUSTION_MAX: Duration = Duration::from_secs(10);

impl Workload {
    /// Takes a [`Measurement`], and then checks that the shared budget is still enforced.
    pub(super) async fn measure(&self, rng: &mut ChaCha12Rng) {
        sometimes!(self.is_fully_grown(), "a stable cluster was measured");
        let sent_before = self.fleet.sent_messages();
        self.fleet.clock().sleep(Duration::from_secs(COUNT_S)).await;
        let mut rates = Vec::new();
        for (node, sent) in self.fleet.sent_messages() {
            if self.fleet.node(node).is_some() {
                rates.push((sent - sent_before.get(&node).unwrap_or(&0)) / COUNT_S);
            }
        }

        let Some(hold_time) = self.time_hold(rng).await else { return };
        self.history.record_measurement(Measurement {
            nodes: rates.len(),
            partitions: self.fleet.partitions().count(),
            messages_per_s_mean: rates.iter().sum::<u64>() / rates.len().max(1) as u64,
            messages_per_s_max: rates.iter().copied().max().unwrap_or(0),
            hold_ms: hold_time.as_millis() as u64,
        });
        self.await_exhausted_budget().await;
    }

    /// Places and lifts a hold on the multi-partition tenant, and returns the time until it was acknowledged.
    /// Reports a violation and returns `None` if the first attempt failed.
    async fn time_hold(&self, rng: &mut ChaCha12Rng) -> Option<Duration> {
        let spec = hold_spec(HoldScope::Tenant { tenant: SPREAD_TENANT.to_owned() });
        let (_, running) = self.fleet.running_nodes().pop()?;
        let started_at = self.now();
        let placed = running.execute(PlaceHold { body: spec.clone() }).await.and_then(require_hold_acknowledged);
        let elapsed = self.now() - started_at;
        self.trace_hold("hold", "", &placed);

        let hold_index = self.history.record_hold(String::new(), placed.is_ok().then(|| self.now()), None);
        self.fleet.clock().sleep(HOLD_DURATION).await;
        self.lift_hold(&spec, "", hold_index, rng).await;
        if let Err(problem) = placed {
            self.fleet.invariants().record_violation("availability", format!("a hold was not acknowledged: {problem}"));
            return None;
        }
        Some(elapsed)
    }

    /// Reports a violation unless the shared budget denies a new request within [`EXHAUSTION_MAX`].
    async fn await_exhausted_budget(&self) {
        let started_at = self.now();
        while self.now() < started_at + EXHAUSTION_MAX {
            self.fleet.clock().sleep(Duration::from_secs(1)).await;
            if self.history.has_denial_since(SHARED_BUDGET, started_at) {
                sometimes!(true, "the shared budget ran out after a measured hold");
                return;
            }
        }
        let message = format!("the shared budget denied no request within {} s", EXHAUSTION_MAX.as_secs());
        self.fleet.invariants().record_violation("availability", message);
    }
}
