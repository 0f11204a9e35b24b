//! An action on its way to its agent's actor, and the answer.

use std::sync::Arc;
use std::time::Duration;

use ractor::ActorRef;
use tokio::sync::oneshot;

use nethical_ledger::command::LeaseDemandV1;
use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};

use crate::decide::actor::waiting::{AgentPermit, QueuePermit};
use crate::decide::apply::AppliedEntry;
use crate::rules::view::Tenant;
use crate::runtime::spans::StageSpan;

/// Result of an ask.
pub enum ActorReply {
    /// The command was applied. Its result is at this position of the entry. The sentences say what
    /// made its rules match.
    Applied(Arc<AppliedEntry>, usize, Vec<String>),
    /// The group's shares of leased limits are too small. The action is returned and must be
    /// submitted again.
    Short(Box<(Vec<LeaseDemandV1>, Arc<Tenant>, Arc<Action>)>),
    /// The command was not applied.
    Problem(Problem),
    /// The command may have been applied.
    Unknown,
}

/// One action on its way through an actor.
pub struct ActionRequest {
    /// The action.
    pub action: Arc<Action>,
    /// Tenant of the action.
    pub tenant: Arc<Tenant>,
    /// Monotonic time after which the caller no longer waits.
    pub deadline: Duration,
    /// True if larger shares were already requested for this action.
    pub has_asked: bool,
    /// Number of stale evaluations so far.
    pub stale: u32,
    /// Receives the result once.
    pub reply: oneshot::Sender<ActorReply>,
    /// Its permits among the waiting actions of its tenant and of its agent.
    pub permits: (QueuePermit, AgentPermit),
    /// Span of its current stage.
    pub span: StageSpan,
}

impl ActionRequest {
    /// Releases the ask's permits and answers the caller.
    pub fn settle(self, settled: ActorReply) {
        drop((self.permits, self.span));
        let _ = self.reply.send(settled);
    }

    /// Returns the action to the caller, who must first get larger shares.
    pub(crate) fn return_to_caller(self, short: Vec<LeaseDemandV1>) {
        let Self { action, tenant, reply, permits, .. } = self;
        drop(permits);
        let _ = reply.send(ActorReply::Short(Box::new((short, tenant, action))));
    }
}

/// The message of an agent's actor. It answers its ask if the actor stops or panics before it has
/// evaluated it. No command of the ask has had an effect then, so the outcome is known.
pub struct Envelope {
    request: Option<ActionRequest>,
    is_open: bool,
}

impl ractor::Message for Envelope {}

impl Envelope {
    /// Puts an ask into an actor's mailbox, or refuses it if the actor has stopped.
    pub fn send(request: ActionRequest, actor: &ActorRef<Self>) {
        // The error holds the envelope, which answers when it is dropped.
        let _ = actor.send_message(Self { request: Some(request), is_open: false });
    }

    /// Bytes of all texts of the action.
    pub fn text_bytes(&self) -> usize {
        self.request.as_ref().map_or(0, |request| request.action.text_bytes())
    }

    /// Evaluates the ask and returns it. If `evaluate` panics, the ask fails with `internal`.
    pub fn open<T>(mut self, evaluate: impl FnOnce(&ActionRequest) -> T) -> (ActionRequest, T) {
        self.is_open = true;
        let evaluated = self.request.as_ref().map(evaluate);
        self.request.take().zip(evaluated).expect("an envelope has its ask until it is opened")
    }
}

impl Drop for Envelope {
    fn drop(&mut self) {
        let Some(request) = self.request.take() else { return };
        let problem = match self.is_open {
            // Not retryable, because the same action would make the next actor panic too.
            true => Problem::new(Code::Internal, "the agent's actor panicked at this action; nothing was decided"),
            false => Problem::new(Code::Overloaded, "the agent's actor is starting over").retry_after_ms(50),
        };
        request.settle(ActorReply::Problem(problem));
    }
}
