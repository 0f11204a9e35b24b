//! The request that carries an action to its agent's actor, and the actor's reply.

use std::sync::Arc;
use std::time::Duration;

use ractor::ActorRef;
use tokio::sync::oneshot;

use nethical_analysis::detect::external::ExternalScan;
use nethical_ledger::command::LeaseDemandV1;
use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};

use crate::decide::actor::scan::PendingScan;
use crate::decide::actor::waiting::{AgentPermit, QueuePermit};
use crate::decide::apply::AppliedEntry;
use crate::decide::grounds::Grounds;
use crate::rules::view::Tenant;
use crate::runtime::spans::StageSpan;

/// An actor's reply to an [`ActionRequest`].
pub enum ActorReply {
    /// The command was applied. Contains the applied entry, the index of the command's result in
    /// it, human-readable explanations of why the policy's rules matched, and the result of the
    /// external detector.
    Applied(Arc<AppliedEntry>, usize, Grounds, Option<Arc<ExternalScan>>),
    /// The partition's leases (its portions of limits that span several partitions) are too small
    /// for the action. The action is handed back, and the caller must obtain larger leases and
    /// submit it again.
    Short(Box<ReturnedAction>),
    /// The command was not applied.
    Problem(Problem),
    /// The outcome is unknown: the command may or may not have been applied.
    Unknown,
}

/// An action that needs larger leases before it can be decided.
pub struct ReturnedAction {
    /// The leases to request.
    pub demands: Vec<LeaseDemandV1>,
    /// The tenant that the agent belongs to.
    pub tenant: Arc<Tenant>,
    /// The action to submit again.
    pub action: Arc<Action>,
    /// The external detector's result, which is reused when the action is submitted again.
    pub scan: Option<Arc<ExternalScan>>,
}

/// A request to an agent's actor to decide one action.
pub struct ActionRequest {
    /// The action to decide.
    pub action: Arc<Action>,
    /// The tenant that the agent belongs to.
    pub tenant: Arc<Tenant>,
    /// Monotonic time at which the caller stops waiting for the reply.
    pub deadline: Duration,
    /// Whether larger leases have already been requested for this action.
    pub has_asked: bool,
    /// Number of times that the action has been evaluated again because the state changed before
    /// its command was applied.
    pub stale: u32,
    /// The external detector's scan, until the actor has awaited it.
    pub pending_scan: Option<PendingScan>,
    /// The external detector's result, once the action has been scanned.
    pub scan: Option<Arc<ExternalScan>>,
    /// Channel on which the reply is sent.
    pub reply: oneshot::Sender<ActorReply>,
    /// Permits that count this action against the limits of its tenant, agent and session on queued
    /// actions.
    pub permits: (QueuePermit, AgentPermit),
    /// Tracing span of the request's current stage.
    pub span: StageSpan,
}

impl ActionRequest {
    /// Releases the request's permits and sends the reply to the caller.
    pub fn settle(self, settled: ActorReply) {
        drop((self.permits, self.span));
        let _ = self.reply.send(settled);
    }

    /// Hands the action back to the caller, which must obtain larger leases before resubmitting it.
    pub(crate) fn return_to_caller(self, demands: Vec<LeaseDemandV1>) {
        let Self { action, tenant, scan, reply, permits, .. } = self;
        drop(permits);
        let _ = reply.send(ActorReply::Short(Box::new(ReturnedAction { demands, tenant, action, scan })));
    }
}

/// Returns the name of an action's session, which is its user if it has no session id.
pub fn session_name(action: &Action) -> &str {
    if action.session.is_empty() { &action.user } else { &action.session }
}

/// A message to an agent's actor.
#[allow(clippy::large_enum_variant, reason = "most messages are requests")]
pub enum Message {
    /// Decide an action.
    Decide(Envelope),
    /// The command that updates the session with this name has been applied or has failed.
    ResumeSession(String),
}

impl ractor::Message for Message {}

/// A drop guard around an [`ActionRequest`].
///
/// If the actor stops or panics before it has evaluated the request, dropping the envelope replies
/// with an error. The request has had no effect at that point, so the caller gets a definite error
/// instead of an unknown outcome.
pub struct Envelope {
    request: Option<ActionRequest>,
    is_open: bool,
}

impl Envelope {
    /// Sends a request to an actor's mailbox. If the actor has stopped, the caller receives an
    /// `overloaded` error.
    pub fn send(request: ActionRequest, actor: &ActorRef<Message>) {
        // A send error contains the envelope, which replies to the caller when it is dropped.
        let _ = actor.send_message(Message::Decide(Self { request: Some(request), is_open: false }));
    }

    /// Returns the request, which stays in the envelope.
    pub fn request_mut(&mut self) -> Option<&mut ActionRequest> {
        self.request.as_mut()
    }

    /// Runs `evaluate` on the request, and returns the request with the result. If `evaluate`
    /// panics, the caller receives an `internal` error.
    pub fn open<T>(mut self, evaluate: impl FnOnce(&ActionRequest) -> T) -> (ActionRequest, T) {
        self.is_open = true;
        let evaluated = self.request.as_ref().map(evaluate);
        self.request.take().zip(evaluated).expect("an envelope contains its request until it is opened")
    }
}

impl Drop for Envelope {
    fn drop(&mut self) {
        let Some(request) = self.request.take() else { return };
        let problem = match self.is_open {
            // This error is not retryable, because the same action would make the next actor panic
            // too.
            true => Problem::new(
                Code::Internal,
                "the task that evaluates this agent's actions panicked; nothing was decided",
            ),
            false => Problem::new(
                Code::Overloaded,
                "the task that evaluates this agent's actions is restarting; try \
                again",
            )
            .retry_after_ms(50),
        };
        request.settle(ActorReply::Problem(problem));
    }
}
