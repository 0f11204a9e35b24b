//! Simulates clients that reserve tokens before an action and settle the reservation afterwards. A
//! client may report its usage, release the reservation, repeat or contradict its report, or never
//! report at all. `check/reservation.rs` verifies the results.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha12Rng;

use nethical_cluster::runtime::api::Service;
use nethical_env::Clock;
use nethical_protocol::action::Cost;
use nethical_protocol::decision::{ActionOutcome, Decision};
use nethical_protocol::error::{Code, Problem};

use super::{Workload, is_retryable};
use crate::engine::trace::Field;

/// The unit in which clients make reservations.
pub const TOKENS: &str = "tokens";
/// Time after which a client stops retrying a settlement.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns a token reservation with a random amount and time to live.
pub fn random_reservation(rng: &mut ChaCha12Rng) -> Cost {
    Cost { unit: TOKENS.to_owned(), amount: rng.random_range(1..20), ttl_s: rng.random_range(1..9) }
}

impl Workload {
    /// Waits for a random time to simulate running the action, and then usually settles its
    /// reservation. One reservation in five is left to expire.
    pub async fn work_and_settle(&self, decision: &Decision, rng: &mut ChaCha12Rng) {
        let Some(reserved) = self.history.reserved_tokens(&decision.request_id) else { return };
        self.fleet.clock().sleep(Duration::from_millis(rng.random_range(20..500))).await;
        let used = |amount: u64| ActionOutcome::Used(vec![(TOKENS.to_owned(), amount)]);
        let outcome = match rng.random_range(0..10) {
            0 | 1 => return,
            2 | 3 => ActionOutcome::Released,
            4 => used(reserved + rng.random_range(1..10)),
            _ => used(rng.random_range(0..=reserved)),
        };
        self.report_outcome(decision, outcome.clone(), rng).await;
        if rng.random_ratio(1, 6) {
            self.report_outcome(decision, outcome.clone(), rng).await;
        }
        if rng.random_ratio(1, 8) {
            let contradicting = if outcome == ActionOutcome::Released { used(0) } else { ActionOutcome::Released };
            self.report_outcome(decision, contradicting, rng).await;
        }
    }

    /// Reports the outcome of an action. Retries on other nodes until one gives a final response or
    /// the client times out.
    async fn report_outcome(&self, decision: &Decision, outcome: ActionOutcome, rng: &mut ChaCha12Rng) {
        let request_id = &decision.request_id;
        let decision = decision.decision_id;
        let started_at = self.now();
        let mut node = self.random_node(rng);
        let attempt = self.history.record_settle_attempt(decision, outcome.clone());
        while self.now().saturating_sub(started_at) < SETTLE_TIMEOUT {
            node = self.pick_resident_node(node, request_id, rng);
            let node_down = Err(Problem::new(Code::OutcomeUnknown, "the node is down"));
            let result = match self.fleet.node(node) {
                Some(running) => {
                    let service = running.service.clone();
                    let outcome = outcome.clone();
                    let response = running.scope.spawn(async move { service.settle(decision, outcome, None).await });
                    response.await.unwrap_or(node_down)
                }
                None => node_down,
            };
            let description =
                result.as_ref().map_or_else(ToString::to_string, |settlement| settlement.state.as_str().to_owned());
            let id = decision.to_string();
            self.fleet.trace_event(
                Some(node),
                "settled",
                &[("id", Field::Text(&id)), ("what", Field::Text(&description))],
            );
            match result {
                Err(problem) if is_retryable(&problem) => {}
                result => return self.history.record_settle_response(decision, attempt, result),
            }
            self.fleet.clock().sleep(Duration::from_millis(rng.random_range(30..300))).await;
            node = self.another_node(node, rng);
        }
    }
}
