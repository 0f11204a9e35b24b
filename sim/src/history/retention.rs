//! The part of the client history that records legal holds and the expiry of audit record bodies.

use std::collections::BTreeSet;
use std::time::Duration;

use nethical_protocol::ids::DecisionId;

use super::History;

/// A legal hold on an agent of the simulated tenant that spans all partitions.
#[derive(Debug, Clone)]
pub struct LegalHoldRecord {
    /// The agent that the legal hold covers.
    pub agent: String,
    /// Time of the first request to set the hold.
    pub called: Duration,
    /// Time at which the hold was acknowledged.
    pub stands: Option<Duration>,
    /// Time of the first request to lift the hold.
    pub lift_called: Option<Duration>,
    /// Time at which the request to lift the hold was acknowledged.
    pub lifted: Option<Duration>,
}

#[derive(Default)]
pub(super) struct RetentionHistory {
    holds: Vec<LegalHoldRecord>,
    expired: BTreeSet<DecisionId>,
}

impl History {
    /// Records the first request to set a legal hold. Returns the number that identifies the hold
    /// in later calls.
    pub fn legally_held(&self, agent: String, called: Duration) -> usize {
        let holds = &mut self.inner.lock().kept.holds;
        holds.push(LegalHoldRecord { agent, called, stands: None, lift_called: None, lifted: None });
        holds.len() - 1
    }

    /// Records that a legal hold was acknowledged.
    pub fn legal_hold_acknowledged(&self, number: usize, now: Duration) {
        self.change(number, |hold| hold.stands = Some(now));
    }

    /// Records the first request to lift a legal hold.
    pub fn legal_hold_lift_called(&self, number: usize, now: Duration) {
        self.change(number, |hold| hold.lift_called = Some(now));
    }

    /// Records that the request to lift a legal hold was acknowledged.
    pub fn legal_hold_lifted(&self, number: usize, now: Duration) {
        self.change(number, |hold| hold.lifted = Some(now));
    }

    fn change(&self, number: usize, change: impl FnOnce(&mut LegalHoldRecord)) {
        if let Some(hold) = self.inner.lock().kept.holds.get_mut(number) {
            change(hold);
        }
    }

    /// Returns `true` if a legal hold on the agent has certainly been active from `begun` until
    /// now.
    pub fn is_legally_held(&self, agent: &str, begun: Duration) -> bool {
        let held =
            |hold: &LegalHoldRecord| hold.stands.is_some_and(|stands| stands <= begun) && hold.lift_called.is_none();
        self.inner.lock().kept.holds.iter().any(|hold| hold.agent == agent && held(hold))
    }

    /// Returns `true` if a legal hold on the agent may have been active at any time since `begun`.
    pub fn may_be_legally_held(&self, agent: &str, begun: Duration) -> bool {
        let holds = &self.inner.lock().kept.holds;
        holds.iter().any(|hold| hold.agent == agent && hold.lifted.is_none_or(|lifted| lifted >= begun))
    }

    /// Records that a node reported a decision's body as expired.
    pub fn expired(&self, id: DecisionId) {
        self.inner.lock().kept.expired.insert(id);
    }

    /// Returns all decisions whose bodies were reported as expired.
    pub fn all_expired(&self) -> BTreeSet<DecisionId> {
        self.inner.lock().kept.expired.clone()
    }

    /// Returns `true` if a legal hold was ever requested for the decision's agent, or if the
    /// history does not contain the decision.
    pub fn was_ever_held(&self, id: DecisionId) -> bool {
        let inner = self.inner.lock();
        let mut matching = inner
            .operations
            .values()
            .filter(|operation| operation.response.as_ref().is_some_and(|response| response.id == id));
        let agent = matching.next().map(|operation| operation.agent.as_str());
        agent.is_none_or(|agent| inner.kept.holds.iter().any(|hold| hold.agent == agent))
    }
}
