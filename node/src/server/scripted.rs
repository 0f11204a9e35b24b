//! A fake service for listener tests. It returns scripted responses and records the calls that it
//! receives.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use serde_json::json;

use nethical_cluster::runtime::api::{Handlers, Service, ServiceFuture};
use nethical_protocol::action::Action;
use nethical_protocol::api::{ApprovalView, RefusedCall, RequestOutcomes};
use nethical_protocol::control::caller::{Caller, DEVELOPER};
use nethical_protocol::control::{AckState, ControlAck, Proof};
use nethical_protocol::decision::ApprovalState;
use nethical_protocol::decision::*;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId, LogId};
use nethical_protocol::json::Json;
use nethical_protocol::status::ReadyCheck;

use super::admission::{Admission, Settings};
use super::authorized::{Authorized, RequestOrigin};

mod operations;
mod service;
mod trail;

pub(crate) use trail::entry;

/// A fake [`Service`] whose responses are set up by the test.
#[derive(Default)]
pub(crate) struct Scripted {
    is_silent: bool,
    decisions: Mutex<VecDeque<Result<Decision, Problem>>>,
    actions: Mutex<Vec<Action>>,
    deadlines: Mutex<Vec<Duration>>,
    calls: Mutex<Vec<String>>,
    refusal: Mutex<Option<Problem>>,
    checks: Mutex<Vec<ReadyCheck>>,
    is_pending: Mutex<bool>,
    request_outcomes: Mutex<Vec<RequestOutcomes>>,
    refused: Mutex<Vec<RefusedCall>>,
    trail: Mutex<trail::Trail>,
    /// Every audit query acquires this lock, which simulates the lock of a real audit store.
    pub(crate) store_lock: tokio::sync::Mutex<()>,
    /// If set, authenticated callers receive this error, which simulates a revoked credential.
    revoked: Mutex<Option<Problem>>,
    is_blocking: Mutex<bool>,
    caller_credentials: Mutex<Vec<String>>,
    handlers: Handlers,
}

impl Scripted {
    /// Creates a service that returns `decisions` in order, one per action. Once they run out,
    /// further actions get no answer.
    pub(crate) fn with_decisions(decisions: Vec<Result<Decision, Problem>>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            decisions: Mutex::new(decisions.into()),
            handlers: operations::handlers(this),
            ..Self::default()
        })
    }

    /// Creates a service that never responds to decision requests.
    pub(crate) fn is_silent() -> Arc<Self> {
        Arc::new_cyclic(|this| Self { is_silent: true, handlers: operations::handlers(this), ..Self::default() })
    }

    /// Returns a handle that acts as the caller with the API key `key`. The special value
    /// `developer` selects the holder of the developer token, and an empty string selects an
    /// unauthenticated caller.
    pub(crate) fn as_caller(self: &Arc<Self>, key: &str) -> Authorized {
        self.as_caller_with_admission(&admission(), key)
    }

    /// Like [`Scripted::as_caller`], but uses the given admission control state, so that several
    /// callers can share it.
    pub(crate) fn as_caller_with_admission(self: &Arc<Self>, admission: &Arc<Admission>, key: &str) -> Authorized {
        let service: Arc<dyn Service> = self.clone();
        let caller = match key {
            "developer" => Caller::root(DEVELOPER),
            "" => Caller::public(),
            key => service.identify(&Proof::Key(key.to_owned())).expect("a scripted key"),
        };
        let origin = RequestOrigin { listener: "test", route: ("", ""), address: [127, 0, 0, 1].into() };
        Authorized::new(&service, admission, Arc::new(caller), origin)
    }

    /// Makes all subsequent calls, except decision requests, fail with `problem`.
    pub(crate) fn refuse(&self, problem: Problem) {
        *self.refusal.lock() = Some(problem);
    }

    /// Makes all subsequent configuration changes report the status `pending` instead of
    /// `acknowledged`, as if some partitions had not confirmed them.
    pub(crate) fn leave_pending(&self) {
        *self.is_pending.lock() = true;
    }

    /// Revokes all credentials except the developer token.
    pub(crate) fn revoke(&self) {
        *self.revoked.lock() = Some(Problem::new(Code::Unauthenticated, "the credential is unknown or revoked"));
    }

    /// Puts every address on the block list.
    pub(crate) fn block_addresses(&self) {
        *self.is_blocking.lock() = true;
    }

    /// Returns the caller's credential id for each executed operation, in order.
    pub(crate) fn caller_credentials(&self) -> Vec<String> {
        self.caller_credentials.lock().clone()
    }

    pub(crate) fn set_checks(&self, checks: Vec<ReadyCheck>) {
        *self.checks.lock() = checks;
    }

    pub(crate) fn actions(&self) -> Vec<Action> {
        self.actions.lock().clone()
    }

    pub(crate) fn deadlines(&self) -> Vec<Duration> {
        self.deadlines.lock().clone()
    }

    pub(crate) fn calls(&self) -> Vec<String> {
        self.calls.lock().clone()
    }

    pub(crate) fn request_outcomes(&self) -> Vec<RequestOutcomes> {
        self.request_outcomes.lock().clone()
    }

    pub(crate) fn refused_calls(&self) -> Vec<RefusedCall> {
        self.refused.lock().clone()
    }

    fn record_and_respond<T: Send + 'static>(&self, call: String, value: T) -> ServiceFuture<'_, T> {
        self.calls.lock().push(call);
        let response = self.refusal.lock().clone().map_or(Ok(value), Err);
        async move { response }.boxed()
    }

    fn ack(&self) -> ControlAck {
        let pending = *self.is_pending.lock();
        let (state, awaiting) = if pending { (AckState::Pending, vec![3]) } else { (AckState::Acknowledged, vec![]) };
        ControlAck { revision: ControlRevision(9), state, awaiting, awaiting_nodes: vec![], unchanged: false }
    }
}

/// Returns the admission control state of a development cluster, which has no rate limits.
pub(crate) fn admission() -> Arc<Admission> {
    Admission::standalone(Settings::default())
}

/// Like [`admission`], but every caller needs a credential. The admin token is `sesame`.
pub(crate) fn secured_admission() -> Arc<Admission> {
    Admission::standalone(Settings { requires_credentials: true, ..Settings::default() })
}

/// Returns a small action by the agent `agent-1`.
pub(crate) fn action(request_id: &str) -> Action {
    Action {
        request_id: request_id.to_owned(),
        client_chosen: true,
        issued_at_ms: 1,
        tenant: "airline".into(),
        agent: "agent-1".into(),
        name: "search".into(),
        args_json: "{}".into(),
        context_json: "{}".into(),
        ..Action::default()
    }
}

/// Returns a decision with the verdict `allow`.
pub(crate) fn decision(request_id: &str) -> Decision {
    Decision {
        request_id: request_id.to_owned(),
        decision_id: DecisionId { log: LogId { group: GroupId(2), era: 1 }, leaf_index: 42 },
        verdict: Verdict::Allow,
        allowed: true,
        reasons: vec![],
        obligations: vec![],
        transform: None,
        risk: Risk { score: 120, tier: "low".into(), factors: vec![] },
        agent: AgentSummary { state: AgentStatus::Active, epoch: 1 },
        quota: vec![],
        retry_after_ms: None,
        revision: Revision {
            policy: ControlRevision(1),
            control: ControlRevision(2),
            bundle: String::new(),
            tenant_bundle: None,
        },
        decided_at_ns: 1_700_000_000_000_000_000,
        reservation: None,
        approval: None,
        degraded: false,
        observed: None,
        replayed: false,
        audit: AuditPosition { log: "dev/p/2/1".into(), leaf_index: 42, leaf_hash: "ab".repeat(32), receipt: None },
        findings: Vec::new(),
    }
}

fn approval(id: DecisionId, state: ApprovalState) -> ApprovalView {
    ApprovalView {
        tenant: Some("airline".into()),
        agent: Some("agent-1".into()),
        action: Some(Json::from_serializable(&json!({ "name": "pay", "resource": { "type": "bill", "id": "7" } }))),
        ..ApprovalView::new(id, state, 1, 2)
    }
}

/// Returns a decision with the given verdict.
pub(crate) fn with_verdict(verdict: Verdict) -> Decision {
    let reason = Reason { code: "policy".into(), detail: "rule r1".into() };
    Decision { verdict, allowed: verdict.is_allowed(), reasons: vec![reason], ..decision("r") }
}

/// Returns a decision that is blocked by the limit `per-minute`.
pub(crate) fn over_quota() -> Decision {
    let quota = |limit: &str, remaining, violated| QuotaState {
        limit: limit.into(),
        unit: "requests".into(),
        is_sum: false,
        cap: 60,
        remaining,
        reset_s: Some(55),
        shared: false,
        violated,
        mode: LimitMode::Enforce,
    };
    Decision {
        reasons: vec![Reason { code: "quota-exceeded".into(), detail: "per-minute".into() }],
        quota: vec![quota("per-minute", 0, true), quota("daily", 12, false)],
        retry_after_ms: Some(1_200),
        ..with_verdict(Verdict::Block)
    }
}

/// Returns a retryable `overloaded` error that includes a retry delay.
pub(crate) fn overloaded() -> Problem {
    Problem::new(Code::Overloaded, "too many are waiting").retry_after_ms(2_100)
}
