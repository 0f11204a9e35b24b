//! The job in which an actor's next actions are evaluated, with a permit of the node's fair queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorRef;

use nethical_ledger::command::HeaderV1;
use nethical_protocol::error::{Code, Problem};

use crate::decide::actor::command;
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::actor::repeated_denials::{self, DenialCache};
use crate::decide::actor::request::{ActionRequest, Envelope, Evaluation};
use crate::decide::actor::{Message, digests, pseudonym};
use crate::decide::scheduler::{Job, Panicked};

/// An actor's only job. The actor fills it with requests, and gets it back in [`Message::Evaluated`].
pub struct EvaluationJob {
    leader_state: Arc<LeaderState>,
    denials: Arc<DenialCache>,
    builder: command::CommandBuilder,
    actor: ActorRef<Message>,
    /// The requests that have not been evaluated, in order.
    pub waiting: VecDeque<Envelope>,
    /// Whether the actor had further requests that did not fit into the job.
    pub has_backlog: bool,
    /// The evaluated requests, in order.
    pub evaluated: Vec<(Envelope, Result<Evaluation, Problem>)>,
    /// The CPU time of the last run.
    pub cpu_time: Result<Duration, Panicked>,
}

impl EvaluationJob {
    /// Creates an empty job for `actor`.
    pub fn new(leader_state: Arc<LeaderState>, denials: Arc<DenialCache>, actor: ActorRef<Message>) -> Self {
        let (builder, waiting, evaluated) = Default::default();
        Self {
            leader_state,
            denials,
            builder,
            actor,
            waiting,
            has_backlog: false,
            evaluated,
            cpu_time: Ok(Duration::ZERO),
        }
    }

    fn evaluate(&mut self, request: &mut ActionRequest) -> Result<Evaluation, Problem> {
        if self.leader_state.is_stopped() {
            return Err(Problem::new(Code::NotLeader, "the partition's leader has changed; try again"));
        }
        let started_at = self.leader_state.now();
        request.check_expiry(started_at)?;
        if let Some(problem) = self.check_denial_cache(request) {
            return Err(problem);
        }
        if let Some(evaluation) = request.evaluation.take()
            && self.is_session_unchanged(&evaluation)
        {
            return Ok(*evaluation);
        }
        Ok(Evaluation { built: self.builder.build(&self.leader_state, request)?, started_at })
    }

    /// Returns `true` if the session still has the version that was evaluated. The ledger checks this and all
    /// other versions again, but a stale command costs a commit.
    fn is_session_unchanged(&self, evaluation: &Evaluation) -> bool {
        let HeaderV1::Decide(decide) = &evaluation.built.command.header else { return false };
        self.leader_state.machine().lock().ledger.session(&decide.session_key()).version == decide.session_version
    }

    /// Returns a `denial-repeated` error if the action repeats a cached denial that is still valid.
    fn check_denial_cache(&self, request: &ActionRequest) -> Option<Problem> {
        if self.denials.is_empty() {
            return None;
        }
        let key = self.leader_state.convert_to_log_time(digests::request_key(&request.tenant, &request.action));
        let actor = command::actor_keys(&request.tenant, &request.action.agent);
        let cached =
            self.denials.lookup(&self.leader_state.machine().lock().ledger, &actor, &key, self.leader_state.now());
        let (denial_id, retry_after) = cached?;
        self.leader_state.repeat_counts.record_hit(
            actor,
            pseudonym::user_id(&request.tenant, &request.action.user),
            denial_id,
        );
        Some(repeated_denials::repeated_denial_error(denial_id, retry_after))
    }
}

impl Job for EvaluationJob {
    fn run(&mut self, until: Duration) {
        // Once an evaluation updates its session, the session's later requests would be stale. They
        // stay at the front of `waiting`, and `skipped` counts them.
        let mut updated_sessions = Vec::<String>::new();
        let mut skipped = 0;
        while let Some(next) = self.waiting.get(skipped) {
            if updated_sessions.iter().any(|session| session == next.session()) {
                skipped += 1;
                continue;
            }

            let Some(mut envelope) = self.waiting.remove(skipped) else { break };
            let result = envelope.evaluate(|request| self.evaluate(request));
            if result.as_ref().is_ok_and(Evaluation::updates_session) {
                updated_sessions.push(envelope.session().to_owned());
            }
            self.evaluated.push((envelope, result));
            if self.leader_state.now() >= until {
                break;
            }
        }
    }

    fn has_remaining_work(&self) -> bool {
        self.has_backlog || !self.waiting.is_empty()
    }

    fn expire(&mut self, now: Duration) -> bool {
        self.waiting.retain_mut(|envelope| !envelope.reject_if_expired(now));
        // The actor has stopped with its term, so finishing the job rejects the rest for an immediate retry.
        self.waiting.is_empty() || self.leader_state.is_stopped()
    }

    fn finish(mut self: Box<Self>, cpu_time: Result<Duration, Panicked>) {
        self.cpu_time = cpu_time;
        // If the actor has stopped, dropping the envelopes rejects their requests.
        let _ = self.actor.clone().send_message(Message::Evaluated(self));
    }
}
