//! Retries the settlement of a reservation, which reports how much of a reserved cost was used.
//! Retries are safe because the reservation's id never changes.
//!
//! Settlements follow the same retry rules as decisions. An error of class *refused* is final. An
//! error of class *retry* or *outcome unknown* causes a retry at the next node. If the deadline
//! passes and any attempt may have settled the reservation, the result is `outcome-unknown`.

use std::time::Duration;

use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;

use super::routes::Key;
use super::{Failures, ServerPool, failure_of, now, problem_of, sleep};

impl ServerPool {
    /// Settles a reservation, retrying until there is a final result or the deadline passes.
    ///
    /// # Errors
    /// Returns the node's refusal, or the reason why no node returned a final result.
    pub async fn settle(&self, decision: DecisionId, outcome: ActionOutcome) -> Result<Settlement, Problem> {
        let until = now() + self.policy.overall;
        let key = Key::partition(decision.log.group);
        let mut failures = Failures::new();
        let mut walk = self.routes.begin(self.routes.route(&[key]), std::iter::empty())?;
        loop {
            let left = until.saturating_duration_since(now());
            if left.is_zero() || !self.routes.advance(&mut walk) {
                break;
            }
            let begun = now();
            let deadline = left.min(self.policy.attempt);
            let attempt = walk.server().transport.settle(decision, outcome.clone(), deadline).await;
            let failure = failure_of(&attempt);
            let problem = match attempt.map_err(problem_of) {
                Ok(settlement) => {
                    walk.server().answered();
                    self.deposit();
                    return Ok(settlement);
                }
                Err(problem) => problem,
            };
            if let Some(next) = problem.redirect.as_deref().and_then(|redirect| self.routes.follow(&walk, redirect)) {
                walk.server().answered();
                self.routes.remember(key, &next.route);
                walk = next;
                failures.last = problem;
                continue;
            }
            // A node that reports `no-quorum` may have forwarded the settlement to a leader that
            // accepted it and then became unreachable.
            failures.maybe_done |= problem.code == Code::NoQuorum;
            if !failures.allow_retry(&problem) {
                walk.server().answered();
                return Err(problem);
            }
            self.routes.fail(&mut walk, failure, &problem, begun);
            let pause = self.pause(&walk, problem.retry_after_ms.map(Duration::from_millis));
            if now() + pause >= until {
                break;
            }
            sleep(pause).await;
        }
        walk.give_up();
        Err(failures.give_up("settled the reservation"))
    }
}
