//! The request that submits an action to its agent's actor, and the actor's reply.

use std::sync::Arc;
use std::time::Duration;

use ractor::ActorRef;
use tokio::sync::oneshot;

use nethical_analysis::detect::external::ExternalScan;
use nethical_ledger::command::{CommandV1, HeaderV1, LeaseDemandV1};
use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};

use crate::control::state::view::Tenant;
use crate::decide::actor::Message;
use crate::decide::actor::lease_requests::LeaseAttempt;
use crate::decide::actor::permits::{AgentPermit, QueuePermit, session_name};
use crate::decide::actor::scan::PendingScan;
use crate::decide::apply::AppliedEntry;
use crate::decide::match_details::MatchDetails;
use crate::runtime::spans::StageSpan;

/// An actor's reply to an [`ActionRequest`].
pub enum ActorReply {
    /// The command was applied. Contains the applied entry, the index of the command's result in
    /// it, human-readable explanations of why the policy's rules matched, and the result of the
    /// external detector.
    Applied(Arc<AppliedEntry>, usize, MatchDetails, Option<Arc<ExternalScan>>),
    /// The partition's leases are too small for the action. The action is handed back, and the
    /// caller must obtain larger leases and submit it again.
    LeaseShortfall(Box<ReturnedAction>),
    /// The command was not applied.
    Problem(Problem),
    /// The outcome is unknown: the command may or may not have been applied.
    Unknown,
}

/// A command, together with the data that the actor needs after the command has been applied.
pub struct BuiltCommand {
    /// The command to propose.
    pub command: CommandV1,
    /// Human-readable explanations of why the policy's rules matched, to be returned to the caller.
    pub match_details: MatchDetails,
}

/// The result of evaluating one action.
pub struct Evaluation {
    /// The command and its explanations.
    pub built: BuiltCommand,
    /// The monotonic time at which the evaluation began.
    pub started_at: Duration,
}

impl Evaluation {
    /// Returns `true` if the session's next action must wait until this command is applied.
    pub fn updates_session(&self) -> bool {
        matches!(&self.built.command.header, HeaderV1::Decide(decide) if decide.taint_update.is_some())
    }
}

/// The results of earlier submissions of an action. The default value is for the first submission.
#[derive(Default)]
pub struct EarlierAttempts {
    /// The lease requests that were made.
    pub lease_attempt: LeaseAttempt,
    /// The external detector's result.
    pub scan: Option<Arc<ExternalScan>>,
    /// An evaluation whose command was not proposed. The ledger rejects it if it has become stale.
    pub evaluation: Option<Box<Evaluation>>,
}

/// An action that needs larger leases before it can be decided.
pub struct ReturnedAction {
    /// The leases to request.
    pub demands: Vec<LeaseDemandV1>,
    /// The tenant that the agent belongs to.
    pub tenant: Arc<Tenant>,
    /// The action to submit again.
    pub action: Arc<Action>,
    /// The value to pass when the action is submitted again.
    pub earlier: EarlierAttempts,
}

/// A request to an agent's actor to decide one action.
pub struct ActionRequest {
    /// The action to decide.
    pub action: Arc<Action>,
    /// The tenant that the agent belongs to.
    pub tenant: Arc<Tenant>,
    /// Monotonic time at which the caller stops waiting for the reply.
    pub deadline: Duration,
    /// Monotonic time at which the request is rejected if it is still waiting for an evaluation
    /// permit.
    pub expires_at: Duration,
    /// The lease requests that have already been made for this action.
    pub lease_attempt: LeaseAttempt,
    /// Number of times that the action has been evaluated again because the state changed before
    /// its command was applied.
    pub stale_retries: u32,
    /// The external detector's scan, until the actor has awaited it.
    pub pending_scan: Option<PendingScan>,
    /// The external detector's result, once the action has been scanned.
    pub scan: Option<Arc<ExternalScan>>,
    /// See [`EarlierAttempts::evaluation`]. It is used only once.
    pub evaluation: Option<Box<Evaluation>>,
    /// Channel on which the reply is sent.
    pub reply: oneshot::Sender<ActorReply>,
    /// Permits that count this action against the limits of its tenant, agent and session on queued
    /// actions.
    pub permits: (QueuePermit, AgentPermit),
    /// Tracing span of the request's current stage.
    pub span: StageSpan,
}

impl ActionRequest {
    /// Checks that the request may still be evaluated at the monotonic time `now`.
    pub fn check_expiry(&self, now: Duration) -> Result<(), Problem> {
        if now >= self.deadline {
            let detail = "the deadline expired before the action was submitted to the Raft log, so nothing was decided";
            return Err(Problem::new(Code::DeadlineBeforeProposal, detail));
        }
        if now >= self.expires_at {
            let detail = "the partition's leader is overloaded, and the action waited for half of its deadline; \
                nothing was decided, so slow down and retry";
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(1_000));
        }
        Ok(())
    }

    /// Releases the request's permits and sends the reply to the caller.
    pub fn respond(self, reply: ActorReply) {
        drop((self.permits, self.span));
        let _ = self.reply.send(reply);
    }

    /// Hands the action back to the caller, which must obtain larger leases before resubmitting it.
    pub(crate) fn return_to_caller(self, demands: Vec<LeaseDemandV1>, lease_attempt: LeaseAttempt) {
        let Self { action, tenant, scan, evaluation, reply, permits, .. } = self;
        drop(permits);
        let earlier = EarlierAttempts { lease_attempt, scan, evaluation };
        let returned = ReturnedAction { demands, tenant, action, earlier };
        let _ = reply.send(ActorReply::LeaseShortfall(Box::new(returned)));
    }
}

/// A drop guard around an [`ActionRequest`].
///
/// If the actor stops or panics before it has proposed the request's command, dropping the envelope replies
/// with an error. The request has had no effect at that point, so the caller gets a definite error
/// instead of an unknown outcome.
pub struct Envelope {
    request: Option<Box<ActionRequest>>,
    is_evaluating: bool,
}

impl Envelope {
    /// Sends a request to an actor's mailbox. If the actor has stopped, the caller receives an
    /// `overloaded` error.
    pub fn send(request: ActionRequest, actor: &ActorRef<Message>) {
        // A send error contains the envelope, which replies to the caller when it is dropped.
        let _ = actor.send_message(Message::Decide(Self { request: Some(Box::new(request)), is_evaluating: false }));
    }

    /// Returns the request, which stays in the envelope.
    pub fn request(&self) -> &ActionRequest {
        self.request.as_ref().expect("the request is still pending")
    }

    /// Returns the request for modification.
    pub fn request_mut(&mut self) -> &mut ActionRequest {
        self.request.as_mut().expect("the request is still pending")
    }

    /// Takes the request out. The caller must reply to it.
    pub fn into_request(mut self) -> ActionRequest {
        *self.request.take().expect("the request is still pending")
    }

    /// Returns the [`session_name`] of the request's action.
    pub fn session(&self) -> &str {
        session_name(&self.request().action)
    }

    /// Lets the request wait for half of its remaining time, which leaves the other half for replication.
    pub fn start_waiting(&mut self, now: Duration) {
        let request = self.request_mut();
        request.expires_at = now + request.deadline.saturating_sub(now) / 2;
    }

    /// Rejects the request if it has expired, and then returns `true`. The empty envelope must be dropped.
    pub fn reject_if_expired(&mut self, now: Duration) -> bool {
        let Err(problem) = self.request().check_expiry(now) else { return false };
        if let Some(request) = self.request.take() {
            request.respond(ActorReply::Problem(problem));
        }
        true
    }

    /// Runs `evaluate` on the request. If it panics, the caller receives an `internal` error.
    pub fn evaluate<T>(&mut self, evaluate: impl FnOnce(&mut ActionRequest) -> T) -> T {
        self.is_evaluating = true;
        let result = evaluate(self.request_mut());
        self.is_evaluating = false;
        result
    }
}

impl Drop for Envelope {
    fn drop(&mut self) {
        let Some(request) = self.request.take() else { return };
        let problem = if self.is_evaluating {
            // This error is not retryable, because the same action would make the next actor panic
            // too.
            Problem::new(Code::Internal, "the task that evaluates this agent's actions panicked; nothing was decided")
        } else {
            Problem::new(
                Code::Overloaded,
                "the task that evaluates this agent's actions is restarting; try \
                again",
            )
            .retry_after_ms(50)
        };
        request.respond(ActorReply::Problem(problem));
    }
}
