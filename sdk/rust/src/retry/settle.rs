//! Retries the settlement of a reservation. Its id never changes, so retries are safe.
//!
//! The rules are those of decisions: *refused* is final, and *retry* and *outcome unknown* go to
//! the next node. If the time is up and any attempt may have settled, the answer is
//! `outcome-unknown`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;

use super::{Failures, ServerPool, now, problem_of, sleep};

impl ServerPool {
    /// Settles a reservation. Retries until there is an answer or the time is up.
    ///
    /// # Errors
    /// The refusal, or the reason why no node answered.
    pub async fn settle(&self, decision: DecisionId, outcome: ActionOutcome) -> Result<Settlement, Problem> {
        let until = now() + self.policy.overall;
        let (mut attempts, mut failures) = (0u32, Failures::new());
        loop {
            let left = until.saturating_duration_since(now());
            if left.is_zero() {
                break;
            }
            let number = self.favourite.load(Ordering::Relaxed) % self.servers.len();
            let attempt = self.servers[number].settle(decision, outcome.clone(), left.min(self.policy.attempt)).await;
            let problem = match attempt.map_err(problem_of) {
                Ok(settlement) => {
                    self.deposit();
                    return Ok(settlement);
                }
                Err(problem) => problem,
            };
            // A node that reports no quorum may have forwarded the settlement to a leader that
            // accepted it and then fell silent.
            failures.maybe_done |= problem.code == Code::NoQuorum;
            if !failures.allow_retry(&problem) {
                return Err(problem);
            }
            self.favourite.store(number + 1, Ordering::Relaxed);
            attempts += 1;
            let pause = self.pause(attempts, problem.retry_after_ms.map(Duration::from_millis));
            if now() + pause >= until {
                break;
            }
            sleep(pause).await;
        }
        Err(failures.give_up("settled it"))
    }
}
