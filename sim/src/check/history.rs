//! Records the requests that clients send during a run and the responses that they receive. The
//! checks compare this history with the audit logs.
//!
//! The history contains only information that is visible to an external client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::action::Action;
use nethical_protocol::decision::{ActionOutcome, ApprovalEvent, Decision, Settlement, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::sometimes;

use crate::plan::tenants::{CREDITS, USD_MICROS};

mod retention;

/// The fields of a decision that must be identical every time the decision is returned or read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecisionResponse {
    /// Id of the decision, which also gives its position in the audit log.
    pub id: DecisionId,
    /// The verdict.
    pub verdict: Verdict,
    /// The RFC 6962 leaf hash, hex-encoded.
    pub leaf_hash: String,
    /// Ids of the limits that the action exceeded.
    pub violated_limits: Vec<String>,
}

impl DecisionResponse {
    /// Extracts the fields from a decision.
    pub fn from_decision(decision: &Decision) -> Self {
        let violated = decision.quota.iter().filter(|quota| quota.violated).map(|quota| quota.limit.clone());
        Self {
            id: decision.decision_id,
            verdict: decision.verdict,
            leaf_hash: decision.audit.leaf_hash.clone(),
            violated_limits: violated.collect(),
        }
    }
}

/// A client request, including all of its retries.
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
    /// The content of the action that an approver would review: its name, resource and arguments.
    pub content: String,
    /// Credits requested.
    pub credits: u64,
    /// Whether the request is critical, which allows it to use the part of a limit that is reserved
    /// for critical requests.
    pub is_critical: bool,
    /// Cost requested, in millionths of a dollar.
    pub cost_micros: u64,
    /// The number of tokens to reserve, and the reservation's time to live in seconds.
    pub reservation: (u64, u64),
    /// Start of the first attempt.
    pub invoked: Duration,
    /// Time at which the client first received a decision.
    pub completed: Option<Duration>,
    /// The first decision that the client received.
    pub response: Option<DecisionResponse>,
    /// The error code, if the request was definitively refused without a decision.
    pub refusal: Option<Code>,
    /// Number of attempts so far.
    pub attempts: u32,
}

/// A client's attempt to settle a reservation.
#[derive(Debug, Clone)]
pub struct SettleAttempt {
    /// The reported outcome.
    pub outcome: ActionOutcome,
    /// Whether a node confirmed this outcome as final.
    pub is_confirmed: bool,
}

/// The value of [`HoldRecord::scope`] for a hold on all agents of all tenants.
pub const WHOLE_CLUSTER: &str = "the whole cluster";

/// A hold as observed by the administrator who placed it.
#[derive(Debug, Clone)]
pub struct HoldRecord {
    /// The scope of the hold: an agent name, an empty string for the whole tenant, `session <name>`,
    /// `region <name>` or [`WHOLE_CLUSTER`].
    pub scope: String,
    /// Earliest time at which the hold may expire, or `None` if it does not expire.
    pub expires_at: Option<Duration>,
    /// Time at which the hold was acknowledged, or `None` if it never was.
    pub acknowledged_at: Option<Duration>,
    /// Time at which the first request to lift the hold was sent.
    pub lift_invoked: Option<Duration>,
}

/// The result of one [`crate::plan::AdminOpKind::Measure`].
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct Measurement {
    /// Number of running nodes.
    pub nodes: usize,
    /// Number of open partitions.
    pub partitions: usize,
    /// Requests and responses that the average running node sent to other nodes, per second.
    pub messages_per_s_mean: u64,
    /// The same figure for the busiest node.
    pub messages_per_s_max: u64,
    /// Time from the request for a hold on a whole tenant until its acknowledgement, in milliseconds.
    pub hold_ms: u64,
}

/// The combined history of all clients. Clones share the same state.
#[derive(Clone, Default)]
pub struct History {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    operations: BTreeMap<String, Operation>,
    holds: Vec<HoldRecord>,
    measurements: Vec<Measurement>,
    settlements: BTreeMap<DecisionId, Vec<SettleAttempt>>,
    succeeded_admin_ops: u64,
    failed_admin_ops: u64,
    contradictions: Vec<String>,
    replays: u64,
    resolutions: Vec<(DecisionId, ApprovalEvent)>,
    receipts: Vec<(DecisionResponse, String)>,
    erased: BTreeSet<DecisionId>,
    retention: retention::RetentionHistory,
}

impl History {
    /// Records the result of a measurement.
    pub fn record_measurement(&self, measurement: Measurement) {
        self.inner.lock().measurements.push(measurement);
    }

    /// Returns the measurements in the order in which they were taken.
    pub fn measurements(&self) -> Vec<Measurement> {
        self.inner.lock().measurements.clone()
    }

    /// Returns `true` if the limit with the id `limit` has denied a request that was first sent after `since`.
    pub fn has_denial_since(&self, limit: &str, since: Duration) -> bool {
        self.inner.lock().operations.values().any(|operation| {
            let is_denied = |response: &DecisionResponse| response.violated_limits.iter().any(|id| id == limit);
            operation.invoked >= since && operation.response.as_ref().is_some_and(is_denied)
        })
    }

    /// Records the start of an attempt and returns the attempt's number, starting at 1.
    pub fn record_attempt(&self, action: &Action, now: Duration) -> u32 {
        let mut inner = self.inner.lock();
        let operation = inner.operations.entry(action.request_id.clone()).or_insert_with(|| Operation {
            tenant: action.tenant.clone(),
            agent: action.agent.clone(),
            session: action.session.clone(),
            region: action.region.clone(),
            content: format!(
                "{} {} {}/{} {}",
                action.user, action.name, action.resource_type, action.resource_id, action.args_json
            ),
            credits: action.cost.iter().filter(|cost| cost.unit == CREDITS).map(|cost| cost.amount).sum(),
            is_critical: action.is_critical,
            cost_micros: action.cost.iter().filter(|cost| cost.unit == USD_MICROS).map(|cost| cost.amount).sum(),
            reservation: action
                .cost
                .iter()
                .find(|cost| cost.ttl_s > 0)
                .map_or((0, 0), |cost| (cost.amount, cost.ttl_s)),
            invoked: now,
            completed: None,
            response: None,
            refusal: None,
            attempts: 0,
        });
        operation.attempts += 1;
        // An earlier refusal does not apply to this attempt, which may still be decided.
        operation.refusal = None;
        operation.attempts
    }

    /// Records a decision that a client received. A decision that differs from an earlier response
    /// to the same request is recorded as a contradiction.
    pub fn record_decision(&self, decision: &Decision, now: Duration) {
        let response = DecisionResponse::from_decision(decision);
        let mut inner = self.inner.lock();
        inner.replays += u64::from(decision.replayed);
        inner.receipts.extend(decision.audit.receipt.clone().map(|receipt| (response.clone(), receipt)));
        let Some(operation) = inner.operations.get_mut(&decision.request_id) else {
            let message = format!("{} was decided, but no client sent it", decision.request_id);
            return inner.contradictions.push(message);
        };
        match &operation.response {
            None => {
                operation.response = Some(response);
                operation.completed = Some(now);
            }
            Some(first) if *first == response => {}
            Some(first) => {
                let contradiction = format!(
                    "request {}: the client received two different responses: {first:?}, then {response:?}",
                    decision.request_id
                );
                inner.contradictions.push(contradiction);
            }
        }
    }

    /// Returns the number of tokens that a request reserved, or `None` if it reserved no tokens.
    pub fn reserved_tokens(&self, request_id: &str) -> Option<u64> {
        let inner = self.inner.lock();
        inner.operations.get(request_id).map(|operation| operation.reservation.0).filter(|tokens| *tokens > 0)
    }

    /// Records the start of an attempt to settle a reservation. Returns the index to pass to
    /// `record_settle_response`.
    pub fn record_settle_attempt(&self, decision: DecisionId, outcome: ActionOutcome) -> usize {
        let mut inner = self.inner.lock();
        let settlements = inner.settlements.entry(decision).or_default();
        settlements.push(SettleAttempt { outcome, is_confirmed: false });
        settlements.len() - 1
    }

    /// Records the response to a settlement attempt.
    pub fn record_settle_response(&self, decision: DecisionId, index: usize, response: Result<Settlement, Problem>) {
        sometimes!(
            response.as_ref().is_ok_and(|settled| settled.replayed),
            "a duplicate settlement returned the recorded response"
        );
        sometimes!(response.as_ref().is_err(), "a settlement was refused");
        if let Some(settlement) =
            self.inner.lock().settlements.get_mut(&decision).and_then(|settlement| settlement.get_mut(index))
        {
            settlement.is_confirmed = response.is_ok();
        }
    }

    /// Returns all settlement attempts, keyed by the decision that made the reservation.
    pub fn settlements(&self) -> BTreeMap<DecisionId, Vec<SettleAttempt>> {
        self.inner.lock().settlements.clone()
    }

    /// Returns `true` if the client has received a decision for the request.
    pub fn has_decision(&self, request_id: &str) -> bool {
        self.inner.lock().operations.get(request_id).is_some_and(|operation| operation.response.is_some())
    }

    /// Returns the id of the approval that a request created, if the request was escalated.
    pub fn approval_id(&self, request_id: &str) -> Option<DecisionId> {
        let inner = self.inner.lock();
        let response = inner.operations.get(request_id)?.response.as_ref()?;
        (response.verdict == Verdict::Escalate).then_some(response.id)
    }

    /// Returns `true` if the request was allowed.
    pub fn is_allowed(&self, request_id: &str) -> bool {
        let inner = self.inner.lock();
        let response = inner.operations.get(request_id).and_then(|operation| operation.response.as_ref());
        response.is_some_and(|response| response.verdict.is_allowed())
    }

    /// Records that the cluster acknowledged a change of an approval.
    pub fn record_resolution(&self, id: DecisionId, event: ApprovalEvent) {
        self.inner.lock().resolutions.push((id, event));
    }

    /// Returns all acknowledged changes of approvals.
    pub fn resolutions(&self) -> Vec<(DecisionId, ApprovalEvent)> {
        self.inner.lock().resolutions.clone()
    }

    /// Records a response that is inconsistent with its request or with the earlier history.
    pub fn record_contradiction(&self, message: String) {
        self.inner.lock().contradictions.push(message);
    }

    /// Records that a request was refused with an error that is not retryable.
    pub fn record_refusal(&self, request_id: &str, code: Code) {
        // Record the refusal only for a first attempt, where it proves that the request had no
        // effect. A retry may be refused as the duplicate of an earlier attempt that succeeded but
        // whose response was lost.
        if let Some(operation) =
            self.inner.lock().operations.get_mut(request_id).filter(|attempted| attempted.attempts == 1)
        {
            operation.refusal = Some(code);
        }
    }

    /// Records a hold, whether or not it was acknowledged. Returns the index to pass to
    /// `record_lift_invoked`.
    pub fn record_hold(&self, scope: String, acknowledged_at: Option<Duration>, expires_at: Option<Duration>) -> usize {
        let mut inner = self.inner.lock();
        inner.holds.push(HoldRecord { scope, expires_at, acknowledged_at, lift_invoked: None });
        inner.succeeded_admin_ops += u64::from(acknowledged_at.is_some());
        inner.failed_admin_ops += u64::from(acknowledged_at.is_none());
        inner.holds.len() - 1
    }

    /// Records the time of the first request to lift a hold.
    pub fn record_lift_invoked(&self, index: usize, now: Duration) {
        if let Some(hold) = self.inner.lock().holds.get_mut(index) {
            hold.lift_invoked = Some(now);
        }
    }

    /// Records whether an administrative operation succeeded.
    pub fn record_admin_op(&self, succeeded: bool) {
        let mut inner = self.inner.lock();
        inner.succeeded_admin_ops += u64::from(succeeded);
        inner.failed_admin_ops += u64::from(!succeeded);
    }

    /// Returns the numbers of successful and failed administrative operations.
    pub fn admin_op_counts(&self) -> (u64, u64) {
        let inner = self.inner.lock();
        (inner.succeeded_admin_ops, inner.failed_admin_ops)
    }

    /// Marks the given decisions of an erased agent as erased. Returns the decisions that were not
    /// already marked.
    pub fn mark_erased(&self, decisions: &[DecisionId]) -> Vec<DecisionId> {
        let mut inner = self.inner.lock();
        decisions.iter().copied().filter(|id| inner.erased.insert(*id)).collect()
    }

    /// Returns all decisions that a client received before their agent was erased.
    pub fn all_erased(&self) -> BTreeSet<DecisionId> {
        self.inner.lock().erased.clone()
    }

    /// Returns all client requests, keyed by request id.
    pub fn operations(&self) -> BTreeMap<String, Operation> {
        self.inner.lock().operations.clone()
    }

    /// Returns all holds.
    pub fn holds(&self) -> Vec<HoldRecord> {
        self.inner.lock().holds.clone()
    }

    /// Returns a description of every inconsistent response.
    pub fn contradictions(&self) -> Vec<String> {
        self.inner.lock().contradictions.clone()
    }

    /// Returns the receipts (inclusion proofs) that were attached to decisions.
    pub fn receipts(&self) -> Vec<(DecisionResponse, String)> {
        self.inner.lock().receipts.clone()
    }

    /// Returns the number of responses in which the cluster responded to a duplicate request with
    /// the decision that it had already recorded.
    pub fn replays(&self) -> u64 {
        self.inner.lock().replays
    }
}
