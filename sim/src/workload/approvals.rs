//! Simulates agents whose actions need human approval, and the approvers who approve or deny them.
//! Approvers sometimes answer late, answer twice, contradict each other or withdraw an answer. Some
//! actions need two approvers.
//!
//! An agent submits an action that needs approval, and waits. It then *claims* the approval by
//! submitting the action again. The agent may claim once or twice at a time, before or after the
//! approval expires, and for the approved action or a different one. Some claims state which
//! approval they expect. Sometimes the agent cancels its request between two claims.
//!
//! This module records which changes the cluster has acknowledged. The simulator's checks compare them with
//! the audit logs.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha12Rng;

use nethical_env::Clock;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::api::*;
use nethical_protocol::decision::{ApprovalEvent, ApprovalState};
use nethical_protocol::ids::DecisionId;

use super::{Workload, agent_name, new_request_id};
use crate::engine::rng;
use crate::engine::trace::Field;
use crate::environment::administrator::Execute;
use crate::plan::tenants::{SINGLE_TENANT, SPREAD_TENANT};

/// The session of the actions that need approval.
pub const SESSION: &str = "review";
/// The region of the actions that need approval.
pub const REGION: &str = "mars-1";
/// Lowest client number under which the approval clients appear in traces.
const FIRST_CLIENT: u32 = 1_000;
/// Number of approvals that an agent requests in a burst. It exceeds the limit on pending
/// approvals.
const BURST: usize = 18;

impl Workload {
    /// Simulates a client that requests approvals and claims them, until `until`.
    pub async fn run_approval_client(self, number: u32, until: Duration) {
        let mut rng = rng::fork(self.seed, &format!("asker {number}"));
        while self.now() < until {
            let is_single = rng.random_ratio(1, 3);
            let (tenant, agents) = if is_single {
                (SINGLE_TENANT, self.spec.single_agents)
            } else {
                (SPREAD_TENANT, self.spec.spread_agents)
            };
            let agent = agent_name(rng.random_range(0..agents));
            let count = if is_single && rng.random_ratio(1, 6) { BURST } else { 1 };
            let actions: Vec<Action> = (0..count).map(|_| self.wire_action(tenant, &agent, &mut rng)).collect();
            self.decide_with_retries(FIRST_CLIENT + number, actions.clone(), &mut rng).await;
            if let Some(id) = self.history.approval_id(&actions[0].request_id) {
                self.claim_approval(number, &actions[0], id, &mut rng).await;
            }
            self.fleet.clock().sleep(Duration::from_millis(rng.random_range(100..700))).await;
        }
    }

    fn wire_action(&self, tenant: &str, agent: &str, rng: &mut ChaCha12Rng) -> Action {
        let mut action = self.random_action(tenant, agent, rng);
        action.kind = ActionKind::ToolCall;
        action.name = if rng.random_ratio(1, 4) { "bulk_wire" } else { "wire" }.to_owned();
        action.session = SESSION.to_owned();
        action.region = REGION.to_owned();
        action.resource_type = "account".to_owned();
        action.resource_id = rng.random_range(0..50).to_string();
        action.args_json = format!("{{\"page\":{}}}", rng.random_range(0..1_000));
        action
    }

    /// Claims an approval, usually for the approved action. Makes up to three rounds of claims, and
    /// usually stops once a claim is allowed. Sometimes it continues, to test that an approval
    /// cannot be used twice.
    async fn claim_approval(&self, number: u32, escalated: &Action, id: DecisionId, rng: &mut ChaCha12Rng) {
        for _ in 0..3 {
            self.fleet.clock().sleep(Duration::from_millis(rng.random_range(300..4_000))).await;
            if rng.random_ratio(1, 12) {
                self.change_approval(number, id, ApprovalEvent::Cancelled, rng).await;
            }
            let times = if rng.random_ratio(1, 2) { 2 } else { 1 };
            let claims: Vec<Action> = (0..times).map(|_| self.build_claim(escalated, id, rng)).collect();
            self.decide_with_retries(FIRST_CLIENT + number, claims.clone(), rng).await;
            if claims.iter().any(|claim| self.history.is_allowed(&claim.request_id)) && rng.random_ratio(2, 3) {
                return;
            }
        }
    }

    fn build_claim(&self, escalated: &Action, id: DecisionId, rng: &mut ChaCha12Rng) -> Action {
        let issued_at_ms = self.fleet.clock().wall_ns() / 1_000_000;
        let mut claim = Action {
            request_id: self.fleet.homes().mark_request_id(
                new_request_id(issued_at_ms, rng),
                &escalated.tenant,
                &escalated.agent,
            ),
            issued_at_ms,
            approval: if rng.random_ratio(1, 4) { id.to_string() } else { String::new() },
            ..escalated.clone()
        };
        if rng.random_ratio(1, 5) {
            claim.resource_id = format!("{}0", claim.resource_id);
        } else if rng.random_ratio(1, 8) {
            claim.args_json = "{\"page\":-1}".to_owned();
        }
        claim
    }

    /// Simulates a person who approves or denies pending approvals, until `until`.
    pub async fn run_approver(self, number: u32, until: Duration) {
        let mut rng = rng::fork(self.seed, &format!("approver {number}"));
        while self.now() < until {
            self.fleet.clock().sleep(Duration::from_millis(rng.random_range(200..1_200))).await;
            let query =
                ApprovalQuery { state: Some(ApprovalState::Pending), limit: Some(20), ..ApprovalQuery::default() };
            let listing = self.admin_call(&mut rng, move |service| {
                let query = query.clone();
                async move { service.execute(ListApprovals { query }).await }
            });
            let Ok(list) = listing.await else { continue };
            for view in list.approvals {
                if self.now() < until && rng.random_ratio(2, 3) {
                    self.answer_approval(number, view.id, &mut rng).await;
                }
            }
        }
    }

    /// Answers an approval, and sometimes repeats or corrects the answer while the agent claims it.
    async fn answer_approval(&self, number: u32, id: DecisionId, rng: &mut ChaCha12Rng) {
        let answer = if rng.random_ratio(3, 4) { ApprovalEvent::Approved } else { ApprovalEvent::Denied };
        self.change_approval(number, id, answer, rng).await;
        if rng.random_ratio(1, 2) {
            return;
        }

        let corrections = [answer, ApprovalEvent::Withdrawn, ApprovalEvent::Approved, ApprovalEvent::Denied];
        let correction = corrections[rng.random_range(0..corrections.len())];
        self.fleet.clock().sleep(Duration::from_millis(rng.random_range(0..200))).await;
        self.change_approval(number, id, correction, rng).await;
    }

    /// Requests the change that leads to `event`, and records it if the cluster acknowledges it.
    async fn change_approval(&self, number: u32, id: DecisionId, event: ApprovalEvent, rng: &mut ChaCha12Rng) {
        let response = self.admin_call(rng, move |service| async move {
            let decision_id = id;
            let approver = format!("person-{number}");
            let reason = "the drill of this run".to_owned();
            match event {
                ApprovalEvent::Approved => {
                    let body = ApproveRequest { approver, reason, ..ApproveRequest::default() };
                    service.execute(ApproveAction { decision_id, body }).await
                }
                ApprovalEvent::Denied => {
                    service.execute(DenyAction { decision_id, body: AnswerRequest { approver, reason } }).await
                }
                ApprovalEvent::Withdrawn => {
                    service.execute(WithdrawAnswer { decision_id, body: AnswerRequest { approver, reason } }).await
                }
                _ => service.execute(CancelApproval { decision_id, body: CancelRequest { reason } }).await,
            }
        });
        let description = match response.await {
            Ok(view) => {
                self.history.record_resolution(id, event);
                format!("{id} {} {}", event.as_str(), view.state.as_str())
            }
            Err(problem) => format!("{id} {} {}", event.as_str(), problem.code),
        };
        self.fleet.trace_event(None, "word", &[("what", Field::Text(&description))]);
    }
}
