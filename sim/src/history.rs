//! The clients' record of a run: their requests and answers. The checks compare it with the audit
//! logs.
//!
//! It only holds what an outside client can know.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::action::Action;
use nethical_protocol::decision::{ActionOutcome, Decision, Settlement, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::sometimes;

use crate::plan::tenants::{COINS, CREDITS};

mod retention;

pub use retention::LegalHoldRecord;

/// The parts of a decision that must never change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecisionResponse {
    /// Id of the decision, and so its place.
    pub id: DecisionId,
    /// The verdict.
    pub verdict: Verdict,
    /// RFC 6962 leaf hash, hex.
    pub leaf_hash: String,
    /// Limits that refused the action.
    pub violated: Vec<String>,
}

impl DecisionResponse {
    /// Creates the record of a decision.
    pub fn of(decision: &Decision) -> Self {
        let violated = decision.quota.iter().filter(|quota| quota.violated).map(|quota| quota.limit.clone());
        Self {
            id: decision.decision_id,
            verdict: decision.verdict,
            leaf_hash: decision.audit.leaf_hash.clone(),
            violated: violated.collect(),
        }
    }
}

/// A client's request with all its attempts.
#[derive(Debug, Clone)]
pub struct Operation {
    /// Tenant of the action.
    pub tenant: String,
    /// Agent of the action.
    pub agent: String,
    /// Session of the action.
    pub session: String,
    /// Region of the action.
    pub region: String,
    /// The content that a person would approve.
    pub content: String,
    /// Credits requested.
    pub credits: u64,
    /// True if the request may use the reserve of limits.
    pub is_critical: bool,
    /// Cost requested, in millionths of a dollar.
    pub coins: u64,
    /// Tokens reserved, and the duration in seconds.
    pub tokens: (u64, u64),
    /// Start of the first attempt.
    pub invoked: Duration,
    /// Time of the first answer.
    pub answered: Option<Duration>,
    /// The first answer.
    pub response: Option<DecisionResponse>,
    /// The refusal that ended the request without a decision.
    pub refused: Option<Code>,
    /// Number of attempts so far.
    pub attempts: u32,
}

/// A client's report on a reservation.
#[derive(Debug, Clone)]
pub struct SettleAttempt {
    /// The reported outcome.
    pub outcome: ActionOutcome,
    /// True if a node confirmed it as the final outcome.
    pub settled: bool,
}

/// A hold as its administrator saw it.
#[derive(Debug, Clone)]
pub struct Quarantine {
    /// The held agent; empty for the whole tenant, or `session` or `region` with a name.
    pub agent: String,
    /// Earliest time at which the hold may end by itself, if it does.
    pub lapses: Option<Duration>,
    /// Time of the acknowledgement.
    pub placed: Option<Duration>,
    /// Start of the first call to release.
    pub release_called: Option<Duration>,
}

/// The record of all clients. Clones share it.
#[derive(Clone, Default)]
pub struct History {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    operations: BTreeMap<String, Operation>,
    quarantines: Vec<Quarantine>,
    settlements: BTreeMap<DecisionId, Vec<SettleAttempt>>,
    orders: u64,
    failed_orders: u64,
    contradictions: Vec<String>,
    replays: u64,
    resolutions: Vec<(DecisionId, bool)>,
    receipts: Vec<(DecisionResponse, String)>,
    erased: BTreeSet<DecisionId>,
    kept: retention::RetentionHistory,
}

impl History {
    /// Records the start of an attempt. Returns its number, from 1.
    pub fn attempt(&self, action: &Action, now: Duration) -> u32 {
        let mut inner = self.inner.lock();
        let operation = inner.operations.entry(action.request_id.clone()).or_insert_with(|| Operation {
            tenant: action.tenant.clone(),
            agent: action.agent.clone(),
            session: action.session.clone(),
            region: action.region.clone(),
            content: format!("{} {}/{} {}", action.name, action.resource_type, action.resource_id, action.args_json),
            credits: action.cost.iter().filter(|cost| cost.unit == CREDITS).map(|cost| cost.amount).sum(),
            is_critical: action.is_critical,
            coins: action.cost.iter().filter(|cost| cost.unit == COINS).map(|cost| cost.amount).sum(),
            tokens: action.cost.iter().find(|cost| cost.ttl_s > 0).map_or((0, 0), |cost| (cost.amount, cost.ttl_s)),
            invoked: now,
            answered: None,
            response: None,
            refused: None,
            attempts: 0,
        });
        operation.attempts += 1;
        // The earlier refusal concerned earlier attempts, not this one.
        operation.refused = None;
        operation.attempts
    }

    /// Records a decision. All decisions of one request must be equal.
    pub fn decided(&self, decision: &Decision, now: Duration) {
        let response = DecisionResponse::of(decision);
        let mut inner = self.inner.lock();
        inner.replays += u64::from(decision.replayed);
        inner.receipts.extend(decision.audit.receipt.clone().map(|receipt| (response.clone(), receipt)));
        let Some(operation) = inner.operations.get_mut(&decision.request_id) else {
            let phantom = format!("{} was decided and nobody asked for it", decision.request_id);
            return inner.contradictions.push(phantom);
        };
        match &operation.response {
            None => (operation.response, operation.answered) = (Some(response), Some(now)),
            Some(first) if *first == response => {}
            Some(first) => {
                let contradiction = format!("{}: told {first:?}, then {response:?}", decision.request_id);
                inner.contradictions.push(contradiction);
            }
        }
    }

    /// Returns the tokens that a request reserved; `None` if there are none.
    pub fn tokens(&self, request_id: &str) -> Option<u64> {
        let inner = self.inner.lock();
        inner.operations.get(request_id).map(|operation| operation.tokens.0).filter(|tokens| *tokens > 0)
    }

    /// Records the start of a report on a reservation. Returns the report's number.
    pub fn settle_called(&self, decision: DecisionId, outcome: ActionOutcome) -> usize {
        let mut inner = self.inner.lock();
        let settlements = inner.settlements.entry(decision).or_default();
        settlements.push(SettleAttempt { outcome, settled: false });
        settlements.len() - 1
    }

    /// Records the answer to a report.
    pub fn settled(&self, decision: DecisionId, number: usize, answer: Result<Settlement, Problem>) {
        sometimes!(answer.as_ref().is_ok_and(|settled| settled.replayed), "a settlement was told again");
        sometimes!(answer.as_ref().is_err(), "a settlement was refused");
        if let Some(settlement) =
            self.inner.lock().settlements.get_mut(&decision).and_then(|settlement| settlement.get_mut(number))
        {
            settlement.settled = answer.is_ok();
        }
    }

    /// Returns all reports on reservations.
    pub fn settlements(&self) -> BTreeMap<DecisionId, Vec<SettleAttempt>> {
        self.inner.lock().settlements.clone()
    }

    /// Returns true if a request has received its decision.
    pub fn is_answered(&self, request_id: &str) -> bool {
        self.inner.lock().operations.get(request_id).is_some_and(|operation| operation.response.is_some())
    }

    /// Returns the approval that a request opened, if it was escalated.
    pub fn escalated(&self, request_id: &str) -> Option<DecisionId> {
        let inner = self.inner.lock();
        let response = inner.operations.get(request_id)?.response.as_ref()?;
        (response.verdict == Verdict::Escalate).then_some(response.id)
    }

    /// Returns true if a request was allowed.
    pub fn is_allowed(&self, request_id: &str) -> bool {
        let inner = self.inner.lock();
        let response = inner.operations.get(request_id).and_then(|operation| operation.response.as_ref());
        response.is_some_and(|response| response.verdict.is_allowed())
    }

    /// Records the acknowledged decision of a person on an approval.
    pub fn approval_resolved(&self, id: DecisionId, approves: bool) {
        self.inner.lock().resolutions.push((id, approves));
    }

    /// Returns all acknowledged decisions of people.
    pub fn resolutions(&self) -> Vec<(DecisionId, bool)> {
        self.inner.lock().resolutions.clone()
    }

    /// Records an answer that contradicts its request.
    pub fn contradicted(&self, what: String) {
        self.inner.lock().contradictions.push(what);
    }

    /// Records a final refusal.
    pub fn refused(&self, request_id: &str, code: Code) {
        // An earlier attempt without an answer may have succeeded, and this one be refused as its
        // repetition.
        if let Some(operation) = self.inner.lock().operations.get_mut(request_id).filter(|one| one.attempts == 1) {
            operation.refused = Some(code);
        }
    }

    /// Records a hold, acknowledged or not. Returns its number.
    pub fn quarantined(&self, agent: String, placed: Option<Duration>, lapses: Option<Duration>) -> usize {
        let mut inner = self.inner.lock();
        inner.quarantines.push(Quarantine { agent, lapses, placed, release_called: None });
        inner.orders += u64::from(placed.is_some());
        inner.failed_orders += u64::from(placed.is_none());
        inner.quarantines.len() - 1
    }

    /// Records the first call to release a hold.
    pub fn release_called(&self, number: usize, now: Duration) {
        if let Some(quarantine) = self.inner.lock().quarantines.get_mut(number) {
            quarantine.release_called = Some(now);
        }
    }

    /// Records whether an order was carried out.
    pub fn ordered(&self, done: bool) {
        let mut inner = self.inner.lock();
        inner.orders += u64::from(done);
        inner.failed_orders += u64::from(!done);
    }

    /// Returns the numbers of orders that were carried out, and that were not.
    pub fn orders(&self) -> (u64, u64) {
        let inner = self.inner.lock();
        (inner.orders, inner.failed_orders)
    }

    /// Records the erasure of an agent with these decisions. Returns the newly erased ones.
    pub fn erased(&self, decisions: &[DecisionId]) -> Vec<DecisionId> {
        let mut inner = self.inner.lock();
        decisions.iter().copied().filter(|id| inner.erased.insert(*id)).collect()
    }

    /// Returns all decisions whose agent was erased after the client had received them.
    pub fn all_erased(&self) -> BTreeSet<DecisionId> {
        self.inner.lock().erased.clone()
    }

    /// Returns all operations by request id.
    pub fn operations(&self) -> BTreeMap<String, Operation> {
        self.inner.lock().operations.clone()
    }

    /// Returns all holds.
    pub fn quarantines(&self) -> Vec<Quarantine> {
        self.inner.lock().quarantines.clone()
    }

    /// Returns all contradictions.
    pub fn contradictions(&self) -> Vec<String> {
        self.inner.lock().contradictions.clone()
    }

    /// Returns the proofs that came with decisions.
    pub fn receipts(&self) -> Vec<(DecisionResponse, String)> {
        self.inner.lock().receipts.clone()
    }

    /// Returns the number of decisions that were returned again.
    pub fn replays(&self) -> u64 {
        self.inner.lock().replays
    }
}
